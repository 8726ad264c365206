//! Tests a log as a replica, with crashes at any point: it copies the leader's log byte for byte,
//! starts epochs, truncates at a divergence and resets.

use crate::support;

use bytes::Bytes;
use millrace_model::{
    ErrorCode, FrameHeader, LeaderEpoch, LogId, Offset, PartitionId, TopicSettings,
};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::memory::executor::yield_now;
use millrace_storage::{ChangeError, Latch, Log, ReplicaError, ReplicaRun};
use support::{ID, Machine, append, expected, frame, now, small, stamp};

type MemoryLog = Log<MemoryDisk>;

/// Returns what a leader sends starting at `from`, in chunks of random length.
fn leader_run(
    machine: &Machine,
    log: &MemoryLog,
    from: u64,
    random: &mut fastrand::Rng,
) -> ReplicaRun {
    let bytes = Bytes::from(machine.read_all(log, Offset(from)));
    run_of(bytes, random).unwrap()
}

fn run_of(mut bytes: Bytes, random: &mut fastrand::Rng) -> Result<ReplicaRun, ReplicaError> {
    let mut chunks = Vec::new();
    while !bytes.is_empty() {
        let len = random.usize(1..=bytes.len().min(700));
        chunks.push(bytes.split_to(len));
    }
    ReplicaRun::check(ID, chunks)
}

fn epochs(log: &MemoryLog) -> Vec<(u32, u64)> {
    let epochs = log.leader_epochs();
    let starts = epochs.starts().iter();
    starts.map(|entry| (entry.epoch.0, entry.start.0)).collect()
}

/// A leader of several epochs with an idempotent producer, in small segments.
fn leader(machine: &Machine) -> MemoryLog {
    let (log, _) = machine.open();
    for epoch in [2, 3, 7] {
        log.begin_epoch(LeaderEpoch(epoch)).unwrap();
        for _ in 0..12 {
            let base = log.accepted_end().0;
            let stamped = frame(base, Some(stamp(0, i32::try_from(base).unwrap())));
            log.append(now(), &[stamped]).unwrap();
            machine.write(&log);
        }
    }
    log
}

fn assert_same(leader: (&Machine, &MemoryLog), follower: (&Machine, &MemoryLog)) {
    let (ends, leader_ends) = (follower.1.ends(), leader.1.ends());
    assert_eq!(ends.accepted, leader_ends.accepted);
    assert_eq!(epochs(follower.1), epochs(leader.1));
    assert_eq!(follower.1.producers(), leader.1.producers());
    let from = Offset(0);
    let bytes = follower.0.read_all(follower.1, from);
    assert!(
        bytes == leader.0.read_all(leader.1, from),
        "the bytes differ"
    );
}

#[test]
fn a_follower_has_the_leaders_bytes_epochs_and_producers() {
    let mut random = fastrand::Rng::with_seed(1);
    let machine = Machine::new(1, small());
    let leader_log = leader(&machine);
    let mut other = Machine::new(2, small());
    let (log, _) = other.open();
    for to in [110, 240, 360] {
        let run = leader_run(&machine, &leader_log, log.accepted_end().0, &mut random);
        assert!(run.end() >= Offset(to));
        let all_frames: Vec<u8> = machine.read_all(&leader_log, run.base());
        // Copy a part, and then the rest.
        let part = leading_frames(&all_frames, to - run.base().0);
        let run = run_of(part, &mut random).unwrap();
        log.append_replica(now(), &run).unwrap();
        assert_eq!(log.accepted_end(), Offset(to));
        other.write(&log);
    }
    assert_same((&machine, &leader_log), (&other, &log));
    let repeated = frame(0, Some(stamp(0, 350)));
    assert!(log.append(now(), &[repeated]).unwrap().duplicate);
    drop(log);
    let (log, report) = other.restart();
    assert_eq!(report.damaged_at, None, "{report:?}");
    assert_same((&machine, &leader_log), (&other, &log));
}

/// Returns the leading frames that contain this many records.
fn leading_frames(bytes: &[u8], mut records: u64) -> Bytes {
    let mut at = 0;
    while records > 0 {
        let header = FrameHeader::parse(&bytes[at..], ID.checksum_seed()).unwrap();
        at += header.len();
        records -= u64::from(header.record_count);
    }
    Bytes::copy_from_slice(&bytes[..at])
}

