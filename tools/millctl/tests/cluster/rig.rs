//! Three broker processes in separate racks, with helpers for requests and fault injection.

use std::fs::OpenOptions;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use millctl::cluster::local::{LocalCluster, Ports};
use millrace_kafka::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
    DescribeClusterBroker, DescribeClusterRequest, MetadataRequest, MetadataRequestTopic,
    MetadataResponsePartition, Response,
};
use millrace_testkit::client::{Kafka, metadata};
use millrace_testkit::poll::eventually;
use serde_json::Value;
use tempfile::TempDir;

use super::turn::Turn;
use crate::support;

/// The timeout of HTTP requests, and of waits that a transaction timeout must not end.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

struct Broker {
    pid: String,
    quic: String,
    kafka: SocketAddr,
    http: SocketAddr,
}

/// Brokers 1 to 3 in `rack-1` to `rack-3`, which stop when the test ends.
pub(crate) struct Cluster {
    dir: TempDir,
    brokers: Vec<Broker>,
    _turn: Turn,
}

fn millctl(args: &[&str], dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_millctl"));
    command
        .args(args)
        .env("MILLRACE_BIN", support::broker_bin())
        .env("MILLRACE_KNOWN_BROKERS", dir.join("known_brokers"));
    command
}

/// Waits until an object in a directory store contains `text`. A staged file is not an object yet.
pub(crate) fn wait_for_upload(store: &Path, text: &str) {
    eventually("the upload", || {
        let mut grep = Command::new("grep");
        grep.args(["-rq", "--exclude-dir=.staging", text]);
        grep.arg(store).status().unwrap().success()
    });
}

