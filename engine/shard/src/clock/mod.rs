//! A broker's clocks, including the offset by which `millrace dev` has advanced them.
//!
//! | clock | read with | used for |
//! | --- | --- | --- |
//! | wall | [`timestamp`] | times that are stored, shown, or compared with a client's |
//! | monotonic | [`ShardClock::now`] | timeouts of members and transactions |
//! | expiry | [`ShardClock::expiry`] | every deletion by age |
//!
//! Connections and cluster liveness use `millrace_runtime::now`, which cannot be advanced.
//!
//! **Invariant:** only a `millrace dev` process advances the clock, because all brokers in a
//! process share it.

mod expiry;
mod shard_clock;

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use millrace_model::Timestamp;

pub use expiry::{ClockReport, ExpiryClock};
pub use shard_clock::{BrokerClock, ShardClock};

/// Milliseconds by which this clock is ahead of the system clock.
static AHEAD_MS: AtomicI64 = AtomicI64::new(0);

/// The system time at which the clock was frozen, or [`NOT_FROZEN`].
static FROZEN_AT_MS: AtomicI64 = AtomicI64::new(NOT_FROZEN);

const NOT_FROZEN: i64 = i64::MIN;

/// Returns the current time. A system time before 1970 is reported as 1970.
pub fn timestamp() -> Timestamp {
    adjust(i64::try_from(millrace_runtime::wall().as_millis()).unwrap_or(i64::MAX))
}

/// Applies the changes of `millrace dev` to a system time.
fn adjust(system_ms: i64) -> Timestamp {
    let system = match FROZEN_AT_MS.load(Ordering::Relaxed) {
        NOT_FROZEN => system_ms,
        frozen_at => frozen_at,
    };
    Timestamp(system.saturating_add(AHEAD_MS.load(Ordering::Relaxed)))
}

/// Returns the system time in milliseconds since the Unix epoch. It is never advanced or frozen.
pub fn system_ms() -> u64 {
    u64::try_from(millrace_runtime::wall().as_millis()).unwrap_or(u64::MAX)
}

/// Returns the total time by which the clock has been advanced.
pub fn offset() -> Duration {
    Duration::from_millis(AHEAD_MS.load(Ordering::Relaxed).unsigned_abs())
}

/// Returns the time remaining until `at`, or `None` if the clock is frozen before `at`.
pub fn until(at: Timestamp) -> Option<Duration> {
    let millis = u64::try_from(at.0.saturating_sub(timestamp().0)).unwrap_or(0);
    let will_elapse = millis == 0 || FROZEN_AT_MS.load(Ordering::Relaxed) == NOT_FROZEN;
    will_elapse.then_some(Duration::from_millis(millis))
}

/// Advances the clock. Returns `false` and changes nothing if the total offset would exceed `max`.
/// The caller must wake the tasks whose deadlines have passed.
pub fn advance(delta: Duration, max: Duration) -> bool {
    let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let result = AHEAD_MS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |offset_ms| {
        let offset_ms = offset_ms.checked_add(millis(delta))?;
        (offset_ms <= millis(max)).then_some(offset_ms)
    });
    result.is_ok()
}

/// Freezes the clock, so that it moves only when it is advanced explicitly.
pub fn freeze() {
    FROZEN_AT_MS.store(timestamp().0, Ordering::Relaxed);
}
