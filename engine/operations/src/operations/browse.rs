//! Browses records page by page, newest first or forward from a position.
//!
//! The shard that owns the partition reads it on the catch-up queue, in time slices, and returns
//! only the displayed part of each record. Batches that are large, or may be large after
//! decompression, are scanned on a blocking thread. With a schema registry, `decoding` scans all
//! batches.
//!
//! Backward reads go block by block: each block is read forward and then reversed.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use millrace_console::query::Query;
use millrace_console::record::Record;
use millrace_console::responses::{ScanTotals, Undecoded};
use millrace_macros::boxed;
use millrace_model::batch::{self, BatchHeader, RecordBatch};
use millrace_model::{Compression, Decompressor, ErrorCode, LogId, Offset, Timestamp};
use millrace_net::TimeSlice;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_runtime::blocking;
use millrace_services::TieredPartition;
use millrace_services::remote::Access;
use millrace_shard::pages::Run;
use millrace_shard::partition::{LogRead, Partition};
use millrace_shard::shard::Shard;
use millrace_storage::{AbortedTransaction, ReadError};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::decoding::Decoder;
use super::owners::call_owner;
use super::readers::{Isolation, ReadSource};
use super::{Caller, as_text, names};
use crate::log_io::refresh_offsets;

/// Bytes read from the log at a time. A larger frame is read alone.
const READ_LEN: usize = 256 << 10;

/// Batches larger than this are scanned on a blocking thread.
const LARGE_BATCH_BYTES: usize = 256 << 10;

/// The same threshold for compressed batches.
const LARGE_COMPRESSED_BATCH_BYTES: usize = 32 << 10;

/// Maximum decompressed size of a batch.
pub(super) const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// Approximate limit on the response bytes of one page; the last record may exceed it. Even with
/// every character escaped, the page fits in a message between brokers.
const MAX_PAGE_BYTES: usize = 512 << 10;

/// The isolation level for browsing.
const ISOLATION: Isolation = Isolation::Committed;

/// The start position of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartPosition {
    /// At the first record.
    Start,
    /// After the last record.
    End,
    /// At an offset. A forward read includes its record; a backward read starts with the previous
    /// one.
    At(#[serde(with = "as_text")] Offset),
    /// At the first record with this timestamp or a later one.
    Since(#[serde(with = "as_text")] Timestamp),
}

/// The direction of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    Forward,
    Back,
}

/// A request for records of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordRange {
    pub way: Direction,
    pub from: StartPosition,
    /// The oldest timestamp that a backward read returns.
    #[serde(with = "as_text::option")]
    pub since: Option<Timestamp>,
    #[serde(serialize_with = "write_query", deserialize_with = "read_query")]
    pub query: Arc<Query>,
    /// Maximum number of records.
    pub records: usize,
    /// Maximum bytes to scan. The last batch may exceed it.
    pub bytes: u64,
    /// Maximum bytes shown of each value.
    pub shown: usize,
}

/// A query between brokers. Earlier releases reject the second form, whose text they would misread.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum QueryText {
    Original(String),
    Newer { text: String },
}

fn write_query<S: Serializer>(query: &Arc<Query>, serializer: S) -> Result<S::Ok, S::Error> {
    let text = query.text().to_owned();
    match query.has_newer_syntax() {
        true => QueryText::Newer { text }.serialize(serializer),
        false => QueryText::Original(text).serialize(serializer),
    }
}

fn read_query<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<Query>, D::Error> {
    let (QueryText::Original(text) | QueryText::Newer { text }) =
        QueryText::deserialize(deserializer)?;
    Query::parse(&text)
        .map(Arc::new)
        .map_err(|fault| serde::de::Error::custom(fault.message))
}

/// A page of matching records, in read order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecordPage {
    pub records: VecDeque<Record>,
    /// The offset where the read started. `floor` is the lowest offset that a backward read can
    /// reach.
    #[serde(rename = "begun", with = "as_text")]
    pub start: Offset,
    #[serde(with = "as_text")]
    pub floor: Offset,
    /// The offset at which to continue.
    #[serde(with = "as_text")]
    pub next: Offset,
    /// Whether there are currently no further records.
    pub is_end: bool,
    pub looked_at: ScanTotals,
    #[serde(default)]
    pub undecoded: Undecoded,
    /// The timestamp that the read has reached.
    #[serde(with = "as_text::option")]
    pub reached: Option<Timestamp>,
}

