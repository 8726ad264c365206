//! Selects the segments to delete: those below the log start offset, those that are too old, and
//! the oldest ones of a log that is too large. Does no I/O.
//!
//! As in Kafka, age and size are checked only in periodic retention runs, so a client that has just
//! produced old records can still read them. Segments below the log start offset may be deleted at
//! any time.

use millrace_model::{Offset, Timestamp, TopicSettings};

/// The properties of a segment that retention uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentProperties {
    /// Offset after its last record.
    pub(crate) next: Offset,
    pub(crate) bytes: u64,
    /// The largest record timestamp, or the seal time if the records have no timestamps.
    pub(crate) newest_timestamp: Timestamp,
    pub(crate) sealed: bool,
}

/// The result of a retention check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) struct ExpiredSegments {
    /// The number of oldest segments to delete.
    pub(crate) segments: usize,
    /// Whether the active segment has also expired and must be sealed first.
    pub(crate) seal_last: bool,
    /// The reason for deleting the segments that are not below the log start offset.
    pub(crate) cause: DeletionCause,
}

/// The retention limits that caused a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct DeletionCause {
    /// The records are older than `retention.ms`.
    pub age: bool,
    /// The log is larger than `retention.bytes`.
    pub size: bool,
}

impl DeletionCause {
    /// Returns a description for log messages.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match (self.age, self.size) {
            (true, true) => "older than retention.ms, and beyond retention.bytes",
            (true, false) => "older than retention.ms",
            (false, true) => "beyond retention.bytes",
            (false, false) => "below the log start",
        }
    }
}

/// Returns the expired segments of a log, given oldest first. Segments that extend above
/// `retain_from` are kept. In a compact-only log, only segments below the log start offset expire.
pub(crate) fn expired(
    segments: impl ExactSizeIterator<Item = SegmentProperties> + Clone,
    settings: &TopicSettings,
    log_start: Offset,
    retain_from: Offset,
    now: Timestamp,
) -> ExpiredSegments {
    let mut bytes_left: u64 = segments.clone().map(|s| s.bytes).sum();
    let mut expired = ExpiredSegments::default();
    let (retention_bytes, retention_ms) = match settings.cleanup_policy.deletes() {
        true => (settings.retention_bytes, settings.retention_ms),
        false => (None, None),
    };
    for segment in segments {
        bytes_left -= segment.bytes;
        let too_large = retention_bytes.is_some_and(|keep| bytes_left >= keep);
        let too_old = is_older(segment.newest_timestamp, now, retention_ms);
        let below_start = segment.next <= log_start;
        match segment.sealed {
            true if segment.next > retain_from => return expired,
            true if below_start => expired.segments += 1,
            true if too_old || too_large => {
                expired.segments += 1;
                expired.cause.age |= too_old;
                expired.cause.size |= too_large;
            }
            true => return expired,
            false => expired.seal_last = too_old || too_large,
        }
    }
    expired
}

/// Returns the number of oldest segments that lie entirely below the log start offset.
pub(crate) fn below_start(
    segments: impl Iterator<Item = SegmentProperties>,
    log_start: Offset,
    retain_from: Offset,
) -> usize {
    let end = log_start.min(retain_from);
    let is_deletable = |segment: &SegmentProperties| segment.sealed && segment.next <= end;
    segments.take_while(is_deletable).count()
}

/// Returns when the oldest segment expires by age.
pub(crate) fn due(oldest: SegmentProperties, settings: &TopicSettings) -> Option<Timestamp> {
    let retention_ms = settings.retention_ms;
    let retention_ms = retention_ms.filter(|_| settings.cleanup_policy.deletes());
    let keep = i64::try_from(retention_ms?).ok()?;
    Some(Timestamp(
        oldest
            .newest_timestamp
            .0
            .saturating_add(keep)
            .saturating_add(1),
    ))
}

