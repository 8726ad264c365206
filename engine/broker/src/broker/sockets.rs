//! Binds the listening sockets of a broker and distributes them among its shards.

use std::net::{SocketAddr, TcpListener};

use millrace_config::config::{Config, KafkaListener, ListenerProtocol};
use millrace_model::ShardCount;
use millrace_net::{Forwarding, SocketOptions, Steering, TcpGroup, bind_group, bind_tcp_group};

use super::StartError;
use super::lifecycle::{ShardListeners, ShardSockets};

/// All listening sockets of a broker.
pub(super) struct Sockets {
    pub(super) addresses: Addresses,
    quic: Vec<std::net::UdpSocket>,
    /// For each shard, its sockets with the index of their listener.
    kafka: Vec<Vec<(usize, TcpListener)>>,
    http: Option<TcpListener>,
}

/// The bound addresses of a broker, with their actual ports.
#[derive(Clone, Debug)]
pub(super) struct Addresses {
    pub(super) quic: SocketAddr,
    /// In the order of [`Config::kafka_listeners`].
    pub(super) kafka: Vec<BoundListener>,
    pub(super) http: Option<SocketAddr>,
}

/// A Kafka listener and the first address that it is bound to.
#[derive(Clone, Debug)]
pub(super) struct BoundListener {
    pub(super) settings: KafkaListener,
    pub(super) address: SocketAddr,
}

impl Sockets {
    pub(super) fn bind(config: &Config, shards: ShardCount) -> Result<Self, StartError> {
        let group = bind_group(config.quic, shards, &SocketOptions::default())?;
        if let Steering::Rejected(error) = &group.steering {
            tracing::warn!(%error, "the kernel does not steer datagrams; shards forward them");
        }
        let mut sockets = Self {
            addresses: Addresses {
                quic: group.addr,
                kafka: Vec::new(),
                http: None,
            },
            quic: group.sockets,
            kafka: (0..shards.get()).map(|_| Vec::new()).collect(),
            http: None,
        };
        let listeners = config.kafka_listeners();
        let all_addresses: Vec<_> = listeners.iter().flat_map(|it| it.bind.clone()).collect();
        for listener in listeners {
            sockets.bind_listener(listener, &all_addresses, shards)?;
        }
        if let Some(addr) = config.http.0 {
            let group = bind_tcp_group(addr, ShardCount::MIN).map_err(StartError::Http)?;
            sockets.addresses.http = Some(group.addr);
            sockets.http = group.listeners.into_iter().next();
        }
        Ok(sockets)
    }

    /// Binds a listener on every shard. `all_addresses` has the addresses of all listeners.
    fn bind_listener(
        &mut self,
        settings: KafkaListener,
        all_addresses: &[SocketAddr],
        shards: ShardCount,
    ) -> Result<(), StartError> {
        let (index, mut first) = (self.addresses.kafka.len(), None);
        for &address in &settings.bind {
            let shares_port = |other: &SocketAddr| {
                other.port() == address.port() && other.is_ipv4() != address.is_ipv4()
            };
            // A wildcard address serves both IP versions, unless the other one is configured too.
            let group = match address.port() != 0 && all_addresses.iter().any(shares_port) {
                true => TcpGroup::bind_one_family(address, shards),
                false => bind_tcp_group(address, shards),
            };
            let group = group.map_err(|source| match settings.protocol {
                ListenerProtocol::Adaptive => StartError::Bind(source),
                _ => StartError::Listener {
                    name: settings.name.to_string(),
                    source,
                },
            })?;
            first.get_or_insert(group.addr);
            for (shard_sockets, socket) in self.kafka.iter_mut().zip(group.listeners) {
                shard_sockets.push((index, socket));
            }
        }
        let address = first.expect("a listener has an address");
        let bound = BoundListener { settings, address };
        self.addresses.kafka.push(bound);
        Ok(())
    }

    /// Distributes the sockets among the shards.
    pub(super) fn shard_listeners(self, shards: ShardCount) -> Vec<ShardListeners> {
        let mut http = self.http;
        let sockets = self.quic.into_iter().zip(Forwarding::between(shards));
        let shard_listeners = sockets.zip(self.kafka).map(|((quic, forwarding), kafka)| {
            ShardListeners::Sockets(ShardSockets {
                quic,
                forwarding,
                kafka,
                http: http.take(),
            })
        });
        shard_listeners.collect()
    }
}
