//! A leader repairs the objects that the store has lost or damaged.

use std::time::Duration;

use bytes::Bytes;
use millrace_sim::brokers::tiering::{Script, healthy};

use crate::tiered_replicas::outage;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the damaged version of an object.
type Damage = fn(&[u8]) -> Option<Bytes>;

const DAMAGES: [Damage; 3] = [flipped, cut, |_| None];

fn flipped(bytes: &[u8]) -> Option<Bytes> {
    let mut bytes = bytes.to_vec();
    let at = bytes.len().checked_sub(40)?;
    bytes[at] ^= 1;
    Some(bytes.into())
}

fn cut(bytes: &[u8]) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(bytes.get(..bytes.len() - 40)?))
}

fn upload(cluster: &Script, from: u64, to: u64) {
    cluster.produce(from..to);
    cluster.until("records are uploaded", || {
        cluster.tiers(2).tiered_end.0 == to
    });
    cluster.pass(2 * SECOND);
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
fn a_partly_evicted_object_is_repaired_from_both_tiers() {
    let settings = [("local.retention.ms", "8000"), ("segment.ms", "3000")];
    let cluster = Script::start(1, &[2], &settings);
    cluster.bucket().set_faults(outage());
    cluster.produce(0..10);
    cluster.pass(5 * SECOND);
    cluster.produce(10..20);
    cluster.bucket().set_faults(healthy());
    cluster.until_evicted(2, 10);
    assert_eq!(cluster.head().entries.len(), 1);
    assert_eq!(cluster.tiers(2).local_start.0, 10);
    damage(&cluster, ".data", cut);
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
        cluster.pass(5 * SECOND);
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
