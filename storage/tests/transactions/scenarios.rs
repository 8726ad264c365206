//! Scenarios that have caused bugs in other systems.

use super::model::{self, Kind};
use super::world::World;
use crate::support::{Machine, small};
use millrace_model::TransactionFlow;
use millrace_model::{
    CleanupPolicy, CoordinatorEpoch, ErrorCode, Offset, ProducerEpoch, ProducerId, ProducerStamp,
    Sequence, TopicSettings, TransactionMarker, TransactionResult,
};
use millrace_storage::{ProducerSnapshot, Verification};

fn world(segment_bytes: u64) -> World {
    let settings = TopicSettings {
        segment_bytes,
        ..small()
    };
    World::new(1, settings)
}

fn stamp(id: i64) -> ProducerStamp {
    ProducerStamp {
        id: ProducerId(id),
        epoch: ProducerEpoch(0),
        base_sequence: Sequence(0),
    }
}

#[test]
fn a_marker_above_the_high_watermark_does_not_move_the_last_stable_offset() {
    let mut world = world(16 << 10);
    world.produce(&[1]);
    world.produce_in_transaction(2, &[2, 3]);
    world.write_and_commit();
    assert_eq!(world.last_stable(), 1);
    world.end_transaction(2, Kind::Commit);
    world.write();
    assert_eq!(
        world.last_stable(),
        1,
        "an unreplicated marker can be lost with the leader"
    );
    // The marker is truncated, and the coordinator resends it.
    world.truncate(3);
    assert_eq!(world.last_stable(), 1);
    world.end_transaction(2, Kind::Commit);
    world.write_and_commit();
    assert_eq!((world.last_stable(), world.end()), (4, 4));
}

#[test]
fn a_marker_between_verification_and_append_leaves_nothing_open() {
    let world = world(16 << 10);
    let (now, version) = (world.now(), TransactionFlow::Tv1);
    let Verification::Needed(guard) = world
        .log
        .verify_transaction(now, &stamp(2), version)
        .unwrap()
    else {
        panic!("no transaction is open");
    };
    let abort = TransactionMarker {
        producer: ProducerId(2),
        epoch: ProducerEpoch(0),
        result: TransactionResult::Abort,
        coordinator_epoch: CoordinatorEpoch(1),
    };
    world.log.append_marker(now, &abort, version).unwrap();
    let frame = super::world::frame(&[1], Some(stamp(2)), true);
    let late = world
        .log
        .append_transactional(now, std::slice::from_ref(&frame), Some(guard));
    assert_eq!(late.unwrap_err().code(), ErrorCode::InvalidTxnState);
    assert_eq!(world.log.last_stable_offset(Offset(1)), Offset(1));
    // A delayed, unverified batch arrives after the abort.
    let delayed = world.log.append_transactional(now, &[frame], None);
    assert_eq!(delayed.unwrap_err().code(), ErrorCode::InvalidTxnState);
    assert_eq!(
        world.log.accepted_end(),
        Offset(1),
        "a marker takes one offset"
    );
}

#[test]
fn a_truncation_between_verification_and_append_is_retriable() {
    let mut world = world(16 << 10);
    world.produce(&[1]);
    world.produce(&[2]);
    world.write();
    let verified = world
        .log
        .verify_transaction(world.now(), &stamp(2), TransactionFlow::Tv1);
    let Ok(Verification::Needed(guard)) = verified else {
        panic!("no transaction is open");
    };
    world.truncate(1);
    let frame = super::world::frame(&[1], Some(stamp(2)), true);
    let late = world
        .log
        .append_transactional(world.now(), &[frame], Some(guard));
    assert_eq!(late.unwrap_err().code(), ErrorCode::NotEnoughReplicas);
    world.produce_in_transaction(2, &[1]);
}

#[test]
fn transactional_batches_are_rejected_where_transactions_are_disabled() {
    let world = world(16 << 10);
    let frame = super::world::frame(&[1], Some(stamp(2)), true);
    let rejected = world.log.append(world.now(), &[frame]).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::InvalidRecord);
}

