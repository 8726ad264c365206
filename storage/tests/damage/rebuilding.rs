//! Repairs a log from another replica's frames.

use std::cell::Cell;
use std::path::Path;
use std::pin::Pin;

use millrace_model::{Frame, GapCause, LeaderEpoch, Offset, TopicSettings};
use millrace_storage::disk::memory::Operation;
use millrace_storage::disk::{Disk, Durability, File, OpenMode};
use millrace_storage::{
    ChangeError, CopyRequest, CopyResult, Latch, LostRange, ReplicaRun, ReplicaSource, Replicas,
};

use crate::damage::{MemoryLog, OFFSETS_PER_FRAME, check, magic_position, segments, skip};
use crate::support::{ID, Machine, append, now, small};

pub(super) const FRAMES: u64 = 100;
pub(super) const END: u64 = FRAMES * OFFSETS_PER_FRAME;

struct Source(MemoryLog);

impl ReplicaSource for Source {
    fn read(
        &self,
        request: CopyRequest,
        _: Replicas,
    ) -> Pin<Box<dyn Future<Output = CopyResult> + '_>> {
        Box::pin(async move { self.0.read_copy(&request).await })
    }

    fn has_temporary_failure(&self) -> bool {
        false
    }
}

/// A replica that has only the frames below `end`, and fails after a number of reads.
struct FailingSource {
    log: MemoryLog,
    end: Offset,
    remaining_reads: Cell<i32>,
}

impl ReplicaSource for FailingSource {
    fn read(
        &self,
        request: CopyRequest,
        _: Replicas,
    ) -> Pin<Box<dyn Future<Output = CopyResult> + '_>> {
        self.remaining_reads.update(|it| it - 1);
        Box::pin(async move {
            match self.has_temporary_failure() || request.offsets.start >= self.end {
                true => Err(GapCause::Missing.until(request.offsets.end)),
                false => self.log.read_copy(&request).await,
            }
        })
    }

    fn has_temporary_failure(&self) -> bool {
        self.remaining_reads.get() < 0
    }
}

pub(super) fn filled(seed: u64, epoch: u32) -> (Machine, MemoryLog) {
    let machine = Machine::new(seed, small());
    let (log, _) = machine.open();
    log.begin_epoch(LeaderEpoch(epoch)).unwrap();
    machine.fill(&log, FRAMES);
    (machine, log)
}

pub(super) fn flip(machine: &Machine, segment: usize, frame: usize) {
    let path = &segments(machine)[segment].0;
    machine
        .disk
        .flip(path, magic_position(machine, path, b"MRF1", frame) + 100, 0)
        .unwrap();
}

fn remove_first_segment(machine: &Machine) {
    let (disk, path) = (machine.disk.clone(), segments(machine).remove(0).0);
    machine.run(async move {
        disk.remove_file(&path).await.unwrap();
        disk.sync_dir(path.parent().unwrap()).await.unwrap();
    });
}

/// Scrubs and rebuilds the whole log. Returns the bytes copied, or `None` if damage remains.
pub(super) async fn repair(log: MemoryLog, source: MemoryLog) -> Option<u64> {
    let (mut next, mut copied) = (Offset::ZERO, 0);
    loop {
        match log.scrub(next, 128 << 10).await {
            _ if log.has_damage() => {
                copied += log.rebuild(&Source(source.clone())).await.ok()??
            }
            Ok(Some((end, _))) => next = end,
            Ok(None) => return Some(copied),
            Err(_) => return None,
        }
    }
}

#[test]
fn a_flipped_bit_copies_one_frame() {
    let ((mut machine, _), (_other, source)) = (filled(1, 1), filled(2, 1));
    let path = segments(&machine).remove(1).0;
    let frame_len =
        magic_position(&machine, &path, b"MRW1", 4) - magic_position(&machine, &path, b"MRF1", 3);
    flip(&machine, 1, 3);
    let (log, _) = machine.restart();
    assert_eq!(machine.run(repair(log.clone(), source)), Some(frame_len));
    check(&machine, &log, &[], END);
}

#[test]
fn frames_of_another_history_are_not_copied() {
    for epoch in [1, 3] {
        let ((mut machine, _), (_other, source)) = (filled(1, 2), filled(2, epoch));
        flip(&machine, 1, 0);
        let (log, _) = machine.restart();
        assert_eq!(machine.run(repair(log, source)), None);
    }
}

