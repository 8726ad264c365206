//! Tests validation, limits and restarts of delayed delivery.

use bytes::Bytes;
use millrace_client::ProducerRecord;
use millrace_model::delay_headers::{CURSOR, DELIVER_AFTER, DELIVER_AT, TICKET};
use millrace_model::{BatchSpec, Compression, ErrorCode, Offset};
use millrace_testkit::delays::{TOPIC, YEAR_MS, append, builder, create, delayed, visible};
use millrace_testkit::poll::eventually;
use millrace_testkit::transactional_producer::{Flow, Producer};

use crate::client::{Kafka, PRODUCE, compressed, keyed, produce_request, single_result};
use crate::metrics::metric;
use crate::rig::{Rig, consume_all, log_of, producer};

fn start(settings: &[(&str, &str)]) -> (Rig, Kafka) {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    create(&mut kafka, settings);
    (rig, kafka)
}

fn restart(rig: &mut Rig) -> Kafka {
    rig.shut_down();
    rig.restart();
    Kafka::connect(rig.broker().kafka().unwrap())
}

fn code(kafka: &mut Kafka, batch: Bytes) -> ErrorCode {
    let request = produce_request(-1, TOPIC, [(0, Some(batch))]);
    ErrorCode::from_i16(single_result(kafka.call(PRODUCE, request)).error_code)
}

#[test]
fn one_invalid_delay_rejects_its_batch_in_every_codec() {
    let (_rig, mut kafka) = start(&[]);
    // Other topics validate only a sample of the compressed batches after these.
    for _ in 0..70 {
        kafka.produce(TOPIC, 0, compressed(&["a"], Compression::Lz4));
    }
    let too_long = (YEAR_MS + 1).to_string();
    for headers in [
        &[(DELIVER_AFTER, "soon")][..],
        &[(DELIVER_AFTER, &too_long)],
        &[(DELIVER_AT, "9223372036854775807")],
        &[(DELIVER_AT, "1"), (DELIVER_AFTER, "1")],
    ] {
        for compression in Compression::ALL {
            let mut builder = builder([("valid", 0)]);
            append(&mut builder, "invalid", headers);
            let batch = builder.build(&BatchSpec {
                compression,
                ..BatchSpec::default()
            });
            let request = produce_request(-1, TOPIC, [(0, Some(batch.unwrap().into()))]);
            let rejected = single_result(kafka.call(PRODUCE, request));
            assert_eq!(rejected.error_code, ErrorCode::InvalidRecord as i16);
            assert_eq!(rejected.record_errors[0].batch_index, 1);
        }
    }
    assert_eq!(kafka.produce(TOPIC, 0, delayed([("last", 0)])), 70);
}

#[test]
fn the_limits_of_the_topic_apply_to_produced_and_delivered_records() {
    let (_rig, mut kafka) = start(&[("max.message.bytes", "1000"), ("cleanup.policy", "compact")]);
    let batch = |len| {
        keyed(
            &[(Some("k"), Some(&"v".repeat(len)))],
            &BatchSpec::default(),
        )
    };
    assert_eq!(
        code(&mut kafka, delayed([("no key", 0)])),
        ErrorCode::InvalidRecord
    );
    assert_eq!(code(&mut kafka, batch(1000)), ErrorCode::MessageTooLarge);
    assert_eq!(code(&mut kafka, batch(738)), ErrorCode::MessageTooLarge);
    assert_eq!(code(&mut kafka, batch(737)), ErrorCode::None);
    assert_eq!(visible(&mut kafka, 0, 1), ["v".repeat(737)]);
    assert!(kafka.fetch(TOPIC, 0, 0).records.into_bytes().len() <= 1000);
    let full = keyed(
        &[(Some("k"), Some(&*"v".repeat(450))); 2],
        &BatchSpec::default(),
    );
    assert_eq!(code(&mut kafka, full), ErrorCode::None);
}

#[test]
fn a_due_record_behind_an_open_transaction_is_reported_as_late() {
    let (rig, kafka) = &mut start(&[]);
    let mut open = Producer::begin(kafka, "open", Flow::Tv2);
    assert_eq!(open.produce(kafka, TOPIC, &["open"]), ErrorCode::None);
    kafka.produce(TOPIC, 0, delayed([("due", 1)]));
    let is_late = || metric(rig, "millrace_delayed_late_milliseconds") > 0;
    eventually("the late record", is_late);
    assert_eq!(open.end(kafka, false), ErrorCode::None);
    assert_eq!(visible(kafka, 0, 1), ["due"]);
    eventually("no late record", || !is_late());
}

