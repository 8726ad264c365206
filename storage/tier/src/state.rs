//! Summarizes a head for a partition's replicas.

use millrace_model::{TierState, Timestamp};

use crate::Head;

impl Head {
    /// Returns what replicas store about this head.
    #[must_use]
    pub fn state(&self) -> TierState {
        // The entry of a page does not state the size of its first object.
        let first = self.entries.first().filter(|entry| !entry.is_page());
        let dirty = || self.entries.iter().filter(|it| it.end > self.cleaned_to);
        TierState {
            serial: self.serial,
            start: self.log_start,
            end: self.tiered_end,
            compacted_to: self.compacted_to,
            bytes: self.bytes(),
            oldest_bytes: first.map_or(0, |entry| entry.bytes),
            oldest: self.oldest_time().unwrap_or(Timestamp::NONE),
            newest: self.max_timestamp(),
            trash_since: self.trash_since(),
            dirty_bytes: dirty().map(|entry| entry.bytes).sum(),
            dirty_since: dirty()
                .next()
                .map(|it| it.first_appended)
                .unwrap_or_default(),
        }
    }
}
