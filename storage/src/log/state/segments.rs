//! A log's segments, and the change to their files that is in progress.
//!
//! **Invariant:** the base offsets ascend.

use crate::appender::LogPosition;
use crate::planted::checks_invariants;
use crate::segment::{Segment, Stage};
use millrace_model::{Offset, Timestamp};
use std::collections::VecDeque;
use std::ops::{Deref, Range};

/// Oldest first. The last may be open, and those before it closed but not yet sealed.
pub(crate) struct SegmentList {
    list: VecDeque<Segment>,
    change: FileChange,
    /// Segments that were merged into another and whose files are not removed yet.
    merged: Vec<Offset>,
}

/// A change to the files that the list does not show yet. `changes_gate` admits one at a time.
#[derive(PartialEq, Eq)]
enum FileChange {
    None,
    /// The oldest files are being removed before the log start offset is updated.
    Removal,
    /// The segments in this range are being replaced by another.
    Replacement(Range<Offset>),
}

impl SegmentList {
    pub(super) const fn new(list: VecDeque<Segment>) -> Self {
        Self {
            list,
            change: FileChange::None,
            merged: Vec::new(),
        }
    }

    /// Adopts the result of a repeated recovery, which has removed the merged files.
    pub(super) fn reload(&mut self, list: VecDeque<Segment>) {
        (self.list, self.merged) = (list, Vec::new());
    }

    /// Returns the last segment, after adding one if it does not begin at `base`.
    pub(super) fn last_or_add(&mut self, base: Offset, now: Timestamp) -> &mut Segment {
        if self.list.back().is_none_or(|last| last.base != base) {
            self.list.push_back(Segment::new(base, now));
            self.check();
        }
        self.list
            .back_mut()
            .expect("a missing entry was just pushed")
    }

    pub(super) fn open_mut(&mut self) -> Option<&mut Segment> {
        self.list
            .back_mut()
            .filter(|it| matches!(it.stage, Stage::Open))
    }

    /// Removes everything after the written end.
    pub(super) fn roll_back(&mut self, written: &LogPosition) {
        while self.list.back().is_some_and(|last| {
            last.base > written.segment
                || (last.base == written.segment && last.base == written.offset)
        }) {
            self.list.pop_back();
        }
        if let Some(last) = self.list.back_mut().filter(|it| it.base == written.segment) {
            last.roll_back(written.offset, written.position);
        }
    }

    pub(crate) fn pop_oldest(&mut self) -> Option<Segment> {
        self.list.pop_front()
    }

    pub(crate) fn begin_removal(&mut self) {
        self.change = FileChange::Removal;
    }

    pub(crate) fn end_removal(&mut self) {
        let change = std::mem::replace(&mut self.change, FileChange::None);
        assert!(
            change == FileChange::Removal,
            "changes to the files do not overlap"
        );
    }

    pub(crate) fn begin_replacement(&mut self, offsets: Range<Offset>) {
        self.change = FileChange::Replacement(offsets);
    }

    /// Ends a replacement. If it has succeeded, `new` takes the place of the segments that it covers.
    pub(crate) fn end_replacement(
        &mut self,
        new: Option<Segment>,
        merged: impl Iterator<Item = Offset>,
    ) {
        assert!(
            self.replacement().is_some(),
            "changes to the files do not overlap"
        );
        self.change = FileChange::None;
        let Some(new) = new else { return };
        let first = self.list.partition_point(|it| it.base < new.base);
        let end_index = self.list.partition_point(|it| it.base < new.end);
        drop(self.list.drain(first..end_index));
        self.list.insert(first, new);
        self.merged.extend(merged);
        self.check();
    }

    /// Records that the file of [`Self::last_merged`] is removed.
    pub(crate) fn on_merged_removed(&mut self) {
        self.merged.pop();
    }

    /// Drops the indexes of the sealed segments, and returns their size.
    pub(crate) fn release_indexes(&mut self) -> usize {
        let sealed = self.list.iter_mut().filter(|it| it.is_sealed());
        let indexes = sealed.filter_map(|it| it.index.take());
        indexes.map(|index| index.heap_bytes()).sum()
    }

    /// Returns the segment that begins at `base`.
    pub(crate) fn at_mut(&mut self, base: Offset) -> Option<&mut Segment> {
        let at = self.list.binary_search_by_key(&base, |it| it.base).ok()?;
        self.list.get_mut(at)
    }

    /// Returns the segment that begins at `base`.
    pub(crate) fn at(&self, base: Offset) -> Option<&Segment> {
        let at = self.list.binary_search_by_key(&base, |it| it.base).ok()?;
        self.list.get(at)
    }

    pub(crate) fn containing(&self, offset: Offset) -> Option<&Segment> {
        let after = self.list.partition_point(|it| it.base <= offset);
        self.list
            .get(after.checked_sub(1)?)
            .filter(|it| offset < it.end)
    }

    pub(crate) fn has_file(&self, base: Offset) -> bool {
        self.at(base).is_some_and(|it| it.has_file)
    }

    pub(crate) fn last_merged(&self) -> Option<Offset> {
        self.merged.last().copied()
    }

    /// Returns the offsets whose segments are being replaced.
    pub(crate) const fn replacement(&self) -> Option<&Range<Offset>> {
        match &self.change {
            FileChange::Replacement(offsets) => Some(offsets),
            FileChange::None | FileChange::Removal => None,
        }
    }

    /// Whether a reader must wait because the file of the segment at `base` is being replaced, or
    /// `is_missing` during a deletion.
    pub(crate) fn is_being_replaced(&self, base: Offset, is_missing: bool) -> bool {
        match &self.change {
            FileChange::None => false,
            FileChange::Removal => is_missing,
            FileChange::Replacement(offsets) => offsets.contains(&base),
        }
    }

    fn check(&self) {
        let is_sorted = || self.list.iter().is_sorted_by(|a, b| a.base < b.base);
        assert!(
            !checks_invariants() || is_sorted(),
            "the base offsets ascend"
        );
    }
}

impl Deref for SegmentList {
    type Target = VecDeque<Segment>;

    fn deref(&self) -> &Self::Target {
        &self.list
    }
}
