//! A shard: the state that one core owns, and the tasks that run on it.
//!
//! Everything here is single-threaded and shared by `Rc`. Work comes from the protocol servers that
//! the broker installs ([`services`]), from other shards ([`mesh`]) and from deadlines
//! ([`maintenance`]). An idle shard has no timer shorter than its retention check.

pub mod access;
mod budgets;
mod calls;
pub mod certificates;
mod clock_watch;
pub mod compaction;
mod companions;
pub mod condition;
pub mod cordon;
mod deadlines;
mod deleted_logs;
mod directories;
pub mod dynamic;
pub mod endpoints;
pub mod exchange;
mod features;
mod handles;
mod high_watermarks;
mod in_sync_changes;
mod inbox;
mod info;
pub mod journal;
mod leadership;
mod lifecycle;
mod load;
pub mod mailbox;
mod maintenance;
mod membership;
pub mod mesh;
mod metadata;
mod opening;
pub mod pace;
mod partitions;
mod pause_timer;
pub mod port;
pub mod presence;
mod producer_ids;
pub mod quotas;
mod recovery_limiter;
mod relay;
mod replica_streams;
mod replicated;
mod rounds;
mod sample;
pub mod services;
mod shutdown;
mod snapshot;
mod spare_files;
pub mod storage_services;

use std::cell::OnceCell;
use std::future::Future;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use millrace_config::config::Config;
use millrace_controller::ControllerClient;
use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LogId, ShardCount, ShardId, TopicSettings};
use millrace_net::Spinner;
use millrace_net::task_watch::TaskWatch;
use millrace_replication::Rejection;

use crate::audit::Audit;
use crate::budget::MemoryBudget;
use crate::clock::ShardClock;
use crate::metrics::ShardMetrics;
use crate::notice::SignalWaiter;
use crate::pages::lent::Lender;
use crate::partition::replicas::{ReplicaContext, Throttle};
use crate::peers::Peers;
use crate::stall::StallWatches;
use crate::tasks;
use access::Access;
use budgets::ShardBudgets;
use certificates::Certificates;
use companions::CompanionState;
use deleted_logs::DeletedLogsState;
use directories::DirectoriesState;
use dynamic::LiveConfig;
use endpoints::ClientEndpoints;
use exchange::Exchange;
use info::ShardInfo;
use maintenance::MaintenanceSchedule;
use membership::Membership;
use mesh::Mesh;
use partitions::Partitions;
use presence::Presence;
use producer_ids::ProducerIds;
use quotas::ShardQuotas;
use recovery_limiter::RecoveryLimiter;
use services::Services;
use shutdown::ShutdownState;
use storage_services::StorageServices;

pub use clock_watch::restore_clock;
pub use companions::CompanionLogs;
pub use cordon::DirectoryCordons;
pub use deleted_logs::DeletedLogs;
pub use directories::Directories;
pub use dynamic::{apply_catch_up_limits, controller_settings};
pub use lifecycle::Lifecycle;
pub use lifecycle::{ShardParts, storage};
pub use load::DiskUsage;
pub use load::load_report;
pub use maintenance::maintain_unopened;
pub use metadata::{
    MetadataImage, check_changes, default_replication, max_batch_len, needs_recovery, overrides,
    partition_count, settings_of as topic_settings_of,
};
pub use relay::Relays;
pub use replicated::Assignments;
pub use rounds::ShardRegistry;
pub use snapshot::LogFaults;
pub use snapshot::Statistics;

/// The state that one core owns, shared by all its tasks.
pub struct Shard {
    info: ShardInfo,
    /// A reference to itself, for spawned tasks.
    weak_self: Weak<Self>,
    config: LiveConfig,
    clock: Rc<ShardClock>,
    directories: DirectoriesState,
    partitions: Partitions,
    companions: CompanionState,
    recovery_limiter: RecoveryLimiter,
    /// The context shared by the shard's partitions, created on first use.
    replicas: OnceCell<Rc<ReplicaContext>>,
    /// The limit on follower catch-up.
    throttle: Arc<Throttle>,
    metadata: MetadataImage,
    access: Access,
    quotas: ShardQuotas,
    membership: Membership,
    controller: ControllerClient,
    producer_ids: ProducerIds,
    mesh: Mesh,
    exchange: Rc<Exchange>,
    lender: Lender,
    budgets: ShardBudgets,
    metrics: ShardMetrics,
    audit: Rc<Audit>,
    /// Keeps the executor awake when an event is expected soon.
    spinner: Spinner,
    services: Services,
    storage_services: StorageServices,
    /// The connections to other brokers. `None` for a standalone broker.
    peers: Option<Peers>,
    endpoints: ClientEndpoints,
    shutdown: ShutdownState,
    maintenance: MaintenanceSchedule,
    deleted_logs: DeletedLogsState,
    spare_files: spare_files::SpareFiles,
    closed_sizes: load::ClosedSizes,
    cordons: cordon::CordonState,
    task_watch: Arc<TaskWatch>,
    pause_timer: pause_timer::PauseTimer,
}

impl Shard {
    pub fn id(&self) -> ShardId {
        self.info.id()
    }

    pub fn shards(&self) -> ShardCount {
        self.info.shards()
    }

    /// Returns the broker's HTTP address. Only the shard that serves HTTP knows it.
    pub fn http(&self) -> Option<SocketAddr> {
        self.endpoints.http()
    }

    /// Records the address on which this shard serves HTTP.
    pub fn set_http_address(&self, address: SocketAddr) {
        self.endpoints.set_http(address);
    }

    /// Returns when this shard started.
    pub fn started_at(&self) -> Instant {
        self.info.started_at()
    }

    pub fn cluster_id(&self) -> &str {
        self.info.cluster_id()
    }

