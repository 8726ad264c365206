//! The `millrace` command line: its subcommands, and one flag per configuration key.

use std::ffi::OsString;
use std::io;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};
use clap_complete::Shell;
use millrace_replication::cluster::ScramMechanism;

use crate::catalogue;
use crate::config::{self, ConfigError, Effective, KEYS, Layers, closest_key};

/// The settings shown in the short help. The long help shows all.
const PROMINENT: [&str; 5] = ["data.dir", "quic", "kafka", "http", "cores"];

/// Returns the environment variables that are valid UTF-8.
pub fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)))
}

const EXIT_CODES: &str = "Exit codes: 0 stopped cleanly, 1 failed while serving, \
    2 wrong command line or configuration, 3 the machine lacks something (see `millrace check`), \
    130 or 143 stopped at once by a second signal.";

/// The action selected on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Run the broker until a signal stops it.
    Serve,
    /// Run a temporary broker for tests.
    Dev(DevOptions),
    /// Print the effective configuration.
    Config,
    /// Check the host.
    Check,
    /// Print the seccomp profile that allows io_uring in containers.
    SeccompProfile,
    /// Report host settings that limit performance.
    Tune {
        /// Whether to print JSON.
        json: bool,
    },
    /// Write the files that apply the advice of `Tune` at every boot.
    TuneFiles {
        /// The directory that receives `etc`.
        root: PathBuf,
    },
    /// Query the health of the broker that runs with this configuration.
    Health,
    /// Print a completion script.
    Completions(Shell),
    /// Write the manual pages.
    Manual {
        /// The output directory.
        output_dir: PathBuf,
    },
    /// Print the salted form of the SCRAM password on standard input. The command is hidden: it
    /// serves `kafka-configs` in the Kafka-compatible image.
    SaltPassword {
        /// The hash function.
        mechanism: ScramMechanism,
        /// The iteration count.
        iterations: NonZeroU32,
        /// The salt.
        salt: String,
    },
    /// Print the version.
    Version,
}

/// The options of `millrace dev`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DevOptions {
    /// Topics to create at startup.
    pub topic: Vec<String>,
    /// A file that lists more topics.
    pub topics: Option<PathBuf>,
    /// The number of brokers.
    pub nodes: u32,
    /// The clock mode.
    pub clock: DevClock,
    /// Whether to keep running after standard input is closed.
    pub keep: bool,
}

/// The clock used for record timestamps and retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum DevClock {
    /// The system clock, plus any manual advances.
    Real,
    /// A frozen clock that moves only when it is advanced.
    Manual,
}

/// Maximum size of a `millrace dev` cluster. More brokers perform poorly on one host.
const MAX_DEV_NODES: i64 = 9;

/// A parsed command line.
#[derive(Debug)]
pub struct Invocation {
    /// The selected action.
    pub task: Task,
    file: Option<PathBuf>,
    flags: Vec<(&'static str, String)>,
}

impl Invocation {
    /// Parses the arguments, which start with the program name. `--version` prints `version`.
    ///
    /// # Errors
    /// A clap error, which is also returned for `--help`. It provides the text to print and the
    /// exit code.
    pub fn parse(
        arguments: impl IntoIterator<Item = OsString>,
        version: &'static str,
    ) -> Result<Self, clap::Error> {
        let matches = command()
            .version(version)
            .try_get_matches_from(arguments)
            .map_err(with_setting_hint)?;
        let (task, matches) = match matches.subcommand() {
            Some(("dev", inner)) => (Task::Dev(dev_options(inner)), inner),
            Some(("config", inner)) => (Task::Config, inner),
            Some(("check", inner)) => match inner.get_flag("seccomp") {
                true => (Task::SeccompProfile, inner),
                false => (Task::Check, inner),
            },
            Some(("tune", inner)) => {
                let json = inner.get_flag("json");
                match inner.get_one("write").cloned() {
                    Some(root) => (Task::TuneFiles { root }, inner),
                    None => (Task::Tune { json }, inner),
                }
            }
            Some(("health", inner)) => (Task::Health, inner),
            Some(("completions", inner)) => {
                let shell = inner
                    .get_one("shell")
                    .copied()
                    .expect("clap requires this argument");
                (Task::Completions(shell), inner)
            }
            Some(("man", inner)) => {
                let output_dir = inner
                    .get_one("into")
                    .cloned()
                    .expect("clap requires this argument");
                (Task::Manual { output_dir }, inner)
            }
            Some(("salt-password", inner)) => (salt_password_task(inner), inner),
            Some(("version", inner)) => (Task::Version, inner),
            Some((_, inner)) => (Task::Serve, inner),
            None => (Task::Serve, &matches),
        };
        Ok(Self {
            task,
            file: matches.get_one("config-file").cloned(),
            flags: flags(matches),
        })
    }

