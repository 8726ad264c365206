//! What the partitions of a shard need of it, in one place.

use std::cell::{Cell, OnceCell};
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_controller::FullFiles;
use millrace_model::{BrokerEpoch, BrokerId, ClusterId, LeaderEpoch, LogId, ShardId, Timestamp};
use millrace_replication::partition::{
    FollowerInput, FollowerMessage, Input, Proposal, ReplicaSettings, SessionId,
};

use millrace_runtime::sleep;

use super::catch_up_rate::ProducerLoad;
use super::proposals::{Proposals, Propose};
use super::pull::{Link, Pullers};
use super::resignations::Resignations;
use super::throttle::{Permission, Throttle};
use super::wake_times::WakeTimes;
use crate::budget::MemoryBudget;
use crate::file_system;
use crate::metrics::ShardMetrics;
use crate::partition::troubles::Troubles;
use crate::partition::{DeviceWatch, Journaling, Partition};
use crate::refused_sequences::RefusedSequences;

/// Asks the shards of this broker what their producers had.
pub(crate) type AskProduced = Box<dyn Fn() -> Pin<Box<dyn Future<Output = ProducerLoad>>>>;

/// What a [`ReplicaContext`] is made of.
pub(crate) struct ReplicaContextParts {
    /// This broker.
    pub(crate) broker: BrokerId,
    /// This shard.
    pub(crate) shard: ShardId,
    /// The cluster that this broker belongs to.
    pub(crate) cluster: ClusterId,
    /// What replicas are set to, but for `min.insync.replicas`, which is the topic's.
    pub(crate) settings: ReplicaSettings,
    /// How fast the broker's followers catch up.
    pub(crate) throttle: Arc<Throttle>,
    /// What the producers of all its shards had until now.
    pub(crate) produced: AskProduced,
    /// The shard's metrics.
    pub(crate) metrics: ShardMetrics,
    /// How long it stays awake for its device.
    pub(crate) device: DeviceWatch,
    /// The journal that its logs share.
    pub(crate) journaling: Rc<Journaling>,
    /// Its memory budget.
    pub(crate) budget: MemoryBudget,
    /// Told when a log has something to do, by the wall clock.
    pub(crate) wake_for: Box<dyn Fn(LogId, Timestamp)>,
    /// The way to the controller.
    pub(crate) propose: Propose,
    /// How people call a partition.
    pub(crate) name_of: Box<dyn Fn(LogId) -> Rc<str>>,
    /// Where its logs are.
    pub(crate) data_dir: PathBuf,
    /// Where logs that lack space are counted.
    pub(crate) full_files: FullFiles,
}

/// See the module's documentation.
pub(crate) struct ReplicaContext {
    pub(crate) broker: BrokerId,
    pub(crate) shard: ShardId,
    pub(crate) cluster: ClusterId,
    /// This broker's uptime, once it is known.
    pub(crate) broker_epoch: Cell<BrokerEpoch>,
    pub(crate) settings: ReplicaSettings,
    pub(crate) metrics: ShardMetrics,
    pub(crate) device: DeviceWatch,
    pub(crate) journaling: Rc<Journaling>,
    pub(crate) budget: MemoryBudget,
    /// Producers that had batches for this shard's partitions refused.
    pub(crate) refused_sequences: RefusedSequences<LogId>,
    pub(super) throttle: Arc<Throttle>,
    pub(super) produced: AskProduced,
    wake_for: Box<dyn Fn(LogId, Timestamp)>,
    name_of: Box<dyn Fn(LogId) -> Rc<str>>,
    data_dir: PathBuf,
    proposals: Rc<Proposals>,
    resignations: Rc<Resignations>,
    /// No replica that is gone has used a later session.
    sessions: Cell<u64>,
    pullers: OnceCell<Pullers>,
    wake_times: WakeTimes,
    /// Its logs that are damaged, have failed, or lack space.
    pub(crate) troubles: Troubles,
    begun: Instant,
}

