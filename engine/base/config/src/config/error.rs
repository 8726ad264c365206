//! Configuration errors and the sources of values.

use std::fmt;
use std::path::PathBuf;

/// The source of a configuration value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The built-in default.
    Default,
    /// The configuration file.
    File(PathBuf),
    /// An environment variable, by name.
    Environment(String),
    /// A flag, by name.
    Flag(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Environment(name) => f.write_str(name),
            Self::Flag(name) => write!(f, "--{name}"),
        }
    }
}

/// The reason a configuration is rejected.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system error.
        source: std::io::Error,
    },
    /// The file is not valid UTF-8.
    #[error("line {line} of {path} is not in UTF-8: save the file as UTF-8")]
    Encoding {
        /// The file.
        path: PathBuf,
        /// The first invalid line, counted from 1.
        line: usize,
    },
    /// The file is not valid TOML.
    #[error("{path} is not valid TOML: {reason}")]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The position and cause of the error.
        reason: String,
    },
    /// The key is unknown.
    #[error("unknown key `{key}` ({source_of_value}){}", suggestion(.closest))]
    UnknownKey {
        /// The key.
        key: String,
        /// The source of the value.
        source_of_value: Source,
        /// The most similar known key.
        closest: Option<&'static str>,
    },
    /// The setting cannot be obeyed.
    #[error("{name} ({source_of_value}): {why}")]
    Unsupported {
        /// The Kafka name of the setting.
        name: String,
        /// The source of the value.
        source_of_value: Source,
        /// The reason and a suggested fix.
        why: String,
    },
    /// The value is invalid for the key.
    #[error("{key} = `{text}` ({source_of_value}): expected {reason}")]
    Value {
        /// The key, as written in the source.
        key: String,
        /// The invalid value.
        text: String,
        /// The source of the value.
        source_of_value: Source,
        /// A description of the valid values.
        reason: String,
    },
    /// The value is invalid for the topic setting whose default it provides.
    #[error("{key} = `{text}` ({source_of_value}): {why}")]
    TopicDefault {
        /// The key, as written in the source.
        key: String,
        /// The invalid value.
        text: String,
        /// The source of the value.
        source_of_value: Source,
        /// The reason the value is invalid.
        why: String,
    },
    /// Two settings conflict.
    #[error("{0}")]
    Conflict(String),
    /// The configuration has more than one error.
    #[error("the configuration has {} errors:{}", .0.len(), format_list(.0))]
    Multiple(Vec<ConfigError>),
}

fn format_list(errors: &[ConfigError]) -> String {
    let lines: Vec<String> = errors.iter().map(|it| format!("\n  - {it}")).collect();
    lines.concat()
}

fn suggestion(closest: &Option<&'static str>) -> String {
    closest.map_or_else(
        || "; `millrace config` lists all keys".to_owned(),
        |key| format!("; did you mean `{key}`?"),
    )
}
