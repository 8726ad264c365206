//! Tests the results and the memory use of historical reads.

use crate::support;

use millrace_model::Offset;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{Log, ReadError, ReaderMemory};
use std::path::PathBuf;
use std::rc::Rc;
use support::{Machine, append, limits, records_in, small};

/// Frames of ten records each: some blocks of log in each of several segments.
const FRAMES: u64 = 12_000;

/// Returns a reopened log that is much larger than the cache.
fn long_log() -> (Machine, Log<MemoryDisk>) {
    let mut settings = small();
    settings.segment_bytes = 1 << 20;
    let mut machine = Machine::new(5, settings);
    let (log, _) = machine.open();
    for _ in 0..FRAMES {
        append(&log, log.accepted_end().0);
    }
    machine.write(&log);
    drop(log);
    let (log, _) = machine.restart();
    let tasks = machine.tasks.clone();
    let spawner = move |task| drop(tasks.spawn(task));
    machine.storage.set_spawner(Rc::new(spawner));
    (machine, log)
}

/// Reads `step` bytes at a time and returns the peak cache size.
fn scan(machine: &Machine, log: &Log<MemoryDisk>, step: usize) -> (Vec<u8>, u64) {
    let (log, storage) = (log.clone(), machine.storage.clone());
    machine.run(async move {
        let (mut at, mut bytes, mut max) = (Offset(0), Vec::new(), 0);
        while at < log.readable_end() {
            for run in log.read(at, step, Offset(u64::MAX)).await.unwrap() {
                assert!(run.base <= at && at < run.next);
                bytes.extend_from_slice(run.as_bytes());
                at = run.next;
            }
            max = storage.stats().cached_bytes.max(max);
        }
        (bytes, max)
    })
}

#[test]
fn a_scan_is_complete_with_any_read_size() {
    let (machine, log) = long_log();
    for step in [1_000, 100_000, 10_000_000] {
        let (bytes, _) = scan(&machine, &log, step);
        let offsets = records_in(&bytes).into_iter().map(|(offset, _)| offset);
        assert!(offsets.eq(0..FRAMES * 10), "{step} bytes at a time");
    }
}

#[test]
fn a_scan_uses_a_small_part_of_the_cache() {
    let (machine, log) = long_log();
    let (bytes, max) = scan(&machine, &log, 50_000);
    let limit = limits().read_cache_bytes as u64;
    assert!(
        bytes.len() as u64 > 2 * limit,
        "the log is larger than the cache"
    );
    assert!(max < limit * 7 / 8, "{max} bytes were in the cache");
    let cached_bytes = machine.storage.stats().cached_bytes;
    assert!(cached_bytes <= limit / 4, "{cached_bytes} bytes are left");
}

#[test]
fn reread_data_is_cached_if_memory_allows() {
    let (machine, log) = long_log();
    machine.storage.set_reader_memory(ReaderMemory {
        tail_bytes: limits().tail_bytes,
        read_cache_bytes: 64 << 20,
    });
    let (bytes, _) = scan(&machine, &log, 50_000);
    let after_one = machine.storage.stats().cached_bytes;
    assert!(after_one <= limits().read_cache_bytes as u64 / 4);
    scan(&machine, &log, 50_000);
    scan(&machine, &log, 50_000);
    let cached_bytes = machine.storage.stats().cached_bytes;
    assert!(
        cached_bytes >= bytes.len() as u64,
        "{cached_bytes} bytes are left"
    );
}

#[test]
fn damage_is_reported_only_when_reached() {
    let (machine, log) = long_log();
    let files = machine.disk.files(&PathBuf::from("/data/logs"));
    let is_first = |path: &PathBuf| path.ends_with(format!("{:020}.log", 0));
    let first = files.iter().find(|(path, _)| is_first(path));
    let (path, _) = first.expect("the first segment");
    // Corrupt the fifth block, which read-ahead from the first would include.
    machine.disk.flip(path, 600_000, 3).unwrap();
    let reader = log.clone();
    let (bytes_read, error) = machine.run(async move {
        let (mut at, mut bytes_read) = (Offset(0), 0);
        loop {
            match reader.read(at, 10_000_000, Offset(u64::MAX)).await {
                Ok(runs) => {
                    at = runs.last().expect("the read returns data").next;
                    bytes_read += runs.iter().map(|run| run.as_bytes().len()).sum::<usize>();
                }
                Err(error) => return (bytes_read, error),
            }
        }
    });
    assert!(
        (400_000..600_000).contains(&bytes_read),
        "{bytes_read} bytes before it"
    );
    assert!(matches!(error, ReadError::Damaged { .. }), "{error}");
}
