//! Tests that corruption loses only the corrupt records, not those before or after them.

use crate::support;

mod checkpoints;
mod hidden_gaps;
mod misplaced;
mod rebuilding;
mod tails;

use millrace_model::{Offset, TopicSettings};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{ChangeError, Latch, Log, LostRange, read_only};
use std::path::{Path, PathBuf};
use support::{ID, Machine, expected, frame, now, small, stamp};

type MemoryLog = Log<MemoryDisk>;

/// Offsets in a frame.
const OFFSETS_PER_FRAME: u64 = 10;

fn segments(machine: &Machine) -> Vec<(PathBuf, u64)> {
    let mut files = machine
        .disk
        .files(&PathBuf::from("/data/logs").join(ID.to_string()));
    files.retain(|(path, _)| path.extension().is_some_and(|extension| extension == "log"));
    files.sort();
    files
}

/// Returns the position of the `nth` occurrence of this magic in a file.
pub(crate) fn magic_position(machine: &Machine, path: &Path, magic: &[u8], nth: usize) -> u64 {
    let bytes = machine.disk.content(path).unwrap();
    let mut positions = (0..bytes.len())
        .step_by(16)
        .filter(|at| bytes[*at..].starts_with(magic));
    positions.nth(nth).unwrap() as u64
}

fn skip(machine: &Machine, log: &MemoryLog) -> Result<Vec<LostRange>, ChangeError> {
    let log = log.clone();
    machine.run(async move { log.skip_damage(&[]).await })
}

/// Reads the whole log, skipping lost ranges.
fn check(machine: &Machine, log: &MemoryLog, lost: &[LostRange], end: u64) {
    let mut surviving = expected(0..end);
    surviving.retain(|(offset, _)| {
        let is_lost = |lost: &LostRange| (lost.from.0..lost.to.0).contains(offset);
        !lost.iter().any(is_lost)
    });
    assert_eq!(machine.records(log, Offset(0)), surviving);
}

#[test]
fn the_last_segment_loses_one_batch_and_continues() {
    for (magic, nth, lost_records) in [
        (b"MRF1", 3, OFFSETS_PER_FRAME),
        // Corrupt a write header. The frame after it is intact.
        (b"MRW1", 3, 0),
        (b"MRF1", 0, OFFSETS_PER_FRAME),
        (b"MRW1", 0, 0),
    ] {
        let mut machine = Machine::new(1, TopicSettings::default());
        let (log, _) = machine.open();
        machine.fill(&log, 20);
        drop(log);
        let path = segments(&machine)[0].0.clone();
        let at = magic_position(&machine, &path, magic, nth);
        machine.disk.flip(&path, at + 20, 1).unwrap();
        let (log, report) = machine.restart();
        assert!(report.damaged_at.is_some() && log.has_damage());
        assert!(matches!(log.latch_reason(), Some(Latch::Damaged { .. })));
        let lost = skip(&machine, &log).unwrap();
        let records: u64 = lost.iter().map(|lost| lost.to.0 - lost.from.0).sum();
        assert_eq!(records, lost_records, "{magic:?} {nth}: {lost:?}");
        assert_eq!((log.latch_reason(), log.has_damage()), (None, false));
        assert_eq!(log.accepted_end(), Offset(200));
        check(&machine, &log, &lost, 200);
        machine.fill(&log, 5);
        check(&machine, &log, &lost, 250);
        drop(log);
        let (log, report) = machine.restart();
        assert_eq!((report.damaged_at, log.lost()), (None, lost.clone()));
        check(&machine, &log, &lost, 250);
    }
}

