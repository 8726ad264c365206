//! Tests the two starts of a tiered log: eviction, expiry, crashes and full disks.

use crate::support;

use millrace_model::{CleanupPolicy, LeaderEpoch, Offset, TierState, Timestamp, TopicSettings};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::{Disk, Durability, File, OpenMode};
use millrace_storage::{Log, ReadError};
use std::path::{Path, PathBuf};
use support::{Machine, expected, frame, now, small, stamp};

type TestLog = Log<MemoryDisk>;

/// Settings that evict everything that is uploaded.
fn eager() -> TopicSettings {
    TopicSettings {
        local_retention_bytes: 0,
        ..small()
    }
    .with_tiering()
}

fn head(end: u64) -> TierState {
    TierState {
        serial: end,
        end: Offset(end),
        bytes: 70 * end,
        oldest_bytes: 700,
        oldest: Timestamp(900_009),
        newest: Timestamp(900_000 + end as i64),
        ..TierState::default()
    }
}

/// Returns a log of 900 records in the epochs 1 to 3. The first batch is idempotent.
fn filled(settings: TopicSettings) -> (Machine, TestLog) {
    let machine = Machine::new(1, settings);
    let (log, _) = machine.open();
    log.append(now(), &[frame(0, Some(stamp(0, 0)))]).unwrap();
    for (epoch, frames) in [(1, 29), (2, 30), (3, 30)] {
        log.begin_epoch(LeaderEpoch(epoch)).unwrap();
        machine.fill(&log, frames);
    }
    (machine, log)
}

fn commit(machine: &Machine, log: &TestLog, head: TierState) {
    let log = log.clone();
    log.set_tier(head);
    machine.run(async move { log.maintain(now()).await });
}

fn read_error(machine: &Machine, log: &TestLog, offset: u64) -> ReadError {
    let log = log.clone();
    machine.run(async move {
        log.read(Offset(offset), 1, Offset(u64::MAX))
            .await
            .unwrap_err()
    })
}

fn start_file(machine: &Machine) -> PathBuf {
    let mut files = machine.disk.files(Path::new("/data")).into_iter();
    files
        .find(|(path, _)| path.ends_with("log-start"))
        .unwrap()
        .0
}

/// Checks that a log from [`filled`] has its start, its epochs, its producer and its local records.
fn check(machine: &Machine, log: &TestLog) {
    let local = log.local_start();
    assert_eq!((log.log_start(), log.latch_reason()), (Offset(0), None));
    assert!(local <= log.tier().end);
    assert_eq!(machine.records(log, local), expected(local.0..900));
    let epochs = log.leader_epochs();
    let starts: Vec<_> = epochs.starts().iter().map(|it| it.start.0).collect();
    assert_eq!(starts, [0, 300, 600], "epochs are lost");
    let repeated = log.append(now(), &[frame(0, Some(stamp(0, 0)))]);
    assert!(repeated.unwrap().duplicate);
}

#[test]
fn eviction_keeps_the_log_start_the_epochs_and_the_producers() {
    let (mut machine, mut log) = filled(eager());
    for end in [0, 500, 900] {
        commit(&machine, &log, head(end));
        let local = log.local_start();
        assert!(local.0 + 250 > end);
        check(&machine, &log);
        drop(log);
        (log, _) = machine.restart();
        assert_eq!((log.local_start(), log.tier()), (local, head(end)));
        check(&machine, &log);
    }
    assert_eq!(log.stats().segments, 0);
    assert!(matches!(
        read_error(&machine, &log, 0),
        ReadError::Evicted { .. }
    ));
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "epochs are lost")]
fn epochs_truncated_at_the_local_start_are_detected() {
    use millrace_storage::planted::{Planted, plant};
    plant(Some(Planted::EpochsCutAtLocalStart));
    eviction_keeps_the_log_start_the_epochs_and_the_producers();
}

#[test]
fn power_can_fail_at_any_point_of_an_eviction() {
    for (end, is_full) in [(700, false), (900, false), (700, true)] {
        for attempt in 0.. {
            let (machine, log) = filled(eager());
            commit(&machine, &log, head(0));
            machine
                .disk
                .set_capacity(is_full.then(|| machine.disk.allocated()));
            machine.disk.crash_after(attempt / 3);
            log.set_tier(head(end));
            let task_log = log.clone();
            machine.tasks.spawn(async move {
                task_log.maintain(now()).await;
            });
            machine.tasks.run_until_stalled();
            let (is_done, published) = (!machine.disk.is_crashed(), log.local_start());
            machine.tasks.kill_all();
            let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(attempt));
            let machine = Machine::with_disk(disk, 1, eager(), 4);
            let (log, _) = machine.open();
            assert!(log.local_start() >= published);
            check(&machine, &log);
            if is_done {
                assert!(published.0 + 250 > end);
                break;
            }
        }
    }
}

#[test]
fn a_disk_that_is_short_of_space_evicts_only_uploaded_records() {
    let (machine, log) = filled(small().with_tiering());
    commit(&machine, &log, head(500));
    assert_eq!(log.local_start(), Offset(0));
    let task_log = log.clone();
    machine.run(async move { task_log.evict_uploaded(now()).await });
    assert!(log.local_start() > Offset(250));
    check(&machine, &log);
}

