//! Detects pauses of the load generator itself, with a timer that no broker can delay.

use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The timer's interval. A pause is understated by at most this time.
const INTERVAL: Duration = Duration::from_millis(10);

/// A timer task on the clients' runtime. It ends when this value is dropped.
pub(crate) struct PauseDetector {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Duration>,
}

impl PauseDetector {
    pub(crate) fn start(from: Instant) -> Self {
        let (stop, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let (mut due, mut longest) = (from, Duration::ZERO);
            loop {
                let is_stopped = tokio::time::timeout_at(due.into(), &mut stopped)
                    .await
                    .is_ok();
                let now = Instant::now();
                longest = longest.max(now.saturating_duration_since(due));
                if is_stopped {
                    return longest;
                }
                due = now + INTERVAL;
            }
        });
        Self { stop, task }
    }

    /// Returns the longest time by which the timer was late.
    pub(crate) async fn end(self) -> Duration {
        drop(self.stop);
        self.task.await.expect("the timer task does not panic")
    }
}
