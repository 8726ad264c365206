//! One failed operation must not end a repair or a deletion.

use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode};
use millrace_sim::brokers::tiering::healthy;
use millrace_storage::disk::memory::Operation;
use millrace_tier::memory::Faults;

use super::{ALL_LOGS, Cluster, Damage, REPLICAS, Script, Target, Topic, files, stopped_cluster};
use crate::tiered_replicas::outage;

/// Starts one broker with 40 records, which are both in its active segment and in the bucket.
fn uploaded_log(seed: u64) -> Script {
    let settings = [("local.retention.ms", "3600000"), ("segment.ms", "3600000")];
    let script = Script::start_standalone(seed, &settings, "log.scrub.interval.ms = 1000");
    (0..4).for_each(|it| assert_eq!(script.produce(10 * it..10 * it + 10), 10 * it));
    script.until("all records are uploaded", || {
        script.head().tiered_end.0 == 40
    });
    script.advance(Duration::from_secs(2));
    script
}

fn damage(script: &Script, kind: Damage) {
    assert!(files::apply(
        &script.disk(1),
        ALL_LOGS,
        Target::ActiveSegment,
        kind,
        &[].into()
    ));
}

#[test]
fn an_unreadable_block_is_replaced_after_a_failed_attempt() {
    let script = uploaded_log(1);
    // The log would write its last block again from memory.
    (1..20).for_each(|it| assert_eq!(script.produce(40 * it..40 * it + 40), 40 * it));
    script.advance(Duration::from_secs(2));
    let replacement = format!("{ALL_LOGS}{}/{:020}.clean", script.metadata().log, 0);
    script.disk(1).fail_at(&replacement, Operation::Open, 0);
    damage(&script, Damage::Unreadable);
    script.advance(Duration::from_secs(5));
    assert!(script.metadata().durable_end.is_some(), "damage remains");
    assert_eq!(script.read(1, 0..800), Vec::from_iter(0..800));
}

#[test]
fn a_replica_recovers_without_a_readable_copy_of_its_log_start() {
    for broker in REPLICAS {
        let mut cluster = Cluster::start(1, Topic::Plain, "2");
        let leader = cluster.script.metadata().state.leader.unwrap();
        assert_eq!(cluster.script.delete_records(leader.0, 15), ErrorCode::None);
        cluster.values.drain(..20);
        cluster.script.advance(Duration::from_secs(1));
        cluster.script.stop(broker);
        let disk = cluster.script.disk(broker);
        for (path, content) in files::snapshot(&disk) {
            if path.ends_with("log-start") {
                // The second copy is cut off, and the first cannot be read.
                files::replace(&disk, &path, Some(&content[..content.len() / 2]));
                disk.set_unreadable(&path, Some(0)).unwrap();
            }
        }
        cluster.check();
        let mut paths = files::snapshot(&cluster.script.disk(broker)).into_keys();
        assert!(
            paths.any(|it| it.ends_with("log-start.0.unreadable")),
            "broker {broker}"
        );
    }
}

#[test]
fn a_skip_keeps_the_records_of_a_bucket_that_rejects_some_requests() {
    for seed in 0..12 {
        let script = uploaded_log(seed);
        script.bucket().set_faults(outage());
        (4..12).for_each(|it| assert_eq!(script.produce(10 * it..10 * it + 10), 10 * it));
        script.stop(1);
        // The later batch has no other copy.
        damage(&script, Damage::Flipped(0));
        damage(&script, Damage::Flipped(70));
        script.bucket().set_faults(Faults {
            rejected: 0.3,
            ..healthy()
        });
        script.restart(1);
        script.advance(Duration::from_secs(60));
        script.bucket().set_faults(healthy());
        assert_eq!(
            script.read(1, 0..40)[..40],
            Vec::from_iter(0..40),
            "seed {seed}"
        );
    }
}

#[test]
fn a_skip_waits_for_a_long_bucket_outage_and_accepts_records_meanwhile() {
    let script = uploaded_log(1);
    script.bucket().set_faults(outage());
    // The log would write its last block again from memory.
    (1..20).for_each(|it| assert_eq!(script.produce(40 * it..40 * it + 40), 40 * it));
    script.advance(Duration::from_secs(2));
    damage(&script, Damage::Flipped(0));
    // This exceeds the times that a rebuild and a skip wait for a replica.
    script.advance(Duration::from_secs(630));
    assert_eq!(script.produce(800..810), 800);
    script.bucket().set_faults(healthy());
    script.advance(Duration::from_secs(30));
    assert_eq!(script.read(1, 0..810), Vec::from_iter(0..810));
}

