//! Tests what the program does before and when it announces that it is ready.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, ChildStderr, Command, Stdio};

use millrace_kafka::MetadataRequest;

use crate::client::{Kafka, metadata};

/// A broker process, which is killed on drop.
struct Process {
    child: Child,
    log: BufReader<ChildStderr>,
    _directory: tempfile::TempDir,
}

impl Process {
    fn start(properties: &str, variables: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("server.properties");
        std::fs::write(&file, properties).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
        command.env_clear().envs(variables.iter().copied());
        command.arg("--config").arg(file);
        command.arg("--data-dir").arg(directory.path().join("data"));
        command.args(["--cores", "1", "--quic", "127.0.0.1:0"]);
        let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        Self {
            log: BufReader::new(child.stderr.take().unwrap()),
            child,
            _directory: directory,
        }
    }

    /// Returns the log up to the next line that contains `part`.
    fn log_until(&mut self, part: &str) -> String {
        let mut log = String::new();
        while !log.contains(part) {
            let len = self.log.read_line(&mut log).unwrap();
            assert!(len > 0, "the log ends without `{part}`: {log}");
        }
        log
    }

    /// Returns the first line of standard output, which is empty if the process exits first.
    fn ready_line(&mut self) -> String {
        let mut line = String::new();
        let mut output = BufReader::new(self.child.stdout.as_mut().unwrap());
        output.read_line(&mut line).unwrap();
        line
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], millrace_testkit::ports::free_port()).into()
}

fn status(http: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(http).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut head = [0; 12];
    stream.read_exact(&mut head).unwrap();
    String::from_utf8_lossy(&head[9..]).into_owned()
}

#[test]
fn a_broker_that_waits_for_its_issuer_is_alive_but_not_ready() {
    let silent_issuer = TcpListener::bind("127.0.0.1:0").unwrap();
    let (issuer, http) = (silent_issuer.local_addr().unwrap(), free_address());
    let properties = format!(
        "listeners=SASL_PLAINTEXT://127.0.0.1:0\n\
         sasl.enabled.mechanisms=OAUTHBEARER\n\
         sasl.oauthbearer.jwks.endpoint.url=http://{issuer}/keys\n\
         sasl.oauthbearer.expected.issuer=https://issuer.example\n\
         sasl.oauthbearer.expected.audience=kafka\n\
         log.kafka.ready.lines=true\n\
         http={http}\n"
    );
    let mut broker = Process::start(&properties, &[]);
    let log = broker.log_until("no client is served yet: the keys at");
    assert!(!log.contains("RUNNING"), "{log}");
    assert_eq!(status(http, "/healthz"), "200");
    assert_eq!(status(http, "/readyz"), "503");
    let id = broker.child.id().to_string();
    assert!(Command::new("kill").arg(id).status().unwrap().success());
    assert_eq!(broker.ready_line(), "");
    assert_eq!(broker.child.wait().unwrap().code(), Some(0));
}

#[test]
fn a_ready_broker_has_its_topics_and_prints_kafka_lines_at_any_log_level() {
    const CLUSTER_ID: &str = "AAECAwQFBgcICQoLDA0ODw";
    let properties = "node.id=7\nhttp=none\nlog.level=error\nlog.kafka.ready.lines=true\n\
                      bootstrap.topics=orders:3:1,users:1:1:compact\n";
    let variables = [
        ("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:0"),
        ("CLUSTER_ID", CLUSTER_ID),
    ];
    let mut broker = Process::start(properties, &variables);
    let log = broker.log_until("[KafkaServer id=7] started\n");
    assert!(log.contains("Transitioning from RECOVERY to RUNNING\n"));
    assert!(log.contains("Kafka Server started\n"));
    let ready = broker.ready_line();
    let (_, kafka) = ready.trim_end().split_once(" kafka=").unwrap();
    let all = MetadataRequest {
        topics: None,
        ..Default::default()
    };
    let response = metadata(Kafka::connect(kafka.parse().unwrap()).call(12, all));
    assert_eq!(response.cluster_id.as_deref(), Some(CLUSTER_ID));
    let topics = response.topics.iter();
    let topics = topics.map(|it| (it.name.as_deref().unwrap(), it.partitions.len()));
    assert_eq!(Vec::from_iter(topics), [("orders", 3), ("users", 1)]);
}
