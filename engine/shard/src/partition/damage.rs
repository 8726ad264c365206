//! Handles damage in a partition's log.
//!
//! The damaged ranges are first [copied](super::rebuild) from any replica. The following applies
//! if that is not possible.
//!
//! If another in-sync replica has the records, this replica gives up its role: a leader resigns,
//! and the new leader removes it from the in-sync set. Only then is the log truncated before the
//! damage and copied again, so that nothing relies on the missing records. If no other replica is
//! known to have the records, they are lost: they are skipped, and the records before and after
//! them are served. A follower [checks its leader's copy](super::leader_check) before it truncates.
//!
//! An eligible replica that is offline also has all acknowledged records. The last in-sync replica
//! therefore keeps leading without skipping anything until that replica is in sync again or turns
//! out to lack the same records (`other_copies.rs`). If recovery found the damage, the log cannot
//! be led until it is repaired, so the eligible replica takes over instead (`handover.rs`).

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use millrace_macros::boxed;
use millrace_model::{BrokerEpoch, BrokerId, Companion, LogId};
use millrace_net::task_watch::{Work, named};
use millrace_replication::cluster::MIRRORS;
use millrace_replication::partition::Proposal;
use millrace_runtime::{Class, sleep, spawn};
use millrace_storage::ReplicaSource;

use super::{Partition, PartitionLog, RepairAction};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Skips the damaged parts of a log that `source` lacks too, and logs the lost offsets.
#[boxed]
pub async fn skip_damage(name: &str, log: &PartitionLog, source: Option<&dyn ReplicaSource>) {
    let previously_lost = log.lost();
    let result = log.skip_unavailable(&[], source).await;
    // A skip that fails may already have given up some records.
    for lost in log.lost().iter().filter(|it| !previously_lost.contains(it)) {
        millrace_log::error!(
            partition = name,
            from = lost.from.0,
            to = lost.to.0 - 1,
            records = lost.to.0 - lost.from.0,
            bytes = lost.bytes,
            "corrupt records are lost because no other replica has them; the records before and after them are served"
        );
    }
    if let Err(error) = result {
        millrace_log::error!(partition = name, %error, "cannot repair a corrupt log; try `millctl log repair`");
    }
}

/// The repair of a log that is damaged or differs from its leader's.
#[derive(Clone, Copy)]
pub struct Repair<'a> {
    pub(super) partition: &'a Partition,
}

impl<'a> Repair<'a> {
    /// Returns whether damage forces this replica to give up its role. A leader that can skip
    /// damage found at run time keeps leading.
    pub(super) fn must_resign(self) -> bool {
        let has_others = || self.partition.repair.action() != RepairAction::Skip;
        self.log().has_damage() && (has_others() || self.partition.is_damaged())
            || self.differs_from().is_some() && has_others()
    }

    /// Returns whether this is a leader whose log has yet to be repaired.
    pub fn is_damaged_leader(self) -> bool {
        self.partition.role.is_assigned_leader()
            && (self.log().has_damage() || self.partition.repair.is_running())
    }

    /// Returns whether the repair waits for the shard to give up this replica's eligibility.
    pub fn awaits_withdrawal(self) -> bool {
        self.partition.repair.action() == RepairAction::Withdraw
            && (self.log().has_damage() && !self.should_rebuild() || self.differs_from().is_some())
    }

    /// Returns whether this is a repaired leader that can neither resume its epoch nor resign.
    pub fn awaits_new_epoch(self) -> bool {
        self.is_stopped_after_repair()
            && self.partition.role.is_assigned_leader()
            && self.partition.repair.action() == RepairAction::Skip
    }

    /// Returns whether the log is repaired while its state machine is still stopped.
    fn is_stopped_after_repair(self) -> bool {
        self.partition.role.has_failed() && !self.log().is_latched() && !self.log().has_damage()
    }

    /// Repairs the log if it is damaged and a repair is possible now.
    pub fn start_if_needed(self) {
        if self.partition.closed.raised().is_some() {
            return;
        }
        if !self.log().has_damage() {
            self.partition.repair.set_failed_rebuild(None);
            if !self.repair_difference() {
                self.resume_repaired();
            }
            return;
        }
        // The repair may replace the records that differ. If not, the comparison finds them again.
        self.partition.repair.set_differs_from(None);
        self.partition.record_problem();
        // First let the state machine give up its role, if necessary.
        self.partition.settle();
        if self.should_rebuild() {
            return self.start_rebuild();
        }
        match self.partition.repair.action() {
            // Wait for the metadata to show that this replica has left.
            RepairAction::LeaveIsr => return,
            RepairAction::Withdraw => return (self.partition.context.withdraw)(self.partition.id),
            RepairAction::Skip | RepairAction::Copy => {}
        }
        if self.awaits_other_copy() {
            self.restorer().inspect(|it| it.forget_stale_reads());
            if !self.log().is_latched() {
                self.partition.restart_after_repair();
                self.partition.settle();
            }
            return;
        }
        let Some(partition) = self
            .partition
            .weak_self
            .upgrade()
            .filter(|_| self.partition.repair.begin())
        else {
            return;
        };
        let task = async move {
            match partition.repair().repair_damage().await {
                true => partition.repair.end(),
                false => partition.repair().continue_repair(),
            }
        };
        let task = named(Work::OpenLog.on(self.partition.id), task);
        spawn(Class::CatchUp, task).detach();
    }

