//! The lifecycle of a shard: its startup inputs, the services installed on it, and its shutdown.

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;

use futures_lite::future::or;
use millrace_config::config::Config;
use millrace_config::data_dir::{DirectorySet, METADATA_DIR};
use millrace_controller::{
    Controller, ControllerClient, ControllerIdentity, DiskMetadataLog, NoPeers, Published,
    ShardTime,
};
use millrace_http_server::http;
use millrace_http_server::otlp;
use millrace_kafka_server::{
    self as kafka, KafkaShard, ListenerUsage, ProduceMailboxes, ShareSessions,
};
use millrace_model::{BrokerId, LeaderEpoch, ShardCount, ShardId};
use millrace_native_server::{self as native, NativeConnections};
use millrace_net::task_watch::{self, TaskWatch, Work, named};
use millrace_net::{
    ConnectionLimits, EndpointOptions, Forwarding, PeerIdentity, ServerIdentity, ShardEndpoint,
    TcpAcceptor, TransportLimits,
};
use millrace_operations::backup::{self, Backups};
use millrace_operations::cluster_queries::clocks::{self, ClockComparisons};
use millrace_operations::cluster_queries::{LagHistory, Redrives};
use millrace_operations::coordinator;
use millrace_operations::delays::Movers;
use millrace_operations::mirror::{self, Mirrors};
use millrace_operations::observe::workload::RequestRecorder;
use millrace_operations::operations::bootstrap;
use millrace_operations::operations::logins::Logins;
use millrace_operations::operations::share_sessions::ShareSessionCount;
use millrace_operations::queues::{self, Queues};
use millrace_runtime::{across, quiesce, sleep};
use millrace_shard::audit::AuditFile;
use millrace_shard::clock::{self, BrokerClock};
use millrace_shard::partition::replicas::Throttle;
use millrace_shard::partition::{DirectoryParts, JournalGroup};
use millrace_shard::peers::ControllerPeers;
use millrace_shard::shard::access::SharedRules;
use millrace_shard::shard::certificates::LoadedCertificates;
use millrace_shard::shard::exchange::{Exchange, Mailboxes};
use millrace_shard::shard::load_report;
use millrace_shard::shard::mesh::MeshEndpoint;
use millrace_shard::shard::quotas::Accounts;
use millrace_shard::shard::services::Services;
use millrace_shard::shard::{Shard, ShardParts, ShardRegistry, condition, restore_clock};
use millrace_storage::DeviceScheduler;
use millrace_storage::disk::ShardDisk;
use millrace_tier::Bucket;

use super::stores::SharedStores;
use super::{StartError, directories};

/// The released logger name of this module.
const LOGGER: &str = "millrace_engine::broker::life";

/// Upper bound on the QUIC idle timeout, regardless of `connections.max.idle.ms`. A live native
/// client sends several keep-alives in this time, unlike an idle Kafka client, so the state of a
/// vanished client can be released sooner.
const MAX_QUIC_IDLE: std::time::Duration = std::time::Duration::from_secs(60);

/// Time the endpoint waits, after all streams have ended, for clients to receive the connection
/// close.
const CLOSE_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(500);

