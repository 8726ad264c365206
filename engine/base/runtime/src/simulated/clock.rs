//! Virtual time, and each process's view of it.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The nominal wall-clock time at the start of a simulation.
const INITIAL_WALL_TIME: Duration = Duration::from_secs(1_700_000_000);

/// Maximum initial error of a wall clock.
const WALL_ERROR: Duration = Duration::from_secs(1);

/// Maximum uptime of a machine at the start of a simulation.
const UPTIME: Duration = Duration::from_secs(5);

/// A clock rate of 1, in millionths.
const MILLION: u64 = 1_000_000;

/// Maximum drift of a clock from virtual time, in millionths.
const DRIFT: u64 = 30_000;

/// Nanoseconds since the start of the simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Moment(pub(super) u64);

impl Moment {
    pub(super) fn after(self, time: Duration) -> Self {
        let nanos = u64::try_from(time.as_nanos()).ok();
        let moment = nanos.and_then(|nanos| self.0.checked_add(nanos));
        Self(moment.expect("a simulation lasts at most 500 years"))
    }

    pub(super) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0 - earlier.0)
    }
}

/// The clocks of one process. They keep running across restarts.
#[derive(Debug)]
pub(super) struct Clock {
    /// The monotonic time at the start of the simulation.
    first: Instant,
    /// The rate relative to virtual time, in millionths.
    rate: u64,
    /// When the wall clock was last set, and to what value.
    wall: Cell<(Moment, Duration)>,
}

impl Clock {
    /// Creates a random clock for a simulation that started at the real time `started_at`.
    pub(super) fn random(started_at: Instant, random: &mut fastrand::Rng) -> Self {
        let mut up_to = |max: Duration| max.mul_f64(random.f64());
        let (uptime, wall_error) = (up_to(UPTIME), up_to(WALL_ERROR));
        Self {
            first: started_at + uptime,
            rate: random.u64(MILLION - DRIFT..=MILLION + DRIFT),
            wall: Cell::new((Moment(0), INITIAL_WALL_TIME + wall_error)),
        }
    }

    /// Returns the clock's reading at `moment`.
    pub(super) fn now(&self, moment: Moment) -> Instant {
        let nanos = u128::from(moment.0) * u128::from(self.rate) / u128::from(MILLION);
        self.first + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Returns the first moment at which the clock reads `at` or later.
    pub(super) fn moment_of(&self, at: Instant) -> Moment {
        let nanos = at.saturating_duration_since(self.first).as_nanos();
        let moment = (nanos * u128::from(MILLION)).div_ceil(u128::from(self.rate));
        Moment(u64::try_from(moment).unwrap_or(u64::MAX))
    }

    pub(super) fn wall(&self, moment: Moment) -> Duration {
        let (set, to) = self.wall.get();
        to + moment.since(set)
    }

    pub(super) fn set_wall(&self, moment: Moment, to: Duration) {
        self.wall.set((moment, to));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_reaches_a_time_at_the_computed_instant() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..10_000 {
            let clock = Clock::random(Instant::now(), &mut random);
            let max = 1 << random.u32(1..60);
            let at = clock.first + Duration::from_nanos(random.u64(1..max));
            let moment = clock.moment_of(at);
            assert!(clock.now(moment) >= at);
            assert!(clock.now(Moment(moment.0 - 1)) < at);
        }
    }

    #[test]
    fn a_wall_clock_continues_from_the_time_it_was_set_to() {
        let clock = Clock::random(Instant::now(), &mut fastrand::Rng::with_seed(1));
        let second = Duration::from_secs(1);
        let (set, later) = (Moment(0).after(second), Moment(0).after(3 * second));
        clock.set_wall(set, 10 * second);
        assert_eq!(clock.wall(later), 12 * second);
    }
}
