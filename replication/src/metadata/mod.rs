//! Basic metadata types: topics, settings, limits, request errors and the encoding prefix.

mod command;
mod limits;

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{ErrorCode, SettingError, TopicId, TopicSettings, is_internal_topic};

pub use command::{CommandError, Override};
pub(crate) use command::{PREFIX_LEN, PrefixError, VERSION as COMMAND_VERSION, decode, encode};
pub use limits::{
    MAX_BROKERS, MAX_PARTITIONS, MAX_PARTITIONS_PER_TOPIC, MAX_SETTING_LEN, MAX_SETTINGS_LEN,
    MAX_TOPICS, PRODUCER_ID_BLOCK,
};

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Topic {
    /// The name, unique among existing topics.
    pub name: String,
    /// The topic ID, which is never reused.
    pub id: TopicId,
    /// Number of partitions, which only grows.
    pub partitions: u32,
    /// Settings that differ from the broker's defaults, sorted by name, each name once.
    pub overrides: Vec<Override>,
}

impl Topic {
    /// Returns the effective settings: the broker's `defaults` with the topic's overrides applied.
    ///
    /// # Errors
    /// An override was written by a later version and is unknown to this one.
    pub fn settings(&self, defaults: &TopicSettings) -> Result<TopicSettings, SettingError> {
        let mut settings = defaults.clone();
        for entry in &self.overrides {
            settings.set(&entry.name, &entry.value)?;
        }
        Ok(settings)
    }

    /// Returns whether the topic overrides this setting.
    #[must_use]
    pub fn overrides(&self, name: &str) -> bool {
        self.overrides.iter().any(|entry| entry.name == name)
    }
}

/// The error returned to the sender of a rejected request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Rejection {
    /// The Kafka error code.
    pub code: ErrorCode,
    /// A message that explains the problem and what would be valid.
    pub message: String,
}

impl Rejection {
    /// Creates an error from a code and a message.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }
}

/// Rejects client changes to internal topics. For example, the partition count determines the
/// placement of groups.
pub(crate) fn reject_internal(name: &str) -> Result<(), Rejection> {
    if !is_internal_topic(name) {
        return Ok(());
    }
    let message = format!("`{name}` is an internal topic and is read-only for clients");
    Err(Rejection::new(ErrorCode::InvalidTopicException, message))
}

/// Returns the validated overrides after `changes`, sorted by name. Their lengths are not checked.
pub(crate) fn merge_overrides(
    current: &[Override],
    changes: Vec<(String, Option<String>)>,
) -> Result<Vec<Override>, Rejection> {
    let reject = |message: String| Err(Rejection::new(ErrorCode::InvalidConfig, message));
    let pair = |entry: &Override| (entry.name.clone(), entry.value.clone());
    let mut merged: BTreeMap<String, String> = current.iter().map(pair).collect();
    let mut changed = BTreeSet::new();
    for (name, value) in changes {
        if !changed.insert(name.clone()) {
            return reject(format!("{name} is given twice"));
        }
        match check_setting(&name, value.as_deref())? {
            Some(value) => merged.insert(name, value),
            None => merged.remove(&name),
        };
    }
    Ok(merged
        .into_iter()
        .map(|(name, value)| Override { name, value })
        .collect())
}

/// Validates a setting's name and value, and returns the canonical value.
fn check_setting(name: &str, value: Option<&str>) -> Result<Option<String>, Rejection> {
    let invalid_config =
        |error: SettingError| Rejection::new(ErrorCode::InvalidConfig, error.to_string());
    let Some(value) = value else {
        // Validate the name by setting the default value, which yields the usual error message.
        let default = TopicSettings::default().entries();
        let default = default.into_iter().find(|(default, _)| *default == name);
        let value = default.map_or_else(String::new, |(_, value)| value);
        return TopicSettings::canonical(name, &value)
            .map(|_| None)
            .map_err(invalid_config);
    };
    TopicSettings::canonical(name, value)
        .map(Some)
        .map_err(invalid_config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(
        current: &[Override],
        changes: &[(&str, Option<&str>)],
    ) -> Result<Vec<Override>, Rejection> {
        let owned =
            |(name, value): &(&str, Option<&str>)| ((*name).to_owned(), value.map(str::to_owned));
        merge_overrides(current, changes.iter().map(owned).collect())
    }

    #[test]
    fn overrides_are_sorted_and_can_be_reset() {
        let overrides = [
            ("retention.ms", Some("1000")),
            ("retention.bytes", Some("2000")),
        ];
        let overrides = merged(&[], &overrides).unwrap();
        let names: Vec<&str> = overrides.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["retention.bytes", "retention.ms"]);
        assert_eq!(
            merged(&overrides, &[("retention.ms", None)]).unwrap(),
            overrides[..1]
        );
    }

    #[test]
    fn settings_that_are_unknown_illegal_or_repeated_are_rejected() {
        let cases: [&[(&str, Option<&str>)]; 4] = [
            &[("no.such.setting", Some("1"))],
            &[("no.such.setting", None)],
            &[("retention.ms", Some("soon"))],
            &[("retention.ms", Some("1")), ("retention.ms", None)],
        ];
        for changes in cases {
            let code = merged(&[], changes).unwrap_err().code;
            assert_eq!(code, ErrorCode::InvalidConfig, "{changes:?}");
        }
    }
}
