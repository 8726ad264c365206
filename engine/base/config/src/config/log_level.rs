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
        let known = directives.filter(|directive| is_legal(directive));
        let known: Vec<&str> = known.collect();
        Self::of(text, &known)
    }

    /// Returns the filter for these levels.
    #[must_use]
    pub fn filter(&self) -> EnvFilter {
        EnvFilter::new(&self.directives)
    }

    /// Returns the level of a module or of [`ROOT_LOGGER`]. Span and field directives are ignored.
    #[must_use]
    pub fn level_of(&self, logger: &str) -> &'static str {
        let holds = |of: &&str| *of == ROOT_LOGGER || logger.starts_with(*of);
        let directives = split(&self.directives).filter_map(logger_of);
        let directives = directives.filter(|(of, _)| holds(of));
        // The longest matching name applies, as in the filter.
        let nearest = directives.max_by_key(|(of, _)| match *of == ROOT_LOGGER {
            true => 0,
            false => of.len(),
        });
        nearest.map_or(DEFAULT_LEVEL, |(_, level)| level)
    }

    /// Returns a copy with the levels of the given modules, or of [`ROOT_LOGGER`], replaced.
    #[must_use]
    pub fn with_levels(&self, levels: &BTreeMap<String, &'static str>) -> Self {
        let is_other =
            |directive: &&str| logger_of(directive).is_some_and(|(of, _)| levels.contains_key(of));
        let stay = split(&self.directives).filter(|directive| !is_other(directive));
        let new = levels.iter().map(|(logger, level)| match logger.as_str() {
            ROOT_LOGGER => (*level).to_owned(),
            logger => format!("{logger}={level}"),
        });
        let directives: Vec<String> = stay.map(str::to_owned).chain(new).collect();
        Self {
            text: self.text.clone(),
            directives: directives.join(","),
        }
    }

    /// Converts a Kafka logger level to the corresponding level.
    #[must_use]
    pub fn of_logger(word: &str) -> Option<&'static str> {
        let is_known = KAFKA_LEVELS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(word));
        level(word).filter(|_| is_known)
    }

    fn of(text: &str, directives: &[&str]) -> Self {
        let has_general = directives
            .iter()
            .any(|directive| level(directive).is_some());
        let general = (!has_general).then(|| DEFAULT_LEVEL.to_owned());
        let directives = directives.iter().map(|directive| canonical(directive));
        let directives: Vec<String> = general.into_iter().chain(directives).collect();
        Self {
            text: text.to_owned(),
            directives: directives.join(","),
        }
    }
}

impl Setting for LogLevel {
    fn parse(text: &str) -> Result<Self, Expected> {
        const LEGAL: &str = "error, warn, info, debug, trace or off, and for parts of the broker for example \
             info,millrace_controller=debug";
        let directives: Vec<&str> = split(text).collect();
        if directives.is_empty() || !directives.iter().all(|directive| is_legal(directive)) {
            return Err(LEGAL.into());
        }
        Ok(Self::of(text, &directives))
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

fn level(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    let mut levels = LEVELS.iter();
    levels.find_map(|(level, others)| {
        (*level == word || others.contains(&word.as_str())).then_some(*level)
    })
}

/// Accepts a level, a broker module without a level (which logs everything), or any module or span
/// with a level.
fn is_legal(directive: &str) -> bool {
    if level(directive).is_some() {
        return true;
    }
    let is_named = match directive.rsplit_once('=') {
        Some((_, word)) => level(word).is_some(),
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
        Some((module, word)) => Some((module, level(word)?)),
        None => Some((directive, "trace")),
    }
}

/// Replaces a level alias in the directive with the level's canonical name.
fn canonical(directive: &str) -> String {
    if let Some(level) = level(directive) {
        return level.to_owned();
    }
    match directive.rsplit_once('=') {
        Some((target, word)) => match level(word) {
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
        for (text, meant) in [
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
            assert_eq!(directives(text), meant, "{text}");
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
        let own = [("root", "error"), ("millrace_engine::kafka", "info")];
        let own = own.map(|(logger, level)| (logger.to_owned(), level));
        let changed = log.with_levels(&BTreeMap::from(own));
        assert_eq!(level_of(&changed), ["error", "info", "trace", "error"]);
        assert_eq!(changed.level_of("millrace_engine"), "debug");
        assert_eq!(changed.text(), log.text());
        assert_eq!(log.with_levels(&BTreeMap::new()), log);
        for (word, level) in [
            ("FATAL", Some("error")),
            ("Debug", Some("debug")),
            ("off", None),
            ("4", None),
        ] {
            assert_eq!(LogLevel::of_logger(word), level, "{word}");
        }
    }

    #[test]
    fn foreign_environment_filters_do_not_silence_logging() {
        let of = |text| LogLevel::from_environment(text).directives;
        assert_eq!(of("myapp=debug"), "info,myapp=debug");
        assert_eq!(of("verbose"), "info");
        assert_eq!(of("myapp"), "info");
        assert_eq!(of("warn,myapp=debug"), "warn,myapp=debug");
        assert_eq!(of(""), "info");
        assert_eq!(of("a=b=c,["), "info");
    }
}