#[test]
fn deletion_past_the_beginning_of_a_transaction_moves_the_last_stable_offset() {
    let mut world = world(2 << 10);
    world.produce(&[1]);
    for key in 0..60 {
        world.produce_in_transaction(2, &[key]);
    }
    world.write_and_commit();
    assert_eq!(world.last_stable(), 1);
    world.delete_records(40);
    assert_eq!(world.last_stable(), 40);
    world.restart();
    assert_eq!(world.last_stable(), 40);
    world.end_transaction(2, Kind::Abort);
    world.produce(&[9]);
    world.write_and_commit();
    assert_eq!(world.last_stable(), world.end());
    assert_eq!(world.aborted(40, 50), [(2, 1, 61)]);
    assert_eq!(
        world.read(40, 500).into_iter().collect::<Vec<_>>(),
        [(62, 9)]
    );
}

#[test]
fn compaction_drops_aborted_records_and_ignores_marker_keys() {
    let settings = TopicSettings {
        segment_bytes: 2 << 10,
        cleanup_policy: CleanupPolicy::Compact,
        delete_retention_ms: 1_000,
        ..TopicSettings::default()
    };
    let mut world = World::new(1, settings);
    let fill = |world: &mut World| (0..40).for_each(|key| world.produce(&[100 + key % 3]));
    world.produce(&[1, 2, 3]);
    world.produce_in_transaction(2, &[1]);
    world.produce_in_transaction(4, &[2]);
    fill(&mut world);
    world.produce_in_transaction(2, &[1]);
    world.end_transaction(2, Kind::Abort);
    world.end_transaction(4, Kind::Commit);
    fill(&mut world);
    world.produce_in_transaction(6, &[3]);
    let open_from = world.end() - 1;
    fill(&mut world);
    world.write_and_commit();
    let before = world.read(0, 3_000);
    assert!(world.compact() > 40);
    let after = world.read(0, 3_000);
    let newest = |key: u64| {
        after
            .iter()
            .rev()
            .find(|(_, record_key)| **record_key == key)
            .map(|(at, _)| *at)
    };
    assert_eq!(
        (newest(1), newest(2), newest(3)),
        (Some(0), Some(4), Some(2))
    );
    assert!(after.iter().all(|(at, key)| before.get(at) == Some(key)));
    assert_eq!(
        world.last_stable(),
        open_from,
        "an open transaction is not compacted"
    );
    let markers = |world: &World| world.aborted(0, open_from).len();
    assert_eq!(markers(&world), 1);
    // Only the marker remains, until its own retention expires.
    world.clock += 1_001;
    world.end_transaction(6, Kind::Commit);
    fill(&mut world);
    world.write_and_commit();
    world.compact();
    assert_eq!(markers(&world), 0);
    assert_eq!(
        world.read(0, 3_000).get(&4),
        Some(&2),
        "the other producer's records remain"
    );
    world.restart();
    assert_eq!(world.last_stable(), world.end());
}

#[test]
fn a_flushed_marker_survives_power_loss_with_write_caching() {
    let settings = TopicSettings {
        write_caching: true,
        ..small()
    };
    let mut world = World::new(1, settings);
    world.produce_in_transaction(2, &[1]);
    world.end_transaction(2, Kind::Commit);
    // A leader does this before it responds to the coordinator, which then forgets the transaction.
    let log = world.log.clone();
    world.machine.run(async move { log.flush().await }).unwrap();
    world.crash(0);
    world.commit(2);
    assert_eq!((world.last_stable(), world.end()), (2, 2));
}

#[test]
fn an_aborted_transaction_over_three_segments_is_never_visible() {
    let mut world = world(2 << 10);
    world.produce(&[1]);
    for key in 0..60 {
        world.produce_in_transaction(3, &[key]);
        world.produce(&[key]);
    }
    world.end_transaction(3, Kind::Abort);
    world.produce_in_transaction(3, &[7]);
    world.end_transaction(3, Kind::Commit);
    world.write_and_commit();
    assert!(world.log.stats().segments > 3);
    for _ in 0..2 {
        for from in 0..world.end() {
            for max_bytes in [1, 1_500, 100_000] {
                assert_eq!(world.read(from, max_bytes), world.expected(from), "{from}");
            }
        }
        world.restart();
    }
}

#[test]
fn aborted_transactions_survive_damaged_footers() {
    let mut world = world(2 << 10);
    for round in 0..6 {
        for key in 0..15 {
            world.produce_in_transaction(2, &[key]);
            world.produce(&[key]);
        }
        world.end_transaction(
            2,
            if round % 2 == 0 {
                Kind::Abort
            } else {
                Kind::Commit
            },
        );
    }
    world.write_and_commit();
    let files = world.machine.disk.files("/data".as_ref());
    for (path, len) in &files[1..files.len() - 1] {
        // A byte between the footer's head and the trailer.
        let byte = len - 2 * 4096 + 60;
        world.machine.disk.flip(path, byte, 1).unwrap();
    }
    let (log, report) = world.machine.restart();
    assert_eq!(report.damaged_at, None, "{report:?}");
    world.log = log;
    let end = world.end();
    assert_eq!(
        world.aborted(0, end),
        model::aborted(&world.entries, 0, end)
    );
    assert_eq!(world.read(0, 1_500), world.expected(0));
}

