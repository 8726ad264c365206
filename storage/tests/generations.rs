//! Tests logs that use the journal before they have any file. The journal recreates such a log, but
//! never gives its runs to a later log with the same ID.

use crate::journal::{
    OTHER, after_crash, drain, journal, open_journal, open_journaled_log,
    open_with_recorded_generation, recovered,
};
use crate::support::{ID, Machine, batch, expected, now, small};

use millrace_model::{LeaderEpoch, LogId, Offset};
use millrace_storage::disk::Disk as _;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{Latch, LayoutFeature, Log, OpenError, ReplicaCount};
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

pub(crate) fn use_journal(machine: &Machine, log: &Log<MemoryDisk>) {
    let log = log.clone();
    machine.run(async move { log.use_journal().await }).unwrap();
}

/// Returns another log with a run that is not flushed, so that the journal keeps all later ones.
fn pin_journal(machine: &Machine) -> Log<MemoryDisk> {
    let other = open_replica(machine, OTHER, ReplicaCount::Unknown).unwrap();
    use_journal(machine, &other);
    other.append_batch(now(), &[batch(0, None)]).unwrap();
    assert!(other.join_journal());
    other
}

fn open_in_generation(machine: &Machine, is_recorded: bool) -> Log<MemoryDisk> {
    match is_recorded {
        true => open_with_recorded_generation(machine),
        false => open_journaled_log(machine),
    }
}

pub(crate) fn open_replica(
    machine: &Machine,
    id: LogId,
    replicas: ReplicaCount,
) -> Result<Log<MemoryDisk>, OpenError> {
    let (storage, settings) = (machine.storage.clone(), machine.settings.clone());
    let opening = async move {
        storage
            .open_replica(id, settings, LeaderEpoch(1), now(), replicas)
            .await
    };
    machine.run(opening).map(|(log, _)| log)
}

