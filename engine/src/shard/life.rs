//! How a shard is put together, and how it comes to its end.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::Arc;

use futures_lite::future::or;
use millrace_controller::{ControllerClient, Published};
use millrace_model::{BrokerId, LeaderEpoch, ShardCount, ShardId};
use millrace_net::task_watch::{TaskWatch, Work, named};
use millrace_net::{PeerIdentity, ServerIdentity, ShardEndpoint, Spinner};
use millrace_runtime::sleep;
use millrace_storage::disk::ShardDisk;
use millrace_storage::{Storage, StorageLimits};

use super::access::{Access, SharedRules};
use super::certificates::Certificates;
use super::compaction::ToCompact;
use super::deadlines::Deadlines;
use super::deleted_logs::DeletedLogs;
use super::dynamic::{self, LiveConfig};
use super::mesh::{MeshEndpoint, Message};
use super::openings::Openings;
use super::partitions::Partitions;
use super::presence::Presence;
use super::producer_ids::ProducerIds;
use super::quotas::{Accounts, ShardQuotas};
use super::rounds::Rounds;
use super::services::Services;
use super::{MAX_BUDGET_WAITERS, MetadataImage, Shard, compaction, inbox, journal, maintenance};
use crate::audit::{Audit, Trail};
use crate::budget::MemoryBudget;
use crate::config::Config;
use crate::join::Together;
use crate::metrics::ShardMetrics;
use crate::notice::{Notice, Signal};
use crate::pages::lent::Lender;
use crate::partition::replicas::Throttle;
use crate::peers::Peers;
use crate::tasks;

/// What a shard is made of.
pub(crate) struct ShardParts {
    pub(crate) id: ShardId,
    pub(crate) shards: ShardCount,
    pub(crate) broker: BrokerId,
    pub(crate) cluster_id: Arc<str>,
    pub(crate) config: Arc<Config>,
    pub(crate) mesh_endpoint: MeshEndpoint,
    pub(crate) identity: ServerIdentity,
    /// What the broker is to the others of its cluster, if it has any.
    pub(crate) peer: Option<PeerIdentity>,
    /// How fast the broker's followers catch up.
    pub(crate) throttle: Arc<Throttle>,
    /// The access rules, as all shards have them.
    pub(crate) rules: Arc<SharedRules>,
    /// What clients with quotas have used, on all shards.
    pub(crate) accounts: Arc<Accounts>,
    /// Where the audit file is written.
    pub(crate) trail: Arc<Trail>,
    /// Where the shard shows what it is doing.
    pub(crate) task_watch: Arc<TaskWatch>,
    /// Where its logs are. The journal that they share, if there is one, is open.
    pub(crate) storage: Storage<ShardDisk>,
    /// Larger at each start of the broker.
    pub(crate) epoch: LeaderEpoch,
    /// The cluster as it is at the start.
    pub(crate) published: Arc<Published>,
    pub(crate) controller: ControllerClient,
    pub(crate) services: Services,
}

fn limits(config: &Config, shards: u64) -> StorageLimits {
    StorageLimits {
        read_cache_bytes: config.shard_cache_bytes.at_least().as_usize(),
        tail_bytes: config.shard_tail_bytes.at_least().as_usize(),
        open_files: crate::checks::open_segment_files(config, shards) as usize,
        recycled_bytes: config.shard_recycle_bytes.0,
        // The memory budget bounds what waits, whatever log it is for; with write.caching
        // what is acknowledged stays in it until it is written.
        pending_bytes: config.shard_memory_bytes.as_usize(),
        producer_bytes: producer_bytes(config.shard_memory_bytes.as_usize(), shards),
        ..StorageLimits::default()
    }
}

/// Memory for the producer state of one shard: a quarter of `shard.memory.bytes`, or up to half where a broker has so few shards
/// that it would otherwise remember fewer than about 230,000 producers.
fn producer_bytes(shard_memory: usize, shards: u64) -> usize {
    const BROKER_FLOOR: u64 = 64 << 20;
    ((BROKER_FLOOR / shards) as usize).clamp(shard_memory / 4, shard_memory / 2)
}

/// Storage in the data directory for one of so many shards.
pub(crate) fn storage(disk: ShardDisk, config: &Config, shards: ShardCount) -> Storage<ShardDisk> {
    let limits = limits(config, u64::from(shards.get()));
    Storage::new(disk, config.data_dir.clone(), limits)
}

