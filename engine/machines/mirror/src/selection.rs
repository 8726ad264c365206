//! Selects the topics, groups and settings of a source.

use millrace_kafka::DescribeConfigsResourceResult;
use millrace_model::{MIRRORED_SETTINGS, SettingDefinition, TopicSettings, is_internal_topic};
use regex::{Regex, RegexBuilder};

/// The `config_source` of a setting that the topic overrides.
const TOPIC_CONFIG: i8 = 1;

/// Maximum memory of a compiled pattern.
const MAX_PATTERN_BYTES: usize = 4 << 20;

/// A regular expression that matches whole names. The empty one matches nothing.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

impl Pattern {
    /// Compiles a pattern. As in MirrorMaker, commas also separate alternatives.
    ///
    /// # Errors
    /// The expression is invalid or too large.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut is_in_braces = false;
        let alternatives = text.split(|it| {
            is_in_braces = it == '{' || is_in_braces && it != '}';
            it == ',' && !is_in_braces
        });
        let expression = Vec::from_iter(alternatives.map(str::trim)).join("|");
        let build = |text: &str| {
            RegexBuilder::new(text)
                .size_limit(MAX_PATTERN_BYTES)
                .build()
        };
        // The first attempt rejects unbalanced parentheses, which could escape the anchors.
        let built = build(&expression).and_then(|_| build(&format!("^(?:{expression})$")));
        built.map(Self).map_err(|error| {
            let cause = error.to_string();
            let cause = cause.lines().last().unwrap_or_default();
            format!("`{text}` is not a regular expression ({cause}); `.*` matches all names")
        })
    }

    /// Returns whether the pattern matches all of `name`.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        !name.is_empty() && self.0.is_match(name)
    }
}

/// Returns why a topic of the source is never mirrored.
#[must_use]
pub fn exclusion_reason(name: &str, is_internal: bool) -> Option<&'static str> {
    const BROKER_TOPICS: [&str; 3] = [
        "__cluster_metadata",
        "__remote_log_metadata",
        "__share_group_state",
    ];
    (is_internal || is_internal_topic(name) || BROKER_TOPICS.contains(&name))
        .then_some("it is internal to the source's brokers")
}

/// The settings of a source topic.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SourceSettings {
    /// The effective values to apply, in canonical form. Defaults are included, because a shorter
    /// local retention would delete history.
    pub copied: Vec<(String, String)>,
    /// The topic's own settings that Millrace does not have.
    pub unknown: Vec<String>,
}

impl SourceSettings {
    /// Reads a topic's entries of a DescribeConfigs response.
    ///
    /// # Errors
    /// The reason why the topic cannot be mirrored.
    pub fn from_entries(entries: &[DescribeConfigsResourceResult]) -> Result<Self, String> {
        let mut settings = Self::default();
        for entry in entries {
            let (name, Some(value)) = (&entry.name, &entry.value) else {
                continue;
            };
            let is_override = entry.config_source == TOPIC_CONFIG;
            if name == "delivery.delay.max.ms" && value != "0" {
                return Err(
                    "it has delayed delivery, whose waiting records cannot be fetched".into(),
                );
            } else if MIRRORED_SETTINGS.contains(&name.as_str()) {
                let value = TopicSettings::canonical(name, value).map_err(|it| it.to_string())?;
                settings.copied.push((name.clone(), value));
            } else if is_override && SettingDefinition::find(name).is_none() {
                settings.unknown.push(name.clone());
            }
        }
        for required in ["cleanup.policy", "retention.ms"] {
            if !settings.copied.iter().any(|(name, _)| name == required) {
                return Err(format!("the source does not report its {required}"));
            }
        }
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        let pattern = Pattern::parse("orders.*, a{1,2}|b").unwrap();
        for (name, matches) in [
            ("orders.eu", true),
            ("aa", true),
            ("b", true),
            ("ab", false),
        ] {
            assert_eq!(pattern.matches(name), matches, "{name}");
        }
        assert!(!Pattern::parse("").unwrap().matches("a"));
        for invalid in ["*", "a)|(b"] {
            assert!(Pattern::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn defaults_are_copied_and_replication_stays_local() {
        let entry = |name: &str, value: &str, config_source| DescribeConfigsResourceResult {
            name: name.into(),
            value: Some(value.into()),
            config_source,
            ..DescribeConfigsResourceResult::default()
        };
        let entries = [
            entry("cleanup.policy", "delete", 5),
            entry("retention.ms", "-1", 4),
            entry("min.insync.replicas", "3", 1),
            entry("vendor.own", "x", 1),
            entry("vendor.default", "x", 5),
        ];
        let settings = SourceSettings::from_entries(&entries).unwrap();
        assert_eq!(settings.copied.len(), 2);
        assert_eq!(settings.copied[1], ("retention.ms".into(), "-1".into()));
        assert_eq!(settings.unknown, ["vendor.own"]);
        assert!(SourceSettings::from_entries(&entries[1..]).is_err());
    }
}