#[test]
fn a_missing_first_segment_is_copied_or_reported() {
    // The second start is inside a batch.
    for start in [Offset(0), Offset(25)] {
        for has_source in [true, false] {
            let ((mut machine, log), (other, source)) = (filled(1, 1), filled(2, 1));
            machine
                .run(async move { log.set_log_start(start).await })
                .unwrap();
            remove_first_segment(&machine);
            let (log, report) = machine.restart();
            assert_eq!((report.damaged_at, log.log_start()), (Some(start), start));
            if has_source {
                machine.run(repair(log.clone(), source.clone())).unwrap();
                assert_eq!(machine.records(&log, start), other.records(&source, start));
            } else {
                assert_eq!(skip(&machine, &log).unwrap()[0].from, start);
            }
            assert_eq!((log.log_start(), log.accepted_end()), (start, Offset(END)));
        }
    }
}

#[test]
fn deleted_frames_need_no_source() {
    let ((mut machine, log), (other, source)) = (filled(1, 1), filled(2, 1));
    let start = Offset(50);
    let retained = ReplicaRun::check(ID, vec![other.read_all(&source, start).into()]).unwrap();
    machine
        .run(async move { log.set_log_start(start).await })
        .unwrap();
    let restarted = source.clone();
    other
        .run(async move { restarted.reset(start).await })
        .unwrap();
    source.append_replica(now(), &retained).unwrap();
    other.write(&source);
    (2..8).for_each(|frame| flip(&machine, 0, frame));
    let (log, _) = machine.restart();
    machine.run(repair(log.clone(), source.clone())).unwrap();
    assert_eq!(machine.records(&log, start), other.records(&source, start));
}

#[test]
fn a_crash_at_any_point_of_a_rebuild_loses_nothing() {
    let (_other, source) = filled(0, 1);
    for point in 0.. {
        let (mut machine, _) = filled(point, 1);
        flip(&machine, 2, 1);
        remove_first_segment(&machine);
        let (log, _) = machine.restart();
        machine.disk.crash_after(point);
        let finished = machine.tasks.block_on(repair(log, source.clone()));
        machine.disk = machine.disk.crash(&mut fastrand::Rng::with_seed(point));
        let (log, _) = machine.restart();
        machine.run(repair(log.clone(), source.clone())).unwrap();
        check(&machine, &log, &[], END);
        if matches!(finished, Ok(Some(_))) {
            return assert!(point > 20);
        }
    }
}

#[test]
fn a_skip_whose_source_fails_at_any_read_loses_only_what_the_source_lacks() {
    let (_other, source_log) = filled(0, 1);
    for (kept_frames, reads) in (0..2).flat_map(|kept| (0..40).map(move |reads| (kept, reads))) {
        let (mut machine, log) = filled(1, 1);
        machine.fill(&log, 3);
        let (log, _) = machine.restart();
        let end = log.accepted_end();
        let files = segments(&machine);
        let base =
            |path: &Path| Offset(path.file_stem().unwrap().to_str().unwrap().parse().unwrap());
        let (active, disk) = (files.last().unwrap().0.clone(), machine.disk.clone());
        let first_lost = base(&active).plus(kept_frames * OFFSETS_PER_FRAME);
        let len = magic_position(&machine, &active, b"MRF1", kept_frames as usize);
        flip(&machine, 2, 1);
        remove_first_segment(&machine);
        let (reader, flipped) = (log.clone(), base(&files[2].0));
        machine.run(async move {
            disk.open(&active, OpenMode::Write(Durability::OnSync))
                .await
                .unwrap()
                .truncate(len)
                .await
                .unwrap();
            reader.scrub(flipped, 128 << 10).await.unwrap_err();
        });
        for reads in [reads, i32::MAX] {
            let source = FailingSource {
                log: source_log.clone(),
                end: first_lost,
                remaining_reads: reads.into(),
            };
            let log = log.clone();
            machine.run(async move {
                log.skip_unavailable(&[], Some(&source)).await.unwrap();
                assert_eq!(log.has_damage(), source.has_temporary_failure());
            });
        }
        let lost = log.lost();
        let ranges: Vec<_> = lost.iter().map(|it| (it.from, it.to)).collect();
        assert_eq!(ranges, [(first_lost, end)], "{reads} reads");
        assert_eq!(log.accepted_end(), end);
        check(&machine, &log, &lost, end.0);
    }
}