impl ReplicaContext {
    pub(crate) fn new(parts: ReplicaContextParts) -> Rc<Self> {
        let proposals = Rc::new(Proposals::new(parts.broker, parts.propose));
        Rc::new(Self {
            broker: parts.broker,
            shard: parts.shard,
            cluster: parts.cluster,
            broker_epoch: Cell::default(),
            settings: parts.settings,
            metrics: parts.metrics,
            device: parts.device,
            journaling: parts.journaling,
            budget: parts.budget,
            refused_sequences: RefusedSequences::default(),
            throttle: parts.throttle,
            produced: parts.produced,
            wake_for: parts.wake_for,
            name_of: parts.name_of,
            data_dir: parts.data_dir,
            resignations: Rc::new(Resignations::new(Rc::clone(&proposals))),
            proposals,
            sessions: Cell::default(),
            pullers: OnceCell::new(),
            wake_times: WakeTimes::default(),
            troubles: Troubles::new(parts.full_files),
            begun: millrace_runtime::now(),
        })
    }

    /// Lets producers and followers go first, for who has just read so many bytes of history and is in no hurry: returns when it may
    /// go on.
    pub(crate) async fn give_way(&self, bytes: usize) {
        self.throttle.take(bytes, millrace_runtime::now());
        loop {
            match self.throttle.turn(millrace_runtime::now()) {
                Permission::Now => return,
                Permission::In(wait) => sleep(wait).await,
                Permission::Ask => {
                    let produced = (self.produced)().await;
                    self.throttle.learn(millrace_runtime::now(), produced);
                }
            }
        }
    }

    /// From now on leaders are reached by `link`. Only the first call counts.
    pub(crate) fn link(self: &Rc<Self>, link: impl Link + 'static) {
        // Whoever was first stays.
        let _ = self.pullers.set(Pullers::new(self, link));
    }

    /// The clock of the machines, in milliseconds: it never goes back.
    pub(crate) fn now(&self) -> Timestamp {
        since(self.begun)
    }

    /// How people call a partition: `topic-partition`.
    pub(crate) fn name_of(&self, log: LogId) -> Rc<str> {
        (self.name_of)(log)
    }

    /// How much room there is for logs, and where, for a person.
    pub(crate) fn space(&self) -> String {
        let dir = self.data_dir.display();
        match file_system::space(&self.data_dir) {
            Ok(space) => format!("{} bytes free in {dir}", space.usable),
            Err(_) => format!("in {dir}"),
        }
    }

    /// A log has something to do at `deadline`, by the wall clock.
    pub(crate) fn wake_for(&self, log: LogId, deadline: Timestamp) {
        (self.wake_for)(log, deadline);
    }

    /// Has the partition told when it is `at`, by [`ReplicaContext::now`].
    pub(crate) fn wake_at(&self, at: Timestamp, partition: &Weak<Partition>) {
        let begun = self.begun;
        self.wake_times.set(at, partition, move || since(begun));
    }

    /// Proposes an in-sync set; the partition hears the answer.
    pub(crate) fn propose(&self, partition: &Weak<Partition>, log: LogId, proposal: Proposal) {
        let from = (partition, log);
        self.proposals.add(from, proposal);
    }

    /// Gives up leading a partition in this epoch, for its log has failed.
    pub(crate) fn resign(&self, partition: &Weak<Partition>, log: LogId, epoch: LeaderEpoch) {
        let from = (partition, log);
        let broker_epoch = self.broker_epoch.get();
        self.resignations.add(from, epoch, broker_epoch);
    }

    /// Says something to a leader as a follower. Where there is no way to it, the partition hears that
    /// its stream is lost.
    pub(crate) fn pull(
        &self,
        partition: &Weak<Partition>,
        log: LogId,
        to: BrokerId,
        message: FollowerMessage,
    ) {
        let said = match self.pullers.get() {
            Some(pullers) => pullers.say(to, (partition, log), message),
            None => false,
        };
        if !said && let Some(partition) = partition.upgrade() {
            let lost = FollowerInput::StreamLost(message.session());
            partition.hear(Input::Follower(lost));
        }
    }

    /// The session that a replica goes on from. Leaders may remember one that was here before, has gone and comes back, and
    /// would take what it says for old.
    pub(crate) fn session(&self, broker_epoch: BrokerEpoch) -> SessionId {
        let number = self.sessions.get();
        SessionId {
            broker_epoch,
            number,
        }
    }

    /// A partition is gone, whose replica has used this session last.
    pub(crate) fn forget(&self, log: LogId, session: SessionId) {
        self.sessions.set(self.sessions.get().max(session.number));
        if let Some(pullers) = self.pullers.get() {
            pullers.forget(log);
        }
    }
}

fn since(begun: Instant) -> Timestamp {
    let elapsed: Duration = millrace_runtime::elapsed(begun);
    Timestamp(i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX))
}
