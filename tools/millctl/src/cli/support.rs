//! `millctl support`: collects diagnostics into one archive.
//!
//! Each part is the output of an existing command. The commands run one at a time as separate
//! processes, so one that fails or hangs affects only its own part, which is listed as missing. For
//! a local broker run by the same user, the archive also has ([`process`]) the effective settings
//! with their sources, the tuning check and the log.
//!
//! **Invariant:** the archive contains no records and no secrets. No topic is read, and settings
//! whose names suggest secrets are omitted.

mod archive;
mod process;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use millrace_client::{Client, Metadata, broker_addresses, own_broker_process};
use serde::Serialize;

use self::archive::{MissingPart, Parts};
use self::process::{collect_from_process, output_of, without_process};
use super::connect::BrokerOptions;
use super::exit::{Exit, Failure};
use super::output::{Output, note, table};
use super::time::{date_of, now_ms};
use super::topic;

/// The cluster-wide parts: each file name and the command that produces it.
const CLUSTER_PARTS: [(&str, &[&str]); 6] = [
    ("cluster.txt", &["cluster", "describe"]),
    ("cluster.json", &["--json", "cluster", "describe"]),
    ("health.txt", &["cluster", "health"]),
    ("voters.txt", &["cluster", "voters"]),
    ("topics.txt", &["topic", "list"]),
    ("groups.txt", &["group", "list"]),
];

/// The parts collected from each broker.
const BROKER_PARTS: [(&str, &[&str]); 5] = [
    ("hist.txt", &["hist", "--window", "start", "--per-shard"]),
    ("hist-last-10m.txt", &["hist", "--window", "10m"]),
    ("slow.txt", &["slow"]),
    ("cores.txt", &["top", "--once"]),
    ("metrics.txt", &["metrics"]),
];

/// Timeout for each command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for querying log sizes, one partition at a time.
const LOG_SIZES_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(super) struct Support {
    /// The .tar.gz file to write. Defaults to a timestamped name in the current directory.
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// The broker's log file. Found automatically for a broker that you run on this machine.
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
}

#[derive(Serialize)]
struct Report<'a> {
    file: String,
    bytes: u64,
    files: Vec<&'a str>,
    missing: &'a [MissingPart],
}

/// A broker to query.
struct Target {
    /// The broker's folder in the archive.
    folder: String,
    /// The broker's address, in the format of `--broker`.
    address: String,
}

pub(super) async fn run(
    support: &Support,
    broker: &BrokerOptions,
    output: &Output,
) -> Result<(), Failure> {
    let mut parts = Parts::default();
    let version = format!("millctl {}\n", env!("CARGO_PKG_VERSION"));
    match broker.connect().await {
        Ok(client) => {
            let result = collect_cluster(&client, broker, &mut parts).await;
            client.close().await;
            let (versions, targets) = result;
            parts.add("version.txt", Ok((version + &versions).into_bytes()));
            for target in &targets {
                collect_broker(target, broker, &mut parts).await;
            }
        }
        Err(failure) => {
            parts.add("version.txt", Ok(version.into_bytes()));
            parts.add("all that a broker tells", Err(failure.message));
            let target = Target {
                folder: "broker".to_owned(),
                address: broker.broker_list().to_owned(),
            };
            collect_machine(&target, &mut parts).await;
        }
    }
    if let Some(log) = &support.log {
        parts.add("given.log", process::read_tail(log));
    }
    let file = support.output.clone().unwrap_or_else(file_name);
    let bytes = parts.write(&file).map_err(|error| {
        let message = format!("cannot write {}: {error}", file.display());
        Failure::new(Exit::Other, message)
    })?;
    let report = Report {
        file: file.display().to_string(),
        bytes,
        files: parts.names().collect(),
        missing: parts.missing(),
    };
    for missing in report.missing {
        note(&format!("without {}: {}", missing.part, missing.reason));
    }
    output.result(&report, |report| {
        let (count, kilobytes) = (report.files.len(), report.bytes.div_ceil(1_000));
        format!("wrote {}: {count} files, {kilobytes} KB", report.file)
    })
}

fn file_name() -> PathBuf {
    let now = now_ms();
    let second = now / 1_000 % 86_400;
    let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
    format!(
        "millrace-support-{}-{hour:02}{minute:02}{second:02}.tar.gz",
        date_of(now)
    )
    .into()
}

