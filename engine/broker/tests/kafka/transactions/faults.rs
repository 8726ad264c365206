//! Tests requests that are outside a transaction, too early, too late or out of order.

use millrace_kafka::ApiKey;
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually_within;

use super::producer::{Flow, Producer, end_for};
use crate::client::{Kafka, produce_request, single_result};
use crate::rig::Rig;

#[test]
fn a_partition_outside_the_transaction_rejects_records() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut producer = Producer::begin(&mut kafka, "id", Flow::Tv1);
    for (version, expected) in [
        (10, ErrorCode::InvalidTxnState),
        (11, ErrorCode::TransactionAbortable),
    ] {
        let batch = producer.batch(&["a"]);
        producer.sequence = 0;
        assert_eq!(producer.send(&mut kafka, version, "t", batch), expected);
    }
    assert_eq!(producer.add(&mut kafka, "t", &[0]), ErrorCode::None);
    let missing = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(producer.add(&mut kafka, "no such topic", &[0]), missing);
    let invalid_topic = ErrorCode::InvalidTopicException;
    assert_eq!(
        producer.add(&mut kafka, "__transaction_state", &[0]),
        invalid_topic
    );
    assert_eq!(producer.produce(&mut kafka, "t", &["a"]), ErrorCode::None);
    assert_eq!(end_for(&mut kafka, "t", 0), 1);
}

#[test]
fn a_request_names_the_transaction_of_its_batches() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut producer = Producer::begin(&mut kafka, "id", Flow::Tv2);
    let batch = producer.batch(&["a"]);
    let without_id = produce_request(-1, "t", [(0, Some(batch.clone()))]);
    let rejected = single_result(kafka.call(12, without_id));
    let code = ErrorCode::TransactionalIdAuthorizationFailed as i16;
    assert_eq!(rejected.error_code, code);
    // A batch stays non-transactional even if the request has a transactional id.
    let mut plain = produce_request(-1, "t", [(0, Some(crate::client::batch(&["plain"])))]);
    plain.transactional_id = Some("id".to_owned());
    assert_eq!(single_result(kafka.call(12, plain)).error_code, 0);
    assert_eq!(end_for(&mut kafka, "t", 1), 1);
    assert_eq!(producer.send(&mut kafka, 12, "t", batch), ErrorCode::None);
}

#[test]
fn pipelined_transactional_batches_keep_their_order() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut producer = Producer::begin(&mut kafka, "id", Flow::Tv2);
    for round in 0..20 {
        let sent: Vec<i32> = (0..5)
            .map(|at| {
                let batch = producer.batch(&[&format!("{round}-{at}")]);
                let mut request = produce_request(-1, "t", [(0, Some(batch))]);
                request.transactional_id = Some("id".to_owned());
                kafka.send(12, request)
            })
            .collect();
        let mut offsets = Vec::new();
        for sent in sent {
            let (received, response) = kafka.receive(ApiKey::Produce, 12);
            assert_eq!(received, sent);
            let stored = single_result(response);
            assert_eq!(stored.error_code, 0, "round {round}: {stored:?}");
            offsets.push(stored.base_offset);
        }
        let first = i64::from(round) * 6;
        assert_eq!(offsets, (first..first + 5).collect::<Vec<_>>());
        assert_eq!(producer.end(&mut kafka, round % 2 == 0), ErrorCode::None);
    }
}

#[test]
fn transactions_of_many_producers_share_a_partition() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let begin = |kafka: &mut Kafka, at| Producer::begin(kafka, &format!("id-{at}"), Flow::Tv2);
    let mut producers: Vec<Producer> = (0..50).map(|at| begin(&mut kafka, at)).collect();
    for producer in &mut producers {
        assert_eq!(producer.produce(&mut kafka, "t", &["a"]), ErrorCode::None);
    }
    for (at, producer) in producers.iter_mut().enumerate().rev() {
        assert_eq!(end_for(&mut kafka, "t", 1), 0);
        assert_eq!(producer.end(&mut kafka, at % 2 == 0), ErrorCode::None);
    }
    eventually_within(super::ends::TIMEOUT, "the last stable offset", || {
        end_for(&mut kafka, "t", 1) == 100
    });
}
