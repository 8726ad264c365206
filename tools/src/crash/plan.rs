//! The kill schedule for each cycle, derived from the seed.
//!
//! A seed reproduces the schedule, but not what the broker is doing at each kill, which depends on
//! the machine's timing.

use std::time::Duration;

use fastrand::Rng;

/// Maximum time for which a broker runs in a cycle before it is killed.
const MAX_RUN: Duration = Duration::from_millis(250);

/// Percentage of starts that a kill interrupts.
const EARLY_KILL_PERCENT: u8 = 30;

/// Percentage of cycles that wait for the writers before the run begins.
const AWAIT_WRITERS_PERCENT: u8 = 80;

/// Maximum number of consecutive interrupted starts.
const MAX_EARLY_KILLS: usize = 3;

/// Latest time of an early kill, as a multiple of the usual startup time. Most kills hit startup
/// and recovery, and some come just after the broker is ready.
const EARLY_KILL_SPAN: f64 = 1.3;

/// One cycle: some interrupted starts, and one run in which the broker serves and is then killed.
#[derive(Clone, Debug, PartialEq)]
pub struct Cycle {
    /// The kill time of each interrupted start, as a fraction of the usual startup time.
    pub early_kills: Vec<f64>,
    /// Whether the run begins after the writers have reconnected, so that the kill hits a loaded
    /// broker. Otherwise it begins immediately and the kill hits connecting clients.
    pub await_writers: bool,
    /// Time for which the broker serves before it is killed.
    pub run: Duration,
    /// The check to perform while the broker serves.
    pub check: Check,
}

/// The check that a cycle performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// Read nothing.
    Skip,
    /// Read everything before the kill.
    Full,
    /// Read everything with readers that the kill interrupts and that resume after the restart.
    Interrupted,
}

impl Cycle {
    /// Generates the next cycle.
    #[must_use]
    pub fn random(rng: &mut Rng) -> Self {
        let mut early_kills = Vec::new();
        while early_kills.len() < MAX_EARLY_KILLS && rng.u8(..100) < EARLY_KILL_PERCENT {
            early_kills.push(rng.f64() * EARLY_KILL_SPAN);
        }
        let check = match rng.u8(..10) {
            0..5 => Check::Full,
            5..7 => Check::Interrupted,
            _ => Check::Skip,
        };
        Self {
            early_kills,
            await_writers: rng.u8(..100) < AWAIT_WRITERS_PERCENT,
            run: MAX_RUN.mul_f64(rng.f64().powi(2)),
            check,
        }
    }

    /// Returns the number of kills in this cycle.
    #[must_use]
    pub fn kills(&self) -> u64 {
        self.early_kills.len() as u64 + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_makes_the_same_plan() {
        let plan = |seed| {
            let mut rng = Rng::with_seed(seed);
            (0..50).map(|_| Cycle::random(&mut rng)).collect::<Vec<_>>()
        };
        assert_eq!(plan(1), plan(1));
        assert_ne!(plan(1), plan(2));
    }

    #[test]
    fn every_cycle_kind_occurs_early() {
        let mut rng = Rng::with_seed(5);
        let cycles: Vec<_> = (0..60).map(|_| Cycle::random(&mut rng)).collect();
        for check in [Check::Skip, Check::Full, Check::Interrupted] {
            assert!(cycles.iter().any(|cycle| cycle.check == check), "{check:?}");
        }
        assert!(cycles.iter().any(|cycle| cycle.early_kills.len() > 1));
        assert!(cycles.iter().any(|cycle| cycle.early_kills.is_empty()));
    }
}
