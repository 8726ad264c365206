//! Reports what is wrong with a log: its latch, known damage, lost records and files that were set aside.

use super::Log;
use super::set_aside::TruncationBackup;
use crate::disk::Disk;
use crate::files::SegmentKey;
use crate::kept_file::KeptFile;
use crate::layout::{segment_base, segment_name};
use crate::lost_file::LostRange;
use crate::{ChangeError, Latch, LogProblem};
use millrace_model::Offset;

impl<D: Disk> Log<D> {
    /// Returns the reason why the log rejects appends, if it does.
    #[must_use]
    pub fn latch_reason(&self) -> Option<Latch> {
        self.state().health.latch().cloned()
    }

    /// Whether the log is read-only, either permanently or until space is available.
    #[must_use]
    pub fn is_latched(&self) -> bool {
        self.state().health.is_latched()
    }

    /// Returns the log's problem for operators: why it [takes no appends](Log::latch_reason), or damage
    /// found since it was opened. A full disk is reported until a write succeeds again.
    #[must_use]
    pub fn problem(&self) -> Option<LogProblem> {
        let state = self.state();
        let full = state.health.is_full_reported().then_some(Latch::Full);
        if let Some(latch) = state.health.latch().cloned().or(full) {
            return Some(LogProblem::Latched(latch));
        }
        if let Some(base) = state.damage.suspects().first() {
            return Some(LogProblem::Damaged(segment_name(*base).into()));
        }
        let lost = state.lost.first_reported(state.log_start);
        lost.map(LogProblem::Lost)
    }

    /// Whether [`Log::problem`] would report a problem.
    #[must_use]
    pub fn has_problem(&self) -> bool {
        let state = self.state();
        state.health.is_latched()
            || state.health.is_full_reported()
            || !state.damage.suspects().is_empty()
            || state.lost.first_reported(state.log_start).is_some()
    }

    /// Whether the disk was full at the last write.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        self.state().health.is_full_reported()
    }

    /// Whether recovery or a reader has found damage that has not been repaired yet.
    #[must_use]
    pub fn has_damage(&self) -> bool {
        let state = self.state();
        !state.damage.suspects().is_empty() || state.health.is_damaged()
    }

    /// Returns the base offset of the first segment with known damage.
    #[must_use]
    pub fn first_damaged_segment(&self) -> Option<Offset> {
        self.damaged_bases().into_iter().min()
    }

    /// Returns the skipped ranges that extend above the log start offset, in offset order.
    #[must_use]
    pub fn lost(&self) -> Vec<LostRange> {
        let state = self.state();
        let lost = state.lost.iter();
        lost.filter(|lost| lost.to > state.log_start).collect()
    }

    /// Returns the skipped range that contains `offset`.
    #[must_use]
    pub fn lost_range_at(&self, offset: Offset) -> Option<LostRange> {
        let state = self.state();
        let mut lost = state.lost.iter();
        lost.find(|lost| (lost.from..lost.to).contains(&offset))
    }

    /// Returns the log's files of truncated records.
    #[must_use]
    pub fn backups(&self) -> Vec<TruncationBackup> {
        self.state().set_aside.backups().to_vec()
    }

    /// Returns the files that recovery has set aside.
    #[must_use]
    pub fn kept_files(&self) -> Vec<KeptFile> {
        self.state().set_aside.kept().to_vec()
    }

    /// Returns an error if a failed write or damage has made the log read-only.
    pub(super) fn check_writable(&self) -> Result<(), Latch> {
        match self.latch_reason() {
            None | Some(Latch::Full) => Ok(()),
            Some(latch) => Err(latch),
        }
    }

    /// Returns whether recovery has stopped at damage, so that the log has not loaded its later frames.
    pub(super) fn is_partly_recovered(&self) -> bool {
        self.state().health.is_damaged()
    }

    /// Marks a segment as damaged. Returns whether it was not marked before.
    pub(super) fn mark_suspect(&self, base: Offset) -> bool {
        let mut state = self.state_mut();
        let is_new = state.segments.at(base).is_some() && state.damage.add_suspect(base);
        if is_new {
            drop(state);
            self.shared.watch.notify();
        }
        is_new
    }

    /// Returns the base offsets of the segments with known damage.
    pub(super) fn damaged_bases(&self) -> Vec<Offset> {
        let state = self.state();
        let latched = match state.health.latch() {
            Some(Latch::Damaged { file, .. }) => segment_base(file),
            _ => None,
        };
        state
            .damage
            .suspects()
            .iter()
            .copied()
            .chain(latched)
            .collect()
    }

    /// Marks a segment as damaged if its file is gone while a later one exists. Without later
    /// files, the disk may only be unmounted.
    pub(super) async fn suspect_if_missing(&self, key: SegmentKey) {
        let entries = self.shared.storage.disk.list(&self.shared.dir).await;
        let mut bases = entries
            .iter()
            .flatten()
            .filter_map(|it| segment_base(&it.name));
        let is_missing = bases.find(|base| *base >= key.base) > Some(key.base);
        let is_stable = self.state().health.truncation().is_none() && !self.is_latched();
        if is_missing && is_stable && self.is_current(key) && self.mark_suspect(key.base) {
            let path = self.path(key.base);
            tracing::error!(log = %self.name(), path = %path.display(), "a segment is missing");
        }
    }

    /// Like [`Log::check_writable`], but a full disk is an error too.
    pub(super) fn check_unlatched(&self) -> Result<(), ChangeError> {
        self.latch_reason()
            .map_or(Ok(()), |latch| Err(latch.into()))
    }
}