#[test]
fn noncontiguous_frames_are_rejected_without_side_effects() {
    let mut random = fastrand::Rng::with_seed(2);
    let machine = Machine::new(1, small());
    let leader_log = leader(&machine);
    let other = Machine::new(2, small());
    let (log, _) = other.open();
    let later_run = leader_run(&machine, &leader_log, 10, &mut random);
    let rejected = log.append_replica(now(), &later_run).unwrap_err();
    assert!(matches!(rejected, ReplicaError::Gap { .. }), "{rejected}");
    assert_eq!(log.ends().accepted, Offset(0));

    // The second frame is corrupt, and the first is kept.
    let mut bytes = machine.read_all(&leader_log, Offset(0));
    let first = leading_frames(&bytes, 10).len();
    bytes[first + 200] ^= 1;
    let run = run_of(bytes.into(), &mut random).unwrap();
    let rejected = log.append_replica(now(), &run).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::CorruptMessage, "{rejected}");
    assert_eq!(log.ends().accepted, Offset(10));
    other.write(&log);

    // A decreasing epoch.
    log.begin_epoch(LeaderEpoch(5)).unwrap();
    append(&log, 10);
    other.write(&log);
    let run = leader_run(&machine, &leader_log, 20, &mut random);
    let rejected = log.append_replica(now(), &run).unwrap_err();
    assert!(matches!(rejected, ReplicaError::Epoch { .. }), "{rejected}");
    assert_eq!(log.ends().accepted, Offset(20));
}

#[test]
fn hostile_runs_are_rejected() {
    let mut random = fastrand::Rng::with_seed(3);
    let machine = Machine::new(1, small());
    let leader_log = leader(&machine);
    let bytes = machine.read_all(&leader_log, Offset(0));
    let other_partition = LogId {
        partition: PartitionId(9),
        ..ID
    };
    let all_frames = Bytes::from(bytes.clone());
    assert!(ReplicaRun::check(other_partition, vec![all_frames.clone()]).is_err());
    assert!(ReplicaRun::check(ID, Vec::new()).is_err());
    for len in [1, 63, 64, 100, bytes.len() - 1] {
        let truncated = Bytes::copy_from_slice(&bytes[..len]);
        assert!(run_of(truncated, &mut random).is_err(), "{len} bytes");
    }
    // Two frames that are not contiguous.
    let first_frame = leading_frames(&bytes, 10);
    assert!(ReplicaRun::check(ID, vec![first_frame.clone(), first_frame]).is_err());
    for _ in 0..2_000 {
        let mut corrupted = bytes.clone();
        let at = random.usize(..corrupted.len());
        corrupted[at] ^= 1 << random.u8(..8);
        let other = Machine::new(2, small());
        let (log, _) = other.open();
        let rejected = match run_of(corrupted.into(), &mut random) {
            Ok(run) => log.append_replica(now(), &run).is_err(),
            Err(_) => true,
        };
        assert!(rejected, "byte {at}");
    }
}

#[test]
fn epochs_start_at_the_log_end_and_never_regress() {
    let mut machine = Machine::new(1, small());
    let log = leader(&machine);
    assert_eq!(epochs(&log), [(2, 0), (3, 120), (7, 240)]);
    assert_eq!(
        log.end_offset_for_epoch(LeaderEpoch(4)),
        (LeaderEpoch(3), Offset(240))
    );
    let error = log.begin_epoch(LeaderEpoch(6)).unwrap_err();
    assert!(matches!(error, ChangeError::Epoch { .. }), "{error}");
    drop(log);
    let (log, _) = machine.restart();
    assert_eq!(epochs(&log), [(2, 0), (3, 120), (7, 240)]);
}

/// A deposed leader of a later epoch, whose records were never replicated, truncates and follows a
/// leader whose next frames have an earlier epoch.
#[test]
fn truncation_rebuilds_epochs_and_producer_state() {
    let mut random = fastrand::Rng::with_seed(4);
    let machine = Machine::new(1, small());
    let leader_log = leader(&machine);
    let mut other = Machine::new(2, small());
    let (log, _) = other.open();
    let bytes = machine.read_all(&leader_log, Offset(0));
    let run = run_of(leading_frames(&bytes, 150), &mut random).unwrap();
    log.append_replica(now(), &run).unwrap();
    other.write(&log);
    log.begin_epoch(LeaderEpoch(6)).unwrap();
    for sequence in [150, 160, 170] {
        let local_frame = frame(sequence, Some(stamp(0, sequence as i32)));
        log.append(now(), &[local_frame]).unwrap();
    }
    // These writes are in flight when the truncation starts.
    other.tasks.spawn({
        let log = log.clone();
        async move { log.write_pending().await }
    });
    let task_log = log.clone();
    other
        .run(async move { task_log.truncate(Offset(150)).await })
        .unwrap();
    assert_eq!(log.ends().accepted, Offset(150));
    assert_eq!(epochs(&log), [(2, 0), (3, 120)]);
    let producers = log.producers();
    assert_eq!(producers[0].last.map(|last| last.0), Some(149));
    let run = leader_run(&machine, &leader_log, 150, &mut random);
    log.append_replica(now(), &run).unwrap();
    other.write(&log);
    assert_same((&machine, &leader_log), (&other, &log));
    drop(log);
    let (log, report) = other.restart();
    assert_eq!(report.damaged_at, None, "{report:?}");
    assert_same((&machine, &leader_log), (&other, &log));
}

