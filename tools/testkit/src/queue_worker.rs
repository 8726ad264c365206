//! A share consumer of the first partition of the topic `t`, and the requests that prepare a group.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use millrace_kafka::*;
use millrace_model::{Decompressor, ErrorCode, RecordBatch, TopicId};

use crate::client::{Kafka, batch, batches, records};
use crate::poll::{eventually, eventually_within};

pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
pub const RENEW: i8 = 4;

pub const DEAD_LETTERS: [(&str, &str); 2] = [
    ("errors.deadletterqueue.topic.name", "dlq.t"),
    ("errors.deadletterqueue.copy.record.enable", "true"),
];
pub const ACCEPTS_DEAD_LETTERS: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");

macro_rules! call {
    ($kafka:expr, $version:expr, $api:ident, $request:expr) => {
        match $kafka.call($version, $request) {
            Response::$api(response) => response,
            other => panic!("unexpected response {other:?}"),
        }
    };
}

/// Acquired ranges with their delivery counts.
pub type Acquired = Vec<(Range<i64>, i16)>;

/// A share session on its own connection.
pub struct Worker {
    kafka: Kafka,
    group: String,
    member: String,
    topic: TopicId,
    epoch: i32,
    pub max_records: i32,
    pub acquire_mode: i8,
    pub is_renew_ack: bool,
    /// The records in the last response, acquired or not.
    pub values: BTreeMap<u64, String>,
}

impl Worker {
    pub fn new(address: SocketAddr, group: &str, member: &str) -> Self {
        let mut kafka = Kafka::connect(address);
        Self {
            topic: kafka.topic("t").topic_id,
            kafka,
            group: group.to_owned(),
            member: member.to_owned(),
            epoch: -1,
            max_records: 500,
            acquire_mode: 1,
            is_renew_ack: false,
            values: BTreeMap::new(),
        }
    }

    /// Fetches without waiting.
    pub fn poll(&mut self) -> Acquired {
        self.send_fetch(0);
        self.receive_fetch().unwrap()
    }

    /// Fetches until there are records.
    pub fn take(&mut self) -> Acquired {
        eventually_within(Duration::from_secs(60), "records", || {
            self.send_fetch(500);
            self.receive_fetch().ok().filter(|it| !it.is_empty())
        })
    }

    pub fn send_fetch(&mut self, max_wait_ms: i32) {
        self.epoch += 1;
        let request = ShareFetchRequest {
            group_id: Some(self.group.clone()),
            member_id: Some(self.member.clone()),
            share_session_epoch: self.epoch,
            max_wait_ms,
            min_bytes: 1,
            max_records: self.max_records,
            batch_size: self.max_records,
            share_acquire_mode: self.acquire_mode,
            topics: self.topics(Vec::new()),
            ..Default::default()
        };
        self.kafka.send(2, request);
    }

    /// Reads a response, and checks that it has a record for each acquired offset.
    pub fn receive_fetch(&mut self) -> Result<Acquired, ErrorCode> {
        let (_, Response::ShareFetch(response)) = self.kafka.receive(ApiKey::ShareFetch, 2) else {
            panic!("unexpected response");
        };
        check(response.error_code)?;
        let mut partitions = response.responses.into_iter().flat_map(|it| it.partitions);
        let partition = partitions.next().unwrap_or_default();
        check(partition.error_code)?;
        let data = PartitionData {
            records: partition.records,
            ..Default::default()
        };
        self.values = records(&data).into_iter().collect();
        let ranges = partition.acquired_records.iter();
        let acquired: Acquired = ranges
            .map(|it| (it.first_offset..it.last_offset + 1, it.delivery_count))
            .collect();
        for offset in acquired.iter().flat_map(|it| it.0.clone()) {
            assert!(
                self.values.contains_key(&offset.cast_unsigned()),
                "{offset} is a gap"
            );
        }
        Ok(acquired)
    }

    pub fn ack(&mut self, offsets: Range<i64>, kind: i8) -> Result<(), ErrorCode> {
        self.epoch += 1;
        let request = ShareAcknowledgeRequest {
            group_id: Some(self.group.clone()),
            member_id: Some(self.member.clone()),
            share_session_epoch: self.epoch,
            is_renew_ack: self.is_renew_ack,
            topics: self.topics(vec![AcknowledgementBatch {
                first_offset: offsets.start,
                last_offset: offsets.end - 1,
                acknowledge_types: vec![kind],
            }]),
        };
        let response = call!(self.kafka, 2, ShareAcknowledge, request);
        check(response.error_code)?;
        check(response.responses[0].partitions[0].error_code)
    }

    fn topics(&self, acknowledgement_batches: Vec<AcknowledgementBatch>) -> Vec<ShareTopic> {
        let partitions = vec![SharePartition {
            partition_index: 0,
            acknowledgement_batches,
        }];
        vec![ShareTopic {
            topic_id: self.topic,
            partitions,
        }]
    }
}

