//! `millrace dev`: a temporary broker or small cluster for tests.
//!
//! It listens only on loopback, keeps its data in memory if possible ([`directory`]), and exits
//! when standard input is closed. Its clock can be advanced over HTTP. All brokers run in this
//! process, so killing it leaves none behind.
//!
//! **Invariant:** standard output is a single JSON line, with either the listener addresses or an
//! error.

mod certificates;
mod directory;
mod settings;
mod topics;

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_lite::future::or;
use millrace_config::command_line::{DevClock, DevOptions, Invocation};
use millrace_config::config::{Effective, Layers, Listener};
use millrace_config::signals::Signals;
use millrace_config::{checks, logging};
use millrace_controller::random_cluster_id;
use millrace_http_server::otlp;
use millrace_model::BrokerId;
use millrace_operations::operations::topics::NewTopic;
use millrace_operations::operations::{
    Caller, Intent, is_secured, missing_security, topics as topic_operations,
};
use millrace_replication::cluster::BrokerState;
use millrace_runtime::sleep;
use millrace_shard::clock;
use millrace_shard::shard::{Shard, ShardRegistry};
use serde::Serialize;

use crate::broker::{Broker, RunningBroker, StartError, opening};
use directory::Directory;

/// Number of attempts to start a cluster if another process takes one of its ports.
const START_ATTEMPTS: u32 = 5;

/// Timeout for the cluster to form.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Polling interval while waiting for the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The reason `millrace dev` failed to start.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The options or settings are invalid.
    Misconfigured(String),
    /// The host does not meet a requirement.
    HostUnsuitable(String),
}

fn misconfigured(error: impl std::fmt::Display) -> Failure {
    Failure::Misconfigured(error.to_string())
}

fn host_unsuitable(error: impl std::fmt::Display) -> Failure {
    Failure::HostUnsuitable(error.to_string())
}

/// The listener addresses of a broker.
#[derive(Clone, Copy, Serialize)]
struct Addresses {
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    http: Option<SocketAddr>,
    quic: SocketAddr,
}

/// The JSON line printed when the brokers are ready.
#[derive(Serialize)]
struct ReadyLine {
    #[serde(flatten)]
    first: Addresses,
    pid: u32,
    version: &'static str,
    /// The addresses of all brokers, if there are several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    brokers: Vec<Addresses>,
}

/// Runs the brokers until standard input is closed or a signal arrives.
///
/// # Errors
/// [`Failure`]. No broker or directory is left behind.
pub(crate) fn run(invocation: &Invocation, options: &DevOptions) -> Result<(), Failure> {
    let cluster_defaults = settings::CLUSTER_DEFAULTS
        .iter()
        .filter(|_| options.nodes > 1);
    let defaults = settings::DEFAULTS.iter().chain(cluster_defaults).copied();
    let layers = invocation.layers_over(defaults).map_err(misconfigured)?;
    let effective = layers.clone().build().map_err(misconfigured)?;
    settings::check(&effective, options.nodes).map_err(misconfigured)?;
    otlp::check(&effective.config).map_err(misconfigured)?;
    let topics = requested_topics(options).map_err(misconfigured)?;
    let (sender, stop_requests) = flume::unbounded();
    let signal_sender = sender.clone();
    let notify = move |_| {
        // The send fails only if the process is already exiting.
        let _ = signal_sender.send(());
    };
    Signals::block()
        .and_then(|signals| signals.log_fatal(logging::crash_format(&effective)))
        .and_then(|signals| signals.listen(notify))
        .map_err(host_unsuitable)?;
    logging::start(&effective);
    checks::raise_limits();
    if options.clock == DevClock::Manual {
        clock::freeze();
    }
    let directory = Directory::create().map_err(host_unsuitable)?;
    let brokers = Brokers::start(&layers, &effective, options.nodes, directory.path())?;
    brokers.create(topics)?;
    brokers.announce(effective.config.https().map_or("http", |_| "https"));
    let is_terminal = io::stdin().is_terminal();
    if !options.keep && !is_terminal {
        if std::fs::read_link("/proc/self/fd/0").is_ok_and(|input| input == Path::new("/dev/null"))
        {
            let text = "warning: standard input is /dev/null, so the broker exits immediately; use --keep to keep it running\n";
            let _ = io::stderr().write_all(text.as_bytes());
        }
        let watch = move || {
            wait_for_end_of_input();
            let _ = sender.send(());
        };
        let thread = thread::Builder::new().name("parent".to_owned());
        thread.spawn(watch).map_err(host_unsuitable)?;
    }
    // The signal thread never drops its sender.
    let _ = stop_requests.recv();
    // Skip the clean shutdown: the data is about to be deleted, so flushing it is pointless.
    logging::disable();
    std::mem::forget(brokers);
    drop(directory);
    Ok(())
}

