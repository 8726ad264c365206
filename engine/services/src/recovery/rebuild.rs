//! Copies the damaged ranges of a log from the other replicas, whatever their role, or the bucket.
//!
//! A rebuild stops at the first range that no source has, so a skip copies the remaining ones.

use std::rc::Rc;
use std::time::Duration;

use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::partition::{
    OtherReplicas, RESTART_TIMEOUT, Repair, RepairAction, Restorer, Restoring, skip_damage,
};
use millrace_storage::{ChangeError, ReplicaSource};

use super::outages::Outages;
use super::sources::Sources;

/// The released logger name of this module.
const LOGGER: &str = "millrace_engine::partition::rebuild";

/// The bounds of the pause between attempts, each of which reads a segment.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// The number of local disk errors after which a rebuild is repeated.
const MAX_DISK_RETRIES: u32 = 3;

pub(super) struct LogRestorer {
    replicas: Rc<dyn OtherReplicas>,
    outages: Rc<Outages>,
}

impl Restorer for LogRestorer {
    fn rebuild<'a>(&'a self, repair: Repair<'a>) -> Restoring<'a, ()> {
        Box::pin(self.copy_all(repair))
    }

    fn skip_unavailable<'a>(&'a self, repair: Repair<'a>) -> Restoring<'a, bool> {
        Box::pin(self.skip(repair))
    }

    fn forget_stale_reads(&self) {
        self.outages.forget_stale_reads();
    }
}

impl LogRestorer {
    pub(super) fn new(replicas: Rc<dyn OtherReplicas>) -> Self {
        let outages = Rc::default();
        Self { replicas, outages }
    }

    fn start_attempt(&self, repair: Repair<'_>) -> Sources {
        self.outages.forget_stale_reads();
        let log = repair.partition().id();
        Sources::new(Rc::clone(&self.replicas), log, Rc::clone(&self.outages))
    }

    async fn copy_all(&self, repair: Repair<'_>) {
        let (partition, started_at) = (repair.partition(), now());
        let (mut backoff, mut disk_retries) = (MIN_BACKOFF, 0);
        self.outages.clear();
        while repair.should_rebuild() {
            let (action, sources) = (repair.action(), self.start_attempt(repair));
            match partition.log().rebuild(&sources).await {
                Ok(Some(bytes)) => {
                    repair.record_rebuilt(bytes);
                    millrace_log::tracing::warn!(
                        target: LOGGER,
                        partition = partition.name(),
                        bytes,
                        "stored records were damaged and have been restored from another copy"
                    );
                    continue;
                }
                Ok(None) => {}
                Err(error) => {
                    millrace_log::tracing::warn!(target: LOGGER, partition = partition.name(), %error, "cannot rebuild a damaged segment");
                    let may_be_temporary = matches!(error, ChangeError::Disk(it) if !it.is_full());
                    if may_be_temporary && disk_retries < MAX_DISK_RETRIES {
                        disk_retries += 1;
                        partition.settle();
                        partition.writer().write();
                        sleep(MIN_BACKOFF * disk_retries).await;
                        continue;
                    }
                }
            }
            let remaining = RESTART_TIMEOUT.saturating_sub(elapsed(started_at));
            if !wait_for_sources(repair, &sources, action, backoff, remaining).await {
                return repair.record_failed_rebuild(action, sources.is_lost.get());
            }
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    async fn skip(&self, repair: Repair<'_>) -> bool {
        let (partition, mut backoff) = (repair.partition(), MIN_BACKOFF);
        while repair.may_skip() {
            let sources = Some(self.start_attempt(repair).for_skip());
            let sources = sources.filter(|_| repair.has_sources());
            let source = sources.as_ref().map(|it| it as _);
            skip_damage(partition.name(), partition.log(), source).await;
            let Some(sources) = sources.filter(Sources::has_temporary_failure) else {
                return true;
            };
            if backoff == MIN_BACKOFF {
                millrace_log::tracing::warn!(
                    target: LOGGER,
                    partition = partition.name(),
                    "corrupt records are not skipped yet, because a replica or the object store that may have them does not respond"
                );
            }
            // Each replica times out on its own, and the bucket never does.
            wait_for_sources(repair, &sources, RepairAction::Skip, backoff, Duration::MAX).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
        false
    }
}

/// Waits until a source that failed may respond, or `action` no longer applies. Returns `false`
/// after `timeout`, or if no source is worth waiting for.
async fn wait_for_sources(
    repair: Repair<'_>,
    sources: &Sources,
    action: RepairAction,
    backoff: Duration,
    timeout: Duration,
) -> bool {
    repair.pause(action);
    let failed_at = now();
    while repair.needs_repair(action) && repair.may_copy() {
        let awaited = sources.awaited(action, now());
        let awaits_bucket = sources.awaits_bucket(action);
        if awaited.is_empty() && !awaits_bucket || elapsed(failed_at) >= timeout {
            return false;
        }
        if elapsed(failed_at) >= backoff && (awaits_bucket || awaited.iter().any(|it| it.is_online))
        {
            break;
        }
        sleep(MIN_BACKOFF).await;
    }
    true
}
