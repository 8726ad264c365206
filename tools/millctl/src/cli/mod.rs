//! `millctl`, the Millrace command-line tool.
//!
//! Each command has its own file, with a `clap` argument type and a function that runs it. The
//! commands share the connection logic ([`connect`]), output formatting ([`output`]) and exit codes
//! ([`exit`]). Results go to standard output and everything else to standard error.

mod acl;
mod certs;
mod client_settings;
mod clients;
mod cluster;
mod connect;
mod connections;
mod console_link;
mod consume;
mod decoder;
mod doctor;
pub mod encoding;
pub mod exit;
mod group;
mod hist;
mod interrupt;
pub mod lines;
mod metrics;
mod mirror;
mod offline;
mod offsets;
mod order;
pub mod output;
mod partial;
mod position;
mod produce;
mod profile;
mod queue;
mod reports;
mod scope;
mod storage;
mod support;
pub mod template;
mod text;
pub mod time;
mod top;
mod topic;
mod transactions;
mod trust;
mod user;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use millrace_client::Client;

use client_settings::{quota, subscription};
pub use connect::BrokerOptions;
use exit::{Exit, Failure};
use output::Output;

/// Produce, consume and administer a Millrace broker or cluster.
#[derive(Debug, Parser)]
#[command(name = "millctl", version, after_help = Exit::TABLE)]
pub struct Millctl {
    #[command(flatten)]
    broker: BrokerOptions,

    /// Print results and errors as JSON.
    #[arg(long, global = true, help_heading = "Output")]
    json: bool,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create, list, describe, alter and delete topics.
    #[command(subcommand, alias = "topics")]
    Topic(topic::TopicCommand),
    /// List, describe, reset and delete consumer groups.
    #[command(subcommand, alias = "groups")]
    Group(group::GroupCommand),
    /// Work with queues (share groups) and their dead letters.
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    /// Work with data directories and tiered storage, and restore topics or a cluster.
    #[command(subcommand)]
    Storage(storage::StorageCommand),
    /// Copy the topics of another cluster at the same offsets, and promote the copies.
    #[command(subcommand)]
    Mirror(mirror::MirrorCommand),
    /// List, describe and abort transactions, and find those that block consumers.
    #[command(subcommand, alias = "transaction")]
    Transactions(transactions::TransactionsCommand),
    /// Inspect a cluster, move replicas, drain brokers, or start a local cluster.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Create, list and delete users, and set their passwords.
    #[command(subcommand, alias = "users")]
    User(user::UserCommand),
    /// Add, list, remove and explain access rules.
    #[command(subcommand, alias = "acls")]
    Acl(acl::AclCommand),
    /// List, set and remove the quotas of users, client IDs and addresses.
    #[command(subcommand, alias = "quotas")]
    Quota(quota::QuotaCommand),
    /// List, set and delete the subscriptions that make Kafka clients report their metrics.
    #[command(subcommand, aliases = ["subscriptions", "client-metrics"])]
    Subscription(subscription::SubscriptionCommand),
    /// Create the certificates that a cluster's brokers use to authenticate each other.
    ///
    /// The first run also creates a CA, which is reused for brokers added later.
    Certs(certs::Certs),
    /// Produce one record for each line of standard input.
    Produce(produce::Produce),
    /// Print the records of a topic.
    Consume(consume::Consume),
    /// Show the offsets, the shard and the size of each partition of a topic.
    Offsets(offsets::Offsets),
    /// Observe the cluster and report its bottlenecks, with evidence and what to try.
    ///
    /// Run it while the cluster is under load. The exit code is 0 with or without findings, and 4
    /// if a broker could not be observed.
    Doctor(doctor::Doctor),
    /// Print the broker's counters and histograms as Prometheus text.
    Metrics,
    /// Show latency histograms for each stage of a batch in the broker.
    Hist(hist::Hist),
    /// Show the slowest batches of the last ten minutes, with the time in each stage.
    Slow(hist::Slow),
    /// List the broker's connections and their activity.
    Connections(connections::Connections),
    /// Show client telemetry: where records wait in clients.
    Clients(clients::Clients),
    /// Show live activity for each core of the broker. Press `q` to quit.
    Top(top::Top),
    /// Draw a CPU flame graph, by shard, of a broker on this machine. It requires `perf`.
    Profile(profile::Profile),
    /// Print the URL of the web console, or of its page for a topic, group or record.
    ConsoleLink(console_link::ConsoleLink),
    /// List or forget broker certificates that were trusted on first use.
    #[command(subcommand)]
    Trust(trust::TrustCommand),
    /// Collect settings, state, metrics and the log into a support archive. It contains no records.
    Support(support::Support),
    /// Dump, verify or repair the log files of a stopped broker.
    #[command(subcommand)]
    Log(offline::LogCommand),
    /// Print a completion script for a shell.
    ///
    /// For example `millctl completions bash > /etc/bash_completion.d/millctl`.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages to a directory, for packagers.
    #[command(hide = true)]
    Man {
        /// The output directory.
        directory: PathBuf,
    },
}

