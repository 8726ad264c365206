//! `millctl cluster up`: starts any stopped brokers of a local cluster, and stops them on exit.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::super::exit::{Exit, Failure};
use super::super::output::{Output, note, table};
use crate::broker::Ready;
use crate::cluster::local::{LocalCluster, MAX_NODES, Node, Ports};
use crate::cluster::process::{NodeProcess, find_installed, running_pid};

/// A shell script in the cluster's directory that exports the brokers' addresses.
const ENVIRONMENT: &str = "env";

/// Interval for checking whether a broker has exited.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(in crate::cli) struct Up {
    /// Number of brokers in a new cluster. Defaults to 3.
    #[arg(long, value_name = "N", value_parser = parse_nodes)]
    nodes: Option<NonZeroU32>,
    /// Directory for all of the cluster's files.
    #[arg(long, value_name = "DIR", default_value = "millrace-cluster")]
    dir: PathBuf,
    /// Racks to assign to the brokers of a new cluster, round-robin.
    #[arg(long, value_name = "RACK[,..]", value_delimiter = ',')]
    racks: Vec<String>,
    /// Give the first broker of a new cluster the default ports, such as 9092 for Kafka.
    #[arg(long)]
    usual_ports: bool,
    /// Return and leave the brokers running.
    #[arg(long)]
    detach: bool,
}

fn parse_nodes(text: &str) -> Result<NonZeroU32, String> {
    let nodes = text
        .parse()
        .ok()
        .filter(|nodes: &NonZeroU32| nodes.get() <= MAX_NODES);
    nodes.ok_or_else(|| format!("expected a number from 1 to {MAX_NODES}"))
}

/// A running broker.
#[derive(Serialize)]
struct Broker {
    id: u32,
    pid: u32,
    quic: String,
    kafka: Option<String>,
    http: Option<String>,
}

impl Broker {
    /// Describes a broker that an earlier `up` started.
    fn running(node: &Node, pid: u32) -> Self {
        let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string();
        Self {
            id: node.id,
            pid,
            quic: at(node.quic),
            kafka: Some(at(node.kafka)),
            http: Some(at(node.http)),
        }
    }
}

pub(super) async fn run(up: &Up, output: &Output) -> Result<(), Failure> {
    let mut signals = StopSignals::listen().map_err(other_failure)?;
    let ports = match up.usual_ports {
        true => Ports::Standard,
        false => Ports::Free,
    };
    let cluster =
        LocalCluster::open_or_create(&up.dir, up.nodes, &up.racks, ports).map_err(other_failure)?;
    let bin = find_installed().map_err(other_failure)?;
    let mut nodes = Nodes(Vec::new());
    let mut brokers = Vec::new();
    for node in cluster.nodes() {
        match running_pid(&cluster, node.id) {
            Some(pid) => brokers.push(Broker::running(node, pid)),
            None => nodes
                .0
                .push(NodeProcess::start(&bin, &cluster, node).map_err(other_failure)?),
        }
    }
    // With `--detach`, running brokers are just listed again. A foreground run cannot take them
    // over.
    if nodes.0.is_empty() && !up.detach {
        let message = "all brokers of this cluster are already running; `millctl cluster up --detach` lists \
             them, and `millctl cluster down` stops them";
        return Err(Failure::new(Exit::Other, message));
    }
    // Wait after starting all of them, because a broker serves only once a majority has connected.
    let started = tokio::select! {
        brokers = nodes.ready() => brokers.map_err(other_failure)?,
        () = signals.next() => return Err(Failure::interrupted()),
    };
    brokers.extend(started);
    brokers.sort_unstable_by_key(|broker| broker.id);
    let environment = up.dir.join(ENVIRONMENT);
    std::fs::write(&environment, variables(&brokers)).map_err(other_failure)?;
    output.result(&brokers, |brokers| text(brokers, &environment))?;
    if up.detach {
        nodes.detach();
        return Ok(());
    }
    note(&format!(
        "cluster {} is running in {}; press Ctrl-C to stop it",
        cluster.id(),
        up.dir.display()
    ));
    nodes.watch(&mut signals).await;
    note("stopping; press Ctrl-C again to kill the brokers");
    tokio::select! {
        stopped = nodes.stop() => stopped.map_err(other_failure),
        () = signals.next() => Err(Failure::interrupted()),
    }
}

fn other_failure(error: io::Error) -> Failure {
    Failure::new(Exit::Other, error.to_string())
}

