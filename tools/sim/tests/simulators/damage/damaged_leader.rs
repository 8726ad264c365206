//! A follower must not truncate records that its leader has in damaged form only.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use millrace_sim::brokers::requests;
use millrace_storage::disk::memory::Operation;

use super::standalone::intact_offsets;
use super::{ALL_LOGS, Damage, Script, Target, files};

const END: u64 = 90;

/// Writes three segments of three batches to brokers 2 and 3. Nothing scrubs them.
fn two_replicas(seed: u64, settings: &[(&str, &str)]) -> Script {
    let local = [
        ("remote.storage.enable", "false"),
        ("local.retention.ms", "-2"),
    ];
    let broker_settings = "auto.replica.rebalance.enable = false";
    let script = Script::start_with(seed, &[2, 3], &[&local, settings].concat(), broker_settings);
    for start in (0..END).step_by(10) {
        script.produce(start..start + 10);
        if start % 30 == 20 {
            script.advance(Duration::from_millis(600));
        }
    }
    script.advance(Duration::from_secs(5));
    clear_caches(&script, &[2, 3]);
    script.stop(3);
    script
}

/// Restarts the replicas, whose caches would be another copy.
fn clear_caches(script: &Script, replicas: &[u32]) {
    for &broker in replicas {
        script.stop(broker);
        script.restart(broker);
        script.advance(Duration::from_secs(5));
        script.until_in_sync(replicas);
    }
}

/// Old batches of such a topic are not copied individually, so a damaged follower must truncate.
fn compacted(min_in_sync: &str) -> [(&str, &str); 4] {
    [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "1000"),
        ("min.compaction.lag.ms", "3600000"),
        ("min.insync.replicas", min_in_sync),
    ]
}

fn damage(script: &Script, broker: u32, segment: usize, kind: Damage) {
    let (disk, target) = (script.disk(broker), Target::Segment(segment));
    assert!(files::apply(&disk, ALL_LOGS, target, kind, &[].into()));
}

/// Starts the follower, and returns the first offsets of the batches that are no longer served.
fn lost_batches(script: &Script, wait: u64) -> Vec<u64> {
    script.restart(3);
    script.advance(Duration::from_secs(wait));
    script.until_in_sync(&[2, 3]);
    let served = script.read_remaining(2, 0..END, false);
    assert_eq!(script.read_remaining(3, 0..END, false), served);
    (0..END)
        .step_by(10)
        .filter(|it| !served.contains(it))
        .collect()
}

fn has_committed_backup(script: &Script) -> bool {
    committed_backup(script).is_some()
}

