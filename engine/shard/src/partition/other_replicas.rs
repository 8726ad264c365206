//! What a partition requires of the service that reads the other copies of its log.

use std::ops::RangeInclusive;
use std::pin::Pin;
use std::rc::Rc;

use futures_lite::future::BoxedLocal;
use millrace_model::{BrokerId, LeaderEpoch, LogId};
use millrace_replication::Rejection;
use millrace_storage::{CopyRequest, CopyResult};
use millrace_wire::LogDescription;

use super::Repair;

/// The work of a [`Restorer`].
pub type Restoring<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A source's response to a read. `INVALID_REQUEST` and empty gaps come from earlier releases.
pub type CopyResponse = Pin<Box<dyn Future<Output = Result<CopyResult, Rejection>>>>;

/// A shard's access to the replicas on other brokers.
pub trait OtherReplicas {
    /// Lists the other replicas of a log, the leader and the complete ones first.
    fn of(&self, log: LogId) -> Vec<OtherReplica>;

    /// Returns the leader of a log, if it is another broker.
    fn leader(&self, log: LogId) -> Option<BrokerId> {
        Some(self.of(log).iter().find(|it| it.is_leader)?.broker)
    }

    /// Reads frames from a broker's replica.
    fn read(&self, broker: BrokerId, log: LogId, request: CopyRequest) -> CopyResponse;

    /// Describes a broker's replica, if it is open and the broker responds.
    fn describe(&self, broker: BrokerId, log: LogId) -> BoxedLocal<Option<LogDescription>>;

    /// Reads frames from the bucket, if the topic is tiered.
    fn read_bucket(&self, log: LogId, request: CopyRequest) -> CopyResponse;

    /// Returns whether a later leader may have begun without committed records of these epochs.
    fn may_have_lost(&self, log: LogId, epochs: &RangeInclusive<LeaderEpoch>) -> bool;

    /// Returns whether the topic prefers a loss to waiting for a replica.
    fn accepts_loss(&self, log: LogId) -> bool;

    /// Creates the restorer of one log.
    fn restorer(self: Rc<Self>) -> Box<dyn Restorer>;
}

/// Copies the damaged ranges of one log from other replicas or the bucket. It remembers how long each
/// of them has failed.
pub trait Restorer {
    /// Rebuilds the log until it is intact, or no source can be expected to help.
    fn rebuild<'a>(&'a self, repair: Repair<'a>) -> Restoring<'a, ()>;

    /// Skips the damage that no source has, and starts over if a source fails meanwhile. Returns
    /// `false` if the skip no longer applies after such a wait.
    fn skip_unavailable<'a>(&'a self, repair: Repair<'a>) -> Restoring<'a, bool>;

    /// Forgets the reads that have not failed since the last call, and may be possible by now.
    fn forget_stale_reads(&self);
}

/// A replica on another broker.
pub struct OtherReplica {
    pub broker: BrokerId,
    pub is_leader: bool,
    /// Whether it is in sync or eligible.
    pub is_complete: bool,
    pub is_online: bool,
}
