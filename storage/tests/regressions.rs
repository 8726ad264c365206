//! Minimal reproductions of bugs that the simulator found.

use crate::support;

use millrace_model::{Offset, Timestamp, TopicSettings};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{ChangeError, Latch, Log, Storage, StorageLimits};
use std::path::PathBuf;
use std::rc::Rc;
use support::{ID, Machine, append, expected, frame, now, small, stamp};

fn path(name: &str) -> PathBuf {
    PathBuf::from(format!("/data/logs/{ID}/{name}"))
}

fn truncate(machine: &Machine, log: &Log<MemoryDisk>, to: u64) -> Result<(), ChangeError> {
    let log = log.clone();
    machine.run(async move { log.truncate(Offset(to)).await })
}

fn set_log_start(machine: &Machine, log: &Log<MemoryDisk>, to: u64) {
    let log = log.clone();
    machine
        .run(async move { log.set_log_start(Offset(to)).await })
        .unwrap();
}

fn with_caching() -> TopicSettings {
    TopicSettings {
        write_caching: true,
        ..small()
    }
}

/// A truncation is interrupted by a process exit and completed after the restart. A later power
/// loss or a corrupt copy of log-start must not repeat it.
#[test]
fn an_interrupted_truncation_is_not_reapplied() {
    for point in 0..90 {
        let machine = Machine::new(3, small());
        let (log, _) = machine.open();
        machine.fill(&log, 60);
        machine.disk.crash_after(point);
        machine
            .tasks
            .spawn(async move { log.truncate(Offset(210)).await });
        machine.tasks.run_until_stalled();
        machine.tasks.kill_all();
        let mut rng = fastrand::Rng::with_seed(point);
        let machine = Machine::with_disk(machine.disk.kill(&mut rng), point, small(), 2);
        let (log, _) = machine.open();
        machine.fill(&log, 5);
        let end = log.durable_end().0;
        drop(log);
        let disk = machine.disk.crash(&mut rng);
        if point % 2 == 0 && disk.content(&path("log-start")).is_ok() {
            disk.flip(&path("log-start"), 24, 1).unwrap();
        }
        let machine = Machine::with_disk(disk, point, small(), 3);
        let (log, report) = machine.open();
        assert_eq!(log.durable_end().0, end, "point {point}: {report:?}");
        let (actual, expected_records) = (machine.records(&log, Offset(0)), expected(0..end));
        assert_eq!(actual, expected_records, "point {point}");
    }
}

/// With corruption below a truncation point, including in the last write, the log either fails or
/// loses nothing.
#[test]
fn a_truncation_hides_no_earlier_damage() {
    let segment = path("00000000000000000000.log");
    let mut rejected = 0;
    for at in 0..100 {
        let mut machine = Machine::new(3, small());
        let (log, _) = machine.open();
        machine.fill(&log, 5);
        append(&log, 50);
        append(&log, 60);
        machine.write(&log);
        let len = machine.disk.content(&segment).unwrap().len() as u64;
        let byte = at * len / 100;
        machine.disk.flip(&segment, byte, 3).unwrap();
        let truncated = truncate(&machine, &log, 60);
        if truncated.is_ok() {
            assert_eq!(log.accepted_end(), Offset(60), "byte {byte}");
        } else {
            rejected += 1;
            let damaged = matches!(log.latch_reason(), Some(Latch::Damaged { .. }));
            assert!(damaged, "byte {byte}: {truncated:?}");
            machine.disk.flip(&segment, byte, 3).unwrap();
        }
        drop(log);
        let (log, _) = machine.restart();
        assert_eq!(log.latch_reason(), None, "byte {byte}");
        assert_eq!(machine.records(&log, Offset(0)), expected(0..60));
    }
    assert!(rejected > 10, "{rejected}");
}

#[test]
fn records_left_by_a_truncation_are_durable() {
    for to in [30, 20] {
        let machine = Machine::new(3, with_caching());
        let (log, _) = machine.open();
        machine.fill(&log, 3);
        assert_eq!(log.durable_end(), Offset(0));
        truncate(&machine, &log, to).unwrap();
        assert_eq!(log.durable_end(), Offset(to));
    }
}

/// Two writes after `write.caching` was switched off: the second confirms the first,
/// which was made durable after it was submitted.
#[test]
fn a_write_confirms_previously_synced_data() {
    let mut machine = Machine::new(3, with_caching());
    let (log, _) = machine.open();
    machine.fill(&log, 2);
    log.apply_settings(Rc::new(small()));
    machine.fill(&log, 1);
    assert_eq!(log.durable_end(), Offset(30));
    drop(log);
    let segment = path("00000000000000000000.log");
    // Inside of the first write.
    machine.disk.flip(&segment, 200, 0).unwrap();
    let (log, report) = machine.restart();
    assert_eq!(report.damaged_at, Some(Offset(0)), "{report:?}");
    drop(log);
    machine.disk.flip(&segment, 200, 0).unwrap();
    // Corrupt the second write, which was synced before the third.
    let second = machine.disk.content(&segment).unwrap();
    let header = |at: &usize| second[*at..].starts_with(b"MRW1");
    let second = (16..second.len()).step_by(16).find(header).unwrap();
    machine.disk.flip(&segment, second as u64 + 200, 0).unwrap();
    let (_, report) = machine.restart();
    assert_eq!(report.damaged_at, Some(Offset(10)), "{report:?}");
}

