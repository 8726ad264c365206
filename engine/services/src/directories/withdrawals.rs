//! Selects the corrupt replicas that give up their eligibility, so that they can truncate their
//! logs and copy them again, and the replicas that go offline because they cannot lead. [`reports`]
//! sends the commands.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerId, LogId, ShardCount};
use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, sleep, spawn};
use millrace_shard::shard::Shard;
use millrace_storage::OpenError;
use millrace_wire::{OffsetSpec, Request, Response};

use super::{DirectoryTasks, reports};

/// Timeout for all requests to a leader in one round, which delay the reports of directory faults.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A replica goes offline after this many consecutive failures to open one of its logs.
const MAX_FAILED_OPENINGS: u32 = 2;

/// Records the result of opening a log. A full disk is reported as a fault of the directory.
pub(super) fn record_opening(shard: &Shard, log: LogId, error: Option<&OpenError>) {
    let mut failed = DirectoryTasks::of(shard).open_failures.borrow_mut();
    let count = failed.remove(&log).unwrap_or(0).saturating_add(1);
    if error.is_some_and(|it| !matches!(it, OpenError::Disk(error) if error.is_full()))
        && shard
            .metadata()
            .partition(log)
            .is_ok_and(|it| it.replicas.len() > 1)
    {
        failed.insert(log, count);
        drop(failed);
        if count == MAX_FAILED_OPENINGS {
            withdraw(shard, log);
        }
    }
}

/// Starts reporting a replica whenever it is [`due`] or [`unable_to_lead`].
pub(super) fn withdraw(shard: &Shard, log: LogId) {
    let directories = DirectoryTasks::of(shard);
    let is_running = shard.directories().placement().has_multiple()
        || !directories.withdrawn.borrow().is_empty();
    directories.withdrawn.borrow_mut().insert(log);
    if !is_running {
        shard.spawn(reports::run(shard.to_rc()));
    }
}

/// Returns the partitions with a log that cannot be opened or needs a new leader epoch. They stay
/// eligible while they are offline.
pub(super) fn unable_to_lead(shard: &Shard) -> BTreeSet<LogId> {
    let failed = DirectoryTasks::of(shard).open_failures.borrow();
    let is_unable = |log: &&LogId| match shard.open_partition(**log) {
        Some(partition) => partition.repair().awaits_new_epoch(),
        None => failed.get(*log) >= Some(&MAX_FAILED_OPENINGS),
    };
    let logs = DirectoryTasks::of(shard).withdrawn.borrow();
    logs.iter()
        .filter(is_unable)
        .map(|log| log.parent())
        .collect()
}

/// Returns the partitions that wait for a withdrawal and whose leader serves requests. If the
/// leader's log has failed, the corrupt replica has the only usable copy.
pub(super) async fn due(shard: &Rc<Shard>) -> BTreeSet<LogId> {
    let mut waiting: BTreeMap<BrokerId, BTreeSet<LogId>> = BTreeMap::new();
    for &log in DirectoryTasks::of(shard).withdrawn.borrow().iter() {
        if let Some(partition) = shard.open_partition(log)
            && partition.repair().awaits_withdrawal()
            && let Ok(Some(leader)) = shard.metadata().partition(log).map(|it| it.leader)
        {
            waiting.entry(leader).or_default().insert(log.parent());
        }
    }
    // Query the leaders concurrently, so that an unreachable one blocks only its own partitions.
    let queries: Vec<_> = waiting
        .into_iter()
        .map(|(leader, logs)| served_by(Rc::clone(shard), leader, logs))
        .map(|query| spawn(Class::Background, named(Work::Background, query)))
        .collect();
    let mut due = BTreeSet::new();
    for query in queries {
        due.extend(query.await);
    }
    due
}

/// Returns the partitions for which `leader` answers a request before the timeout.
async fn served_by(shard: Rc<Shard>, leader: BrokerId, logs: BTreeSet<LogId>) -> Vec<LogId> {
    let mut served = Vec::new();
    let pending = async {
        for log in logs {
            if call_leader(&shard, leader, log).await.is_some() {
                served.push(log);
            }
        }
    };
    or(pending, async { sleep(TIMEOUT).await }).await;
    served
}

async fn call_leader(shard: &Shard, leader: BrokerId, log: LogId) -> Option<Response> {
    let shards = ShardCount::new(shard.metadata().cluster().broker(leader)?.shards)?;
    let at = OffsetSpec::Earliest;
    let request = Request::ListOffset { log, at };
    let response = shard.peers()?.call(leader, log.shard(shards), &request);
    response.await.ok()
}
