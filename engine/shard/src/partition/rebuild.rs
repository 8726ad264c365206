//! Copies the damaged ranges of a log from the other replicas, whatever their role, or the bucket.
//!
//! A rebuild removes nothing, so it precedes the repair actions of [`super::damage`], which truncate or
//! skip. It stops at the first range that no source has, so a skip copies the remaining ones.

use std::rc::Rc;
use std::time::Duration;

use millrace_runtime::{elapsed, now, sleep};
use millrace_storage::ChangeError;

use super::other_copies::RESTART_TIMEOUT;
use super::repair::while_needed;
use super::{Partition, RepairAction, Sources, skip_damage};
use crate::metrics::Counter;

/// The bounds of the pause between attempts, each of which reads a segment.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// The number of local disk errors after which a rebuild is repeated.
const MAX_DISK_RETRIES: u32 = 3;

impl Partition {
    fn sources(&self) -> Option<Sources> {
        let replicas = Rc::clone(self.context.other_replicas.get()?);
        let has_sources = !self.is_only_replica() || self.log.settings().tiers();
        has_sources.then(|| Sources::new(replicas, self.id, Rc::clone(&self.repair.outages)))
    }

    /// Returns whether to try the other replicas now.
    pub(super) fn should_rebuild(&self) -> bool {
        let action = self.repair.action();
        self.needs_repair(action)
            && self.repair.failed_rebuild.get() != Some(action)
            && self.may_copy()
    }

    /// A leader with a successor resigns first, so that producers do not wait for the repair.
    fn may_copy(&self) -> bool {
        let will_resign =
            self.role.is_assigned_leader() && self.repair.action() != RepairAction::Skip;
        !will_resign && self.sources().is_some()
    }

    /// Returns whether recovery has stopped at damage that another replica may still repair. The
    /// log's end is unknown until then.
    pub fn is_completing(&self) -> bool {
        self.is_damaged() && self.should_rebuild()
    }

    /// Returns whether two other replicas have all committed records. Otherwise a rebuild must not be
    /// queued, because brokers that depend on this replica wait only for a limited time.
    fn is_redundant(&self) -> bool {
        let replicas = self.context.other_replicas.get().map(|it| it.of(self.id));
        let complete = replicas
            .iter()
            .flatten()
            .filter(|it| it.is_complete && it.is_online);
        self.repair.action() != RepairAction::Skip && complete.count() >= 2
    }

    /// Rebuilds the log until it is intact, or no replica can be expected to help.
    pub(super) async fn rebuild(&self) {
        let may_wait = || self.should_rebuild() && self.is_redundant();
        let _permit = while_needed(&may_wait, self.directory().rebuilds.reserve(1)).await;
        let (started_at, mut backoff) = (now(), MIN_BACKOFF);
        let mut disk_retries = 0;
        self.repair.outages.clear();
        while let Some(sources) = self.sources().filter(|_| self.should_rebuild()) {
            let action = self.repair.action();
            self.repair.outages.forget_stale_reads();
            match self.log.rebuild(&sources).await {
                Ok(Some(bytes)) => {
                    self.context.metrics.count(Counter::LogRepairs);
                    self.context.metrics.add(Counter::LogRepairBytes, bytes);
                    millrace_log::warn!(
                        partition = self.name(),
                        bytes,
                        "stored records were damaged and have been restored from another copy"
                    );
                    continue;
                }
                Ok(None) => {}
                Err(error) => {
                    millrace_log::warn!(partition = self.name(), %error, "cannot rebuild a damaged segment");
                    let may_be_temporary = matches!(error, ChangeError::Disk(it) if !it.is_full());
                    if may_be_temporary && disk_retries < MAX_DISK_RETRIES {
                        disk_retries += 1;
                        self.settle();
                        self.write();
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
                self.repair.is_lost.set(sources.is_lost.get());
                return self.repair.failed_rebuild.set(Some(action));
            }
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    /// Skips the damage that no source has, and starts over if a source fails meanwhile. Returns
    /// `false` if the skip no longer applies after such a wait.
    pub(super) async fn skip_unavailable(&self) -> bool {
        let mut backoff = MIN_BACKOFF;
        while self.needs_repair(RepairAction::Skip) && !self.awaits_other_copy() {
            self.repair.outages.forget_stale_reads();
            let sources = self.sources().map(Sources::for_skip);
            skip_damage(self.name(), &self.log, sources.as_ref().map(|it| it as _)).await;
            let Some(sources) = sources.filter(Sources::has_temporary_failure) else {
                return true;
            };
            if backoff == MIN_BACKOFF {
                millrace_log::warn!(
                    partition = self.name(),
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

    pub(super) fn needs_repair(&self, action: RepairAction) -> bool {
        self.log.has_damage() && self.repair.action() == action && self.closed.raised().is_none()
    }

    /// Waits until a source that failed may respond, or `action` no longer applies. Returns `false`
    /// after `timeout`, or if no source is worth waiting for.
    async fn wait_for_sources(
        &self,
        sources: &Sources,
        action: RepairAction,
        backoff: Duration,
        timeout: Duration,
    ) -> bool {
        if action == RepairAction::Skip && !self.log.is_latched() {
            // The intact records are served meanwhile.
            self.restart_after_repair();
        }
        self.settle();
        self.write();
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
