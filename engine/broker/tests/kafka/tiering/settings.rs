//! Tests the settings of tiered storage and their rejections.

use std::path::Path;

use super::*;
use crate::stored::unpack;

const ENABLE: (&str, &str) = ("remote.storage.enable", "true");

#[track_caller]
fn assert_rejected(outcome: Outcome, expected_text: &str) {
    let (code, message) = outcome.unwrap_err();
    assert_eq!(code, ErrorCode::InvalidConfig, "{message}");
    assert!(message.contains(expected_text), "{message}");
}

#[test]
fn a_broker_without_its_own_store_rejects_tiering() {
    let store = Store::new();
    let rig = store.reader("other");
    let kafka = &mut connect(&rig);
    assert_rejected(try_create(kafka, "t", 1, &[ENABLE]), "remote.storage.url");
    kafka.topic("t");
    assert_rejected(alter(kafka, "t", &[ENABLE]), "remote.storage.url");
    for internal in [
        ("remote.storage.activated", "true"),
        ("remote.storage.source", "other"),
    ] {
        assert_rejected(try_create(kafka, "u", 1, &[internal]), "no such setting");
        assert_rejected(alter(kafka, "t", &[internal]), "no such setting");
    }
    assert_eq!(fs::read_dir(store.path()).unwrap().count(), 0);
}

#[test]
fn conflicting_limits_are_rejected_only_with_tiering() {
    let store = Store::new();
    let rig = store.broker();
    let kafka = &mut connect(&rig);
    try_create(kafka, "tiered", 1, &[ENABLE]).unwrap();
    let conflicts = [
        [("local.retention.ms", "11"), ("retention.ms", "10")],
        [("local.retention.ms", "-1"), ("retention.ms", "10")],
        [("local.retention.bytes", "11"), ("retention.bytes", "10")],
        [("local.retention.bytes", "-1"), ("retention.bytes", "10")],
        [("remote.copy.lag.ms", "11"), ("retention.ms", "10")],
        [
            ("remote.copy.lag.bytes", "11"),
            ("local.retention.bytes", "10"),
        ],
        [
            ("local.retention.ms", "1"),
            ("remote.log.copy.disable", "true"),
        ],
        [
            ("local.retention.bytes", "1"),
            ("remote.log.copy.disable", "true"),
        ],
    ];
    for (number, [first, second]) in conflicts.into_iter().enumerate() {
        let topic = &format!("t{number}");
        assert_rejected(
            try_create(kafka, topic, 1, &[ENABLE, first, second]),
            first.0,
        );
        assert_rejected(alter(kafka, "tiered", &[first, second]), first.0);
        try_create(kafka, topic, 1, &[first, second]).unwrap();
        assert_rejected(alter(kafka, topic, &[ENABLE]), first.0);
    }
    let equal = [
        ("local.retention.ms", "7d"),
        ("remote.log.copy.disable", "true"),
    ];
    alter(kafka, "tiered", &equal).unwrap();
    assert_rejected(alter(kafka, "__consumer_offsets", &[ENABLE]), "internal");
}

#[test]
fn disabling_requires_consent_to_delete() {
    let store = Store::new();
    let rig = store.broker();
    let kafka = &mut connect(&rig);
    create(kafka, "t", 1, &[]);
    // The reset of an unknown setting is ignored, so the topic stays tiered.
    alter(kafka, "t", &[("remote.storage.activated", "")]).unwrap();
    let (off, reset) = ((ENABLE.0, "false"), (ENABLE.0, ""));
    assert_rejected(alter(kafka, "t", &[off]), "remote.log.copy.disable=true");
    assert_rejected(
        alter(kafka, "t", &[reset]),
        "remote.log.delete.on.disable=true",
    );
    alter(kafka, "t", &[off, ("remote.log.delete.on.disable", "true")]).unwrap();
    alter(kafka, "t", &[ENABLE]).unwrap();
}

/// Unpacks the data of a release without tiered storage. Its empty topic `old` has [`TIERED`].
fn before_tiering(config: &mut Config) {
    let tests_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka/tiering");
    unpack(&tests_dir.join("before-tiering.tar.zst"), &config.data_dir);
}

#[test]
fn a_setting_from_an_earlier_release_takes_effect_when_it_is_set_again() {
    let store = Store::new();
    let rig = store.broker_with(before_tiering);
    let kafka = &mut connect(&rig);
    create(kafka, "new", 1, &[]);
    alter(kafka, "old", &[("retention.ms", "-1")]).unwrap();
    fill(kafka, "old", 0, 0..64);
    fill(kafka, "new", 0, 0..64);
    wait_evicted(kafka, "new", 0, 32);
    assert_eq!(offset(kafka, "old", 0, EARLIEST_LOCAL), 0);
    assert_eq!(
        store
            .keys()
            .iter()
            .filter(|it| it.ends_with("/head"))
            .count(),
        1
    );

    alter(kafka, "old", &[ENABLE]).unwrap();
    wait_evicted(kafka, "old", 0, 32);
    assert_eq!(offset(kafka, "old", 0, EARLIEST), 0);
    assert_filled(kafka, "old", 0, 0..64);
}

#[test]
fn a_setting_from_an_earlier_release_can_be_repeated_and_removed_without_a_store() {
    let rig = Rig::start_with(before_tiering);
    let kafka = &mut connect(&rig);
    alter(kafka, "old", &[ENABLE, ("local.retention.ms", "-1")]).unwrap();
    alter(kafka, "old", &[(ENABLE.0, "false")]).unwrap();
}

#[test]
fn a_broker_starts_without_its_store_and_uploads_when_it_returns() {
    let store = Store::new();
    store.begin_outage();
    let rig = store.broker();
    let kafka = &mut connect(&rig);
    create(kafka, "t", 1, &[]);
    fill(kafka, "t", 0, 0..64);
    assert_filled(kafka, "t", 0, 0..64);
    assert!(!store.path().exists());
    store.end_outage();
    wait_uploaded(kafka, "t", 0);
}
