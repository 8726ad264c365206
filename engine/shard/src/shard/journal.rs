//! The shard's journal in each directory: creates and opens it, and destages its batches.
//!
//! The file is created when it is first needed, or when many logs are new. From then on it is read
//! at every start, before any log is opened. `partition/journaling` decides which batches go to it.
//!
//! **Invariant:** a journal's contents belong to the shards that own the logs. The journal's number
//! therefore includes the shard count, and journals for another count are drained and removed
//! before any log is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_config::data_dir::DirectorySet;
use millrace_macros::boxed;
use millrace_model::{ErrorCode, LeaderEpoch, LogId, ShardId, TopicId, is_internal_topic};
use millrace_replication::Rejection;
use millrace_runtime::{random, sleep};
use millrace_storage::{JournalGrowth, JournalPlan, LayoutFeature};

use super::Shard;
use super::opening::remove_files_in;
use super::partitions::RETRY_AFTER;
use crate::clock;
use crate::join::JoinAll;
use crate::partition::{
    Directory, DirectoryParts, FULL_SPEED_FILL, JournalGroup, Journaling, Partition, partition_name,
};

/// Maximum bytes not yet destaged. They are also kept in memory, so they are further limited to
/// `shard.memory.bytes` divided by `MEMORY_DIVISOR`.
const MAX_PENDING_BYTES: usize = 24 << 20;
const MEMORY_DIVISOR: usize = 4;

/// Chunks per shard. Three of them fit all pending data, which leaves room for headers and padding and
/// keeps more than half free. They have 64 MiB, or less with less memory.
const CHUNKS: u32 = 8;
const PENDING_CHUNKS: usize = 3;

/// The block size, and the minimum blocks per chunk: twice the largest write of one shard.
const BLOCK_LEN: usize = 4096;
const MIN_CHUNK_BLOCKS: usize = 128;

/// A journal counts as full when less than this fraction of its file is free.
const MIN_FREE_FRACTION: f64 = 0.25;

/// Maximum logs destaged concurrently, so that one device flush can cover all of them.
const MAX_CONCURRENT_DESTAGES: usize = 16;

/// Below this fill level, a log that has written since it was queued skips its turn.
const MAX_POSTPONING_FILL: f64 = 0.5;

/// Logs are destaged in groups so that each pause is at least this long and worth a timer.
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// Minimum interval between fill level computations, which iterate over all runs.
const RECOUNT_INTERVAL: Duration = Duration::from_millis(100);

/// The journals are created in advance once new topics have brought this many logs for each of them,
/// if they take only a small part of the free space.
const MANY_LOGS: usize = 64;

/// Retry delay after the journal could not be created.
const CREATE_RETRY_DELAY: Duration = Duration::from_secs(60);

/// A file has chunks for each shard that shares it. It is written in full when it is created, and
/// read after a crash, so shards beyond this number get only what the device writes within
/// `CREATION_TIME`, and only while the file is a small part of the free space.
const GUARANTEED_SHARES: u8 = 4;
const CREATION_TIME: Duration = Duration::from_millis(500);
const FREE_SPACE_DIVISOR: u64 = 100;

/// A journal that may contain acknowledged records cannot be read.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}; the journal may hold the only copy of acknowledged records, so the broker does not start without it. Restore the file if you can. If you move it away, replicated partitions copy their records from other brokers, and partitions with one replica lose them"
)]
pub struct JournalError(pub String);

impl JournalError {
    fn from_error(error: impl std::fmt::Display) -> Self {
        Self(error.to_string())
    }
}

/// Returns the maximum pending bytes for a shard with this much producer memory.
fn max_pending_bytes(memory: usize) -> usize {
    MAX_PENDING_BYTES.min(memory / MEMORY_DIVISOR)
}

fn plan(group: &JournalGroup, epoch: LeaderEpoch, memory: usize) -> JournalPlan {
    let chunk_blocks =
        (max_pending_bytes(memory) / PENDING_CHUNKS / BLOCK_LEN).max(MIN_CHUNK_BLOCKS);
    JournalPlan {
        chunk_blocks: u32::try_from(chunk_blocks).expect("the value is bounded"),
        chunks: CHUNKS * u32::from(group.members().min(GUARANTEED_SHARES)),
        growth: None,
        id: random(),
        epoch: epoch.0,
    }
}

