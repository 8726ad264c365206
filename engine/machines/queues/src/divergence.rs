//! Finds where a partition's log differs from the log that the stored state refers to.
//!
//! An unclean election, or a power loss with `write.caching`, can assign an offset to another
//! record. State for that offset would mark the new record as finished. Each leader therefore
//! stores its log's leader epochs, and the next leader compares them with its own (as in KIP-279).

use millrace_model::{EpochStart, LeaderEpoch, LeaderEpochs, Offset};

/// The number of recent leader epochs that are stored, at 12 bytes each.
const MAX_EPOCHS: usize = 1024;

/// The partition's log, as its new leader has it.
#[derive(Clone, Copy, Debug)]
pub struct LogView<'a> {
    /// The epochs that have records.
    pub epochs: &'a LeaderEpochs,
    /// The epoch of this leader.
    pub leader_epoch: LeaderEpoch,
    /// The log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
}

impl LogView<'_> {
    /// Returns the epochs to store, including this leader's, which may have no records yet.
    pub(crate) fn history(&self) -> Vec<EpochStart> {
        let mut epochs = self.epochs.clone();
        epochs.assign(self.leader_epoch, self.end);
        let starts = epochs.starts();
        starts[starts.len().saturating_sub(MAX_EPOCHS)..].to_vec()
    }

    /// Returns the offset below which this log has the same records as a log with `stored` epochs.
    pub(crate) fn common_end(&self, stored: &[EpochStart]) -> Offset {
        let mut end = self.end;
        for stored_start in stored.iter().rev() {
            end = end.min(self.epochs.end_offset_for(stored_start.epoch, self.end).1);
            let local_starts = self.epochs.starts();
            if local_starts
                .binary_search_by_key(&stored_start.epoch, |it| it.epoch)
                .is_ok()
            {
                break;
            }
            end = end.min(stored_start.start);
        }
        // Retention removes epochs, so nothing can be compared below the log start offset.
        end.max(self.start)
    }
}