    /// Layers the configuration file and the flags over `defaults`. Environment variables are
    /// ignored.
    pub fn layers_over(
        &self,
        defaults: impl IntoIterator<Item = (&'static str, &'static str)>,
    ) -> Result<Layers, ConfigError> {
        let mut layers = Layers::default().defaults(defaults);
        if let Some(path) = &self.file {
            layers = layers.file(path)?;
        }
        for (key, text) in &self.flags {
            layers = layers.flag(key, text)?;
        }
        Ok(layers)
    }

    /// Builds the configuration from the file, the environment and the flags, in increasing order
    /// of precedence.
    ///
    /// # Errors
    /// A source contains an unknown key or an invalid value.
    pub fn configure(
        &self,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Effective, ConfigError> {
        let environment: Vec<_> = environment.into_iter().collect();
        let from_environment = environment
            .iter()
            .find(|(name, _)| name == "MILLRACE_CONFIG");
        let from_environment = from_environment.filter(|(_, path)| !path.is_empty());
        let from_environment = from_environment.map(|(_, path)| PathBuf::from(path));
        let mut layers = Layers::default();
        if let Some(path) = self.file.as_ref().or(from_environment.as_ref()) {
            layers = layers.file(path)?;
        }
        layers = layers.environment(environment);
        // Health checks run often, and perhaps as a user who cannot read the keys.
        if !matches!(
            self.task,
            Task::Health | Task::Tune { .. } | Task::TuneFiles { .. }
        ) {
            layers = layers.with_certificate_checks();
        }
        for (key, text) in &self.flags {
            layers = layers.flag(key, text)?;
        }
        layers.build()
    }
}

/// Returns the completion script for a shell.
#[must_use]
pub fn completions(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "millrace", &mut script);
    script
}

/// Writes the manual pages for the program, each subcommand and the configuration file into a
/// directory.
///
/// # Errors
/// A page cannot be written.
pub fn write_manual(output_dir: &Path) -> io::Result<()> {
    let mut command = command()
        .override_usage("millrace [COMMAND] [--SETTING VALUE]...")
        .disable_help_subcommand(true)
        .mut_args(|arg| arg.hide_short_help(false));
    command.build();
    // Every subcommand accepts the settings as flags, but only the main page lists them.
    let hide_settings = |arg: Arg| {
        let hidden = arg.is_hide_set() || arg.is_global_set();
        arg.hide(hidden)
    };
    let command = command.mut_subcommands(|inner| inner.mut_args(hide_settings));
    clap_mangen::generate_to(command, output_dir)?;
    std::fs::write(output_dir.join("millrace.toml.5"), config::manual())
}

fn flags(matches: &ArgMatches) -> Vec<(&'static str, String)> {
    let flag_value = |name: &'static str| {
        matches
            .get_one::<String>(name)
            .map(|text| (name, text.clone()))
    };
    let keys = KEYS.iter().map(|key| key.name);
    keys.chain(kafka_setting_names())
        .filter_map(flag_value)
        .collect()
}

/// Returns the names of implemented Kafka settings that are not configuration keys.
fn kafka_setting_names() -> impl Iterator<Item = &'static str> {
    let supported = catalogue::brokers().filter(|setting| setting.no_effect_reason().is_none());
    let names = supported.map(|setting| setting.row.name);
    names.filter(|name| KEYS.iter().all(|key| key.name != *name))
}

