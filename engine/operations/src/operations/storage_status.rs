//! Collects the state of this broker's data directories, stores and uploads. It does no I/O, so it
//! works while a disk or a store hangs. Directory sizes cover only open logs;
//! [`super::disk`] measures all.

use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

use millrace_latency::storage::{
    BacklogEntry, DirectoryEntry, MoveEntry, StorageDocument, StoreEntry,
};
use millrace_macros::boxed;
use millrace_model::{ShardId, sort};
use millrace_replication::Rejection;
use millrace_replication::cluster::DiskFault;
use millrace_services::ShardServices;
use millrace_services::TieredPartition;
use millrace_services::moves;
use millrace_services::tiering::status::{BacklogCause, TierStatus};
use millrace_shard::clock;
use millrace_shard::partition::{Directory, Partition};
use millrace_shard::shard::Shard;
use millrace_storage::disk::files::Shortages;

use super::directories::is_cordoned;

/// Maximum moves, and maximum backlogs, that a broker lists.
const MAX_LISTED: usize = 100;

/// An upload is overdue this long after the upload interval and the copy lag have passed.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);

/// Returns the state without the lists that name topics.
///
/// # Errors
/// A shard has stopped.
#[boxed]
pub async fn summary(shard: &Rc<Shard>) -> Result<StorageDocument, Rejection> {
    describe(shard, &|_| false).await
}

/// Returns the state, with the moves and backlogs of the topics that the caller may describe.
pub(super) async fn describe(
    shard: &Rc<Shard>,
    may_describe: &dyn Fn(&str) -> bool,
) -> Result<StorageDocument, Rejection> {
    let mut parts = shard.on_all(collect_local).await.into_iter();
    let mut merged = parts.next().expect("a broker has a shard")?;
    for part in parts {
        merge(&mut merged, part?);
    }
    let stalled = merged.backlogs.first().filter(|it| it.stalled);
    merged.tiering.stall_cause = stalled.map(|it| it.cause.clone());
    merged.backlogs.retain(|it| may_describe(&it.topic));
    merged.moves.retain(|it| may_describe(&it.topic));
    Ok(merged)
}

/// The part of shard 0 includes the broker-wide state.
async fn collect_local(shard: Rc<Shard>) -> StorageDocument {
    let mut part = StorageDocument {
        broker: shard.broker().0,
        directories: vec![DirectoryEntry::default(); shard.directories().all().len()],
        ..StorageDocument::default()
    };
    if shard.id() == ShardId(0) {
        part.directories = shard
            .directories()
            .iter()
            .map(|it| directory(&shard, it))
            .collect();
        part.stores = stores(&shard);
        part.tiering.backup_failure = shard.tiering().backup_failure();
    }
    let mut pace = shard.pace();
    for partition in shard.open_partitions() {
        let entry = &mut part.directories[usize::from(partition.directory().index().0)];
        entry.replicas += u64::from(partition.id().companion_kind().is_none());
        entry.log_bytes += partition.log().stats().disk_bytes;
        add_uploads(&mut part, &shard, &partition);
        pace.step().await;
    }
    part.tiering.backlog_bytes += shard.uploads().unopened_backlog_bytes();
    add_moves(&mut part, &shard).await;
    add_reads(&mut part, &shard);
    truncate(&mut part);
    part
}

/// Returns the name of a fault, unless the disk counts as full only for lack of file descriptors.
pub(crate) fn disk_fault_name(fault: Option<DiskFault>) -> Option<&'static str> {
    match fault? {
        DiskFault::Full if Shortages::current().lacks_only_descriptors() => None,
        fault => Some(fault.name()),
    }
}

fn directory(shard: &Shard, directory: &Directory) -> DirectoryEntry {
    let state = directory.state();
    let fault = match shard.directories().all().len() {
        1 => shard.condition().disk,
        _ => state.fault(),
    };
    let name = match state.failure() {
        Some(_) => "offline",
        None => disk_fault_name(fault).unwrap_or("online"),
    };
    let space = state.space();
    DirectoryEntry {
        path: state.path().display().to_string(),
        state: name.to_owned(),
        failure: state.failure().map(str::to_owned),
        cordoned: is_cordoned(shard, directory),
        metadata: state.holds_metadata(),
        total_bytes: space.map(|it| it.total),
        usable_bytes: space.map(|it| it.usable),
        used_bytes: space.map(|it| it.used),
        ..DirectoryEntry::default()
    }
}

fn stores(shard: &Shard) -> Vec<StoreEntry> {
    let entries = shard.tiering().store_statuses().into_iter().map(|it| {
        let foreign = shard
            .tiering()
            .store_rejection()
            .filter(|_| it.name.is_none());
        StoreEntry {
            failure: it
                .rejection
                .or(foreign)
                .or(it.failing_for.and(it.last_error)),
            source: it.name,
            url: it.url,
            puts: it.puts,
            gets: it.gets,
            lists: it.lists,
            deletes: it.deletes,
            errors: it.errors,
            throttled: it.throttled,
            written_bytes: it.bytes_written,
            read_bytes: it.bytes_read,
        }
    });
    entries.collect()
}