/// Runs `millctl` with the arguments of this process. `--version` prints `version`.
#[must_use]
pub fn main(version: &'static str) -> Exit {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let millctl = parse(&arguments, version).unwrap_or_else(|error| error.exit());
    let json = millctl.json;
    match run(millctl) {
        Ok(()) => Exit::Success,
        Err(failure) => {
            output::print_failure(&failure, json);
            failure.exit
        }
    }
}

/// Parses a command line. If an argument is unknown, retries with the options moved after the
/// subcommand.
fn parse(arguments: &[OsString], version: &'static str) -> Result<Millctl, clap::Error> {
    let mut command = Millctl::command();
    let read = |arguments: &[OsString]| {
        let matches = Millctl::command()
            .version(version)
            .try_get_matches_from(arguments)?;
        let mut millctl = Millctl::from_arg_matches(&matches)?;
        millctl.broker.record_sources(&matches);
        Ok(millctl)
    };
    let error: clap::Error = match read(arguments) {
        Ok(millctl) => return Ok(millctl),
        Err(error) => error,
    };
    let reordered = match error.kind() {
        ErrorKind::UnknownArgument => order::options_last(&command, arguments),
        _ => None,
    };
    let reread = reordered.and_then(|arguments| read(&arguments).ok());
    reread.ok_or_else(|| error.format(&mut command))
}

fn run(millctl: Millctl) -> Result<(), Failure> {
    let output = Output::new(millctl.json);
    match millctl.command {
        Command::Completions { shell } => completions(shell, &output),
        Command::Man { directory } => write_manual(&directory),
        Command::Log(command) => offline::run(&command, &output),
        Command::Cluster(cluster::ClusterCommand::Recover(options)) => {
            offline::recover::run(&options, &output)
        }
        Command::Certs(certs) => certs::run(&certs, &output),
        Command::User(user::UserCommand::Reset {
            name,
            data_dir,
            password,
        }) => user::reset(&name, &data_dir, &password, &output),
        Command::Hist(hist) if hist.is_offline() => hist::compare_files(&hist, &output),
        online => {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .enable_all()
                .build()
                .map_err(|error| Failure::new(Exit::Other, format!("cannot start: {error}")))?;
            let outcome = runtime.block_on(run_online(online, &millctl.broker, &output));
            // A read of standard input may block forever, and abandoning it loses nothing.
            runtime.shutdown_background();
            outcome
        }
    }
}

async fn run_online(
    command: Command,
    broker: &BrokerOptions,
    output: &Output,
) -> Result<(), Failure> {
    // `top` manages its own connection so that it survives broker outages.
    if let Command::Top(top) = &command {
        return top::run(top, broker, output).await;
    }
    if let Command::Cluster(cluster::ClusterCommand::Local(command)) = &command {
        return cluster::run_local(command, output).await;
    }
    if let Command::Profile(profile) = &command {
        return profile::run(profile, broker, output).await;
    }
    if let Command::Trust(command) = &command {
        return trust::run(command, output).await;
    }
    if let Command::Support(support) = &command {
        return support::run(support, broker, output).await;
    }
    let client = broker.connect().await?;
    let pins = broker.pins();
    let outcome = run_command(&client, broker, command, output).await;
    client.close().await;
    pins.report_changes();
    outcome
}

