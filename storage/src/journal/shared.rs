//! The `Storage` methods that manage a shard's journal.

use super::file;
use super::handle::{Journal, SharedJournal};
use super::{JournalPlan, JournalReport};
use crate::disk::{Disk, DiskError};
use crate::layout::START_FILE;
use crate::log::Log;
use crate::log::generation::follows;
use crate::log::misplaced::SearchScope;
use crate::storage::{Shared, Storage};
use crate::{ChangeError, Latch, OpenError};
use millrace_model::{LeaderEpoch, LogId, Timestamp, TopicSettings};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Journal statistics. Counters start when the journal is opened. In a shared journal, they and
/// the held bytes cover one storage's logs and the writes that it performed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalStats {
    /// Blocks of 4 KiB in the file.
    pub blocks: u32,
    /// Blocks that can be written without flushing more runs to their logs.
    pub free_blocks: u32,
    /// Bytes of frames that are not in their logs' own files yet.
    pub held_bytes: u64,
    /// Completed writes.
    pub writes: u64,
    /// Runs in those writes. Each run belongs to one log.
    pub runs: u64,
    /// Bytes of the writes, with headers and padding.
    pub written_bytes: u64,
    /// Bytes rewritten to move stuck runs.
    pub relocated_bytes: u64,
    /// Whether a write has failed, which disables the journal until the broker restarts.
    pub has_failed: bool,
}

/// The result of [`Storage::drain_journal`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalDrainReport {
    /// The number of logs whose journal records are now in their own files. A log with missing
    /// records before them is damaged at that point from now on.
    pub logs: usize,
    /// Logs without a directory that are no longer placed here. They were moved or deleted, so
    /// their records are dropped.
    pub deleted: Vec<LogId>,
    /// The other logs without a directory. They exist again with the journal's records, even if
    /// they were deleted, because only the metadata can show that.
    pub recreated: Vec<LogId>,
    /// Logs whose own files are damaged or misplaced, so that nothing can be appended. The journal keeps their
    /// records, which become void if the damage is repaired without it.
    pub damaged: Vec<LogId>,
    /// See [`JournalReport::foreign_runs`].
    pub foreign_runs: usize,
    /// See [`JournalReport::is_damaged`].
    pub is_damaged: bool,
}

impl<D: Disk> Storage<D> {
    /// Opens the journal `name`, or creates it from `plan`. Must be called before any log is
    /// opened, because the journal may hold their records from the previous run.
    ///
    /// # Errors
    /// [`DiskError`] if the disk failed or the file is not a journal. No log may then be opened for
    /// writing.
    pub async fn open_journal(
        &self,
        name: u32,
        plan: &JournalPlan,
    ) -> Result<JournalReport, DiskError> {
        self.share_journal(name, plan, &SharedJournal::new(1), |_| true)
            .await
    }

    /// Like [`Storage::open_journal`], for one of several storages that pass the same `shared`.
    /// `owns` must select exactly the logs that this storage may open. Only the first storage reads
    /// the file and gets a report.
    ///
    /// # Errors
    /// Same as [`Storage::open_journal`].
    pub async fn share_journal(
        &self,
        name: u32,
        plan: &JournalPlan,
        shared: &SharedJournal,
        owns: impl Fn(LogId) -> bool,
    ) -> Result<JournalReport, DiskError> {
        let (journal, report) = Journal::open(&self.shared, name, plan, shared, owns).await?;
        self.shared.set_journal(Rc::new(journal));
        Ok(report)
    }

    /// Writes to the journal until no log that has [joined](Log::join_journal) it is waiting.
    pub async fn write_journal(&self, now: Timestamp) {
        self.write_journal_paced(now, async |_| {}).await;
    }

    /// Like [`Storage::write_journal`], but awaits `pause` before each write that this storage
    /// performs. `pause` receives the length of the previous write in this call, or 0.
    pub async fn write_journal_paced(&self, now: Timestamp, pause: impl AsyncFn(usize)) {
        if let Some(journal) = self.shared.journal() {
            journal.write(&self.shared, now, pause).await;
        }
    }

