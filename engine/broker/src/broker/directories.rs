//! Opens a shard's disks, storages and journals, one for each data directory.
//!
//! An I/O error in the metadata directory prevents the start. Elsewhere it takes that directory
//! offline, which also prevents the start while the placement table is being rebuilt.

use std::sync::Arc;

use millrace_config::config::DiskMode;
use millrace_config::data_dir::{DirectoryState, JournalLogs};
use millrace_shard::partition::DirectoryParts;
use millrace_shard::shard::journal::{self, JournalError};
use millrace_shard::shard::storage;
use millrace_storage::disk::files::{DirectIo, FileDisk, probe};
use millrace_storage::disk::{IoQueue, ShardDisk};

use super::StartError;
use super::lifecycle::ShardInputs;

/// Opens the disk of each directory.
pub(super) async fn open_disks(inputs: &ShardInputs) -> Result<Vec<ShardDisk>, StartError> {
    let mut disks = Vec::new();
    for directory in inputs.directories.all() {
        let mode = inputs.config.disk_mode;
        if directory.failure().is_none() {
            check_direct_io(directory, mode).await?;
        }
        disks.push(ShardDisk::from(match mode {
            DiskMode::Buffered => FileDisk::buffered(),
            DiskMode::Direct => FileDisk::direct(),
        }));
    }
    Ok(disks)
}

async fn check_direct_io(directory: &DirectoryState, mode: DiskMode) -> Result<(), StartError> {
    match probe(directory.path()).await {
        Ok(DirectIo::Rejected(source)) if mode == DiskMode::Direct => {
            let data_dir = directory.path().to_owned();
            return Err(StartError::NoDirectIo { data_dir, source });
        }
        // A full disk can be relieved only by a running broker.
        Err(error) if error.is_full() => {}
        Err(error) if directory.holds_metadata() => return Err(error.into()),
        Err(error) => directory.fail(error.to_string()),
        _ => {}
    }
    Ok(())
}

/// Creates the storage of each directory on its disk.
pub(super) fn assemble(inputs: &ShardInputs, disks: Vec<ShardDisk>) -> Vec<DirectoryParts> {
    let (set, mut all_parts) = (&inputs.directories, Vec::<DirectoryParts>::new());
    if set.has_multiple() {
        millrace_runtime::reserve_threads(disks.len());
    }
    for ((state, journal), mut disk) in set.all().iter().zip(&inputs.journals).zip(disks) {
        let queue = IoQueue::default();
        if set.has_multiple() {
            disk = disk.with_queue(queue.clone());
        }
        let storage = match all_parts.first() {
            None => storage(disk.clone(), &inputs.config, inputs.shards),
            Some(first) => first.storage.sibling(disk.clone(), state.path().to_owned()),
        };
        storage.set_broker(inputs.broker);
        all_parts.push(DirectoryParts {
            state: Arc::clone(state),
            disk,
            queue,
            storage,
            journal: Arc::clone(journal),
            scheduler: Arc::clone(&inputs.schedulers[all_parts.len()]),
        });
    }
    all_parts
}

/// Returns whether any directory has a partition log, with or without a folder.
pub(super) async fn has_logs(directories: &[DirectoryParts]) -> bool {
    for directory in online(directories) {
        if directory.storage.has_logs().await {
            return true;
        }
    }
    false
}

/// Places the journals' logs, and drains the journals of other shard counts. Must run before any shard opens a log.
pub(super) async fn drain_journals(
    inputs: &ShardInputs,
    directories: &[DirectoryParts],
) -> Result<(), StartError> {
    let (set, mut journals) = (&inputs.directories, Vec::new());
    for directory in directories.iter().filter(|_| set.has_multiple()) {
        let mut logs = JournalLogs::new();
        if directory.state.failure().is_none() {
            match directory.storage.logs_in_journals().await {
                Ok(found) => logs = found,
                Err(error) => take_offline(directory, JournalError(error.to_string()))?,
            }
        }
        journals.push(logs);
    }
    let unproven = set.place_journal_logs(&journals)?;
    for directory in online(directories) {
        let drained = journal::drain_others(directory, set, &unproven).await;
        drained.or_else(|error| take_offline(directory, error))?;
    }
    set.dispose_of_copies(&unproven)?;
    Ok(set.check_complete()?)
}

/// Opens the shard's journals.
pub(super) async fn open_journals(
    inputs: &ShardInputs,
    directories: &[DirectoryParts],
) -> Result<(), JournalError> {
    for directory in online(directories) {
        let opened = journal::open(directory, &inputs.directories, inputs.id, inputs.epoch).await;
        opened.or_else(|error| take_offline(directory, error))?;
    }
    Ok(())
}

fn online(directories: &[DirectoryParts]) -> impl Iterator<Item = &DirectoryParts> {
    directories.iter().filter(|it| it.state.failure().is_none())
}

fn take_offline(directory: &DirectoryParts, error: JournalError) -> Result<(), JournalError> {
    if directory.state.holds_metadata() {
        return Err(error);
    }
    directory
        .state
        .fail(format!("a journal cannot be recovered: {}", error.0));
    Ok(())
}
