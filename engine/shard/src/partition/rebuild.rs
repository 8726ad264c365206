//! Copies the damaged ranges of a log from the other replicas, whatever their role, or the bucket.
//!
//! A rebuild removes nothing, so it precedes the repair actions of [`super::damage`], which truncate or
//! skip. It stops at the first range that no source has, so a skip copies the remaining ones.

use std::rc::Rc;
use std::time::Duration;

use millrace_runtime::{elapsed, now, sleep};
use millrace_storage::{ChangeError, ReplicaSource};

use super::other_copies::RESTART_TIMEOUT;
use super::repair::{FailedRebuild, while_needed};
use super::{Repair, RepairAction, Sources, skip_damage};
use crate::metrics::Counter;

/// The bounds of the pause between attempts, each of which reads a segment.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// The number of local disk errors after which a rebuild is repeated.
const MAX_DISK_RETRIES: u32 = 3;

impl Repair<'_> {
    fn sources(self) -> Option<Sources> {
        let replicas = Rc::clone(self.partition.context.other_replicas.get()?);
        let has_sources = !self.partition.is_only_replica() || self.log().settings().tiers();
        has_sources.then(|| {
            Sources::new(
                replicas,
                self.partition.id,
                Rc::clone(self.partition.repair.outages()),
            )
        })
    }

    /// Returns whether to try the other replicas now.
    pub(super) fn should_rebuild(self) -> bool {
        let action = self.partition.repair.action();
        self.needs_repair(action)
            && self.partition.repair.failed_rebuild().map(|it| it.action) != Some(action)
            && self.may_copy()
    }

    /// A leader with a successor resigns first, so that producers do not wait for the repair.
    fn may_copy(self) -> bool {
        let will_resign = self.partition.role.is_assigned_leader()
            && self.partition.repair.action() != RepairAction::Skip;
        !will_resign && self.sources().is_some()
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

    /// Rebuilds the log until it is intact, or no replica can be expected to help.
    pub(super) async fn rebuild(self) {
        let may_wait = || self.should_rebuild() && self.is_redundant();
        let _permit = while_needed(&may_wait, self.partition.directory().rebuilds.reserve(1)).await;
        let (started_at, mut backoff) = (now(), MIN_BACKOFF);
        let mut disk_retries = 0;
        self.partition.repair.outages().clear();
        while let Some(sources) = self.sources().filter(|_| self.should_rebuild()) {
            let action = self.partition.repair.action();
            self.partition.repair.outages().forget_stale_reads();
            match self.log().rebuild(&sources).await {
                Ok(Some(bytes)) => {
                    self.partition.context.metrics.count(Counter::LogRepairs);
                    self.partition
                        .context
                        .metrics
                        .add(Counter::LogRepairBytes, bytes);
                    millrace_log::warn!(
                        partition = self.partition.name(),
                        bytes,
                        "stored records were damaged and have been restored from another copy"
                    );
                    continue;
                }
                Ok(None) => {}
                Err(error) => {
                    millrace_log::warn!(partition = self.partition.name(), %error, "cannot rebuild a damaged segment");
                    let may_be_temporary = matches!(error, ChangeError::Disk(it) if !it.is_full());
                    if may_be_temporary && disk_retries < MAX_DISK_RETRIES {
                        disk_retries += 1;
                        self.partition.settle();
                        self.partition.writer().write();
                        sleep(MIN_BACKOFF * disk_retries).await;
                        continue;
                    }
                }
            }
            let remaining = RESTART_TIMEOUT.saturating_sub(elapsed(started_at));
            if !self
                .wait_for_sources(&sources, action, backoff, remaining)
                .await
            {
                let is_lost = sources.is_lost.get();
                let failure = FailedRebuild { action, is_lost };
                return self.partition.repair.set_failed_rebuild(Some(failure));
            }
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    /// Skips the damage that no source has, and starts over if a source fails meanwhile. Returns
    /// `false` if the skip no longer applies after such a wait.
    pub(super) async fn skip_unavailable(self) -> bool {
        let mut backoff = MIN_BACKOFF;
        while self.needs_repair(RepairAction::Skip) && !self.awaits_other_copy() {
            self.partition.repair.outages().forget_stale_reads();
            let sources = self.sources().map(Sources::for_skip);
            skip_damage(
                self.partition.name(),
                self.log(),
                sources.as_ref().map(|it| it as _),
            )
            .await;
            let Some(sources) = sources.filter(Sources::has_temporary_failure) else {
                return true;
            };
            if backoff == MIN_BACKOFF {
                millrace_log::warn!(
                    partition = self.partition.name(),
                    "corrupt records are not skipped yet, because a replica or the object store that may have them does not respond"
                );
            }
            // Each replica times out on its own, and the bucket never does.
            self.wait_for_sources(&sources, RepairAction::Skip, backoff, Duration::MAX)
                .await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
        false
    }

    pub(super) fn needs_repair(self, action: RepairAction) -> bool {
        self.log().has_damage()
            && self.partition.repair.action() == action
            && self.partition.closed.raised().is_none()
    }

    /// Waits until a source that failed may respond, or `action` no longer applies. Returns `false`
    /// after `timeout`, or if no source is worth waiting for.
    async fn wait_for_sources(
        self,
        sources: &Sources,
        action: RepairAction,
        backoff: Duration,
        timeout: Duration,
    ) -> bool {
        if action == RepairAction::Skip && !self.log().is_latched() {
            // The intact records are served meanwhile.
            self.partition.restart_after_repair();
        }
        self.partition.settle();
        self.partition.writer().write();
        let failed_at = now();
        while self.needs_repair(action) && self.may_copy() {
            let (awaited, awaits_bucket) = (
                sources.awaited(action, now()),
                sources.awaits_bucket(action),
            );
            if awaited.is_empty() && !awaits_bucket || elapsed(failed_at) >= timeout {
                return false;
            }
            if elapsed(failed_at) >= backoff
                && (awaits_bucket || awaited.iter().any(|it| it.is_online))
            {
                break;
            }
            sleep(MIN_BACKOFF).await;
        }
        true
    }
}
