//! Error messages and suggestions for unknown topic setting names.

use super::{SettingDefinition, TOPIC_SETTINGS, TopicSettings};

/// Broker-level aliases and commonly mistaken names, each with the topic setting and the
/// factor that converts to its unit.
const ALIASES: &[(&str, &str, u64)] = &[
    ("compression.codec", "compression.type", 1),
    ("log.retention.days", "retention.ms", DAY),
    ("log.retention.hours", "retention.ms", HOUR),
    ("log.retention.minutes", "retention.ms", MINUTE),
    ("log.roll.hours", "segment.ms", HOUR),
    ("log.roll.jitter.hours", "segment.jitter.ms", HOUR),
    ("max.message.size", "max.message.bytes", 1),
    ("retention", "retention.ms", 1),
    ("retention.days", "retention.ms", DAY),
    ("retention.hours", "retention.ms", HOUR),
    ("retention.minutes", "retention.ms", MINUTE),
    ("retention.seconds", "retention.ms", 1000),
    ("retention.size", "retention.bytes", 1),
    ("segment.hours", "segment.ms", HOUR),
    ("segment.size", "segment.bytes", 1),
    (
        "unclean.leader.election",
        "unclean.leader.election.enable",
        1,
    ),
    ("min.isr", "min.insync.replicas", 1),
];

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Name suffixes that denote a unit. Names with different units are different settings, not typos.
const UNITS: [&str; 22] = [
    "bytes", "kb", "mb", "gb", "kib", "mib", "gib", "messages", "ns", "us", "ms", "s", "sec",
    "seconds", "min", "minutes", "h", "hours", "d", "days", "ratio", "percent",
];

/// Returns the error message for an unknown name. It suggests the topic-level equivalent or a
/// similarly spelled setting, if there is one.
pub(super) fn unknown_name_message(name: &str, value: &str) -> String {
    let name = name.trim().to_ascii_lowercase();
    if let Some(setting) = SettingDefinition::find(&name) {
        return format!("there is no such setting; it is spelled {}", setting.name);
    }
    let by_broker_name =
        SettingDefinition::with_broker_name(&name).map(|setting| (setting.name, 1));
    let alias = ALIASES.iter().find(|(alias, ..)| *alias == name);
    if let Some((setting_name, factor)) = by_broker_name.or(alias.map(|row| (row.1, row.2))) {
        return format!(
            "the topic setting is {}",
            translated(setting_name, value, factor)
        );
    }
    match closest(&name) {
        Some(closest) => format!("there is no such setting; the closest is {closest}"),
        None => "there is no such setting".to_owned(),
    }
}

/// Returns `name=value` with the converted value, or only the name if the value is invalid.
fn translated(setting_name: &str, value: &str, factor: u64) -> String {
    let value = value.trim();
    let scaled = match value.parse::<u64>() {
        Ok(number) => number.checked_mul(factor).map(|number| number.to_string()),
        Err(_) => Some(value.to_owned()),
    };
    let canonical = scaled.and_then(|value| TopicSettings::canonical(setting_name, &value).ok());
    match canonical {
        Some(value) => format!("{setting_name}={value}"),
        None => setting_name.to_owned(),
    }
}

/// Returns the setting for which `name` is a likely typo: it has the same unit and a small edit
/// distance relative to its length.
fn closest(name: &str) -> Option<&'static str> {
    let unit = |name: &str| {
        let last = name.rsplit('.').next().unwrap_or_default();
        UNITS.into_iter().find(|unit| *unit == last)
    };
    let candidate = TOPIC_SETTINGS.iter().map(|setting| setting.name);
    let same_unit =
        candidate.filter(|candidate| unit(name).is_none_or(|typed| Some(typed) == unit(candidate)));
    let similar = same_unit.map(|candidate| (edit_distance(name, candidate), candidate));
    let similar = similar.filter(|(distance, candidate)| *distance <= candidate.len().min(24) / 8);
    similar.min().map(|(_, candidate)| candidate)
}

/// The maximum name length that is compared. All known names are shorter.
const COMPARED_NAME_LEN: usize = 64;

/// Returns the Levenshtein distance between `b` and the first `COMPARED_NAME_LEN` bytes of `a`.
fn edit_distance(a: &str, b: &str) -> usize {
    let a = &a.as_bytes()[..a.len().min(COMPARED_NAME_LEN)];
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, left) in a.iter().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, right) in b.bytes().enumerate() {
            let substituted = diagonal + usize::from(*left != right);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_typos_get_suggestions() {
        for (typed, suggestion) in [
            ("retention.mz", "retention.ms"),
            ("retenton.bytes", "retention.bytes"),
            ("segment.byte", "segment.bytes"),
            ("cleanup.polcy", "cleanup.policy"),
            ("min.insync.replica", "min.insync.replicas"),
            (
                "unclean.leader.elections.enabled",
                "unclean.leader.election.enable",
            ),
        ] {
            assert_eq!(closest(typed), Some(suggestion), "{typed}");
        }
        for typed in [
            "retention.mb",
            "retention.kb",
            "flush.seconds",
            "retention.records",
            "flush.time",
            "flush.s",
            "colour",
            "a",
            "",
            "segment.percent",
            "max.bytes",
        ] {
            assert_eq!(closest(typed), None, "{typed}");
        }
    }

    #[test]
    fn aliases_are_translated() {
        let error_for = |name, value| unknown_name_message(name, value);
        assert_eq!(
            error_for("log.retention.hours", "168"),
            "the topic setting is retention.ms=604800000"
        );
        assert_eq!(
            error_for("retention.hours", " 1 "),
            "the topic setting is retention.ms=3600000"
        );
        assert_eq!(
            error_for("log.retention.ms", "7 days"),
            "the topic setting is retention.ms=604800000"
        );
        assert_eq!(
            error_for("retention.days", "99999999999999999"),
            "the topic setting is retention.ms"
        );
        assert_eq!(
            error_for("message.max.bytes", "x"),
            "the topic setting is max.message.bytes"
        );
        assert_eq!(
            error_for("Retention.MS", "5"),
            "there is no such setting; it is spelled retention.ms"
        );
    }

    #[test]
    fn aliases_map_to_existing_settings() {
        let find = SettingDefinition::find;
        for &(alias, setting_name, _) in ALIASES {
            assert!(
                find(setting_name).is_some() && find(alias).is_none(),
                "{alias}"
            );
        }
    }
}