/// The readable range of a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReadableRange {
    #[serde(with = "as_text")]
    pub log_start: Offset,
    #[serde(with = "as_text")]
    pub high_watermark: Offset,
    /// Earlier releases do not report this.
    #[serde(default, with = "as_text::option")]
    pub last_stable: Option<Offset>,
    /// The largest timestamp of its records.
    #[serde(with = "as_text")]
    pub latest: Timestamp,
}

/// Reads a page of records from a partition that has an in-sync replica on this broker.
///
/// # Errors
/// The caller is not authorized, this broker has no in-sync replica, the offset is out of range, or
/// the log cannot be read.
#[boxed]
pub async fn read(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
    requested: RecordRange,
) -> Result<RecordPage, Rejection> {
    names::authorize_log(shard, caller, Operation::Read, log)?;
    let read = async move |shard: Rc<Shard>| {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        refresh_offsets(&partition).await?;
        let decoder = Decoder::for_log(&shard, log);
        let task = async move {
            Reader::begin(&partition, requested, decoder)
                .await?
                .run()
                .await
        };
        shard.spawn_catch_up(task).await
    };
    call_owner(shard, log, read).await
}

/// Returns the readable range of a partition, opening its log if necessary.
///
/// # Errors
/// The same as [`read`].
#[boxed]
pub async fn ends(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
) -> Result<ReadableRange, Rejection> {
    names::authorize_log(shard, caller, Operation::Read, log)?;
    let ends = async move |shard: Rc<Shard>| {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        refresh_offsets(&partition).await?;
        Ok(ReadableRange {
            log_start: partition.log_start(),
            high_watermark: partition.high_watermark(),
            last_stable: Some(ISOLATION.end(&partition)),
            latest: partition.max_timestamp(),
        })
    };
    call_owner(shard, log, ends).await
}

/// Returns the complete value of a record, or `None` if the value is null.
///
/// # Errors
/// The same as [`read`], or there is no record at this offset.
#[boxed]
pub async fn value(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
    offset: Offset,
) -> Result<Option<Bytes>, Rejection> {
    names::authorize_log(shard, caller, Operation::Read, log)?;
    let value = async move |shard: Rc<Shard>| {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        refresh_offsets(&partition).await?;
        let task = async move {
            let end = ISOLATION.end(&partition);
            let runs = partition
                .read(offset..end, 0, Access::Random)
                .await
                .map(|it| it.runs);
            let runs = runs.map_err(|error| reject(&partition, &error))?;
            let Some(batch) = runs.first().and_then(first_batch) else {
                return Err(no_record(offset));
            };
            blocking(move || value_in(&batch, offset)).await
        };
        shard.spawn_catch_up(task).await
    };
    call_owner(shard, log, value).await
}

fn first_batch(run: &Run) -> Option<Vec<u8>> {
    let batch = run.batches().next()?;
    Some(run.as_bytes()[batch].to_vec())
}

fn value_in(batch: &[u8], offset: Offset) -> Result<Option<Bytes>, Rejection> {
    let mut scratch = Decompressor::new();
    let batch = RecordBatch::check(batch).map_err(|error| unreadable(&error))?;
    let records = batch.records(&mut scratch, MAX_DECOMPRESSED_BYTES);
    let mut records = records.map_err(|error| unreadable(&error))?;
    let found = records.find_map(|record| record.ok().filter(|it| it.offset == offset));
    let found = found.filter(|_| !batch.header().attributes.is_control());
    let record = found.ok_or_else(|| no_record(offset))?;
    Ok(record.value.map(Bytes::copy_from_slice))
}

fn no_record(offset: Offset) -> Rejection {
    let message = format!("there is no record at offset {offset}");
    Rejection::new(ErrorCode::OffsetOutOfRange, message)
}

pub(super) fn unreadable(error: &batch::BatchError) -> Rejection {
    Rejection::new(
        ErrorCode::CorruptMessage,
        format!("a batch cannot be read: {error}"),
    )
}

pub(super) fn reject(partition: &Partition, error: &ReadError) -> Rejection {
    let message = match error {
        ReadError::OutOfRange { offset, start, end } => {
            format!(
                "{} has no offset {offset}: its range is {start} to {end}",
                partition.name()
            )
        }
        error => format!("{}: {error}", partition.name()),
    };
    Rejection::new(error.code(), message)
}

/// The state of a read in progress.
struct Reader {
    partition: Rc<Partition>,
    requested: RecordRange,
    /// The lowest offset that may be returned.
    floor: Offset,
    page: RecordPage,
    /// The response bytes still available for records.
    remaining_bytes: usize,
    time_slice: TimeSlice,
    decoder: Option<Decoder>,
}

