//! What sets one history of a cluster apart from the others.
//!
//! Some defects need several rare things at once, which a mix that is the same in all histories hardly ever brings together. So each history
//! has much of some things and nothing of others (Groce and others, "Swarm Testing", 2012).

use std::time::Duration;

/// For so long a follower that stores nothing may hold an acknowledgement up, in the most patient of climates.
pub(super) const LONGEST_LAG_MS: u32 = 30_000;

/// Bytes by which a long record is longer than others: twenty fill the memory of a shard that has little.
pub(super) const LONG: usize = 25_000;

/// See the module's documentation.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each is drawn by itself")]
pub(super) struct Climate {
    /// Shards have little memory, and at times producers send more than it holds.
    pub(super) is_tight: bool,
    /// For so long a follower may lag and stay in sync.
    lag_ms: u32,
    /// By so much longer a write may take on every disk, while things go wrong.
    pub(super) slow_disks: Duration,
    /// The longest time between two faults.
    pub(super) fault_every_ms: u64,
    /// One machine has too much to do and next to no space, and a topic there keeps little.
    pub(super) is_burdened: bool,
    /// Things happen while a change of an in-sync set is under way: see [`super::ambush`].
    pub(super) has_ambushes: bool,
    /// Topics come and go.
    pub(super) has_passing_topics: bool,
    /// Things happen to a coordinator right behind its answer.
    pub(super) strikes_coordinators: bool,
    /// Records are deleted that only memory holds.
    pub(super) deletes_cached: bool,
}

impl Climate {
    pub(super) fn draw(random: &mut fastrand::Rng) -> Self {
        let mut one_in = |count: u8| random.u8(..count) == 0;
        Self {
            is_tight: one_in(4),
            is_burdened: one_in(4),
            has_ambushes: one_in(3),
            has_passing_topics: one_in(4),
            strikes_coordinators: one_in(3),
            deletes_cached: one_in(4),
            lag_ms: [300, 1_200, LONGEST_LAG_MS][random.usize(..3)],
            slow_disks: Duration::from_millis([0, 0, 10, 50][random.usize(..4)]),
            fault_every_ms: random.u64(600..1_800),
        }
    }

    /// What its brokers are set to: times so short that a history sees them run out, and one coordinator for all groups.
    pub(super) fn settings(&self) -> String {
        let memory = match self.is_tight {
            true => "512KiB",
            false => "8MiB",
        };
        let retention_check = match self.is_burdened {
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
