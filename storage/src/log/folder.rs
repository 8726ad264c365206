//! Postpones a new log's folder until the log has a file.
//!
//! A file system creates the folders of one directory one after the other, so a thousand new logs
//! would wait for hundreds of milliseconds. A log whose first batches go to the journal needs none.
//!
//! **Invariant:** a folder is postponed only beside the [marker](POSTPONED_MARKER), because a broker
//! that starts with an empty directory of logs reports that it has lost them.

use super::generation::INITIAL_GENERATION;
use crate::Storage;
use crate::disk::{DirEntry, Disk, DiskError};
use crate::layout::{LOGS_DIR, log_dir, log_id};
use crate::storage::Shared;
use millrace_model::{LogId, Offset};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The name of an empty folder among those of the logs.
const POSTPONED_MARKER: &str = "postponed";

/// The folders that open logs have not needed yet.
#[derive(Default)]
pub(crate) struct PostponedFolders {
    paths: RefCell<BTreeSet<PathBuf>>,
    expects_journal: Cell<bool>,
    has_marker: Cell<bool>,
}

impl PostponedFolders {
    fn contains(&self, dir: &Path) -> bool {
        self.paths.borrow().contains(dir)
    }

    /// Records that the folder exists, or that its log was removed.
    pub(crate) fn remove(&self, dir: &Path) {
        self.paths.borrow_mut().remove(dir);
    }
}

impl<D: Disk> Storage<D> {
    /// Makes new logs postpone their folders already while the journal is being created.
    pub fn expect_journal(&self) {
        self.shared.postponed.expects_journal.set(true);
    }

    /// Returns whether any log has a folder or has ever postponed one.
    pub async fn has_logs(&self) -> bool {
        let entries = self
            .shared
            .disk
            .list(&self.shared.root.join(LOGS_DIR))
            .await;
        let is_log = |name: &str| name == POSTPONED_MARKER || log_id(name).is_some();
        entries
            .iter()
            .flatten()
            .any(|it| it.is_dir && is_log(&it.name))
    }
}

impl<D: Disk> Shared<D> {
    /// Postpones the folder of a log that is being opened, and returns the log's generation. That
    /// applies to a new log, and to one that is entirely in the journal, which can therefore be
    /// read after a restart on a full disk.
    pub(super) async fn postpone_folder(&self, id: LogId) -> Result<Option<u32>, DiskError> {
        let postponed = &self.postponed;
        let generation = match self.journal() {
            Some(journal) if journal.knows(id) => journal
                .last_generation(id)
                .filter(|it| *it == INITIAL_GENERATION)
                .filter(|_| journal.first_initial_offset(id) == Some(Offset::ZERO)),
            None if !postponed.expects_journal.get() => None,
            _ => (!self.may_have_runs(id)).then_some(0),
        };
        if generation.is_none() || self.list_folder(id).await?.is_some() {
            return Ok(None);
        }
        if !postponed.has_marker.get() {
            let marker = self.root.join(LOGS_DIR).join(POSTPONED_MARKER);
            self.disk.create_dir_all(&marker).await?;
            postponed.has_marker.set(true);
        }
        postponed.paths.borrow_mut().insert(log_dir(&self.root, id));
        Ok(generation)
    }

    /// Durably creates a folder that was postponed. Precedes every file that can be a log's first.
    /// Any other missing folder is an error, which the file's creation reports.
    pub(crate) async fn require_folder(&self, dir: &Path) -> Result<(), DiskError> {
        if self.postponed.contains(dir) {
            Box::pin(self.disk.create_dir_all(dir)).await?;
            self.postponed.remove(dir);
        }
        Ok(())
    }

    /// Lists the folder of an open log.
    pub(super) async fn files_in(&self, dir: &Path) -> Result<Vec<DirEntry>, DiskError> {
        match self.postponed.contains(dir) {
            true => Ok(Vec::new()),
            false => self.disk.list(dir).await,
        }
    }
}
