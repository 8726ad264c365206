//! Accepts and closes TCP connections on the controller listener's port, which manifests written
//! for Kafka probe.
//!
//! As in Kafka, the port opens before recovery and before the quorum forms. Otherwise a liveness
//! probe would end a long recovery, and pods that start in order would wait for each other.

use std::io;
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use millrace_config::config::Config;
use millrace_model::ShardCount;
use millrace_net::bind_tcp_group;

/// Delay after a failed accept, which repeats while the process has no free file descriptor.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serves probes until the process exits. The broker does not need the port, so a failure is only
/// logged.
pub(super) fn listen(config: &Config) {
    if let Some(address) = config.probe_address
        && let Err(error) = spawn(address)
    {
        tracing::warn!(%address, %error, "TCP probes of the controller listener will fail");
    }
}

fn spawn(address: SocketAddr) -> io::Result<()> {
    let group = bind_tcp_group(address, ShardCount::MIN).map_err(io::Error::other)?;
    for listener in group.listeners {
        listener.set_nonblocking(false)?;
        let thread = thread::Builder::new().name("probes".to_owned());
        thread.spawn(move || {
            loop {
                if listener.accept().is_err() {
                    thread::sleep(ACCEPT_BACKOFF);
                }
            }
        })?;
    }
    Ok(())
}
