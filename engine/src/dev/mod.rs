//! `millrace dev`: a broker, or a small cluster, that a test starts and that is gone with it.
//!
//! It is reached from this machine only, keeps its data in memory where that can be ([`directory`]), and lives as long as its standard
//! input. Its clock can be turned forward over HTTP. All of its brokers run in this process, so that nothing of a cluster is left when
//! it is killed.
//!
//! **Invariant:** standard output has one line, and that is JSON: where it listens, or why it does not.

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
use millrace_controller::random_cluster_id;
use millrace_model::BrokerId;
use millrace_replication::cluster::BrokerState;
use millrace_runtime::sleep;
use serde::Serialize;

use crate::broker::{Broker, RunningBroker, StartError};
use crate::command_line::{DevClock, DevOptions, Invocation};
use crate::config::{Effective, Layers, Listener};
use crate::operations::topics::NewTopic;
use crate::operations::{Caller, Intent, topics as of_topics};
use crate::shard::{Shard, Switchboard};
use crate::signals::Signals;
use crate::{checks, clock, logging};
use directory::Directory;

/// How often a cluster is started whose ports somebody else has taken meanwhile.
const STARTS: u32 = 5;

/// A cluster that does not form in this time does not form.
const FORMING: Duration = Duration::from_secs(60);

/// Between two looks whether a cluster has formed.
const LOOK: Duration = Duration::from_millis(2);

/// Why there is no broker.
#[derive(Debug)]
pub(crate) enum Failure {
    /// What was asked for cannot be had.
    Misconfigured(String),
    /// The machine has not what is needed.
    Unfit(String),
}

fn misconfigured(error: impl std::fmt::Display) -> Failure {
    Failure::Misconfigured(error.to_string())
}

fn unfit(error: impl std::fmt::Display) -> Failure {
    Failure::Unfit(error.to_string())
}

/// Where a broker listens.
#[derive(Clone, Copy, Serialize)]
struct Addresses {
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    http: Option<SocketAddr>,
    quic: SocketAddr,
}

/// What is said when the broker serves.
#[derive(Serialize)]
struct Serves {
    #[serde(flatten)]
    first: Addresses,
    pid: u32,
    version: &'static str,
    /// All of them, where there are several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    brokers: Vec<Addresses>,
}

/// Serves until its parent, a signal or a person ends it.
///
/// # Errors
/// [`Failure`]; nothing is left then.
pub(crate) fn run(invocation: &Invocation, options: &DevOptions) -> Result<(), Failure> {
    let of_several = settings::DEFAULTS_OF_SEVERAL
        .iter()
        .filter(|_| options.nodes > 1);
    let defaults = settings::DEFAULTS.iter().chain(of_several).copied();
    let layers = invocation.layers_over(defaults).map_err(misconfigured)?;
    let effective = layers.clone().build().map_err(misconfigured)?;
    settings::check(&effective, options.nodes).map_err(misconfigured)?;
    let topics = wanted_topics(options).map_err(misconfigured)?;
    let (sender, ended) = flume::unbounded();
    let told = sender.clone();
    let tell = move |_| {
        // As long as somebody listens.
        let _ = told.send(());
    };
    Signals::block()
        .and_then(|signals| signals.log_fatal(logging::crash_format(&effective)))
        .and_then(|signals| signals.listen(tell))
        .map_err(unfit)?;
    logging::start(&effective);
    checks::raise_limits();
    if options.clock == DevClock::Manual {
        clock::stop();
    }
    let directory = Directory::make().map_err(unfit)?;
    let brokers = Brokers::start(&layers, &effective, options.nodes, directory.path())?;
    brokers.create(topics)?;
    brokers.announce();
    let is_terminal = io::stdin().is_terminal();
    if !options.keep && !is_terminal {
        if std::fs::read_link("/proc/self/fd/0").is_ok_and(|input| input == Path::new("/dev/null"))
        {
            let text = "warning: standard input is /dev/null, so the broker ends at once; --keep has it go on\n";
            let _ = io::stderr().write_all(text.as_bytes());
        }
        let watch = move || {
            wait_for_end_of_input();
            let _ = sender.send(());
        };
        let thread = thread::Builder::new().name("parent".to_owned());
        thread.spawn(watch).map_err(unfit)?;
    }
    // The thread that waits for signals never ends.
    let _ = ended.recv();
    // Nobody needs what the brokers would finish and flush, and their files go away below them.
    logging::end();
    std::mem::forget(brokers);
    drop(directory);
    Ok(())
}

