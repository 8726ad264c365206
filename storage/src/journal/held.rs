//! Tracks the journal runs that logs may still need, oldest first. Does no I/O.
//!
//! **Invariant:** a run is needed until it is durable in its log's own files, or the log has begun
//! another generation.
//!
//! A run is *stuck* if its log is closed or broken and therefore cannot flush it. A stuck run is
//! rewritten at the journal's head when its chunk is due for reuse ([`super::carry`]).

use super::codec::{HEADER_LEN, JournalRun, Shape};
use super::reader::{LocatedRun, RecoveredWrite};
use crate::disk::BLOCK_LEN;
use crate::log::generation::INITIAL_GENERATION;
use millrace_model::{LogId, Offset};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The generation of a log that has not been opened. All of its runs are needed.
const UNOPENED: u64 = u64::MAX;

/// The capacity that a log's list of runs keeps after a flush.
const RETAINED_RUN_CAPACITY: usize = 16;

/// A log's progress, which determines which of its runs are still needed.
///
/// Only the log's shard changes it. It holds the journal's lock to change the generation or to add
/// a reader. For all other changes, an outdated value only keeps a run in its place for longer.
#[derive(Debug)]
pub(crate) struct LogProgress {
    generation: AtomicU64,
    in_log: AtomicU64,
    is_stuck: AtomicBool,
    /// The highest generation of any run that was recovered or submitted, or 0.
    highest_generation: AtomicU32,
    /// The number of tasks that are reading the log's runs in place.
    readers: AtomicU32,
    /// See [`PendingRuns::is_due`].
    is_due: Arc<AtomicBool>,
    /// The needed runs, so that a shard can count its own without the journal's lock.
    runs: Mutex<Vec<RunSize>>,
}

#[derive(Debug)]
struct RunSize {
    generation: u32,
    len: u32,
    next: Offset,
}

impl LogProgress {
    /// Records that everything below `end` is durable in the log's own files.
    pub(crate) fn mark_flushed(&self, end: Offset) {
        self.in_log.store(end.0, SeqCst);
        let mut runs = self.runs();
        runs.retain(|run| self.needs(run.generation, run.next));
        runs.shrink_to(RETAINED_RUN_CAPACITY);
    }

    /// Records that the log is closed or no longer accepts writes.
    pub(crate) fn mark_stuck(&self) {
        self.is_stuck.store(true, SeqCst);
        self.is_due.store(true, SeqCst);
    }

    /// Counts a new run of the log.
    pub(super) fn add_run(&self, located_run: &LocatedRun) {
        let (
            JournalRun {
                generation, next, ..
            },
            len,
        ) = (located_run.run, located_run.len() as u32);
        if generation > self.highest_generation() {
            self.highest_generation.store(generation, SeqCst);
        }
        self.runs().push(RunSize {
            generation,
            len,
            next,
        });
    }

    /// Returns the size of the needed frames in bytes.
    pub(super) fn held_bytes(&self) -> u64 {
        self.runs().iter().map(|run| u64::from(run.len)).sum()
    }

    /// Whether the log was opened since the journal was.
    pub(super) fn was_opened(&self) -> bool {
        self.generation.load(SeqCst) != UNOPENED
    }

    /// Whether the log is or was last open in the initial generation.
    pub(super) fn is_initial(&self) -> bool {
        self.generation.load(SeqCst) == u64::from(INITIAL_GENERATION)
    }

    pub(super) fn highest_generation(&self) -> u32 {
        self.highest_generation.load(SeqCst)
    }

    fn needs(&self, generation: u32, next: Offset) -> bool {
        let current_generation = self.generation.load(SeqCst);
        current_generation == UNOPENED
            || current_generation == u64::from(generation) && self.in_log.load(SeqCst) < next.0
    }

