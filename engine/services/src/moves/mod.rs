//! Moves replicas between the data directories of a broker (KIP-113).
//!
//! Each moving partition has one task, which works towards the target that was requested last.
//! Requests are kept in memory, so a restart abandons them.

mod attempt;
mod throttle;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_config::data_dir::DirectoryIndex;
use millrace_model::LogId;
use millrace_shard::budget::MemoryBudget;
use millrace_shard::notice::Notify;
use millrace_shard::partition::partition_name;
use millrace_shard::shard::Shard;
pub use millrace_storage::MoveProgress;

use crate::directories::DirectoryTasks;
use attempt::{Attempt, Interruption};
use throttle::MoveThrottle;

/// The state of a move.
#[derive(Clone, Debug)]
pub struct MoveStatus {
    pub target: DirectoryIndex,
    /// `None` until copying starts.
    pub progress: Option<MoveProgress>,
    /// The reason why the move was abandoned. It is kept until the next request.
    pub failure: Option<String>,
}

/// The moves of a shard's partitions.
pub(crate) struct Moves {
    /// An entry without a failure has a task.
    statuses: RefCell<BTreeMap<LogId, MoveStatus>>,
    /// Lets one partition copy at a time.
    copy_permit: MemoryBudget,
    retargeted: Notify,
    /// Only that of shard 0 is used.
    throttle: MoveThrottle,
}

impl Default for Moves {
    fn default() -> Self {
        Self {
            statuses: RefCell::default(),
            copy_permit: MemoryBudget::new(1, usize::MAX),
            retargeted: Notify::default(),
            throttle: MoveThrottle::default(),
        }
    }
}

impl Moves {
    fn of(shard: &Shard) -> &Self {
        &DirectoryTasks::of(shard).moves
    }

    fn target(&self, log: LogId) -> DirectoryIndex {
        self.statuses.borrow()[&log].target
    }

    fn update(&self, log: LogId, change: impl FnOnce(&mut MoveStatus)) {
        change(
            self.statuses
                .borrow_mut()
                .get_mut(&log)
                .expect("a task has an entry"),
        );
    }
}

/// Starts moving a partition of this shard and its companions, instead of any earlier move.
pub fn start(shard: &Rc<Shard>, log: LogId, target: DirectoryIndex) {
    let mut statuses = Moves::of(shard).statuses.borrow_mut();
    let running = statuses.get(&log).filter(|it| it.failure.is_none());
    let before = running.map(|it| it.target);
    if before == Some(target) {
        return;
    }
    statuses.insert(
        log,
        MoveStatus {
            target,
            progress: None,
            failure: None,
        },
    );
    drop(statuses);
    match before {
        Some(_) => Moves::of(shard).retargeted.notify(),
        None => shard.spawn_catch_up_detached(run(Rc::clone(shard), log)),
    }
}

/// Returns the move of a partition of this shard, if it is in progress or has failed.
pub fn status(shard: &Shard, log: LogId) -> Option<MoveStatus> {
    Moves::of(shard).statuses.borrow().get(&log).cloned()
}

/// Returns this shard's moves that are in progress or have failed.
pub fn statuses(shard: &Shard) -> BTreeMap<LogId, MoveStatus> {
    let mut statuses = Moves::of(shard).statuses.borrow_mut();
    statuses.retain(|log, it| it.failure.is_none() || shard.metadata().has_replica(*log));
    statuses.clone()
}

async fn run(shard: Rc<Shard>, log: LogId) {
    let moves = Moves::of(&shard);
    loop {
        let target = moves.target(log);
        let result = Attempt::new(&shard, log, target).run().await;
        match result {
            _ if moves.target(log) != target => {}
            Err(Interruption::Retargeted) => {}
            Err(Interruption::Failed(reason)) if shard.metadata().has_replica(log) => {
                let partition = partition_name(&shard.metadata().name(log.topic), log);
                millrace_log::warn!(%partition, why = reason, "cannot move the replica to another directory");
                return moves.update(log, |it| {
                    it.progress = None;
                    it.failure = Some(reason);
                });
            }
            Ok(()) | Err(Interruption::Failed(_)) => {
                moves.statuses.borrow_mut().remove(&log);
                return;
            }
        }
    }
}
