//! The random configuration that distinguishes one cluster history from another.
//!
//! Some defects need several rare events at once, which a uniform fault mix almost never produces.
//! Each history therefore emphasizes some features and omits others (Groce et al., "Swarm Testing",
//! 2012).

use std::time::Duration;

/// The largest `replica.lag.time.max.ms` of any profile. A stalled follower can delay an
/// acknowledgement for this long.
pub(super) const MAX_LAG_MS: u32 = 30_000;

/// The extra bytes in a long record. Twenty such records fill a small shard's memory.
pub(super) const LONG_RECORD_PADDING: usize = 25_000;

/// The features and fault rates of one history.
#[derive(Clone, Copy, Debug)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each flag is chosen independently"
)]
pub(super) struct Profile {
    /// Whether shards have little memory, which producers sometimes exceed.
    pub(super) has_low_memory: bool,
    /// How long a follower may lag and stay in sync.
    lag_ms: u32,
    /// The maximum extra write latency on every disk during the fault phase.
    pub(super) extra_disk_latency: Duration,
    /// The longest time between two faults.
    pub(super) max_fault_interval_ms: u64,
    /// Whether one machine is overloaded and nearly out of space, with a topic that has short
    /// retention.
    pub(super) is_overloaded: bool,
    /// Whether faults are injected during ISR changes; see [`super::isr_faults`].
    pub(super) has_isr_faults: bool,
    /// Whether topics are repeatedly created and deleted.
    pub(super) has_transient_topics: bool,
    /// Whether faults hit a coordinator right after it responds.
    pub(super) has_coordinator_faults: bool,
    /// Whether records are deleted while they are only in memory.
    pub(super) deletes_cached: bool,
}

impl Profile {
    pub(super) fn random(random: &mut fastrand::Rng) -> Self {
        let mut one_in = |count: u8| random.u8(..count) == 0;
        Self {
            has_low_memory: one_in(4),
            is_overloaded: one_in(4),
            has_isr_faults: one_in(3),
            has_transient_topics: one_in(4),
            has_coordinator_faults: one_in(3),
            deletes_cached: one_in(4),
            lag_ms: [300, 1_200, MAX_LAG_MS][random.usize(..3)],
            extra_disk_latency: Duration::from_millis([0, 0, 10, 50][random.usize(..4)]),
            max_fault_interval_ms: random.u64(600..1_800),
        }
    }

    /// Returns the broker settings: timeouts short enough to expire within a history, and one
    /// coordinator for all groups.
    pub(super) fn settings(&self) -> String {
        let memory = match self.has_low_memory {
            true => "512KiB",
            false => "8MiB",
        };
        let retention_check = match self.is_overloaded {
            true => "100",
            false => "5m",
        };
        format!(
            "shard.memory.bytes = \"{memory}\"\n\
             message.max.bytes = \"128KiB\"\n\
             replica.lag.time.max.ms = \"{}\"\n\
             log.retention.check.interval.ms = \"{retention_check}\"\n\
             offsets.topic.num.partitions = 1\n\
             controller.quorum.voter.replace.ms = \"1500\"\n\
             group.min.session.timeout.ms = \"1s\"\n\
             group.consumer.session.timeout.ms = \"3s\"\n\
             group.consumer.heartbeat.interval.ms = \"300\"\n",
            self.lag_ms
        )
    }
}
