//! Compares the log of a restarted replica with another replica's before it leads.
//!
//! An eligible replica should have all committed records, but its disk may have lost some without a
//! trace. Adopting another log is safe in two cases, with or without such a loss:
//!
//! - The other log extends this one. It then has everything that this one has.
//! - The other replica is in sync or eligible, so it has all committed records.
//!
//! A later epoch on an ineligible replica proves nothing: a leader can commit records of an earlier
//! epoch without writing one of its own.
//!
//! **Invariant:** handovers form no cycle, even among logs that contradict each other. A log that ends
//! below a known log start offset is never adopted, and the others are ordered by epoch and end.

use millrace_model::{EpochStart, LeaderEpoch, LeaderEpochs, Offset};

use super::Position;

/// Another replica's description of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherLog {
    /// Its offsets and its last epoch.
    pub position: Position,
    /// Its largest epoch that is not above this replica's last, with the end offset of that epoch.
    pub shared: Option<EpochStart>,
    /// Whether the metadata lists the replica as in sync or eligible.
    pub is_eligible: bool,
}

/// The log of the replica that has been elected.
#[derive(Clone, Copy, Debug)]
pub struct CandidateLog<'a> {
    /// Its offsets and its last epoch.
    pub position: Position,
    /// The epochs of its records.
    pub epochs: &'a LeaderEpochs,
    /// The epoch that it reports to other candidates if all its records are deleted.
    pub deleted_epoch: Option<LeaderEpoch>,
}

impl CandidateLog<'_> {
    fn rank(&self) -> (Option<LeaderEpoch>, Offset) {
        let epoch = self.position.last_epoch.or(self.deleted_epoch);
        (epoch, self.position.end)
    }
}

/// The next step towards a better log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUp {
    /// Append the other log's further records.
    Append,
    /// Truncate to this offset, and compare again.
    Truncate(Offset),
    /// The logs have no record in common, so the other replica has to lead.
    TransferLeadership,
}

impl OtherLog {
    /// Computes [`Self::shared`] on the other replica, whose log has `epochs` and ends at `end`.
    #[must_use]
    pub fn shared_end(
        epochs: &LeaderEpochs,
        end: Offset,
        last: Option<LeaderEpoch>,
    ) -> Option<EpochStart> {
        let first = epochs.starts().first()?.epoch;
        let (epoch, start) = epochs.end_offset_for(last.filter(|it| *it >= first)?, end);
        Some(EpochStart { epoch, start })
    }

    /// Returns whether the log at `local` is a prefix of this one.
    #[must_use]
    pub fn contains(&self, local: Position) -> bool {
        match local.last_epoch {
            Some(last) => self
                .shared
                .is_some_and(|it| it.epoch == last && it.start >= local.end),
            None => {
                self.position.log_start == local.end
                    || self.is_eligible && self.position.end >= local.end
            }
        }
    }

    /// Returns the next step for the candidate, or `None` if this log is no better. `highest_start` is
    /// the highest log start offset of the candidate and the eligible replicas.
    #[must_use]
    pub fn catch_up(&self, candidate: CandidateLog<'_>, highest_start: Offset) -> Option<CatchUp> {
        let (local, other) = (candidate.position, self.position);
        let is_newer = self.rank() > candidate.rank();
        // Only committed records are deleted or evicted.
        if other.end < highest_start {
            return None;
        }
        if other.log_start > local.end && (is_newer || self.is_eligible) {
            return Some(CatchUp::TransferLeadership);
        }
        if !is_newer {
            return None;
        }
        if self.contains(local) {
            return (other.end > local.end).then_some(CatchUp::Append);
        }
        if other.log_start == local.end {
            return Some(CatchUp::TransferLeadership);
        }
        if !self.is_eligible || local.last_epoch.is_none() {
            return None;
        }
        let epochs = candidate.epochs;
        let common_end =
            |it: EpochStart| it.start.min(epochs.end_offset_for(it.epoch, local.end).1);
        let common = self.shared.map_or(Offset::ZERO, common_end);
        let start = local.log_start.max(other.log_start);
        Some(
            match common < local.end && (common > start || start == Offset::ZERO) {
                true => CatchUp::Truncate(common),
                false => CatchUp::TransferLeadership,
            },
        )
    }

    /// Returns false if this replica, once elected, would certainly not hand over to the candidate.
    #[must_use]
    pub fn may_hand_back(&self, candidate: CandidateLog<'_>) -> bool {
        let (local, other) = (candidate.position, self.position);
        let shared = Self::shared_end(candidate.epochs, local.end, other.last_epoch);
        let is_prefix =
            shared.is_some_and(|it| Some(it.epoch) == other.last_epoch && it.start >= other.end);
        other.end < local.log_start
            || candidate.rank() > self.rank() && other.log_start < other.end && !is_prefix
    }

