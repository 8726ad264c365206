//! The identity and the endpoints with which a broker registers in its cluster.

use millrace_config::config::{Config, KafkaListener, ListenerProtocol, Period};
use millrace_config::data_dir::DataDir;
use millrace_controller::{
    ControllerIdentity, KAFKA_LISTENER, QUIC_LISTENER, endpoint_name, random_incarnation,
};
use millrace_model::{BrokerEpoch, BrokerId, ClusterId, IncarnationId, ShardCount};
use millrace_replication::cluster::{Endpoint, LeaseSettings, MAX_ENDPOINTS, MAX_NAME_LEN};
use millrace_shard::shard::controller_settings;

use super::StartError;
use super::sockets::{Addresses, BoundListener};

/// Maximum number of named listeners in a cluster. [`QUIC_LISTENER`] and [`KAFKA_LISTENER`] take the
/// other two endpoints.
const MAX_NAMED_LISTENERS: usize = MAX_ENDPOINTS - 2;

/// Broker properties derived from the data directory and the bound sockets.
pub(super) struct StartupInfo {
    pub(super) cluster_id: ClusterId,
    /// The broker epoch of the previous run, if it shut down cleanly.
    pub(super) clean_shutdown_epoch: Option<BrokerEpoch>,
    pub(super) shards: ShardCount,
    pub(super) endpoints: Vec<Endpoint>,
    /// Identifies this run of the process.
    pub(super) incarnation: IncarnationId,
}

impl StartupInfo {
    pub(super) fn of(
        data_dir: &DataDir,
        endpoints: Vec<Endpoint>,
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
            clean_shutdown_epoch: data_dir.previous_broker_epoch(),
            shards,
            endpoints,
            incarnation: random_incarnation().map_err(StartError::Random)?,
        })
    }
}

/// Builds the broker's identity for the controller, in a cluster or standalone.
pub(super) fn controller_identity(config: &Config, startup: &StartupInfo) -> ControllerIdentity {
    let millis = |period: Period| u64::try_from(period.0.as_millis()).unwrap_or(u64::MAX);
    let cluster = config.cluster();
    let voters = cluster.iter().flat_map(|cluster| cluster.voters);
    let identity = ControllerIdentity {
        clean_shutdown_epoch: startup.clean_shutdown_epoch,
        voters: voters.map(|voter| voter.broker).collect(),
        rack: config.broker_rack.0.clone(),
        endpoints: startup.endpoints.clone(),
        shards: startup.shards.get(),
        has_peers: cluster.is_some(),
        leases: LeaseSettings {
            session_timeout_ms: millis(config.broker_session_timeout),
        },
        heartbeat_interval_ms: millis(config.broker_heartbeat_interval),
        ..ControllerIdentity::standalone(
            BrokerId(config.node_id),
            startup.cluster_id,
            startup.incarnation,
        )
    };
    identity.with_settings(controller_settings(config))
}

/// Returns the endpoints to register. Only a cluster member registers its named listeners, because a
/// broker takes its own addresses from its configuration.
///
/// # Errors
/// The metadata cannot hold them.
pub(super) fn endpoints(config: &Config, bound: &Addresses) -> Result<Vec<Endpoint>, StartError> {
    let (quic_host, port) = config.quic_endpoint(bound.quic);
    let endpoint = |name: &str, listener: &BoundListener| Endpoint {
        listener: name.to_owned(),
        host: advertised_host(config, &listener.settings).unwrap_or_else(|| quic_host.clone()),
        port: advertised_port(listener),
    };
    let mut endpoints = vec![Endpoint {
        listener: QUIC_LISTENER.to_owned(),
        host: quic_host.clone(),
        port,
    }];
    endpoints.extend(bound.kafka.first().map(|it| endpoint(KAFKA_LISTENER, it)));
    if config.cluster().is_some() {
        let named = bound.kafka.iter();
        let named = named.filter(|it| it.settings.protocol != ListenerProtocol::Adaptive);
        endpoints.extend(named.map(|it| endpoint(endpoint_name(&it.settings.name), it)));
    }
    if endpoints.len() > MAX_ENDPOINTS {
        return Err(StartError::Registration(format!(
            "a broker in a cluster can have at most {MAX_NAMED_LISTENERS} listeners for clients, but {} are configured",
            bound.kafka.len()
        )));
    }
    let names = || endpoints.iter().flat_map(|it| [&it.listener, &it.host]);
    if let Some(name) = names().find(|name| name.len() > MAX_NAME_LEN) {
        return Err(StartError::Registration(format!(
            "the name `{name}` is longer than {MAX_NAME_LEN} bytes"
        )));
    }
    Ok(endpoints)
}

/// Returns the host to which clients of a listener are sent, or `None` if a standalone broker
/// reports the address that each client has reached.
pub(super) fn advertised_host(config: &Config, listener: &KafkaListener) -> Option<String> {
    let configured = listener.advertised.as_ref().map(|(host, _)| host);
    if let Some(host) = configured.filter(|host| !host.is_empty()) {
        return Some(host.clone());
    }
    config.cluster()?;
    let is_named = listener.protocol != ListenerProtocol::Adaptive;
    let bound = listener.bind.first().map(|address| address.ip());
    Some(match bound.filter(|ip| is_named && !ip.is_unspecified()) {
        Some(ip) => ip.to_string(),
        // This name of the machine is known to resolve, because the other brokers use it.
        None => config.quic_endpoint(config.quic).0,
    })
}

fn advertised_port(listener: &BoundListener) -> u16 {
    match listener.settings.advertised {
        Some((_, port @ 1..)) => port,
        _ => listener.address.port(),
    }
}

/// Logs each Kafka listener with its protocol and advertised address.
pub(super) fn log_listeners(config: &Config, bound: &Addresses) {
    for listener in &bound.kafka {
        let port = advertised_port(listener);
        let advertised = match advertised_host(config, &listener.settings) {
            Some(host) if host.contains(':') => format!("[{host}]:{port}"),
            Some(host) => format!("{host}:{port}"),
            None => format!("the address that the client reached, port {port}"),
        };
        tracing::info!(
            listener = &*listener.settings.name,
            protocol = listener.settings.protocol.name(),
            address = %listener.address,
            advertised,
            "listening for Kafka clients"
        );
    }
}
