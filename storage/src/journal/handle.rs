//! A shard's handle on a journal, which other shards may share.

use super::codec::Label;
use super::commit::GroupCommit;
use super::file::{self, JournalPlan, OpenedJournal};
use super::held::{LogProgress, RunReadGuard};
use super::queue::WriteQueue;
use super::reader::LocatedRun;
use super::shared::JournalStats;
use super::submit::{StagedRuns, SubmittedRun};
use crate::disk::{BLOCK_LEN, Disk, DiskError, File};
use crate::log::LogShared;
use crate::log::generation::INITIAL_GENERATION;
use crate::storage::Shared;
use crate::sync::{Mutex, MutexGuard, across};
use crate::watch::{Gate, Watch};
use millrace_model::{LogId, Offset};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::sync::{Arc, OnceLock};

/// The result of opening a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalReport {
    /// Runs of frames that may not be in their logs yet.
    pub runs: usize,
    /// Runs that another broker has written, and that are ignored.
    pub foreign_runs: usize,
    /// Whether acknowledged records are missing from the journal. A log with later records in it is
    /// latched when opened; for other logs the loss cannot be detected.
    pub is_damaged: bool,
}

/// Lets storages on different threads use one journal; see
/// [`Storage::share_journal`](crate::Storage::share_journal).
pub struct SharedJournal {
    shards: u32,
    /// Lets one storage at a time try to create or recover the file.
    opening: GroupCommit,
    core: OnceLock<Arc<Core>>,
}

impl SharedJournal {
    /// The number of `shards` that will share the journal determines the size of its largest write.
    #[must_use]
    pub fn new(shards: u32) -> Self {
        Self {
            shards,
            opening: GroupCommit::default(),
            core: OnceLock::new(),
        }
    }
}

/// The part of an open journal that its shards share.
pub(super) struct Core {
    pub(super) label: Label,
    pub(super) epoch: u32,
    pub(super) commit: GroupCommit,
    queue: Mutex<WriteQueue>,
}

/// An open journal.
pub(crate) struct Journal<D: Disk> {
    pub(super) file: D::File,
    pub(super) core: Arc<Core>,
    /// The progress of this shard's logs.
    logs: RefCell<BTreeMap<LogId, Arc<LogProgress>>>,
    /// The deleted logs that had runs.
    deleted: RefCell<BTreeMap<LogId, DeletedRuns>>,
    /// The logs with frames to submit.
    pub(super) waiting: RefCell<VecDeque<Weak<LogShared<D>>>>,
    pub(super) joined: Rc<Watch>,
    /// Whether logs were rejected since the last run was submitted.
    pub(super) has_rejected: Cell<bool>,
    /// Whether followers are waiting for the frames of one of those logs.
    pub(super) has_followers: Cell<bool>,
    /// This shard's runs that are not known to be durable, oldest first.
    pub(super) submitted: RefCell<VecDeque<SubmittedRun<D>>>,
    /// A reusable buffer for the runs that are being submitted.
    pub(super) staged: RefCell<StagedRuns>,
    pub(super) settled: Rc<Watch>,
    /// Held by the task that submits this shard's runs.
    pub(super) gate: Rc<Gate>,
    /// The counter fields of the statistics, and whether this shard has seen a failure.
    pub(super) counters: RefCell<JournalStats>,
}

impl Core {
    /// Resumes from the recovered state, with a start epoch that is later than the recovered one
    /// and at least `epoch`.
    fn new<D: Disk>(
        opened: OpenedJournal<D>,
        epoch: u32,
        shards: u32,
        broker: u32,
    ) -> (D::File, Arc<Self>, JournalReport) {
        let OpenedJournal {
            file,
            label,
            mut recovered,
        } = opened;
        let mut foreign_runs = 0;
        for write in &mut recovered.writes {
            let is_foreign = |it: &mut LocatedRun| {
                it.run.generation == INITIAL_GENERATION && it.run.broker != broker
            };
            foreign_runs += write.runs.extract_if(.., is_foreign).count();
        }
        let report = JournalReport {
            runs: recovered.writes.iter().map(|write| write.runs.len()).sum(),
            foreign_runs,
            is_damaged: recovered.is_damaged,
        };
        let core = Self {
            label,
            epoch: epoch.max(recovered.epoch.saturating_add(1)),
            commit: GroupCommit::default(),
            queue: Mutex::new(WriteQueue::new(label.shape, recovered, shards)),
        };
        (file, Arc::new(core), report)
    }

