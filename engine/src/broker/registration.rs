//! The identity and the endpoints with which a broker registers in its cluster.

use std::net::SocketAddr;

use millrace_config::config::{Config, Period};
use millrace_config::data_dir::DataDir;
use millrace_controller::{ControllerIdentity, KAFKA_LISTENER, QUIC_LISTENER, random_incarnation};
use millrace_model::{BrokerEpoch, BrokerId, ClusterId, IncarnationId, ShardCount};
use millrace_replication::cluster::{Endpoint, LeaseSettings};
use millrace_shard::shard::controller_settings;

use super::StartError;
use super::sockets::Sockets;

/// Broker properties derived from the data directory and the bound sockets.
pub(super) struct StartupInfo {
    pub(super) cluster_id: ClusterId,
    /// The broker epoch of the previous run, if it shut down cleanly.
    pub(super) clean_from: Option<BrokerEpoch>,
    pub(super) shards: ShardCount,
    pub(super) quic: SocketAddr,
    pub(super) kafka: Option<SocketAddr>,
    /// Identifies this run of the process.
    pub(super) incarnation: IncarnationId,
}

impl StartupInfo {
    pub(super) fn of(
        data_dir: &DataDir,
        sockets: &Sockets,
        shards: ShardCount,
    ) -> Result<Self, StartError> {
        let cluster_id = data_dir.cluster_id().parse().map_err(|_| {
            StartError::Metadata(format!(
                "cluster.id `{}` in {} is invalid: expected 32 hexadecimal digits",
                data_dir.cluster_id(),
                data_dir.path().display()
            ))
        })?;
        Ok(Self {
            cluster_id,
            clean_from: data_dir.clean_from(),
            shards,
            quic: sockets.quic,
            kafka: sockets.kafka_addr,
            incarnation: random_incarnation().map_err(StartError::Random)?,
        })
    }
}

/// Builds the broker's identity for the controller, in a cluster or standalone.
pub(super) fn controller_identity(config: &Config, startup: &StartupInfo) -> ControllerIdentity {
    let endpoint = |listener: &str, (host, port)| Endpoint {
        listener: listener.to_owned(),
        host,
        port,
    };
    let quic = endpoint(QUIC_LISTENER, config.quic_endpoint(startup.quic));
    let kafka = startup.kafka.map(|bound| {
        let advertised = config.advertised_listeners.0.clone();
        let (host, _) = config.quic_endpoint(startup.quic);
        endpoint(KAFKA_LISTENER, advertised.unwrap_or((host, bound.port())))
    });
    let millis = |period: Period| u64::try_from(period.0.as_millis()).unwrap_or(u64::MAX);
    let cluster = config.cluster();
    let voters = cluster.iter().flat_map(|cluster| cluster.voters);
    let identity = ControllerIdentity {
        clean_from: startup.clean_from,
        voters: voters.map(|voter| voter.broker).collect(),
        rack: config.broker_rack.0.clone(),
        endpoints: std::iter::once(quic).chain(kafka).collect(),
        shards: startup.shards.get(),
        has_peers: cluster.is_some(),
        leases: LeaseSettings {
            session_timeout_ms: millis(config.broker_session_timeout),
        },
        heartbeat_interval_ms: millis(config.broker_heartbeat_interval),
        ..ControllerIdentity::alone(
            BrokerId(config.node_id),
            startup.cluster_id,
            startup.incarnation,
        )
    };
    identity.with(controller_settings(config))
}
