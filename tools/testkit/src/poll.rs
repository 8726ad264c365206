//! Waits for a condition by polling.

use std::time::{Duration, Instant};

/// Only a hang reaches this timeout, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// The result of one attempt. `true` and `Some` end the wait.
pub trait Outcome {
    type Value;

    fn into_value(self) -> Option<Self::Value>;
}

impl Outcome for bool {
    type Value = ();

    fn into_value(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_value(self) -> Self {
        self
    }
}

/// Repeats `attempt` until it succeeds, and returns its value. Panics with `description` after two minutes.
#[track_caller]
pub fn eventually<O: Outcome>(description: &str, attempt: impl FnMut() -> O) -> O::Value {
    eventually_within(TIMEOUT, description, attempt)
}

/// Like [`eventually`], with another timeout. Use it if a timer of the broker, such as a session
/// timeout, would also satisfy the condition after a longer wait.
#[track_caller]
pub fn eventually_within<O: Outcome>(
    timeout: Duration,
    description: &str,
    mut attempt: impl FnMut() -> O,
) -> O::Value {
    let deadline = Instant::now() + timeout;
    loop {
        let started_at = Instant::now();
        if let Some(value) = attempt().into_value() {
            return value;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {timeout:?} waiting for: {description}"
        );
        // An expensive attempt is followed by a longer pause, which leaves CPU time to the brokers.
        std::thread::sleep(started_at.elapsed().clamp(MIN_PAUSE, MAX_PAUSE));
    }
}
