//! Queries about a replica's role, its high watermark and its followers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, Offset};
use millrace_replication::Rejection;
use millrace_replication::partition::{Acks, Admission, Expansion, Replica};
use millrace_runtime::sleep;
use millrace_storage::Latch;

use crate::partition::Partition;
use crate::partition::admission::admission_error_message;

/// Maximum time for which producers wait for a leadership to begin, which takes about one write.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_millis(500);

impl Partition {
    /// Returns whether this broker is the leader.
    pub fn is_leader(&self) -> bool {
        self.leading_epoch().is_some()
    }

    /// Returns whether the metadata names this broker as the leader, but the leadership has not
    /// begun because writes are still in flight.
    pub fn is_about_to_lead(&self) -> bool {
        let is_lost = self.role.failed.get() || self.closed.raised().is_some();
        self.role.assigned.is_leader() && !self.is_leader() && !is_lost
    }

    /// Waits until a pending leadership has begun or been abandoned, for at most [`LEADERSHIP_TIMEOUT`].
    /// A newly added companion also waits for its followers.
    pub async fn leadership(&self) {
        let started = async {
            loop {
                let changed = self.log.changed();
                if !self.is_about_to_lead() {
                    return;
                }
                changed.await;
            }
        };
        or(started, sleep(LEADERSHIP_TIMEOUT)).await;
        if self.shared_isr().is_new_companion() {
            Box::pin(self.shared_isr().followers_subscribed()).await;
        }
    }

    /// Returns an error unless this broker is the leader.
    pub fn check_leader(&self) -> Result<(), Rejection> {
        match self.is_leader() {
            true => Ok(()),
            false => {
                let code = self.not_leader_error();
                Err(Rejection::new(code, admission_error_message(code)))
            }
        }
    }

    /// Returns the error code for a request that needs the leader, when this broker is not leading.
    fn not_leader_error(&self) -> ErrorCode {
        // If the metadata still names this broker, no other replica was in sync when the log
        // failed.
        match self.role.failed.get() && self.role.assigned.is_leader() {
            true => ErrorCode::KafkaStorageError,
            false => ErrorCode::NotLeaderOrFollower,
        }
    }

    /// Returns the leader epoch if this broker is the leader.
    pub fn leading_epoch(&self) -> Option<LeaderEpoch> {
        self.role.leading_epoch.get()
    }

