//! The memory permits of appended frames. A frame counts against the shard's budget until it is
//! written, even if it was acknowledged earlier.

use std::cell::RefCell;
use std::collections::VecDeque;

use millrace_model::Offset;

use crate::budget::Permit;

/// The permits of a partition's unwritten frames, each with the frame's end offset.
#[derive(Default)]
pub(super) struct FrameMemory {
    permits: RefCell<VecDeque<(Offset, Permit)>>,
}

impl FrameMemory {
    /// Keeps `permit` until the log is written up to `end`.
    pub(super) fn hold(&self, end: Offset, permit: Permit) {
        self.permits.borrow_mut().push_back((end, permit));
    }

    /// Releases the permits of the frames that end at or below `written`.
    pub(super) fn release(&self, written: Offset) {
        let mut permits = self.permits.borrow_mut();
        let count = permits
            .iter()
            .take_while(|(end, _)| *end <= written)
            .count();
        permits.drain(..count);
    }

    /// Releases all permits. Called when no write is pending any more.
    pub(super) fn release_all(&self) {
        self.permits.borrow_mut().clear();
    }
}
