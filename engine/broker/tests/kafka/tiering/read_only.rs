//! Tests reading a topic from another cluster's store.

use millrace_model::BatchSpec;
use millrace_testkit::client::{end_of, keyed, with_keys};
use millrace_testkit::queue_worker::{self, Worker};

use super::reads::{accept, api, browse_offsets};
use super::*;
use crate::rig::{consume_all, texts};

/// Starts a cluster that has the topic `t` of this store as a read-only topic.
fn start_with_attached_topic(store: &Store) -> Rig {
    let rig = store.reader("other");
    api(
        &rig,
        "storage/restore-topic",
        r#"{"topic": "t", "source": "other"}"#,
    );
    let kafka = &mut connect(&rig);
    eventually("the topic", || offset(kafka, "t", 0, LATEST) >= 0);
    rig
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_readers_follow_the_owner_and_write_nothing() {
    let store = Store::new();
    let mut owner = store.broker();
    let writer = &mut connect(&owner);
    create(writer, "t", 2, &[]);
    fill(writer, "t", 0, 0..40);
    wait_uploaded(writer, "t", 0);
    let mut rig = start_with_attached_topic(&store);
    let kafka = &mut connect(&rig);
    assert_filled(kafka, "t", 0, 0..40);
    assert_eq!(offset(kafka, "t", 1, LATEST), 0);
    queue_worker::create_group(kafka, "g", &[]);
    let mut worker = Worker::new(rig.broker().kafka().unwrap(), "g", "m");
    accept(&mut worker, 0..40);
    assert!(worker.poll().is_empty());

    fill(writer, "t", 0, 40..80);
    accept(&mut worker, 40..80);
    fill(writer, "t", 0, 80..100);
    assert_filled(kafka, "t", 0, 92..100);
    queue_worker::delete_records(writer, 20);
    eventually("the log start", || offset(kafka, "t", 0, EARLIEST) == 20);
    assert_eq!(
        kafka.fetch("t", 0, 0).error_code,
        ErrorCode::OffsetOutOfRange as i16
    );

    owner.shut_down();
    // Makes the writes fail that the owner has not waited for.
    fs::rename(
        store.path().join(".staging"),
        store.path().join(".cancelled"),
    )
    .unwrap();
    let objects = || {
        Vec::from_iter(
            store
                .keys()
                .into_iter()
                .map(|key| fs::read(store.path().join(key)).ok()),
        )
    };
    rig.shut_down();
    let before = objects();
    rig.restart();
    let kafka = &mut connect(&rig);
    assert_filled(kafka, "t", 0, 20..100);
    let data = kafka.fetch("t", 0, 20);
    assert_eq!(
        (
            data.log_start_offset,
            data.last_stable_offset,
            data.high_watermark
        ),
        (20, 100, 100)
    );
    assert_eq!(offset(kafka, "t", 0, 0), 20);
    assert_eq!(browse_offsets(&rig, "from=newest&limit=1"), [99]);
    accept(
        &mut Worker::new(rig.broker().kafka().unwrap(), "g", "m"),
        80..100,
    );
    let read = texts(&consume_all(&rig.client().await, "t").await);
    assert!(read.into_iter().eq((20..100).map(value)));
    assert!(objects() == before);
}

#[test]
fn cached_values_disappear_when_the_owner_compacts_them() {
    let store = Store::new();
    let owner = store.broker();
    let writer = &mut connect(&owner);
    create(
        writer,
        "t",
        1,
        &[
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "0"),
            ("segment.ms", "100"),
        ],
    );
    let mut write = |key, value| {
        writer.produce("t", 0, keyed(&[(Some(key), value)], &BatchSpec::default()));
        wait_uploaded(writer, "t", 0);
    };
    write("a", Some("deleted"));
    write("b", Some("old"));
    let rig = start_with_attached_topic(&store);
    let kafka = &mut connect(&rig);
    let mut values = |end| {
        let (mut next, mut values) = (0, Vec::new());
        eventually("all records", || {
            let data = kafka.fetch("t", 0, next as i64);
            assert_eq!(data.error_code, 0);
            if !data.records.is_empty() {
                values.extend(with_keys(&data).into_iter().filter_map(|it| it.2));
                next = end_of(&data);
            }
            next >= end
        });
        values
    };
    assert_eq!(values(2), ["deleted", "old"]);
    write("a", None);
    write("b", Some("new"));
    eventually("the compaction", || values(4) == ["new"]);
}
