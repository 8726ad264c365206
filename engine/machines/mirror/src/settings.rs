//! Converts the settings of a source's topic.
//!
//! **Invariant:** a value that Millrace cannot use is reported, and its replacement deletes nothing
//! that the source may keep.

use millrace_kafka::DescribeConfigsResourceResult;
use millrace_model::{MIRRORED_SETTINGS, SettingDefinition, TopicSettings};

/// The `config_source` of a setting that the topic overrides.
const TOPIC_CONFIG: i8 = 1;

const MAX_LONG: &str = "9223372036854775807";

/// The value with which each limit has no effect. Other brokers write any negative number for that.
const UNLIMITED: [(&str, &str); 8] = [
    ("delete.retention.ms", MAX_LONG),
    ("max.compaction.lag.ms", MAX_LONG),
    ("message.timestamp.after.max.ms", MAX_LONG),
    ("message.timestamp.before.max.ms", MAX_LONG),
    ("min.compaction.lag.ms", MAX_LONG),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("segment.ms", MAX_LONG),
];

/// The settings with which Kafka, Confluent's brokers and Redpanda move records to an object store.
const TIERING: [&str; 3] = [
    "remote.storage.enable",
    "confluent.tier.enable",
    "redpanda.remote.write",
];

/// The settings of a source topic.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SourceSettings {
    /// The effective values to apply, in canonical form. Defaults are included, because a shorter
    /// local retention would delete history.
    pub copied: Vec<(String, String)>,
    /// The topic's own settings that a new topic starts with, and that can then be changed locally.
    pub initial: Vec<(String, String)>,
    /// A message for each value that is replaced, and each own setting that is not copied.
    pub notes: Vec<String>,
}

impl SourceSettings {
    /// Reads a topic's entries of a DescribeConfigs response.
    ///
    /// # Errors
    /// The reason why the topic cannot be mirrored.
    pub fn from_entries(entries: &[DescribeConfigsResourceResult]) -> Result<Self, String> {
        let mut settings = Self::default();
        for entry in entries {
            let (name, Some(value)) = (entry.name.as_str(), entry.value.as_deref()) else {
                continue;
            };
            if name == "delivery.delay.max.ms" && value != "0" {
                return Err(
                    "it has delayed delivery, whose waiting records cannot be fetched".into(),
                );
            } else if MIRRORED_SETTINGS.contains(&name) {
                settings.copy(name, value)?;
            } else if TIERING.contains(&name) && value == "true" {
                let note = "the source has tiered it, so its size counts only local bytes; tiering stays local, and --config sets it";
                settings.notes.push(note.into());
            } else if entry.config_source == TOPIC_CONFIG {
                settings.add_override(name, value);
            }
        }
        if !settings.has("cleanup.policy") {
            return Err("the source does not report its cleanup.policy".into());
        }
        if !settings.has("retention.ms") {
            settings.copied.push(("retention.ms".into(), "-1".into()));
            let note = "the source does not report its retention.ms, so it is -1 here";
            settings.notes.push(note.into());
        }
        Ok(settings)
    }

    fn copy(&mut self, name: &str, value: &str) -> Result<(), String> {
        if self.has(name) {
            return Ok(());
        }
        let canonical = TopicSettings::canonical(name, value);
        let canonical =
            canonical.or_else(|_| TopicSettings::canonical(name, &value.to_ascii_lowercase()));
        let unlimited = UNLIMITED.iter().find(|it| it.0 == name).map(|it| it.1);
        match (canonical, unlimited) {
            (Ok(value), _) => self.copied.push((name.into(), value)),
            // No other policy is safe: `delete` would expire the keys of a compacted topic.
            (Err(error), _) if name == "cleanup.policy" => return Err(error.to_string()),
            (Err(_), Some(unlimited)) => {
                self.copied.push((name.into(), unlimited.into()));
                let is_synonym = name != "min.compaction.lag.ms"
                    && value.parse::<i64>().is_ok_and(i64::is_negative);
                if !is_synonym {
                    let note = format!("{name}={value} is not valid here, so it is {unlimited}");
                    self.notes.push(note);
                }
            }
            (Err(_), None) => self.notes.push(not_valid(name, value)),
        }
        Ok(())
    }

