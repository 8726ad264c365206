//! A shard's data directories, and the placement of its logs in them.
//!
//! The [`DirectoryService`](super::storage_services::DirectoryService) watches their health.

mod stalls;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use futures_lite::future::or;
use millrace_config::data_dir::{
    DirectoryIndex, DirectorySet, raise_layout_for_eviction_suspension, raise_layout_for_evictions,
    raise_layout_for_journals,
};
use millrace_controller::FullFiles;
use millrace_macros::boxed;
use millrace_model::{ErrorCode, LogId};
use millrace_net::Spinner;
use millrace_replication::Rejection;
use millrace_runtime::blocking;
use millrace_storage::LayoutFeature;
use millrace_storage::Storage;
use millrace_storage::disk::{DiskError, ShardDisk};

use super::Shard;
use crate::budget::MemoryBudget;
use crate::metrics::ShardMetrics;
use crate::notice::Notify;
use crate::partition::{Directory, DirectoryParts};
use crate::tasks;

/// A shard's state for its directories.
pub(super) struct DirectoriesState {
    set: Arc<DirectorySet>,
    directories: Vec<Rc<Directory>>,
    /// One permit, so that the openings of a shard share writes of the table.
    save_permit: MemoryBudget,
    /// Partitions whose entries may be obsolete.
    unassigned: RefCell<BTreeSet<LogId>>,
    /// Logs whose work [`Directories::unless_stalled`] has left running.
    detached: RefCell<BTreeSet<LogId>>,
    ticked: Notify,
    /// The partition whose placement is being changed.
    switching: Cell<Option<LogId>>,
    switched: Notify,
    /// Whether the layout version is known to allow evictions.
    allows_evictions: Cell<bool>,
    allows_eviction_suspension: Cell<bool>,
    allows_journals: Cell<bool>,
}

impl DirectoriesState {
    /// `full_files` marks the whole broker as full, which only a single directory does.
    pub(super) fn new(
        set: Arc<DirectorySet>,
        parts: Vec<DirectoryParts>,
        spinner: Spinner,
        full_files: &FullFiles,
        requests: &MemoryBudget,
        metrics: &ShardMetrics,
    ) -> Self {
        let directory = |parts: DirectoryParts| {
            parts.storage.set_spawner(Rc::new(tasks::catch_up_detached));
            let (shard, metrics) = (metrics.shard().0.into(), metrics.clone());
            let on_start = Rc::new(move |class, len, wait| metrics.record_io(class, len, wait));
            let scheduler = parts.storage.scheduler();
            scheduler.attach(Arc::clone(&parts.scheduler), shard, on_start);
            let full_files = match set.has_multiple() {
                true => parts.state.full_files().clone(),
                false => full_files.clone(),
            };
            Directory::new(parts, spinner, full_files, requests.clone())
        };
        Self {
            directories: parts.into_iter().map(directory).collect(),
            set,
            save_permit: MemoryBudget::new(1, usize::MAX),
            unassigned: RefCell::default(),
            detached: RefCell::default(),
            ticked: Notify::default(),
            switching: Cell::new(None),
            switched: Notify::default(),
            allows_evictions: Cell::new(false),
            allows_eviction_suspension: Cell::new(false),
            allows_journals: Cell::new(false),
        }
    }
}

/// A shard's data directories, as [`Shard::directories`] returns them.
#[derive(Clone, Copy)]
pub struct Directories<'a> {
    shard: &'a Shard,
}

impl<'a> Directories<'a> {
    pub(super) fn new(shard: &'a Shard) -> Self {
        Self { shard }
    }