/// Returns the shell exports with the brokers' addresses, for `millctl` and Kafka clients.
fn variables(brokers: &[Broker]) -> String {
    let quic: Vec<&str> = brokers.iter().map(|broker| broker.quic.as_str()).collect();
    let kafka: Vec<&str> = brokers
        .iter()
        .filter_map(|it| it.kafka.as_deref())
        .collect();
    format!(
        "export MILLRACE_BROKER={}\nexport BOOTSTRAP_SERVERS={}\n",
        quic.join(","),
        kafka.join(",")
    )
}

fn text(brokers: &[Broker], environment: &Path) -> String {
    let mut rows = vec![
        ["ID", "PID", "QUIC", "KAFKA", "HTTP"]
            .map(String::from)
            .to_vec(),
    ];
    let or_none = |address: &Option<String>| address.clone().unwrap_or_else(|| "none".to_owned());
    rows.extend(brokers.iter().map(|broker| {
        vec![
            broker.id.to_string(),
            broker.pid.to_string(),
            broker.quic.clone(),
            or_none(&broker.kafka),
            or_none(&broker.http),
        ]
    }));
    format!(
        "{}\nTo configure millctl and Kafka clients, run `. {}`, which sets:\n{}",
        table(&rows).trim_end(),
        environment.display(),
        variables(brokers).trim_end()
    )
}

/// Waits until a broker has joined its cluster and is ready.
async fn wait_until_joined(id: u32, http: SocketAddr) -> io::Result<()> {
    let joined = async {
        loop {
            match is_ready(http).await {
                Ok(true) => return,
                // The broker may still be starting, or be busy.
                Ok(false) | Err(_) => tokio::time::sleep(JOIN_INTERVAL).await,
            }
        }
    };
    let timed_out = |_| {
        let message = format!("broker {id} has not joined its cluster after {JOIN_TIMEOUT:?}");
        io::Error::new(io::ErrorKind::TimedOut, message)
    };
    tokio::time::timeout(JOIN_TIMEOUT, joined)
        .await
        .map_err(timed_out)
}

async fn is_ready(http: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect(http).await?;
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut status = [0; STATUS_LEN];
    stream.read_exact(&mut status).await?;
    Ok(status.ends_with(b" 200"))
}

/// Length of an HTTP response up to the end of its status code.
const STATUS_LEN: usize = "HTTP/1.1 200".len();

/// Polling interval while waiting for a broker to join.
const JOIN_INTERVAL: Duration = Duration::from_millis(10);

/// Timeout for the brokers to connect, elect a leader and register. This usually takes under a
/// second.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The started brokers. Dropping this kills them.
struct Nodes(Vec<NodeProcess>);

impl Nodes {
    async fn ready(&mut self) -> io::Result<Vec<Broker>> {
        let mut brokers = Vec::new();
        for node in &mut self.0 {
            let Ready { quic, kafka, http } = node.ready().await?;
            if let Some(http) = http {
                wait_until_joined(node.id, http).await?;
            }
            brokers.push(Broker {
                id: node.id,
                pid: node.pid(),
                quic: quic.to_string(),
                kafka: kafka.map(|address| address.to_string()),
                http: http.map(|address| address.to_string()),
            });
        }
        Ok(brokers)
    }

    /// Waits for a signal, and reports brokers that exit in the meantime. The remaining brokers
    /// keep running.
    async fn watch(&mut self, signals: &mut StopSignals) {
        while !self.0.is_empty() {
            self.0.retain_mut(|node| match node.exit_status() {
                Ok(None) => true,
                Ok(Some(status)) => {
                    note(&format!("broker {} exited with {status}", node.id));
                    false
                }
                Err(error) => {
                    note(&format!(
                        "cannot check the process of broker {}: {error}",
                        node.id
                    ));
                    false
                }
            });
            tokio::select! {
                () = signals.next() => return,
                () = tokio::time::sleep(WATCH_INTERVAL) => {}
            }
        }
    }

    /// Asks all brokers to stop and waits until they have.
    async fn stop(&mut self) -> io::Result<()> {
        for node in &mut self.0 {
            node.request_stop()?;
        }
        let mut outcome = Ok(());
        for node in &mut self.0 {
            let stopped = node.wait_until_stopped().await;
            outcome = outcome.and(stopped);
        }
        outcome
    }

    /// Releases the brokers without stopping them.
    fn detach(&mut self) {
        self.0.clear();
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for node in &mut self.0 {
            node.kill();
        }
    }
}

/// The signals that stop the cluster: SIGINT, SIGTERM and SIGHUP.
struct StopSignals([Signal; 3]);

impl StopSignals {
    fn listen() -> io::Result<Self> {
        Ok(Self([
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ]))
    }

    async fn next(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}