fn add_uploads(part: &mut StorageDocument, shard: &Shard, partition: &Partition) {
    let Some(status) = partition
        .upload()
        .status()
        .filter(|_| partition.is_leader())
    else {
        return;
    };
    let totals = &mut part.tiering;
    totals.remote_bytes += status.tier.bytes;
    totals.refusing_partitions += u64::from(status.rejects_appends);
    if let Some(backlog) = backlog(shard, partition, &status) {
        totals.backlog_bytes += backlog.bytes;
        totals.backlog_age_ms = totals.backlog_age_ms.max(backlog.age_ms);
        totals.stalled_partitions += u64::from(backlog.stalled);
        part.backlogs.push(backlog);
    }
}

fn backlog(shard: &Shard, partition: &Partition, status: &TierStatus) -> Option<BacklogEntry> {
    let age_ms = status
        .backlog_since
        .map(|since| clock::timestamp().0.saturating_sub(since.0));
    let age_ms = u64::try_from(age_ms.unwrap_or(0)).unwrap_or(0);
    let settings = shard.tiering().settings();
    let max_delay = settings.upload_interval + settings.commit_interval + OVERDUE_AFTER;
    let lag_ms = partition.log().settings().copy_lag_limit_ms();
    let is_overdue =
        lag_ms.is_some_and(|lag| Duration::from_millis(age_ms.saturating_sub(lag)) > max_delay);
    let stalled = match &status.cause {
        Some(BacklogCause::Store(_) | BacklogCause::Stopped(_) | BacklogCause::Log(_)) => true,
        Some(BacklogCause::CopyDisabled) => return None,
        Some(BacklogCause::OpenTransaction | BacklogCause::Quota) | None => is_overdue,
    };
    (stalled || status.backlog_bytes > 0).then(|| BacklogEntry {
        topic: shard.metadata().name(partition.id().topic).to_string(),
        partition: partition.id().partition.0,
        bytes: status.backlog_bytes,
        age_ms,
        stalled,
        cause: match &status.cause {
            Some(cause) => cause.to_string(),
            None if is_overdue => "uploads have not caught up".to_owned(),
            None => "waiting for the next upload".to_owned(),
        },
    })
}

async fn add_moves(part: &mut StorageDocument, shard: &Shard) {
    let mut pace = shard.pace();
    for (log, status) in moves::statuses(shard) {
        let target = shard.directories().at(status.target).state();
        part.moving += u64::from(status.failure.is_none());
        part.moves.push(MoveEntry {
            topic: shard.metadata().name(log.topic).to_string(),
            partition: log.partition.0,
            to: target.path().display().to_string(),
            copied_bytes: status.progress.map_or(0, |it| it.copied_bytes),
            remaining_bytes: status.progress.map(|it| it.remaining_bytes),
            failure: status.failure,
        });
        pace.step().await;
    }
}

fn add_reads(part: &mut StorageDocument, shard: &Shard) {
    let (stats, failures) = (
        shard.tiering().remote_read_stats(),
        shard.tiering().remote_read_failures(),
    );
    let totals = &mut part.tiering;
    totals.cache_bytes = stats.cache_bytes;
    totals.cache_hits = stats.hits;
    totals.cache_misses = stats.misses;
    totals.unreadable_partitions = failures.len() as u64;
    totals.read_failure = failures.into_iter().next().map(|it| it.message);
}

fn merge(merged: &mut StorageDocument, part: StorageDocument) {
    for (sum, other) in merged.directories.iter_mut().zip(part.directories) {
        sum.replicas += other.replicas;
        sum.log_bytes += other.log_bytes;
    }
    let (sum, other) = (&mut merged.tiering, part.tiering);
    sum.remote_bytes += other.remote_bytes;
    sum.backlog_bytes += other.backlog_bytes;
    sum.backlog_age_ms = sum.backlog_age_ms.max(other.backlog_age_ms);
    sum.stalled_partitions += other.stalled_partitions;
    sum.refusing_partitions += other.refusing_partitions;
    sum.unreadable_partitions += other.unreadable_partitions;
    sum.read_failure = sum.read_failure.take().or(other.read_failure);
    sum.cache_bytes += other.cache_bytes;
    sum.cache_hits += other.cache_hits;
    sum.cache_misses += other.cache_misses;
    merged.moving += part.moving;
    merged.moves.extend(part.moves);
    merged.backlogs.extend(part.backlogs);
    truncate(merged);
}

fn truncate(document: &mut StorageDocument) {
    sort::by_key(&mut document.backlogs, |it| {
        Reverse((it.stalled, it.age_ms))
    });
    document.backlogs.truncate(MAX_LISTED);
    sort::by_key(&mut document.moves, |it| {
        (it.failure.is_none(), it.remaining_bytes.is_none())
    });
    document.moves.truncate(MAX_LISTED);
}
