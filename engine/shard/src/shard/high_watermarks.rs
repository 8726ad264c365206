//! Stores the high watermarks of a shard's logs, and checks an only replica against them.

use std::rc::Rc;
use std::time::Duration;

use millrace_model::{ErrorCode, LogId, Offset};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_storage::StoredHighWatermark;

use crate::partition::{Directory, Partition, PartitionLog};
use crate::shard::Shard;
use crate::tasks;

/// The released logger name of this module.
const LOGGER: &str = "millrace_engine::shard::recovery::high_watermarks";

/// One write covers the partitions that lose a replica within this time.
const STORE_DELAY: Duration = Duration::from_millis(50);

/// Loads a directory's high watermarks, unless they are loaded.
pub(super) async fn load(shard: &Shard, directory: &Directory) {
    if directory.high_watermarks.borrow().is_none() {
        let loaded = directory
            .storage()
            .load_high_watermarks(shard.id(), |log| shard.owns(log))
            .await;
        directory.high_watermarks.borrow_mut().get_or_insert(loaded);
    }
}

/// Forgets a removed log. A restored topic has the same ID, and begins with empty logs.
pub(super) async fn forget(shard: &Shard, directory: &Directory, log: LogId) {
    load(shard, directory).await;
    set(directory, log, StoredHighWatermark::default());
}

/// Changes a loaded entry in memory.
fn set(directory: &Directory, log: LogId, entry: StoredHighWatermark) {
    if directory.high_watermark_entry(log).unwrap_or_default() != entry
        && let Some(entries) = directory.high_watermarks.borrow_mut().as_mut()
    {
        entries.insert(log, entry);
        directory.high_watermarks_changed.set(true);
    }
}

/// Reports the records that an only replica lacks at its end, and continues after them. A tiered
/// log must have been compared with its bucket.
pub(super) async fn check_end(
    directory: &Directory,
    name: &str,
    log: &PartitionLog,
) -> Result<(), Rejection> {
    let (from, end) = (
        log.accepted_end(),
        directory.stored_high_watermark(log.id()),
    );
    if from >= end || log.is_latched() {
        return Ok(());
    }
    millrace_log::tracing::error!(
        target: LOGGER,
        partition = name,
        from = from.0,
        to = end.0 - 1,
        "acknowledged records are lost because their files are missing or older, and no other replica has them"
    );
    log.skip_missing_end(end).await.map_err(|error| {
        Rejection::new(
            ErrorCode::KafkaStorageError,
            format!("the log of {name} lacks its last records: {error}"),
        )
    })
}

/// Stores the high watermarks of all directories in the background.
pub(super) fn store_all(shard: &Rc<Shard>) {
    for directory in shard
        .directories()
        .online()
        .filter(|it| !it.is_storing.get())
    {
        let (shard, directory) = (Rc::clone(shard), Rc::clone(directory));
        tasks::background(async move { store(&shard, &directory).await });
    }
}

/// Stores the high watermarks soon if a partition has too few in-sync replicas. Until it has enough
/// again, a restarted replica can serve only the records below its stored one.
pub(super) fn store_if_below_min_in_sync(shard: &Rc<Shard>, log: LogId) {
    let Some(partition) = shard.open_partition(log) else {
        return;
    };
    let min = partition.log().settings().min_insync_replicas as usize;
    let state = shard.metadata.partition(log);
    let directory = partition.directory();
    if !state.is_ok_and(|it| it.replicas.len() > 1 && it.in_sync.len() < min.min(it.replicas.len()))
        || directory.is_store_requested.replace(true)
    {
        return;
    }
    let shard = Rc::clone(shard);
    tasks::background(async move {
        sleep(STORE_DELAY).await;
        directory.is_store_requested.set(false);
        store(&shard, &directory).await;
    });
}

/// Stores a directory's high watermarks if they have changed.
pub(super) async fn store(shard: &Shard, directory: &Directory) {
    // A write in progress may have older ones.
    while directory.is_storing.get() && !directory.is_stalled() {
        sleep(STORE_DELAY).await;
    }
    if shard.joined().raised().is_none() || directory.is_stalled() {
        return;
    }
    directory.is_storing.set(true);
    let update = |partition: Rc<Partition>| {
        // The entry is the only evidence that such a log has lost its end.
        let may_be_short = partition.is_faulty() || partition.candidate().awaits_comparison();
        if partition.directory().index() == directory.index() && !may_be_short {
            let stored = directory
                .high_watermark_entry(partition.id())
                .unwrap_or_default();
            let entry = stored.updated(partition.log(), partition.last_high_watermark());
            set(directory, partition.id(), entry);
        }
    };
    shard.pace().for_each(shard.open_partitions(), update).await;
    let changed = &directory.high_watermarks_changed;
    if let Some(entries) = directory.high_watermarks.borrow_mut().as_mut() {
        let len = entries.len();
        // If an unexplained log is assigned again, its entry shows which records were committed.
        let is_removed = |log| {
            !shard.metadata.has_replica(log) && shard.deleted_logs().removed_at(log).is_some()
        };
        entries.retain(|log, entry| entry.offset > Offset::ZERO && !is_removed(*log));
        changed.set(changed.get() || entries.len() < len);
    }
    if changed.get() && shard.directories().check_mounted(directory).await.is_ok() {
        changed.set(false);
        let entries = directory
            .high_watermarks
            .borrow()
            .clone()
            .unwrap_or_default();
        if let Err(error) = directory
            .storage()
            .store_high_watermarks(shard.id(), &entries)
            .await
        {
            changed.set(true);
            millrace_log::tracing::warn!(target: LOGGER, %error, "cannot store the high watermarks");
        }
    }
    directory.is_storing.set(false);
}
