//! Binds the listening sockets of a broker and distributes them among its shards.

use std::net::{SocketAddr, TcpListener};

use millrace_config::config::Config;
use millrace_model::ShardCount;
use millrace_net::{Forwarding, SocketOptions, Steering, bind_group, bind_tcp_group};

use super::StartError;
use super::life::{ShardListeners, ShardSockets};

/// All listening sockets of a broker.
pub(super) struct Sockets {
    pub(super) quic: SocketAddr,
    pub(super) shards: Vec<std::net::UdpSocket>,
    /// One listener per shard, or empty if the Kafka protocol is disabled.
    pub(super) kafka: Vec<TcpListener>,
    pub(super) kafka_addr: Option<SocketAddr>,
    pub(super) http: Option<TcpListener>,
    pub(super) http_addr: Option<SocketAddr>,
}

impl Sockets {
    pub(super) fn bind(config: &Config, shards: ShardCount) -> Result<Self, StartError> {
        let group = bind_group(config.quic, shards, &SocketOptions::default())?;
        if let Steering::Refused(error) = &group.steering {
            tracing::warn!(%error, "the kernel does not steer datagrams; shards forward them");
        }
        let kafka = match config.kafka.0 {
            Some(addr) => Some(bind_tcp_group(addr, shards)?),
            None => None,
        };
        let kafka_addr = kafka.as_ref().map(|group| group.addr);
        let mut http = None;
        let mut http_addr = None;
        if let Some(addr) = config.http.0 {
            let group = bind_tcp_group(addr, ShardCount::MIN).map_err(StartError::Http)?;
            http_addr = Some(group.addr);
            http = group.listeners.into_iter().next();
        }
        Ok(Self {
            quic: group.addr,
            shards: group.sockets,
            kafka: kafka.map_or_else(Vec::new, |group| group.listeners),
            kafka_addr,
            http,
            http_addr,
        })
    }

    /// Distributes the sockets among the shards.
    pub(super) fn entrances(self, shards: ShardCount) -> Vec<ShardListeners> {
        let (mut kafka, mut http) = (self.kafka.into_iter(), self.http);
        let sockets = self.shards.into_iter().zip(Forwarding::between(shards));
        let entrances = sockets.map(|(quic, forwarding)| {
            ShardListeners::Sockets(ShardSockets {
                quic,
                forwarding,
                kafka: kafka.next(),
                http: http.take(),
            })
        });
        entrances.collect()
    }
}
