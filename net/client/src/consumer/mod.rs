//! The consumer, which merges the records of a topic's partitions in arrival order.

mod added_partitions;
pub(crate) mod credit;
pub(crate) mod feed;
pub(crate) mod fetcher;
mod nearby;
pub(crate) mod record;
mod seek;
mod session;
mod stream;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::vec;

use millrace_model::{Decompressor, LogId, MAX_FRAME_LEN, Offset, PartitionId};
use millrace_wire::{OffsetSpec, Topic};
use tokio::sync::oneshot;

use self::credit::HeldCredit;
use self::feed::{BufferedFrame, Feed, Item, Until};
use self::fetcher::{OpenPolicy, Stop};
pub use self::record::{ConsumerRecord, RecordHeader};
pub use self::stream::RecordStream;
use crate::{Client, ClientError};

/// Default buffer size. Kafka's `fetch.max.bytes` is 50 MiB; a stream needs less because it has no
/// round trips.
const BUFFER_BYTES: usize = 32 << 20;

/// Default limit on the decompressed size of a batch, equal to the limit for an uncompressed one.
const DECOMPRESSED_BYTES_MAX: usize = MAX_FRAME_LEN;

/// The policy for an out-of-range offset. Kafka's `auto.offset.reset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum OffsetReset {
    /// Fail with `OFFSET_OUT_OF_RANGE`, so that records are never skipped silently.
    #[default]
    None,
    /// Continue at the log start offset.
    Earliest,
    /// Continue at the high watermark.
    Latest,
}

/// Options for a consumer.
#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// The topic.
    pub topic: String,
    /// The partitions to read; `None` for all, including those that are added later.
    pub partitions: Option<Vec<PartitionId>>,
    /// The start position. A partition that is added later is always read from its start.
    pub from: OffsetSpec,
    /// Per-partition overrides of the start position.
    pub from_by_partition: Vec<(PartitionId, OffsetSpec)>,
    /// The policy for an out-of-range offset.
    pub offset_reset: OffsetReset,
    /// Maximum bytes of buffered frames across all partitions. Each broker shard may exceed its share
    /// with the reads that it has begun, usually by at most 3 MiB. In addition, each partition that
    /// [`Consumer::next_before_end`] has finished keeps up to `ConnectOptions::stream_window_bytes`.
    pub buffer_bytes: usize,
    /// Maximum decompressed size of a batch, in bytes.
    pub decompressed_bytes_max: usize,
    /// The consumer's rack, as in Kafka's `client.rack`. Partitions are read from an in-sync
    /// replica in this rack if there is one, otherwise from the leader.
    pub rack: Option<String>,
}

impl ConsumerOptions {
    /// Returns options that read all partitions of the topic from the log start offset.
    #[must_use]
    pub fn new(topic: impl Into<String>) -> Self {
        Self {
            topic: topic.into(),
            partitions: None,
            from: OffsetSpec::Earliest,
            from_by_partition: Vec::new(),
            offset_reset: OffsetReset::default(),
            buffer_bytes: BUFFER_BYTES,
            decompressed_bytes_max: DECOMPRESSED_BYTES_MAX,
            rack: None,
        }
    }

    /// Sets the start position.
    #[must_use]
    pub fn from(self, from: OffsetSpec) -> Self {
        Self { from, ..self }
    }

    /// Restricts the consumer to these partitions.
    #[must_use]
    pub fn partitions(self, partitions: impl IntoIterator<Item = PartitionId>) -> Self {
        Self {
            partitions: Some(partitions.into_iter().collect()),
            ..self
        }
    }
}

