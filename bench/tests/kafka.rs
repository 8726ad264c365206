//! Tests the Kafka load generator against the broker and against the sink, which discards records.

use std::net::SocketAddr;

use clap::Parser;
use millrace_bench::options::{Load, Mode, Options};
use millrace_bench::report::Measurements;
use millrace_bench::sink::Delays;
use millrace_bench::{consume, e2e, produce, sink};
use millrace_engine::config::Layers;
use millrace_engine::{Broker, RunningBroker};

/// Starts a sink that runs until the test ends.
async fn start_sink() -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("loopback has a free port");
    let address = listener.local_addr().expect("the socket is bound");
    tokio::spawn(sink::serve(listener, Delays::default()));
    address
}

/// A two-shard broker on an empty directory, which is removed on drop.
struct TestBroker {
    broker: RunningBroker,
    _directory: tempfile::TempDir,
}

impl TestBroker {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let data_dir = directory.path().join("data").display().to_string();
        let mut layers = Layers::default();
        for (key, value) in [
            ("data.dir", data_dir.as_str()),
            ("quic", "127.0.0.1:0"),
            ("kafka", "127.0.0.1:0"),
            ("http", "none"),
            ("cores", "2"),
            ("shard.pinned", "false"),
        ] {
            layers = layers.flag(key, value).expect("the key is known");
        }
        let config = layers.build().expect("the values are legal").config;
        Self {
            broker: Broker::start(config).expect("the broker starts"),
            _directory: directory,
        }
    }

    fn kafka(&self) -> SocketAddr {
        self.broker.kafka().expect("the listener is enabled")
    }

    fn stop(self) {
        self.broker.shutdown().expect("the broker stops cleanly");
    }
}

fn load(mode: &str, address: SocketAddr, extra_args: &str) -> Load {
    let line = format!("millrace-bench {mode} --kafka {address} {extra_args}");
    match Options::parse_from(line.split_ascii_whitespace()).mode {
        Mode::Produce(load) | Mode::Consume(load) | Mode::E2e(load) | Mode::Mixed(load) => load,
        other => panic!("expected a load command: {other:?}"),
    }
}

fn assert_no_errors(measured: &Measurements) {
    assert!(
        measured.results.errors.is_empty(),
        "{:?}",
        measured.results.errors
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn producers_are_acknowledged() {
    let shape =
        "--producers 3 --partitions 2 --batch 5 --in-flight 4 --duration 200ms --warm-up 0s";
    for acks in ["all", "1", "0"] {
        let extra_args = format!("{shape} --acks {acks}");
        let load = load("produce", start_sink().await, &extra_args);
        let measured = produce::run(&load).await.unwrap();
        assert_no_errors(&measured);
        let acked = &measured.results.acked;
        assert!(acked.records > 0, "acks {acks}");
        assert_eq!(acked.records % 5, 0);
        assert_eq!(acked.bytes, acked.records * 1024);
        let has_latencies = acked.latencies.count() > 0;
        assert_eq!(
            has_latencies,
            acks != "0",
            "no latency is measured without responses"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_record_of_a_filled_topic_is_read_once() {
    let extra_args = "--partitions 2 --batch 7 --record-size 100 --fill 70000 --fetch 4KiB";
    let load = load("consume", start_sink().await, extra_args);
    let measured = consume::run(&load).await.unwrap();
    assert_no_errors(&measured);
    assert_eq!(measured.results.delivered.records, 2 * 50 * 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn sent_records_are_delivered() {
    let extra_args = "--rate 200 --duration 300ms --warm-up 0s --in-flight 8";
    let load = load("e2e", start_sink().await, extra_args);
    let measured = e2e::run(&load).await.unwrap();
    assert_no_errors(&measured);
    let results = &measured.results;
    assert_eq!(results.acked.records, 60);
    assert!(results.delivered.records > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_broker_is_reported() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let error = produce::run(&load("produce", address, ""))
        .await
        .unwrap_err();
    assert!(error.to_string().contains(&address.to_string()), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_kafka_listener_serves_produce_and_consume_loads() {
    let broker = TestBroker::new();
    let extra_args =
        "--producers 3 --partitions 2 --batch 5 --in-flight 4 --duration 200ms --warm-up 0s";
    let load = load("produce", broker.kafka(), extra_args);
    let measured = produce::run(&load).await.unwrap();
    assert_no_errors(&measured);
    assert!(measured.results.acked.records > 0);

    let extra_args = "--partitions 3 --batch 7 --record-size 100 --fill 105000 --fetch 4KiB";
    let load = self::load("consume", broker.kafka(), extra_args);
    let measured = consume::run(&load).await.unwrap();
    assert_no_errors(&measured);
    assert_eq!(measured.results.delivered.records, 3 * 50 * 7);

    let extra_args = "--rate 200 --duration 300ms --warm-up 0s --in-flight 8";
    let load = self::load("e2e", broker.kafka(), extra_args);
    let measured = e2e::run(&load).await.unwrap();
    assert_no_errors(&measured);
    assert_eq!(measured.results.acked.records, 60);
    assert_eq!(
        measured.results.delivered.records, 60,
        "each record arrives once"
    );
    broker.stop();
}
