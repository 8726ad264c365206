//! The values that the sources state, and the errors and warnings found in them.

use std::collections::BTreeMap;
use std::fmt;

use super::error::{ConfigError, Source};
use super::keys::{KEYS, Key};
use super::value::Setting;
use crate::catalogue::{self, Kind};

/// What is shown in place of a secret.
pub(super) const HIDDEN: &str = "[hidden]";

/// The kind of a source, in increasing order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    Default,
    /// A value that a container image of Kafka supplies unless the setting is stated.
    Image,
    Toml,
    Properties,
    /// `KAFKA_*` and `KAFKA_CFG_*`.
    KafkaVariable,
    /// `MILLRACE_*`.
    MillraceVariable,
    Flag,
}

impl Origin {
    /// Returns whether Kafka's images merge this source into `server.properties`.
    pub(super) fn is_kafka_source(self) -> bool {
        matches!(self, Self::Image | Self::Properties | Self::KafkaVariable)
    }
}

/// A name and a value, as one source states them.
#[derive(Clone)]
pub(super) struct SourcedValue {
    /// The name used in the source, which may be an alias of the key.
    pub(super) name: String,
    pub(super) text: String,
    pub(super) source: Source,
    pub(super) origin: Origin,
    /// Of several aliases of a key in one source, the one with the lowest rank applies.
    pub(super) rank: u8,
}

impl SourcedValue {
    pub(super) fn new(name: &str, text: &str, source: Source, origin: Origin) -> Self {
        Self {
            name: name.to_owned(),
            text: text.to_owned(),
            source,
            origin,
            rank: 0,
        }
    }

    /// Returns the same entry with another value.
    pub(super) fn with_text(&self, text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            ..self.clone()
        }
    }

    /// Returns the non-empty elements of a comma-separated value.
    pub(super) fn elements(&self) -> impl Iterator<Item = &str> {
        let elements = self.text.split(',').map(str::trim);
        elements.filter(|element| !element.is_empty())
    }

    /// Builds the error for an invalid value, which must not be a secret.
    pub(super) fn invalid(&self, expected: &str) -> ConfigError {
        ConfigError::Value {
            key: self.name.clone(),
            text: self.text.clone(),
            source_of_value: self.source.clone(),
            reason: expected.to_owned(),
        }
    }

    /// Builds an error that names the setting and its source, but not its value.
    pub(super) fn rejected(&self, reason: impl Into<String>) -> ConfigError {
        ConfigError::Unsupported {
            name: self.name.clone(),
            source_of_value: self.source.clone(),
            why: reason.into(),
        }
    }

    pub(super) fn overrides(&self, before: &Self) -> bool {
        // Kafka's images append the variables to the file, so Kafka's order of aliases applies
        // across both.
        let are_merged = (before.origin, self.origin)
            == (Origin::Properties, Origin::KafkaVariable)
            && catalogue::broker(&before.name).is_some();
        match self.origin == before.origin || are_merged {
            true => self.rank <= before.rank,
            false => self.origin > before.origin,
        }
    }
}

/// Omits the value, which may be a secret.
impl fmt::Debug for SourcedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.source)
    }
}

/// The highest-precedence value of each setting.
#[derive(Clone, Debug)]
pub(super) struct Layer {
    keys: BTreeMap<&'static str, SourcedValue>,
    /// Kafka settings that are not keys, and the lists of listeners.
    pub(super) others: BTreeMap<&'static str, SourcedValue>,
    /// The `listener.name.*` settings.
    pub(super) prefixed: Vec<SourcedValue>,
}

impl Default for Layer {
    fn default() -> Self {
        let default = |key: &Key| {
            let configured =
                SourcedValue::new(key.name, key.default, Source::Default, Origin::Default);
            (key.name, configured)
        };
        Self {
            keys: KEYS.iter().map(default).collect(),
            others: BTreeMap::new(),
            prefixed: Vec::new(),
        }
    }
}

impl Layer {
    /// Sets a key, unless its present value takes precedence.
    pub(super) fn set(&mut self, key: &'static str, configured: SourcedValue) {
        if configured.overrides(self.effective(key)) {
            self.replace(key, configured);
        }
    }

    /// Sets a key regardless of precedence.
    pub(super) fn replace(&mut self, key: &'static str, configured: SourcedValue) {
        let before = self.keys.insert(key, configured);
        assert!(before.is_some(), "{key} is not a setting");
    }

    /// Sets a Kafka setting that is not a key, unless its present value takes precedence.
    pub(super) fn set_kafka(&mut self, name: &'static str, configured: SourcedValue) {
        if self.kafka(name).is_none_or(|old| configured.overrides(old)) {
            self.others.insert(name, configured);
        }
    }

    /// Returns the highest-precedence value of a key.
    pub(super) fn effective(&self, key: &str) -> &SourcedValue {
        self.keys
            .get(key)
            .expect("every key starts with its default")
    }

    pub(super) fn is_default(&self, key: &str) -> bool {
        self.effective(key).origin == Origin::Default
    }