fn wait_for_end_of_input() {
    let (mut input, mut ignored) = (io::stdin().lock(), [0; 4096]);
    loop {
        match input.read(&mut ignored) {
            Ok(1..) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return,
        }
    }
}

fn requested_topics(options: &DevOptions) -> Result<Vec<NewTopic>, String> {
    let mut requested = Vec::new();
    if let Some(path) = &options.topics {
        let in_file = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| in_file(&error))?;
        requested = topics::parse_lines(&text).map_err(|error| in_file(&error))?;
    }
    for topic in &options.topic {
        requested.push(topics::parse(topic)?);
    }
    Ok(requested)
}

/// The brokers of this process.
struct Brokers(Vec<RunningBroker>);

impl Brokers {
    fn start(
        layers: &Layers,
        effective: &Effective,
        nodes: u32,
        directory: &Path,
    ) -> Result<Self, Failure> {
        if nodes == 1 {
            let data = directory.join("data");
            let settings = vec![("data.dir", data.display().to_string())];
            let broker = start(layers, settings, &Arc::default());
            return Ok(Self(vec![broker.map_err(DevStartError::into_failure)?]));
        }
        let mut attempt = 0;
        loop {
            attempt += 1;
            let path = directory.join(attempt.to_string());
            match cluster(layers, effective, nodes, &path) {
                Err(DevStartError::Start(StartError::Bind(_))) if attempt < START_ATTEMPTS => {}
                outcome => return outcome.map(Self).map_err(DevStartError::into_failure),
            }
        }
    }

    /// Waits until the cluster has formed, creates the topics, and waits until every broker knows
    /// them.
    fn create(&self, topics: Vec<NewTopic>) -> Result<(), Failure> {
        let count = self.0.len();
        for broker in &self.0 {
            let formed = move |shard: &Shard| active_brokers(shard) == count;
            let is_formed = broker.on_first_shard(move |shard| wait_for_condition(shard, formed));
            if is_formed != Some(true) {
                return Err(host_unsuitable("the brokers did not form a cluster"));
            }
            let secured = |shard: Rc<Shard>| async move {
                wait_for_condition(Rc::clone(&shard), is_secured).await;
                missing_security(&shard)
            };
            if let Some(awaited) = broker.on_first_shard(secured).flatten() {
                return Err(host_unsuitable(awaited));
            }
            broker.on_first_shard(opening::open);
        }
        let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        let created = self.0[0].on_first_shard(move |shard| create(shard, topics));
        created
            .unwrap_or_else(|| Err("the broker has stopped".to_owned()))
            .map_err(misconfigured)?;
        for broker in &self.0[1..] {
            let names = names.clone();
            let has_topics = move |shard: &Shard| {
                let cluster = shard.metadata().cluster();
                names
                    .iter()
                    .all(|name| cluster.topic_by_name(name).is_some())
            };
            broker.on_first_shard(move |shard| wait_for_condition(shard, has_topics));
        }
        Ok(())
    }

    /// Prints the listener addresses.
    fn announce(&self, scheme: &str) {
        let addresses = self.0.iter().map(|broker| Addresses {
            kafka: broker.kafka(),
            http: broker.http(),
            quic: broker.quic(),
        });
        let all_addresses: Vec<Addresses> = addresses.collect();
        let first = all_addresses[0];
        let line = ReadyLine {
            first,
            pid: std::process::id(),
            version: env!("CARGO_PKG_VERSION"),
            brokers: if all_addresses.len() > 1 {
                all_addresses
            } else {
                Vec::new()
            },
        };
        print_json(&line);
        if io::stdin().is_terminal() {
            let _ = io::stderr().write_all(human_readable(first, scheme).as_bytes());
        }
    }
}

/// Writes the single JSON line to standard output.
pub(crate) fn print_json(line: &impl Serialize) {
    let mut text = serde_json::to_string(line).expect("all map keys are strings");
    text.push('\n');
    let mut output = io::stdout();
    // Ignore errors: a parent that closed the pipe does not need the line.
    let _ = output.write_all(text.as_bytes());
    let _ = output.flush();
}

fn human_readable(Addresses { kafka, http, quic }: Addresses, scheme: &str) -> String {
    let kafka = kafka.map_or_else(String::new, |kafka| {
        format!("  kafka    bootstrap.servers={kafka}\n")
    });
    let clock = http.map_or_else(String::new, |http| {
        format!("  a week   curl -d '{{\"advance_ms\": 604800000}}' {scheme}://{http}/dev/clock\n")
    });
    format!(
        "\nTest broker: all data is deleted on exit. Press Ctrl-C to stop it.\n{kafka}\x20 millctl  export MILLRACE_BROKER={quic}\n{clock}\n"
    )
}

