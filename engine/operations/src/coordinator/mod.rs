//! Coordinators for consumer groups ([`groups`]) and transactions ([`transactions`]). Each used
//! partition of their topics has one coordinator, on the shard that owns its log.
//!
//! | file | purpose |
//! | --- | --- |
//! | `machine` | the interface of a coordinator state machine |
//! | `topic` | the coordinator topics, and the mapping of names to partitions |
//! | `turns` | keeps the requests for a coordinator in arrival order |
//! | `load` | replays a log into a machine |
//! | `coordinator` | feeds the machine and carries out its effects |
//! | `log` | appends and their results |
//! | `checkpoint` | keeps the log short |
//! | `deadline_timer` | the coordinator's timer |
//! | `response` | pending responses |
//!
//! The shard that receives a request finds the partition and passes the request to the owning
//! shard, which may be itself. That shard loads the coordinator if necessary and calls it.
//!
//! A coordinator is loaded on its first request, so startup time does not grow with the number of
//! groups. But members that died with the broker must still expire, and transactions that were
//! ending must complete. So after startup the shard also loads, one at a time in the background,
//! every coordinator whose log has a directory, which means every one that was ever used.

mod checkpoint;
#[expect(
    clippy::module_inception,
    reason = "the module holds the parts of a coordinator, and this is the coordinator itself"
)]
mod coordinator;
mod deadline_timer;
pub mod groups;
mod load;
mod log;
mod machine;
mod response;
mod topic;
pub mod transactions;
mod turns;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_model::{ErrorCode, LeaderEpoch, LogId};
use millrace_replication::Rejection;
use millrace_replication::cluster::Changed;
use millrace_runtime::sleep;
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::partition::partition_name;
use millrace_shard::planted::{Planted, is_planted};
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::Service;

use coordinator::Coordinator;
use load::LoadReason;
use machine::Machine;
use topic::KnownTopic;
use turns::{Turn, Turns};

/// How long a request waits for its coordinator to load. Well below client timeouts, so that
/// clients get an error saying that loading is in progress.
const LOAD_WAIT: Duration = Duration::from_secs(5);

/// Retry delay for a load that failed because this broker was not the leader yet.
const LOAD_BACKOFF: Duration = Duration::from_millis(20);

/// The pause before a failed load is repeated. Requests get its error meanwhile.
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Delay before reloading a coordinator after a failed write. It doubles with each failure up to
/// the maximum, so that a full disk does not cause constant reloads.
const RELOAD_BACKOFF: Duration = Duration::from_millis(250);
const MAX_RELOAD_BACKOFF: Duration = Duration::from_secs(8);

/// The delay is reset after this long without a failed write.
const RELOADS_RESET_AFTER: Duration = Duration::from_secs(60);

/// Pause between two coordinator loads after startup.
const STARTUP_LOAD_INTERVAL: Duration = Duration::from_millis(10);

/// The coordinators of one kind on a shard.
pub struct Coordinators<M: Machine> {
    slots: RefCell<BTreeMap<LogId, Slot<M>>>,
    /// The time of each coordinator's last failed write, and the reload delay used.
    failures: RefCell<BTreeMap<LogId, (Instant, Duration)>>,
    turns: RefCell<BTreeMap<LogId, Rc<Turns>>>,
    /// Notified when a slot leaves [`Slot::Loading`].
    changed: Notify,
    /// Raised once every coordinator whose log has a directory has a slot.
    all_discovered: Signal<()>,
    shared: M::Shared,
}

enum Slot<M: Machine> {
    /// On disk and not requested yet.
    Unloaded,
    Loading,
    Loaded(Rc<Coordinator<M>>),
    Failed(FailedLoad),
}

/// A coordinator that could not be loaded.
struct FailedLoad {
    rejection: Rejection,
    since: Instant,
    /// The leader epoch of the attempt.
    epoch: Option<LeaderEpoch>,
}

