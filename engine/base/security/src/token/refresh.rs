//! Schedules the reloading of an issuer's keys.

/// Minimum time between reloads caused by an unknown key, because unauthenticated clients can send
/// any key id.
const MISSING_KEY_PAUSE_MS: u64 = 60_000;

/// Maximum retry delay before the first load, because the broker serves no clients until then.
const FIRST_LOAD_RETRY_MS: u64 = 1_000;

/// The intervals at which keys are reloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefreshIntervals {
    /// The interval after a successful load.
    pub refresh_ms: u64,
    /// The delay after the first failure. It doubles with each further failure.
    pub retry_ms: u64,
    /// The maximum retry delay.
    pub max_retry_ms: u64,
}

/// The reload schedule of an issuer's keys. Times are monotonic milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct KeyRefresh {
    intervals: RefreshIntervals,
    /// The time of the last successful load.
    loaded_ms: Option<u64>,
    retry_ms: u64,
    due_ms: u64,
}

impl KeyRefresh {
    /// Creates a schedule whose first load is due immediately.
    #[must_use]
    pub const fn new(now_ms: u64, intervals: RefreshIntervals) -> Self {
        Self {
            intervals,
            loaded_ms: None,
            retry_ms: intervals.retry_ms,
            due_ms: now_ms,
        }
    }

    /// Returns when the next load is due.
    #[must_use]
    pub const fn due_ms(&self) -> u64 {
        self.due_ms
    }

    /// Records a successful load.
    pub fn succeeded(&mut self, now_ms: u64) {
        self.loaded_ms = Some(now_ms);
        self.retry_ms = self.intervals.retry_ms;
        self.due_ms = now_ms.saturating_add(self.intervals.refresh_ms.max(1));
    }

    /// Records a failed load and backs off.
    pub fn failed(&mut self, now_ms: u64) {
        let mut pause = self.retry_ms.min(self.intervals.max_retry_ms).max(1);
        if self.loaded_ms.is_none() {
            pause = pause.min(FIRST_LOAD_RETRY_MS.max(self.intervals.retry_ms));
        }
        self.retry_ms = pause.saturating_mul(2);
        self.due_ms = now_ms.saturating_add(pause);
    }

    /// Moves the next load forward because a token named an unknown key.
    pub fn on_missing_key(&mut self) {
        if let Some(loaded_ms) = self.loaded_ms {
            self.due_ms = self
                .due_ms
                .min(loaded_ms.saturating_add(MISSING_KEY_PAUSE_MS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVALS: RefreshIntervals = RefreshIntervals {
        refresh_ms: 3_600_000,
        retry_ms: 100,
        max_retry_ms: 1_000,
    };

    #[test]
    fn failures_back_off_and_success_uses_the_refresh_interval() {
        let mut refresh = KeyRefresh::new(5, INTERVALS);
        let mut attempts = vec![refresh.due_ms()];
        for _ in 0..6 {
            refresh.failed(refresh.due_ms());
            attempts.push(refresh.due_ms());
        }
        assert_eq!(attempts, [5, 105, 305, 705, 1_505, 2_505, 3_505]);
        refresh.succeeded(4_000);
        assert_eq!(refresh.due_ms(), 3_604_000);
        refresh.failed(3_604_000);
        assert_eq!(refresh.due_ms(), 3_604_100);
    }

    #[test]
    fn long_pauses_begin_only_after_the_first_load() {
        let intervals = RefreshIntervals {
            max_retry_ms: 10_000,
            ..INTERVALS
        };
        let last_pause = |refresh: &mut KeyRefresh| {
            (0..20).for_each(|_| refresh.failed(0));
            refresh.due_ms()
        };
        let mut refresh = KeyRefresh::new(0, intervals);
        assert_eq!(last_pause(&mut refresh), FIRST_LOAD_RETRY_MS);
        refresh.succeeded(0);
        assert_eq!(last_pause(&mut refresh), 10_000);
    }

    #[test]
    fn a_missing_key_is_fetched_at_most_once_a_minute() {
        let mut refresh = KeyRefresh::new(0, INTERVALS);
        refresh.on_missing_key();
        assert_eq!(refresh.due_ms(), 0);
        refresh.succeeded(10);
        refresh.on_missing_key();
        assert_eq!(refresh.due_ms(), 60_010);
        refresh.succeeded(100_000);
        refresh.on_missing_key();
        assert_eq!(refresh.due_ms(), 160_000);
    }
}
