//! Tests `millrace dev`: the ready line, exit with the parent process, cleanup, the clock and
//! clusters.

mod delays;
mod share_delivery;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Stdio;

use millrace_model::ErrorCode;
use millrace_testkit::client::{Kafka, PRODUCE, batch, produce_request, records, single_result};
use millrace_testkit::group_client as groups;
use millrace_testkit::process::{BrokerProcess, Launcher};
use serde_json::{Value, json};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A `millrace dev` process, with its data under the test's directory if the host allows it.
struct Dev {
    process: BrokerProcess,
    ready_line: Value,
}

impl Dev {
    fn start(options: &[&str]) -> Self {
        let mut process = Launcher::new(env!("CARGO_BIN_EXE_millrace"))
            .arg("dev")
            .args(options)
            .env("TMPDIR", std::env::temp_dir())
            .configure(|command| command.stdin(Stdio::piped()))
            .spawn();
        let line = serde_json::from_str(&process.wait_for_first_line()).unwrap();
        Self {
            process,
            ready_line: line,
        }
    }

    fn address(&self, protocol: &str) -> SocketAddr {
        self.ready_line[protocol].as_str().unwrap().parse().unwrap()
    }

    /// Sends a request and returns the status and JSON body.
    fn call(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        call(self.address("http"), method, path, body)
    }

    fn advance_clock(&self, millis: u64) {
        let body = json!({ "advance_ms": millis }).to_string();
        let (status, clock) = self.call("POST", "/dev/clock", &body);
        assert_eq!(status, 200, "{clock}");
    }

    /// Returns the directories that this process created.
    fn directories(&self) -> Vec<String> {
        leftover_files(self.process.id())
    }

    /// Closes standard input, and returns the exit code and remaining output.
    fn stop(mut self) -> (Option<i32>, String) {
        self.process.close_stdin();
        let code = self.process.wait().code();
        let stdout = self.process.stdout();
        (code, stdout.split_once('\n').unwrap().1.to_owned())
    }
}

fn call(http: SocketAddr, method: &str, path: &str, body: &str) -> (u16, Value) {
    let (status, body) = call_text(http, method, path, body);
    (status, serde_json::from_str(&body).unwrap_or_default())
}

fn call_text(http: SocketAddr, method: &str, path: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(http).unwrap();
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: {http}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n"
    );
    stream.write_all((head + body).as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, body.to_owned())
}

fn leftover_files(process: u32) -> Vec<String> {
    let name = format!("millrace-dev-{process}-");
    let paths = [Path::new("/dev/shm").to_owned(), std::env::temp_dir()];
    let entries = paths.iter().flat_map(std::fs::read_dir).flatten();
    let names = entries.flatten().map(|entry| entry.file_name());
    let names = names.map(|name| name.to_string_lossy().into_owned());
    names
        .filter(|file_name| file_name.starts_with(&name))
        .collect()
}

