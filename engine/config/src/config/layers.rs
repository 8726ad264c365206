//! The sources of configuration values and their precedence.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::path::Path;

use millrace_model::SettingError;

use super::error::{ConfigError, Source};
use super::file::{self, FileFormat};
use super::from_kafka::{self, Meaning};
use super::hints::closest_key;
use super::keys::{Config, KEYS, Key};
use crate::catalogue;

/// The prefix of the broker's environment variables.
const ENVIRONMENT_PREFIX: &str = "MILLRACE_";

/// Variables with the prefix that are not keys: the path of the configuration file, and variables
/// of the client tools and tests.
const OTHER_VARIABLES: [&str; 10] = [
    "MILLRACE_BIN",
    "MILLRACE_BROKER",
    "MILLRACE_CA",
    "MILLRACE_CONFIG",
    "MILLRACE_CREDENTIALS",
    "MILLRACE_KNOWN_BROKERS",
    "MILLRACE_PASSWORD",
    "MILLRACE_TEST_KERNEL",
    "MILLRACE_TRUST",
    "MILLRACE_USER",
];

/// The value that one source gives to a key.
#[derive(Clone, Debug)]
pub(super) struct SourcedValue {
    pub(super) text: String,
    pub(super) source: Source,
    /// The name used in the source, which may be an alias of the key.
    name: Option<String>,
    /// See [`Meaning::Key`].
    rank: u8,
}

impl SourcedValue {
    fn name_of<'a>(&'a self, key: &'a str) -> &'a str {
        self.name.as_deref().unwrap_or(key)
    }

    /// Builds the error for an invalid value. `default` is the key's default.
    pub(super) fn refused(&self, key: &str, expected: &str, default: &str) -> ConfigError {
        let port = default
            .rsplit(':')
            .next()
            .filter(|port| port.parse::<u16>().is_ok());
        ConfigError::Value {
            key: self.name_of(key).to_owned(),
            text: self.text.clone(),
            source_of_value: self.source.clone(),
            // Advertised addresses have no default port, so the example uses the standard Kafka or
            // QUIC port.
            reason: expected.replace("{port}", port.unwrap_or(usual_port(key))),
        }
    }
}

fn usual_port(key: &str) -> &'static str {
    match key.contains("quic") {
        true => "9644",
        false => "9092",
    }
}

/// The highest-precedence value of each key so far.
#[derive(Clone, Debug)]
pub(super) struct Layer {
    keys: BTreeMap<&'static str, SourcedValue>,
    /// Kafka-only settings.
    others: BTreeMap<&'static str, SourcedValue>,
}

impl Layer {
    /// Returns the highest-precedence value of a key.
    pub(super) fn winner(&self, key: &str) -> &SourcedValue {
        self.keys
            .get(key)
            .expect("every key starts with its default")
    }

    pub(super) fn settings_of_kafka(&self) -> BTreeMap<&'static str, String> {
        let others = self.others.iter();
        others
            .map(|(name, stated)| (*name, stated.text.clone()))
            .collect()
    }

    /// Overrides a key's value, unless the same source has set it under a name that takes
    /// precedence.
    fn set(&mut self, key: &'static str, stated: SourcedValue) {
        let before = self.keys.get(key);
        let is_outranked = before.is_some_and(|before| {
            discriminant(&before.source) == discriminant(&stated.source)
                && before.rank < stated.rank
        });
        if !is_outranked {
            self.keys.insert(key, stated);
        }
    }
}

/// How unknown names are handled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnknownNamePolicy {
    /// As errors, because the source is only for Millrace.
    Refuse,
    /// As errors if they look like typos and otherwise as warnings, because a Kafka file may
    /// contain plugin settings.
    Judge,
    /// As warnings, because other programs share the source.
    Remark,
}

/// A name and value as written in a source.
struct Entry {
    name: String,
    text: String,
    source: Source,
}

