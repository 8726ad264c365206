//! One shard: what a core owns, and the loops that run on it.
//!
//! Everything here is for one thread and shared by `Rc`. Work arrives from the servers
//! of the protocols, which the broker installs here ([`services`]), as messages of other shards ([`mesh`]) and as deadlines
//! ([`maintenance`]). An idle shard has no timer shorter than its retention check.

pub(crate) mod access;
pub(crate) mod certificates;
mod compaction;
pub(crate) mod condition;
mod deadlines;
mod deleted_logs;
pub(crate) mod dynamic;
mod in_sync_changes;
mod inbox;
pub(crate) mod journal;
mod leadership;
mod life;
mod maintenance;
pub(crate) mod mesh;
mod metadata;
mod opening;
mod openings;
pub(crate) mod pace;
mod partitions;
pub(crate) mod presence;
mod producer_ids;
pub(crate) mod quotas;
mod relay;
mod replicated;
mod rounds;
pub(crate) mod services;
mod snapshot;

use std::cell::{Cell, OnceCell};
use std::future::Future;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use millrace_controller::{Condition, ControllerClient};
use millrace_model::{
    BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, LogId, ShardCount, ShardId, TopicSettings,
};
use millrace_net::task_watch::TaskWatch;
use millrace_net::{ShardEndpoint, Spinner};
use millrace_replication::Refusal;
use millrace_storage::Storage;
use millrace_storage::disk::{DiskError, ShardDisk};

use crate::audit::Audit;
use crate::budget::MemoryBudget;
use crate::config::Config;
use crate::metrics::ShardMetrics;
use crate::notice::{Awaited, Notice, Signal};
use crate::pages::lent::Lender;
use crate::partition::replicas::{ReplicaContext, Throttle};
use crate::peers::Peers;
use crate::stall::StallWatches;
use crate::tasks;
use access::Access;
use certificates::Certificates;
use compaction::ToCompact;
use deadlines::Deadlines;
use deleted_logs::DeletedLogs;
use dynamic::LiveConfig;
use mesh::{Mesh, Message, Reply};
use openings::Openings;
use partitions::Partitions;
use presence::Presence;
use producer_ids::ProducerIds;
use quotas::ShardQuotas;
use rounds::Rounds;
use services::Services;

pub(crate) use dynamic::{bound, controller_settings};
pub(crate) use life::{ShardParts, storage};
pub(crate) use metadata::{
    MetadataImage, check_changes, default_replication, longest_batch, overrides, partition_count,
    settings_of as topic_settings_of,
};
pub(crate) use rounds::Switchboard;

/// Streams that wait for memory at a time. More are told to slow down.
const MAX_BUDGET_WAITERS: usize = 16 * 1024;

/// What a core owns. Shared by all its tasks.
pub(crate) struct Shard {
    id: ShardId,
    shards: ShardCount,
    broker: BrokerId,
    cluster_id: Arc<str>,
    config: LiveConfig,
    storage: Storage<ShardDisk>,
    /// Larger at each start of the broker.
    epoch: LeaderEpoch,
    partitions: Partitions,
    openings: Openings,
    /// What the partitions need of the shard, once there is one.
    replicas: OnceCell<Rc<ReplicaContext>>,
    /// How fast the broker's followers catch up.
    throttle: Arc<Throttle>,
    metadata: MetadataImage,
    access: Access,
    quotas: ShardQuotas,
    presence: Presence,
    controller: ControllerClient,
    condition: Cell<Condition>,
    /// This uptime of the broker, once it is registered.
    broker_epoch: Cell<Option<BrokerEpoch>>,
    producer_ids: ProducerIds,
    mesh: Mesh,
    lender: Lender,
    budget: MemoryBudget,
    /// For Kafka responses that are being read or not yet written.
    responses: MemoryBudget,
    /// For what native streams receive while they wait for memory.
    waiting_streams: MemoryBudget,
    /// The one turn for which paused listings queue.
    slice_turns: MemoryBudget,
    stalls: Rc<StallWatches>,
    metrics: ShardMetrics,
    audit: Rc<Audit>,
    /// Keeps the executor awake when something is about to happen.
    spinner: Spinner,
    services: Services,
    certificates: Certificates,
    /// The other brokers, where there are any.
    /// `None` for a broker alone.
    peers: Option<Peers>,
    /// Set once the shard serves.
    endpoint: OnceCell<ShardEndpoint>,
    /// Where it serves HTTP, if it does.
    http: OnceCell<SocketAddr>,
    /// Raised when the broker serves in its cluster for the first time: before that its image may lack
    /// what everybody else knows.
    joined: Signal<()>,
    /// Raised when the broker shuts down: nothing new is begun.
    draining: Signal<()>,
    /// Raised when every shard has drained: flush and end.
    stopping: Signal<()>,
    sessions: Cell<usize>,
    session_ended: Notice,
    /// When the maintenance looks at which open log.
    deadlines: Deadlines,
    deleted_logs: DeletedLogs,
    /// Who waits until it has looked at all of them.
    rounds: Rounds,
    /// Which of them it found due for compaction.
    to_compact: ToCompact,
    begun: Instant,
    task_watch: Arc<TaskWatch>,
}

