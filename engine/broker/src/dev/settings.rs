//! The configuration of `millrace dev`: small, fast to start, in memory, and restricted to
//! loopback.

use std::net::{SocketAddr, UdpSocket};

use millrace_config::config::{Config, Effective, ListenerProtocol};

/// Defaults that differ from those of `millrace serve`. Flags and the configuration file override
/// them.
pub(super) const DEFAULTS: &[(&str, &str)] = &[
    ("quic", "127.0.0.1:0"),
    ("kafka", "127.0.0.1:0"),
    ("http", "127.0.0.1:0"),
    ("cores", "1"),
    ("shard.pinned", "false"),
    ("shard.stall.ms", "0"),
    ("shard.memory.bytes", "16MiB"),
    ("shard.cache.bytes", "4MiB"),
    ("shard.tail.bytes", "4MiB"),
    ("shard.recycle.bytes", "0"),
    ("shard.open.files", "256"),
    ("disk.mode", "buffered"),
    ("log.write.caching", "true"),
    ("log.segment.bytes", "16MiB"),
    ("log.cleaner.dedupe.buffer.size", "4MiB"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("clock.step.hold.ms", "0"),
    ("log.level", "warn"),
];

/// Additional defaults for a cluster. The brokers share a host with the tests, so longer timeouts
/// keep a broker that waits for CPU from being fenced.
pub(super) const CLUSTER_DEFAULTS: &[(&str, &str)] = &[
    ("broker.session.timeout.ms", "6000"),
    ("broker.heartbeat.interval.ms", "500"),
];

/// Keys that `millrace dev` sets itself and the user cannot set.
const RESERVED_KEYS: [&str; 5] = [
    "data.dir",
    "node.id",
    "cluster.id",
    "controller.quorum.voters",
    "advertised.quic",
];

/// Additional keys that `millrace dev` sets itself for a cluster.
const RESERVED_CLUSTER_KEYS: [&str; 3] = ["tls.certificate.file", "tls.key.file", "tls.ca.file"];

/// Rejects settings that `millrace dev` does not support.
///
/// # Errors
/// A reserved key is set, or a listener is not on loopback. The error is a message for the user.
pub(super) fn check(effective: &Effective, nodes: u32) -> Result<(), String> {
    let cluster_keys = RESERVED_CLUSTER_KEYS.iter().filter(|_| nodes > 1);
    let mut reserved = RESERVED_KEYS.iter().chain(cluster_keys);
    if let Some(key) = reserved.find(|key| !effective.is_default(key)) {
        return Err(format!(
            "{key} cannot be set here: `millrace dev` stores nothing and chooses this value itself; use `millrace serve`"
        ));
    }
    let Config {
        quic, kafka, http, ..
    } = &effective.config;
    let listeners = [("quic", Some(*quic)), ("kafka", kafka.0), ("http", http.0)];
    for (key, address) in listeners {
        if let Some(address) = address.filter(|address| !address.ip().is_loopback()) {
            return Err(format!(
                "{key} = {address}: `millrace dev` listens on this machine only; use 127.0.0.1:{}",
                address.port()
            ));
        }
    }
    for listener in effective.config.kafka_listeners() {
        let name = &listener.name;
        if nodes > 1 && listener.protocol != ListenerProtocol::Adaptive {
            return Err(format!(
                "listener {name}: `millrace dev` supports named listeners only with one broker; use `millrace serve`"
            ));
        }
        if let Some(address) = listener.bind.iter().find(|it| !it.ip().is_loopback()) {
            return Err(format!(
                "listener {name} on {address}: `millrace dev` listens on this machine only; use {name}://127.0.0.1:{}",
                address.port()
            ));
        }
    }
    Ok(())
}

/// Finds free QUIC ports, because brokers must know each other's ports before they start. Another
/// process may take a port before it is bound.
pub(super) fn free_ports(first: SocketAddr, count: u32) -> std::io::Result<Vec<SocketAddr>> {
    // Below Linux's ephemeral port range.
    const PORTS: std::ops::Range<u16> = 10_000..32_000;
    const ATTEMPTS: usize = 1_000;
    let mut sockets = Vec::new();
    let mut ports = Vec::new();
    if first.port() != 0 {
        ports.push(first);
    }
    for _ in 0..ATTEMPTS {
        if ports.len() == count as usize {
            return Ok(ports);
        }
        let address = SocketAddr::new(first.ip(), fastrand::u16(PORTS));
        if let Ok(udp) = UdpSocket::bind(address) {
            sockets.push(udp);
            ports.push(address);
        }
    }
    Err(std::io::Error::other("no port is free"))
}
