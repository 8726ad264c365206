//! Tests queues, dead letters and delays with the native client.

use std::time::Duration;

use millrace_client::{
    Client, CommitOffset, CommittedOffset, ErrorCode, Offset, OffsetSpec, ProducerRecord,
    QueueConsumer, QueueCounts, QueueOptions, QueueRecord,
};
use millrace_model::{BatchBuilder, BatchSpec, Compression, Timestamp};
use millrace_testkit::client::{Kafka, base_time};
use tokio::time::{sleep, timeout};

use crate::rig::{Rig, consume_all, log_of, produce, producer, texts};

/// Shorter than a lock, so that no test passes because a lock expires.
const TIMEOUT: Duration = Duration::from_secs(25);

/// Creates a share group that starts at the beginning of a topic and has a dead-letter topic.
pub(crate) async fn create_group(client: &Client, group: &str, topic: &str) {
    let dead_letter_topic = format!("dlq.{topic}");
    client
        .create_topic(
            &dead_letter_topic,
            Some(1),
            &[("errors.deadletterqueue.group.enable", "true")],
        )
        .await
        .unwrap();
    client
        .alter_queue(
            group,
            &[(
                "errors.deadletterqueue.topic.name",
                Some(&dead_letter_topic),
            )],
        )
        .await
        .unwrap();
    client
        .reset_queue(group, topic, vec![(0, OffsetSpec::Earliest)])
        .await
        .unwrap();
}

async fn start(records: u32) -> (Rig, Client) {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("jobs", Some(1), &[]).await.unwrap();
    create_group(&client, "workers", "jobs").await;
    produce(
        &producer(&client, "jobs").await,
        (0..records).map(|it| it.to_string()),
    )
    .await;
    (rig, client)
}

async fn join(client: &Client) -> QueueConsumer {
    client
        .queue_consumer(QueueOptions::new("workers").topic("jobs"))
        .await
        .unwrap()
}

async fn receive(queue: &mut QueueConsumer) -> QueueRecord {
    timeout(TIMEOUT, queue.receive()).await.unwrap().unwrap()
}

async fn counts(client: &Client) -> QueueCounts {
    QueueCounts::total(&client.describe_queue("workers").await.unwrap())
}