    fn rank(&self) -> (Option<LeaderEpoch>, Offset) {
        (self.position.last_epoch, self.position.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestLog {
        text: String,
        position: Position,
        epochs: LeaderEpochs,
        deleted_epoch: Option<LeaderEpoch>,
    }

    impl TestLog {
        /// Parses a log with one digit for the epoch of each record, and `-` for a deleted one. The
        /// epoch of the last deleted record may follow a slash.
        fn parse(text: &str) -> Self {
            let (records, deleted) = text.split_once('/').unwrap_or((text, ""));
            let mut epochs = LeaderEpochs::default();
            for (offset, epoch) in (0..).zip(records.chars()) {
                if let Some(epoch) = epoch.to_digit(10) {
                    epochs.assign(LeaderEpoch(epoch), Offset(offset));
                }
            }
            let position = Position {
                end: Offset(records.len() as u64),
                last_epoch: epochs.latest(),
                log_start: Offset(records.matches('-').count() as u64),
            };
            Self {
                text: text.to_owned(),
                position,
                epochs,
                deleted_epoch: deleted.parse().ok().map(LeaderEpoch),
            }
        }

        /// Returns all logs of up to four records in three epochs.
        fn all() -> Vec<Self> {
            let mut texts = Vec::new();
            for counts in 0..625 {
                let runs = ["-", "1", "2", "3"].into_iter().zip([1, 5, 25, 125]);
                let text = String::from_iter(runs.map(|(it, unit)| it.repeat(counts / unit % 5)));
                if text.ends_with('-') {
                    texts.extend((1..=3).map(|epoch| format!("{text}/{epoch}")));
                }
                texts.push(text);
            }
            let logs = texts.iter().map(|it| Self::parse(it));
            logs.filter(|it| it.position.end <= Offset(4)).collect()
        }

        fn as_candidate(&self) -> CandidateLog<'_> {
            CandidateLog {
                position: self.position,
                epochs: &self.epochs,
                deleted_epoch: self.deleted_epoch,
            }
        }

        fn described_to(&self, candidate: &Self, is_eligible: bool) -> OtherLog {
            let (mut position, last) = (self.position, candidate.position.last_epoch);
            position.last_epoch = self.as_candidate().rank().0;
            OtherLog {
                position,
                shared: OtherLog::shared_end(&self.epochs, position.end, last),
                is_eligible,
            }
        }

        fn hands_over_to(&self, other: &Self, highest_start: Offset) -> bool {
            let other = other.described_to(self, true);
            other.catch_up(self.as_candidate(), highest_start) == Some(CatchUp::TransferLeadership)
        }
    }

    #[test]
    fn handovers_among_two_or_three_replicas_form_no_cycle() {
        let logs = TestLog::all();
        let pairs = logs.iter().flat_map(|a| logs.iter().map(move |b| (a, b)));
        for (a, b) in pairs {
            let start = a.position.log_start.max(b.position.log_start);
            if !a.hands_over_to(b, start) {
                continue;
            }
            assert!(!b.hands_over_to(a, start), "{} and {}", a.text, b.text);
            let is_expected = a.described_to(b, true).may_hand_back(b.as_candidate());
            assert!(is_expected, "{} and {}", a.text, b.text);
            for c in &logs {
                let start = start.max(c.position.log_start);
                let steps = [(a, b), (b, c), (c, a)];
                let is_cycle = steps.iter().all(|(from, to)| from.hands_over_to(to, start));
                assert!(!is_cycle, "{}, {} and {}", a.text, b.text, c.text);
            }
        }
    }

    #[test]
    fn an_ineligible_log_is_adopted_only_if_nothing_is_dropped() {
        let (append, hand_over) = (Some(CatchUp::Append), Some(CatchUp::TransferLeadership));
        let truncate = |to| Some(CatchUp::Truncate(Offset(to)));
        for (local, other, if_eligible, if_ineligible) in [
            ("112", "112", None, None),
            ("112", "11", None, None),
            ("112", "1111", None, None),
            ("112", "", None, None),
            ("", "", None, None),
            ("", "11", append, append),
            ("11", "111", append, append),
            ("11", "-1133", append, append),
            ("111", "112", truncate(2), None),
            ("122", "113", truncate(1), None),
            ("1", "2", truncate(0), None),
            ("11", "---12", hand_over, hand_over),
            ("13", "---12", hand_over, None),
            ("111", "--2", hand_over, None),
            ("11", "--2", hand_over, hand_over),
            ("13", "--2", None, None),
            ("--", "--1", append, append),
            ("--", "111", append, None),
            ("--", "1", None, None),
            ("---12", "13", None, None),
            ("--/2", "111", None, None),
            ("--/2", "---1", hand_over, None),
        ] {
            let (local_log, other_log) = (TestLog::parse(local), TestLog::parse(other));
            let step = |is_eligible| {
                let other = other_log.described_to(&local_log, is_eligible);
                other.catch_up(local_log.as_candidate(), local_log.position.log_start)
            };
            assert_eq!(
                (step(true), step(false)),
                (if_eligible, if_ineligible),
                "{local} and {other}"
            );
        }
    }
}
