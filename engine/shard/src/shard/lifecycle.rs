//! Shard startup and shutdown.

use std::cell::OnceCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use millrace_config::config::Config;
use millrace_config::data_dir::DirectorySet;
use millrace_controller::{ControllerClient, Published};
use millrace_macros::boxed;
use millrace_model::{BrokerId, LeaderEpoch, ShardCount, ShardId};
use millrace_net::task_watch::{TaskWatch, Work, named};
use millrace_net::{PeerIdentity, ShardEndpoint, Spinner};
use millrace_storage::disk::ShardDisk;
use millrace_storage::{Storage, StorageLimits};

use super::access::{self, Access, SharedRules};
use super::budgets::ShardBudgets;
use super::certificates::LoadedCertificates;
use super::companions::CompanionState;
use super::deleted_logs::DeletedLogsState;
use super::directories::DirectoriesState;
use super::dynamic::{self, LiveConfig};
use super::endpoints::ClientEndpoints;
use super::exchange::Exchange;
use super::info::ShardInfo;
use super::maintenance::MaintenanceSchedule;
use super::membership::Membership;
use super::mesh::{MeshEndpoint, Message};
use super::partitions::Partitions;
use super::producer_ids::ProducerIds;
use super::quotas::{self, Accounts, ShardQuotas};
use super::recovery_limiter::RecoveryLimiter;
use super::services::Services;
use super::shutdown::ShutdownState;
use super::storage_services::StorageServices;
use super::{MetadataImage, Shard, compaction, inbox, journal, maintenance};
use crate::audit::{Audit, AuditFile};
use crate::clock::{BrokerClock, ShardClock};
use crate::join::JoinAll;
use crate::metrics::ShardMetrics;
use crate::partition::replicas::Throttle;
use crate::partition::{DirectoryParts, Partition};
use crate::peers::Peers;
use crate::tasks;

/// The released logger name of this module.
const LOGGER: &str = "millrace_engine::shard::life";

/// Maximum logs whose checkpoints are written concurrently at shutdown.
const CONCURRENT_CHECKPOINTS: usize = 16;

/// The inputs needed to build a shard.
pub struct ShardParts {
    pub id: ShardId,
    pub shards: ShardCount,
    pub broker: BrokerId,
    pub cluster_id: Arc<str>,
    pub config: Arc<Config>,
    pub clock: BrokerClock,
    pub mesh_endpoint: MeshEndpoint,
    pub exchange: Rc<Exchange>,
    pub certificates: LoadedCertificates,
    /// The broker's identity towards its peers, if it is in a cluster.
    pub peer: Option<PeerIdentity>,
    /// The limit on follower catch-up.
    pub throttle: Arc<Throttle>,
    /// The ACL index shared by all shards.
    pub rules: Arc<SharedRules>,
    /// The quota accounts shared by all shards.
    pub accounts: Arc<Accounts>,
    /// The writer of the audit file.
    pub audit_file: Arc<AuditFile>,
    /// Publishes which task the shard is running.
    pub task_watch: Arc<TaskWatch>,
    /// The shard's part of each data directory. The journals that exist are already open.
    pub directories: Vec<DirectoryParts>,
    /// The placement table shared by all shards.
    pub directory_set: Arc<DirectorySet>,
    /// Increases with every start of the broker.
    pub epoch: LeaderEpoch,
    /// The initial cluster metadata.
    pub published: Arc<Published>,
    pub controller: ControllerClient,
    pub services: Services,
    pub storage_services: StorageServices,
}

fn limits(config: &Config, shards: u64) -> StorageLimits {
    StorageLimits {
        read_cache_bytes: config.shard_cache_bytes.min_bytes().as_usize(),
        tail_bytes: config.shard_tail_bytes.min_bytes().as_usize(),
        open_files: millrace_config::checks::open_segment_files(config, shards) as usize,
        recycled_bytes: config.shard_recycle_bytes.0,
        // The memory budget bounds pending writes across all logs. With `write.caching`,
        // acknowledged data counts against it until it is written.
        pending_bytes: config.shard_memory_bytes.as_usize(),
        producer_bytes: producer_bytes(config.shard_memory_bytes.as_usize(), shards),
        ..StorageLimits::default()
    }
}

/// Returns the memory for one shard's producer state: a quarter of `shard.memory.bytes`, or up to
/// half if the broker has so few shards that it would otherwise track fewer than about 230,000
/// producers.
fn producer_bytes(shard_memory: usize, shards: u64) -> usize {
    const BROKER_FLOOR: u64 = 64 << 20;
    ((BROKER_FLOOR / shards) as usize).clamp(shard_memory / 4, shard_memory / 2)
}

