//! A follower keeps the records that it truncates, and reports those that may have been acknowledged.

use std::time::Duration;

use millrace_model::BrokerId;

use super::standalone::intact_offsets;
use super::{ALL_LOGS, Damage, Script, Target, files};

const SETTINGS: [(&str, &str); 1] = [("remote.storage.enable", "false")];

/// Returns the names of a broker's files with this extension.
fn files_with(script: &Script, broker: u32, extension: &str) -> Vec<String> {
    let paths = files::snapshot(&script.disk(broker)).into_keys();
    let paths = paths.filter(|it| it.extension().is_some_and(|it| it == extension));
    paths
        .map(|it| it.file_name().unwrap().to_string_lossy().into_owned())
        .collect()
}

fn until_all_in_sync(script: &Script) {
    script.until("all replicas are in sync", || {
        let state = script.metadata().state;
        state.in_sync.len() == state.replicas.len()
    });
}

/// Broker 2 has acknowledged offsets 10 to 19 after it last stored its high watermark.
#[test]
fn records_that_a_rolled_back_leader_lacks_are_reported() {
    for has_new_leader in [false, true] {
        let script = Script::start(1, &[2, 3, 4], &SETTINGS);
        script.produce(0..10);
        script.stop(4);
        let older = files::snapshot(&script.disk(3));
        script.produce(10..20);
        script.crash(2);
        script.until_in_sync(&[3]);
        script.crash(3);
        assert!(files::apply(
            &script.disk(3),
            ALL_LOGS,
            Target::WholeLog,
            Damage::Older,
            &older
        ));
        for broker in [2, 3] {
            files::apply(
                &script.disk(broker),
                ALL_LOGS,
                Target::HighWatermarks,
                Damage::Missing,
                &older,
            );
        }
        [3, 4].iter().for_each(|it| script.restart(*it));
        assert_eq!(script.produce(20..25), 10);
        if has_new_leader {
            script.until_in_sync(&[3, 4]);
            script.stop(3);
        }
        script.restart(2);
        script.until("broker 2 is in sync", || {
            script.metadata().state.in_sync.contains(&BrokerId(2))
        });
        assert_eq!(files_with(&script, 2, "committed"), ["10-20-0.committed"]);
    }
}

#[test]
fn records_that_an_unclean_leader_lacks_are_reported_after_its_recovery() {
    let settings = [SETTINGS[0], ("unclean.leader.election.enable", "true")];
    let script = Script::start(1, &[2, 3, 4], &settings);
    script.snapshot_frequently();
    script.produce(0..10);
    [3, 4].iter().for_each(|it| script.stop(*it));
    script.produce(10..20);
    script.crash(2);
    files::apply(
        &script.disk(2),
        ALL_LOGS,
        Target::HighWatermarks,
        Damage::Missing,
        &[].into(),
    );
    [3, 4].iter().for_each(|it| script.restart(*it));
    assert_eq!(script.produce(20..25), 10);
    script.until("the ISR grows", || {
        script.metadata().state.in_sync.len() == 2
    });
    script.restart(2);
    until_all_in_sync(&script);
    assert_eq!(files_with(&script, 2, "committed"), ["10-20-0.committed"]);
}

#[test]
fn the_uncommitted_records_of_a_crashed_leader_are_kept_without_a_warning() {
    for restarts_leader in [false, true] {
        let script = Script::start(1, &[2, 3], &SETTINGS);
        script.produce(0..10);
        script.isolate(2);
        super::restarts::write_uncommitted(&script, 2);
        script.crash(2);
        assert_eq!(script.produce(10..20), 10);
        if restarts_leader {
            script.crash(3);
            script.restart(3);
            assert_eq!(script.produce(20..30), 20);
        }
        script.world.heal_network();
        script.restart(2);
        until_all_in_sync(&script);
        // Not even retention removes the copy.
        let leader = script.metadata().state.leader.unwrap();
        assert_eq!(
            script.delete_records(leader.0, 20),
            millrace_model::ErrorCode::None
        );
        script.advance(Duration::from_secs(10));
        assert_eq!(files_with(&script, 2, "truncated"), ["10-11-0.truncated"]);
        assert_eq!(files_with(&script, 2, "committed"), [""; 0]);
    }
}

#[test]
fn a_follower_without_room_for_a_copy_keeps_its_segments() {
    rejoin_without_room(0);
}

#[test]
fn a_follower_without_room_rejoins_if_its_log_starts_within_the_segment() {
    rejoin_without_room(5);
}

fn rejoin_without_room(log_start: u64) {
    let settings = [SETTINGS[0], ("unclean.leader.election.enable", "true")];
    let script = Script::start(1, &[2, 3], &settings);
    let log = script.metadata().log;
    script.produce(0..5);
    script.produce(5..10);
    assert_eq!(
        script.delete_records(2, log_start),
        millrace_model::ErrorCode::None
    );
    script.stop(3);
    for from in (10..100_010).step_by(4000) {
        script.produce(from..from + 4000);
    }
    script.stop(2);
    script.restart(3);
    assert_eq!(script.produce(200_000..200_005), 10);
    let disk = script.disk(2);
    let size: u64 = disk
        .files(ALL_LOGS.as_ref())
        .iter()
        .map(|(_, len)| len)
        .sum();
    disk.set_capacity(Some(disk.allocated() + size / 2));
    script.restart(2);
    until_all_in_sync(&script);
    assert!(
        intact_offsets(&script.disk(2), log, ALL_LOGS).is_superset(&(log_start..100_010).collect())
    );
    assert!(!files_with(&script, 2, "committed").is_empty());
}
