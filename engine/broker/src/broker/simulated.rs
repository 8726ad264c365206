//! A broker in the simulator: the production shards, without real threads, sockets or files.
//!
//! The shards run in a simulated process. [`World::kill`] kills the broker, which can then be
//! restarted on the surviving disk.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use millrace_config::config::Config;
use millrace_config::data_dir::DirectorySet;
use millrace_model::{
    BrokerEpoch, BrokerId, IncarnationId, LeaderEpoch, LogId, Offset, ShardCount,
};
use millrace_net::PeerIdentity;
use millrace_replication::cluster::Partition;
use millrace_replication::quorum::QuorumSettings;
use millrace_runtime::simulated::network::address;
use millrace_runtime::simulated::{Outcome, ProcessId, ShardId, World};
use millrace_services::ShardServices;
use millrace_shard::partition::problems::ProblemKind;
use millrace_shard::partition::replicas;
use millrace_shard::shard::Shard;
use millrace_shard::shard::certificates::LoadedCertificates;
use millrace_shard::shard::mesh::{self, Message};
use millrace_storage::Latch;
use millrace_storage::disk::ShardDisk;
use millrace_tier::Bucket;

use super::StartError;
use super::identity::Identity;
use super::inputs::{Ready, SharedShardInputs};
use super::lifecycle::{self, ShardListeners};
use super::registration::{StartupInfo, controller_identity, endpoints};
use super::sockets::{Addresses, BoundListener};
use super::stores::SharedStores;

/// The fault point before a leader sends ISR changes to the controller.
pub const PROPOSAL: &str = replicas::PROPOSAL;

/// The fault point before the leader receives the controller's response to ISR changes.
pub const RESPONSE_TO_PROPOSAL: &str = replicas::RESPONSE_TO_PROPOSAL;

/// The fault point between the commit of dead letters and the response.
pub const LETTERS_COMMITTED: &str = millrace_operations::queues::LETTERS_COMMITTED;

/// The startup parameters of a simulated broker.
pub struct Setup {
    /// The configuration of a voter or non-voter. Only the ports are used; the IP address is that
    /// of the simulated process.
    pub config: Config,
    /// The identity presented to peers.
    pub identity: PeerIdentity,
    /// The cluster's object store, which needs no `remote.storage.url`.
    pub bucket: Option<Rc<dyn Bucket>>,
    /// The settings of the metadata quorum.
    pub quorum: QuorumSettings,
    /// The number of shards.
    pub shards: ShardCount,
    /// An epoch that increases with each start.
    pub epoch: LeaderEpoch,
    /// The broker epoch of the previous run, if it shut down cleanly.
    pub clean_shutdown_epoch: Option<BrokerEpoch>,
    /// An ID that differs for each start.
    pub incarnation: IncarnationId,
    /// The disk shared by all shards.
    pub disk: ShardDisk,
    /// The disks of the further entries of `data.dirs`. Their placement table does not survive a
    /// restart.
    pub further_disks: Vec<ShardDisk>,
}

/// The state of a partition on one broker.
#[derive(Clone, Debug)]
pub struct ReplicaView {
    /// The ID of the partition's log, or of one of its companions.
    pub log: LogId,
    /// The partition state in this broker's metadata.
    pub state: Partition,
    /// The durable end offset of the local log, if it is open, has not failed and has no known
    /// corruption.
    pub durable_end: Option<Offset>,
    /// The high watermark known to this broker, or zero if the log is not open.
    pub high_watermark: Offset,
    /// The offsets of the two tiers, if the log is open.
    pub tiers: Option<TierView>,
}

/// The offsets of a replica's local and remote tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierView {
    /// The log start offset.
    pub log_start: Offset,
    /// The first offset that is read from the disk.
    pub local_start: Offset,
    /// The end of the remote tier, as known to this replica.
    pub tiered_end: Offset,
}

/// A handle to a running simulated broker. Dropping it does not stop the broker.
pub struct SimulatedBroker {
    inboxes: Vec<flume::Sender<Message>>,
    ready: Ready,
    /// The results of the shard tasks.
    outcomes: Vec<Outcome<usize>>,
    serving_shards: Cell<usize>,
    /// The shards that have started.
    shards: Rc<RefCell<Vec<Weak<Shard>>>>,
}