async fn run_command(
    client: &Client,
    broker: &BrokerOptions,
    command: Command,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        Command::Topic(command) => topic::run(client, command, output).await,
        Command::Group(command) => group::run(client, command, output).await,
        Command::Queue(command) => queue::run(client, command, output).await,
        Command::Storage(command) => storage::run(client, command, output).await,
        Command::Mirror(command) => mirror::run(client, command, output).await,
        Command::Transactions(command) => transactions::run(client, command, output).await,
        Command::Cluster(command) => cluster::run(client, broker, command, output).await,
        Command::User(command) => user::run(client, command, output).await,
        Command::Acl(command) => acl::run(client, command, output).await,
        Command::Quota(command) => quota::run(client, command, output).await,
        Command::Subscription(command) => subscription::run(client, command, output).await,
        Command::Produce(produce) => produce::run(client, produce, output).await,
        Command::Consume(consume) => consume::run(client, consume, output).await,
        Command::Offsets(offsets) => offsets::run(client, &offsets, output).await,
        Command::Doctor(doctor) => doctor::run(client, &doctor, output).await,
        Command::Metrics => metrics::run(client, output).await,
        Command::Hist(hist) => hist::hist(client, &hist, output).await,
        Command::Slow(slow) => hist::slow(client, &slow, output).await,
        Command::Connections(options) => connections::run(client, &options, output).await,
        Command::Clients(options) => clients::run(client, &options, output).await,
        Command::ConsoleLink(options) => console_link::run(client, &options, output).await,
        Command::Top(_) | Command::Support(_) => {
            unreachable!("the command opens its own connection")
        }
        Command::Log(_)
        | Command::Certs(_)
        | Command::Profile(_)
        | Command::Trust(_)
        | Command::Completions { .. }
        | Command::Man { .. } => {
            unreachable!("needs no broker")
        }
    }
}

fn completions(shell: clap_complete::Shell, output: &Output) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Millctl::command(), "millctl", &mut script);
    output.bytes(&script)
}