    /// Marks the journal as empty, so that the next start need not scan it. Call this during a
    /// clean shutdown, after all logs are [flushed](Log::flush). The journal remains writable.
    /// Returns `false` if a log still needs its runs or the journal has failed.
    ///
    /// # Errors
    /// [`DiskError`]; the journal is then disabled.
    pub async fn close_journal(&self, now: Timestamp) -> Result<bool, DiskError> {
        match self.shared.journal() {
            Some(journal) => journal.close(&self.shared, now).await,
            None => Ok(false),
        }
    }

    /// Releases the journal when a shard stops, so that it can be reopened before the process
    /// exits. Each log then writes directly to its own files.
    pub fn leave_journal(&self) {
        self.shared.leave_journal();
    }

    /// Returns journal statistics, or `None` if there is no journal. Visits every held run.
    #[must_use]
    pub fn journal_stats(&self) -> Option<JournalStats> {
        self.shared.journal().map(|journal| journal.stats())
    }

    /// Returns [`JournalStats::written_bytes`] in constant time.
    #[must_use]
    pub fn journal_written_bytes(&self) -> u64 {
        self.shared
            .journal()
            .map_or(0, |journal| journal.counters.borrow().written_bytes)
    }

    /// Returns the blocks required to rewrite all needed runs. Runs of broken or closed logs are
    /// rewritten when their space is needed, up to a quarter of the file.
    #[must_use]
    pub fn journal_held_blocks(&self) -> u32 {
        let journal = self.shared.journal();
        journal.map_or(0, |journal| journal.core.queue().pending.blocks())
    }

    /// Returns up to `count` logs whose runs block reuse of the oldest chunk, oldest first. This
    /// includes closed logs, until they are opened with `open_log` and [flushed](Log::flush).
    #[must_use]
    pub fn journal_oldest(&self, count: usize) -> Vec<LogId> {
        let journal = self.shared.journal();
        journal.map_or_else(Vec::new, |journal| journal.oldest_logs(count))
    }

    /// Returns this storage's logs, open or not, that have journal records that are not yet in
    /// their own files.
    #[must_use]
    pub fn journal_logs(&self) -> Vec<LogId> {
        let journal = self.shared.journal();
        journal.map_or_else(Vec::new, |journal| journal.logs())
    }

    /// Returns the names of the existing journals.
    ///
    /// # Errors
    /// [`DiskError`] if their directory cannot be read.
    pub async fn journals(&self) -> Result<Vec<u32>, DiskError> {
        file::list(&self.shared).await
    }

    /// Returns the logs that may have records in any journal, without opening one.
    ///
    /// # Errors
    /// [`DiskError`] if a journal cannot be read.
    pub async fn logs_in_journals(&self) -> Result<BTreeMap<LogId, file::JournaledLog>, DiskError> {
        file::logs(&self.shared).await
    }

    /// Returns a log that has used the journal `name`, which shows the shards that the file belongs
    /// to. Corruption can make the result arbitrary.
    pub async fn any_log_in_journal(&self, name: u32) -> Option<LogId> {
        file::any_log(&self.shared, name).await
    }