#[test]
fn power_loss_during_a_follower_append() {
    let mut random = fastrand::Rng::with_seed(5);
    let machine = Machine::new(1, small());
    let leader_log = leader(&machine);
    let bytes = machine.read_all(&leader_log, Offset(0));
    let run_follower = |other: &Machine, acked: &std::rc::Rc<std::cell::Cell<u64>>| {
        let (storage, settings) = (other.storage.clone(), other.settings.clone());
        let acked = std::rc::Rc::clone(acked);
        let (bytes, mut random) = (bytes.clone(), fastrand::Rng::with_seed(6));
        other.tasks.spawn(async move {
            let opened = storage.open_log(ID, settings, LeaderEpoch(0), now());
            let (log, _) = opened.await.unwrap();
            let mut at = 0;
            while at < bytes.len() {
                let records = [10, 20, 50][random.usize(..3)];
                let remaining = (360 - log.accepted_end().0).min(records);
                let part = leading_frames(&bytes[at..], remaining);
                at += part.len();
                let run = run_of(part, &mut random).unwrap();
                log.append_replica(now(), &run).unwrap();
                log.write_pending().await;
                acked.set(log.durable_end().0);
            }
        });
        other.tasks.run_until_stalled();
    };
    let baseline = Machine::new(2, small());
    run_follower(&baseline, &std::rc::Rc::default());
    let points = baseline.disk.io_points();
    assert!(points > 20, "{points}");
    for point in 0..points {
        let disk = MemoryDisk::new(2);
        let other = Machine::with_disk(disk.clone(), 2, small(), 1);
        let acked = std::rc::Rc::default();
        disk.crash_after(point);
        run_follower(&other, &acked);
        other.tasks.kill_all();
        let disk = disk.crash(&mut fastrand::Rng::with_seed(point));
        let other = Machine::with_disk(disk, point, small(), 2);
        let (log, report) = other.open();
        assert_eq!(report.damaged_at, None, "point {point}: {report:?}");
        let end = log.durable_end().0;
        assert!(end >= acked.get(), "point {point}: lost");
        let stored = other.read_all(&log, Offset(0));
        assert!(
            bytes.starts_with(&stored),
            "point {point}: the bytes differ"
        );
        if end < 360 {
            let run = leader_run(&machine, &leader_log, end, &mut random);
            log.append_replica(now(), &run).unwrap();
            other.write(&log);
        }
        assert_same((&machine, &leader_log), (&other, &log));
    }
}

fn reset(machine: &Machine, log: &MemoryLog, to: u64) -> Result<(), ChangeError> {
    let log = log.clone();
    machine.run(async move { log.reset(Offset(to)).await })
}

#[test]
fn a_log_restarts_above_its_end_and_below_its_start() {
    for to in [0, 7, 300, 361, 10_000] {
        let mut machine = Machine::new(1, small());
        let log = leader(&machine);
        let task_log = log.clone();
        machine
            .run(async move { task_log.set_log_start(Offset(250)).await })
            .unwrap();
        append(&log, 360);
        reset(&machine, &log, to).unwrap();
        let ends = log.ends();
        assert_eq!(
            [ends.start, ends.acknowledged, ends.accepted],
            [Offset(to); 3]
        );
        assert_eq!(epochs(&log), []);
        assert_eq!(log.producers(), []);
        assert_eq!(log.stats().disk_bytes, 0);
        // An epoch earlier than any that the log had.
        log.begin_epoch(LeaderEpoch(1)).unwrap();
        machine.fill(&log, 30);
        for _ in 0..2 {
            let found = machine.records(&log, Offset(to));
            assert_eq!(found, expected(to..to + 300), "reset to {to}");
        }
        drop(log);
        let (log, report) = machine.restart();
        assert_eq!(report.damaged_at, None, "{report:?}");
        assert_eq!(
            (log.log_start(), log.durable_end().0),
            (Offset(to), to + 300)
        );
        assert_eq!(epochs(&log), [(1, to)]);
        assert_eq!(machine.records(&log, Offset(to)), expected(to..to + 300));
    }
}

