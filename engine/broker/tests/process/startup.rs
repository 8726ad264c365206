//! Tests what the program does before and when it announces that it is ready.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;

use millrace_kafka::MetadataRequest;
use millrace_testkit::client::{Kafka, metadata};
use millrace_testkit::ports::free_address;
use millrace_testkit::process::Launcher;

fn launcher(directory: &Path, properties: &str) -> Launcher {
    let file = directory.join("server.properties");
    std::fs::write(&file, properties).unwrap();
    Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .arg("--config")
        .arg(file)
        .data_dir(directory.join("data"))
        .args(["--cores", "1", "--quic", "127.0.0.1:0"])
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
    let directory = tempfile::tempdir().unwrap();
    let mut broker = launcher(directory.path(), &properties).spawn();
    broker.wait_for_log("no client is served yet: the keys at");
    let log = broker.log();
    assert!(!log.contains("RUNNING"), "{log}");
    assert_eq!(status(http, "/healthz"), "200");
    assert_eq!(status(http, "/readyz"), "503");
    assert_eq!(broker.terminate().code(), Some(0));
    assert_eq!(broker.stdout(), "");
}

#[test]
fn a_ready_broker_has_its_topics_and_prints_kafka_lines_at_any_log_level() {
    const CLUSTER_ID: &str = "AAECAwQFBgcICQoLDA0ODw";
    let properties = "node.id=7\nhttp=none\nlog.level=error\nlog.kafka.ready.lines=true\n\
                      bootstrap.topics=orders:3:1,users:1:1:compact\n";
    let directory = tempfile::tempdir().unwrap();
    let mut broker = launcher(directory.path(), properties)
        .env("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:0")
        .env("CLUSTER_ID", CLUSTER_ID)
        .start();
    let last_line = broker.wait_for_log("[KafkaServer id=7] started\n");
    let log = broker.log();
    let (log, _) = log.split_once(&last_line).unwrap();
    assert!(log.contains("Transitioning from RECOVERY to RUNNING\n"));
    assert!(log.contains("Kafka Server started\n"));
    assert!(!broker.stdout().contains("http="));
    let all_topics = MetadataRequest {
        topics: None,
        ..Default::default()
    };
    let response = metadata(Kafka::connect(broker.kafka()).call(12, all_topics));
    assert_eq!(response.cluster_id.as_deref(), Some(CLUSTER_ID));
    let topics = response.topics.iter();
    let topics = topics.map(|it| (it.name.as_deref().unwrap(), it.partitions.len()));
    assert_eq!(Vec::from_iter(topics), [("orders", 3), ("users", 1)]);
}