    /// Moves all records of the journal `name` into their logs' files and leaves it empty. This is
    /// needed after the number of cores changes, and for journals that no longer belong to a shard.
    /// Must be called before any log or the journal is opened. Does nothing if the journal does not
    /// exist, and can safely be repeated after a crash. A log without a directory is recreated only
    /// if it `is_placed_here`, and has not moved to another data directory.
    ///
    /// # Errors
    /// [`ChangeError`] if a log or the journal could not be written, for example because the disk
    /// is full. The journal keeps all records, and the logs that they belong to must not be opened
    /// without it.
    pub async fn drain_journal(
        &self,
        name: u32,
        now: Timestamp,
        is_placed_here: impl Fn(LogId) -> bool,
    ) -> Result<JournalDrainReport, ChangeError> {
        let shared = &self.shared;
        let temporary = Shared::new(shared.disk.clone(), shared.root.clone(), shared.limits);
        temporary.broker.set(shared.broker.get());
        let Some((journal, report)) = Journal::open_existing(&temporary, name).await? else {
            return Ok(JournalDrainReport::default());
        };
        let (temporary, journal) = (Rc::new(temporary), Rc::new(journal));
        temporary.set_journal(Rc::clone(&journal));
        let mut drain_report = JournalDrainReport {
            is_damaged: report.is_damaged,
            foreign_runs: report.foreign_runs,
            ..JournalDrainReport::default()
        };
        for id in journal.logs() {
            match drain_log(&temporary, id, now, is_placed_here(id)).await? {
                DrainOutcome::Complete => drain_report.logs += 1,
                DrainOutcome::Recreated => {
                    drain_report.recreated.push(id);
                    drain_report.logs += 1;
                }
                DrainOutcome::Gap => {
                    journal.forget(id);
                    drain_report.logs += 1;
                }
                DrainOutcome::Deleted => {
                    journal.forget(id);
                    drain_report.deleted.push(id);
                }
                DrainOutcome::Damaged => drain_report.damaged.push(id),
            }
        }
        if drain_report.damaged.is_empty() {
            journal.close(&temporary, now).await?;
        }
        Ok(drain_report)
    }

    /// Records that the directory has another journal, which could not be drained. New logs then
    /// record a generation, because the runs in that file are unknown.
    pub fn record_undrained_journal(&self) {
        self.shared.has_undrained_journal.set(true);
    }

    /// Removes the [drained](Storage::drain_journal) journal `name`, if it exists.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be retried.
    pub async fn remove_journal(&self, name: u32) -> Result<(), DiskError> {
        file::delete(&self.shared, name).await
    }
}

/// The outcome of draining one log's runs from a journal.
enum DrainOutcome {
    Complete,
    Recreated,
    /// All runs were written, after a range of missing records.
    Gap,
    Deleted,
    Damaged,
}

/// Moves the journal's runs for the log `id` into its files.
async fn drain_log<D: Disk>(
    storage: &Rc<Shared<D>>,
    id: LogId,
    now: Timestamp,
    is_placed_here: bool,
) -> Result<DrainOutcome, ChangeError> {
    let entries = storage.list_folder(id).await?;
    if entries.is_none() && !is_placed_here {
        return Ok(DrainOutcome::Deleted);
    }
    let has_generation = entries.iter().flatten().any(|it| it.name == START_FILE);
    if !has_generation {
        let elsewhere = storage.find_elsewhere(id, SearchScope::AllFiles).await?;
        if !elsewhere.is_empty() {
            return Ok(DrainOutcome::Damaged);
        }
    }
    let last_run = storage.journal().and_then(|journal| {
        let runs = journal.runs_of(id, journal.last_generation(id)?);
        runs.last().map(|it| it.run)
    });
    let mut outcome = DrainOutcome::Complete;
    if let (None, Some(run)) = (entries, last_run) {
        storage.create_folder(id, run.generation).await?;
        outcome = DrainOutcome::Recreated;
    }
    // The topic's settings are irrelevant here, because nothing is produced, rolled by age or
    // deleted.
    let settings = Rc::new(TopicSettings::default());
    let opened = Log::open(storage, id, settings, LeaderEpoch(0), now, None).await;
    let (log, _) = match opened {
        Ok(opened) => opened,
        Err(OpenError::Misplaced(_)) => return Ok(DrainOutcome::Damaged),
        Err(OpenError::Disk(error)) => return Err(error.into()),
    };
    if last_run
        .is_some_and(|it| follows(it.generation, log.generation()) && log.written_end() < it.next)
    {
        // Without its current log-start file, it is unknown whether the runs continue the log.
        return Ok(DrainOutcome::Damaged);
    }
    let result = log.confirm_last_write().await;
    match log.latch_reason() {
        Some(Latch::Damaged { .. }) => match log.preserve_gap().await? {
            true if matches!(outcome, DrainOutcome::Recreated) => {
                storage.journal().inspect(|it| it.forget(id));
                Ok(outcome)
            }
            true => Ok(DrainOutcome::Gap),
            false => Ok(DrainOutcome::Damaged),
        },
        _ => result.map(|()| outcome),
    }
}
