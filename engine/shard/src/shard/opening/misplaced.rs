//! Decides what happens to a log with [misplaced files](MisplacedFile).
//!
//! The log stays closed and its files unchanged, so that an operator can move them back. Only if
//! another replica can supply the records are the files set aside, and the log repaired without them.

use std::rc::Rc;

use millrace_model::{ErrorCode, LogId, Offset};
use millrace_replication::Rejection;
use millrace_storage::{MisplacedFile, OpenError, ReplicaCount};

use crate::partition::{Directory, PartitionLog, partition_name};
use crate::shard::Shard;

/// Sets `files` aside if another replica has the log's records. Returns whether it has done so.
pub(super) async fn set_aside(
    shard: &Rc<Shard>,
    directory: &Directory,
    id: LogId,
    files: &[MisplacedFile],
) -> Result<bool, OpenError> {
    if !has_source(shard, id, directory.stored_high_watermark(id)).await {
        return Ok(false);
    }
    directory.storage().set_aside_misplaced(files).await?;
    let partition = shard.replicas().name_of(id);
    for file in files {
        let file = describe(shard, file);
        millrace_log::error!(%partition, "{file}; it is set aside, and the replica copies what it lacks; see `millctl log set-aside`");
    }
    Ok(true)
}

/// Does the same with a `log-start` file that cannot be read.
pub(super) async fn set_aside_start(
    shard: &Rc<Shard>,
    directory: &Directory,
    id: LogId,
) -> Result<bool, OpenError> {
    if !has_source(shard, id, directory.stored_high_watermark(id)).await {
        return Ok(false);
    }
    directory.storage().set_aside_unreadable_start(id).await?;
    let partition = shard.replicas().name_of(id);
    millrace_log::error!(%partition, "the log-start file cannot be read; it is set aside, and the replica copies what it lacks");
    Ok(true)
}

/// Returns whether a replicated log may give up the journal's records that its `log-start` file does not identify.
pub(super) async fn replica_count(
    shard: &Rc<Shard>,
    directory: &Directory,
    id: LogId,
) -> Result<ReplicaCount, OpenError> {
    let Some(end) = directory.storage().unidentified_end(id).await? else {
        return Ok(ReplicaCount::Unknown);
    };
    let has_records = |is_complete, log_end| is_complete && log_end >= end;
    Ok(match has_intact_replica(shard, id, has_records).await {
        true => ReplicaCount::Unknown,
        false => ReplicaCount::LastComplete,
    })
}

/// Returns whether another replica has opened an intact log that should have the committed records.
/// If the same mistake was made on all brokers, none has.
async fn has_source(shard: &Rc<Shard>, id: LogId, committed_end: Offset) -> bool {
    let has_records = |is_complete, log_end| is_complete || log_end >= committed_end;
    has_intact_replica(shard, id, has_records).await
}

/// `has_records` receives whether a replica is in sync or eligible, and its log end offset.
async fn has_intact_replica(
    shard: &Rc<Shard>,
    id: LogId,
    has_records: impl Fn(bool, Offset) -> bool,
) -> bool {
    let Some(replicas) = shard.replicas().other_replicas.get() else {
        return false;
    };
    for replica in replicas.of(id).into_iter().filter(|it| it.is_online) {
        if let Some(log) = replicas.describe(replica.broker, id).await
            && !log.is_faulty
            && has_records(replica.is_complete, log.end)
        {
            return true;
        }
    }
    false
}

/// Keeps an only replica from giving up records whose files are in the folder of another log.
pub(super) async fn check_elsewhere(
    directory: &Directory,
    log: &PartitionLog,
) -> Result<(), OpenError> {
    if !log.has_damage() && log.accepted_end() >= directory.stored_high_watermark(log.id()) {
        return Ok(());
    }
    let files = directory.storage().find_elsewhere(log.id()).await?;
    match files.is_empty() {
        true => Ok(()),
        false => Err(OpenError::Misplaced(files)),
    }
}

/// Logs the files that keep the log `name` closed, and returns the error for clients and health.
pub(super) fn reject(shard: &Shard, name: &str, files: &[MisplacedFile]) -> Rejection {
    let first = describe(shard, &files[0]);
    let others = match files.len() - 1 {
        0 => String::new(),
        count => format!(", and {count} more files are misplaced"),
    };
    let message = format!(
        "the log of {name} cannot be opened: {first}{others}; nothing was changed: stop the broker, and move each file back or away"
    );
    millrace_log::error!(partition = name, "{message}");
    Rejection::new(ErrorCode::KafkaStorageError, message)
}

/// Names the file, and the partition that it belongs to.
fn describe(shard: &Shard, file: &MisplacedFile) -> String {
    // The owner may be in another data directory, or have no folder.
    let search = || {
        let cluster = shard.metadata.cluster();
        let mut logs = cluster.topics().flat_map(|topic| {
            let partitions = topic.logs();
            partitions.flat_map(|(log, _)| topic.companions.logs(log))
        });
        logs.find(|it| it.checksum_seed() == file.seed)
    };
    let owner = file.owner.or_else(search);
    let name = owner.map(|it| partition_name(&shard.metadata.name(it.topic), it));
    let file = MisplacedFile {
        owner,
        ..file.clone()
    };
    match name {
        Some(name) => format!("{file} ({name})"),
        None => file.to_string(),
    }
}
