//! How a shard's thread spent an interval.

use crate::ShardDocument;

/// Percentages that add up to 100. `busy` and `spin` together are the kernel's CPU time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ShardTime {
    /// Working on a CPU.
    pub busy: f64,
    /// Polling for events on a CPU.
    pub spin: f64,
    /// Runnable, but without a CPU.
    pub wait: f64,
    /// Asleep, blocked or stopped.
    pub sleep: f64,
}

impl ShardTime {
    /// The counter of shard 0 that has the CPU time of all threads of its broker.
    pub const PROCESS_CPU: &'static str = "process_cpu_microseconds";

    /// Divides `seconds` of thread time, given the increase of the counters in that time.
    #[must_use]
    pub fn new(shard: &ShardDocument, seconds: f64) -> Self {
        let percent = |name: &str| {
            let micros = shard.counters.get(name).copied().unwrap_or(0);
            (micros as f64 / 1e4 / seconds.max(f64::EPSILON)).min(100.0)
        };
        let running = percent("cpu_microseconds");
        // Task time is elapsed time, which includes preemption.
        let busy = percent("task_microseconds").min(running);
        let wait = percent("run_queue_microseconds").min(100.0 - running);
        Self {
            busy,
            spin: running - busy,
            wait,
            sleep: 100.0 - running - wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preempted_task_is_waiting_and_not_busy() {
        let counters = [("cpu", 40_000), ("task", 240_000), ("run_queue", 300_000)];
        let counters = counters
            .map(|(name, us)| (format!("{name}_microseconds"), us))
            .into();
        let time = ShardTime::new(
            &ShardDocument {
                counters,
                ..ShardDocument::default()
            },
            1.0,
        );
        assert_eq!(
            [time.busy, time.spin, time.wait, time.sleep],
            [4.0, 0.0, 30.0, 66.0]
        );
    }
}
