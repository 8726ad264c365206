//! Topic settings and their broker-level defaults, derived from [`TOPIC_SETTINGS`].

use std::sync::LazyLock;

use millrace_model::{SettingDefinition, TOPIC_SETTINGS, ValidValues};

use super::row::{Family, Row, boolean, double, int, list, long, string};

/// Broker-level defaults that only the configuration can set, not Kafka's admin tools.
const CONFIGURATION_ONLY: [&str; 2] = ["log.flush.interval.bytes", "log.write.caching"];

/// Kafka's internal topic setting, which is recognized but cannot be set.
const INTERNAL: Family = Family {
    help: "Log files and indexes.",
    no_effect_reason: Some("Millrace has its own log format, to which this does not apply"),
    rows: &[int("internal.segment.bytes").internal()],
};

/// The topic settings, one per family.
pub(super) static SETTINGS: LazyLock<Vec<Family>> = LazyLock::new(|| {
    let settings = TOPIC_SETTINGS.iter().map(|setting| {
        let row = row(setting.name, setting).defaults_from(setting.broker_names);
        Family {
            help: setting.help,
            no_effect_reason: setting.without_effect,
            rows: vec![row].leak(),
        }
    });
    settings.chain([INTERNAL]).collect()
});

/// The broker settings that provide topic defaults and can be changed at run time. A row in
/// `brokers` takes precedence; it is needed only where Kafka defines the two settings differently.
pub(super) static BROKER_DEFAULTS: LazyLock<Vec<Family>> = LazyLock::new(|| {
    let defaults = TOPIC_SETTINGS.iter().filter_map(|setting| {
        let name = setting.broker_name()?;
        let mut listed = super::all_settings(super::brokers::FAMILIES);
        if CONFIGURATION_ONLY.contains(&name) || listed.any(|known| known.row.name == name) {
            return None;
        }
        Some(Family {
            help: format!("Default of {}. {}", setting.name, setting.help).leak(),
            no_effect_reason: setting.without_effect,
            rows: vec![row(name, setting).cluster_wide()].leak(),
        })
    });
    defaults.collect()
});

/// Returns a row with the type, valid values and default of a topic setting.
fn row(name: &'static str, setting: &SettingDefinition) -> Row {
    let row = match setting.values {
        ValidValues::Boolean => boolean(name),
        ValidValues::Integer {
            min,
            max,
            or_minus_one,
            ..
        } => {
            let row = match max > i64::from(i32::MAX) {
                true => long(name),
                false => int(name),
            };
            match or_minus_one {
                true => row.within_or_minus_one(min, max),
                false => row.within(min, max),
            }
        }
        ValidValues::Fraction => double(name).within(0, 1),
        ValidValues::OneOf(names) => string(name).one_of(names),
        ValidValues::ListOf(names) => list(name).one_of(names),
        ValidValues::Replicas => list(name),
    };
    row.with_default(setting.default_value().leak())
}