/// Reads the partitions of one topic. Records are ordered within a partition; partitions are
/// interleaved fairly in arrival order.
///
/// If the application stops requesting records, the consumer stops reading and the broker waits.
///
/// A consumer of all partitions reads added ones within 30 seconds. If the topic is deleted, each
/// partition fails with `UNKNOWN_TOPIC_ID`, and a recreated topic needs a new consumer.
///
/// All async methods are cancel safe: cancelling one loses no record.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    topic: Topic,
    partitions: Vec<Partition>,
    /// The partition index of each running fetcher. Numbers are never reused, so items from a
    /// stopped fetcher are ignored.
    fetchers: BTreeMap<usize, usize>,
    /// The partition at which the last search for one with unread records has stopped.
    unfinished: AtomicUsize,
    /// Dropped to end the task that reports added partitions.
    watch_task: Option<oneshot::Sender<()>>,
    feed: Feed,
    current: Option<CurrentFrame>,
    /// Errors of other partitions that occurred while waiting for one partition to open.
    failures: VecDeque<ClientError>,
    decompressor: Decompressor,
    decompressed_bytes_max: usize,
}

// Kept for compatibility with the first release. Only the client handle prevents the auto traits.
impl std::panic::UnwindSafe for Consumer {}
impl std::panic::RefUnwindSafe for Consumer {}

#[derive(Debug)]
struct Partition {
    log: LogId,
    /// The running fetcher and its number.
    fetcher: Option<(usize, Stop)>,
    /// The next offset to return to the application.
    position: Offset,
    /// The high watermark when the stream was first opened.
    end: Offset,
    /// Whether the partition is newer than the consumer, so that `end` stays zero until a seek.
    is_added: bool,
    open: bool,
    failed: bool,
    paused: bool,
}

/// The frame whose records are currently being returned.
#[derive(Debug)]
struct CurrentFrame {
    partition: usize,
    records: vec::IntoIter<ConsumerRecord>,
    next: Offset,
    _credit: HeldCredit,
}

impl Consumer {
    pub(crate) async fn open(
        client: Client,
        options: ConsumerOptions,
    ) -> Result<Self, ClientError> {
        let (reset, rack) = (options.offset_reset, options.rack.as_deref());
        let feed = Feed::new(client.clone(), reset, rack, options.buffer_bytes)?;
        let topic = client.topic(&options.topic).await?;
        let partitions = selected_partitions(&topic, &options)?;
        let mut consumer = Self {
            client,
            partitions: partitions
                .into_iter()
                .map(|partition| Partition::new(&topic, partition))
                .collect(),
            fetchers: BTreeMap::new(),
            unfinished: AtomicUsize::new(0),
            watch_task: None,
            topic,
            feed,
            current: None,
            failures: VecDeque::new(),
            decompressor: Decompressor::new(),
            decompressed_bytes_max: options.decompressed_bytes_max,
        };
        // The first entry of a partition takes effect.
        let starts: BTreeMap<_, _> = options.from_by_partition.iter().rev().copied().collect();
        for index in 0..consumer.partitions.len() {
            let from = starts.get(&consumer.partitions[index].log.partition);
            consumer.start_fetcher(index, *from.unwrap_or(&options.from));
        }
        for index in 0..consumer.partitions.len() {
            while !consumer.partitions[index].open {
                let (number, item) = consumer.feed.receive_status().await;
                consumer.handle(number, item)?;
            }
        }
        if options.partitions.is_none() {
            consumer.watch_partition_count();
        }
        Ok(consumer)
    }

    /// Waits for the next record.
    ///
    /// # Errors
    /// Each failed partition reports one error: `OFFSET_OUT_OF_RANGE` (unless a reset policy is
    /// set), `UNKNOWN_TOPIC_ID` or [`ClientError::Damaged`]. The other partitions continue, and
    /// [`ClientError::Closed`] is returned when none is left. After [`ClientError::Lost`] the
    /// affected partition continues too. A broken connection is reopened without an error.
    pub async fn next(&mut self) -> Result<ConsumerRecord, ClientError> {
        loop {
            if let Some(record) = self.next_of_current() {
                return Ok(record);
            }
            self.load(Until::Forever).await?;
        }
    }