/// Creates a topic with one partition, on these brokers if any are given.
pub fn create_topic(kafka: &mut Kafka, name: &str, replicas: &[i32], settings: &[(&str, &str)]) {
    let assignment = CreatableReplicaAssignment {
        partition_index: 0,
        broker_ids: replicas.to_vec(),
    };
    let configs = settings.iter().map(|&(name, value)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
    });
    let topics = vec![CreatableTopic {
        name: name.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: Vec::from_iter((!replicas.is_empty()).then_some(assignment)),
        configs: configs.collect(),
    }];
    let request = CreateTopicsRequest {
        topics,
        timeout_ms: 30_000,
        validate_only: false,
    };
    check(call!(kafka, 7, CreateTopics, request).topics[0].error_code).unwrap();
}

/// Changes settings of a group.
pub fn configure(kafka: &mut Kafka, group: &str, settings: &[(&str, &str)]) {
    let configs = settings
        .iter()
        .map(|&(name, value)| IncrementalAlterableConfig {
            name: name.into(),
            config_operation: 0,
            value: Some(value.into()),
        });
    let resources = vec![IncrementalAlterConfigsResource {
        resource_type: 32,
        resource_name: group.into(),
        configs: configs.collect(),
    }];
    let request = IncrementalAlterConfigsRequest {
        resources,
        validate_only: false,
    };
    let response = call!(kafka, 1, IncrementalAlterConfigs, request);
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
}

/// Creates a group that starts at offset 0, with locks of a minute.
pub fn create_group(kafka: &mut Kafka, group: &str, settings: &[(&str, &str)]) {
    configure(
        kafka,
        group,
        &[settings, &[("share.record.lock.duration.ms", "60000")]].concat(),
    );
    let request = AlterShareGroupOffsetsRequest {
        group_id: group.into(),
        topics: vec![AlterShareGroupOffsetsRequestTopic {
            topic_name: "t".into(),
            partitions: vec![Default::default()],
        }],
    };
    eventually("the start offset", || {
        let response = call!(kafka, 0, AlterShareGroupOffsets, request.clone());
        check(response.error_code).ok()?;
        check(response.responses[0].partitions[0].error_code).ok()
    });
}

/// Gives the group `g` the dead-letter topic `dlq.t`, and then deletes that topic.
pub fn configure_missing_dead_letter_topic(kafka: &mut Kafka) {
    create_topic(kafka, "dlq.t", &[], &[ACCEPTS_DEAD_LETTERS]);
    configure(kafka, "g", &DEAD_LETTERS);
    let request = DeleteTopicsRequest {
        topic_names: vec!["dlq.t".into()],
        timeout_ms: 30_000,
        ..Default::default()
    };
    check(call!(kafka, 5, DeleteTopics, request).responses[0].error_code).unwrap();
}

/// Returns the start offset and the lag of the group `g`.
pub fn progress(kafka: &mut Kafka) -> (i64, i64) {
    let groups = vec![DescribeShareGroupOffsetsRequestGroup {
        group_id: "g".into(),
        topics: None,
    }];
    let request = DescribeShareGroupOffsetsRequest { groups };
    eventually("the progress", || {
        let response = call!(kafka, 1, DescribeShareGroupOffsets, request.clone());
        let partition = &response.groups[0].topics.first()?.partitions[0];
        (partition.error_code == 0).then_some((partition.start_offset, partition.lag))
    })
}

/// Produces one batch whose values are these numbers.
pub fn produce(kafka: &mut Kafka, numbers: Range<i64>) {
    let values: Vec<_> = numbers.map(|it| it.to_string()).collect();
    kafka.produce(
        "t",
        0,
        batch(&values.iter().map(String::as_str).collect::<Vec<_>>()),
    );
}

pub fn delete_records(kafka: &mut Kafka, offset: i64) {
    let partitions = vec![DeleteRecordsPartition {
        partition_index: 0,
        offset,
    }];
    let topics = vec![DeleteRecordsTopic {
        name: "t".into(),
        partitions,
    }];
    let response = call!(
        kafka,
        2,
        DeleteRecords,
        DeleteRecordsRequest {
            topics,
            timeout_ms: 30_000
        }
    );
    check(response.topics[0].partitions[0].error_code).unwrap();
}

/// Waits for `count` letters in `dlq.t`. Returns the headers of each, with its `key` and `value`.
pub fn letters(kafka: &mut Kafka, count: usize) -> Vec<BTreeMap<String, String>> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let (mut letters, mut scratch) = (Vec::new(), Decompressor::new());
    eventually("the dead letters", || {
        for batch in batches(&kafka.fetch("dlq.t", 0, letters.len() as i64)) {
            let records = RecordBatch::check(&batch)
                .unwrap()
                .records(&mut scratch, 1 << 20);
            for record in records.unwrap().map(Result::unwrap) {
                let headers = record.headers().map(|it| (text(it.key), it.value));
                let fields =
                    headers.chain([("key".into(), record.key), ("value".into(), record.value)]);
                letters.push(
                    fields
                        .filter_map(|(name, it)| Some((name, text(it?))))
                        .collect(),
                );
            }
        }
        (letters.len() >= count).then_some(())
    });
    letters
}

fn check(code: i16) -> Result<(), ErrorCode> {
    (code == 0).then_some(()).ok_or(ErrorCode::from_i16(code))
}
