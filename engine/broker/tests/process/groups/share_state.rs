//! Tests the stored state of share-partitions across kills of the broker.

use std::process::Command;

use millrace_client::{Client, ConnectOptions, QueuePartition, Trust};
use millrace_kafka::Response;
use millrace_model::ErrorCode;
use millrace_net::tls::ServerIdentity;
use millrace_testkit::client::Kafka;
use millrace_testkit::poll::eventually;
use millrace_testkit::queue_worker::*;
use millrace_testkit::share_group::join;

use super::rig::Rig;
use super::write_failure::limit_files;

fn connect(rig: &Rig, group: &str) -> (Kafka, Worker) {
    let address = rig.kafka_address();
    (Kafka::connect(address), Worker::new(address, group, "a"))
}

#[tokio::main(flavor = "current_thread")]
async fn describe(rig: &Rig) -> Vec<QueuePartition> {
    let identity = ServerIdentity::in_data_dir(&rig.data_dir()).unwrap();
    let trust = Trust::Fingerprint(identity.fingerprint().0);
    let client = Client::connect(ConnectOptions::new(rig.quic_address(), trust)).await;
    client.unwrap().describe_queue("g").await.unwrap()
}

#[test]
fn confirmed_acknowledgements_survive_checkpoints_and_a_kill() {
    // A long group ID makes the log grow quickly.
    let (mut rig, busy) = (Rig::start(), "b".repeat(240));
    let (mut kafka, mut a) = connect(&rig, "g");
    create_group(&mut kafka, "g", &[]);
    create_group(&mut kafka, &busy, &[]);
    produce(&mut kafka, 0..500);
    assert_eq!(a.take(), [(0..500, 1)]);
    for (offsets, kind) in [(0..3, ACCEPT), (4..5, RELEASE), (6..499, REJECT)] {
        a.ack(offsets, kind).unwrap();
    }
    let (_, mut b) = connect(&rig, &busy);
    b.max_records = 1;
    for offset in 0..499 {
        assert_eq!(b.take(), [(offset..offset + 1, 1)]);
        b.ack(offset..offset + 1, ACCEPT).unwrap();
    }
    for (name, value) in [
        ("checkpoints_total", 1),
        ("records_accepted_total", 502),
        ("records_dead_total", 493),
        ("records_in_flight", 3),
        ("records_waiting", 2),
        ("records_retried", 1),
    ] {
        assert_eq!(
            rig.metric(&format!("millrace_share_{name}")),
            value,
            "{name}"
        );
    }
    rig.kill();
    rig.restart();
    assert_eq!(
        connect(&rig, "g").1.take(),
        [(3..4, 1), (4..5, 2), (5..6, 1), (499..500, 1)]
    );
    assert_eq!(connect(&rig, &busy).1.take(), [(499..500, 1)]);
    rig.stop();
}

#[test]
fn records_at_reassigned_offsets_are_delivered() {
    let mut rig = Rig::start();
    create_topic(
        &mut Kafka::connect(rig.kafka_address()),
        "t",
        &[],
        &[("write.caching", "true")],
    );
    let (mut kafka, mut a) = connect(&rig, "g");
    create_group(&mut kafka, "g", &[]);
    produce(&mut kafka, 0..5);
    a.take();
    a.ack(0..5, ACCEPT).unwrap();
    lose_records_of(&mut rig, |rig| {
        let (mut kafka, mut a) = connect(rig, "g");
        produce(&mut kafka, 5..10);
        assert_eq!(a.take(), [(5..10, 1)]);
        a.ack(5..10, ACCEPT).unwrap();
    });
    let (mut kafka, mut a) = connect(&rig, "g");
    produce(&mut kafka, 100..107);
    assert_eq!(a.take(), [(5..12, 1)]);
    assert_eq!(a.values[&5], "100");
}

#[test]
fn a_record_at_a_reassigned_offset_gets_its_own_dead_letter() {
    let mut rig = Rig::start();
    let mut kafka = Kafka::connect(rig.kafka_address());
    create_topic(&mut kafka, "t", &[], &[("write.caching", "true")]);
    create_topic(&mut kafka, "dlq.t", &[], &[ACCEPTS_DEAD_LETTERS]);
    create_group(&mut kafka, "g", &DEAD_LETTERS);
    produce(&mut kafka, 0..1);
    let reject = |rig: &Rig, values, count| {
        let (mut kafka, mut a) = connect(rig, "g");
        produce(&mut kafka, values);
        a.take();
        a.ack(1..2, REJECT).unwrap();
        letters(&mut kafka, count).pop().unwrap()
    };
    lose_records_of(&mut rig, |rig| drop(reject(rig, 1..2, 1)));
    assert_eq!(reject(&rig, 100..101, 2)["value"], "100");
}