#[test]
fn damage_in_a_sealed_segment_preserves_later_records() {
    let mut machine = Machine::new(2, small());
    let (log, _) = machine.open();
    machine.fill(&log, 100);
    drop(log);
    let files = segments(&machine);
    assert!(files.len() > 3);
    let at = magic_position(&machine, &files[1].0, b"MRF1", 5);
    machine.disk.flip(&files[1].0, at + 100, 3).unwrap();
    let (log, report) = machine.restart();
    assert_eq!(report.damaged_at, None, "sealed segments are not scanned");
    let reader = log.clone();
    let read = machine.run(async move {
        let mut at = Offset(0);
        while at < reader.readable_end() {
            at = reader
                .read(at, 1000, Offset(u64::MAX))
                .await?
                .last()
                .unwrap()
                .next;
        }
        Ok::<_, millrace_storage::ReadError>(())
    });
    assert!(read.is_err() && log.has_damage() && log.has_problem());
    machine.fill(&log, 1);
    let lost = skip(&machine, &log).unwrap();
    assert_eq!(lost.len(), 1);
    assert_eq!(lost[0].to.0 - lost[0].from.0, OFFSETS_PER_FRAME);
    check(&machine, &log, &lost, 1010);
    // A read stops before the lost range, and the log reports the loss at that offset.
    let (reader, from) = (log.clone(), lost[0].from);
    let runs = machine.run(async move {
        reader
            .read(Offset(from.0 - 1), 1 << 20, Offset(u64::MAX))
            .await
    });
    assert_eq!(runs.unwrap().last().unwrap().next, from);
    assert_eq!(log.lost_range_at(from), Some(lost[0]));
    machine.fill(&log, 60);
    drop(log);
    let (log, report) = machine.restart();
    assert_eq!((report.damaged_at, log.lost()), (None, lost.clone()));
    check(&machine, &log, &lost, 1610);
}

#[test]
fn damage_is_skipped_up_to_the_offset_of_an_unfinished_truncation() {
    for (frames, lost_to) in [(3..4, 40), (3..5, 50), (3..8, 50), (3..20, 50)] {
        let mut machine = Machine::new(1, TopicSettings::default());
        let (log, _) = machine.open();
        machine.fill(&log, 20);
        let path = segments(&machine)[0].0.clone();
        for nth in frames.clone() {
            for magic in [b"MRW1", b"MRF1"] {
                let at = magic_position(&machine, &path, magic, nth);
                machine.disk.flip(&path, at + 20, 1).unwrap();
            }
        }
        let truncated = machine.run(async move { log.truncate(Offset(50)).await });
        truncated.unwrap_err();
        let (log, _) = machine.restart();
        let lost = skip(&machine, &log).unwrap();
        let ranges: Vec<_> = lost.iter().map(|it| (it.from.0, it.to.0)).collect();
        assert_eq!(ranges, [(30, lost_to)], "{frames:?}");
        assert_eq!((log.latch_reason(), log.accepted_end()), (None, Offset(50)));
        machine.fill(&log, 5);
        drop(log);
        let (log, report) = machine.restart();
        assert_eq!(report.damaged_at, None);
        check(&machine, &log, &lost, 100);
    }
}

#[test]
fn a_missing_segment_loses_only_its_records() {
    let mut machine = Machine::new(3, small());
    let (log, _) = machine.open();
    machine.fill(&log, 100);
    drop(log);
    let files = segments(&machine);
    let (disk, path) = (machine.disk.clone(), files[2].0.clone());
    machine.run(async move {
        use millrace_storage::disk::Disk as _;
        disk.remove_file(&path).await.unwrap();
        disk.sync_dir(path.parent().unwrap()).await.unwrap();
    });
    let (log, report) = machine.restart();
    assert!(report.damaged_at.is_some());
    let lost = skip(&machine, &log).unwrap();
    assert_eq!(lost.len(), 1);
    check(&machine, &log, &lost, 1000);
    machine.fill(&log, 1);
    check(&machine, &log, &lost, 1010);
}

