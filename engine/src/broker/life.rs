//! From the birth of a shard to its end: what it is made of, and who serves on it.

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;

use futures_lite::future::or;
use millrace_controller::{
    Controller, ControllerClient, ControllerIdentity, LogJournal, NoPeers, Published, ShardTime,
};
use millrace_model::{BrokerId, LeaderEpoch, ShardCount, ShardId};
use millrace_net::task_watch::{self, TaskWatch, Work, named};
use millrace_net::{
    ConnectionLimits, EndpointOptions, Forwarding, PeerIdentity, ServerIdentity, ShardEndpoint,
    TcpAcceptor, TransportLimits,
};
use millrace_runtime::{quiesce, sleep};
use millrace_storage::Storage;
use millrace_storage::disk::ShardDisk;
use millrace_storage::disk::files::{DirectIo, FileDisk, probe};

use super::StartError;
use crate::audit::Trail;
use crate::clock;
use crate::config::{Config, DiskMode};
use crate::coordinator::groups::GroupMachine;
use crate::coordinator::transactions::TransactionMachine;
use crate::coordinator::{self, Coordinators};
use crate::http;
use crate::kafka::{self, KafkaShard};
use crate::native::{self, NativeConnections};
use crate::operations::bootstrap;
use crate::operations::logins::Logins;
use crate::otlp;
use crate::partition::replicas::Throttle;
use crate::peers::ControllerPeers;
use crate::shard::access::SharedRules;
use crate::shard::mesh::MeshEndpoint;
use crate::shard::quotas::Accounts;
use crate::shard::services::Services;
use crate::shard::{Shard, ShardParts, Switchboard, condition, journal, storage};

/// Where shard 0 keeps the metadata, inside the data directory.
const METADATA_DIR: &str = "metadata";

/// The longest silence of a QUIC connection, whatever `connections.max.idle.ms` allows: a client
/// that lives breaks it several times in this time, so the state of one that vanished need not
/// stay as long as that of an idle Kafka client, which says nothing.
const MAX_QUIC_IDLE: std::time::Duration = std::time::Duration::from_secs(60);

/// How long the endpoint waits, after every stream has ended, for clients to learn that the
/// connection is closed.
const FAREWELL: std::time::Duration = std::time::Duration::from_millis(500);

/// How long the end of a shard waits for the removal of files that is under way. What is left
/// is removed at the next start.
const QUIESCENCE: std::time::Duration = std::time::Duration::from_secs(5);

/// What a shard is made of.
pub(crate) struct Birth {
    pub(crate) id: ShardId,
    pub(crate) shards: ShardCount,
    pub(crate) broker: BrokerId,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) cluster_id: Arc<str>,
    pub(crate) config: Arc<Config>,
    pub(crate) mesh_endpoint: MeshEndpoint,
    pub(crate) entrance: Entrance,
    pub(crate) identity: ServerIdentity,
    /// What the broker is to the others of its cluster, if it has any.
    pub(crate) peer: Option<PeerIdentity>,
    /// How the others come to know what shard 0 has read.
    pub(crate) founding: FoundingRole,
    /// How fast the broker's followers catch up.
    pub(crate) throttle: Arc<Throttle>,
    /// The access rules, as all shards have them.
    pub(crate) rules: Arc<SharedRules>,
    /// What clients with quotas have used, on all shards.
    pub(crate) accounts: Arc<Accounts>,
    /// Where the audit file is written.
    pub(crate) trail: Arc<Trail>,
    /// The clock that can be turned, in `millrace dev`.
    pub(crate) dev: Option<Arc<Switchboard>>,
    /// Where the shard shows what it is doing.
    pub(crate) task_watch: Arc<TaskWatch>,
    /// Says once whether the shard serves.
    pub(crate) ready: flume::Sender<Result<(), StartError>>,
}

/// Where clients and other brokers come to a shard.
pub(crate) enum Entrance {
    /// At sockets of the system.
    Sockets(ShardSockets),
    /// At ports in a simulated network.
    #[cfg(feature = "simulated")]
    Simulated {
        /// Of the native protocol.
        quic: u16,
        /// Of Kafka's.
        kafka: u16,
    },
}

