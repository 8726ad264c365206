//! The broker addresses in responses.
//!
//! **Invariant:** a response names only addresses of the listener on which its request arrived. A
//! broker that lacks this listener is left out, and is not named as a leader.

use std::net::SocketAddr;

use millrace_config::config::ListenerProtocol;
use millrace_controller::kafka_endpoint;
use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::cluster::{Broker, BrokerState};
use millrace_shard::shard::Shard;

use super::{NO_BROKER, node_id, signed_id};
use crate::context::RequestContext;

/// A broker with its address for Kafka clients.
pub(crate) struct BrokerAddress {
    pub id: i32,
    pub host: String,
    pub port: i32,
    pub rack: Option<String>,
    pub(crate) is_fenced: bool,
    pub(crate) is_recently_fenced: bool,
}

/// Returns the unfenced brokers and this broker.
pub(crate) fn live_brokers(shard: &Shard, context: &RequestContext) -> Vec<BrokerAddress> {
    let mut brokers = registered_brokers(shard, context);
    brokers.retain(|broker| !broker.is_fenced || broker.id == node_id(shard));
    brokers
}

/// Like `live_brokers`, but includes recently fenced brokers: see [`millrace_shard::shard::presence`].
pub(crate) fn listed_brokers(shard: &Shard, context: &RequestContext) -> Vec<BrokerAddress> {
    let mut brokers = registered_brokers(shard, context);
    brokers.retain(|broker| {
        !broker.is_fenced || broker.is_recently_fenced || broker.id == node_id(shard)
    });
    brokers
}

/// Returns every registered broker that has the request's listener.
pub(crate) fn registered_brokers(shard: &Shard, context: &RequestContext) -> Vec<BrokerAddress> {
    let cluster = shard.metadata().cluster();
    let with_address = |broker: &Broker| {
        let (host, port) = address_of(shard, context, broker.id)?;
        Some(BrokerAddress {
            id: signed_id(Some(broker.id)),
            host,
            port,
            rack: broker.rack.clone(),
            is_fenced: broker.state == BrokerState::Fenced,
            is_recently_fenced: shard.presence().was_recently_fenced(broker.id),
        })
    };
    cluster.brokers().filter_map(with_address).collect()
}

/// Returns a broker's address on the request's listener, if it has that listener.
pub(crate) fn address_of(
    shard: &Shard,
    context: &RequestContext,
    broker: BrokerId,
) -> Option<(String, i32)> {
    match broker == shard.broker() {
        true => Some(own_address(shard, context)),
        false => registered_address(shard, context, broker),
    }
}

fn registered_address(
    shard: &Shard,
    context: &RequestContext,
    broker: BrokerId,
) -> Option<(String, i32)> {
    let cluster = shard.metadata().cluster();
    let endpoint = kafka_endpoint(cluster.broker(broker)?, context.listener.endpoint())?;
    Some((endpoint.host.clone(), i32::from(endpoint.port)))
}

/// Returns this broker's advertised address. An empty host and port 0 are filled in.
fn own_address(shard: &Shard, context: &RequestContext) -> (String, i32) {
    let settings = context.listener.settings();
    let is_default =
        settings.protocol == ListenerProtocol::Adaptive && settings.advertised.is_none();
    let (host, port) = settings.advertised.clone().unwrap_or_default();
    let port = i32::from(match port {
        0 => context.local.port(),
        port => port,
    });
    if !host.is_empty() {
        return (host, port);
    }
    // Clients reconnect whenever a broker's address changes, so all brokers should report the same.
    if (!is_default || shard.config().derives_peer_keys)
        && shard.peers().is_some()
        && let Some(registered) = registered_address(shard, context, shard.broker())
    {
        return registered;
    }
    // Prefer the TLS server name: certificates rarely contain IP addresses.
    match &context.server_name {
        Some(name) => (name.to_string(), port),
        None => (canonical_host(context.local), port),
    }
}

/// Returns the IP address as text. An IPv4-mapped IPv6 address is converted to IPv4.
fn canonical_host(local: SocketAddr) -> String {
    local.ip().to_canonical().to_string()
}

/// The registered brokers that lack a request's listener. Usually there are none.
pub(crate) struct WithoutListener(Vec<i32>);

/// The fields of a partition in a response that depend on the listener.
pub(crate) struct PartitionFields<'a> {
    pub(crate) error_code: &'a mut i16,
    pub(crate) leader: &'a mut i32,
    pub(crate) replicas: &'a [i32],
    pub(crate) offline: &'a mut Vec<i32>,
}

impl WithoutListener {
    pub(crate) fn of(shard: &Shard, context: &RequestContext) -> Self {
        let cluster = shard.metadata().cluster();
        let lacks_listener = |broker: &&Broker| {
            broker.id != shard.broker()
                && kafka_endpoint(broker, context.listener.endpoint()).is_none()
        };
        let brokers = cluster.brokers().filter(lacks_listener);
        Self(brokers.map(|broker| signed_id(Some(broker.id))).collect())
    }

    pub(crate) fn contains(&self, broker: BrokerId) -> bool {
        self.0.contains(&signed_id(Some(broker)))
    }

    /// Reports the replicas on these brokers as offline, and replaces such a leader with `error`.
    pub(crate) fn mark_offline(&self, partition: PartitionFields<'_>, error: ErrorCode) {
        if self.0.is_empty() {
            return;
        }
        if self.0.contains(partition.leader) {
            *partition.leader = NO_BROKER;
            *partition.error_code = error as i16;
        }
        let is_offline = |id: &i32| self.0.contains(id) || partition.offline.contains(id);
        let offline = partition.replicas.iter().copied().filter(is_offline);
        let offline = offline.collect();
        *partition.offline = offline;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_receives_the_address_that_it_connected_to() {
        let host_for = |local: &str| canonical_host(local.parse().unwrap());
        assert_eq!(host_for("10.0.0.1:9092"), "10.0.0.1");
        assert_eq!(host_for("[::ffff:10.0.0.1]:1"), "10.0.0.1");
        assert_eq!(host_for("[::1]:9092"), "::1");
    }
}
