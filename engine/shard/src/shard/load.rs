//! Measures the broker's disks and replicas for the balancer, without opening any log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_macros::boxed;
use millrace_model::{Companion, ErrorCode, LogId};
use millrace_replication::Rejection;
use millrace_replication::cluster::balancer::{DirectoryLoad, LoadReport, ReplicaLoad};
use millrace_storage::disk::DiskError;

use super::Shard;
use crate::join;

/// A closed log is measured again after this long, because retention may have shrunk it.
const CLOSED_SIZE_AGE: Duration = Duration::from_secs(600);

/// Maximum closed logs that a shard measures again for one report.
const REFRESHES_PER_REPORT: usize = 100;

/// The sizes of a shard's closed logs, each with the time of its measurement.
#[derive(Default)]
pub(super) struct ClosedSizes(RefCell<BTreeMap<LogId, (u64, Instant)>>);

struct ShardLoad {
    replicas: Vec<ReplicaLoad>,
    /// For each directory, the size of the files that are kept for reuse and freed on demand.
    recycled_bytes: Vec<u64>,
}

/// The sizes of the shard's logs and directories.
#[derive(Clone, Copy)]
pub struct DiskUsage<'a> {
    pub(super) shard: &'a Shard,
}

impl DiskUsage<'_> {
    pub fn directory_loads(self) -> Vec<DirectoryLoad> {
        let states = self.shard.directories().iter().map(|it| it.state());
        let loads = states
            .filter(|it| it.accepts_replicas())
            .filter_map(|state| {
                let space = state.space().filter(|it| it.total > 0)?;
                Some(DirectoryLoad {
                    index: state.index().0,
                    capacity: space.used.saturating_add(space.usable),
                    used: space.used,
                })
            });
        loads.collect()
    }

    /// Returns a partition's size on disk, including its companion logs, without opening it.
    #[boxed]
    pub async fn disk_bytes(self, id: LogId) -> Result<u64, DiskError> {
        let mut bytes = 0;
        for log in self.shard.metadata.companions(id.topic).logs(id) {
            bytes += match self.shard.partitions.open(log) {
                Some(partition) => partition.log().stats().disk_bytes,
                None => match self
                    .shard
                    .directories()
                    .of(log)
                    .filter(|it| it.is_online() && !it.is_stalled())
                {
                    Some(directory) => directory.storage().closed_log_bytes(log).await?,
                    None => 0,
                },
            };
        }
        Ok(bytes)
    }

    /// Returns a partition's size in the store as far as this replica knows, without opening it.
    #[boxed]
    pub async fn remote_bytes(self, id: LogId) -> u64 {
        let is_tiered = || self.shard.metadata.settings(id).is_ok_and(|it| it.tiers());
        match (
            self.shard.partitions.open(id),
            self.shard.directories().of(id),
        ) {
            (Some(partition), _) if is_tiered() => partition.log().tier().bytes,
            (None, Some(directory)) if is_tiered() && !directory.is_stalled() => directory
                .storage()
                .closed_remote_bytes(id)
                .await
                .unwrap_or(0),
            _ => 0,
        }
    }

    /// Like [`Self::disk_bytes`], but counts only the logs that are open.
    pub fn open_disk_bytes(self, id: LogId) -> u64 {
        let logs = self.shard.metadata.companions(id.topic).logs(id);
        let open = logs.filter_map(|log| self.shard.partitions.open(log));
        open.map(|it| it.log().stats().disk_bytes).sum()
    }
}

/// Measures the whole broker.
///
/// # Errors
/// A shard has stopped, or the size of a log cannot be read.
#[boxed]
pub async fn load_report(shard: Rc<Shard>) -> Result<LoadReport, Rejection> {
    let cluster = shard.metadata.cluster().clone();
    let (mut logs_by_shard, mut pace) = (
        vec![Vec::new(); usize::from(shard.shards().get())],
        shard.pace(),
    );
    for (log, partition) in cluster.topics().flat_map(|it| it.logs()) {
        if partition.replicas.contains(&shard.broker()) {
            logs_by_shard[usize::from(shard.owner(log).0)].push(log);
        }
        pace.step().await;
    }
    let shards = shard
        .all_shards()
        .zip(logs_by_shard)
        .map(|(id, logs)| shard.on(id, move |owner| measure(owner, logs)));
    let loads = join::all(shards, usize::from(shard.shards().get()))
        .await
        .into_iter();
    let loads = loads.map(Result::flatten).collect::<Result<Vec<_>, _>>()?;
    // The space is read last, so that it includes all the bytes that the replicas report.
    let mut directories = shard.disk_usage().directory_loads();
    for directory in &mut directories {
        let spare = loads
            .iter()
            .map(|it| it.recycled_bytes[usize::from(directory.index)])
            .sum();
        directory.used = directory.used.saturating_sub(spare);
    }
    if directories.is_empty()
        && !shard
            .directories()
            .iter()
            .any(|it| it.state().accepts_replicas())
    {
        // Without an entry, the space would count as unlimited.
        directories.push(DirectoryLoad::CLOSED);
    }
    Ok(LoadReport::new(
        directories,
        loads.into_iter().flat_map(|it| it.replicas).collect(),
    ))
}

async fn measure(shard: Rc<Shard>, logs: Vec<LogId>) -> Result<ShardLoad, Rejection> {
    let (cached, mut closed) = (shard.closed_sizes.0.take(), BTreeMap::new());
    let (mut replicas, mut pace, mut refreshes) =
        (Vec::new(), shard.pace(), 0..REFRESHES_PER_REPORT);
    let now = millrace_runtime::now();
    for log in logs {
        pace.step().await;
        let Some(directory) = shard.directories().of(log) else {
            continue;
        };
        let is_closed = shard.partitions.open(log).is_none();
        let size = match cached.get(&log) {
            Some(size)
                if is_closed && (now - size.1 < CLOSED_SIZE_AGE || refreshes.next().is_none()) =>
            {
                *size
            }
            _ if is_closed && directory.is_online() && directory.is_stalled() => {
                return Err(unreadable("its disk is stalled"));
            }
            _ => (
                shard
                    .disk_usage()
                    .disk_bytes(log)
                    .await
                    .map_err(unreadable)?,
                now,
            ),
        };
        let mut replica = ReplicaLoad {
            log,
            directory: directory.index().0,
            bytes: size.0,
            ..ReplicaLoad::default()
        };
        if let Some(partition) = shard.partitions.open(log) {
            let waiting = shard.partitions.open(log.companion(Companion::Waiting));
            replica.produced = waiting
                .as_ref()
                .unwrap_or(&partition)
                .produced_totals()
                .bytes;
            replica.consumed = partition.consumed_bytes();
        } else {
            closed.insert(log, size);
        }
        replicas.push(replica);
    }
    shard.closed_sizes.0.replace(closed);
    let recycled_bytes = shard
        .directories()
        .iter()
        .map(|it| it.storage().stats().recycled_bytes)
        .collect();
    Ok(ShardLoad {
        replicas,
        recycled_bytes,
    })
}

fn unreadable(cause: impl std::fmt::Display) -> Rejection {
    Rejection::new(
        ErrorCode::KafkaStorageError,
        format!("cannot measure a log: {cause}"),
    )
}
