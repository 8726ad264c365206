//! The directory of a local cluster for experiments and tests.
//!
//! | name | contents |
//! | --- | --- |
//! | `cluster.json` | the cluster ID, the brokers and their ports; written last |
//! | `certs/` | see [`super::certificates`] |
//! | `broker-<id>/millrace.toml` | the broker's settings, which the user can extend |
//! | `broker-<id>/data/` | the data directory |
//! | `broker-<id>/broker.log` | the broker's log output |
//! | `broker-<id>/pid` | the process ID, while the broker runs |
//!
//! Ports are fixed when the directory is created, because the brokers use them to find each other.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use millrace_model::BrokerId;
use serde::{Deserialize, Serialize};

use super::certificates::{
    BrokerCertificate, CertificateAuthority, CertificateError, CertificateSpec,
};

/// Maximum number of brokers in a local cluster. More than a dozen only compete for the machine.
pub const MAX_NODES: u32 = 31;

/// Default number of brokers.
pub const DEFAULT_NODES: NonZeroU32 = NonZeroU32::new(3).expect("three is not zero");

/// The range from which ports are chosen. It is below Linux's ephemeral range, where an outgoing
/// connection could hold a port when the cluster restarts.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

/// Maximum number of attempts to find a free port.
const PORT_ATTEMPTS: usize = 1_000;

/// Validity of the brokers' certificates in days, long enough that a local cluster needs no
/// renewal.
const CERTIFICATE_DAYS: u64 = 10 * 365;

const STATE: &str = "cluster.json";

/// The default ports of clients for QUIC, Kafka and HTTP.
const DEFAULT_PORTS: (u16, u16, u16) = (millrace_wire::DEFAULT_PORT, 9092, 9645);

/// The way in which a new cluster's ports are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ports {
    /// Any free ports, so that several clusters can share a machine.
    Free,
    /// The default ports for the first broker, and free ones for the others.
    Standard,
}

/// A broker's ports on 127.0.0.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The broker ID.
    pub id: u32,
    /// Port of the native protocol.
    pub quic: u16,
    /// Port of the Kafka protocol.
    pub kafka: u16,
    /// Port of metrics and health.
    pub http: u16,
}

#[derive(Debug, Serialize, Deserialize)]
struct State {
    cluster_id: String,
    nodes: Vec<Node>,
}

/// A local cluster's directory, with its ID, brokers and ports.
#[derive(Debug)]
pub struct LocalCluster {
    dir: PathBuf,
    state: State,
}

