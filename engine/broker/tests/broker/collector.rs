//! Tests the OTLP exporter against collectors that need credentials, redirect or hang.

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use millrace_engine::config::{OptionalUrl, Period};
use serde_json::Value;

use crate::http::get;
use crate::rig::{Rig, produce, producer};

/// A request that has not been answered yet.
struct Export {
    head: String,
    body: Value,
    stream: TcpStream,
}

impl Export {
    fn next(collector: &TcpListener) -> Self {
        let mut reader = BufReader::new(collector.accept().unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(reader.read_line(&mut head).unwrap() > 0);
        }
        let len = head
            .lines()
            .find_map(|it| it.strip_prefix("content-length: "));
        let mut body = vec![0; len.unwrap().parse().unwrap()];
        reader.read_exact(&mut body).unwrap();
        Self {
            head,
            body: serde_json::from_slice(&body).unwrap(),
            stream: reader.into_inner(),
        }
    }

    /// Sends a status, which further header lines may follow.
    fn respond(mut self, status: &str) {
        let response =
            format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        self.stream.write_all(response.as_bytes()).unwrap();
    }
}

fn start(headers: Option<&Path>) -> (Rig, TcpListener) {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", collector.local_addr().unwrap());
    let rig = Rig::start_with(|config| {
        config.otlp_endpoint = OptionalUrl(Some(endpoint));
        config.otlp_interval = Period(Duration::from_millis(50));
        config.otlp_headers.0 = headers.map(Path::to_owned);
    });
    (rig, collector)
}

#[test]
fn headers_are_reread_and_reach_only_the_configured_server() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "Authorization: Bearer one\r\n").unwrap();
    let (_rig, collector) = start(Some(file.path()));
    let first = Export::next(&collector);
    assert!(
        first.head.contains("authorization: Bearer one\r\n"),
        "{}",
        first.head
    );
    std::fs::write(&file, "x-api-key=two").unwrap();
    first.respond("401 Unauthorized");
    let second = Export::next(&collector);
    assert!(second.head.contains("x-api-key: two\r\n") && !second.head.contains("Bearer"));

    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    second.respond(&format!(
        "307 Moved\r\nlocation: http://{}/",
        other.local_addr().unwrap()
    ));
    // The next export starts after the previous one has ended.
    let _third = Export::next(&collector);
    other.set_nonblocking(true).unwrap();
    assert_eq!(other.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traces_are_sent_although_metrics_are_rejected() {
    let (rig, collector) = start(None);
    let client = rig.client().await;
    client.create_topic("t", Some(1), &[]).await.unwrap();
    produce(&producer(&client, "t").await, ["x".to_owned()]).await;
    let traces = loop {
        match Export::next(&collector) {
            export if export.head.starts_with("POST /v1/traces ") => break export,
            export => export.respond("404 Not Found"),
        }
    };
    let attributes = traces.body["resourceSpans"][0]["resource"]["attributes"].as_array();
    let namespace = attributes
        .unwrap()
        .iter()
        .find(|it| it["key"] == "service.namespace");
    let cluster = client.metadata(None).await.unwrap().cluster_id;
    assert_eq!(namespace.unwrap()["value"]["stringValue"], cluster);
}

#[test]
fn a_hung_collector_blocks_neither_shards_nor_shutdown() {
    let (mut rig, collector) = start(None);
    let mut hanging = Export::next(&collector);
    assert!(get(&rig, "/healthz").starts_with("HTTP/1.1 200"));
    rig.shut_down();
    // The export is still waiting for its response.
    hanging.stream.set_nonblocking(true).unwrap();
    assert_eq!(
        hanging.stream.read(&mut [0]).unwrap_err().kind(),
        ErrorKind::WouldBlock
    );
}