/// Creates the storage for one of `shards` shards in the metadata directory.
pub fn storage(disk: ShardDisk, config: &Config, shards: ShardCount) -> Storage<ShardDisk> {
    let limits = limits(config, u64::from(shards.get()));
    Storage::new(disk, config.data_dir.clone(), limits)
}

impl Shard {
    /// Builds a shard. Other shards can send it messages from now on.
    pub fn build(parts: ShardParts) -> Rc<Self> {
        let metrics = ShardMetrics::new(parts.id);
        let (mesh, messages) = parts.mesh_endpoint.attach(metrics.clone());
        let config = parts.config;
        let (budgets, spinner) = (
            ShardBudgets::new(&config),
            Spinner::new(config.shard_spin.0),
        );
        let recovery_limiter = RecoveryLimiter::new(
            config.shard_memory_bytes.as_usize(),
            parts.directories.len(),
        );
        let directories = DirectoriesState::new(
            parts.directory_set,
            parts.directories,
            spinner,
            parts.controller.full_files(),
            budgets.requests(),
            &metrics,
        );
        let cluster = parts.published.cluster.clone();
        let peers = parts.peer.map(|identity| {
            let voters = &config.controller_quorum_voters.0;
            let peers = Peers::new(identity, voters, config.shard_spin.0);
            peers.apply_image(&cluster);
            peers
        });
        let shard = Rc::new_cyclic(|weak_self| Self {
            weak_self: Weak::clone(weak_self),
            info: ShardInfo::new(
                parts.id,
                parts.shards,
                parts.broker,
                parts.cluster_id,
                parts.epoch,
            ),
            directories,
            partitions: Partitions::default(),
            companions: CompanionState::default(),
            recovery_limiter,
            replicas: OnceCell::new(),
            throttle: parts.throttle,
            membership: Membership::new(parts.published.broker_epoch),
            metadata: MetadataImage::new(
                parts.broker,
                cluster,
                dynamic::configured_defaults(&config),
            ),
            access: Access::new(parts.rules),
            quotas: ShardQuotas::new(parts.accounts, config.quota_bursts()),
            controller: parts.controller,
            producer_ids: ProducerIds::default(),
            mesh,
            lender: parts.exchange.lender(),
            exchange: parts.exchange,
            budgets,
            audit: Rc::new(Audit::new(metrics.clone(), parts.audit_file)),
            metrics,
            spinner,
            services: parts.services,
            storage_services: parts.storage_services,
            peers,
            endpoints: ClientEndpoints::new(parts.certificates),
            shutdown: ShutdownState::default(),
            maintenance: MaintenanceSchedule::default(),
            closed_sizes: super::load::ClosedSizes::default(),
            cordons: super::cordon::CordonState::default(),
            deleted_logs: DeletedLogsState::default(),
            spare_files: super::spare_files::SpareFiles::default(),
            task_watch: parts.task_watch,
            pause_timer: super::pause_timer::PauseTimer::default(),
            clock: Rc::new(ShardClock::new(parts.clock)),
            config: LiveConfig::new(Config::clone(&config)),
        });
        for directory in shard.directories().all() {
            shard.directories().guard_layout(directory);
        }
        let clock = Rc::clone(&shard.clock);
        let expiry = Rc::new(move || clock.expiry());
        shard.directories().storage().set_expiry_clock(expiry);
        access::apply_changes(&shard);
        quotas::reload(&shard);
        dynamic::apply_producer_expiration(&shard);
        shard.assignments().record_joined();
        let serving = inbox::serve(Rc::clone(&shard), messages);
        shard.spawn(named(Work::Inbox, serving));
        shard.spawn(named(Work::Inbox, Exchange::serve(Rc::clone(&shard))));
        shard
    }

    /// Registers the endpoint for native clients, so that its counters appear in the shard's
    /// metrics.
    pub fn set_native_endpoint(&self, endpoint: ShardEndpoint) {
        self.endpoints.set_quic(endpoint);
    }

    /// Publishes a metadata change: first on this shard, then on all others concurrently.
    #[boxed]
    pub async fn publish(self: &Rc<Self>, published: Published) {
        self.apply(&published);
        let published = Arc::new(published);
        let notify = async |other: ShardId| {
            let pending =
                self.round_trip(other, |reply| Message::Image(Arc::clone(&published), reply));
            if let Err(rejection) = pending.await {
                millrace_log::tracing::error!(target: LOGGER, shard = %other, refusal = %rejection, "cannot send a metadata change to a shard");
            }
        };
        let others = self.all_shards().filter(|other| *other != self.id());
        JoinAll::new(others.map(&notify)).await;
    }

