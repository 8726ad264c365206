//! The limits on what retention and compaction may remove, and when retention runs early or waits.

use super::{State, add_ms};
use crate::disk::Disk;
use crate::retention::{self, ExpiredSegments, SegmentProperties};
use crate::segment::Segment;
use millrace_model::{Offset, Timestamp};

/// The delay before retrying a failed segment deletion.
const REMOVAL_RETRY_MS: i64 = 10_000;

pub(crate) struct CleanupLimits {
    /// Retention removes nothing at or above this.
    retain_from: Offset,
    /// Compaction rewrites nothing at or above this.
    compact_below: Offset,
    /// Whether retention has had something to delete since a segment was sealed. Deleting it
    /// promptly lets the next segment reuse its file.
    exceeds_retention: bool,
    /// The time to retry a failed segment deletion.
    retry_at: Timestamp,
}

impl CleanupLimits {
    pub(super) const fn new(now: Timestamp) -> Self {
        Self {
            retain_from: Offset(u64::MAX),
            compact_below: Offset(u64::MAX),
            exceeds_retention: false,
            retry_at: now,
        }
    }

    pub(crate) const fn limit_retention(&mut self, offset: Offset) {
        self.retain_from = offset;
    }

    pub(crate) const fn limit_compaction(&mut self, offset: Offset) {
        self.compact_below = offset;
    }

    pub(crate) const fn set_exceeds_retention(&mut self, exceeds: bool) {
        self.exceeds_retention = exceeds;
    }

    /// Postpones segment deletion after a failure.
    pub(super) fn postpone(&mut self, now: Timestamp) {
        self.retry_at = add_ms(now, REMOVAL_RETRY_MS);
    }

    pub(super) fn restart_timer(&mut self, now: Timestamp) {
        self.retry_at = self.retry_at.min(add_ms(now, REMOVAL_RETRY_MS));
    }

    pub(crate) const fn retain_from(&self) -> Offset {
        self.retain_from
    }

    pub(crate) const fn compact_below(&self) -> Offset {
        self.compact_below
    }

    pub(crate) const fn exceeds_retention(&self) -> bool {
        self.exceeds_retention
    }

    pub(crate) const fn retry_at(&self) -> Timestamp {
        self.retry_at
    }
}

impl<D: Disk> State<D> {
    /// Returns the segments that exceed the time or size retention limits.
    pub(crate) fn expired(&self) -> ExpiredSegments {
        let properties = self.aged_segments().map(|it| self.expiry_properties(it));
        retention::expired(
            properties,
            &self.settings,
            self.log_start,
            self.cleanup.retain_from,
            self.expiry,
        )
    }

    /// Returns the properties by which a segment expires. The evicted records before it expire with
    /// it, so it counts as no older than they may be.
    pub(crate) fn expiry_properties(
        &self,
        (segment, origin): (&Segment, Timestamp),
    ) -> SegmentProperties {
        let mut properties = segment.retention_properties(origin);
        if self.has_evicted() {
            properties.newest_timestamp =
                properties.newest_timestamp.max(self.tiering.head().newest);
        }
        properties
    }
}
