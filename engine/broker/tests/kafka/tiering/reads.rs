//! Tests each kind of reader on evicted records.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use millrace_model::{BatchBuilder, BatchSpec, Header, Timestamp};
use millrace_testkit::client::base_time;
use millrace_testkit::queue_worker::{
    self, ACCEPT, ACCEPTS_DEAD_LETTERS, DEAD_LETTERS, REJECT, Worker,
};
use millrace_testkit::transactional_producer::{Flow, Producer};
use serde_json::Value;

use super::*;
use crate::rig::{consume_all, texts};

const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Calls the HTTP API. A request with a body is a POST.
pub(super) fn api(rig: &Rig, path: &str, body: &str) -> Value {
    let mut stream = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    let (method, len) = (if body.is_empty() { "GET" } else { "POST" }, body.len());
    let headers =
        "host: localhost\r\ncontent-type: application/json\r\nx-millrace: 1\r\nconnection: close";
    write!(
        stream,
        "{method} /api/v1/{path} HTTP/1.1\r\n{headers}\r\ncontent-length: {len}\r\n\r\n{body}"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Accepts these records of the topic `t`, which must each be delivered for the first time.
pub(super) fn accept(worker: &mut Worker, mut offsets: Range<i64>) {
    while !offsets.is_empty() {
        for (acquired, deliveries) in worker.take() {
            assert_eq!((acquired.start, deliveries), (offsets.start, 1));
            offsets.start = acquired.end;
            worker.ack(acquired, ACCEPT).unwrap();
        }
    }
}

/// Returns the offset, timestamp and leader epoch from ListOffsets version 11.
fn list_offset(kafka: &mut Kafka, topic: &str, timestamp: i64) -> (i64, i64, i32) {
    let partitions = vec![ListOffsetsPartition {
        timestamp,
        ..Default::default()
    }];
    let topics = vec![ListOffsetsTopic {
        name: topic.to_owned(),
        partitions,
    }];
    let Response::ListOffsets(response) = kafka.call(
        11,
        ListOffsetsRequest {
            replica_id: -1,
            topics,
            ..Default::default()
        },
    ) else {
        panic!("unexpected response");
    };
    let result = &response.topics[0].partitions[0];
    assert_eq!(result.error_code, 0);
    (result.offset, result.timestamp, result.leader_epoch)
}

/// Like [`fill`], with a timestamp for each record.
fn fill_at(kafka: &mut Kafka, topic: &str, times: &[i64]) {
    for (base, times) in (0..).step_by(4).zip(times.chunks(4)) {
        let mut builder = BatchBuilder::new();
        for (offset, time) in (base..).zip(times) {
            let headers: [Header<'_>; 0] = [];
            builder
                .append(
                    None,
                    Some(value(offset).as_bytes()),
                    headers,
                    Timestamp(*time),
                )
                .unwrap();
        }
        kafka.produce(
            topic,
            0,
            builder.build(&BatchSpec::default()).unwrap().into(),
        );
    }
}

/// Starts a broker that uploads only full objects of several blocks.
fn with_large_objects(store: &Store) -> Rig {
    store.broker_with(|config| {
        config.remote_object_bytes = ByteSize(768 << 10);
        config.remote_upload_interval = Period(Duration::from_secs(3_600));
    })
}

#[test]
fn special_offsets_describe_both_tiers() {
    let store = Store::new();
    let rig = store.broker();
    let kafka = &mut connect(&rig);
    create(kafka, "t", 1, &[]);
    try_create(kafka, "local", 1, &[]).unwrap();
    fill(kafka, "local", 0, 0..4);
    let special_offsets = |kafka: &mut Kafka, topic| {
        [
            EARLIEST,
            EARLIEST_LOCAL,
            LATEST_TIERED,
            EARLIEST_PENDING_UPLOAD,
        ]
        .map(|it| list_offset(kafka, topic, it))
    };
    assert_eq!(
        special_offsets(kafka, "local").map(|it| it.0),
        [0, 0, -1, -1]
    );
    assert_eq!(offset(kafka, "t", 0, LATEST_TIERED), -1);

    fill(kafka, "t", 0, 0..100);
    wait_uploaded(kafka, "t", 0);
    wait_evicted(kafka, "t", 0, 80);
    store.begin_outage();
    fill(kafka, "t", 0, 100..104);
    let (actual, epoch) = (
        special_offsets(kafka, "t"),
        list_offset(kafka, "t", LATEST).2,
    );
    assert!(
        matches!(actual.map(|it| it.0), [0, 80..=100, 99, 100]),
        "{actual:?}"
    );
    assert!(actual.iter().all(|it| (it.1, it.2) == (-1, epoch)));
    queue_worker::delete_records(kafka, 102);
    assert_eq!(
        special_offsets(kafka, "t").map(|it| it.0),
        [102, 102, -1, 102]
    );
}

#[test]
fn unordered_timestamps_are_found_from_the_log_start_on() {
    let store = Store::new();
    let rig = with_large_objects(&store);
    let kafka = &mut connect(&rig);
    create(kafka, "t", 1, &[]);
    let mut times: Vec<i64> = (0..600).map(|it| base_time() + it + it * 37 % 50).collect();
    (times[301], times[310], times[360]) =
        (base_time() + 900, base_time() + 800, base_time() + 700);
    fill_at(kafka, "t", &times);
    wait_evicted(kafka, "t", 0, 361);
    for start in [0, 41, 304, 312, 364] {
        queue_worker::delete_records(kafka, start);
        let records = || (0..).zip(times.clone()).skip(start as usize);
        let first = |time| records().find(|it| it.1 >= time).unwrap_or((-1, -1));
        for time in (base_time()..base_time() + 950).step_by(23) {
            let (offset, timestamp, _) = list_offset(kafka, "t", time);
            assert_eq!((offset, timestamp), first(time), "from {start}");
        }
        let largest = records().map(|it| it.1).max().unwrap();
        assert_eq!(list_offset(kafka, "t", MAX_TIMESTAMP).0, first(largest).0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_native_consumer_skips_aborted_remote_records() {
    let store = Store::new();
    let rig = with_large_objects(&store);
    let kafka = &mut connect(&rig);
    create(kafka, "t", 1, &[]);
    let mut producer = Producer::begin(kafka, "aborts", Flow::Tv2);
    assert_eq!(producer.produce(kafka, "t", &["aborted"]), ErrorCode::None);
    fill(kafka, "t", 0, 1..501);
    assert_eq!(producer.end(kafka, false), ErrorCode::None);
    wait_evicted(kafka, "t", 0, 250);
    let read = texts(&consume_all(&rig.client().await, "t").await);
    assert!(read.into_iter().eq((1..501).map(value)));
    assert_eq!(browse_offsets(&rig, "from=oldest&limit=1"), [1]);
}

#[test]
fn a_share_group_reads_rejects_and_redrives_remote_records() {
    let store = Store::new();
    let rig = store.broker();
    let kafka = &mut connect(&rig);
    create(kafka, "t", 1, &[]);
    create(
        kafka,
        "dlq.t",
        1,
        &[ACCEPTS_DEAD_LETTERS, ("segment.ms", "100")],
    );
    fill(kafka, "t", 0, 0..100);
    wait_evicted(kafka, "t", 0, 80);
    queue_worker::create_group(kafka, "g", &DEAD_LETTERS);
    assert_eq!(queue_worker::progress(kafka), (0, 100));
    let mut worker = Worker::new(rig.broker().kafka().unwrap(), "g", "m");
    worker.max_records = 1;
    assert_eq!(worker.take(), [(0..1, 1)]);
    worker.ack(0..1, REJECT).unwrap();
    worker.max_records = 30;
    accept(&mut worker, 1..100);
    wait_evicted(kafka, "dlq.t", 0, 1);
    assert_eq!(api(&rig, "queue/redrive?id=g", "{}")["sent"], 1);
    accept(&mut worker, 100..101);
    assert_eq!(worker.values[&100], value(0));
}

#[test]
fn a_share_group_gets_local_records_during_an_outage() {
    let store = Store::new();
    let rig = store.broker();
    let kafka = &mut connect(&rig);
    create(kafka, "t", 1, &[("segment.ms", "100")]);
    fill(kafka, "t", 0, 0..4);
    wait_evicted(kafka, "t", 0, 4);
    queue_worker::create_group(kafka, "g", &[]);
    store.begin_outage();
    fill(kafka, "t", 0, 4..8);
    let mut worker = Worker::new(rig.broker().kafka().unwrap(), "g", "m");
    accept(&mut worker, 4..8);
    store.end_outage();
    accept(&mut worker, 0..4);
}

/// Returns the offsets of a page of the record browser.
pub(super) fn browse_offsets(rig: &Rig, query: &str) -> Vec<u64> {
    let page = api(rig, &format!("topics/t/records?{query}"), "");
    let records = page["records"]
        .as_array()
        .unwrap_or_else(|| panic!("{page}"));
    records
        .iter()
        .map(|it| it["offset"].as_str().unwrap().parse().unwrap())
        .collect()
}

#[test]
fn the_console_shows_remote_records_their_timeline_and_their_age() {
    let store = Store::new();
    let rig = with_large_objects(&store);
    let kafka = &mut connect(&rig);
    create(kafka, "t", 1, &[]);
    let times: Vec<i64> = (0..200)
        .map(|it| base_time() - 3_600_000 + 10_000 * it)
        .collect();
    fill_at(kafka, "t", &times);
    wait_evicted(kafka, "t", 0, 100);
    assert_eq!(
        browse_offsets(&rig, "from=newest&limit=200"),
        Vec::from_iter((0..200).rev())
    );
    assert_eq!(
        browse_offsets(&rig, "from=oldest&limit=200"),
        Vec::from_iter(0..200)
    );
    eventually("the timeline", || {
        let timeline = api(&rig, "topics/t/timeline?from=3h", "");
        let bars = timeline["records"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(Value::as_u64);
        bars.clone().sum::<u64>() == 200 && bars.max() < Some(50)
    });
    let mut group = millrace_testkit::group_client::Kafka::connect(rig.broker().kafka().unwrap());
    group.commit("g", "t", &[(0, 4)]);
    eventually("the group's age", || {
        api(&rig, "groups", "")["groups"][0]["behind_ms"].as_i64() > Some(3_500_000)
    });
    let latency = api(&rig, "latency?window=start", "");
    assert!(
        latency["stages"]
            .as_array()
            .unwrap()
            .iter()
            .any(|it| it["stage"] == "remote" && it["count"] != 0),
        "{latency}"
    );
}

#[test]
fn a_corrupt_block_is_reported_with_its_key_and_the_others_are_served() {
    let store = Store::new();
    let rig = with_large_objects(&store);
    let kafka = &mut connect(&rig);
    create(kafka, "t", 1, &[]);
    fill(kafka, "t", 0, 0..200);
    wait_evicted(kafka, "t", 0, 100);
    let key = store
        .keys()
        .into_iter()
        .find(|key| key.contains(".data"))
        .unwrap();
    let mut object = fs::read(store.path().join(&key)).unwrap();
    object[50 << 12] ^= 1;
    fs::write(store.path().join(&key), object).unwrap();
    assert_filled(kafka, "t", 0, 0..32);
    eventually("the error", || {
        kafka.fetch("t", 0, 48).error_code == ErrorCode::KafkaStorageError as i16
    });
    let problem = api(&rig, "topics/t/records/0/48", "").to_string();
    assert!(problem.contains(&key), "{problem}");
    fill(kafka, "t", 0, 200..204);
    assert_filled(kafka, "t", 0, 64..204);
}
