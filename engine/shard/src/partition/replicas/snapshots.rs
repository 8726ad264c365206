//! Transfers producer state to a follower that must restart its log. The follower cannot rebuild
//! the state of deleted batches, and as leader it would store a resent one again.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use millrace_model::Offset;
use millrace_replication::cluster::QUEUES;
use millrace_runtime::{blocking, elapsed, now, sleep};
use millrace_storage::{DecodeError, ProducerSnapshot};
use millrace_wire::{LeaderSaid, MAX_RUN_LEN};

use super::pull::Puller;
use crate::partition::Partition;

/// Maximum size of a snapshot that is validated on the shard instead of another thread.
const ON_SHARD_BYTES: usize = 64 << 10;

/// How often subscriptions are extended while snapshots arrive. It is well below their timeout.
const EXTEND_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the message that restarts a follower's log, and the bytes that follow it.
pub(super) fn restart_message(partition: &Partition) -> (LeaderSaid, Option<Bytes>) {
    let stored = partition.log().ends().stored;
    if stored == Offset::ZERO || (partition.context.feature_level)() < QUEUES {
        return (LeaderSaid::OutOfRange(stored), None);
    }
    let snapshot = partition.log().start_snapshot();
    let Some(snapshot) = snapshot.filter(|it| it.bytes().len() <= MAX_RUN_LEN) else {
        millrace_log::warn!(partition = partition.name(), offset = %stored, "a follower restarts without the producer state of deleted segments");
        return (LeaderSaid::OutOfRange(stored), None);
    };
    let said = LeaderSaid::Snapshot {
        len: u32::try_from(snapshot.bytes().len()).expect("a run is far below 4 GiB"),
        offset: snapshot.offset(),
    };
    (said, Some(snapshot.bytes().clone()))
}

/// Validates a received snapshot, on another thread if it is large.
pub(super) async fn check(
    offset: Offset,
    chunks: Vec<Bytes>,
) -> Result<ProducerSnapshot, DecodeError> {
    let bytes = Bytes::from(chunks.concat());
    drop(chunks);
    match bytes.len() <= ON_SHARD_BYTES {
        true => ProducerSnapshot::check(offset, bytes),
        false => blocking(move || ProducerSnapshot::check(offset, bytes)).await,
    }
}

/// Keeps a stream's subscriptions from timing out behind a snapshot. Each retry would request
/// another one, so that on a slow link none would arrive in time.
pub(super) async fn extend_subscriptions(puller: &Puller) -> Infallible {
    loop {
        sleep(EXTEND_INTERVAL.saturating_sub(elapsed(puller.extended.get()))).await;
        puller.extended.set(now());
        puller.extend_subscriptions();
    }
}