/// The reason one of the brokers failed to start.
enum DevStartError {
    Settings(String),
    Files(io::Error),
    Start(StartError),
}

impl DevStartError {
    fn into_failure(self) -> Failure {
        match self {
            Self::Settings(error) => Failure::Misconfigured(error),
            Self::Files(error) => host_unsuitable(error),
            Self::Start(error) => host_unsuitable(error),
        }
    }
}

fn start(
    layers: &Layers,
    settings: Vec<(&str, String)>,
    registry: &Arc<ShardRegistry>,
) -> Result<RunningBroker, DevStartError> {
    let rejected =
        |error: millrace_config::config::ConfigError| DevStartError::Settings(error.to_string());
    let mut layers = layers.clone();
    for (key, value) in settings {
        layers = layers.flag(key, &value).map_err(rejected)?;
    }
    let config = layers.build().map_err(rejected)?.config;
    Broker::start_in_dev(config, registry).map_err(DevStartError::Start)
}

fn cluster(
    layers: &Layers,
    effective: &Effective,
    nodes: u32,
    location: &Path,
) -> Result<Vec<RunningBroker>, DevStartError> {
    let config = &effective.config;
    let ports = settings::free_ports(config.quic, nodes).map_err(DevStartError::Files)?;
    let voters = (1..).zip(&ports);
    let voters: Vec<String> = voters.map(|(id, at)| format!("{id}@{at}")).collect();
    std::fs::create_dir_all(location).map_err(DevStartError::Files)?;
    let id = random_cluster_id().map_err(DevStartError::Files)?;
    let ca =
        certificates::CertificateAuthority::create(location, id).map_err(DevStartError::Files)?;
    let registry = Arc::default();
    let mut brokers = Vec::new();
    for (node, quic) in (1..).zip(&ports) {
        let broker_dir = location.join(format!("broker-{node}"));
        std::fs::create_dir(&broker_dir).map_err(DevStartError::Files)?;
        let files = ca.issue(&broker_dir, BrokerId(node));
        let files = files.map_err(DevStartError::Files)?;
        // An explicitly configured port applies only to the first broker.
        let listener = |chosen: Listener| match chosen.0 {
            Some(address) if node > 1 => SocketAddr::new(address.ip(), 0).to_string(),
            Some(address) => address.to_string(),
            None => "none".to_owned(),
        };
        let path = |path: &Path| path.display().to_string();
        let mut settings = vec![
            ("data.dir", path(&broker_dir.join("data"))),
            ("node.id", node.to_string()),
            ("cluster.id", id.to_string()),
            ("controller.quorum.voters", voters.join(",")),
            ("quic", quic.to_string()),
            ("kafka", listener(config.kafka)),
            ("http", listener(config.http)),
            ("tls.certificate.file", path(&files.certificate)),
            ("tls.key.file", path(&files.key)),
            ("tls.ca.file", path(&files.ca)),
        ];
        let replicas = nodes.min(3);
        for (key, value) in [
            ("default.replication.factor", replicas),
            ("min.insync.replicas", replicas.div_ceil(2)),
        ] {
            if effective.is_default(key) {
                settings.push((key, value.to_string()));
            }
        }
        brokers.push(start(layers, settings, &registry)?);
    }
    Ok(brokers)
}

/// Returns the number of active brokers in this shard's metadata.
fn active_brokers(shard: &Shard) -> usize {
    let cluster = shard.metadata().cluster();
    let states = cluster.brokers().map(|broker| &broker.state);
    states
        .filter(|state| matches!(state, BrokerState::Active))
        .count()
}

/// Waits until a condition holds on a shard. Returns `false` on timeout.
async fn wait_for_condition(shard: Rc<Shard>, condition: impl Fn(&Shard) -> bool) -> bool {
    let wait = async {
        shard.joined().wait().await;
        while !condition(&shard) {
            sleep(POLL_INTERVAL).await;
        }
        true
    };
    let timeout = async {
        sleep(FORMATION_TIMEOUT).await;
        false
    };
    or(wait, timeout).await
}

async fn create(shard: Rc<Shard>, topics: Vec<NewTopic>) -> Result<(), String> {
    let caller = Caller::of_broker(shard.broker(), shard.audit());
    for topic in topics {
        let name = topic.name.clone();
        while let Err(rejection) =
            topic_operations::create(&shard, &caller, topic.clone(), Intent::Apply).await
        {
            if !rejection.code.is_retriable() {
                return Err(format!("topic {name}: {}", rejection.message));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
