//! Tests which records compacted topics accept and retain.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_client::{ConsumerRecord, ErrorCode, ProducerRecord};
use millrace_kafka::ApiKey;
use millrace_model::batch::BATCH_HEADER_LEN;
use millrace_model::{BatchSpec, Compression, ProducerEpoch, ProducerId, ProducerStamp, Sequence};

use crate::client::{
    Kafka, PRODUCE, end_of, keyed, produce_request, produced, single_result, with_keys,
};
use crate::rig::{Rig, consume_all, producer};

/// Longer than a compaction pass takes. Only a hang reaches it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The settings of a topic that is compacted as soon as a segment is sealed.
const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("segment.bytes", "65536"),
    ("min.cleanable.dirty.ratio", "0.0"),
];

fn start() -> (Rig, Kafka) {
    let rig = Rig::start_with(|config| config.log_cleanup_policy = "compact".to_owned());
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    (rig, kafka)
}

fn compressed(compression: Compression) -> BatchSpec {
    BatchSpec {
        compression,
        ..BatchSpec::default()
    }
}

#[test]
fn records_without_a_key_are_rejected_and_reported() {
    let (_rig, mut kafka) = start();
    let records = [
        (Some("k"), Some("v")),
        (None, Some("v")),
        (Some(""), None),
        (None, None),
    ];
    for compression in Compression::ALL {
        let bad = keyed(&records, &compressed(compression));
        for version in [7, 8, 12] {
            let request = produce_request(-1, "t", [(0, Some(bad.clone()))]);
            let rejected = single_result(kafka.call(version, request));
            assert_eq!(rejected.error_code, ErrorCode::InvalidRecord as i16);
            let indexes = rejected.record_errors.iter().map(|error| error.batch_index);
            let indexes: Vec<i32> = indexes.collect();
            let (expected, has_message) = match version {
                7 => (vec![], false),
                _ => (vec![1, 3], true),
            };
            assert_eq!(indexes, expected, "version {version}");
            assert_eq!(rejected.error_message.is_some(), has_message);
        }
        let valid = keyed(&records[..1], &compressed(compression));
        kafka.produce("t", 0, valid);
    }
    let stored = with_keys(&kafka.fetch("t", 0, 0));
    assert_eq!(stored.len(), Compression::ALL.len());
}

#[test]
fn slow_validation_preserves_batch_order() {
    let (_rig, mut kafka) = start();
    let long = "x".repeat(400 << 10);
    let mut ids = Vec::new();
    for sequence in 0..12 {
        let spec = BatchSpec {
            producer: Some(ProducerStamp {
                id: ProducerId(5),
                epoch: ProducerEpoch(0),
                base_sequence: Sequence(sequence),
            }),
            // Every second batch is compressed.
            compression: [Compression::Zstd, Compression::None][sequence as usize % 2],
            ..BatchSpec::default()
        };
        let value = if sequence % 3 == 0 { "short" } else { &long };
        let batch = keyed(&[(Some("k"), Some(value))], &spec);
        ids.push(kafka.send(PRODUCE, produce_request(-1, "t", [(0, Some(batch))])));
    }
    for (expected, id) in (0..).zip(ids) {
        let (correlation_id, response) = kafka.receive(ApiKey::Produce, PRODUCE);
        assert_eq!(correlation_id, id);
        let stored = &produced(response).responses[0].partition_responses[0];
        assert_eq!((stored.error_code, stored.base_offset), (0, expected));
    }
}

