//! Tests transactions that are ended by their producer, another producer or a timeout, including
//! across restarts.

use std::time::Duration;

use millrace_kafka::{
    DescribeTransactionsRequest, ListTransactionsRequest, Response, WritableTxnMarker,
    WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually_within;

use super::producer::{COMMITTED, Flow, Producer, UNCOMMITTED, end_for, init};
use crate::client::Kafka;
use crate::rig::Rig;

/// A longer wait could be ended by the timeout of a transaction.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn a_retried_end_txn_gets_the_same_response() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    for flow in Flow::ALL {
        let mut producer = Producer::begin(&mut kafka, &format!("{flow:?}"), flow);
        assert_eq!(producer.produce(&mut kafka, "t", &["a"]), ErrorCode::None);
        let first = producer.try_end(&mut kafka, true);
        assert_eq!(first.error_code, 0);
        let mut retry = producer.try_end(&mut kafka, true);
        while retry.error_code == ErrorCode::ConcurrentTransactions as i16 {
            retry = producer.try_end(&mut kafka, true);
        }
        assert_eq!(retry, first);
    }
}

#[test]
fn taking_over_an_id_fences_its_producer_and_aborts_its_transaction() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    for flow in Flow::ALL {
        let (topic, id) = (format!("{flow:?}"), format!("id-{flow:?}"));
        kafka.topic(&topic);
        let mut first = Producer::begin(&mut kafka, &id, flow);
        assert_eq!(
            (first.epoch, first.produce(&mut kafka, &topic, &["a"])),
            (0, ErrorCode::None)
        );
        let mut second = Producer::begin(&mut kafka, &id, flow);
        assert_eq!(second.pid, first.pid);
        assert!(second.epoch > first.epoch);
        eventually_within(TIMEOUT, "the last stable offset", || {
            end_for(&mut kafka, &topic, COMMITTED) == 2
        });
        let late = first.batch(&["late"]);
        let code = first.send(&mut kafka, flow.produce_version(), &topic, late);
        assert_eq!(code, ErrorCode::InvalidProducerEpoch);
        assert_eq!(first.end(&mut kafka, true), ErrorCode::ProducerFenced);
        assert_eq!(second.produce(&mut kafka, &topic, &["b"]), ErrorCode::None);
        assert_eq!(second.end(&mut kafka, true), ErrorCode::None);
    }
}

#[test]
fn a_transaction_that_is_open_for_too_long_is_aborted() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut producer = Producer::try_begin(&mut kafka, "id", Flow::Tv2, 100).unwrap();
    assert_eq!(producer.produce(&mut kafka, "t", &["a"]), ErrorCode::None);
    eventually_within(TIMEOUT, "the last stable offset", || {
        end_for(&mut kafka, "t", COMMITTED) == 2
    });
    let late = producer.batch(&["late"]);
    let code = producer.send(&mut kafka, 12, "t", late);
    assert_eq!(code, ErrorCode::InvalidProducerEpoch);
    assert_eq!(producer.end(&mut kafka, true), ErrorCode::ProducerFenced);
    // After an abort, the producer continues with the next epoch.
    assert_eq!(producer.end(&mut kafka, false), ErrorCode::None);
    assert_eq!(producer.produce(&mut kafka, "t", &["b"]), ErrorCode::None);
    assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
    for invalid_timeout in [0, -1, 900_001] {
        let rejected = Producer::try_begin(&mut kafka, "id", Flow::Tv2, invalid_timeout);
        assert_eq!(rejected.err(), Some(ErrorCode::InvalidTransactionTimeout));
    }
}

#[test]
fn a_restart_keeps_open_transactions_and_completes_prepared_ones() {
    let mut rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut open = Producer::begin(&mut kafka, "open", Flow::Tv2);
    let mut ending = Producer::begin(&mut kafka, "ending", Flow::Tv1);
    assert_eq!(open.produce(&mut kafka, "t", &["a"]), ErrorCode::None);
    assert_eq!(ending.produce(&mut kafka, "t", &["b"]), ErrorCode::None);
    assert_eq!(ending.end(&mut kafka, true), ErrorCode::None);
    rig.shut_down();
    rig.restart();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    assert_eq!(
        end_for(&mut kafka, "t", COMMITTED),
        0,
        "the first transaction is open"
    );
    assert_eq!(open.produce(&mut kafka, "t", &["c"]), ErrorCode::None);
    assert_eq!(open.end(&mut kafka, true), ErrorCode::None);
    // The marker of the transaction that was ending may be duplicated.
    eventually_within(TIMEOUT, "the end of the transaction", || {
        let end = end_for(&mut kafka, "t", UNCOMMITTED);
        end >= 5 && end_for(&mut kafka, "t", COMMITTED) == end
    });
    let meta = std::fs::read_to_string(rig.data_dir().join("meta.properties")).unwrap();
    assert!(
        meta.starts_with("version=2\n"),
        "the version must block earlier releases: {meta}"
    );
}

#[test]
fn a_retry_after_a_lost_response_gets_the_same_epoch() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let first = init(&mut kafka, "id", (-1, -1), 60_000);
    let before = (first.producer_id, first.producer_epoch);
    let next = init(&mut kafka, "id", before, 60_000);
    assert_eq!((next.error_code, next.producer_epoch), (0, 1));
    assert_eq!(init(&mut kafka, "id", before, 60_000), next);
    let unknown = init(&mut kafka, "id", (first.producer_id, 7), 60_000);
    assert_eq!(unknown.error_code, ErrorCode::ProducerFenced as i16);
}

#[test]
fn administrators_can_list_and_abort_transactions() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut producer = Producer::begin(&mut kafka, "id", Flow::Tv1);
    assert_eq!(producer.produce(&mut kafka, "t", &["a"]), ErrorCode::None);
    let listed = match kafka.call(0, ListTransactionsRequest::default()) {
        Response::ListTransactions(listed) => listed.transaction_states,
        other => panic!("{other:?}"),
    };
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].transaction_state, "Ongoing");
    let request = DescribeTransactionsRequest {
        transactional_ids: vec!["id".to_owned(), "none".to_owned()],
    };
    let described = match kafka.call(0, request) {
        Response::DescribeTransactions(described) => described.transaction_states,
        other => panic!("{other:?}"),
    };
    assert_eq!(described[0].topics[0].partitions, [0]);
    let unknown = ErrorCode::TransactionalIdNotFound as i16;
    assert_eq!(described[1].error_code, unknown);
    let marker = |producer_epoch| WriteTxnMarkersRequest {
        markers: vec![WritableTxnMarker {
            producer_id: producer.pid,
            producer_epoch,
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic {
                name: "t".to_owned(),
                partition_indexes: vec![0, 9],
            }],
            coordinator_epoch: 0,
            transaction_version: 0,
        }],
    };
    let mut write = |epoch| match kafka.call(1, marker(epoch)) {
        Response::WriteTxnMarkers(written) => {
            let partitions = &written.markers[0].topics[0].partitions;
            let codes = partitions.iter().map(|partition| partition.error_code);
            codes.map(ErrorCode::from_i16).collect::<Vec<_>>()
        }
        other => panic!("{other:?}"),
    };
    let missing = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(write(-1), [ErrorCode::InvalidProducerEpoch, missing]);
    assert_eq!(write(0), [ErrorCode::None, missing]);
    assert_eq!(end_for(&mut kafka, "t", COMMITTED), 2);
}
