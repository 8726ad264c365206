//! Steps the brokers' wall clocks during the fault phase of a history.
//!
//! Records, producers and offsets have their default retention of days, so the usual checkers report
//! a broker that expires them, or aborts a young transaction, because of a step.

use std::rc::Rc;
use std::time::Duration;

use millrace_runtime::simulated::World;

use super::{DAY, set_error};
use crate::brokers::machine::Machine;

/// The errors of a clock in seconds. Any two differ by more than a broker tolerates.
const ERRORS: [i64; 7] = [0, 10, 60, 600, 3 * 3_600, 40 * DAY, 3_650 * DAY];

/// The clock faults of one history.
pub(in crate::brokers) struct ClockSteps(fastrand::Rng);

impl ClockSteps {
    /// The settings of a history with steps. Clients keep the right time, which a broker that is
    /// behind would reject. The hold outlasts the faults, and ends before segments must be evicted.
    pub(in crate::brokers) const SETTINGS: &str = "\
        log.message.timestamp.after.max.ms = \"9223372036854775807\"\n\
        clock.step.hold.ms = \"40s\"\n";

    /// A broker honors a timestamp that is at most a minute ahead, so a clock with that error delays
    /// the eviction of a segment for as long.
    pub(in crate::brokers) const MAX_EVICTION_DELAY: Duration = Duration::from_secs(60);

    /// Returns the steps of every third history.
    pub(in crate::brokers) fn for_seed(seed: u64) -> Option<Self> {
        (seed % 3 == 1).then(|| Self(fastrand::Rng::with_seed(seed)))
    }

    /// Steps the clock of one broker or of all, or does nothing. Returns whether it has stepped one.
    pub(in crate::brokers) fn step(&mut self, world: &World, machines: &[Rc<Machine>]) -> bool {
        let random = &mut self.0;
        let error = ERRORS[random.usize(..ERRORS.len())] * if random.bool() { 1 } else { -1 };
        let one = random.usize(..machines.len());
        let chosen = match random.u8(..6) {
            0 | 1 => &machines[one..=one],
            // A step that every broker misses while it is down looks like downtime.
            2 if machines.iter().any(|it| it.is_serving() == Ok(true)) => machines,
            _ => return false,
        };
        for machine in chosen {
            set_error(world, machine.process, error);
        }
        true
    }

    /// Corrects all clocks.
    pub(in crate::brokers) fn correct(world: &World, machines: &[Rc<Machine>]) {
        for machine in machines {
            set_error(world, machine.process, 0);
        }
    }
}
