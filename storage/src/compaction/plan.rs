//! Chooses which segments to compact, and when. Does no I/O.
//!
//! A log starts with a *clean* part, whose segments record that everything below some offset was
//! compacted, followed by a *dirty* part. A pass finds the latest record of each key in the dirty
//! part and rewrites everything up to that part's end.

use super::CompactionUrgency;
use millrace_model::{Offset, Timestamp, TopicSettings};
use std::ops::Range;

/// The properties of a segment that compaction planning uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentInfo {
    /// Offset of its first record.
    pub(crate) base: Offset,
    /// Offset after its last record.
    pub(crate) end: Offset,
    pub(crate) bytes: u64,
    /// The largest record timestamp, or the seal time if the records have no timestamps.
    pub(crate) newest_timestamp: Timestamp,
    /// When its first record was appended.
    pub(crate) created: Timestamp,
    pub(crate) sealed: bool,
    /// Everything below this offset has been compacted.
    pub(crate) compacted_to: Offset,
}

impl SegmentInfo {
    fn is_clean(&self) -> bool {
        self.compacted_to >= self.end
    }
}

/// The segments that a pass may rewrite, as indexes into the log's segment list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) segments: Range<usize>,
    /// The number of leading segments that are clean.
    pub(crate) clean: usize,
    /// The first offset of the dirty part.
    pub(crate) dirty_from: Offset,
    pub(crate) urgency: CompactionUrgency,
}

/// Returns the segments that can be compacted at `now`, or `None` if they are all clean. `segments`
/// must be ordered oldest first. Eligible segments are sealed and end above the log start offset
/// but not above `compact_below`. The range stops at the first dirty segment with a record younger
/// than `min.compaction.lag.ms`.
pub(crate) fn scope(
    segments: impl Iterator<Item = SegmentInfo>,
    settings: &TopicSettings,
    log_start: Offset,
    compact_below: Offset,
    now: Timestamp,
) -> Option<Scope> {
    let mut scope: Option<Scope> = None;
    let (mut clean, mut clean_bytes, mut first) = (0, 0, 0);
    for (at, segment) in segments.enumerate() {
        if segment.end <= log_start {
            first = at + 1;
            continue;
        }
        if !segment.sealed || segment.end > compact_below {
            break;
        }
        if scope.is_none() && segment.is_clean() {
            clean += 1;
            clean_bytes += segment.bytes;
            continue;
        }
        if is_younger(
            segment.newest_timestamp,
            now,
            settings.min_compaction_lag_ms,
        ) {
            break;
        }
        let scope = scope.get_or_insert_with(|| Scope {
            segments: first..at,
            clean,
            dirty_from: segment.base.max(segment.compacted_to),
            urgency: CompactionUrgency {
                dirty_bytes: 0,
                clean_bytes,
                max_lag: !is_younger(segment.created, now, settings.max_compaction_lag_ms),
            },
        });
        scope.segments.end = at + 1;
        scope.urgency.dirty_bytes += segment.bytes;
    }
    scope
}

/// Returns the next time after `now` at which a dirty segment reaches the minimum or maximum
/// compaction lag, which changes the result of [`scope`].
pub(crate) fn next_check(
    segments: impl Iterator<Item = SegmentInfo>,
    settings: &TopicSettings,
    now: Timestamp,
) -> Option<Timestamp> {
    let after = |time: Timestamp, ms: u64| {
        let ms = i64::try_from(ms).unwrap_or(i64::MAX);
        Timestamp(time.0.saturating_add(ms))
    };
    let dirty = segments.filter(|segment| segment.sealed && !segment.is_clean());
    let due_times = dirty.flat_map(|segment| {
        let young_until = after(segment.newest_timestamp, settings.min_compaction_lag_ms);
        [
            young_until,
            after(segment.created, settings.max_compaction_lag_ms),
        ]
    });
    due_times.filter(|at| *at > now).min()
}

impl Scope {
    /// Whether a pass should start now.
    pub(crate) fn is_due(&self, settings: &TopicSettings) -> bool {
        let CompactionUrgency {
            dirty_bytes,
            clean_bytes,
            max_lag,
        } = self.urgency;
        let ratio = settings.min_cleanable_dirty_ratio;
        max_lag || ratio.is_exceeded(dirty_bytes, clean_bytes)
    }
}