    /// Returns the next record, or `None` once every partition has reached the end offset it had
    /// when the consumer was opened.
    ///
    /// # Errors
    /// Same as [`Consumer::next`].
    pub async fn next_before_end(&mut self) -> Result<Option<ConsumerRecord>, ClientError> {
        loop {
            if let Some(record) = self.next_of_current() {
                return Ok(Some(record));
            }
            if self.is_at_end() {
                return Ok(None);
            }
            self.load(Until::End).await?;
        }
    }

    /// Returns the remaining records of the next batch: at least one, all from the same partition.
    ///
    /// # Errors
    /// Same as [`Consumer::next`].
    pub async fn next_batch(&mut self) -> Result<Vec<ConsumerRecord>, ClientError> {
        let first = self.next().await?;
        let rest = self.current.as_ref().map_or(0, |it| it.records.len());
        let mut batch = Vec::with_capacity(1 + rest);
        batch.push(first);
        batch.extend(std::iter::from_fn(|| self.next_of_current()));
        Ok(batch)
    }

    /// Returns the next record if one is already buffered.
    ///
    /// # Errors
    /// Same as [`Consumer::next`].
    pub fn try_next(&mut self) -> Result<Option<ConsumerRecord>, ClientError> {
        loop {
            if let Some(record) = self.next_of_current() {
                return Ok(Some(record));
            }
            self.report_failure()?;
            match self.feed.try_receive(Until::Forever) {
                Some((number, item)) => self.handle(number, item)?,
                None if self.has_failed() => return Err(ClientError::Closed),
                None => return Ok(None),
            }
        }
    }

    /// Returns the topic's metadata from when the consumer was opened.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Returns the next offset to be read in each partition.
    pub fn positions(&self) -> impl Iterator<Item = (PartitionId, Offset)> {
        self.partitions
            .iter()
            .map(|partition| (partition.log.partition, partition.position))
    }

    /// Returns each partition's high watermark from when the consumer was opened.
    pub fn end_offsets(&self) -> impl Iterator<Item = (PartitionId, Offset)> {
        self.partitions
            .iter()
            .map(|partition| (partition.log.partition, partition.end))
    }

    /// Returns the next offset to be read in a partition, or `None` if the consumer does not read
    /// it.
    #[must_use]
    pub fn position(&self, partition: PartitionId) -> Option<Offset> {
        self.positions()
            .find(|(id, _)| *id == partition)
            .map(|(_, position)| position)
    }