pub(super) fn skip_with(
    machine: &Machine,
    log: &MemoryLog,
    source: &MemoryLog,
) -> Result<Vec<LostRange>, ChangeError> {
    let (log, source) = (log.clone(), Source(source.clone()));
    machine.run(async move { log.skip_unavailable(&[], Some(&source)).await })
}

#[test]
fn a_skip_copies_the_frames_that_follow_the_damage_of_its_source() {
    // The source has not found its damage yet, has found it, or has skipped it.
    for (pattern, state) in (1..64).flat_map(|it| (0..3).map(move |state| (it, state))) {
        let damaged = Vec::from_iter((0..6).filter(|frame| (pattern >> frame) & 1 == 1));
        let ((mut machine, _), (mut other, _)) = (filled(1, 1), filled(2, 1));
        remove_first_segment(&machine);
        damaged.iter().for_each(|frame| flip(&other, 0, *frame));
        let ((log, _), (source, _)) = (machine.restart(), other.restart());
        if state > 0 {
            let reader = source.clone();
            let _ = other.run(async move { reader.scrub(Offset::ZERO, 128 << 10).await });
            assert!(source.has_damage());
        }
        if state > 1 {
            skip(&other, &source).unwrap();
        }
        let lost = skip_with(&machine, &log, &source).unwrap();
        let frame = |offset: Offset| (offset.0 / OFFSETS_PER_FRAME) as usize;
        let frames: Vec<_> = lost
            .iter()
            .flat_map(|it| frame(it.from)..frame(it.to))
            .collect();
        assert_eq!(frames, damaged);
        check(&machine, &log, &lost, END);
    }
}

#[test]
fn a_skip_keeps_an_unreadable_block_that_nothing_has_found_yet() {
    for (from_end, is_restarted) in [(1, false), (1, true), (2, false), (2, true)] {
        let ((mut machine, log), (mut other, source)) = (filled(1, 1), filled(2, 1));
        let count = segments(&machine).len();
        while segments(&machine).len() == count {
            machine.fill(&log, 1);
            other.fill(&source, 1);
        }
        machine.fill(&log, 8);
        other.fill(&source, 8);
        let (mut log, _) = machine.restart();
        let end = log.accepted_end();
        remove_first_segment(&machine);
        if is_restarted {
            (log, _) = machine.restart();
        }
        // The source has the corrupt frame, but not the unreadable one.
        let segment = segments(&machine).len() - from_end;
        flip(&machine, segment, 7);
        flip(&other, count + 1 - from_end, 4);
        let path = segments(&machine).remove(segment).0;
        let byte = magic_position(&machine, &path, b"MRF1", 4);
        machine.disk.set_unreadable(&path, Some(byte)).unwrap();
        let (source, _) = other.restart();
        // Nothing scans a sealed segment of a working log.
        let is_scanned = is_restarted || from_end == 1;
        assert_eq!(skip_with(&machine, &log, &source).is_err(), is_scanned);
        machine.disk.set_unreadable(&path, None).unwrap();
        skip_with(&machine, &log, &source).unwrap();
        machine.run(repair(log.clone(), source)).unwrap();
        assert_eq!(log.lost(), []);
        check(&machine, &log, &[], end.0);
    }
}

#[test]
fn a_skip_copies_into_segments_whose_footers_were_damaged_after_recovery() {
    let (_other, source) = filled(2, 1);
    let count = segments(&filled(1, 1).0).len();
    for (segment, from_end) in (0..count - 1).flat_map(|it| [(it, 1), (it, 2)]) {
        let (mut machine, _) = filled(1, 1);
        let (log, _) = machine.restart();
        flip(&machine, segment, 1);
        // The last two blocks are the footer and the trailer.
        let (path, len) = segments(&machine).remove(segment);
        machine
            .disk
            .flip(&path, len - from_end * 4096 + 8, 0)
            .unwrap();
        assert_eq!(
            skip_with(&machine, &log, &source).unwrap(),
            [],
            "{segment}, {from_end}"
        );
        machine.run(repair(log.clone(), source.clone())).unwrap();
        check(&machine, &log, &[], END);
    }
}

