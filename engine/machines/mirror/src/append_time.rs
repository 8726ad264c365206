//! Chooses the append time of a copied batch, from which its producer expires.
//!
//! A first copy meets years of producers within minutes, and stops at the limit of producers unless
//! they expire as they have at the source. The source does not report its append times, so the
//! records' timestamps stand in for them.
//!
//! **Invariant:** in a backlog, a wrong timestamp does not date later batches that have a valid one.

use millrace_model::Timestamp;

/// How far a producer's clock may be ahead. This is Kafka's default limit.
const MAX_SKEW_MS: i64 = 3_600_000;

/// Where a response ends in the source's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    /// Further batches follow.
    #[default]
    Backlog,
    /// It ends at the high watermark.
    CaughtUp,
}

/// Returns the append time of a batch, given its largest timestamp and the previous batch's time.
#[must_use]
pub fn append_time(
    largest: Timestamp,
    previous: Timestamp,
    now: Timestamp,
    progress: Progress,
) -> Timestamp {
    let is_valid = (0..=now.0.saturating_add(MAX_SKEW_MS)).contains(&largest.0);
    let time = match (progress, is_valid) {
        (Progress::Backlog, true) => largest,
        (Progress::Backlog, false) => previous,
        // A share group searches the newest append times for its start, so they must not fall.
        (Progress::CaughtUp, true) => largest.max(previous),
        (Progress::CaughtUp, false) => now,
    };
    time.min(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;
    const NOW: i64 = 1_000 * DAY_MS;

    fn times(timestamps: &[i64], progress: Progress) -> Vec<i64> {
        let mut previous = Timestamp(0);
        let next = |largest: &i64| {
            previous = append_time(Timestamp(*largest), previous, Timestamp(NOW), progress);
            previous.0
        };
        timestamps.iter().map(next).collect()
    }

    #[test]
    fn a_wrong_timestamp_does_not_date_the_backlog() {
        for (wrong, expected) in [
            (i64::MAX, DAY_MS),
            (NOW + DAY_MS, DAY_MS),
            (NOW + 1, NOW),
            (NOW - 1, NOW - 1),
            (-1, DAY_MS),
        ] {
            let times = times(&[DAY_MS, wrong, 2 * DAY_MS], Progress::Backlog);
            assert_eq!(times, [DAY_MS, expected, 2 * DAY_MS]);
        }
    }

    #[test]
    fn the_newest_batches_have_rising_times() {
        let times = times(&[5, 3, -1, i64::MAX, 7], Progress::CaughtUp);
        assert_eq!(times, [5, 5, NOW, NOW, NOW]);
    }
}
