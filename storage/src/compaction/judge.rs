//! Which records stay. Pure.

use super::keys::{KeyHash, NewestOffsets, TOGETHER};
use crate::planted::{Planted, is_planted};
use millrace_model::batch::Records;
use millrace_model::{BatchError, Offset, Timestamp};

/// What one pass knows. See the module's documentation.
pub(crate) struct Judge {
    /// Where the newest records of the dirty part stand.
    pub(crate) newest: NewestOffsets,
    /// The newest record of each key below is known, and everything older goes in this pass.
    pub(crate) covered_to: Offset,
    /// Tombstones and markers from here on stay, for a replica that has not copied them.
    pub(crate) tombstones_from: Offset,
    pub(crate) now: Timestamp,
    /// `delete.retention.ms`.
    pub(crate) delete_retention_ms: u64,
}

impl Judge {
    /// Whether a record of a frame with this delete horizon stays: unless there is a newer one of its key, or it marks a
    /// deletion, was seen for long enough, and nothing is left that it deletes. What has no key is never replaced.
    fn stays(&self, record: &Judged, delete_horizon: Timestamp) -> bool {
        let Some(key) = record.key else {
            return true;
        };
        let newest = self.newest.newest(key);
        let is_newest = newest.is_none_or(|newest| newest <= record.offset);
        let is_over = self.is_over(delete_horizon) || is_planted(Planted::HastyDeletion);
        let may_go =
            record.is_deletion && record.offset < self.covered_to.min(self.tombstones_from);
        is_newest && !(may_go && is_over)
    }

    /// Says of each record of a frame whether it stays. Returns whether marks of deletions do.
    ///
    /// # Errors
    /// [`BatchError`] when a record cannot be read.
    pub(crate) fn judge(
        &self,
        records: Records<'_>,
        delete_horizon: Timestamp,
        stays: &mut Vec<bool>,
    ) -> Result<bool, BatchError> {
        let (mut records, mut has_deletion) = (records.peekable(), false);
        let mut few = Vec::with_capacity(TOGETHER);
        while records.peek().is_some() {
            few.clear();
            for record in records.by_ref().take(TOGETHER) {
                let record = record?;
                few.push(Judged {
                    key: record.key.map(|key| self.newest.hash(key)),
                    offset: record.offset,
                    is_deletion: record.key.is_some() && record.value.is_none(),
                });
            }
            self.newest
                .fetch(few.iter().filter_map(|record| record.key));
            for record in &few {
                let record_stays = self.stays(record, delete_horizon);
                has_deletion |= record_stays && record.is_deletion;
                stays.push(record_stays);
            }
        }
        Ok(has_deletion)
    }

    /// Whether what was to be seen until this delete horizon was seen for long enough.
    pub(crate) fn is_over(&self, delete_horizon: Timestamp) -> bool {
        delete_horizon != Timestamp::default() && delete_horizon <= self.now
    }

    /// The delete horizon of a frame up to `next`, in which marks of deletions stay, or a marker. They are seen from the
    /// first pass on that knows them for the newest of their keys.
    pub(crate) fn delete_horizon(&self, known: Timestamp, next: Offset) -> Timestamp {
        if known != Timestamp::default() || next > self.covered_to {
            return known;
        }
        let retention = i64::try_from(self.delete_retention_ms).unwrap_or(i64::MAX);
        Timestamp(self.now.0.saturating_add(retention).max(1))
    }
}

/// What of a record decides about it.
struct Judged {
    key: Option<KeyHash>,
    offset: Offset,
    is_deletion: bool,
}