/// Returns a crashed machine whose log has `in_files` frames in its files, and two more in the journal.
fn crashed_with_runs(has_recorded_generation: bool, in_files: u64) -> Machine {
    let machine = Machine::new(20, small());
    let log = open_in_generation(&machine, has_recorded_generation);
    machine.fill(&log, in_files);
    (0..2).for_each(|_| journal(&machine, &log));
    after_crash(&machine, 21)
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
    for (has_folder, is_drained) in [(false, false), (false, true), (true, false), (true, true)] {
        let machine = after_crash(&with_journaled_records(2).0, 3);
        if has_folder {
            let disk = machine.disk.clone();
            machine.run(async move { disk.create_dir_all(&folder()).await.unwrap() });
        }
        if is_drained {
            assert_eq!(drain(&machine).recreated.len(), usize::from(!has_folder));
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
fn a_drain_keeps_the_runs_of_a_missing_folder_through_a_crash_at_any_point() {
    for (has_recorded_generation, in_files) in [(false, 0), (false, 2), (true, 0), (true, 2)] {
        let journaled = 10 * in_files..10 * in_files + 20;
        for points in 0.. {
            let machine = crashed_with_runs(has_recorded_generation, in_files);
            lose_folder(&machine);
            machine.disk.crash_after(points);
            let storage = machine.storage.clone();
            let draining = async move { storage.drain_journal(0, now(), |_| true).await.unwrap() };
            let report = machine.tasks.block_on(draining).ok();

            // After a drain, the broker opens logs without the old journal.
            let machine = after_crash(&machine, points);
            drain(&machine);
            let log = open_replica(&machine, ID, ReplicaCount::Single).unwrap();
            assert_eq!(log.has_damage(), in_files > 0, "{points}");
            let repaired = log.clone();
            machine
                .run(async move { repaired.skip_damage(&[]).await })
                .unwrap();
            let records = machine.records(&log, Offset(journaled.start));
            assert!(
                records == expected(journaled.clone()),
                "{points}: {} records",
                records.len()
            );
            if let Some(report) = report {
                assert_eq!(report.recreated, [ID]);
                break;
            }
        }
    }
}

#[test]
fn a_drain_leaves_the_runs_of_a_log_without_its_start_file_in_the_journal() {
    let machine = crashed_with_runs(true, 2);
    let disk = machine.disk.clone();
    machine.run(async move { disk.remove_file(&folder().join("log-start")).await.unwrap() });
    assert_eq!(drain(&machine).damaged, [ID]);
    // A start with the earlier number of shards.
    open_journal(&machine);
    let log = open_replica(&machine, ID, ReplicaCount::Single).unwrap();
    assert_eq!(machine.records(&log, Offset(0)), expected(0..40));
}

#[test]
fn an_only_replica_stays_closed_while_its_folder_is_swapped_with_an_empty_one() {
    for (has_recorded_generation, in_files) in [(false, 0), (false, 2), (true, 0), (true, 2)] {
        let machine = crashed_with_runs(has_recorded_generation, in_files);
        open_journal(&machine);
        let log = open_replica(&machine, ID, ReplicaCount::Single).unwrap();
        // The journal knows nothing of these records.
        machine.fill(&log, 3);
        let end = log.accepted_end();
        let machine = after_crash(&machine, 22);
        let swap = || {
            let (disk, other) = (
                machine.disk.clone(),
                folder().with_file_name(OTHER.to_string()),
            );
            machine.run(async move {
                let temporary = folder().with_extension("swap");
                disk.create_dir_all(&other).await.unwrap();
                for (from, to) in [
                    (&folder(), &temporary),
                    (&other, &folder()),
                    (&temporary, &other),
                ] {
                    disk.rename(from, to).await.unwrap();
                }
            });
        };
        swap();
        open_journal(&machine);
        assert!(matches!(
            open_replica(&machine, ID, ReplicaCount::Single),
            Err(OpenError::Misplaced(_))
        ));
        swap();
        let log = open_replica(&machine, ID, ReplicaCount::Single).unwrap();
        assert_eq!(machine.records(&log, Offset(0)), expected(0..end.0));
    }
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
    for has_recorded_generation in [false, true] {
        for (replicas, is_drained) in [
            (ReplicaCount::Single, false),
            (ReplicaCount::Unknown, false),
            (ReplicaCount::Unknown, true),
        ] {
            let machine = Machine::new(8, small());
            let log = open_in_generation(&machine, has_recorded_generation);
            let _other = pin_journal(&machine);
            (0..3).for_each(|_| journal(&machine, &log));
            drop(log);
            remove_log(&machine);
            let (log, _) = machine.open();
            use_journal(&machine, &log);
            journal(&machine, &log);

            let machine = after_crash(&machine, 9);
            if is_drained {
                assert_eq!(drain(&machine).damaged, []);
            }
            open_journal(&machine);
            let log = open_replica(&machine, ID, replicas).unwrap();
            assert_eq!(
                log.accepted_end(),
                Offset(10),
                "{has_recorded_generation} {replicas:?} {is_drained}"
            );
        }
    }
}

#[test]
fn a_recreated_log_that_loses_its_start_file_adopts_its_own_generation() {
    let machine = Machine::new(23, small());
    let mut log = open_with_recorded_generation(&machine);
    let _other = pin_journal(&machine);
    // With several predecessors, an arbitrary generation is unlikely to be the highest.
    for _ in 0..6 {
        (0..2).for_each(|_| journal(&machine, &log));
        drop(log);
        remove_log(&machine);
        log = machine.open().0;
        use_journal(&machine, &log);
    }
    journal(&machine, &log);
    let machine = after_crash(&machine, 24);
    let disk = machine.disk.clone();
    machine.run(async move { disk.remove_file(&folder().join("log-start")).await.unwrap() });
    open_journal(&machine);
    let log = open_replica(&machine, ID, ReplicaCount::Single).unwrap();
    assert_eq!(log.accepted_end(), Offset(10));
}

#[test]
fn a_skip_without_the_journal_leaves_its_runs_valid() {
    for has_recorded_generation in [false, true] {
        let machine = crashed_with_runs(has_recorded_generation, 3);
        let segment = folder().join("00000000000000000000.log");
        machine.disk.flip(&segment, 300, 1).unwrap();
        let (log, _) = machine.open();
        let lost = machine.run(async move { log.skip_damage(&[]).await });
        assert_eq!(lost.unwrap().len(), 1);
        let (machine, log) = recovered(&machine, 25);
        assert_eq!(machine.records(&log, Offset(10)), expected(10..50));
    }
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
