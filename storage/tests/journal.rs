//! Tests logs that share a journal. Records that exist only in the journal are recovered, and an
//! uncertain state is not silently skipped.

use crate::support;

use millrace_model::{Frame, GapCause, LeaderEpoch, LogId, Offset, PartitionId, TopicSettings};
use millrace_storage::disk::memory::{MemoryDisk, Operation};
use millrace_storage::disk::{BLOCK_LEN, Disk as _, Durability, File as _, OpenMode};
use millrace_storage::{
    CopyRequest, JournalDrainReport, JournalGrowth, JournalPlan, Latch, Log, SharedJournal,
    Storage, StorageLimits,
};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};
use support::{ID, Machine, append, expected, now, small};

const PLAN: JournalPlan = JournalPlan {
    chunk_blocks: 8,
    chunks: 3,
    growth: None,
    id: 77,
    epoch: 1,
};

pub(crate) fn open_journal(machine: &Machine) {
    assert!(try_open_journal(machine));
}

/// Opens the journal, and returns whether it is intact.
pub(crate) fn try_open_journal(machine: &Machine) -> bool {
    let storage = machine.storage.clone();
    let report = machine.run(async move { storage.open_journal(0, &PLAN).await });
    !report.unwrap().is_damaged
}

/// A log that uses a journal.
pub(crate) fn open_journaled_log(machine: &Machine) -> Log<MemoryDisk> {
    open_journal(machine);
    let (log, _) = machine.open();
    let task_log = log.clone();
    machine
        .run(async move { task_log.use_journal().await })
        .unwrap();
    log
}

/// Like [`open_journaled_log`], for a log that has left the initial generation.
pub(crate) fn open_with_recorded_generation(machine: &Machine) -> Log<MemoryDisk> {
    // A log that is opened again while the journal is open starts a new generation.
    drop(open_journaled_log(machine));
    machine.open().0
}

/// Appends ten records that only the journal makes durable.
pub(crate) fn journal(machine: &Machine, log: &Log<MemoryDisk>) {
    append(log, log.accepted_end().0);
    assert!(log.join_journal());
    write_journal(machine);
}

fn write_journal(machine: &Machine) {
    let storage = machine.storage.clone();
    machine.run(async move { storage.write_journal(now()).await });
}

/// Restarts the machine after a power loss.
pub(crate) fn after_crash(machine: &Machine, seed: u64) -> Machine {
    machine.tasks.kill_all();
    let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(seed));
    let settings = (*machine.settings).clone();
    Machine::with_disk(disk, seed, settings, machine.epoch + 1)
}

/// Restarts after a power loss and opens the journal and the log.
pub(crate) fn recovered(machine: &Machine, seed: u64) -> (Machine, Log<MemoryDisk>) {
    let machine = after_crash(machine, seed);
    open_journal(&machine);
    let (log, _) = machine.open();
    (machine, log)
}

#[test]
fn a_new_journal_grows_until_its_deadline_or_maximum_size() {
    for (seconds, max_blocks, blocks) in [(0, 87, 24), (3600, 87, 80), (3600, 0, 24)] {
        let growth = Some(JournalGrowth {
            max_bytes: max_blocks * BLOCK_LEN as u64,
            max_time: Duration::from_secs(seconds),
            started_at: Instant::now(),
            elapsed: |_| Duration::ZERO,
        });
        let machine = Machine::new(1, small());
        let (storage, plan) = (machine.storage.clone(), JournalPlan { growth, ..PLAN });
        machine
            .run(async move { storage.open_journal(0, &plan).await })
            .unwrap();
        let machine = after_crash(&machine, 2);
        let log = open_journaled_log(&machine);
        assert_eq!(machine.storage.journal_stats().unwrap().blocks, blocks);
        // Wraps around the largest file.
        for _ in 0..100 {
            machine.write(&log);
            journal(&machine, &log);
            assert_eq!(log.ack_end(), log.accepted_end());
        }
        assert_eq!(recovered(&machine, 3).1.durable_end(), Offset(1000));
    }
}