impl Reader {
    async fn begin(
        partition: &Rc<Partition>,
        requested: RecordRange,
        decoder: Option<Decoder>,
    ) -> Result<Self, Rejection> {
        let end = ISOLATION.end(partition);
        let first_since = async |time| {
            let found = partition.find_timestamp(time).await;
            let found = found.map_err(|error| reject(partition, &error))?;
            Ok::<_, Rejection>(found.map_or(end, |(offset, _)| offset.min(end)))
        };
        let start = partition.log_start();
        let next = match requested.from {
            StartPosition::Start => start,
            StartPosition::End => end,
            StartPosition::Since(time) => first_since(time).await?,
            StartPosition::At(offset) if requested.way == Direction::Back => offset.min(end),
            StartPosition::At(offset) if offset < start || offset > partition.log_end() => {
                let error = ReadError::OutOfRange { offset, start, end };
                return Err(reject(partition, &error));
            }
            StartPosition::At(offset) => offset,
        };
        let floor = match requested.since {
            Some(time) => first_since(time).await?,
            None => start,
        };
        Ok(Self {
            partition: Rc::clone(partition),
            requested,
            remaining_bytes: MAX_PAGE_BYTES,
            floor,
            page: RecordPage {
                start: next,
                floor,
                next,
                ..RecordPage::default()
            },
            time_slice: TimeSlice::default(),
            decoder,
        })
    }

    async fn run(mut self) -> Result<RecordPage, Rejection> {
        while !self.page.is_end
            && self.page.records.len() < self.requested.records
            && self.remaining_bytes > 0
            && self.page.looked_at.bytes < self.requested.bytes
        {
            match self.requested.way {
                Direction::Forward => self.step_forward().await?,
                Direction::Back => self.step_back().await?,
            }
            if self.decoder.as_ref().is_some_and(Decoder::is_page_due) {
                break;
            }
        }
        Ok(self.page)
    }

    async fn step_forward(&mut self) -> Result<(), Rejection> {
        let (from, end) = (self.page.next, ISOLATION.end(&self.partition));
        if from >= end {
            self.page.is_end = true;
            return Ok(());
        }
        let (records, next) = self.read(from..end).await?;
        self.page.next = next;
        self.add_to_page(records);
        self.page.is_end = self.page.next >= end;
        Ok(())
    }

    async fn step_back(&mut self) -> Result<(), Rejection> {
        let end = self.page.next;
        let block = match end > self.floor {
            true => self.partition.block_start_before(end).await,
            false => Ok(None),
        };
        let block = block.map_err(|error| reject(&self.partition, &error))?;
        let Some(block) = block else {
            self.page.is_end = true;
            return Ok(());
        };
        let (mut from, mut records) = (block.max(self.floor), Vec::new());
        (self.page.next, self.page.reached) = (from, None);
        while from < end {
            let (additional, next) = self.read(from..end).await?;
            records.extend(additional);
            from = next;
        }
        records.reverse();
        self.add_to_page(records);
        self.page.is_end = self.page.next <= self.floor;
        Ok(())
    }

    /// Adds records up to the count and size limits. If some are left over, the next page starts
    /// after the last one added.
    fn add_to_page(&mut self, records: Vec<Record>) {
        let max = self.requested.records - self.page.records.len();
        let mut count = 0;
        while count < max.min(records.len()) && self.remaining_bytes > 0 {
            self.remaining_bytes = self
                .remaining_bytes
                .saturating_sub(records[count].estimated_size());
            count += 1;
        }
        if records.len() > count {
            let last = Offset(records[count - 1].offset.0);
            self.page.next = match self.requested.way {
                Direction::Forward => last.plus(1),
                Direction::Back => last,
            };
        }
        self.page.records.extend(records.into_iter().take(count));
    }

