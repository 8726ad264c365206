//! Resolves host names and caches their addresses.
//!
//! The system's lookup blocks, for seconds if a name server is down. Each lookup therefore runs on
//! its own thread, and continues when its caller gives up. A name keeps its last addresses while
//! lookups are slow or fail, so that a DNS outage does not prevent reconnecting.
//!
//! **Invariant:** at most one lookup per name is running.

use millrace_model::sort;
use millrace_runtime::collections::HashMap;
use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, detached, elapsed, now, sleep, spawn};

use crate::notice::Notify;

/// Maximum number of addresses used per name.
const MAX_ADDRESSES: usize = 8;

/// Maximum wait for a name without a known address. A slower lookup is also logged.
const FIRST_WAIT: Duration = Duration::from_secs(1);

/// Time after the start of a lookup for which its result is preferred to the known addresses.
const REFRESH_WAIT: Duration = Duration::from_millis(50);

/// Minimum interval between the lookups that [`Resolver::cached`] starts.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Time after its last lookup at which a name may be forgotten if there are too many.
const UNUSED_AFTER: Duration = Duration::from_secs(600);

/// Number of names that are kept however old they are.
const MIN_RETAINED_NAMES: usize = 1_024;

/// A blocking lookup. The port of the returned addresses is ignored.
type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// A shard's cache of host names.
pub(super) struct Resolver {
    names: RefCell<HashMap<String, Rc<Name>>>,
    lookup: Lookup,
}

/// The addresses of a host.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Resolution {
    /// The last known addresses, with IPv4 first. Empty only if there is a failure.
    pub(super) addresses: Vec<SocketAddr>,
    /// The reason why the addresses are missing or may be outdated.
    pub(super) failure: Option<String>,
}

#[derive(Default)]
struct Name {
    state: RefCell<State>,
    /// Fires when a lookup ends.
    ended: Notify,
}

#[derive(Default)]
struct State {
    addresses: Vec<SocketAddr>,
    /// The error of the last completed lookup.
    error: Option<String>,
    /// The start of the latest lookup.
    started_at: Option<Instant>,
    is_running: bool,
    /// Whether a slow lookup has been logged since the last fast one.
    is_slow: bool,
}

impl Default for Resolver {
    fn default() -> Self {
        Self {
            names: RefCell::default(),
            lookup: |host| Ok((host, 0).to_socket_addrs()?.collect()),
        }
    }
}

impl Resolver {
    /// Resolves `host`, which may be a name or an IP address. Waits at most [`FIRST_WAIT`].
    pub(super) async fn resolve(&self, host: &str, port: u16) -> Resolution {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Resolution {
                addresses: vec![SocketAddr::new(ip, port)],
                failure: None,
            };
        }
        let name = self.refresh(host, Duration::ZERO);
        let wait = name.state.borrow().wait();
        if !wait.is_zero() {
            or(name.ended.notified(), sleep(wait)).await;
        }
        let state = name.state.borrow();
        // A lookup that is merely slow does not make the addresses from the last one doubtful.
        let is_waiting = state.addresses.is_empty() || state.running_for() > FIRST_WAIT;
        let unanswered = (state.is_running && is_waiting).then(|| {
            let waited = state.running_for();
            format!("no response from the name server after {waited:.1?}")
        });
        Resolution {
            addresses: state.with_port(port),
            failure: state.error.clone().or(unanswered),
        }
    }

    /// Returns the known addresses of `host` at once, and refreshes them in the background.
    pub(super) fn cached(&self, host: &str, port: u16) -> Vec<SocketAddr> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return vec![SocketAddr::new(ip, port)];
        }
        let name = self.refresh(host, REFRESH_INTERVAL);
        name.state.borrow().with_port(port)
    }

    /// Bounds the cache in a cluster whose brokers keep getting new names.
    pub(super) fn forget_unused(&self) {
        let mut names = self.names.borrow_mut();
        if names.len() > MIN_RETAINED_NAMES {
            names.retain(|_, name| !name.state.borrow().is_due(UNUSED_AFTER));
        }
    }

    /// Starts a lookup, unless one is running or has started within `interval`.
    fn refresh(&self, host: &str, interval: Duration) -> Rc<Name> {
        let name = Rc::clone(self.names.borrow_mut().entry(host.to_owned()).or_default());
        let mut state = name.state.borrow_mut();
        if state.is_due(interval) {
            (state.started_at, state.is_running) = (Some(now()), true);
            let task = look_up(Rc::clone(&name), host.to_owned(), self.lookup);
            spawn(Class::Foreground, named(Work::Peers, task)).detach();
        }
        drop(state);
        name
    }
}

impl State {
    fn is_due(&self, interval: Duration) -> bool {
        !self.is_running && self.started_at.is_none_or(|at| elapsed(at) >= interval)
    }