/// Maximum time that shard shutdown waits for pending file deletions. Remaining files are deleted
/// at the next start.
const QUIESCE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The inputs needed to start a shard.
pub(crate) struct ShardInputs {
    pub(crate) id: ShardId,
    pub(crate) shards: ShardCount,
    pub(crate) broker: BrokerId,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) cluster_id: Arc<str>,
    pub(crate) config: Arc<Config>,
    pub(crate) mesh_endpoint: MeshEndpoint,
    pub(crate) listeners: ShardListeners,
    pub(crate) identity: ServerIdentity,
    pub(crate) certificates: LoadedCertificates,
    /// The connections of each Kafka listener, shared by all shards.
    pub(crate) usages: Vec<Arc<ListenerUsage>>,
    pub(crate) mailboxes: Mailboxes,
    pub(crate) produce_mailboxes: ProduceMailboxes,
    pub(crate) share_sessions: Arc<ShareSessions>,
    pub(crate) share_session_count: ShareSessionCount,
    /// The broker's identity towards its peers, if it is in a cluster.
    pub(crate) peer: Option<PeerIdentity>,
    /// The shard's role in distributing the metadata that shard 0 loads.
    pub(crate) startup_role: StartupRole,
    /// The broker-wide throttle for follower catch-up.
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) clock: BrokerClock,
    pub(crate) directories: Arc<DirectorySet>,
    /// The shard's journal in each data directory.
    pub(crate) journals: Vec<Arc<JournalGroup>>,
    /// The I/O scheduler of each data directory.
    pub(crate) schedulers: Vec<Arc<DeviceScheduler>>,
    /// The access rules, shared by all shards.
    pub(crate) rules: Arc<SharedRules>,
    /// Client quota usage, shared by all shards.
    pub(crate) accounts: Arc<Accounts>,
    /// The object stores.
    pub(crate) stores: SharedStores,
    /// The audit file.
    pub(crate) audit_file: Arc<AuditFile>,
    /// Control of the adjustable clock, in `millrace dev`.
    pub(crate) dev: Option<Arc<ShardRegistry>>,
    /// The slot in which the shard publishes its current task.
    pub(crate) task_watch: Arc<TaskWatch>,
    /// Reports the startup result, once.
    pub(crate) ready: flume::Sender<Result<(), StartError>>,
}

/// The network endpoints on which a shard accepts clients and peers.
pub(crate) enum ShardListeners {
    /// Operating system sockets.
    Sockets(ShardSockets),
    /// Ports in a simulated network.
    #[cfg(feature = "simulated")]
    Simulated {
        /// The native protocol port.
        quic: u16,
        /// The Kafka protocol port.
        kafka: u16,
    },
}

/// The sockets of one shard.
pub(crate) struct ShardSockets {
    pub(crate) quic: std::net::UdpSocket,
    pub(crate) forwarding: Forwarding,
    /// The Kafka sockets, each with the index of its listener.
    pub(crate) kafka: Vec<(usize, TcpListener)>,
    /// The HTTP listener, on shard 0 only.
    pub(crate) http: Option<TcpListener>,
}

/// The metadata and controller handle that shard 0 passes to the other shards at startup.
#[derive(Clone)]
pub(crate) struct InitialMetadata {
    pub(crate) published: Arc<Published>,
    pub(crate) controller: ControllerClient,
}

/// A shard's role in loading the metadata at startup.
pub(crate) enum StartupRole {
    /// Shard 0 loads the metadata and sends it to the other shards.
    Loader(Box<ControllerIdentity>, Vec<flume::Sender<InitialMetadata>>),
    /// Any other shard waits for it.
    Receiver(flume::Receiver<InitialMetadata>),
}

/// Runs a shard until it stops, on `disks` and `bucket` or else on the configured ones. Calls
/// `started` once the shard is serving.
///
/// Returns the number of logs with accepted records that were not written.
pub(crate) async fn run(
    inputs: ShardInputs,
    disks: Option<Vec<ShardDisk>>,
    bucket: Option<Rc<dyn Bucket>>,
    started: impl FnOnce(&Rc<Shard>),
) -> usize {
    task_watch::install(Arc::clone(&inputs.task_watch));
    let ready = inputs.ready.clone();
    match start(inputs, disks, bucket).await {
        Ok((shard, endpoint)) => {
            started(&shard);
            // The send fails only if the starting thread is gone.
            let _ = ready.send(Ok(()));
            serve(shard, endpoint).await
        }
        Err(error) => {
            let _ = ready.send(Err(error));
            0
        }
    }
}

