//! Tests transactional offset commits across broker kills, log trimming and disk failures.

use std::time::Instant;

use millrace_kafka::{
    EndTxnRequest, InitProducerIdRequest, OffsetFetchRequest, OffsetFetchRequestGroup,
    OffsetFetchRequestTopics, Response, TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
};
use millrace_model::ErrorCode;

use super::checkpoint::commit_large_metadata;
use super::client::{Kafka, TIMEOUT};
use super::rig::Rig;
use super::write_failure::limit_files;

/// The group and the transactional id.
const GROUP: &str = "in-transaction";

/// A producer that uses transaction version 2, in which each transaction has its own epoch.
#[derive(Clone, Copy)]
struct Producer {
    id: i64,
    epoch: i16,
}

impl Producer {
    fn begin(kafka: &mut Kafka, transaction_timeout_ms: i32) -> Self {
        let request = InitProducerIdRequest {
            transactional_id: Some(GROUP.to_owned()),
            transaction_timeout_ms,
            producer_id: -1,
            producer_epoch: -1,
        };
        let Response::InitProducerId(response) = kafka.call(4, request) else {
            panic!("unexpected response");
        };
        assert_eq!(response.error_code, 0);
        Self {
            id: response.producer_id,
            epoch: response.producer_epoch,
        }
    }

    fn stage(self, kafka: &mut Kafka, committed_offset: i64) -> ErrorCode {
        let request = TxnOffsetCommitRequest {
            transactional_id: GROUP.to_owned(),
            group_id: GROUP.to_owned(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: "t".to_owned(),
                partitions: vec![TxnOffsetCommitRequestPartition {
                    committed_offset,
                    ..Default::default()
                }],
            }],
            ..Default::default()
        };
        match kafka.call(5, request) {
            Response::TxnOffsetCommit(response) => {
                ErrorCode::from_i16(response.topics[0].partitions[0].error_code)
            }
            other => panic!("{other:?}"),
        }
    }

    fn end(self, kafka: &mut Kafka, committed: bool) -> ErrorCode {
        let request = EndTxnRequest {
            transactional_id: GROUP.to_owned(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed,
        };
        match kafka.call(5, request) {
            Response::EndTxn(ended) => ErrorCode::from_i16(ended.error_code),
            other => panic!("{other:?}"),
        }
    }
}

/// Fetches the committed offset with `require_stable`.
fn stable_offset(kafka: &mut Kafka) -> Result<i64, ErrorCode> {
    let request = OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: GROUP.to_owned(),
            topics: Some(vec![OffsetFetchRequestTopics {
                name: "t".to_owned(),
                partition_indexes: vec![0],
                ..Default::default()
            }]),
            ..Default::default()
        }],
        require_stable: true,
        ..Default::default()
    };
    let Response::OffsetFetch(response) = kafka.call(8, request) else {
        panic!("unexpected response");
    };
    let group = &response.groups[0];
    // A coordinator that could not write is loaded again, and rejects the whole request meanwhile.
    if group.error_code != 0 {
        return Err(ErrorCode::from_i16(group.error_code));
    }
    let partition = &group.topics[0].partitions[0];
    match ErrorCode::from_i16(partition.error_code) {
        ErrorCode::None => Ok(partition.committed_offset),
        code => Err(code),
    }
}

fn wait_for_stable(kafka: &mut Kafka, offset: i64) {
    let since = Instant::now();
    while stable_offset(kafka) != Ok(offset) {
        assert!(since.elapsed() < TIMEOUT, "{:?}", stable_offset(kafka));
    }
}

fn start(timeout_ms: i32) -> (Rig, Kafka, Producer) {
    let rig = Rig::start_with(&[
        ("num.partitions", "20"),
        // All groups have the same coordinator.
        ("offsets.topic.num.partitions", "1"),
        ("offsets.topic.segment.bytes", "1MiB"),
    ]);
    let mut kafka = rig.kafka();
    kafka.auto_create_topic("t");
    kafka.commit(GROUP, "t", &[(0, 5)]);
    let producer = Producer::begin(&mut kafka, timeout_ms);
    (rig, kafka, producer)
}

#[test]
fn pending_offsets_outlive_a_checkpoint_and_a_kill() {
    let (mut rig, mut kafka, producer) = start(600_000);
    assert_eq!(producer.stage(&mut kafka, 9), ErrorCode::None);
    // More than the 4 MiB after which a checkpoint is made.
    commit_large_metadata(&mut kafka, 0..60);
    let since = Instant::now();
    while rig.metric("millrace_group_checkpoints_total") == 0 {
        assert!(since.elapsed() < TIMEOUT, "there is no checkpoint");
    }
    for _ in 0..2 {
        assert_eq!(
            stable_offset(&mut kafka),
            Err(ErrorCode::UnstableOffsetCommit)
        );
        assert_eq!(kafka.committed(GROUP, "t", &[0]), [5]);
        rig.kill();
        rig.restart();
        kafka = rig.kafka();
    }
    assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
    wait_for_stable(&mut kafka, 9);
    rig.kill();
    rig.restart();
    kafka = rig.kafka();
    wait_for_stable(&mut kafka, 9);
}

#[test]
fn a_transaction_timeout_keeps_the_previous_offset() {
    let (_rig, mut kafka, producer) = start(1_000);
    assert_eq!(producer.stage(&mut kafka, 9), ErrorCode::None);
    wait_for_stable(&mut kafka, 5);
    assert_eq!(producer.end(&mut kafka, true), ErrorCode::ProducerFenced);
    assert_ne!(producer.stage(&mut kafka, 9), ErrorCode::None);
    assert_eq!(stable_offset(&mut kafka), Ok(5));
}

#[test]
fn a_marker_is_retried_after_a_disk_error() {
    let (mut rig, mut kafka, producer) = start(600_000);
    // The group log exceeds the limit, but the transaction log does not.
    commit_large_metadata(&mut kafka, 0..3);
    assert_eq!(producer.stage(&mut kafka, 9), ErrorCode::None);
    limit_files(rig.pid(), 128 << 10);
    assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
    let since = Instant::now();
    while rig.metric("millrace_group_write_failures_total") == 0 {
        assert!(since.elapsed() < TIMEOUT, "the marker was written");
    }
    assert_ne!(stable_offset(&mut kafka), Ok(9));
    rig.kill();
    rig.restart();
    wait_for_stable(&mut rig.kafka(), 9);
}
