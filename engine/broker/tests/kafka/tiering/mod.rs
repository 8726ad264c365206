//! Tests tiered storage with a directory as the store.

mod cluster_restore;
mod compaction;
mod damaged_store;
mod deleted_topics;
mod older_disk;
mod read_only;
mod reads;
mod restore_api;
mod settings;
mod uploads;

use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use millrace_engine::config::{ByteSize, Config, Layers, Period, StoreUrl};
use millrace_kafka::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, ListOffsetsPartition,
    ListOffsetsRequest, ListOffsetsTopic, Response,
};
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually;

use crate::client::{Kafka, batch, records};
use crate::logins::connect;
use crate::rig::Rig;

/// The special timestamps of ListOffsets.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// The settings of a topic whose small segments are evicted as soon as they are uploaded.
const TIERED: [(&str, &str); 3] = [
    ("remote.storage.enable", "true"),
    ("segment.bytes", "65536"),
    ("local.retention.bytes", "0"),
];

type Outcome = Result<(), (ErrorCode, String)>;

/// A store in a temporary directory.
struct Store(tempfile::TempDir);

impl Store {
    fn new() -> Self {
        let store = Self(tempfile::tempdir().unwrap());
        fs::create_dir(store.path()).unwrap();
        store
    }

    /// Returns the root, below which each object is a file.
    fn path(&self) -> PathBuf {
        self.0.path().join("bucket")
    }

    fn url(&self) -> String {
        format!("file://{}", self.path().display())
    }

    /// Starts a new cluster with this store, small objects and short intervals.
    fn broker(&self) -> Rig {
        self.broker_with(|_| {})
    }

    fn broker_with(&self, change: impl FnOnce(&mut Config)) -> Rig {
        Rig::start_with(|config| {
            let ms = |ms| Period(Duration::from_millis(ms));
            config.remote_url = Some(StoreUrl(self.url()));
            config.remote_object_bytes = ByteSize(64 << 10);
            config.remote_upload_interval = ms(100);
            config.remote_commit_interval = ms(20);
            config.remote_delete_delay = ms(200);
            config.remote_snapshot_interval = ms(200);
            config.log_retention_check = ms(100);
            config.remote_disk_limit = 100;
            change(config);
        })
    }

    /// Starts a new cluster that has this store as the read-only store `name`.
    fn reader(&self, name: &str) -> Rig {
        let layers =
            Layers::default().flag("remote.storage.sources", &format!("{name}={}", self.url()));
        Rig::start_with(|config| {
            config.remote_sources = layers.unwrap().build().unwrap().config.remote_sources;
            config.remote_poll_interval = Period(Duration::from_millis(50));
        })
    }

    /// Moves the objects to a new store, because a stopped broker does not wait for its last writes.
    fn moved(self) -> Self {
        let moved = Self(tempfile::tempdir().unwrap());
        fs::rename(self.path(), moved.path()).unwrap();
        moved
    }

    fn begin_outage(&self) {
        fs::rename(self.path(), self.0.path().join("away")).unwrap();
    }

    fn end_outage(&self) {
        fs::rename(self.0.path().join("away"), self.path()).unwrap();
    }

    /// Returns the sorted keys of all objects but the probe's.
    fn keys(&self) -> Vec<String> {
        let (mut keys, mut directories) = (Vec::new(), vec![self.path()]);
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let path = entry.path();
                match entry.file_type().unwrap().is_dir() {
                    true => directories.push(path),
                    false => keys.push(
                        path.strip_prefix(self.path())
                            .unwrap()
                            .display()
                            .to_string(),
                    ),
                }
            }
        }
        keys.retain(|key| !key.starts_with('.') && !key.starts_with("probe/"));
        keys.sort();
        keys
    }
}

/// Creates a topic with [`TIERED`], which `settings` extend or replace.
fn create(kafka: &mut Kafka, topic: &str, partitions: i32, settings: &[(&str, &str)]) {
    let mut merged = settings.to_vec();
    merged.extend(
        TIERED
            .iter()
            .filter(|it| settings.iter().all(|explicit| explicit.0 != it.0)),
    );
    try_create(kafka, topic, partitions, &merged).unwrap();
}

