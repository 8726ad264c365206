//! The journal of a shard, as its owner has to do with it.

use super::file;
use super::writer::Journal;
use super::{JournalPlan, JournalReport};
use crate::disk::{Disk, DiskError};
use crate::layout::log_dir;
use crate::log::Log;
use crate::planted::{Planted, is_planted};
use crate::storage::{Shared, Storage};
use crate::{ChangeError, Latch, OpenError};
use millrace_model::{LeaderEpoch, LogId, Timestamp, TopicSettings};
use std::rc::Rc;

/// Numbers about a journal. Counters begin when it is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalStats {
    /// Blocks of 4 KiB in the file.
    pub blocks: u32,
    /// Those that can be written before any more of what it holds is in the logs' own files.
    pub free_blocks: u32,
    /// Bytes of frames that are not in their logs' own files yet.
    pub held_bytes: u64,
    /// Blocks that it would take to write that again. What of it belongs to broken logs, or to such as are not open, is written
    /// again when its place is needed, up to a quarter of the file. Beyond that the journal takes nothing.
    pub held_blocks: u32,
    /// Writes that were done.
    pub writes: u64,
    /// Runs of frames in them, each of one log.
    pub runs: u64,
    /// Bytes of the writes, with headers and padding.
    pub written_bytes: u64,
    /// Bytes that were written again.
    pub carried_bytes: u64,
    /// A write failed: nothing is written to it until the broker starts again.
    pub has_failed: bool,
}

/// What [`Storage::drain_journal`] has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalDrained {
    /// Logs that have in their own files what the journal held of them. Where records were missing before that, the log is
    /// damaged there from now on.
    pub logs: usize,
    /// Logs without a directory: what was held of them is dropped, for they were removed.
    pub gone: Vec<LogId>,
    /// Logs whose own files are damaged, so that nothing can follow. The journal goes on holding their records. Once the damage is
    /// mended without it they are void.
    pub damaged: Vec<LogId>,
    /// As [`JournalReport::is_damaged`].
    pub is_damaged: bool,
}

impl<D: Disk> Storage<D> {
    /// Opens the journal `name` that the logs share, or makes it as planned. Before any log is opened: whatever the last
    /// life of the broker left there belongs to them.
    ///
    /// # Errors
    /// [`DiskError`]: the disk failed, or the file is none of a journal. No log may be opened for writing then.
    pub async fn open_journal(
        &self,
        name: u32,
        plan: &JournalPlan,
    ) -> Result<JournalReport, DiskError> {
        let (journal, report) = Journal::open(&self.shared, name, plan).await?;
        self.shared.set_journal(Rc::new(journal));
        Ok(report)
    }

    /// Writes to the journal until no log waits that has [joined](Log::join_journal) it.
    pub async fn write_journal(&self, now: Timestamp) {
        self.write_journal_paced(now, async |_| {}).await;
    }

    /// As [`Storage::write_journal`]. Each write is gathered when `pause` has ended, which is told the length of the one before it in
    /// this call, or 0.
    pub async fn write_journal_paced(&self, now: Timestamp, pause: impl AsyncFn(usize)) {
        if let Some(journal) = self.shared.journal() {
            journal.write(&self.shared, now, pause).await;
        }
    }

    /// Lets the journal state that it is empty, so that the next start need not look through it: for an orderly stop,
    /// after all logs were [flushed](Log::flush). It can be written to afterwards. `false`: some log still needs what it
    /// holds, or it has failed.
    ///
    /// # Errors
    /// [`DiskError`]: the journal is not written to any more.
    pub async fn close_journal(&self, now: Timestamp) -> Result<bool, DiskError> {
        match self.shared.journal() {
            Some(journal) => journal.close(&self.shared, now).await,
            None => Ok(false),
        }
    }

    /// Lets go of the journal, for the end of a shard: whoever opens it next need not wait for the end of the process. From now on
    /// each log writes for itself.
    pub fn leave_journal(&self) {
        self.shared.leave_journal();
    }

    /// Numbers about the journal. `None` where there is none. It looks at each run that is held.
    #[must_use]
    pub fn journal_stats(&self) -> Option<JournalStats> {
        self.shared.journal().map(|journal| journal.stats())
    }

