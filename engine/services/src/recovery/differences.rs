//! Compares a follower's committed records with its leader's, and has a difference repaired.
//!
//! Replicas delete and compact independently, so only batches that both have whole are compared.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{BrokerId, Frame, LogId, Offset, Timestamp};
use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_storage::CopyRequest;
use millrace_wire::LogState;

use super::requests::{describe, online_shard, read};

/// How long a comparison waits for a replica that is being repaired, and how often it retries.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How long a follower waits to learn that its newest records are committed, and how often it looks.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
const COMMIT_INTERVAL: Duration = Duration::from_millis(5);

/// The reason why two replicas are not known to be equal.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Mismatch {
    #[error("broker {0} has other records at offset {1}")]
    Different(BrokerId, Offset),
    #[error(
        "the leader has other records at offset {1} than this replica and broker {0}; make one of those the leader, and verify again"
    )]
    LeaderDiffers(BrokerId, Offset),
    #[error("offset {1} cannot be compared with broker {0}")]
    Unavailable(BrokerId, Offset),
}

/// Compares the records below the high watermark, for as long as `should_continue` returns true.
/// Returns whether a difference was repaired.
pub(super) async fn compare(
    shard: &Rc<Shard>,
    partition: &Partition,
    should_continue: impl Fn() -> bool,
) -> Result<bool, Mismatch> {
    let end = committed_end(shard, partition).await;
    let (mut next, mut advanced_at) = (Offset::ZERO, now());
    let (mut unrepaired, mut has_differed) = (None, false);
    while next < end
        && should_continue()
        && partition.close_reason().is_none()
        && let Some(leader) = online_leader(shard, partition.id())
    {
        let result = match partition.repair().differs_from() {
            Some(from) => Err(Mismatch::Different(leader, from)),
            None => match compare_from(shard, partition, leader, next..end).await {
                Err(Mismatch::Different(_, from)) => {
                    Err(ask_other_followers(shard, partition, leader, from..end).await)
                }
                result => result,
            },
        };
        // An in-sync set at its minimum size keeps a follower for this long.
        let timeout =
            TIMEOUT + unrepaired.map_or(Duration::ZERO, |_| shard.config().replica_lag_time_max.0);
        match result {
            Ok(reached) => (next, advanced_at, unrepaired) = (reached, now(), None),
            Err(mismatch @ Mismatch::LeaderDiffers(..)) => return Err(mismatch),
            Err(mismatch) if elapsed(advanced_at) >= timeout => return Err(mismatch),
            Err(mismatch @ Mismatch::Different(_, from))
                if unrepaired.is_none() && is_in_sync_with(shard, partition.id(), leader) =>
            {
                millrace_log::error!(partition = partition.name(), %mismatch, "this replica sets its records aside and copies the leader's");
                (unrepaired, has_differed) = (Some(mismatch), true);
                partition.repair().record_difference(from);
            }
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
    unrepaired.map_or(Ok(has_differed), Err)
}

/// Returns the high watermark, once it covers the stored records. A follower learns it late, and
/// would otherwise skip its newest records, or after a restart all of them.
async fn committed_end(shard: &Shard, partition: &Partition) -> Offset {
    let (stored, started_at) = (partition.log().written_end(), now());
    while partition.last_high_watermark() < stored
        && elapsed(started_at) < COMMIT_TIMEOUT
        && online_leader(shard, partition.id()).is_some()
    {
        sleep(COMMIT_INTERVAL).await;
    }
    partition.last_high_watermark()
}

/// Finds out whose records differ. A follower gives up its own only if no other in-sync follower
/// has them, because the leader may be the replica with the other history.
async fn ask_other_followers(
    shard: &Rc<Shard>,
    partition: &Partition,
    leader: BrokerId,
    offsets: Range<Offset>,
) -> Mismatch {
    let from = offsets.start;
    let state = shard.metadata().partition(partition.id());
    let mut followers = state.map(|it| it.in_sync.clone()).unwrap_or_default();
    followers.retain(|it| ![leader, shard.broker()].contains(it));
    for follower in followers {
        match compare_from(shard, partition, follower, offsets.clone()).await {
            Err(Mismatch::Different(_, at)) if at == from => {}
            Ok(_) | Err(Mismatch::Different(..)) => return Mismatch::LeaderDiffers(follower, from),
            Err(unavailable) => return unavailable,
        }
    }
    Mismatch::Different(leader, from)
}

/// Returns the leader, if it is another broker and can be expected to respond.
fn online_leader(shard: &Shard, log: LogId) -> Option<BrokerId> {
    let cluster = shard.metadata().cluster();
    let leader = cluster.partition_of(log)?.leader?;
    online_shard(&cluster, leader, log).and((leader != shard.broker()).then_some(leader))
}

/// A follower outside the in-sync set may still be about to truncate its log by epoch.
fn is_in_sync_with(shard: &Shard, log: LogId, leader: BrokerId) -> bool {
    let state = shard.metadata().partition(log);
    state.is_ok_and(|it| it.leader == Some(leader) && it.in_sync.contains(&shard.broker()))
}

/// Compares one response, and returns the offset after it.
async fn compare_from(
    shard: &Rc<Shard>,
    partition: &Partition,
    broker: BrokerId,
    offsets: Range<Offset>,
) -> Result<Offset, Mismatch> {
    let (id, log) = (partition.id(), partition.log());
    let other = match describe(shard, broker, &[(id, None)])
        .await
        .map(|it| Some(it?[0]))
    {
        Ok(Some(LogState::Open(other))) if !other.is_faulty => other,
        Ok(None) => {
            millrace_log::warn!(partition = partition.name(), %broker, "a replica of an earlier release cannot be compared");
            return Ok(offsets.end);
        }
        _ => return Err(Mismatch::Unavailable(broker, offsets.start)),
    };
    let (from, to) = (
        offsets.start.max(other.start).max(log.local_start()),
        offsets.end.min(other.end),
    );
    if from >= to {
        return Ok(offsets.end);
    }
    let request = CopyRequest {
        offsets: from..to,
        anchor: None,
    };
    let local = log.read_copy(&request).await.unwrap_or_default();
    let other = read(shard, broker, id, request).await;
    let other = other.ok().and_then(Result::ok).unwrap_or_default();
    shard.replicas().throttle_reader(other.len()).await;
    let [mut local, mut other] =
        [&local, &other].map(|it| Frame::iter_stored(it, id.checksum_seed()).peekable());
    let mut reached = from;
    while let (Some(a), Some(b)) = (local.peek(), other.peek()) {
        if is_uncompacted(a) && is_uncompacted(b) && a.bytes() != b.bytes() {
            return Err(Mismatch::Different(broker, reached));
        }
        reached = a.next_offset().min(b.next_offset());
        local.next_if(|it| it.next_offset() == reached);
        other.next_if(|it| it.next_offset() == reached);
    }
    (reached > from)
        .then_some(reached)
        .ok_or(Mismatch::Unavailable(broker, from))
}

/// Returns whether compaction has left a frame unchanged.
fn is_uncompacted(frame: &Frame<'_>) -> bool {
    let header = frame.header();
    header.base_offset.plus(header.record_count.into()) == header.next_offset()
        && header.delete_horizon == Timestamp(0)
}
