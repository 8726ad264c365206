//! Uploads and expires the records of tiered partitions.
//!
//! Each open tiered partition has a background task. It decides from local state alone when work is
//! due, and the leader does that work in *turns*. The backlog is the log itself, so there is no queue.
//!
//! | file | purpose |
//! | --- | --- |
//! | `task` | waits for work, and retries after failures |
//! | `policy` | when uploads and expiry are due |
//! | `turn` | one bounded round of requests |
//! | `claim` | starts a term, and sweeps the orphans of earlier ones |
//! | `verification` | compares the log with the store, and confirms evictions |
//! | `repair` | uploads the records of a damaged object again |
//! | `rollback` | continues a log from an older disk at the end of the store |
//! | `unopened` | finds the backlogs of logs that no client has opened |
//! | `objects` | reads the log into objects |
//! | `replacement` | uploads a log again that was compacted before tiering began |
//! | `compaction` | compacts the objects of compacted topics |
//! | `disk` | early eviction and backpressure on a filling disk |
//!
//! **Invariant:** an idle partition has no timer and causes no request after its first comparison.

mod claim;
mod compaction;
mod disk;
mod objects;
mod policy;
mod repair;
mod replacement;
mod rollback;
mod task;
mod turn;
mod unopened;
mod verification;

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_model::{Offset, Timestamp};
use millrace_net::task_watch::{Work, named};
use millrace_shard::budget::{MemoryBudget, Permit};
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_shard::tasks;
use millrace_tier::planted::{Planted, is_planted};

use task::Uploader;

use crate::ShardServices;
use crate::TieredPartition;
use crate::tiering::status::BacklogCause;
pub(super) use verification::has_diverged;

/// The number of a shard's partitions that make requests at a time.
const MAX_CONCURRENT_TURNS: usize = 32;

/// The number of a shard's partitions that read the age of their backlog at a time.
const MAX_CONCURRENT_PROBES: usize = 4;

/// The bytes that a shard downloads at a time to confirm evictions.
const DOWNLOAD_BYTES: usize = 16 << 20;

/// The minimum interval between a shard's warnings. An outage affects all its partitions.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The limits that the tiered partitions of a shard share.
pub(super) struct UploadState {
    /// Bytes of objects that are being built or sent.
    memory: MemoryBudget,
    turns: MemoryBudget,
    probes: MemoryBudget,
    sweeps: MemoryBudget,
    openings: MemoryBudget,
    verifications: MemoryBudget,
    /// Separate from `verifications`, because a recovering leader holds one of those while it checks.
    restart_checks: MemoryBudget,
    /// Bytes that are being downloaded to confirm evictions.
    downloads: MemoryBudget,
    rollbacks: rollback::RollbackChecks,
    unopened: unopened::UnopenedLogs,
    compactions: compaction::CompactionQueue,
    evictions: disk::EvictionRounds,
    warned_at: Cell<Option<Instant>>,
}

/// The uploads and evictions of a shard's partitions, as [`ShardServices::uploads`] returns them.
#[derive(Clone, Copy)]
pub struct Uploads<'a> {
    shard: &'a Shard,
}

impl<'a> Uploads<'a> {
    pub(crate) fn new(shard: &'a Shard) -> Self {
        Self { shard }
    }

    /// Starts the upload task of a partition that is or was tiered, unless it is running.
    pub(crate) fn start(self, partition: &Rc<Partition>) {
        if let Some(progress) = partition.upload().link() {
            if !is_planted(Planted::EvictionBeforeHead) {
                partition.log().confirm_eviction(Offset::ZERO);
            }
            let uploader =
                Uploader::new(self.shard.to_rc(), progress, partition.log().tier().serial);
            let running = uploader.run(Rc::downgrade(partition));
            tasks::background(named(Work::Upload.on(partition.id()), running));
        }
    }

    /// Returns when a partition next needs its upload task if it receives no records.
    pub(crate) fn next_due(self, partition: &Partition) -> Option<Timestamp> {
        let compaction = compaction::earliest(partition.log());
        policy::idle_until(partition.log())
            .into_iter()
            .chain(compaction)
            .min()
    }

    /// Limits concurrent checks of the store, so that a throttling store lets some of them finish.
    pub(super) async fn verification_permit(self) -> Permit {
        self.state().verifications.reserve(1).await
    }

    fn state(self) -> &'a UploadState {
        let budget = |limit| MemoryBudget::new(limit, usize::MAX);
        self.shard
            .tiering()
            .state()
            .uploads
            .get_or_init(|| UploadState {
                memory: budget(self.shard.config().shard_memory_bytes.as_usize() / 2),
                turns: budget(MAX_CONCURRENT_TURNS),
                probes: budget(MAX_CONCURRENT_PROBES),
                sweeps: budget(1),
                openings: budget(1),
                verifications: budget(MAX_CONCURRENT_TURNS),
                restart_checks: budget(MAX_CONCURRENT_TURNS),
                downloads: budget(DOWNLOAD_BYTES),
                rollbacks: rollback::RollbackChecks::default(),
                unopened: unopened::UnopenedLogs::default(),
                compactions: compaction::CompactionQueue::default(),
                evictions: disk::EvictionRounds::default(),
                warned_at: Cell::default(),
            })
    }
}

impl UploadState {
    fn warn(&self, partition: &Partition, cause: &BacklogCause) {
        if self.is_warning_due() {
            millrace_log::warn!(partition = partition.name(), %cause, "cannot update remote storage");
        }
    }

    /// Limits the warnings of all partitions, which fail together when the store does.
    fn is_warning_due(&self) -> bool {
        let (now, last) = (millrace_runtime::now(), self.warned_at.get());
        let is_due = last.is_none_or(|at| now >= at + WARNING_INTERVAL);
        self.warned_at.set(if is_due { Some(now) } else { last });
        is_due
    }
}