/// A time in the future has the age zero, so that it blocks nothing unless a lag is set.
fn is_younger(time: Timestamp, now: Timestamp, ms: u64) -> bool {
    u64::try_from(now.0.saturating_sub(time.0)).unwrap_or(0) < ms
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds segments of ten records and 100 bytes each, with timestamps 0, 10, 20 and so on,
    /// clean up to `compacted_to`.
    fn log(count: u64, compacted_to: u64) -> Vec<SegmentInfo> {
        let segment = |n: u64| SegmentInfo {
            base: Offset(n * 10),
            end: Offset(n * 10 + 10),
            bytes: 100,
            newest_timestamp: Timestamp(n as i64 * 10),
            created: Timestamp(n as i64 * 10),
            sealed: n + 1 < count,
            compacted_to: Offset(compacted_to.min(n * 10 + 10)),
        };
        (0..count).map(segment).collect()
    }

    fn evaluate(
        log: Vec<SegmentInfo>,
        settings: &TopicSettings,
        bounds: (u64, u64),
    ) -> Option<Scope> {
        let (start, compact_below) = bounds;
        let (start, compact_below) = (Offset(start), Offset(compact_below));
        scope(
            log.into_iter(),
            settings,
            start,
            compact_below,
            Timestamp(100),
        )
    }

    #[test]
    fn sealed_committed_undeleted_segments_are_in_scope() {
        let settings = TopicSettings::default();
        let range = |bounds| evaluate(log(5, 0), &settings, bounds).map(|scope| scope.segments);
        assert_eq!(range((0, 1000)), Some(0..4));
        assert_eq!(range((10, 1000)), Some(1..4));
        assert_eq!(range((9, 29)), Some(0..2));
        assert_eq!(range((0, 9)), None);
    }

    #[test]
    fn the_dirty_part_follows_the_clean_one() {
        let settings = TopicSettings::default();
        let scope = evaluate(log(5, 25), &settings, (0, 1000)).unwrap();
        assert_eq!((scope.segments.clone(), scope.clean), (0..4, 2));
        assert_eq!(
            scope.dirty_from,
            Offset(25),
            "a pass ended inside the segment"
        );
        assert_eq!(
            (scope.urgency.clean_bytes, scope.urgency.dirty_bytes),
            (200, 200)
        );
        assert!(!scope.is_due(&settings));
        assert!(evaluate(log(5, 15), &settings, (0, 1000)).is_some_and(|s| s.is_due(&settings)));
        assert_eq!(evaluate(log(5, 40), &settings, (0, 1000)), None);
    }

    #[test]
    fn min_lag_delays_compaction() {
        let settings = TopicSettings {
            min_compaction_lag_ms: 85,
            ..TopicSettings::default()
        };
        let scope = evaluate(log(5, 0), &settings, (0, 1000)).unwrap();
        assert_eq!(scope.segments, 0..2);
    }

    #[test]
    fn max_lag_forces_compaction() {
        let due = |max_compaction_lag_ms| {
            let settings = TopicSettings {
                max_compaction_lag_ms,
                ..TopicSettings::default()
            };
            let scope = evaluate(log(5, 30), &settings, (0, 1000)).unwrap();
            (scope.urgency.max_lag, scope.is_due(&settings))
        };
        assert_eq!(due(71), (false, false));
        assert_eq!(due(70), (true, true));
    }

    #[test]
    fn log_becomes_due_without_new_writes() {
        let inspect = |min_compaction_lag_ms, max_compaction_lag_ms| {
            let settings = TopicSettings {
                min_compaction_lag_ms,
                max_compaction_lag_ms,
                ..TopicSettings::default()
            };
            next_check(log(5, 20).into_iter(), &settings, Timestamp(100)).map(|at| at.0)
        };
        assert_eq!(inspect(0, 1000), Some(1020));
        assert_eq!(
            inspect(75, 1000),
            Some(105),
            "the second dirty segment is within the minimum lag until then"
        );
        assert_eq!(inspect(0, 10), None, "compaction is already due");
    }
}
