//! The broker's group settings, named as in Kafka.

use millrace_model::SHORT_BATCH_LEN;

use crate::streams::{StreamsOverrides, StreamsSettings};

/// `group.consumer.migration.policy`: the protocol changes allowed for a non-empty group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MigrationPolicy {
    /// Upgrades and downgrades. Kafka's default.
    #[default]
    Bidirectional,
    /// Only from the classic protocol to the consumer protocol.
    Upgrade,
    /// Only from the consumer protocol to the classic protocol.
    Downgrade,
    /// No migration.
    Disabled,
}

/// A server-side assignor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AssignorName {
    /// `uniform`: balanced and sticky.
    Uniform,
    /// `range`: per topic, in contiguous ranges, co-partitioned.
    Range,
}

/// The coordinator's settings. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// `group.min.session.timeout.ms`.
    pub min_session_timeout_ms: u32,
    /// `group.max.session.timeout.ms`.
    pub max_session_timeout_ms: u32,
    /// `group.initial.rebalance.delay.ms`: how long an empty classic group waits for more members.
    pub initial_rebalance_delay_ms: u32,
    /// `group.heartbeat.hold.max.ms`: how long a classic member's heartbeat response may be held. 0
    /// disables holding.
    pub heartbeat_hold_max_ms: u32,
    /// `group.max.size`: maximum members of a classic group.
    pub max_size: u32,
    /// The settings of Streams groups.
    pub streams: StreamsSettings,
    /// `group.consumer.session.timeout.ms`.
    pub consumer_session_timeout_ms: u32,
    /// `group.consumer.heartbeat.interval.ms`, which the broker sends to members.
    pub consumer_heartbeat_interval_ms: u32,
    /// `group.consumer.max.size`: maximum members of a consumer-protocol group.
    pub consumer_max_size: u32,
    /// `group.consumer.assignors`. The first is the default.
    pub consumer_assignors: Vec<AssignorName>,
    /// `group.consumer.migration.policy`.
    pub migration: MigrationPolicy,
    /// `offsets.retention.minutes`, in milliseconds: how long offsets of an empty group are kept.
    pub offsets_retention_ms: u64,
    /// `offset.metadata.max.bytes`.
    pub offset_metadata_max_bytes: u32,
    /// Maximum bytes of one write to the log. Requests that need more are rejected.
    pub max_write_bytes: usize,
    /// Maximum groups per coordinator, to bound memory. Further groups are rejected with
    /// `COORDINATOR_NOT_AVAILABLE`.
    pub max_groups: u32,
    /// The settings of share groups.
    pub share: crate::share::ShareSettings,
}

/// A group's overrides of the broker's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupOverrides {
    /// The `streams.*` settings.
    pub streams: StreamsOverrides,
    /// `consumer.session.timeout.ms`.
    pub session_timeout_ms: Option<u32>,
    /// `consumer.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: Option<u32>,
    /// The overrides for a share group, as names and values.
    pub share: Vec<(String, String)>,
}

impl GroupSettings {
    /// Returns these settings with a group's overrides applied.
    #[must_use]
    pub(crate) fn with(&self, overrides: &GroupOverrides) -> Self {
        let session = overrides.session_timeout_ms;
        let interval = overrides.heartbeat_interval_ms;
        Self {
            streams: self.streams.with(overrides.streams),
            consumer_session_timeout_ms: session.unwrap_or(self.consumer_session_timeout_ms),
            consumer_heartbeat_interval_ms: interval.unwrap_or(self.consumer_heartbeat_interval_ms),
            share: self.share.clone().with(
                overrides
                    .share
                    .iter()
                    .map(|(name, value)| (&**name, &**value)),
            ),
            ..self.clone()
        }
    }
}

impl Default for GroupSettings {
    /// Kafka's defaults, except for two that delay rebalances. The initial rebalance delay is
    /// short, and consumer-protocol members heartbeat every second instead of every 5 s, because
    /// they learn of changes only from heartbeats.
    fn default() -> Self {
        Self {
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 1_800_000,
            initial_rebalance_delay_ms: 100,
            heartbeat_hold_max_ms: 5_000,
            max_size: 10_000,
            streams: StreamsSettings::default(),
            consumer_session_timeout_ms: 45_000,
            consumer_heartbeat_interval_ms: 1_000,
            consumer_max_size: 10_000,
            consumer_assignors: vec![AssignorName::Uniform, AssignorName::Range],
            migration: MigrationPolicy::Bidirectional,
            offsets_retention_ms: 7 * 24 * 60 * 60 * 1000,
            offset_metadata_max_bytes: 4096,
            max_write_bytes: SHORT_BATCH_LEN,
            max_groups: 100_000,
            share: crate::share::ShareSettings::default(),
        }
    }
}