    pub(super) fn queue(&self) -> MutexGuard<'_, WriteQueue> {
        self.queue
            .lock()
            .expect("no shard has panicked in the journal")
    }
}

/// What a deleted log has left in the file.
struct DeletedRuns {
    highest_generation: u32,
    /// The serial of a write that overwrites the runs at the latest.
    overwritten_by: u64,
}

impl<D: Disk> Journal<D> {
    /// See [`Storage::share_journal`](crate::Storage::share_journal).
    pub(super) async fn open(
        storage: &Shared<D>,
        name: u32,
        plan: &JournalPlan,
        shared: &SharedJournal,
        owns: impl Fn(LogId) -> bool,
    ) -> Result<(Self, JournalReport), DiskError> {
        let turn = across(shared.opening.turn()).await;
        let turn = turn.ok_or_else(|| file::abandoned_error(storage, name))?;
        if let Some(core) = shared.core.get() {
            turn.end();
            let file = file::reopen(storage, name).await?;
            return Ok((
                Self::new(file, Arc::clone(core), owns),
                JournalReport::default(),
            ));
        }
        let opened = file::open_or_create(storage, name, plan)
            .await
            .map(|opened| {
                let (file, core, report) =
                    Core::new(opened, plan.epoch, shared.shards, storage.broker());
                shared.core.get_or_init(|| Arc::clone(&core));
                (Self::new(file, core, owns), report)
            });
        turn.end();
        opened
    }

    /// Opens the journal `name` for one storage, if there is one.
    pub(super) async fn open_existing(
        storage: &Shared<D>,
        name: u32,
    ) -> Result<Option<(Self, JournalReport)>, DiskError> {
        let opened = file::open(storage, name).await?;
        let opened = opened.map(|opened| Core::new(opened, 0, 1, storage.broker()));
        Ok(opened.map(|(file, core, report)| (Self::new(file, core, |_| true), report)))
    }

    fn new(file: D::File, core: Arc<Core>, owns: impl Fn(LogId) -> bool) -> Self {
        let logs = RefCell::new(core.queue().pending.owned_progress(owns));
        Self {
            file,
            core,
            logs,
            deleted: RefCell::default(),
            waiting: RefCell::default(),
            joined: Rc::default(),
            has_rejected: Cell::default(),
            has_followers: Cell::default(),
            submitted: RefCell::default(),
            staged: RefCell::default(),
            settled: Rc::default(),
            gate: Rc::default(),
            counters: RefCell::default(),
        }
    }

    /// Records that the log `id` is open in `generation`, with everything below `in_log` in its
    /// files.
    pub(crate) fn mark_opened(
        &self,
        id: LogId,
        generation: u32,
        in_log: Offset,
    ) -> Arc<LogProgress> {
        let progress = self
            .core
            .queue()
            .pending
            .mark_opened(id, generation, in_log);
        self.logs.borrow_mut().insert(id, Arc::clone(&progress));
        progress
    }

    /// Whether the log was opened before in this broker run. If so, a failed write may have left
    /// frames whose offsets the log would otherwise reuse.
    pub(crate) fn was_opened(&self, id: LogId) -> bool {
        self.logs
            .borrow()
            .get(&id)
            .is_some_and(|it| it.was_opened())
    }

    /// Waits until no unfinished write contains runs of the log `id`, and prevents its runs from
    /// being moved until the guard is dropped.
    pub(crate) async fn lock_for_read(&self, id: LogId) -> RunReadGuard {
        let guard = self.core.queue().pending.lock_for_read(id);
        while self.submitted.borrow().iter().any(|it| it.run.log == id) {
            self.settled.changed().await;
        }
        loop {
            let progress = self.core.commit.progress();
            if progress.has_failed || !self.core.queue().relocating_logs.contains(&id) {
                return guard;
            }
            across(self.core.commit.wait(progress, progress.durable + 1)).await;
        }
    }

    /// Returns the highest generation among the log's needed runs.
    pub(crate) fn needed_generation(&self, id: LogId) -> Option<u32> {
        // The search blocks other shards, and a log without an entry has no runs.
        self.logs.borrow().get(&id)?;
        self.core.queue().pending.last_generation(id)
    }

    /// Returns the [generation](Self::needed_generation) and the end of the log's latest runs.
    pub(crate) fn latest_runs(&self, id: LogId) -> Option<(u32, Offset)> {
        let generation = self.needed_generation(id)?;
        Some((generation, self.runs_of(id, generation).last()?.run.next))
    }

