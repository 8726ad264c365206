//! Reads and appends on the shard that owns a log, for consumers, coordinators and queues.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::poll_once;
use millrace_model::{BatchHeader, ErrorCode, Offset};
use millrace_replication::Rejection;
use millrace_replication::partition::Acks;
use millrace_services::TieredPartition;
use millrace_services::remote::Access;
use millrace_shard::budget::Permit;
use millrace_shard::join::now_or_never;
use millrace_shard::lane::{LaneSlot, Outcome, Settle};
use millrace_shard::metrics::Counter;
use millrace_shard::notice::Signal;
use millrace_shard::pages::Run;
use millrace_shard::partition::{BatchInput, LogRead, Partition, ProducedBatch};
use millrace_shard::shard::Shard;
use millrace_shard::trace::Reception;
use millrace_storage::{AbortedTransaction, ReadError};

/// Where the frames of a read came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Memory,
    Device,
}

/// Reads frames of `range` for a consumer: up to `limit` bytes, or a single larger frame. Returns
/// `None` while they are loaded from the object store.
pub(crate) async fn try_read(
    shard: &Shard,
    partition: &Rc<Partition>,
    range: Range<Offset>,
    limit: usize,
    previous_source: Source,
) -> Result<Option<(LogRead, Source)>, ErrorCode> {
    if !partition.reads_remotely(range.start) {
        match read_local(shard, partition, range.clone(), limit, previous_source).await {
            Ok((runs, source)) => return Ok(Some((LogRead::local(runs), source))),
            Err(ReadError::Evicted { .. }) => {}
            Err(error) => return Err(read_error_code(partition, &error)),
        }
    }
    let read = partition
        .remote()
        .try_read(range, limit, Access::Sequential);
    Ok(read
        .map_err(|error| read_error_code(partition, &error))?
        .map(|read| (read, Source::Device)))
}

/// Returns whether a read at `offset` needs [`millrace_shard::shard::Directories::unless_stalled`].
pub(crate) fn may_stall(shard: &Shard, partition: &Partition, offset: Offset) -> bool {
    shard.directories().has_multiple() && !partition.log().is_in_tail(offset)
}

/// Reads the frame that contains `offset` from either tier.
pub(crate) async fn read_frame(
    shard: &Shard,
    partition: &Rc<Partition>,
    offset: Offset,
) -> Result<Vec<Run>, ErrorCode> {
    let range = offset..Offset(u64::MAX);
    if !partition.reads_remotely(offset)
        && let Some((read, _)) =
            try_read(shard, partition, range.clone(), 1, Source::Memory).await?
    {
        return Ok(read.runs);
    }
    let read = Box::pin(partition.read(range, 1, Access::Random)).await;
    Ok(read
        .map_err(|error| read_error_code(partition, &error))?
        .runs)
}

/// Waits until the offsets of a read-only partition are current.
pub(crate) async fn refresh_offsets(partition: &Partition) -> Result<(), Rejection> {
    let refreshed = partition.remote().refresh_offsets().await;
    refreshed
        .map_err(|error| Rejection::new(error.code(), format!("{}: {error}", partition.name())))
}

/// Data in memory is read in the foreground, unless `previous_source` shows that the consumer had to wait
/// for the device. All other reads run on the catch-up queue.
async fn read_local(
    shard: &Shard,
    partition: &Rc<Partition>,
    range: Range<Offset>,
    limit: usize,
    previous_source: Source,
) -> Result<(Vec<Run>, Source), ReadError> {
    let log = partition.log();
    if previous_source == Source::Memory
        && log.is_in_tail(range.start)
        && let Some(Ok(runs)) = now_or_never(log.read(range.start, limit, range.end))
    {
        shard.metrics().count(Counter::CacheHits);
        return Ok((runs, Source::Memory));
    }
    let reader = Rc::clone(partition);
    let mut read = Box::pin(async move { reader.log().read(range.start, limit, range.end).await });
    let immediate = match previous_source {
        Source::Memory => poll_once(read.as_mut()).await,
        Source::Device => None,
    };
    let (runs, source) = match immediate {
        Some(runs) => (runs, Source::Memory),
        None => {
            let cold = async move {
                match poll_once(read.as_mut()).await {
                    Some(runs) if previous_source == Source::Device => (runs, Source::Memory),
                    Some(runs) => (runs, Source::Device),
                    None => (read.await, Source::Device),
                }
            };
            shard.spawn_catch_up(cold).await
        }
    };
    shard.metrics().count(match source {
        Source::Memory => Counter::CacheHits,
        Source::Device => Counter::CacheMisses,
    });
    Ok((runs?, source))
}