    /// Returns the latest leader epoch in the metadata, regardless of which broker leads.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.role.assigned.epoch()
    }

    /// Returns whether this is the only replica.
    pub fn is_only_replica(&self) -> bool {
        self.role.assigned.is_only_replica()
    }

    /// Checks whether a frame may be appended.
    ///
    /// # Errors
    /// The error code for the producer.
    pub fn admit(&self, acks: Acks) -> Result<(), ErrorCode> {
        if let Some(code) = self.closed.raised() {
            return Err(code);
        }
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        match leader.map(|leader| leader.admit(acks)) {
            Some(Admission::Accept) => Ok(()),
            Some(Admission::NotEnoughReplicas) => Err(ErrorCode::NotEnoughReplicas),
            Some(Admission::NotLeader) | None => Err(self.not_leader_error()),
        }
    }

    /// Returns the high watermark as known to this broker.
    pub fn high_watermark(&self) -> Offset {
        self.observe();
        self.source_end().unwrap_or(self.role.high_watermark.get())
    }

    /// Like [`Self::high_watermark`], without first reporting changes of the log to the replica.
    pub fn last_high_watermark(&self) -> Offset {
        self.role.high_watermark.get()
    }

    /// Returns the end of the log's records that the stored high watermark proves to be committed.
    pub(crate) fn restored_high_watermark(&self) -> Offset {
        let stored = self.directory().high_watermark_entry(self.id);
        stored.map_or(Offset::ZERO, |it| it.committed_end_of(&self.log))
    }

    /// Returns whether this broker leads with too few in-sync replicas to commit anything.
    pub fn is_below_min_in_sync(&self) -> bool {
        self.admit(Acks::All) == Err(ErrorCode::NotEnoughReplicas)
    }

    /// Returns the high watermark, or `None` while a new leader or a restarted replica does not
    /// know how far earlier leaders committed. Clients then get `OFFSET_NOT_AVAILABLE`.
    pub fn visible_end(&self) -> Option<Offset> {
        if let Some(source) = &self.source {
            return source.end();
        }
        self.observe();
        let replica = self.role.replica.borrow();
        match replica.as_ref().and_then(Replica::as_leader) {
            Some(leader) => leader.visible_end(),
            // A restarted replica begins with the lowest possible high watermark.
            None if self.candidate().awaits_comparison() => None,
            None => Some(self.role.high_watermark.get()),
        }
    }

    /// Returns whether the partition is replicated and this broker is not the leader, so that its
    /// high watermark may lag.
    pub fn is_follower(&self) -> bool {
        !self.is_only_replica() && !self.is_leader()
    }

    /// Returns the in-sync followers and their end offsets, if this broker is the leader.
    pub fn followers_in_sync(&self) -> Vec<(BrokerId, Offset)> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        leader.map_or_else(Vec::new, |leader| leader.followers_in_sync().collect())
    }

    /// See [`millrace_replication::partition::Leader::depends_on`].
    pub(crate) fn depends_on(&self, follower: BrokerId) -> bool {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        leader.is_some_and(|leader| leader.depends_on(follower))
    }

    /// Returns the brokers that could have replaced this one, if it considers itself the leader.
    pub(crate) fn possible_successors(&self) -> Option<BTreeSet<BrokerId>> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader)?;
        Some(leader.possible_successors())
    }

    /// Returns the committed in-sync set, if this broker is the leader.
    #[cfg(test)]
    pub fn in_sync(&self) -> Option<Vec<BrokerId>> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader)?;
        Some(leader.in_sync().iter().copied().collect())
    }

    /// Returns whether this broker leads and an in-sync follower has not subscribed yet.
    pub(in crate::partition) fn awaits_subscription(&self) -> bool {
        !self.unsubscribed_followers().is_empty()
    }

    /// Returns the in-sync followers that have not subscribed yet, if this broker is the leader.
    pub(in crate::partition) fn unsubscribed_followers(&self) -> Vec<BrokerId> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        leader.map_or_else(Vec::new, |leader| leader.unsubscribed().collect())
    }

    /// Returns whether this broker leads and the follower has lost its session.
    pub(in crate::partition) fn has_lost_follower(&self, follower: BrokerId) -> bool {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        leader.is_some_and(|it| it.has_lost_session(follower))
    }

    /// Returns the followers that have caught up in this log, if it can propose them immediately.
    pub(in crate::partition) fn expansion(&self) -> Option<Expansion> {
        if self.role.inputs.is_draining() || self.closed.raised().is_some() {
            return None;
        }
        let replica = self.role.replica.borrow();
        replica.as_ref()?.as_leader()?.expansion(self.now())
    }

    /// Returns whether this broker leads after an unclean election.
    pub fn is_unclean_leader(&self) -> bool {
        self.is_leader() && self.role.assigned.unclean_epoch() == self.leading_epoch()
    }

    /// Returns whether a leader has verified this log since it was opened.
    pub fn has_followed(&self) -> bool {
        self.role.follower.has_followed()
    }

    /// Returns whether the log is read-only until a repair or a restart.
    pub fn is_faulty(&self) -> bool {
        !matches!(self.log.latch_reason(), None | Some(Latch::Full))
    }

    /// Returns the highest high watermark that this replica remembers.
    pub(in crate::partition) fn committed_end(&self) -> Offset {
        let stored = self.directory().stored_high_watermark(self.id);
        self.role.high_watermark.get().max(stored)
    }
}
