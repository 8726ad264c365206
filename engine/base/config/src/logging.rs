//! Structured logging to standard error, with per-module levels.
//!
//! `tracing` has one subscriber per process, so the levels are global. SIGHUP reloads `log.level`,
//! and Kafka admin tools can set the level of each module as a logger. Levels set by these tools
//! last until the process exits or `log.level` changes.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use tracing_subscriber::EnvFilter;

use crate::config::{Effective, KAFKA_LEVELS, LogFormat, LogLevel, ROOT_LOGGER};
use crate::signals;

static LOG: OnceLock<Log> = OnceLock::new();

/// Third-party crates that log.
const OTHER_CRATES: [&str; 3] = ["quinn", "quinn_proto", "rustls"];

/// The prefix of the broker's own loggers. It does not depend on the crate; see `millrace_log`.
const BROKER: &str = "millrace_engine";

/// The top-level modules of the broker's crates, and `neighbours`, which earlier releases had.
const MODULES: &str = "\
    audit backup broker budget catalogue checks clock cluster_queries command_line config coordinator \
    cpu_list data_dir delays dev device_memory faults file_system health host http inter_broker inter_broker_apis \
    join kafka lane lockstep log_io logging metrics mirror native neighbours notice observe operations otlp \
    pages partition peers placement planted process queues reader_memory refusal refused_sequences reload shard \
    signals stall supervisor tasks tls_client trace tune version watchdog";

/// The libraries of the broker, which log under their own names.
const LIBRARIES: &str = "\
    bucket console controller groups kafka latency model net replication runtime security storage \
    transactions wire";

struct Log {
    reload: Box<dyn Fn(EnvFilter) -> bool + Send + Sync>,
    levels: Mutex<Levels>,
}

struct Levels {
    configured: LogLevel,
    /// Levels set at run time, by module or [`ROOT_LOGGER`].
    overrides: BTreeMap<String, &'static str>,
}

impl Levels {
    fn effective(&self) -> LogLevel {
        self.configured.with_levels(&self.overrides)
    }
}

impl Log {
    /// Locks the levels and ignores poisoning, because no holder can panic.
    fn levels(&self) -> MutexGuard<'_, Levels> {
        self.levels.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn apply(&self, levels: &Levels) {
        let is_reloaded = (self.reload)(levels.effective().filter());
        assert!(is_reloaded, "the subscriber lives as long as the process");
    }
}

/// Starts logging at the level in `log.level`, or in `RUST_LOG` if that key is not set.
///
/// # Panics
/// If logging has already been started in this process.
pub fn start(effective: &Effective) {
    let configured = level(effective);
    let builder = tracing_subscriber::fmt()
        .with_env_filter(configured.filter())
        // Internal errors also go to standard error, and printing them panics if it is closed.
        .log_internal_errors(false)
        .with_writer(std::io::stderr);
    let reload: Box<dyn Fn(EnvFilter) -> bool + Send + Sync> = match effective.config.log_format {
        LogFormat::Text => {
            let builder = builder
                .with_ansi(std::io::stderr().is_terminal())
                .with_filter_reloading();
            let handle = builder.reload_handle();
            install(builder.finish());
            Box::new(move |filter| handle.reload(filter).is_ok())
        }
        LogFormat::Json => {
            let builder = builder.json().with_filter_reloading();
            let handle = builder.reload_handle();
            install(builder.finish());
            Box::new(move |filter| handle.reload(filter).is_ok())
        }
    };
    let overrides = BTreeMap::new();
    let levels = Mutex::new(Levels {
        configured,
        overrides,
    });
    let is_first = LOG.set(Log { reload, levels }).is_ok();
    assert!(is_first, "only one subscriber can be installed");
}

/// Unlike the builder's `init`, this behaves the same whichever features other crates enable in `tracing-subscriber`.
fn install(subscriber: impl tracing::Subscriber + Send + Sync) {
    tracing::subscriber::set_global_default(subscriber).expect("logging is started once");
}

/// Returns the format in which a fatal signal is logged. That report bypasses `tracing`, which
/// locks and allocates.
pub fn crash_format(effective: &Effective) -> signals::Format {
    match effective.config.log_format {
        LogFormat::Text => signals::Format::Text,
        LogFormat::Json => signals::Format::Json,
    }
}

/// Applies the configured log level if it has changed, which clears the levels set at run time.
pub fn configure(effective: &Effective) {
    let Some(log) = LOG.get() else { return };
    let mut levels = log.levels();
    let configured = level(effective);
    if levels.configured != configured {
        levels.configured = configured;
        levels.overrides.clear();
        log.apply(&levels);
    }
}

/// Disables logging because the process is exiting.
pub fn disable() {
    if let Some(log) = LOG.get() {
        (log.reload)(EnvFilter::new("off"));
    }
}

fn level(effective: &Effective) -> LogLevel {
    let from_env = std::env::var("RUST_LOG")
        .ok()
        .filter(|_| effective.is_default("log.level"));
    from_env.map_or_else(
        || effective.config.log_level.clone(),
        |from_env| LogLevel::from_environment(&from_env),
    )
}

/// The reason a logger's level cannot be changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoggerError {
    /// The broker is embedded in a program that has its own logging.
    #[error("the broker does not control this process's logging")]
    NotInstalled,
    /// No module of the broker has this name.
    #[error(
        "there is no logger `{0}`: loggers are named after the modules in the log, with dots, such as millrace_engine.kafka"
    )]
    Unknown(String),
    /// The level is invalid.
    #[error("{logger}={level}: the level must be one of {}", KAFKA_LEVELS.join(", "))]
    Level {
        /// The logger.
        logger: String,
        /// The requested level.
        level: String,
    },
    /// The level of `root` cannot be removed, because all other loggers inherit it.
    #[error("the level of `{ROOT_LOGGER}` can be changed but not removed")]
    Root,
}