/// Drains the journals of other shard counts, and those under another journal's name, into their logs
/// and removes them. Must run before any log is opened.
///
/// If any partitions have copies `to_compare`, it drains all journals, so that each copy has a folder.
#[boxed]
pub async fn drain_others(
    directory: &DirectoryParts,
    set: &DirectorySet,
    to_compare: &BTreeSet<LogId>,
) -> Result<(), JournalError> {
    let (storage, group) = (&directory.storage, &directory.journal);
    let is_placed_here = |log: LogId| {
        set.directory_of(log) == Some(directory.state.index()) || to_compare.contains(&log.parent())
    };
    let journals = storage.journals().await.map_err(JournalError::from_error)?;
    let mut undrained = BTreeMap::new();
    for journal in journals {
        if group.is_current(journal) && to_compare.is_empty() {
            let log = storage.any_log_in_journal(journal).await;
            let Some(log) = log.filter(|it| !group.belongs_in(*it, journal)) else {
                continue;
            };
            millrace_log::error!(journal, %log, "the journal is misplaced: it has the records of logs that use another one");
        }
        let drained = storage
            .drain_journal(journal, clock::timestamp(), is_placed_here)
            .await;
        let drained = drained.map_err(|error| {
            JournalError(format!("the journal {journal} cannot be moved to its logs: {error}; if the number of shards has changed, remove that cause or start with the earlier number"))
        })?;
        millrace_log::info!(
            journal,
            logs = drained.logs,
            recreated = drained.recreated.len(),
            dropped = drained.deleted.len(),
            "moved the records of a journal to their logs, because of other shards, another release or copies to compare"
        );
        if let Some(log) = drained.recreated.first() {
            let logs = drained.recreated.len();
            millrace_log::warn!(journal, logs, first = %log, "logs without a folder are recreated from the journal, and removed again if they were deleted, reassigned or moved; otherwise, unless they were new at a crash, any records that were only in their folders are lost");
        }
        report_foreign_runs(journal, drained.foreign_runs);
        if drained.is_damaged {
            millrace_log::error!(
                journal,
                "the journal is damaged: records that were acknowledged may be missing"
            );
        }
        if drained.damaged.is_empty() {
            storage
                .remove_journal(journal)
                .await
                .map_err(JournalError::from_error)?;
            continue;
        }
        for log in &drained.damaged {
            millrace_log::error!(journal, %log, "the log is damaged, so its later records remain in the journal");
            undrained.insert(*log, journal);
        }
    }
    directory.state.set_undrained_logs(undrained);
    Ok(())
}

/// Keeps a log closed while a journal that could not be drained may have the only copy of its
/// records, because it would assign their offsets again.
pub(super) async fn check_drained(
    shard: &Rc<Shard>,
    directory: &Directory,
    id: LogId,
) -> Result<(), Rejection> {
    let Some(journal) = directory.state().undrained_journal(id) else {
        return Ok(());
    };
    if Box::pin(has_complete_replica(shard, id)).await {
        return Ok(());
    }
    let name = partition_name(&shard.metadata.name(id.topic), id);
    let file = directory.state().path().join(format!("journal/{journal}"));
    let message = format!(
        "the log of {name} cannot be opened: its files are damaged, missing or misplaced, and {} has records for it from another number of shards that no available replica is known to have; restore the files, start with that number of shards, or move the journal away to give up those records",
        file.display()
    );
    millrace_log::error!(partition = %name, "{message}");
    Err(Rejection::new(ErrorCode::KafkaStorageError, message))
}

/// Returns whether another replica that is in sync or eligible has opened its log. Reaching the
/// stored high watermark is not enough, because the journal's records can be more recent.
async fn has_complete_replica(shard: &Rc<Shard>, id: LogId) -> bool {
    let Some(replicas) = shard.replicas().other_replicas.get() else {
        return false;
    };
    for replica in replicas.of(id) {
        if replica.is_complete
            && replica.is_online
            && replicas.describe(replica.broker, id).await.is_some()
        {
            return true;
        }
    }
    false
}