    fn add_override(&mut self, name: &str, value: &str) {
        match SettingDefinition::find(name) {
            None => self.notes.push(format!("Millrace has no setting {name}")),
            // Retention deletes whole segments, so smaller ones would expire earlier.
            Some(_) if name == "segment.bytes" => match TopicSettings::canonical(name, value) {
                Ok(value) => self.initial.push((name.into(), value)),
                Err(_) => self.notes.push(not_valid(name, value)),
            },
            Some(_) => self.notes.push(format!(
                "{name}={value} is not copied, because the setting stays local; --config sets it"
            )),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.copied.iter().any(|it| it.0 == name)
    }
}

fn not_valid(name: &str, value: &str) -> String {
    format!("{name}={value} is not valid here, and is not copied")
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: i8 = 5;

    fn convert(entries: &[(&str, &str, i8)]) -> Result<SourceSettings, String> {
        let entry =
            |&(name, value, config_source): &(&str, &str, i8)| DescribeConfigsResourceResult {
                name: name.into(),
                value: Some(value.into()),
                config_source,
                ..DescribeConfigsResourceResult::default()
            };
        SourceSettings::from_entries(&Vec::from_iter(entries.iter().map(entry)))
    }

    fn pairs(settings: &[(String, String)]) -> Vec<(&str, &str)> {
        settings.iter().map(|(a, b)| (&**a, &**b)).collect()
    }

    #[test]
    fn defaults_are_copied_and_other_overrides_are_reported() {
        let settings = convert(&[
            ("cleanup.policy", "Delete", DEFAULT),
            ("retention.ms", "-1", DEFAULT),
            ("delete.retention.ms", "-1", DEFAULT),
            ("segment.bytes", "1073741824", TOPIC_CONFIG),
            ("min.insync.replicas", "3", TOPIC_CONFIG),
            ("vendor.own", "x", TOPIC_CONFIG),
            ("vendor.default", "x", DEFAULT),
            ("confluent.tier.enable", "true", DEFAULT),
        ])
        .unwrap();
        let copied = [
            ("cleanup.policy", "delete"),
            ("retention.ms", "-1"),
            ("delete.retention.ms", MAX_LONG),
        ];
        assert_eq!(pairs(&settings.copied), copied);
        assert_eq!(pairs(&settings.initial), [("segment.bytes", "1073741824")]);
        assert_eq!(settings.notes.len(), 3);
        let words = ["min.insync.replicas=3", "vendor.own", "only local bytes"];
        for (note, word) in settings.notes.iter().zip(words) {
            assert!(note.contains(word), "{note}");
        }
    }

    #[test]
    fn only_an_unknown_cleanup_policy_blocks_a_topic() {
        for name in &MIRRORED_SETTINGS[1..] {
            for value in ["-1", "-7", "0", "", "odd", "0.5", "18446744073709551615"] {
                let entries = [
                    ("cleanup.policy", "delete", DEFAULT),
                    (name, value, DEFAULT),
                ];
                let settings = convert(&entries).unwrap();
                TopicSettings::resolve(&TopicSettings::default(), &settings.copied).unwrap();
                let is_reported = settings.notes.iter().any(|it| it.starts_with(name));
                assert!(settings.has(name) || is_reported, "{name}={value}");
            }
        }
        assert!(convert(&[("cleanup.policy", "odd", DEFAULT)]).is_err());
        assert!(convert(&[("retention.ms", "1", DEFAULT)]).is_err());
    }

    #[test]
    fn an_unknown_retention_deletes_nothing() {
        let policy = ("cleanup.policy", "delete", DEFAULT);
        for entries in [&[policy][..], &[policy, ("retention.ms", "odd", DEFAULT)]] {
            let settings = convert(entries).unwrap();
            assert_eq!(pairs(&settings.copied)[1], ("retention.ms", "-1"));
            assert_eq!(settings.notes.len(), 1);
        }
    }
}
