//! Runtime statistics.

use std::time::Duration;

use crate::shard_runtime::{Backend, current};

/// A runtime's activity since the statistics were last taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// File reads.
    pub reads: u64,
    /// Bytes requested by those reads.
    pub read_bytes: u64,
    /// File writes.
    pub writes: u64,
    /// Bytes submitted by those writes.
    pub write_bytes: u64,
    /// Files and directories opened.
    pub opened: u64,
    /// Files and directories closed.
    pub closed: u64,
    /// Time spent running tasks.
    pub run_time: Duration,
    /// Time spent sleeping or spinning with no task to run.
    pub wait_time: Duration,
}

/// Returns and resets this shard's statistics.
#[must_use]
pub fn take_stats() -> Stats {
    let runtime = current();
    let mut stats = runtime.take_stats();
    if let Backend::Uring(_) = &runtime.backend {
        // glommio counts a nap as task run time.
        let ran = glommio::executor().executor_stats().executor_runtime();
        stats.run_time = ran.saturating_sub(stats.wait_time);
    }
    stats
}
