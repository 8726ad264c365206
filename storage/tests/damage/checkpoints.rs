//! Recovers the active segment from its checkpoint, unless either has changed.

use std::fs;
use std::path::Path;
use std::rc::Rc;

use millrace_model::{LeaderEpoch, Offset, TopicSettings};
use millrace_storage::disk::{Disk, Durability, File, OpenMode};

use crate::damage::{OFFSETS_PER_FRAME, check, magic_position, segments};
use crate::support::{Machine, frame, now, stamp};

const FRAMES: u64 = 300;
const END: u64 = (FRAMES + 1) * OFFSETS_PER_FRAME;

/// Returns a machine with a closed log, whose last batch is idempotent.
fn closed() -> Machine {
    let machine = Machine::new(1, TopicSettings::default());
    let (log, _) = machine.open();
    machine.fill(&log, FRAMES);
    log.append(now(), &[frame(END - OFFSETS_PER_FRAME, Some(stamp(0, 0)))])
        .unwrap();
    machine.run(async move {
        log.confirm_last_write().await.unwrap();
        log.checkpoint().await.unwrap();
    });
    machine
}

#[test]
fn a_clean_restart_scans_nothing_and_keeps_the_producers() {
    let mut machine = closed();
    let (log, report) = machine.open();
    assert_eq!(report.scanned_bytes, 0);
    let retried = log.append(now(), &[frame(END - OFFSETS_PER_FRAME, Some(stamp(0, 0)))]);
    assert!(retried.unwrap().duplicate);
    machine.fill(&log, 1);
    check(&machine, &log, &[], END + OFFSETS_PER_FRAME);
    drop(log);
    let (log, report) = machine.restart();
    assert!(report.scanned_bytes > 0);
    check(&machine, &log, &[], END + OFFSETS_PER_FRAME);
}

#[test]
fn a_damaged_checkpoint_is_ignored() {
    for byte in [0, 60, 4096, 4096 + 39] {
        let machine = closed();
        let path = segments(&machine)[0].0.with_file_name("checkpoint.clean");
        machine.disk.flip(&path, byte, 7).unwrap();
        let (log, report) = machine.open();
        assert!(report.scanned_bytes > 0);
        check(&machine, &log, &[], END);
    }
}

#[test]
fn a_checkpoint_reveals_a_shortened_segment() {
    let machine = closed();
    let (disk, path) = (machine.disk.clone(), segments(&machine).remove(0).0);
    let len = magic_position(&machine, &path, b"MRW1", 200);
    machine.run(async move {
        let file = disk.open(&path, OpenMode::Write(Durability::OnSync)).await;
        file.unwrap().truncate(len).await.unwrap();
    });
    let (log, _) = machine.open();
    let lost = crate::damage::skip(&machine, &log).unwrap();
    assert_eq!(
        (lost[0].from.0, lost[0].to.0),
        (200 * OFFSETS_PER_FRAME, END)
    );
    check(&machine, &log, &lost, END);
}

#[test]
fn a_stored_checkpoint_is_still_used() {
    let stored = fs::read_dir(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/stored/checkpoint"
    ));
    let stored = stored.unwrap().next().unwrap().unwrap().path();
    let id = millrace_storage::read_only::id_of_directory(&stored).unwrap();
    let machine = Machine::new(1, TopicSettings::default());
    let (disk, storage) = (machine.disk.clone(), machine.storage.clone());
    machine.run(async move {
        let dir = Path::new("/data/logs").join(id.to_string());
        disk.create_dir_all(&dir).await.unwrap();
        for entry in fs::read_dir(stored).unwrap().map(Result::unwrap) {
            let (path, bytes) = (dir.join(entry.file_name()), fs::read(entry.path()).unwrap());
            let mut buffer = disk.buffer(bytes.len());
            buffer.as_mut()[..bytes.len()].copy_from_slice(&bytes);
            let file = disk
                .open(&path, OpenMode::CreateNew(Durability::OnSync))
                .await
                .unwrap();
            file.write_at(&disk.freeze(buffer, bytes.len()), 0)
                .await
                .unwrap();
        }
        let (log, report) = storage
            .open_log(id, Rc::default(), LeaderEpoch(1), now())
            .await
            .unwrap();
        assert_eq!((report.scanned_bytes, log.producers().len()), (0, 1));
        let runs = log
            .read(Offset(0), 1 << 20, Offset(u64::MAX))
            .await
            .unwrap();
        assert_eq!(runs.last().unwrap().next, Offset(3));
    });
}