fn report_foreign_runs(journal: u32, batches: usize) {
    if batches > 0 {
        millrace_log::error!(
            journal,
            batches,
            "the journal belongs to another broker, so its records are ignored; acknowledged records may be missing"
        );
    }
}

/// Opens a shard's journal if it exists. Must run before any log is opened.
#[boxed]
pub async fn open(
    directory: &DirectoryParts,
    set: &DirectorySet,
    shard: ShardId,
    epoch: LeaderEpoch,
) -> Result<(), JournalError> {
    let (storage, group) = (&directory.storage, &directory.journal);
    let plan = plan(group, epoch, 0);
    let number = group.number();
    let journals = storage.journals().await.map_err(JournalError::from_error)?;
    if journals.iter().any(|it| !group.is_current(*it)) {
        storage.record_undrained_journal();
    }
    if !journals.contains(&number) {
        return Ok(());
    }
    let owns = |log: LogId| log.shard(group.shards()) == shard;
    let existing = storage
        .share_journal(number, &plan, &group.file, owns)
        .await;
    let existing = existing.map_err(JournalError::from_error)?;
    for log in storage.journal_logs() {
        // A log that has moved took its entries with it.
        if set.directory_of(log) != Some(directory.state.index()) {
            storage
                .remove_log(log)
                .await
                .map_err(JournalError::from_error)?;
        }
    }
    report_foreign_runs(number, existing.foreign_runs);
    if existing.is_damaged {
        millrace_log::error!(
            journal = number,
            "the journal is damaged: acknowledged records may be missing, and logs with a gap are read-only from the gap on"
        );
    } else if existing.runs > 0 {
        millrace_log::info!(
            journal = number,
            batches = existing.runs,
            "the journal holds records that may not be in their logs yet"
        );
    }
    Ok(())
}

/// Waits until a journal is first needed and creates it, retrying until that succeeds.
pub(super) async fn create(shard: Rc<Shard>, directory: Rc<Directory>) {
    let journaling = shard.journals().journaling(&directory);
    loop {
        let requested = journaling.file_requested();
        if !journaling.is_requested() {
            requested.await;
            continue;
        }
        match create_now(&shard, &directory).await {
            Ok(()) => {
                millrace_log::info!(
                    "small batches of many partitions go through a journal from now on"
                );
                return journaling.record_opened();
            }
            Err(error) => {
                millrace_log::warn!(
                    error,
                    "cannot create a journal; logs continue to write directly"
                );
                journaling.end_file_wait();
                sleep(CREATE_RETRY_DELAY).await;
                journaling.record_open_failure();
            }
        }
    }
}

async fn create_now(shard: &Shard, directory: &Directory) -> Result<(), String> {
    let directories = shard.directories();
    let raised = directories.prepare_layout(LayoutFeature::InitialGeneration);
    raised.await.map_err(|rejection| rejection.message)?;
    let (group, storage) = (directory.journal(), directory.storage());
    let owns = |log: LogId| log.shard(group.shards()) == shard.id();
    let mut plan = plan(group, shard.info.epoch(), shard.budget().limit());
    let share_bytes = u64::from(CHUNKS * plan.chunk_blocks) * BLOCK_LEN as u64;
    let full_bytes = share_bytes * u64::from(group.members());
    plan.growth = directory.state().space().map(|space| JournalGrowth {
        max_bytes: full_bytes.min(space.usable / FREE_SPACE_DIVISOR),
        max_time: CREATION_TIME,
        started_at: millrace_runtime::now(),
        elapsed: millrace_runtime::elapsed,
    });
    let created = storage
        .share_journal(group.number(), &plan, &group.file, owns)
        .await;
    created.map_err(|error| error.to_string())?;
    // A journal below the mount point of a missing disk would never be read.
    let mounted = shard.directories().check_mounted(directory).await;
    mounted.map_err(|rejection| rejection.message)
}