#[test]
fn the_log_start_moves_within_the_evicted_records_even_on_a_full_disk() {
    let (mut machine, log) = filled(eager());
    commit(&machine, &log, head(700));
    let local = log.local_start();
    machine.disk.set_capacity(Some(machine.disk.allocated()));
    machine.run(async move { log.set_log_start(Offset(15)).await.unwrap() });
    let (log, _) = machine.restart();
    assert_eq!((log.log_start(), log.local_start()), (Offset(15), local));
    let start = Offset(35);
    commit(&machine, &log, TierState { start, ..head(710) });
    assert!(matches!(
        read_error(&machine, &log, 34),
        ReadError::OutOfRange {
            start: Offset(35),
            ..
        }
    ));
    assert!(matches!(
        read_error(&machine, &log, 35),
        ReadError::Evicted { .. }
    ));
}

#[test]
fn retention_expires_a_backlog_unless_the_bucket_has_younger_records() {
    for (newest, start) in [(now(), 0), (Timestamp(900_000), 900)] {
        let (machine, log) = filled(eager());
        let head = TierState {
            newest,
            ..head(500)
        };
        commit(&machine, &log, head);
        log.apply_settings(
            TopicSettings {
                retention_ms: Some(10),
                ..eager()
            }
            .into(),
        );
        commit(&machine, &log, head);
        assert_eq!(log.log_start(), Offset(start));
    }
}

#[test]
fn records_below_the_compacted_end_are_not_served_locally() {
    let settings = TopicSettings {
        cleanup_policy: CleanupPolicy::Compact,
        ..small()
    };
    let (machine, log) = filled(settings.with_tiering());
    assert!(log.compaction_due(now()).is_none());
    let compacted_to = Offset(890);
    commit(
        &machine,
        &log,
        TierState {
            compacted_to,
            ..head(900)
        },
    );
    assert_eq!(log.local_start(), compacted_to);
    check(&machine, &log);
}

#[test]
fn a_new_replica_starts_with_the_epochs_and_producers_of_the_bucket() {
    let (machine, log) = filled(eager());
    commit(&machine, &log, head(900));
    let start = machine.run(async move { log.tiered_start().await.unwrap().unwrap() });
    let (mut machine, at) = (Machine::new(2, eager()), start.producers.offset());
    let (log, _) = machine.open();
    machine.fill(&log, 3);
    machine.run(async move { log.restore_tiered(start).await.unwrap() });
    let (log, _) = machine.restart();
    assert_eq!((log.local_start(), log.accepted_end()), (at, at));
    machine.fill(&log, (900 - at.0) / 10);
    check(&machine, &log);
}

#[test]
fn a_damaged_log_start_file_does_not_expire_the_evicted_records() {
    let (mut machine, log) = filled(eager());
    commit(&machine, &log, head(500));
    let local = log.local_start();
    drop(log);
    for byte in [20, 4096 + 20] {
        machine.disk.flip(&start_file(&machine), byte, 0).unwrap();
    }
    let (log, _) = machine.restart();
    assert_eq!((log.log_start(), log.local_start()), (Offset(0), local));
}

fn open_stored(name: &str) -> TestLog {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/stored")
        .join(name);
    let machine = Machine::new(1, eager());
    let disk = machine.disk.clone();
    machine.run(async move {
        let dir = PathBuf::from(format!("/data/logs/{}", support::ID));
        disk.create_dir_all(&dir).await.unwrap();
        for entry in std::fs::read_dir(stored).unwrap().map(Result::unwrap) {
            let bytes = std::fs::read(entry.path()).unwrap();
            let mut buffer = disk.buffer(bytes.len());
            buffer.as_mut()[..bytes.len()].copy_from_slice(&bytes);
            let mode = OpenMode::CreateNew(Durability::EachWrite);
            let file = disk.open(&dir.join(entry.file_name()), mode).await.unwrap();
            file.write_at(&disk.freeze(buffer, bytes.len()), 0)
                .await
                .unwrap();
        }
    });
    let (log, report) = machine.open();
    assert!(report.notes.is_empty(), "{report:?}");
    assert_eq!(log.tier(), head(890));
    assert!(log.local_start() > Offset(600));
    check(&machine, &log);
    log
}

#[test]
fn stored_directories_with_evicted_records_open() {
    assert!(!open_stored("tiered").is_eviction_suspended());
    assert!(open_stored("held").is_eviction_suspended());
}

#[test]
fn a_hold_is_stored_only_after_its_layout_upgrade_and_never_prevents_deletion() {
    for can_upgrade in [false, true] {
        let (mut machine, log) = filled(eager());
        machine
            .storage
            .set_layout_upgrade(std::rc::Rc::new(move |feature| {
                let is_suspended = feature == millrace_storage::LayoutFeature::EvictionSuspension;
                Box::pin(std::future::ready(match is_suspended && !can_upgrade {
                    true => Err(std::io::Error::other("the disk is full")),
                    false => Ok(()),
                }))
            }));
        commit(&machine, &log, head(300));
        log.set_eviction_suspended(true);
        machine.run(async move {
            assert_eq!(log.persist_eviction_suspension().await.is_ok(), can_upgrade);
            log.set_log_start(Offset(600)).await.unwrap();
            assert!(log.is_eviction_suspended());
        });
        let (log, _) = machine.restart();
        assert_eq!(
            (log.log_start(), log.is_eviction_suspended()),
            (Offset(600), can_upgrade)
        );
    }
}

#[test]
fn maintenance_ends_while_a_producer_saturates_the_log() {
    for has_writer in [false, true] {
        let (machine, log) = filled(eager());
        log.set_tier(head(900));
        machine.run(async move {
            support::saturate(&log, has_writer, log.maintain(now())).await;
            assert!(log.written_end() > Offset(900) && log.local_start() > Offset(600));
        });
    }
}
