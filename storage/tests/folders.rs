//! Tests new logs whose folder is postponed. Each operation is compared with that of a log that has
//! its folder.

use crate::journal::{after_crash, journal, open_journal, open_journaled_log, recovered};
use crate::support::{ID, Machine, expected, now, small};

use millrace_model::{LogId, Offset, TierState};
use millrace_storage::disk::Disk as _;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::read_only::inspect_journals;
use millrace_storage::{FrameSummary, Log, LogMove, Storage};
use std::fmt::Debug;
use std::ops::ControlFlow;
use std::path::Path;

const OPERATIONS: usize = 19;

fn folders(machine: &Machine) -> Vec<LogId> {
    let storage = machine.storage.clone();
    let listed = machine.run(async move { storage.directories().await });
    listed.unwrap()
}

/// Returns a new log with `batches` in the journal.
fn new_log(is_postponed: bool, batches: u64) -> (Machine, Log<MemoryDisk>) {
    let machine = Machine::new(1, small());
    if !is_postponed {
        // Without a journal, opening creates the folder.
        machine.open();
    }
    let log = open_journaled_log(&machine);
    (0..batches).for_each(|_| journal(&machine, &log));
    assert_eq!(folders(&machine).contains(&ID), !is_postponed);
    (machine, log)
}

async fn relocate(storage: &Storage<MemoryDisk>, disk: MemoryDisk, log: &Log<MemoryDisk>) {
    let other = storage.sibling(disk, "/other".into());
    for (from, to) in [(storage, &other), (&other, storage)] {
        let mut log_move = LogMove::to(to);
        log_move.add(log).await.unwrap();
        let copying = log_move.copy(async |_, _| ControlFlow::Continue(()));
        assert!(copying.await.unwrap().is_continue());
        let copied = log_move.pause().await.unwrap().copy_rest().await.unwrap();
        copied.commit(async { Ok::<(), ()>(()) }).await.unwrap();
        from.discard_copy(ID).await.unwrap();
    }
}

/// Returns the operation's result as text.
fn operate(machine: &Machine, log: &Log<MemoryDisk>, operation: usize) -> String {
    fn text(result: impl Debug) -> String {
        format!("{result:?}")
    }
    let (storage, disk, log) = (machine.storage.clone(), machine.disk.clone(), log.clone());
    let (start, end) = (Offset::ZERO, log.accepted_end());
    machine.run(async move {
        match operation {
            0 => text(log.flush().await),
            1 => text(log.confirm_last_write().await),
            2 => text(log.checkpoint().await),
            3 => text(log.set_log_start(end).await),
            4 => text(log.reset(Offset(500)).await),
            5 => text(log.truncate(start).await),
            6 => text(log.set_aside(start, true).await),
            7 => text(log.set_aside_segments(start, true).await),
            8 => text(log.backup_len(start).await),
            9 => text(log.scrub(start, 1 << 20).await),
            10 => text(log.skip_damage(&[start]).await),
            11 => text(log.cut_damage().await),
            12 => text(log.last_record(end).await),
            13 => text(log.check_readable().await),
            14 => text(log.skip_missing_end(Offset(500)).await),
            15 => text(log.compact(now(), 1 << 20).await.is_ok()),
            16 => text((
                storage.keep_after(ID, 7).await,
                storage.is_kept_after(ID, 7).await,
            )),
            17 => {
                log.set_tier(TierState {
                    serial: 1,
                    ..TierState::default()
                });
                log.set_eviction_suspended(true);
                text(log.persist_eviction_suspension().await)
            }
            18 => {
                relocate(&storage, disk, &log).await;
                text(log.accepted_end())
            }
            _ => unreachable!("there are {OPERATIONS} operations"),
        }
    })
}

#[test]
fn every_operation_works_without_a_folder() {
    for operation in 0..OPERATIONS {
        for (batches, continues) in [(0, false), (0, true), (3, false), (3, true)] {
            let [without, with] = [true, false].map(|is_postponed| {
                let (machine, log) = new_log(is_postponed, batches);
                let result = operate(&machine, &log, operation);
                if continues {
                    machine.fill(&log, 1);
                }
                let latch = log.latch_reason();
                let (machine, log) = recovered(&machine, 2);
                let offsets = log.log_start()..log.durable_end();
                let records = machine.records(&log, offsets.start);
                (result, latch, log.latch_reason(), offsets, records)
            });
            assert_eq!(without, with, "{operation} after {batches} batches");
        }
    }
}

#[test]
fn journaled_records_survive_a_crash_at_any_point_of_the_first_flush() {
    for points in 0.. {
        let (machine, log) = new_log(true, 3);
        machine.disk.crash_after(points);
        let flushed = machine.tasks.block_on(async move { log.flush().await });
        let (machine, log) = recovered(&machine, points);
        assert_eq!(machine.records(&log, Offset(0)), expected(0..30));
        if matches!(flushed, Ok(Ok(()))) {
            break;
        }
    }
}

#[test]
fn a_log_without_a_folder_is_reopened_with_its_records() {
    let (machine, log) = new_log(true, 3);
    drop(log);
    let (log, _) = machine.open();
    assert_eq!(machine.records(&log, Offset(0)), expected(0..30));
}

#[test]
fn a_log_without_a_folder_is_read_after_a_restart_on_a_full_disk() {
    let machine = after_crash(&new_log(true, 3).0, 2);
    machine.disk.set_capacity(Some(machine.disk.allocated()));
    open_journal(&machine);
    let (log, _) = machine.open();
    assert_eq!(machine.records(&log, Offset(0)), expected(0..30));
    assert_eq!(folders(&machine), []);
}

#[test]
fn a_removed_log_does_not_create_its_folder() {
    let (machine, log) = new_log(true, 3);
    let storage = machine.storage.clone();
    machine.run(async move {
        storage.remove_log(ID).await.unwrap();
        assert!(log.flush().await.is_err());
        assert!(storage.keep_after(ID, 7).await.is_err());
    });
    assert_eq!(folders(&machine), []);
}

#[test]
fn the_directory_of_logs_is_never_empty_beside_a_postponed_folder() {
    let machine = after_crash(&new_log(true, 0).0, 2);
    let disk = machine.disk.clone();
    let entries = machine.run(async move { disk.list(Path::new("/data/logs")).await });
    assert_eq!(entries.unwrap().len(), 1);
    let storage = machine.storage.clone();
    assert!(machine.run(async move { storage.has_logs().await }));
    assert_eq!(folders(&machine), []);
}

#[test]
fn an_inspection_finds_the_frames_of_a_log_without_a_folder() {
    let machine = after_crash(&new_log(true, 3).0, 2);
    let disk = machine.disk.clone();
    let frames = machine.run(async move {
        let mut frames = Vec::new();
        let visit = |log, frame: FrameSummary| frames.push((log, frame.base.0));
        let inspection = inspect_journals(&disk, Path::new("/data"), visit);
        inspection.await.unwrap();
        frames
    });
    assert_eq!(frames, [(ID, 0), (ID, 10), (ID, 20)]);
}