#[test]
fn an_unreadable_batch_is_rejected() {
    let (_rig, mut kafka) = start();
    let long = "\0".repeat(1 << 20);
    let original = keyed(&[(Some("k"), Some(&long))], &compressed(Compression::Gzip));
    // A gzip stream may consist of several concatenated members.
    let (header, records) = original.split_at(BATCH_HEADER_LEN);
    let mut bomb = [header, &records.repeat(102)].concat();
    let len = i32::try_from(bomb.len() - 12).unwrap();
    bomb[8..12].copy_from_slice(&len.to_be_bytes());
    let crc = crc32c::crc32c(&bomb[21..]);
    bomb[17..21].copy_from_slice(&crc.to_be_bytes());
    let request = produce_request(-1, "t", [(0, Some(bomb.into()))]);
    let rejected = single_result(kafka.call(PRODUCE, request));
    assert_eq!(rejected.error_code, ErrorCode::MessageTooLarge as i16);
    assert!(rejected.error_message.unwrap().contains("decompress"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_validation_covers_native_producers_and_policy_changes() {
    let rig = Rig::start();
    let client = rig.client().await;
    let compact = [("cleanup.policy", "compact")];
    client.create_topic("t", Some(1), &compact).await.unwrap();
    let producer = producer(&client, "t").await;
    let send = async |record: ProducerRecord| producer.send(record).await.unwrap().await;
    let keyless = || ProducerRecord::new("v");
    let rejected = send(keyless()).await.unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::InvalidRecord);
    send(keyless().with_key("k")).await.unwrap();
    let change = async |policy| {
        let changes = [("cleanup.policy", Some(policy))];
        client.alter_topic("t", None, &changes).await.unwrap();
    };
    change("delete").await;
    send(keyless()).await.unwrap();
    change("compact,delete").await;
    assert!(send(keyless()).await.is_err());
    assert_eq!(consume_all(&client, "t").await.len(), 2);
}

/// Writes `rounds` values for each of `keys` keys, deleting every third key in the last round.
/// Returns the expected state.
fn update(
    kafka: &mut Kafka,
    topic: &str,
    (keys, rounds): (usize, usize),
) -> BTreeMap<String, String> {
    let mut expected = BTreeMap::new();
    for round in 0..rounds {
        for key in 0..keys {
            let (name, value) = (
                format!("key {key}"),
                format!("{round} {}", "x".repeat(1000)),
            );
            let is_deleted = round + 1 == rounds && key % 3 == 0;
            let record = (Some(&name[..]), (!is_deleted).then_some(&value[..]));
            kafka.produce(topic, 0, keyed(&[record], &BatchSpec::default()));
            match is_deleted {
                true => expected.remove(&name),
                false => expected.insert(name, value),
            };
        }
    }
    expected
}

/// Reads a whole partition over the Kafka protocol.
fn read_all(
    kafka: &mut Kafka,
    topic: &str,
    end: u64,
) -> Vec<(u64, Option<String>, Option<String>)> {
    let (mut next, mut all_records) = (0, Vec::new());
    while next < end {
        let data = kafka.fetch(topic, 0, i64::try_from(next).unwrap());
        assert!(!data.records.is_empty(), "stalled at {next} of {end}");
        next = end_of(&data);
        all_records.extend(with_keys(&data));
    }
    assert!(
        all_records.is_sorted_by(|a, b| a.0 < b.0),
        "offsets increase"
    );
    all_records
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_protocols_read_the_latest_record_of_each_key() {
    let mut rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(1), &COMPACTED).await.unwrap();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let (keys, rounds) = (40, 20);
    let expected = update(&mut kafka, "t", (keys, rounds));
    let end = (keys * rounds) as u64;
    let started_at = Instant::now();
    let compacted = loop {
        let all_records = read_all(&mut kafka, "t", end);
        // Records in the open segment are not compacted.
        if all_records.len() < 4 * keys {
            break all_records;
        }
        assert!(
            started_at.elapsed() < TIMEOUT,
            "{} records are left",
            all_records.len()
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    };
    assert_eq!(latest_values(compacted), expected);
    let native = |records: Vec<ConsumerRecord>| {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let records = records.into_iter().map(|record| {
            let key = record.key.map(|key| text(&key));
            (record.offset.0, key, record.value.map(|value| text(&value)))
        });
        latest_values(records.collect())
    };
    assert_eq!(native(consume_all(&client, "t").await), expected);
    drop(client);
    rig.shut_down();
    rig.restart();
    let client = rig.client().await;
    assert_eq!(native(consume_all(&client, "t").await), expected);
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    assert_eq!(latest_values(read_all(&mut kafka, "t", end)), expected);
}

/// Returns the newest value of each key that is not deleted.
fn latest_values(records: Vec<(u64, Option<String>, Option<String>)>) -> BTreeMap<String, String> {
    let mut state = BTreeMap::new();
    for (_, key, value) in records {
        match value {
            Some(value) => state.insert(key.unwrap(), value),
            None => state.remove(&key.unwrap()),
        };
    }
    state
}
