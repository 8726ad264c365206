//! Tests logs that use the journal before they have any file. The journal recreates such a log, but
//! never gives its runs to a later log with the same ID.

use crate::journal::{after_crash, drain, journal, open_journal, open_journaled_log, recovered};
use crate::support::{ID, Machine, expected, now, small};

use millrace_model::{LeaderEpoch, Offset};
use millrace_storage::disk::Disk as _;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{Latch, LayoutFeature, Log};
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

fn folder() -> PathBuf {
    PathBuf::from(format!("/data/logs/{ID}"))
}

/// Returns a machine whose log has 30 records in the journal, and no file.
fn with_journaled_records(seed: u64) -> (Machine, Log<MemoryDisk>) {
    let machine = Machine::new(seed, small());
    let log = open_journaled_log(&machine);
    (0..3).for_each(|_| journal(&machine, &log));
    assert_eq!(machine.disk.files(&folder()), []);
    (machine, log)
}

/// Removes the folder without telling the storage.
fn lose_folder(machine: &Machine) {
    let disk = machine.disk.clone();
    machine.run(async move {
        disk.remove_dir_all(&folder()).await.unwrap();
        disk.sync_dir(folder().parent().unwrap()).await.unwrap();
    });
}

fn remove_log(machine: &Machine) {
    let storage = machine.storage.clone();
    machine
        .run(async move { storage.remove_log(ID).await })
        .unwrap();
}

#[test]
fn a_log_joins_without_io_once_the_layout_allows_it() {
    let machine = Machine::new(1, small());
    open_journal(&machine);
    let (log, _) = machine.open();
    let features = Rc::<RefCell<Vec<LayoutFeature>>>::default();
    let requested = Rc::clone(&features);
    machine.storage.set_layout_upgrade(Rc::new(move |feature| {
        requested.borrow_mut().push(feature);
        let is_first = requested.borrow().len() == 1;
        Box::pin(async move {
            match is_first {
                true => Err(std::io::ErrorKind::StorageFull.into()),
                false => Ok(()),
            }
        })
    }));
    let before = machine.disk.io_points();
    for is_allowed in [false, true] {
        let log = log.clone();
        let joined = machine.run(async move { log.use_journal().await });
        assert_eq!(joined.is_ok(), is_allowed);
    }
    assert_eq!(*features.borrow(), [LayoutFeature::InitialGeneration; 2]);
    assert_eq!(machine.disk.io_points(), before);
}

#[test]
fn the_journal_recreates_a_log_with_or_without_its_folder() {
    for (loses_folder, is_drained) in [(false, false), (false, true), (true, false), (true, true)] {
        let machine = after_crash(&with_journaled_records(2).0, 3);
        if loses_folder {
            lose_folder(&machine);
        }
        if is_drained {
            assert_eq!(drain(&machine).recreated.len(), usize::from(loses_folder));
        }
        let (machine, log) = recovered(&machine, 4);
        assert_eq!(machine.records(&log, Offset(0)), expected(0..30));
    }
}

#[test]
fn a_drain_does_not_recreate_a_log_that_has_moved_to_another_directory() {
    let machine = after_crash(&with_journaled_records(12).0, 13);
    lose_folder(&machine);
    let storage = machine.storage.clone();
    let (report, logs) = machine.run(async move {
        let report = storage.drain_journal(0, now(), |_| false).await.unwrap();
        (report, storage.directories().await.unwrap())
    });
    assert_eq!((report.deleted, logs), (vec![ID], Vec::new()));
}

#[test]
fn a_missing_folder_that_had_records_is_damage() {
    let machine = Machine::new(5, small());
    let log = open_journaled_log(&machine);
    machine.fill(&log, 2);
    journal(&machine, &log);
    let machine = after_crash(&machine, 6);
    lose_folder(&machine);
    let (_machine, log) = recovered(&machine, 7);
    assert!(matches!(log.latch_reason(), Some(Latch::Damaged { .. })));
}

#[test]
fn a_crash_at_any_point_of_a_recreation_never_brings_the_deleted_log_back() {
    for points in 0.. {
        let (machine, log) = with_journaled_records(points);
        drop(log);
        remove_log(&machine);
        machine.disk.crash_after(points);
        let (storage, settings) = (machine.storage.clone(), machine.settings.clone());
        let opening = async move { storage.open_log(ID, settings, LeaderEpoch(1), now()).await };
        let is_complete = machine.tasks.block_on(opening).is_ok();

        let machine = after_crash(&machine, points);
        open_journal(&machine);
        let storage = machine.storage.clone();
        if !machine.run(async move { storage.may_have_log(ID).await }) {
            // The broker repeats a removal that its metadata records.
            remove_log(&machine);
        }
        let (log, _) = machine.open();
        assert_eq!((log.accepted_end(), log.latch_reason()), (Offset(0), None));
        if is_complete {
            return;
        }
    }
}

#[test]
fn a_recreated_log_recovers_only_its_own_runs() {
    let (machine, log) = with_journaled_records(8);
    drop(log);
    remove_log(&machine);
    let (log, _) = machine.open();
    let joining = log.clone();
    machine
        .run(async move { joining.use_journal().await })
        .unwrap();
    journal(&machine, &log);
    assert_eq!(recovered(&machine, 9).1.accepted_end(), Offset(10));
}

#[test]
fn a_truncation_ends_the_initial_generation() {
    let (machine, log) = with_journaled_records(10);
    machine
        .run(async move { log.truncate(Offset(10)).await })
        .unwrap();
    assert_eq!(recovered(&machine, 11).1.accepted_end(), Offset(10));
}

#[test]
fn a_log_whose_start_file_was_set_aside_does_not_return_to_the_initial_generation() {
    let (machine, log) = with_journaled_records(14);
    machine
        .run(async move { log.truncate(Offset(10)).await })
        .unwrap();
    let machine = after_crash(&machine, 15);
    let disk = machine.disk.clone();
    machine.run(async move {
        let (file, kept) = (
            folder().join("log-start"),
            folder().join("log-start.0.unreadable"),
        );
        disk.rename(&file, &kept).await.unwrap();
    });
    let log = open_journaled_log(&machine);
    assert_eq!(log.accepted_end(), Offset(10));
    journal(&machine, &log);
    assert_eq!(recovered(&machine, 16).1.accepted_end(), Offset(20));
}
