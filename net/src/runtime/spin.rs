//! Keeps an executor awake for a short time after activity.
//!
//! A spinning thread sees an event immediately, whereas a sleeping thread sees it late.
//! [`millrace_runtime`] implements the spinning and yields the core to other threads meanwhile.

use std::time::Duration;

/// Transfers above this size take so long that wake-up latency does not matter, while the CPU spent
/// on spinning does.
const BULK_BYTES: usize = 16 << 10;

/// The time an executor stays awake for an expected event.
#[derive(Clone, Copy, Debug)]
pub struct Spinner {
    spin: Duration,
}

impl Spinner {
    /// Keeps the executor awake for `spin` after each [`Spinner::record_activity`]. Zero disables spinning.
    #[must_use]
    pub fn new(spin: Duration) -> Self {
        Self { spin }
    }

    /// Returns the spin time; zero if spinning is disabled.
    #[must_use]
    pub fn spin(self) -> Duration {
        self.spin
    }

    /// Returns whether a transfer of `len` bytes is small enough to spin for the next one.
    #[must_use]
    pub fn is_small_transfer(len: usize) -> bool {
        len <= BULK_BYTES
    }

    /// Spins for the default time, because more activity is likely to follow.
    pub fn record_activity(self) {
        self.expect_within(self.spin);
    }

    /// Keeps the executor awake for `time`, unless spinning is disabled.
    pub fn expect_within(self, time: Duration) {
        if !self.spin.is_zero() {
            millrace_runtime::stay_awake(time);
        }
    }
}
