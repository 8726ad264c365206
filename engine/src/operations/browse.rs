//! Records for people: the newest first, or forward from somewhere, some at a time.
//!
//! The shard that owns a partition reads it, among its cold reads and in stints, and passes on no more of a record than is shown. Batches that
//! are long, or may become so when they are unpacked, are looked at beside the shard.
//!
//! Backwards goes block by block: what a block holds is read forward and turned round.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use millrace_console::answers::LookedAt;
use millrace_console::query::Query;
use millrace_console::record::Record;
use millrace_model::batch::{self, BatchHeader, RecordBatch};
use millrace_model::{Compression, Decompressor, ErrorCode, LogId, Offset, Timestamp};
use millrace_net::Stint;
use millrace_replication::Refusal;
use millrace_replication::cluster::Operation;
use millrace_runtime::blocking;
use millrace_storage::{AbortedTransaction, ReadError};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::owners::ask_owner;
use super::readers::{Isolation, ReadSource};
use super::{Caller, as_text, names};
use crate::pages::Run;
use crate::partition::Partition;
use crate::shard::Shard;

/// Bytes that are read from the log at a time; a longer frame comes alone.
const READ_LEN: usize = 256 << 10;

/// Batches from this length on are looked at beside the shard.
const LONG: usize = 256 << 10;

/// The same for those that are compressed.
const LONG_PACKED: usize = 32 << 10;

/// The most that the records of a batch may become.
const UNPACKED_LIMIT: usize = 256 << 20;

/// About how many bytes of an answer the records of one stretch take, but for the one that goes beyond. With every letter escaped they
/// still fit into a message between brokers.
const MAX_SHOWN: usize = 512 << 10;

/// What people see of transactions.
const ISOLATION: Isolation = Isolation::Committed;

/// Where a reader begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum From {
    /// At the first record.
    Start,
    /// Behind the last one.
    End,
    /// At an offset: forward with its record, backwards with the one before.
    At(#[serde(with = "as_text")] Offset),
    /// At the first record of this time or later.
    Since(#[serde(with = "as_text")] Timestamp),
}

/// In which direction it goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Way {
    Forward,
    Back,
}

/// What is wanted of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecordRange {
    pub(crate) way: Way,
    pub(crate) from: From,
    /// No record older than this, where it goes back.
    #[serde(with = "as_text::option")]
    pub(crate) since: Option<Timestamp>,
    #[serde(serialize_with = "write_query", deserialize_with = "read_query")]
    pub(crate) query: Arc<Query>,
    /// Records that are enough.
    pub(crate) records: usize,
    /// Bytes of the log that are read at most, but for the batch that goes beyond.
    pub(crate) bytes: u64,
    /// Bytes of each value that are shown.
    pub(crate) shown: usize,
}

fn write_query<S: Serializer>(query: &Arc<Query>, serializer: S) -> Result<S::Ok, S::Error> {
    query.text().serialize(serializer)
}

fn read_query<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<Query>, D::Error> {
    let query = Query::parse(&String::deserialize(deserializer)?);
    query
        .map(Arc::new)
        .map_err(|fault| serde::de::Error::custom(fault.message))
}

/// What was found, in the direction of the reader.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stretch {
    pub(crate) records: VecDeque<Record>,
    /// Where the reader began, and the least offset that one who goes back comes to.
    #[serde(with = "as_text")]
    pub(crate) begun: Offset,
    #[serde(with = "as_text")]
    pub(crate) floor: Offset,
    /// From where to go on.
    #[serde(with = "as_text")]
    pub(crate) next: Offset,
    /// Whether there is nothing further, for now.
    pub(crate) is_end: bool,
    pub(crate) looked_at: LookedAt,
    /// The time that the reader has come to.
    #[serde(with = "as_text::option")]
    pub(crate) reached: Option<Timestamp>,
}