impl<M: Machine> Default for Coordinators<M> {
    fn default() -> Self {
        Self {
            slots: RefCell::default(),
            failures: RefCell::default(),
            turns: RefCell::default(),
            changed: Notify::default(),
            all_discovered: Signal::default(),
            shared: M::Shared::default(),
        }
    }
}

impl<M: Machine> Service for Coordinators<M> {
    fn cluster_changed(&self, shard: &Rc<Shard>, changes: &[Changed]) {
        let topic = M::TOPIC.find(shard);
        for change in changes {
            if let Changed::Partition { log, .. } = change
                && topic.is_some_and(|topic| topic.id == log.topic)
                && shard.owns(*log)
            {
                self.leadership_changed(shard, *log);
            }
        }
        M::cluster_changed(self, shard, changes);
    }

    fn config_reloaded(&self, shard: &Rc<Shard>) {
        M::configured(self, shard);
    }

    fn clock_advanced(&self) {
        for coordinator in self.all_loaded() {
            coordinator.clock_advanced();
        }
    }
}

/// Gives access to a shard's coordinators.
trait ShardCoordinators {
    /// Returns this shard's coordinators of one kind.
    fn coordinators<M: Machine>(&self) -> &Coordinators<M>;
}

impl ShardCoordinators for Shard {
    fn coordinators<M: Machine>(&self) -> &Coordinators<M> {
        self.service()
    }
}

impl<M: Machine> Coordinators<M> {
    fn all_loaded(&self) -> Vec<Rc<Coordinator<M>>> {
        let slots = self.slots.borrow();
        let loaded = slots.values().filter_map(|slot| match slot {
            Slot::Loaded(coordinator) => Some(Rc::clone(coordinator)),
            _ => None,
        });
        loaded.collect()
    }

    /// Takes the last place among the requests for a coordinator.
    fn take_turn(&self, log: LogId) -> Turn {
        self.turns.borrow_mut().entry(log).or_default().take()
    }

    /// Returns the coordinator, loading it if necessary.
    async fn get_or_load(
        &self,
        shard: &Rc<Shard>,
        log: LogId,
    ) -> Result<Rc<Coordinator<M>>, Rejection> {
        self.get_in_turn(shard, log, self.take_turn(log)).await
    }

    /// Like `get_or_load`, for a request that has already taken its turn. The caller must pass the
    /// request to the coordinator before it yields.
    async fn get_in_turn(
        &self,
        shard: &Rc<Shard>,
        log: LogId,
        turn: Turn,
    ) -> Result<Rc<Coordinator<M>>, Rejection> {
        if let Some(Slot::Loaded(coordinator)) = self.slots.borrow().get(&log)
            && turn.has_come()
        {
            return Ok(Rc::clone(coordinator));
        }
        let loaded = async {
            turn.wait().await;
            self.wait_until_loaded(shard, log).await
        };
        let timed_out = async {
            sleep(LOAD_WAIT).await;
            let message = format!(
                "the {} of this coordinator are being loaded; try again",
                M::KIND
            );
            Err(Rejection::new(
                ErrorCode::CoordinatorLoadInProgress,
                message,
            ))
        };
        or(loaded, timed_out).await
    }

    async fn wait_until_loaded(
        &self,
        shard: &Rc<Shard>,
        log: LogId,
    ) -> Result<Rc<Coordinator<M>>, Rejection> {
        loop {
            shard.metadata().leading_epoch(log)?;
            let changed = self.changed.notified();
            match self.slots.borrow_mut().entry(log).or_insert(Slot::Unloaded) {
                Slot::Loaded(coordinator) => return Ok(Rc::clone(coordinator)),
                Slot::Failed(failure) => return Err(failure.rejection.clone()),
                Slot::Loading => {}
                slot @ Slot::Unloaded => {
                    *slot = Slot::Loading;
                    self.begin_load(shard, log, LoadReason::First);
                }
            }
            changed.await;
        }
    }