    /// Returns the current configuration. Do not cache it, because SIGHUP can change it.
    pub fn config(&self) -> Rc<Config> {
        self.config.current()
    }

    pub fn clock(&self) -> &ShardClock {
        &self.clock
    }

    pub fn metadata(&self) -> &MetadataImage {
        &self.metadata
    }

    pub fn directories(&self) -> Directories<'_> {
        Directories::new(self)
    }

    /// Returns the table of the open partitions.
    pub fn partitions(&self) -> &Partitions {
        &self.partitions
    }

    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    pub fn maintenance(&self) -> &MaintenanceSchedule {
        &self.maintenance
    }

    /// Resolves when the configuration is reloaded after this call.
    pub fn config_changed(&self) -> impl Future<Output = ()> {
        self.config.changed()
    }

    /// Returns the tracker of suspected and recently fenced brokers.
    pub fn presence(&self) -> &Presence {
        self.membership.presence()
    }

    /// Waits until the known leaders are likely to be current. Returns at once on a standalone
    /// broker.
    pub async fn suspicions_resolved(&self) {
        if self.peers.is_some() {
            self.presence().suspicions_resolved().await;
        }
    }

    /// Returns the client of the metadata controller.
    pub fn controller(&self) -> &ControllerClient {
        &self.controller
    }

    /// Returns the current broker epoch.
    ///
    /// # Errors
    /// `COORDINATOR_NOT_AVAILABLE` if the broker is not registered yet.
    pub fn broker_epoch(&self) -> Result<BrokerEpoch, Rejection> {
        self.membership.broker_epoch().ok_or_else(|| {
            let message = "the broker is not registered with the cluster yet; try again";
            Rejection::new(ErrorCode::CoordinatorNotAvailable, message)
        })
    }

    /// Returns the connections to other brokers, or `None` on a standalone broker.
    pub fn peers(&self) -> Option<&Peers> {
        self.peers.as_ref()
    }

    /// Returns the lender that shares this shard's pages with other shards.
    pub fn lender(&self) -> &Lender {
        &self.lender
    }

    pub fn budget(&self) -> &MemoryBudget {
        self.budgets.requests()
    }

    pub fn responses(&self) -> &MemoryBudget {
        self.budgets.responses()
    }

    pub fn waiting_streams(&self) -> &MemoryBudget {
        self.budgets.waiting_streams()
    }

    pub fn stalls(&self) -> &Rc<StallWatches> {
        self.budgets.stalls()
    }

    pub fn metrics(&self) -> &ShardMetrics {
        &self.metrics
    }

    /// Returns the audit log.
    pub fn audit(&self) -> &Rc<Audit> {
        &self.audit
    }

    /// Returns the spinner that keeps the executor awake when an event is expected soon.
    pub fn spinner(&self) -> Spinner {
        self.spinner
    }

    /// Returns the status of the broker's certificates.
    pub fn certificates(&self) -> &Certificates {
        self.endpoints.certificates()
    }

    pub fn broker(&self) -> BrokerId {
        self.info.broker()
    }

    /// Returns this shard's share of `max.connections`, which applies to each protocol separately.
    pub fn connections_limit(&self) -> usize {
        let total = self.metadata.broker_setting("max.connections");
        let total = total.unwrap_or(self.config().max_connections.get() as usize);
        total.div_ceil(usize::from(self.info.shards().get()))
    }

    pub fn joined(&self) -> SignalWaiter<'_, ()> {
        self.membership.joined()
    }

    /// Checks that this broker has an up-to-date metadata image.
    ///
    /// # Errors
    /// The broker has not joined its cluster yet, or its metadata is outdated.
    pub fn check_joined(&self) -> Result<(), Rejection> {
        self.membership.check_joined()
    }

    pub fn draining(&self) -> SignalWaiter<'_, ()> {
        self.shutdown.draining()
    }

    /// Returns the shard that owns a partition.
    pub fn owner(&self, log: LogId) -> ShardId {
        self.info.owner(log)
    }

    /// Returns whether this shard owns a partition.
    pub fn owns(&self, log: LogId) -> bool {
        self.owner(log) == self.info.id()
    }

    /// Returns the settings of a partition's topic.
    pub fn topic_settings(&self, log: LogId) -> Result<Rc<TopicSettings>, Rejection> {
        self.metadata.settings(log)
    }

    /// Returns the ids of all shards of the broker.
    pub fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        self.mesh.shards()
    }

    /// Runs a task in the foreground, detached.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        tasks::foreground(task);
    }

    /// Runs a task on the catch-up queue, detached.
    pub fn spawn_catch_up_detached(&self, task: impl Future<Output = ()> + 'static) {
        tasks::catch_up_detached(task);
    }

    /// Runs a task in the background, detached.
    pub fn spawn_background(&self, task: impl Future<Output = ()> + 'static) {
        tasks::background(task);
    }

    /// Runs a task on the catch-up queue and waits for it. Dropping the future cancels it.
    pub async fn spawn_catch_up<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> T {
        tasks::catch_up(task).await
    }

    /// Returns the number of active sessions.
    pub fn sessions(&self) -> usize {
        self.shutdown.sessions()
    }

    /// Runs a session's task and counts it until it ends.
    pub fn spawn_session(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        let shard = Rc::clone(self);
        self.shutdown.begin_session();
        self.spawn(async move {
            task.await;
            shard.shutdown.end_session();
        });
    }

    /// Returns an owned reference, for a task.
    pub fn to_rc(&self) -> Rc<Self> {
        self.weak_self
            .upgrade()
            .expect("a borrowed shard has an owner")
    }

    /// Returns the login requirement and the ACLs.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns the client quotas.
    pub fn quotas(&self) -> &ShardQuotas {
        &self.quotas
    }
}
