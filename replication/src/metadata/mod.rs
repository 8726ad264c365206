//! What all of the metadata is made of: topics, their settings, limits, refusals, and the prefix of stored bytes.

mod command;
mod limits;

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{ErrorCode, SettingError, TopicId, TopicSettings, is_internal_topic};

pub use command::{CommandError, Override};
pub(crate) use command::{PrefixError, VERSION as COMMAND_VERSION, decode, encode};
pub use limits::{
    MAX_BROKERS, MAX_PARTITIONS, MAX_PARTITIONS_PER_TOPIC, MAX_SETTING_LEN, MAX_SETTINGS_LEN,
    MAX_TOPICS, PRODUCER_ID_BLOCK,
};

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Topic {
    /// Its name, unique among the topics that exist.
    pub name: String,
    /// Its id, unique for ever.
    pub id: TopicId,
    /// Number of partitions, which only grows.
    pub partitions: u32,
    /// Settings that differ from the broker's defaults, sorted by name, each name once.
    pub overrides: Vec<Override>,
}

impl Topic {
    /// The settings in force where `defaults` are the broker's.
    ///
    /// # Errors
    /// This version does not know an override: a later one wrote it.
    pub fn settings(&self, defaults: &TopicSettings) -> Result<TopicSettings, SettingError> {
        let mut settings = defaults.clone();
        for entry in &self.overrides {
            settings.set(&entry.name, &entry.value)?;
        }
        Ok(settings)
    }

    /// Whether the topic itself sets this setting.
    #[must_use]
    pub fn overrides(&self, name: &str) -> bool {
        self.overrides.iter().any(|entry| entry.name == name)
    }
}

/// Why a request is refused, as its sender is told.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Refusal {
    /// Kafka's code.
    pub code: ErrorCode,
    /// What happened and what would be legal.
    pub message: String,
}

impl Refusal {
    /// A refusal.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }
}

/// The broker's own topics are as it makes them: groups are placed by the number of partitions.
pub(crate) fn refuse_internal(name: &str) -> Result<(), Refusal> {
    if !is_internal_topic(name) {
        return Ok(());
    }
    let message = format!("`{name}` belongs to the broker; clients only read it");
    Err(Refusal::new(ErrorCode::InvalidTopicException, message))
}

/// The overrides after these changes, sorted by name, every one legal. Their lengths are not checked.
pub(crate) fn merge_overrides(
    present: &[Override],
    changes: Vec<(String, Option<String>)>,
) -> Result<Vec<Override>, Refusal> {
    let refuse = |message: String| Err(Refusal::new(ErrorCode::InvalidConfig, message));
    let pair = |entry: &Override| (entry.name.clone(), entry.value.clone());
    let mut merged: BTreeMap<String, String> = present.iter().map(pair).collect();
    let mut changed = BTreeSet::new();
    for (name, value) in changes {
        if !changed.insert(name.clone()) {
            return refuse(format!("{name} is given twice"));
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

/// The value as it is stored. Checks that there is such a setting, and that it can have this value.
fn check_setting(name: &str, value: Option<&str>) -> Result<Option<String>, Refusal> {
    let refused = |error: SettingError| Refusal::new(ErrorCode::InvalidConfig, error.to_string());
    let Some(value) = value else {
        // Setting the default tells whether the name is known, in the words of a setting.
        let known = TopicSettings::default().entries();
        let known = known.into_iter().find(|(known, _)| *known == name);
        let value = known.map_or_else(String::new, |(_, value)| value);
        return TopicSettings::canonical(name, &value)
            .map(|_| None)
            .map_err(refused);
    };
    TopicSettings::canonical(name, value)
        .map(Some)
        .map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(
        present: &[Override],
        changes: &[(&str, Option<&str>)],
    ) -> Result<Vec<Override>, Refusal> {
        let owned =
            |(name, value): &(&str, Option<&str>)| ((*name).to_owned(), value.map(str::to_owned));
        merge_overrides(present, changes.iter().map(owned).collect())
    }

    #[test]
    fn overrides_are_sorted_and_can_be_reset() {
        let both = [
            ("retention.ms", Some("1000")),
            ("retention.bytes", Some("2000")),
        ];
        let both = merged(&[], &both).unwrap();
        let names: Vec<&str> = both.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["retention.bytes", "retention.ms"]);
        assert_eq!(merged(&both, &[("retention.ms", None)]).unwrap(), both[..1]);
    }

    #[test]
    fn settings_that_are_unknown_illegal_or_repeated_are_refused() {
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