/// Returns every logger and its level. Module paths use dots, because Kafka tools do not accept
/// colons in names. Returns an empty list if the broker does not own the process's logging.
pub fn loggers() -> Vec<(String, String)> {
    let Some(log) = LOG.get() else {
        return Vec::new();
    };
    let levels = log.levels();
    let effective = levels.effective();
    let mut names: Vec<String> = known_loggers().collect();
    names.extend(levels.overrides.keys().cloned());
    names.sort_unstable();
    names.dedup();
    let with_level = |name: String| {
        let level = effective.level_of(&name).to_uppercase();
        (name.replace("::", "."), level)
    };
    names.into_iter().map(with_level).collect()
}

fn known_loggers() -> impl Iterator<Item = String> {
    let modules = MODULES.split(' ').map(|name| format!("{BROKER}::{name}"));
    let libraries = LIBRARIES.split(' ').map(|name| format!("millrace_{name}"));
    let crates = [ROOT_LOGGER, BROKER].into_iter().chain(OTHER_CRATES);
    crates.map(str::to_owned).chain(libraries).chain(modules)
}

/// Sets logger levels atomically. `None` restores the configured level. With `validate_only`, only
/// validates the changes.
///
/// # Errors
/// The error of the first invalid change.
pub fn change_loggers(
    changes: &[(&str, Option<&str>)],
    validate_only: bool,
) -> Result<(), LoggerError> {
    let log = LOG.get().ok_or(LoggerError::NotInstalled)?;
    let validated = changes
        .iter()
        .map(|(logger, level)| validate_change(logger, *level));
    let validated: Vec<_> = validated.collect::<Result<_, _>>()?;
    if validate_only {
        return Ok(());
    }
    let mut levels = log.levels();
    for (logger, level) in validated {
        match level {
            Some(level) => levels.overrides.insert(logger, level),
            None => levels.overrides.remove(&logger),
        };
    }
    log.apply(&levels);
    Ok(())
}

fn validate_change(
    logger: &str,
    level: Option<&str>,
) -> Result<(String, Option<&'static str>), LoggerError> {
    let module = logger.replace('.', "::");
    let name = match logger.eq_ignore_ascii_case(ROOT_LOGGER) {
        true => ROOT_LOGGER,
        false => &module,
    };
    // Submodules of the listed modules are valid loggers too.
    let is_within = |known: &str| {
        let inner = name.strip_prefix(known);
        let has_inner = known != ROOT_LOGGER;
        inner.is_some_and(|inner| inner.is_empty() || has_inner && inner.starts_with("::"))
    };
    let is_plain = name
        .chars()
        .all(|it| it.is_alphanumeric() || "_:".contains(it));
    if !is_plain || !known_loggers().any(|known| is_within(&known)) {
        return Err(LoggerError::Unknown(logger.to_owned()));
    }
    let Some(level) = level else {
        return match name {
            ROOT_LOGGER => Err(LoggerError::Root),
            name => Ok((name.to_owned(), None)),
        };
    };
    match LogLevel::parse_kafka_level(level) {
        Some(level) => Ok((name.to_owned(), Some(level))),
        None => Err(LoggerError::Level {
            logger: logger.to_owned(),
            level: level.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loggers_are_the_modules_of_the_broker() {
        let known: Vec<String> = known_loggers().collect();
        for name in [
            "root",
            "millrace_engine",
            "millrace_engine::logging",
            "millrace_storage",
        ] {
            assert!(
                known.iter().any(|known| known == name),
                "{name} in {known:?}"
            );
        }
        let is_plain = |name: &String| {
            name.chars()
                .all(|it| it.is_alphanumeric() || "_:".contains(it))
        };
        assert!(known.iter().all(is_plain), "{known:?}");
    }

    #[test]
    fn every_module_of_the_broker_is_listed() {
        let engine = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for directory in [
            "broker",
            "base/config",
            "shard",
            "operations",
            "servers/http",
        ] {
            let root = std::fs::read_to_string(engine.join(directory).join("src/lib.rs"));
            for line in root.expect("the crate exists").lines() {
                if let Some((_, module)) =
                    line.strip_suffix(';').and_then(|it| it.rsplit_once("mod "))
                {
                    assert!(MODULES.split(' ').any(|name| name == module), "{module}");
                }
            }
        }
    }

    #[test]
    fn unknown_loggers_and_levels_are_rejected() {
        let inner = "millrace_engine::logging::tests";
        assert_eq!(
            validate_change(inner, Some("DEBUG")),
            Ok((inner.to_owned(), Some("debug")))
        );
        assert_eq!(
            validate_change("ROOT", Some("warn")),
            Ok(("root".to_owned(), Some("warn")))
        );
        assert_eq!(validate_change("ROOT", None), Err(LoggerError::Root));
        let with_dots = inner.replace("::", ".");
        assert_eq!(
            validate_change(&with_dots, Some("DEBUG")),
            validate_change(inner, Some("DEBUG"))
        );
        for name in [
            "",
            "kafka.server",
            "millrace_engine_x",
            "millrace_engine=trace,quinn",
            "rooted",
        ] {
            let rejected = validate_change(name, Some("INFO"));
            assert_eq!(rejected, Err(LoggerError::Unknown(name.to_owned())));
        }
        assert!(matches!(
            validate_change("quinn", Some("loud")),
            Err(LoggerError::Level { .. })
        ));
    }
}