impl LocalCluster {
    /// Opens the cluster in `dir`, or creates it with `nodes` brokers that are assigned to `racks`
    /// round-robin.
    ///
    /// # Errors
    /// An I/O error, or the existing cluster has a different number of brokers.
    pub fn open_or_create(
        dir: &Path,
        nodes: Option<NonZeroU32>,
        racks: &[String],
        ports: Ports,
    ) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        if !dir.join(STATE).exists() {
            return Self::create(dir, nodes.unwrap_or(DEFAULT_NODES).get(), racks, ports);
        }
        let cluster = Self::open(&dir)?;
        let existing = cluster.nodes().len();
        match nodes.filter(|nodes| nodes.get() as usize != existing) {
            None => Ok(cluster),
            Some(_) => Err(io::Error::other(format!(
                "{} has a cluster of {existing} brokers; use another --dir, or omit --nodes",
                dir.display()
            ))),
        }
    }

    /// Opens the cluster in `dir`.
    ///
    /// # Errors
    /// `cluster.json` is missing, unreadable or malformed.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        let path = dir.join(STATE);
        let text = fs::read(&path).map_err(|error| with_path(&path, error))?;
        let state = serde_json::from_slice(&text)
            .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
        Ok(Self { dir, state })
    }

    /// Returns the cluster ID.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.state.cluster_id
    }

    /// Returns the brokers.
    #[must_use]
    pub fn nodes(&self) -> &[Node] {
        &self.state.nodes
    }

    /// Returns a broker's directory.
    #[must_use]
    pub fn node_dir(&self, id: u32) -> PathBuf {
        self.dir.join(format!("broker-{id}"))
    }

    /// Returns the path of a broker's configuration file.
    #[must_use]
    pub fn config_file(&self, id: u32) -> PathBuf {
        self.node_dir(id).join("millrace.toml")
    }

    fn create(dir: PathBuf, count: u32, racks: &[String], ports: Ports) -> io::Result<Self> {
        let certs = dir.join("certs");
        let ca = CertificateAuthority::open(&certs, None).map_err(io::Error::other)?;
        let cluster = Self {
            state: State {
                cluster_id: ca.cluster().to_string(),
                nodes: choose_ports(count, ports)?,
            },
            dir,
        };
        for (at, node) in cluster.nodes().iter().enumerate() {
            let rack = at.checked_rem(racks.len()).map(|at| racks[at].as_str());
            let files = certificate(&ca, node.id).map_err(io::Error::other)?;
            let path = cluster.config_file(node.id);
            fs::create_dir_all(cluster.node_dir(node.id))?;
            let text = cluster.settings(node, rack, &ca, &files);
            fs::write(&path, text).map_err(|error| with_path(&path, error))?;
        }
        // Write the state atomically and last, so that an interrupted creation starts over.
        let (new, path) = (
            cluster.dir.join("cluster.json.new"),
            cluster.dir.join(STATE),
        );
        let text = serde_json::to_string_pretty(&cluster.state)?;
        fs::write(&new, text).map_err(|error| with_path(&new, error))?;
        fs::rename(&new, &path).map_err(|error| with_path(&path, error))?;
        Ok(cluster)
    }

    /// Returns a broker's settings as TOML.
    fn settings(
        &self,
        node: &Node,
        rack: Option<&str>,
        ca: &CertificateAuthority,
        files: &BrokerCertificate,
    ) -> String {
        let nodes = self.nodes();
        let voters: Vec<String> = nodes
            .iter()
            .map(|node| format!("{}@{}", node.id, local(node.quic)))
            .collect();
        let cores = std::thread::available_parallelism().map_or(1, usize::from) / nodes.len();
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        let path = |path: &Path| quoted(&path.display().to_string());
        let rows = [
            ("node.id", node.id.to_string()),
            ("data.dir", path(&self.node_dir(node.id).join("data"))),
            ("quic", quoted(&local(node.quic).to_string())),
            ("kafka", quoted(&local(node.kafka).to_string())),
            ("http", quoted(&local(node.http).to_string())),
            ("cores", cores.max(1).to_string()),
            ("shard.pinned", "false".to_owned()),
            ("cluster.id", quoted(self.id())),
            ("controller.quorum.voters", quoted(&voters.join(","))),
            ("tls.certificate.file", path(&files.certificate)),
            ("tls.key.file", path(&files.key)),
            ("tls.ca.file", path(&ca.file())),
            ("default.replication.factor", nodes.len().min(3).to_string()),
            (
                "min.insync.replicas",
                nodes.len().div_ceil(2).min(2).to_string(),
            ),
        ];
        let mut text = format!(
            "# Broker {} of a local cluster, created by `millctl cluster up`.\n# You can add \
             settings; `millrace config` lists them all. The other brokers rely on these ports.\n",
            node.id
        );
        let rack = rack.map(|rack| ("broker.rack", quoted(rack)));
        for (key, value) in rows.into_iter().chain(rack) {
            text.push_str(&format!("{key} = {value}\n"));
        }
        text
    }
}

