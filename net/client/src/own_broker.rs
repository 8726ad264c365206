//! Checks whether the current user runs the broker at a loopback address. If so, a changed
//! certificate indicates a reinstalled broker and not a man-in-the-middle attack.
//!
//! The kernel lists the owners of the sockets that receive datagrams for an address. All of them
//! must belong to this user, and one must be held by a Millrace program, so that a tunnel to a
//! remote broker does not qualify. Only the user, or root (who can read the user's memory anyway),
//! can satisfy both conditions.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The name prefix of programs that can host a broker.
const PROGRAM: &str = "millrace";

/// Returns whether the current user runs the broker at this loopback address; false if that cannot
/// be determined.
pub(crate) fn is_own(broker: SocketAddr) -> bool {
    process_of(broker).is_some()
}

/// Returns the process id of the broker at a loopback address, if the current user runs it. Returns
/// `None` if that cannot be determined: without `/proc`, or behind a forwarded port.
#[must_use]
pub fn process_of(broker: SocketAddr) -> Option<u32> {
    if !broker.ip().is_loopback() {
        return None;
    }
    let own_uid = fs::metadata("/proc/self").ok()?.uid();
    let mut inodes = Vec::new();
    for table in ["/proc/self/net/udp", "/proc/self/net/udp6"] {
        let table = fs::read_to_string(table).unwrap_or_default();
        for receiver in table.lines().skip(1).filter_map(Receiver::parse) {
            if !receiver.receives(broker) {
                continue;
            }
            if receiver.user != own_uid {
                return None;
            }
            inodes.push(receiver.inode);
        }
    }
    holder(&inodes)
}

/// An unconnected UDP socket from the kernel's socket table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Receiver {
    at: SocketAddr,
    user: u32,
    inode: u64,
}

impl Receiver {
    /// Parses `sl local_address rem_address st tx:rx tr:when retrnsmt uid timeout inode ...`.
    /// Addresses are hexadecimal 32-bit words in native byte order.
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let peer = address(fields.get(2)?)?;
        // A connected socket belongs to a client.
        (peer.port() == 0).then_some(Self {
            at: address(fields.get(1)?)?,
            user: fields.get(7)?.parse().ok()?,
            inode: fields.get(9)?.parse().ok()?,
        })
    }

    fn receives(&self, sent_to: SocketAddr) -> bool {
        let ip = self.at.ip().to_canonical();
        let is_wildcard = ip.is_unspecified() && (self.at.is_ipv6() || sent_to.is_ipv4());
        self.at.port() == sent_to.port() && (is_wildcard || ip == sent_to.ip())
    }
}

fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let mut bytes = Vec::with_capacity(16);
    for at in (0..ip.len()).step_by(8) {
        let word = u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip: IpAddr = match bytes.len() {
        4 => Ipv4Addr::from(<[u8; 4]>::try_from(bytes).ok()?).into(),
        _ => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).into(),
    };
    Some(SocketAddr::new(ip, port))
}

/// Returns the Millrace process that holds one of these sockets.
fn holder(inodes: &[u64]) -> Option<u32> {
    let socket_links: Vec<String> = inodes
        .iter()
        .map(|inode| format!("socket:[{inode}]"))
        .collect();
    if socket_links.is_empty() {
        return None;
    }
    let processes = fs::read_dir("/proc").ok()?;
    processes.flatten().find_map(|process| {
        let id: u32 = process.file_name().to_str()?.parse().ok()?;
        let program = fs::read_link(process.path().join("exe")).ok()?;
        let name = program.file_name()?.to_str()?.to_owned();
        (is_program(&name) && has_socket(&process.path().join("fd"), &socket_links)).then_some(id)
    })
}

/// Matches `millrace` and `millrace-*`, even if a newer build has replaced the file.
fn is_program(name: &str) -> bool {
    let name = name.trim_end_matches(" (deleted)");
    let rest = name.strip_prefix(PROGRAM);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

fn has_socket(descriptors: &Path, socket_links: &[String]) -> bool {
    let Ok(descriptors) = fs::read_dir(descriptors) else {
        return false;
    };
    let mut links = descriptors
        .flatten()
        .filter_map(|entry| fs::read_link(entry.path()).ok());
    links.any(|link| {
        socket_links
            .iter()
            .any(|socket_links| link.as_os_str() == socket_links.as_str())
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn the_kernel_socket_table_is_parsed() {
        let line = "  12: 0100007F:25AC 00000000:0000 07 00000000:00000000 00:00000000 00000000  1000        0 4711 2 0 0";
        let receiver = Receiver::parse(line).unwrap();
        assert_eq!((receiver.user, receiver.inode), (1000, 4711));
        assert_eq!(receiver.at.port(), 9644);
        let client = line.replace("00000000:0000 07", "0100007F:0050 01");
        assert_eq!(Receiver::parse(&client), None);
        assert_eq!(Receiver::parse("sl local_address"), None);
    }

    #[test]
    fn a_socket_matches_its_own_and_wildcard_addresses() {
        let receiver = |at: &str| Receiver {
            at: at.parse().unwrap(),
            user: 0,
            inode: 0,
        };
        let local: SocketAddr = "127.0.0.1:9644".parse().unwrap();
        for at in ["127.0.0.1:9644", "0.0.0.0:9644", "[::]:9644"] {
            assert!(receiver(at).receives(local), "{at}");
        }
        for at in ["127.0.0.1:9645", "127.0.0.2:9644", "[::1]:9644"] {
            assert!(!receiver(at).receives(local), "{at}");
        }
        assert!(!receiver("0.0.0.0:9644").receives("[::1]:9644".parse().unwrap()));
    }

    #[test]
    fn programs_are_identified_by_name() {
        for name in ["millrace", "millrace (deleted)", "millrace-bench"] {
            assert!(is_program(name), "{name}");
        }
        for name in ["socat", "ssh", "millrace_client-0a1b", "millraces"] {
            assert!(!is_program(name), "{name}");
        }
    }

    /// The test process belongs to the user but is not a broker, and a remote address never
    /// qualifies.
    #[test]
    fn other_programs_and_other_hosts_are_not_own_brokers() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(!is_own(socket.local_addr().unwrap()));
        assert!(!is_own("192.0.2.1:9644".parse().unwrap()));
    }
}