fn wait_for_end_of_input() {
    let (mut input, mut passed_over) = (io::stdin().lock(), [0; 4096]);
    loop {
        match input.read(&mut passed_over) {
            Ok(1..) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return,
        }
    }
}

fn wanted_topics(options: &DevOptions) -> Result<Vec<NewTopic>, String> {
    let mut wanted = Vec::new();
    if let Some(path) = &options.topics {
        let in_file = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| in_file(&error))?;
        wanted = topics::parse_lines(&text).map_err(|error| in_file(&error))?;
    }
    for topic in &options.topic {
        wanted.push(topics::parse(topic)?);
    }
    Ok(wanted)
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
            return Ok(Self(vec![broker.map_err(Refused::into_failure)?]));
        }
        let mut attempt = 0;
        loop {
            attempt += 1;
            let place = directory.join(attempt.to_string());
            match cluster(layers, effective, nodes, &place) {
                Err(Refused::Start(StartError::Bind(_))) if attempt < STARTS => {}
                outcome => return outcome.map(Self).map_err(Refused::into_failure),
            }
        }
    }

    /// Makes the topics, once all brokers know each other. When this returns, all of them know the topics.
    fn create(&self, topics: Vec<NewTopic>) -> Result<(), Failure> {
        let count = self.0.len();
        for broker in &self.0 {
            let formed = move |shard: &Shard| active(shard) == count;
            let is_formed = broker.on_first_shard(move |shard| comes_true(shard, formed));
            if is_formed != Some(true) {
                return Err(unfit("the brokers do not find each other"));
            }
        }
        let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
        let made = self.0[0].on_first_shard(move |shard| make(shard, topics));
        made.unwrap_or_else(|| Err("the broker has ended".to_owned()))
            .map_err(misconfigured)?;
        for broker in &self.0[1..] {
            let names = names.clone();
            let knows = move |shard: &Shard| {
                let cluster = shard.metadata().cluster();
                names.iter().all(|name| cluster.topic_named(name).is_some())
            };
            broker.on_first_shard(move |shard| comes_true(shard, knows));
        }
        Ok(())
    }

    /// Says that they serve, and where.
    fn announce(&self) {
        let addresses = self.0.iter().map(|broker| Addresses {
            kafka: broker.kafka(),
            http: broker.http(),
            quic: broker.quic(),
        });
        let all: Vec<Addresses> = addresses.collect();
        let first = all[0];
        let line = Serves {
            first,
            pid: std::process::id(),
            version: env!("CARGO_PKG_VERSION"),
            brokers: if all.len() > 1 { all } else { Vec::new() },
        };
        say(&line);
        if io::stdin().is_terminal() {
            let _ = io::stderr().write_all(for_people(first).as_bytes());
        }
    }
}

/// Writes the one line of standard output.
pub(crate) fn say(line: &impl Serialize) {
    let mut text = serde_json::to_string(line).expect("there are no maps with odd keys");
    text.push('\n');
    let mut output = io::stdout();
    // Who has closed the pipe does not want the line.
    let _ = output.write_all(text.as_bytes());
    let _ = output.flush();
}

fn for_people(Addresses { kafka, http, quic }: Addresses) -> String {
    let kafka = kafka.map_or_else(String::new, |kafka| {
        format!("  kafka    bootstrap.servers={kafka}\n")
    });
    let clock = http.map_or_else(String::new, |http| {
        format!("  a week   curl -d '{{\"advance_ms\": 604800000}}' http://{http}/dev/clock\n")
    });
    format!(
        "\nA broker for tests; all that it holds is gone when it ends. Ctrl-C ends it.\n{kafka}\
         \x20 millctl  export MILLRACE_BROKER={quic}\n{clock}\n"
    )
}