/// Replaces clap's suggestion for an unknown flag. Clap compares only spelling and may suggest an
/// unrelated setting.
fn with_setting_hint(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(written)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };
    if error.kind() != ErrorKind::UnknownArgument {
        return error;
    }
    let flag = written.trim_start_matches('-');
    let name = flag.split('=').next().unwrap_or_default().replace('-', ".");
    if let Some(reason) = catalogue::broker(&name).and_then(|setting| setting.no_effect_reason()) {
        let text =
            format!("{name} is a Kafka setting that has no effect here ({reason}); leave it out\n");
        return clap::Error::raw(ErrorKind::UnknownArgument, text);
    }
    let names_setting = |suggested: &ContextValue| {
        let ContextValue::String(flag) = suggested else {
            return false;
        };
        let name = flag.trim_start_matches('-').replace('-', ".");
        KEYS.iter().any(|key| key.name == name) || catalogue::broker(&name).is_some()
    };
    if let Some(key) = closest_key(&name) {
        let flag = format!("--{}", key.replace('.', "-"));
        error.insert(ContextKind::SuggestedArg, ContextValue::String(flag));
    } else if error
        .get(ContextKind::SuggestedArg)
        .is_some_and(names_setting)
    {
        error.remove(ContextKind::SuggestedArg);
    }
    error
}

fn command() -> Command {
    let settings = KEYS.iter().map(|key| {
        Arg::new(key.name)
            .long(key.flag())
            .value_name("VALUE")
            .help(format!("{} [default: {}]", key.help.trim(), key.default))
            .allow_hyphen_values(true)
            .hide_short_help(!PROMINENT.contains(&key.name))
            .help_heading("Settings")
            .global(true)
    });
    let kafka_flags = kafka_setting_names().map(|name| {
        Arg::new(name)
            .long(name.replace('.', "-"))
            .value_name("VALUE")
            .allow_hyphen_values(true)
            .hide(true)
            .global(true)
    });
    let file = Arg::new("config-file")
        .short('c')
        .long("config")
        .value_name("FILE")
        .help("TOML file with any of the settings, or Kafka's server.properties; also MILLRACE_CONFIG")
        .value_parser(clap::value_parser!(PathBuf))
        .global(true);
    Command::new("millrace")
        .version(crate::version::VERSION)
        .about("A streaming broker: durable, ordered, one shard per core")
        .after_help(EXIT_CODES)
        .arg(file)
        .args(settings)
        .args(kafka_flags)
        .subcommand(
            Command::new("serve")
                .aliases(["start", "run"])
                .about("Serve until SIGTERM or SIGINT (the default)"),
        )
        .subcommand(dev())
        .subcommand(Command::new("config").about("Print the effective configuration as TOML"))
        .subcommand(check())
        .subcommand(tune())
        .subcommand(
            Command::new("health")
                .about("Check whether the broker that runs with these settings is ready")
                .after_help("Exit codes: 0 ready, 1 not ready or not responding."),
        )
        .subcommand(completions_command())
        .subcommand(manual())
        .subcommand(salt_password())
        .subcommand(Command::new("version").about("Print the version, without the commit"))
}

fn salt_password() -> Command {
    let argument = |name| Arg::new(name).required(true);
    Command::new("salt-password")
        .hide(true)
        .arg(argument("bits").value_parser(["256", "512"]))
        .arg(argument("iterations").value_parser(clap::value_parser!(NonZeroU32)))
        .arg(argument("salt"))
}

fn salt_password_task(matches: &ArgMatches) -> Task {
    const REQUIRED: &str = "clap requires this argument";
    let text = |name| matches.get_one::<String>(name).expect(REQUIRED);
    Task::SaltPassword {
        mechanism: match text("bits").as_str() {
            "256" => ScramMechanism::Sha256,
            _ => ScramMechanism::Sha512,
        },
        iterations: *matches.get_one("iterations").expect(REQUIRED),
        salt: text("salt").clone(),
    }
}

fn dev() -> Command {
    let topic = Arg::new("topic")
        .long("topic")
        .value_name("NAME[:PARTITIONS]")
        .help("Create this topic, optionally with settings: \"orders:3 retention.ms=1000\". Can be repeated")
        .action(ArgAction::Append);
    let topics = Arg::new("topics")
        .long("topics")
        .value_name("FILE")
        .help("Create the topics listed in this file, one per line, in the format of --topic")
        .value_parser(clap::value_parser!(PathBuf));
    let nodes = Arg::new("nodes")
        .long("nodes")
        .value_name("COUNT")
        .help("Number of brokers, from 1 to 9")
        .value_parser(clap::value_parser!(u32).range(1..=MAX_DEV_NODES))
        .default_value("1");
    let clock = Arg::new("clock")
        .long("clock")
        .value_name("CLOCK")
        .help("The clock that ages records: the system clock plus manual advances, or only manual advances")
        .value_parser(clap::value_parser!(DevClock))
        .default_value("real");
    let keep = Arg::new("keep")
        .long("keep")
        .help("Keep running when standard input is closed")
        .action(ArgAction::SetTrue);
    Command::new("dev")
        .about("Run a test broker on free ports, with data in memory, until standard input is closed")
        .after_help(
            "Prints one line of JSON with its addresses when it is ready, or with an error. All data is deleted on exit.\nThe defaults above are those of `serve`. MILLRACE_CONFIG is not read, and --data-dir is refused.\nPOST {\"advance_ms\": 60000} to /dev/clock on its HTTP address to advance its clock.",
        )
        .args([topic, topics, nodes, clock, keep])
}

