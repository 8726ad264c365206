//! The placement of this broker's replicas in its data directories: describing it, moving replicas
//! and cordoning directories.

use std::path::Path;
use std::rc::Rc;

use millrace_config::config::Cordons;
use millrace_config::data_dir::DirectoryIndex;
use millrace_macros::boxed;
use millrace_model::{ErrorCode, LogId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{NamedOwner, Operation};
use millrace_security::rules::Resource;
use millrace_services::moves::{self, MoveStatus};
use millrace_shard::partition::{Directory, partition_name};
use millrace_shard::shard::Shard;

use super::owners::call_owners;
use super::{Caller, pins};

/// The storage of one replica, including its companions.
pub struct ReplicaUse {
    pub log: LogId,
    /// `None` if the replica was removed meanwhile.
    pub directory: Option<DirectoryIndex>,
    /// The local size, or `None` if the files cannot be read.
    pub bytes: Option<u64>,
    pub remote_bytes: u64,
    /// The move to another directory that is in progress.
    pub moving: Option<MoveStatus>,
}

/// Measures replicas of this broker without opening them. Replicas that were never used are placed.
///
/// # Errors
/// A shard has stopped.
pub async fn measure(
    shard: &Rc<Shard>,
    logs: impl Iterator<Item = LogId>,
) -> Result<Vec<ReplicaUse>, Rejection> {
    let logs = shard.pace().map(logs, |log| (log, ())).await;
    let measure = |owner: Rc<Shard>, log, ()| async move {
        if owner.directories().of(log).is_none() && owner.metadata().has_replica(log) {
            // The entry stays in memory if it cannot be saved.
            let _ = Box::pin(owner.directories().place(log)).await;
        }
        let bytes = owner.disk_usage().disk_bytes(log).await.ok();
        let remote_bytes = owner.disk_usage().remote_bytes(log).await;
        let directory = owner.directories().of(log).map(|it| it.index());
        let moving = moves::status(&owner, log);
        let moving = moving.filter(|it| it.failure.is_none() && Some(it.target) != directory);
        Ok(ReplicaUse {
            log,
            directory,
            bytes,
            remote_bytes,
            moving,
        })
    };
    // Boxing keeps the futures of all other requests small.
    Box::pin(call_owners(shard, logs, measure))
        .await
        .into_iter()
        .collect()
}

/// Starts moving a replica to the directory at `path`. `log` is the result of the partition's
/// lookup, whose error ranks below those of the directory, as in Kafka.
///
/// # Errors
/// The caller may not alter the cluster; the target is unknown, offline or cordoned; the source is
/// offline; or this broker has no replica, in which case the target is remembered.
#[boxed]
pub async fn move_replica(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: Result<LogId, Rejection>,
    path: &str,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    let target = find(shard, path)?;
    target.check_online()?;
    let source = log
        .as_ref()
        .ok()
        .and_then(|log| shard.directories().of(*log));
    // Naming the current directory cancels a move, even one that leaves a cordoned directory.
    if is_cordoned(shard, target) && source.is_none_or(|it| it.index() != target.index()) {
        let message = format!("the directory {path} is cordoned");
        return Err(Rejection::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    let (log, index) = (log?.parent(), target.index());
    shard.metadata().partition(log)?;
    let name = partition_name(&shard.metadata().name(log.topic), log);
    let is_local = shard.metadata().has_replica(log);
    match source.filter(|_| is_local) {
        Some(source) => source.check_online()?,
        None => shard.directories().prefer(log, index),
    }
    if !is_local {
        let message = format!("broker {} has no replica of {name}", shard.broker());
        return Err(Rejection::new(ErrorCode::ReplicaNotAvailable, message));
    }
    pins::keep_assignment(shard, log.topic).await;
    let start = async move |owner: Rc<Shard>| moves::start(&owner, log, index);
    shard.on(shard.owner(log), start).await?;
    caller.audit_change(
        "replica move requested",
        Operation::Alter,
        "partition",
        format_args!("{name}: {path}"),
    );
    Ok(())
}

/// Returns whether a directory, or the whole broker, receives no new replicas.
pub fn is_cordoned(shard: &Shard, directory: &Directory) -> bool {
    let cluster = shard.metadata().cluster();
    directory.state().is_cordoned() || cluster.broker(shard.broker()).is_some_and(|it| it.cordoned)
}

/// Validates a value of `cordoned.log.dirs`. Only the broker itself knows its directories.
pub(super) fn check_cordons(shard: &Shard, owner: &NamedOwner, value: &str) -> Result<(), String> {
    let cordons: Cordons = value.parse().map_err(|it| format!("expected {it}"))?;
    if *owner != NamedOwner::broker(shard.broker()) {
        let no_paths: [&Path; 0] = [];
        return cordons
            .check(&no_paths)
            .map_err(|_| format!("send this change to broker {}", owner.name));
    }
    let states = shard.directories().iter().map(|it| it.state());
    let paths: Vec<&Path> = states
        .filter(|it| it.holds_logs())
        .map(|it| it.path())
        .collect();
    cordons.check(&paths)
}

fn find<'a>(shard: &'a Shard, path: &str) -> Result<&'a Directory, Rejection> {
    let mut directories = shard.directories().iter().map(Rc::as_ref);
    let found =
        directories.find(|it| it.state().holds_logs() && it.state().path() == Path::new(path));
    found.ok_or_else(|| {
        let message = format!(
            "{path} is not an absolute path from log.dirs of broker {}",
            shard.broker()
        );
        Rejection::new(ErrorCode::LogDirNotFound, message)
    })
}
