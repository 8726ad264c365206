//! Which addresses a port is had on, why it cannot be had, and when to try again.
//!
//! `0.0.0.0` stands for every address of the machine, those of IPv6 too, as it does for Kafka's listeners: clients that
//! resolve `localhost` to `::1` first find the broker. One socket serves both families, and what it says of its peers is
//! put into plain addresses where it is read, so that nothing above sees an IPv4 address in the clothes of IPv6.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

/// How long a port in use is tried again. The kernel takes an io_uring down in the background,
/// after its process is gone, and until then the ring holds its sockets: 5 to 10 ms were seen
/// after a `kill -9`.
const BIND_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(5);

/// Why a port cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process has the port.
    #[error("{addr} is in use by another process (`ss -lntup` shows which)")]
    InUse {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// No interface has the address.
    #[error("no interface of this machine has the address of {addr}")]
    NotLocal {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// Ports of this number are for root or `CAP_NET_BIND_SERVICE`.
    #[error("no permission to listen on {addr}")]
    Denied {
        /// The address asked for.
        addr: SocketAddr,
    },
    /// Any other failure of a socket call.
    #[error("{addr}: {source}")]
    Io {
        /// The address asked for.
        addr: SocketAddr,
        /// What the kernel said.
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

/// A listening TCP socket; of port 0 the kernel makes a free one.
///
/// # Errors
/// The port is taken, or a socket call fails.
pub fn bind_tcp(addr: SocketAddr) -> Result<TcpListener, BindError> {
    patiently(|| TcpListener::bind(addr)).map_err(|source| BindError::new(addr, source))
}

/// A socket, the address that it is bound to, and the one to tell.
pub(crate) struct Bound<S> {
    pub(crate) socket: S,
    /// Further sockets of the group are bound to this one.
    pub(crate) to: SocketAddr,
    /// The address that was asked for, with the actual port.
    pub(crate) told: SocketAddr,
}

/// Binds `0.0.0.0` on both families with one socket, and any other address as it is. Where there is no IPv6, or another
/// process has the port there, IPv4 alone does.
pub(crate) fn bind_widely<S>(
    addr: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<S>,
    local_addr: impl Fn(&S) -> io::Result<SocketAddr>,
) -> io::Result<Bound<S>> {
    if addr.ip() != IpAddr::V4(Ipv4Addr::UNSPECIFIED) {
        return bind_exactly(addr, bind, local_addr);
    }
    let every = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), addr.port());
    let refused = match bind_exactly(every, &bind, &local_addr) {
        Ok(bound) => {
            let told = SocketAddr::new(addr.ip(), bound.to.port());
            return Ok(Bound { told, ..bound });
        }
        Err(error) => error,
    };
    let bound = bind_exactly(addr, bind, local_addr)?;
    if refused.kind() == io::ErrorKind::AddrInUse {
        let port = addr.port();
        tracing::warn!("another process has [::]:{port}, so this one serves IPv4 alone there");
    }
    Ok(bound)
}

/// Binds this address and no other.
pub(crate) fn bind_exactly<S>(
    addr: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<S>,
    local_addr: impl Fn(&S) -> io::Result<SocketAddr>,
) -> io::Result<Bound<S>> {
    let socket = patiently(|| bind(addr))?;
    let to = local_addr(&socket)?;
    let told = to;
    Ok(Bound { socket, to, told })
}

/// An address as people know it: that of an IPv4 client is one of IPv4, whatever socket it came to.
pub(crate) fn plain(mut addr: SocketAddr) -> SocketAddr {
    if addr.is_ipv6() {
        addr.set_ip(addr.ip().to_canonical());
    }
    addr
}

/// Binds, waiting for the sockets of a broker that has just ended.
///
/// # Errors
/// That of the last attempt.
pub fn patiently<T>(bind: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let started = Instant::now();
    loop {
        match bind() {
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse && started.elapsed() < BIND_TIMEOUT =>
            {
                std::thread::sleep(PAUSE);
            }
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    const EVERY: &str = "0.0.0.0:0";

    fn bind(addr: SocketAddr) -> io::Result<SocketAddr> {
        Ok(addr)
    }

    #[test]
    fn every_address_is_both_families_and_told_as_it_was_asked_for() {
        let bound = bind_widely(EVERY.parse().unwrap(), bind, |addr| Ok(*addr)).unwrap();
        assert_eq!(bound.to.to_string(), "[::]:0");
        assert_eq!(bound.told.to_string(), EVERY);
        let one = "127.0.0.1:7".parse().unwrap();
        let bound = bind_widely(one, bind, |addr| Ok(*addr)).unwrap();
        assert_eq!((bound.to, bound.told), (one, one));
    }

    #[test]
    fn without_ipv6_there_is_ipv4() {
        let only_v4 = |addr: SocketAddr| match addr {
            SocketAddr::V4(_) => Ok(addr),
            SocketAddr::V6(_) => Err(io::Error::from_raw_os_error(libc::EAFNOSUPPORT)),
        };
        let every = EVERY.parse().unwrap();
        let bound = bind_widely(every, only_v4, |addr| Ok(*addr)).unwrap();
        assert_eq!((bound.to, bound.told), (every, every));
    }

    #[test]
    fn an_ipv4_client_is_one_at_any_socket() {
        let plain = |text: &str| plain(text.parse().unwrap()).to_string();
        assert_eq!(plain("[::ffff:127.0.0.1]:9"), "127.0.0.1:9");
        assert_eq!(plain("[::1]:9"), "[::1]:9");
        assert_eq!(plain("10.0.0.1:9"), "10.0.0.1:9");
    }
}