/// The sockets of one shard.
pub(crate) struct ShardSockets {
    pub(crate) quic: std::net::UdpSocket,
    pub(crate) forwarding: Forwarding,
    /// Where Kafka clients connect, if they can.
    pub(crate) kafka: Option<TcpListener>,
    /// On shard 0 only.
    pub(crate) http: Option<TcpListener>,
}

/// What shard 0 has read at start and the others need.
#[derive(Clone)]
pub(crate) struct Founding {
    pub(crate) published: Arc<Published>,
    pub(crate) controller: ControllerClient,
}

/// A shard's part in the founding.
pub(crate) enum FoundingRole {
    /// Shard 0 reads, and tells the others.
    Founder(Box<ControllerIdentity>, Vec<flume::Sender<Founding>>),
    /// The others wait.
    Member(flume::Receiver<Founding>),
}

/// Runs a shard to its end, on this disk or on the one that the configuration names. Returns how many of its logs have taken what is not
/// on the device. `started` is shown the shard when it serves.
pub(crate) async fn run(
    birth: Birth,
    disk: Option<ShardDisk>,
    started: impl FnOnce(&Rc<Shard>),
) -> usize {
    task_watch::install(Arc::clone(&birth.task_watch));
    let ready = birth.ready.clone();
    match start(birth, disk).await {
        Ok((shard, endpoint)) => {
            started(&shard);
            // The broker's thread waits for it as long as it lives.
            let _ = ready.send(Ok(()));
            live(shard, endpoint).await
        }
        Err(error) => {
            let _ = ready.send(Err(error));
            0
        }
    }
}

async fn start(
    birth: Birth,
    disk: Option<ShardDisk>,
) -> Result<(Rc<Shard>, ShardEndpoint), StartError> {
    let disk = match disk {
        Some(disk) => disk,
        None => open_disk(&birth.config).await?.into(),
    };
    let storage = storage(disk.clone(), &birth.config, birth.shards);
    let (founding, controller) = found(&birth, disk.clone(), &storage).await?;
    journal::open(&storage, (birth.id, birth.shards), birth.epoch).await?;
    let identity = birth.identity.clone();
    let dev = birth.dev.clone();
    let (shard, entrance) = compose(birth, founding, storage);
    if let Some(controller) = controller {
        let teller = Rc::clone(&shard);
        let publish = async move |published: Published| teller.publish(published).await;
        match shard.peers().cloned() {
            None => shard.spawn(named(Work::Controller, controller.run(NoPeers, publish))),
            Some(peers) => {
                let asks = Rc::clone(&shard);
                let doubt = move |broker, is_doubted| asks.doubt(broker, is_doubted);
                let out = ControllerPeers::new(peers, doubt);
                shard.spawn(named(Work::Controller, controller.run(out, publish)));
                let watching = condition::watch(Rc::clone(&shard), disk);
                shard.spawn(named(Work::Controller, watching));
            }
        }
    }
    if shard.id() == ShardId(0) {
        shard.spawn(bootstrap::make_users(Rc::clone(&shard)));
    }
    let endpoint = open_to_clients(&shard, entrance, identity, dev)?;
    Ok((shard, endpoint))
}

fn compose(birth: Birth, founding: Founding, storage: Storage<ShardDisk>) -> (Rc<Shard>, Entrance) {
    let entrance = birth.entrance;
    let shard = Shard::begin(ShardParts {
        id: birth.id,
        shards: birth.shards,
        broker: birth.broker,
        cluster_id: birth.cluster_id,
        config: birth.config,
        mesh_endpoint: birth.mesh_endpoint,
        identity: birth.identity,
        peer: birth.peer,
        throttle: birth.throttle,
        rules: birth.rules,
        accounts: birth.accounts,
        trail: birth.trail,
        task_watch: birth.task_watch,
        storage,
        epoch: birth.epoch,
        published: founding.published,
        controller: founding.controller,
        services: Services::new(vec![
            Box::new(KafkaShard::default()),
            Box::new(NativeConnections::default()),
            Box::new(Logins::default()),
            Box::new(Coordinators::<GroupMachine>::default()),
            Box::new(Coordinators::<TransactionMachine>::default()),
        ]),
    });
    (shard, entrance)
}

