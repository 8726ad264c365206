//! Appends dead letters on the leader of a dead-letter partition.
//!
//! Each share-partition is an idempotent producer. Unlike a client, it cannot repeat a batch exactly:
//! a new leader does not know it, and the pending letters change. A batch is therefore appended only
//! if its sequence is the next one. Otherwise the writer receives the contents of its last batch.

use std::rc::Rc;

use bytes::Bytes;
use millrace_macros::boxed;
use millrace_model::{
    ErrorCode, LogId, ProducerEpoch, ProducerId, ProducerStamp, RecordBatch, Sequence, Timestamp,
    TopicSettings,
};
use millrace_replication::Rejection;
use millrace_runtime::fault_point;
use millrace_shard::partition::{Partition, ValidationLevel};
use millrace_shard::shard::Shard;
use millrace_wire::{LastLetters, LetterBatch};

use super::batches::Batch;
use super::dead_letters::TIMEOUT;
use super::letter::source_offsets;
use super::with_timeout;
use crate::log_io::{append, read_frame, wait_until_committed};

/// The fault point between the commit of a batch of letters and the response.
pub const LETTERS_COMMITTED: &str = "dead letters committed";

pub(super) const ENABLE: &str = "errors.deadletterqueue.group.enable";

const EPOCH: ProducerEpoch = ProducerEpoch(0);

/// Appends letters to a partition that this broker leads, and waits for their commit. If their
/// sequence is not the next one, appends nothing and returns the producer's last batch.
///
/// # Errors
/// The topic does not accept dead letters or this batch, or the partition is unavailable.
#[boxed]
pub async fn append_letters(
    shard: &Rc<Shard>,
    letters: LetterBatch,
) -> Result<Option<LastLetters>, Rejection> {
    let stamp = ProducerStamp {
        id: letters.producer,
        epoch: EPOCH,
        base_sequence: Sequence(letters.sequence),
    };
    let batch = RecordBatch::check(&letters.batch)
        .map_err(|error| Rejection::new(error.code(), error.to_string()))?
        .with_producer(stamp);
    let last = append_on_owner(shard, letters.log, batch, Some(stamp)).await?;
    fault_point(LETTERS_COMMITTED).await;
    Ok(last)
}

/// Appends the letters of a broker of an earlier release, which have no sequence.
///
/// # Errors
/// See [`append_letters`].
#[boxed]
pub async fn append_dead_letters(
    shard: &Rc<Shard>,
    log: LogId,
    batch: Vec<u8>,
) -> Result<(), Rejection> {
    append_on_owner(shard, log, batch, None).await.map(drop)
}

pub(super) fn check_enabled(shard: &Shard, log: LogId) -> Result<Rc<TopicSettings>, Rejection> {
    let settings = shard.metadata().settings_for_producers(log)?;
    // Compaction would reject letters without a key and remove letters with the same key.
    if !settings.dead_letter_group_enable || settings.cleanup_policy.compacts() {
        let name = shard.metadata().name(log.topic);
        let message =
            format!("the dead-letter topic `{name}` needs {ENABLE}=true and cleanup.policy=delete");
        return Err(Rejection::new(ErrorCode::InvalidConfig, message));
    }
    Ok(settings)
}

async fn append_on_owner(
    shard: &Rc<Shard>,
    log: LogId,
    batch: Vec<u8>,
    stamp: Option<ProducerStamp>,
) -> Result<Option<LastLetters>, Rejection> {
    check_enabled(shard, log)?;
    let work = async move |shard: Rc<Shard>| {
        let log = shard.metadata().log_for_producers(log);
        let (partition, mut batch) = (shard.partition(log).await?, Bytes::from(batch));
        let checked = partition.validator().check_records(
            &mut batch,
            ValidationLevel::Header,
            shard.budget(),
        );
        let growth = checked.await.map_err(|rejected| rejected.rejection)?;
        // Nothing is awaited between this check and the append. The log itself would report success
        // for a different batch with a known sequence.
        if let Some(stamp) = stamp.filter(|it| *it != partition.log().next_stamp(it.id, EPOCH)) {
            drop((batch, growth));
            let last = Box::pin(last_letters(&shard, &partition, stamp.id));
            return with_timeout(TIMEOUT, last).await.map(Some);
        }
        with_timeout(TIMEOUT, append(&partition, &batch, growth)).await?;
        Ok(None)
    };
    shard.on(shard.owner(log), work).await?
}

/// Describes a producer's last batch once it is committed.
async fn last_letters(
    shard: &Shard,
    partition: &Rc<Partition>,
    producer: ProducerId,
) -> Result<LastLetters, Rejection> {
    let position = || {
        let log = partition.log();
        let state = log.producers().into_iter().find(|it| it.id == producer);
        let next = log.next_stamp(producer, EPOCH).base_sequence;
        (state.and_then(|it| it.last_base), next)
    };
    let unavailable = |code| Rejection::new(code, "the previous dead letters cannot be read");
    let (base, next) = position();
    wait_until_committed(partition).await?;
    if position() != (base, next) {
        return Err(unavailable(ErrorCode::OffsetNotAvailable));
    }
    let mut last = LastLetters {
        next_sequence: next.0,
        timestamp: Timestamp::NONE,
        offsets: Vec::new(),
    };
    // Letters that were deleted or lost are written again if they are still pending.
    if let Some(base) = base.filter(|it| *it >= partition.log_start() && !partition.is_lost_at(*it))
    {
        let runs = read_frame(shard, partition, base).await;
        let batch = Batch::all(&runs.map_err(unavailable)?).next();
        if let Some(batch) = batch.filter(|it| it.header().producer_id == producer) {
            last.timestamp = batch.header().max_timestamp;
            last.offsets = batch.decode(source_offsets).await.unwrap_or_default();
        }
    }
    Ok(last)
}
