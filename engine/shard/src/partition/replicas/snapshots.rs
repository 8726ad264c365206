//! Transfers producer state to a follower that must restart its log. The follower cannot rebuild
//! the state of deleted batches, and as leader it would store a resent one again.

use bytes::Bytes;
use millrace_model::Offset;
use millrace_replication::cluster::QUEUES;
use millrace_runtime::blocking;
use millrace_storage::{DecodeError, ProducerSnapshot, TieredStart};
use millrace_wire::{LeaderBody, MAX_RUN_LEN};

use crate::partition::Partition;

/// Maximum size of a snapshot that is validated on the shard instead of another thread.
const MAX_INLINE_BYTES: usize = 64 << 10;

/// The state from which a follower restarts its log.
#[derive(Clone)]
pub(crate) enum Snapshot {
    /// The earlier records are deleted.
    Deleted(ProducerSnapshot),
    /// The earlier records are in the bucket.
    Tiered(Box<TieredStart>),
}

impl Snapshot {
    /// Returns the first offset that the follower copies.
    pub(crate) fn offset(&self) -> Offset {
        match self {
            Self::Deleted(producers) => producers.offset(),
            Self::Tiered(start) => start.producers.offset(),
        }
    }
}

/// Returns the message that restarts a follower's log, and the bytes that follow it.
pub(super) fn restart_message(partition: &Partition) -> (LeaderBody, Option<Bytes>) {
    let stored = partition.log().ends().stored;
    if stored == Offset::ZERO || (partition.context.feature_level)() < QUEUES {
        return (LeaderBody::OutOfRange(stored), None);
    }
    let snapshot = partition.log().start_snapshot();
    let Some(snapshot) = snapshot.filter(|it| it.bytes().len() <= MAX_RUN_LEN) else {
        millrace_log::warn!(partition = partition.name(), offset = %stored, "a follower restarts without the producer state of deleted segments");
        return (LeaderBody::OutOfRange(stored), None);
    };
    let body = LeaderBody::Snapshot {
        len: u32::try_from(snapshot.bytes().len()).expect("a run is far below 4 GiB"),
        offset: snapshot.offset(),
    };
    (body, Some(snapshot.bytes().clone()))
}

/// Validates the snapshot that follows `body`, on another thread if it is large.
pub(super) async fn check(body: LeaderBody, chunks: Vec<Bytes>) -> Result<Snapshot, DecodeError> {
    let bytes = Bytes::from(chunks.concat());
    drop(chunks);
    let is_small = bytes.len() <= MAX_INLINE_BYTES;
    let check = move || match body {
        LeaderBody::Snapshot { offset, .. } => {
            ProducerSnapshot::check(offset, bytes).map(Snapshot::Deleted)
        }
        _ => TieredStart::check(&bytes).map(|start| Snapshot::Tiered(Box::new(start))),
    };
    match is_small {
        true => check(),
        false => blocking(check).await,
    }
}