/// Builds a configuration in layers. Apply the file first, then the environment, then the flags.
#[derive(Clone, Debug)]
pub struct Layers {
    layer: Layer,
    remarks: Vec<String>,
    /// Kafka settings that were set but have no effect, grouped by the explanation to show.
    without_effect: Vec<(&'static str, Vec<String>)>,
    /// Names in a Kafka file that Kafka itself does not define, such as plugin settings.
    passed_over: Vec<String>,
    has_empty_file: bool,
}

impl Default for Layers {
    fn default() -> Self {
        let default = |key: &Key| {
            let stated = SourcedValue {
                text: key.default.to_owned(),
                source: Source::Default,
                name: None,
                rank: 0,
            };
            (key.name, stated)
        };
        Self {
            layer: Layer {
                keys: KEYS.iter().map(default).collect(),
                others: BTreeMap::new(),
            },
            remarks: Vec::new(),
            without_effect: Vec::new(),
            passed_over: Vec::new(),
            has_empty_file: false,
        }
    }
}

impl Layers {
    /// Replaces built-in defaults.
    pub fn defaults(
        mut self,
        defaults: impl IntoIterator<Item = (&'static str, &'static str)>,
    ) -> Self {
        for (key, text) in defaults {
            let stated = SourcedValue {
                text: text.to_owned(),
                source: Source::Default,
                name: None,
                rank: 0,
            };
            let before = self.layer.keys.insert(key, stated);
            assert!(before.is_some(), "{key} is not a setting");
        }
        self
    }

    /// Applies the TOML or Kafka properties file at `path`.
    ///
    /// # Errors
    /// The file cannot be read, is in neither format, or has an unknown key.
    pub fn file(mut self, path: &Path) -> Result<Self, ConfigError> {
        let text = file::read(path)?;
        self.has_empty_file = text.trim().is_empty();
        if self.has_empty_file {
            self.remarks.push(format!(
                "the configuration file {} is empty, so the defaults apply",
                path.display()
            ));
        }
        self.toml(&text, path)
    }

    /// Applies the text of a configuration file that was read from `path`.
    ///
    /// # Errors
    /// The text is neither TOML nor properties, or has an unknown key.
    pub fn toml(mut self, text: &str, path: &Path) -> Result<Self, ConfigError> {
        let content = file::content(text, path)?;
        let entry = |(name, text)| Entry {
            name,
            text,
            source: Source::File(path.to_owned()),
        };
        let strangers = match content.form {
            FileFormat::Toml => UnknownNamePolicy::Refuse,
            FileFormat::Properties => UnknownNamePolicy::Judge,
        };
        self.lay(content.entries.into_iter().map(entry).collect(), strangers)?;
        Ok(self)
    }

    /// Applies environment variables. Variables without the prefix are ignored, and unknown ones
    /// with the prefix are reported in [`Effective::remarks`].
    ///
    /// # Errors
    /// A variable requests a Kafka feature that Millrace does not support.
    pub fn environment(
        mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let own = |(variable, text): (String, String)| {
            let name = variable.strip_prefix(ENVIRONMENT_PREFIX)?;
            let is_other = OTHER_VARIABLES.contains(&variable.as_str());
            let is_upper = !name.contains(|character: char| character.is_lowercase());
            (!is_other).then(|| Entry {
                // The broker's variables are uppercase, so a name with lowercase letters is not
                // converted.
                name: match is_upper {
                    true => name.to_lowercase().replace('_', "."),
                    false => name.to_owned(),
                },
                text,
                source: Source::Environment(variable.clone()),
            })
        };
        let entries = variables.into_iter().filter_map(own).collect();
        self.lay(entries, UnknownNamePolicy::Remark)?;
        Ok(self)
    }

    /// Applies the value of a flag.
    ///
    /// # Errors
    /// The key is unknown.
    pub fn flag(mut self, key: &str, text: &str) -> Result<Self, ConfigError> {
        let entry = Entry {
            name: key.to_owned(),
            text: text.to_owned(),
            source: Source::Flag(key.replace('.', "-")),
        };
        self.lay(vec![entry], UnknownNamePolicy::Refuse)?;
        Ok(self)
    }

