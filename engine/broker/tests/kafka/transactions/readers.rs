//! Tests the records visible at each isolation level.

use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually_within;

use super::ends::TIMEOUT;
use super::producer::{COMMITTED, Flow, Producer, UNCOMMITTED, end_for, read, visible_values};
use crate::client::{Kafka, batch, batches};
use crate::rig::Rig;

#[test]
fn read_committed_sees_transactions_atomically() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    for flow in Flow::ALL {
        let topic = format!("{flow:?}");
        kafka.topic(&topic);
        let mut first = Producer::begin(&mut kafka, &format!("one-{flow:?}"), flow);
        let mut other = Producer::begin(&mut kafka, &format!("other-{flow:?}"), flow);
        assert_eq!(
            first.produce(&mut kafka, &topic, &["a", "b"]),
            ErrorCode::None
        );
        assert_eq!(other.produce(&mut kafka, &topic, &["x"]), ErrorCode::None);
        kafka.produce(&topic, 0, batch(&["plain"]));
        assert!(visible_values(&mut kafka, &topic, COMMITTED).is_empty());
        assert_eq!(
            visible_values(&mut kafka, &topic, UNCOMMITTED),
            ["a", "b", "x", "plain"]
        );
        assert_eq!(end_for(&mut kafka, &topic, COMMITTED), 0);
        assert_eq!(end_for(&mut kafka, &topic, UNCOMMITTED), 4);

        assert_eq!(first.end(&mut kafka, true), ErrorCode::None);
        eventually_within(TIMEOUT, "the last stable offset", || {
            end_for(&mut kafka, &topic, COMMITTED) == 2
        });
        assert_eq!(visible_values(&mut kafka, &topic, COMMITTED), ["a", "b"]);

        assert_eq!(other.end(&mut kafka, false), ErrorCode::None);
        eventually_within(TIMEOUT, "the last stable offset", || {
            end_for(&mut kafka, &topic, COMMITTED) == 6
        });
        assert_eq!(
            visible_values(&mut kafka, &topic, COMMITTED),
            ["a", "b", "plain"]
        );
        assert_eq!(
            visible_values(&mut kafka, &topic, UNCOMMITTED),
            ["a", "b", "x", "plain"]
        );
        let data = read(&mut kafka, &topic, 0, UNCOMMITTED);
        assert!(
            data.aborted_transactions.is_none(),
            "read_uncommitted gets no aborted transactions"
        );
    }
}

#[test]
fn a_fetch_that_waits_is_woken_by_the_end_of_a_transaction() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let mut reader = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut producer = Producer::begin(&mut kafka, "id", Flow::Tv2);
    assert_eq!(producer.produce(&mut kafka, "t", &["a"]), ErrorCode::None);
    let mut request = crate::client::fetch_request("t", [(0, 0)]);
    request.isolation_level = COMMITTED;
    let sent = reader.send(crate::client::FETCH, request);
    assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
    let (received, response) = reader.receive(millrace_kafka::ApiKey::Fetch, crate::client::FETCH);
    assert_eq!(sent, received);
    let data = crate::client::fetched(response)
        .responses
        .remove(0)
        .partitions
        .remove(0);
    assert_eq!(batches(&data).len(), 2, "the record and the marker");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn native_consumers_see_committed_records() {
    let rig = Rig::start();
    let client = rig.client().await;
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let mut producer = Producer::begin(&mut kafka, "id", Flow::Tv2);
    for (value, committed) in [("a", true), ("b", false), ("c", true)] {
        assert_eq!(
            producer.produce(&mut kafka, "t", &[value, value]),
            ErrorCode::None
        );
        assert_eq!(producer.end(&mut kafka, committed), ErrorCode::None);
    }
    kafka.produce("t", 0, batch(&["plain"]));
    eventually_within(TIMEOUT, "the last stable offset", || {
        end_for(&mut kafka, "t", COMMITTED) == 10
    });
    let consumed = crate::rig::consume_all(&client, "t").await;
    assert_eq!(crate::rig::texts(&consumed), ["a", "a", "c", "c", "plain"]);
}