#[test]
fn a_backup_has_the_intact_frames_beside_damage_that_recovery_did_not_find() {
    for damaged in 0..6 {
        let (mut machine, _) = filled(1, 1);
        let (log, _) = machine.restart();
        flip(&machine, 0, damaged as usize);
        let backup = machine.run(async move { log.set_aside(Offset::ZERO, true).await });
        let path = segments(&machine)[0]
            .0
            .with_file_name(backup.unwrap().unwrap().name());
        let bytes = machine.disk.content(&path).unwrap();
        let frames = Frame::iter_stored(&bytes, ID.checksum_seed())
            .map(|it| it.header().base_offset.0 / OFFSETS_PER_FRAME);
        assert_eq!(
            Vec::from_iter(frames),
            Vec::from_iter((0..FRAMES).filter(|it| *it != damaged))
        );
    }
}

#[test]
fn a_skip_does_not_copy_the_diverged_end_of_its_source() {
    let with_epochs = |epochs: [(u32, u64); 2]| {
        let mut machine = Machine::new(1, small());
        let (log, _) = machine.open();
        for (epoch, frames) in epochs {
            log.begin_epoch(LeaderEpoch(epoch)).unwrap();
            machine.fill(&log, frames);
        }
        let (log, _) = machine.restart();
        (machine, log)
    };
    // The first epoch ends earlier in either log.
    for (local_frames, source_frames) in [(3, 9), (4, 3)] {
        let (machine, log) = with_epochs([(1, local_frames), (3, FRAMES)]);
        let (_other, source) = with_epochs([(1, source_frames), (2, FRAMES)]);
        (2..5).for_each(|frame| flip(&machine, 0, frame));
        let reader = log.clone();
        machine.run(async move { reader.scrub(Offset::ZERO, 128 << 10).await.unwrap_err() });
        let lost = skip_with(&machine, &log, &source).unwrap();
        let ranges: Vec<_> = lost.iter().map(|it| (it.from.0, it.to.0)).collect();
        assert_eq!(ranges, [(3 * OFFSETS_PER_FRAME, 5 * OFFSETS_PER_FRAME)]);
    }
}

fn copy_at(machine: &Machine, log: &MemoryLog, offset: u64) -> CopyResult {
    let (log, offsets, anchor) = (log.clone(), Offset(offset)..Offset(u64::MAX), None);
    machine.run(async move { log.read_copy(&CopyRequest { offsets, anchor }).await })
}

#[test]
fn a_source_reports_the_cause_and_the_end_of_a_gap() {
    let (mut machine, _) = filled(1, 1);
    let (log, _) = machine.restart();
    let path = segments(&machine).remove(0).0;
    let check_gap = |cause| {
        let gap = copy_at(&machine, &log, 0).unwrap_err();
        assert_eq!(gap.cause, cause);
        assert!(copy_at(&machine, &log, gap.end.0).is_ok());
        gap.end
    };
    machine.disk.set_unreadable(&path, Some(0)).unwrap();
    let block_end = check_gap(GapCause::Unreadable);
    assert!(copy_at(&machine, &log, block_end.0 - 1).is_err());
    machine.disk.set_unreadable(&path, None).unwrap();
    machine.disk.fail(Operation::Open, 0);
    let segment_end = check_gap(GapCause::DiskError);
    assert!(block_end < segment_end && copy_at(&machine, &log, 0).is_ok());
    flip(&machine, 0, 0);
    assert_eq!(check_gap(GapCause::Missing), Offset(OFFSETS_PER_FRAME));
    remove_first_segment(&machine);
    assert_eq!(check_gap(GapCause::Missing), segment_end);
}

#[test]
fn only_an_anchored_copy_comes_from_the_caches() {
    // A restart leaves the read cache as the only one.
    for restarts in [false, true] {
        let (mut machine, mut log) = filled(1, 1);
        if restarts {
            log = machine.restart().0;
        }
        machine.read_all(&log, Offset::ZERO);
        let intact = copy_at(&machine, &log, 0).unwrap();
        flip(&machine, 0, 0);
        let request = CopyRequest {
            offsets: Offset::ZERO..Offset(OFFSETS_PER_FRAME),
            anchor: Some((Offset::ZERO, LeaderEpoch(1))),
        };
        let source = log.clone();
        let cached = machine.run(async move { source.read_copy(&request).await });
        assert!(intact.starts_with(&cached.unwrap()) && !log.has_damage());
        let gap = copy_at(&machine, &log, 0).unwrap_err();
        assert_eq!((gap.end.0, log.has_damage()), (OFFSETS_PER_FRAME, true));
    }
}

