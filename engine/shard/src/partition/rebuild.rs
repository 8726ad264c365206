//! Decides when the [`Restorer`] may copy the damaged ranges of a log from other replicas or the bucket.
//!
//! A rebuild removes nothing, so it precedes the repair actions of [`super::damage`], which truncate or
//! skip.

use std::rc::Rc;

use super::repair::{FailedRebuild, while_needed};
use super::{Partition, Repair, RepairAction, Restorer, skip_damage};
use crate::metrics::Counter;

impl<'a> Repair<'a> {
    pub fn partition(self) -> &'a Partition {
        self.partition
    }

    pub fn action(self) -> RepairAction {
        self.partition.repair.action()
    }

    /// Returns whether the log has another replica, or a bucket.
    pub fn has_sources(self) -> bool {
        self.partition.context.other_replicas.get().is_some()
            && (!self.partition.is_only_replica() || self.log().settings().tiers())
    }

    pub(super) fn restorer(self) -> Option<&'a dyn Restorer> {
        let replicas = self.partition.context.other_replicas.get()?;
        Some(
            self.partition
                .repair
                .restorer(|| Rc::clone(replicas).restorer()),
        )
    }

    /// Returns whether to try the other replicas now.
    pub fn should_rebuild(self) -> bool {
        let action = self.partition.repair.action();
        self.needs_repair(action)
            && self.partition.repair.failed_rebuild().map(|it| it.action) != Some(action)
            && self.may_copy()
    }

    /// A leader with a successor resigns first, so that producers do not wait for the repair.
    pub fn may_copy(self) -> bool {
        let will_resign = self.partition.role.is_assigned_leader()
            && self.partition.repair.action() != RepairAction::Skip;
        !will_resign && self.has_sources()
    }

    /// Returns whether recovery has stopped at damage that another replica may still repair. The
    /// log's end is unknown until then.
    pub fn is_completing(self) -> bool {
        self.partition.is_damaged() && self.should_rebuild()
    }

    /// Returns whether two other replicas have all committed records. Otherwise a rebuild must not be
    /// queued, because brokers that depend on this replica wait only for a limited time.
    fn is_redundant(self) -> bool {
        let replicas = self
            .partition
            .context
            .other_replicas
            .get()
            .map(|it| it.of(self.partition.id));
        let complete = replicas
            .iter()
            .flatten()
            .filter(|it| it.is_complete && it.is_online);
        self.partition.repair.action() != RepairAction::Skip && complete.count() >= 2
    }

    /// Rebuilds the log in its turn among those of its directory.
    pub(super) async fn rebuild(self) {
        let may_wait = || self.should_rebuild() && self.is_redundant();
        let _permit = while_needed(&may_wait, self.partition.directory().rebuilds.reserve(1)).await;
        if let Some(restorer) = self.restorer() {
            restorer.rebuild(self).await;
        }
    }

    /// See [`Restorer::skip_unavailable`].
    pub(super) async fn skip_unavailable(self) -> bool {
        if let Some(restorer) = self.restorer() {
            return restorer.skip_unavailable(self).await;
        }
        let may_skip = self.may_skip();
        if may_skip {
            skip_damage(self.partition.name(), self.log(), None).await;
        }
        may_skip
    }

    /// Returns whether damage that no source has may be skipped now.
    pub fn may_skip(self) -> bool {
        self.needs_repair(RepairAction::Skip) && !self.awaits_other_copy()
    }

    /// Returns whether the log is still damaged, and `action` still applies.
    pub fn needs_repair(self, action: RepairAction) -> bool {
        self.log().has_damage()
            && self.action() == action
            && self.partition.closed.raised().is_none()
    }

    /// Counts a segment that has been rebuilt with `bytes` from other copies.
    pub fn record_rebuilt(self, bytes: u64) {
        let metrics = &self.partition.context.metrics;
        metrics.count(Counter::LogRepairs);
        metrics.add(Counter::LogRepairBytes, bytes);
    }

    /// Ends the rebuilds for as long as `action` applies. `is_lost` is set if all sources responded.
    pub fn record_failed_rebuild(self, action: RepairAction, is_lost: bool) {
        let failure = FailedRebuild { action, is_lost };
        self.partition.repair.set_failed_rebuild(Some(failure));
    }

    /// Lets the partition go on while the repair waits for a source. Before a skip, the replica
    /// serves its intact records meanwhile.
    pub fn pause(self, action: RepairAction) {
        if action == RepairAction::Skip && !self.log().is_latched() {
            self.partition.restart_after_repair();
        }
        self.partition.settle();
        self.partition.writer().write();
    }
}
