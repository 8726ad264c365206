//! The damage that readers have found, and the progress of the searches in damaged segments.
//! A repeated recovery resets all of it.

use crate::position::Position;
use millrace_model::Offset;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct KnownDamage {
    /// Base offsets of segments in which readers found damage that is not repaired yet.
    suspects: Vec<Offset>,
    /// For segments with an unreadable block, the position at which the next check resumes.
    readable_to: BTreeMap<Offset, u64>,
    /// Maps a damaged segment and an offset to the next intact frame's base offset and position.
    intact_frames: BTreeMap<(Offset, Offset), (Offset, Position)>,
    /// The target of a truncation that the damage keeps from completing. All below it was durable.
    pending_truncation: Option<Offset>,
}

impl KnownDamage {
    pub(super) fn new(pending_truncation: Option<Offset>) -> Self {
        Self {
            pending_truncation,
            ..Self::default()
        }
    }

    pub(crate) const fn pending_truncation(&self) -> Option<Offset> {
        self.pending_truncation
    }

    /// Returns whether the segment was not a suspect before.
    pub(crate) fn add_suspect(&mut self, base: Offset) -> bool {
        let is_new = !self.suspects.contains(&base);
        self.suspects.extend(is_new.then_some(base));
        is_new
    }

    /// Returns the position from which a segment must be checked for unreadable blocks.
    pub(crate) fn resume_check(&mut self, base: Offset) -> u64 {
        self.readable_to.remove(&base).unwrap_or(0)
    }

    pub(crate) fn suspend_check(&mut self, base: Offset, at: u64) {
        self.readable_to.insert(base, at);
    }

    /// Records the first intact frame from the offset `from` on in the segment at `base`.
    pub(crate) fn add_intact_frame(
        &mut self,
        base: Offset,
        from: Offset,
        frame: (Offset, Position),
    ) {
        self.intact_frames.insert((base, from), frame);
    }

    pub(crate) fn forget_intact_frames(&mut self) {
        self.intact_frames.clear();
    }

    /// Returns the frame at which the search for `offset` in the segment at `base` can begin.
    pub(crate) fn nearest_intact_frame(
        &self,
        base: Offset,
        offset: Offset,
    ) -> Option<(Offset, Position)> {
        let mut entries = self.intact_frames.range((base, base)..=(base, offset));
        entries.next_back().map(|(_, frame)| *frame)
    }

    pub(crate) fn suspects(&self) -> &[Offset] {
        &self.suspects
    }
}