#[test]
fn records_only_in_the_journal_are_readable_and_recovered() {
    let machine = Machine::new(1, small());
    let log = open_journaled_log(&machine);
    for _ in 0..5 {
        journal(&machine, &log);
    }
    assert_eq!(
        (log.durable_end(), log.written_end()),
        (Offset(50), Offset(0))
    );
    assert_eq!(machine.records(&log, Offset(0)), expected(0..50));
    let machine = after_crash(&machine, 2);
    open_journal(&machine);
    let (log, report) = machine.open();
    assert_eq!((report.scanned_bytes, log.written_end()), (0, Offset(0)));
    assert_eq!(machine.records(&log, Offset(0)), expected(0..50));
    // The log continues in its own files and no longer needs the journal.
    machine.fill(&log, 1);
    assert_eq!(log.written_end(), Offset(60));
    let mut machine = after_crash(&machine, 3);
    let (log, _) = machine.restart();
    assert_eq!(machine.records(&log, Offset(0)), expected(0..60));
}

#[test]
fn tail_cache_accounts_for_full_blocks_of_small_runs() {
    let machine = Machine::new(1, small());
    let log = open_journaled_log(&machine);
    for _ in 0..5 {
        journal(&machine, &log);
    }
    assert!(
        log.pending_bytes() < BLOCK_LEN,
        "each run is a part of a block"
    );
    assert_eq!(machine.storage.stats().tail_bytes, 5 * BLOCK_LEN);
    // Each recovered run is read with its own blocks.
    let (machine, log) = recovered(&machine, 2);
    assert_eq!(machine.storage.stats().tail_bytes, 5 * BLOCK_LEN);
    // Logs that share a block count it once.
    let other = open_other_log(&machine);
    append(&log, 50);
    let batch = support::batch(0, None);
    other.append_batch(now(), &[batch]).unwrap();
    assert!(log.join_journal() && other.join_journal());
    write_journal(&machine);
    let added = machine.storage.stats().tail_bytes - 5 * BLOCK_LEN;
    assert!((BLOCK_LEN..BLOCK_LEN + 2).contains(&added), "{added} bytes");
}

#[test]
fn a_full_journal_falls_back_to_direct_writes() {
    let machine = Machine::new(4, small());
    let log = open_journaled_log(&machine);
    let mut journaled = 0;
    while journaled < 1_000 {
        append(&log, log.accepted_end().0);
        if !log.join_journal() {
            break;
        }
        write_journal(&machine);
        journaled += 1;
    }
    assert!((5..1_000).contains(&journaled), "{journaled} writes");
    machine.write(&log);
    assert_eq!(log.written_end(), log.accepted_end());
    // The journal's contents are in the log, so its space is reused on every lap.
    for _ in 0..100 {
        journal(&machine, &log);
        machine.write(&log);
    }
}

#[test]
fn another_brokers_journal_is_not_replayed() {
    ignores_another_brokers_journal(open_journaled_log, 0);
    ignores_another_brokers_journal(open_with_recorded_generation, 5);
}

/// Runs of the initial generation are recognized as foreign when the journal is read.
fn ignores_another_brokers_journal(open: fn(&Machine) -> Log<MemoryDisk>, kept_runs: usize) {
    let other_machine = Machine::new(31, small());
    other_machine
        .storage
        .set_broker(millrace_model::BrokerId(2));
    let log = open(&other_machine);
    for _ in 0..5 {
        journal(&other_machine, &log);
    }
    let (path, _) = other_machine
        .disk
        .files(Path::new("/data/journal"))
        .remove(0);
    let bytes = other_machine.disk.content(&path).unwrap();

    let machine = Machine::new(32, small());
    machine.fill(&open_journaled_log(&machine), 1);
    let machine = after_crash(&machine, 33);
    let disk = machine.disk.clone();
    machine.run(async move {
        let mut buffer = disk.buffer(bytes.len());
        buffer.as_mut()[..bytes.len()].copy_from_slice(&bytes);
        let page = disk.freeze(buffer, bytes.len());
        let file = disk
            .open(&path, OpenMode::Write(Durability::EachWrite))
            .await
            .unwrap();
        file.write_at(&page, 0).await.unwrap();
    });
    assert_eq!(runs(&machine), kept_runs);
    let (log, _) = machine.open();
    assert_eq!(machine.records(&log, Offset(0)), expected(0..10));
    assert_eq!(log.accepted_end(), Offset(10));
    // This broker uses the file from now on.
    let task_log = log.clone();
    machine
        .run(async move { task_log.use_journal().await })
        .unwrap();
    journal(&machine, &log);
    let (machine, log) = recovered(&machine, 34);
    assert_eq!(machine.records(&log, Offset(0)), expected(0..20));
    assert_eq!(log.accepted_end(), Offset(20));
}

