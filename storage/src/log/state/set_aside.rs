//! The files in a log's folder that keep removed data.

use crate::kept_file::KeptFile;
use crate::log::recover::InvalidTail;
use crate::log::set_aside::TruncationBackup;

pub(crate) struct SetAsideFiles {
    backups: Vec<TruncationBackup>,
    kept: Vec<KeptFile>,
    /// Must be set aside before anything is written after the log's end.
    invalid_tail: Option<InvalidTail>,
}

impl SetAsideFiles {
    pub(crate) const fn new(
        backups: Vec<TruncationBackup>,
        kept: Vec<KeptFile>,
        invalid_tail: Option<InvalidTail>,
    ) -> Self {
        Self {
            backups,
            kept,
            invalid_tail,
        }
    }

    pub(crate) fn add_backup(&mut self, backup: TruncationBackup) {
        self.backups.push(backup);
    }

    pub(crate) fn on_tail_kept(&mut self, file: KeptFile) {
        self.invalid_tail = None;
        self.kept.push(file);
    }

    pub(crate) fn backups(&self) -> &[TruncationBackup] {
        &self.backups
    }

    pub(crate) fn kept(&self) -> &[KeptFile] {
        &self.kept
    }

    pub(crate) const fn invalid_tail(&self) -> Option<&InvalidTail> {
        self.invalid_tail.as_ref()
    }
}