    /// The logs whose runs keep the oldest chunk from being written again, oldest first, at most `count`. A log that is not
    /// open is among them. [Opened](Storage::open_log) and [flushed](Log::flush), it is not any more.
    #[must_use]
    pub fn journal_oldest(&self, count: usize) -> Vec<LogId> {
        let journal = self.shared.journal();
        journal.map_or_else(Vec::new, |journal| journal.oldest_logs(count))
    }

    /// All logs of which the journal holds something that is not in their own files, open or not.
    #[must_use]
    pub fn journal_logs(&self) -> Vec<LogId> {
        let journal = self.shared.journal();
        journal.map_or_else(Vec::new, |journal| journal.logs())
    }

    /// The journals that there are, by their names.
    ///
    /// # Errors
    /// [`DiskError`] when their directory cannot be read.
    pub async fn journals(&self) -> Result<Vec<u32>, DiskError> {
        file::list(&self.shared).await
    }

    /// Brings everything that the journal `name` holds into the files of its logs, and leaves it empty. Before any log is
    /// opened, and before the journal is: after a change of the number of cores, and for journals that no shard has any
    /// more. Where there is no such journal nothing happens. A crash in the middle harms nothing, it is to be done again.
    ///
    /// # Errors
    /// [`ChangeError`]: a log or the journal could not be written, perhaps because the disk is full. The journal goes on
    /// holding everything, and no log that it holds something of may be opened without it.
    pub async fn drain_journal(
        &self,
        name: u32,
        now: Timestamp,
    ) -> Result<JournalDrained, ChangeError> {
        let shared = &self.shared;
        let apart = Shared::new(shared.disk.clone(), shared.root.clone(), shared.limits);
        let Some((journal, report)) = Journal::open_existing(&apart, name).await? else {
            return Ok(JournalDrained::default());
        };
        let (apart, journal) = (Rc::new(apart), Rc::new(journal));
        apart.set_journal(Rc::clone(&journal));
        let mut done = JournalDrained {
            is_damaged: report.is_damaged,
            ..JournalDrained::default()
        };
        for id in journal.logs() {
            match bring_in(&apart, id, now).await? {
                Brought::All => done.logs += 1,
                Brought::Hole => {
                    journal.forget(id);
                    done.logs += 1;
                }
                Brought::Gone => {
                    journal.forget(id);
                    done.gone.push(id);
                }
                Brought::Damaged => done.damaged.push(id),
            }
        }
        if done.damaged.is_empty() {
            journal.close(&apart, now).await?;
        }
        Ok(done)
    }

    /// Removes the journal `name`, which is [drained](Storage::drain_journal). Nothing happens where there is none.
    ///
    /// # Errors
    /// [`DiskError`]; it can be called again.
    pub async fn remove_journal(&self, name: u32) -> Result<(), DiskError> {
        file::delete(&self.shared, name).await
    }
}

/// What became of a log's part in a journal that is drained.
enum Brought {
    All,
    /// All, behind what is missing.
    Hole,
    Gone,
    Damaged,
}

/// Brings what the journal of `storage` holds of the log `id` into its files.
async fn bring_in<D: Disk>(
    storage: &Rc<Shared<D>>,
    id: LogId,
    now: Timestamp,
) -> Result<Brought, ChangeError> {
    match storage.disk.list(&log_dir(&storage.root, id)).await {
        Err(error) if error.is_not_found() && !is_planted(Planted::JournalMakesLogs) => {
            return Ok(Brought::Gone);
        }
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed?,
    };
    // Nothing is appended, sealed for its age or removed here, so the topic's own settings make no difference.
    let settings = Rc::new(TopicSettings::default());
    let opened = Log::open(storage, id, settings, LeaderEpoch(0), now).await;
    let (log, _) = opened.map_err(|OpenError::Disk(error)| error)?;
    let brought = log.vouch().await;
    match log.latched() {
        Some(Latch::Damaged { .. }) => match log.keep_hole().await? {
            true => Ok(Brought::Hole),
            false => Ok(Brought::Damaged),
        },
        _ => brought.map(|()| Brought::All),
    }
}