#[test]
fn a_batch_that_expands_too_much_is_rejected() {
    let (_rig, mut kafka) = start(&[]);
    let batch = |len| compressed(&[&"v".repeat(len)], Compression::Zstd);
    assert_eq!(
        code(&mut kafka, batch(17 << 20)),
        ErrorCode::MessageTooLarge
    );
    let too_many = compressed(&vec![""; 131_073], Compression::Zstd);
    assert_eq!(code(&mut kafka, too_many), ErrorCode::MessageTooLarge);
    assert_eq!(code(&mut kafka, batch(500_000)), ErrorCode::None);
    assert_eq!(visible(&mut kafka, 0, 1)[0].len(), 500_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_native_producer_gets_tickets_and_cannot_forge_them_or_the_cursor() {
    let (mut rig, mut kafka) = start(&[]);
    let native = producer(&rig.client().await, TOPIC).await;
    let send = async |record| native.send(record).await.unwrap().await;
    let far_future = ProducerRecord::new("far").with_header(DELIVER_AFTER, YEAR_MS.to_string());
    send(far_future).await.unwrap();
    let forged = ProducerRecord::new("forged")
        .with_header(DELIVER_AFTER, "1")
        .with_header(CURSOR, "1;1000,9223372036854775807,1000")
        .with_header("own", "kept")
        .with_header(TICKET, "77");
    send(forged).await.unwrap();
    assert!(
        send(ProducerRecord::new("bad").with_header(DELIVER_AT, "x"))
            .await
            .is_err()
    );
    assert_eq!(visible(&mut kafka, 0, 1), ["forged"]);
    let headers = consume_all(&rig.client().await, TOPIC)
        .await
        .remove(0)
        .headers;
    let names: Vec<_> = headers.iter().map(|header| header.key.clone()).collect();
    assert_eq!(names, ["own", TICKET, CURSOR]);
    assert_eq!(headers[1].value, Some("1".into()));

    let mut kafka = restart(&mut rig);
    kafka.produce(TOPIC, 0, delayed([("after", 0)]));
    assert_eq!(visible(&mut kafka, 0, 2), ["forged", "after"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_records_causes_no_duplicate_delivery() {
    let (mut rig, mut kafka) = start(&[]);
    let client = rig.client().await;
    let log = log_of(&client, TOPIC, 0).await;
    kafka.produce(TOPIC, 0, delayed([("far", YEAR_MS), ("a", 0), ("b", 1)]));
    assert_eq!(visible(&mut kafka, 0, 2), ["a", "b"]);
    assert_eq!(client.delete_records(log, None).await.unwrap(), Offset(2));
    kafka.produce(TOPIC, 0, delayed([("c", 500)]));
    assert_eq!(visible(&mut restart(&mut rig), 2, 1), ["c"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delays_are_fixed_at_topic_creation() {
    let (rig, mut kafka) = start(&[]);
    let client = rig.client().await;
    kafka.topic("plain");
    let set = async |topic, value| {
        client
            .alter_topic(topic, None, &[("delivery.delay.max.ms", value)])
            .await
    };
    for (topic, value) in [(TOPIC, Some("0")), (TOPIC, None), ("plain", Some("5"))] {
        let error = set(topic, value).await.unwrap_err().to_string();
        assert!(error.contains("delivery.delay.max.ms"), "{error}");
    }
    set(TOPIC, Some("5")).await.unwrap();
    assert_eq!(
        code(&mut kafka, delayed([("a", 6)])),
        ErrorCode::InvalidRecord
    );

    client.alter_topic(TOPIC, Some(2), &[]).await.unwrap();
    kafka.produce(TOPIC, 1, delayed([("added", 5)]));
    eventually("the added partition", || {
        kafka.fetch(TOPIC, 1, 0).high_watermark == 1
    });

    let id = log_of(&client, TOPIC, 0).await.topic.to_string();
    let has_logs = || {
        let mut logs = std::fs::read_dir(rig.data_dir().join("logs"))
            .unwrap()
            .flatten();
        logs.any(|log| log.file_name().to_string_lossy().starts_with(&id))
    };
    assert!(has_logs());
    client.delete_topic(TOPIC).await.unwrap();
    eventually("the removal of all logs", || !has_logs());
}
