//! Watches a shard's data directories.
//!
//! With several directories, shard 0 probes each one (`probes`), every shard contains the effects of
//! a fault (`isolation`), and every shard reports its replicas to the cluster (`reports`).
//!
//! **Invariant:** a broker with one directory runs none of these tasks.

mod balance;
mod isolation;
mod probes;
mod reports;
mod withdrawals;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{LogId, ShardId};
use millrace_shard::shard::Shard;
use millrace_shard::shard::storage_services::DirectoryService;
use millrace_shard::tasks;
use millrace_storage::OpenError;

use crate::moves::Moves;
pub use balance::{DirectoryPlan, plan};

/// The interval at which a shard checks its directories.
const TICK: Duration = Duration::from_millis(250);

/// A shard's faulty and moving replicas.
#[derive(Default)]
pub(crate) struct DirectoryTasks {
    /// Corrupt logs that have had to give up their eligibility. They stay listed, because a delayed
    /// report may need correcting.
    withdrawn: RefCell<BTreeSet<LogId>>,
    /// The number of consecutive failures to open each replicated log.
    open_failures: RefCell<BTreeMap<LogId, u32>>,
    pub(crate) moves: Moves,
}

impl DirectoryTasks {
    pub(crate) fn of(shard: &Shard) -> &Self {
        shard.storage_service()
    }
}

impl DirectoryService for DirectoryTasks {
    fn start(&self, shard: &Shard) {
        let (set, is_first) = (shard.directories().placement(), shard.id() == ShardId(0));
        if is_first && set.is_rebuilt() {
            let owner = shard.to_rc();
            shard.spawn(async move {
                owner.joined().wait().await;
                owner.directories().placement().clear_rebuilt();
                // After a failure, the next start reports lost logs again, which is safe.
                let _ = owner.directories().save_placement().await;
            });
        }
        if !set.has_multiple() {
            return;
        }
        shard.spawn(isolation::watch(shard.to_rc()));
        shard.spawn(reports::run(shard.to_rc()));
        tasks::background(remove_obsolete_entries(shard.to_rc()));
        if is_first
            && shard
                .directories()
                .iter()
                .any(|it| it.state().id().is_some())
        {
            // Simulated directories have no ID and no space to compare.
            tasks::background(balance::run(shard.to_rc()));
        }
        for directory in shard.directories().online().filter(|_| is_first) {
            shard.spawn(probes::run(shard.to_rc(), Rc::clone(directory)));
        }
    }

    fn record_opening(&self, shard: &Shard, log: LogId, error: Option<&OpenError>) {
        withdrawals::record_opening(shard, log, error);
    }

    fn withdraw(&self, shard: &Shard, log: LogId) {
        withdrawals::withdraw(shard, log);
    }
}

/// Removes the entries of this shard's partitions that the broker no longer holds. Never returns.
async fn remove_obsolete_entries(shard: Rc<Shard>) {
    // Until then, the image may lack existing topics.
    shard.joined().wait().await;
    let directories = shard.directories();
    let mut candidates = shard.directories().placed_partitions().await;
    loop {
        let mut has_removed = false;
        let remove = |log| {
            if shard.partitions().is_in_use(log) {
                shard.directories().record_unassigned(log);
            } else if !shard.metadata().has_replica(log) {
                directories.placement().remove(log);
                has_removed = true;
            }
        };
        shard.pace().for_each(candidates, remove).await;
        if has_removed {
            // An obsolete entry is harmless, and the next write omits it.
            let _ = shard.directories().save_placement().await;
        }
        directories.ticked().notified().await;
        candidates = directories.take_unassigned();
    }
}
