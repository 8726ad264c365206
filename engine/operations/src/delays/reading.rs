//! Reads produced records, pages, checkpoints and cursors from a partition's logs.

use std::ops::Range;

use millrace_delays::{Checkpoint, Cursor, Delivery, Input, Page, WaitingRecord};
use millrace_model::batch::{CompressionError, FILTER_LIMIT};
use millrace_model::{BatchError, Decompressor, Frame, LeaderEpoch, Offset, Record, RecordBatch};
use millrace_net::TimeSlice;
use millrace_replication::Rejection;
use millrace_runtime::blocking;
use millrace_services::TieredPartition;
use millrace_services::remote::Access;
use millrace_shard::partition::Partition;
use millrace_storage::disk::ShardDisk;
use millrace_storage::{FrameRun, ReadError};

use super::storage_error;
use crate::log_io::is_aborted;

/// Maximum uncompressed size of a batch that is decoded on the shard instead of another thread.
const ON_SHARD_BYTES: usize = 256 << 10;

/// Reads the committed records of the batches that start in `range`, until they cost `max_bytes`.
/// Beyond the last stable offset, the records of open transactions are included.
pub(super) async fn input(
    waiting: &Partition,
    range: Range<Offset>,
    max_bytes: usize,
) -> Result<Input, Rejection> {
    let (log, mut input) = (waiting.log(), Input::default());
    if range.start < log.log_start() {
        millrace_log::error!(partition = waiting.name(), from = %range.start, to = %log.log_start(), "waiting records were deleted, and no checkpoint lists them");
        input.end = log.log_start();
        return Ok(input);
    }
    let runs = log
        .read(range.start, max_bytes, waiting.readable_end())
        .await;
    let runs = runs.map_err(read_error(waiting))?;
    let frames = frames(waiting, &runs)?;
    let last = frames
        .last()
        .ok_or_else(|| storage_error("the waiting log ends early"))?;
    let mut aborted = Vec::new();
    if frames
        .iter()
        .any(|it| it.batch().header().attributes.is_transactional())
    {
        let aborted_transactions =
            log.aborted_transactions(range.start..last.next_offset().min(range.end));
        aborted = aborted_transactions.await.map_err(read_error(waiting))?;
    }
    let mut scratch = Decompressor::new();
    for frame in &frames {
        let (appended, codec) = (frame.header().append_timestamp, frame.batch().compression());
        let mut weight = 0;
        let header = *frame.batch().header();
        if !header.attributes.is_control() && !is_aborted(&header, &aborted) {
            let copy =
                move |record: &Record<'_>| WaitingRecord::new(record, appended, codec).map(Some);
            let records = decode(frame, &mut scratch, copy).await?;
            weight = records.iter().map(WaitingRecord::weight).sum();
            input.records.extend(records);
        }
        input.cost += frame.len().max(weight);
        (input.end, input.append_time) = (frame.next_offset(), appended);
        if input.cost >= max_bytes || input.end >= range.end {
            break;
        }
    }
    Ok(input)
}

/// Reads a page of the schedule log. Returns `None` if it was deleted, or lost to corruption, which
/// the log reports.
pub(super) async fn page(
    schedule_log: &Partition,
    offset: Offset,
) -> Result<Option<Page>, Rejection> {
    let runs = match schedule_log.log().read(offset, 1, Offset(u64::MAX)).await {
        Err(ReadError::OutOfRange { start, .. }) if offset < start => return Ok(None),
        runs => runs.map_err(read_error(schedule_log))?,
    };
    let frames = frames(schedule_log, &runs)?;
    let frame = frames
        .first()
        .ok_or_else(|| storage_error("the schedule log ends early"))?;
    let page = |record: &Record<'_>| value_of(record, Page::KEY).map(Page::decode).transpose();
    Ok(decode(frame, &mut Decompressor::new(), page).await?.pop())
}

/// Returns the last checkpoint of the schedule log, and the epoch in which it was written.
pub(super) async fn last_checkpoint(
    schedule_log: &Partition,
) -> Result<Option<(Checkpoint, LeaderEpoch)>, Rejection> {
    let checkpoint = |record: &Record<'_>| {
        value_of(record, Checkpoint::KEY)
            .map(Checkpoint::decode)
            .transpose()
    };
    find_last(schedule_log, Offset::ZERO, checkpoint).await
}

