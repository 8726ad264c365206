//! A leader repairs the objects that the store has lost or damaged.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use millrace_sim::brokers::damage::{ALL_LOGS, files};
use millrace_sim::brokers::tiering::{Script, healthy};

use crate::tiered_replicas::outage;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the damaged version of an object.
type Damage = fn(&[u8]) -> Option<Bytes>;

const DAMAGES: [Damage; 3] = [flipped, truncated, |_| None];

fn flipped(bytes: &[u8]) -> Option<Bytes> {
    let mut bytes = bytes.to_vec();
    let at = bytes.len().checked_sub(40)?;
    bytes[at] ^= 1;
    Some(bytes.into())
}

fn truncated(bytes: &[u8]) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(bytes.get(..bytes.len() - 40)?))
}

fn upload(cluster: &Script, from: u64, to: u64) {
    upload_to(cluster, 2, from..to);
}

fn upload_to(cluster: &Script, broker: u32, values: Range<u64>) {
    cluster.produce(values.clone());
    cluster.until("records are uploaded", || {
        cluster.tiers(broker).tiered_end.0 == values.end
    });
    cluster.advance(2 * SECOND);
}

fn damage(cluster: &Script, suffix: &str, damage: Damage) {
    let bucket = cluster.bucket();
    for key in bucket.keys().iter().filter(|it| it.ends_with(suffix)) {
        bucket.set_object(key, bucket.object(key).and_then(|it| damage(&it)));
    }
}

#[test]
fn a_damaged_object_is_repaired_before_its_records_are_evicted() {
    for suffix in [".data", "/head"] {
        for kind in DAMAGES {
            let cluster = Script::start(1, &[2, 3], &[("local.retention.ms", "8000")]);
            upload(&cluster, 0, 10);
            upload(&cluster, 10, 20);
            damage(&cluster, suffix, kind);
            cluster.until("a replica evicts", || {
                [2, 3]
                    .iter()
                    .any(|it| cluster.tiers(*it).local_start.0 > 10)
            });
            assert_eq!(cluster.head().tiered_end.0, 20);
            cluster.until_evicted(2, 20);
            cluster.until_evicted(3, 20);
            assert_eq!(cluster.read(2, 0..20), Vec::from_iter(0..20));
        }
    }
}

#[test]
fn a_reassignment_keeps_the_local_records_of_a_lost_object() {
    let cluster = Script::start(1, &[2], &[("local.retention.ms", "-2")]);
    upload(&cluster, 0, 10);
    upload(&cluster, 10, 20);
    damage(&cluster, ".data", |_| None);
    cluster.reassign(&[3]);
    cluster.until_in_sync(&[3]);
    assert_eq!(cluster.read(3, 0..20), Vec::from_iter(0..20));
}

#[test]
fn a_partly_evicted_object_is_repaired_from_both_tiers() {
    let settings = [("local.retention.ms", "8000"), ("segment.ms", "3000")];
    let cluster = Script::start(1, &[2], &settings);
    cluster.bucket().set_faults(outage());
    cluster.produce(0..10);
    cluster.advance(5 * SECOND);
    cluster.produce(10..20);
    cluster.bucket().set_faults(healthy());
    cluster.until_evicted(2, 10);
    assert_eq!(cluster.head().entries.len(), 1);
    assert_eq!(cluster.tiers(2).local_start.0, 10);
    damage(&cluster, ".data", truncated);
    cluster.until_evicted(2, 20);
    assert_eq!(cluster.read(2, 0..20), Vec::from_iter(0..20));
}

#[test]
fn a_read_of_evicted_records_rebuilds_a_lost_head() {
    for kind in DAMAGES {
        let cluster = Script::start(1, &[2, 3], &[]);
        upload(&cluster, 0, 10);
        upload(&cluster, 10, 20);
        cluster.until_evicted(2, 20);
        damage(&cluster, "/head", kind);
        assert_eq!(cluster.read(2, 0..20), Vec::from_iter(0..20));
        cluster.produce(20..30);
        cluster.until_evicted(3, 30);
    }
}

