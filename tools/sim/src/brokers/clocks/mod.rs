//! Wrong wall clocks: random steps in histories, and a table of scripted cases.

mod features;
mod steps;
mod table;

pub(super) use steps::ClockSteps;
pub use table::{Case, Event, Hosts, Restart};

use std::time::Duration;

use millrace_runtime::simulated::{ProcessId, World};

use super::nemesis::START_WALL_TIME;

const DAY: i64 = 86_400;

/// Makes a process's wall clock wrong by this many seconds.
fn set_error(world: &World, process: ProcessId, seconds: i64) {
    let (now, error) = (
        START_WALL_TIME + world.age(),
        Duration::from_secs(seconds.unsigned_abs()),
    );
    world.set_wall(
        process,
        if seconds < 0 {
            now - error
        } else {
            now + error
        },
    );
}