impl Shard {
    pub(crate) fn id(&self) -> ShardId {
        self.id
    }

    pub(crate) fn shards(&self) -> ShardCount {
        self.shards
    }

    /// Where people and scrapers reach this broker. The shard that serves them knows it.
    pub(crate) fn http(&self) -> Option<SocketAddr> {
        self.http.get().copied()
    }

    /// Tells where it serves HTTP.
    pub(crate) fn serves_http(&self, address: SocketAddr) {
        // It does so once.
        let _ = self.http.set(address);
    }

    /// Since when this shard is there.
    pub(crate) fn begun(&self) -> Instant {
        self.begun
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The configuration as it is by now: SIGHUP may change it, so it is not to be kept.
    pub(crate) fn config(&self) -> Rc<Config> {
        self.config.now()
    }

    pub(crate) fn metadata(&self) -> &MetadataImage {
        &self.metadata
    }

    /// Who has just gone.
    pub(crate) fn presence(&self) -> &Presence {
        &self.presence
    }

    /// Returns when what is known of who leads is likely to be true: at once for a broker alone.
    pub(crate) async fn doubts_resolved(&self) {
        if self.peers.is_some() {
            self.presence.doubts_resolved().await;
        }
    }

    /// Who changes the cluster.
    pub(crate) fn controller(&self) -> &ControllerClient {
        &self.controller
    }

    /// This uptime of the broker.
    ///
    /// # Errors
    /// It is not registered yet.
    pub(crate) fn broker_epoch(&self) -> Result<BrokerEpoch, Refusal> {
        self.broker_epoch.get().ok_or_else(|| {
            let message = "the broker is not registered with the cluster yet; try again";
            Refusal::new(ErrorCode::CoordinatorNotAvailable, message)
        })
    }

    /// The other brokers; `None` for a broker alone.
    pub(crate) fn peers(&self) -> Option<&Peers> {
        self.peers.as_ref()
    }

    /// Who lends pages of this shard to others.
    pub(crate) fn lender(&self) -> &Lender {
        &self.lender
    }

    pub(crate) fn storage(&self) -> &Storage<ShardDisk> {
        &self.storage
    }

    pub(crate) fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    pub(crate) fn responses(&self) -> &MemoryBudget {
        &self.responses
    }

    pub(crate) fn waiting_streams(&self) -> &MemoryBudget {
        &self.waiting_streams
    }

    pub(crate) fn stalls(&self) -> &Rc<StallWatches> {
        &self.stalls
    }

    pub(crate) fn metrics(&self) -> &ShardMetrics {
        &self.metrics
    }

    /// Where it is told who has tried and changed what.
    pub(crate) fn audit(&self) -> &Rc<Audit> {
        &self.audit
    }

    /// What keeps the executor awake when something is about to happen.
    pub(crate) fn spinner(&self) -> Spinner {
        self.spinner
    }

    /// Until when the certificates are good.
    pub(crate) fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    pub(crate) fn broker(&self) -> BrokerId {
        self.broker
    }

    /// Connections of one kind that this shard serves: its share of `max.connections`.
    pub(crate) fn connections_limit(&self) -> usize {
        let all = self.metadata.broker_setting("max.connections");
        let all = all.unwrap_or(self.config().max_connections.get() as usize);
        all.div_ceil(usize::from(self.shards.get()))
    }

    pub(crate) fn joined(&self) -> Awaited<'_, ()> {
        self.joined.awaited()
    }