impl SimulatedBroker {
    /// Starts a broker in `process`, which must not be running.
    #[must_use]
    pub fn start(world: &World, process: ProcessId, setup: Setup) -> Self {
        let Setup { config, shards, .. } = setup;
        let at = |port| SocketAddr::new(address(process), port);
        let (quic, kafka) = (
            config.quic.port(),
            config.kafka.0.map_or(0, |kafka| kafka.port()),
        );
        let listener = |settings| BoundListener {
            settings,
            address: at(kafka),
        };
        let addresses = Addresses {
            quic: at(quic),
            kafka: config.kafka_listeners().into_iter().map(listener).collect(),
            http: None,
        };
        let startup = StartupInfo {
            cluster_id: setup.identity.name().cluster,
            clean_shutdown_epoch: setup.clean_shutdown_epoch,
            shards,
            endpoints: endpoints(&config, &addresses).expect("a simulated broker has one listener"),
            incarnation: setup.incarnation,
        };
        let mut controller = controller_identity(&config, &startup);
        controller.quorum = setup.quorum;
        let all_inputs = SharedShardInputs {
            shards,
            broker: BrokerId(config.node_id),
            controller,
            identity: Identity::Member(setup.identity),
            certificates: LoadedCertificates::default(),
            epoch: setup.epoch,
            cluster_id: startup.cluster_id.to_string().into(),
            directories: Arc::new(match setup.further_disks.is_empty() {
                true => DirectorySet::single(&config.data_dir),
                false => DirectorySet::in_memory(&config.data_dirs.0),
            }),
            config: Arc::new(config),
            audit_file: Arc::default(),
            stores: SharedStores::default(),
            dev: None,
            task_watches: (0..shards.get()).map(|_| Arc::default()).collect(),
        };
        let shard_listeners = (0..shards.get()).map(|_| ShardListeners::Simulated { quic, kafka });
        let (all_inputs, inboxes, ready) = all_inputs.into_shard_inputs(shard_listeners.collect());
        let shards = Rc::<RefCell<Vec<_>>>::default();
        let disks = [vec![setup.disk], setup.further_disks].concat();
        let begin = |inputs: lifecycle::ShardInputs| {
            let (shard, disks) = (ShardId(inputs.id.0.into()), disks.clone());
            let shards = Rc::clone(&shards);
            let started = move |shard: &Rc<Shard>| shards.borrow_mut().push(Rc::downgrade(shard));
            let bucket = setup.bucket.clone();
            let shard_task =
                async move { lifecycle::run(inputs, Some(disks), bucket, started).await };
            world.start(process, shard, shard_task)
        };
        let outcomes = all_inputs.into_iter().map(begin).collect();
        Self {
            inboxes,
            ready,
            outcomes,
            serving_shards: Cell::new(0),
            shards,
        }
    }

    /// Returns the current state of a topic's partitions on this broker. This does not affect the
    /// broker and works while it is paused.
    #[must_use]
    pub fn replicas(&self, topic: &str) -> Vec<ReplicaView> {
        let mut replicas = Vec::new();
        for shard in self.shards.borrow().iter().filter_map(Weak::upgrade) {
            let cluster = shard.metadata().cluster();
            let logs = cluster
                .topic_by_name(topic)
                .into_iter()
                .flat_map(|it| it.logs());
            let owned = logs.filter(|(log, _)| shard.owns(*log));
            let owned = owned.flat_map(|(log, state)| {
                cluster
                    .companions(log.topic)
                    .logs(log)
                    .map(move |log| (log, state))
            });
            replicas.extend(owned.map(|(log, state)| {
                ReplicaView {
                    log,
                    state: state.clone(),
                    tiers: shard.open_partition(log).map(|it| TierView {
                        log_start: it.log_start(),
                        local_start: it.log().local_start(),
                        tiered_end: it.log().tier().end,
                    }),
                    durable_end: durable_end(&shard, log),
                    high_watermark: shard
                        .open_partition(log)
                        .map_or(Offset::ZERO, |it| it.last_high_watermark()),
                }
            }));
        }
        replicas
    }

