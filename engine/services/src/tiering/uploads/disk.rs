//! Protects a filling disk. It first evicts what is uploaded, and then rejects the producers of
//! partitions whose uploads have fallen behind, so that other topics keep working.

use std::cell::Cell;
use std::time::Duration;

use millrace_model::{Companion, LogId};
use millrace_runtime::sleep;
use millrace_shard::partition::{Comparison, Partition};
use millrace_shard::tasks;

use super::Uploads;
use crate::ShardServices;
use crate::tiering::status::UploadProgress;

/// Early eviction starts this many percentage points below the limit.
const EVICTION_MARGIN: u64 = 5;

/// A backlog of more objects than this counts as behind, even if no request has failed.
const BEHIND_OBJECTS: u64 = 8;

/// The pause between two rounds of early eviction.
const ROUND_PAUSE: Duration = Duration::from_secs(2);

/// How full a data directory is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DiskLevel {
    Normal,
    Filling,
    /// It has reached `remote.storage.disk.limit.percent`.
    AtLimit,
}

/// Combines the requests for early eviction into paced maintenance rounds.
#[derive(Default)]
pub(super) struct EvictionRounds {
    is_requested: Cell<bool>,
    is_running: Cell<bool>,
}

impl Uploads<'_> {
    /// Returns whether a tiered log has to evict all its uploaded segments.
    pub(crate) fn evicts_early(self, log: LogId) -> bool {
        self.disk_level(log) >= DiskLevel::Filling
    }

    pub(super) fn disk_level(self, log: LogId) -> DiskLevel {
        let space = self
            .shard
            .directories()
            .of(log)
            .and_then(|it| it.state().space());
        let Some(space) = space.filter(|space| space.total > 0) else {
            return DiskLevel::Normal;
        };
        // This is the percentage that `df` reports.
        let (used, usable) = (u128::from(space.used), u128::from(space.usable));
        let reaches = |percent: u64| used * 100 >= u128::from(percent) * (used + usable);
        match u64::from(self.shard.config().remote_disk_limit) {
            100 => DiskLevel::Normal,
            limit if reaches(limit) => DiskLevel::AtLimit,
            limit if reaches(limit.saturating_sub(EVICTION_MARGIN)) => DiskLevel::Filling,
            _ => DiskLevel::Normal,
        }
    }

    /// Acts on the level of a partition's disk. Returns whether the partition rejects producers.
    pub(super) fn guard_disk(self, partition: &Partition, progress: &UploadProgress) -> bool {
        let (log, level) = (partition.log(), self.disk_level(partition.id()));
        let backlog = partition.tier().upload_start()..log.accepted_end();
        // A round wakes this task, so only a changed backlog may request the next one.
        if level >= DiskLevel::Filling && progress.evicted_for.replace(backlog.clone()) != backlog {
            self.request_eviction();
        }
        let tolerance = match *progress.failure.borrow() {
            Some(_) => 0,
            None => BEHIND_OBJECTS * self.shard.tiering().settings().object_bytes as u64,
        };
        let is_behind = level == DiskLevel::AtLimit
            && partition.is_leader()
            && log.settings().uploads()
            && (log.estimate_len(backlog) > tolerance
                || progress.eviction_failure.borrow().is_some());
        let rejects = is_behind
            || log.settings().tiers() && partition.tier().comparison() == Comparison::Differs;
        // The producers of a topic with delayed delivery append to its waiting log.
        if let Some(waiting) = self
            .shard
            .open_partition(partition.id().companion(Companion::Waiting))
        {
            waiting.tier().set_rejects_appends(rejects);
        }
        let name = partition.name();
        match (partition.tier().set_rejects_appends(rejects), rejects) {
            (false, true) if is_behind => {
                millrace_log::error!(
                    partition = name,
                    "records are refused: the disk is nearly full and uploads have fallen behind"
                );
            }
            (true, false) => {
                millrace_log::info!(
                    partition = name,
                    "the upload backlog no longer blocks records"
                );
            }
            _ => {}
        }
        rejects
    }

    fn request_eviction(self) {
        let rounds = &self.state().evictions;
        rounds.is_requested.set(true);
        if rounds.is_running.replace(true) {
            return;
        }
        let shard = self.shard.to_rc();
        tasks::background(async move {
            let rounds = &shard.uploads().state().evictions;
            while rounds.is_requested.take() {
                shard.maintenance().run_round().await;
                sleep(ROUND_PAUSE).await;
            }
            rounds.is_running.set(false);
        });
    }
}
