//! A repair asks its source for records whose absence only the journal, the checkpoint or a pending
//! truncation reveals.

use std::ops::Range;
use std::path::{Path, PathBuf};

use futures_lite::future::{or, yield_now};
use millrace_model::{Offset, TopicSettings};
use millrace_storage::CopyRequest;
use millrace_storage::disk::{Disk, Durability, File, OpenMode};

use super::rebuilding::{END, FRAMES, filled, flip, repair, skip_with};
use crate::damage::{MemoryLog, OFFSETS_PER_FRAME, check, magic_position, segments, skip};
use crate::journal::{after_crash, journal, open_journaled_log, try_open_journal};
use crate::support::{ID, Machine, frame, now, small};

/// The first offset that only the journal has.
const JOURNALED: u64 = END - 3 * OFFSETS_PER_FRAME;

fn shorten(machine: &Machine, path: &Path, len: u64) {
    let (disk, path) = (machine.disk.clone(), path.to_owned());
    machine.run(async move {
        let file = disk.open(&path, OpenMode::Write(Durability::OnSync)).await;
        file.unwrap().truncate(len).await.unwrap();
    });
}

fn remove(machine: &Machine, path: &Path) {
    let (disk, path) = (machine.disk.clone(), path.to_owned());
    machine.run(async move { disk.remove_file(&path).await.unwrap() });
}

/// Returns each segment's file and offsets. The last one ends at `end`.
fn segment_ranges(machine: &Machine, end: u64) -> Vec<(PathBuf, Range<u64>)> {
    let paths = Vec::from_iter(segments(machine).into_iter().map(|it| it.0));
    let base = |it: &PathBuf| it.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let range = |n: usize| base(&paths[n])..paths.get(n + 1).map_or(end, base);
    Vec::from_iter((0..paths.len()).map(|n| (paths[n].clone(), range(n))))
}

/// Returns a replica with this many frames.
fn source(frames: u64) -> (Machine, MemoryLog) {
    let machine = Machine::new(2, TopicSettings::default());
    let (log, _) = machine.open();
    machine.fill(&log, frames);
    (machine, log)
}

fn lost_offsets(log: &MemoryLog) -> Vec<Range<u64>> {
    Vec::from_iter(log.lost().iter().map(|it| it.from.0..it.to.0))
}

/// Returns a machine after a power loss, whose last three frames are only in the journal.
fn journaled(seed: u64) -> Machine {
    let machine = Machine::new(seed, small());
    let log = open_journaled_log(&machine);
    machine.fill(&log, FRAMES - 3);
    (0..3).for_each(|_| journal(&machine, &log));
    after_crash(&machine, seed)
}

/// Returns a log that lacks its first and last segments, and the offsets of the last.
fn with_gap_behind_damage() -> (Machine, MemoryLog, Range<u64>) {
    let machine = journaled(1);
    let mut files = segment_ranges(&machine, JOURNALED);
    let (last, offsets) = files.pop().unwrap();
    shorten(&machine, &files[0].0, 0);
    shorten(&machine, &last, 0);
    assert!(try_open_journal(&machine));
    let (log, _) = machine.open();
    (machine, log, offsets)
}

#[test]
fn a_skip_copies_the_gaps_before_the_records_in_the_journal() {
    for case in 0..16 {
        let [empties_first, empties_last, has_hole, has_copy] =
            [1, 2, 4, 8].map(|it| case & it > 0);
        let (machine, mut damaged) = (journaled(case), Vec::new());
        let files = segment_ranges(&machine, JOURNALED);
        for (n, is_emptied) in [(0, empties_first), (files.len() - 1, empties_last)] {
            if is_emptied {
                shorten(&machine, &files[n].0, 0);
                damaged.push(files[n].1.clone());
            }
        }
        if has_hole {
            // This byte is in the frames of the journal's second write.
            let file = Path::new("/data/journal/0");
            machine.disk.flip(file, 3 * 4096 + 300, 1).unwrap();
            damaged.push(END - 2 * OFFSETS_PER_FRAME..END - OFFSETS_PER_FRAME);
        }
        assert_eq!(try_open_journal(&machine), !has_hole);
        let (log, _) = machine.open();
        let (_other, source) = source(if has_copy { FRAMES } else { 0 });
        let lost = skip_with(&machine, &log, &source).unwrap();
        damaged.retain(|_| !has_copy);
        assert_eq!(lost_offsets(&log), damaged, "case {case}");
        check(&machine, &log, &lost, END);
        let machine = after_crash(&machine, case);
        try_open_journal(&machine);
        let (log, _) = machine.open();
        assert_eq!(log.latch_reason(), None, "case {case}");
        check(&machine, &log, &lost, END);
    }
}

#[test]
fn a_log_stays_damaged_and_serves_its_journal_while_it_writes_a_gap() {
    let (machine, log, gap) = with_gap_behind_damage();
    let (_other, source) = source(0);
    let (observer, offsets) = (log.clone(), Offset(JOURNALED)..Offset(END));
    let observing = machine.tasks.spawn(async move {
        let request = CopyRequest {
            offsets,
            anchor: None,
        };
        let mut unlatched_polls = 0;
        while !observer.lost().iter().any(|it| it.from.0 == gap.start) {
            if !observer.is_latched() && observer.has_damage() {
                unlatched_polls += 1;
                observer.append(now(), &[frame(0, None)]).unwrap_err();
                observer.read_copy(&request).await.unwrap();
            }
            or(observer.changed(), yield_now()).await;
        }
        unlatched_polls
    });
    skip_with(&machine, &log, &source).unwrap();
    assert!(machine.run(observing) > 0);
}

