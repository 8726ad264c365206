//! The settings of Streams groups.

/// The effective settings of a Streams group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamsSettings {
    /// `group.streams.session.timeout.ms`.
    pub session_timeout_ms: u32,
    /// `group.streams.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: u32,
    /// `group.streams.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay_ms: u32,
    /// `group.streams.num.standby.replicas`.
    pub standby_replicas: u32,
    /// `group.streams.max.size`.
    pub max_size: u32,
}

/// A group's overrides of the broker's settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamsOverrides {
    session_timeout_ms: Option<u32>,
    heartbeat_interval_ms: Option<u32>,
    initial_rebalance_delay_ms: Option<u32>,
    standby_replicas: Option<u32>,
}

impl StreamsOverrides {
    /// Reads the overrides. `number` returns the value of a group setting, if it is set.
    pub fn read(number: impl Fn(&'static str) -> Option<u32>) -> Self {
        Self {
            session_timeout_ms: number("streams.session.timeout.ms"),
            heartbeat_interval_ms: number("streams.heartbeat.interval.ms"),
            initial_rebalance_delay_ms: number("streams.initial.rebalance.delay.ms"),
            standby_replicas: number("streams.num.standby.replicas"),
        }
    }
}

impl StreamsSettings {
    pub(crate) fn with(self, overrides: StreamsOverrides) -> Self {
        let (interval, delay) = (
            overrides.heartbeat_interval_ms,
            overrides.initial_rebalance_delay_ms,
        );
        Self {
            session_timeout_ms: overrides
                .session_timeout_ms
                .unwrap_or(self.session_timeout_ms),
            heartbeat_interval_ms: interval.unwrap_or(self.heartbeat_interval_ms),
            initial_rebalance_delay_ms: delay.unwrap_or(self.initial_rebalance_delay_ms),
            standby_replicas: overrides.standby_replicas.unwrap_or(self.standby_replicas),
            max_size: self.max_size,
        }
    }
}

impl Default for StreamsSettings {
    /// Kafka's defaults, except that the group size is bounded.
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            initial_rebalance_delay_ms: 3_000,
            standby_replicas: 0,
            max_size: 10_000,
        }
    }
}