/// Cuts the power at each point of moving the log start across segments. After a truncation removes
/// the rest, a duplicate batch must still be detected.
#[test]
fn producers_below_the_log_start_are_retained() {
    for point in 0..70 {
        let machine = Machine::new(3, small());
        let (log, _) = machine.open();
        for base in (0..600).step_by(10) {
            let batch = frame(base, Some(stamp(0, base as i32)));
            log.append(now(), &[batch]).unwrap();
            machine.write(&log);
        }
        let start = end_of_first_segment(&machine);
        machine.disk.crash_after(point);
        let task_log = log.clone();
        machine
            .tasks
            .spawn(async move { task_log.set_log_start(Offset(start)).await });
        machine.tasks.run_until_stalled();
        machine.tasks.kill_all();
        drop(log);
        let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(point));
        let machine = Machine::with_disk(disk, point, small(), 2);
        let (log, _) = machine.open();
        set_log_start(&machine, &log, start);
        truncate(&machine, &log, start).unwrap();
        let last = start - 10;
        let duplicate = frame(last, Some(stamp(0, last as i32)));
        let duplicate = log.append(now(), &[duplicate]).unwrap();
        assert!(duplicate.duplicate, "point {point}: {duplicate:?}");
        assert_eq!(duplicate.base_offset, Offset(last), "point {point}");
    }
}

fn end_of_first_segment(machine: &Machine) -> u64 {
    let second = machine.disk.files(&path(""))[1].0.clone();
    let name = second.file_stem().unwrap().to_str().unwrap().to_owned();
    name.parse().unwrap()
}

/// The log start moves into a segment while a reader finds corruption below it.
#[test]
fn a_read_of_damage_below_the_log_start_ends() {
    for seed in 0..20 {
        let mut machine = Machine::new(seed, small());
        let (log, _) = machine.open();
        machine.fill(&log, 60);
        drop(log);
        let segment = path("00000000000000000000.log");
        machine.disk.flip(&segment, 200, 0).unwrap();
        let (log, _) = machine.restart();
        let reader = log.clone();
        let read = machine.tasks.spawn(async move {
            let read = reader.read(Offset(0), 100, Offset(u64::MAX)).await;
            assert!(read.is_err());
        });
        set_log_start(&machine, &log, 20);
        machine.run(read);
        append(&log, log.accepted_end().0);
    }
}

/// Corruption in the last write of a cleanly closed log is an error, because the following header
/// confirms that write. Appends continue after the header.
#[test]
fn a_closed_log_distinguishes_a_damaged_last_write_from_a_torn_one() {
    let machine = Machine::new(3, small());
    let (log, _) = machine.open();
    machine.fill(&log, 1);
    let file = path("00000000000000000000.log");
    let close = |log: &Log<MemoryDisk>| {
        let log = log.clone();
        machine
            .run(async move { log.confirm_last_write().await })
            .unwrap();
    };
    close(&log);
    let closed = machine.disk.content(&file).unwrap();
    close(&log);
    let content_after = machine.disk.content(&file).unwrap();
    assert!(closed == content_after, "a second close writes nothing");
    drop(log);

    let restarted = Machine::with_disk(machine.disk.clone(), 4, small(), 2);
    let (log, report) = restarted.open();
    assert!(log.latch_reason().is_none(), "{report:?}");
    let end = log.durable_end().0;
    assert_eq!(restarted.records(&log, Offset(0)), expected(0..end));
    drop(log);

    machine.disk.flip(&file, 200, 1).unwrap();
    let damaged = Machine::with_disk(machine.disk.clone(), 5, small(), 3);
    let (log, report) = damaged.open();
    assert!(
        matches!(log.latch_reason(), Some(Latch::Damaged { .. })),
        "{report:?}"
    );
}

#[test]
fn appends_continue_after_a_close() {
    let machine = Machine::new(3, small());
    let (log, _) = machine.open();
    for _ in 0..20 {
        machine.fill(&log, 2);
        let log = log.clone();
        machine
            .run(async move { log.confirm_last_write().await })
            .unwrap();
    }
    let end = log.durable_end().0;
    drop(log);
    let machine = Machine::with_disk(machine.disk, 4, small(), 2);
    let (log, report) = machine.open();
    assert_eq!(log.durable_end().0, end, "{report:?}");
    assert_eq!(machine.records(&log, Offset(0)), expected(0..end));
}

