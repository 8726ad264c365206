//! Tests that recovery and truncations keep the bytes that they remove.

use std::path::PathBuf;

use millrace_model::{Offset, TopicSettings};
use millrace_storage::{KeptContent, Latch, find_frame_headers};

use super::{MemoryLog, magic_position, segments};
use crate::support::{ID, Machine, append, expected, frame, now, small, value};

fn folder() -> PathBuf {
    PathBuf::from("/data/logs").join(ID.to_string())
}

fn kept(log: &MemoryLog) -> Vec<KeptContent> {
    log.kept_files().into_iter().map(|it| it.content).collect()
}

fn is_on_disk(machine: &Machine, offset: u64) -> bool {
    let value = value(offset);
    machine.disk.files(&folder()).iter().any(|(path, _)| {
        let bytes = machine.disk.content(path).unwrap();
        bytes.windows(value.len()).any(|it| it == value)
    })
}

/// Writes 50 records, the last 30 in one write, and corrupts the `nth` item with this magic.
fn with_corrupt_last_write(magic: &[u8], nth: usize, byte: u64) -> Machine {
    let machine = Machine::new(1, TopicSettings::default());
    let (log, _) = machine.open();
    machine.fill(&log, 2);
    for base in [20, 30, 40] {
        append(&log, base);
    }
    machine.write(&log);
    let path = segments(&machine)[0].0.clone();
    let at = magic_position(&machine, &path, magic, nth);
    machine.disk.flip(&path, at + byte, 1).unwrap();
    machine
}

#[test]
fn a_corrupt_last_write_is_kept_and_reported() {
    for (magic, byte) in [(b"MRW1", 0), (b"MRW1", 20), (b"MRF1", 20), (b"MRF1", 200)] {
        let mut machine = with_corrupt_last_write(magic, 2, byte);
        for _ in 0..2 {
            let (log, _) = machine.restart();
            assert_eq!(machine.records(&log, Offset(0)), expected(0..20));
            assert_eq!(kept(&log), [KeptContent::CorruptTail(Offset(20))]);
            assert!(is_on_disk(&machine, 49));
        }
    }
}

#[test]
fn a_full_disk_delays_the_cut_of_a_corrupt_write() {
    let mut machine = with_corrupt_last_write(b"MRF1", 2, 200);
    machine.disk.set_capacity(Some(machine.disk.allocated()));
    let (log, _) = machine.restart();
    assert_eq!(machine.records(&log, Offset(0)), expected(0..20));
    machine.fill(&log, 1);
    assert_eq!(log.latch_reason(), Some(Latch::Full));
    assert!(is_on_disk(&machine, 49));
    machine.disk.set_capacity(None);
    let later = millrace_model::Timestamp(now().0 + 60_000);
    log.append(later, &[frame(20, None)]).unwrap();
    machine.write(&log);
    assert_eq!(kept(&log), [KeptContent::CorruptTail(Offset(20))]);
    assert_eq!(machine.records(&log, Offset(0)), expected(0..30));
    assert!(is_on_disk(&machine, 49));
}

#[test]
fn no_crash_leaves_a_file_that_needs_attention() {
    let mut torn = 0;
    for point in 0..300 {
        let mut settings = small();
        // Segments are recycled, and several writes are unsynced.
        (settings.retention_bytes, settings.write_caching) = (Some(20 << 10), point % 2 == 0);
        let machine = Machine::new(point, settings.clone());
        let (log, _) = machine.open();
        machine.disk.crash_after(point);
        let writing = async move {
            while log.latch_reason().is_none() && log.accepted_end() < Offset(20_000) {
                for _ in 0..3 {
                    let _ = log.append(now(), &[frame(log.accepted_end().0, None)]);
                }
                log.write_pending().await;
                log.maintain(now()).await;
            }
        };
        let _ = machine.tasks.block_on(writing);
        let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(point));
        let (log, _) = Machine::with_disk(disk, point, settings, 2).open();
        let files = log.kept_files();
        assert!(
            !files.iter().any(|it| it.needs_attention()),
            "point {point}"
        );
        torn += files.len();
    }
    assert!(torn > 0, "no write was torn");
}

#[test]
fn a_truncation_keeps_whole_segments_without_free_space_at_every_crash_point() {
    for point in 0.. {
        let machine = Machine::new(point, small());
        let (log, _) = machine.open();
        machine.fill(&log, 70);
        let to = log.segment_start(Offset(300));
        assert!(Offset::ZERO < to && segments(&machine).len() > 2);
        machine
            .disk
            .set_capacity(Some(machine.disk.allocated() + (8 << 10)));
        machine.disk.crash_after(point);
        let truncating = async move {
            log.set_aside_segments(Offset(300), true).await.is_ok()
                && log.truncate(to).await.is_ok()
        };
        let is_done = machine.tasks.block_on(truncating).unwrap_or(false);
        let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(point));
        disk.set_capacity(None);
        let machine = Machine::with_disk(disk, point, small(), 2);
        let (log, _) = machine.open();
        let mut offsets = Vec::from_iter((0..log.accepted_end().0).step_by(10));
        for backup in log.backups() {
            let file = machine.disk.content(&folder().join(backup.name())).unwrap();
            let add = |_, it: millrace_model::FrameHeader| offsets.push(it.base_offset.0);
            find_frame_headers(std::io::Cursor::new(file), ID, add).unwrap();
        }
        offsets.sort_unstable();
        assert_eq!(
            offsets,
            Vec::from_iter((0..700).step_by(10)),
            "point {point}"
        );
        if is_done {
            assert_eq!(log.accepted_end(), to);
            break;
        }
        assert!(point < 200, "the truncation fails");
    }
}