impl Shard {
    /// Puts a shard together. Other shards can talk to it from now on.
    pub(crate) fn begin(parts: ShardParts) -> Rc<Self> {
        let metrics = ShardMetrics::new(parts.id);
        let (mesh, messages) = parts.mesh_endpoint.attach(metrics.clone());
        let (lender, returned) = Lender::new();
        let config = parts.config;
        let storage = parts.storage;
        storage.set_spawner(Rc::new(tasks::catch_up_detached));
        let cluster = parts.published.cluster.clone();
        let peers = parts.peer.map(|identity| {
            let voters = &config.controller_quorum_voters.0;
            let peers = Peers::new(identity, voters, config.shard_spin.0);
            peers.learn(&cluster);
            peers
        });
        let shard = Rc::new(Self {
            id: parts.id,
            shards: parts.shards,
            broker: parts.broker,
            cluster_id: parts.cluster_id,
            storage,
            epoch: parts.epoch,
            partitions: Partitions::default(),
            openings: Openings::new(config.shard_memory_bytes.as_usize()),
            replicas: OnceCell::new(),
            throttle: parts.throttle,
            presence: Presence::default(),
            metadata: MetadataImage::new(
                parts.broker,
                cluster,
                dynamic::configured_defaults(&config),
            ),
            access: Access::new(parts.rules),
            quotas: ShardQuotas::new(parts.accounts),
            controller: parts.controller,
            condition: Cell::default(),
            broker_epoch: Cell::new(parts.published.broker_epoch),
            producer_ids: ProducerIds::default(),
            mesh,
            lender,
            budget: MemoryBudget::new(config.shard_memory_bytes.as_usize(), MAX_BUDGET_WAITERS),
            responses: MemoryBudget::optional(config.budgets.responses.map(|it| it.as_usize())),
            waiting_streams: MemoryBudget::optional(config.budgets.buffers.map(|it| it.as_usize())),
            slice_turns: MemoryBudget::new(1, usize::MAX),
            stalls: Rc::default(),
            audit: Rc::new(Audit::new(metrics.clone(), parts.trail)),
            metrics,
            spinner: Spinner::new(config.shard_spin.0),
            services: parts.services,
            certificates: Certificates::new(parts.identity),
            peers,
            endpoint: OnceCell::new(),
            http: OnceCell::new(),
            joined: Signal::default(),
            draining: Signal::default(),
            stopping: Signal::default(),
            sessions: Cell::new(0),
            session_ended: Notice::default(),
            deadlines: Deadlines::default(),
            deleted_logs: DeletedLogs::default(),
            rounds: Rounds::default(),
            to_compact: ToCompact::default(),
            begun: millrace_runtime::now(),
            task_watch: parts.task_watch,
            config: LiveConfig::new(Config::clone(&config)),
        });
        shard.learn_access();
        shard.learn_quotas();
        shard.learn_producer_expiration();
        shard.note_joined();
        let serving = inbox::serve(Rc::clone(&shard), messages);
        shard.spawn(named(Work::Inbox, serving));
        shard.spawn(named(Work::Returns, returned.serve()));
        shard
    }

    /// Native clients reach the shard by this endpoint, whose counters go into its metrics.
    pub(crate) fn reached_by(&self, endpoint: ShardEndpoint) {
        // A clone of a handle; nobody else sets it.
        let _ = self.endpoint.set(endpoint);
    }

    /// Begins what happens because time passes.
    pub(crate) fn maintain(self: &Rc<Self>) {
        let open = maintenance::keep_open_logs(Rc::clone(self));
        tasks::background(named(Work::Retention, open));
        let unopened = maintenance::keep_unopened_logs(Rc::clone(self));
        tasks::background(named(Work::Retention, unopened));
        if self.config().log_cleaner {
            let compacting = compaction::compact_logs(Rc::clone(self));
            tasks::background(named(Work::Compaction, compacting));
        }
        tasks::background(maintenance::sweep_stalled(Rc::clone(self)));
        tasks::background(journal::make(Rc::clone(self)));
        tasks::background(journal::bring_in_the_rest(Rc::clone(self)));
        // What waits for that are producers, once the journal is full.
        self.spawn(named(Work::WriteJournal, journal::destage(Rc::clone(self))));
        let minutes = maintenance::keep_minutes(Rc::clone(self));
        tasks::background(named(Work::Latencies, minutes));
    }

    /// Resolves when every shard has drained and this one is to end.
    pub(crate) async fn told_to_stop(&self) {
        self.stopping.wait().await;
    }

    /// Tells every shard what is new in the cluster, this one first, then all others at the same time.
    pub(crate) async fn publish(self: &Rc<Self>, published: Published) {
        self.apply(&published);
        let published = Arc::new(published);
        let tell = async |other: ShardId| {
            let asked = self.ask(other, |reply| Message::Image(Arc::clone(&published), reply));
            if let Err(refusal) = asked.await {
                tracing::error!(shard = %other, %refusal, "a shard was not told of a change");
            }
        };
        let others = self.all_shards().filter(|other| *other != self.id);
        Together::new(others.map(&tell)).await;
    }

    /// Tells every shard that it is doubtful whether a broker is still there, or not any more.
    pub(crate) fn doubt(self: &Rc<Self>, broker: BrokerId, is_doubted: bool) {
        for shard in self.all_shards() {
            let telling = Rc::clone(self);
            self.spawn(async move {
                let tell = async move |shard: Rc<Shard>| shard.presence.doubt(broker, is_doubted);
                // One that has ended tells nobody anything.
                let _ = telling.on(shard, tell).await;
            });
        }
    }

    /// Begins nothing new, and waits until every stream has finished what it had received,
    /// or `shutdown.timeout.ms` is over.
    pub(super) async fn drain(&self) {
        self.draining.raise(());
        let drained = async {
            loop {
                let ended = self.session_ended.notified();
                if self.sessions.get() == 0 {
                    return;
                }
                ended.await;
            }
        };
        let timeout = async {
            sleep(self.config().shutdown_timeout.0).await;
            tracing::warn!(streams = self.sessions.get(), "streams did not end in time");
        };
        or(drained, timeout).await;
    }

    /// Writes what is left to write. Returns how many logs keep what they could not write: on a full
    /// disk, what was acknowledged from memory.
    pub(crate) async fn flush(self: &Rc<Self>) -> usize {
        let mut unwritten = 0;
        for partition in self.partitions.all_open() {
            let log = partition.log();
            log.stop_compaction().await;
            if let Err(error) = log.vouch().await {
                tracing::error!(partition = partition.name(), %error, "a log was not closed in good order");
                unwritten += usize::from(log.durable_end() < log.accepted_end());
            }
        }
        self.empty_journal().await;
        unwritten
    }
}