#[test]
fn a_damaged_source_searches_its_segment_only_once() {
    let mut machine = Machine::new(1, TopicSettings::default());
    let (log, _) = machine.open();
    for _ in 0..200 {
        (0..100).for_each(|_| _ = append(&log, log.accepted_end().0));
        machine.write(&log);
    }
    let last = log.accepted_end().0 - OFFSETS_PER_FRAME;
    flip(&machine, 0, 0);
    let (log, _) = machine.restart();
    copy_at(&machine, &log, 0).unwrap_err();
    let [(first, copy), _, (second, second_copy)] = [last, 10, last].map(|offset| {
        let before = machine.disk.io_points();
        let copy = copy_at(&machine, &log, offset).unwrap();
        (machine.disk.io_points() - before, copy)
    });
    assert!(
        2 * second < first && copy == second_copy,
        "{first}, {second}"
    );
}

#[test]
fn a_skip_copies_from_a_source_that_starts_inside_the_missing_range() {
    // The second start is inside a batch.
    for start in [Offset(50), Offset(55)] {
        let ((mut machine, _), (other, source)) = (filled(1, 1), filled(2, 1));
        let retained =
            ReplicaRun::check(ID, vec![other.read_all(&source, Offset(50)).into()]).unwrap();
        let log = source.clone();
        other.run(async move {
            log.reset(Offset(50)).await.unwrap();
            log.append_replica(now(), &retained).unwrap();
            log.write_pending().await;
            log.set_log_start(start).await.unwrap();
        });
        remove_first_segment(&machine);
        let (log, _) = machine.restart();
        let lost = skip_with(&machine, &log, &source).unwrap();
        assert_eq!(
            Vec::from_iter(lost.iter().map(|it| (it.from.0, it.to.0))),
            [(0, 50)]
        );
        check(&machine, &log, &lost, END);
    }
}

/// Skips until the scrubber finds no more damage. Returns `None` after an error.
async fn skip_all(log: MemoryLog, source: MemoryLog) -> Option<()> {
    for _ in 0..4 {
        if repair(log.clone(), source.clone()).await.is_some() {
            return Some(());
        }
        log.skip_unavailable(&[], Some(&Source(source.clone())))
            .await
            .ok()?;
    }
    None
}

#[test]
fn a_crash_or_a_disk_error_at_any_point_of_a_skip_loses_only_what_the_source_lacks() {
    let (mut other, _) = filled(0, 1);
    flip(&other, 0, 3);
    flip(&other, 2, 1);
    let (source, _) = other.restart();
    let errors = [
        Operation::Open,
        Operation::Write,
        Operation::Sync,
        Operation::Rename,
        Operation::SyncDir,
    ];
    let errors = errors
        .into_iter()
        .flat_map(|it| (0..12).map(move |point| (Some(it), point)));
    for (error, point) in errors.chain((0..).map(|point| (None, point))) {
        let (mut machine, _) = filled(point, 1);
        (1..3).for_each(|frame| flip(&machine, 2, frame));
        remove_first_segment(&machine);
        let (mut log, _) = machine.restart();
        match error {
            Some(operation) => machine.disk.fail(operation, point),
            None => machine.disk.crash_after(point),
        }
        let finished = machine
            .tasks
            .block_on(skip_all(log.clone(), source.clone()));
        let is_finished = matches!(finished, Ok(Some(())));
        if error.is_none() || is_finished || matches!(log.latch_reason(), Some(Latch::Failed(_))) {
            machine.disk = machine.disk.crash(&mut fastrand::Rng::with_seed(point));
            (log, _) = machine.restart();
        }
        let finished = machine.run(skip_all(log.clone(), source.clone()));
        assert!(
            finished.is_some(),
            "{error:?} at {point}: {:?}",
            log.latch_reason()
        );
        let lost = log.lost();
        let lengths = Vec::from_iter(lost.iter().map(|it| it.to.0 - it.from.0));
        assert_eq!(lengths, [OFFSETS_PER_FRAME; 2], "{error:?} at {point}");
        check(&machine, &log, &lost, END);
        if error.is_none() && is_finished {
            return assert!(point > 20);
        }
    }
}
