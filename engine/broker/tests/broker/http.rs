//! Metrics and health over HTTP.

use std::io::{Read, Write};
use std::net::TcpStream;

use millrace_client::{ConsumerOptions, OffsetSpec};
use millrace_latency::ProblemsDocument;

use crate::logins;
use crate::rig::{Rig, consume_all, produce, producer};

pub(crate) fn get(rig: &Rig, path: &str) -> String {
    get_as(rig, path, "*/*")
}

/// Returns the response to a request with this `Accept` header.
fn get_as(rig: &Rig, path: &str, accept: &str) -> String {
    let mut stream = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nhost: broker\r\naccept: {accept}\r\nconnection: close\r\n\r\n"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_stage_of_a_batch_is_counted() {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(2), &[]).await.unwrap();
    produce(
        &producer(&client, "t").await,
        (0..100).map(|n| n.to_string()),
    )
    .await;
    assert_eq!(consume_all(&client, "t").await.len(), 100);
    assert!(get(&rig, "/healthz").starts_with("HTTP/1.1 200"));
    assert!(get(&rig, "/readyz").starts_with("HTTP/1.1 200"));
    assert!(get(&rig, "/readyz?in-sync").starts_with("HTTP/1.1 200"));
    assert!(get(&rig, "/else").starts_with("HTTP/1.1 404"));
    let metrics = get(&rig, "/metrics");
    assert!(metrics.contains("openmetrics"));
    for counter in [
        "produced_batches",
        "device_writes",
        "datagrams",
        "cache_hits",
    ] {
        let is_counted = metrics.lines().any(|line| {
            line.starts_with(&format!("millrace_{counter}_total")) && !line.ends_with(" 0")
        });
        assert!(is_counted, "nothing is counted for {counter}:\n{metrics}");
    }
    for stage in ["receive", "queue", "append", "device", "ack"] {
        let label = format!("stage=\"{stage}\"");
        let is_counted = metrics
            .lines()
            .any(|line| line.contains("_count") && line.contains(&label) && !line.ends_with(" 0"));
        assert!(is_counted, "nothing is recorded for {stage}:\n{metrics}");
    }
}

#[test]
fn a_scraper_gets_the_requested_format() {
    let rig = Rig::start();
    let text = get_as(&rig, "/metrics", "text/plain;version=0.0.4;q=1,*/*;q=0.1");
    assert!(
        text.contains("content-type: text/plain; version=0.0.4"),
        "{text}"
    );
    assert!(
        text.contains("\n# TYPE millrace_build_info gauge\n"),
        "{text}"
    );
    assert!(!text.contains("# EOF") && !text.contains("# UNIT"));
    let newer = get_as(
        &rig,
        "/metrics",
        "application/openmetrics-text;version=1.0.0,text/plain;q=0.5",
    );
    assert!(newer.contains("content-type: application/openmetrics-text; version=1.0.0"));
    assert!(newer.ends_with("# EOF\n"));
}

#[test]
fn the_broker_reports_on_its_cluster_disk_and_process() {
    let rig = Rig::start();
    let metrics = get(&rig, "/metrics");
    let value = |name: &str| {
        let mut lines = metrics.lines().filter_map(|line| line.strip_prefix(name));
        let value = lines
            .next()
            .unwrap_or_else(|| panic!("no {name} in\n{metrics}"));
        value.trim().parse::<f64>().unwrap()
    };
    assert_eq!(value("millrace_ready "), 1.0);
    assert_eq!(value("millrace_cluster_brokers{state=\"active\"} "), 1.0);
    assert_eq!(value("millrace_cluster_leaderless_partitions "), 0.0);
    assert_eq!(value("millrace_metadata_leads "), 1.0);
    assert_eq!(value("millrace_metadata_leader_id "), 0.0);
    assert!(value("millrace_filesystem_free_bytes ") <= value("millrace_filesystem_size_bytes "));
    assert!(value("millrace_certificate_remaining_seconds{certificate=\"server\"} ") > 0.0);
    assert!(value("process_resident_memory_bytes ") > 0.0);
    assert!(value("process_open_fds ") <= value("process_max_fds "));
    assert!(value("process_cpu_seconds_total ") > 0.0);
}

