//! Tests a broker that starts on a copy of its data directory that is older than its store.

use std::path::Path;

use super::restore_api::*;
use super::*;
use crate::client::{PRODUCE, produce_request, single_result};

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

/// Returns a stopped broker that has 8 records, and whose store has 8 more for each later start.
fn rolled_back(store: &Store, later_starts: u64) -> Rig {
    let (mut rig, snapshot) = (store.broker(), tempfile::tempdir().unwrap());
    uploaded_topic(&rig, "t", 8);
    rig.shut_down();
    copy(rig.data_dir(), snapshot.path());
    for start in 1..=later_starts {
        rig.restart();
        fill(&mut connect(&rig), "t", 0, 8 * start..8 * start + 8);
        wait_uploaded(&mut connect(&rig), "t", 0);
        rig.shut_down();
    }
    fs::remove_dir_all(rig.data_dir()).unwrap();
    copy(snapshot.path(), rig.data_dir());
    rig
}

#[test]
fn the_log_continues_after_the_uploaded_records() {
    for later_starts in [1, 3] {
        let store = Store::new();
        let (mut rig, end) = (rolled_back(&store, later_starts), 8 * later_starts + 8);
        rig.restart();
        let mut kafka = connect(&rig);
        eventually("the leader", || {
            offset(&mut kafka, "t", 0, LATEST) == end as i64
        });
        fill(&mut kafka, "t", 0, end..60);
        wait_evicted(&mut kafka, "t", 0, 60);
        assert_filled(&mut kafka, "t", 0, 0..60);
    }
}

#[test]
fn records_that_reuse_uploaded_offsets_during_an_outage_stay_on_the_disk() {
    let store = Store::new();
    let mut rig = rolled_back(&store, 1);
    let uploaded = objects(&store, "/head");
    store.begin_outage();
    rig.restart();
    fill(&mut connect(&rig), "t", 0, 8..60);
    store.end_outage();
    for _ in 0..2 {
        let mut kafka = connect(&rig);
        eventually("a rejection", || {
            let request = produce_request(-1, "t", [(0, Some(batch(&["x"])))]);
            single_result(kafka.call(PRODUCE, request)).error_code
                == ErrorCode::KafkaStorageError as i16
        });
        assert!(offset(&mut kafka, "t", 0, EARLIEST_LOCAL) <= 8);
        assert_filled(&mut kafka, "t", 0, 0..60);
        rig.shut_down();
        rig.restart();
    }
    assert!(objects(&store, "/head") == uploaded);
}