    /// Returns the matching records in a range, and the offset where the read ended. The range may
    /// end within a batch.
    async fn read(&mut self, range: Range<Offset>) -> Result<(Vec<Record>, Offset), Rejection> {
        let (runs, aborted) = self.frames(range.start).await?;
        let Some(last) = runs.last() else {
            return Ok((Vec::new(), range.end));
        };
        let next = last.next;
        let (mut matches, mut to_decode) = (Vec::new(), Vec::new());
        for run in &runs {
            for span in run.batches() {
                let bytes = &run.as_bytes()[span];
                let Ok(header) = BatchHeader::parse(bytes) else {
                    continue;
                };
                if header.base_offset >= range.end {
                    break;
                }
                self.page.looked_at.bytes += bytes.len() as u64;
                if header.attributes.is_control() || is_aborted(&header, &aborted) {
                    continue;
                }
                self.record_time(&header);
                if self.decoder.is_some() {
                    to_decode.push(bytes.to_vec());
                    self.time_slice.proceed().await;
                    continue;
                }
                let filter = BatchFilter {
                    partition: self.partition.id().partition.0,
                    range: range.clone(),
                    query: Arc::clone(&self.requested.query),
                    max_shown_bytes: self.requested.shown,
                };
                let (records, scanned) = match is_large(&header) {
                    true => {
                        let bytes = bytes.to_vec();
                        self.time_slice
                            .wait_for(blocking(move || filter.scan(&bytes)))
                            .await?
                    }
                    false => filter.scan(bytes)?,
                };
                self.page.looked_at.records += scanned;
                matches.extend(records);
                self.time_slice.proceed().await;
            }
        }
        if let Some(decoder) = self.decoder.clone().filter(|_| !to_decode.is_empty()) {
            let scan = decoder.scan(to_decode, range, self.requested.clone());
            let scan = self.time_slice.wait_for(scan).await?;
            self.page.looked_at.records += scan.scanned;
            self.page.undecoded.add(&scan.undecoded);
            matches = scan.records;
        }
        Ok((matches, next))
    }

    /// Updates the timestamp reached. A backward read uses the first batch of each block.
    fn record_time(&mut self, header: &BatchHeader) {
        let is_first = self.page.reached.is_none();
        self.page.reached = match self.requested.way {
            Direction::Back if !is_first => self.page.reached,
            Direction::Back if !header.attributes.has_delete_horizon() => {
                Some(header.base_timestamp)
            }
            _ => Some(header.max_timestamp),
        };
    }

    /// Reads the frames at `from` with their aborted transactions.
    async fn frames(&self, from: Offset) -> Result<(Vec<Run>, Vec<AbortedTransaction>), Rejection> {
        // Only a search reads far enough to need read-ahead.
        let access = match self.requested.way == Direction::Forward && self.page.looked_at.bytes > 0
        {
            true => Access::Sequential,
            false => Access::Random,
        };
        loop {
            let read = self
                .partition
                .read(from..ISOLATION.end(&self.partition), READ_LEN, access)
                .await;
            let read = read.map_err(|error| reject(&self.partition, &error))?;
            if let Some(aborted) = self.aborted(&read).await? {
                return Ok((read.runs, aborted));
            }
        }
    }

    /// Returns the aborted transactions if any batch is transactional, or `None` to repeat the read.
    async fn aborted(&self, read: &LogRead) -> Result<Option<Vec<AbortedTransaction>>, Rejection> {
        let is_transactional = |run: &Run| {
            let bytes = run.as_bytes();
            let headers = run.batches().map(|span| BatchHeader::parse(&bytes[span]));
            headers
                .flatten()
                .any(|header| header.attributes.is_transactional())
        };
        if !read.runs.iter().any(is_transactional) {
            return Ok(Some(Vec::new()));
        }
        let aborted = self.partition.aborted_in(read).await;
        aborted.map_err(|error| reject(&self.partition, &error))
    }
}

fn is_large(header: &BatchHeader) -> bool {
    let limit = match header.compression {
        Compression::None => LARGE_BATCH_BYTES,
        _ => LARGE_COMPRESSED_BATCH_BYTES,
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

/// The filter applied to a batch, on the shard or on a blocking thread.
struct BatchFilter {
    partition: u32,
    range: Range<Offset>,
    query: Arc<Query>,
    max_shown_bytes: usize,
}

impl BatchFilter {
    /// Returns the matching records and the number of records scanned.
    fn scan(&self, bytes: &[u8]) -> Result<(Vec<Record>, u64), Rejection> {
        let mut scratch = Decompressor::new();
        let batch = RecordBatch::check(bytes).map_err(|error| unreadable(&error))?;
        let header = *batch.header();
        let scanned = u64::from(header.record_count);
        let is_plain = header.compression == Compression::None;
        if is_plain && !self.query.may_match(bytes) {
            return Ok((Vec::new(), scanned));
        }
        let records = batch.records(&mut scratch, MAX_DECOMPRESSED_BYTES);
        let records = records.map_err(|error| unreadable(&error))?;
        let mut matches = Vec::new();
        for record in records {
            let record = record.map_err(|error| unreadable(&error))?;
            if self.range.contains(&record.offset) && self.query.matches(self.partition, &record) {
                matches.push(Record::of(
                    self.partition,
                    &header,
                    &record,
                    self.max_shown_bytes,
                ));
            }
        }
        Ok((matches, scanned))
    }
}