    /// Refuses who needs an image of the cluster that is up to date, while there is none.
    ///
    /// # Errors
    /// The broker has not joined its cluster yet, or its metadata is outdated.
    pub(crate) fn check_joined(&self) -> Result<(), Refusal> {
        let why = match (self.joined.raised(), self.condition().outdated) {
            (Some(()), None) => return Ok(()),
            (Some(()), Some(outdated)) => outdated.reason(),
            (None, _) => "this broker has not joined its cluster yet",
        };
        let message = format!("{why}; ask another one, or later");
        Err(Refusal::new(ErrorCode::NotLeaderOrFollower, message))
    }

    pub(crate) fn draining(&self) -> Awaited<'_, ()> {
        self.draining.awaited()
    }

    /// Every log that has a directory.
    pub(crate) async fn log_directories(&self) -> Result<Vec<LogId>, DiskError> {
        self.storage.directories().await
    }

    /// The shard that owns a partition.
    pub(crate) fn owner(&self, log: LogId) -> ShardId {
        log.shard(self.shards)
    }

    /// Whether this shard owns it.
    pub(crate) fn owns(&self, log: LogId) -> bool {
        self.owner(log) == self.id
    }

    /// The settings of a partition's topic.
    pub(crate) fn topic_settings(&self, log: LogId) -> Result<Rc<TopicSettings>, Refusal> {
        self.metadata.settings(log)
    }

    /// Asks another shard, or this one.
    pub(crate) async fn ask<T>(
        &self,
        shard: ShardId,
        message: impl FnOnce(Reply<T>) -> Message,
    ) -> Result<T, Refusal> {
        let answer = self.mesh.ask(shard, message).await;
        answer.map_err(|ended| {
            let code = ErrorCode::NotLeaderOrFollower;
            Refusal::new(code, format!("{ended}; try again later"))
        })
    }

    /// Does `work` on another shard, or on this one, and waits for what it gives. Works of one task
    /// for one shard are begun in the order in which they were first polled.
    pub(crate) async fn on<T, F>(
        self: &Rc<Self>,
        shard: ShardId,
        work: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
    ) -> Result<T, Refusal>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        if shard == self.id {
            return Ok(work(Rc::clone(self)).await);
        }
        let begin = |reply: Reply<T>| {
            Message::Work(Box::new(move |shard: &Rc<Shard>| {
                let work = work(Rc::clone(shard));
                shard.spawn(async move { reply.send(work.await) });
            }))
        };
        self.ask(shard, begin).await
    }

    /// Does `work` on all shards at the same time, so that it takes as long on many as on one. What each gives, in their order.
    pub(crate) async fn on_all<T, F>(
        self: &Rc<Self>,
        work: impl FnOnce(Rc<Shard>) -> F + Clone + Send + 'static,
    ) -> Vec<Result<T, Refusal>>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let each = self.all_shards().map(|shard| self.on(shard, work.clone()));
        crate::join::all(each, usize::MAX).await
    }

    /// Every shard of the broker.
    pub(crate) fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        self.mesh.shards()
    }

    /// Runs a task in the foreground, detached.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        tasks::foreground(task);
    }

    /// Runs a task among the cold reads, detached.
    pub(crate) fn spawn_catch_up_detached(&self, task: impl Future<Output = ()> + 'static) {
        tasks::catch_up_detached(task);
    }

    /// Runs a task in the background, detached.
    pub(crate) fn spawn_background(&self, task: impl Future<Output = ()> + 'static) {
        tasks::background(task);
    }

    /// Runs a task among the cold reads and waits for it. Dropping the future cancels it.
    pub(crate) async fn spawn_catch_up<T: 'static>(
        &self,
        task: impl Future<Output = T> + 'static,
    ) -> T {
        tasks::catch_up(task).await
    }

    /// Streams that are served now.
    pub(crate) fn sessions(&self) -> usize {
        self.sessions.get()
    }

    /// Runs a session's task and counts it until it ends.
    pub(crate) fn spawn_session(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        let shard = Rc::clone(self);
        self.sessions.set(self.sessions.get() + 1);
        self.spawn(async move {
            task.await;
            shard.sessions.set(shard.sessions.get() - 1);
            shard.session_ended.notify();
        });
    }
}