#[test]
fn the_index_links_to_all_pages() {
    let rig = Rig::start();
    let index = get(&rig, "/");
    assert!(index.starts_with("HTTP/1.1 200"), "{index}");
    let (_, body) = index.split_once("\r\n\r\n").unwrap();
    let pages = body.lines().filter(|line| line.starts_with('/'));
    let pages: Vec<&str> = pages.map(|line| line.split(' ').next().unwrap()).collect();
    assert!(pages.len() >= 7, "{body}");
    for page in pages {
        assert!(get(&rig, page).starts_with("HTTP/1.1 200"), "{page}");
    }
    assert!(get(&rig, "/else").contains("/ lists the available pages"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_partition_is_reported_and_the_broker_stays_ready() {
    let mut rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("orders", Some(1), &[]).await.unwrap();
    let sender = producer(&client, "orders").await;
    for number in 0..20 {
        // Use separate writes, because each one proves that the earlier ones were complete.
        produce(&sender, [number.to_string()]).await;
    }
    sender.close().await;
    drop(client);
    assert!(get(&rig, "/readyz").ends_with("\r\n\r\nready\n"));
    rig.shut_down();
    let logs = rig.data_dir().join("logs");
    let partition = std::fs::read_dir(logs).unwrap().next().unwrap().unwrap();
    let segment = partition.path().join("00000000000000000000.log");
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[1_000] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    rig.restart();
    let client = rig.client().await;
    // The log is opened on first use.
    let options = ConsumerOptions::new("orders").from(OffsetSpec::Earliest);
    let mut consumer = client.consumer(options).await.unwrap();
    while let Ok(Some(_)) = consumer.next_before_end().await {}

    let ready = get(&rig, "/readyz");
    assert!(ready.starts_with("HTTP/1.1 200"), "{ready}");
    let (_, body) = ready.split_once("\r\n\r\n").unwrap();
    assert!(
        body.starts_with("ready\norders-0: damaged since "),
        "{body}"
    );
    let document = client.observe("/troubles?format=json").await.unwrap();
    let document: ProblemsDocument = serde_json::from_str(&document).unwrap();
    assert_eq!((document.total, document.not_ready), (1, None));
    let problem = &document.troubles[0];
    assert_eq!((problem.topic.as_str(), problem.partition), ("orders", 0));
    assert_eq!(problem.trouble, "damaged");
    let metrics = get(&rig, "/metrics");
    let damaged = metrics
        .lines()
        .filter(|line| line.starts_with("millrace_damaged_partitions{"));
    assert_eq!(damaged.filter(|line| line.ends_with(" 1")).count(), 1);

    // Once logins are required, an anonymous client learns only the number of such partitions.
    let password = logins::stored_passwords("admin");
    client.create_user("admin", password, false).await.unwrap();
    let ready = get(&rig, "/readyz");
    assert!(ready.starts_with("HTTP/1.1 200"), "{ready}");
    assert!(!ready.contains("orders") && ready.contains(" 1 more"));

    // A user who may describe the cluster sees the name only with Describe on the topic.
    const DESCRIBE: i8 = 8;
    let admin = logins::connect_as(&rig, "admin").await;
    let password = logins::stored_passwords("alice");
    admin.create_user("alice", password, false).await.unwrap();
    let mut on_cluster = logins::rule(DESCRIBE, "kafka-cluster");
    on_cluster.resource = 4;
    for (rule, is_named) in [
        (on_cluster, false),
        (logins::rule(DESCRIBE, "orders"), true),
    ] {
        admin
            .exchange_access_rules(Vec::new(), vec![rule])
            .await
            .unwrap();
        for path in ["/troubles", "/readyz", "/api/v1/cluster"] {
            let page = logins::get(&rig, path, Some(("alice", &logins::password_of("alice"))));
            assert!(page.starts_with("HTTP/1.1 200"), "{page}");
            assert_eq!(page.contains("orders"), is_named, "{page}");
        }
    }
}
