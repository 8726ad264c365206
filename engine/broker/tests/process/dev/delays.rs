//! Tests delayed delivery with a manual clock.

use millrace_kafka::{
    CreatePartitionsRequest, CreatePartitionsTopic, DescribeProducersRequest,
    DescribeProducersTopicRequest, Response,
};
use millrace_model::{BatchSpec, ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence};
use millrace_testkit::client::{Kafka, PRODUCE, produce_request, single_result};
use millrace_testkit::delays::{TOPIC, YEAR_MS, builder, create, delayed, visible};
use millrace_testkit::poll::eventually;
use millrace_testkit::transactional_producer::{Flow, Producer};

use super::{DAY_MS, Dev, call_text};

fn start(settings: &[(&str, &str)]) -> (Dev, Kafka) {
    let dev = Dev::start(&["--clock", "manual"]);
    let mut kafka = Kafka::connect(dev.address("kafka"));
    create(&mut kafka, settings);
    (dev, kafka)
}

fn metric(dev: &Dev, name: &str) -> u64 {
    let (_, page) = call_text(dev.address("http"), "GET", "/metrics", "");
    let prefix = format!("millrace_{name}{{");
    let lines = page.lines().filter(|line| line.starts_with(&prefix));
    let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
    values.reduce(|a, b| a + b).expect(name)
}

#[test]
fn records_are_due_to_the_millisecond_and_retention_starts_then() {
    let (dev, mut kafka) = start(&[]);
    kafka.produce(
        TOPIC,
        0,
        delayed([("c", 30 * DAY_MS), ("b", 1000), ("a", 999)]),
    );
    dev.advance_clock(999);
    assert_eq!(visible(&mut kafka, 0, 1), ["a"]);
    dev.advance_clock(1);
    assert_eq!(visible(&mut kafka, 1, 1), ["b"]);
    dev.advance_clock(29 * DAY_MS);
    eventually("retention", || {
        dev.advance_clock(1);
        kafka.fetch(TOPIC, 0, 0).error_code == ErrorCode::OffsetOutOfRange as i16
    });
    assert_eq!(metric(&dev, "delayed_records"), 1);
    dev.advance_clock(DAY_MS);
    assert_eq!(visible(&mut kafka, 2, 1), ["c"]);
    assert_eq!(metric(&dev, "delayed_records_delivered_total"), 3);
}

fn begin(kafka: &mut Kafka, value: &str, flow: Flow) -> Producer {
    let producer = Producer::begin(kafka, value, flow);
    if flow == Flow::Tv1 {
        assert_eq!(producer.add(kafka, TOPIC, &[0]), ErrorCode::None);
    }
    let mut builder = builder([(value, 10)]);
    builder.set_in_transaction(true);
    let spec = BatchSpec {
        producer: Some(ProducerStamp {
            id: ProducerId(producer.pid),
            epoch: ProducerEpoch(producer.epoch),
            base_sequence: Sequence(0),
        }),
        ..BatchSpec::default()
    };
    let batch = builder.build(&spec).unwrap().into();
    assert_eq!(
        producer.send(kafka, flow.produce_version(), TOPIC, batch),
        ErrorCode::None
    );
    producer
}

#[test]
fn an_overdue_transaction_is_delivered_at_its_commit_and_an_aborted_one_never() {
    let (dev, mut kafka) = start(&[]);
    kafka.produce(TOPIC, 0, delayed([("earlier", 20)]));
    let mut aborted = begin(&mut kafka, "aborted", Flow::Tv1);
    let mut committed = begin(&mut kafka, "committed", Flow::Tv2);
    dev.advance_clock(20);
    assert_eq!(visible(&mut kafka, 0, 1), ["earlier"]);

    let topics = vec![DescribeProducersTopicRequest {
        name: TOPIC.to_owned(),
        partition_indexes: vec![0],
    }];
    let Response::DescribeProducers(response) = kafka.call(0, DescribeProducersRequest { topics })
    else {
        panic!("unexpected response");
    };
    let producers = response.topics[0].partitions[0].active_producers.iter();
    let mut starts: Vec<_> = producers.map(|it| it.current_txn_start_offset).collect();
    starts.sort_unstable();
    assert_eq!(starts, [1, 2]);
    let held_back = &dev.call("GET", "/held-back?format=json", "").1["partitions"][0];
    assert_eq!(held_back["partition"], 0);
    assert_eq!(held_back["start_offset"], 1);

    assert_eq!(committed.end(&mut kafka, true), ErrorCode::None);
    assert_eq!(aborted.end(&mut kafka, false), ErrorCode::None);
    assert_eq!(visible(&mut kafka, 1, 1), ["committed"]);
    eventually("an empty backlog", || metric(&dev, "delayed_records") == 0);
    assert_eq!(visible(&mut kafka, 0, 2), ["earlier", "committed"]);
}