#[test]
fn an_older_head_is_extended_by_a_leader_with_or_without_its_disk() {
    for loses_disk in [false, true] {
        let cluster = Script::start(1, &[2], &[]);
        upload(&cluster, 0, 10);
        let key = millrace_tier::keys::head(cluster.metadata().log);
        let older = cluster.bucket().object(&key);
        upload(&cluster, 10, 20);
        cluster.until_evicted(2, 20);
        match loses_disk {
            true => cluster.lose_disk(2),
            false => cluster.crash(2),
        }
        cluster.bucket().set_object(&key, older);
        cluster.restart(2);
        assert_eq!(cluster.produce(20..30), 20);
        cluster.until_evicted(2, 30);
        cluster.advance(5 * SECOND);
        assert_eq!(cluster.read(2, 0..30), Vec::from_iter(0..30));
    }
}

#[test]
fn a_compaction_pass_does_not_evict_the_records_of_a_damaged_object() {
    let settings = [
        ("cleanup.policy", "compact"),
        ("min.compaction.lag.ms", "8000"),
        ("local.retention.ms", "-2"),
    ];
    let cluster = Script::start(1, &[2], &settings);
    upload(&cluster, 0, 10);
    damage(&cluster, ".data", flipped);
    cluster.until_evicted(2, 10);
    assert_eq!(cluster.head().tiered_end.0, 10);
}

#[test]
fn later_objects_survive_a_disk_and_a_head_that_are_both_older() {
    for restarts in [0, 1] {
        let cluster = Script::start_standalone(1, &[], "");
        upload_to(&cluster, 1, 0..10);
        let key = millrace_tier::keys::head(cluster.metadata().log);
        let older_head = cluster.bucket().object(&key);
        let older_disk = files::snapshot(&cluster.disk(1));
        for _ in 0..restarts {
            cluster.crash(1);
            cluster.restart(1);
        }
        upload_to(&cluster, 1, 10..20);
        cluster.until_evicted(1, 20);
        let last = *cluster.head().entries.last().unwrap();
        let last_key = last.key(cluster.metadata().log);
        let object = cluster.bucket().object(&last_key);

        cluster.crash(1);
        cluster.bucket().set_object(&key, older_head);
        let (disk, target) = (cluster.disk(1), files::Target::WholeDisk);
        let damage = files::Damage::Older;
        assert!(files::apply(&disk, ALL_LOGS, target, damage, &older_disk));
        cluster.restart(1);
        cluster.produce(20..25);
        for _ in 0..2 {
            cluster.advance(20 * SECOND);
            assert_eq!(cluster.head().entries.last().unwrap().id, last.id);
            assert_eq!(cluster.bucket().object(&last_key), object);
            cluster.crash(1);
            cluster.restart(1);
        }
    }
}

#[test]
fn a_follower_that_missed_a_compaction_keeps_the_records_of_a_lost_object() {
    let cluster = Script::start(1, &[2, 3], &[("local.retention.ms", "-2")]);
    upload(&cluster, 0, 10);
    cluster.stop(3);
    cluster.configure(&[("cleanup.policy", "compact")]);
    cluster.until_evicted(2, 10);
    damage(&cluster, ".data", |_| None);
    cluster.restart(3);
    cluster.until_in_sync(&[2, 3]);
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.tiers(3).local_start.0, 0);
    assert_eq!(cluster.read(3, 0..10), Vec::from_iter(0..10));
}

#[test]
fn a_replica_restarted_after_the_store_backs_up_records_of_a_lost_object() {
    for (is_leader, is_lost) in [(false, false), (false, true), (true, false), (true, true)] {
        let settings = [
            ("local.retention.ms", "-2"),
            ("unclean.leader.election.enable", "true"),
        ];
        let cluster = Script::start(1, &[2, 3], &settings);
        upload(&cluster, 0, 10);
        cluster.stop(3);
        upload(&cluster, 10, 20);
        match is_leader {
            true => cluster.lose_disk(2),
            false => {
                cluster.configure(&[("local.retention.ms", "1000")]);
                cluster.until_evicted(2, 20);
                cluster.configure(&[("local.retention.ms", "-2")]);
            }
        }
        if is_lost {
            let first = cluster.head().entries[0];
            assert_eq!(first.end.0, 10);
            let key = first.key(cluster.metadata().log);
            cluster.bucket().set_object(&key, None);
        }
        cluster.restart(3);
        cluster.until_evicted(3, 20);
        let mut paths = files::snapshot(&cluster.disk(3)).into_keys();
        assert_eq!(paths.any(|it| it.ends_with("0-10-0.committed")), is_lost);
    }
}
