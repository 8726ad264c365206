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

/// The next step towards a better log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUp {
    /// Append the other log's further records.
    Append,
    /// Truncate to this offset, and compare again.
    Truncate(Offset),
    /// The logs have no record in common, so the other replica has to lead.
    HandOver,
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

    /// Returns whether the log at `own` is a prefix of this one.
    #[must_use]
    pub fn contains(&self, own: Position) -> bool {
        match own.last_epoch {
            Some(last) => self
                .shared
                .is_some_and(|it| it.epoch == last && it.start >= own.end),
            None => {
                self.position.log_start == own.end
                    || self.is_eligible && self.position.end >= own.end
            }
        }
    }

    /// Returns the next step for the log at `own`, or `None` if this log is no better.
    #[must_use]
    pub fn catch_up(&self, own: Position, epochs: &LeaderEpochs) -> Option<CatchUp> {
        let other = self.position;
        let is_later = (other.last_epoch, other.end) > (own.last_epoch, own.end);
        // Only committed records are deleted or evicted.
        if other.log_start > own.end && (is_later || self.is_eligible) {
            return Some(CatchUp::HandOver);
        }
        if self.contains(own) {
            return (other.end > own.end).then_some(CatchUp::Append);
        }
        if is_later && other.log_start == own.end {
            return Some(CatchUp::HandOver);
        }
        if !is_later || !self.is_eligible || own.last_epoch.is_none() {
            return None;
        }
        let common_end = |it: EpochStart| it.start.min(epochs.end_offset_for(it.epoch, own.end).1);
        let common = self.shared.map_or(Offset::ZERO, common_end);
        let start = own.log_start.max(other.log_start);
        Some(
            match common < own.end && (common > start || start == Offset::ZERO) {
                true => CatchUp::Truncate(common),
                false => CatchUp::HandOver,
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a log with one digit for the epoch of each record, and `-` for a deleted one.
    fn log(text: &str) -> (Position, LeaderEpochs) {
        let mut epochs = LeaderEpochs::default();
        for (offset, epoch) in (0..).zip(text.chars()) {
            if let Some(epoch) = epoch.to_digit(10) {
                epochs.assign(LeaderEpoch(epoch), Offset(offset));
            }
        }
        let position = Position {
            end: Offset(text.len() as u64),
            last_epoch: epochs.latest(),
            log_start: Offset(text.matches('-').count() as u64),
        };
        (position, epochs)
    }

    #[test]
    fn an_ineligible_log_is_adopted_only_if_nothing_is_dropped() {
        let (append, hand_over) = (Some(CatchUp::Append), Some(CatchUp::HandOver));
        let truncate = |to| Some(CatchUp::Truncate(Offset(to)));
        for (own, other, if_eligible, otherwise) in [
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
        ] {
            let ((position, epochs), (theirs, their_epochs)) = (log(own), log(other));
            let step = |is_eligible| {
                let shared = OtherLog::shared_end(&their_epochs, theirs.end, position.last_epoch);
                OtherLog {
                    position: theirs,
                    shared,
                    is_eligible,
                }
                .catch_up(position, &epochs)
            };
            assert_eq!(
                (step(true), step(false)),
                (if_eligible, otherwise),
                "{own} and {other}"
            );
        }
    }
}
