//! Tests latency reporting over HTTP and the native protocol.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use millrace_client::{Client, ConsumerOptions, OffsetSpec};
use millrace_config::config::JournalUse;
use millrace_kafka::{ApiVersionsRequest, RequestHeader, encode_request_contiguous};
use millrace_latency::{ConnectionEntry, ConnectionsDocument, Document, SlowDocument, Stage};

use crate::http::get;
use crate::rig::{Rig, consume_all, produce, producer};

/// Returns the body of a response that must succeed.
fn body(rig: &Rig, path: &str) -> String {
    let response = get(rig, path);
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    body.to_owned()
}

fn document(rig: &Rig, query: &str) -> Document {
    serde_json::from_str(&body(rig, &format!("/hist?format=json{query}"))).unwrap()
}

async fn send(client: &Client, topic: &str, count: u32) {
    let producer = producer(client, topic).await;
    for n in 0..count {
        // One batch each.
        produce(&producer, [n.to_string()]).await;
    }
}

fn count(document: &Document, stage: Stage) -> u64 {
    document.stage(stage).unwrap().count()
}

/// Each delivery lies within its record's way from the producer to the consumer, however slow that is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deliver_stage_omits_the_pauses_between_batches() {
    for journal in [JournalUse::On, JournalUse::Off] {
        let rig = Rig::start_with(|config| config.journal = journal);
        let client = rig.client().await;
        client.create_topic("t", Some(1), &[]).await.unwrap();
        let options = ConsumerOptions::new("t").from(OffsetSpec::Latest);
        let mut consumer = client.consumer(options).await.unwrap();
        let (producer, mut under_way) = (producer(&client, "t").await, Duration::ZERO);
        for n in 0..20 {
            let sent_at = Instant::now();
            produce(&producer, [n.to_string()]).await;
            consumer.next().await.unwrap();
            under_way += sent_at.elapsed();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let document = document(&rig, "");
        let deliver = document.stage(Stage::Deliver).unwrap();
        assert!(deliver.count() > 0);
        assert!(Duration::from_nanos(deliver.sum_ns) <= under_way);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_batch_is_in_the_histograms_of_its_stages() {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(2), &[]).await.unwrap();
    send(&client, "t", 40).await;
    assert_eq!(consume_all(&client, "t").await.len(), 40);
    let per_shard = document(&rig, "&per=shard");
    for stage in [
        Stage::Socket,
        Stage::Receive,
        Stage::Queue,
        Stage::Append,
        Stage::Device,
        Stage::Ack,
        Stage::Total,
    ] {
        assert_eq!(count(&per_shard, stage), 40, "{stage:?}");
        let shards = per_shard
            .shards
            .iter()
            .map(|shard| shard.stage(stage).unwrap().count());
        assert_eq!(shards.sum::<u64>(), 40, "the shards add up");
    }
    assert_eq!(per_shard.shards.len(), 2);
    let batches = per_shard
        .shards
        .iter()
        .map(|shard| shard.counters["produced_batches"]);
    assert_eq!(batches.sum::<u64>(), 40);
    assert!(per_shard.sum_of_produce_medians_us().unwrap() > 0.0);
    let nanos = |stage: &Stage| per_shard.stage(*stage).unwrap().sum_ns;
    assert_eq!(
        Stage::PRODUCE.iter().map(nanos).sum::<u64>(),
        nanos(&Stage::Total)
    );
    assert_eq!(per_shard.breakdown.median().unwrap().count, 4);
    let metrics = body(&rig, "/metrics");
    for direction in ["produced", "consumed"] {
        let line = format!("millrace_topic_{direction}_records_total{{topic=\"t\"}} 40\n");
        assert!(metrics.contains(&line), "{metrics}");
    }
    let bytes = |name: &str| {
        per_shard
            .shards
            .iter()
            .map(|it| it.counters[name])
            .sum::<u64>()
    };
    assert_eq!(bytes("produced"), bytes("consumed"));
    assert!(nanos(&Stage::Socket) > 0, "datagrams have timestamps");
    let filtered = document(&rig, "&shard=1&stage=device");
    let counts = filtered.stage(Stage::Device).unwrap();
    assert_eq!(Some(counts), per_shard.shards[1].stage(Stage::Device));
    assert_eq!(filtered.stages.len(), 1);

    let json = client
        .observe("/hist?format=json&window=10m")
        .await
        .unwrap();
    let json: Document = serde_json::from_str(&json).unwrap();
    assert_eq!(
        count(&json, Stage::Append),
        40,
        "the window of a new broker begins at its startup"
    );
    let text = body(&rig, "/hist");
    assert!(
        text.contains("Since the start") && text.contains("The last 1m"),
        "{text}"
    );
    let html = body(&rig, "/hist?format=html");
    assert!(html.starts_with("<!doctype html>") && html.contains("<td>append</td><td>40</td>"));
    let hgrm = body(&rig, "/hist?stage=append&format=hgrm");
    assert!(
        hgrm.trim_end().ends_with("Total count    =           40]"),
        "{hgrm}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_are_never_lost() {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(1), &[]).await.unwrap();
    let names = [
        "device_writes",
        "device_write",
        "task_microseconds",
        "cpu_microseconds",
    ];
    let mut before = [0; 4];
    for _ in 0..3 {
        send(&client, "t", 5).await;
        let per_shard = document(&rig, "&per=shard");
        let now = names.map(|name| {
            per_shard
                .shards
                .iter()
                .map(|shard| shard.counters[name])
                .sum::<u64>()
        });
        let has_increased = now.iter().zip(before).all(|(now, before)| *now > before);
        assert!(has_increased, "{names:?}: {before:?}, then {now:?}");
        before = now;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_recording_starts_with_the_first_query() {
    let rig = Rig::start();
    let client = rig.client().await;
    for topic in ["watched", "other"] {
        client.create_topic(topic, Some(2), &[]).await.unwrap();
        send(&client, topic, 5).await;
    }
    let first = document(&rig, "&topic=watched");
    assert_eq!(count(&first, Stage::Append), 0);
    send(&client, "watched", 7).await;
    send(&client, "other", 5).await;
    let second = document(&rig, "&topic=watched");
    for stage in [
        Stage::Receive,
        Stage::Queue,
        Stage::Append,
        Stage::Device,
        Stage::Ack,
        Stage::Total,
    ] {
        assert_eq!(count(&second, stage), 7, "{stage:?}");
    }
    assert_eq!(second.topic.as_deref(), Some("watched"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watched_topics_are_limited() {
    let rig = Rig::start();
    let client = rig.client().await;
    for n in 0..9 {
        client
            .create_topic(&format!("t{n}"), Some(1), &[])
            .await
            .unwrap();
    }
    for n in 0..8 {
        document(&rig, &format!("&topic=t{n}"));
    }
    let response = get(&rig, "/hist?topic=t8");
    assert!(response.starts_with("HTTP/1.1 429"), "{response}");
    document(&rig, "&topic=t0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_slowest_batches_are_kept_with_their_stages() {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(1), &[]).await.unwrap();
    send(&client, "t", 50).await;
    let slow: SlowDocument = serde_json::from_str(&body(&rig, "/slow?format=json")).unwrap();
    assert_eq!(slow.batches.len(), 32, "of one minute, on one shard");
    assert!(slow.batches.is_sorted_by(|a, b| a.total_us >= b.total_us));
    for batch in &slow.batches {
        assert_eq!((batch.topic.as_str(), batch.partition), ("t", 0));
        assert_eq!(
            (batch.protocol.as_str(), batch.peer.as_str()),
            ("native", "127.0.0.1")
        );
        let sum: f64 = batch.stages_us.iter().sum();
        assert!((sum - batch.total_us).abs() < 0.01, "{batch:?}");
        assert!(batch.bytes > 0 && batch.at_ms > 0);
    }
    let text = client.observe("/slow?limit=3").await.unwrap();
    assert_eq!(text.lines().count(), 4, "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_report_is_explained() {
    let rig = Rig::start();
    let client = rig.client().await;
    for (path, status, reason) in [
        ("/hist?stge=ack", 400, "`stge` is not one of format"),
        ("/hist?stage=sleep", 400, "receive, queue"),
        ("/hist?window=2m", 400, "start, 1m, 5m, 10m"),
        ("/hist?format=hgrm", 400, "add stage="),
        ("/hist?shard=2", 404, "only 0 to 1"),
        ("/hist?topic=nothing", 404, "topic `nothing` does not exist"),
        ("/hist?brokers=some", 400, "all, local or a broker ID"),
        ("/history?brokers=9", 404, "there is no broker 9"),
        ("/slow?limit=x", 400, "limit must be a number"),
        ("/connections?limit=x", 400, "limit must be a number"),
        ("/troubles?shard=0", 400, "`shard` is not one of format"),
    ] {
        let response = get(&rig, path);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{path}: {response}"
        );
        assert!(response.contains(reason), "{path}: {response}");
        let error = client.observe(path).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{path}: {error}");
    }
    assert!(client.observe("/else").await.is_err());
    let healthy_path = "/troubles?format=message&topic=t&partition=0";
    assert_eq!(client.observe(healthy_path).await.unwrap(), "");
}

/// Connects as a Kafka client with this client id.
fn connect_kafka(rig: &Rig, client_id: &str) -> TcpStream {
    let mut stream = TcpStream::connect(rig.broker().kafka().unwrap()).unwrap();
    let hello = ApiVersionsRequest {
        client_software_name: "a-library".to_owned(),
        client_software_version: "1.2".to_owned(),
        ..Default::default()
    };
    let header = RequestHeader {
        api: millrace_kafka::ApiKey::ApiVersions,
        version: 3,
        correlation_id: 1,
        client_id: Some(client_id.to_owned()),
    };
    let frame = encode_request_contiguous(&header, &hello.into()).unwrap();
    stream.write_all(&frame).unwrap();
    let mut len = [0; 4];
    stream.read_exact(&mut len).unwrap();
    let mut response = vec![0; u32::from_be_bytes(len) as usize];
    stream.read_exact(&mut response).unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_listed_with_their_activity() {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(1), &[]).await.unwrap();
    send(&client, "t", 10).await;
    let kafka = connect_kafka(&rig, "one\ntwo\r\x1b[2J");
    let document = body(&rig, "/connections?format=json");
    let document: ConnectionsDocument = serde_json::from_str(&document).unwrap();
    assert_eq!(document.total, document.connections.len() as u64);
    let by_protocol = |protocol: &str| -> Vec<&ConnectionEntry> {
        let connections = document.connections.iter();
        connections.filter(|it| it.protocol == protocol).collect()
    };
    let [entry] = by_protocol("kafka")[..] else {
        panic!("expected one Kafka connection in {document:?}");
    };
    assert_eq!(entry.peer, kafka.local_addr().unwrap().to_string());
    assert_eq!(entry.client_id.as_deref(), Some("one\ntwo\r\x1b[2J"));
    assert_eq!(entry.software.as_deref(), Some("a-library"));
    assert_eq!(entry.software_version.as_deref(), Some("1.2"));
    assert_eq!((entry.requests, entry.answered), (1, 1));
    assert!(entry.bytes_in > 0 && entry.bytes_out > entry.bytes_in);
    let native = by_protocol("native");
    assert!(
        native
            .iter()
            .any(|it| it.requests > 1 && it.bytes_in > 1_000),
        "{document:?}"
    );
    assert!(
        native
            .iter()
            .all(|it| it.since_ms > 0 && it.idle_seconds <= it.age_seconds)
    );

    let text = client.observe("/connections").await.unwrap();
    assert_eq!(
        text.lines().count(),
        document.connections.len() + 1,
        "{text}"
    );
    assert!(text.contains(r"one\ntwo\r\u{1b}[2J"), "{text}");
    drop(kafka);
}

#[test]
fn kafka_requests_are_timed_by_api() {
    let rig = Rig::start();
    let _connections = [
        connect_kafka(&rig, "a"),
        connect_kafka(&rig, "b"),
        connect_kafka(&rig, "c"),
    ];
    assert_eq!(document(&rig, "").requests["ApiVersions"].count(), 3);
    assert!(body(&rig, "/hist").contains("\nApiVersions "));
    let line = "millrace_kafka_request_duration_seconds_count{api=\"ApiVersions\"} 3\n";
    assert!(body(&rig, "/metrics").contains(line));
}
