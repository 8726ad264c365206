//! Tests topic deletion and feature level changes while transactions are open.

use millrace_kafka::{
    DeleteTopicState, DeleteTopicsRequest, FeatureUpdateKey, Response, UpdateFeaturesRequest,
};
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually_within;

use super::ends::TIMEOUT;
use super::producer::{COMMITTED, Flow, Producer, end_for};
use crate::client::{Kafka, batch};
use crate::rig::Rig;

fn delete(kafka: &mut Kafka, topic: &str) {
    let request = DeleteTopicsRequest {
        topics: vec![DeleteTopicState {
            name: Some(topic.to_owned()),
            ..Default::default()
        }],
        timeout_ms: 10_000,
        ..Default::default()
    };
    match kafka.call(6, request) {
        Response::DeleteTopics(deleted) => assert_eq!(deleted.responses[0].error_code, 0),
        other => panic!("{other:?}"),
    }
}

#[test]
fn topic_deletion_does_not_block_transaction_completion() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    for flow in Flow::ALL {
        for is_recreated in [false, true] {
            let name = |prefix: &str| format!("{prefix}-{flow:?}-{is_recreated}");
            let (retained_topic, deleted_topic) = (name("stays"), name("goes"));
            kafka.topic(&retained_topic);
            kafka.topic(&deleted_topic);
            let mut producer = Producer::begin(&mut kafka, &name("id"), flow);
            assert_eq!(
                producer.produce(&mut kafka, &retained_topic, &["a"]),
                ErrorCode::None
            );
            // Sequence numbers are per partition.
            producer.sequence = 0;
            assert_eq!(
                producer.produce(&mut kafka, &deleted_topic, &["a"]),
                ErrorCode::None
            );
            delete(&mut kafka, &deleted_topic);
            if is_recreated {
                kafka.topic(&deleted_topic);
            }
            assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
            eventually_within(TIMEOUT, "the last stable offset", || {
                end_for(&mut kafka, &retained_topic, COMMITTED) == 2
            });
            if !is_recreated {
                kafka.topic(&deleted_topic);
            }
            // The old topic must not block readers of the new one, although a marker may have
            // arrived.
            kafka.produce(&deleted_topic, 0, batch(&["plain"]));
            let end = end_for(&mut kafka, &deleted_topic, 0);
            assert_eq!(end_for(&mut kafka, &deleted_topic, COMMITTED), end);
            let next = producer.produce(&mut kafka, &retained_topic, &["b"]);
            assert_eq!(next, ErrorCode::None, "the next transaction begins");
            assert_eq!(producer.end(&mut kafka, false), ErrorCode::None);
        }
    }
}

fn set_level(kafka: &mut Kafka, max_version_level: i16) {
    let request = UpdateFeaturesRequest {
        feature_updates: vec![FeatureUpdateKey {
            feature: "transaction.version".to_owned(),
            max_version_level,
            // Kafka's codes for an upgrade and a safe downgrade.
            upgrade_type: if max_version_level == 2 { 1 } else { 2 },
            ..Default::default()
        }],
        ..Default::default()
    };
    match kafka.call(1, request) {
        Response::UpdateFeatures(response) => {
            assert_eq!(
                (response.error_code, response.results[0].error_code),
                (0, 0)
            );
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_transaction_version_changes_under_tv1_and_tv2_producers() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut producers =
        Flow::ALL.map(|flow| Producer::begin(&mut kafka, &format!("{flow:?}"), flow));
    for round in 0..12 {
        for producer in &mut producers {
            assert_eq!(producer.produce(&mut kafka, "t", &["a"]), ErrorCode::None);
        }
        set_level(&mut kafka, [2, 1, 0][round % 3]);
        for producer in &mut producers {
            assert_eq!(producer.produce(&mut kafka, "t", &["b"]), ErrorCode::None);
            assert_eq!(producer.end(&mut kafka, round % 4 > 0), ErrorCode::None);
        }
    }
    eventually_within(TIMEOUT, "the last stable offset", || {
        end_for(&mut kafka, "t", COMMITTED) == end_for(&mut kafka, "t", 0)
    });
    // A client that switches transaction versions first requests a new epoch.
    for mut producer in producers {
        let other = match producer.flow {
            Flow::Tv1 => Flow::Tv2,
            Flow::Tv2 => Flow::Tv1,
        };
        let before = (producer.pid, producer.epoch);
        let response = super::producer::init(&mut kafka, &producer.id, before, 60_000);
        assert_eq!(response.error_code, 0);
        (producer.pid, producer.epoch) = (response.producer_id, response.producer_epoch);
        (producer.flow, producer.sequence) = (other, 0);
        assert_eq!(producer.produce(&mut kafka, "t", &["c"]), ErrorCode::None);
        assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
    }
}

#[test]
fn a_transaction_ends_on_added_partitions_without_writes() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut producer = Producer::begin(&mut kafka, "id", Flow::Tv1);
    for committed in [false, true] {
        let added = loop {
            match producer.add(&mut kafka, "t", &[0]) {
                ErrorCode::ConcurrentTransactions => {}
                code => break code,
            }
        };
        assert_eq!(added, ErrorCode::None);
        assert_eq!(producer.end(&mut kafka, committed), ErrorCode::None);
    }
    assert_eq!(producer.produce(&mut kafka, "t", &["a"]), ErrorCode::None);
    assert_eq!(end_for(&mut kafka, "t", COMMITTED), 2, "two markers");
    assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
    eventually_within(TIMEOUT, "the last stable offset", || {
        end_for(&mut kafka, "t", COMMITTED) == 4
    });
}
