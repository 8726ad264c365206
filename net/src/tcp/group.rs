//! The listening sockets of one TCP port.

use crate::bind::{BindError, bind_dual_stack, bind_exactly};
use millrace_model::ShardCount;
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{SocketAddr, TcpListener};

/// The listen backlog, sized for a burst of reconnecting clients after a restart.
const BACKLOG: i32 = 1024;

/// The listening sockets of one TCP port. The kernel spreads connections over them.
#[derive(Debug)]
pub struct TcpGroup {
    /// The requested address, with the actual port.
    pub addr: SocketAddr,
    /// One listener per shard, in shard order.
    pub listeners: Vec<TcpListener>,
}

/// The IP versions that a wildcard address accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Families {
    DualStack,
    Single,
}

impl TcpGroup {
    /// Like [`bind_tcp_group`], but leaves the port of the other IP version free.
    ///
    /// # Errors
    /// The port is in use, or a socket call fails.
    pub fn bind_one_family(addr: SocketAddr, shards: ShardCount) -> Result<Self, BindError> {
        bind(addr, shards, Families::Single)
    }
}

/// Binds one listening socket per shard to `addr`. Port 0 selects a free port.
///
/// # Errors
/// The port is in use, even by another `SO_REUSEPORT` group, or a socket call fails.
pub fn bind_tcp_group(addr: SocketAddr, shards: ShardCount) -> Result<TcpGroup, BindError> {
    bind(addr, shards, Families::DualStack)
}

fn bind(addr: SocketAddr, shards: ShardCount, families: Families) -> Result<TcpGroup, BindError> {
    let fail = |source| BindError::new(addr, source);
    let local_addr = |socket: &Socket| Ok(socket.local_addr()?.as_socket().unwrap_or(addr));
    let bind_first = |addr| bind_first(addr, families);
    let first = match families {
        Families::DualStack => bind_dual_stack(addr, bind_first, local_addr),
        Families::Single => bind_exactly(addr, bind_first, local_addr),
    };
    let first = first.map_err(fail)?;
    let mut sockets = vec![first.socket];
    for _ in 1..shards.get() {
        sockets.push(bind_next(first.bound_addr, families).map_err(fail)?);
    }
    // Listen only after all sockets are bound, because adding a socket changes how the kernel
    // distributes connections.
    for socket in &sockets {
        socket.listen(BACKLOG).map_err(fail)?;
    }
    Ok(TcpGroup {
        addr: first.advertised,
        listeners: sockets.into_iter().map(TcpListener::from).collect(),
    })
}

/// Binds without `SO_REUSEPORT`, so that a port in use is an error, and then enables it.
fn bind_first(addr: SocketAddr, families: Families) -> io::Result<Socket> {
    let socket = open(addr, families)?;
    socket.bind(&addr.into())?;
    socket.set_reuse_port(true)?;
    Ok(socket)
}

fn bind_next(addr: SocketAddr, families: Families) -> io::Result<Socket> {
    let socket = open(addr, families)?;
    socket.set_reuse_port(true)?;
    socket.bind(&addr.into())?;
    Ok(socket)
}

/// Opens a TCP socket. `SO_REUSEADDR` keeps connections from a previous run from blocking the port.
fn open(addr: SocketAddr, families: Families) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(families == Families::Single)?;
    }
    socket.set_reuse_address(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;

    fn shards(count: u8) -> ShardCount {
        ShardCount::new(count).unwrap()
    }

    #[test]
    fn the_sockets_of_a_group_share_one_port_and_its_connections() {
        let group = bind_tcp_group("127.0.0.1:0".parse().unwrap(), shards(3)).unwrap();
        assert_eq!(group.listeners.len(), 3);
        let clients: Vec<TcpStream> = (0..64)
            .map(|_| TcpStream::connect(group.addr).unwrap())
            .collect();
        let mut accepted = 0;
        for listener in &group.listeners {
            assert_eq!(listener.local_addr().unwrap(), group.addr);
            listener.set_nonblocking(true).unwrap();
            accepted += std::iter::from_fn(|| listener.accept().ok()).count();
        }
        assert_eq!(accepted, clients.len());
    }

    #[test]
    fn every_address_is_served_and_client_addresses_are_preserved() {
        let group = bind_tcp_group("0.0.0.0:0".parse().unwrap(), shards(2)).unwrap();
        assert!(group.addr.ip().is_unspecified() && group.addr.is_ipv4());
        let port = group.addr.port();
        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
        let hosts = ["127.0.0.1", "::1"]
            .into_iter()
            .take(1 + usize::from(has_ipv6));
        for host in hosts {
            let client = TcpStream::connect((host, port)).unwrap();
            let accepted = loop {
                let mut listeners = group.listeners.iter();
                let accept = |listener: &TcpListener| {
                    listener.set_nonblocking(true).unwrap();
                    listener.accept().ok()
                };
                if let Some((stream, _)) = listeners.find_map(accept) {
                    break stream;
                }
            };
            let local = crate::bind::canonical_addr(accepted.local_addr().unwrap());
            assert_eq!(local, client.peer_addr().unwrap());
        }
    }

    #[test]
    fn a_port_in_use_is_an_error_even_with_reuseport() {
        let group = bind_tcp_group("127.0.0.1:0".parse().unwrap(), shards(2)).unwrap();
        assert!(matches!(
            bind_tcp_group(group.addr, shards(2)),
            Err(BindError::InUse { .. })
        ));
    }
}
