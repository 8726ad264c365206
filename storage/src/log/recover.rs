//! Log recovery: finds the segments, truncates torn writes, and latches the log if it is damaged.
//!
//! Sealed segments are read from their trailers. The last segment is scanned, as is any other with
//! an invalid trailer, or with an invalid footer that the log's state depends on.
//! [`crate::recovery`] decides what to do where a scan stops, and this module does it. A damaged
//! log is never written to, except to turn a missing start or end into ordinary damage. A log with a
//! [misplaced file](super::misplaced) is not opened.

mod checkpoint;
mod files;
mod seals;
mod skip_damage;
mod tail;

use super::generation::{INITIAL_GENERATION, has_unreadable_start};
use super::removal::{Disposal, Extent, Proof};
use super::repair::ScanResult;
use super::seal::SegmentEnd;
use super::set_aside::TruncationBackup;
use super::state::{RecoveredLog, SetAsideFiles};
use super::unreadable::PartialRead;
use crate::appender::{Appender, LogPosition};
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};
use crate::kept_file::KeptFile;
use crate::layout::{START_FILE, segment_name};
use crate::lost_file::LostRange;
use crate::position::Position;
use crate::producers::{self, Producers};
use crate::recovery::{Decision, Finding, Role, Truncation, decide};
use crate::scan::Item;
use crate::segment::{Segment, SegmentEndState};
use crate::space::Space;
use crate::start_file::{MAX_START_FILE_LEN, StartFile};
use crate::storage::{RecoveryReport, Shared};
use crate::{Latch, OpenError};
pub(super) use checkpoint::Checkpointer;
use millrace_model::LeaderEpochs;
use millrace_model::{LogId, Offset, Timestamp};
pub(super) use skip_damage::{RepairPlan, write_lost_file};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::rc::Rc;
pub(super) use tail::InvalidTail;

/// The leader epochs and producer state at some offset.
type ReplayState = (LeaderEpochs, Producers);

struct Recovery<'a, D: Disk> {
    storage: &'a Rc<Shared<D>>,
    dir: &'a Path,
    seed: u32,
    now: Timestamp,
    start: StartFile,
    segments: VecDeque<Segment>,
    /// Files to remove once the log is known to be undamaged.
    obsolete: Vec<String>,
    log_start_seen: Offset,
    damage: Option<Latch>,
    /// Whether the two copies in the log-start file agree. `None` if the file is missing or
    /// unreadable.
    start_agrees: Option<bool>,
    /// Whether the log-start file is unreadable, or is missing from a tiered log.
    has_lost_start: bool,
    last_file_len: u64,
    /// The start of the last write with a valid frame in the most recently scanned segment.
    last_valid_write: (Offset, Position),
    /// If set, damage is skipped instead of latching the log.
    repair_plan: Option<RepairPlan>,
    /// The skipped ranges.
    lost: Vec<LostRange>,
    has_lost_file: bool,
    has_checkpoint: bool,
    /// The end of the active segment according to its checkpoint.
    checkpoint_end: Offset,
    /// Whether the active segment has turned out to end before that.
    has_missing_end: bool,
    /// The offsets of the [start markers](crate::layout::START_MARKER_SUFFIX).
    start_markers: Vec<Offset>,
    backups: Vec<TruncationBackup>,
    /// The records whose segments the pending truncation renames instead of erasing them.
    pending_backups: Vec<TruncationBackup>,
    kept: Vec<KeptFile>,
    /// A tail that stays in place because the disk has no room for its copy.
    invalid_tail: Option<InvalidTail>,
    /// Whether the directory has no entries.
    is_empty: bool,
    report: RecoveryReport,
}

