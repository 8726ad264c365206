//! Makes the metadata skip the leader epochs that logs have although it has not assigned them yet.
//!
//! Such a log proves that the metadata has returned to an older state.
//!
//! **Invariant:** a replica that knows of such a log takes no role until the epochs are skipped, so
//! it neither truncates the later records nor writes others in their epochs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{ErrorCode, LeaderEpoch, LogId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{self, EPOCH_SKIPS, EpochSkip};
use millrace_runtime::{random, sleep};
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;

use crate::ShardServices;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The partitions of a shard that wait for a skip.
#[derive(Default)]
pub(super) struct LaterEpochs {
    conflicts: RefCell<BTreeMap<LogId, Conflict>>,
    is_running: Cell<bool>,
}

#[derive(Clone, Copy)]
struct Conflict {
    /// The leader epoch in the metadata.
    assigned: LeaderEpoch,
    /// The last epoch of a log.
    stored: LeaderEpoch,
}

/// Requests a skip if the replica's log is later than the assignment `state`. Returns whether the
/// replica must wait for it.
pub(crate) fn check_own_log(
    shard: &Shard,
    partition: &Partition,
    state: &cluster::Partition,
) -> bool {
    // An elected replica writes nothing before it has compared its log.
    let is_unused =
        state.leader == Some(shard.broker()) && partition.candidate().awaits_comparison();
    let assigned = state.leader_epoch;
    let stored = partition.log().leader_epochs().latest();
    stored
        .filter(|it| *it > assigned || *it == assigned && is_unused)
        .is_some_and(|stored| request_skip(shard, partition.id(), assigned, stored))
}

/// Requests a skip beyond the `stored` epoch. Returns `false` if some broker does not support that.
pub(super) fn request_skip(
    shard: &Shard,
    log: LogId,
    assigned: LeaderEpoch,
    stored: LeaderEpoch,
) -> bool {
    if shard.supported_feature_level() < EPOCH_SKIPS {
        return false;
    }
    let (this, conflict) = (
        &shard.recovery().candidates.later_epochs,
        Conflict { assigned, stored },
    );
    this.conflicts.borrow_mut().insert(log.parent(), conflict);
    if !this.is_running.replace(true) {
        shard.spawn(run(shard.to_rc()));
    }
    true
}

/// Proposes skips until no partition waits for one.
async fn run(shard: Rc<Shard>) {
    let (this, mut last_error) = (&shard.recovery().candidates.later_epochs, None);
    while !this.conflicts.borrow().is_empty() {
        if let Err(rejection) = skip(&shard).await {
            if last_error.replace(rejection.code) != Some(rejection.code) {
                millrace_log::warn!(refusal = %rejection, "cannot skip the leader epochs that the metadata lacks yet");
            }
            sleep(RETRY_DELAY).await;
        }
    }
    this.is_running.set(false);
}

async fn skip(shard: &Shard) -> Result<(), Rejection> {
    // Another replica also has a later epoch if this broker's image is merely behind.
    shard.controller().catch_up().await?;
    let Some((log, Conflict { assigned, stored })) = widest_conflict(shard) else {
        return Ok(());
    };
    shard.require_feature_level(EPOCH_SKIPS).await?;
    let skip = EpochSkip::beyond(log, assigned, stored, random());
    match shard.controller().propose(skip.into()).await {
        Ok(_) => {
            let topic = shard.metadata().name(log.topic);
            millrace_log::warn!(
                %topic, partition = %log.partition, %assigned, %stored,
                "the metadata is older than a log and may lack other changes too; leader epochs and producer IDs were skipped"
            );
            Ok(())
        }
        Err(rejection) if rejection.code == ErrorCode::FencedLeaderEpoch => Ok(()),
        Err(rejection) => Err(rejection),
    }
}

/// Forgets the partitions that have a new epoch, and returns the one that needs the longest skip.
fn widest_conflict(shard: &Shard) -> Option<(LogId, Conflict)> {
    let cluster = shard.metadata().cluster();
    let mut conflicts = shard
        .recovery()
        .candidates
        .later_epochs
        .conflicts
        .borrow_mut();
    conflicts.retain(|log, it| {
        let state = cluster.partition(*log);
        state.is_some_and(|state| state.leader_epoch == it.assigned)
    });
    let remaining = conflicts.iter().map(|(log, it)| (*log, *it));
    remaining.max_by_key(|(_, it)| it.stored.0 - it.assigned.0)
}
