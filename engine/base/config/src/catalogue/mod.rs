//! Tables of all Kafka 4.3 settings for topics, brokers, groups and client metrics subscriptions.
//!
//! A [`Row`] holds a setting's Kafka definition: name, type, default, valid values and update mode.
//! A [`Family`] states whether Millrace implements its settings. The tables have three users:
//! - The configuration loader, which reads Kafka's `server.properties` and looks names up with
//!   [`broker`]. A row with [`Row::alias_of`] is converted to that key and unit. Other settings
//!   that are not configuration keys are stored as text, where the broker reads the ones it
//!   implements and DescribeConfigs reports the rest.
//! - DescribeConfigs.
//! - AlterConfigs, which rejects the same values as Kafka ([`Row::canonical`]).
//!
//! A setting that asks for protection is either implemented or rejected ([`Row::tolerated`]). It is
//! read-only unless dynamic changes take effect too.
//!
//! Names, types, defaults and ranges are Kafka's. Where Millrace has a different default, the
//! configuration defines it. Topic settings are derived from [`millrace_model::TOPIC_SETTINGS`].

mod brokers;
mod client_metrics;
mod groups;
mod row;
mod share;
mod topics;

pub use row::{Constraint, DynamicUpdateMode, Family, Kind, Row, Unit};

/// Looks up a broker setting by its Kafka name.
#[must_use]
pub fn broker(name: &str) -> Option<Setting> {
    brokers().find(|setting| setting.row.name == name)
}

/// Returns all broker settings.
pub fn brokers() -> impl Iterator<Item = Setting> {
    all_settings(brokers::FAMILIES).chain(topics::BROKER_DEFAULTS.iter().flat_map(settings_of))
}

/// Looks up a topic setting by name.
#[must_use]
pub fn topic(name: &str) -> Option<Setting> {
    topics().find(|setting| setting.row.name == name)
}

/// Returns the topic setting for which `broker_setting` provides the default.
#[must_use]
pub fn topic_with_default_from(broker_setting: &str) -> Option<&'static str> {
    let mut settings = topics();
    let found = settings.find(|setting| setting.row.defaults_from.contains(&broker_setting));
    found.map(|setting| setting.row.name)
}

/// Looks up a per-group setting by name.
#[must_use]
pub fn group(name: &str) -> Option<Setting> {
    groups().find(|setting| setting.row.name == name)
}

/// Returns all topic settings, including those specific to Millrace.
pub fn topics() -> impl Iterator<Item = Setting> {
    topics::SETTINGS.iter().flat_map(settings_of)
}

/// Returns all per-group settings.
pub fn groups() -> impl Iterator<Item = Setting> {
    all_settings(&[groups::FAMILIES, share::GROUP])
}

/// Returns all settings of a client metrics subscription.
pub fn client_metrics() -> impl Iterator<Item = Setting> {
    all_settings(&[client_metrics::FAMILIES])
}

/// A row together with its family.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The setting's Kafka definition.
    pub row: &'static Row,
    /// The family, which states whether the setting is implemented.
    pub family: &'static Family,
}

impl Setting {
    /// Returns the reason the setting has no effect, or `None` if it is implemented.
    #[must_use]
    pub fn no_effect_reason(&self) -> Option<&'static str> {
        self.family.no_effect_reason
    }
}

fn all_settings(files: &'static [&'static [Family]]) -> impl Iterator<Item = Setting> {
    let families = files.iter().flat_map(|families| families.iter());
    families.flat_map(settings_of)
}

fn settings_of(family: &'static Family) -> impl Iterator<Item = Setting> {
    family.rows.iter().map(move |row| Setting { row, family })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn each_setting_is_unique_and_has_a_valid_default_and_description() {
        let resources: [Vec<Setting>; 4] = [
            brokers().collect(),
            topics().collect(),
            groups().collect(),
            client_metrics().collect(),
        ];
        for settings in resources {
            let mut names = HashSet::new();
            for setting in settings {
                let row = setting.row;
                assert!(names.insert(row.name), "{} is listed twice", row.name);
                assert!(setting.documentation().ends_with('.'), "{}", row.name);
                if let Some(default) = row.default {
                    assert_eq!(
                        row.canonical(default).as_deref(),
                        Ok(default),
                        "{}",
                        row.name
                    );
                }
            }
        }
    }

    #[test]
    fn kafka_settings_are_known() {
        assert!(brokers().count() >= 360 && topics().count() >= 34);
        let threads = broker("num.io.threads").unwrap();
        assert_eq!(threads.row.update_mode, DynamicUpdateMode::ClusterWide);
        assert!(threads.no_effect_reason().is_some());
        let hours = broker("log.retention.hours").unwrap();
        assert_eq!(hours.row.alias_of, Some(("log.retention.ms", Unit::Hours)));
        assert!(broker("log.retention.hour").is_none());
    }
}