/// Recovers the log in `dir`, creating the directory if necessary. Damage to acknowledged data is
/// skipped if `repair_plan` is set; otherwise the log ends before it.
pub(crate) async fn recover<D: Disk>(
    storage: &Rc<Shared<D>>,
    (id, dir): (LogId, &Path),
    now: Timestamp,
    is_tiered: bool,
    repair_plan: Option<RepairPlan>,
) -> Result<(RecoveredLog<D>, RecoveryReport), OpenError> {
    storage.disk.create_dir_all(dir).await?;
    storage.postponed.remove(dir);
    let mut recovery = Recovery {
        storage,
        dir,
        seed: id.checksum_seed(),
        now,
        start: StartFile::default(),
        segments: VecDeque::new(),
        obsolete: Vec::new(),
        log_start_seen: Offset::ZERO,
        damage: None,
        start_agrees: None,
        has_lost_start: false,
        last_file_len: 0,
        last_valid_write: (Offset::ZERO, Position::ZERO),
        repair_plan,
        lost: Vec::new(),
        has_lost_file: false,
        has_checkpoint: false,
        checkpoint_end: Offset::ZERO,
        has_missing_end: false,
        start_markers: Vec::new(),
        backups: Vec::new(),
        pending_backups: Vec::new(),
        kept: Vec::new(),
        invalid_tail: None,
        is_empty: false,
        report: RecoveryReport::default(),
    };
    let bases = recovery.list().await?;
    recovery.read_start_file().await?;
    let has_initial_runs = || storage.journal().is_some_and(|it| it.is_initial(id));
    let is_unknown = recovery.has_lost_start || has_unreadable_start(&recovery.kept);
    if recovery.start.generation == 0 && !is_unknown && has_initial_runs() {
        recovery.start.generation = INITIAL_GENERATION;
    }
    recovery.read_lost_file().await?;
    let files = recovery.read_trailers(bases).await?;
    recovery.check_placement(id, &files).await?;
    let files = recovery.exclude_merged(files).await?;
    let files = recovery.exclude_obsolete(files).await?;
    let mut files = recovery.close_gaps(files).await?;
    recovery.list_segments(&files);
    let mut state = recovery.replay().await?;
    recovery.has_missing_end = recovery.confirm_missing_end(&state).await?;
    let missing_start = recovery.missing_start(is_tiered);
    if let Some(base) = missing_start {
        files.insert(0, recovery.create_placeholder(base).await?);
    }
    if recovery.has_missing_end || missing_start.is_some() {
        recovery.segments.clear();
        recovery.damage = None;
        recovery.list_segments(&files);
        state = recovery.replay().await?;
    }
    Ok(recovery.finish(state).await?)
}

impl<D: Disk> RecoveredLog<D> {
    /// Returns what recovery finds in an empty directory.
    pub(super) fn empty(storage: &Shared<D>, seed: u32, generation: u32) -> Self {
        let start = LogPosition {
            segment: Offset::ZERO,
            position: Position::ZERO,
            offset: Offset::ZERO,
        };
        let limit = storage.limits.append_buffer_bytes;
        Self {
            appender: Appender::new(storage.disk.clone(), seed, limit, start, Vec::new()),
            segments: VecDeque::new(),
            epochs: LeaderEpochs::default(),
            producers: Producers::default(),
            log_start: Offset::ZERO,
            deleted: None,
            tier: None,
            declared_start: None,
            generation,
            has_lost_generation: false,
            latch: None,
            pending_truncation: None,
            lost: Vec::new(),
            set_aside: SetAsideFiles::new(Vec::new(), Vec::new(), None),
            space: Space::of_file(0),
        }
    }
}