/// Collects the cluster-wide parts. Returns the responding broker's version and the brokers to
/// query.
async fn collect_cluster(
    client: &Client,
    broker: &BrokerOptions,
    parts: &mut Parts,
) -> (String, Vec<Target>) {
    for (name, command) in CLUSTER_PARTS {
        parts.add(name, millctl(broker.broker_list(), broker, command));
    }
    let metadata = match client.metadata(None).await {
        Ok(metadata) => metadata,
        Err(error) => {
            parts.add("log-sizes.txt", Err(error.to_string()));
            return (String::new(), Vec::new());
        }
    };
    parts.add("log-sizes.txt", log_sizes(client, &metadata).await);
    let versions = format!("broker {} {}\n", metadata.broker, metadata.version);
    let mut targets = vec![Target {
        folder: format!("broker-{}", metadata.broker),
        address: broker.broker_list().to_owned(),
    }];
    for other in metadata
        .brokers
        .iter()
        .filter(|other| other.id != metadata.broker)
    {
        let folder = format!("broker-{}", other.id);
        match &other.address {
            Some((host, port)) if host.contains(':') => targets.push(Target {
                folder,
                address: format!("[{host}]:{port}"),
            }),
            Some((host, port)) => targets.push(Target {
                folder,
                address: format!("{host}:{port}"),
            }),
            None => parts.add(&folder, Err("the broker has no client address".to_owned())),
        }
    }
    (versions, targets)
}

async fn collect_broker(target: &Target, broker: &BrokerOptions, parts: &mut Parts) {
    for (name, command) in BROKER_PARTS {
        let path = format!("{}/{name}", target.folder);
        let content = millctl(&target.address, broker, command);
        let is_unreachable = content.is_err() && name == BROKER_PARTS[0].0;
        parts.add(&path, content);
        if is_unreachable {
            // The remaining commands would time out too.
            break;
        }
    }
    collect_machine(target, parts).await;
}

/// Collects the parts that are available on this machine for a local broker.
async fn collect_machine(target: &Target, parts: &mut Parts) {
    let addresses = broker_addresses(&target.address).await.unwrap_or_default();
    let process = addresses.into_iter().find_map(own_broker_process);
    let files = match process {
        Some(process) => collect_from_process(process),
        None => without_process(),
    };
    for (name, content) in files {
        parts.add(&format!("{}/{name}", target.folder), content);
    }
}

/// Runs another `millctl` process and returns its output.
fn millctl(address: &str, broker: &BrokerOptions, command: &[&str]) -> Result<Vec<u8>, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let arguments = broker.arguments();
    let address: [OsString; 2] = ["--broker".into(), address.into()];
    let mut child_command = Command::new(program);
    child_command.args(address).args(arguments).args(command);
    output_of(&mut child_command, COMMAND_TIMEOUT)
}

/// Returns a table of each log's offsets and size.
async fn log_sizes(client: &Client, metadata: &Metadata) -> Result<Vec<u8>, String> {
    let heading = [
        "TOPIC",
        "PARTITION",
        "START",
        "HIGH WATERMARK",
        "END",
        "BYTES",
        "SEGMENTS",
    ];
    let mut rows = vec![heading.map(String::from).to_vec()];
    // A partition without a leader must not use up the time of the others.
    let client = client.with_retry_timeout(std::time::Duration::ZERO);
    let mut rest = String::new();
    let started_at = std::time::Instant::now();
    for topic in &metadata.topics {
        for partition in 0..topic.partitions() {
            if started_at.elapsed() > LOG_SIZES_TIMEOUT {
                "The remaining partitions were skipped because of the time limit.\n"
                    .clone_into(&mut rest);
                break;
            }
            let log = topic::log_of(topic, partition).map_err(|failure| failure.message)?;
            let cells = match client.describe_partition(log).await {
                Ok(state) => vec![
                    state.log_start.to_string(),
                    state.high_watermark.to_string(),
                    state.log_end.to_string(),
                    state.bytes.to_string(),
                    state.segments.to_string(),
                ],
                Err(error) => vec![error.to_string()],
            };
            let key_cells = [topic.name.clone(), partition.to_string()];
            rows.push(key_cells.into_iter().chain(cells).collect());
        }
    }
    Ok((table(&rows) + &rest).into_bytes())
}
