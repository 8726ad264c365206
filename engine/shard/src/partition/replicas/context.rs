//! The shard services that partitions use.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_model::{BrokerEpoch, BrokerId, ClusterId, LeaderEpoch, LogId, ShardId, Timestamp};
use millrace_replication::cluster;
use millrace_replication::partition::{
    FollowerInput, FollowerMessage, Input, Proposal, ProposalId, ReplicaSettings, SessionId,
};

use millrace_runtime::sleep;

use super::follower_waits::FollowerWaits;
use super::proposals::{Proposals, Propose};
use super::pull::{Link, Pullers};
use super::resignations::Resignations;
use super::stream::StreamClass;
use super::throttle::Throttle;
use super::wake_times::WakeTimes;
use crate::budget::MemoryBudget;
use crate::metrics::ShardMetrics;
use crate::partition::companions::SharingLogs;
use crate::partition::dirty::DirtyList;
use crate::partition::problems::LogProblems;
use crate::partition::{DelayValidator, OtherReplicas, Partition, RemoteTier, TopicRules};
use crate::refused_sequences::RejectedSequences;

/// Maximum unwritten bytes from a shard's catch-up streams, which is what a live write can find
/// ahead of it at the device. It allows 1 GB/s at a write latency of 4 ms.
const CATCH_UP_WINDOW: usize = 4 << 20;

/// The arguments for creating a [`ReplicaContext`].
pub struct ReplicaContextParts {
    /// This broker.
    pub broker: BrokerId,
    /// This shard.
    pub shard: ShardId,
    /// The cluster that this broker belongs to.
    pub cluster: ClusterId,
    /// Replica settings. `min.insync.replicas` is taken from the topic instead.
    pub settings: ReplicaSettings,
    /// The broker-wide throttle for followers that catch up.
    pub throttle: Arc<Throttle>,
    /// The shard's metrics.
    pub metrics: ShardMetrics,
    /// The shard's memory budget.
    pub budget: MemoryBudget,
    /// Schedules maintenance of a log at a wall-clock time.
    pub(crate) schedule_maintenance: Box<dyn Fn(LogId, Timestamp)>,
    /// Starts giving up the eligibility of a corrupt replica.
    pub(crate) withdraw: Box<dyn Fn(LogId)>,
    /// Sends a command to the controller.
    pub propose: Propose,
    /// Returns a partition's display name.
    pub name_of: Box<dyn Fn(LogId) -> Rc<str>>,
    /// Returns a feature level that every broker supports.
    pub(crate) feature_level: Box<dyn Fn() -> u16>,
}

/// The state and services that all partitions of a shard share.
pub struct ReplicaContext {
    pub broker: BrokerId,
    pub shard: ShardId,
    pub cluster: ClusterId,
    /// The broker epoch, once it is known.
    pub broker_epoch: Cell<BrokerEpoch>,
    pub settings: ReplicaSettings,
    pub metrics: ShardMetrics,
    /// The memory held by writes that are delayed on purpose.
    pub(crate) delayed_bytes: Cell<usize>,
    pub budget: MemoryBudget,
    /// Paces the catch-up streams against the device, and leaves most of `budget` to live frames.
    pub(super) catch_up_window: MemoryBudget,
    /// Producers whose batches for this shard's partitions were rejected.
    pub rejected_sequences: RejectedSequences<LogId>,
    pub(super) throttle: Arc<Throttle>,
    pub(crate) feature_level: Box<dyn Fn() -> u16>,
    schedule_maintenance: Box<dyn Fn(LogId, Timestamp)>,
    pub(crate) withdraw: Box<dyn Fn(LogId)>,
    name_of: Box<dyn Fn(LogId) -> Rc<str>>,
    pub(super) proposals: Rc<Proposals>,
    resignations: Rc<Resignations>,
    /// The highest session number used by any removed replica.
    max_session_number: Cell<u64>,
    pullers: OnceCell<Pullers>,
    pub(crate) other_replicas: OnceCell<Rc<dyn OtherReplicas>>,
    /// Permits for reads of a leader's copy, by leader and by whether they are retries, so that failing
    /// reads delay no others.
    pub(crate) leader_reads: RefCell<BTreeMap<(BrokerId, bool), MemoryBudget>>,
    wake_times: WakeTimes,
    pub(crate) dirty: Rc<DirtyList>,
    /// The access to object stores, which the shard sets before it opens a partition.
    pub(crate) remote_tier: OnceCell<Rc<dyn RemoteTier>>,
    pub(crate) delay_validator: OnceCell<&'static dyn DelayValidator>,
    pub(crate) topic_rules: OnceCell<TopicRules>,
    /// The shard's logs that are damaged, have failed or are out of space.
    pub problems: LogProblems,
    pub(crate) follower_waits: FollowerWaits,
    /// Whether a consumer has ever read from a partition that this shard follows.
    pub(crate) has_follower_consumers: Cell<bool>,
    pub(crate) sharing_logs: SharingLogs,
    started_at: Instant,
}