/// Issues a broker's certificate, or renews it if an interrupted creation left a key.
fn certificate(ca: &CertificateAuthority, id: u32) -> Result<BrokerCertificate, CertificateError> {
    let spec = CertificateSpec {
        hosts: Vec::new(),
        days: CERTIFICATE_DAYS,
    };
    match ca.issue(BrokerId(id), &spec) {
        Err(CertificateError::Exists(_)) => ca.renew(BrokerId(id), &spec),
        outcome => outcome,
    }
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// A bound socket that keeps its port from being chosen twice.
enum ReservedPort {
    Tcp(#[allow(dead_code, reason = "the socket only reserves its port")] TcpListener),
    Udp(#[allow(dead_code, reason = "the socket only reserves its port")] UdpSocket),
}

fn choose_ports(count: u32, ports: Ports) -> io::Result<Vec<Node>> {
    let mut reserved = Vec::new();
    let mut port = |bind: fn(SocketAddr) -> io::Result<ReservedPort>| {
        for _ in 0..PORT_ATTEMPTS {
            let port = fastrand::u16(PORTS);
            if let Ok(socket) = bind(local(port)) {
                reserved.push(socket);
                return Ok(port);
            }
        }
        Err(io::Error::other("no port is free"))
    };
    let tcp = |addr| TcpListener::bind(addr).map(ReservedPort::Tcp);
    let udp = |addr| UdpSocket::bind(addr).map(ReservedPort::Udp);
    let mut nodes = Vec::new();
    if ports == Ports::Standard {
        let (quic, kafka, http) = DEFAULT_PORTS;
        for reserved in [udp(local(quic)), tcp(local(kafka)), tcp(local(http))] {
            let in_use_error =
                |error| io::Error::other(format!("one of the default ports is in use: {error}"));
            reserved.map_err(in_use_error)?;
        }
        let id = 1;
        nodes.push(Node {
            id,
            quic,
            kafka,
            http,
        });
    }
    for id in (1..=count).skip(nodes.len()) {
        nodes.push(Node {
            id,
            quic: port(udp)?,
            kafka: port(tcp)?,
            http: port(tcp)?,
        });
    }
    Ok(nodes)
}

fn with_path(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn a_cluster_is_created_once_and_reopened() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("a \"quoted\" place");
        let three = NonZeroU32::new(3);
        let racks = ["a".to_owned(), "b".to_owned()];
        let created = LocalCluster::open_or_create(&dir, three, &racks, Ports::Free).unwrap();
        assert_eq!(created.nodes().len(), 3);
        let settings = fs::read_to_string(created.config_file(2)).unwrap();
        assert!(settings.contains("node.id = 2\n"), "{settings}");
        assert!(settings.contains("a \\\"quoted\\\" place"), "{settings}");
        assert!(settings.contains("min.insync.replicas = 2\n"), "{settings}");
        assert!(settings.contains("broker.rack = \"b\"\n"), "{settings}");
        let third = fs::read_to_string(created.config_file(3)).unwrap();
        assert!(third.contains("broker.rack = \"a\"\n"), "{third}");
        let reopened = LocalCluster::open_or_create(&dir, None, &[], Ports::Free).unwrap();
        assert_eq!(
            (reopened.id(), reopened.nodes()),
            (created.id(), created.nodes())
        );
        let other =
            LocalCluster::open_or_create(&dir, NonZeroU32::new(5), &[], Ports::Free).unwrap_err();
        assert!(other.to_string().contains("3 brokers"), "{other}");
    }

    #[test]
    fn an_interrupted_setup_is_restarted() {
        let dir = tempfile::tempdir().unwrap();
        let one = NonZeroU32::new(1);
        let created = LocalCluster::open_or_create(dir.path(), one, &[], Ports::Free).unwrap();
        fs::remove_file(dir.path().join(STATE)).unwrap();
        let reopened =
            LocalCluster::open_or_create(dir.path(), NonZeroU32::new(2), &[], Ports::Free).unwrap();
        assert_eq!(reopened.id(), created.id());
        assert_eq!(reopened.nodes().len(), 2);
    }

    #[test]
    fn no_port_is_chosen_twice() {
        let nodes = choose_ports(MAX_NODES, Ports::Free).unwrap();
        let mut tcp: Vec<u16> = nodes
            .iter()
            .flat_map(|node| [node.kafka, node.http])
            .collect();
        tcp.sort_unstable();
        tcp.dedup();
        assert_eq!(tcp.len(), 2 * MAX_NODES as usize);
        assert!(tcp.iter().all(|port| PORTS.contains(port)));
    }
}