#[test]
fn a_log_with_an_unknown_generation_is_not_shortened() {
    let machine = Machine::new(5, small());
    let log = open_with_recorded_generation(&machine);
    journal(&machine, &log);
    let machine = after_crash(&machine, 6);
    let start = PathBuf::from(format!("/data/logs/{ID}/log-start"));
    for copy in [0, 4096] {
        machine.disk.flip(&start, copy + 20, 1).unwrap();
    }
    open_journal(&machine);
    let (log, _) = machine.open();
    assert_eq!(machine.records(&log, Offset(0)), expected(0..10));
}

#[test]
fn a_failed_write_does_not_replace_a_later_write() {
    for seed in 0..60 {
        let machine = Machine::new(seed, small());
        let log = open_journaled_log(&machine);
        journal(&machine, &log);
        append(&log, 10);
        machine.disk.fail(Operation::Write, 0);
        assert!(log.join_journal());
        write_journal(&machine);
        assert_eq!(log.durable_end(), Offset(10));
        assert!(!log.join_journal(), "the journal is not used any more");
        // After reopening in the same process, the log assigns the offsets to other records.
        drop(log);
        let (log, _) = machine.open();
        assert_eq!(log.accepted_end(), Offset(10));
        let frames = [support::frame(500, None)];
        log.append(now(), &frames).unwrap();
        machine.write(&log);
        let before = machine.records(&log, Offset(0));
        let (machine, log) = recovered(&machine, seed);
        assert_eq!(machine.records(&log, Offset(0)), before, "seed {seed}");
        assert_eq!(log.accepted_end(), Offset(20));
    }
}

/// A second log of the machine.
pub(crate) const OTHER: LogId = LogId {
    partition: PartitionId(4),
    ..ID
};

pub(crate) fn drain(machine: &Machine) -> JournalDrainReport {
    let storage = machine.storage.clone();
    let drained = machine.run(async move { storage.drain_journal(0, now(), |_| true).await });
    drained.unwrap()
}

fn close_journal(machine: &Machine) -> bool {
    let storage = machine.storage.clone();
    let closed = machine.run(async move { storage.close_journal(now()).await });
    closed.unwrap()
}

/// Returns the number of runs in a journal.
fn runs(machine: &Machine) -> usize {
    let storage = machine.storage.clone();
    let opened = machine.run(async move { storage.open_journal(0, &PLAN).await });
    opened.unwrap().runs
}

#[test]
fn logs_recover_without_a_drained_journal() {
    let machine = Machine::new(8, small());
    let log = open_journaled_log(&machine);
    for _ in 0..4 {
        journal(&machine, &log);
    }
    let machine = after_crash(&machine, 9);
    let drained = drain(&machine);
    assert_eq!(
        (drained.logs, drained.damaged, drained.deleted),
        (1, vec![], vec![])
    );
    // Opened without any journal.
    let (log, _) = machine.open();
    assert_eq!(machine.records(&log, Offset(0)), expected(0..40));
    assert_eq!(log.written_end(), Offset(40));
    let machine = after_crash(&machine, 10);
    assert_eq!(drain(&machine), JournalDrainReport::default());
    assert_eq!(runs(&machine), 0);
    let storage = machine.storage.clone();
    let names = machine.run(async move {
        let before = storage.journals().await.unwrap();
        storage.remove_journal(0).await.unwrap();
        storage.remove_journal(0).await.unwrap();
        (before, storage.journals().await.unwrap())
    });
    assert_eq!(names, (vec![0], vec![]));
}

#[test]
fn a_crash_during_a_drain_loses_nothing() {
    let machine = Machine::new(11, small());
    let log = open_journaled_log(&machine);
    for _ in 0..4 {
        journal(&machine, &log);
    }
    let points = {
        let machine = after_crash(&machine, 12);
        drain(&machine);
        machine.disk.io_points()
    };
    assert!(points > 20, "{points} points");
    for point in 0..points {
        let crashed = after_crash(&machine, 12);
        crashed.disk.crash_after(point);
        let storage = crashed.storage.clone();
        let drained = async move { storage.drain_journal(0, now(), |_| true).await.is_ok() };
        assert!(
            crashed.tasks.block_on(drained).is_err(),
            "the crash interrupts the drain"
        );
        let restarted = after_crash(&crashed, point);
        drain(&restarted);
        let (log, _) = restarted.open();
        assert_eq!(
            restarted.records(&log, Offset(0)),
            expected(0..40),
            "{point}"
        );
    }
}