/// Rejects records and waits for their dead letters.
async fn reject(client: &Client, records: usize) {
    let mut queue = join(client).await;
    for _ in 0..records {
        receive(&mut queue).await.reject();
    }
    queue.close().await;
    let written = async {
        while counts(client).await.lag() > 0 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, written).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_end_with_the_consumer_or_its_connection() {
    let (rig, client) = start(1).await;
    let other = rig.client().await;
    let (mut first, mut second, mut third) =
        (join(&other).await, join(&client).await, join(&client).await);
    let lost = receive(&mut first).await;
    assert_eq!(counts(&client).await.in_flight, 1);
    other.close().await;
    assert_eq!(receive(&mut second).await.delivery_count, 2);
    assert!(lost.accept().await.is_err());
    drop(second);
    receive(&mut third).await.release().await.unwrap();
    assert_eq!(counts(&client).await.retried, 1);
    let last = receive(&mut third).await;
    assert_eq!(last.delivery_count, 4);
    let (renewed, accepted) = (last.renew(), last.accept());
    assert_eq!((renewed.await, accepted.await), (Ok(()), Ok(())));
    assert_eq!(counts(&client).await, QueueCounts::default());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_receive_loses_no_record() {
    let (_rig, client) = start(200).await;
    let (mut queue, mut seen) = (join(&client).await, Vec::new());
    while seen.len() < 200 {
        match futures_lite::future::poll_once(queue.receive())
            .await
            .transpose()
            .unwrap()
        {
            Some(job) => {
                seen.push((job.record.offset.0, job.delivery_count));
                job.accept();
            }
            None => sleep(Duration::from_millis(1)).await,
        }
    }
    assert_eq!(seen, Vec::from_iter((0..200).map(|offset| (offset, 1))));
    queue.close().await;
    assert_eq!(counts(&client).await, QueueCounts::default());
}

#[tokio::test]
async fn an_invalid_acknowledgement_does_not_fail_those_sent_with_it() {
    let (_rig, client) = start(3).await;
    client
        .alter_queue(
            "workers",
            &[("share.renew.acknowledge.enable", Some("false"))],
        )
        .await
        .unwrap();
    let mut queue = join(&client).await;
    let jobs = (
        receive(&mut queue).await,
        receive(&mut queue).await,
        receive(&mut queue).await,
    );
    let results = (jobs.0.accept(), jobs.1.renew(), jobs.2.accept());
    assert_eq!(
        results.1.await.unwrap_err().code(),
        ErrorCode::InvalidRecordState
    );
    assert_eq!((results.0.await, results.2.await), (Ok(()), Ok(())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_redrive_repeats_no_record() {
    let (mut rig, client) = start(3).await;
    reject(&client, 3).await;
    let (producer_id, _) = client.init_producer_id().await.unwrap();
    // The first run finds a step that appended nothing, and the second one that appended all.
    for _ in 0..2 {
        let client = rig.client().await;
        let committed = CommittedOffset {
            offset: Offset(0),
            leader_epoch: None,
            metadata: format!("{} 3", producer_id.0),
        };
        let step = CommitOffset {
            topic: "dlq.jobs".to_owned(),
            partition: 0,
            committed,
        };
        client
            .reset_group_offsets("__redrive.workers", vec![step])
            .await
            .unwrap();
        assert_eq!(client.redrive("workers", false).await.unwrap().sent, 3);
        assert_eq!(
            texts(&consume_all(&client, "jobs").await),
            ["0", "1", "2", "0", "1", "2"]
        );
        rig.shut_down();
        rig.restart();
    }
    assert_eq!(
        rig.client()
            .await
            .redrive("workers", false)
            .await
            .unwrap()
            .sent,
        0
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_copy_can_redrive_a_deleted_record() {
    let (_rig, client) = start(1).await;
    reject(&client, 1).await;
    client
        .alter_queue(
            "workers",
            &[("errors.deadletterqueue.copy.record.enable", Some("true"))],
        )
        .await
        .unwrap();
    let record = ProducerRecord::new(&b"\xff\0"[..])
        .with_key("key")
        .with_header("trace", "7");
    producer(&client, "jobs")
        .await
        .deliver(record.clone())
        .await
        .unwrap();
    reject(&client, 1).await;
    client
        .delete_records(log_of(&client, "jobs", 0).await, None)
        .await
        .unwrap();

    assert_eq!(
        client.redrive("workers", false).await.unwrap_err().code(),
        ErrorCode::InvalidRecord
    );
    assert_eq!(
        client
            .dead_letters("workers", None)
            .await
            .unwrap()
            .letters
            .len(),
        2
    );
    let result = client.redrive("workers", true).await.unwrap();
    assert_eq!((result.sent, result.skipped), (1, 1));
    let redriven = consume_all(&client, "jobs").await.remove(0);
    assert_eq!(
        (redriven.key, redriven.value, redriven.headers),
        (record.key, record.value, record.headers)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_fits_only_compressed_is_copied_and_redriven() {
    let (rig, client) = start(0).await;
    let copy = [("errors.deadletterqueue.copy.record.enable", Some("true"))];
    client.alter_queue("workers", &copy).await.unwrap();
    let values = [
        "before".to_owned(),
        "j".repeat(1_500_000),
        "after".to_owned(),
    ];
    let mut builder = BatchBuilder::new();
    for value in &values {
        builder
            .append(None, Some(value.as_bytes()), [], Timestamp(base_time()))
            .unwrap();
    }
    let spec = BatchSpec {
        compression: Compression::Lz4,
        ..BatchSpec::default()
    };
    Kafka::connect(rig.broker().kafka().unwrap()).produce(
        "jobs",
        0,
        builder.build(&spec).unwrap().into(),
    );
    reject(&client, 3).await;
    client
        .delete_records(log_of(&client, "jobs", 0).await, None)
        .await
        .unwrap();
    assert_eq!(client.redrive("workers", false).await.unwrap().sent, 3);
    assert_eq!(texts(&consume_all(&client, "jobs").await), values);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_cannot_redirect_a_redrive() {
    let (_rig, client) = start(0).await;
    client.create_topic("payments", Some(1), &[]).await.unwrap();
    let mut letter = ProducerRecord::new("value");
    for (name, value) in [
        ("group", "workers"),
        ("topic", "payments"),
        ("partition", "0"),
        ("offset", "0"),
        ("delivery.count", "1"),
    ] {
        letter = letter.with_header(format!("__dlq.errors.{name}"), value);
    }
    producer(&client, "dlq.jobs")
        .await
        .deliver(letter)
        .await
        .unwrap();
    assert_eq!(client.redrive("workers", true).await.unwrap().skipped, 1);
    assert_eq!(consume_all(&client, "payments").await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_is_rejected_on_a_topic_that_would_ignore_it() {
    let (_rig, client) = start(0).await;
    let record = ProducerRecord::new("later").deliver_after(Duration::from_secs(60));
    let error = producer(&client, "jobs")
        .await
        .deliver(record)
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("delivery.delay.max.ms"),
        "{error}"
    );
}