    /// Returns this shard's logs that have needed runs.
    pub(super) fn logs(&self) -> Vec<LogId> {
        let logs = self.logs.borrow();
        let pending = logs
            .iter()
            .filter(|(_, progress)| progress.held_bytes() > 0);
        pending.map(|(id, _)| *id).collect()
    }

    /// See [`Storage::journal_oldest`](crate::Storage::journal_oldest).
    pub(super) fn oldest_logs(&self, count: usize) -> Vec<LogId> {
        self.core
            .queue()
            .pending
            .in_oldest_chunk(self.core.label.shape, count)
    }

    /// Records that the log `id` was deleted. A later log with the same id is treated as new.
    pub(crate) fn forget(&self, id: LogId) {
        self.core.queue().pending.forget(id);
        let highest_generation = self.highest_generation(id);
        self.logs.borrow_mut().remove(&id);
        if highest_generation > 0 {
            let (mut deleted, durable) = (
                self.deleted.borrow_mut(),
                self.core.commit.progress().durable,
            );
            if deleted.len().is_power_of_two() {
                deleted.retain(|_, runs| runs.overwritten_by > durable);
            }
            // Each write takes at least a block, and the runs may still be queued.
            let overwritten_by = durable + 2 * u64::from(self.core.label.shape.blocks());
            deleted.insert(
                id,
                DeletedRuns {
                    highest_generation,
                    overwritten_by,
                },
            );
        }
    }

    /// Whether the log has been opened or has runs, and was not deleted afterwards.
    pub(crate) fn knows(&self, id: LogId) -> bool {
        self.logs.borrow().contains_key(&id)
    }

    /// Returns the highest generation of the runs with this ID that the file may hold, needed or
    /// not. It is 0 if there are none.
    pub(crate) fn highest_generation(&self, id: LogId) -> u32 {
        let own = self
            .logs
            .borrow()
            .get(&id)
            .map(|it| it.highest_generation());
        let deleted = self
            .deleted
            .borrow()
            .get(&id)
            .map(|it| it.highest_generation);
        own.max(deleted).unwrap_or(0)
    }

    /// Whether the log's latest use of the journal was in the initial generation.
    pub(crate) fn is_initial(&self, id: LogId) -> bool {
        self.logs
            .borrow()
            .get(&id)
            .is_some_and(|it| it.is_initial())
            || self.last_generation(id) == Some(INITIAL_GENERATION)
    }

    /// Returns the lowest offset among the log's runs of the initial generation.
    pub(crate) fn first_initial_offset(&self, id: LogId) -> Option<Offset> {
        let runs = self.runs_of(id, INITIAL_GENERATION);
        runs.first().map(|it| it.run.base)
    }

    /// Returns the last generation of a log that has runs and has not been opened yet.
    pub(crate) fn last_generation(&self, id: LogId) -> Option<u32> {
        self.logs.borrow().get(&id).filter(|it| !it.was_opened())?;
        self.needed_generation(id)
    }

    /// Returns the runs of a log in `generation`, sorted by offset.
    pub(crate) fn runs_of(&self, id: LogId, generation: u32) -> Vec<LocatedRun> {
        // The search blocks other shards, and a log without an entry has no runs.
        match self.logs.borrow().contains_key(&id) {
            true => self.core.queue().pending.runs_of(id, generation),
            false => Vec::new(),
        }
    }

    /// Returns the journal's statistics.
    pub(super) fn stats(&self) -> JournalStats {
        let held_bytes = self.logs.borrow().values().map(|it| it.held_bytes()).sum();
        let has_failed = self.core.commit.progress().has_failed;
        let mut queue = self.core.queue();
        let tail = queue.tail();
        JournalStats {
            blocks: self.core.label.shape.blocks(),
            free_blocks: queue.ring.free_blocks(tail),
            held_bytes,
            has_failed,
            ..*self.counters.borrow()
        }
    }

    /// Reads a byte range of the file. Returns a page and the range's location in it.
    pub(crate) async fn read(
        &self,
        bytes: &Range<u64>,
    ) -> Result<(D::Page, Range<usize>), DiskError> {
        let block = BLOCK_LEN as u64;
        let start = bytes.start / block * block;
        let len = (bytes.end.next_multiple_of(block) - start) as usize;
        let page = self.file.read_at(start, len).await?;
        Ok((
            page,
            (bytes.start - start) as usize..(bytes.end - start) as usize,
        ))
    }

    /// Whether this shard has learned that a failed write has disabled the journal.
    pub(crate) fn has_failed(&self) -> bool {
        self.counters.borrow().has_failed
    }
}