    fn running_for(&self) -> Duration {
        self.started_at.map_or(Duration::ZERO, elapsed)
    }

    /// Returns how long a caller waits for the running lookup.
    fn wait(&self) -> Duration {
        match self.addresses.is_empty() {
            true => FIRST_WAIT,
            false => REFRESH_WAIT.saturating_sub(self.running_for()),
        }
    }

    fn with_port(&self, port: u16) -> Vec<SocketAddr> {
        let mut addresses = self.addresses.clone();
        addresses.iter_mut().for_each(|it| it.set_port(port));
        addresses
    }
}

async fn look_up(name: Rc<Name>, host: String, lookup: Lookup) {
    let host_name = host.clone();
    let result = detached(move || lookup(&host_name)).await.and_then(|it| it);
    let mut state = name.state.borrow_mut();
    let elapsed = state.running_for();
    if elapsed > FIRST_WAIT && !state.is_slow {
        millrace_log::warn!(
            host,
            took = ?elapsed,
            "the lookup of a broker's host name is slow; check the name servers"
        );
    }
    (state.is_running, state.is_slow) = (false, elapsed > FIRST_WAIT);
    state.error = match result {
        Ok(addresses) if addresses.is_empty() => Some("the name has no address".to_owned()),
        Ok(mut addresses) => {
            // Brokers listen on IPv4 by default.
            sort::by_key(&mut addresses, SocketAddr::is_ipv6);
            addresses.dedup();
            addresses.truncate(MAX_ADDRESSES);
            state.addresses = addresses;
            None
        }
        Err(error) => Some(error.to_string()),
    };
    drop(state);
    name.ended.notify();
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use millrace_runtime::Kind;
    use std::sync::LazyLock;

    type LookupResult = io::Result<Vec<SocketAddr>>;

    /// A name server that answers each lookup of `slow` only when the test sends the answer.
    static RESPONSES: LazyLock<(flume::Sender<LookupResult>, flume::Receiver<LookupResult>)> =
        LazyLock::new(flume::unbounded);

    fn scripted(host: &str) -> LookupResult {
        match host {
            "slow" => RESPONSES.1.recv().unwrap(),
            _ => Ok(addresses(&["[fd00::1]:0", "10.0.0.1:0", "10.0.0.1:0"])),
        }
    }

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Completes the running lookup of `slow`.
    async fn complete_lookup(resolver: &Resolver, response: LookupResult) {
        let name = Rc::clone(&resolver.names.borrow()["slow"]);
        let ended = name.ended.notified();
        RESPONSES.0.send(response).unwrap();
        ended.await;
    }

    #[test]
    fn the_system_resolves_names_and_addresses_need_no_lookup() {
        let test = async {
            let resolver = Resolver::default();
            let resolved = resolver.resolve("::1", 7).await;
            assert_eq!(resolved.addresses, addresses(&["[::1]:7"]));
            assert!(resolver.names.borrow().is_empty());
            while resolver.resolve("localhost", 7).await.failure.is_some() {}
            let resolved = resolver.cached("localhost", 7);
            assert!(resolved[0].ip().is_loopback() && resolved[0].port() == 7);
        };
        millrace_runtime::run(Kind::Uring, test).unwrap();
    }

    #[test]
    fn late_results_are_used_and_cached_addresses_survive_failures() {
        let test = async {
            let resolver = Resolver {
                lookup: scripted,
                ..Resolver::default()
            };
            let resolved = resolver.resolve("slow", 7).await;
            assert!(resolved.addresses.is_empty());
            assert!(resolved.failure.unwrap().contains("name server"));

            // Other names do not wait behind it.
            while resolver.resolve("both", 7).await.failure.is_some() {}
            let dual_stack = addresses(&["10.0.0.1:7", "[fd00::1]:7"]);
            assert_eq!(resolver.cached("both", 7), dual_stack);

            complete_lookup(&resolver, Ok(addresses(&["10.0.0.2:0"]))).await;
            let cached = addresses(&["10.0.0.2:7"]);
            assert_eq!(resolver.resolve("slow", 7).await.addresses, cached);

            complete_lookup(&resolver, Err(io::Error::other("no such name"))).await;
            let resolved = resolver.resolve("slow", 7).await;
            assert_eq!(resolved.addresses, cached);
            assert_eq!(resolved.failure.as_deref(), Some("no such name"));

            complete_lookup(&resolver, Ok(addresses(&["10.0.0.3:0"]))).await;
            let state = Rc::clone(&resolver.names.borrow()["slow"]);
            assert_eq!(
                state.state.borrow().with_port(7),
                addresses(&["10.0.0.3:7"])
            );
            assert_eq!(state.state.borrow().error, None);
        };
        millrace_runtime::run(Kind::Uring, test).unwrap();
    }
}