    /// Notifies all shards that a broker is suspected to be down, or no longer is.
    pub fn set_suspected(self: &Rc<Self>, broker: BrokerId, is_suspected: bool) {
        for shard in self.all_shards() {
            let task_shard = Rc::clone(self);
            self.spawn(async move {
                let notify = async move |shard: Rc<Shard>| {
                    shard.presence().set_suspected(broker, is_suspected)
                };
                // Ignore errors: a shard that has ended serves no clients.
                let _ = task_shard.on(shard, notify).await;
            });
        }
    }
}

/// The start of the shard's tasks, and its shutdown.
#[derive(Clone, Copy)]
pub struct Lifecycle<'a> {
    pub(super) shard: &'a Rc<Shard>,
}

impl Lifecycle<'_> {
    /// Starts the maintenance tasks.
    pub fn start_maintenance(self) {
        self.shard.clock_watch().start();
        self.shard.companions().announce_all();
        self.shard.storage_services.tiering.start(self.shard);
        let open = maintenance::maintain_open_logs(Rc::clone(self.shard));
        tasks::background(named(Work::Retention, open));
        for directory in self.shard.directories().online() {
            let unopened =
                maintenance::maintain_unopened_logs(Rc::clone(self.shard), Rc::clone(directory));
            tasks::background(named(Work::Retention, unopened));
        }
        if self.shard.config().log_cleaner {
            compaction::start(self.shard);
        }
        tasks::background(maintenance::sweep_stalled(Rc::clone(self.shard)));
        for directory in self.shard.directories().online() {
            tasks::background(journal::create(Rc::clone(self.shard), Rc::clone(directory)));
            tasks::background(journal::destage_remaining_logs(
                Rc::clone(self.shard),
                Rc::clone(directory),
            ));
            // Runs in the foreground, because producers wait for it once the journal is full.
            let destaging = journal::destage(Rc::clone(self.shard), Rc::clone(directory));
            self.shard.spawn(named(Work::WriteJournal, destaging));
        }
        self.shard.storage_services.recovery.start(self.shard);
        self.shard.cordons().apply();
        self.shard.storage_services.directories.start(self.shard);
        if self.shard.task_watch.pauses().has_watchdog {
            tasks::foreground(super::pause_timer::run(Rc::clone(self.shard)));
        }
        let minutes = maintenance::snapshot_every_minute(Rc::clone(self.shard));
        tasks::background(named(Work::Latencies, minutes));
        let history = maintenance::record_history(Rc::clone(self.shard));
        tasks::background(named(Work::Latencies, history));
    }

    /// Resolves when all shards have drained and this one must stop.
    pub async fn stop_requested(self) {
        self.shard.shutdown.stopping().await;
    }

    /// Stops accepting new work, and waits until all streams have finished what they received or
    /// `shutdown.timeout.ms` expires.
    pub(super) async fn drain(self) {
        let timeout = self.shard.config().shutdown_timeout.0;
        self.shard.shutdown.drain(timeout).await;
    }

    /// Flushes all logs. Returns the number of logs that still have unwritten data, such as records
    /// acknowledged from memory before the disk filled up.
    #[boxed]
    pub async fn flush(self) -> usize {
        let mut unwritten = 0;
        for partition in self.shard.partitions.all_open() {
            let log = partition.log();
            log.stop_compaction().await;
            if let Err(error) = log.confirm_last_write().await {
                millrace_log::tracing::error!(target: LOGGER, partition = partition.name(), %error, "a log was not closed cleanly");
                unwritten += usize::from(log.durable_end() < log.accepted_end());
            }
        }
        for directory in self.shard.directories().all() {
            self.shard.journals().drain(directory).await;
        }
        let checkpoint = async |partition: Rc<Partition>| {
            if let Err(error) = partition.log().checkpoint().await {
                millrace_log::tracing::debug!(target: LOGGER, partition = partition.name(), %error, "cannot write a checkpoint");
            }
        };
        let open = self.shard.partitions.all_open().into_iter();
        let open = open.filter(|it| !it.directory().is_stalled());
        crate::join::all(open.map(&checkpoint), CONCURRENT_CHECKPOINTS).await;
        for directory in self.shard.directories().online() {
            super::high_watermarks::store(self.shard, directory).await;
        }
        if self.shard.id() == ShardId(0) {
            self.shard.clock_watch().store().await;
        }
        unwritten
    }
}
