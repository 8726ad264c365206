//! Consumer group settings: their value types and their conversion for the coordinator.

use std::time::Duration;

use millrace_groups::share::ShareSettings;
use millrace_groups::streams::StreamsSettings;
use millrace_groups::{AssignorName, GroupSettings, MigrationPolicy};

use super::keys::Config;
use super::value::{Expected, Period, Setting};

/// The server-side assignors, such as `uniform,range`. The first is the default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignors(pub Vec<AssignorName>);

impl Setting for Assignors {
    fn parse(text: &str) -> Result<Self, Expected> {
        const EXPECTED: &str = "one or both of uniform and range, for example uniform,range";
        let mut names = Vec::new();
        for name in text.split(',') {
            let name = match name.trim() {
                "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => {
                    AssignorName::Uniform
                }
                "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => {
                    AssignorName::Range
                }
                _ => return Err(EXPECTED.into()),
            };
            if names.contains(&name) {
                return Err(EXPECTED.into());
            }
            names.push(name);
        }
        Ok(Self(names))
    }

    fn text(&self) -> String {
        let names = self.0.iter().map(|name| match name {
            AssignorName::Uniform => "uniform",
            AssignorName::Range => "range",
        });
        names.collect::<Vec<_>>().join(",")
    }
}

impl Setting for MigrationPolicy {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text.to_ascii_lowercase().as_str() {
            "bidirectional" => Ok(Self::Bidirectional),
            "upgrade" => Ok(Self::Upgrade),
            "downgrade" => Ok(Self::Downgrade),
            "disabled" => Ok(Self::Disabled),
            _ => Err("bidirectional, upgrade, downgrade or disabled".into()),
        }
    }

    fn text(&self) -> String {
        let name = match self {
            Self::Bidirectional => "bidirectional",
            Self::Upgrade => "upgrade",
            Self::Downgrade => "downgrade",
            Self::Disabled => "disabled",
        };
        name.to_owned()
    }
}

impl Config {
    /// Returns the settings for a group coordinator.
    #[must_use]
    pub fn group_settings(&self) -> GroupSettings {
        let minutes = u64::from(self.offsets_retention_minutes.0.get());
        let retention = Duration::from_secs(60 * minutes);
        GroupSettings {
            min_session_timeout_ms: millis(self.group_min_session_timeout),
            max_session_timeout_ms: millis(self.group_max_session_timeout),
            initial_rebalance_delay_ms: millis(self.group_initial_rebalance_delay),
            heartbeat_hold_max_ms: millis(self.group_heartbeat_hold_max),
            max_size: self.group_max_size.get(),
            streams: StreamsSettings {
                session_timeout_ms: millis(self.group_streams_session_timeout),
                heartbeat_interval_ms: millis(self.group_streams_heartbeat_interval),
                initial_rebalance_delay_ms: millis(self.group_streams_initial_rebalance_delay),
                standby_replicas: self.group_streams_num_standby_replicas,
                max_size: self.group_streams_max_size.get(),
            },
            consumer_session_timeout_ms: millis(self.group_consumer_session_timeout),
            consumer_heartbeat_interval_ms: millis(self.group_consumer_heartbeat_interval),
            consumer_max_size: self.group_consumer_max_size.get(),
            consumer_assignors: self.group_consumer_assignors.0.clone(),
            migration: self.group_consumer_migration_policy,
            offsets_retention_ms: Period(retention).as_millis(),
            offset_metadata_max_bytes: u32::try_from(self.offset_metadata_max_bytes.0)
                .unwrap_or(u32::MAX),
            share: self.share_settings(),
            ..GroupSettings::default()
        }
    }

    /// Returns the settings of a share group without overrides.
    #[must_use]
    pub fn share_settings(&self) -> ShareSettings {
        let configured = self.settings_of_kafka.iter();
        ShareSettings::default().with(configured.map(|(name, value)| (*name, &**value)))
    }

    /// Returns a description of the first conflict among the group settings, if any.
    pub(super) fn group_conflict(&self) -> Option<&'static str> {
        if self.group_min_session_timeout > self.group_max_session_timeout {
            return Some("group.min.session.timeout.ms is above group.max.session.timeout.ms");
        }
        if self.group_streams_heartbeat_interval >= self.group_streams_session_timeout {
            return Some(
                "group.streams.heartbeat.interval.ms is not below group.streams.session.timeout.ms",
            );
        }
        if self.group_consumer_heartbeat_interval >= self.group_consumer_session_timeout {
            return Some(
                "group.consumer.heartbeat.interval.ms is not below group.consumer.session.timeout.ms",
            );
        }
        let share = self.share_settings();
        if share.heartbeat_interval_ms >= share.session_timeout_ms {
            return Some(
                "group.share.heartbeat.interval.ms is not below group.share.session.timeout.ms",
            );
        }
        if share.retry_backoff_ms > share.retry_backoff_max_ms {
            return Some("group.share.retry.backoff.ms is above group.share.retry.backoff.max.ms");
        }
        None
    }
}

fn millis(period: Period) -> u32 {
    u32::try_from(period.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::Layers;
    use super::*;

    #[test]
    fn defaults_match_the_coordinator() {
        let config = Layers::default()
            .build()
            .expect("defaults are legal")
            .config;
        assert_eq!(config.group_settings(), GroupSettings::default());
    }

    #[test]
    fn the_reported_share_defaults_are_those_in_effect() {
        for setting in crate::catalogue::brokers().chain(crate::catalogue::groups()) {
            let reported = setting.row.default.map(|value| (setting.row.name, value));
            assert_eq!(
                ShareSettings::default().with(reported),
                ShareSettings::default()
            );
        }
    }

    #[test]
    fn assignor_names_are_unique() {
        let parsed = Assignors::parse("range, uniform");
        assert_eq!(
            parsed,
            Ok(Assignors(vec![AssignorName::Range, AssignorName::Uniform]))
        );
        for text in ["", "range,range", "sticky"] {
            assert!(Assignors::parse(text).is_err(), "{text}");
        }
    }
}