async fn start(
    inputs: ShardInputs,
    disks: Option<Vec<ShardDisk>>,
    bucket: Option<Rc<dyn Bucket>>,
) -> Result<(Rc<Shard>, ShardEndpoint), StartError> {
    let disks = match disks {
        Some(disks) => disks,
        None => directories::open_disks(&inputs).await?,
    };
    // The metadata log bypasses the queue of its directory.
    let disk = disks[0].clone();
    let directories = directories::assemble(&inputs, disks);
    let (initial_metadata, controller) = load_metadata(&inputs, disk.clone(), &directories).await?;
    directories::open_journals(&inputs, &directories).await?;
    let identity = inputs.identity.clone();
    let dev = inputs.dev.clone();
    let (shard, listeners) = compose(inputs, bucket, initial_metadata, directories);
    if let Some(controller) = controller {
        let publisher = Rc::clone(&shard);
        let publish = async move |published: Published| publisher.publish(published).await;
        let reporter = Rc::clone(&shard);
        let measure = async move || {
            reporter
                .spawn_catch_up(load_report(Rc::clone(&reporter)))
                .await
        };
        match shard.peers().cloned() {
            None => shard.spawn(named(
                Work::Controller,
                controller.run(NoPeers, publish, measure),
            )),
            Some(peers) => {
                let task_shard = Rc::clone(&shard);
                let set_suspected =
                    move |broker, is_suspected| task_shard.set_suspected(broker, is_suspected);
                let controller_peers = ControllerPeers::new(peers, set_suspected);
                shard.spawn(named(
                    Work::Controller,
                    controller.run(controller_peers, publish, measure),
                ));
                let watch_task = condition::watch(Rc::clone(&shard), disk);
                shard.spawn(named(Work::Controller, watch_task));
            }
        }
    }
    if shard.id() == ShardId(0) {
        shard.spawn(bootstrap::create_users(Rc::clone(&shard)));
    }
    let endpoint = open_to_clients(&shard, listeners, identity, dev)?;
    Ok((shard, endpoint))
}

fn compose(
    inputs: ShardInputs,
    bucket: Option<Rc<dyn Bucket>>,
    initial_metadata: InitialMetadata,
    directories: Vec<DirectoryParts>,
) -> (Rc<Shard>, ShardListeners) {
    let listeners = inputs.listeners;
    let [groups, transactions] = coordinator::services();
    let exchange = Exchange::new(inputs.id, inputs.mailboxes);
    let kafka = KafkaShard::new(
        &inputs.config,
        &inputs.usages,
        Arc::clone(&inputs.share_sessions),
        inputs.produce_mailboxes,
        Rc::clone(&exchange),
    );
    let shard = Shard::build(ShardParts {
        id: inputs.id,
        shards: inputs.shards,
        broker: inputs.broker,
        cluster_id: inputs.cluster_id,
        config: inputs.config,
        clock: inputs.clock,
        mesh_endpoint: inputs.mesh_endpoint,
        exchange,
        certificates: inputs.certificates,
        peer: inputs.peer,
        throttle: inputs.throttle,
        directory_set: inputs.directories,
        rules: inputs.rules,
        accounts: inputs.accounts,
        audit_file: inputs.audit_file,
        task_watch: inputs.task_watch,
        directories,
        epoch: inputs.epoch,
        published: initial_metadata.published,
        controller: initial_metadata.controller,
        storage_services: millrace_services::for_shard(inputs.stores.for_shard(bucket)),
        services: Services::new(vec![
            Box::new(kafka),
            Box::new(RequestRecorder::default()),
            Box::new(NativeConnections::default()),
            Box::new(Logins::default()),
            Box::new(Queues::default()),
            groups,
            transactions,
            Box::new(LagHistory::default()),
            Box::new(Redrives::default()),
            Box::new(inputs.share_session_count),
            Box::new(Movers::default()),
            Box::new(Backups::default()),
            Box::new(Mirrors::default()),
            Box::new(ClockComparisons::default()),
        ]),
    });
    (shard, listeners)
}

