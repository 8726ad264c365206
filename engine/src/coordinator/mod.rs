//! Coordinators: one for each partition of their topic that is used, on the shard that owns the partition's log. There are
//! two kinds, those of consumer groups ([`groups`]) and those of transactions ([`transactions`]).
//!
//! | file | what it does |
//! | --- | --- |
//! | `machine` | what is asked of a machine, whatever it coordinates |
//! | `topic` | the topics whose partitions are the logs, and which partition a name belongs to |
//! | `load` | replays a log into a machine |
//! | `coordinator` | feeds the machine, carries out its effects |
//! | `journal` | appends, and what became of them |
//! | `checkpoint` | keeps the log short |
//! | `deadline_timer` | the coordinator's one timer |
//! | `answer` | who waits |
//!
//! The way of a request: any shard that a client talks to finds the partition, and asks the
//! shard that owns it, which may be itself. There the coordinator is loaded if it is not yet, and asked.
//!
//! A coordinator is loaded when its first request comes, so a start does not get slower with the
//! number of groups. But a group whose members died with the broker must come to notice, and a transaction that was ending
//! must end. So after the start the shard loads, one after the other and in the background, the coordinators
//! whose log has a directory: those that were ever used.

mod answer;
mod checkpoint;
#[expect(
    clippy::module_inception,
    reason = "the module has all that coordinators are made of, and this is one"
)]
mod coordinator;
mod deadline_timer;
pub(crate) mod groups;
mod journal;
mod load;
mod machine;
mod topic;
pub(crate) mod transactions;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_model::{ErrorCode, LeaderEpoch, LogId, Timestamp};
use millrace_replication::Refusal;
use millrace_replication::cluster::Changed;
use millrace_runtime::sleep;

use crate::clock;
use crate::notice::{Notice, Signal};
use crate::partition::partition_name;
use crate::shard::Shard;
use crate::shard::services::Service;
use coordinator::Coordinator;
use load::Occasion;
use machine::Machine;
use topic::KnownTopic;

/// How long a request waits for its coordinator to be loaded. Well below what clients wait
/// for an answer, so that they are told that it takes longer.
const LOAD_WAIT: Duration = Duration::from_secs(5);

/// Pause before a coordinator is loaded again whose log this broker was to lead, and did not lead yet.
const LOAD_PAUSE: Duration = Duration::from_millis(20);

/// How long a coordinator that could not be loaded is answered with that error before the next
/// request tries again.
const LOAD_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// Pause before a coordinator is loaded again whose write failed. It doubles with each failure up
/// to the longest, so that a full disk does not make a shard load all the time.
const RELOAD_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_RELOAD_PAUSE: Duration = Duration::from_secs(8);

/// A coordinator whose writes did not fail for so long starts over with the shortest pause.
const RELOADS_FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// Pause between two coordinators that are loaded after the start.
const WAKE_PAUSE: Duration = Duration::from_millis(10);

/// The coordinators of one kind on a shard.
pub(crate) struct Coordinators<M: Machine> {
    slots: RefCell<BTreeMap<LogId, Slot<M>>>,
    /// The last failed write of a coordinator, and the pause that it was given.
    failures: RefCell<BTreeMap<LogId, (Instant, Duration)>>,
    /// A slot has left [`Slot::Loading`].
    changed: Notice,
    /// Every coordinator whose log has a directory has a slot.
    all_found: Signal<()>,
    shared: M::Shared,
    /// Their clock: it starts as the wall clock and never jumps.
    born: (Timestamp, Instant),
}

enum Slot<M: Machine> {
    /// On disk, and nobody has asked for it yet.
    Unloaded,
    Loading,
    Loaded(Rc<Coordinator<M>>),
    Failed(FailedLoad),
}

/// A coordinator that could not be loaded.
struct FailedLoad {
    refusal: Refusal,
    since: Instant,
    /// In which leadership.
    epoch: Option<LeaderEpoch>,
}

