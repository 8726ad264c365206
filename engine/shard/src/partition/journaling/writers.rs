//! Counts the logs that write directly, and their total writing time, without a lock.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

// The models in `engine/broker/tests/models` compile this file with loom's atomic.
use super::AtomicU64;

/// Enough for 16 million logs. The other 40 bits hold differences of up to six days in microseconds.
const COUNT_BITS: u32 = 24;
const COUNT_MASK: u64 = (1 << COUNT_BITS) - 1;

/// The direct writers of the shards that share a journal.
#[derive(Debug)]
pub(super) struct DirectWriters {
    origin: Instant,
    /// The low bits count the writers. The high bits are the wrapping sum of all end times minus
    /// that of all start times. One word keeps the two consistent.
    state: AtomicU64,
}

/// The total writing time up to some instant. It wraps, so only differences have a meaning.
#[derive(Clone, Copy, Debug)]
pub(super) struct BusyTime(u64);

impl DirectWriters {
    pub(super) fn new(origin: Instant) -> Self {
        let state = AtomicU64::new(0);
        Self { origin, state }
    }

    /// Adds a writer, and returns the number of other writers.
    pub(super) fn start(&self, now: Instant) -> u32 {
        (self.state.fetch_add(self.term(now), Relaxed) & COUNT_MASK) as u32
    }

    /// Removes a writer.
    pub(super) fn end(&self, now: Instant) {
        self.state.fetch_sub(self.term(now), Relaxed);
    }

    pub(super) fn count(&self) -> u32 {
        (self.state.load(Relaxed) & COUNT_MASK) as u32
    }

    /// Returns the total writing time as if all current writers ended at `time`.
    pub(super) fn busy_until(&self, time: Instant) -> BusyTime {
        let state = self.state.load(Relaxed);
        BusyTime(state.wrapping_sub((state & COUNT_MASK).wrapping_mul(self.term(time))))
    }

    /// Returns what a writer that starts at `time` adds to the state.
    fn term(&self, time: Instant) -> u64 {
        let micros = time.saturating_duration_since(self.origin).as_micros() as u64;
        1_u64.wrapping_sub(micros << COUNT_BITS)
    }
}

impl BusyTime {
    /// Returns zero if the total has decreased, which happens if a shard records an end late.
    pub(super) fn since(self, earlier: Self) -> Duration {
        let micros = self.0.wrapping_sub(earlier.0).cast_signed() >> COUNT_BITS;
        Duration::from_micros(micros.max(0).cast_unsigned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn busy_time_includes_unfinished_writes_at_any_uptime() {
        let wrap = Duration::from_micros(1 << (64 - COUNT_BITS));
        for uptime in [Duration::ZERO, wrap / 2 - MS, wrap - MS, wrap * 100] {
            let origin = Instant::now();
            let (writers, start) = (DirectWriters::new(origin), origin + uptime);
            let before = writers.busy_until(start);
            assert_eq!(writers.start(start), 0);
            assert_eq!(writers.start(start + 2 * MS), 1);
            writers.end(start + 3 * MS);
            assert_eq!(writers.count(), 1);
            assert_eq!(writers.busy_until(start + 10 * MS).since(before), 11 * MS);
        }
    }

    #[test]
    fn a_late_end_does_not_make_the_next_interval_busy() {
        let start = Instant::now();
        let writers = DirectWriters::new(start);
        writers.start(start);
        let before = writers.busy_until(start + 10 * MS);
        writers.end(start + 9 * MS);
        assert!(writers.busy_until(start + 20 * MS).since(before).is_zero());
    }
}