fn write_manual(dir: &Path) -> Result<(), Failure> {
    clap_mangen::generate_to(Millctl::command(), dir).map_err(|error| {
        let text = format!("cannot write to {}: {error}", dir.display());
        Failure::new(Exit::Other, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Millctl::command().debug_assert();
    }

    #[test]
    fn the_help_shows_the_exit_codes() {
        let help = Millctl::command().render_help().to_string();
        assert!(help.contains(Exit::TABLE), "{help}");
    }

    #[test]
    fn global_options_are_accepted_anywhere() {
        let parsed = Millctl::try_parse_from([
            "millctl",
            "topic",
            "create",
            "orders",
            "--config",
            "retention.ms=1000",
            "--json",
            "--broker",
            "[::1]:9000",
        ]);
        assert!(parsed.unwrap().json);
    }

    #[test]
    fn options_of_a_command_may_precede_it() {
        let read = |line: &str| {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            parse(&arguments, "1.0.0")
        };
        assert!(read("millctl --partitions 3 topic create t").is_ok());
        assert!(read("millctl topic --json --config a=b create t").is_ok());
        let error = read("millctl --partition 3 topic create t").expect_err("no such option");
        assert!(error.to_string().contains("'--partition'"), "{error}");
    }

    /// A subcommand argument with the same name as a global option shadows it, which shows only
    /// during parsing.
    #[test]
    fn broker_commands_coexist_with_the_broker_option() {
        for command in [
            "decommission 4 --no-wait",
            "recommission 4",
            "unregister 4",
            "reassign t --partition 0 --replicas 1,2",
            "replicate --all --replication-factor 3 --max-wait 60",
            "elect-preferred t",
            "balance",
            "pin t",
            "unpin t",
            "health",
        ] {
            let line = format!("millctl --broker [::1]:9000 cluster {command}");
            assert!(Millctl::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
    }

    /// Splits a command into words like a shell: single quotes group, and a backslash outside them
    /// escapes the next character.
    fn split_words(line: &str) -> Vec<OsString> {
        let (mut words, mut word, mut letters) = (Vec::new(), None::<String>, line.chars());
        while let Some(letter) = letters.next() {
            match letter {
                ' ' => words.extend(word.take()),
                '\'' => {
                    let quoted = letters.by_ref().take_while(|letter| *letter != '\'');
                    word.get_or_insert_default().extend(quoted);
                }
                '\\' => word.get_or_insert_default().extend(letters.next()),
                letter => word.get_or_insert_default().push(letter),
            }
        }
        words.extend(word);
        words.into_iter().map(OsString::from).collect()
    }

    #[test]
    fn console_commands_are_parsed() {
        use millrace_console::commands::{
            alter_topic, create_topic, delete_group, delete_topic, describe_topic, produce,
            reset_group,
        };
        let unusual = [
            "orders", "a b", "it's", "$HOME", "`date`", "a\"b", "--json", "-x", "-a b", "\u{202e}",
            "a;b|c", "*",
        ];
        for name in unusual {
            let value = |value: &str| Some(value.to_owned());
            let set = ("cleanup.policy".to_owned(), name.to_owned());
            let changes = [("a.b".to_owned(), value(name)), ("c".to_owned(), None)];
            let headers = [(name.to_owned(), value(name))];
            let commands = [
                Some(create_topic(name, Some(3), Some(2), &[set])),
                Some(alter_topic(name, Some(12), &changes)),
                Some(delete_topic(name)),
                Some(describe_topic(name)),
                Some(delete_group(name)),
                Some(reset_group(name, "orders", None, "--to-earliest", None)),
                Some(reset_group(
                    name,
                    "orders",
                    Some(&[0, 3]),
                    "--to-offset",
                    Some("7"),
                )),
                Some(reset_group(
                    name,
                    "orders",
                    None,
                    "--to-datetime",
                    Some("1700000000000"),
                )),
                produce(name, Some(1), None, Some(name), &headers),
                produce(name, None, Some(name), Some(name), &[]),
            ];
            for command in commands {
                let command = command.expect("the arguments fit on a command line");
                // Skip the part of the pipeline before `millctl`.
                let of_millctl = command.rsplit_once(" | millctl ").map(|(_, rest)| rest);
                let line = of_millctl.or_else(|| command.strip_prefix("millctl "));
                let line = line.expect("millctl accepts the command");
                let line = line.replace("\"$(printf '\\t')\"", "'\t'");
                let arguments = [vec!["millctl".into()], split_words(&line)].concat();
                let read = parse(&arguments, "1.0.0");
                let read = read.unwrap_or_else(|error| panic!("{command}: {error}"));
                let description = format!("{read:?}");
                assert!(
                    description.contains(&format!("{name:?}")),
                    "{command}: {description}"
                );
            }
        }
    }

    #[test]
    fn conflicting_options_are_a_usage_error() {
        let lines = [
            "millctl",
            "millctl topic create",
            "millctl topic create t --config nothing",
            "millctl topic alter t",
            "millctl topic create t --partitions 0",
            "millctl topic delete-records t --partition 0",
            "millctl produce t --acks 2",
            "millctl produce t --compression brotli",
            "millctl produce t --header nothing",
            "millctl consume t --from yesterday",
            "millctl consume t --format %q",
            "millctl consume t --format %v --json --count x",
            "millctl consume t --group g --partition 1",
            "millctl consume t --instance i",
            "millctl consume t --group g --commit-interval 0",
            "millctl group describe",
            "millctl group reset-offsets g --to-earliest",
            "millctl group reset-offsets g --all-topics",
            "millctl group reset-offsets g --topic t --all-topics --to-latest",
            "millctl group reset-offsets g --topic t --to-latest --to-earliest",
            "millctl group reset-offsets g --topic t:x --to-latest",
            "millctl group reset-offsets g --topic t --shift-by x",
            "millctl group reset-offsets g --topic t --by-duration soon",
            "millctl group delete-offsets g",
            "millctl transactions",
            "millctl transactions describe",
            "millctl transactions abort",
            "millctl metrics --ca a --fingerprint 00",
            "millctl metrics --fingerprint 00",
            "millctl produce t --binary --keep-cr",
            "millctl produce t --encoding shift-jis",
            "millctl hist --format xml",
            "millctl hist --topic t --window 1m",
            "millctl slow --limit many",
            "millctl top --interval 0",
            "millctl certs",
            "millctl certs --nodes x",
            "millctl certs --nodes 1 --cluster-id=",
            "millctl certs --nodes 1 --host x=b1",
            "millctl cluster",
            "millctl cluster up --nodes 0",
            "millctl cluster up --nodes 32",
            "millctl topic list --timeout soon",
            "millctl trust forget",
            "millctl user create",
            "millctl user reset admin",
            "millctl acl add alice read",
            "millctl acl add alice readd topic:t",
            "millctl acl add alice read t",
            "millctl acl remove alice",
            "millctl acl remove alice read topic:t --all",
            "millctl acl explain alice read",
            "millctl topic list --password secret",
            "millctl quota set --client-id c",
            "millctl quota remove --ip localhost",
            "millctl subscription set s --match client=c",
            "millctl subscription set s --match client_id=(",
            "millctl console-link orders",
            "millctl console-link record:orders",
            "millctl completions tcsh",
        ];
        for line in lines {
            let error = Millctl::try_parse_from(line.split(' ')).expect_err(line);
            assert_eq!(error.exit_code(), i32::from(Exit::Usage as u8), "{line}");
        }
    }
}
