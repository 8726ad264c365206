//! A leader's duties towards the followers of a tiered log. Followers never need the bucket.
//!
//! **Invariant:** a follower receives the tier state only after its log has been verified, so it
//! evicts only records that equal those in the bucket.

use millrace_model::{BrokerId, Offset};
use millrace_replication::partition::{Position, Replica, SessionId};

use crate::partition::Tier;
use crate::partition::replicas::FollowerStream;

impl Tier<'_> {
    /// Sends the log's tier state to the followers, if this broker is the leader.
    pub(crate) fn announce(self) {
        self.partition
            .role
            .subscriptions
            .for_each(|follower, session, stream| self.send_state(follower, session, stream));
    }

    /// Returns whether the log has had records in the bucket. A log whose `log-start` file was
    /// damaged may have evicted records without knowing a head.
    pub fn has_remote_tier(self) -> bool {
        self.partition.log.tier().serial > 0
            || self.partition.log.local_start() > self.partition.log.log_start()
    }

    pub(super) fn send_state(self, to: BrokerId, session: SessionId, stream: &FollowerStream) {
        let (tier, replica) = (
            self.partition.log.tier(),
            self.partition.role.replica.borrow(),
        );
        let leader = replica.as_ref().and_then(Replica::as_leader);
        if tier.serial > 0 && leader.is_some_and(|it| it.has_verified(to, session)) {
            stream.send_tier(
                self.partition.id,
                session,
                tier,
                self.is_eviction_suspended(),
            );
        }
    }

    /// Returns whether a follower should restart its log: it is new and can skip segments that the
    /// bucket has, or it lacks records that the bucket does not have.
    pub(super) fn needs_restart(self, follower: BrokerId, position: Position) -> bool {
        let tier = self.partition.log.tier();
        if self.partition.role.assigned.is_complete(follower) {
            return false;
        }
        match position.end {
            // An empty log has no epoch that could show that an unclean election reused its offsets.
            _ if tier.serial == 0 => {
                position.last_epoch.is_none()
                    && position.log_start > self.partition.ends().local_start()
            }
            Offset::ZERO => self.partition.log.tiered_boundary().is_some(),
            _ => position.log_start > tier.end.max(self.partition.log.local_start()),
        }
    }
}
