//! The consumer, which merges the records of a topic's partitions in arrival order.

mod added_partitions;
pub(crate) mod fetcher;
mod nearby;
pub(crate) mod record;
mod seek;
mod stream;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::vec;

use millrace_model::{Decompressor, LogId, MAX_FRAME_LEN, Offset, PartitionId};
use millrace_wire::{OffsetSpec, Topic};
use tokio::sync::{Semaphore, oneshot};

use self::fetcher::{BufferPermits, BufferedFrame, Fetcher, Item, OpenPolicy};
pub use self::record::{ConsumerRecord, RecordHeader};
pub use self::stream::RecordStream;
use crate::{Client, ClientError};

/// Frames buffered per partition: the current one and the next.
pub(crate) const FRAMES_PER_PARTITION: usize = 2;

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
    /// Maximum bytes of buffered frames across all partitions. In addition, the broker sends up to
    /// `ConnectOptions::stream_window_bytes` ahead per partition.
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

    fn start_of(&self, partition: PartitionId) -> OffsetSpec {
        let partition_start = self
            .from_by_partition
            .iter()
            .find(|(id, _)| *id == partition);
        partition_start.map_or(self.from, |(_, from)| *from)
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
    next_number: usize,
    /// Dropped to end the task that reports added partitions.
    watch_task: Option<oneshot::Sender<()>>,
    fetch_state: FetchState,
    /// Items from the fetchers, tagged with the task number.
    items: flume::Receiver<(usize, Item)>,
    /// Frames received but not needed yet. Bounded, because each frame holds its buffer permits.
    parked: VecDeque<(usize, BufferedFrame)>,
    current: Option<CurrentFrame>,
    /// Errors of other partitions that occurred while waiting for one partition to open.
    failures: VecDeque<ClientError>,
    decompressor: Decompressor,
    decompressed_bytes_max: usize,
}

// Kept for compatibility with the first release. Only the client handle prevents the auto traits.
impl std::panic::UnwindSafe for Consumer {}
impl std::panic::RefUnwindSafe for Consumer {}

/// State shared with the fetchers.
#[derive(Debug)]
struct FetchState {
    reset: OffsetReset,
    rack: Option<Arc<str>>,
    items: flume::Sender<(usize, Item)>,
    bytes: Arc<Semaphore>,
    buffer_bytes: usize,
}

#[derive(Debug)]
struct Partition {
    log: LogId,
    /// The number of the running fetcher.
    fetcher: Option<usize>,
    /// The next offset to return to the application.
    position: Offset,
    /// The high watermark when the stream was first opened.
    end: Offset,
    /// Whether the partition is newer than the consumer, so that `end` stays zero until a seek.
    is_added: bool,
    open: bool,
    failed: bool,
    paused: bool,
    /// Closed to stop the fetcher.
    stop: Arc<Semaphore>,
}

/// The frame whose records are currently being returned.
#[derive(Debug)]
struct CurrentFrame {
    partition: usize,
    records: vec::IntoIter<ConsumerRecord>,
    next: Offset,
    _permits: BufferPermits,
}

/// Selects the partitions to read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    Forever,
    /// Only partitions that have not reached the end offset recorded when they were opened.
    End,
}