/// Returns the last cursor of the visible log at or after `from`, and its epoch.
pub(super) async fn last_cursor(
    visible: &Partition,
    from: Offset,
) -> Result<Option<(Cursor, LeaderEpoch)>, Rejection> {
    // Like retention, eviction keeps the last cursor until a checkpoint includes it.
    let from = from.max(visible.log().local_start());
    find_last(visible, from, Delivery::cursor_of).await
}

fn value_of<'a>(record: &Record<'a>, key: &[u8]) -> Option<&'a [u8]> {
    record.value.filter(|_| record.key == Some(key))
}

/// Searches a log backwards, from its end down to `floor`.
async fn find_last<T: Send + 'static, E: ToString>(
    partition: &Partition,
    floor: Offset,
    select: impl Fn(&Record<'_>) -> Result<Option<T>, E> + Copy + Send + 'static,
) -> Result<Option<(T, LeaderEpoch)>, Rejection> {
    let (log, mut scratch, mut time_slice) =
        (partition.log(), Decompressor::new(), TimeSlice::default());
    let mut end = log.readable_end();
    while end > floor
        && let Some(block) = partition
            .block_start_before(end)
            .await
            .map_err(read_error(partition))?
    {
        let (mut next, mut runs) = (block.max(floor), Vec::new());
        while next < end {
            runs.extend(
                partition
                    .read(next..end, ON_SHARD_BYTES, Access::Random)
                    .await
                    .map_err(read_error(partition))?
                    .runs,
            );
            let read_to = runs.last().map(|run| run.next).filter(|to| *to > next);
            next = read_to.ok_or_else(|| storage_error("the log changed during a search"))?;
        }
        for frame in frames(partition, &runs)?.iter().rev() {
            if let Some(found) = decode(frame, &mut scratch, select).await?.pop() {
                return Ok(Some((found, frame.header().leader_epoch)));
            }
            time_slice.proceed().await;
        }
        end = block;
    }
    Ok(None)
}

/// Reports a failed read to its partition, which repairs corruption or gives up the leadership.
fn read_error(partition: &Partition) -> impl Fn(ReadError) -> Rejection {
    |error| Rejection::new(partition.read_failed(&error), error.to_string())
}

fn frames<'a>(
    partition: &Partition,
    runs: &'a [FrameRun<ShardDisk>],
) -> Result<Vec<Frame<'a>>, Rejection> {
    let (seed, mut frames) = (partition.id().checksum_seed(), Vec::new());
    for mut bytes in runs.iter().map(FrameRun::as_bytes) {
        while !bytes.is_empty() {
            let frame = Frame::check_stored(bytes, seed).map_err(storage_error)?;
            bytes = &bytes[frame.len()..];
            frames.push(frame);
        }
    }
    Ok(frames)
}

/// Applies `select` to the records of a frame, on another thread if they are large.
async fn decode<T: Send + 'static, E: ToString>(
    frame: &Frame<'_>,
    scratch: &mut Decompressor,
    select: impl Fn(&Record<'_>) -> Result<Option<T>, E> + Send + 'static,
) -> Result<Vec<T>, Rejection> {
    // A frame that replaces corrupt data has no records, but may have filler bytes.
    if frame.header().record_count == 0 {
        return Ok(Vec::new());
    }
    let select = move |record: Result<Record<'_>, BatchError>| {
        let record = record.map_err(storage_error);
        record
            .and_then(|record| select(&record).map_err(storage_error))
            .transpose()
    };
    if frame.len() <= ON_SHARD_BYTES {
        match frame.batch().records(scratch, ON_SHARD_BYTES) {
            Err(BatchError::Compression(CompressionError::TooLarge { .. })) => {}
            records => return records.map_err(storage_error)?.filter_map(select).collect(),
        }
    }
    let bytes = frame.batch().bytes().to_vec();
    let work = move || {
        let (batch, mut scratch) = (RecordBatch::check(&bytes), Decompressor::new());
        let records = batch.and_then(|batch| batch.records(&mut scratch, FILTER_LIMIT));
        records.map_err(storage_error)?.filter_map(select).collect()
    };
    blocking(work).await
}
