//! Resolves the host names that brokers advertise, without blocking the executor.
//!
//! Every metadata response names all brokers. Their addresses are therefore cached and refreshed in
//! the background, and a name keeps its last addresses while lookups are slow or fail.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use millrace_wire::Metadata;
use tokio::sync::watch;

use crate::runtime::Runtime;

/// Maximum wait for the first lookup of a name. The system's resolver tries the second name server
/// after five seconds.
const FIRST_WAIT: Duration = Duration::from_secs(10);

/// Maximum wait for later lookups, and for the names of brokers that are not serving.
const REFRESH_WAIT: Duration = Duration::from_millis(20);

/// Minimum interval between the lookups of one name.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// A blocking lookup. The port of the returned addresses is ignored.
type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// The addresses of the brokers' host names.
#[derive(Debug)]
pub(crate) struct Hosts {
    names: Mutex<HashMap<String, Name>>,
    lookup: Lookup,
}

#[derive(Clone, Debug)]
struct Name {
    /// The start of the latest lookup.
    started_at: Instant,
    /// The last known addresses, or `None` during the first lookup. The thread drops the sender when
    /// it ends.
    addresses: watch::Receiver<Option<Vec<SocketAddr>>>,
}

impl Default for Hosts {
    fn default() -> Self {
        Self {
            names: Mutex::default(),
            lookup: |host| Ok((host, 0).to_socket_addrs()?.collect()),
        }
    }
}

impl Hosts {
    /// Looks up the names of all brokers except the responding one, concurrently.
    pub(crate) async fn refresh(&self, metadata: &Metadata, runtime: &Runtime) {
        for (mut name, wait) in self.start_lookups(metadata, runtime.now()) {
            let remaining = (name.started_at + wait).saturating_duration_since(runtime.now());
            if name.is_running() && !remaining.is_zero() {
                let ended = async { while name.addresses.changed().await.is_ok() {} };
                runtime.timeout(remaining, ended).await;
            }
        }
    }

    /// Returns the known address of a host. It prefers the address family of `responder_addr`, because
    /// the brokers of a cluster usually listen on the same one.
    pub(crate) fn address(
        &self,
        (host, port): &(String, u16),
        responder_addr: SocketAddr,
    ) -> Option<SocketAddr> {
        if let Ok(ip) = host.parse() {
            return Some(SocketAddr::new(ip, *port));
        }
        let addresses = self.names().get(host)?.addresses.borrow().clone()?;
        let is_other_family = |it: &SocketAddr| it.is_ipv4() != responder_addr.is_ipv4();
        let mut address = addresses.into_iter().min_by_key(is_other_family)?;
        address.set_port(*port);
        Some(address)
    }

    /// Starts the lookups that are due. Returns each name with the time to wait for its lookup.
    fn start_lookups(&self, metadata: &Metadata, now: Instant) -> Vec<(Name, Duration)> {
        let mut names = self.names();
        names.retain(|name, _| {
            let mut addresses = metadata.brokers.iter().filter_map(|it| it.address.as_ref());
            addresses.any(|(host, _)| host == name)
        });
        let mut waits = Vec::new();
        for broker in metadata
            .brokers
            .iter()
            .filter(|it| it.id != metadata.broker)
        {
            let host = broker.address.as_ref().map(|(host, _)| host);
            let Some(host) = host.filter(|it| it.parse::<std::net::IpAddr>().is_err()) else {
                continue;
            };
            let name = match names.remove(host) {
                Some(name) if name.is_running() || now < name.started_at + REFRESH_INTERVAL => name,
                before => {
                    let cached = before.and_then(|it| it.addresses.borrow().clone());
                    self.start_lookup(host.clone(), cached, now)
                }
            };
            let wait = match broker.serves && name.addresses.borrow().is_none() {
                true => FIRST_WAIT,
                false => REFRESH_WAIT,
            };
            waits.push((name.clone(), wait));
            names.insert(host.clone(), name);
        }
        waits
    }

    fn start_lookup(
        &self,
        host: String,
        cached: Option<Vec<SocketAddr>>,
        started_at: Instant,
    ) -> Name {
        let (sender, addresses) = watch::channel(cached);
        let lookup = self.lookup;
        let work = move || match lookup(&host) {
            Ok(resolved) => drop(sender.send_replace(Some(resolved))),
            Err(error) => {
                tracing::debug!(host, %error, "cannot resolve the host name of a broker");
                sender.send_modify(|cached| {
                    cached.get_or_insert_default();
                });
            }
        };
        let thread = std::thread::Builder::new().name("resolver".to_owned());
        if let Err(error) = thread.spawn(work) {
            tracing::warn!(%error, "cannot start a thread to resolve the host name of a broker");
        }
        Name {
            started_at,
            addresses,
        }
    }

    fn names(&self) -> MutexGuard<'_, HashMap<String, Name>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Name {
    fn is_running(&self) -> bool {
        self.addresses.has_changed().is_ok()
    }
}

#[cfg(all(test, feature = "tokio"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use crate::RuntimeKind;
    use millrace_model::{BrokerId, ShardId};
    use millrace_wire::BrokerInfo;
    use std::sync::LazyLock;

    type LookupResult = io::Result<Vec<SocketAddr>>;

    /// A name server that answers each lookup only when the test sends the answer.
    static RESPONSES: LazyLock<(flume::Sender<LookupResult>, flume::Receiver<LookupResult>)> =
        LazyLock::new(flume::unbounded);

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[tokio::test]
    async fn lookups_do_not_block_the_executor_and_known_addresses_outlive_them() {
        let advertised = ("two".to_owned(), 7);
        let metadata = Metadata {
            cluster_id: "c".to_owned(),
            version: "v".to_owned(),
            broker: BrokerId(1),
            shards: 1,
            connected_shard: ShardId(0),
            brokers: vec![BrokerInfo {
                id: BrokerId(2),
                address: Some(advertised.clone()),
                shards: 1,
                rack: None,
                serves: true,
            }],
            topics: Vec::new(),
        };
        let hosts = Hosts {
            lookup: |_| RESPONSES.1.recv().unwrap(),
            ..Hosts::default()
        };
        let runtime = Runtime::new(RuntimeKind::Tokio);
        let cached_address = |responder_addr| hosts.address(&advertised, address(responder_addr));

        // The answer comes from the executor's only thread.
        let dual_stack = vec![address("[fd00::2]:0"), address("10.0.0.2:0")];
        let response = async { RESPONSES.0.send(Ok(dual_stack)).unwrap() };
        futures_lite::future::zip(hosts.refresh(&metadata, &runtime), response).await;
        assert_eq!(cached_address("10.0.0.1:1"), Some(address("10.0.0.2:7")));
        assert_eq!(cached_address("[fd00::1]:1"), Some(address("[fd00::2]:7")));

        runtime.sleep(REFRESH_INTERVAL).await;
        hosts.refresh(&metadata, &runtime).await;
        assert!(hosts.names()["two"].is_running());
        RESPONSES
            .0
            .send(Err(io::Error::other("no such name")))
            .unwrap();
        while hosts.names()["two"].is_running() {
            runtime.sleep(REFRESH_WAIT).await;
        }
        assert_eq!(cached_address("10.0.0.1:1"), Some(address("10.0.0.2:7")));

        RESPONSES.0.send(Ok(vec![address("10.0.0.3:0")])).unwrap();
        while cached_address("10.0.0.1:1") != Some(address("10.0.0.3:7")) {
            hosts.refresh(&metadata, &runtime).await;
            runtime.sleep(REFRESH_WAIT).await;
        }
    }
}