    fn runs(&self) -> MutexGuard<'_, Vec<RunSize>> {
        self.runs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that prevents a log's runs from being moved while they are read.
pub(crate) struct RunReadGuard(Arc<LogProgress>);

impl Drop for RunReadGuard {
    fn drop(&mut self) {
        self.0.readers.fetch_sub(1, SeqCst);
        self.0.is_due.store(true, SeqCst);
    }
}

/// A run and the progress of its log.
pub(super) type PendingRun = (LocatedRun, Arc<LogProgress>);

/// A write that may contain needed runs.
struct PendingWrite {
    serial: u64,
    block: u32,
    runs: Vec<PendingRun>,
}

impl PendingWrite {
    fn needed(&self) -> impl Iterator<Item = &PendingRun> {
        let runs = self.runs.iter();
        runs.filter(|(run, progress)| progress.needs(run.run.generation, run.run.next))
    }

    /// Returns the blocks required to rewrite the needed runs of this write.
    fn blocks(&self) -> u32 {
        let lens = self.needed().map(|(run, _)| HEADER_LEN + run.len());
        match lens.sum::<usize>() {
            0 => 0,
            len => (HEADER_LEN + len).div_ceil(BLOCK_LEN) as u32,
        }
    }
}

/// The journal's writes that may still be needed, and the progress of their logs.
#[derive(Default)]
pub(super) struct PendingRuns {
    writes: VecDeque<PendingWrite>,
    progress_by_log: BTreeMap<LogId, Arc<LogProgress>>,
    /// The serial and the index in that write of each run whose log has not been opened. Without
    /// it, every log would search the whole journal after a crash.
    unopened: BTreeMap<LogId, BTreeSet<(u64, usize)>>,
    /// Whether a chunk that is due for reuse may contain unhandled stuck runs.
    is_due: Arc<AtomicBool>,
}

impl PendingRuns {
    /// Builds the state from recovered writes. All runs are needed until their logs report
    /// progress.
    pub(super) fn new(mut recovered: Vec<RecoveredWrite>) -> Self {
        drop_duplicate_runs(&mut recovered);
        let mut pending = Self::default();
        pending.set_due(true);
        for write in recovered {
            let runs = write.runs.into_iter();
            let runs = runs.map(|run| {
                let progress = pending.log_progress(run.run.log);
                progress.add_run(&run);
                (run, progress)
            });
            let runs = runs.collect();
            pending.add(write.serial, write.blocks.start, runs);
        }
        pending
    }

    fn log_progress(&mut self, id: LogId) -> Arc<LogProgress> {
        let progress = self.progress_by_log.entry(id).or_insert_with(|| {
            Arc::new(LogProgress {
                generation: AtomicU64::new(UNOPENED),
                in_log: AtomicU64::new(0),
                is_stuck: AtomicBool::new(true),
                highest_generation: AtomicU32::new(0),
                readers: AtomicU32::new(0),
                runs: Mutex::default(),
                is_due: Arc::clone(&self.is_due),
            })
        });
        Arc::clone(progress)
    }

    /// Prevents the runs of the log `id` from being moved until the guard is dropped.
    pub(super) fn lock_for_read(&mut self, id: LogId) -> RunReadGuard {
        let progress = self.log_progress(id);
        progress.readers.fetch_add(1, SeqCst);
        RunReadGuard(progress)
    }

    /// Records that the log `id` is open in `generation`, with everything below `in_log` in its
    /// files.
    pub(super) fn mark_opened(
        &mut self,
        id: LogId,
        generation: u32,
        in_log: Offset,
    ) -> Arc<LogProgress> {
        self.unopened.remove(&id);
        let progress = self.log_progress(id);
        progress.generation.store(generation.into(), SeqCst);
        progress.mark_flushed(in_log);
        progress.is_stuck.store(false, SeqCst);
        progress
    }

    /// Returns the progress of the known logs that `owns` selects.
    pub(super) fn owned_progress(
        &self,
        owns: impl Fn(LogId) -> bool,
    ) -> BTreeMap<LogId, Arc<LogProgress>> {
        let owned = self.progress_by_log.iter().filter(|(id, _)| owns(**id));
        owned
            .map(|(id, progress)| (*id, Arc::clone(progress)))
            .collect()
    }

    /// Records that the log `id` was deleted. A later log with the same id is treated as new.
    pub(super) fn forget(&mut self, id: LogId) {
        self.unopened.remove(&id);
        if let Some(progress) = self.progress_by_log.remove(&id) {
            progress.generation.store(0, SeqCst);
        }
    }