impl Cluster {
    /// Runs `millctl --json` against a broker, and returns its output or its error.
    pub(crate) fn run(
        &self,
        broker: usize,
        command_line: &str,
        input: &str,
    ) -> Result<String, String> {
        let mut child = millctl(&["--json"], self.dir.path())
            .args(command_line.split(' '))
            .env("MILLRACE_BROKER", &self.broker(broker).quic)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // A command that fails early does not read its input.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout).unwrap()),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    }

    /// Returns the options for a native client of a broker.
    pub(crate) fn options(&self, broker: usize) -> millrace_client::ConnectOptions {
        let trust = millrace_client::Trust::FirstUse(self.dir().join("known_brokers"));
        millrace_client::ConnectOptions::new(self.broker(broker).quic.parse().unwrap(), trust)
    }

    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a cluster with these additional broker settings.
    pub(crate) fn start_with(settings: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let racks = [1, 2, 3].map(|rack| format!("rack-{rack}"));
        let (turn, created) = Turn::create(dir.path(), &racks);
        for node in created.nodes() {
            let file = OpenOptions::new()
                .append(true)
                .open(created.config_file(node.id));
            let mut file = file.unwrap();
            for (name, value) in settings {
                writeln!(file, "{name} = {value}").unwrap();
            }
        }
        let mut cluster = Self {
            dir,
            brokers: Vec::new(),
            _turn: turn,
        };
        cluster.start_missing();
        cluster
    }

    /// Changes the configuration file for a broker's next start.
    pub(crate) fn edit_config(&self, broker: usize, edit: impl FnOnce(&mut String)) {
        let cluster = LocalCluster::open_or_create(self.dir(), None, &[], Ports::Free).unwrap();
        let path = cluster.config_file(cluster.nodes()[broker - 1].id);
        let mut text = std::fs::read_to_string(&path).unwrap();
        edit(&mut text);
        std::fs::write(path, text).unwrap();
    }

    /// Starts the brokers that are not running.
    pub(crate) fn start_missing(&mut self) {
        let up = ["cluster", "up", "--detach", "--json"];
        let up = millctl(&up, self.dir.path())
            .arg("--dir")
            .arg(self.dir.path())
            .output();
        let up = up.unwrap();
        assert!(
            up.status.success(),
            "{}",
            String::from_utf8_lossy(&up.stderr)
        );
        let brokers: Value = serde_json::from_slice(&up.stdout).unwrap();
        let text = |broker: &Value, key: &str| broker[key].as_str().unwrap().to_owned();
        let brokers = brokers.as_array().unwrap().iter();
        self.brokers = brokers
            .map(|broker| Broker {
                pid: broker["pid"].to_string(),
                quic: text(broker, "quic"),
                kafka: text(broker, "kafka").parse().unwrap(),
                http: text(broker, "http").parse().unwrap(),
            })
            .collect();
    }

    /// Shuts a broker down cleanly and starts it again.
    pub(crate) fn restart(&mut self, broker: usize) {
        self.stop(broker);
        self.start_missing();
    }

    /// Shuts a broker down cleanly.
    pub(crate) fn stop(&self, broker: usize) {
        self.signal(broker, "-TERM");
        let program = format!("/proc/{}/exe", self.broker(broker).pid);
        eventually("the end of a broker", || {
            Path::new(&program).read_link().is_err()
        });
    }

    /// Waits until every broker reports a healthy cluster.
    pub(crate) fn wait_until_healthy(&self) {
        for broker in 1..=3 {
            eventually("a healthy cluster", || {
                self.run(broker, "cluster health", "").ok()
            });
        }
    }

    /// Kills all brokers before any can react.
    pub(crate) fn kill_all(&self) {
        (1..=self.brokers.len()).for_each(|it| self.signal(it, "-STOP"));
        self.brokers.iter().for_each(|it| support::kill(&it.pid));
    }

    /// Returns the cluster's directory, in the layout of `LocalCluster`.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Prints the last lines of all logs, for debugging a failed test.
    fn show_logs(&self) {
        for broker in 1..=self.brokers.len() {
            let log = self.log(broker);
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("the end of the log of broker {broker}:");
            for line in &lines[lines.len().saturating_sub(60)..] {
                eprintln!("{line}");
            }
        }
    }

    /// Returns a broker's log output so far.
    pub(crate) fn log(&self, broker: usize) -> String {
        let log = self.dir().join(format!("broker-{broker}/broker.log"));
        std::fs::read_to_string(log).unwrap()
    }

    fn broker(&self, id: usize) -> &Broker {
        &self.brokers[id - 1]
    }

    /// Opens a Kafka connection.
    pub(crate) fn connect(&self, broker: usize) -> Kafka {
        Kafka::connect(self.broker(broker).kafka)
    }

    pub(crate) fn kafka_port(&self, broker: usize) -> i32 {
        i32::from(self.broker(broker).kafka.port())
    }

    /// Creates a topic with one partition whose replicas are all in sync.
    pub(crate) fn create(&self, topic: &str, replicas: &[i32]) {
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: topic.to_owned(),
                num_partitions: -1,
                replication_factor: -1,
                assignments: vec![CreatableReplicaAssignment {
                    partition_index: 0,
                    broker_ids: replicas.to_vec(),
                }],
                configs: vec![CreatableTopicConfig {
                    name: "min.insync.replicas".to_owned(),
                    value: Some("2".to_owned()),
                }],
            }],
            ..Default::default()
        };
        let Response::CreateTopics(created) = self.connect(1).call(7, request) else {
            panic!("unexpected response");
        };
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        for broker in 1..=self.brokers.len() {
            eventually("a new topic in sync", || {
                let in_sync = self.partition(broker, topic).isr_nodes.len();
                in_sync == replicas.len()
            });
        }
    }

    /// Returns a broker's view of a topic's only partition, if it knows the topic.
    pub(crate) fn partition(&self, broker: usize, topic: &str) -> MetadataResponsePartition {
        let request = MetadataRequest {
            topics: Some(vec![MetadataRequestTopic {
                name: Some(topic.to_owned()),
                ..Default::default()
            }]),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let mut response = metadata(self.connect(broker).call(12, request));
        response
            .topics
            .remove(0)
            .partitions
            .pop()
            .unwrap_or_default()
    }

    /// Returns the brokers that a broker knows, optionally including fenced ones.
    pub(crate) fn known_brokers(&self, broker: usize, fenced: bool) -> Vec<DescribeClusterBroker> {
        let request = DescribeClusterRequest {
            endpoint_type: 1,
            include_fenced_brokers: fenced,
            ..Default::default()
        };
        match self.connect(broker).call(2, request) {
            Response::DescribeCluster(response) => response.brokers,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn is_fenced(&self, id: i32) -> bool {
        let is_listed = |fenced| {
            let brokers = self.known_brokers(1, fenced);
            brokers.into_iter().find(|broker| broker.broker_id == id)
        };
        is_listed(false).is_none() && is_listed(true).is_some_and(|broker| broker.is_fenced)
    }

    /// Sends a signal to a broker's process.
    pub(crate) fn signal(&self, broker: usize, signal: &str) {
        if signal == "-KILL" {
            return support::kill(&self.broker(broker).pid);
        }
        let sent = Command::new("kill")
            .args([signal, &self.broker(broker).pid])
            .status();
        assert!(sent.unwrap().success());
    }

    /// A metric of a broker, over its shards.
    pub(crate) fn metric(&self, broker: usize, name: &str) -> u64 {
        let mut stream = TcpStream::connect(self.broker(broker).http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        let lines = text.lines().filter(|line| line.starts_with(name));
        let values: Vec<u64> = lines
            .map(|line| line.rsplit(' ').next().unwrap().parse().unwrap())
            .collect();
        assert!(!values.is_empty(), "no {name} in {text}");
        values.iter().sum()
    }

    /// Returns the lines of a stream of server-sent events.
    pub(crate) fn event_lines(
        &self,
        broker: usize,
        path: &str,
    ) -> impl Iterator<Item = String> + use<> {
        let mut stream = TcpStream::connect(self.broker(broker).http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(
            stream,
            "GET /api/v1/{path} HTTP/1.0\r\nhost: localhost\r\n\r\n"
        )
        .unwrap();
        BufReader::new(stream).lines().map(Result::unwrap)
    }

    /// Sends a console API request such as `GET topics`, and returns the status and body.
    pub(crate) fn api(&self, broker: usize, request: &str, body: &Value) -> (u16, Value) {
        let mut stream = TcpStream::connect(self.broker(broker).http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (method, path) = request.split_once(' ').unwrap();
        let body = if method == "GET" {
            String::new()
        } else {
            body.to_string()
        };
        let len = body.len();
        write!(
            stream,
            "{method} /api/v1/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\nx-millrace: 1\r\n\
             content-length: {len}\r\nconnection: close\r\n\r\n{body}"
        )
        .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let body = serde_json::from_str(body).unwrap_or_else(|_| Value::from(body));
        (head[9..12].parse().unwrap(), body)
    }

    /// Starts `millrace-bench` against the first broker.
    pub(crate) fn load(&self, args: &str) -> Child {
        Command::new(support::broker_bin().with_file_name("millrace-bench"))
            .args(args.split_ascii_whitespace())
            .args(["--broker", &self.broker(1).quic, "--json"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    }

    /// Runs `millctl doctor` against the first broker, and returns its exit code and diagnosis.
    pub(crate) fn doctor(&self) -> (Option<i32>, Value) {
        let output = millctl(&["doctor", "--seconds", "1", "--json"], self.dir.path())
            .env("MILLRACE_BROKER", &self.broker(1).quic)
            .output()
            .unwrap();
        (
            output.status.code(),
            serde_json::from_slice(&output.stdout).unwrap_or_default(),
        )
    }

    /// Starts `millctl consume` against the first broker.
    pub(crate) fn consume(&self, args: &[&str]) -> Consumer {
        let mut child = millctl(&[&["consume"], args].concat(), self.dir.path())
            .env("MILLRACE_BROKER", &self.broker(1).quic)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap());
        Consumer { child, lines }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
        }
        for broker in &self.brokers {
            // The process may be paused or may already have exited.
            let _ = Command::new("kill")
                .args(["-CONT", &broker.pid])
                .stderr(Stdio::null())
                .status();
        }
        let mut down = millctl(&["cluster", "down", "--json"], self.dir.path());
        let _ = down.arg("--dir").arg(self.dir.path()).output();
    }
}

/// A running consumer.
pub(crate) struct Consumer {
    child: Child,
    lines: BufReader<ChildStdout>,
}

impl Consumer {
    /// The next record's value.
    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
