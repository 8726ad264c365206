//! Stores the high watermarks of a shard's logs, and checks an only replica against them.

use std::rc::Rc;

use millrace_model::{ErrorCode, LogId, Offset};
use millrace_replication::Rejection;

use crate::partition::{Directory, Partition, PartitionLog};
use crate::shard::Shard;
use crate::tasks;

/// Loads a directory's high watermarks, unless they are loaded.
pub(in crate::shard) async fn load(shard: &Shard, directory: &Directory) {
    if directory.high_watermarks.borrow().is_none() {
        let loaded = directory
            .storage()
            .load_high_watermarks(shard.id(), |log| shard.owns(log))
            .await;
        directory.high_watermarks.borrow_mut().get_or_insert(loaded);
    }
}

/// Forgets a removed log. A restored topic has the same ID, and begins with empty logs.
pub(in crate::shard) async fn forget(shard: &Shard, directory: &Directory, log: LogId) {
    load(shard, directory).await;
    set(directory, log, Offset::ZERO);
}

/// Changes a loaded entry in memory.
fn set(directory: &Directory, log: LogId, offset: Offset) {
    if directory.stored_high_watermark(log) != offset
        && let Some(entries) = directory.high_watermarks.borrow_mut().as_mut()
    {
        entries.insert(log, offset);
        directory.high_watermarks_changed.set(true);
    }
}

/// Reports the records that an only replica lacks at its end, and continues after them. A tiered
/// log must have been compared with its bucket.
pub(in crate::shard) async fn check_end(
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
    millrace_log::error!(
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
pub(in crate::shard) fn store_all(shard: &Rc<Shard>) {
    for directory in shard.directories().online() {
        let (shard, directory) = (Rc::clone(shard), Rc::clone(directory));
        tasks::background(async move { store(&shard, &directory).await });
    }
}

/// Stores a directory's high watermarks if they have changed.
pub(in crate::shard) async fn store(shard: &Shard, directory: &Directory) {
    if shard.joined().raised().is_none()
        || directory.is_stalled()
        || directory.is_storing.replace(true)
    {
        return;
    }
    let update = |partition: Rc<Partition>| {
        // The entry is the only evidence that such a log has lost its end.
        let may_be_short = partition.is_faulty() || partition.awaits_comparison();
        if partition.directory().index() == directory.index() && !may_be_short {
            // After a restart, a replica does not know the high watermark at first.
            let stored = directory.stored_high_watermark(partition.id());
            let high_watermark = partition.last_high_watermark().max(stored);
            set(
                directory,
                partition.id(),
                high_watermark.min(partition.log().durable_end()),
            );
        }
    };
    shard.pace().for_each(shard.open_partitions(), update).await;
    let changed = &directory.high_watermarks_changed;
    if let Some(entries) = directory.high_watermarks.borrow_mut().as_mut() {
        let len = entries.len();
        // If an unexplained log is assigned again, its entry shows which records were committed.
        let is_removed = |log| !shard.metadata.has_replica(log) && shard.removed_at(log).is_some();
        entries.retain(|log, offset| *offset > Offset::ZERO && !is_removed(*log));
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
            millrace_log::warn!(%error, "cannot store the high watermarks");
        }
    }
    directory.is_storing.set(false);
}