/// From where to where a partition can be read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Ends {
    #[serde(with = "as_text")]
    pub(crate) log_start: Offset,
    #[serde(with = "as_text")]
    pub(crate) high_watermark: Offset,
    /// The largest timestamp of its records.
    #[serde(with = "as_text")]
    pub(crate) latest: Timestamp,
}

/// Reads some records of a partition of which this broker has a replica in sync.
///
/// # Errors
/// The caller may not, another broker has to be asked, the offset is out of range, or the log cannot be read.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
    wanted: RecordRange,
) -> Result<Stretch, Refusal> {
    names::may_use(shard, caller, Operation::Read, log.topic)?;
    let read = async move |shard: Rc<Shard>| {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        let reading = async move { Reader::begin(&partition, wanted).await?.run().await };
        shard.spawn_catch_up(reading).await
    };
    ask_owner(shard, log, read).await
}

/// The ends of a partition, whose log is opened if need be.
///
/// # Errors
/// As [`read`].
pub(crate) async fn ends(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
) -> Result<Ends, Refusal> {
    names::may_use(shard, caller, Operation::Read, log.topic)?;
    let ends = async move |shard: Rc<Shard>| {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        Ok(Ends {
            log_start: partition.log().log_start(),
            high_watermark: partition.high_watermark(),
            latest: partition.log().max_timestamp(),
        })
    };
    ask_owner(shard, log, ends).await
}

/// The whole value of a record; `None` if it has none.
///
/// # Errors
/// As [`read`], or there is no such record.
pub(crate) async fn value(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
    offset: Offset,
) -> Result<Option<Bytes>, Refusal> {
    names::may_use(shard, caller, Operation::Read, log.topic)?;
    let value = async move |shard: Rc<Shard>| {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        let reading = async move {
            let below = ISOLATION.end(&partition);
            let runs = partition.log().read(offset, 0, below).await;
            let runs = runs.map_err(|error| refuse(&partition, &error))?;
            let Some(batch) = runs.first().and_then(first_batch) else {
                return Err(no_record(offset));
            };
            blocking(move || value_in(&batch, offset)).await
        };
        shard.spawn_catch_up(reading).await
    };
    ask_owner(shard, log, value).await
}

fn first_batch(run: &Run) -> Option<Vec<u8>> {
    let batch = run.batches().next()?;
    Some(run.as_bytes()[batch].to_vec())
}

fn value_in(batch: &[u8], offset: Offset) -> Result<Option<Bytes>, Refusal> {
    let mut scratch = Decompressor::new();
    let batch = RecordBatch::check(batch).map_err(|error| unreadable(&error))?;
    let records = batch.records(&mut scratch, UNPACKED_LIMIT);
    let mut records = records.map_err(|error| unreadable(&error))?;
    let found = records.find_map(|record| record.ok().filter(|it| it.offset == offset));
    let found = found.filter(|_| !batch.header().attributes.is_control());
    let record = found.ok_or_else(|| no_record(offset))?;
    Ok(record.value.map(Bytes::copy_from_slice))
}

fn no_record(offset: Offset) -> Refusal {
    let message = format!("there is no record at offset {offset}");
    Refusal::new(ErrorCode::OffsetOutOfRange, message)
}

fn unreadable(error: &batch::BatchError) -> Refusal {
    Refusal::new(
        ErrorCode::CorruptMessage,
        format!("a batch cannot be read: {error}"),
    )
}

fn refuse(partition: &Partition, error: &ReadError) -> Refusal {
    let message = match error {
        ReadError::OutOfRange { offset, start, end } => {
            format!(
                "{} has no offset {offset}: it has {start} to {end}",
                partition.name()
            )
        }
        error => format!("{}: {error}", partition.name()),
    };
    Refusal::new(error.code(), message)
}

/// A reader on its way through a partition.
struct Reader {
    partition: Rc<Partition>,
    wanted: RecordRange,
    /// The first offset that it may show.
    floor: Offset,
    found: Stretch,
    /// Bytes that the records found may still take in an answer.
    room: usize,
    stint: Stint,
}

