//! Clocks that follow virtual time in a simulation, and the check for when a long task should
//! yield.

use std::time::{Duration, Instant, SystemTime};

/// Returns the current time of the monotonic clock.
#[inline]
#[must_use]
pub fn now() -> Instant {
    #[cfg(feature = "simulated")]
    if let Some(now) = crate::simulated::now() {
        return now;
    }
    Instant::now()
}

/// Returns the monotonic time since `since`.
#[inline]
#[must_use]
pub fn elapsed(since: Instant) -> Duration {
    now().saturating_duration_since(since)
}

/// Returns the wall-clock time since the Unix epoch. It may jump in either direction.
#[inline]
#[must_use]
pub fn wall() -> Duration {
    #[cfg(feature = "simulated")]
    if let Some(wall) = crate::simulated::wall() {
        return wall;
    }
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    // A clock set before 1970 reads as zero instead of failing.
    since.unwrap_or_default()
}

/// Returns whether work that started at `started_at` has run for `time_slice` and should yield.
///
/// Unbounded loops must use this instead of [`now`]. In a simulation, time does not advance while a
/// task is polled, but this still returns true after some number of calls.
#[inline]
#[must_use]
pub fn is_over(started_at: Instant, time_slice: Duration) -> bool {
    #[cfg(feature = "simulated")]
    if crate::simulated::should_yield() {
        return true;
    }
    // A comparison of instants costs much less than their difference.
    let until = started_at.checked_add(time_slice);
    until.is_some_and(|until| now() >= until)
}