/// Destages the journal to the logs in turn, faster as it fills. Never returns, and sets
/// no timer while the journal is empty.
pub(super) async fn destage(shard: Rc<Shard>, directory: Rc<Directory>) {
    let journaling = shard.journals().journaling(&directory);
    let mut last_count = None;
    loop {
        let queued = journaling.destage_queued();
        if journaling.journaled_logs() == 0 {
            journaling.set_full(false);
            last_count = None;
            queued.await;
            continue;
        }
        let started_at = millrace_runtime::now();
        last_count.take_if(|(at, _): &mut (Instant, f64)| started_at - *at >= RECOUNT_INTERVAL);
        let (_, filled) = *last_count
            .get_or_insert_with(|| (started_at, shard.journals().fill_level(&directory)));
        journaling.set_full(filled >= 1.0);
        let pause = journaling.pause(filled);
        let group = MIN_PAUSE.as_secs_f64() / pause.as_secs_f64().max(1e-9);
        let group = (group.ceil() as usize).clamp(1, MAX_CONCURRENT_DESTAGES);
        destage_next(&journaling, group, filled).await;
        let wait = pause * u32::try_from(group).expect("a group is small");
        sleep(wait.saturating_sub(millrace_runtime::elapsed(started_at))).await;
    }
}

async fn destage_next(journaling: &Journaling, count: usize, filled: f64) {
    let has_slack = filled < MAX_POSTPONING_FILL;
    let next = std::iter::from_fn(|| journaling.next_to_destage()).take(count);
    // A busy log makes large writes of its own, and another one would only add a block.
    let (busy, next): (Vec<_>, Vec<_>) =
        next.partition(|it| has_slack && it.journal().is_destaged());
    busy.iter()
        .for_each(|partition| partition.journal().queue_if_journaled());
    let destage = async |partition: &Rc<Partition>| match filled < FULL_SPEED_FILL {
        true => partition.journal().destage_in_turn().await,
        // A full journal would cost the producers more.
        false => partition.journal().destage().await,
    };
    JoinAll::new(next.iter().map(destage)).await;
}

/// Opens, one at a time, the logs that have journal entries from before the restart, so that the
/// journal's space is freed even if no client uses them.
pub(super) async fn destage_remaining_logs(shard: Rc<Shard>, directory: Rc<Directory>) {
    // Until then, the broker does not know which logs it owns.
    shard.joined().wait().await;
    let mut remaining = directory.storage().journal_logs();
    while !remaining.is_empty() && directory.is_online() {
        let mut to_retry = Vec::new();
        for log in remaining {
            if !shard.journals().destage_log(&directory, log).await {
                to_retry.push(log);
            }
        }
        remaining = to_retry;
        if !remaining.is_empty() {
            sleep(RETRY_AFTER).await;
        }
    }
}

/// The shard's journals, one in each directory.
#[derive(Clone, Copy)]
pub(super) struct ShardJournals<'a> {
    pub(super) shard: &'a Rc<Shard>,
}

