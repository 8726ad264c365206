//! A shard's access to the broker's [`ExpiryClock`].
//!
//! Steps are noticed when the clock is read, so an idle shard needs no timer for them, and nothing
//! can expire between a step and its detection.

use std::cell::Cell;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use millrace_model::{Now, Timestamp};

use super::expiry::{ExpiryClock, Sample};
use crate::notice::{Notified, Notify};

/// A shard reuses the lag for this long unless it sees a step, so that requests take no lock.
const MAX_LAG_AGE: Duration = Duration::from_millis(100);

/// The [`ExpiryClock`] that the shards of a broker share.
#[derive(Clone, Debug, Default)]
pub struct BrokerClock(Arc<OnceLock<Mutex<ExpiryClock>>>);

impl BrokerClock {
    /// Starts the clock, before any shard is built. `hold` is `clock.step.hold.ms`.
    pub(crate) fn start(&self, hold: Duration) -> MutexGuard<'_, ExpiryClock> {
        self.0
            .get_or_init(|| Mutex::new(ExpiryClock::new(exact_sample(), hold)));
        self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, ExpiryClock> {
        let clock = self.0.get().expect("shard 0 has started the clock");
        clock.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The clocks of a shard.
#[derive(Debug)]
pub struct ShardClock {
    broker: BrokerClock,
    started_at: Instant,
    /// The last lag of the expiry time in milliseconds, and when it was read.
    lag: Cell<Option<(i64, Sample)>>,
    /// A step that this shard has noticed first, and has not announced yet.
    step_ms: Cell<Option<i64>>,
    stepped: Notify,
    changed: Notify,
}

impl ShardClock {
    pub(crate) fn new(broker: BrokerClock) -> Self {
        Self {
            broker,
            started_at: millrace_runtime::now(),
            lag: Cell::new(None),
            step_ms: Cell::new(None),
            stepped: Notify::default(),
            changed: Notify::default(),
        }
    }

    /// Reads all clocks. They include the time by which `millrace dev` has advanced them.
    pub fn now(&self) -> Now {
        let now = sample();
        let is_current = |(_, at): &(i64, Sample)| {
            now.monotonic < at.monotonic + MAX_LAG_AGE && now.step_since(*at).is_none()
        };
        let (lag_ms, now) = match self.lag.get().filter(is_current) {
            Some((lag_ms, _)) => (lag_ms, now),
            None => self.update(|_| ()).1,
        };
        let uptime = now.monotonic.saturating_duration_since(self.started_at) + super::offset();
        let wall = super::adjust(now.wall_ms);
        Now {
            monotonic: Timestamp(i64::try_from(uptime.as_millis()).unwrap_or(i64::MAX)),
            wall,
            expiry: Timestamp(wall.0.saturating_sub(lag_ms).max(0)),
        }
    }

    /// Returns the time against which the age of stored data is measured.
    pub fn expiry(&self) -> Timestamp {
        self.now().expiry
    }

    /// Brings the broker's clock up to date, and accesses it.
    pub fn with<T>(&self, access: impl FnOnce(&mut ExpiryClock) -> T) -> T {
        self.update(access).0
    }

    /// Resolves when the clock has stepped or a hold has begun.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Wakes the tasks that wait for [`Self::changed`].
    pub fn notify_changed(&self) {
        self.changed.notify();
    }

    /// Waits for a step that this shard notices before the others, and returns it in milliseconds.
    pub(crate) async fn next_step(&self) -> i64 {
        loop {
            let stepped = self.stepped.notified();
            match self.step_ms.take() {
                Some(step_ms) => return step_ms,
                None => stepped.await,
            }
        }
    }

    /// Returns the result of `access`, and the lag with the reading to which it applies.
    fn update<T>(&self, access: impl FnOnce(&mut ExpiryClock) -> T) -> (T, (i64, Sample)) {
        let mut clock = self.broker.lock();
        // Sampled under the lock, so that the shards' samples arrive in order.
        let now = exact_sample();
        let step_ms = clock.observe(now);
        let result = access(&mut clock);
        let lag = (clock.lag_ms(), now);
        drop(clock);
        self.lag.set(Some(lag));
        if step_ms.is_some() {
            self.step_ms.set(step_ms);
            self.stepped.notify();
        }
        (result, lag)
    }
}

fn sample() -> Sample {
    Sample {
        monotonic: millrace_runtime::now(),
        wall_ms: i64::try_from(super::system_ms()).unwrap_or(i64::MAX),
    }
}

/// Takes a sample that no pause of the thread has split, which would look like a step.
fn exact_sample() -> Sample {
    loop {
        let now = sample();
        if millrace_runtime::elapsed(now.monotonic) < Duration::from_secs(1) {
            return now;
        }
    }
}