impl<M: Machine> Default for Coordinators<M> {
    fn default() -> Self {
        Self {
            slots: RefCell::default(),
            failures: RefCell::default(),
            changed: Notice::default(),
            all_found: Signal::default(),
            shared: M::Shared::default(),
            born: (clock::timestamp(), millrace_runtime::now()),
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

    fn configured(&self, shard: &Rc<Shard>) {
        M::configured(self, shard);
    }

    fn clock_turned(&self) {
        for coordinator in self.all_loaded() {
            coordinator.clock_turned();
        }
    }
}

impl Shard {
    /// The coordinators of a kind that this shard owns.
    fn coordinators<M: Machine>(&self) -> &Coordinators<M> {
        self.service()
    }
}

impl<M: Machine> Coordinators<M> {
    /// Milliseconds since the Unix epoch as coordinators count them. When somebody sets the wall
    /// clock, no member is taken for dead and no transaction for overdue.
    fn now(&self) -> Timestamp {
        let (start, since) = self.born;
        let passed = millrace_runtime::elapsed(since).saturating_add(clock::ahead());
        let passed = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        Timestamp(start.0.saturating_add_unsigned(passed))
    }

    fn all_loaded(&self) -> Vec<Rc<Coordinator<M>>> {
        let slots = self.slots.borrow();
        let loaded = slots.values().filter_map(|slot| match slot {
            Slot::Loaded(coordinator) => Some(Rc::clone(coordinator)),
            _ => None,
        });
        loaded.collect()
    }

    /// The coordinator, loaded if need be.
    async fn loaded(&self, shard: &Rc<Shard>, log: LogId) -> Result<Rc<Coordinator<M>>, Refusal> {
        if let Some(Slot::Loaded(coordinator)) = self.slots.borrow().get(&log) {
            return Ok(Rc::clone(coordinator));
        }
        let too_long = async {
            sleep(LOAD_WAIT).await;
            let message = format!(
                "the {} of this coordinator are being read; try again",
                M::WHAT
            );
            Err(Refusal::new(ErrorCode::CoordinatorLoadInProgress, message))
        };
        or(self.once_loaded(shard, log), too_long).await
    }

    async fn once_loaded(
        &self,
        shard: &Rc<Shard>,
        log: LogId,
    ) -> Result<Rc<Coordinator<M>>, Refusal> {
        loop {
            shard.metadata().led(log)?;
            let changed = self.changed.notified();
            match self.slots.borrow_mut().entry(log).or_insert(Slot::Unloaded) {
                Slot::Loaded(coordinator) => return Ok(Rc::clone(coordinator)),
                Slot::Failed(failure)
                    if millrace_runtime::elapsed(failure.since) < LOAD_AGAIN_AFTER =>
                {
                    return Err(failure.refusal.clone());
                }
                Slot::Loading => {}
                slot @ (Slot::Unloaded | Slot::Failed(..)) => {
                    *slot = Slot::Loading;
                    self.begin_load(shard, log, Occasion::First);
                }
            }
            changed.await;
        }
    }

    /// Loads in a task of its own: who asked may go away, others may wait.
    fn begin_load(&self, shard: &Rc<Shard>, log: LogId, occasion: Occasion) {
        let task = Rc::clone(shard);
        shard.spawn_catch_up_detached(async move {
            if let Occasion::AfterFailure(pause) = occasion {
                sleep(pause).await;
            }
            let epoch = task.metadata().led(log).ok();
            let slot = match load::load::<M>(&task, log, occasion).await {
                Ok(coordinator) if coordinator.has_ended() => return,
                Ok(coordinator) => Slot::Loaded(coordinator),
                Err(refusal) if refusal.code == ErrorCode::NotLeaderOrFollower => {
                    let coordinators = task.coordinators::<M>();
                    // It may be about to lead, or lead again, and what is due there waits for no request. The slot stays taken
                    // meanwhile, or a request that waits would begin the next load at once.
                    coordinators.changed.notify();
                    sleep(LOAD_PAUSE).await;
                    coordinators.slots.borrow_mut().remove(&log);
                    coordinators.changed.notify();
                    return coordinators.leadership_changed(&task, log);
                }
                Err(refusal) => {
                    let name = partition_name(&task.metadata().name(log.topic), log);
                    let what = M::WHAT;
                    tracing::error!(partition = %name, %refusal, "{what} cannot be loaded");
                    let since = millrace_runtime::now();
                    Slot::Failed(FailedLoad {
                        refusal,
                        since,
                        epoch,
                    })
                }
            };
            let coordinators = task.coordinators::<M>();
            coordinators.slots.borrow_mut().insert(log, slot);
            coordinators.changed.notify();
            // The leadership may have changed while it was loaded.
            coordinators.leadership_changed(&task, log);
        });
    }

    /// This broker leads a coordinator's log from now on, in another epoch, or not any more.
    fn leadership_changed(&self, shard: &Rc<Shard>, log: LogId) {
        let led = shard.metadata().led(log).ok();
        let mut slots = self.slots.borrow_mut();
        match slots.get(&log) {
            // It looks itself when it is done.
            Some(Slot::Loading) => return,
            Some(Slot::Loaded(coordinator)) if Some(coordinator.epoch()) == led => return,
            Some(Slot::Loaded(coordinator)) => coordinator.retire(),
            // Who asks for it has it tried again, after a while.
            Some(Slot::Failed(failure)) if failure.epoch == led => return,
            Some(Slot::Unloaded | Slot::Failed(..)) | None => {}
        }
        match led {
            Some(_) => {
                slots.insert(log, Slot::Loading);
                drop(slots);
                self.begin_load(shard, log, Occasion::First);
            }
            None => {
                slots.remove(&log);
                drop(slots);
                self.changed.notify();
            }
        }
    }

    /// A coordinator has thrown its machine away, and why.
    fn reload(&self, shard: &Rc<Shard>, ended: &Rc<Coordinator<M>>, why: ErrorCode) {
        let log = ended.log();
        self.slots.borrow_mut().insert(log, Slot::Loading);
        let pause = match why {
            // Nothing is wrong with the log: somebody else leads, or this broker anew.
            ErrorCode::NotLeaderOrFollower => LOAD_PAUSE,
            _ => self.pause_after_failure(log),
        };
        let occasion = Occasion::AfterFailure(pause);
        self.begin_load(shard, log, occasion);
    }

    fn pause_after_failure(&self, log: LogId) -> Duration {
        let mut failures = self.failures.borrow_mut();
        let recent = failures
            .get(&log)
            .filter(|(since, _)| millrace_runtime::elapsed(*since) < RELOADS_FORGOTTEN_AFTER);
        let pause = recent.map_or(RELOAD_PAUSE, |(_, last)| {
            (*last * 2).min(LONGEST_RELOAD_PAUSE)
        });
        failures.insert(log, (millrace_runtime::now(), pause));
        pause
    }
}

/// Brings to life what needs it after a start: the coordinators of this shard whose log has a
/// directory.
pub(crate) async fn wake<M: Machine>(shard: Rc<Shard>) {
    let coordinators = shard.coordinators::<M>();
    let logs = match M::TOPIC.find(&shard) {
        None => Vec::new(),
        Some(topic) => logs_on_disk(&shard, topic).await,
    };
    for log in &logs {
        let mut slots = coordinators.slots.borrow_mut();
        slots.entry(*log).or_insert(Slot::Unloaded);
    }
    coordinators.all_found.raise(());
    for log in logs {
        // One that cannot be loaded says so itself; the next request tries again.
        let _ = coordinators.loaded(&shard, log).await;
        sleep(WAKE_PAUSE).await;
    }
}

async fn logs_on_disk(shard: &Rc<Shard>, topic: KnownTopic) -> Vec<LogId> {
    let is_ours = |log: &LogId| {
        log.topic == topic.id && shard.owns(*log) && shard.metadata().led(*log).is_ok()
    };
    match shard.log_directories().await {
        Ok(logs) => logs.into_iter().filter(is_ours).collect(),
        Err(error) => {
            tracing::warn!(%error, "coordinators were not looked for; they are loaded when asked for");
            Vec::new()
        }
    }
}

/// Every coordinator of this shard that was ever used, loaded.
async fn all_here<M: Machine>(shard: &Rc<Shard>) -> Result<Vec<Rc<Coordinator<M>>>, Refusal> {
    let coordinators = shard.coordinators::<M>();
    coordinators.all_found.wait().await;
    let logs: Vec<LogId> = coordinators.slots.borrow().keys().copied().collect();
    let mut loaded = Vec::with_capacity(logs.len());
    for log in logs {
        loaded.push(coordinators.loaded(shard, log).await?);
    }
    Ok(loaded)
}

/// The code for a client whose coordinator does not answer: what is wrong with storage or with a shard is, to clients, a
/// coordinator that is not there.
fn code_of(refusal: &Refusal) -> ErrorCode {
    match refusal.code {
        code @ (ErrorCode::CoordinatorLoadInProgress | ErrorCode::NotCoordinator) => code,
        ErrorCode::NotLeaderOrFollower => ErrorCode::NotCoordinator,
        _ => ErrorCode::CoordinatorNotAvailable,
    }
}