    fn start_rebuild(self) {
        let Some(partition) = self
            .partition
            .weak_self
            .upgrade()
            .filter(|_| self.partition.repair.begin())
        else {
            return;
        };
        let rebuilding = async move {
            partition.repair().rebuild().await;
            partition.repair().continue_repair();
        };
        spawn(
            Class::CatchUp,
            named(Work::OpenLog.on(self.partition.id), rebuilding),
        )
        .detach();
    }

    /// Ends the running step of a repair, and starts the next one if damage remains.
    fn continue_repair(self) {
        self.partition.repair.end();
        self.start_if_needed();
        self.partition.record_problem();
        self.partition.settle();
        self.partition.writer().write();
        self.partition.journal().queue_if_journaled();
    }

    /// Resumes a failed replica whose damage has since been rebuilt or truncated.
    fn resume_repaired(self) {
        let is_busy = self.partition.repair.is_running() || self.partition.role.is_truncating();
        if self.partition.role.has_failed() && !is_busy && !self.log().is_latched() {
            self.partition.restart_after_repair();
            self.partition.record_problem();
            self.partition.settle();
        }
    }

    /// Returns whether skipping is deferred because an out-of-sync replica may have the records.
    pub(super) fn awaits_other_copy(self) -> bool {
        let is_lost = self
            .partition
            .repair
            .failed_rebuild()
            .is_some_and(|it| it.is_lost);
        self.partition.repair.action() == RepairAction::Skip
            && !is_lost
            && match self.partition.is_damaged() {
                true => self.partition.repair.can_hand_over(),
                false => self
                    .partition
                    .repair
                    .awaits_other_copy(&self.online_sources()),
            }
    }

    /// Returns the replicas that a skip can copy from.
    pub(super) fn online_sources(self) -> Vec<BrokerId> {
        // Brokers of earlier levels may lack the requests for that.
        if (self.partition.context.feature_level)() < MIRRORS {
            return Vec::new();
        }
        let replicas = self
            .partition
            .context
            .other_replicas
            .get()
            .map(|it| it.of(self.partition.id));
        replicas
            .into_iter()
            .flatten()
            .filter(|it| it.is_online)
            .map(|it| it.broker)
            .collect()
    }

    /// Returns an in-sync set that lets this leader resign, if a log of the partition waits for a
    /// handover. The logs share one resignation, and each records the attempt.
    pub(super) fn propose_successor(self, epoch: BrokerEpoch) -> Option<Proposal> {
        let mut proposal = self.own_proposal(epoch);
        for log in self.partition.shared_isr().all_logs().flatten() {
            proposal = log.repair().own_proposal(epoch).or(proposal);
        }
        proposal
    }

    fn own_proposal(self, epoch: BrokerEpoch) -> Option<Proposal> {
        // A repaired leader that cannot resume its epoch also needs a successor.
        let needs_successor = self.is_stopped_after_repair()
            || self.partition.is_damaged() && self.awaits_other_copy();
        if !needs_successor {
            return None;
        }
        self.partition
            .repair
            .propose_handover(self.partition.context.broker, epoch)
    }

    /// Records that a follower requested the damaged records, which shows that it has no copy of
    /// them.
    pub(crate) fn record_missing_copy(self, follower: BrokerId) {
        self.partition.repair.record_missing_copy(follower);
        self.start_if_needed();
    }

    /// Returns `false` if the repair action must be chosen again.
    async fn repair_damage(self) -> bool {
        match self.partition.repair.action() {
            RepairAction::LeaveIsr | RepairAction::Withdraw => return true,
            RepairAction::Skip => {
                if !self.skip_unavailable().await {
                    return false;
                }
            }
            RepairAction::Copy => match self.partition.truncator().cut_damage().await {
                Ok(false) => {
                    // The metadata may be ahead of this replica's role.
                    sleep(RETRY_DELAY).await;
                    return false;
                }
                Ok(true) => millrace_log::warn!(
                    partition = self.partition.name(),
                    from = self.log().accepted_end().0,
                    "stored records were damaged: this replica is copying them from its leader again"
                ),
                Err(error) => {
                    millrace_log::error!(partition = self.partition.name(), %error, "cannot truncate a corrupt log");
                }
            },
        }
        if !self.log().has_damage() {
            self.partition.repair.set_failed_rebuild(None);
        }
        if !self.log().is_latched() {
            self.partition.memory.release_all();
            // A pending reset must not remove records that the replica has fetched again.
            if !self.partition.role.is_truncating() {
                self.partition.restart_after_repair();
            }
        }
        self.partition.record_problem();
        self.partition.settle();
        self.partition.writer().write();
        true
    }

    pub(super) fn log(self) -> &'a PartitionLog {
        &self.partition.log
    }
}

/// Returns an ID for a client that is stable across its restarts. Otherwise a restarting client
/// would be notified of the same loss forever.
pub fn reader_id(address: IpAddr, client_id: Option<&str>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (address, client_id).hash(&mut hasher);
    hasher.finish()
}

/// Returns the `topic-partition` name used in log messages.
pub fn partition_name(topic: &str, log: LogId) -> Rc<str> {
    let suffix = log.companion_kind().map_or("", Companion::suffix);
    format!("{topic}-{}{suffix}", log.parent().partition).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reader_id_is_stable_across_reconnects() {
        let id_of = |host, id| reader_id(IpAddr::from([127, 0, 0, host]), id);
        assert_eq!(id_of(1, Some("a")), id_of(1, Some("a")));
        assert_ne!(id_of(1, Some("a")), id_of(2, Some("a")));
        assert_ne!(id_of(1, Some("a")), id_of(1, None));
    }
}
