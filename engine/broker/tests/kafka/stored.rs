//! Tests that the data of earlier releases opens without loss. `tests/stored` has their data
//! directories, each with a list of its contents. `tools/interop/store` generates them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use millrace_client::{Client, ConsumerRecord};
use millrace_engine::config::Minutes;
use millrace_kafka::{
    DescribeConfigsRequest, DescribeConfigsResource, MetadataRequest, OffsetFetchRequest,
    OffsetFetchRequestGroup, Response,
};
use millrace_model::{ErrorCode, RecordBatch};
use millrace_testkit::delays::visible;
use serde_json::{Value, json};

use crate::client::{Kafka, batches, metadata};
use crate::logins::{connect, connect_as, set_password};
use crate::rig::{Rig, consume_all};
use crate::share::consumer::ShareConsumer;

/// Kafka's codes for the topic resource type and the topic configuration source.
const TOPIC: i8 = 2;
const TOPIC_SOURCE: i8 = 1;

/// The timestamp of the first record of each partition; the others follow a millisecond apart.
const FIRST_TIMESTAMP_MS: i64 = 1_766_000_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_earlier_releases_is_read_completely() {
    for folder in folders() {
        let manifest = fs::read(folder.join("holds.json")).unwrap();
        let manifest: Value = serde_json::from_slice(&manifest).unwrap();
        for archive in ["clean.tar.zst", "killed.tar.zst"] {
            let archive = folder.join(archive);
            println!("{}", archive.display());
            let mut rig = Rig::start_with(|config| {
                unpack(&archive, &config.data_dir);
                // The groups are as old as the archive.
                config.offsets_retention_minutes = Minutes(NonZeroU32::MAX);
            });
            if let Some(queue) = manifest.get("queue") {
                assert_queue(&rig, queue);
                continue;
            }
            if manifest.get("mirrored").is_some() {
                assert_mirror(&rig, &manifest).await;
                continue;
            }
            assert_matches_manifest(&rig, &manifest).await;
            rig.shut_down();
            rig.restart();
            assert_matches_manifest(&rig, &manifest).await;
            assert_requires_login(&mut rig, &manifest);
        }
    }
}

/// Checks that the delayed records arrive once and in order, and that the share group receives
/// exactly its unfinished records, with their delivery counts.
fn assert_queue(rig: &Rig, queue: &Value) {
    let count = |list: &str| queue[list].as_array().unwrap().len();
    let values = visible(&mut connect(rig), 0, count("values"));
    let values: Vec<_> = values.iter().map(|it| it.trim_end()).collect();
    assert_eq!(json!(values), queue["values"]);
    let deliveries = ShareConsumer::new(rig, "member", &[0]).take(count("deliveries"));
    assert_eq!(json!(deliveries), queue["deliveries"]);
}

/// Checks a mirror of Apache Kafka whose source is gone: its batches, stages and group offsets.
async fn assert_mirror(rig: &Rig, manifest: &Value) {
    let mut kafka = connect(rig);
    for (topic, expected) in manifest["mirrored"].as_object().unwrap() {
        let from = expected["start"].as_i64().unwrap();
        let actual = batches(&kafka.fetch(topic, 0, from)).into_iter();
        let actual = actual.map(|it| *RecordBatch::check(&it).unwrap().header());
        let actual = actual
            .filter(|it| it.record_count > 0)
            .map(|it| (it.base_offset.0, it.crc));
        assert_eq!(
            json!(Vec::from_iter(actual)),
            expected["batches"],
            "{topic}"
        );
    }
    assert_eq!(
        committed(&mut kafka, "billing"),
        json!({"codecs-0": [123, ""]})
    );
    let status = json!({"mirror": "old", "action": {"status": {}}}).to_string();
    let response = rig
        .client()
        .await
        .request(&millrace_wire::Request::Mirror(status))
        .await;
    let Ok(millrace_wire::Response::Text(status)) = response else {
        panic!("{response:?}");
    };
    let status: Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["selection"]["groups"], ".*");
    let topics = status["topics"].as_array().unwrap();
    assert_eq!(topics.len(), 3);
    for it in topics {
        assert_eq!(
            it["state"],
            manifest["mirrored"][it["topic"].as_str().unwrap()]["state"]
        );
    }
}

/// Checks that the first user enables authentication on a previously open cluster, which requires a
/// metadata upgrade.
fn assert_requires_login(rig: &mut Rig, manifest: &Value) {
    assert_eq!(set_password(&mut connect(rig), "admin"), ErrorCode::None);
    rig.shut_down();
    rig.restart();
    let mut anonymous = connect(rig);
    anonymous.send(12, MetadataRequest::default());
    assert!(anonymous.is_closed());
    assert_eq!(topics(&mut connect_as(rig, "admin")), manifest["topics"]);
}

fn folders() -> Vec<PathBuf> {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored");
    let entries = fs::read_dir(stored).unwrap();
    let folders: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    assert!(!folders.is_empty());
    folders
}

pub(crate) fn unpack(archive: &Path, directory: &Path) {
    let tar = zstd::Decoder::new(File::open(archive).unwrap()).unwrap();
    tar::Archive::new(tar).unpack(directory).unwrap();
}

