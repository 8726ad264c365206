//! Makes a coordinator from its log.

use std::rc::Rc;
use std::time::Duration;

use millrace_model::{
    BatchBuilder, BatchSpec, Decompressor, ErrorCode, Frame, LogId, MAX_FRAME_LEN, Offset,
    TransactionMarker,
};
use millrace_net::Stint;
use millrace_replication::Refusal;
use millrace_replication::partition::Acks;

use super::checkpoint::{Checkpoints, least_bytes};
use super::coordinator::Coordinator;
use super::journal::Journal;
use super::machine::{Machine, Replayed};
use crate::clock;
use crate::lane::{Outcome, Place, Settle};
use crate::partition::{Partition, ProducedBatch, Sent};
use crate::shard::Shard;

/// Bytes read from the log at a time.
const READ_LEN: usize = 256 << 10;

/// What a compressed batch may become. Coordinators write none, but their log may be another's.
const DECOMPRESSED_LIMIT: usize = MAX_FRAME_LEN;

/// Why a coordinator is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    /// Somebody needs it, or it has timers.
    First,
    /// A write failed, and what the machine knew beyond its log is void. Loaded after a pause.
    AfterFailure(Duration),
}

/// Replays the log of a coordinator and starts it.
pub(super) async fn load<M: Machine>(
    shard: &Rc<Shard>,
    log: LogId,
    occasion: Occasion,
) -> Result<Rc<Coordinator<M>>, Refusal> {
    let began = millrace_runtime::now();
    let partition = shard.partition(log).await?;
    if partition.is_damaged() {
        let message = format!("the log {} is damaged", partition.name());
        return Err(Refusal::new(ErrorCode::KafkaStorageError, message));
    }
    // What is being written as a follower comes first.
    partition.leadership().await;
    // What the machine knows counts for this leadership. Another one may begin while its log is replayed.
    let epoch = partition.leader_epoch();
    M::quiesced(shard, log, epoch).await;
    let mut machine = M::new(shard, epoch);
    begin_epoch(&partition);
    all_committed(&partition).await?;
    let told = replay(&partition, &mut machine).await?;
    let mut effects = Vec::new();
    // From here on nothing is awaited: no change of the cluster can be missed.
    let now = shard.coordinators::<M>().now();
    machine.loaded(shard, now, &mut effects);
    let metrics = shard.metrics();
    metrics.count(M::COUNTERS.loads);
    metrics.add(M::COUNTERS.records_replayed, told.records);
    let (records, bytes) = (told.records, told.bytes);
    let (what, took) = (M::WHAT, millrace_runtime::elapsed(began));
    tracing::info!(
        partition = partition.name(),
        records,
        bytes,
        ?took,
        "{what} are loaded"
    );
    let checkpoints = Checkpoints::new(match occasion {
        Occasion::First => least_bytes(),
        // It may be for want of space that a write failed: a checkpoint would fail as well.
        Occasion::AfterFailure(_) => bytes + least_bytes(),
    });
    let journal = Journal::new(partition, bytes);
    Ok(Coordinator::start(
        shard,
        epoch,
        machine,
        effects,
        journal,
        checkpoints,
    ))
}

/// Appends a record without a key, which says nothing of what is coordinated. A coordinator answers much without writing, so without this
/// its epoch might leave no trace: a replica with uncommitted records of an earlier epoch could lead next and commit them,
/// and take partitions from a member that was told meanwhile that they are its own.
fn begin_epoch(partition: &Rc<Partition>) {
    if partition.is_alone() {
        return;
    }
    let mut builder = BatchBuilder::new();
    let appended = builder.append(None, None, [], clock::timestamp());
    appended.expect("an empty record fits into a batch");
    let batch = builder.build(&BatchSpec::default());
    let now = millrace_runtime::now();
    let produced = ProducedBatch {
        sent: Sent::Batch(&batch.expect("a record makes a batch").into()),
        memory: None,
        growth: None,
        receive_nanos: 0,
        whole: now,
        turn: now,
        teller: Rc::new(Unheard),
        place: Place(0),
        acks: Acks::All,
    };
    if let Err(refusal) = partition.append(produced) {
        // With too few replicas in sync it serves as far as that goes without a write.
        tracing::debug!(log = %partition.id(), %refusal, "a coordinator begins without a record");
    }
}

/// Nobody waits for it by itself.
struct Unheard;

impl Settle for Unheard {
    fn settle(&self, _place: Place, _outcome: Outcome) {}
}

/// Waits until everything that the log has is committed: an earlier leader may have acknowledged more
/// than this one knows to be so at first.
async fn all_committed(partition: &Partition) -> Result<(), Refusal> {
    let end = partition.log().accepted_end();
    loop {
        let changed = partition.log().changed();
        partition.check_leads()?;
        // What a full disk takes back is not waited for.
        if partition.high_watermark() >= end.min(partition.log().accepted_end()) {
            return Ok(());
        }
        changed.await;
    }
}

/// How much was replayed.
#[derive(Default)]
struct Told {
    records: u64,
    bytes: u64,
}

/// Nobody else appends to the log meanwhile: only its coordinator does.
async fn replay(partition: &Rc<Partition>, machine: &mut impl Machine) -> Result<Told, Refusal> {
    let (log, seed) = (partition.log(), partition.id().checksum_seed());
    let mut told = Told::default();
    let mut scratch = Decompressor::new();
    let mut stint = Stint::default();
    let mut next = log.log_start();
    while next < log.readable_end() {
        let runs = log.read(next, READ_LEN, log.readable_end()).await;
        let runs = runs.map_err(|error| Refusal::new(error.code(), error.to_string()))?;
        for run in &runs {
            let mut bytes = run.as_bytes();
            while !bytes.is_empty() {
                let frame = Frame::check_stored(bytes, seed)
                    .map_err(|error| Refusal::new(error.code(), error.to_string()))?;
                bytes = &bytes[frame.len()..];
                told.bytes += frame.len() as u64;
                let records = replay_frame(&frame, next, machine, &mut scratch);
                told.records += records.map_err(|why| unreadable(&frame, &why))?;
                stint.go_on().await;
            }
            next = run.next;
        }
    }
    Ok(told)
}

/// Replays the records of a frame from `from` on, and says how many.
fn replay_frame(
    frame: &Frame<'_>,
    from: Offset,
    machine: &mut impl Machine,
    scratch: &mut Decompressor,
) -> Result<u64, String> {
    let batch = frame.batch();
    let attributes = batch.header().attributes;
    if attributes.is_control() {
        // Others end no transaction.
        if let Some(marker) = TransactionMarker::of(&batch) {
            let told = machine.replay(&Replayed::Marker(&marker));
            told.map_err(|error| error.to_string())?;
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
            let told = machine.replay(&Replayed::Record {
                key,
                value: record.value,
                timestamp: record.timestamp,
                producer,
            });
            told.map_err(|error| error.to_string())?;
            replayed += 1;
        }
    }
    Ok(replayed)
}

/// To pass over what cannot be read would be to forget what was acknowledged.
fn unreadable(frame: &Frame<'_>, why: &str) -> Refusal {
    let offset = frame.header().base_offset;
    let message =
        format!("the batch at offset {offset} of a coordinator's log cannot be read: {why}");
    Refusal::new(ErrorCode::KafkaStorageError, message)
}
