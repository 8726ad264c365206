//! Removes the directories of deleted partitions that are not open.
//!
//! Most such partitions have no directory on this broker. One task per shard finds those that do:
//! it looks them up individually if they are few, and lists all directories once if they are many.
//! Directories left by a crash are removed at the next start.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use millrace_model::LogId;
use millrace_net::Stint;
use millrace_replication::cluster::TIERED_STORAGE;
use millrace_runtime::collections::HashSet;

use super::Shard;
use super::opening::remove_files;
use crate::tasks;

/// Fewer partitions than this are always looked up individually.
const LEAST_LISTED: usize = 64;

/// Looking up one directory costs about as much as listing this many.
const ENTRIES_PER_LOOKUP: usize = 100;

/// Deleted logs whose directories have to be removed.
#[derive(Default)]
pub(super) struct DeletedLogs {
    waiting: RefCell<Vec<LogId>>,
    has_task: Cell<bool>,
    /// Directories in the last listing.
    listed: Cell<usize>,
}

impl Shard {
    /// Removes the logs of deleted topics. A restored topic keeps its ID, so a broker that replays
    /// the deletion must catch up before it knows whether a log is obsolete.
    pub(super) fn remove_unless_restored(self: &Rc<Self>, logs: Vec<LogId>) {
        if !self.may_restore_topics() {
            return self.remove_deleted(logs);
        }
        if self.joined().raised().is_none() {
            let shard = Rc::clone(self);
            return self.spawn(async move {
                shard.joined().wait().await;
                shard.remove_unless_restored(logs);
            });
        }
        let (restored, obsolete): (Vec<_>, _) = logs
            .into_iter()
            .partition(|log| self.metadata.is_held(*log));
        for log in restored {
            self.partition_changed(log.parent());
        }
        self.remove_deleted(obsolete);
    }

    fn may_restore_topics(&self) -> bool {
        self.metadata.cluster().feature_level() >= TIERED_STORAGE
    }

    /// Removes the directories of these partitions in the background. Their logs must not be open or opening.
    pub(super) fn remove_unopened(self: &Rc<Self>, logs: Vec<LogId>) {
        self.deleted_logs.waiting.borrow_mut().extend(logs);
        if !self.deleted_logs.has_task.replace(true) {
            tasks::background(remove_waiting(Rc::clone(self)));
        }
    }
}

async fn remove_waiting(shard: Rc<Shard>) {
    let (deleted, mut stint) = (&shard.deleted_logs, Stint::default());
    loop {
        let mut logs = deleted.waiting.take();
        if logs.is_empty() {
            return deleted.has_task.set(false);
        }
        if logs.len() >= LEAST_LISTED.max(deleted.listed.get() / ENTRIES_PER_LOOKUP)
            && let Ok(found) = shard.log_directories().await
        {
            deleted.listed.set(found.len());
            let wanted: HashSet<LogId> = logs.into_iter().collect();
            logs = found.into_iter().filter(|it| wanted.contains(it)).collect();
        }
        for log in logs {
            if stint.awaiting(shard.may_have_log(log)).await {
                remove_directory(&shard, log).await;
            }
            stint.go_on().await;
        }
    }
}

async fn remove_directory(shard: &Shard, log: LogId) {
    if !shard.may_restore_topics() {
        remove_files(shard, log).await;
    } else if !shard.metadata.is_held(log) && !shard.partitions.is_in_use(log) {
        shard.partitions.block_opening(log);
        remove_files(shard, log).await;
        shard.partitions.left(log);
    }
}
