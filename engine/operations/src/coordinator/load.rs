//! Loads a coordinator from its log.

use std::rc::Rc;
use std::time::Duration;

use millrace_model::{
    BatchBuilder, BatchSpec, Decompressor, ErrorCode, Frame, LogId, MAX_FRAME_LEN, Offset,
    TransactionMarker,
};
use millrace_net::TimeSlice;
use millrace_replication::Rejection;
use millrace_replication::partition::Acks;
use millrace_shard::clock;
use millrace_shard::lane::{LaneSlot, Outcome, Settle};
use millrace_shard::partition::{BatchInput, Partition, ProducedBatch};
use millrace_shard::shard::Shard;
use millrace_shard::trace::Reception;
use millrace_storage::IoClass;

use super::checkpoint::{Checkpoints, min_bytes};
use super::coordinator::Coordinator;
use super::log::CoordinatorLog;
use super::machine::{Machine, ReplayEntry};
use crate::log_io::wait_until_committed;

/// Bytes read from the log at a time.
const READ_LEN: usize = 256 << 10;

/// Maximum decompressed size of a batch. Coordinators do not compress, but the log may have been
/// written by other software.
const DECOMPRESSED_LIMIT: usize = MAX_FRAME_LEN;

/// The reason for loading a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoadReason {
    /// A request needs it, or it may have deadlines.
    First,
    /// A write failed, so the machine's state beyond the log is invalid. The load starts after this
    /// delay.
    AfterFailure(Duration),
}

/// Replays the log of a coordinator and starts it.
pub(super) async fn load<M: Machine>(
    shard: &Rc<Shard>,
    log: LogId,
    load_reason: LoadReason,
) -> Result<Rc<Coordinator<M>>, Rejection> {
    let started_at = millrace_runtime::now();
    let partition = shard.partition(log).await?;
    if partition.is_damaged() {
        let message = format!("the log {} is damaged", partition.name());
        return Err(Rejection::new(ErrorCode::KafkaStorageError, message));
    }
    // Wait for the writes made as a follower to finish.
    partition.leadership().await;
    // The machine's state is valid for this epoch only. A new one may begin during replay.
    let epoch = partition.leader_epoch();
    M::wait_for_predecessor(shard, log, epoch).await;
    let mut machine = M::new(shard, epoch);
    begin_epoch(&partition);
    wait_until_committed(&partition).await?;
    let stats = replay(&partition, &mut machine).await?;
    let mut effects = Vec::new();
    // Nothing is awaited from here on, so no metadata change can be missed.
    let now = shard.clock().now();
    machine.replayed_to(epoch, partition.log().accepted_end());
    machine.loaded(shard, now, &mut effects);
    let metrics = shard.metrics();
    metrics.count(M::COUNTERS.loads);
    metrics.add(M::COUNTERS.records_replayed, stats.records);
    let (records, bytes) = (stats.records, stats.bytes);
    let (kind, elapsed) = (M::KIND, millrace_runtime::elapsed(started_at));
    millrace_log::info!(
        partition = partition.name(),
        records,
        bytes,
        took = ?elapsed,
        "{kind} are loaded"
    );
    let checkpoints = Checkpoints::new(match load_reason {
        LoadReason::First => min_bytes(),
        // The write may have failed for lack of space, in which case a checkpoint would fail too.
        LoadReason::AfterFailure(_) => bytes + min_bytes(),
    });
    let coordinator_log = CoordinatorLog::new(partition, bytes);
    Ok(Coordinator::start(
        shard,
        epoch,
        machine,
        effects,
        coordinator_log,
        checkpoints,
    ))
}

