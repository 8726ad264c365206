//! Tests reads with a small limit while the cache has no room for their blocks.

use crate::support::{Machine, expected, limits, records_in};
use millrace_model::{Offset, TopicSettings};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{FrameRun, Log, ReadError, Storage, StorageLimits};

const LIMIT: usize = 8 << 10;
const END: Offset = Offset(5_000);

fn cold_log() -> (Machine, Log<MemoryDisk>) {
    let mut machine = Machine::new(1, TopicSettings::default());
    machine.fill(&machine.open().0, END.0 / 10);
    machine.tasks.kill_all();
    let limits = StorageLimits {
        read_cache_bytes: 256 << 10,
        ..limits()
    };
    machine.storage = Storage::new(machine.disk.clone(), "/data".into(), limits);
    let (log, _) = machine.open();
    (machine, log)
}

fn read(
    machine: &Machine,
    log: &Log<MemoryDisk>,
    from: Offset,
) -> Result<Vec<FrameRun<MemoryDisk>>, ReadError> {
    let log = log.clone();
    machine.run(async move { log.read(from, LIMIT, END).await })
}

#[test]
fn readers_in_any_order_keep_their_positions() {
    let (machine, log) = cold_log();
    let mut rng = fastrand::Rng::with_seed(1);
    let mut readers = [Offset::ZERO; 4];
    while readers != [END; 4] {
        let next = &mut readers[rng.usize(..4)];
        for run in read(&machine, &log, *next).unwrap() {
            assert!(
                run.page.as_ref().len() <= 2 * LIMIT,
                "a whole block was read"
            );
            assert_eq!(records_in(run.as_bytes()), expected(next.0..run.next.0));
            *next = run.next;
        }
    }
}

#[test]
fn the_backlog_has_the_size_of_the_next_frame_and_not_of_the_last() {
    let (machine, log) = cold_log();
    let mut next = Offset::ZERO;
    while next < END {
        let min_read = log.backlog(next..END).min_read;
        // Each frame has its own write, and therefore its own run.
        let runs = read(&machine, &log, next).unwrap();
        assert!(next == Offset::ZERO || [0, runs[0].as_bytes().len()].contains(&min_read));
        assert_eq!(log.backlog(next..END).min_read, runs[0].as_bytes().len());
        next = runs.last().unwrap().next;
    }
}

#[test]
fn damage_is_reported_and_not_delivered() {
    let (machine, log) = cold_log();
    let files = machine.disk.files("/data".as_ref());
    let (segment, _) = files.iter().max_by_key(|(_, len)| len).unwrap();
    machine.disk.flip(segment, 50_000, 0).unwrap();
    let mut next = Offset::ZERO;
    while let Ok(runs) = read(&machine, &log, next) {
        assert!(next < END, "the damage was missed");
        for run in runs {
            assert_eq!(records_in(run.as_bytes()), expected(next.0..run.next.0));
            next = run.next;
        }
    }
    assert!(matches!(
        read(&machine, &log, next),
        Err(ReadError::Damaged { .. })
    ));
}
