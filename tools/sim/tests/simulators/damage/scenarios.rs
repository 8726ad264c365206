//! Scripted losses. Some are repeated with a planted fault, which must make them fail.

use std::time::Duration;

use futures_lite::future::block_on;
use millrace_engine::planted as engine;
use millrace_kafka::Response;
use millrace_model::{BrokerId, ErrorCode};
use millrace_runtime::simulated::ProcessId;
use millrace_sim::brokers::requests;
use millrace_storage::disk::Disk;
use millrace_storage::planted as storage;

use super::standalone::intact_offsets;
use super::{ALL_LOGS, Cluster, Damage, REPLICAS, Script, Target, Topic, files, stopped_cluster};

fn assert_fails_only_with_fault(plant: fn(), scenario: impl Fn() + Send + 'static) {
    scenario();
    let planted = std::thread::spawn(move || {
        plant();
        scenario();
    });
    assert!(planted.join().is_err(), "the planted fault went unnoticed");
}

#[test]
fn a_missing_first_segment_is_not_a_deletion() {
    assert_fails_only_with_fault(
        || storage::plant(Some(storage::Planted::StartInferredFromFiles)),
        || {
            let mut cluster = Cluster::start(1, Topic::Plain, "2");
            cluster.script.stop(1);
            assert!(cluster.damage(1, Target::Segment(0), Damage::Missing));
            cluster.check();
        },
    );
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn a_rolled_back_leader_waits_for_a_second_replica() {
    for (topic, damage) in [
        (Topic::Plain, Damage::Older),
        (Topic::Plain, Damage::Truncated),
        (Topic::Delayed, Damage::Older),
        (Topic::Large, Damage::Missing),
    ] {
        assert_fails_only_with_fault(
            || engine::plant(Some(engine::Planted::LogsNotCompared)),
            move || {
                let mut cluster = stopped_cluster(topic, "2");
                assert!(cluster.damage(3, Target::WholeLog, damage));
                [1, 3].iter().for_each(|it| cluster.script.restart(*it));
                cluster.script.advance(Duration::from_secs(5));
                assert_ne!(cluster.script.metadata().state.leader, Some(BrokerId(2)));
                cluster.check();
            },
        );
    }
}

#[test]
fn a_leader_that_waits_to_compare_its_log_reports_no_end() {
    let cluster = stopped_cluster(Topic::Plain, "2");
    // Only broker 2 is eligible.
    [1, 3].iter().for_each(|it| cluster.script.restart(*it));
    cluster.script.until("broker 3 is elected", || {
        let view = cluster.script.view(3);
        view.is_some_and(|it| it.state.leader == Some(BrokerId(3)) && it.durable_end.is_some())
    });
    for from in [0, 10, cluster.end] {
        let data = cluster.script.fetch(3, from);
        assert_eq!((data.error_code, data.high_watermark), (0, -1));
    }
}

#[test]
fn a_rolled_back_leader_serves_no_deleted_record() {
    let damages = [Damage::Missing, Damage::Older];
    for (damage, min_in_sync) in damages.into_iter().flat_map(|it| [(it, "1"), (it, "2")]) {
        let mut cluster = Cluster::start(1, Topic::Plain, min_in_sync);
        cluster.script.reassign(&[3, 2, 1]);
        let leader = cluster.script.metadata().state.leader.unwrap();
        assert_eq!(cluster.script.delete_records(leader.0, 15), ErrorCode::None);
        cluster.script.advance(Duration::from_secs(1));
        REPLICAS.iter().for_each(|it| cluster.script.stop(*it));
        assert!(cluster.damage(3, Target::LogStart, damage));
        cluster.values.drain(..20);
        cluster.check();
        for broker in REPLICAS {
            assert_eq!(cluster.script.tiers(broker).log_start.0, 15, "{damage:?}");
        }
    }
}

#[test]
fn a_rolled_back_leader_adopts_a_log_that_starts_at_or_after_its_end() {
    // The older disk has 20 records.
    for (end, start) in [(60, 20), (60, 40), (60, 60), (20, 20)] {
        for (min_in_sync, is_sealed) in [("1", false), ("1", true), ("2", false), ("2", true)] {
            let settings = [
                ("remote.storage.enable", "false"),
                ("min.insync.replicas", min_in_sync),
                ("segment.ms", if is_sealed { "500" } else { "3600000" }),
            ];
            let broker_settings = "auto.replica.rebalance.enable = false";
            let script = Script::start_with_voters(1, 3, &[3, 2, 1], &settings, broker_settings);
            script.produce(0..20);
            script.stop(3);
            let older = files::snapshot(&script.disk(3));
            script.restart(3);
            script.until_in_sync(&[3, 2, 1]);
            if end > 20 {
                script.produce(20..end);
            }
            let leader = script.metadata().state.leader.unwrap();
            assert_eq!(script.delete_records(leader.0, start), ErrorCode::None);
            script.advance(Duration::from_secs(3));
            REPLICAS.iter().for_each(|it| script.stop(*it));
            let (target, damage) = (Target::WholeLog, Damage::Older);
            assert!(files::apply(
                &script.disk(3),
                ALL_LOGS,
                target,
                damage,
                &older
            ));
            REPLICAS.iter().for_each(|it| script.restart(*it));
            let case = format!("{start}..{end}, {min_in_sync}, {is_sealed}");
            assert_eq!(script.produce(end..end + 10), end, "{case}");
            script.until_in_sync(&[3, 2, 1]);
            for broker in REPLICAS {
                let expected = Vec::from_iter(start..end + 10);
                assert_eq!(script.read(broker, start..end + 10), expected, "{case}");
                assert_eq!(script.tiers(broker).log_start.0, start, "{case}");
            }
        }
    }
}

#[test]
fn an_emptied_log_leads_beside_an_older_one_that_has_diverged() {
    let settings = [
        ("remote.storage.enable", "false"),
        ("min.insync.replicas", "2"),
    ];
    let broker_settings = "auto.replica.rebalance.enable = false";
    let script = Script::start_with_voters(1, 1, &[3, 2], &settings, broker_settings);
    script.produce(0..10);
    let shorter = files::snapshot(&script.disk(3));
    let restore = |broker, older: &_| {
        let (disk, target) = (script.disk(broker), Target::WholeDisk);
        assert!(files::apply(&disk, ALL_LOGS, target, Damage::Older, older));
    };
    let lagging = files::snapshot(&script.disk(2));
    script.produce(10..40);
    let diverged = files::snapshot(&script.disk(3));
    // Both disks lose those records, and a later epoch reuses some of their offsets.
    [2, 3].iter().for_each(|it| script.crash(*it));
    restore(2, &lagging);
    restore(3, &shorter);
    [2, 3].iter().for_each(|it| script.restart(*it));
    assert_eq!(script.produce(40..50), 10);
    let leader = script.metadata().state.leader.unwrap();
    assert_eq!(script.delete_records(leader.0, 20), ErrorCode::None);
    script.advance(Duration::from_secs(1));
    [2, 3].iter().for_each(|it| script.stop(*it));
    restore(3, &diverged);
    [2, 3].iter().for_each(|it| script.restart(*it));
    assert_eq!(script.produce(50..60), 20);
    script.until_in_sync(&[3, 2]);
    assert_eq!(script.read(3, 20..30), Vec::from_iter(50..60));
}

#[test]
fn a_rolled_back_leader_waits_for_the_repair_of_the_other_replicas() {
    let mut cluster = stopped_cluster(Topic::Plain, "2");
    assert!(cluster.damage(3, Target::WholeDisk, Damage::Older));
    assert!(cluster.damage(2, Target::ActiveSegment, Damage::Flipped(55)));
    assert!(cluster.damage(1, Target::ActiveSegment, Damage::Flipped(75)));
    [3, 2].iter().for_each(|it| cluster.script.restart(*it));
    cluster.script.advance(Duration::from_secs(40));
    cluster.check();
}

#[test]
fn a_leader_with_a_damaged_journal_does_not_truncate_the_others() {
    assert_fails_only_with_fault(
        || engine::plant(Some(engine::Planted::LogsNotCompared)),
        || {
            for damage in [Damage::Missing, Damage::Flipped(99)] {
                let mut cluster = Cluster::start(2, Topic::Plain, "2");
                let log = cluster.script.metadata().log;
                cluster.script.stop(2);
                cluster.write(3, 10);
                [1, 3].iter().for_each(|it| cluster.script.crash(*it));
                let flushed = intact_offsets(&cluster.script.disk(1), log, ALL_LOGS);
                assert!(!flushed.contains(&(cluster.end - 1)));
                assert!(cluster.damage(1, Target::Journal, damage));
                // Broker 2 is not eligible, so broker 1 is elected.
                [1, 2].iter().for_each(|it| cluster.script.restart(*it));
                // The quorum first waits for broker 3, because it was running.
                cluster.script.advance(Duration::from_secs(35));
                cluster.check();
            }
        },
    );
}

#[test]
fn different_damage_on_all_replicas_loses_no_record() {
    let in_segments = [0, 1, 2].map(|it| (Target::Segment(it), Damage::Missing));
    let in_frames = |target| [0, 40, 70].map(|it| (target, Damage::Flipped(it)));
    for damages in [
        in_segments,
        in_frames(Target::Segment(1)),
        in_frames(Target::ActiveSegment),
    ] {
        for (topic, min_in_sync) in [
            (Topic::Plain, "1"),
            (Topic::Plain, "3"),
            (Topic::Transactional, "2"),
        ] {
            let mut cluster = stopped_cluster(topic, min_in_sync);
            for (broker, (target, damage)) in REPLICAS.into_iter().zip(damages) {
                assert!(cluster.damage(broker, target, damage));
            }
            cluster.check();
        }
    }
}

#[test]
fn two_damaged_replicas_restore_an_empty_one() {
    let mut cluster = stopped_cluster(Topic::Plain, "2");
    cluster.script.lose_disk(1);
    assert!(cluster.damage(2, Target::Segment(0), Damage::Flipped(50)));
    assert!(cluster.damage(3, Target::Segment(1), Damage::Flipped(50)));
    cluster.check();
}

#[test]
fn the_scrubber_repairs_each_copy_before_the_next_is_damaged() {
    let mut cluster = Cluster::start(1, Topic::Plain, "2");
    for broker in REPLICAS {
        assert!(cluster.damage(broker, Target::Segment(1), Damage::Flipped(50)));
        cluster.script.advance(Duration::from_secs(4));
    }
    REPLICAS.iter().for_each(|it| cluster.script.crash(*it));
    cluster.check();
}

#[test]
fn a_batch_without_an_intact_copy_is_the_only_loss() {
    let mut cluster = stopped_cluster(Topic::Plain, "2");
    for broker in REPLICAS {
        assert!(cluster.damage(broker, Target::Segment(0), Damage::Flipped(0)));
    }
    assert!(cluster.damage(2, Target::Segment(2), Damage::Flipped(0)));
    assert!(cluster.damage(3, Target::Segment(0), Damage::Flipped(50)));
    cluster.values.drain(..10);
    cluster.check();
}

#[test]
fn records_that_an_unclean_leader_lacks_are_set_aside() {
    let settings = [
        ("remote.storage.enable", "false"),
        ("unclean.leader.election.enable", "true"),
    ];
    let script = Script::start(1, &[2, 3], &settings);
    script.produce(0..10);
    script.stop(3);
    script.produce(10..30);
    script.crash(2);
    script.restart(3);
    assert_eq!(script.produce(30..35), 10);
    script.restart(2);
    script.until_in_sync(&[2, 3]);
    let files = files::snapshot(&script.disk(2));
    let backup = files
        .iter()
        .find(|(path, _)| path.ends_with("10-30-0.committed"));
    let frame = millrace_model::Frame::check_stored(
        backup.unwrap().1,
        script.metadata().log.checksum_seed(),
    );
    assert_eq!(frame.unwrap().header().record_count, 20);
}

#[test]
fn a_damaged_replica_sets_aside_the_records_that_an_unclean_leader_lacks() {
    let settings = [
        ("remote.storage.enable", "false"),
        ("unclean.leader.election.enable", "true"),
        ("segment.ms", "3600000"),
    ];
    let script = Script::start(1, &[2, 3], &settings);
    let log = script.metadata().log;
    script.produce(0..10);
    script.stop(3);
    (1..6).for_each(|it| assert_eq!(script.produce(10 * it..10 * it + 10), 10 * it));
    script.stop(2);
    let (target, damage) = (Target::ActiveSegment, Damage::Flipped(50));
    assert!(files::apply(
        &script.disk(2),
        ALL_LOGS,
        target,
        damage,
        &[].into()
    ));
    let intact = intact_offsets(&script.disk(2), log, ALL_LOGS);
    assert!(intact.len() == 50 && intact.contains(&59), "{intact:?}");
    script.restart(3);
    assert_eq!(script.produce(60..65), 10);
    script.restart(2);
    script.until_in_sync(&[2, 3]);
    let files = files::snapshot(&script.disk(2));
    let backup = files.iter().find(|it| it.0.ends_with("0-60-0.committed"));
    let backup = backup.expect("the records are set aside").1;
    let frames = millrace_model::Frame::iter_stored(backup, log.checksum_seed());
    let offsets =
        Vec::from_iter(frames.flat_map(|it| it.header().base_offset.0..it.next_offset().0));
    assert_eq!(offsets, Vec::from_iter(intact));
}

#[test]
fn an_emptied_log_receives_the_offsets_that_an_unclean_leader_has_reused() {
    let settings = [
        ("remote.storage.enable", "false"),
        ("unclean.leader.election.enable", "true"),
    ];
    let script = Script::start(1, &[2, 3], &settings);
    script.produce(0..10);
    script.stop(3);
    script.produce(10..30);
    assert_eq!(script.delete_records(2, 30), ErrorCode::None);
    script.stop(2);
    script.restart(3);
    assert_eq!(script.produce(30..50), 10);
    assert_eq!(script.produce(50..60), 30);
    script.restart(2);
    script.until_in_sync(&[2, 3]);
    assert_eq!(script.read(2, 10..40), Vec::from_iter(30..60));
}

#[test]
fn a_committed_log_that_diverges_from_its_start_is_set_aside() {
    let script = Script::start(1, &[2, 3], &[("remote.storage.enable", "false")]);
    script.until_in_sync(&[2, 3]);
    let empty = files::snapshot(&script.disk(2));
    script.produce(0..10);
    script.advance(Duration::from_secs(2));
    script.stop(3);
    script.until_in_sync(&[2]);
    script.stop(2);
    let (target, damage) = (Target::WholeDisk, Damage::Older);
    assert!(files::apply(
        &script.disk(2),
        ALL_LOGS,
        target,
        damage,
        &empty
    ));
    script.restart(2);
    assert_eq!(script.produce(10..15), 0);
    script.restart(3);
    script.until_in_sync(&[2, 3]);
    let paths = Vec::from_iter(files::snapshot(&script.disk(3)).into_keys());
    let has_backup = paths.iter().any(|it| it.ends_with("0-10-0.committed"));
    assert!(has_backup, "{paths:?}");
}

#[test]
fn logs_survive_the_loss_of_all_metadata() {
    let cluster = stopped_cluster(Topic::Plain, "2");
    let segments = || {
        let paths = files::snapshot(&cluster.script.disk(1)).into_keys();
        paths.filter(|it| it.starts_with("/data/logs")).count()
    };
    let before = segments();
    assert!(cluster.damage(1, Target::AllMetadata, Damage::Missing));
    [2, 3, 4]
        .iter()
        .for_each(|it| cluster.script.lose_disk(*it));
    REPLICAS.iter().for_each(|it| cluster.script.restart(*it));
    cluster.script.advance(Duration::from_secs(20));
    assert_eq!(segments(), before);
}

#[test]
fn the_only_replica_is_repaired_from_the_bucket() {
    for is_running in [true, false] {
        let settings = [("local.retention.ms", "3600000"), ("segment.ms", "3600000")];
        let script = Script::start_with(1, &[2], &settings, "log.scrub.interval.ms = 1000");
        (0..4).for_each(|it| assert_eq!(script.produce(10 * it..10 * it + 10), 10 * it));
        script.until("all records are uploaded", || {
            script.head().tiered_end.0 == 40
        });
        if !is_running {
            script.stop(2);
        }
        let id = script.metadata().log.topic.to_string();
        assert!(files::apply(
            &script.disk(2),
            &id,
            Target::ActiveSegment,
            Damage::Flipped(50),
            &[].into()
        ));
        script.restart(2);
        script.advance(Duration::from_secs(5));
        assert_eq!(script.read(2, 0..40), Vec::from_iter(0..40));
    }
}

#[test]
fn a_rolled_back_voter_and_a_lagging_one_do_not_outvote_the_third() {
    use millrace_replication::planted::{Planted, plant};
    assert_fails_only_with_fault(
        || plant(Some(Planted::RestartTrustsMajority)),
        || {
            let mut cluster = Cluster::start(1, Topic::Plain, "2");
            cluster.script.crash(3);
            cluster.write(2, 10);
            [1, 2].iter().for_each(|it| cluster.script.crash(*it));
            assert!(cluster.damage(1, Target::WholeDisk, Damage::Older));
            [1, 3].iter().for_each(|it| cluster.script.restart(*it));
            cluster.script.advance(Duration::from_millis(1200));
            cluster.check();
        },
    );
}

/// Starts three voters and a topic on `replicas`.
fn with_frequent_snapshots(seed: u64, replicas: &[u32]) -> Script {
    let settings = [("remote.storage.enable", "false")];
    let broker_settings = "auto.replica.rebalance.enable = false";
    let script = Script::start_with_voters(seed, 3, replicas, &settings, broker_settings);
    script.snapshot_frequently();
    script
}

/// Changes the metadata until only a snapshot can update a broker that is away.
fn force_snapshot_catch_up(script: &Script) {
    for days in 1..40 {
        let retention = (days * 86_400_000_u64).to_string();
        script.configure(&[("delete.retention.ms", &retention)]);
    }
}

#[test]
fn a_snapshot_of_rolled_back_voters_removes_no_log() {
    for (seed, stays_up) in [(1, false), (1, true), (2, false), (2, true)] {
        // The older metadata may record a removal from broker 3, before its new assignment.
        let script = with_frequent_snapshots(seed, &[if seed == 1 { 2 } else { 3 }]);
        script.reassign(&[2]);
        script.until_in_sync(&[2]);
        script.advance(Duration::from_secs(1));
        let log = script.metadata().log;
        let older = [1, 2].map(|it| files::snapshot(&script.disk(it)));
        script.reassign(&[3]);
        script.until_in_sync(&[3]);
        script.produce(0..10);
        match stays_up {
            true => script.world.pause(ProcessId(3)),
            false => script.crash(3),
        }
        script.lose_disk(4);
        for (broker, older) in [1, 2].into_iter().zip(&older) {
            script.crash(broker);
            let (disk, target) = (script.disk(broker), Target::WholeDisk);
            assert!(files::apply(&disk, ALL_LOGS, target, Damage::Older, older));
        }
        [1, 2].iter().for_each(|it| script.restart(*it));
        script.advance(Duration::from_secs(10));
        force_snapshot_catch_up(&script);
        match stays_up {
            true => script.world.resume(ProcessId(3)),
            false => script.restart(3),
        }
        script.until("broker 3 has the older assignment", || {
            let view = script.view(3);
            view.is_some_and(|it| it.state.replicas == [BrokerId(2)])
        });
        script.advance(Duration::from_secs(10));
        script.crash(3);
        script.restart(3);
        script.advance(Duration::from_secs(10));
        let intact = intact_offsets(&script.disk(3), log, ALL_LOGS);
        assert_eq!(intact, (0..10).collect());
    }
}

#[test]
fn a_reassignment_that_only_a_snapshot_shows_removes_the_log() {
    let script = with_frequent_snapshots(1, &[2, 3]);
    let log = script.metadata().log;
    script.produce(0..10);
    REPLICAS.iter().for_each(|it| script.crash(*it));
    [1, 2].iter().for_each(|it| script.restart(*it));
    // The majority first waits for broker 3, which was running.
    script.advance(Duration::from_secs(40));
    script.reassign(&[2]);
    force_snapshot_catch_up(&script);
    let intact = || intact_offsets(&script.disk(3), log, ALL_LOGS);
    assert_eq!(intact(), (0..10).collect());
    script.restart(3);
    script.advance(Duration::from_secs(10));
    assert_eq!(intact(), [].into());
}

#[test]
fn an_open_log_that_one_snapshot_removes_and_assigns_is_marked_as_kept() {
    let script = with_frequent_snapshots(1, &[2, 3]);
    script.produce(0..10);
    script.world.pause(ProcessId(3));
    script.advance(Duration::from_secs(10));
    script.reassign(&[2]);
    script.reassign(&[2, 3]);
    force_snapshot_catch_up(&script);
    script.world.resume(ProcessId(3));
    script.until_in_sync(&[2, 3]);
    script.advance(Duration::from_secs(1));
    let mut paths = files::snapshot(&script.disk(3)).into_keys();
    assert!(paths.any(|it| it.extension().is_some_and(|it| it == "kept")));
}

#[test]
fn a_leader_that_cannot_open_a_log_is_replaced() {
    for (topic, suffix) in [(Topic::Plain, ""), (Topic::Delayed, ".waiting")] {
        let mut cluster = Cluster::start(1, topic, "3");
        let folder = format!("/data/logs/{}{suffix}", cluster.script.metadata().log);
        REPLICAS.iter().for_each(|it| cluster.script.crash(*it));
        let disk = cluster.script.disk(1);
        // A folder in place of the file fails every opening.
        let blocker = std::path::Path::new(&folder).join("lost-records");
        block_on(disk.create_dir_all(&blocker)).unwrap();
        REPLICAS.iter().for_each(|it| cluster.script.restart(*it));
        cluster.script.advance(Duration::from_secs(20));
        cluster.script.configure(&[("min.insync.replicas", "2")]);
        cluster.write(1, 10);
        block_on(disk.remove_dir_all(&blocker)).unwrap();
        cluster.check();
    }
}

#[test]
fn a_repaired_leader_without_a_successor_leads_again() {
    let settings = [("remote.storage.enable", "false")];
    let script = Script::start_with(1, &[2, 3], &settings, "log.scrub.interval.ms = 200");
    script.produce(0..10);
    script.advance(Duration::from_secs(1));
    script.produce(10..20);
    // The leader finds the damage and stops, but its resignation arrives after the follower is gone.
    script.crash(3);
    script.crash(1);
    assert!(files::apply(
        &script.disk(2),
        ALL_LOGS,
        Target::Segment(0),
        Damage::Flipped(0),
        &[].into()
    ));
    script.advance(Duration::from_secs(2));
    script.world.pause(ProcessId(2));
    script.restart(1);
    script.advance(Duration::from_millis(800));
    script.world.resume(ProcessId(2));
    script.advance(Duration::from_secs(5));
    script.restart(3);
    script.produce(20..30);
    assert_eq!(script.read(2, 0..30), Vec::from_iter(0..30));
}

/// Only 16 partitions of a shard catch up at a time, so most of these wait in its queue.
#[test]
fn a_rolled_back_leader_catches_up_on_many_partitions() {
    const PARTITIONS: i32 = 50;
    let scenario = || {
        let settings = [
            ("remote.storage.enable", "false"),
            ("min.insync.replicas", "2"),
        ];
        let broker_settings = "auto.replica.rebalance.enable = false";
        let script = Script::start_with_voters(1, 3, &[3, 2, 1], &settings, broker_settings);
        let create = requests::create_topic_on("many", PARTITIONS, &[3, 2, 1], &settings);
        let response = script.call(1, 5, create);
        assert!(matches!(response, Response::CreateTopics(it) if it.topics[0].error_code == 0));
        // Every broker receives the request, and only a partition's leader accepts its batch.
        let produce_at = |offset: i64| {
            script.advance(Duration::from_secs(10));
            let batch = requests::batch(None, Some(b"value"), script.now());
            let request = requests::produce("many", 0..PARTITIONS, batch);
            let mut offsets = Vec::new();
            for broker in REPLICAS {
                let Response::Produce(response) = script.call(broker, 9, request.clone()) else {
                    panic!("the response is of another API");
                };
                let results = response.responses[0].partition_responses.iter();
                let accepted = results.filter(|it| it.error_code == 0);
                offsets.extend(accepted.map(|it| it.base_offset));
            }
            assert_eq!(offsets, [offset; PARTITIONS as usize]);
        };
        produce_at(0);
        script.stop(3);
        let older = files::snapshot(&script.disk(3));
        script.restart(3);
        produce_at(1);
        REPLICAS.iter().for_each(|it| script.stop(*it));
        let (disk, target) = (script.disk(3), Target::WholeLog);
        assert!(files::apply(&disk, ALL_LOGS, target, Damage::Older, &older));
        [1, 3].iter().for_each(|it| script.restart(*it));
        script.advance(Duration::from_secs(5));
        script.restart(2);
        produce_at(2);
    };
    assert_fails_only_with_fault(
        || engine::plant(Some(engine::Planted::LogsNotCompared)),
        scenario,
    );
}