#[test]
fn a_reset_to_the_maximum_offset_is_rejected() {
    let machine = Machine::new(1, small());
    let log = leader(&machine);
    let rejected = reset(&machine, &log, u64::MAX).unwrap_err();
    assert!(
        matches!(rejected, ChangeError::OutOfRange { .. }),
        "{rejected}"
    );
    assert_eq!(log.ends().accepted, Offset(360));
    append(&log, 360);
}

#[test]
fn power_loss_at_any_point_of_a_reset() {
    let (mut before, mut after) = (0, 0);
    for point in 0..60 {
        let machine = Machine::new(3, small());
        let (log, _) = machine.open();
        machine.fill(&log, 60);
        append(&log, 600);
        machine.disk.crash_after(point);
        machine
            .tasks
            .spawn(async move { log.reset(Offset(215)).await });
        machine.tasks.run_until_stalled();
        machine.tasks.kill_all();
        let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(point));
        let mut machine = Machine::with_disk(disk, point, small(), 2);
        let (log, report) = machine.open();
        assert_eq!(report.damaged_at, None, "point {point}: {report:?}");
        let ends = log.ends();
        match ends.accepted.0 {
            600 => {
                before += 1;
                assert_eq!(ends.start, Offset(0));
                assert_eq!(machine.records(&log, Offset(0)), expected(0..600));
            }
            _ => {
                after += 1;
                assert_eq!([ends.start, ends.accepted], [Offset(215); 2]);
                machine.fill(&log, 5);
                drop(log);
                let (log, _) = machine.restart();
                assert_eq!(machine.records(&log, Offset(215)), expected(215..265));
            }
        }
    }
    assert!(before > 3 && after > 10, "{before} before, {after} after");
}

#[test]
fn a_log_can_restart_on_a_full_disk() {
    let machine = Machine::new(4, small());
    let (log, _) = machine.open();
    machine.fill(&log, 40);
    let capacity = 60 << 10;
    machine.disk.set_capacity(Some(capacity));
    while log.latch_reason().is_none() {
        append(&log, log.accepted_end().0);
        machine.write(&log);
    }
    machine.disk.set_capacity(Some(capacity + (16 << 10)));
    reset(&machine, &log, 1000).unwrap();
    assert_eq!(log.latch_reason(), None);
    machine.fill(&log, 3);
    assert_eq!(machine.records(&log, Offset(1000)), expected(1000..1030));
}

#[test]
fn retention_keeps_uncommitted_records() {
    let settings = millrace_model::TopicSettings {
        retention_bytes: Some(0),
        ..small()
    };
    let machine = Machine::new(5, settings);
    let (log, _) = machine.open();
    machine.fill(&log, 60);
    log.retain_from(Offset(0));
    let maintain = |log: &MemoryLog| {
        let log = log.clone();
        machine
            .run(async move { log.maintain(now()).await })
            .removed
    };
    assert_eq!(maintain(&log), 0);
    log.retain_from(Offset(600));
    assert!(maintain(&log) > 0);
}

/// Starts the pending write on a disk that stalls at the first operation.
fn start_stalled_write(machine: &Machine, log: &MemoryLog) {
    machine.disk.crash_after(0);
    let log = log.clone();
    machine
        .tasks
        .spawn(async move { log.write_pending().await });
    machine.tasks.run_until_stalled();
}

#[test]
fn in_flight_writes_to_allocated_blocks_can_be_replicated() {
    let machine = Machine::new(1, TopicSettings::default());
    let (log, _) = machine.open();
    log.stream_writes(true);
    machine.fill(&log, 4);
    assert!(log.needs_preallocation());
    let task_log = log.clone();
    machine.run(async move { task_log.prepare_space().await });
    append(&log, 40);
    append(&log, 50);
    start_stalled_write(&machine, &log);
    let ends = log.ends();
    let ends = [ends.acknowledged, ends.streamable, ends.accepted];
    assert_eq!(ends, [Offset(40), Offset(60), Offset(60)]);
    assert_eq!(
        log.readable_end(),
        Offset(40),
        "consumers see only acknowledged records"
    );
    // It is in memory, and needs no disk.
    let sent = machine.run(async move {
        let unbounded = Offset(u64::MAX);
        log.read_for_replica(Offset(40), 1 << 20, unbounded).await
    });
    let sent = sent.unwrap();
    let bytes: Vec<u8> = sent
        .iter()
        .flat_map(|run| run.as_bytes().to_vec())
        .collect();
    assert_eq!(support::records_in(&bytes), expected(40..60));
}

