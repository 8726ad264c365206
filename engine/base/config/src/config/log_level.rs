//! The log level setting: a default level and per-module overrides.
//!
//! The text is converted to `tracing_subscriber` directives. That crate treats any word that is not
//! a level as a module name and then logs nothing else, not even errors. Words are therefore
//! validated here first, and a default level is always included.

use std::collections::BTreeMap;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::Directive;

use super::value::{Expected, Setting};

/// The levels and their accepted aliases.
const LEVELS: [(&str, &[&str]); 6] = [
    ("error", &["fatal", "1"]),
    ("warn", &["warning", "2"]),
    ("info", &["3"]),
    ("debug", &["4"]),
    ("trace", &["all", "5"]),
    ("off", &["0"]),
];

/// The levels of Kafka's loggers.
pub const KAFKA_LEVELS: [&str; 6] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"];

/// The default level when the setting has only per-module directives.
const DEFAULT_LEVEL: &str = "info";

/// The prefix of all of the broker's module names.
const OWN_MODULES: &str = "millrace";

/// Kafka's name for the logger that holds the default level.
pub const ROOT_LOGGER: &str = "root";

/// A level or a comma-separated list of directives: `info`, `warning`,
/// `info,millrace_controller=debug`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevel {
    text: String,
    directives: String,
}

impl LogLevel {
    /// Parses `RUST_LOG`. Invalid directives are ignored, because the variable may have been set
    /// for another program.
    #[must_use]
    pub fn from_environment(text: &str) -> Self {
        let directives = split(text);
        let valid = directives.filter(|directive| is_valid(directive));
        let valid: Vec<&str> = valid.collect();
        Self::from_directives(text, &valid)
    }

    /// Returns the filter for these levels.
    #[must_use]
    pub fn filter(&self) -> EnvFilter {
        EnvFilter::new(&self.directives)
    }

    /// Returns the level of a module or of [`ROOT_LOGGER`]. Span and field directives are ignored.
    #[must_use]
    pub fn level_of(&self, logger: &str) -> &'static str {
        let applies = |module: &&str| *module == ROOT_LOGGER || logger.starts_with(*module);
        let directives = split(&self.directives).filter_map(logger_of);
        let directives = directives.filter(|(module, _)| applies(module));
        // The longest matching name applies, as in the filter.
        let nearest = directives.max_by_key(|(module, _)| match *module == ROOT_LOGGER {
            true => 0,
            false => module.len(),
        });
        nearest.map_or(DEFAULT_LEVEL, |(_, level)| level)
    }

    /// Returns a copy with the levels of the given modules, or of [`ROOT_LOGGER`], replaced.
    #[must_use]
    pub fn with_levels(&self, levels: &BTreeMap<String, &'static str>) -> Self {
        let is_replaced =
            |directive: &&str| logger_of(directive).is_some_and(|(of, _)| levels.contains_key(of));
        let retained = split(&self.directives).filter(|directive| !is_replaced(directive));
        let new = levels.iter().map(|(logger, level)| match logger.as_str() {
            ROOT_LOGGER => (*level).to_owned(),
            logger => format!("{logger}={level}"),
        });
        let directives: Vec<String> = retained.map(str::to_owned).chain(new).collect();
        Self {
            text: self.text.clone(),
            directives: directives.join(","),
        }
    }

    /// Converts a Kafka logger level to the corresponding level.
    #[must_use]
    pub fn parse_kafka_level(name: &str) -> Option<&'static str> {
        let is_known = KAFKA_LEVELS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(name));
        level(name).filter(|_| is_known)
    }

    fn from_directives(text: &str, directives: &[&str]) -> Self {
        let has_default = directives
            .iter()
            .any(|directive| level(directive).is_some());
        let default_directive = (!has_default).then(|| DEFAULT_LEVEL.to_owned());
        let directives = directives.iter().map(|directive| canonical(directive));
        let directives: Vec<String> = default_directive.into_iter().chain(directives).collect();
        Self {
            text: text.to_owned(),
            directives: directives.join(","),
        }
    }
}

impl Setting for LogLevel {
    fn parse(text: &str) -> Result<Self, Expected> {
        const EXPECTED: &str = "error, warn, info, debug, trace or off, and for parts of the broker for example \
             info,millrace_controller=debug";
        let directives: Vec<&str> = split(text).collect();
        if directives.is_empty() || !directives.iter().all(|directive| is_valid(directive)) {
            return Err(EXPECTED.into());
        }
        Ok(Self::from_directives(text, &directives))
    }

    fn text(&self) -> String {
        self.text.clone()
    }
}