async fn assert_matches_manifest(rig: &Rig, manifest: &Value) {
    // The client trusts the certificate that is in the directory.
    let client = rig.client().await;
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    assert_eq!(topics(&mut kafka), manifest["topics"]);
    for topic in manifest["topics"].as_object().unwrap().keys() {
        for (log, actual) in logs(&client, topic).await {
            match manifest["newest"].get(&log) {
                Some(newest) => assert_newest(&actual, newest, &log),
                None => assert_records(&actual, &manifest["records"][&log], &log),
            }
        }
    }
    for (log, codec) in manifest["codecs"].as_object().unwrap() {
        let (topic, partition) = log.rsplit_once('-').unwrap();
        let batch = batches(&kafka.fetch(topic, partition.parse().unwrap(), 0)).remove(0);
        let compression = RecordBatch::check(&batch).unwrap().header().compression;
        assert_eq!(compression.name(), codec, "{log}");
    }
    for (group, offsets) in manifest["groups"].as_object().unwrap() {
        assert_eq!(&committed(&mut kafka, group), offsets, "{group}");
    }
}

/// Every topic with the number of its partitions and its own settings.
fn topics(kafka: &mut Kafka) -> Value {
    let request = MetadataRequest {
        topics: None,
        ..Default::default()
    };
    let all_topics = metadata(kafka.call(12, request)).topics;
    let user_topics = all_topics.into_iter().filter(|topic| !topic.is_internal);
    let described = user_topics.map(|topic| {
        let (name, partitions) = (topic.name.unwrap(), topic.partitions.len());
        let settings = settings(kafka, &name);
        (
            name,
            json!({"partitions": partitions, "settings": settings}),
        )
    });
    Value::Object(described.collect())
}

fn settings(kafka: &mut Kafka, topic: &str) -> BTreeMap<String, Option<String>> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: topic.to_owned(),
            configuration_keys: None,
        }],
        ..Default::default()
    };
    let Response::DescribeConfigs(mut response) = kafka.call(4, request) else {
        panic!("unexpected response");
    };
    let configs = response.results.remove(0).configs.into_iter();
    let overrides = configs.filter(|config| config.config_source == TOPIC_SOURCE);
    overrides
        .map(|config| (config.name, config.value))
        .collect()
}

/// The records of each partition of a topic.
async fn logs(client: &Client, topic: &str) -> BTreeMap<String, Vec<ConsumerRecord>> {
    let partitions = client.topic(topic).await.unwrap().partitions();
    let mut logs: BTreeMap<_, _> = (0..partitions)
        .map(|partition| (format!("{topic}-{partition}"), Vec::new()))
        .collect();
    for record in consume_all(client, topic).await {
        let log = format!("{topic}-{}", record.partition.0);
        logs.get_mut(&log).unwrap().push(record);
    }
    logs
}

fn assert_records(actual: &[ConsumerRecord], listed: &Value, log: &str) {
    let listed = listed.as_array().unwrap();
    for (actual, listed) in actual.iter().zip(listed) {
        let headers = actual.headers.iter();
        let headers = headers.map(|header| json!([text(&header.key), or_null(&header.value)]));
        let headers: Vec<_> = headers.collect();
        let as_listed = json!([
            actual.offset.0,
            or_null(&actual.key),
            or_null(&actual.value),
            headers
        ]);
        assert_eq!(&as_listed, listed, "{log}");
        let expected_timestamp = i64::try_from(actual.offset.0).unwrap() + FIRST_TIMESTAMP_MS;
        assert_eq!(actual.timestamp.0, expected_timestamp, "{log}");
    }
    assert_eq!(actual.len(), listed.len(), "{log}");
}

/// Compaction may have removed more records, but never the newest of a key.
fn assert_newest(actual: &[ConsumerRecord], listed: &Value, log: &str) {
    let mut newest = BTreeMap::new();
    for record in actual {
        let value = json!([record.offset.0, or_null(&record.value)]);
        newest.insert(text(record.key.as_ref().unwrap()), value);
    }
    newest.retain(|_, value| !value[1].is_null());
    assert_eq!(&json!(newest), listed, "{log}");
}

fn or_null(bytes: &Option<Bytes>) -> Value {
    bytes
        .as_ref()
        .map_or(Value::Null, |bytes| display_value(bytes))
}

/// Formats bytes as text, or as a repeated text and its count.
fn display_value(bytes: &[u8]) -> Value {
    const LONG_VALUE_LEN: usize = 1000;
    if bytes.len() < LONG_VALUE_LEN {
        return json!(text(bytes));
    }
    let unit = bytes.iter().position(|byte| *byte == b'.').unwrap() + 1;
    assert!(bytes.chunks(unit).all(|chunk| chunk == &bytes[..unit]));
    json!([text(&bytes[..unit]), bytes.len() / unit])
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Returns a group's committed offsets and their metadata.
fn committed(kafka: &mut Kafka, group: &str) -> Value {
    let request = OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: group.to_owned(),
            topics: None,
            ..Default::default()
        }],
        ..Default::default()
    };
    let Response::OffsetFetch(mut response) = kafka.call(8, request) else {
        panic!("unexpected response");
    };
    let mut offsets = BTreeMap::new();
    for topic in response.groups.remove(0).topics {
        for partition in topic.partitions {
            let log = format!("{}-{}", topic.name, partition.partition_index);
            offsets.insert(log, json!([partition.committed_offset, partition.metadata]));
        }
    }
    json!(offsets)
}