/// Appends an empty record without a key to mark the new epoch. A coordinator serves many requests
/// without writing, so its epoch might otherwise leave no trace. A replica with uncommitted records
/// from an earlier epoch could then become leader and commit them, revoking partitions that were
/// assigned to a member in the meantime.
fn begin_epoch(partition: &Rc<Partition>) {
    if partition.is_only_replica() {
        return;
    }
    let mut builder = BatchBuilder::new();
    let appended = builder.append(None, None, [], clock::timestamp());
    appended.expect("an empty record fits in a batch");
    let batch = builder.build(&BatchSpec::default());
    let now = millrace_runtime::now();
    let produced = ProducedBatch {
        sent: BatchInput::Batch(&batch.expect("a batch with a record is valid").into()),
        memory: None,
        growth: None,
        reception: Reception::default(),
        received_at: now,
        dequeued_at: now,
        completion: Rc::new(IgnoreResult),
        slot: LaneSlot(0),
        acks: Acks::All,
    };
    if let Err(rejection) = partition.append(produced) {
        // With too few in-sync replicas, the coordinator still serves requests that need no write.
        millrace_log::debug!(log = %partition.id(), refusal = %rejection, "cannot write the coordinator's initial record");
    }
}

/// Ignores the result of an append.
struct IgnoreResult;

impl Settle for IgnoreResult {
    fn settle(&self, _slot: LaneSlot, _outcome: Outcome) {}
}

/// Statistics of a replay.
#[derive(Default)]
struct ReplayStats {
    records: u64,
    bytes: u64,
}

/// Replays the log into the machine. There are no concurrent appends, because only the coordinator
/// writes to this log.
async fn replay(
    partition: &Rc<Partition>,
    machine: &mut impl Machine,
) -> Result<ReplayStats, Rejection> {
    let (log, seed) = (partition.log(), partition.id().checksum_seed());
    let mut stats = ReplayStats::default();
    let mut scratch = Decompressor::new();
    let mut time_slice = TimeSlice::default();
    let mut next = log.log_start();
    while next < log.readable_end() {
        let read = log.read(next, READ_LEN, log.readable_end());
        let runs = IoClass::Urgent.for_reads(read).await;
        let runs = runs.map_err(|error| Rejection::new(error.code(), error.to_string()))?;
        for run in &runs {
            let mut bytes = run.as_bytes();
            while !bytes.is_empty() {
                let frame = Frame::check_stored(bytes, seed)
                    .map_err(|error| Rejection::new(error.code(), error.to_string()))?;
                bytes = &bytes[frame.len()..];
                stats.bytes += frame.len() as u64;
                let records = replay_frame(&frame, next, machine, &mut scratch);
                stats.records += records.map_err(|reason| unreadable(&frame, &reason))?;
                time_slice.proceed().await;
            }
            next = run.next;
        }
    }
    Ok(stats)
}

/// Replays the records of a frame starting at `from`, and returns their number.
fn replay_frame(
    frame: &Frame<'_>,
    from: Offset,
    machine: &mut impl Machine,
    scratch: &mut Decompressor,
) -> Result<u64, String> {
    let batch = frame.batch();
    let attributes = batch.header().attributes;
    if attributes.is_control() {
        // Other control records do not end a transaction.
        if let Some(marker) = TransactionMarker::of(&batch) {
            let result = machine.replay(&ReplayEntry::Marker(&marker));
            result.map_err(|error| error.to_string())?;
        }
        return Ok(0);
    }
    let header = batch.header();
    let producer = (header.producer_id, header.producer_epoch);
    let producer = attributes.is_transactional().then_some(producer);
    let records = batch.records(scratch, DECOMPRESSED_LIMIT);
    let mut replayed = 0;
    for record in records.map_err(|error| error.to_string())? {
        let record = record.map_err(|error| error.to_string())?;
        if let Some(key) = record.key.filter(|_| record.offset >= from) {
            let result = machine.replay(&ReplayEntry::Record {
                key,
                value: record.value,
                timestamp: record.timestamp,
                producer,
            });
            result.map_err(|error| error.to_string())?;
            replayed += 1;
        }
    }
    Ok(replayed)
}

/// Builds the error for an unreadable batch. Skipping it would lose acknowledged state.
fn unreadable(frame: &Frame<'_>, reason: &str) -> Rejection {
    let offset = frame.header().base_offset;
    let message =
        format!("the batch at offset {offset} of a coordinator's log cannot be read: {reason}");
    Rejection::new(ErrorCode::KafkaStorageError, message)
}
