//! A broker in a simulated world: the shards that ship, without threads, sockets and files of the system.
//!
//! Its shards are those of a process of the world. What kills one is [`World::end`]; it is started again on the disk that is left.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use millrace_model::{
    BrokerEpoch, BrokerId, IncarnationId, LeaderEpoch, LogId, Offset, ShardCount,
};
use millrace_net::PeerIdentity;
use millrace_replication::cluster::Partition;
use millrace_runtime::simulated::network::address;
use millrace_runtime::simulated::{Outcome, ProcessId, ShardId, World};
use millrace_storage::Latch;
use millrace_storage::disk::ShardDisk;

use super::life;
use super::{Bearings, Births, Entrance, Identity, Ready, StartError, controller_identity};
use crate::config::Config;
use crate::partition::replicas;
use crate::partition::troubles::TroubleKind;
use crate::shard::Shard;
use crate::shard::mesh::{self, Message};

/// The hitch before a leader's changes of in-sync sets leave for the controller.
pub const PROPOSAL: &str = replicas::PROPOSAL;

/// The hitch before the leader hears what became of them.
pub const ANSWER_TO_PROPOSAL: &str = replicas::ANSWER_TO_PROPOSAL;

/// What a broker is started with.
pub struct Setup {
    /// Of one that is among the voters, or not. Its ports count, and its addresses are its process's.
    pub config: Config,
    /// What it shows to the others.
    pub identity: PeerIdentity,
    /// How many shards it has.
    pub shards: ShardCount,
    /// Higher in each life.
    pub epoch: LeaderEpoch,
    /// Its last uptime, if that ended in good order.
    pub clean_from: Option<BrokerEpoch>,
    /// Another one in each life.
    pub incarnation: IncarnationId,
    /// What all its shards have.
    pub disk: ShardDisk,
}

/// How a partition stands at one broker.
#[derive(Clone, Debug)]
pub struct ReplicaView {
    /// Which.
    pub log: LogId,
    /// As this broker's metadata has it.
    pub state: Partition,
    /// Of its log here, if that is open and has neither failed nor is known to be damaged.
    pub durable_end: Option<Offset>,
}

/// A broker that lives. To let go of it does not end it.
pub struct SimulatedBroker {
    inboxes: Vec<flume::Sender<Message>>,
    ready: Ready,
    /// What comes of its shards.
    ends: Vec<Outcome<usize>>,
    served: Cell<usize>,
    /// Those that have started.
    shards: Rc<RefCell<Vec<Weak<Shard>>>>,
}

impl SimulatedBroker {
    /// Starts one as a process that does not run.
    #[must_use]
    pub fn start(world: &World, process: ProcessId, setup: Setup) -> Self {
        let Setup { config, shards, .. } = setup;
        let at = |port| SocketAddr::new(address(process), port);
        let (quic, kafka) = (
            config.quic.port(),
            config.kafka.0.map_or(0, |kafka| kafka.port()),
        );
        let bearings = Bearings {
            cluster_id: setup.identity.name().cluster,
            clean_from: setup.clean_from,
            shards,
            quic: at(quic),
            kafka: Some(at(kafka)),
            incarnation: setup.incarnation,
        };
        let births = Births {
            shards,
            broker: BrokerId(config.node_id),
            controller: controller_identity(&config, &bearings),
            identity: Identity::Member(setup.identity),
            epoch: setup.epoch,
            cluster_id: bearings.cluster_id.to_string().into(),
            config: Arc::new(config),
            trail: Arc::default(),
            dev: None,
            task_watches: (0..shards.get()).map(|_| Arc::default()).collect(),
        };
        let entrances = (0..shards.get()).map(|_| Entrance::Simulated { quic, kafka });
        let (births, inboxes, ready) = births.all(entrances.collect());
        let shards = Rc::<RefCell<Vec<_>>>::default();
        let begin = |birth: life::Birth| {
            let (shard, disk) = (ShardId(birth.id.0.into()), setup.disk.clone());
            let shards = Rc::clone(&shards);
            let started = move |shard: &Rc<Shard>| shards.borrow_mut().push(Rc::downgrade(shard));
            let living = async move { life::run(birth, Some(disk), started).await };
            world.start(process, shard, living)
        };
        let ends = births.into_iter().map(begin).collect();
        Self {
            inboxes,
            ready,
            ends,
            served: Cell::new(0),
            shards,
        }
    }

    /// How the partitions of a topic stand here at this moment. The broker does not notice, and may be paused.
    #[must_use]
    pub fn replicas(&self, topic: &str) -> Vec<ReplicaView> {
        let mut all = Vec::new();
        for shard in self.shards.borrow().iter().filter_map(Weak::upgrade) {
            let cluster = shard.metadata().cluster();
            let logs = cluster
                .topic_named(topic)
                .into_iter()
                .flat_map(|it| it.logs());
            let own = logs.filter(|(log, _)| shard.owns(*log));
            all.extend(own.map(|(log, state)| ReplicaView {
                log,
                state: state.clone(),
                durable_end: durable_end(&shard, log),
            }));
        }
        all
    }

    /// Whether all of its shards serve.
    ///
    /// # Errors
    /// One of them cannot.
    pub fn serves(&self) -> Result<bool, StartError> {
        for ready in self.ready.try_iter() {
            ready?;
            self.served.set(self.served.get() + 1);
        }
        Ok(self.served.get() == self.ends.len())
    }

    /// Whether all of its shards have ended, which they do when they are told to.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ends.iter().all(Outcome::is_there)
    }

    /// Asks whether one of its logs takes no writes until the broker starts again, as a task of its own process.
    #[must_use]
    pub fn needs_restart(&self, world: &World, process: ProcessId) -> Outcome<bool> {
        let inboxes = self.inboxes.clone();
        world.start(process, ShardId(0), async move {
            for inbox in &inboxes {
                let (reply, answer) = mesh::reply();
                let ask = move |shard: &Rc<Shard>| {
                    let troubles = shard.troubles();
                    reply.send(troubles.iter().any(|it| it.kind == TroubleKind::Failed));
                };
                // One that has ended has nothing to say.
                let _ = inbox.send_async(Message::Work(Box::new(ask))).await;
                if answer.await == Ok(true) {
                    return true;
                }
            }
            false
        })
    }

    /// Lets it shut down in good order, as a task of its own process. `done` learns of the uptime that has ended.
    pub fn stop(
        &self,
        world: &World,
        process: ProcessId,
        done: Rc<Cell<Option<Option<BrokerEpoch>>>>,
    ) {
        let inboxes = self.inboxes.clone();
        world.start(process, ShardId(0), async move {
            let (reply, broker_epoch) = mesh::reply();
            // One that has ended has nothing to do, nor to say.
            let _ = inboxes[0].send_async(Message::PrepareToStop(reply)).await;
            let broker_epoch = broker_epoch.await.ok().flatten();
            let mut drained = Vec::new();
            for inbox in &inboxes {
                let (reply, answer) = mesh::reply();
                let _ = inbox.send_async(Message::Drain(reply)).await;
                drained.push(answer);
            }
            for answer in drained {
                let _ = answer.await;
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
    let is_sound = matches!(log.latched(), None | Some(Latch::Full)) && !log.has_damage();
    is_sound.then(|| log.durable_end())
}