/// Creates a topic with exactly these settings.
fn try_create(
    kafka: &mut Kafka,
    topic: &str,
    partitions: i32,
    settings: &[(&str, &str)],
) -> Outcome {
    let configs = settings.iter().map(|(name, value)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    });
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: topic.to_owned(),
            num_partitions: partitions,
            replication_factor: -1,
            configs: configs.collect(),
            ..Default::default()
        }],
        timeout_ms: 60_000,
        validate_only: false,
    };
    let Response::CreateTopics(mut response) = kafka.call(7, request) else {
        panic!("unexpected response");
    };
    let result = response.topics.remove(0);
    outcome(result.error_code, result.error_message)
}

fn alter(kafka: &mut Kafka, topic: &str, settings: &[(&str, &str)]) -> Outcome {
    alter_resource(kafka, 2, topic, settings)
}

fn alter_brokers(kafka: &mut Kafka, settings: &[(&str, &str)]) -> Outcome {
    alter_resource(kafka, 4, "", settings)
}

/// Sets settings, and resets those with an empty value.
fn alter_resource(
    kafka: &mut Kafka,
    resource_type: i8,
    name: &str,
    settings: &[(&str, &str)],
) -> Outcome {
    let configs = settings
        .iter()
        .map(|(name, value)| IncrementalAlterableConfig {
            name: (*name).to_owned(),
            config_operation: value.is_empty().into(),
            value: Some((*value).to_owned()),
        });
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type,
            resource_name: name.to_owned(),
            configs: configs.collect(),
        }],
        ..Default::default()
    };
    let Response::IncrementalAlterConfigs(mut response) = kafka.call(1, request) else {
        panic!("unexpected response");
    };
    let result = response.responses.remove(0);
    outcome(result.error_code, result.error_message)
}

fn outcome(code: i16, message: Option<String>) -> Outcome {
    match ErrorCode::from_i16(code) {
        ErrorCode::None => Ok(()),
        code => Err((code, message.unwrap_or_default())),
    }
}

/// Returns the result of ListOffsets, which is -1 after an error.
fn offset(kafka: &mut Kafka, topic: &str, partition: i32, timestamp: i64) -> i64 {
    let partitions = vec![ListOffsetsPartition {
        partition_index: partition,
        timestamp,
        ..Default::default()
    }];
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: topic.to_owned(),
            partitions,
        }],
        ..Default::default()
    };
    let Response::ListOffsets(response) = kafka.call(9, request) else {
        panic!("unexpected response");
    };
    response.topics[0].partitions[0].offset
}

/// Returns the value of 4 KiB that [`fill`] writes at an offset.
fn value(offset: u64) -> String {
    format!("{offset:>8}").repeat(512)
}

/// Writes the records at `offsets`, four per batch.
fn fill(kafka: &mut Kafka, topic: &str, partition: i32, offsets: Range<u64>) {
    for base in offsets.clone().step_by(4) {
        let values: Vec<_> = (base..offsets.end).take(4).map(value).collect();
        let values: Vec<_> = values.iter().map(String::as_str).collect();
        assert_eq!(kafka.produce(topic, partition, batch(&values)), base as i64);
    }
}

/// Checks that a consumer receives the records of [`fill`] once and in order.
fn assert_filled(kafka: &mut Kafka, topic: &str, partition: i32, offsets: Range<u64>) {
    let mut next = offsets.start;
    eventually("all records", || {
        let data = kafka.fetch(topic, partition, next as i64);
        assert_eq!(data.error_code, 0, "at offset {next}");
        for record in records(&data)
            .into_iter()
            .filter(|it| offsets.contains(&it.0))
        {
            assert!(record == (next, value(next)), "{} at {next}", record.0);
            next += 1;
        }
        next == offsets.end
    });
}

/// Waits until the store has all records of a partition.
fn wait_uploaded(kafka: &mut Kafka, topic: &str, partition: i32) {
    let end = offset(kafka, topic, partition, LATEST);
    eventually("the upload", || {
        offset(kafka, topic, partition, LATEST_TIERED) + 1 >= end
    });
}

/// Waits until the records below an offset have left the disk.
fn wait_evicted(kafka: &mut Kafka, topic: &str, partition: i32, below: i64) {
    eventually("the eviction", || {
        offset(kafka, topic, partition, EARLIEST_LOCAL) >= below
    });
}