#[test]
fn statistics_show_journal_contents_and_their_owners() {
    let machine = Machine::new(15, small());
    let log = open_journaled_log(&machine);
    let (storage, settings) = (machine.storage.clone(), machine.settings.clone());
    let opening = async move {
        storage
            .open_log(OTHER, settings, LeaderEpoch(1), now())
            .await
    };
    let (other, _) = machine.run(opening).unwrap();
    let task_log = other.clone();
    machine
        .run(async move { task_log.use_journal().await })
        .unwrap();
    let stats = || machine.storage.journal_stats().unwrap();
    let empty = stats();
    assert_eq!((empty.blocks, empty.held_bytes, empty.writes), (24, 0, 0));
    journal(&machine, &log);
    other
        .append_batch(now(), &[support::batch(0, None)])
        .unwrap();
    assert!(other.join_journal());
    write_journal(&machine);
    let before_flush = stats();
    assert_eq!(
        (
            before_flush.writes,
            before_flush.runs,
            before_flush.written_bytes
        ),
        (2, 2, 2 * 4096)
    );
    assert_eq!(before_flush.free_blocks, empty.free_blocks - 2);
    assert!(before_flush.held_bytes > 1_000 && !before_flush.has_failed);
    assert_eq!(machine.storage.journal_oldest(9), [ID, OTHER]);
    assert_eq!(machine.storage.journal_oldest(1), [ID]);
    assert!(!close_journal(&machine), "the journal is not empty");
    machine.write(&log);
    assert_eq!(machine.storage.journal_oldest(9), [OTHER]);
    assert!(stats().held_bytes < before_flush.held_bytes);
    machine.write(&other);
    assert_eq!(
        (stats().held_bytes, stats().free_blocks),
        (0, empty.free_blocks - 2)
    );
    assert!(machine.storage.journal_oldest(9).is_empty());
}

#[test]
fn a_closed_journal_reopens_empty() {
    for seed in 0..40 {
        let machine = Machine::new(seed, small());
        let log = open_journaled_log(&machine);
        for _ in 0..seed {
            journal(&machine, &log);
            machine.write(&log);
        }
        assert!(close_journal(&machine));
        assert!(close_journal(&machine), "closing is idempotent");
        let machine = after_crash(&machine, seed);
        assert_eq!(runs(&machine), 0, "seed {seed}");
        let (log, _) = machine.open();
        let task_log = log.clone();
        machine
            .run(async move { task_log.use_journal().await })
            .unwrap();
        journal(&machine, &log);
        journal(&machine, &log);
        let machine = after_crash(&machine, seed);
        assert_eq!(runs(&machine), 2, "later writes are recovered, seed {seed}");
        let (log, _) = machine.open();
        assert_eq!(
            machine.records(&log, Offset(0)),
            expected(0..seed * 10 + 20)
        );
    }
}

#[test]
fn a_journal_waiter_learns_when_to_write_directly() {
    let machine = Machine::new(20, small());
    let log = open_journaled_log(&machine);
    append(&log, 0);
    assert!(log.can_join_journal() && !log.awaits_journal());
    assert!(
        log.join_journal() && log.join_journal(),
        "joining is idempotent"
    );
    assert!(log.awaits_journal() && log.volatile_bytes() > 0);
    write_journal(&machine);
    assert!(!log.awaits_journal() && !log.has_volatile());
    assert_eq!(log.volatile_bytes(), 0);
    append(&log, 10);
    assert!(log.join_journal());
    machine.disk.fail(Operation::Write, 0);
    write_journal(&machine);
    assert!(log.has_volatile() && !log.awaits_journal());
    machine.write(&log);
    assert_eq!(log.durable_end(), Offset(20));
}

#[test]
fn a_previously_journaled_log_joins_a_new_journal() {
    let machine = Machine::new(22, small());
    let log = open_journaled_log(&machine);
    journal(&machine, &log);
    let mut machine = after_crash(&machine, 23);
    let storage = machine.storage.clone();
    machine.run(async move {
        storage.drain_journal(0, now(), |_| true).await.unwrap();
        storage.remove_journal(0).await.unwrap();
    });
    let (log, _) = machine.restart();
    append(&log, 10);
    assert!(!log.join_journal());
    open_journal(&machine);
    assert!(!log.join_journal());
    let task_log = log.clone();
    machine
        .run(async move { task_log.use_journal().await })
        .unwrap();
    assert!(log.join_journal());
    write_journal(&machine);
    assert_eq!(
        (log.durable_end(), log.written_end()),
        (Offset(20), Offset(10))
    );
}

