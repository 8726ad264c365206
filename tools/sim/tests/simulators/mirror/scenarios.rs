//! One behaviour of a mirror per test.

use millrace_kafka::{
    CreatePartitionsRequest, CreatePartitionsTopic, DeleteTopicsRequest,
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use millrace_model::TransactionResult::{Abort, Commit};
use millrace_model::{ProducerEpoch, ProducerId, Sequence};
use millrace_runtime::simulated::ProcessId;

use super::*;

pub(super) fn caught_up_pair(seed: u64, settings: &[(&str, &str)]) -> Pair {
    let pair = Pair::start(seed, settings, "");
    pair.source.produce(0..10);
    assert_eq!(pair.create(&[]).total.offsets, 10);
    pair.wait_until_caught_up();
    pair
}

#[test]
fn interleaved_transactions_read_the_same_at_both_isolation_levels() {
    let Pair { source, target } = &caught_up_pair(1, &[]);
    let (first, second) = (source.begin("a", 10..12), source.begin("b", 12..14));
    source.end(second, Commit);
    source.produce(14..15);
    target.until("the records arrive", || bounds(target).1 == 16);
    assert_eq!(fetch(target, 0).last_stable_offset, 10);
    source.end(first, Abort);
    let expected = Vec::from_iter((0..10).chain(12..15));
    assert_eq!(target.read(leader(target), 0..17), expected);
    assert_eq!(batches(source, 0), batches(target, 0));
}

#[test]
fn a_mirror_topic_rejects_writes_until_it_is_promoted() {
    let pair = caught_up_pair(2, &[]);
    let target = &pair.target;
    assert_eq!(
        produce(target, "k", None, None),
        Err(ErrorCode::PolicyViolation)
    );
    assert_eq!(delete_records(target, 5), ErrorCode::PolicyViolation);
    assert_eq!(
        pair.try_send::<()>(MirrorAction::Delete),
        Err(ErrorCode::PolicyViolation)
    );
    pair.send::<()>(MirrorAction::Drain);
    target.advance(SECOND);
    assert_eq!(
        produce(target, "k", None, None),
        Err(ErrorCode::NotEnoughReplicas)
    );
    pair.promote();
    target.advance(SECOND);
    assert_eq!(produce(target, "k", None, None), Ok(10));
    pair.send::<()>(MirrorAction::Delete);
}

#[test]
fn local_and_source_producers_with_the_same_id_are_distinct() {
    let pair = Pair::start(3, &[], "");
    let producer = Some(ProducerStamp {
        id: ProducerId(0),
        epoch: ProducerEpoch(0),
        base_sequence: Sequence(0),
    });
    assert_eq!(produce(&pair.source, "source", None, producer), Ok(0));
    pair.source.end(pair.source.begin("a", 1..2), Commit);
    pair.create(&[]);
    pair.promote();
    let target = &pair.target;
    target.advance(SECOND);
    assert_eq!(
        produce(target, "target", None, producer),
        Err(ErrorCode::PolicyViolation)
    );
    target.end(target.begin("a", 2..3), Commit);
    assert_eq!(target.read(leader(target), 1..5), [1, 2]);
}

#[test]
fn promotion_waits_for_an_open_transaction_and_reports_later_writes() {
    let pair = caught_up_pair(4, &[]);
    let open = pair.source.begin("a", 10..12);
    pair.wait_until_caught_up();
    let promotion: Promotion = pair.send(MirrorAction::Promote { seal_at: Some(12) });
    assert!(promotion.waiting.unwrap().contains("a transaction is open"));
    pair.source.end(open, Commit);
    pair.promote();
    pair.assert_equal();
    pair.source.produce(12..15);
    assert!(pair.status().problem.unwrap().contains("3 offsets"));
}

#[test]
fn failover_aborts_open_transactions_despite_a_crash_at_any_time() {
    for ms in [0, 3, 10, 100] {
        let pair = caught_up_pair(5 + ms, &[]);
        let Pair { source, target } = &pair;
        source.begin("a", 10..12);
        source.produce(12..13);
        pair.wait_until_caught_up();
        (1..=4).for_each(|broker| source.crash(broker));
        pair.send::<()>(MirrorAction::Failover);
        target.advance(Duration::from_millis(ms));
        (1..=3).for_each(|broker| target.crash(broker));
        (1..=3).for_each(|broker| target.restart(broker));
        pair.wait_for_status(|it| it.state == "promoted");
        assert_eq!(bounds(target), (0, 14));
        assert_eq!(
            target.read(leader(target), 0..14),
            Vec::from_iter((0..10).chain([12]))
        );
    }
}

#[test]
fn the_sources_leader_epochs_end_at_the_cut_over() {
    let pair = caught_up_pair(6, &[]);
    pair.promote();
    pair.target.advance(SECOND);
    produce(&pair.target, "k", None, None).unwrap();
    let request = OffsetForLeaderEpochRequest {
        replica_id: -1,
        topics: vec![OffsetForLeaderTopic {
            topic: Script::TOPIC.into(),
            partitions: vec![OffsetForLeaderPartition {
                leader_epoch: 57,
                ..OffsetForLeaderPartition::default()
            }],
        }],
    };
    let Response::OffsetForLeaderEpoch(response) =
        pair.target.call(leader(&pair.target), 4, request)
    else {
        unreachable!();
    };
    let end = &response.topics[0].partitions[0];
    assert_eq!((end.leader_epoch, end.end_offset), (57, 10));
}

#[test]
fn group_offsets_follow_the_source_until_the_group_commits_on_the_target() {
    let pair = caught_up_pair(7, &[]);
    let Pair { source, target } = &pair;
    for (at_source, expected) in [(7, 7), (3, 3), (99, 10)] {
        commit(source, at_source);
        target.until("the offset is copied", || {
            committed(target) == Some((expected, -1))
        });
    }
    (1..=3).for_each(|broker| target.stop(broker));
    (1..=3).for_each(|broker| target.restart(broker));
    commit(source, 4);
    target.until("a copy is still known as one", || {
        committed(target) == Some((4, -1))
    });
    commit(target, 2);
    commit(source, 9);
    target.advance(12 * SECOND);
    assert_eq!(committed(target), Some((2, 77)));
}

#[test]
fn a_group_offset_that_arrives_after_a_failover_skips_no_new_record() {
    let pair = caught_up_pair(17, &[]);
    let Pair { source, target } = &pair;
    commit(source, 99);
    target.until("the offset is copied", || {
        committed(target) == Some((10, -1))
    });
    let sources = || (11..=14).map(ProcessId);
    sources().for_each(|it| source.world.cut(it, ProcessId(1)));
    target.advance(6 * SECOND);
    pair.send::<()>(MirrorAction::Failover);
    target.advance(2 * SECOND);
    assert_eq!(produce(target, "k", None, None), Ok(10));
    sources().for_each(|it| source.world.heal_cut(it, ProcessId(1)));
    target.advance(10 * SECOND);
    assert_eq!(committed(target), Some((10, -1)));
}

#[test]
fn a_log_that_starts_inside_a_batch_or_is_empty_gets_the_same_bounds() {
    for start in [15, 20] {
        let pair = Pair::start(8, &[], "");
        pair.source.produce(0..10);
        pair.source.produce(10..20);
        assert_eq!(delete_records(&pair.source, start), ErrorCode::None);
        pair.create(&[]);
        assert_eq!(pair.wait_until_caught_up().lost, 0);
        let target = &pair.target;
        target.until("the start follows", || bounds(target).0 == start);
        target.advance(2 * SECOND);
        for _ in 0..2 {
            pair.assert_equal();
            let leader = leader(target);
            target.stop(leader);
            target.restart(leader);
            target.advance(3 * SECOND);
        }
        pair.source.produce(20..25);
        pair.wait_until_caught_up();
        pair.assert_equal();
    }
}

#[test]
fn retention_that_overtakes_an_open_transaction_is_reported_and_blocks_no_reader() {
    let pair = caught_up_pair(9, &[]);
    let Pair { source, target } = &pair;
    let open = source.begin("a", 10..12);
    pair.wait_until_caught_up();
    pair.send::<()>(MirrorAction::Pause);
    target.advance(SECOND);
    source.end(open, Commit);
    source.until("the marker is written", || bounds(source).1 == 13);
    source.produce(12..20);
    source.produce(20..22);
    assert_eq!(delete_records(source, 21), ErrorCode::None);
    pair.send::<()>(MirrorAction::Resume);
    assert_eq!(pair.wait_until_caught_up().lost, 9);
    target.until("the start follows", || bounds(target).0 == 21);
    assert_eq!(target.read(leader(target), 21..23), [20, 21]);
    pair.send::<()>(MirrorAction::Pause);
    assert_eq!(pair.wait_for_status(|it| it.state == "paused").lost, 9);
}

#[test]
fn source_truncation_is_reported_as_divergence_without_local_loss() {
    for regrown in [0, 30] {
        let pair = caught_up_pair(10, &[("unclean.leader.election.enable", "true")]);
        let Pair { source, target } = &pair;
        source.stop(3);
        source.stop(4);
        source.produce(10..20);
        pair.wait_until_caught_up();
        pair.send::<()>(MirrorAction::Pause);
        source.crash(2);
        source.restart(3);
        source.until_in_sync(&[3]);
        for value in 100..100 + regrown {
            source.produce(value..value + 1);
        }
        pair.send::<()>(MirrorAction::Resume);
        pair.wait_for_status(|it| it.state == "diverged");
        assert_eq!(pair.verify().difference, Some(10));
        assert_eq!(target.read(leader(target), 0..20), Vec::from_iter(0..20));
    }
}

#[test]
fn a_recreated_topic_changes_no_local_record_until_a_resync() {
    let pair = caught_up_pair(11, &[]);
    let Pair { source, target } = &pair;
    let request = DeleteTopicsRequest {
        topic_names: vec![Script::TOPIC.into()],
        timeout_ms: 2_000,
        ..DeleteTopicsRequest::default()
    };
    source.call(1, 5, request);
    pair.wait_for_status(|it| {
        it.problem
            .as_ref()
            .is_some_and(|it| it.contains("no longer has"))
    });
    assert_eq!(
        pair.try_send::<()>(MirrorAction::Resync),
        Err(ErrorCode::PolicyViolation)
    );
    source.create_topic(&[2, 3, 4], &[]);
    assert_eq!(
        pair.try_send::<()>(MirrorAction::Resync),
        Err(ErrorCode::PolicyViolation)
    );
    source.produce(100..130);
    pair.wait_for_status(|it| {
        it.problem
            .as_ref()
            .is_some_and(|it| it.contains("recreated"))
    });
    assert_eq!(target.read(leader(target), 0..10), Vec::from_iter(0..10));
    pair.send::<()>(MirrorAction::Resync);
    pair.wait_until_caught_up();
    pair.assert_equal();
}

/// Writes 40 records with four keys, and waits until the source has compacted most of them away.
fn overwrite_and_compact(source: &Script) {
    let start = bounds(source).1;
    for number in 0..40 {
        produce(source, &format!("k{}", number % 4), Some(b"value"), None).unwrap();
    }
    source.until("the source compacts", || {
        produce(source, "last", Some(b"value"), None).unwrap();
        source.advance(SECOND);
        batches(source, start).len() < 20
    });
}

#[test]
fn a_pause_that_may_miss_a_tombstone_is_stale_until_a_resync() {
    let settings = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "6000"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ];
    let pair = Pair::start(12, &settings, "");
    let Pair { source, target } = &pair;
    overwrite_and_compact(source);
    pair.create(&[]);
    pair.wait_until_caught_up();
    // An idle partition is caught up, however old its last batch is.
    target.advance(20 * SECOND);
    assert_eq!(pair.verify().difference, None);
    assert_eq!(pair.status().state, "mirroring");
    let copied = bounds(target).1;
    for _ in 0..10 {
        produce(source, "k1", Some(b"value"), None).unwrap();
    }
    target.until("the copy compacts too", || {
        produce(source, "last", Some(b"value"), None).unwrap();
        target.advance(SECOND);
        let retained = batches(target, copied)
            .into_iter()
            .filter(|it| it.0 < copied + 10);
        retained.count() == 1
    });
    pair.send::<()>(MirrorAction::Pause);
    produce(source, "k0", None, None).unwrap();
    overwrite_and_compact(source);
    source.advance(10 * SECOND);
    pair.send::<()>(MirrorAction::Resume);
    pair.wait_for_status(|it| it.state == "stale");
    pair.send::<()>(MirrorAction::Resync);
    pair.wait_until_caught_up();
    assert_eq!(pair.verify().difference, None);
}