/// See [`Partition::aborted_in`].
pub(crate) async fn aborted_in(
    partition: &Partition,
    read: &LogRead,
) -> Result<Option<Vec<AbortedTransaction>>, ErrorCode> {
    let aborted = partition.aborted_in(read).await;
    aborted.map_err(|error| read_error_code(partition, &error))
}

/// Returns the error code for a failed read.
pub(crate) fn read_error_code(partition: &Partition, error: &ReadError) -> ErrorCode {
    let code = partition.read_failed(error);
    if code != ErrorCode::OffsetOutOfRange {
        millrace_log::debug!(partition = partition.name(), %error, "cannot serve a consumer");
    }
    code
}

/// Returns the position and header of each batch.
pub(crate) fn headers(run: &Run) -> impl Iterator<Item = (usize, BatchHeader)> {
    let bytes = run.as_bytes();
    run.batches().map(|batch| {
        let header = BatchHeader::parse(&bytes[batch.clone()]);
        (
            batch.start,
            header.expect("the log has validated the frame"),
        )
    })
}

pub(crate) fn is_aborted(header: &BatchHeader, aborted: &[AbortedTransaction]) -> bool {
    let base = header.base_offset;
    let contains_batch = |transaction: &AbortedTransaction| {
        transaction.producer == header.producer_id
            && (transaction.first..transaction.marker).contains(&base)
    };
    header.attributes.is_transactional()
        && !header.attributes.is_control()
        && aborted.iter().any(contains_batch)
}

/// Waits until the whole log is committed. The previous leader may have acknowledged more than this
/// one initially knows to be committed.
pub(crate) async fn wait_until_committed(partition: &Partition) -> Result<(), Rejection> {
    let end = partition.log().accepted_end();
    loop {
        let changed = partition.log().changed();
        partition.check_leader()?;
        // Do not wait for records that were rolled back after a full disk.
        if partition.high_watermark() >= end.min(partition.log().accepted_end()) {
            return Ok(());
        }
        changed.await;
    }
}

/// Deletes the records before a committed checkpoint.
pub(crate) async fn advance_log_start(partition: Rc<Partition>, start: Offset) {
    let result = partition.writer().set_log_start(start).await;
    if let Err(error) = result {
        // The next checkpoint tries again.
        millrace_log::warn!(partition = partition.name(), %error, "cannot advance the log start offset to a checkpoint");
    }
}

/// Appends a batch, and returns its offset once all in-sync replicas have it.
pub(crate) async fn append(
    partition: &Rc<Partition>,
    batch: &Bytes,
    growth: Option<Permit>,
) -> Result<Offset, Rejection> {
    let (completion, now) = (Rc::new(Completion::default()), millrace_runtime::now());
    partition.append(ProducedBatch {
        sent: BatchInput::Batch(batch),
        memory: None,
        reception: Reception::default(),
        received_at: now,
        dequeued_at: now,
        growth,
        completion: Rc::clone(&completion) as Rc<dyn Settle>,
        slot: LaneSlot(0),
        acks: Acks::All,
    })?;
    let ack = completion.0.wait().await.ack;
    match ErrorCode::from_i16(ack.code) {
        ErrorCode::None => Ok(ack.base_offset),
        code => Err(Rejection::new(code, "the record was not stored")),
    }
}

/// Receives the result of the append.
#[derive(Default)]
struct Completion(Signal<Outcome>);

impl Settle for Completion {
    fn settle(&self, _: LaneSlot, outcome: Outcome) {
        self.0.raise(outcome);
    }
}
