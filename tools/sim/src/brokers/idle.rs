//! Checks that unused brokers are nearly idle. Counting task polls exposes spurious timers and busy
//! loops.

use std::time::Duration;

use millrace_runtime::simulated::ProcessId;

use super::history::{FIRST_CLIENT_ID, History};
use crate::trace::{Violation, ensure};

/// The time for work in progress to finish after the last client stops.
const QUIESCE_TIME: Duration = Duration::from_secs(2);

/// The duration of the measurement.
const MEASUREMENT_TIME: Duration = Duration::from_secs(2);

/// The maximum task polls per broker per second.
const MAX_POLLS: u64 = 2_000;

impl History {
    /// Stops all clients and checks that the brokers are idle.
    pub(super) fn check_idle(&self) -> Result<(), Violation> {
        for client in FIRST_CLIENT_ID..=self.last_client() {
            self.world.kill(ProcessId(client));
        }
        self.advance(QUIESCE_TIME)?;
        let before = self.world.polls();
        self.advance(MEASUREMENT_TIME)?;
        let polls = (self.world.polls() - before) / MEASUREMENT_TIME.as_secs();
        let brokers = self.brokers() as u64;
        tracing::debug!(polls, brokers, "polls in one idle second");
        ensure!(
            polls <= brokers * MAX_POLLS,
            "{brokers} idle brokers make {polls} polls per second"
        );
        Ok(())
    }
}
