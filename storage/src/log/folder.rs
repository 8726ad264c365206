//! Postpones a new log's folder until the log has a file.
//!
//! A file system creates the folders of one directory one after the other, so a thousand new logs
//! would wait for hundreds of milliseconds. A log whose first batches go to the journal needs none.
//!
//! **Invariant:** a folder is postponed only beside an existing one. A broker that starts without
//! any folder reports that it has lost its logs.

use crate::Storage;
use crate::disk::{DirEntry, Disk, DiskError};
use crate::layout::log_dir;
use crate::storage::Shared;
use millrace_model::LogId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The folders that open logs have not needed yet.
#[derive(Default)]
pub(crate) struct PostponedFolders {
    paths: RefCell<BTreeSet<PathBuf>>,
    expects_journal: Cell<bool>,
    /// Whether a log has been opened with a folder since the last removal.
    has_any_folder: Cell<bool>,
}

impl PostponedFolders {
    pub(crate) fn contains(&self, dir: &Path) -> bool {
        self.paths.borrow().contains(dir)
    }

    pub(crate) fn record_created(&self, dir: &Path) {
        self.paths.borrow_mut().remove(dir);
        self.has_any_folder.set(true);
    }

    pub(crate) fn record_removal(&self, dir: &Path) {
        self.paths.borrow_mut().remove(dir);
        self.has_any_folder.set(false);
    }
}

impl<D: Disk> Storage<D> {
    /// Makes new logs postpone their folders already while the journal is being created.
    pub fn expect_journal(&self) {
        self.shared.postponed.expects_journal.set(true);
    }
}

impl<D: Disk> Shared<D> {
    /// Postpones the folder of a log that is being opened, if the log is new.
    pub(super) async fn postpone_folder(&self, id: LogId) -> Result<bool, DiskError> {
        let postponed = &self.postponed;
        let may_postpone = || {
            let has_journal = self.journal().is_some() || postponed.expects_journal.get();
            has_journal && postponed.has_any_folder.get() && !self.may_have_runs(id)
        };
        let is_postponed =
            may_postpone() && self.list_folder(id).await?.is_none() && may_postpone();
        if is_postponed {
            postponed.paths.borrow_mut().insert(log_dir(&self.root, id));
        }
        Ok(is_postponed)
    }

    /// Durably creates a folder that was postponed. Precedes every file that can be a log's first.
    /// Any other missing folder is an error, which the file's creation reports.
    pub(crate) async fn require_folder(&self, dir: &Path) -> Result<(), DiskError> {
        if self.postponed.contains(dir) {
            Box::pin(self.disk.create_dir_all(dir)).await?;
            self.postponed.record_created(dir);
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
