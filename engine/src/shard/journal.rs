//! The journal of this shard: its file, and the turns in which logs get what it holds.
//!
//! The file is made when it is first needed, and read at each start from then on, before any log is opened. Which batches go
//! there is decided in `partition/journaling`.
//!
//! **Invariant:** what a journal holds belongs to the shard that owns the logs. So a journal has the number of shards in its
//! name, and one of another number is emptied and removed before any log is opened.

use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_model::{LeaderEpoch, LogId, ShardCount, ShardId};
use millrace_runtime::{blocking, random, sleep};
use millrace_storage::disk::ShardDisk;
use millrace_storage::{JournalPlan, Storage};

use super::Shard;
use super::opening::remove_files;
use super::partitions::RETRY_AFTER;
use crate::clock;
use crate::data_dir::admit_journals;
use crate::join::Together;
use crate::partition::Journaling;

/// The most that a journal holds for logs that have yet to get it, and the part of `shard.memory.bytes` that it is at most,
/// for it is in memory as well.
const MOST_HELD: usize = 24 << 20;
const PART_OF_MEMORY: usize = 4;

/// Chunks in a file. Three of them have room for all that is held, so that headers and padding have theirs, and more than half
/// stays free: 64 MiB, or less where there is less memory.
const CHUNKS: u32 = 8;
const CHUNKS_HELD: usize = 3;

/// Bytes of a block, and the fewest blocks of a chunk: twice the longest write.
const BLOCK_LEN: usize = 4096;
const LEAST_CHUNK_BLOCKS: usize = 128;

/// A journal counts as filled when less than this part of its file can be written.
const FREE_PART: f64 = 0.25;

/// So many logs get what is held for them at a time, so that the device can do with one flush for all of them.
const GROUP: usize = 16;

/// Pauses are taken for so many logs together that they are worth a timer.
const LEAST_PAUSE: Duration = Duration::from_millis(20);

/// What a journal holds is counted run by run, so not more often than this.
const COUNT_AGAIN: Duration = Duration::from_millis(100);

/// A journal that could not be made is tried again after so long.
const MAKE_AGAIN: Duration = Duration::from_secs(60);

/// Names of journals are `1000 * shards + shard`.
const NAMES: u32 = 1000;

/// A journal cannot be read, in which there may be records that were acknowledged.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}; the journal may hold acknowledged records that are nowhere else, so the broker does not start without it. Restore the \
     file, or move it away if it cannot be restored: what only it had is lost then"
)]
pub struct JournalError(String);

impl JournalError {
    fn of(error: impl std::fmt::Display) -> Self {
        Self(error.to_string())
    }
}

/// The journal of a shard where there are so many.
fn name(shard: ShardId, shards: ShardCount) -> u32 {
    NAMES * u32::from(shards.get()) + u32::from(shard.0)
}

/// The most that the journal of a shard holds which has so much memory for producers.
fn most_held(memory: usize) -> usize {
    MOST_HELD.min(memory / PART_OF_MEMORY)
}

fn plan(epoch: LeaderEpoch, memory: usize) -> JournalPlan {
    let chunk_blocks = (most_held(memory) / CHUNKS_HELD / BLOCK_LEN).max(LEAST_CHUNK_BLOCKS);
    JournalPlan {
        chunk_blocks: u32::try_from(chunk_blocks).expect("it is bounded"),
        chunks: CHUNKS,
        id: random(),
        epoch: epoch.0,
    }
}

/// Brings into their logs what the journals of another number of shards hold, and removes them. Before any log is opened.
pub(crate) async fn drain_others(
    storage: &Storage<ShardDisk>,
    shards: ShardCount,
) -> Result<(), JournalError> {
    let journals = storage.journals().await.map_err(JournalError::of)?;
    let is_other = |journal: &u32| journal / NAMES != u32::from(shards.get());
    for journal in journals.into_iter().filter(is_other) {
        let drained = storage.drain_journal(journal, clock::timestamp()).await;
        let drained = drained.map_err(JournalError::of)?;
        tracing::info!(
            journal,
            logs = drained.logs,
            "the records of a journal of another number of cores are in their logs"
        );
        if drained.is_damaged {
            tracing::error!(
                journal,
                "the journal is damaged: records that were acknowledged may be missing"
            );
        }
        if drained.damaged.is_empty() {
            storage
                .remove_journal(journal)
                .await
                .map_err(JournalError::of)?;
            continue;
        }
        for log in &drained.damaged {
            tracing::error!(journal, %log, "the log is damaged, so the journal keeps the records that follow there");
        }
    }
    Ok(())
}

/// Opens the journal of a shard if there is one, before any log is opened.
pub(crate) async fn open(
    storage: &Storage<ShardDisk>,
    (shard, shards): (ShardId, ShardCount),
    epoch: LeaderEpoch,
) -> Result<(), JournalError> {
    let plan = plan(epoch, 0);
    let name = name(shard, shards);
    let journals = storage.journals().await.map_err(JournalError::of)?;
    if !journals.contains(&name) {
        return Ok(());
    }
    let found = storage.open_journal(name, &plan).await;
    let found = found.map_err(JournalError::of)?;
    if found.is_damaged {
        tracing::error!(
            journal = name,
            "the journal is damaged: records that were acknowledged may be missing, and logs that \
             lack some before others are read-only from there on"
        );
    } else if found.runs > 0 {
        tracing::info!(
            journal = name,
            batches = found.runs,
            "the journal holds records that may not be in their logs yet"
        );
    }
    Ok(())
}