#[test]
fn new_partitions_and_settings_arrive() {
    let pair = caught_up_pair(13, &[]);
    pair.source.configure(&[("max.message.bytes", "2000")]);
    let request = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: Script::TOPIC.into(),
            count: 40,
            assignments: None,
        }],
        timeout_ms: 2_000,
        validate_only: false,
    };
    pair.source.call(1, 3, request);
    pair.wait_for_status(|it| it.partitions == 40 && it.lag == Some(0));
    pair.promote();
    pair.target.advance(SECOND);
    let large = produce(&pair.target, "k", Some(&[0; 3000]), None);
    assert_eq!(large, Err(ErrorCode::MessageTooLarge));
}

#[test]
fn a_schedule_for_acls_that_cannot_run_is_reported() {
    let pair = caught_up_pair(16, &[]);
    pair.promote();
    pair.send::<()>(MirrorAction::Delete);
    let selection = Selection {
        topics: "none".into(),
        access: true,
        ..Selection::default()
    };
    let (adds, adopts, dry_run) = (false, false, false);
    let plan: MirrorPlan = pair.send(MirrorAction::Define {
        selection,
        adds,
        adopts,
        dry_run,
    });
    assert!(
        plan.warnings[..plan.problems]
            .iter()
            .any(|it| it.contains("do not follow")),
        "{plan:?}"
    );
}

