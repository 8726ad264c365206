//! Removes the directories of deleted partitions that are not open.
//!
//! Most such partitions have no directory on this broker. One task per shard and disk finds those
//! that do: it looks them up individually if they are few, and lists all logs once if they are many.
//! Directories left by a crash, or skipped while another disk removes its copy of the same log, are
//! removed at the next start.
//!
//! **Invariant:** a log is removed only if the metadata records its deletion or reassignment. Any
//! other log that is not assigned to this broker is *unexplained*, and stays where it is.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use millrace_config::data_dir::DirectoryIndex;
use millrace_model::{ErrorCode, LogId};
use millrace_net::TimeSlice;
use millrace_net::task_watch::{Work, named};
use millrace_replication::Rejection;
use millrace_replication::cluster::TIERED_STORAGE;
use millrace_replication::quorum::Index;
use millrace_runtime::collections::HashSet;

use super::Shard;
use super::opening::{remove, remove_files_in};
use crate::partition::{Directory, Partition};
use crate::tasks;

/// Fewer partitions than this are always looked up individually.
const MIN_LISTED: usize = 64;

/// Looking up one directory costs about as much as listing this many.
const ENTRIES_PER_LOOKUP: usize = 100;

/// Deleted logs whose directories have to be removed.
#[derive(Default)]
pub(super) struct DeletedLogsState {
    queues: RefCell<BTreeMap<DirectoryIndex, Rc<RemovalQueue>>>,
    unexplained: RefCell<BTreeSet<LogId>>,
}

/// The deleted logs that one data directory may have.
#[derive(Default)]
struct RemovalQueue {
    waiting: RefCell<Vec<LogId>>,
    has_task: Cell<bool>,
    /// Directories in the last listing.
    listed: Cell<usize>,
}

/// The logs that were deleted or reassigned.
#[derive(Clone, Copy)]
pub struct DeletedLogs<'a> {
    pub(super) shard: &'a Shard,
}

