//! Estimates how long to spin for a recurring event. This module is pure.
//!
//! Waking a thread takes time: its core must leave the idle state and the thread must be scheduled.
//! For an event that usually arrives soon, the executor spins slightly longer than the usual wait.
//! For a slow event it sleeps, because the wake-up latency is then negligible.

use std::cell::Cell;
use std::time::Duration;

/// The maximum wait as a multiple of the executor's spin time. The default gives 0.4 ms, enough for
/// a durable write of a few blocks to flash or for a response from a local client. Spinning longer
/// costs more than sleeping.
const MAX_WAIT_FACTOR: u32 = 4;

/// Each wait has a weight of 1/`WEIGHT` in the moving average, so one long wait has little effect.
const WEIGHT: u32 = 8;

/// The moving average of the waits for one kind of event.
#[derive(Debug)]
pub struct WaitEstimate {
    max: Duration,
    average: Cell<Duration>,
}

impl WaitEstimate {
    /// Creates an estimate for an executor with this spin time, which is also the initial average.
    #[must_use]
    pub fn new(spin: Duration) -> Self {
        Self {
            max: spin * MAX_WAIT_FACTOR,
            average: Cell::new(spin),
        }
    }

    /// Records a wait of `time`, capped at the maximum.
    pub fn record_wait(&self, time: Duration) {
        let average = self.average.get() * (WEIGHT - 1) + time.min(self.max);
        self.average.set(average / WEIGHT);
    }

    /// Returns how long to spin for the next event: 1.5 times the average, to allow for variance.
    /// Returns `None` if that exceeds the maximum.
    #[must_use]
    pub fn next(&self) -> Option<Duration> {
        Some(self.average.get() * 3 / 2).filter(|time| *time <= self.max)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    const MICRO: Duration = Duration::from_micros(1);

    fn estimate_after(waits: impl IntoIterator<Item = u32>) -> Option<Duration> {
        let wait_estimate = WaitEstimate::new(100 * MICRO);
        waits
            .into_iter()
            .for_each(|micros| wait_estimate.record_wait(micros * MICRO));
        wait_estimate.next()
    }

    #[test]
    fn short_waits_spin_slightly_longer_than_they_take() {
        let time = estimate_after([150; 64]).unwrap();
        assert!((200 * MICRO..=225 * MICRO).contains(&time), "{time:?}");
    }

    #[test]
    fn long_waits_sleep_until_they_become_short_again() {
        assert_eq!(estimate_after([3000; 64]), None);
        assert!(estimate_after([3000; 64].into_iter().chain([120; 16])).is_some());
    }

    #[test]
    fn a_single_long_wait_changes_little() {
        assert!(estimate_after([120; 64].into_iter().chain([50_000])).is_some());
    }

    #[test]
    fn the_estimate_is_zero_without_spinning() {
        let wait_estimate = WaitEstimate::new(Duration::ZERO);
        wait_estimate.record_wait(100 * MICRO);
        assert_eq!(wait_estimate.next(), Some(Duration::ZERO));
    }
}
