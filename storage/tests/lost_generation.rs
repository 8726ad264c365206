//! A log that has lost its log-start file keeps the journal's records that continue it, and no others.

use crate::damage::magic_position;
use crate::generations::{open_replica, use_journal};
use crate::journal::{
    after_crash, drain, journal, open_journal, open_journaled_log, open_with_recorded_generation,
};
use crate::support::{ID, Machine, expected, now, records_in, small};

use millrace_model::{LeaderEpoch, Offset};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::{BLOCK_LEN, Disk as _, Durability, File as _, OpenMode};
use millrace_storage::{CopyRequest, Log, ReplicaCount};
use std::path::PathBuf;

#[derive(Clone, Copy, Debug)]
enum Loss {
    Corrupt,
    Missing,
    SetAside,
}

/// Each kind of loss, with and without a recorded generation.
fn cases() -> impl Iterator<Item = (Loss, bool)> {
    [Loss::Corrupt, Loss::Missing, Loss::SetAside]
        .into_iter()
        .flat_map(|loss| [(loss, false), (loss, true)])
}

fn path(name: &str) -> PathBuf {
    PathBuf::from(format!("/data/logs/{ID}/{name}"))
}

fn lose_start_file(machine: &Machine, loss: Loss) {
    let (disk, file) = (machine.disk.clone(), path("log-start"));
    machine.run(async move {
        match loss {
            Loss::Corrupt => [20, BLOCK_LEN as u64 + 20]
                .into_iter()
                .for_each(|at| disk.flip(&file, at, 1).unwrap()),
            Loss::Missing => disk.remove_file(&file).await.unwrap(),
            Loss::SetAside => {
                let kept = path("log-start.0.unreadable");
                disk.rename(&file, &kept).await.unwrap();
            }
        }
        disk.sync_dir(file.parent().unwrap()).await.unwrap();
    });
}

fn open_last(machine: &Machine) -> Log<MemoryDisk> {
    open_journal(machine);
    open_replica(machine, ID, ReplicaCount::LastComplete).unwrap()
}

/// Returns a log with a log-start file and the offsets 10 to 29 in its own files.
fn start(is_recorded: bool) -> (Machine, Log<MemoryDisk>) {
    let machine = Machine::new(1, small());
    let log = match is_recorded {
        true => open_with_recorded_generation(&machine),
        false => open_journaled_log(&machine),
    };
    machine.fill(&log, 3);
    let handle = log.clone();
    machine
        .run(async move { handle.set_log_start(Offset(10)).await })
        .unwrap();
    (machine, log)
}

/// Like [`start`], with the offsets 30 to 49 only in the journal.
fn with_runs(is_recorded: bool) -> (Machine, Log<MemoryDisk>) {
    let (machine, log) = start(is_recorded);
    (0..2).for_each(|_| journal(&machine, &log));
    (machine, log)
}

/// Checks that the log ends at `end`, and that it keeps its next run through a power loss.
fn check(machine: &Machine, log: &Log<MemoryDisk>, end: u64, case: &str) {
    assert_eq!(
        (log.accepted_end(), log.latch_reason()),
        (Offset(end), None),
        "{case}"
    );
    use_journal(machine, log);
    journal(machine, log);
    let machine = after_crash(machine, 3);
    let log = open_last(&machine);
    let records = machine.records(&log, Offset(20));
    assert!(records == expected(20..end + 10), "{case}");
}