    /// Records a durable write.
    pub(super) fn add(&mut self, serial: u64, block: u32, runs: Vec<PendingRun>) {
        for (index, (located_run, progress)) in runs.iter().enumerate() {
            if !progress.was_opened() {
                let positions = self.unopened.entry(located_run.run.log).or_default();
                positions.insert((serial, index));
            }
        }
        self.writes.push_back(PendingWrite {
            serial,
            block,
            runs,
        });
    }

    /// Returns the serial and block of the oldest needed write, and discards earlier writes.
    pub(super) fn oldest(&mut self) -> Option<(u64, u32)> {
        let is_done = |write: &PendingWrite| write.needed().next().is_none();
        while self.writes.front().is_some_and(is_done) {
            self.writes.pop_front();
        }
        self.writes.front().map(|write| (write.serial, write.block))
    }

    /// Iterates over the needed runs, oldest first, each with the first block of its write.
    fn needed(&self) -> impl Iterator<Item = (u32, &LocatedRun)> {
        let writes = self.writes.iter();
        writes.flat_map(|write| write.needed().map(|(run, _)| (write.block, run)))
    }

    /// Returns the blocks required to rewrite all needed runs, write by write.
    pub(super) fn blocks(&self) -> u32 {
        self.writes.iter().map(PendingWrite::blocks).sum()
    }

    /// Like `blocks`, but for one chunk. Returns 0 unless it is the oldest held chunk.
    pub(super) fn blocks_in(&self, shape: Shape, chunk: u32) -> u32 {
        self.in_chunk(shape, chunk).map(PendingWrite::blocks).sum()
    }

    fn in_chunk(&self, shape: Shape, chunk: u32) -> impl Iterator<Item = &PendingWrite> {
        let writes = self.writes.iter();
        writes.take_while(move |write| shape.chunk_of(write.block) == chunk)
    }

    /// Whether the result of [`PendingRuns::stuck`] may have changed.
    pub(super) fn is_due(&self) -> bool {
        self.is_due.load(SeqCst)
    }

    /// Returns the previous value.
    pub(super) fn set_due(&self, is_due: bool) -> bool {
        self.is_due.swap(is_due, SeqCst)
    }

    /// Returns the serial and needed runs of the first write in the oldest chunk that has a stuck
    /// run. Writes that are being read are skipped.
    pub(super) fn stuck(&self, shape: Shape) -> Option<(u64, Vec<PendingRun>)> {
        let chunk = shape.chunk_of(self.writes.front()?.block);
        let is_stuck = |write: &&PendingWrite| {
            let is_read = write
                .needed()
                .any(|(_, progress)| progress.readers.load(SeqCst) > 0);
            !is_read
                && write
                    .needed()
                    .any(|(_, progress)| progress.is_stuck.load(SeqCst))
        };
        let write = self.in_chunk(shape, chunk).find(is_stuck)?;
        Some((write.serial, write.needed().cloned().collect()))
    }

    /// Returns the blocks required to rewrite all writes that have a stuck run.
    pub(super) fn stuck_blocks(&self) -> u32 {
        let is_stuck = |write: &&PendingWrite| {
            write
                .needed()
                .any(|(_, progress)| progress.is_stuck.load(SeqCst))
        };
        self.writes
            .iter()
            .filter(is_stuck)
            .map(PendingWrite::blocks)
            .sum()
    }

    /// Records that the needed runs of the write `serial` were moved to another write.
    pub(super) fn mark_relocated(&mut self, serial: u64) {
        let Some(at) = self.index_of(serial) else {
            return;
        };
        for (index, (located_run, _)) in self.writes[at].runs.drain(..).enumerate() {
            if let Some(positions) = self.unopened.get_mut(&located_run.run.log) {
                positions.remove(&(serial, index));
            }
        }
    }

    fn index_of(&self, serial: u64) -> Option<usize> {
        self.writes
            .binary_search_by_key(&serial, |it| it.serial)
            .ok()
    }