#[test]
fn a_skip_copies_the_objects_between_missing_ones() {
    // Each batch is too large to be merged with another object.
    const LEN: u64 = 2000;
    let settings = [("local.retention.ms", "3600000"), ("segment.ms", "3600000")];
    let script = Script::start_standalone(1, &settings, "log.scrub.interval.ms = 1000");
    for end in (1..=5).map(|it| it * LEN) {
        script.produce(end - LEN..end);
        script.until("the batch is uploaded", || {
            script.head().tiered_end.0 == end
        });
    }
    let head = script.head();
    assert_eq!(head.entries.len(), 5);
    script.stop(1);
    for entry in [&head.entries[1], &head.entries[3]] {
        script.bucket().set_object(&entry.key(head.log), None);
    }
    for percent in [20, 40, 60] {
        damage(&script, Damage::Flipped(percent));
    }
    script.restart(1);
    script.advance(Duration::from_secs(5));
    let served = script.read_remaining(1, 0..5 * LEN, false);
    let batches = Vec::from_iter(served.chunks(LEN as usize).map(|it| it[0] / LEN));
    assert_eq!(batches, [0, 2, 4]);
}

/// Restarts a cluster in which only broker 2 has the first segment, with this damage.
fn with_one_damaged_copy(damages: &[Damage]) -> Cluster {
    let cluster = stopped_cluster(Topic::Plain, "2");
    for broker in [1, 3] {
        assert!(cluster.damage(broker, Target::Segment(0), Damage::Missing));
    }
    for damage in damages {
        assert!(cluster.damage(2, Target::Segment(0), *damage));
    }
    REPLICAS.iter().for_each(|it| cluster.script.restart(*it));
    cluster
}

#[test]
fn a_skip_waits_five_minutes_for_an_unreadable_block_of_another_replica() {
    for (outage, lost_records) in [(60, 0), (320, 10)] {
        // The restart empties the caches, which would be another copy.
        let mut cluster = stopped_cluster(Topic::Plain, "2");
        REPLICAS.iter().for_each(|it| cluster.script.restart(*it));
        cluster.script.advance(Duration::from_secs(5));
        cluster.script.until_in_sync(&[3, 2, 1]);
        let path = format!("{ALL_LOGS}{}/{:020}.log", cluster.script.metadata().log, 0);
        [1, 2].iter().for_each(|it| cluster.script.stop(*it));
        // Recovery stops at the truncated segment, so broker 2 cannot take over.
        for (broker, damage) in [
            (3, Damage::Flipped(0)),
            (2, Damage::Truncated),
            (1, Damage::Missing),
        ] {
            assert!(cluster.damage(broker, Target::Segment(0), damage));
        }
        let disk = cluster.script.disk(2);
        disk.set_unreadable(path.as_ref(), Some(0)).unwrap();
        cluster.script.advance(Duration::from_secs(5));
        [1, 2].iter().for_each(|it| cluster.script.restart(*it));
        cluster.script.advance(Duration::from_secs(outage));
        assert_eq!(cluster.script.metadata().state.leader, Some(BrokerId(3)));
        if lost_records == 0 {
            disk.set_unreadable(path.as_ref(), None).unwrap();
        }
        cluster.values.drain(..lost_records);
        assert_eq!(
            cluster.script.read_remaining(3, 0..cluster.end, false),
            cluster.values
        );
        cluster.check();
    }
}

#[test]
fn a_skip_keeps_the_only_intact_batch_of_a_replica_that_crashes_meanwhile() {
    for delay in (0..12).map(|it| Duration::from_millis(4 << it)) {
        let Cluster { script, end, .. } =
            with_one_damaged_copy(&[Damage::Flipped(0), Damage::Flipped(70)]);
        script.advance(delay);
        script.crash(2);
        script.advance(Duration::from_secs(15));
        script.restart(2);
        assert_eq!(script.produce(end..end + 10), end);
        for broker in REPLICAS {
            let expected = Vec::from_iter((10..20).chain(30..end));
            assert_eq!(
                script.read_remaining(broker, 0..end, false),
                expected,
                "{delay:?}"
            );
        }
    }
}

#[test]
fn a_skip_is_repeated_after_a_disk_error() {
    for file in ["00000000000000000000.clean", "lost-records.new"] {
        let mut cluster = with_one_damaged_copy(&[Damage::Flipped(0)]);
        let path = format!("{ALL_LOGS}{}/{file}", cluster.script.view(4).unwrap().log);
        for broker in REPLICAS {
            cluster
                .script
                .disk(broker)
                .fail_at(&path, Operation::Write, 0);
        }
        // Like any failed write to the log's own files, this one requires a restart.
        if file == "lost-records.new" {
            cluster.script.advance(Duration::from_secs(10));
            REPLICAS
                .iter()
                .for_each(|it| cluster.script.restart_if_failed(*it));
        }
        cluster.values.drain(..10);
        cluster.check();
    }
}

#[test]
fn a_follower_deletes_records_after_a_failed_attempt() {
    let script = Script::start(1, &[1, 2, 3], &[("remote.storage.enable", "false")]);
    script.produce(0..10);
    script.produce(10..20);
    script.advance(Duration::from_secs(5));
    script.disk(2).fail_at(ALL_LOGS, Operation::Rename, 0);
    assert_eq!(script.delete_records(1, 10), ErrorCode::None);
    script.until("the follower deletes them", || {
        script.tiers(2).log_start.0 == 10
    });
}