    /// Loads in a separate task, because the requester may go away while others wait.
    // Not inlined, so that the protocol crates share this crate's instances.
    #[inline(never)]
    fn begin_load(&self, shard: &Rc<Shard>, log: LogId, load_reason: LoadReason) {
        let task_shard = Rc::clone(shard);
        shard.spawn_catch_up_detached(async move {
            if let LoadReason::AfterFailure(pause) = load_reason {
                sleep(pause).await;
            }
            let epoch = task_shard.metadata().leading_epoch(log).ok();
            let slot = match load::load::<M>(&task_shard, log, load_reason).await {
                Ok(coordinator) if coordinator.is_discarded() => return,
                Ok(coordinator) => Slot::Loaded(coordinator),
                Err(rejection) if rejection.code == ErrorCode::NotLeaderOrFollower => {
                    let coordinators = task_shard.coordinators::<M>();
                    // This broker may be about to lead, and deadlines must fire without a request,
                    // so check again after a pause. The slot stays occupied meanwhile, or a waiting
                    // request would start the next load at once.
                    coordinators.changed.notify();
                    sleep(LOAD_BACKOFF).await;
                    coordinators.slots.borrow_mut().remove(&log);
                    coordinators.changed.notify();
                    return coordinators.leadership_changed(&task_shard, log);
                }
                Err(rejection) => {
                    let name = partition_name(&task_shard.metadata().name(log.topic), log);
                    let kind = M::KIND;
                    millrace_log::error!(partition = %name, refusal = %rejection, "{kind} cannot be loaded");
                    Slot::Failed(FailedLoad {
                        rejection,
                        since: millrace_runtime::now(),
                        epoch,
                    })
                }
            };
            let has_failed = matches!(slot, Slot::Failed(_));
            let coordinators = task_shard.coordinators::<M>();
            coordinators.slots.borrow_mut().insert(log, slot);
            coordinators.changed.notify();
            // Leadership may have changed during the load.
            coordinators.leadership_changed(&task_shard, log);
            if has_failed && !is_planted(Planted::FailedLoadForgotten) {
                coordinators.retry_load(&task_shard, log).await;
            }
        });
    }

    /// Repeats a failed load after a pause. An abandoned transaction blocks consumers until its
    /// coordinator aborts it, and no request may ever come.
    async fn retry_load(&self, shard: &Rc<Shard>, log: LogId) {
        let failed_since = || match self.slots.borrow().get(&log) {
            Some(Slot::Failed(failure)) => Some(failure.since),
            _ => None,
        };
        let Some(since) = failed_since() else { return };
        sleep(LOAD_RETRY_DELAY).await;
        // A later failure has its own task.
        if failed_since() == Some(since) && shard.draining().raised().is_none() {
            self.slots.borrow_mut().remove(&log);
            self.leadership_changed(shard, log);
        }
    }

    /// Loads or discards a coordinator after this broker gained or lost leadership of its log, or
    /// the epoch changed.
    fn leadership_changed(&self, shard: &Rc<Shard>, log: LogId) {
        let leading_epoch = shard.metadata().leading_epoch(log).ok();
        let mut slots = self.slots.borrow_mut();
        match slots.get(&log) {
            // The load checks leadership when it finishes.
            Some(Slot::Loading) => return,
            Some(Slot::Loaded(coordinator)) if Some(coordinator.epoch()) == leading_epoch => return,
            Some(Slot::Loaded(coordinator)) => coordinator.discard(),
            // The task of the failed load repeats it.
            Some(Slot::Failed(failure)) if failure.epoch == leading_epoch => return,
            Some(Slot::Unloaded | Slot::Failed(..)) | None => {}
        }
        match leading_epoch {
            Some(_) => {
                slots.insert(log, Slot::Loading);
                drop(slots);
                self.begin_load(shard, log, LoadReason::First);
            }
            None => {
                slots.remove(&log);
                drop(slots);
                self.changed.notify();
            }
        }
    }

