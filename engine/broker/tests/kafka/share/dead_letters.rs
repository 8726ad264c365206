//! Tests dead letters and redrives together with other features.

use millrace_client::Client;
use millrace_model::{BatchBuilder, BatchSpec, ErrorCode};
use millrace_testkit::delays::append;
use millrace_testkit::poll::eventually;
use millrace_testkit::transactional_producer::{UNCOMMITTED, end_for};

use super::consumer::*;
use crate::client::{PRODUCE, keyed, produce_request, single_result};
use crate::listeners::cluster::start_three;
use crate::logins::connect;
use crate::rig::{Rig, consume_all, texts};

const ACCEPTS_DEAD_LETTERS: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");

/// Creates the topic `t` with `settings`, and gives the group `g` a dead-letter topic.
async fn start_queue(settings: &[(&str, &str)]) -> (Rig, Client) {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(1), settings).await.unwrap();
    client
        .create_topic("dlq.t", Some(1), &[ACCEPTS_DEAD_LETTERS])
        .await
        .unwrap();
    configure(&client, "topic.name", "dlq.t").await;
    (rig, client)
}

async fn configure(client: &Client, name: &str, value: &str) {
    let name = format!("errors.deadletterqueue.{name}");
    client
        .alter_queue("g", &[(&name, Some(value))])
        .await
        .unwrap();
}

/// Produces the first records of `t`, rejects them and waits for their letters.
fn reject(rig: &Rig, values: &[&str]) {
    let mut kafka = connect(rig);
    for value in values {
        kafka.produce(
            "t",
            0,
            keyed(&[(Some("k"), Some(value))], &BatchSpec::default()),
        );
    }
    reset(std::slice::from_ref(rig), "g", "t", 1);
    let mut letters = || end_for(&mut kafka, "dlq.t", UNCOMMITTED);
    let (before, mut consumer) = (letters(), ShareConsumer::new(rig, "rejecting", &[0]));
    let (last, _) = consumer.take(values.len()).pop().unwrap();
    assert_eq!(
        consumer.acknowledge(0, &[(0, last, &[REJECT])]),
        ErrorCode::None
    );
    eventually("the dead letters", || letters() > before + last);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_and_redriven_records_respect_the_record_limit() {
    let (rig, client) = start_queue(&[]).await;
    reject(&rig, &["job"; 5]);
    assert_eq!(client.redrive("g", false).await.unwrap().sent, 5);
    reset(std::slice::from_ref(&rig), "other", "dlq.t", 1);
    for (group, topic) in [("g", "t"), ("other", "dlq.t")] {
        let mut consumer = ShareConsumer::with_connection(connect(&rig), group, "a", topic, &[0]);
        consumer.next.share_acquire_mode = 0;
        assert_eq!(consumer.take(2).len(), 2, "{topic}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redrive_to_a_compacted_topic_must_be_enabled() {
    let (rig, client) = start_queue(&[("cleanup.policy", "compact")]).await;
    reject(&rig, &["old"]);
    let error = client.redrive("g", false).await.unwrap_err().to_string();
    assert!(error.contains("redrive.overwrite.enable"), "{error}");
    configure(&client, "redrive.overwrite.enable", "true").await;
    assert_eq!(client.redrive("g", false).await.unwrap().sent, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redrive_does_not_confuse_the_records_of_a_recreated_topic() {
    for (copy, skipped, expected) in [
        ("false", 1, &["new", "new"][..]),
        ("true", 0, &["new", "old", "new"]),
    ] {
        let (rig, client) = start_queue(&[]).await;
        configure(&client, "copy.record.enable", copy).await;
        reject(&rig, &["old"]);
        client.delete_topic("t").await.unwrap();
        client.create_topic("t", Some(1), &[]).await.unwrap();
        reject(&rig, &["new"]);
        assert_eq!(client.redrive("g", true).await.unwrap().skipped, skipped);
        assert_eq!(texts(&consume_all(&client, "t").await), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_dead_letter_on_another_broker_does_not_hide_later_ones() {
    let rigs = start_three(|config| config.offsets_topic_num_partitions = 1.try_into().unwrap());
    let client = rigs[0].client().await;
    let settings = [ACCEPTS_DEAD_LETTERS, ("max.message.bytes", "4000000")];
    client.create_topic("t", Some(1), &[]).await.unwrap();
    client
        .create_topic("dlq.t", Some(2), &settings)
        .await
        .unwrap();
    configure(&client, "topic.name", "dlq.t").await;
    reset(&rigs, "g", "t", 1);
    let headers = [
        ("__dlq.errors.group", "g"),
        ("__dlq.errors.topic", "t"),
        ("__dlq.errors.partition", "0"),
        ("__dlq.errors.offset", "0"),
        ("__dlq.errors.delivery.count", "1"),
    ];
    for partition in 0..2 {
        let mut builder = BatchBuilder::new();
        append(&mut builder, &"x".repeat(3 << 20), &headers);
        append(&mut builder, "small", &headers);
        let batch = builder.build(&BatchSpec::default()).unwrap();
        let request = produce_request(-1, "dlq.t", [(partition, Some(batch.into()))]);
        let accepts =
            |rig| single_result(connect(rig).call(PRODUCE, request.clone())).error_code == 0;
        eventually("the leader", || rigs.iter().any(accepts));
    }
    let result = client.redrive("g", true).await.unwrap();
    assert_eq!((result.sent, result.skipped), (2, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_delayed_record_is_redriven() {
    let (rig, client) = start_queue(&[
        ("max.message.bytes", "1000"),
        ("compression.type", "uncompressed"),
        ("delivery.delay.max.ms", "1"),
    ])
    .await;
    reject(&rig, &[&"v".repeat(737)]);
    assert_eq!(client.redrive("g", false).await.unwrap().sent, 1);
}