impl Reader {
    async fn begin(partition: &Rc<Partition>, wanted: RecordRange) -> Result<Self, Refusal> {
        let (log, end) = (partition.log(), ISOLATION.end(partition));
        let first_since = async |time| {
            let found = log.find_timestamp(time).await;
            let found = found.map_err(|error| refuse(partition, &error))?;
            Ok::<_, Refusal>(found.map_or(end, |(offset, _)| offset.min(end)))
        };
        let start = log.log_start();
        let next = match wanted.from {
            From::Start => start,
            From::End => end,
            From::Since(time) => first_since(time).await?,
            From::At(offset) if wanted.way == Way::Back => offset.min(end),
            From::At(offset) if offset < start || offset > log.accepted_end() => {
                let error = ReadError::OutOfRange { offset, start, end };
                return Err(refuse(partition, &error));
            }
            From::At(offset) => offset,
        };
        let floor = match wanted.since {
            Some(time) => first_since(time).await?,
            None => start,
        };
        Ok(Self {
            partition: Rc::clone(partition),
            wanted,
            room: MAX_SHOWN,
            floor,
            found: Stretch {
                begun: next,
                floor,
                next,
                ..Stretch::default()
            },
            stint: Stint::default(),
        })
    }

    async fn run(mut self) -> Result<Stretch, Refusal> {
        while !self.found.is_end
            && self.found.records.len() < self.wanted.records
            && self.room > 0
            && self.found.looked_at.bytes < self.wanted.bytes
        {
            match self.wanted.way {
                Way::Forward => self.step_forward().await?,
                Way::Back => self.step_back().await?,
            }
        }
        Ok(self.found)
    }

    async fn step_forward(&mut self) -> Result<(), Refusal> {
        let (from, end) = (self.found.next, ISOLATION.end(&self.partition));
        if from >= end {
            self.found.is_end = true;
            return Ok(());
        }
        let (records, next) = self.read(from..end).await?;
        self.found.next = next;
        self.take(records);
        self.found.is_end = self.found.next >= end;
        Ok(())
    }

    async fn step_back(&mut self) -> Result<(), Refusal> {
        let below = self.found.next;
        let block = match below > self.floor {
            true => self.partition.log().block_before(below).await,
            false => Ok(None),
        };
        let block = block.map_err(|error| refuse(&self.partition, &error))?;
        let Some(block) = block else {
            self.found.is_end = true;
            return Ok(());
        };
        let (mut from, mut records) = (block.base.max(self.floor), Vec::new());
        (self.found.next, self.found.reached) = (from, None);
        while from < below {
            let (more, next) = self.read(from..below).await?;
            records.extend(more);
            from = next;
        }
        records.reverse();
        self.take(records);
        self.found.is_end = self.found.next <= self.floor;
        Ok(())
    }

    /// Takes records over, as many as are wanted and an answer holds, and goes on from the last of them if some are left.
    fn take(&mut self, records: Vec<Record>) {
        let most = self.wanted.records - self.found.records.len();
        let mut room = 0;
        while room < most.min(records.len()) && self.room > 0 {
            self.room = self.room.saturating_sub(records[room].cost());
            room += 1;
        }
        if records.len() > room {
            let last = Offset(records[room - 1].offset.0);
            self.found.next = match self.wanted.way {
                Way::Forward => last.plus(1),
                Way::Back => last,
            };
        }
        self.found.records.extend(records.into_iter().take(room));
    }