    /// Iterates over the runs that may belong to a log, oldest first.
    fn candidates(&self, id: LogId) -> Box<dyn Iterator<Item = &PendingRun> + '_> {
        let run_at = |(serial, index): &(u64, usize)| {
            Some(&self.writes[self.index_of(*serial)?].runs[*index])
        };
        match self.unopened.get(&id) {
            Some(positions) => Box::new(positions.iter().filter_map(run_at)),
            None => Box::new(self.writes.iter().flat_map(|write| &write.runs)),
        }
    }

    /// Returns up to `count` logs that have needed runs in the oldest chunk, oldest first.
    pub(super) fn in_oldest_chunk(&self, shape: Shape, count: usize) -> Vec<LogId> {
        let mut needed = self.needed().peekable();
        let Some(chunk) = needed.peek().map(|(block, _)| shape.chunk_of(*block)) else {
            return Vec::new();
        };
        let chunk_runs = needed.take_while(|(block, _)| shape.chunk_of(*block) == chunk);
        distinct(chunk_runs.map(|(_, run)| run.run.log), count)
    }

    /// Returns the highest generation among a log's needed runs.
    pub(super) fn last_generation(&self, id: LogId) -> Option<u32> {
        self.candidates(id)
            .filter(|(it, progress)| {
                it.run.log == id && progress.needs(it.run.generation, it.run.next)
            })
            .map(|(it, _)| it.run.generation)
            .max()
    }

    /// Returns the runs of a log in `generation`, sorted by offset.
    pub(super) fn runs_of(&self, id: LogId, generation: u32) -> Vec<LocatedRun> {
        let runs = self.candidates(id).map(|(run, _)| run);
        let matching = runs.filter(|run| run.run.log == id && run.run.generation == generation);
        let mut runs: Vec<LocatedRun> = matching.cloned().collect();
        runs.sort_by_key(|run| run.run.base);
        runs
    }
}

/// Keeps only the last copy of each run. A relocated run exists twice until a later write advances
/// the tail, and the space reserved for relocating it is already used.
fn drop_duplicate_runs(writes: &mut [RecoveredWrite]) {
    let mut later_runs = BTreeSet::new();
    for write in writes.iter_mut().rev() {
        let is_last = |LocatedRun { run, .. }: &LocatedRun| {
            later_runs.insert((run.log, run.generation, run.base, run.next))
        };
        write.runs.retain(is_last);
    }
}

/// Returns the first `count` distinct logs.
fn distinct(logs: impl Iterator<Item = LogId>, count: usize) -> Vec<LogId> {
    let mut seen = BTreeSet::new();
    logs.filter(|log| seen.insert(*log)).take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{PartitionId, TopicId};

    const LOGS: u32 = 1_000;
    const WRITES: u64 = 5;

    fn log(partition: u32) -> LogId {
        LogId {
            topic: TopicId([1; 16]),
            partition: PartitionId(partition),
        }
    }

    /// Returns a journal in which every write has one run of every log.
    fn recovered() -> PendingRuns {
        let write = |serial| {
            let run = |partition| LocatedRun {
                run: JournalRun {
                    log: log(partition),
                    generation: 1,
                    base: Offset(serial),
                    next: Offset(serial + 1),
                    in_log: Offset::ZERO,
                    broker: 0,
                },
                frames: 0..100,
            };
            RecoveredWrite {
                serial,
                blocks: 2..3,
                runs: (0..LOGS).map(run).collect(),
            }
        };
        PendingRuns::new((1..=WRITES).map(write).collect())
    }

    #[test]
    fn a_recovering_log_visits_only_its_own_runs() {
        let mut pending = recovered();
        let mut relocated = pending.writes[0].runs.clone();
        relocated.reverse();
        pending.mark_relocated(1);
        pending.add(WRITES + 1, 3, relocated);
        for id in (0..LOGS).map(log) {
            assert_eq!(pending.candidates(id).count() as u64, WRITES);
            assert_eq!(pending.last_generation(id), Some(1));
            let indexed = pending.runs_of(id, 1);
            assert!(indexed.iter().map(|it| it.run.base.0).eq(1..=WRITES));
            pending.mark_opened(id, 1, Offset::ZERO);
            assert_eq!(pending.runs_of(id, 1), indexed);
        }
        assert!(pending.unopened.is_empty());
    }
}
