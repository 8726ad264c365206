//! Whether a log accepts appends: its latch, a full disk, and a truncation in progress.
//!
//! **Invariant:** a full disk never replaces the latch of a failure or of damage.

use super::add_ms;
use crate::{AppendError, Latch};
use millrace_model::{Offset, Timestamp};

/// While the disk is full, one append per this many milliseconds is admitted to test for free
/// space. The interval is short enough not to delay recovery and long enough that failing writes do
/// not load the device.
const FULL_PROBE_MS: i64 = 25;

pub(crate) struct Health {
    latch: Option<Latch>,
    /// The target of a truncation in progress. Appends are rejected, and reads stop at this offset.
    truncation: Option<Offset>,
    probe_at: Timestamp,
    /// Whether the data after the written end must be removed before the next write.
    needs_repair: bool,
    /// Whether a full disk was reported and has not cleared since.
    is_full_reported: bool,
    /// Whether the log is latched because of a gap before its journal records that its own files do
    /// not show.
    has_gap: bool,
}

impl Health {
    pub(super) const fn new(latch: Option<Latch>, needs_repair: bool, now: Timestamp) -> Self {
        Self {
            latch,
            truncation: None,
            probe_at: now,
            needs_repair,
            is_full_reported: false,
            has_gap: false,
        }
    }

    /// Adopts the result of a repeated recovery, which cannot undo a failure.
    pub(super) fn reload(&mut self, latch: Option<Latch>, needs_repair: bool) {
        if !self.has_failed() {
            self.latch = latch;
        }
        (self.truncation, self.needs_repair, self.has_gap) = (None, needs_repair, false);
    }

    /// Rejects appends for a while, after a write has failed on a full disk.
    pub(super) fn on_full(&mut self, now: Timestamp) {
        self.needs_repair = true;
        self.latch.get_or_insert(Latch::Full);
        self.probe_at = add_ms(now, FULL_PROBE_MS);
    }

    /// Lets the writer try again if the disk was full.
    pub(crate) fn clear_full(&mut self) {
        if self.is_full() {
            self.latch = None;
        }
    }

    /// Sets whether a full disk is reported, and returns the previous value.
    pub(crate) const fn report_full(&mut self, is_full: bool) -> bool {
        std::mem::replace(&mut self.is_full_reported, is_full)
    }

    pub(crate) const fn on_tail_repaired(&mut self) {
        self.needs_repair = false;
    }

    /// Latches the log permanently. Returns `false` if it was read-only already.
    pub(super) fn fail(&mut self, reason: &str) -> bool {
        let was_writable = self.is_writable();
        if was_writable {
            self.latch = Some(Latch::Failed(reason.into()));
        }
        was_writable
    }

    /// Replaces any latch of a removed log, so that no repair writes its files again.
    pub(crate) fn on_removed(&mut self, reason: &str) {
        (self.latch, self.has_gap) = (Some(Latch::Failed(reason.into())), false);
    }

    pub(crate) fn on_damage(&mut self, latch: Latch) {
        self.latch = Some(latch);
        assert!(
            self.is_damaged(),
            "other latches have their own transitions"
        );
    }

    /// Records that the damage is a gap before the journal's records.
    pub(crate) fn on_gap(&mut self) {
        assert!(self.is_damaged(), "a gap latches the log");
        self.has_gap = true;
    }

    /// Lifts the latch, so that the gap can be written. The caller must restore it.
    pub(crate) fn begin_gap_write(&mut self) -> Option<Latch> {
        assert!(self.has_gap, "only a gap is written to a latched log");
        self.latch.take()
    }

    pub(crate) fn end_gap_write(&mut self, latch: Option<Latch>) {
        self.latch = latch;
    }

    /// Records that the log's own files show the gap.
    pub(crate) const fn on_gap_preserved(&mut self) {
        self.has_gap = false;
    }

    /// Rejects appends, and reads at or above `to`.
    pub(crate) const fn begin_truncation(&mut self, to: Offset) {
        self.truncation = Some(to);
    }

    pub(crate) const fn end_truncation(&mut self) {
        self.truncation = None;
    }

    pub(super) fn restart_timer(&mut self, now: Timestamp) {
        self.probe_at = self.probe_at.min(add_ms(now, FULL_PROBE_MS));
    }

    /// Checks whether the log accepts an append at `now`.
    pub(super) fn admit(&self, now: Timestamp) -> Result<(), AppendError> {
        match &self.latch {
            Some(Latch::Full) if now >= self.probe_at => {}
            Some(latch) => return Err(latch.clone().into()),
            None => {}
        }
        match self.truncation.is_some() || self.has_gap {
            true => Err(AppendError::Truncating),
            false => Ok(()),
        }
    }

    pub(crate) const fn latch(&self) -> Option<&Latch> {
        self.latch.as_ref()
    }

    pub(crate) const fn is_latched(&self) -> bool {
        self.latch.is_some()
    }

    /// Whether the log ends at damage. That also holds while a gap is written without the latch.
    pub(crate) const fn is_damaged(&self) -> bool {
        matches!(self.latch, Some(Latch::Damaged { .. })) || self.has_gap
    }

    pub(super) const fn has_failed(&self) -> bool {
        matches!(self.latch, Some(Latch::Failed(_)))
    }

    /// Whether the log is not latched, and nothing follows its written end.
    pub(crate) const fn is_intact(&self) -> bool {
        self.latch.is_none() && !self.needs_repair
    }

    pub(crate) const fn needs_repair(&self) -> bool {
        self.needs_repair
    }

    pub(crate) const fn is_full_reported(&self) -> bool {
        self.is_full_reported
    }

    pub(crate) const fn has_gap(&self) -> bool {
        self.has_gap
    }

    /// Returns the time of the next attempt to write, if the disk is full.
    pub(super) fn probe_at(&self) -> Option<Timestamp> {
        self.is_full().then_some(self.probe_at)
    }

    pub(crate) const fn truncation(&self) -> Option<Offset> {
        self.truncation
    }

    /// Whether a truncation is in progress and can still complete.
    pub(crate) const fn is_truncation_pending(&self) -> bool {
        self.truncation.is_some() && self.is_writable()
    }

    const fn is_full(&self) -> bool {
        matches!(self.latch, Some(Latch::Full))
    }

    const fn is_writable(&self) -> bool {
        matches!(self.latch, None | Some(Latch::Full))
    }
}