    /// Returns the directories in the order of their indexes, including those that are offline.
    pub fn all(self) -> &'a [Rc<Directory>] {
        &self.state().directories
    }

    pub fn iter(self) -> std::slice::Iter<'a, Rc<Directory>> {
        self.all().iter()
    }

    pub fn at(self, index: DirectoryIndex) -> &'a Rc<Directory> {
        &self.all()[usize::from(index.0)]
    }

    /// Returns the directory of any shard's log, if its partition has been placed.
    pub fn of(self, log: LogId) -> Option<&'a Rc<Directory>> {
        let index = self.state().set.directory_of(log)?;
        Some(self.at(index))
    }

    /// Returns a storage for what all directories share, such as the reader memory. The files of a
    /// log belong to [`Self::of`].
    pub fn storage(self) -> &'a Storage<ShardDisk> {
        self.state().directories[0].storage()
    }

    /// Lists the logs in all online directories. For a stalled one, it lists the partitions that
    /// are placed there instead, whose logs may not exist yet.
    #[boxed]
    pub async fn logs(&self) -> Result<Vec<LogId>, DiskError> {
        let (mut logs, set) = (Vec::new(), &self.state().set);
        for directory in self.online() {
            let placed = async {
                self.until_stalled(directory).await;
                let mut placed = set.partitions();
                placed.retain(|log| set.directory_of(*log) == Some(directory.index()));
                Ok(placed)
            };
            // A new log has no folder until its records leave the journal, so these come first.
            let journaled = directory.storage().journal_logs();
            let found = or(placed, directory.storage().directories()).await;
            if directory.is_online() {
                logs.extend(found?.into_iter().chain(journaled));
            }
        }
        logs.sort_unstable();
        logs.dedup();
        Ok(logs)
    }

    /// Remembers until the broker stops where a partition that is not placed yet should go.
    pub fn prefer(self, log: LogId, to: DirectoryIndex) {
        self.state().set.prefer(log, to);
    }

    /// Durably records that a partition and its companions are in the directory `to`.
    ///
    /// # Errors
    /// The table cannot be written. The change stays in memory, and may or may not be durable.
    #[boxed]
    pub async fn assign(&self, log: LogId, to: DirectoryIndex) -> Result<(), Rejection> {
        self.state().set.assign(log, to);
        self.save_placement().await
    }

    /// Durably raises the layout version so that logs may use `feature`.
    #[boxed]
    pub async fn prepare_layout(&self, feature: LayoutFeature) -> Result<(), Rejection> {
        let state = self.state();
        let (is_allowed, raise_layout): (_, fn(&std::path::Path) -> _) = match feature {
            LayoutFeature::Eviction => (&state.allows_evictions, raise_layout_for_evictions),
            LayoutFeature::EvictionSuspension => (
                &state.allows_eviction_suspension,
                raise_layout_for_eviction_suspension,
            ),
            LayoutFeature::InitialGeneration => (&state.allows_journals, raise_layout_for_journals),
        };
        if !is_allowed.get() {
            let path = self.shard.config().data_dir.clone();
            blocking(move || raise_layout(&path))
                .await
                .map_err(storage_error)?;
            is_allowed.set(true);
        }
        Ok(())
    }

    /// Makes a directory raise the layout version before its logs use a feature that needs it.
    pub(super) fn guard_layout(self, directory: &Directory) {
        let shard = Weak::clone(&self.shard.weak_self);
        directory
            .storage()
            .set_layout_upgrade(Rc::new(move |feature| {
                let shard = shard.upgrade();
                Box::pin(async move {
                    let shard = shard.ok_or_else(|| io::Error::other("the shard has stopped"))?;
                    let raised = shard.directories().prepare_layout(feature).await;
                    raised.map_err(|rejection| io::Error::other(rejection.to_string()))
                })
            }));
    }

    pub fn online(self) -> impl Iterator<Item = &'a Rc<Directory>> {
        self.iter().filter(|it| it.is_online())
    }

    /// Returns a log's directory once that is durably recorded. All of the topic's replicas on this
    /// broker are placed together, which spreads them evenly and takes one write.
    #[boxed]
    pub async fn place(&self, log: LogId) -> Result<Rc<Directory>, Rejection> {
        let set = &self.state().set;
        loop {
            match self.of(log) {
                Some(directory) if set.is_durable(log) => return Ok(Rc::clone(directory)),
                Some(_) => self.save_placement().await?,
                None => {
                    let cluster = self.shard.metadata.cluster();
                    let partitions = cluster
                        .topic(log.topic)
                        .into_iter()
                        .flat_map(|it| it.logs());
                    let local =
                        partitions.filter(|(_, it)| it.replicas.contains(&self.shard.broker()));
                    set.place(local.map(|(log, _)| log).chain([log.parent()]));
                }
            }
        }
    }

    /// Checks that one of several directories is still at its path.
    pub async fn check_mounted(self, directory: &Directory) -> Result<(), Rejection> {
        if self.state().set.has_multiple() {
            directory.verify().await.map_err(storage_error)?;
        }
        directory.check_online()
    }

    /// Schedules the removal of a partition's entry if this broker no longer holds it.
    pub fn record_unassigned(self, log: LogId) {
        if self.state().set.has_multiple() && !self.shard.metadata.has_replica(log) {
            self.state().unassigned.borrow_mut().insert(log.parent());
        }
    }

    /// Returns the placement table, which all shards share.
    pub fn placement(self) -> &'a Arc<DirectorySet> {
        &self.state().set
    }

    /// Returns the event that marks each check of several directories.
    pub fn ticked(self) -> &'a Notify {
        &self.state().ticked
    }

    /// Returns the partitions that were [recorded](Self::record_unassigned) since the last call.
    pub fn take_unassigned(self) -> Vec<LogId> {
        self.state().unassigned.take().into_iter().collect()
    }

    /// Keeps the closed logs of a moving partition from being opened until [`Self::end_switch`].
    pub fn begin_switch(self, log: LogId) {
        self.state().switching.set(Some(log));
    }

    pub fn end_switch(self) {
        self.state().switching.set(None);
        self.state().switched.notify();
    }

    /// Waits until a log can be opened. A new companion would otherwise be created in the directory
    /// that its partition is leaving.
    pub(super) async fn placement_settled(self, log: LogId) {
        while self.state().switching.get() == Some(log.parent()) {
            self.state().switched.notified().await;
        }
    }

    fn state(self) -> &'a DirectoriesState {
        &self.shard.directories
    }

    /// Writes the placement table if it has changed.
    pub async fn save_placement(self) -> Result<(), Rejection> {
        let _permit = self.state().save_permit.acquire(1).await;
        let set = Arc::clone(&self.state().set);
        if set.is_saved() {
            return Ok(());
        }
        blocking(move || set.save()).await.map_err(|error| {
            millrace_log::error!(%error, "cannot write the placement table");
            storage_error(error)
        })
    }

    /// Returns this shard's placed partitions.
    pub async fn placed_partitions(self) -> Vec<LogId> {
        let if_owned = |log| self.shard.owns(log).then_some(log);
        self.shard
            .pace()
            .filter_map(self.state().set.partitions(), if_owned)
            .await
    }
}

fn storage_error(error: impl std::fmt::Display) -> Rejection {
    Rejection::new(ErrorCode::KafkaStorageError, error.to_string())
}