#[test]
fn damage_over_several_writes_is_one_lost_range() {
    let mut machine = Machine::new(4, TopicSettings::default());
    let (log, _) = machine.open();
    machine.fill(&log, 50);
    drop(log);
    let path = segments(&machine)[0].0.clone();
    let from = magic_position(&machine, &path, b"MRF1", 10) + 16;
    let to = magic_position(&machine, &path, b"MRF1", 17) + 300;
    for byte in (from..to).step_by(8) {
        machine.disk.flip(&path, byte, 0).unwrap();
    }
    let (log, _) = machine.restart();
    let lost = skip(&machine, &log).unwrap();
    assert_eq!(lost.len(), 1);
    assert_eq!((lost[0].from, lost[0].to), (Offset(100), Offset(180)));
    check(&machine, &log, &lost, 500);
}

#[test]
fn a_crash_while_skipping_damage_loses_no_more_records() {
    for point in 0..60 {
        let mut machine = Machine::new(5, small());
        let (log, _) = machine.open();
        machine.fill(&log, 60);
        drop(log);
        let files = segments(&machine);
        let at = magic_position(&machine, &files[1].0, b"MRF1", 4);
        machine.disk.flip(&files[1].0, at + 100, 3).unwrap();
        let (log, _) = machine.restart();
        let handle = log.clone();
        machine.disk.crash_after(point);
        let bases = [Offset(first_offset(&files[1].0))];
        let done = machine
            .tasks
            .block_on(async move { handle.skip_damage(&bases).await.is_ok() });
        drop(log);
        if matches!(done, Ok(true)) {
            machine.disk.cancel_crash();
        }
        let mut rng = fastrand::Rng::with_seed(point);
        let mut next = Machine::with_disk(machine.disk.crash(&mut rng), 6, small(), 9);
        let (log, _) = next.open();
        let (handle, bases) = (log.clone(), [Offset(first_offset(&files[1].0))]);
        let result = next.run(async move { handle.skip_damage(&bases).await });
        result.unwrap();
        let lost = log.lost();
        assert_eq!(lost.len(), 1, "point {point}");
        assert_eq!(
            lost[0].to.0 - lost[0].from.0,
            OFFSETS_PER_FRAME,
            "point {point}"
        );
        check(&next, &log, &lost, 600);
        next.fill(&log, 3);
        drop(log);
        let (log, _) = next.restart();
        check(&next, &log, &lost, 630);
    }
}

fn first_offset(path: &std::path::Path) -> u64 {
    let name = path.file_stem().unwrap().to_str().unwrap();
    name.parse().unwrap()
}

#[test]
fn replicated_records_are_truncated_to_be_copied_again() {
    let mut machine = Machine::new(7, small());
    let (log, _) = machine.open();
    machine.fill(&log, 100);
    drop(log);
    let files = segments(&machine);
    let last = files.last().unwrap();
    let at = magic_position(&machine, &last.0, b"MRF1", 1);
    machine.disk.flip(&last.0, at + 100, 3).unwrap();
    let (log, _) = machine.restart();
    assert!(log.has_damage());
    let task_log = log.clone();
    machine
        .run(async move { task_log.cut_damage().await })
        .unwrap();
    let end = first_offset(&last.0);
    assert_eq!((log.accepted_end(), log.has_damage()), (Offset(end), false));
    assert_eq!(
        log.lost(),
        [],
        "records that will be refetched are not reported as lost"
    );
    check(&machine, &log, &[], end);
    machine.fill(&log, 10);
    check(&machine, &log, &[], end + 100);
}

#[test]
fn records_deleted_mid_segment_are_readable_only_by_replicas() {
    let machine = Machine::new(8, small());
    let (log, _) = machine.open();
    machine.fill(&log, 100);
    let task_log = log.clone();
    let start = machine.run(async move { task_log.set_log_start(Offset(555)).await });
    assert_eq!(start.unwrap(), Offset(555));
    let ends = log.ends();
    assert!(ends.stored < ends.start && ends.start == Offset(555));
    let reader = log.clone();
    let (copied, read) = machine.run(async move {
        let copied = reader
            .read_for_replica(ends.stored, 1, Offset(u64::MAX))
            .await;
        (copied, reader.read(ends.stored, 1, Offset(u64::MAX)).await)
    });
    assert_eq!(copied.unwrap()[0].base, ends.stored);
    assert!(read.is_err());
}

