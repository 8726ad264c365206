//! Decides when the next log's journaled batches are due in its own files. Performs no I/O.
//!
//! Waiting makes the writes fewer and larger. How much of the device they may use is left to the I/O
//! scheduler. The logs are due one after another, because a volume with a budget accepts a burst
//! quickly, and stalls the producers before the scheduler can notice it.

use std::time::Duration;

/// The fill level from which logs are destaged without pauses, and bypass the scheduler.
pub(crate) const FULL_SPEED_FILL: f64 = 0.75;

/// The pause between two logs of a journal while it is nearly empty, within the bounds of a rotation.
const PAUSE: Duration = Duration::from_millis(100);
const MIN_ROTATION: Duration = Duration::from_secs(1);
const MAX_ROTATION: Duration = Duration::from_secs(10);

/// Returns the pause between two of a shard's `logs` with journaled batches, at this fill level.
/// The journal's other `members` are assumed to have as many, so more shards cause no more writes.
pub(super) fn pause(members: u8, logs: usize, filled: f64) -> Duration {
    let logs = u32::try_from(logs.max(1)).unwrap_or(u32::MAX);
    let rotation = (PAUSE * logs * members.into()).clamp(MIN_ROTATION, MAX_ROTATION);
    let headroom = 1.0 - filled / FULL_SPEED_FILL;
    (rotation / logs).mul_f64(headroom.max(0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_takes_one_to_ten_seconds_and_shortens_as_the_journal_fills() {
        for (logs, seconds) in [(1, 1), (10, 1), (50, 5), (1_000, 10), (100_000, 10)] {
            let rotation = |filled| pause(1, logs as usize, filled) * logs;
            assert_eq!(rotation(0.0), Duration::from_secs(seconds));
            assert_eq!(rotation(FULL_SPEED_FILL / 2.0), rotation(0.0) / 2);
            assert_eq!(rotation(FULL_SPEED_FILL), Duration::ZERO);
            assert_eq!(rotation(2.0), Duration::ZERO);
        }
    }

    #[test]
    fn a_rotation_does_not_depend_on_how_shards_divide_the_logs() {
        assert_eq!(pause(32, 2, 0.0) * 2, pause(1, 64, 0.0) * 64);
    }
}