    /// Returns a Kafka setting that is not a key, if it is stated.
    pub(super) fn kafka(&self, name: &str) -> Option<&SourcedValue> {
        self.others.get(name)
    }

    /// Returns the Kafka settings without their secrets.
    pub(super) fn settings_of_kafka(&self) -> BTreeMap<&'static str, String> {
        let others = self.others.iter();
        others
            .map(|(name, configured)| (*name, display_value(name, configured).to_owned()))
            .collect()
    }

    /// Parses a key's value. An invalid value is reported, and `default` is used instead.
    pub(super) fn parse<T: Setting>(
        &self,
        key: &'static str,
        default: &str,
        report: &mut Report,
    ) -> T {
        let configured = self.effective(key);
        T::parse(configured.text.trim()).unwrap_or_else(|expected| {
            let port = default.rsplit(':').next();
            let port = port.filter(|port| port.parse::<u16>().is_ok());
            // Advertised addresses have no default port.
            let default_port = if key.contains("quic") { "9644" } else { "9092" };
            let expected = expected.replace("{port}", port.unwrap_or(default_port));
            let error = match T::MAY_HOLD_SECRET {
                true => configured.rejected(format!("expected {expected}")),
                false => configured.invalid(&expected),
            };
            report.reject_key(key, error);
            T::parse(default).expect("every default is valid")
        })
    }
}

/// Returns the value of the Kafka setting `name` as it may be printed.
pub(super) fn display_value<'a>(name: &str, configured: &'a SourcedValue) -> &'a str {
    match is_secret(name) {
        true => HIDDEN,
        false => &configured.text,
    }
}

/// Returns whether the Kafka setting `name` holds a secret.
pub(super) fn is_secret(name: &str) -> bool {
    catalogue::broker(name).is_some_and(|setting| setting.row.kind == Kind::Password)
}

/// The errors and warnings of a configuration, in the order in which they were found.
#[derive(Debug, Default)]
pub(super) struct Report {
    errors: Vec<ConfigError>,
    warnings: Vec<String>,
    /// Keys with an invalid value. Constraints on them are not checked, because that would report
    /// the same mistake twice.
    invalid_keys: Vec<&'static str>,
    /// Settings that have no effect, grouped by the explanation to show.
    without_effect: Vec<(&'static str, Vec<String>)>,
    /// Names that are not settings, such as those of plugins.
    ignored: Vec<String>,
}

impl Report {
    /// Records an error. A setting that several listeners share is reported once.
    pub(super) fn reject(&mut self, error: ConfigError) {
        let text = error.to_string();
        if self
            .errors
            .iter()
            .all(|existing| existing.to_string() != text)
        {
            self.errors.push(error);
        }
    }

    pub(super) fn reject_key(&mut self, key: &'static str, error: ConfigError) {
        self.invalid_keys.push(key);
        self.reject(error);
    }

    pub(super) fn conflict(&mut self, text: impl Into<String>) {
        self.reject(ConfigError::Conflict(text.into()));
    }

    pub(super) fn add_warning(&mut self, text: impl Into<String>) {
        let text = text.into();
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    /// Records that the setting `name` has no effect.
    pub(super) fn note_no_effect(&mut self, reason: &'static str, name: &str) {
        let mut groups = self.without_effect.iter_mut();
        match groups.find(|(existing, _)| *existing == reason) {
            Some((_, names)) if names.iter().any(|existing| existing == name) => {}
            Some((_, names)) => names.push(name.to_owned()),
            None => self.without_effect.push((reason, vec![name.to_owned()])),
        }
    }

    /// Withdraws an earlier [`Self::note_no_effect`], because the setting `name` has an effect after all.
    pub(super) fn mark_used(&mut self, name: &str) {
        self.without_effect.retain_mut(|(_, names)| {
            names.retain(|existing| existing != name);
            !names.is_empty()
        });
    }

    pub(super) fn ignore(&mut self, name: &str) {
        self.ignored.push(name.to_owned());
    }

    pub(super) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    pub(super) fn are_valid(&self, keys: &[&str]) -> bool {
        !self.invalid_keys.iter().any(|key| keys.contains(key))
    }

    /// Returns the warnings.
    ///
    /// # Errors
    /// The only error, or [`ConfigError::Multiple`].
    pub(super) fn finish(mut self) -> Result<Vec<String>, ConfigError> {
        match self.errors.len() {
            0 => {}
            1 => return Err(self.errors.remove(0)),
            _ => return Err(ConfigError::Multiple(self.errors)),
        }
        if !self.ignored.is_empty() {
            let names = self.ignored.join(", ");
            let warning = format!("these are not broker settings and are ignored: {names}");
            self.warnings.push(warning);
        }
        for (reason, names) in &self.without_effect {
            let names = names.join(", ");
            self.warnings
                .push(format!("these settings have no effect: {names}; {reason}"));
        }
        Ok(self.warnings)
    }
}
