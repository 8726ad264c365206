//! Spins for events that usually arrive soon, while yielding the core to other threads.

use std::time::{Duration, Instant};

/// A yield that takes longer than this means that another thread needs the core. An uncontended
/// yield takes under a microsecond, and the kernel threads that complete the awaited writes take 10
/// to 30.
const CONTENDED_YIELD: Duration = Duration::from_micros(50);

/// How long spinning is disabled after such a yield.
const BACK_OFF: Duration = Duration::from_millis(10);

/// Tracks whether a shard may spin.
#[derive(Debug, Default)]
pub(crate) struct SpinState {
    not_before: Option<Instant>,
}

impl SpinState {
    pub(crate) fn may_spin(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|not_before| now >= not_before)
    }

    /// Spins until `until` or until `has_events` returns true, yielding the core in each iteration.
    pub(crate) fn spin(&mut self, now: Instant, until: Instant, has_events: impl Fn() -> bool) {
        let mut yielded_at = now;
        while !has_events() {
            std::thread::yield_now();
            let resumed_at = Instant::now();
            if resumed_at - yielded_at > CONTENDED_YIELD {
                self.not_before = Some(resumed_at + BACK_OFF);
                return;
            }
            if resumed_at >= until {
                return;
            }
            yielded_at = resumed_at;
        }
    }
}
