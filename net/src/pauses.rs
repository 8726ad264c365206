//! The pauses of a shard. The shard reports them, and the watchdog finds their causes.

use std::ops::Range;
use std::time::{Duration, Instant};

/// The shortest delay that counts as a pause. It is half the default period of a CPU quota.
pub const MIN_PAUSE: Duration = Duration::from_millis(50);

/// The reason why a shard did not serve its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseCause {
    /// The control group had used up its CPU quota.
    CpuQuota,
    /// Other threads had the CPU.
    RunQueue,
    /// The hypervisor withheld the CPU.
    Steal,
    /// The shard's own tasks ran or blocked.
    Task,
    /// The whole process was stopped or frozen.
    Stopped,
    /// The pause was too short to distinguish a blocked task from a stopped process.
    Unknown,
}

impl PauseCause {
    /// All causes, in discriminant order.
    pub const ALL: [Self; 6] = [
        Self::CpuQuota,
        Self::RunQueue,
        Self::Steal,
        Self::Task,
        Self::Stopped,
        Self::Unknown,
    ];

    /// Returns the name used in metrics and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::CpuQuota => "cpu_quota",
            Self::RunQueue => "run_queue",
            Self::Steal => "steal",
            Self::Task => "task",
            Self::Stopped => "stopped",
            Self::Unknown => "unknown",
        }
    }
}

/// A timer that fired late, and how its thread spent the time since it was set.
#[derive(Clone, Debug)]
pub struct Pause {
    /// From the timer's deadline until it fired.
    pub span: Range<Instant>,
    /// Time on a CPU.
    pub running: Duration,
    /// Time spent waiting for a CPU.
    pub waiting: Duration,
}

impl Pause {
    /// Returns the length of the pause.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.span.end - self.span.start
    }
}

/// The pauses that have one cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PauseTotal {
    /// Their number.
    pub count: u64,
    /// Their total length.
    pub time: Duration,
}

/// The totals, in the order of [`PauseCause::ALL`].
pub type PauseTotals = [PauseTotal; PauseCause::ALL.len()];

/// The state that a shard shares with the watchdog.
#[derive(Debug, Default)]
pub struct Pauses {
    /// Whether a watchdog is running.
    pub has_watchdog: bool,
    /// Whether the shard has traffic, and therefore detects its own pauses.
    pub has_timer: bool,
    /// The pauses that the watchdog has yet to attribute.
    pub pending: Vec<Pause>,
    /// The attributed pauses.
    pub totals: PauseTotals,
    /// The end of the last pause that a CPU quota caused.
    pub throttled_at: Option<Instant>,
}
