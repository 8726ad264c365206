//! Checks whether a UDP port is closed by sending a datagram to it. The host answers with ICMP
//! "port unreachable", which the kernel reports as an error on the connected socket that sent the
//! datagram. An open port sends no reply, because QUIC ignores a one-byte datagram.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use millrace_runtime::sleep;

/// Pauses before each check for an error. The first suits the same host, and the second covers many
/// round trips in a data center. A later error is missed, and the broker's exit is then detected by
/// timeout.
const CHECK_DELAYS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(9)];

/// Not a valid QUIC packet: it is too short, and the fixed bit of the first byte is not set.
const PROBE: [u8; 1] = [0];

/// Returns whether the port is reported as closed at every address of a host. One report is not
/// enough, because a running broker may listen on only one of them.
pub(super) async fn are_refused(addresses: &[SocketAddr]) -> bool {
    for address in addresses {
        if !is_refused(*address).await {
            return false;
        }
    }
    !addresses.is_empty()
}

/// Returns whether the host reports the port as closed.
async fn is_refused(address: SocketAddr) -> bool {
    #[cfg(feature = "simulated")]
    if millrace_runtime::simulated::is_in_simulation() {
        use millrace_runtime::simulated::network::{self, Transport};
        let is_refused =
            network::is_refused(address, Transport::Quic, CHECK_DELAYS.into_iter().sum());
        return is_refused.await.unwrap_or(false);
    }
    let Ok(socket) = send_probe(address) else {
        return false;
    };
    for pause in CHECK_DELAYS {
        sleep(pause).await;
        if let Ok(Some(report)) = socket.take_error() {
            return report.kind() == ErrorKind::ConnectionRefused;
        }
    }
    false
}

/// Sends a probe from a new socket, which cannot hold an error from an earlier probe.
fn send_probe(address: SocketAddr) -> io::Result<UdpSocket> {
    let wildcard: SocketAddr = match address {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(wildcard)?;
    socket.set_nonblocking(true)?;
    socket.connect(address)?;
    socket.send(&PROBE)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use millrace_runtime::Kind;

    #[test]
    fn a_host_is_down_only_if_all_addresses_refuse_connections() {
        let bind = || UdpSocket::bind("127.0.0.1:0").unwrap();
        let (closed, open) = (bind(), bind());
        let addresses = [&closed, &open].map(|socket| socket.local_addr().unwrap());
        drop(closed);
        let probes = async {
            assert!(!are_refused(&[]).await, "no address is known");
            assert!(!are_refused(&addresses).await);
            drop(open);
            assert!(are_refused(&addresses).await);
        };
        millrace_runtime::run(Kind::Uring, probes).unwrap();
    }

    #[test]
    fn a_closed_port_is_detected() {
        for bind_address in ["127.0.0.1:0", "[::1]:0"] {
            let socket = UdpSocket::bind(bind_address).unwrap();
            let address = socket.local_addr().unwrap();
            let probes = async {
                assert!(!is_refused(address).await, "{address} is taken");
                drop(socket);
                assert!(is_refused(address).await, "{address} is free");
            };
            millrace_runtime::run(Kind::Uring, probes).unwrap();
        }
    }
}