/// Splits a text into directives. Commas inside the brackets of a span directive do not separate.
fn split(text: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0_usize;
    let parts = text.split(move |character: char| {
        match character {
            '[' | '{' => depth += 1,
            ']' | '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        character == ',' && depth == 0
    });
    parts.map(str::trim).filter(|part| !part.is_empty())
}

fn level(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let mut levels = LEVELS.iter();
    levels.find_map(|(level, aliases)| {
        (*level == name || aliases.contains(&name.as_str())).then_some(*level)
    })
}

/// Accepts a level, a broker module without a level (which logs everything), or any module or span
/// with a level.
fn is_valid(directive: &str) -> bool {
    if level(directive).is_some() {
        return true;
    }
    let is_named = match directive.rsplit_once('=') {
        Some((_, level_name)) => level(level_name).is_some(),
        None => directive.starts_with(OWN_MODULES),
    };
    is_named && canonical(directive).parse::<Directive>().is_ok()
}

/// Returns a directive's module, or [`ROOT_LOGGER`], and its level. Returns `None` for span and
/// field directives.
fn logger_of(directive: &str) -> Option<(&str, &'static str)> {
    if let Some(level) = level(directive) {
        return Some((ROOT_LOGGER, level));
    }
    if directive.contains(['[', '{']) {
        return None;
    }
    match directive.rsplit_once('=') {
        Some((module, level_name)) => Some((module, level(level_name)?)),
        None => Some((directive, "trace")),
    }
}

/// Replaces a level alias in the directive with the level's canonical name.
fn canonical(directive: &str) -> String {
    if let Some(level) = level(directive) {
        return level.to_owned();
    }
    match directive.rsplit_once('=') {
        Some((target, level_name)) => match level(level_name) {
            Some(level) => format!("{target}={level}"),
            None => directive.to_owned(),
        },
        None => directive.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    fn directives(text: &str) -> String {
        LogLevel::parse(text).unwrap().directives
    }

    #[test]
    fn standard_level_names_are_accepted() {
        for (text, expected) in [
            ("info", "info"),
            ("INFO", "info"),
            ("warning", "warn"),
            ("Warn", "warn"),
            ("FATAL", "error"),
            ("off", "off"),
            ("warn, millrace_engine=debug", "warn,millrace_engine=debug"),
            ("millrace_engine=DEBUG", "info,millrace_engine=debug"),
            ("quinn=warning,debug", "quinn=warn,debug"),
            ("millrace_net", "info,millrace_net"),
            (
                "info,millrace_engine[{a,b}]=trace",
                "info,millrace_engine[{a,b}]=trace",
            ),
        ] {
            assert_eq!(directives(text), expected, "{text}");
            assert_eq!(LogLevel::parse(text).unwrap().text(), text);
        }
    }

    #[test]
    fn unknown_levels_are_rejected() {
        for text in [
            "",
            ",",
            "verbose",
            "loud",
            "a=b=c",
            "millrace_engine=loud",
            "info,verbose",
        ] {
            let error = LogLevel::parse(text).unwrap_err();
            assert!(error.contains("error, warn, info"), "{text}: {error}");
        }
    }

    #[test]
    fn modules_inherit_the_level_of_their_nearest_ancestor() {
        let log =
            LogLevel::parse("warn,millrace_engine=debug,millrace_net,quinn[x]=trace").unwrap();
        let level_of = |log: &LogLevel| {
            let loggers = ["root", "millrace_engine::kafka", "millrace_net", "quinn"];
            loggers.map(|logger| log.level_of(logger))
        };
        assert_eq!(level_of(&log), ["warn", "debug", "trace", "warn"]);
        let overrides = [("root", "error"), ("millrace_engine::kafka", "info")];
        let overrides = overrides.map(|(logger, level)| (logger.to_owned(), level));
        let changed = log.with_levels(&BTreeMap::from(overrides));
        assert_eq!(level_of(&changed), ["error", "info", "trace", "error"]);
        assert_eq!(changed.level_of("millrace_engine"), "debug");
        assert_eq!(changed.text(), log.text());
        assert_eq!(log.with_levels(&BTreeMap::new()), log);
        for (name, level) in [
            ("FATAL", Some("error")),
            ("Debug", Some("debug")),
            ("off", None),
            ("4", None),
        ] {
            assert_eq!(LogLevel::parse_kafka_level(name), level, "{name}");
        }
    }

    #[test]
    fn foreign_environment_filters_do_not_silence_logging() {
        let parse = |text| LogLevel::from_environment(text).directives;
        assert_eq!(parse("myapp=debug"), "info,myapp=debug");
        assert_eq!(parse("verbose"), "info");
        assert_eq!(parse("myapp"), "info");
        assert_eq!(parse("warn,myapp=debug"), "warn,myapp=debug");
        assert_eq!(parse(""), "info");
        assert_eq!(parse("a=b=c,["), "info");
    }
}