pub(crate) fn is_older(
    newest_timestamp: Timestamp,
    now: Timestamp,
    retention_ms: Option<u64>,
) -> bool {
    let Some(keep) = retention_ms else {
        return false;
    };
    let age = now.0.saturating_sub(newest_timestamp.0);
    u64::try_from(age).is_ok_and(|age| age > keep)
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::CleanupPolicy;

    const NO_BOUND: Offset = Offset(u64::MAX);

    fn segment(next: u64, newest_timestamp: i64, sealed: bool) -> SegmentProperties {
        SegmentProperties {
            next: Offset(next),
            bytes: 100,
            newest_timestamp: Timestamp(newest_timestamp),
            sealed,
        }
    }

    fn log() -> Vec<SegmentProperties> {
        vec![
            segment(10, 5, true),
            segment(20, 50, true),
            segment(30, 60, false),
        ]
    }

    fn evaluate(ms: Option<u64>, bytes: Option<u64>, start: u64, now: i64) -> (usize, bool) {
        let settings = TopicSettings {
            retention_ms: ms,
            retention_bytes: bytes,
            ..TopicSettings::default()
        };
        let expired = expired(
            log().into_iter(),
            &settings,
            Offset(start),
            NO_BOUND,
            Timestamp(now),
        );
        (expired.segments, expired.seal_last)
    }

    #[test]
    fn segments_expire_by_age() {
        assert_eq!(evaluate(None, None, 0, 1_000_000), (0, false));
        assert_eq!(evaluate(Some(10), None, 0, 15), (0, false));
        assert_eq!(evaluate(Some(10), None, 0, 16), (1, false));
        assert_eq!(evaluate(Some(10), None, 0, 61), (2, false));
        assert_eq!(evaluate(Some(10), None, 0, 71), (2, true));
    }

    #[test]
    fn size_retention_keeps_at_least_the_configured_bytes() {
        assert_eq!(evaluate(None, Some(201), 0, 0), (0, false));
        assert_eq!(evaluate(None, Some(200), 0, 0), (1, false));
        assert_eq!(evaluate(None, Some(150), 0, 0), (1, false));
        assert_eq!(evaluate(None, Some(0), 0, 0), (2, true));
    }

    #[test]
    fn segments_expire_by_log_start_offset() {
        assert_eq!(evaluate(None, None, 9, 0), (0, false));
        assert_eq!(evaluate(None, None, 10, 0), (1, false));
        assert_eq!(evaluate(None, None, 30, 0), (2, false));
    }

    #[test]
    fn segments_below_the_log_start_always_expire() {
        let below = |start, keep| below_start(log().into_iter(), Offset(start), Offset(keep));
        assert_eq!([below(9, 99), below(10, 99), below(30, 99)], [0, 1, 2]);
        assert_eq!([below(30, 10), below(30, 9)], [1, 0]);
    }

    #[test]
    fn expiry_reports_its_reason() {
        let settings = TopicSettings {
            retention_ms: Some(10),
            retention_bytes: Some(200),
            ..TopicSettings::default()
        };
        let reason = |now| {
            expired(
                log().into_iter(),
                &settings,
                Offset(0),
                NO_BOUND,
                Timestamp(now),
            )
            .cause
        };
        let size = DeletionCause {
            age: false,
            size: true,
        };
        assert_eq!(reason(0), size);
        assert_eq!(reason(16), DeletionCause { age: true, ..size });
    }

    #[test]
    fn a_compact_only_log_deletes_segments_below_its_start() {
        let evaluate = |cleanup_policy| {
            let settings = TopicSettings {
                cleanup_policy,
                retention_ms: Some(0),
                retention_bytes: Some(0),
                ..TopicSettings::default()
            };
            let expired = expired(
                log().into_iter(),
                &settings,
                Offset(10),
                NO_BOUND,
                Timestamp(1000),
            );
            let due = due(segment(10, 5, true), &settings);
            (expired.segments, expired.seal_last, due.is_some())
        };
        assert_eq!(evaluate(CleanupPolicy::Compact), (1, false, false));
        assert_eq!(evaluate(CleanupPolicy::CompactDelete), (2, true, true));
    }

    #[test]
    fn uncommitted_records_are_retained() {
        let settings = TopicSettings {
            retention_bytes: Some(0),
            ..TopicSettings::default()
        };
        let evaluate = |retain_from| {
            expired(
                log().into_iter(),
                &settings,
                Offset(0),
                Offset(retain_from),
                Timestamp(0),
            )
            .segments
        };
        assert_eq!(
            [evaluate(9), evaluate(10), evaluate(19), evaluate(20)],
            [0, 1, 1, 2]
        );
    }

    #[test]
    fn an_unexpired_segment_retains_later_segments() {
        let settings = TopicSettings {
            retention_ms: Some(10),
            ..TopicSettings::default()
        };
        let log = [segment(10, 100, true), segment(20, 5, true)];
        let expired = expired(
            log.into_iter(),
            &settings,
            Offset(0),
            NO_BOUND,
            Timestamp(100),
        );
        assert_eq!(expired, ExpiredSegments::default());
    }
}