/// Opens and uses the journal and the log, then flushes everything to the log.
async fn recover(storage: Storage<MemoryDisk>, settings: Rc<TopicSettings>, epoch: u32) {
    storage.open_journal(0, &PLAN).await.unwrap();
    let opened = storage
        .open_log(ID, settings, LeaderEpoch(epoch), now())
        .await;
    let (log, _) = opened.unwrap();
    assert_eq!(log.durable_end(), Offset(60));
    log.confirm_last_write().await.unwrap();
    assert!(storage.close_journal(now()).await.unwrap());
}

#[test]
fn a_crash_at_each_point_of_a_recovery_changes_nothing() {
    let machine = Machine::new(21, small());
    let log = open_journaled_log(&machine);
    machine.fill(&log, 2);
    for _ in 0..4 {
        journal(&machine, &log);
    }
    let recovering = |machine: &Machine| {
        let (storage, settings) = (machine.storage.clone(), machine.settings.clone());
        recover(storage, settings, machine.epoch)
    };
    let points = {
        let machine = after_crash(&machine, 22);
        machine.run(recovering(&machine));
        machine.disk.io_points()
    };
    assert!(points > 30, "{points} points");
    for point in 0..points {
        let mut crashed = after_crash(&machine, 22);
        // Crash twice at the same point, by power loss or process exit.
        for seed in [point, point + 1] {
            crashed.disk.crash_after(point);
            let result = crashed.tasks.block_on(recovering(&crashed));
            if result.is_ok() {
                break;
            }
            crashed.tasks.kill_all();
            let mut rng = fastrand::Rng::with_seed(seed);
            let disk = match seed % 2 {
                0 => crashed.disk.crash(&mut rng),
                _ => crashed.disk.kill(&mut rng),
            };
            let settings = (*crashed.settings).clone();
            crashed = Machine::with_disk(disk, seed, settings, crashed.epoch + 1);
        }
        crashed.disk.cancel_crash();
        let machine = after_crash(&crashed, point);
        open_journal(&machine);
        let (log, _) = machine.open();
        assert_eq!(machine.records(&log, Offset(0)), expected(0..60), "{point}");
    }
}

/// Opens [`OTHER`], which uses the journal.
fn open_other_log(machine: &Machine) -> Log<MemoryDisk> {
    let (storage, settings) = (machine.storage.clone(), machine.settings.clone());
    let opening = async move {
        let opened = storage
            .open_log(OTHER, settings, LeaderEpoch(1), now())
            .await;
        let (log, _) = opened.unwrap();
        log.use_journal().await.unwrap();
        log
    };
    machine.run(opening)
}

/// Appends a batch to [`OTHER`] through the journal and flushes it to the log. Returns whether the
/// journal accepted it.
fn append_via_journal(machine: &Machine, log: &Log<MemoryDisk>) -> bool {
    log.append_batch(now(), &[support::batch(0, None)]).unwrap();
    let joined = log.join_journal();
    write_journal(machine);
    let was_journaled = log.durable_end() == log.accepted_end();
    machine.write(log);
    joined && was_journaled
}

#[test]
fn a_failed_log_does_not_pin_journal_chunks() {
    let machine = Machine::new(23, small());
    let log = open_journaled_log(&machine);
    journal(&machine, &log);
    journal(&machine, &log);
    append(&log, 20);
    machine.disk.fail(Operation::Write, 0);
    machine.write(&log);
    assert!(matches!(log.latch_reason(), Some(Latch::Failed(_))));
    let other = open_other_log(&machine);
    let journaled_appends = (0..200)
        .filter(|_| append_via_journal(&machine, &other))
        .count();
    assert!(
        journaled_appends > 150,
        "{journaled_appends} of 200 appends used the journal"
    );
    let stats = machine.storage.journal_stats().unwrap();
    assert!(stats.relocated_bytes > 5 * 4096, "{stats:?}");
    // The journal's records of the failed log are still valid.
    let (machine, log) = recovered(&machine, 24);
    assert_eq!(machine.records(&log, Offset(0)), expected(0..20));
}

