//! Decides which records compaction retains. Does no I/O.

use super::keys::{KeyHash, KeyMap, LOOKUP_BATCH};
use crate::planted::{Planted, is_planted};
use millrace_model::batch::Records;
use millrace_model::{BatchError, Offset, Timestamp};

/// The state that one compaction pass uses to decide which records to retain.
pub(crate) struct RecordFilter {
    /// The latest offset of each key in the dirty part of the log.
    pub(crate) key_map: KeyMap,
    /// The key map covers all offsets below this one, so this pass removes every record that they
    /// supersede.
    pub(crate) covered_to: Offset,
    /// Tombstones and markers from this offset on are retained for a replica that has not copied
    /// them.
    pub(crate) tombstones_from: Offset,
    /// The wall clock, from which new delete horizons count.
    pub(crate) now: Timestamp,
    /// The time up to which delete horizons have passed.
    pub(crate) expiry: Timestamp,
    /// `delete.retention.ms`.
    pub(crate) delete_retention_ms: u64,
}

impl RecordFilter {
    /// Whether to retain a record in a frame with this delete horizon. A record is removed if its
    /// key has a newer record, or if it is a tombstone past its delete horizon with nothing left to
    /// delete. Records without a key are always retained.
    fn should_retain(&self, record: &RecordKeyInfo, delete_horizon: Timestamp) -> bool {
        let Some(key) = record.key else {
            return true;
        };
        let latest = self.key_map.latest_offset(key);
        let is_latest = latest.is_none_or(|latest| latest <= record.offset);
        let is_expired =
            self.is_expired(delete_horizon) || is_planted(Planted::TombstoneRemovedEarly);
        let is_removable =
            record.is_tombstone && record.offset < self.covered_to.min(self.tombstones_from);
        is_latest && !(is_removable && is_expired)
    }

    /// Pushes a retain flag for each record of a frame. Returns whether any tombstone is retained.
    ///
    /// # Errors
    /// [`BatchError`] if a record cannot be read.
    pub(crate) fn select_records(
        &self,
        records: Records<'_>,
        delete_horizon: Timestamp,
        retain_flags: &mut Vec<bool>,
    ) -> Result<bool, BatchError> {
        let (mut records, mut has_tombstone) = (records.peekable(), false);
        let mut lookup_batch = Vec::with_capacity(LOOKUP_BATCH);
        while records.peek().is_some() {
            lookup_batch.clear();
            for record in records.by_ref().take(LOOKUP_BATCH) {
                let record = record?;
                lookup_batch.push(RecordKeyInfo {
                    key: record.key.map(|key| self.key_map.hash(key)),
                    offset: record.offset,
                    is_tombstone: record.key.is_some() && record.value.is_none(),
                });
            }
            self.key_map
                .prefetch(lookup_batch.iter().filter_map(|record| record.key));
            for record in &lookup_batch {
                let is_retained = self.should_retain(record, delete_horizon);
                has_tombstone |= is_retained && record.is_tombstone;
                retain_flags.push(is_retained);
            }
        }
        Ok(has_tombstone)
    }

    /// Whether the delete horizon is set and has passed.
    pub(crate) fn is_expired(&self, delete_horizon: Timestamp) -> bool {
        delete_horizon != Timestamp::default() && delete_horizon <= self.expiry
    }

    /// Returns the delete horizon for a frame that ends at `next` and holds retained tombstones or
    /// a marker. The retention period starts with the first pass whose key map covers the frame.
    pub(crate) fn delete_horizon(&self, current_horizon: Timestamp, next: Offset) -> Timestamp {
        if current_horizon != Timestamp::default() || next > self.covered_to {
            return current_horizon;
        }
        let retention = i64::try_from(self.delete_retention_ms).unwrap_or(i64::MAX);
        Timestamp(self.now.0.saturating_add(retention).max(1))
    }
}

/// The fields of a record that determine whether it is retained.
struct RecordKeyInfo {
    key: Option<KeyHash>,
    offset: Offset,
    is_tombstone: bool,
}