#[test]
fn dev_mode_prints_its_addresses_exits_with_its_input_and_cleans_up() {
    let dev = Dev::start(&["--topic", "orders:3"]);
    let process = dev.process.id();
    assert_eq!(dev.ready_line["pid"], process);
    assert_eq!(dev.ready_line["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(dev.ready_line["brokers"], Value::Null);
    for protocol in ["kafka", "http", "quic"] {
        let address = dev.address(protocol);
        assert!(address.ip().is_loopback() && address.port() != 0);
    }
    TcpStream::connect(dev.address("kafka")).unwrap();
    assert_eq!(dev.directories().len(), 1);
    assert_eq!(dev.stop(), (Some(0), String::new()));
    assert_eq!(leftover_files(process), Vec::<String>::new());
}

#[test]
fn files_of_a_killed_broker_are_removed_at_the_next_start() {
    let mut killed = Dev::start(&[]);
    let process = killed.process.id();
    killed.process.kill();
    let next = Dev::start(&[]);
    assert_eq!(leftover_files(process), Vec::<String>::new());
    assert_eq!(
        next.directories().len(),
        1,
        "a running broker keeps its directory"
    );
}

#[test]
fn a_signal_stops_dev_mode_and_keep_ignores_end_of_input() {
    let mut dev = Dev::start(&["--keep"]);
    dev.process.close_stdin();
    let (status, clock) = dev.call("GET", "/dev/clock", "");
    assert_eq!((status, &clock["ahead_ms"]), (200, &json!(0)));
    let process = dev.process.id();
    dev.process.signal(libc::SIGTERM);
    assert_eq!(dev.stop(), (Some(0), String::new()));
    assert_eq!(leftover_files(process), Vec::<String>::new());
}

#[test]
fn an_error_is_one_json_line_with_the_exit_code_of_serve() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "orders\nusers:none\n").unwrap();
    let file = file.path().to_str().unwrap();
    let listening = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let occupied_address = listening.local_addr().unwrap().to_string();
    for (options, code, expected) in [
        (
            &["--data-dir", "/tmp/mine"][..],
            2,
            "data.dir cannot be set",
        ),
        (&["--kafka", "0.0.0.0:9092"], 2, "127.0.0.1:9092"),
        (&["--nodes", "0"], 2, "1..=9"),
        (&["--clok", "manual"], 2, "--clok"),
        (&["--cores", "many"], 2, "cores"),
        (&["--topic", "orders:x"], 2, "invalid number of partitions"),
        (&["--topic", "a b=c"], 2, "topic a: "),
        (&["--topics", file], 2, "line 2: `users:none`"),
        (&["--topics", "/no/such/file"], 2, "/no/such/file"),
        (&["--kafka", &occupied_address], 3, &occupied_address),
    ] {
        let dev = Dev::start(options);
        let error = dev.ready_line["error"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        assert!(error.contains(expected), "{options:?}: {error}");
        let process = dev.process.id();
        assert_eq!(dev.stop(), (Some(code), String::new()), "{options:?}");
        assert_eq!(leftover_files(process), Vec::<String>::new(), "{options:?}");
    }
    drop(listening);
}

#[test]
fn the_clock_endpoint_validates_input_and_is_dev_only() {
    let dev = Dev::start(&["--clock", "manual"]);
    let (_, before) = dev.call("GET", "/dev/clock", "");
    for invalid_body in [
        "",
        "{}",
        "{\"advance_ms\":-1}",
        "{\"advance_ms\":1,\"by\":2}",
        "[1.5]",
    ] {
        let (status, body) = dev.call("POST", "/dev/clock", invalid_body);
        let error = body["error"].as_str().unwrap_or_default();
        assert!(
            status == 400 && error.contains("advance_ms"),
            "{invalid_body}: {body}"
        );
    }
    let overflowing_body = json!({ "advance_ms": u64::MAX }).to_string();
    assert_eq!(dev.call("POST", "/dev/clock", &overflowing_body).0, 400);
    assert_eq!(dev.call("POST", "/dev/clock", &" ".repeat(100_000)).0, 413);
    assert_eq!(dev.call("POST", "/dev/else", "{}").0, 404);
    assert_eq!(dev.call("POST", "/metrics", "{}").0, 405);
    dev.advance_clock(1_500);
    let (_, after) = dev.call("GET", "/dev/clock", "");
    let now = |clock: &Value| clock["now_ms"].as_i64().unwrap();
    assert_eq!(
        now(&after) - now(&before),
        1_500,
        "the clock advances only on request"
    );
}

#[test]
fn advancing_the_clock_triggers_retention() {
    for options in [
        &["--topic", "orders"][..],
        &["--topic", "orders", "--clock", "manual"],
    ] {
        let dev = Dev::start(options);
        let mut kafka = Kafka::connect(dev.address("kafka"));
        kafka.produce("orders", 0, batch(&["a", "b", "c"]));
        assert_eq!(records(&kafka.fetch("orders", 0, 0)).len(), 3);
        dev.advance_clock(6 * DAY_MS);
        assert_eq!(records(&kafka.fetch("orders", 0, 0)).len(), 3);
        dev.advance_clock(DAY_MS + HOUR_MS);
        let expired = kafka.fetch("orders", 0, 0);
        assert_eq!(expired.error_code, ErrorCode::OffsetOutOfRange as i16);
        kafka.produce("orders", 0, batch(&["d"]));
        let retained = kafka.fetch("orders", 0, 3);
        assert_eq!(records(&retained), [(3, "d".to_owned())]);
        assert_eq!(retained.log_start_offset, 3);
        assert_eq!(dev.stop().0, Some(0));
    }
}

#[test]
fn injected_faults_fail_the_requested_number_of_requests() {
    let dev = Dev::start(&["--topic", "orders", "--topic", "users"]);
    let fault = |request: &str, error: &str, count: u32| {
        json!({ "request": request, "topic": "orders", "error": error, "count": count }).to_string()
    };
    let (status, remaining) = dev.call(
        "POST",
        "/dev/fault",
        &fault("produce", "NOT_LEADER_OR_FOLLOWER", 2),
    );
    assert_eq!((status, &remaining[0]["count"]), (200, &json!(2)));
    let (status, _) = dev.call(
        "POST",
        "/dev/fault",
        &fault("fetch", "KAFKA_STORAGE_ERROR", 1),
    );
    assert_eq!(status, 200);
    let mut kafka = Kafka::connect(dev.address("kafka"));
    kafka.produce("users", 0, batch(&["a"]));
    for _ in 0..2 {
        let request = produce_request(-1, "orders", [(0, Some(batch(&["a"])))]);
        let rejected = single_result(kafka.call(PRODUCE, request));
        assert_eq!(rejected.error_code, ErrorCode::NotLeaderOrFollower as i16);
    }
    assert_eq!(kafka.produce("orders", 0, batch(&["a"])), 0);
    let rejected = kafka.fetch("orders", 0, 0);
    assert_eq!(rejected.error_code, ErrorCode::KafkaStorageError as i16);
    assert_eq!(records(&kafka.fetch("orders", 0, 0)).len(), 1);
    assert_eq!(dev.call("GET", "/dev/fault", ""), (200, json!([])));
    // Cancel the fault before it triggers.
    for count in [5, 0] {
        let (status, remaining) = dev.call(
            "POST",
            "/dev/fault",
            &fault("produce", "REQUEST_TIMED_OUT", count),
        );
        assert_eq!(
            (status, remaining.as_array().unwrap().len()),
            (200, usize::from(count > 0))
        );
    }
    kafka.produce("orders", 0, batch(&["b"]));
    for invalid_fault in [
        fault("produce", "NONE", 1),
        fault("produce", "OOPS", 1),
        fault("delete", "NOT_LEADER_OR_FOLLOWER", 1),
    ] {
        assert_eq!(
            dev.call("POST", "/dev/fault", &invalid_fault).0,
            400,
            "{invalid_fault}"
        );
    }
}

#[test]
fn advancing_the_clock_expires_group_sessions() {
    let dev = Dev::start(&["--topic", "orders"]);
    let mut silent = groups::Kafka::connect(dev.address("kafka"));
    let joined = silent.join("shop", "");
    assert_eq!(joined.error_code, 0);
    silent.sync("shop", &joined).unwrap();
    assert_eq!(silent.heartbeat("shop", &joined), ErrorCode::None);
    dev.advance_clock(HOUR_MS);
    assert_eq!(
        silent.heartbeat("shop", &joined),
        ErrorCode::UnknownMemberId
    );
    let mut other = groups::Kafka::connect(dev.address("kafka"));
    let joined = other.join("shop", "");
    assert_eq!((joined.error_code, joined.members.len()), (0, 1));
}

#[test]
fn several_brokers_are_one_cluster_with_one_clock() {
    let dev = Dev::start(&["--nodes", "3", "--topic", "orders:3"]);
    let brokers = dev.ready_line["brokers"].as_array().unwrap();
    assert_eq!(brokers.len(), 3);
    let address = |broker: &Value, protocol: &str| -> SocketAddr {
        broker[protocol].as_str().unwrap().parse().unwrap()
    };
    assert_eq!(address(&brokers[0], "kafka"), dev.address("kafka"));
    let mut leaders = Vec::new();
    for broker in brokers {
        let mut kafka = Kafka::connect(address(broker, "kafka"));
        let topic = kafka.topic("orders");
        assert_eq!(topic.partitions.len(), 3);
        assert_eq!(topic.partitions[0].replica_nodes.len(), 3);
        leaders.push(topic.partitions[0].leader_id);
    }
    assert!(leaders.iter().all(|leader| *leader == leaders[0]));
    let leader = &brokers[usize::try_from(leaders[0] - 1).unwrap()];
    let mut kafka = Kafka::connect(address(leader, "kafka"));
    kafka.produce("orders", 0, batch(&["a", "b"]));
    dev.advance_clock(8 * DAY_MS);
    for broker in brokers {
        let (_, clock) = call(address(broker, "http"), "GET", "/dev/clock", "");
        assert_eq!(clock["ahead_ms"], 8 * DAY_MS);
    }
    let expired = kafka.fetch("orders", 0, 0);
    assert_eq!(expired.error_code, ErrorCode::OffsetOutOfRange as i16);
    let process = dev.process.id();
    assert_eq!(dev.stop().0, Some(0));
    assert_eq!(leftover_files(process), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_clock_moves_delays_locks_and_backoff() {
    use millrace_client::{
        Client, ConnectOptions, ProducerOptions, ProducerRecord, QueueOptions, Trust,
    };
    use std::time::Duration;
    use tokio::time::timeout;

    let dev = Dev::start(&[
        "--clock",
        "manual",
        "--topic",
        "jobs:1 delivery.delay.max.ms=86400000",
    ]);
    let directory = tempfile::tempdir().unwrap();
    let trust = Trust::FirstUse(directory.path().join("known_brokers"));
    let client = Client::connect(ConnectOptions::new(dev.address("quic"), trust))
        .await
        .unwrap();
    let mut queue = client
        .queue_consumer(QueueOptions::new("workers").topic("jobs"))
        .await
        .unwrap();
    let producer = client.producer(ProducerOptions::new("jobs")).await.unwrap();
    let record = ProducerRecord::new("job").deliver_after(Duration::from_millis(HOUR_MS));
    producer.deliver(record).await.unwrap();
    let mut receive_between = async |too_early_ms: u64, due_ms: u64| {
        dev.advance_clock(too_early_ms);
        assert!(
            timeout(Duration::from_millis(300), queue.receive())
                .await
                .is_err()
        );
        dev.advance_clock(due_ms - too_early_ms);
        timeout(Duration::from_secs(25), queue.receive())
            .await
            .unwrap()
            .unwrap()
    };

    let delayed = receive_between(HOUR_MS - 1, HOUR_MS + 1).await;
    dev.advance_clock(20_000);
    delayed.renew().await.unwrap();
    let expired = receive_between(29_000, 31_000).await;
    assert_eq!((delayed.delivery_count, expired.delivery_count), (1, 2));

    client
        .alter_queue("workers", &[("share.retry.backoff.ms", Some("100000"))])
        .await
        .unwrap();
    expired.release().await.unwrap();
    assert_eq!(receive_between(199_000, 241_000).await.delivery_count, 3);
}
