//! The decision table of recovery, which maps a scan's result to an action.

use crate::scan::{Stop, TrailingData};
use millrace_model::Offset;

/// A scanned segment's position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The last segment, which may end in a write that a crash has torn.
    Last,
    /// A segment that has a successor. It was sealed before the successor was created, so its data
    /// was complete.
    Inner {
        /// Offset of the first record of the next segment.
        next_base: Offset,
    },
}

/// Where a scan stopped, and what follows in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) role: Role,
    /// The offset that would have come next.
    pub(crate) expected: Offset,
    pub(crate) stop: Stop,
    pub(crate) trailing: TrailingData,
    pub(crate) truncation: Truncation,
}

/// How a truncation that began before the crash affects a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Truncation {
    /// No truncation applies.
    None,
    /// The scan reached the truncation point.
    Reached,
    /// The scan stopped below the truncation point, although all data there was durable when the
    /// truncation began.
    Short,
}

/// What to do about a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The segment ends cleanly; nothing to do.
    Keep,
    /// Nothing confirms the tail as durable, so it is set aside and truncated.
    Truncate,
    /// All data is present; only the footer must be rebuilt.
    Reseal,
    /// Acknowledged data is damaged or missing. The files are left unchanged, and only earlier data
    /// is served.
    Reject,
}

/// Returns the action for a finding.
pub(crate) fn decide(finding: &Finding) -> Decision {
    let is_complete = match finding.role {
        Role::Inner { next_base } => Some(finding.expected == next_base),
        Role::Last => None,
    };
    match (
        is_complete,
        &finding.stop,
        finding.trailing.confirms,
        finding.trailing.has_data,
    ) {
        _ if finding.truncation == Truncation::Reached => Decision::Truncate,
        _ if finding.truncation == Truncation::Short => Decision::Reject,
        (Some(true), _, _, _) => Decision::Reseal,
        (Some(false), _, _, _) => Decision::Reject,
        (None, ..) if finding.trailing.is_unreadable => Decision::Reject,
        (None, _, Some(_), _) => Decision::Reject,
        (None, Stop::EndOfFile | Stop::Zeros, None, false) => Decision::Keep,
        (None, Stop::EndOfFile | Stop::Zeros, None, true) => Decision::Truncate,
        (None, Stop::Invalid(_) | Stop::NotContinuation { .. } | Stop::Length, None, _) => {
            Decision::Truncate
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::Position;
    use millrace_model::FrameError;

    fn last(stop: Stop, has_data: bool, confirms: bool) -> Decision {
        let confirms = confirms.then_some((Position(4096), Offset(20)));
        decide(&Finding {
            role: Role::Last,
            expected: Offset(10),
            stop,
            trailing: TrailingData {
                has_data,
                confirms,
                ..TrailingData::default()
            },
            truncation: Truncation::None,
        })
    }

    fn inner(expected: u64) -> Decision {
        decide(&Finding {
            role: Role::Inner {
                next_base: Offset(10),
            },
            expected: Offset(expected),
            stop: Stop::Invalid(FrameError::Checksum),
            trailing: TrailingData {
                has_data: true,
                ..TrailingData::default()
            },
            truncation: Truncation::None,
        })
    }

    #[test]
    fn recovery_of_the_last_segment() {
        assert_eq!(last(Stop::EndOfFile, false, false), Decision::Keep);
        assert_eq!(last(Stop::Zeros, false, false), Decision::Keep);
        assert_eq!(last(Stop::Zeros, true, false), Decision::Truncate);
        assert_eq!(last(Stop::Zeros, true, true), Decision::Reject);
        assert_eq!(last(Stop::Length, false, false), Decision::Truncate);
        assert_eq!(
            last(Stop::Invalid(FrameError::Checksum), true, false),
            Decision::Truncate
        );
        assert_eq!(
            last(Stop::Invalid(FrameError::Checksum), true, true),
            Decision::Reject
        );
    }

    #[test]
    fn an_inner_segment_is_intact_or_damaged() {
        assert_eq!(inner(10), Decision::Reseal);
        assert_eq!(inner(9), Decision::Reject);
        assert_eq!(inner(11), Decision::Reject);
    }

    #[test]
    fn an_interrupted_truncation_is_finished_but_hides_no_damage() {
        let finding = Finding {
            role: Role::Last,
            expected: Offset(10),
            stop: Stop::Zeros,
            trailing: TrailingData {
                has_data: true,
                confirms: Some((Position(0), Offset(20))),
                ..TrailingData::default()
            },
            truncation: Truncation::Reached,
        };
        assert_eq!(decide(&finding), Decision::Truncate);
        let short = Finding {
            truncation: Truncation::Short,
            trailing: TrailingData::default(),
            ..finding
        };
        assert_eq!(decide(&short), Decision::Reject);
    }
}