#[test]
fn the_records_in_the_journal_are_recovered_after_a_crash_at_any_point() {
    for (loss, is_recorded) in cases() {
        for points in 0.. {
            let machine = after_crash(&with_runs(is_recorded).0, 2);
            lose_start_file(&machine, loss);
            open_journal(&machine);
            machine.disk.crash_after(points);
            let (storage, settings) = (machine.storage.clone(), machine.settings.clone());
            let opening = async move {
                storage
                    .open_replica(
                        ID,
                        settings,
                        LeaderEpoch(2),
                        now(),
                        ReplicaCount::LastComplete,
                    )
                    .await
            };
            let is_complete = machine.tasks.block_on(opening).is_ok();
            let machine = after_crash(&machine, points);
            let log = open_last(&machine);
            let case = format!("{loss:?} {is_recorded} {points}");
            check(&machine, &log, 50, &case);
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn a_drain_writes_the_records_to_the_log_or_leaves_them_in_the_journal() {
    for (loss, is_recorded) in cases() {
        let machine = after_crash(&with_runs(is_recorded).0, 2);
        lose_start_file(&machine, loss);
        let is_drained = drain(&machine).damaged.is_empty();
        let machine = after_crash(&machine, 3);
        let log = match is_drained {
            true => machine.open().0,
            false => open_last(&machine),
        };
        assert_eq!(machine.records(&log, Offset(20)), expected(20..50));
    }
}

#[test]
fn a_log_that_is_opened_again_in_the_same_process_keeps_its_records() {
    for (loss, is_recorded) in cases() {
        let (machine, _) = with_runs(is_recorded);
        lose_start_file(&machine, loss);
        let log = open_replica(&machine, ID, ReplicaCount::LastComplete).unwrap();
        check(&machine, &log, 50, &format!("{loss:?} {is_recorded}"));
    }
}

#[test]
fn a_corrupt_log_serves_the_records_to_other_replicas_and_keeps_them_in_a_skip() {
    for (loss, is_recorded) in cases() {
        for is_lost_while_open in [false, true] {
            let case = format!("{loss:?} {is_recorded} {is_lost_while_open}");
            let machine = after_crash(&with_runs(is_recorded).0, 2);
            let segment = path("00000000000000000000.log");
            machine.disk.flip(&segment, 300, 1).unwrap();
            if !is_lost_while_open {
                lose_start_file(&machine, loss);
            }
            let log = open_last(&machine);
            assert!(log.has_damage(), "{case}");
            if is_lost_while_open {
                lose_start_file(&machine, loss);
            }
            let handle = log.clone();
            let copy = machine.run(async move {
                let request = CopyRequest {
                    offsets: Offset(30)..Offset(50),
                    anchor: None,
                };
                let copy = handle.read_copy(&request).await;
                handle.skip_damage(&[]).await.unwrap();
                copy.unwrap_or_default()
            });
            check(&machine, &log, 50, &case);
            assert!(records_in(&copy) == expected(30..50), "{case}");
        }
    }
}

#[test]
fn the_storage_reports_the_runs_that_only_a_last_replica_recovers() {
    for (loss, is_recorded) in cases() {
        let machine = after_crash(&with_runs(is_recorded).0, 2);
        lose_start_file(&machine, loss);
        open_journal(&machine);
        let storage = machine.storage.clone();
        let end = machine.run(async move { storage.unidentified_end(ID).await });
        let ends = (end.unwrap(), machine.open().0.accepted_end());
        assert!(
            matches!(ends, (Some(Offset(50)), _) | (None, Offset(50))),
            "{loss:?} {is_recorded}: {ends:?}"
        );
    }
}

#[test]
fn a_corrupt_log_does_not_serve_truncated_records() {
    for (loss, is_recorded) in cases() {
        let (machine, log) = with_runs(is_recorded);
        let handle = log.clone();
        machine
            .run(async move { handle.truncate(Offset(30)).await })
            .unwrap();
        log.begin_epoch(LeaderEpoch(2)).unwrap();
        machine.fill(&log, 5);
        let machine = after_crash(&machine, 2);
        let segment = path("00000000000000000000.log");
        let at = magic_position(&machine, &segment, b"MRW1", 3) + 300;
        machine.disk.flip(&segment, at, 1).unwrap();
        lose_start_file(&machine, loss);
        let log = open_last(&machine);
        assert_eq!((log.has_damage(), log.accepted_end()), (true, Offset(30)));
        let request = CopyRequest {
            offsets: Offset(30)..Offset(40),
            anchor: None,
        };
        let copy = machine.run(async move { log.read_copy(&request).await });
        assert!(copy.is_err(), "{loss:?} {is_recorded}");
    }
}

#[test]
fn an_older_file_neither_hides_later_records_nor_brings_truncated_ones_back() {
    for is_recorded in [false, true] {
        let (machine, log) = with_runs(is_recorded);
        let older = machine.disk.content(&path("log-start")).unwrap();
        let handle = log.clone();
        machine
            .run(async move { handle.truncate(Offset(30)).await })
            .unwrap();
        log.begin_epoch(LeaderEpoch(2)).unwrap();
        journal(&machine, &log);
        let machine = after_crash(&machine, 2);
        open_journal(&machine);
        let (disk, storage) = (machine.disk.clone(), machine.storage.clone());
        let end = machine.run(async move {
            assert_eq!(storage.unidentified_end(ID).await.unwrap(), None);
            let mode = OpenMode::Write(Durability::EachWrite);
            let file = disk.open(&path("log-start"), mode).await.unwrap();
            file.write_at(&disk.copy(&older), 0).await.unwrap();
            storage.unidentified_end(ID).await.unwrap()
        });
        assert_eq!(end, Some(Offset(40)));
        let machine = after_crash(&machine, 3);
        assert_eq!(drain(&machine).damaged, [ID]);
        let log = open_last(&machine);
        log.begin_epoch(LeaderEpoch(2)).unwrap();
        assert_eq!(log.epoch_at(Offset(30)), Some(LeaderEpoch(2)));
        check(&machine, &log, 40, &format!("{is_recorded}"));
    }
}

/// The log ends inside or right before the truncated runs, with records of another leader.
#[test]
fn truncated_records_do_not_follow_those_that_replaced_them() {
    for (loss, is_recorded) in cases() {
        for (run_epoch, log_epoch, frames) in [(2, 3, 1), (2, 3, 2), (3, 2, 2), (2, 3, 3)] {
            let (machine, log) = start(is_recorded);
            if frames == 1 {
                machine.fill(&log, 1);
            }
            log.begin_epoch(LeaderEpoch(run_epoch)).unwrap();
            (0..4).for_each(|_| journal(&machine, &log));
            let handle = log.clone();
            machine
                .run(async move { handle.truncate(Offset(30)).await })
                .unwrap();
            let mut machine = after_crash(&machine, 2);
            machine.epoch = log_epoch;
            let (log, _) = machine.open();
            machine.fill(&log, frames);

            let machine = after_crash(&machine, 3);
            lose_start_file(&machine, loss);
            let log = open_last(&machine);
            let case = format!("{loss:?} {is_recorded} {run_epoch} {log_epoch} {frames}");
            check(&machine, &log, 30 + 10 * frames, &case);
        }
    }
}
