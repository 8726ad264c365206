//! Tests dead letters and redrives together with other features.

use millrace_client::Client;
use millrace_model::{BatchSpec, ErrorCode};

use super::consumer::*;
use crate::client::keyed;
use crate::listeners::eventually;
use crate::logins::connect;
use crate::rig::Rig;

const ACCEPTS_LETTERS: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");

/// Creates the topic `t` with `settings`, and gives the group `g` a dead-letter topic.
async fn start_queue(settings: &[(&str, &str)]) -> (Rig, Client) {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(1), settings).await.unwrap();
    client
        .create_topic("dlq.t", Some(1), &[ACCEPTS_LETTERS])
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
    let mut letters = || kafka.fetch("dlq.t", 0, 0).high_watermark;
    let (before, mut consumer) = (letters(), ShareConsumer::new(rig, "rejecting", &[0]));
    let (last, _) = consumer.take(values.len()).pop().unwrap();
    assert_eq!(
        consumer.acknowledge(0, &[(0, last, &[REJECT])]),
        ErrorCode::None
    );
    eventually("the letters", || letters() > before + last);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_and_redriven_records_respect_the_record_limit() {
    let (rig, client) = start_queue(&[]).await;
    reject(&rig, &["job"; 5]);
    assert_eq!(client.redrive("g", false).await.unwrap().sent, 5);
    reset(std::slice::from_ref(&rig), "other", "dlq.t", 1);
    for (group, topic) in [("g", "t"), ("other", "dlq.t")] {
        let mut consumer = ShareConsumer::on(connect(&rig), group, "a", topic, &[0]);
        consumer.next.share_acquire_mode = 0;
        assert_eq!(consumer.take(2).len(), 2, "{topic}");
    }
}