/// Two maintenance tasks find the same expired segments, and the second finds them already deleted.
#[test]
fn expired_segments_are_removed_once_by_concurrent_checks() {
    for seed in 0..20 {
        let settings = TopicSettings {
            retention_ms: Some(10),
            ..small()
        };
        let machine = Machine::new(seed, settings);
        let (log, _) = machine.open();
        machine.fill(&log, 100);
        let later = Timestamp(now().0 + 60_000);
        let maintenance_tasks = [log.clone(), log.clone(), log.clone()].map(|handle| {
            machine
                .tasks
                .spawn(async move { handle.maintain(later).await })
        });
        let mut removed = 0;
        for handle in maintenance_tasks {
            removed += machine.run(handle).removed;
        }
        assert!(removed > 1, "{removed}");
        assert_eq!(log.log_start(), Offset(1000));
    }
}

/// Retention deletes all written data while the disk is full and the next segment has a frame but
/// no file.
#[test]
fn retention_on_a_full_disk_leaves_a_file_with_the_end_offset() {
    let settings = TopicSettings {
        segment_ms: 1_000,
        retention_bytes: Some(1),
        ..small()
    };
    let mut machine = Machine::new(5, settings);
    let (log, _) = machine.open();
    machine.fill(&log, 100);
    let (task_log, later) = (log.clone(), Timestamp(now().0 + 2_000));
    let report = machine.run(async move { task_log.maintain_due(later).await });
    assert_eq!(report.sealed, 1);
    log.append(later, &[frame(1000, None)]).unwrap();
    machine.disk.set_capacity(Some(machine.disk.allocated()));
    assert!(
        machine
            .run(async move { log.maintain(later).await })
            .removed
            > 0
    );
    machine.disk.set_capacity(None);
    let (log, _) = machine.restart();
    assert_eq!(log.accepted_end(), Offset(1000));
}

/// The clock is set back while the disk is full. Appends resume when space is available, not when
/// the clock catches up.
#[test]
fn a_backward_clock_step_does_not_block_a_full_log() {
    let machine = Machine::new(3, small());
    let (log, _) = machine.open();
    machine.fill(&log, 3);
    machine.disk.set_capacity(Some(machine.disk.allocated()));
    while log.latch_reason().is_none() {
        append(&log, log.accepted_end().0);
        machine.write(&log);
    }
    machine.disk.set_capacity(None);
    let end = log.accepted_end().0;
    let earlier = now().0 - 60_000;
    let rejected = log.append(Timestamp(earlier), &[frame(end, None)]);
    assert!(rejected.is_err(), "the check is repeated after an interval");
    log.append(Timestamp(earlier + 1_000), &[frame(end, None)])
        .unwrap();
    machine.write(&log);
    assert_eq!(machine.records(&log, Offset(0)), expected(0..end + 10));
}

/// The clock is set back. Data acknowledged from memory is flushed on schedule, not when the clock
/// catches up.
#[test]
fn a_backward_clock_step_does_not_delay_flushes() {
    let machine = Machine::new(4, with_caching());
    let (log, _) = machine.open();
    append(&log, 0);
    let earlier = now().0 - 60_000;
    log.append(Timestamp(earlier), &[frame(10, None)]).unwrap();
    machine.write(&log);
    assert_eq!(log.durable_end(), Offset(0));
    let due = log.next_deadline().unwrap();
    assert!(due < now(), "{due:?}");
    let task_log = log.clone();
    machine.run(async move { task_log.maintain(due).await });
    assert_eq!(log.durable_end(), Offset(20));
}

/// A reader below a truncation point reads a block whose end is truncated concurrently.
#[test]
fn a_reader_does_not_treat_truncation_as_damage() {
    for delay in 0..200 {
        let mut machine = Machine::new(delay, small());
        machine.fill(&machine.open().0, 8);
        machine.tasks.kill_all();
        let uncached_limits = StorageLimits {
            read_cache_bytes: 0,
            ..support::limits()
        };
        machine.storage = Storage::new(
            machine.disk.clone(),
            PathBuf::from("/data"),
            uncached_limits,
        );
        let (log, _) = machine.open();
        let task_log = log.clone();
        machine
            .tasks
            .spawn(async move { task_log.truncate(Offset(30)).await.unwrap() });
        let first = machine.run(async move {
            for _ in 0..delay {
                futures_lite::future::yield_now().await;
            }
            let runs = log.read(Offset(20), 1, Offset(30)).await;
            runs.map(|runs| runs[0].base)
                .map_err(|error| error.to_string())
        });
        assert_eq!(first, Ok(Offset(20)), "delay {delay}");
    }
}
