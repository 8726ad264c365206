//! The clock and measurement window of a run. Times are offsets from the run's start on the
//! monotonic clock, so wall-clock steps have no effect.

use std::time::{Duration, Instant, SystemTime};

use crate::options::Load;

/// How long a run waits for outstanding records after its window ends. A stall at the very end is
/// still measured in full, but a slow or dead broker cannot block the run forever.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A clock relative to the start of a run.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    epoch: Instant,
}

impl Clock {
    /// Starts a clock at the current instant.
    #[must_use]
    pub fn start() -> Self {
        Self {
            epoch: Instant::now(),
        }
    }

    /// Creates a clock that reads zero until `epoch`.
    pub(crate) fn starting_at(epoch: Instant) -> Self {
        Self { epoch }
    }

    /// Returns the time since the start.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// Converts a run time to the time of day.
    pub(crate) fn wall_time(&self, time: Duration) -> SystemTime {
        SystemTime::now() + time - self.now()
    }

    /// Converts a run time to an `Instant`.
    #[must_use]
    pub fn at(&self, time: Duration) -> Instant {
        self.epoch + time
    }
}

/// The measured part of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Window {
    /// The start, inclusive.
    pub from: Duration,
    /// The end, exclusive, or `None` if the run ends by record count.
    pub to: Option<Duration>,
}

impl Window {
    /// Returns the load's window, which starts after the warm-up.
    #[must_use]
    pub fn new(load: &Load) -> Self {
        let from = load.warm_up();
        let to = match load.count {
            Some(_) => None,
            None => Some(from + load.duration()),
        };
        Self { from, to }
    }

    /// Returns a window that covers the whole run.
    #[must_use]
    pub fn all() -> Self {
        Self {
            from: Duration::ZERO,
            to: None,
        }
    }

    /// Returns whether a record scheduled at `due` is measured.
    #[must_use]
    pub fn contains(&self, due: Duration) -> bool {
        self.from <= due && self.is_before_end(due)
    }

    /// Returns whether `due` is before the end of the window.
    #[must_use]
    pub fn is_before_end(&self, due: Duration) -> bool {
        self.to.is_none_or(|to| due < to)
    }

    /// Returns when the run stops waiting, or `None` if it ends by count.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        Some(self.to? + DRAIN_TIMEOUT)
    }

    /// Returns the wall time for computing throughput: the window's length, or `until` if the last
    /// record arrived later.
    #[must_use]
    pub fn wall(&self, until: Duration) -> Duration {
        let length = self.to.map_or(Duration::ZERO, |to| to - self.from);
        length.max(until)
    }
}
