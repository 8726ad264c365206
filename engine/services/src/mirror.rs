//! The rules of a partition whose topic is a mirror or has been.

use millrace_model::{ErrorCode, LeaderEpoch, MirrorStage, Offset};
use millrace_replication::Rejection;
use millrace_shard::partition::{BatchInput, Partition};

/// Admits the source's batches while the topic is copied, and producers after its promotion.
pub(crate) fn admit(partition: &Partition, batch: BatchInput<'_>) -> Result<(), Rejection> {
    let settings = partition.log().settings();
    let Some(state) = &settings.mirror else {
        return Ok(());
    };
    let is_older = || {
        let stamp = batch.stamp();
        stamp.is_some_and(|it| (0..state.first_producer_id.0).contains(&it.id.0))
    };
    let (code, reason) = match (batch, state.stage) {
        (BatchInput::Marker(..), _) => return Ok(()),
        (BatchInput::Mirrored(..), stage) if stage.copies() => return Ok(()),
        (BatchInput::Mirrored(..), _) => (ErrorCode::PolicyViolation, "the copy has stopped"),
        (_, MirrorStage::Promoted) if is_older() => (
            ErrorCode::PolicyViolation,
            "the producer's ID may equal one of the mirror's source; restart the producer",
        ),
        (_, MirrorStage::Promoted) => return Ok(()),
        (_, MirrorStage::Draining | MirrorStage::Sealing) => (
            ErrorCode::NotEnoughReplicas,
            "the topic is a mirror that is being promoted",
        ),
        _ => (
            ErrorCode::PolicyViolation,
            "the topic is a read-only mirror",
        ),
    };
    Err(partition.rejection(code, reason))
}

/// Returns where the copied records end.
pub fn mirrored_end(partition: &Partition) -> Offset {
    let settings = partition.log().settings();
    match settings.mirror.as_ref().and_then(|it| it.promoted_epoch) {
        Some(LeaderEpoch(first)) => {
            partition
                .log()
                .end_offset_for_epoch(LeaderEpoch(first - 1))
                .1
        }
        None => partition.log().accepted_end(),
    }
}

/// Like `Log::end_offset_for_epoch`. A client that has moved from a mirror's source knows that
/// cluster's epochs, and would rewind if they ended before the copied records.
pub fn end_offset_for_client_epoch(
    partition: &Partition,
    epoch: LeaderEpoch,
) -> (LeaderEpoch, Offset) {
    let settings = partition.log().settings();
    match settings.mirror.as_ref().map(|it| it.first_epoch) {
        // A partition that was added after the promotion starts at epoch 0.
        Some(first) if epoch < first && first <= partition.leader_epoch() => {
            (epoch, mirrored_end(partition))
        }
        _ => partition.log().end_offset_for_epoch(epoch),
    }
}