#[test]
fn frames_without_reserved_space_are_not_replicated() {
    let machine = Machine::new(1, TopicSettings::default());
    let (log, _) = machine.open();
    log.stream_writes(true);
    // A second write lies beyond the file's existing blocks.
    machine.fill(&log, 1);
    append_blocks(&log, 10);
    start_stalled_write(&machine, &log);
    let ends = log.ends();
    let ends = [ends.acknowledged, ends.streamable, ends.accepted];
    assert_eq!(ends, [Offset(10), Offset(10), Offset(110)]);
}

/// Returns whether a log on a nearly full disk ever rolls back records that replicas may have
/// received.
fn rolls_back_replicated_records(seed: u64) -> bool {
    let machine = Machine::new(seed, TopicSettings::default());
    let (log, _) = machine.open();
    log.stream_writes(true);
    machine.fill(&log, 1);
    machine.disk.set_nearly_full(true);
    while log.latch_reason().is_none() {
        append_blocks(&log, log.accepted_end().0);
        let (writer, observer) = (log.clone(), log.clone());
        machine
            .tasks
            .spawn(async move { writer.write_pending().await });
        let sent = machine.run(async move {
            let mut sent = Offset(0);
            for _ in 0..100 {
                sent = sent.max(observer.ends().streamable);
                yield_now().await;
            }
            sent
        });
        machine.tasks.run_until_stalled();
        if log.accepted_end() < sent {
            return true;
        }
    }
    false
}

#[test]
fn a_full_disk_does_not_roll_back_replicated_records() {
    assert!(!(0..20).any(rolls_back_replicated_records));
}

#[test]
fn failed_preallocation_does_not_extend_the_file() {
    let machine = Machine::new(1, TopicSettings::default());
    let (log, _) = machine.open();
    machine.fill(&log, 4);
    assert!(log.needs_preallocation());
    let allocated = machine.disk.allocated();
    machine.disk.set_capacity(Some(allocated));
    machine.run(async move { log.prepare_space().await });
    let message = "opened again, the log would send replicas what it may not have";
    assert_eq!(machine.disk.allocated(), allocated, "{message}");
}

#[test]
fn bulk_writes_are_durable_when_the_queue_is_empty() {
    let mut machine = Machine::new(1, small());
    let (log, _) = machine.open();
    log.set_bulk_writes(true);
    for base in (0..600).step_by(10) {
        append(&log, base);
    }
    assert_eq!(log.ends().acknowledged, Offset(0));
    machine.write(&log);
    assert_eq!(log.ends().acknowledged, Offset(600));
    log.set_bulk_writes(false);
    machine.fill(&log, 3);
    drop(log);
    let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(1));
    machine = Machine::with_disk(disk, 1, small(), 2);
    let (log, report) = machine.open();
    assert_eq!(report.damaged_at, None, "{report:?}");
    assert_eq!(machine.records(&log, Offset(0)), expected(0..630));
}

#[test]
fn a_full_disk_leaves_no_unsynced_bulk_writes() {
    let machine = Machine::new(1, TopicSettings::default());
    let (log, _) = machine.open();
    log.set_bulk_writes(true);
    append(&log, 0);
    let one_block = machine.disk.allocated() + 4096;
    machine.disk.set_capacity(Some(one_block));
    let (writer, producer) = (log.clone(), log.clone());
    // More data is pending when the first write completes, so no sync follows it.
    machine.tasks.spawn(async move {
        while producer.needs_writer() {
            yield_now().await;
        }
        append_blocks(&producer, 10);
    });
    machine
        .tasks
        .spawn(async move { writer.write_pending().await });
    machine.tasks.run_until_stalled();
    assert_eq!(log.latch_reason(), Some(Latch::Full));
    let ends = log.ends();
    assert_eq!([ends.acknowledged, ends.accepted], [Offset(10); 2]);
}

/// Appends more than a block of the device from offset `base` on.
fn append_blocks(log: &MemoryLog, base: u64) {
    for base in (base..base + 100).step_by(10) {
        append(log, base);
    }
}