fn open_to_clients(
    shard: &Rc<Shard>,
    listeners: ShardListeners,
    identity: ServerIdentity,
    dev: Option<Arc<ShardRegistry>>,
) -> Result<ShardEndpoint, StartError> {
    let sockets = match listeners {
        ShardListeners::Sockets(sockets) => sockets,
        #[cfg(feature = "simulated")]
        ShardListeners::Simulated { quic, kafka } => {
            let name = shard.peers().map(|peers| peers.own_name().to_string());
            let endpoint = ShardEndpoint::simulated(quic, name.as_deref());
            shard.set_native_endpoint(endpoint.clone());
            kafka::serve(
                shard,
                vec![(0, TcpAcceptor::simulated(kafka, shard.spinner()))],
            );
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
    shard.set_native_endpoint(endpoint.clone());
    let mut acceptors = Vec::new();
    for (index, socket) in sockets.kafka {
        match TcpAcceptor::new(socket, shard.spinner()) {
            Ok(acceptor) => acceptors.push((index, acceptor)),
            Err(error) => tracing::error!(target: LOGGER, %error, "cannot serve Kafka clients"),
        }
    }
    kafka::serve(shard, acceptors);
    if let Some(listener) = sockets.http {
        http::serve(shard, listener, dev);
    }
    if shard.id() == ShardId(0) {
        otlp::run(shard);
    }
    Ok(endpoint)
}

type ShardController = Controller<DiskMetadataLog<ShardDisk>, ShardTime>;

/// Loads the metadata, or waits until shard 0 has loaded it.
async fn load_metadata(
    inputs: &ShardInputs,
    disk: ShardDisk,
    directories: &[DirectoryParts],
) -> Result<(InitialMetadata, Option<ShardController>), StartError> {
    match &inputs.startup_role {
        StartupRole::Receiver(receiver) => {
            let initial_metadata = across(receiver.recv_async()).await;
            Ok((
                initial_metadata.map_err(|_| StartError::FirstShardFailed)?,
                None,
            ))
        }
        StartupRole::Loader(identity, members) => {
            let directory = inputs.config.data_dir.join(METADATA_DIR);
            let controller = Controller::open_on_disk(
                disk,
                &directory,
                inputs.epoch,
                clock::timestamp,
                ControllerIdentity {
                    has_logs: directories::has_logs(directories).await,
                    ..ControllerIdentity::clone(identity)
                },
                ShardTime::new(),
            )
            .await?;
            let initial_metadata = InitialMetadata {
                published: Arc::new(controller.published()),
                controller: controller.client(),
            };
            bootstrap::check(&inputs.config, &initial_metadata.published.cluster).await?;
            // No shard has opened a log yet.
            let (storage, is_standalone) = (&directories[0].storage, inputs.peer.is_none());
            restore_clock(&inputs.clock, &inputs.config, storage, is_standalone).await;
            directories::drain_journals(inputs, directories).await?;
            for member in members {
                // A failed shard reports its own error.
                let _ = member.send(initial_metadata.clone());
            }
            Ok((initial_metadata, Some(controller)))
        }
    }
}

fn connection_limits(shard: &Shard) -> ConnectionLimits {
    ConnectionLimits {
        connections: shard.connections_limit(),
        ..ConnectionLimits::default()
    }
}

async fn serve(shard: Rc<Shard>, endpoint: ShardEndpoint) -> usize {
    native::serve(&shard, endpoint.clone());
    shard.lifecycle().start_maintenance();
    coordinator::start(&shard);
    queues::start(&shard);
    backup::start(&shard);
    mirror::start(&shard);
    clocks::start(&shard);
    shard.lifecycle().stop_requested().await;
    endpoint
        .shut_down("the broker is shutting down", CLOSE_TIMEOUT)
        .await;
    tracing::debug!(target: LOGGER, shard = %shard.id(), "stopped serving clients");
    let unwritten = shard.lifecycle().flush().await;
    tracing::debug!(target: LOGGER, shard = %shard.id(), unwritten, "closed the logs");
    or(quiesce(), sleep(QUIESCE_TIMEOUT)).await;
    unwritten
}