#[test]
fn a_crash_while_relocating_runs_does_not_pin_chunks() {
    let machine = Machine::new(29, small());
    journal(&machine, &open_journaled_log(&machine));
    let machine = after_crash(&machine, 30);
    open_journal(&machine);
    let other_log = open_other_log(&machine);
    machine.disk.record();
    while machine.storage.journal_stats().unwrap().relocated_bytes == 0 {
        append_via_journal(&machine, &other_log);
    }
    for changes in 0..=machine.disk.recorded() {
        let disk = machine.disk.prefix(changes, 31);
        let machine = Machine::with_disk(disk, 31, small(), machine.epoch + 1);
        open_journal(&machine);
        let other = open_other_log(&machine);
        let journaled_appends = (0..60)
            .filter(|_| append_via_journal(&machine, &other))
            .count();
        assert!(
            journaled_appends > 30,
            "{journaled_appends} of 60 after {changes} changes"
        );
        let (log, _) = machine.open();
        assert_eq!(machine.records(&log, Offset(0)), expected(0..10));
    }
}

#[test]
fn runs_of_a_removed_log_are_kept_until_released() {
    let machine = Machine::new(25, small());
    let log = open_journaled_log(&machine);
    journal(&machine, &log);
    let machine = after_crash(&machine, 26);
    open_journal(&machine);
    let other = open_other_log(&machine);
    let journaled_appends = (0..100)
        .filter(|_| append_via_journal(&machine, &other))
        .count();
    assert!(
        journaled_appends > 70,
        "{journaled_appends} of 100 appends used the journal"
    );
    let held_bytes = || machine.storage.journal_stats().unwrap().held_bytes;
    assert!(held_bytes() > 0);
    assert_eq!(machine.storage.journal_oldest(9), [ID]);
    let storage = machine.storage.clone();
    machine
        .run(async move { storage.remove_log(ID).await })
        .unwrap();
    assert_eq!(held_bytes(), 0);
    assert!(machine.storage.journal_oldest(9).is_empty());
}

#[test]
fn records_are_replicated_during_the_journal_write() {
    for fails in [false, true] {
        let machine = Machine::new(27, small());
        let log = open_journaled_log(&machine);
        log.stream_writes(true);
        journal(&machine, &log);
        append(&log, 10);
        assert_eq!(log.ends().streamable, Offset(10));
        assert!(log.join_journal());
        let (storage, copier) = (machine.storage.clone(), log.clone());
        if fails {
            machine.disk.fail(Operation::Write, 0);
        }
        // The submission wakes tasks that wait for a change.
        machine
            .tasks
            .spawn(async move { storage.write_journal(now()).await });
        let ends = machine.run(async move {
            while copier.ends().streamable < Offset(20) {
                copier.changed().await;
            }
            let ends = copier.ends();
            let runs = copier
                .read_for_replica(Offset(10), 1 << 20, Offset(20))
                .await;
            assert_eq!(runs.unwrap().last().unwrap().next, Offset(20));
            ends
        });
        assert_eq!(ends.acknowledged, Offset(10));
        write_journal(&machine);
        assert_eq!(log.durable_end(), Offset(if fails { 10 } else { 20 }));
        // After a failure the same records go to the log.
        machine.write(&log);
        assert_eq!(
            (log.ends().streamable, log.latch_reason()),
            (Offset(20), None)
        );
        assert_eq!(machine.records(&log, Offset(0)), expected(0..20));
    }
}

#[test]
fn records_that_are_missing_before_those_in_the_journal_can_be_skipped() {
    let machine = Machine::new(29, small());
    let log = open_journaled_log(&machine);
    machine.fill(&log, 1);
    for _ in 0..3 {
        journal(&machine, &log);
    }
    let machine = after_crash(&machine, 30);
    // Corrupt the frames of the second write.
    let journal_file = PathBuf::from("/data/journal/0");
    machine.disk.flip(&journal_file, 3 * 4096 + 300, 1).unwrap();
    let storage = machine.storage.clone();
    let report = machine.run(async move { storage.open_journal(0, &PLAN).await });
    assert!(report.unwrap().is_damaged);
    let (log, _) = machine.open();
    assert_eq!(log.accepted_end(), Offset(20));
    assert!(matches!(log.latch_reason(), Some(Latch::Damaged { .. })));
    let task_log = log.clone();
    let lost = machine
        .run(async move { task_log.skip_damage(&[]).await })
        .unwrap();
    assert_eq!(
        (lost[0].from, lost[0].to, lost.len()),
        (Offset(20), Offset(30), 1)
    );
    assert_eq!((log.latch_reason(), log.accepted_end()), (None, Offset(40)));
    let mut surviving = expected(0..40);
    surviving.retain(|(offset, _)| !(20..30).contains(offset));
    assert_eq!(machine.records(&log, Offset(0)), surviving);
    // The log works normally again, even without that journal.
    journal(&machine, &log);
    machine.fill(&log, 1);
    surviving.extend(expected(40..60));
    let mut machine = after_crash(&machine, 31);
    let (log, _) = machine.restart();
    assert_eq!((log.latch_reason(), log.lost()), (None, lost));
    assert_eq!(machine.records(&log, Offset(0)), surviving);
}