impl Consumer {
    pub(crate) async fn open(
        client: Client,
        options: ConsumerOptions,
    ) -> Result<Self, ClientError> {
        if options.buffer_bytes == 0 || options.buffer_bytes > Semaphore::MAX_PERMITS {
            let reason = "must be at least 1 and fit in memory".to_owned();
            return Err(ClientError::Options {
                name: "buffer_bytes",
                reason,
            });
        }
        let topic = client.topic(&options.topic).await?;
        let partitions = selected_partitions(&topic, &options)?;
        let (sender, items) = flume::unbounded();
        let fetch_state = FetchState {
            reset: options.offset_reset,
            rack: options.rack.as_deref().map(Arc::from),
            items: sender,
            bytes: Arc::new(Semaphore::new(options.buffer_bytes)),
            buffer_bytes: options.buffer_bytes,
        };
        let mut consumer = Self {
            client,
            partitions: partitions
                .into_iter()
                .map(|partition| Partition::new(&topic, partition))
                .collect(),
            fetchers: BTreeMap::new(),
            next_number: 0,
            watch_task: None,
            topic,
            fetch_state,
            items,
            parked: VecDeque::new(),
            current: None,
            failures: VecDeque::new(),
            decompressor: Decompressor::new(),
            decompressed_bytes_max: options.decompressed_bytes_max,
        };
        for index in 0..consumer.partitions.len() {
            let from = options.start_of(consumer.partitions[index].log.partition);
            consumer.spawn_fetcher(index, from);
        }
        while consumer.partitions.iter().any(|partition| !partition.open) {
            let (number, item) = consumer.receive().await?;
            consumer.park(number, item)?;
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
        let mut batch = vec![first];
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
            match self.parked.pop_front() {
                Some((index, fetched)) => self.decode(index, fetched)?,
                None => match self.items.try_recv() {
                    Ok((number, item)) => self.handle(number, item)?,
                    Err(_) if self.has_failed() => return Err(ClientError::Closed),
                    Err(_) => return Ok(None),
                },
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
        self.partitions.iter().all(Partition::is_at_end)
    }

    /// Starts a partition's fetcher, and returns its number.
    fn spawn_fetcher(&mut self, index: usize, from: OffsetSpec) -> usize {
        let number = self.next_number;
        self.next_number += 1;
        self.fetchers.insert(number, index);
        let partition = &mut self.partitions[index];
        partition.fetcher = Some(number);
        let fetcher = Fetcher {
            client: self.client.clone(),
            log: partition.log,
            index: number,
            reset: self.fetch_state.reset,
            open_policy: match partition.is_added {
                true => OpenPolicy::WhileTopicExists,
                false => OpenPolicy::Once,
            },
            items: self.fetch_state.items.clone(),
            bytes: Arc::clone(&self.fetch_state.bytes),
            buffer_bytes: self.fetch_state.buffer_bytes,
            frame_permits: Arc::new(Semaphore::new(FRAMES_PER_PARTITION)),
            rack: self.fetch_state.rack.clone(),
        };
        let runtime = &self.client.shared().runtime;
        runtime.spawn(fetcher.run(from, Arc::clone(&partition.stop)));
        number
    }

    /// Handles an item, but parks a frame for later instead of decoding it.
    fn park(&mut self, number: usize, item: Item) -> Result<(), ClientError> {
        match (item, self.index_of(number)) {
            (Item::Frame(fetched), Some(index)) => {
                self.parked.push_back((index, fetched));
                Ok(())
            }
            (item, _) => self.handle(number, item),
        }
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
        let is_selected = |partition: &Partition| until == Until::Forever || !partition.is_at_end();
        let at = self
            .parked
            .iter()
            .position(|(index, _)| is_selected(&self.partitions[*index]));
        if let Some((index, fetched)) = at.and_then(|at| self.parked.remove(at)) {
            return self.decode(index, fetched);
        }
        let (number, item) = self.receive().await?;
        let is_index_selected = |index: usize| is_selected(&self.partitions[index]);
        match self.index_of(number).is_some_and(is_index_selected) {
            true => self.handle(number, item),
            false => self.park(number, item),
        }
    }

    async fn receive(&mut self) -> Result<(usize, Item), ClientError> {
        if self.has_failed() {
            return Err(ClientError::Closed);
        }
        self.items
            .recv_async()
            .await
            .map_err(|_| ClientError::Closed)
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
            (Item::Failed(error), Some(index)) => {
                self.partitions[index].failed = true;
                Err(error)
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
        let (records, _permits) = (records.into_iter(), fetched.permits);
        self.current = Some(CurrentFrame {
            partition: index,
            records,
            next,
            _permits,
        });
        Ok(())
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        for partition in &self.partitions {
            partition.stop.close();
        }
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
            stop: Arc::new(Semaphore::new(0)),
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