fn open_to_clients(
    shard: &Rc<Shard>,
    entrance: Entrance,
    identity: ServerIdentity,
    dev: Option<Arc<Switchboard>>,
) -> Result<ShardEndpoint, StartError> {
    let sockets = match entrance {
        Entrance::Sockets(sockets) => sockets,
        #[cfg(feature = "simulated")]
        Entrance::Simulated { quic, kafka } => {
            let name = shard.peers().map(|peers| peers.own_name().to_string());
            let endpoint = ShardEndpoint::simulated(quic, name.as_deref());
            shard.reached_by(endpoint.clone());
            kafka::serve(shard, TcpAcceptor::simulated(kafka, shard.spinner()));
            return Ok(endpoint);
        }
    };
    let transport = TransportLimits {
        idle_timeout: shard.config().connections_max_idle.0.min(MAX_QUIC_IDLE),
        ..native::transport_limits(shard)
    };
    let endpoint = ShardEndpoint::start(EndpointOptions {
        socket: sockets.quic,
        forwarding: sockets.forwarding,
        identity,
        transport,
        limits: connection_limits(shard),
        spin: shard.config().shard_spin.0,
    })
    .map_err(|source| StartError::Endpoint { source })?;
    shard.reached_by(endpoint.clone());
    match sockets
        .kafka
        .map(|listener| TcpAcceptor::new(listener, shard.spinner()))
    {
        Some(Ok(acceptor)) => kafka::serve(shard, acceptor),
        Some(Err(error)) => tracing::error!(%error, "Kafka clients cannot be served"),
        None => {}
    }
    if let Some(listener) = sockets.http {
        http::serve(shard, listener, dev);
    }
    if shard.id() == ShardId(0) {
        otlp::run(shard);
    }
    Ok(endpoint)
}

async fn open_disk(config: &Config) -> Result<FileDisk, StartError> {
    match (config.disk_mode, probe(&config.data_dir).await?) {
        (DiskMode::Buffered, _) => Ok(FileDisk::buffered()),
        (DiskMode::Direct, DirectIo::Supported) => Ok(FileDisk::direct()),
        (DiskMode::Direct, DirectIo::Refused(source)) => {
            let data_dir = config.data_dir.clone();
            Err(StartError::NoDirectIo { data_dir, source })
        }
    }
}

type ShardController = Controller<LogJournal<ShardDisk>, ShardTime>;

/// Reads the metadata, or waits until shard 0 has.
async fn found(
    birth: &Birth,
    disk: ShardDisk,
    storage: &Storage<ShardDisk>,
) -> Result<(Founding, Option<ShardController>), StartError> {
    match &birth.founding {
        FoundingRole::Member(founder) => {
            let founding = founder.recv_async().await;
            Ok((founding.map_err(|_| StartError::FounderFailed)?, None))
        }
        FoundingRole::Founder(identity, members) => {
            let directory = birth.config.data_dir.join(METADATA_DIR);
            let controller = Controller::open_on_disk(
                disk,
                &directory,
                birth.epoch,
                clock::timestamp,
                ControllerIdentity::clone(identity),
                ShardTime::new(),
            )
            .await?;
            let founding = Founding {
                published: Arc::new(controller.published()),
                controller: controller.client(),
            };
            // No shard has opened a log yet.
            journal::drain_others(storage, birth.shards).await?;
            for member in members {
                // A member that has failed says so itself.
                let _ = member.send(founding.clone());
            }
            Ok((founding, Some(controller)))
        }
    }
}

fn connection_limits(shard: &Shard) -> ConnectionLimits {
    ConnectionLimits {
        connections: shard.connections_limit(),
        ..ConnectionLimits::default()
    }
}

async fn live(shard: Rc<Shard>, endpoint: ShardEndpoint) -> usize {
    shard.spawn(native::accept_connections(
        Rc::clone(&shard),
        endpoint.clone(),
    ));
    shard.maintain();
    shard.spawn_background(coordinator::wake::<GroupMachine>(Rc::clone(&shard)));
    shard.spawn_background(coordinator::wake::<TransactionMachine>(Rc::clone(&shard)));
    shard.told_to_stop().await;
    endpoint
        .shut_down("the broker is shutting down", FAREWELL)
        .await;
    tracing::debug!(shard = %shard.id(), "no client is served any more");
    let unwritten = shard.flush().await;
    tracing::debug!(shard = %shard.id(), unwritten, "logs are closed");
    or(quiesce(), sleep(QUIESCENCE)).await;
    unwritten
}