    /// Returns whether every partition has reached the end offset it had when the consumer was
    /// opened.
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        // Starting at the last result keeps the calls for one backlog linear in its partitions.
        let first = self.unfinished.load(Ordering::Relaxed);
        let mut indexes = (first..self.partitions.len()).chain(0..first);
        let unfinished = indexes.find(|index| !self.partitions[*index].is_at_end());
        self.unfinished
            .store(unfinished.unwrap_or(0), Ordering::Relaxed);
        unfinished.is_none()
    }

    /// Starts a partition's fetcher, and returns its number.
    fn start_fetcher(&mut self, index: usize, from: OffsetSpec) -> usize {
        let partition = &mut self.partitions[index];
        let open_policy = match partition.is_added {
            true => OpenPolicy::WhileTopicExists,
            false => OpenPolicy::Once,
        };
        let (number, stop) = self.feed.start(partition.log, from, open_policy);
        partition.fetcher = Some((number, stop));
        self.fetchers.insert(number, index);
        number
    }

    /// Returns the index of the partition with this fetcher number, or `None` if the fetcher was
    /// replaced.
    fn index_of(&self, number: usize) -> Option<usize> {
        self.fetchers.get(&number).copied()
    }

    /// Returns whether all partitions have failed.
    fn has_failed(&self) -> bool {
        self.partitions.iter().all(|partition| partition.failed)
    }

    fn report_failure(&mut self) -> Result<(), ClientError> {
        self.failures.pop_front().map_or(Ok(()), Err)
    }

    fn next_of_current(&mut self) -> Option<ConsumerRecord> {
        let current = self.current.as_mut()?;
        let record = current.records.next();
        let position = record
            .as_ref()
            .map_or(current.next, |record| record.offset.plus(1));
        self.partitions[current.partition].position = position;
        if current.records.as_slice().is_empty() {
            self.partitions[current.partition].position = current.next;
            self.current = None;
        }
        record
    }

    /// Makes the next frame of a selected partition the current frame.
    async fn load(&mut self, until: Until) -> Result<(), ClientError> {
        self.report_failure()?;
        let (number, item) = match self.feed.try_receive(until) {
            Some(item) => item,
            None if self.has_failed() => return Err(ClientError::Closed),
            None => self.feed.receive(until).await,
        };
        let is_at_end = |index: usize| self.partitions[index].is_at_end();
        match item {
            Item::Frame(frame)
                if until == Until::End && self.index_of(number).is_some_and(is_at_end) =>
            {
                self.feed.postpone(number, frame);
                Ok(())
            }
            item => self.handle(number, item),
        }
    }

    /// Handles an item from a fetcher, unless the fetcher was replaced.
    fn handle(&mut self, number: usize, item: Item) -> Result<(), ClientError> {
        match (item, self.index_of(number)) {
            (Item::PartitionCount(count), _) => {
                self.add_partitions(count);
                Ok(())
            }
            (_, None) => Ok(()),
            (Item::Opened(opened), Some(index)) => {
                let partition = &mut self.partitions[index];
                partition.open = true;
                partition.position = opened.start;
                if !partition.is_added {
                    partition.end = opened.high_watermark;
                }
                Ok(())
            }
            (Item::Frame(fetched), Some(index)) => self.decode(index, fetched),
            (Item::Failed(error) | Item::Interrupted(error), Some(index)) => {
                self.partitions[index].failed = true;
                Err(*error)
            }
        }
    }

    fn decode(&mut self, index: usize, fetched: BufferedFrame) -> Result<(), ClientError> {
        let partition = &mut self.partitions[index];
        if partition.failed {
            return Ok(());
        }
        let decoded = record::decode(
            partition.log,
            &fetched.bytes,
            partition.position,
            &mut self.decompressor,
            self.decompressed_bytes_max,
        );
        partition.failed = decoded.is_err();
        let (records, next) = decoded?;
        if fetched.follows_corruption && records.is_empty() {
            let from = std::mem::replace(&mut partition.position, next);
            let lost = record::lost(&self.topic.name, partition.log.partition, from, next);
            return lost.map_or(Ok(()), Err);
        }
        self.current = Some(CurrentFrame {
            partition: index,
            records: records.into_iter(),
            next,
            _credit: fetched.credit,
        });
        Ok(())
    }
}

impl Partition {
    fn new(topic: &Topic, partition: PartitionId) -> Self {
        Self {
            log: LogId {
                topic: topic.id,
                partition,
            },
            fetcher: None,
            position: Offset::ZERO,
            end: Offset::ZERO,
            is_added: false,
            open: false,
            failed: false,
            paused: false,
        }
    }

    /// Returns whether there are no more records to wait for.
    fn is_at_end(&self) -> bool {
        self.failed || self.paused || self.is_added || (self.open && self.position >= self.end)
    }
}

fn selected_partitions(
    topic: &Topic,
    options: &ConsumerOptions,
) -> Result<Vec<PartitionId>, ClientError> {
    let mut chosen = match &options.partitions {
        None => (0..topic.partitions()).map(PartitionId).collect(),
        Some(partitions) => partitions.clone(),
    };
    chosen.sort_unstable();
    chosen.dedup();
    match chosen.last() {
        Some(last) if last.0 < topic.partitions() => Ok(chosen),
        Some(last) => Err(ClientError::rejected(
            crate::ErrorCode::UnknownTopicOrPartition,
            format!(
                "{} has {} partitions, so partition {last} does not exist",
                topic.name,
                topic.partitions()
            ),
        )),
        None => Err(ClientError::Options {
            name: "partitions",
            reason: "no partition is specified".into(),
        }),
    }
}