/// Makes the journal when it is first missed, for ever.
pub(super) async fn make(shard: Rc<Shard>) {
    let journaling = Rc::clone(&shard.replicas().journaling);
    loop {
        let wanted = journaling.wanted();
        if !journaling.is_wanted() {
            wanted.await;
            continue;
        }
        match make_now(&shard).await {
            Ok(()) => {
                tracing::info!("small batches of many partitions go through a journal from now on");
                return journaling.opened();
            }
            Err(error) => {
                tracing::warn!(error, "no journal can be made, each log goes on for itself");
                sleep(MAKE_AGAIN).await;
                journaling.not_opened();
            }
        }
    }
}

async fn make_now(shard: &Shard) -> Result<(), String> {
    let directory = shard.config().data_dir.clone();
    let admitted = blocking(move || admit_journals(&directory)).await;
    admitted.map_err(|error| error.to_string())?;
    let name = name(shard.id, shard.shards);
    let plan = plan(shard.epoch, shard.budget.limit());
    let made = shard.storage.open_journal(name, &plan).await;
    made.map(drop).map_err(|error| error.to_string())
}

/// Brings what the journal holds into the logs, for ever: each in its turn, and all sooner when there is little room left. While
/// nothing is held there is no timer.
pub(super) async fn destage(shard: Rc<Shard>) {
    let journaling = Rc::clone(&shard.replicas().journaling);
    let mut counted = None;
    loop {
        let holds = journaling.holds();
        if journaling.held_logs() == 0 {
            journaling.fill(false);
            counted = None;
            holds.await;
            continue;
        }
        let begun = millrace_runtime::now();
        counted.take_if(|(at, _): &mut (Instant, f64)| begun - *at >= COUNT_AGAIN);
        let (_, filled) = *counted.get_or_insert_with(|| (begun, shard.filled()));
        journaling.fill(filled >= 1.0);
        let pause = journaling.pause(filled);
        let group = LEAST_PAUSE.as_secs_f64() / pause.as_secs_f64().max(1e-9);
        let group = (group.ceil() as usize).clamp(1, GROUP);
        destage_next(&journaling, group).await;
        let wait = pause * u32::try_from(group).expect("a group is small");
        sleep(wait.saturating_sub(millrace_runtime::elapsed(begun))).await;
    }
}

async fn destage_next(journaling: &Journaling, count: usize) {
    let next = std::iter::from_fn(|| journaling.next_held()).take(count);
    let next: Vec<_> = next.collect();
    Together::new(next.iter().map(|partition| partition.destage())).await;
}

/// Opens the logs of which the last life of the broker has left something in the journal, one after the other, so that its
/// file comes free whoever uses them.
pub(super) async fn bring_in_the_rest(shard: Rc<Shard>) {
    // Before that nobody knows which logs are this broker's.
    shard.joined().wait().await;
    let mut left = shard.storage.journal_logs();
    while !left.is_empty() {
        let mut again = Vec::new();
        for log in left {
            if !shard.bring_in(log).await {
                again.push(log);
            }
        }
        left = again;
        if !left.is_empty() {
            sleep(RETRY_AFTER).await;
        }
    }
}

impl Shard {
    /// Brings what the journal holds of a log there. Whether nothing is left to do, or nothing can be done.
    async fn bring_in(self: &Rc<Self>, log: LogId) -> bool {
        if !self.metadata.is_held(log) {
            if !self.partitions.is_in_use(log) {
                // There are no files any more, or they go now; and the journal forgets it.
                remove_files(self, log).await;
            }
            return true;
        }
        match self.replica(log).await {
            Ok(partition) => {
                partition.destage().await;
                true
            }
            // It was told why.
            Err(_) => false,
        }
    }

    /// The part of what the journal may hold that it holds.
    fn filled(&self) -> f64 {
        let Some(stats) = self.storage.journal_stats() else {
            return 0.0;
        };
        let most = most_held(self.budget.limit()).max(1);
        let held = stats.held_bytes as f64 / most as f64;
        let taken = 1.0 - f64::from(stats.free_blocks) / f64::from(stats.blocks.max(1));
        held.max(taken / (1.0 - FREE_PART))
    }

    /// Brings into the logs all that the journal holds, for an orderly stop: the next start finds it empty.
    pub(super) async fn empty_journal(self: &Rc<Self>) {
        let begun = millrace_runtime::now();
        for log in self.storage.journal_logs() {
            if millrace_runtime::elapsed(begun) > self.config().shutdown_timeout.0 {
                // Right after a crash there may be many that nobody has opened yet. The next start reads what is left.
                break;
            }
            if let Ok(partition) = self.replica(log).await {
                // A failure latches the log and says so.
                let _ = partition.log().vouch().await;
            }
        }
        match self.storage.close_journal(clock::timestamp()).await {
            Ok(true) => {}
            Ok(false) => tracing::debug!("the journal is not empty"),
            Err(error) => {
                tracing::warn!(%error, "the journal is not closed, and read at the next start")
            }
        }
        self.storage.leave_journal();
    }
}
