//! The records that were damaged and are skipped.

use crate::lost_file::LostRange;
use millrace_model::{Offset, Timestamp};

pub(crate) struct LostRanges {
    ranges: Vec<LostRange>,
    /// The clock when the log was opened.
    opened_at: Timestamp,
}

impl LostRanges {
    pub(super) const fn new(ranges: Vec<LostRange>, opened_at: Timestamp) -> Self {
        Self { ranges, opened_at }
    }

    /// Adopts the content of the `lost-records` file.
    pub(crate) fn reload(&mut self, ranges: Vec<LostRange>) {
        self.ranges = ranges;
    }

    pub(super) fn restart_timer(&mut self, now: Timestamp) {
        self.opened_at = self.opened_at.min(now);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = LostRange> {
        self.ranges.iter().copied()
    }

    /// Returns the first range that was skipped since the log was opened and has not been deleted.
    pub(crate) fn first_reported(&self, log_start: Offset) -> Option<LostRange> {
        self.iter()
            .find(|lost| lost.skipped_at >= self.opened_at && lost.to > log_start)
    }

    /// Returns the next offset after `from` at which a range starts or ends.
    pub(crate) fn next_boundary(&self, from: Offset) -> Offset {
        let bounds = self.iter().flat_map(|lost| [lost.from, lost.to]);
        let next = bounds.filter(|bound| *bound > from).min();
        next.unwrap_or(Offset(u64::MAX))
    }
}