#[test]
fn journal_records_after_damage_are_backed_up_and_served_to_replicas() {
    // The byte at 300 is in the frames of the segment's first write, and of the journal's second.
    let dir = Path::new("/data/logs").join(ID.to_string());
    for is_in_journal in [false, true] {
        let machine = Machine::new(29, small());
        let log = open_journaled_log(&machine);
        machine.fill(&log, 2);
        for _ in 0..3 {
            journal(&machine, &log);
        }
        let machine = after_crash(&machine, 30);
        let (file, at, lost) = match is_in_journal {
            true => (PathBuf::from("/data/journal/0"), 3 * 4096 + 300, 30),
            false => (dir.join("00000000000000000000.log"), 300, 0),
        };
        machine.disk.flip(&file, at, 1).unwrap();
        let storage = machine.storage.clone();
        let opened = machine.run(async move { storage.open_journal(0, &PLAN).await });
        assert_eq!(opened.unwrap().is_damaged, is_in_journal);
        let (log, _) = machine.open();
        assert_eq!(log.accepted_end(), Offset(lost));
        let (backup, copy) = machine.run(async move {
            let (offsets, anchor) = (Offset(40)..Offset(50), None);
            let copy = log.read_copy(&CopyRequest { offsets, anchor }).await;
            let backup = log.set_aside(Offset(0), true).await;
            (backup.unwrap().unwrap(), copy.unwrap())
        });
        assert_eq!((base_offsets(&copy), backup.to), (vec![40], Offset(50)));
        let stored = base_offsets(&machine.disk.content(&dir.join(backup.name())).unwrap());
        let intact = (0..50).step_by(10).filter(|it| *it != lost);
        assert_eq!(stored, Vec::from_iter(intact));
    }
}

#[test]
fn a_source_reports_an_unreadable_journal_block() {
    let machine = Machine::new(29, small());
    let log = open_journaled_log(&machine);
    machine.fill(&log, 2);
    (0..3).for_each(|_| journal(&machine, &log));
    let segment = format!("/data/logs/{ID}/00000000000000000000.log");
    machine.disk.flip(segment.as_ref(), 300, 1).unwrap();
    let (machine, log) = recovered(&machine, 30);
    let copy_from = |start| {
        let (log, offsets, anchor) = (log.clone(), Offset(start)..Offset(50), None);
        let copy =
            machine.run(async move { log.read_copy(&CopyRequest { offsets, anchor }).await });
        copy.map(|it| base_offsets(&it))
    };
    let file = Path::new("/data/journal/0");
    machine.disk.set_unreadable(file, Some(3 * 4096)).unwrap();
    assert_eq!(copy_from(0), Err(GapCause::Missing.until(Offset(10))));
    assert_eq!(copy_from(20), Ok(vec![20]));
    assert_eq!(copy_from(30), Err(GapCause::Unreadable.until(Offset(40))));
    assert_eq!(copy_from(40), Ok(vec![40]));
    machine.disk.set_unreadable(file, None).unwrap();
    assert_eq!(copy_from(30), Ok(vec![30, 40]));
}

fn base_offsets(frames: &[u8]) -> Vec<u64> {
    let frames = Frame::iter_stored(frames, ID.checksum_seed());
    frames.map(|it| it.header().base_offset.0).collect()
}

#[test]
fn a_drained_journal_leaves_a_hole_in_the_log_where_it_had_one() {
    for in_log in [0, 1] {
        let machine = Machine::new(33, small());
        let log = open_journaled_log(&machine);
        machine.fill(&log, in_log);
        for _ in 0..3 {
            journal(&machine, &log);
        }
        let machine = after_crash(&machine, 34);
        let journal_file = PathBuf::from("/data/journal/0");
        machine.disk.flip(&journal_file, 3 * 4096 + 300, 1).unwrap();
        assert!(drain(&machine).is_damaged);
        let machine = after_crash(&machine, 35);
        assert_eq!(runs(&machine), 0);
        let (log, _) = machine.open();
        let from = in_log * 10 + 10;
        assert!(matches!(log.latch_reason(), Some(Latch::Damaged { .. })));
        assert_eq!(machine.records(&log, Offset(0)), expected(0..from));
        let task_log = log.clone();
        let lost = machine
            .run(async move { task_log.skip_damage(&[]).await })
            .unwrap();
        let lost: Vec<_> = lost.iter().map(|lost| (lost.from.0, lost.to.0)).collect();
        assert_eq!(lost, [(from, from + 10)]);
        assert_eq!(log.accepted_end(), Offset(from + 20));
        let mut surviving = expected(0..from + 20);
        surviving.retain(|(offset, _)| !(from..from + 10).contains(offset));
        assert_eq!(machine.records(&log, Offset(0)), surviving);
    }
}