fn dev_options(matches: &ArgMatches) -> DevOptions {
    let topic = matches.get_many::<String>("topic").into_iter().flatten();
    DevOptions {
        topic: topic.cloned().collect(),
        topics: matches.get_one("topics").cloned(),
        nodes: matches.get_one("nodes").copied().unwrap_or(1),
        clock: matches.get_one("clock").copied().unwrap_or(DevClock::Real),
        keep: matches.get_flag("keep"),
    }
}

/// Returns whether the arguments, which start with the program name, select `millrace dev`, even if
/// they are invalid.
pub fn is_dev(arguments: &[OsString]) -> bool {
    let mut arguments = arguments.iter().skip(1).map(|text| text.to_string_lossy());
    while let Some(argument) = arguments.next() {
        match argument.starts_with('-') {
            false => return argument == "dev",
            // Skip the flag's value.
            true if !argument.contains('=') => drop(arguments.next()),
            true => {}
        }
    }
    false
}

fn completions_command() -> Command {
    let shell = Arg::new("shell")
        .help("The shell")
        .value_parser(clap::value_parser!(Shell))
        .required(true);
    Command::new("completions")
        .about("Print a completion script for a shell")
        .arg(shell)
}

/// The hidden `man` subcommand, for packagers.
fn manual() -> Command {
    let output_dir = Arg::new("into")
        .value_name("DIRECTORY")
        .help("The output directory")
        .value_parser(clap::value_parser!(PathBuf))
        .required(true);
    Command::new("man")
        .about("Write the manual pages into a directory")
        .hide(true)
        .arg(output_dir)
}

fn check() -> Command {
    let seccomp = Arg::new("seccomp")
        .long("seccomp")
        .help("Print a container seccomp profile that allows io_uring, without running the checks")
        .action(ArgAction::SetTrue);
    Command::new("check")
        .about("Check that this machine can serve")
        .arg(seccomp)
}

