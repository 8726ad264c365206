//! Classifies a group's progress in a partition from a few samples.

use serde::Serialize;

/// A group that lags by less than this keeps up.
pub const KEEPS_UP_MS: i64 = 5_000;

/// Number of samples compared.
pub const SAMPLES: usize = 3;

/// A group's status in a partition, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The group has no members and no lag.
    Idle,
    /// The lag is below [`KEEPS_UP_MS`].
    #[serde(rename = "keeps up")]
    KeepsUp,
    /// The group has no committed offset.
    #[serde(rename = "never read")]
    NeverRead,
    /// The group lags, but the lag is not known to be growing.
    Behind,
    /// The lag grew with every sample.
    #[serde(rename = "falling back")]
    FallingBack,
    /// Records are waiting, but the committed offset does not advance.
    Stuck,
    /// The group has reached the first record of an open transaction.
    Blocked,
}

/// A sample of a group's position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The sample time, in milliseconds.
    pub at: i64,
    /// The committed offset, if any.
    pub committed: Option<u64>,
    /// The log start offset.
    pub start: u64,
    /// The last stable offset.
    pub stable_end: u64,
    /// The high watermark.
    pub end: u64,
    /// The age of the next unread record: 0 if there is no such record, `None` if unknown.
    pub lag_ms: Option<i64>,
}

impl Sample {
    /// Returns the number of unread records. Without a committed offset, all retained records count.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.end.saturating_sub(self.position())
    }

    /// Returns whether the partition has records but no committed offset.
    #[must_use]
    pub fn is_unread(&self) -> bool {
        self.committed.is_none() && self.lag() > 0
    }

    fn position(&self) -> u64 {
        self.committed.unwrap_or(self.start)
    }

    fn is_blocked(&self) -> bool {
        // Some clients do not commit past the marker of the previous transaction.
        let distance = self.stable_end.checked_sub(self.position());
        self.stable_end < self.end && matches!(distance, Some(0 | 1))
    }

    const fn keeps_up(&self) -> bool {
        matches!(self.lag_ms, Some(lag_ms) if lag_ms < KEEPS_UP_MS)
    }
}

/// Classifies the samples, which are ordered oldest first. `has_members` distinguishes an inactive
/// group from a stuck one.
#[must_use]
pub fn classify(samples: &[Sample], has_members: bool) -> Verdict {
    let Some(now) = samples.last() else {
        return Verdict::Idle;
    };
    let lag = now.lag();
    if lag == 0 && !has_members {
        return Verdict::Idle;
    }
    if lag == 0 || now.keeps_up() {
        return Verdict::KeepsUp;
    }
    if now.is_blocked() {
        return Verdict::Blocked;
    }
    if now.committed.is_none() {
        return Verdict::NeverRead;
    }
    let pairs = || samples.iter().zip(samples.iter().skip(1));
    // A group without members is not stuck just because it does not commit.
    if !has_members && pairs().all(|(previous, next)| previous.committed == next.committed) {
        return Verdict::Behind;
    }
    let has_enough_samples = samples.len() >= SAMPLES;
    if has_enough_samples
        && pairs().all(|(previous, next)| {
            previous.committed == next.committed && previous.end > now.committed.unwrap_or(0)
        })
    {
        return Verdict::Stuck;
    }
    if has_enough_samples && pairs().all(|(previous, next)| next.lag() > previous.lag()) {
        return Verdict::FallingBack;
    }
    Verdict::Behind
}

/// Returns the records per second produced and consumed between the first and last sample.
#[must_use]
pub fn rates(samples: &[Sample]) -> Option<(f64, f64)> {
    let (first, last) = (samples.first()?, samples.last()?);
    let millis = last.at - first.at;
    let read = last.committed?.saturating_sub(first.committed?);
    let per_second = |records: u64| records as f64 * 1_000.0 / millis as f64;
    (millis > 0).then(|| {
        (
            per_second(last.end.saturating_sub(first.end)),
            per_second(read),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(rows: &[(u64, u64, i64)]) -> Vec<Sample> {
        let sample = |(at, (committed, end, lag_ms)): (usize, &(u64, u64, i64))| Sample {
            at: at as i64 * 2_000,
            committed: Some(*committed),
            start: 0,
            stable_end: *end,
            end: *end,
            lag_ms: Some(*lag_ms),
        };
        rows.iter().enumerate().map(sample).collect()
    }

    #[test]
    fn a_group_is_classified_by_its_lag_and_trend() {
        for (rows, members, verdict) in [
            (vec![(5, 5, 0)], false, Verdict::Idle),
            (vec![(5, 5, 0)], true, Verdict::KeepsUp),
            (vec![(0, 1_000, 4_000)], true, Verdict::KeepsUp),
            (vec![(0, 1_000, 9_000)], true, Verdict::Behind),
            (
                vec![(0, 10, 9_000), (5, 20, 9_000), (9, 40, 9_000)],
                true,
                Verdict::FallingBack,
            ),
            (
                vec![(0, 10, 9_000), (0, 20, 9_000), (0, 40, 9_000)],
                true,
                Verdict::Stuck,
            ),
            (
                vec![(0, 10, 9_000), (5, 12, 9_000), (9, 14, 9_000)],
                true,
                Verdict::Behind,
            ),
            (vec![(0, 10, 9_000)], false, Verdict::Behind),
            (
                vec![(0, 10, 9_000), (0, 20, 9_000), (0, 40, 9_000)],
                false,
                Verdict::Behind,
            ),
            // A consumer with manually assigned partitions commits without being a member.
            (
                vec![(0, 10, 9_000), (5, 20, 9_000), (9, 40, 9_000)],
                false,
                Verdict::FallingBack,
            ),
        ] {
            assert_eq!(classify(&samples(&rows), members), verdict, "{rows:?}");
        }
        let mut waiting = samples(&[(40, 141, 9_000)]);
        for (stable_end, verdict) in [
            (40, Verdict::Blocked),
            (41, Verdict::Blocked),
            (90, Verdict::Behind),
            (10, Verdict::Behind),
        ] {
            waiting[0].stable_end = stable_end;
            assert_eq!((classify(&waiting, true), waiting[0].lag()), (verdict, 101));
        }
        let uncommitted = Sample {
            at: 0,
            committed: None,
            start: 2,
            stable_end: 7,
            end: 7,
            lag_ms: None,
        };
        assert_eq!(classify(&[uncommitted], true), Verdict::NeverRead);
        assert_eq!(uncommitted.lag(), 5);
    }

    #[test]
    fn rates_are_computed_between_two_samples() {
        let recent_samples = samples(&[(0, 100, 1), (4_000, 5_700, 1), (8_000, 22_900, 1)]);
        assert_eq!(rates(&recent_samples), Some((5_700.0, 2_000.0)));
        assert_eq!(rates(&recent_samples[..1]), None);
    }
}