/// Runs `work`, and then returns the partition to its earlier state, as a power loss can.
fn lose_records_of(rig: &mut Rig, work: impl FnOnce(&Rig)) {
    let topic = Kafka::connect(rig.kafka_address()).topic("t").topic_id;
    let log = rig.data_dir().join(format!("logs/{topic}-0"));
    let flushed = rig.data_dir().with_file_name("flushed");
    rig.stop();
    let copied = Command::new("cp").arg("-r").args([&log, &flushed]).status();
    assert!(copied.unwrap().success());
    rig.restart();
    work(rig);
    rig.kill();
    std::fs::remove_dir_all(&log).unwrap();
    std::fs::rename(&flushed, &log).unwrap();
    rig.restart();
}

#[test]
fn a_group_whose_initialization_was_lost_restarts_at_the_first_record() {
    let mut rig = Rig::start();
    let (mut kafka, mut a) = connect(&rig, "kept");
    create_group(&mut kafka, "kept", &[]);
    produce(&mut kafka, 0..5);
    a.take();
    a.ack(0..2, ACCEPT).unwrap();
    let topic = kafka.topic("t").topic_id;
    let log = rig.data_dir().join(format!("logs/{topic}-0.share-state"));
    let stale = rig.data_dir().with_file_name("stale");
    rig.stop();
    let copied = Command::new("cp").arg("-r").args([&log, &stale]).status();
    assert!(copied.unwrap().success());

    rig.restart();
    let (mut kafka, mut a) = connect(&rig, "g");
    create_group(&mut kafka, "g", &[]);
    a.take();
    a.ack(0..3, ACCEPT).unwrap();
    rig.stop();
    std::fs::remove_dir_all(&log).unwrap();
    std::fs::rename(&stale, &log).unwrap();

    rig.restart();
    let (mut kafka, mut a) = connect(&rig, "g");
    assert_eq!(progress(&mut kafka), (-1, -1));
    let error = describe(&rig).remove(0).offsets.unwrap_err();
    assert!(error.message.contains("was lost"), "{error:?}");
    assert_eq!(a.take(), [(0..5, 1)]);
    a.ack(0..4, ACCEPT).unwrap();
    assert_eq!(progress(&mut kafka), (4, 1));
    assert_eq!(connect(&rig, "kept").1.take()[0].0, 2..5);
}

#[test]
fn a_late_initialization_starts_at_the_time_of_the_join() {
    let mut rig = Rig::start();
    let (mut kafka, _) = connect(&rig, "g");
    (0..9).for_each(|it| produce(&mut kafka, 3 * it..3 * it + 3));
    let topic = kafka.topic("t").topic_id;
    // This file prevents the creation of the share log.
    let blocker = rig.data_dir().join(format!("logs/{topic}-0.share-state"));
    std::fs::write(&blocker, "").unwrap();
    eventually("the join", || match kafka.call(1, join("g", "t")) {
        Response::ShareGroupHeartbeat(it) => (it.error_code == 0).then_some(()),
        other => panic!("{other:?}"),
    });
    (9..20).for_each(|it| produce(&mut kafka, 3 * it..3 * it + 3));
    assert!(describe(&rig)[0].offsets.is_err());
    rig.kill();
    std::fs::remove_file(&blocker).unwrap();
    rig.restart();
    let (mut kafka, mut a) = connect(&rig, "g");
    assert_eq!(a.take()[0].0.start, 27);
    assert_eq!(progress(&mut kafka), (27, 33));
}

#[test]
fn the_dead_letter_topic_is_created_if_the_broker_allows_it() {
    let file = tempfile::NamedTempFile::with_suffix(".properties").unwrap();
    std::fs::write(
        &file,
        "errors.deadletterqueue.auto.create.topics.enable=true",
    )
    .unwrap();
    let rig = Rig::start_with(&[("config", file.path().to_str().unwrap())]);
    let (mut kafka, mut a) = connect(&rig, "g");
    create_group(&mut kafka, "g", &DEAD_LETTERS[..1]);
    produce(&mut kafka, 0..1);
    a.take();
    a.ack(0..1, REJECT).unwrap();
    let letter = &letters(&mut kafka, 1)[0];
    assert_eq!(
        (&*letter["__dlq.errors.offset"], letter.get("value")),
        ("0", None)
    );
}

#[test]
fn a_failed_write_confirms_nothing_and_pauses_delivery() {
    let mut rig = Rig::start();
    let (mut kafka, mut a) = connect(&rig, "g");
    create_group(&mut kafka, "g", &[]);
    produce(&mut kafka, 0..3);
    a.max_records = 2;
    a.take();
    a.ack(0..1, ACCEPT).unwrap();
    limit_files(rig.pid(), 0);
    for _ in 0..2 {
        assert_eq!(a.ack(1..2, ACCEPT), Err(ErrorCode::KafkaStorageError));
    }
    a.send_fetch(0);
    assert_eq!(a.receive_fetch(), Err(ErrorCode::KafkaStorageError));
    rig.kill();
    rig.restart();
    assert_eq!(connect(&rig, "g").1.take(), [(1..3, 1)]);
}
