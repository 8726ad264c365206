//! Tests a corrupt transaction coordinator log.

use std::num::NonZeroU32;
use std::path::PathBuf;

use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually_within;

use super::ends::TIMEOUT;
use super::producer::{COMMITTED, Flow, Producer, UNCOMMITTED, end_for, visible_values};
use crate::client::Kafka;
use crate::rig::Rig;

/// Returns the log's only segment, which is the only file that contains the id.
fn segment(rig: &Rig, id: &str) -> PathBuf {
    let logs = std::fs::read_dir(rig.data_dir().join("logs")).unwrap();
    let mut segments = logs.map(|log| log.unwrap().path().join("00000000000000000000.log"));
    let contains_id = |path: &PathBuf| {
        let bytes = std::fs::read(path).unwrap();
        bytes.windows(id.len()).any(|part| part == id.as_bytes())
    };
    segments.find(contains_id).unwrap()
}

#[test]
fn a_corrupt_record_loses_only_its_content_and_producers_continue() {
    let mut rig = Rig::start_with(|config| {
        config.transaction_state_log_num_partitions = NonZeroU32::MIN;
    });
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let id = "who-is-damaged";
    let mut producer = Producer::begin(&mut kafka, id, Flow::Tv2);
    for value in ["a", "b", "c"] {
        assert_eq!(producer.produce(&mut kafka, "t", &[value]), ErrorCode::None);
        assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
    }
    eventually_within(TIMEOUT, "the last stable offset", || {
        end_for(&mut kafka, "t", COMMITTED) == 6
    });
    drop(kafka);
    rig.shut_down();
    let path = segment(&rig, id);
    let mut bytes = std::fs::read(&path).unwrap();
    let mut windows = bytes.windows(id.len()).enumerate();
    let (second, _) = windows
        .by_ref()
        .filter(|(_, part)| *part == id.as_bytes())
        .nth(1)
        .unwrap();
    bytes[second] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    rig.restart();

    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    assert_eq!(producer.produce(&mut kafka, "t", &["d"]), ErrorCode::None);
    assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
    // The marker of "c" is duplicated if the broker stopped before the coordinator recorded it.
    eventually_within(TIMEOUT, "the end of the transaction", || {
        let end = end_for(&mut kafka, "t", UNCOMMITTED);
        (8..=9).contains(&end) && end_for(&mut kafka, "t", COMMITTED) == end
    });
    assert_eq!(
        visible_values(&mut kafka, "t", COMMITTED),
        ["a", "b", "c", "d"]
    );
}