impl ReplicaContext {
    pub fn new(parts: ReplicaContextParts) -> Rc<Self> {
        let proposals = Rc::new(Proposals::new(parts.broker, parts.propose));
        let window = CATCH_UP_WINDOW.min(parts.budget.limit() / 4);
        Rc::new(Self {
            broker: parts.broker,
            shard: parts.shard,
            cluster: parts.cluster,
            broker_epoch: Cell::default(),
            settings: parts.settings,
            metrics: parts.metrics,
            delayed_bytes: Cell::default(),
            budget: parts.budget,
            catch_up_window: MemoryBudget::new(window, usize::MAX),
            rejected_sequences: RejectedSequences::default(),
            throttle: parts.throttle,
            feature_level: parts.feature_level,
            schedule_maintenance: parts.schedule_maintenance,
            withdraw: parts.withdraw,
            name_of: parts.name_of,
            resignations: Rc::new(Resignations::new(Rc::clone(&proposals))),
            proposals,
            max_session_number: Cell::default(),
            pullers: OnceCell::new(),
            other_replicas: OnceCell::new(),
            leader_reads: RefCell::default(),
            wake_times: WakeTimes::default(),
            dirty: Rc::default(),
            remote_tier: OnceCell::new(),
            delay_validator: OnceCell::new(),
            topic_rules: OnceCell::new(),
            problems: LogProblems::default(),
            follower_waits: FollowerWaits::default(),
            has_follower_consumers: Cell::new(false),
            sharing_logs: SharingLogs::default(),
            started_at: millrace_runtime::now(),
        })
    }

    /// Applies the fixed limit on catch-up to a low-priority reader that has just read `bytes` of old
    /// data. Returns when the reader may continue.
    pub async fn throttle_reader(&self, bytes: usize) {
        self.throttle.charge(bytes, millrace_runtime::now());
        while let Some(wait) = self.throttle.wait(millrace_runtime::now()) {
            sleep(wait).await;
        }
    }

    /// Sets the link used to reach leaders. Only the first call takes effect.
    pub fn set_link(self: &Rc<Self>, link: impl Link + 'static) {
        let _ = self.pullers.set(Pullers::new(self, link));
    }

    /// Returns the state machines' monotonic time in milliseconds.
    pub fn now(&self) -> Timestamp {
        since(self.started_at)
    }

    /// Returns a partition's display name, `topic-partition`.
    pub fn name_of(&self, log: LogId) -> Rc<str> {
        (self.name_of)(log)
    }

    /// Returns whether a stream from a leader waits for memory.
    pub fn awaits_memory(&self) -> bool {
        self.budget.waiters() > 0 || self.catch_up_window.waiters() > 0
    }

    /// Schedules maintenance of a log at the wall-clock time `deadline`.
    pub(crate) fn schedule_maintenance(&self, log: LogId, deadline: Timestamp) {
        (self.schedule_maintenance)(log, deadline);
    }

    /// Schedules a tick of the partition at `at`, on the clock of [`ReplicaContext::now`].
    pub(crate) fn wake_at(&self, at: Timestamp, partition: &Weak<Partition>) {
        let started_at = self.started_at;
        self.wake_times
            .set(at, partition, move || since(started_at));
    }

    /// Proposes an in-sync set. The response is delivered to the partition.
    pub fn propose(&self, partition: &Weak<Partition>, log: LogId, proposal: Proposal) {
        self.proposals.add(partition, log.parent(), proposal);
    }

    /// Asks the controller to clear a partition's recovery mark. The result appears in the metadata.
    pub fn report_recovered(
        &self,
        log: LogId,
        state: &cluster::Partition,
        broker_epoch: BrokerEpoch,
    ) {
        let proposal = Proposal {
            id: ProposalId(0),
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
            in_sync: [(self.broker, broker_epoch)].into(),
        };
        self.proposals.add(&Weak::new(), log, proposal);
    }

    /// Resigns the leadership of a partition in `epoch` because its log has failed.
    pub(crate) fn resign(&self, partition: &Weak<Partition>, log: LogId, epoch: LeaderEpoch) {
        let broker_epoch = self.broker_epoch.get();
        self.resignations
            .add(partition, log.parent(), epoch, broker_epoch);
    }

    /// Sends a follower's message to its leader. If the leader cannot be addressed, the partition
    /// is notified that its stream is lost.
    pub fn send_to_leader(
        &self,
        partition: &Weak<Partition>,
        log: LogId,
        to: BrokerId,
        class: StreamClass,
        message: FollowerMessage,
    ) {
        let is_queued = match self.pullers.get() {
            Some(pullers) => pullers.send(to, class, partition, log, message),
            None => false,
        };
        if !is_queued && let Some(partition) = partition.upgrade() {
            let lost = FollowerInput::StreamLost(message.session());
            partition.handle_input(Input::Follower(lost));
        }
    }

    /// Returns the session from which a new replica continues numbering. A leader may remember the
    /// sessions of an earlier replica of the same partition here, and would treat lower numbers as
    /// stale.
    pub fn session(&self, broker_epoch: BrokerEpoch) -> SessionId {
        let number = self.max_session_number.get();
        SessionId {
            broker_epoch,
            number,
        }
    }

    /// Removes a partition whose replica last used `session`.
    pub fn forget(&self, log: LogId, session: SessionId) {
        self.max_session_number
            .set(self.max_session_number.get().max(session.number));
        if let Some(pullers) = self.pullers.get() {
            pullers.forget(log);
        }
    }
}

fn since(started_at: Instant) -> Timestamp {
    let elapsed: Duration = millrace_runtime::elapsed(started_at);
    Timestamp(i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX))
}