/// The file position and first offset of a frame.
struct StoredFrame {
    path: PathBuf,
    bytes: std::ops::Range<u64>,
    base: u64,
}

fn frames(machine: &Machine) -> Vec<StoredFrame> {
    let mut frames = Vec::new();
    for (path, _) in segments(machine) {
        let content = machine.disk.content(&path).unwrap();
        let number = |at: usize| u32::from_le_bytes(content[at..at + 4].try_into().unwrap());
        for at in (0..content.len()).step_by(16) {
            if content[at..].starts_with(b"MRF1") {
                frames.push(StoredFrame {
                    path: path.clone(),
                    bytes: at as u64..at as u64 + u64::from(number(at + 8)),
                    base: u64::from(number(at + 16)),
                });
            }
        }
    }
    frames
}

/// Bit flips lose only the batches that contain them, and never alter a returned record.
#[test]
fn random_damage_loses_only_affected_batches() {
    for seed in 0..150 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let settings = match seed % 3 {
            0 => TopicSettings::default(),
            _ => small(),
        };
        let mut machine = Machine::new(seed, settings);
        let (log, _) = machine.open();
        machine.fill(&log, 20 + rng.u64(..80));
        let (end, task_log) = (log.accepted_end().0, log.clone());
        // Otherwise corruption of the last write would look like a crash.
        machine
            .run(async move { task_log.confirm_last_write().await })
            .unwrap();
        drop(log);
        let (stored, files) = (frames(&machine), segments(&machine));
        let mut corrupted = Vec::new();
        for _ in 0..rng.usize(1..5) {
            let (path, len) = &files[rng.usize(..files.len())];
            let byte = rng.u64(..*len);
            machine.disk.flip(path, byte, rng.u8(..8)).unwrap();
            let is_hit = |frame: &&StoredFrame| frame.path == *path && frame.bytes.contains(&byte);
            corrupted.extend(stored.iter().filter(is_hit).map(|frame| frame.base));
        }
        let (log, _) = machine.restart();
        let (disk, handle) = (machine.disk.clone(), log.clone());
        let result = machine.run(async move {
            let dir = PathBuf::from("/data/logs").join(ID.to_string());
            let mut suspects = Vec::new();
            let inspection = read_only::inspect(&disk, &dir, ID, |file, found| {
                if let read_only::Finding::Problem { .. } = found {
                    suspects.extend(read_only::base_of_segment(file));
                }
            });
            inspection.await.unwrap();
            handle.skip_damage(&suspects).await
        });
        result.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let lost = log.lost();
        for base in lost
            .iter()
            .flat_map(|lost| (lost.from.0..lost.to.0).step_by(10))
        {
            assert!(
                corrupted.contains(&base),
                "seed {seed}: {base} is lost, corrupted: {corrupted:?}"
            );
        }
        assert_eq!(log.accepted_end().0, end, "seed {seed}");
        check(&machine, &log, &lost, end);
        machine.fill(&log, 3);
        drop(log);
        let (log, report) = machine.restart();
        assert_eq!(report.damaged_at, None, "seed {seed}");
        check(&machine, &log, &lost, end + 30);
    }
}

#[test]
fn truncating_the_only_segment_keeps_earlier_producer_state() {
    let mut machine = Machine::new(7, small());
    let (log, _) = machine.open();
    log.append(now(), &[frame(0, Some(stamp(0, 0)))]).unwrap();
    machine.fill(&log, 99);
    let (producers, last) = (log.producers(), segments(&machine).pop().unwrap().0);
    let start = Offset(first_offset(&last));
    machine
        .run(async move { log.set_log_start(start).await })
        .unwrap();
    let at = magic_position(&machine, &last, b"MRF1", 1);
    machine.disk.flip(&last, at + 100, 3).unwrap();
    let (log, _) = machine.restart();
    machine.run(async move { log.cut_damage().await }).unwrap();
    let (log, _) = machine.restart();
    assert_eq!((log.accepted_end(), log.producers()), (start, producers));
}