    /// Applies all entries of one source.
    fn lay(
        &mut self,
        entries: Vec<Entry>,
        strangers: UnknownNamePolicy,
    ) -> Result<(), ConfigError> {
        let beside = |name: &str| {
            let mut last_first = entries.iter().rev();
            let found = last_first.find(|entry| entry.name == name);
            found.map(|entry| entry.text.as_str())
        };
        for Entry { name, text, source } in &entries {
            let meaning = from_kafka::meaning(name, text, &beside);
            let meaning = meaning.map_err(|why| ConfigError::NotHere {
                name: name.clone(),
                source_of_value: source.clone(),
                why,
            })?;
            let stated = |text, rank| SourcedValue {
                text,
                source: source.clone(),
                name: Some(name.clone()),
                rank,
            };
            match meaning {
                Meaning::Key { key, text, rank } => self.layer.set(key, stated(text, rank)),
                Meaning::Kept {
                    name,
                    text,
                    has_effect,
                } => {
                    if !has_effect {
                        self.leave_without_effect(name);
                    }
                    self.layer.others.insert(name, stated(text, 0));
                }
                // In the environment, `port` is probably the `MILLRACE_PORT` that Kubernetes
                // injects.
                Meaning::Gone(instead) if strangers != UnknownNamePolicy::Remark => {
                    self.explain(instead, name);
                }
                Meaning::Gone(_) => self.meet_stranger(name, source, strangers)?,
                Meaning::Unset => {}
                Meaning::Unknown => self.meet_stranger(name, source, strangers)?,
            }
        }
        Ok(())
    }

    fn leave_without_effect(&mut self, name: &str) {
        let setting = catalogue::broker(name);
        let why = setting.and_then(|setting| setting.without_effect());
        self.explain(why.unwrap_or_default(), name);
    }

    fn explain(&mut self, why: &'static str, name: &str) {
        let known = self
            .without_effect
            .iter_mut()
            .find(|(known, _)| *known == why);
        match known {
            Some((_, names)) if names.iter().any(|known| known == name) => {}
            Some((_, names)) => names.push(name.to_owned()),
            None => self.without_effect.push((why, vec![name.to_owned()])),
        }
    }

    fn meet_stranger(
        &mut self,
        name: &str,
        source: &Source,
        strangers: UnknownNamePolicy,
    ) -> Result<(), ConfigError> {
        let closest = closest_key(name);
        if strangers == UnknownNamePolicy::Refuse
            || (strangers == UnknownNamePolicy::Judge && closest.is_some())
        {
            return Err(ConfigError::UnknownKey {
                key: name.to_owned(),
                source_of_value: source.clone(),
                closest,
            });
        }
        let Source::Environment(variable) = source else {
            self.passed_over.push(name.to_owned());
            return Ok(());
        };
        let meant = closest.map_or_else(
            || "`millrace config` lists all settings".to_owned(),
            |key| format!("did you mean {}?", variable_of(key)),
        );
        let remark = format!("the environment variable {variable} is not a setting; {meant}");
        self.remarks.push(remark);
        Ok(())
    }

    /// Parses and validates the resulting configuration.
    ///
    /// # Errors
    /// A value is invalid for its key, or two settings conflict.
    pub fn build(mut self) -> Result<Effective, ConfigError> {
        let config = Config::parse(&self.layer)?;
        self.check(&config)?;
        if !self.passed_over.is_empty() {
            let names = self.passed_over.join(", ");
            let remark = format!("these are not broker settings and are ignored: {names}");
            self.remarks.push(remark);
        }
        for (why, names) in &self.without_effect {
            let names = names.join(", ");
            self.remarks
                .push(format!("these settings have no effect: {names}; {why}"));
        }
        Ok(Effective {
            config,
            layer: self.layer,
            remarks: self.remarks,
            has_empty_file: self.has_empty_file,
        })
    }