/// Why a broker of them does not run.
enum Refused {
    Settings(String),
    Files(io::Error),
    Start(StartError),
}

impl Refused {
    fn into_failure(self) -> Failure {
        match self {
            Self::Settings(error) => Failure::Misconfigured(error),
            Self::Files(error) => unfit(error),
            Self::Start(error) => unfit(error),
        }
    }
}

fn start(
    layers: &Layers,
    settings: Vec<(&str, String)>,
    switchboard: &Arc<Switchboard>,
) -> Result<RunningBroker, Refused> {
    let refused = |error: crate::config::ConfigError| Refused::Settings(error.to_string());
    let mut layers = layers.clone();
    for (key, value) in settings {
        layers = layers.flag(key, &value).map_err(refused)?;
    }
    let config = layers.build().map_err(refused)?.config;
    Broker::start_in_dev(config, switchboard).map_err(Refused::Start)
}

fn cluster(
    layers: &Layers,
    effective: &Effective,
    nodes: u32,
    place: &Path,
) -> Result<Vec<RunningBroker>, Refused> {
    let config = &effective.config;
    let ports = settings::free_ports(config.quic, nodes).map_err(Refused::Files)?;
    let voters = (1..).zip(&ports);
    let voters: Vec<String> = voters.map(|(id, at)| format!("{id}@{at}")).collect();
    std::fs::create_dir_all(place).map_err(Refused::Files)?;
    let id = random_cluster_id().map_err(Refused::Files)?;
    let authority = certificates::Authority::make(place, id).map_err(Refused::Files)?;
    let switchboard = Arc::default();
    let mut brokers = Vec::new();
    for (node, quic) in (1..).zip(&ports) {
        let home = place.join(format!("broker-{node}"));
        std::fs::create_dir(&home).map_err(Refused::Files)?;
        let files = authority.issue(&home, BrokerId(node));
        let files = files.map_err(Refused::Files)?;
        // A port that somebody has chosen is the first broker's.
        let listener = |chosen: Listener| match chosen.0 {
            Some(address) if node > 1 => SocketAddr::new(address.ip(), 0).to_string(),
            Some(address) => address.to_string(),
            None => "none".to_owned(),
        };
        let path = |path: &Path| path.display().to_string();
        let mut settings = vec![
            ("data.dir", path(&home.join("data"))),
            ("node.id", node.to_string()),
            ("cluster.id", id.to_string()),
            ("controller.quorum.voters", voters.join(",")),
            ("quic", quic.to_string()),
            ("kafka", listener(config.kafka)),
            ("http", listener(config.http)),
            ("tls.certificate.file", path(&files.certificate)),
            ("tls.key.file", path(&files.key)),
            ("tls.ca.file", path(&files.authority)),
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
        brokers.push(start(layers, settings, &switchboard)?);
    }
    Ok(brokers)
}

/// Brokers that serve, as this one knows it.
fn active(shard: &Shard) -> usize {
    let cluster = shard.metadata().cluster();
    let states = cluster.brokers().map(|broker| &broker.state);
    states
        .filter(|state| matches!(state, BrokerState::Active))
        .count()
}

/// Waits until something is so on a shard. False if it takes too long.
async fn comes_true(shard: Rc<Shard>, is_so: impl Fn(&Shard) -> bool) -> bool {
    let comes = async {
        shard.joined().wait().await;
        while !is_so(&shard) {
            sleep(LOOK).await;
        }
        true
    };
    let too_long = async {
        sleep(FORMING).await;
        false
    };
    or(comes, too_long).await
}

async fn make(shard: Rc<Shard>, topics: Vec<NewTopic>) -> Result<(), String> {
    let caller = Caller::of_broker(shard.broker(), shard.audit());
    for topic in topics {
        let name = topic.name.clone();
        while let Err(refusal) =
            of_topics::create(&shard, &caller, topic.clone(), Intent::Make).await
        {
            if !refusal.code.is_retriable() {
                return Err(format!("topic {name}: {}", refusal.message));
            }
            sleep(LOOK).await;
        }
    }
    Ok(())
}
