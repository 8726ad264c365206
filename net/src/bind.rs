//! Binds listening ports, with retries and descriptive errors.
//!
//! As with Kafka's listeners, `0.0.0.0` means all local addresses including IPv6, so clients that
//! resolve `localhost` to `::1` first can connect. One socket serves both families. IPv4-mapped
//! peer addresses are converted to plain IPv4 when they are read, so higher layers never see them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

/// Time to keep retrying a port that is in use. The kernel tears down an io_uring asynchronously
/// after its process exits, and the ring holds its sockets until then (5 to 10 ms after a
/// `kill -9`).
const BIND_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_BACKOFF: Duration = Duration::from_millis(5);

/// An error from binding a port.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process is using the port.
    #[error("{addr} is in use by another process (`ss -lntup` shows which)")]
    InUse {
        /// The requested address.
        addr: SocketAddr,
    },
    /// No interface has the address.
    #[error("no interface of this machine has the address of {addr}")]
    NotLocal {
        /// The requested address.
        addr: SocketAddr,
    },
    /// The port requires root or `CAP_NET_BIND_SERVICE`.
    #[error("no permission to listen on {addr}")]
    Denied {
        /// The requested address.
        addr: SocketAddr,
    },
    /// Any other failure of a socket call.
    #[error("{addr}: {source}")]
    Io {
        /// The requested address.
        addr: SocketAddr,
        /// The OS error.
        source: io::Error,
    },
}

impl BindError {
    pub(crate) fn new(addr: SocketAddr, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::InUse { addr },
            io::ErrorKind::AddrNotAvailable => Self::NotLocal { addr },
            io::ErrorKind::PermissionDenied => Self::Denied { addr },
            _ => Self::Io { addr, source },
        }
    }
}

impl From<BindError> for io::Error {
    fn from(error: BindError) -> Self {
        let kind = match &error {
            BindError::InUse { .. } => io::ErrorKind::AddrInUse,
            BindError::NotLocal { .. } => io::ErrorKind::AddrNotAvailable,
            BindError::Denied { .. } => io::ErrorKind::PermissionDenied,
            BindError::Io { source, .. } => source.kind(),
        };
        Self::new(kind, error)
    }
}

/// Binds a listening TCP socket. Port 0 selects a free port.
///
/// # Errors
/// The port is in use, or a socket call fails.
pub fn bind_tcp(addr: SocketAddr) -> Result<TcpListener, BindError> {
    retry_bind(|| TcpListener::bind(addr)).map_err(|source| BindError::new(addr, source))
}

/// A socket with its bound address and the address to report.
pub(crate) struct BoundSocket<S> {
    pub(crate) socket: S,
    /// The bound address, which the other sockets of the group also use.
    pub(crate) bound_addr: SocketAddr,
    /// The requested address, with the actual port.
    pub(crate) advertised: SocketAddr,
}

/// Binds `0.0.0.0` as a dual-stack socket, and any other address as given. Falls back to IPv4 only
/// if IPv6 is unavailable or another process uses the IPv6 port.
pub(crate) fn bind_dual_stack<S>(
    addr: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<S>,
    local_addr: impl Fn(&S) -> io::Result<SocketAddr>,
) -> io::Result<BoundSocket<S>> {
    if addr.ip() != IpAddr::V4(Ipv4Addr::UNSPECIFIED) {
        return bind_exactly(addr, bind, local_addr);
    }
    let wildcard = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), addr.port());
    let ipv6_error = match bind_exactly(wildcard, &bind, &local_addr) {
        Ok(bound) => {
            let advertised = SocketAddr::new(addr.ip(), bound.bound_addr.port());
            return Ok(BoundSocket {
                advertised,
                ..bound
            });
        }
        Err(error) => error,
    };
    let bound = bind_exactly(addr, bind, local_addr)?;
    if ipv6_error.kind() == io::ErrorKind::AddrInUse {
        let port = addr.port();
        tracing::warn!("another process is using [::]:{port}, so this broker listens on IPv4 only");
    }
    Ok(bound)
}

/// Binds exactly this address.
pub(crate) fn bind_exactly<S>(
    addr: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<S>,
    local_addr: impl Fn(&S) -> io::Result<SocketAddr>,
) -> io::Result<BoundSocket<S>> {
    let socket = retry_bind(|| bind(addr))?;
    let bound_addr = local_addr(&socket)?;
    let advertised = bound_addr;
    Ok(BoundSocket {
        socket,
        bound_addr,
        advertised,
    })
}

/// Converts an IPv4-mapped IPv6 address to plain IPv4.
pub(crate) fn canonical_addr(mut addr: SocketAddr) -> SocketAddr {
    if addr.is_ipv6() {
        addr.set_ip(addr.ip().to_canonical());
    }
    addr
}

/// Calls `bind`, retrying briefly while the port may still be held by a broker that has just
/// exited.
///
/// # Errors
/// The error of the last attempt.
pub fn retry_bind<T>(bind: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let started = Instant::now();
    loop {
        match bind() {
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse && started.elapsed() < BIND_TIMEOUT =>
            {
                std::thread::sleep(RETRY_BACKOFF);
            }
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    const WILDCARD: &str = "0.0.0.0:0";

    fn bind(addr: SocketAddr) -> io::Result<SocketAddr> {
        Ok(addr)
    }

    #[test]
    fn the_wildcard_address_binds_both_families_and_is_reported_as_requested() {
        let bound = bind_dual_stack(WILDCARD.parse().unwrap(), bind, |addr| Ok(*addr)).unwrap();
        assert_eq!(bound.bound_addr.to_string(), "[::]:0");
        assert_eq!(bound.advertised.to_string(), WILDCARD);
        let loopback = "127.0.0.1:7".parse().unwrap();
        let bound = bind_dual_stack(loopback, bind, |addr| Ok(*addr)).unwrap();
        assert_eq!((bound.bound_addr, bound.advertised), (loopback, loopback));
    }

    #[test]
    fn binding_falls_back_to_ipv4() {
        let only_v4 = |addr: SocketAddr| match addr {
            SocketAddr::V4(_) => Ok(addr),
            SocketAddr::V6(_) => Err(io::Error::from_raw_os_error(libc::EAFNOSUPPORT)),
        };
        let wildcard = WILDCARD.parse().unwrap();
        let bound = bind_dual_stack(wildcard, only_v4, |addr| Ok(*addr)).unwrap();
        assert_eq!((bound.bound_addr, bound.advertised), (wildcard, wildcard));
    }

    #[test]
    fn ipv4_mapped_addresses_are_normalized() {
        let canonical = |text: &str| canonical_addr(text.parse().unwrap()).to_string();
        assert_eq!(canonical("[::ffff:127.0.0.1]:9"), "127.0.0.1:9");
        assert_eq!(canonical("[::1]:9"), "[::1]:9");
        assert_eq!(canonical("10.0.0.1:9"), "10.0.0.1:9");
    }
}