    /// Validates the topic defaults and the constraints between settings.
    fn check(&self, config: &Config) -> Result<(), ConfigError> {
        if let Err((key, SettingError { why, .. })) = config.resolve_topic_defaults() {
            let stated = self.layer.winner(key);
            return Err(ConfigError::TopicDefault {
                key: stated.name_of(key).to_owned(),
                text: stated.text.clone(),
                source_of_value: stated.source.clone(),
                why,
            });
        }
        if config.tls_certificate.0.is_some() != config.tls_key.0.is_some() {
            let both = "tls.certificate.file and tls.key.file must be set together or not at all";
            return Err(ConfigError::Conflict(both.to_owned()));
        }
        if config.shard_memory_bytes.0 < config.message_max_bytes.0 {
            let one = "shard.memory.bytes is below message.max.bytes: a shard could not buffer a single batch";
            return Err(ConfigError::Conflict(one.to_owned()));
        }
        if config.otlp_interval.0.is_zero() {
            let expected =
                "an interval greater than 0; to disable exports, set otlp.endpoint = none";
            let key = "otlp.interval.ms";
            return Err(self.layer.winner(key).refused(key, expected, ""));
        }
        let defaults = config.topic_defaults();
        if defaults.min_compaction_lag_ms > defaults.max_compaction_lag_ms {
            let lags =
                "log.cleaner.min.compaction.lag.ms is above log.cleaner.max.compaction.lag.ms";
            return Err(ConfigError::Conflict(lags.to_owned()));
        }
        if let Some(conflict) = config.group_conflict() {
            return Err(ConfigError::Conflict(conflict.to_owned()));
        }
        let node_id_is_set = self.layer.winner("node.id").source != Source::Default;
        if let Some(conflict) = config.cluster_conflict(node_id_is_set) {
            return Err(ConfigError::Conflict(conflict));
        }
        Ok(())
    }
}

/// A configuration, with the source of each value.
#[derive(Clone, Debug)]
pub struct Effective {
    /// The values.
    pub config: Config,
    /// Warnings for the operator, in the order in which they were found.
    pub remarks: Vec<String>,
    /// Whether the configuration file is entirely empty, without even a comment, which usually
    /// means that writing it failed.
    pub has_empty_file: bool,
    layer: Layer,
}

impl Effective {
    /// Returns whether no source sets this key.
    #[must_use]
    pub fn is_default(&self, key: &str) -> bool {
        self.layer.winner(key).source == Source::Default
    }

    /// Formats the configuration as TOML, with each value's source in a comment.
    #[must_use]
    pub fn to_toml(&self) -> String {
        let line = |help: &str, name: &str, stated: &SourcedValue| {
            let (value, source) = (toml_value(&stated.text), &stated.source);
            format!("# {}\n{name} = {value} # {source}\n\n", help.trim())
        };
        let keys = KEYS.iter();
        let keys = keys.map(|key| line(key.help, key.name, self.layer.winner(key.name)));
        let others = self.layer.others.iter().filter_map(|(name, stated)| {
            let setting = catalogue::broker(name)?;
            Some(line(&setting.documentation(), name, stated))
        });
        keys.chain(others).collect::<String>().trim_end().to_owned() + "\n"
    }
}

impl Key {
    /// Returns the environment variable that sets this key.
    #[must_use]
    pub fn variable(&self) -> String {
        variable_of(self.name)
    }

    /// Returns the flag that sets this key, without the leading dashes.
    #[must_use]
    pub fn flag(&self) -> String {
        self.name.replace('.', "-")
    }
}

fn variable_of(key: &str) -> String {
    format!(
        "{ENVIRONMENT_PREFIX}{}",
        key.replace('.', "_").to_uppercase()
    )
}

fn toml_value(text: &str) -> String {
    if text.parse::<i64>().is_ok() || text.parse::<bool>().is_ok() {
        return text.to_owned();
    }
    toml::Value::String(text.to_owned()).to_string()
}