#[test]
fn a_tiered_source_fills_a_tiered_target() {
    let [source, target] = Script::start_pair(14, &[2, 3, 4], &[], "");
    let pair = Pair { source, target };
    let Pair { source, target } = &pair;
    source.end(source.begin("a", 0..5), Abort);
    source.until("the marker is written", || bounds(source).1 == 6);
    source.produce(5..20);
    source.until_evicted(2, 21);
    pair.create(&[
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "100"),
    ]);
    pair.wait_until_caught_up();
    (1..=3).for_each(|broker| target.until_evicted(broker, 21));
    let first = leader(target);
    target.stop(first);
    target.restart(first);
    source.produce(20..25);
    assert_eq!(pair.wait_until_caught_up().unverified, 0);
    assert_eq!(target.read(leader(target), 0..26), Vec::from_iter(5..25));
    assert_eq!(pair.verify().equal, 26);
}

#[test]
fn the_throttle_applies_across_shards() {
    const RATE: f64 = 200_000.0;
    let pair = Pair::start(15, &[], &format!("mirror.max.bytes.per.second = {RATE}"));
    for _ in 0..300 {
        produce(&pair.source, "k", Some(&[0; 10_000]), None).unwrap();
    }
    pair.create(&[]);
    let start = pair.target.world.age();
    pair.wait_until_caught_up();
    let rate = 3e6 / (pair.target.world.age() - start).as_secs_f64();
    assert!((0.9..1.1).contains(&(rate / RATE)), "{rate}");
}