/// Kills a broker during a journal write, recovers, and then cuts the power. Returns whether the
/// write was recovered and whether it survived the power loss.
fn killed_and_powered_off(seed: u64) -> (bool, bool) {
    let machine = Machine::new(seed, small());
    let log = open_journaled_log(&machine);
    journal(&machine, &log);
    append(&log, 10);
    assert!(log.join_journal());
    machine.disk.crash_after(1);
    let storage = machine.storage.clone();
    let written = async move { storage.write_journal(now()).await };
    assert!(
        machine.tasks.block_on(written).is_err(),
        "the write is in flight"
    );
    machine.tasks.kill_all();
    let disk = machine.disk.kill(&mut fastrand::Rng::with_seed(seed));
    let machine = Machine::with_disk(disk, seed, small(), 2);
    open_journal(&machine);
    let reported = machine.open().0.durable_end();
    let machine = after_crash(&machine, seed);
    open_journal(&machine);
    let durable_end = machine.open().0.durable_end();
    (reported == Offset(20), durable_end >= reported)
}

#[test]
fn data_of_a_killed_broker_is_durable_before_it_is_reported() {
    let ends: Vec<_> = (0..100).map(killed_and_powered_off).collect();
    assert!(ends.iter().filter(|(is_reported, _)| *is_reported).count() > 20);
    assert!(ends.iter().all(|(_, has_survived)| *has_survived));
}

/// Returns the storages of two shards that share a journal, with the logs [`ID`] and [`OTHER`].
fn two_shards(machine: &Machine) -> [(Storage<MemoryDisk>, Log<MemoryDisk>); 2] {
    let shared = Rc::new(SharedJournal::new(2));
    [ID, OTHER].map(|id| {
        let limits = StorageLimits::default();
        let storage = Storage::new(machine.disk.clone(), PathBuf::from("/data"), limits);
        let (shared, settings) = (Rc::clone(&shared), machine.settings.clone());
        machine.run(async move {
            let sharing = storage.share_journal(0, &PLAN, &shared, |log| log == id);
            sharing.await.unwrap();
            assert!(storage.journal_logs().iter().all(|log| *log == id));
            let opening = storage.open_log(id, settings, LeaderEpoch(1), now());
            let (log, _) = opening.await.unwrap();
            log.use_journal().await.unwrap();
            (storage, log)
        })
    })
}

#[test]
fn shards_share_a_paced_write_and_replicate_before_it() {
    for fails in [false, true] {
        let machine = Machine::new(36, small());
        let shards = two_shards(&machine);
        // A change of this log ends the pause.
        let (signal, _) = Machine::new(37, small()).open();
        for (first, (storage, log)) in [0, 10]
            .into_iter()
            .flat_map(|first| shards.clone().map(|it| (first, it)))
        {
            log.stream_writes(true);
            log.append_batch(now(), &[support::batch(first, None)])
                .unwrap();
            assert!(log.join_journal());
            let signal = signal.clone();
            let pause = async move |_| signal.changed().await;
            machine
                .tasks
                .spawn(async move { storage.write_journal_paced(now(), pause).await });
            machine.tasks.run_until_stalled();
            assert_eq!(
                (log.ends().streamable, log.ack_end()),
                (Offset(first + 10), Offset(0))
            );
        }
        if fails {
            machine.disk.fail(Operation::Write, 0);
        }
        signal.notify();
        machine.tasks.run_until_stalled();
        for (storage, log) in &shards {
            assert_eq!(storage.journal_stats().unwrap().has_failed, fails);
            assert_eq!((log.has_volatile(), log.awaits_journal()), (fails, false));
            if fails {
                machine.write(log);
            }
        }
        let machine = after_crash(&machine, 38);
        for (_, log) in two_shards(&machine) {
            assert_eq!(log.durable_end(), Offset(20));
        }
    }
}
