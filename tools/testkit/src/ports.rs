//! Chooses ports that a test must know before a broker binds them, and detects IPv6.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns a different port at each call, which is free for TCP and UDP on all IPv4 addresses.
///
/// The port is below Linux's ephemeral range, so no other test's connection can take it before the
/// broker binds it, or while the broker restarts.
pub fn free_port() -> u16 {
    const FIRST_PORT: u32 = 10_000;
    const PORT_COUNT: u32 = 22_000;
    static TRIED: AtomicU32 = AtomicU32::new(0);
    // Concurrent test programs start far apart.
    let start = std::process::id() % PORT_COUNT * 1_009;
    (0..PORT_COUNT)
        .map(|_| FIRST_PORT + (start + TRIED.fetch_add(1, Ordering::Relaxed)) % PORT_COUNT)
        .map(|port| u16::try_from(port).unwrap())
        .find(|&port| {
            let address = (Ipv4Addr::UNSPECIFIED, port);
            TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
        })
        .expect("a free port")
}

/// Returns a loopback address with a [`free_port`].
pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// Returns whether the machine has IPv6. If not, records a skip as `tools/skip` does.
///
/// # Panics
/// If the loopback address cannot be bound for another reason.
pub fn has_ipv6() -> bool {
    const EAFNOSUPPORT: i32 = 97;
    let Err(error) = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)) else {
        return true;
    };
    assert!(
        error.kind() == ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(EAFNOSUPPORT),
        "cannot bind [::1]: {error}"
    );
    eprintln!("SKIPPED ipv6: {error}");
    if let Some(skip_log) = std::env::var_os("MILLRACE_SKIPS") {
        std::fs::write(Path::new(&skip_log).join("ipv6"), error.to_string()).unwrap();
    }
    false
}