fn committed_backup(script: &Script) -> Option<PathBuf> {
    let mut paths = files::snapshot(&script.disk(3)).into_keys();
    paths.find(|it| it.extension().is_some_and(|it| it == "committed"))
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn only_batches_that_both_replicas_lack_are_lost() {
    for (seed, min_in_sync) in [(1, "1"), (1, "2"), (2, "1"), (2, "2")] {
        let is_corruption = |it: &Damage| !matches!(it, Damage::Older | Damage::Misplaced(_));
        for kind in Damage::ALL.into_iter().filter(is_corruption) {
            let script = two_replicas(seed, &[("min.insync.replicas", min_in_sync)]);
            damage(&script, 3, 0, Damage::Missing);
            damage(&script, 2, 0, Damage::Flipped(0));
            damage(&script, 2, 1, kind);
            let case = format!("{seed}, {min_in_sync}, {kind:?}");
            assert_eq!(lost_batches(&script, 5), [0], "{case}");
            assert!(!has_committed_backup(&script), "{case}");
        }
    }
}

/// Damages each of two or three replicas at random, while it is running or stopped.
fn random_damage(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let settings = [
        ("min.insync.replicas", ["1", "2"][random.usize(..2)]),
        (
            "cleanup.policy",
            ["delete", "delete", "compact"][random.usize(..3)],
        ),
        ("delete.retention.ms", "1000"),
        ("min.compaction.lag.ms", "36000000"),
    ];
    let script = two_replicas(seed, &settings);
    let replicas = &[2, 3, 4][..random.usize(2..4)];
    script.restart(3);
    script.reassign(replicas);
    script.advance(Duration::from_secs(5));
    script.until_in_sync(replicas);
    let (log, mut intact) = (script.metadata().log, BTreeSet::new());
    eprintln!("seed {seed}: {settings:?}");
    for &broker in replicas.iter().rev() {
        if broker == 4 || random.u8(..3) == 0 {
            eprintln!("broker {broker} stops");
            script.stop(broker);
        }
    }
    for &broker in replicas {
        for _ in 0..2 {
            let kinds = [
                Damage::Flipped(0),
                Damage::Flipped(50),
                Damage::Flipped(99),
                Damage::Zeroed,
                Damage::Truncated,
                Damage::Emptied,
            ];
            let (target, kind) = (
                Target::Segment(random.usize(..2)),
                kinds[random.usize(..kinds.len())],
            );
            eprintln!("broker {broker}: {target:?} is {kind:?}");
            files::apply(&script.disk(broker), ALL_LOGS, target, kind, &[].into());
        }
        intact.extend(intact_offsets(&script.disk(broker), log, ALL_LOGS));
    }
    replicas.iter().for_each(|it| script.restart(*it));
    if random.bool() {
        let broker = replicas[random.usize(..replicas.len())];
        eprintln!("broker {broker} crashes");
        script.advance(Duration::from_millis(8 << random.u8(..9)));
        script.crash(broker);
        script.advance(Duration::from_secs(3));
        script.restart(broker);
    }
    // Reads find the damage.
    for _ in 0..140 {
        script.advance(Duration::from_secs(5));
        let reads = replicas
            .iter()
            .flat_map(|broker| (0..END).step_by(10).map(move |it| (*broker, it)));
        let failed = reads.filter(|&(broker, offset)| {
            script.fetch(broker, offset).records.into_bytes().is_empty()
        });
        if failed.count() == 0 {
            break;
        }
    }
    for &broker in replicas {
        let served = script.read_remaining(broker, 0..END, false);
        let lost = intact.iter().find(|it| !served.contains(it));
        assert_eq!(lost, None, "broker {broker}");
    }
}

#[test]
fn random_damage_loses_no_batch_that_any_replica_has() {
    (0..6).for_each(random_damage);
}

#[test]
fn different_damage_in_a_compacted_log_loses_no_record() {
    for (min_in_sync, wait) in [("1", 5), ("2", 310)] {
        let script = two_replicas(1, &compacted(min_in_sync));
        damage(&script, 3, 0, Damage::Missing);
        damage(&script, 2, 1, Damage::Flipped(50));
        assert_eq!(lost_batches(&script, wait), [0; 0], "{min_in_sync}");
        assert!(!has_committed_backup(&script));
    }
}

#[test]
fn the_leaders_cache_does_not_hide_its_damage_from_the_check() {
    let script = two_replicas(1, &compacted("1"));
    assert_eq!(script.read(2, 0..END), Vec::from_iter(0..END));
    damage(&script, 3, 0, Damage::Missing);
    damage(&script, 2, 1, Damage::Flipped(50));
    // The leader loses its cache before the follower can copy the records again.
    let path = format!("{ALL_LOGS}{}/{:020}.log", script.metadata().log, 60);
    script.restart(3);
    let is_truncated = || script.disk(3).content(path.as_ref()).is_err();
    script
        .world
        .run_until(Duration::from_secs(60), is_truncated);
    assert!(is_truncated());
    script.crash(2);
    script.restart(2);
    assert_eq!(lost_batches(&script, 30), [0; 0]);
}

#[test]
fn a_follower_that_is_behind_compaction_repairs_its_leader_before_a_reset() {
    let script = two_replicas(
        1,
        &[
            ("cleanup.policy", "compact"),
            ("delete.retention.ms", "1000"),
            ("min.cleanable.dirty.ratio", "0"),
        ],
    );
    // A subscription reads the start of the leader's log, so the damage must be far from it.
    let end = END + 10 * 4000;
    script.restart(3);
    script.until_in_sync(&[2, 3]);
    for start in (END..end).step_by(4000) {
        script.produce(start..start + 4000);
    }
    script.stop(3);
    // A leader keeps tombstones for the followers that have fetched from it.
    script.stop(2);
    script.restart(2);
    for _ in 0..3 {
        script.send(
            requests::batch(Some(b"key"), Some(b"1/0"), script.now()).into(),
            None,
        );
        script.advance(Duration::from_secs(30));
    }
    // A further compaction would find the damage early.
    script.configure(&[("min.cleanable.dirty.ratio", "1")]);
    script.advance(Duration::from_secs(30));
    damage(&script, 2, 0, Damage::Flipped(80));
    assert_eq!(lost_batches(&script, 5), [0; 0]);
    assert_eq!(script.read_remaining(3, 0..end, false).len() as u64, end);
}

#[test]
fn the_follower_of_an_idle_compacted_log_leaves_the_isr_for_its_repair() {
    for min_in_sync in ["1", "2"] {
        let script = two_replicas(1, &compacted(min_in_sync));
        script.restart(3);
        script.advance(Duration::from_secs(5));
        damage(&script, 3, 0, Damage::Flipped(0));
        assert_ne!(script.fetch(3, 0).error_code, 0);
        assert_eq!(lost_batches(&script, 40), [0; 0]);
    }
}

fn three_replicas_stopped_in_order(followers: [u32; 2]) -> Script {
    let script = two_replicas(1, &compacted("2"));
    script.restart(3);
    script.reassign(&[2, 3, 4]);
    script.until_in_sync(&[2, 3, 4]);
    clear_caches(&script, &[2, 3, 4]);
    followers.iter().for_each(|it| script.stop(*it));
    script
}

#[test]
fn a_damaged_leader_and_a_damaged_eligible_replica_do_not_wait_for_each_other() {
    let script = three_replicas_stopped_in_order([4, 3]);
    damage(&script, 2, 1, Damage::Flipped(0));
    for broker in [3, 4] {
        damage(&script, broker, 0, Damage::Emptied);
        script.restart(broker);
    }
    script.advance(Duration::from_secs(320));
    for broker in [2, 3, 4] {
        assert_eq!(script.read(broker, 0..END), Vec::from_iter(0..END));
    }
}

/// The leader has skipped two batches, and its damaged follower has the second one.
fn leader_with_losses() -> Script {
    let script = two_replicas(1, &[("unclean.leader.election.enable", "true")]);
    damage(&script, 3, 0, Damage::Missing);
    damage(&script, 2, 0, Damage::Flipped(0));
    damage(&script, 2, 1, Damage::Flipped(0));
    assert_eq!(script.read_remaining(2, 0..END, false).len(), 70);
    script
}

#[test]
fn records_that_the_leader_has_skipped_are_set_aside() {
    let script = leader_with_losses();
    assert_eq!(lost_batches(&script, 5), [0, 30]);
    assert!(has_committed_backup(&script));
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn a_temporary_disk_error_does_not_cost_the_followers_copy() {
    for operation in [Operation::Open, Operation::Read] {
        for after in 0..12 {
            let script = leader_with_losses();
            let log = script.metadata().log;
            let path = format!("{ALL_LOGS}{log}/{:020}.log", 30);
            script.restart(3);
            script.disk(3).fail_at(&path, operation, after);
            script.advance(Duration::from_secs(5));
            script.until_in_sync(&[2, 3]);
            let kept = committed_backup(&script)
                .map(|it| intact_offsets(&script.disk(3), log, &it.to_string_lossy()));
            assert!(
                kept.is_some_and(|it| it.contains(&30)),
                "{operation:?} fails after {after}"
            );
        }
    }
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn a_follower_sets_its_records_aside_after_twenty_minutes_without_a_repair() {
    let script = three_replicas_stopped_in_order([3, 4]);
    damage(&script, 2, 1, Damage::Flipped(0));
    damage(&script, 3, 0, Damage::Emptied);
    script.restart(3);
    // The leader waits for broker 4, which is eligible.
    script.advance(Duration::from_secs(1190));
    assert!(!has_committed_backup(&script));
    script.advance(Duration::from_secs(30));
    assert!(has_committed_backup(&script));
    script.restart(4);
    script.advance(Duration::from_secs(30));
    for broker in [2, 3, 4] {
        assert_eq!(script.read(broker, 0..END), Vec::from_iter(0..END));
    }
}

#[test]
fn a_follower_keeps_an_unreadable_block_while_its_leader_waits_for_it() {
    let script = two_replicas(1, &[]);
    let path = format!("{ALL_LOGS}{}/{:020}.log", script.metadata().log, 0);
    damage(&script, 2, 0, Damage::Flipped(0));
    // Recovery stops at the truncated segment.
    damage(&script, 3, 0, Damage::Truncated);
    script
        .disk(3)
        .set_unreadable(path.as_ref(), Some(0))
        .unwrap();
    script.restart(3);
    script.advance(Duration::from_secs(60));
    // A truncation would have removed the file.
    let _ = script.disk(3).set_unreadable(path.as_ref(), None);
    assert_eq!(lost_batches(&script, 15), [0; 0]);
}

#[test]
fn records_that_an_earlier_leader_has_skipped_are_set_aside() {
    let script = two_replicas(1, &[("unclean.leader.election.enable", "true")]);
    damage(&script, 3, 0, Damage::Missing);
    damage(&script, 2, 1, Damage::Flipped(0));
    script.reassign(&[2, 3, 4]);
    script.until_in_sync(&[2, 4]);
    script.stop(2);
    // The follower cannot write a rebuilt segment, so it must truncate.
    let replacement = format!("{ALL_LOGS}{}/{:020}.clean", script.metadata().log, 0);
    script.restart(3);
    for _ in 0..200 {
        script.disk(3).fail_at(&replacement, Operation::Open, 0);
        script.advance(Duration::from_millis(50));
    }
    script.until_in_sync(&[4, 3]);
    assert!(has_committed_backup(&script));
}

#[test]
fn evicted_records_that_the_bucket_has_lost_are_set_aside() {
    let script = Script::start(1, &[2, 3], &[("local.retention.ms", "3600000")]);
    for start in [0, 10, 20] {
        script.produce(start..start + 10);
        script.advance(Duration::from_secs(2));
    }
    script.configure(&[("segment.ms", "3600000")]);
    script.produce(30..40);
    script.stop(3);
    script.configure(&[("local.retention.ms", "1000")]);
    script.until_evicted(2, 30);
    let head = script.head();
    for entry in &head.entries {
        script.bucket().set_object(&entry.key(head.log), None);
    }
    damage(&script, 3, 0, Damage::Emptied);
    script.restart(3);
    script.advance(Duration::from_secs(10));
    assert!(has_committed_backup(&script));
}