    /// Returns the memory that reads from the object store use.
    #[must_use]
    pub fn remote_cache_bytes(&self) -> u64 {
        let shards = self.shards.borrow();
        shards
            .iter()
            .filter_map(Weak::upgrade)
            .map(|it| it.tiering().remote_read_stats().cache_bytes)
            .sum()
    }

    /// Returns whether all shards are serving.
    ///
    /// # Errors
    /// A shard failed to start.
    pub fn is_serving(&self) -> Result<bool, StartError> {
        for ready in self.ready.try_iter() {
            ready?;
            self.serving_shards.set(self.serving_shards.get() + 1);
        }
        Ok(self.serving_shards.get() == self.outcomes.len())
    }

    /// Returns whether all shards have exited after a stop request.
    #[must_use]
    pub fn has_exited(&self) -> bool {
        self.outcomes.iter().all(Outcome::has_result)
    }

    /// Spawns a task in the broker's process that checks whether any log rejects writes until a
    /// restart.
    #[must_use]
    pub fn needs_restart(&self, world: &World, process: ProcessId) -> Outcome<bool> {
        let inboxes = self.inboxes.clone();
        world.start(process, ShardId(0), async move {
            for inbox in &inboxes {
                let (reply, response) = mesh::reply();
                let query = move |shard: &Rc<Shard>| {
                    let problems = shard.faults().problems();
                    if problems.iter().any(|it| it.kind == ProblemKind::Failed) {
                        return reply.send(true);
                    }
                    let task = Rc::clone(shard);
                    shard.spawn(async move {
                        let status = task.controller().status().await;
                        reply.send(status.is_ok_and(|it| it.failure.is_some()));
                    });
                };
                // An exited shard does not reply.
                let _ = inbox.send_async(Message::Work(Box::new(query))).await;
                if response.await == Ok(true) {
                    return true;
                }
            }
            false
        })
    }

    /// Spawns a task in the broker's process that returns what health reports about its clock.
    #[must_use]
    pub fn clock_problems(&self, world: &World, process: ProcessId) -> Outcome<Vec<String>> {
        let inbox = self.inboxes[0].clone();
        world.start(process, ShardId(0), async move {
            let (reply, response) = mesh::reply();
            let query = |shard: &Rc<Shard>| reply.send(shard.clock().with(|it| it.problems()));
            // An exited shard does not reply.
            let _ = inbox.send_async(Message::Work(Box::new(query))).await;
            response.await.unwrap_or_default()
        })
    }

    /// Spawns a task in the broker's process that shuts it down cleanly. The task stores the final
    /// broker epoch in `done`.
    pub fn stop(
        &self,
        world: &World,
        process: ProcessId,
        done: Rc<Cell<Option<Option<BrokerEpoch>>>>,
    ) {
        let inboxes = self.inboxes.clone();
        world.start(process, ShardId(0), async move {
            let (reply, broker_epoch) = mesh::reply();
            // Send errors are ignored because they mean that the shard has already exited.
            let _ = inboxes[0].send_async(Message::PrepareToStop(reply)).await;
            let broker_epoch = broker_epoch.await.ok().flatten();
            let mut drained = Vec::new();
            for inbox in &inboxes {
                let (reply, response) = mesh::reply();
                let _ = inbox.send_async(Message::Drain(reply)).await;
                drained.push(response);
            }
            for response in drained {
                let _ = response.await;
            }
            for inbox in &inboxes {
                let _ = inbox.send_async(Message::Stop).await;
            }
            done.set(Some(broker_epoch));
        });
    }
}

fn durable_end(shard: &Shard, log: LogId) -> Option<Offset> {
    let partition = shard.open_partition(log)?;
    let log = partition.log();
    let is_healthy = matches!(log.latch_reason(), None | Some(Latch::Full)) && !log.has_damage();
    is_healthy.then(|| log.durable_end())
}