impl<D: Disk> Recovery<'_, D> {
    async fn read_start_file(&mut self) -> Result<(), DiskError> {
        let path = self.dir.join(START_FILE);
        let file = match self.storage.disk.open(&path, OpenMode::Read).await {
            Err(error) if error.is_not_found() => return Ok(()),
            file => file?,
        };
        let len = file.len().await?.min(MAX_START_FILE_LEN) as usize;
        let PartialRead {
            page,
            error: read_error,
        } = self
            .storage
            .read_partial(&file, 0, len.next_multiple_of(BLOCK_LEN))
            .await?;
        match StartFile::decode(page.as_ref(), self.seed) {
            Ok(start) => {
                self.start_agrees = Some(page.as_ref() == start.encode(self.seed));
                self.start = start;
            }
            Err(error) => {
                read_error.map_or(Ok(()), Err)?;
                self.has_lost_start = true;
                self.add_note(format!(
                    "{} is damaged ({error}): deleted records may reappear",
                    path.display()
                ));
            }
        }
        Ok(())
    }

    /// Rebuilds the state at the log end, scanning segments as necessary.
    async fn replay(&mut self) -> Result<ReplayState, DiskError> {
        if let Some(state) = self.resume_checkpoint().await? {
            return Ok(state);
        }
        let mut footers = self.needed_footers().await?;
        let mut state = Some(self.state_at_first()?);
        let mut n = 0;
        while n < self.segments.len() {
            if let Some(replay_state) = footers.remove(&n) {
                state = Some(replay_state);
            } else if self.segments[n].is_sealed() {
                state = None;
            } else {
                let replay_state = state.take().expect("needed_footers has loaded the footer");
                self.repair_segment(n, &replay_state).await?;
                state = Some(self.scan_segment(n, replay_state).await?);
            }
            n += 1;
        }
        Ok(state.expect("needed_footers has loaded the footer"))
    }

    /// Reads the state from the footer of each sealed segment that precedes a scan or the log end.
    /// A segment with an invalid footer is marked to be scanned itself.
    async fn needed_footers(&mut self) -> Result<BTreeMap<usize, ReplayState>, DiskError> {
        let (mut footers, mut needed) = (BTreeMap::new(), true);
        for n in (0..self.segments.len()).rev() {
            if !self.segments[n].is_sealed() {
                needed = true;
            } else if needed {
                let segment = self.segments[n].clone();
                let file = self.open(segment.base, OpenMode::Read).await?;
                match self
                    .storage
                    .read_end_state(&file, self.seed, &segment)
                    .await?
                {
                    Some(state) => {
                        footers.insert(n, state);
                        needed = false;
                    }
                    None => {
                        self.segments[n] = Segment::new(segment.base, segment.created);
                        self.segments[n].has_file = true;
                    }
                }
            }
        }
        Ok(footers)
    }

    /// Returns the state before the first segment, from the log-start file.
    fn state_at_first(&mut self) -> Result<ReplayState, DiskError> {
        let first = self.segments.front().map(|segment| segment.base);
        let Some(deleted) = &self.start.deleted else {
            return Ok(ReplayState::default());
        };
        if first.is_some_and(|base| base != deleted.end) {
            return Ok(ReplayState::default());
        }
        let producers = producers::decode(&deleted.producers).unwrap_or_default();
        Ok((deleted.epochs.clone(), producers))
    }

    /// Scans the segment at index `n` and acts on the result.
    async fn scan_segment(
        &mut self,
        n: usize,
        (mut epochs, mut producers): ReplayState,
    ) -> Result<ReplayState, DiskError> {
        let base = self.segments[n].base;
        let is_last = n + 1 == self.segments.len();
        let limit = self.start.truncate_to.filter(|_| is_last);
        let file = self.open(base, OpenMode::Read).await?;
        let mut segment = Segment::new(base, self.now);
        let expiry = self.storage.expiry_time.at(self.now);
        segment.has_file = true;
        let mut log_start = Offset::ZERO;
        let (mut write, mut last_valid_write) = ((base, Position::ZERO), (base, Position::ZERO));
        let scanned = self
            .storage
            .scan_readable(&file, self.seed, base, limit, |at, item| match item {
                Item::Write(header) => {
                    log_start = log_start.max(header.log_start);
                    write = (header.next_offset, at);
                    segment.add_write(at);
                }
                Item::Frame(frame) => {
                    if segment.end == base {
                        segment.created = frame.append_timestamp;
                    }
                    last_valid_write = write;
                    segment.add_frame(at, frame);
                    epochs.assign(frame.epoch, frame.base);
                    if let Some(aborted) = producers.apply_frame(frame) {
                        segment.add_aborted(aborted);
                    }
                    producers.confirm_below(frame.next);
                    // A segment may span many expiration times, and more producers than fit in memory.
                    let expiration_ms = self.storage.producers.expiration_ms.get();
                    producers.expire(frame.append_timestamp.min(expiry), expiration_ms);
                }
            })
            .await?;
        self.report.scanned_bytes += scanned.scanner.position().0;
        self.log_start_seen = self.log_start_seen.max(log_start);
        self.last_valid_write = last_valid_write;
        self.last_file_len = scanned.file_len;
        let role = self.role_of(n);
        self.segments[n] = segment;
        let finding = {
            let truncation = match limit {
                None => Truncation::None,
                Some(to) if scanned.limited || scanned.scanner.expected() >= to => {
                    Truncation::Reached
                }
                Some(_) => Truncation::Short,
            };
            self.finding(&file, role, &scanned, truncation).await?
        };
        drop(file);
        self.apply_finding(n, &finding, &epochs, &producers).await?;
        Ok((epochs, producers))
    }

    async fn finding(
        &self,
        file: &D::File,
        role: Role,
        scanned: &ScanResult,
        truncation: Truncation,
    ) -> Result<Finding, DiskError> {
        let mut trailing = self
            .storage
            .examine_remainder(file, &scanned.scanner)
            .await?;
        trailing.is_unreadable |= scanned.read_error.is_some();
        Ok(Finding {
            role,
            expected: scanned.scanner.expected(),
            stop: scanned.stop.clone(),
            trailing,
            truncation,
        })
    }

    async fn apply_finding(
        &mut self,
        n: usize,
        finding: &Finding,
        epochs: &LeaderEpochs,
        producers: &Producers,
    ) -> Result<(), DiskError> {
        let (end, data_end) = (self.segments[n].end, self.segments[n].data_end);
        match decide(finding) {
            Decision::Keep => Ok(()),
            Decision::Truncate => self.cut_tail(n, &finding.trailing).await,
            Decision::Reseal => self.reseal(n, epochs, producers).await,
            Decision::Reject => {
                let reason = match finding.trailing.is_unreadable {
                    true => "a block cannot be read".to_owned(),
                    false => finding.stop.to_string(),
                };
                self.latch_on_damage(n, end, data_end, &reason);
                Ok(())
            }
        }
    }

    /// Rebuilds a segment's missing or damaged footer.
    async fn reseal(
        &mut self,
        n: usize,
        epochs: &LeaderEpochs,
        producers: &Producers,
    ) -> Result<(), DiskError> {
        let segment = &mut self.segments[n];
        let index = segment
            .index
            .take()
            .map(Rc::unwrap_or_clone)
            .unwrap_or_default();
        let end_state = SegmentEndState::new(epochs, producers);
        let end = SegmentEnd::new(segment, index, &end_state, self.now, self.seed);
        segment.stage = end.stage();
        let base = segment.base;
        let file = self.open(base, OpenMode::Write(Durability::OnSync)).await?;
        end.write(self.storage, &file).await?;
        self.report.rebuilt_footers += 1;
        self.add_note(format!(
            "{}: the footer was damaged and has been rebuilt",
            segment_name(base)
        ));
        Ok(())
    }

    /// Handles damage to acknowledged data: the log ends before it and becomes read-only.
    fn latch_on_damage(&mut self, n: usize, offset: Offset, position: Position, reason: &str) {
        let file = segment_name(self.segments[n].base);
        self.add_note(format!(
            "{file}: damaged at {position}, offset {offset}: {reason}"
        ));
        self.report.damaged_at = Some(offset);
        self.damage = Some(Latch::Damaged {
            offset,
            file: file.into(),
            position,
        });
        self.segments.truncate(n + 1);
    }

    async fn finish(
        mut self,
        (epochs, producers): ReplayState,
    ) -> Result<(RecoveredLog<D>, RecoveryReport), DiskError> {
        let first = self
            .segments
            .front()
            .map_or(Offset::ZERO, |segment| segment.base);
        let local_start = self.start.local_start().max(first).max(self.log_start_seen);
        if self.damage.is_none() {
            self.drop_all_below(local_start);
            self.clean_up().await?;
        }
        let end = self.append_position().await?;
        let local_start = local_start.min(end.0.offset);
        let declared_start = self.start.log_start.max(self.log_start_seen);
        let log_start = match &mut self.start.tier {
            Some(tier) => {
                tier.evicted_to = local_start;
                declared_start.min(local_start)
            }
            None => local_start,
        };
        let limit = self.storage.limits.append_buffer_bytes;
        let disk = self.storage.disk.clone();
        let recovered = RecoveredLog {
            appender: Appender::new(disk, self.seed, limit, end.0, end.1),
            segments: self.segments,
            epochs,
            producers,
            log_start,
            deleted: self.start.deleted,
            tier: self.start.tier,
            declared_start: self.has_lost_start.then_some(declared_start),
            generation: self.start.generation,
            has_lost_generation: self.has_lost_start,
            pending_truncation: self.start.truncate_to.filter(|_| self.damage.is_some()),
            latch: self.damage,
            lost: self.lost,
            set_aside: SetAsideFiles::new(self.backups, self.kept, self.invalid_tail),
            space: Space::of_file(self.last_file_len),
        };
        self.report
            .notes
            .iter()
            .for_each(|note| tracing::warn!(dir = %self.dir.display(), "{note}"));
        Ok((recovered, self.report))
    }

    /// Drops all segments if they end below the log start offset, so that the log continues at its
    /// start.
    fn drop_all_below(&mut self, log_start: Offset) {
        let end = self.segments.back().map_or(log_start, |last| last.end);
        if end < log_start {
            let names = self.segments.iter().map(|it| segment_name(it.base));
            self.obsolete.extend(names);
            self.segments.clear();
        }
    }

    /// Syncs data that a killed process may have left unsynced, and removes leftover files.
    async fn clean_up(&mut self) -> Result<(), DiskError> {
        if self.is_empty {
            // The directory is synced when its first file is created, before that file is used.
            return Ok(());
        }
        if let Some(last) = self.segments.back() {
            self.open(last.base, OpenMode::Write(Durability::OnSync))
                .await?
                .sync()
                .await?;
        }
        for name in std::mem::take(&mut self.obsolete) {
            self.remove_file(&name, Disposal::Erase(Proof::Obsolete))
                .await?;
        }
        self.storage.disk.sync_dir(self.dir).await?;
        self.repair_start_file().await
    }

    /// Clears a completed truncation from the log-start file and makes both copies durable.
    /// Otherwise a stale copy could repeat the truncation, if the other copy rots or its writer was
    /// killed before syncing it.
    async fn repair_start_file(&mut self) -> Result<(), DiskError> {
        let is_done = self.start.truncate_to.take().is_some();
        match self.start_agrees {
            None => Ok(()),
            Some(true) if !is_done => {
                let mode = OpenMode::Write(Durability::OnSync);
                let path = self.dir.join(START_FILE);
                self.storage.disk.open(&path, mode).await?.sync().await
            }
            Some(_) => {
                self.storage
                    .overwrite_start_file(self.dir, self.seed, &self.start)
                    .await
            }
        }
    }

    /// Returns the append position and the contents of its device block up to that position.
    async fn append_position(&self) -> Result<(LogPosition, Vec<u8>), DiskError> {
        let deleted = self.start.deleted.as_ref().map_or(Offset::ZERO, |d| d.end);
        let Some(last) = self.segments.back() else {
            let offset = self
                .start
                .local_start()
                .max(deleted)
                .max(self.log_start_seen);
            return Ok((
                LogPosition {
                    segment: offset,
                    position: Position::ZERO,
                    offset,
                },
                Vec::new(),
            ));
        };
        if last.is_sealed() {
            let offset = last.end;
            return Ok((
                LogPosition {
                    segment: offset,
                    position: Position::ZERO,
                    offset,
                },
                Vec::new(),
            ));
        }
        let file = self.open(last.base, OpenMode::Read).await?;
        let tail = self.storage.read_tail_block(&file, last.data_end).await?;
        let position = LogPosition {
            segment: last.base,
            position: last.data_end,
            offset: last.end,
        };
        Ok((position, tail))
    }

    async fn open(&self, base: Offset, mode: OpenMode) -> Result<D::File, DiskError> {
        self.storage
            .disk
            .open(&self.dir.join(segment_name(base)), mode)
            .await
    }

    async fn remove_file(&self, name: &str, disposal: Disposal<'_>) -> Result<(), DiskError> {
        self.storage
            .remove_bytes(self.dir, name, Extent::File, disposal)
            .await
    }

    fn add_note(&mut self, note: String) {
        self.report.notes.push(note);
    }
}
