//! Tests a retention period of one week against a private broker, by advancing the broker's clock.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use millrace_client::{
    Client, ConnectOptions, ConsumerOptions, ProducerOptions, ProducerRecord, Trust,
};

const WEEK_MS: u64 = 7 * 24 * 3600 * 1000;

/// A broker process that stops when this value is dropped or the test process exits.
struct Broker {
    process: Child,
    addresses: serde_json::Value,
}

impl Broker {
    fn start(options: &[&str]) -> Self {
        // Inside this repository, use the binary that Cargo built for the tests.
        let built = option_env!("CARGO_BIN_EXE_millrace").unwrap_or("millrace");
        let program = std::env::var("MILLRACE").unwrap_or_else(|_| built.to_owned());
        let mut command = Command::new(program);
        command.arg("dev").args(options);
        let streams = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = streams.spawn().unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        let addresses: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert!(addresses["error"].is_null(), "{line}");
        Self { process, addresses }
    }

    fn address(&self, protocol: &str) -> &str {
        self.addresses[protocol].as_str().unwrap()
    }

    /// Advances the broker's clock. Returns after all work that became due has run.
    fn advance_time(&self, millis: u64) {
        let body = format!("{{\"advance_ms\": {millis}}}");
        let mut http = TcpStream::connect(self.address("http")).unwrap();
        let (host, length) = (self.address("http"), body.len());
        write!(
            http,
            "POST /dev/clock HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        )
        .unwrap();
        let mut response = String::new();
        http.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

#[tokio::test]
async fn orders_are_kept_for_a_week() {
    let broker = Broker::start(&["--topic", "orders"]);
    let trust_dir = tempfile::tempdir().unwrap();
    let trust = Trust::FirstUse(trust_dir.path().join("known_brokers"));
    let options = ConnectOptions::trusting(trust);
    let client = Client::connect_to(broker.address("quic"), options)
        .await
        .unwrap();

    let producer = client
        .producer(ProducerOptions::new("orders"))
        .await
        .unwrap();
    for number in 0..3 {
        let record = ProducerRecord::new(format!("order {number}"));
        producer.deliver(record).await.unwrap();
    }
    producer.close().await;
    let mut consumer = client
        .consumer(ConsumerOptions::new("orders"))
        .await
        .unwrap();
    for number in 0..3 {
        let record = consumer.next_before_end().await.unwrap().unwrap();
        assert_eq!(
            record.value.as_deref(),
            Some(format!("order {number}").as_bytes())
        );
    }

    broker.advance_time(WEEK_MS + 1);
    let mut consumer = client
        .consumer(ConsumerOptions::new("orders"))
        .await
        .unwrap();
    assert!(
        consumer.next_before_end().await.unwrap().is_none(),
        "no order is left"
    );
    client.close().await;
}