impl DeletedLogs<'_> {
    /// Removes the logs of deleted topics. A restored topic keeps its ID, so a broker that replays
    /// the deletion must catch up before it knows whether a log is obsolete.
    pub(super) fn remove_unless_restored(self, logs: Vec<LogId>) {
        if !self.may_restore_topics() {
            return self.remove_deleted(logs);
        }
        if self.shard.joined().raised().is_none() {
            let shard = self.shard.to_rc();
            return self.shard.spawn(async move {
                shard.joined().wait().await;
                shard.deleted_logs().remove_unless_restored(logs);
            });
        }
        let (restored, obsolete): (Vec<_>, _) = logs
            .into_iter()
            .partition(|log| self.shard.metadata.has_replica(*log));
        for log in restored {
            self.shard
                .to_rc()
                .assignments()
                .partition_changed(log.parent());
        }
        self.remove_deleted(obsolete);
    }

    fn may_restore_topics(self) -> bool {
        self.shard.metadata.cluster().feature_level() >= TIERED_STORAGE
    }

    /// Removes the directories of these partitions in the background, unless they are in use.
    pub(super) fn remove_unopened(self, logs: &[LogId]) {
        for directory in self.shard.directories().online() {
            let mut queues = self.shard.deleted_logs.queues.borrow_mut();
            let queue = Rc::clone(queues.entry(directory.index()).or_default());
            queue.waiting.borrow_mut().extend(logs);
            if !queue.has_task.replace(true) {
                tasks::background(remove_waiting(
                    self.shard.to_rc(),
                    Rc::clone(directory),
                    queue,
                ));
            }
        }
    }

    /// Returns whether the metadata assigns a log to this broker, or records a deletion or
    /// reassignment that is newer than the log.
    pub(super) async fn is_explained(self, directory: &Directory, log: LogId) -> bool {
        if self.shard.metadata.has_replica(log) {
            return true;
        }
        match self.removed_at(log) {
            Some(_) if self.shard.metadata.has_replica(log.parent()) => false,
            Some(at) => !directory.storage().is_kept_after(log, at.0).await,
            None => false,
        }
    }

    /// Keeps the journal from recreating a log that was removed before it was assigned again.
    pub(super) async fn forget_if_removed(
        self,
        directory: &Directory,
        log: LogId,
    ) -> Result<(), Rejection> {
        let storage = directory.storage();
        if self.removed_at(log).is_none() || storage.may_have_log(log).await {
            return Ok(());
        }
        storage.remove_log(log).await.map_err(|error| {
            let message = format!("the earlier log of {log} cannot be removed: {error}");
            Rejection::new(ErrorCode::KafkaStorageError, message)
        })
    }

    /// Protects a log that is assigned again from its earlier removal, which older metadata would
    /// show as the last decision.
    pub(super) async fn keep_after_removal(
        self,
        directory: &Directory,
        log: LogId,
    ) -> Result<(), Rejection> {
        let Some(at) = self
            .removed_at(log)
            .filter(|_| self.shard.metadata.has_replica(log))
        else {
            return Ok(());
        };
        let result = directory.storage().keep_after(log, at.0).await;
        result.map_err(|error| {
            let message = format!("the assignment of the log {log} cannot be stored: {error}");
            Rejection::new(ErrorCode::KafkaStorageError, message)
        })
    }

    /// Protects a log that has stayed open, because one update has both removed and assigned it.
    pub(super) fn keep_open_log(self, partition: Rc<Partition>) {
        let log = partition.id();
        let Some(at) = self
            .removed_at(log)
            .filter(|_| self.shard.metadata.has_replica(log))
        else {
            return;
        };
        let shard = self.shard.to_rc();
        tasks::background(async move {
            let directory = partition.directory();
            if !directory.storage().is_kept_after(log, at.0).await
                && let Err(rejection) = shard
                    .deleted_logs()
                    .keep_after_removal(&directory, log)
                    .await
            {
                millrace_log::warn!("{rejection}");
            }
        });
    }

    pub(super) fn removed_at(self, log: LogId) -> Option<Index> {
        let cluster = self.shard.metadata.cluster();
        cluster.removed_at(log.parent(), self.shard.broker())
    }

    /// Removes this shard's logs in a directory that were deleted or reassigned, and reports the
    /// unexplained ones. The broker must have joined its cluster.
    pub(super) async fn remove_leftovers(self, directory: &Directory) {
        let on_disk = directory
            .storage()
            .directories()
            .await
            .unwrap_or_else(|error| {
                millrace_log::warn!(%error, "cannot list the directories of deleted topics");
                Vec::new()
            });
        for log in on_disk.into_iter().filter(|log| self.shard.owns(*log)) {
            remove_if_obsolete(self.shard, directory, log).await;
        }
    }

    /// Closes the partitions of deleted topics and removes their files.
    fn remove_deleted(self, mut logs: Vec<LogId>) {
        logs.iter()
            .for_each(|log| self.shard.directories().record_unassigned(*log));
        let removed = logs.iter().copied();
        for partition in self
            .shard
            .partitions
            .remove(removed, ErrorCode::UnknownTopicId)
        {
            let activity = Work::RemoveLog.on(partition.id());
            let removing = remove(self.shard.to_rc(), partition);
            tasks::background(named(activity, removing));
        }
        // A log that is in use or being opened is removed later by that task.
        logs.retain(|log| !self.shard.partitions.is_in_use(*log));
        self.remove_unopened(&logs);
    }

    /// Returns the logs that are kept although the metadata does not explain them.
    pub fn unexplained(self) -> Vec<LogId> {
        let logs = self.shard.deleted_logs.unexplained.borrow();
        logs.iter().copied().collect()
    }
}

async fn remove_waiting(shard: Rc<Shard>, directory: Rc<Directory>, queue: Rc<RemovalQueue>) {
    let (storage, mut time_slice) = (directory.storage(), TimeSlice::default());
    loop {
        let mut logs = queue.waiting.take();
        if logs.is_empty() {
            return queue.has_task.set(false);
        }
        if logs.len() >= MIN_LISTED.max(queue.listed.get() / ENTRIES_PER_LOOKUP)
            && let Ok(on_disk) = storage.directories().await
        {
            queue.listed.set(on_disk.len());
            let to_remove: HashSet<LogId> = logs.into_iter().collect();
            logs = on_disk
                .into_iter()
                .filter(|it| to_remove.contains(it))
                .collect();
        }
        for log in logs {
            if time_slice.wait_for(storage.may_have_log(log)).await {
                remove_if_obsolete(&shard, &directory, log).await;
            }
            time_slice.proceed().await;
        }
    }
}

async fn remove_if_obsolete(shard: &Shard, directory: &Directory, log: LogId) {
    if !directory.is_online() || shard.metadata.has_replica(log) || shard.partitions.is_in_use(log)
    {
        return;
    }
    let unexplained = &shard.deleted_logs.unexplained;
    shard.partitions.block_opening(log);
    if shard.deleted_logs().is_explained(directory, log).await {
        remove_files_in(shard, directory, log).await;
        unexplained.borrow_mut().remove(&log);
    } else if directory.storage().may_have_log(log).await && unexplained.borrow_mut().insert(log) {
        millrace_log::warn!(%log, "a log is not assigned to this broker, but no deletion is recorded, so it is kept; see `millctl log set-aside`");
    }
    shard.partitions.finish_removal(log);
}