    /// Reloads a coordinator that has discarded its machine because of `reason`.
    fn reload(&self, shard: &Rc<Shard>, discarded: &Rc<Coordinator<M>>, reason: ErrorCode) {
        let log = discarded.log();
        self.slots.borrow_mut().insert(log, Slot::Loading);
        let pause = match reason {
            // The log is healthy: only the leader or the epoch has changed.
            ErrorCode::NotLeaderOrFollower => LOAD_BACKOFF,
            _ => self.backoff_after_failure(log),
        };
        let load_reason = LoadReason::AfterFailure(pause);
        self.begin_load(shard, log, load_reason);
    }

    fn backoff_after_failure(&self, log: LogId) -> Duration {
        let mut failures = self.failures.borrow_mut();
        let recent = failures
            .get(&log)
            .filter(|(since, _)| millrace_runtime::elapsed(*since) < RELOADS_RESET_AFTER);
        let pause = recent.map_or(RELOAD_BACKOFF, |(_, last)| {
            (*last * 2).min(MAX_RELOAD_BACKOFF)
        });
        failures.insert(log, (millrace_runtime::now(), pause));
        pause
    }
}

/// Returns a shard's services for the group and transaction coordinators.
pub fn services() -> [Box<dyn Service>; 2] {
    [
        Box::new(Coordinators::<groups::GroupMachine>::default()),
        Box::new(Coordinators::<transactions::TransactionMachine>::default()),
    ]
}

/// Starts loading this shard's coordinators whose log has a directory.
pub fn start(shard: &Rc<Shard>) {
    shard.spawn_background(preload::<groups::GroupMachine>(Rc::clone(shard)));
    shard.spawn_background(preload::<transactions::TransactionMachine>(Rc::clone(
        shard,
    )));
}

async fn preload<M: Machine>(shard: Rc<Shard>) {
    let coordinators = shard.coordinators::<M>();
    let logs = match M::TOPIC.find(&shard) {
        None => Vec::new(),
        Some(topic) => logs_on_disk(&shard, topic).await,
    };
    for log in &logs {
        let mut slots = coordinators.slots.borrow_mut();
        slots.entry(*log).or_insert(Slot::Unloaded);
    }
    coordinators.all_discovered.raise(());
    for log in logs {
        // A failed load is logged and repeated.
        let _ = coordinators.get_or_load(&shard, log).await;
        sleep(STARTUP_LOAD_INTERVAL).await;
    }
}

async fn logs_on_disk(shard: &Rc<Shard>, topic: KnownTopic) -> Vec<LogId> {
    let is_local_leader = |log: &LogId| {
        log.topic == topic.id && shard.owns(*log) && shard.metadata().leading_epoch(*log).is_ok()
    };
    match shard.directories().logs().await {
        Ok(logs) => logs.into_iter().filter(is_local_leader).collect(),
        Err(error) => {
            millrace_log::warn!(%error, "cannot list the used coordinators, so all are loaded");
            let cluster = shard.metadata().cluster();
            let logs = cluster.topic(topic.id).into_iter().flat_map(|it| it.logs());
            logs.map(|(log, _)| log).filter(is_local_leader).collect()
        }
    }
}

/// Loads and returns every coordinator of this shard that was ever used.
async fn all_local<M: Machine>(shard: &Rc<Shard>) -> Result<Vec<Rc<Coordinator<M>>>, Rejection> {
    let coordinators = shard.coordinators::<M>();
    coordinators.all_discovered.wait().await;
    let logs: Vec<LogId> = coordinators.slots.borrow().keys().copied().collect();
    let mut loaded = Vec::with_capacity(logs.len());
    for log in logs {
        loaded.push(coordinators.get_or_load(shard, log).await?);
    }
    Ok(loaded)
}

/// Maps an error to a coordinator error code. Clients see storage and shard failures as an
/// unavailable coordinator.
fn code_of(rejection: &Rejection) -> ErrorCode {
    match rejection.code {
        code @ (ErrorCode::CoordinatorLoadInProgress | ErrorCode::NotCoordinator) => code,
        ErrorCode::NotLeaderOrFollower => ErrorCode::NotCoordinator,
        _ => ErrorCode::CoordinatorNotAvailable,
    }
}