impl ShardJournals<'_> {
    /// Returns a directory's journaling. Also creates the replica context, so that the replicas'
    /// clock starts with the shard instead of its first partition.
    fn journaling(self, directory: &Directory) -> Rc<Journaling> {
        self.shard.replicas();
        Rc::clone(&directory.journaling)
    }

    /// Has the journals created once many logs are new, because that takes longer than their first
    /// batches should wait.
    pub(super) fn topic_created(self, id: TopicId) {
        let (shard, directories) = (self.shard, self.shard.directories());
        if !shard.membership.is_registered() || is_internal_topic(&shard.metadata.name(id)) {
            return;
        }
        let count = {
            let cluster = shard.metadata.cluster();
            let logs = cluster.topic(id).into_iter().flat_map(|it| it.logs());
            logs.filter(|(log, _)| shard.metadata.has_replica(*log))
                .count()
        };
        for directory in directories.online() {
            let (group, journaling) = (directory.journal(), &directory.journaling);
            let journals = directories.all().len() * usize::from(group.journals());
            if journaling.count_assigned_logs(count) < MANY_LOGS * journals {
                continue;
            }
            let plan = plan(group, shard.info.epoch(), shard.budget().limit());
            let bytes = u64::from(plan.chunks * plan.chunk_blocks) * BLOCK_LEN as u64;
            let space = directory.state().space();
            if space.is_some_and(|it| bytes <= it.usable / FREE_SPACE_DIVISOR) {
                journaling.request_file();
            }
        }
    }

    /// Destages a log's journal entries. Returns `false` if this should be retried.
    async fn destage_log(self, directory: &Directory, log: LogId) -> bool {
        if !self.shard.metadata.has_replica(log) {
            if !self.shard.deleted_logs().is_explained(directory, log).await {
                let is_done = self.destage_unexplained(directory, log).await;
                // Reports the log, which may have had no folder until now.
                self.shard.deleted_logs().remove_unopened(&[log]);
                return is_done;
            }
            if !self.shard.partitions.is_in_use(log) && !self.shard.metadata.has_replica(log) {
                // Remove any remaining files. This also drops the log's journal entries.
                remove_files_in(self.shard, directory, log).await;
            }
            return true;
        }
        if self
            .shard
            .directories()
            .of(log)
            .is_some_and(|it| it.index() != directory.index())
        {
            directory.storage().forget_moved_log(log);
            return true;
        }
        match self.shard.replica(log).await {
            Ok(partition) => {
                partition.journal().destage().await;
                true
            }
            // The error is already logged.
            Err(_) => false,
        }
    }

    /// Completes the files of a log that is kept without being served.
    pub(super) async fn destage_unexplained(self, directory: &Directory, log: LogId) -> bool {
        if self.shard.partitions.is_in_use(log) {
            return false;
        }
        self.shard.partitions.block_opening(log);
        let opening =
            directory
                .storage()
                .open_log(log, Rc::default(), LeaderEpoch(0), clock::timestamp());
        let is_done = match Box::pin(opening).await {
            Ok((opened, _)) => opened.has_damage() || opened.confirm_last_write().await.is_ok(),
            Err(_) => false,
        };
        self.shard.partitions.finish_removal(log);
        is_done
    }

    /// Returns the number of equal shares into which the memory for pending batches is divided.
    fn shares(self) -> usize {
        let in_use = self
            .shard
            .directories()
            .online()
            .filter(|it| it.journaling.journaled_logs() > 0);
        in_use.count().max(1)
    }

    /// Returns the journal's fill level as a fraction of its limit.
    fn fill_level(self, directory: &Directory) -> f64 {
        let Some(stats) = directory.storage().journal_stats() else {
            return 0.0;
        };
        let max = (max_pending_bytes(self.shard.budget().limit()) / self.shares()).max(1);
        let memory_fill = stats.held_bytes as f64 / max as f64;
        let file_fill = 1.0 - f64::from(stats.free_blocks) / f64::from(stats.blocks.max(1));
        memory_fill.max(file_fill / (1.0 - MIN_FREE_FRACTION))
    }

    /// Destages the whole journal during an orderly shutdown, so that the next start finds it
    /// empty.
    pub(super) async fn drain(self, directory: &Directory) {
        if !directory.is_online() {
            return directory.storage().leave_journal();
        }
        let started_at = millrace_runtime::now();
        for log in directory.storage().journal_logs() {
            if millrace_runtime::elapsed(started_at) > self.shard.config().shutdown_timeout.0 {
                // Just after a crash, many logs may still be unopened. The next start reads what is
                // left.
                break;
            }
            if let Ok(partition) = self.shard.replica(log).await {
                // A failure latches the log and is logged there.
                let _ = partition.log().confirm_last_write().await;
            }
        }
        match directory.storage().close_journal(clock::timestamp()).await {
            Ok(true) => {}
            Ok(false) => millrace_log::debug!("the journal is not empty"),
            Err(error) => {
                millrace_log::warn!(%error, "cannot close the journal; it will be read at the next start")
            }
        }
        directory.storage().leave_journal();
    }
}
