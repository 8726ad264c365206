//! Log compaction, which retains the latest record for each key. This module does no I/O;
//! [`crate::Log::compact`] reads and writes the files.
//!
//! | file | purpose |
//! | --- | --- |
//! | `plan` | chooses which segments to compact, and when |
//! | `keys` | maps each key to its latest offset |
//! | `key_scan` | fills that map from frames |
//! | `record_filter` | decides which records to retain |
//! | `transactions` | tracks aborted records and the markers that are still needed |
//! | `frame_cleaner` | filters one frame |
//! | `rewriter` | builds a segment from the retained frames |
//! | `ranges` | applies the same rules to frames that are stored outside the log |

mod frame_cleaner;
mod key_scan;
mod keys;
mod plan;
mod ranges;
mod record_filter;
mod rewriter;
mod transactions;

pub(crate) use frame_cleaner::{FilteredFrame, FrameCleaner};
pub(crate) use key_scan::KeyMapBuilder;
pub(crate) use keys::KeyMap;
pub(crate) use plan::{Scope, SegmentInfo, next_check, scope};
pub use ranges::{CleanedRange, RangeCleaner, RangeScan, TombstoneRules};
pub(crate) use record_filter::RecordFilter;
pub(crate) use rewriter::{LatestBatches, RewriteContext, Rewriter};
pub(crate) use transactions::{AbortedTransactions, OpenTransactions};

use std::cmp::Ordering;

/// The urgency of compacting a log. The greatest value is compacted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionUrgency {
    /// Bytes in the uncompacted segments that are eligible for compaction.
    pub dirty_bytes: u64,
    /// Bytes in the already compacted segments before them.
    pub clean_bytes: u64,
    /// Whether a record has reached the age `max.compaction.lag.ms`.
    pub max_lag: bool,
}

impl Ord for CompactionUrgency {
    /// Logs that have reached the maximum lag rank highest, followed by those with the higher dirty
    /// ratio.
    fn cmp(&self, other: &Self) -> Ordering {
        let total_bytes = |due: &Self| u128::from(due.dirty_bytes) + u128::from(due.clean_bytes);
        let ratio = |due: &Self, other: &Self| u128::from(due.dirty_bytes) * total_bytes(other);
        let by_ratio = ratio(self, other).cmp(&ratio(other, self));
        let by_bytes = |due: &Self| (due.dirty_bytes, due.clean_bytes);
        self.max_lag
            .cmp(&other.max_lag)
            .then(by_ratio)
            .then(by_bytes(self).cmp(&by_bytes(other)))
    }
}

impl PartialOrd for CompactionUrgency {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The result of [`crate::Log::compact`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionResult {
    /// The number of input segments.
    pub segments_before: usize,
    /// The number of output segments.
    pub segments_after: usize,
    /// The size of the input segments in bytes.
    pub bytes_before: u64,
    /// The size of the output segments in bytes.
    pub bytes_after: u64,
    /// The number of removed records.
    pub records_removed: u64,
    /// Whether the pass found corrupt data, in which case the next pass would stop at the same
    /// place.
    pub found_corruption: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_ordered_by_urgency() {
        let due = |dirty_bytes, clean_bytes, max_lag| CompactionUrgency {
            dirty_bytes,
            clean_bytes,
            max_lag,
        };
        let ascending = [
            due(50, 50, false),
            due(60, 40, false),
            due(600, 400, false),
            due(7, 0, false),
            due(1, 99, true),
        ];
        assert!(ascending.is_sorted_by(|a, b| a < b));
    }
}