    /// The records in a range that match, and where what was read ends. The range may end within a batch.
    async fn read(&mut self, range: Range<Offset>) -> Result<(Vec<Record>, Offset), Refusal> {
        let log = self.partition.log();
        let end = ISOLATION.end(&self.partition);
        let runs = log.read(range.start, READ_LEN, end).await;
        let runs = runs.map_err(|error| refuse(&self.partition, &error))?;
        let Some(last) = runs.last() else {
            return Ok((Vec::new(), range.end));
        };
        let next = last.next;
        let aborted = self.aborted(&runs, range.start..next).await?;
        let mut found = Vec::new();
        for run in &runs {
            for place in run.batches() {
                let bytes = &run.as_bytes()[place];
                let Ok(header) = BatchHeader::parse(bytes) else {
                    continue;
                };
                if header.base_offset >= range.end {
                    break;
                }
                self.found.looked_at.bytes += bytes.len() as u64;
                if header.attributes.is_control() || is_aborted(&header, &aborted) {
                    continue;
                }
                self.note_time(&header);
                let look = Look {
                    partition: self.partition.id().partition.0,
                    range: range.clone(),
                    query: Arc::clone(&self.wanted.query),
                    shown: self.wanted.shown,
                };
                let (records, seen) = match is_long(&header) {
                    true => {
                        let bytes = bytes.to_vec();
                        self.stint
                            .awaiting(blocking(move || look.at(&bytes)))
                            .await?
                    }
                    false => look.at(bytes)?,
                };
                self.found.looked_at.records += seen;
                found.extend(records);
                self.stint.go_on().await;
            }
        }
        Ok((found, next))
    }

    /// Of a block that is read on the way back its first batch counts.
    fn note_time(&mut self, header: &BatchHeader) {
        let is_first = self.found.reached.is_none();
        self.found.reached = match self.wanted.way {
            Way::Back if !is_first => self.found.reached,
            Way::Back if !header.attributes.has_delete_horizon() => Some(header.base_timestamp),
            _ => Some(header.max_timestamp),
        };
    }

    /// The transactions that were aborted, if there are any records of transactions at all.
    async fn aborted(
        &self,
        runs: &[Run],
        range: Range<Offset>,
    ) -> Result<Vec<AbortedTransaction>, Refusal> {
        let is_transactional = |run: &Run| {
            let bytes = run.as_bytes();
            let headers = run.batches().map(|place| BatchHeader::parse(&bytes[place]));
            headers
                .flatten()
                .any(|header| header.attributes.is_transactional())
        };
        if !runs.iter().any(is_transactional) {
            return Ok(Vec::new());
        }
        let aborted = self.partition.log().aborted_transactions(range).await;
        aborted.map_err(|error| refuse(&self.partition, &error))
    }
}

fn is_long(header: &BatchHeader) -> bool {
    let limit = match header.compression {
        Compression::None => LONG,
        _ => LONG_PACKED,
    };
    header.len > limit
}

fn is_aborted(header: &BatchHeader, aborted: &[AbortedTransaction]) -> bool {
    header.attributes.is_transactional()
        && aborted.iter().any(|transaction| {
            transaction.producer == header.producer_id
                && (transaction.first..transaction.marker).contains(&header.base_offset)
        })
}

/// What is looked for in a batch, on a shard or beside it.
struct Look {
    partition: u32,
    range: Range<Offset>,
    query: Arc<Query>,
    shown: usize,
}

impl Look {
    /// The records that match, and how many were looked at.
    fn at(&self, bytes: &[u8]) -> Result<(Vec<Record>, u64), Refusal> {
        let mut scratch = Decompressor::new();
        let batch = RecordBatch::check(bytes).map_err(|error| unreadable(&error))?;
        let header = *batch.header();
        let seen = u64::from(header.record_count);
        let is_plain = header.compression == Compression::None;
        if is_plain && !self.query.may_match(bytes) {
            return Ok((Vec::new(), seen));
        }
        let records = batch.records(&mut scratch, UNPACKED_LIMIT);
        let records = records.map_err(|error| unreadable(&error))?;
        let mut found = Vec::new();
        for record in records {
            let record = record.map_err(|error| unreadable(&error))?;
            if self.range.contains(&record.offset) && self.query.matches(self.partition, &record) {
                found.push(Record::of(self.partition, &header, &record, self.shown));
            }
        }
        Ok((found, seen))
    }
}