fn tune() -> Command {
    let check = Arg::new("check")
        .long("check")
        .help("Only report, which is also the default")
        .action(ArgAction::SetTrue);
    let json = Arg::new("json")
        .long("json")
        .help("Print the findings as JSON")
        .action(ArgAction::SetTrue);
    let write = Arg::new("write")
        .long("write")
        .value_name("ROOT")
        .value_parser(clap::value_parser!(PathBuf))
        .conflicts_with_all(["check", "json"])
        .help("Write files under ROOT/etc that apply the advice at every boot");
    Command::new("tune")
        .about("Report host settings that limit performance, and the commands that fix them")
        .after_help("Exit codes: 0 no problems found or files written, 1 problems found.")
        .arg(write)
        .arg(check)
        .arg(json)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    fn parse(arguments: &[&str]) -> Result<Invocation, clap::Error> {
        Invocation::parse(
            std::iter::once("millrace")
                .chain(arguments.iter().copied())
                .map(Into::into),
            crate::version::VERSION,
        )
    }

    #[test]
    fn the_command_is_well_formed() {
        command().debug_assert();
    }

    #[test]
    fn serve_is_the_default_and_flags_may_precede_or_follow_the_command() {
        assert_eq!(parse(&[]).unwrap().task, Task::Serve);
        assert_eq!(parse(&["serve"]).unwrap().task, Task::Serve);
        assert_eq!(parse(&["start"]).unwrap().task, Task::Serve);
        for arguments in [["--cores", "2", "config"], ["config", "--cores", "2"]] {
            let invocation = parse(&arguments).unwrap();
            assert_eq!(invocation.task, Task::Config);
            assert_eq!(invocation.flags, [("cores", "2".to_owned())]);
        }
    }

    #[test]
    fn dev_mode_is_selected_at_any_position_of_the_settings() {
        let Task::Dev(options) = parse(&["dev", "--topic", "a", "--topic", "b:2"])
            .unwrap()
            .task
        else {
            panic!("unexpected task")
        };
        assert_eq!(
            (options.topic.len(), options.nodes, options.keep),
            (2, 1, false)
        );
        let selects_dev = |arguments: &[&str]| {
            let arguments = std::iter::once(&"millrace").chain(arguments);
            is_dev(&arguments.map(OsString::from).collect::<Vec<_>>())
        };
        assert!(
            selects_dev(&["dev", "--oops"]) && selects_dev(&["--cores=1", "--quic", ":0", "dev"])
        );
        assert!(
            !selects_dev(&["--data-dir", "dev"])
                && !selects_dev(&["serve", "dev"])
                && !selects_dev(&[])
        );
    }

    #[test]
    fn tuning_is_read_only() {
        let task = |arguments: &[&str]| parse(arguments).unwrap().task;
        assert_eq!(task(&["tune"]), Task::Tune { json: false });
        assert_eq!(task(&["tune", "--check"]), Task::Tune { json: false });
        assert_eq!(
            task(&["tune", "--check", "--json"]),
            Task::Tune { json: true }
        );
    }

    #[test]
    fn the_manual_has_the_settings_on_its_first_page_only() {
        let dir = tempfile::tempdir().unwrap();
        write_manual(dir.path()).unwrap();
        let page = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert!(page("millrace.1").contains("Rack of this broker"));
        let check = page("millrace-check.1");
        assert!(
            check.contains("seccomp") && !check.contains("retention"),
            "{check}"
        );
        let pages = std::fs::read_dir(dir.path()).unwrap();
        assert_eq!(
            pages.count(),
            10,
            "the program, its commands and its configuration"
        );
    }

    #[test]
    fn minus_one_is_a_value() {
        let invocation = parse(&["--log-retention-ms", "-1"]).unwrap();
        assert_eq!(invocation.flags, [("log.retention.ms", "-1".to_owned())]);
    }

    #[test]
    fn an_unknown_flag_suggests_the_closest() {
        let error = parse(&["--log-retention-mss", "1"]).unwrap_err();
        assert!(error.to_string().contains("--log-retention-ms"), "{error}");
        assert_eq!(error.exit_code(), 2);
    }

    #[test]
    fn flag_hints_never_suggest_an_unrelated_setting() {
        let error = |flag: &str| parse(&[flag, "1"]).unwrap_err().to_string();
        let hours = error("--log-retention-days");
        assert!(!hours.contains("similar"), "{hours}");
        let threads = error("--num-network-threads");
        assert!(threads.contains("no effect here"), "{threads}");
        assert!(error("--confi").contains("--config"));
        assert!(error("--datadir").contains("--data-dir"));
    }

    #[test]
    fn kafka_setting_names_are_accepted_as_flags() {
        let invocation = parse(&[
            "--log-retention-hours",
            "1",
            "--broker-id=7",
            "--listeners",
            ":1",
        ]);
        let config = invocation.unwrap().configure([]).unwrap().config;
        assert_eq!(config.topic_defaults().retention_ms, Some(3_600_000));
        assert_eq!(config.node_id, 7);
        assert_eq!(config.kafka.0, Some("0.0.0.0:1".parse().unwrap()));
    }

    #[test]
    fn the_config_flag_overrides_the_environment() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("millrace.toml");
        std::fs::write(&path, "num.partitions = 5\nhttp = \"none\"\n").unwrap();
        let invocation = parse(&["-c", path.to_str().unwrap(), "--http", "[::1]:1"]).unwrap();
        let environment = [
            ("MILLRACE_CONFIG".to_owned(), "/does/not/exist".to_owned()),
            ("MILLRACE_NUM_PARTITIONS".to_owned(), "6".to_owned()),
        ];
        let config = invocation.configure(environment).unwrap().config;
        assert_eq!(config.num_partitions.get(), 6);
        assert_eq!(config.http.0, Some("[::1]:1".parse().unwrap()));
        assert_eq!(
            parse(&[])
                .unwrap()
                .configure([])
                .unwrap()
                .config
                .num_partitions
                .get(),
            1
        );
    }
}