#[test]
fn a_skip_does_not_write_to_a_log_that_is_removed_between_its_passes() {
    let (machine, log, _) = with_gap_behind_damage();
    let (_other, source) = source(FRAMES);
    let (storage, disk) = (machine.storage.clone(), machine.disk.clone());
    let started_at = disk.io_points();
    let removing = machine.tasks.spawn(async move {
        while disk.io_points() < started_at + 20 {
            yield_now().await;
        }
        storage.remove_log(ID).await.unwrap();
    });
    skip_with(&machine, &log, &source).unwrap_err();
    machine.run(removing);
    assert_eq!(machine.disk.files(Path::new("/data/logs")), []);
}

#[test]
fn earlier_damage_does_not_hide_the_end_that_the_checkpoint_records() {
    const LONG: u64 = 930;
    let end = LONG * OFFSETS_PER_FRAME;
    for case in 0..8 {
        let [is_removed, has_copy, is_rebuilt] = [1, 2, 4].map(|it| case & it > 0);
        let settings = TopicSettings {
            segment_bytes: 256 << 10,
            ..small()
        };
        let mut machine = Machine::new(case, settings);
        let (log, _) = machine.open();
        machine.fill(&log, LONG);
        machine.run(async move {
            log.confirm_last_write().await.unwrap();
            log.checkpoint().await.unwrap();
        });
        let files = segment_ranges(&machine, end);
        let [.., earlier, last] = &files[1..] else {
            panic!("too few segments: {files:?}");
        };
        machine
            .disk
            .content(&last.0.with_file_name("checkpoint.clean"))
            .unwrap();
        match is_removed {
            true => remove(&machine, &earlier.0),
            false => shorten(&machine, &earlier.0, 0),
        }
        shorten(
            &machine,
            &last.0,
            magic_position(&machine, &last.0, b"MRW1", 5),
        );
        let mut damaged = vec![earlier.1.clone(), last.1.start + 5 * OFFSETS_PER_FRAME..end];
        damaged.retain(|_| !has_copy);
        let (log, _) = machine.restart();
        let (_other, source) = source(if has_copy { LONG } else { 0 });
        if is_rebuilt {
            assert_eq!(
                machine.run(repair(log.clone(), source.clone())).is_some(),
                has_copy
            );
        }
        let lost = skip_with(&machine, &log, &source).unwrap();
        assert_eq!(lost_offsets(&log), damaged, "case {case}");
        check(&machine, &log, &lost, end);
    }
}

#[test]
fn a_repair_copies_up_to_the_offset_of_an_unfinished_truncation() {
    let (_other, source) = source(FRAMES);
    for case in 0..4 {
        let [empties_first, is_rebuilt] = [1, 2].map(|it| case & it > 0);
        let (mut machine, log) = filled(case, 1);
        let files = segment_ranges(&machine, END);
        let (path, offsets) = &files[2];
        let to = offsets.start + 5 * OFFSETS_PER_FRAME;
        shorten(&machine, path, magic_position(&machine, path, b"MRW1", 3));
        machine
            .run(async move { log.truncate(Offset(to)).await })
            .unwrap_err();
        if empties_first {
            shorten(&machine, &files[0].0, 0);
        }
        let (log, _) = machine.restart();
        match is_rebuilt {
            true => assert!(machine.run(repair(log.clone(), source.clone())).is_some()),
            false => assert_eq!(skip_with(&machine, &log, &source).unwrap(), []),
        }
        assert_eq!((log.latch_reason(), log.accepted_end()), (None, Offset(to)));
        check(&machine, &log, &[], to);
    }
}

#[test]
fn copied_records_are_no_longer_recorded_as_lost() {
    let (mut machine, _) = filled(1, 1);
    let last = segments(&machine).len() - 1;
    flip(&machine, last, 0);
    let path = segments(&machine).remove(last).0;
    let (disk, damaged) = (machine.disk.clone(), machine.disk.content(&path).unwrap());
    let (log, _) = machine.restart();
    skip(&machine, &log).unwrap();
    // A crash can leave the entry without the empty frame that replaces the records.
    machine.run(async move {
        let file = disk.open(&path, OpenMode::Write(Durability::OnSync)).await;
        let mut buffer = disk.buffer(damaged.len());
        buffer.as_mut()[..damaged.len()].copy_from_slice(&damaged);
        let page = disk.freeze(buffer, damaged.len());
        file.unwrap().write_at(&page, 0).await.unwrap();
    });
    let (log, _) = machine.restart();
    assert_eq!((log.has_damage(), log.lost().len()), (true, 1));
    let (_other, source) = source(FRAMES);
    skip_with(&machine, &log, &source).unwrap();
    let (log, _) = machine.restart();
    assert_eq!(log.lost(), []);
    check(&machine, &log, &[], END);
}
