//! Builds the startup inputs of each shard from the state that all shards share.

use std::sync::Arc;

use millrace_config::config::Config;
use millrace_config::data_dir::DirectorySet;
use millrace_controller::ControllerIdentity;
use millrace_kafka_server::{ListenerUsage, ProduceMailboxes};
use millrace_model::{BrokerId, LeaderEpoch, ShardCount, ShardId};
use millrace_net::task_watch::TaskWatch;
use millrace_operations::operations::share_sessions::ShareSessionCount;
use millrace_shard::audit::AuditFile;
use millrace_shard::clock::BrokerClock;
use millrace_shard::partition::Journals;
use millrace_shard::partition::device_schedulers;
use millrace_shard::partition::replicas::Throttle;
use millrace_shard::shard::access::SharedRules;
use millrace_shard::shard::certificates::LoadedCertificates;
use millrace_shard::shard::exchange::Mailboxes;
use millrace_shard::shard::mesh::{self, Message};
use millrace_shard::shard::quotas::Accounts;
use millrace_shard::shard::{ShardRegistry, apply_catch_up_limits};

use super::StartError;
use super::identity::Identity;
use super::lifecycle::{ShardInputs, ShardListeners, StartupRole};
use super::stores::SharedStores;
use crate::watchdog::{self, Watchdog};

/// Startup inputs common to all shards.
pub(super) struct SharedShardInputs {
    pub(super) shards: ShardCount,
    pub(super) broker: BrokerId,
    pub(super) identity: Identity,
    pub(super) certificates: LoadedCertificates,
    pub(super) epoch: LeaderEpoch,
    pub(super) cluster_id: Arc<str>,
    pub(super) controller: ControllerIdentity,
    pub(super) config: Arc<Config>,
    pub(super) directories: Arc<DirectorySet>,
    /// The audit file.
    pub(super) audit_file: Arc<AuditFile>,
    pub(super) stores: SharedStores,
    pub(super) dev: Option<Arc<ShardRegistry>>,
    pub(super) task_watches: Vec<Arc<TaskWatch>>,
}

pub(super) type Ready = flume::Receiver<Result<(), StartError>>;

impl SharedShardInputs {
    /// Starts the watchdog for all shards, unless it is disabled in the configuration.
    pub(super) fn watchdog(&self) -> Result<Option<Watchdog>, StartError> {
        let bound = self.config.shard_stall.0;
        if bound.is_zero() {
            return Ok(None);
        }
        let watchdog = Watchdog::start(self.task_watches.clone(), bound, watchdog::log);
        watchdog.map(Some).map_err(StartError::Watchdog)
    }

    pub(super) fn into_shard_inputs(
        self,
        shard_listeners: Vec<ShardListeners>,
    ) -> (Vec<ShardInputs>, Vec<flume::Sender<Message>>, Ready) {
        let (ready_sender, ready) = flume::unbounded();
        let mesh_endpoints = mesh::mesh(self.shards.get());
        let inboxes = mesh_endpoints
            .first()
            .map(mesh::MeshEndpoint::inboxes)
            .unwrap_or_default();
        let mut roles = startup_roles(self.shards, self.controller.clone());
        let throttle = Throttle::new(None);
        apply_catch_up_limits(&throttle, &self.config);
        let throttle = Arc::new(throttle);
        let journals = self.directories.all().iter();
        let journals: Vec<_> = journals
            .map(|_| Journals::new(self.config.journal, self.shards))
            .collect();
        let schedulers = device_schedulers(&self.directories, self.shards, &self.config);
        let clock = BrokerClock::default();
        let rules = Arc::<SharedRules>::default();
        let accounts = Arc::<Accounts>::default();
        let listeners = self.config.kafka_listeners();
        let mailboxes = Mailboxes::new(self.shards);
        let produce_mailboxes = ProduceMailboxes::new(self.shards);
        let share_sessions = Arc::default();
        let share_session_count = ShareSessionCount::default();
        let usages: Vec<Arc<ListenerUsage>> = listeners.iter().map(|_| Arc::default()).collect();
        let all_inputs = (0..)
            .zip(mesh_endpoints.into_iter().zip(shard_listeners))
            .map(|(id, (mesh_endpoint, shard_sockets))| ShardInputs {
                id: ShardId(id),
                shards: self.shards,
                broker: self.broker,
                epoch: self.epoch,
                cluster_id: Arc::clone(&self.cluster_id),
                config: Arc::clone(&self.config),
                clock: clock.clone(),
                mesh_endpoint,
                listeners: shard_sockets,
                identity: self.identity.server().clone(),
                certificates: self.certificates.clone(),
                usages: usages.clone(),
                mailboxes: mailboxes.clone(),
                produce_mailboxes: produce_mailboxes.clone(),
                share_sessions: Arc::clone(&share_sessions),
                share_session_count: share_session_count.clone(),
                peer: self.identity.peer().cloned(),
                startup_role: roles.remove(0),
                throttle: Arc::clone(&throttle),
                directories: Arc::clone(&self.directories),
                journals: journals.iter().map(|it| it.of(ShardId(id))).collect(),
                schedulers: schedulers.clone(),
                rules: Arc::clone(&rules),
                accounts: Arc::clone(&accounts),
                audit_file: Arc::clone(&self.audit_file),
                stores: self.stores.clone(),
                dev: self.dev.clone(),
                task_watch: Arc::clone(&self.task_watches[usize::from(id)]),
                ready: ready_sender.clone(),
            });
        (all_inputs.collect(), inboxes, ready)
    }
}

fn startup_roles(shards: ShardCount, identity: ControllerIdentity) -> Vec<StartupRole> {
    let (senders, receivers): (Vec<_>, Vec<_>) =
        (1..shards.get()).map(|_| flume::bounded(1)).unzip();
    let members = receivers.into_iter().map(StartupRole::Receiver);
    std::iter::once(StartupRole::Loader(Box::new(identity), senders))
        .chain(members)
        .collect()
}
