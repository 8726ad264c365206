//! Moves one replica at a time from a broker's fuller directories to its emptier ones.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use millrace_config::data_dir::DirectoryIndex;
use millrace_macros::boxed;
use millrace_model::LogId;
use millrace_replication::cluster::balancer::DirectoryMove;
use millrace_shard::shard::pace::offload;
use millrace_shard::shard::{Shard, load_report};

use crate::moves;

/// The pause between checks while replicas move, in which the probes measure the space again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The next step of balancing the directories.
pub enum DirectoryPlan {
    Balanced,
    /// An automatic or requested move is in progress.
    Moving,
    Next(DirectoryMove),
}

/// Runs on shard 0, driven by the ticks of the directories. Never returns.
pub(super) async fn run(shard: Rc<Shard>) {
    shard.joined().wait().await;
    let mut is_active = false;
    loop {
        let start = millrace_runtime::now();
        let pause = || {
            if is_active {
                CHECK_INTERVAL
            } else {
                shard.config().auto_rebalance_window.0.max(CHECK_INTERVAL)
            }
        };
        while millrace_runtime::elapsed(start) < pause() {
            shard.directories().ticked().notified().await;
        }
        is_active = shard.config().auto_replica_rebalance && step(&shard).await;
    }
}

/// Returns whether a move is in progress afterwards.
async fn step(shard: &Rc<Shard>) -> bool {
    match plan(shard).await {
        DirectoryPlan::Balanced => false,
        DirectoryPlan::Moving => true,
        DirectoryPlan::Next(DirectoryMove { log, target, .. }) => {
            let start = async move |owner: Rc<Shard>| {
                if moves::status(&owner, log).is_none() && owner.metadata().has_replica(log) {
                    moves::start(&owner, log, DirectoryIndex(target));
                }
            };
            shard.on(shard.owner(log), start).await.is_ok()
        }
    }
}

/// Plans the next move. It skips pinned topics, reassignments and replicas whose move has failed.
#[boxed]
pub async fn plan(shard: &Rc<Shard>) -> DirectoryPlan {
    let cluster = shard.metadata().cluster().clone();
    if shard.disk_usage().directory_loads().len() < 2 || cluster.throttled_topics().next().is_some()
    {
        return DirectoryPlan::Balanced;
    }
    let statuses = shard
        .on_all(async |it: Rc<Shard>| moves::statuses(&it))
        .await;
    let mut failed = BTreeSet::new();
    for (log, status) in statuses.into_iter().flatten().flatten() {
        if status.failure.is_none() {
            return DirectoryPlan::Moving;
        }
        failed.insert(log);
    }
    let Ok(report) = load_report(Rc::clone(shard)).await else {
        return DirectoryPlan::Balanced;
    };
    let broker = shard.broker();
    let next = offload(report.replicas.len(), move || {
        let pins: BTreeSet<_> = cluster.pins().collect();
        let is_complete = |log| {
            cluster
                .partition(log)
                .is_some_and(|it| !it.is_reassigning() && it.in_sync.contains(&broker))
        };
        report.directory_move(|log: LogId| {
            is_complete(log) && !pins.contains(&log.topic) && !failed.contains(&log)
        })
    });
    next.await
        .map_or(DirectoryPlan::Balanced, DirectoryPlan::Next)
}