#[test]
fn twenty_thousand_open_transactions_survive_a_crash() {
    let mut world = world(1 << 20);
    let now = world.now();
    for id in 0..20_000 {
        let verification = world
            .log
            .verify_transaction(now, &stamp(id), TransactionFlow::Tv2);
        let Verification::Needed(guard) = verification.unwrap() else {
            panic!("a producer's first batch needs verification");
        };
        let frame = super::world::frame(&[1], Some(stamp(id)), true);
        world
            .log
            .append_transactional(now, &[frame], Some(guard))
            .unwrap();
    }
    world.write();
    let disk = world.machine.disk.crash(&mut fastrand::Rng::with_seed(1));
    world.machine = crate::support::Machine::with_disk(disk, 1, small(), 2);
    (world.log, _) = world.machine.open();
    let producers = world.log.producers();
    assert_eq!(producers.len(), 20_000);
    for (producer, first) in producers.iter().zip(0..) {
        assert_eq!(producer.transaction_start, Some(Offset(first)));
    }
    assert_eq!(world.log.last_stable_offset(Offset(20_000)), Offset(0));
}

/// A log without transactions contains no transaction data, so the previous release can read it.
#[test]
fn a_log_without_transactions_keeps_its_format() {
    let mut world = world(2 << 10);
    for sequence in 0..50 {
        let stamp = ProducerStamp {
            base_sequence: Sequence(sequence),
            ..stamp(2)
        };
        let frame = super::world::frame(&[1], Some(stamp), false);
        world.log.append(world.now(), &[frame]).unwrap();
    }
    world.write();
    for (path, _) in world.machine.disk.files("/data".as_ref()) {
        let content = world.machine.disk.content(&path).unwrap();
        let has_magic = |magic: &[u8]| content.windows(4).any(|bytes| bytes == magic);
        assert!(
            !has_magic(b"MRX2") && !has_magic(b"MRP2"),
            "{}",
            path.display()
        );
    }
}

#[test]
fn a_restored_log_gets_its_offset_and_open_transactions_atomically() {
    let mut world = world(2 << 10);
    world.produce_in_transaction(2, &[1]);
    for key in 0..60 {
        world.produce(&[key]);
    }
    world.write_and_commit();
    world.delete_records(50);
    let snapshot = world.log.start_snapshot().unwrap();
    let (offset, bytes) = (snapshot.offset(), snapshot.bytes().clone());
    assert_eq!(offset, world.log.ends().stored);
    assert!(ProducerSnapshot::check(Offset::ZERO, bytes.clone()).is_err());
    let mut restored = 0;
    for point in 0..30 {
        let machine = Machine::new(point, small());
        let (log, _) = machine.open();
        let snapshot = ProducerSnapshot::check(offset, bytes.clone()).unwrap();
        machine.disk.crash_after(point);
        machine
            .tasks
            .spawn(async move { log.restore(snapshot).await });
        machine.tasks.run_until_stalled();
        machine.tasks.kill_all();
        let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(point));
        let machine = Machine::with_disk(disk, point, small(), 2);
        let (log, _) = machine.open();
        if log.accepted_end() == Offset::ZERO {
            assert_eq!(log.producers(), []);
            continue;
        }
        restored += 1;
        assert_eq!(log.producers(), world.log.producers());
        machine.fill(&log, 2);
        assert_eq!(log.last_stable_offset(log.accepted_end()), offset);
    }
    assert!((1..30).contains(&restored), "{restored}");
}

millrace_testkit::detected_faults! { millrace_storage::planted:
    detects_last_stable_offset_past_uncommitted_marker: StableOffsetBeforeCommit by a_marker_above_the_high_watermark_does_not_move_the_last_stable_offset;
    detects_incomplete_aborted_transaction_list: ShortAbortedList by aborted_transactions_survive_damaged_footers;
    detects_open_transaction_lost_on_restart: ForgottenTransaction by a_restored_log_gets_its_offset_and_open_transactions_atomically;
}