#[test]
fn a_full_backlog_rejects_producers_until_it_is_delivered() {
    let (dev, mut kafka) = start(&[("delivery.delay.max.bytes", "1048576")]);
    let batch = delayed([("v".repeat(600_000), 5)]);
    for _ in 0..2 {
        kafka.produce(TOPIC, 0, batch.clone());
    }
    eventually("the limit", || metric(&dev, "delayed_full_partitions") == 1);
    let rejected = single_result(kafka.call(
        PRODUCE,
        produce_request(-1, TOPIC, [(0, Some(batch.clone()))]),
    ));
    assert_eq!(rejected.error_code, ErrorCode::KafkaStorageError as i16);
    assert!(
        rejected
            .error_message
            .unwrap()
            .contains("delivery.delay.max.bytes")
    );
    dev.advance_clock(5);
    assert_eq!(visible(&mut kafka, 0, 2).len(), 2);
    assert_eq!(kafka.produce(TOPIC, 0, batch), 2);
}

#[test]
fn a_backlog_beyond_memory_is_delivered_in_order_and_a_far_record_pins_no_space() {
    const COUNT: u64 = 10_000;
    let (dev, mut kafka) = start(&[("segment.bytes", "1048576")]);
    kafka.produce(TOPIC, 0, delayed([("far", YEAR_MS)]));
    let value = |delay: u64| format!("{delay}{}", " ".repeat(4000));
    let delays: Vec<u64> = (0..COUNT).map(|n| 1 + n * 7919 % COUNT).collect();
    for chunk in delays.chunks(100) {
        kafka.produce(
            TOPIC,
            0,
            delayed(chunk.iter().map(|delay| (value(*delay), *delay))),
        );
    }
    kafka.produce(TOPIC, 0, delayed([("plain", 0)]));
    assert_eq!(visible(&mut kafka, 0, 1), ["plain"]);
    assert_eq!(metric(&dev, "delayed_records"), COUNT + 1);
    assert!(metric(&dev, "delayed_memory_bytes") < 6 << 20);
    dev.advance_clock(COUNT);
    assert!(
        visible(&mut kafka, 1, delays.len())
            .into_iter()
            .eq((1..=COUNT).map(value))
    );
    dev.advance_clock(8 * DAY_MS);
    eventually("free space", || {
        dev.advance_clock(1);
        metric(&dev, "log_bytes") < 6 << 20
    });
    dev.advance_clock(YEAR_MS - 8 * DAY_MS);
    assert_eq!(visible(&mut kafka, COUNT + 1, 1), ["far"]);
}

#[test]
fn an_idle_partition_returns_the_memory_that_others_need() {
    let (dev, mut kafka) = start(&[]);
    let topics = vec![CreatePartitionsTopic {
        name: TOPIC.to_owned(),
        count: 4,
        assignments: None,
    }];
    kafka.call(
        3,
        CreatePartitionsRequest {
            topics,
            timeout_ms: 60_000,
            validate_only: false,
        },
    );
    // The first partition fills most of the 4 MiB for records, and the others stay within their shares.
    let batch = delayed([("v".repeat(100_000), 5)]);
    for (partition, count) in [(0, 40), (1, 8), (2, 8), (3, 8)] {
        for _ in 0..count {
            kafka.produce(TOPIC, partition, batch.clone());
        }
        kafka.produce(TOPIC, partition, delayed([("plain", 0)]));
        eventually("the plain record", || {
            kafka.fetch(TOPIC, partition, 0).high_watermark == 1
        });
    }
    eventually("the spill", || {
        metric(&dev, "delayed_memory_bytes") < 3 << 20
    });
    dev.advance_clock(5);
    eventually("all records", || {
        metric(&dev, "delayed_records_delivered_total") == 68
    });
}
