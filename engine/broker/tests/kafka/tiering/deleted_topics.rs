//! Tests the grace period, restore and purge of deleted topics.

use millrace_testkit::delays::{delayed, visible};
use serde_json::json;

use super::restore_api::*;
use super::*;

#[test]
fn a_topic_deleted_during_an_outage_is_purged_later_and_its_successor_is_untouched() {
    let store = Store::new();
    let mut rig = store.broker_with(|config| {
        config.remote_deleted_topic_retention = Period(Duration::from_millis(100))
    });
    let old = uploaded_topic(&rig, "t", 40);
    store.begin_outage();
    delete(&rig, "t");
    create(&mut connect(&rig), "t", 1, &[]);
    fill(&mut connect(&rig), "t", 0, 0..60);
    rig.shut_down();
    store.end_outage();
    assert!(objects(&store, &old).len() > 2);
    rig.restart();
    eventually("the purge", || {
        objects(&store, &old).is_empty() && stored_topic(&rig, &old).is_null()
    });
    assert_rejected(
        &rig,
        "topic",
        &json!({"topic": "t", "new_name": "u"}),
        "no usable topic",
    );
    wait_evicted(&mut connect(&rig), "t", 0, 30);
    assert_filled(&mut connect(&rig), "t", 0, 0..60);
}

#[test]
fn a_deleted_topic_is_restored_and_keeps_new_records_over_a_restart() {
    let store = Store::new();
    let mut rig = store.broker();
    let id = uploaded_topic(&rig, "t", 40);
    delete(&rig, "t");
    eventually("the tombstones", || {
        stored_topic(&rig, &id)["purge_at_ms"].is_number()
    });
    let report = restore(&rig, "topic", &json!({"topic": "t"})).unwrap();
    assert_eq!(report["partitions"][0]["end_offset"], 40);
    assert!(report["partitions"][0]["last_timestamp"].is_number());
    assert_eq!(topic_id(&rig, "t"), id);
    assert!(
        api(&rig, "GET changes", "")
            .unwrap()
            .to_string()
            .contains("topic restore started")
    );
    store.begin_outage();
    fill(&mut connect(&rig), "t", 0, 40..48);
    rig.shut_down();
    store.end_outage();
    rig.restart();
    assert_filled(&mut connect(&rig), "t", 0, 0..48);
    wait_uploaded(&mut connect(&rig), "t", 0);
}

#[test]
fn a_topic_is_restored_immediately_after_each_deletion() {
    let store = Store::new();
    let rig = store.broker();
    uploaded_topic(&rig, "t", 4);
    for end in [4, 8, 12] {
        delete(&rig, "t");
        restore(&rig, "topic", &json!({"topic": "t"})).unwrap();
        fill(&mut connect(&rig), "t", 0, end..end + 4);
        wait_uploaded(&mut connect(&rig), "t", 0);
        assert_filled(&mut connect(&rig), "t", 0, 0..end + 4);
    }
}

#[test]
fn topics_with_the_same_name_are_restored_by_id() {
    let store = Store::new();
    let rig = store.broker();
    let first = uploaded_topic(&rig, "t", 8);
    delete(&rig, "t");
    uploaded_topic(&rig, "t", 4);
    assert_rejected(&rig, "topic", &json!({"topic": "t"}), "exists");
    delete(&rig, "t");
    assert_rejected(&rig, "topic", &json!({"topic": "t"}), "several topics");
    assert_rejected(
        &rig,
        "topic",
        &json!({"topic": "t", "new_name": "__cluster_metadata"}),
        "reserved",
    );
    assert_rejected(
        &rig,
        "topic",
        &json!({"topic": "t", "id": "x"}),
        "hexadecimal",
    );
    restore(
        &rig,
        "topic",
        &json!({"topic": "t", "id": first, "new_name": "u"}),
    )
    .unwrap();
    assert_filled(&mut connect(&rig), "u", 0, 0..8);
}

#[test]
fn a_restored_topic_delivers_new_delayed_records() {
    let store = Store::new();
    let rig = store.broker();
    let mut kafka = connect(&rig);
    create(&mut kafka, "t", 1, &[("delivery.delay.max.ms", "60000")]);
    kafka.produce("t", 0, delayed([("a", 0), ("b", 10)]));
    visible(&mut kafka, 0, 2);
    wait_uploaded(&mut kafka, "t", 0);
    delete(&rig, "t");
    restore(&rig, "topic", &json!({"topic": "t"})).unwrap();
    kafka.produce("t", 0, delayed([("c", 0), ("d", 10)]));
    assert_eq!(visible(&mut kafka, 0, 4), ["a", "b", "c", "d"]);
}
