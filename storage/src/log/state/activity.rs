//! A log's recent use, which shows whether it is idle and which readers are sequential.

use millrace_model::{Offset, Timestamp};
use std::collections::VecDeque;

/// The number of read end offsets remembered to detect sequential readers.
const MAX_READ_ENDS: usize = 8;

#[derive(Default)]
pub(crate) struct Activity {
    /// The time of last use, while the log may hold pages, indexes or files that it releases when
    /// idle. `None` once they are released.
    in_use_since: Option<Timestamp>,
    /// Whether the log was read since the last [`Self::date_reads`].
    was_read: bool,
    read_ends: VecDeque<Offset>,
}

impl Activity {
    pub(super) const fn on_use(&mut self, now: Timestamp) {
        self.in_use_since = Some(now);
    }

    pub(crate) const fn on_read(&mut self) {
        self.was_read = true;
    }

    /// Counts the reads since the last call as happening `now`, because reads carry no timestamp.
    pub(crate) fn date_reads(&mut self, now: Timestamp) {
        if std::mem::take(&mut self.was_read) {
            self.on_use(now);
        }
    }

    pub(crate) const fn on_released(&mut self) {
        self.in_use_since = None;
    }

    /// Records a read of `from..to`. Returns whether it continues an earlier read.
    pub(crate) fn record_read(&mut self, from: Offset, to: Offset) -> bool {
        let index = self.read_ends.iter().position(|&end| end == from);
        if let Some(at) = index {
            self.read_ends.remove(at);
        } else if self.read_ends.len() == MAX_READ_ENDS {
            self.read_ends.pop_front();
        }
        self.read_ends.push_back(to);
        index.is_some()
    }

    pub(super) fn restart_timer(&mut self, now: Timestamp) {
        self.in_use_since = self.in_use_since.map(|since| since.min(now));
    }

    pub(crate) const fn in_use_since(&self) -> Option<Timestamp> {
        self.in_use_since
    }
}
