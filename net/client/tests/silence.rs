//! Tests that the client detects a dead broker without the idle timeout or request timeouts, which
//! are set too high to expire here.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "in tests a panic is the report"
)]

use crate::fake;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use fake::{FakeBroker, TOPIC};
use millrace_client::{Client, ClientError, ConnectOptions};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

const NEVER: Duration = Duration::from_secs(600);

/// A proxy between client and broker.
struct Proxy {
    address: SocketAddr,
    filter: Arc<DatagramFilter>,
    tasks: JoinSet<()>,
}

/// The filter for datagrams. Clients are numbered as they appear, and those from a given number on
/// pass.
#[derive(Default)]
struct DatagramFilter {
    first_allowed_client: AtomicUsize,
    clients: AtomicUsize,
    /// Datagrams to the broker wait while this is locked.
    pause: tokio::sync::Mutex<()>,
}

impl DatagramFilter {
    fn allows(&self, client: usize) -> bool {
        client >= self.first_allowed_client.load(Ordering::SeqCst)
    }
}

impl Proxy {
    async fn start(broker: SocketAddr) -> Self {
        let front = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let filter = Arc::<DatagramFilter>::default();
        let mut tasks = JoinSet::new();
        let address = front.local_addr().unwrap();
        tasks.spawn(forward_to_broker(front, broker, Arc::clone(&filter)));
        Self {
            address,
            filter,
            tasks,
        }
    }

    /// Drops all further datagrams from and to the clients seen so far.
    fn block_existing_clients(&self) {
        let client_count = self.filter.clients.load(Ordering::SeqCst);
        self.filter
            .first_allowed_client
            .store(client_count, Ordering::SeqCst);
    }

    /// Drops or forwards all datagrams.
    fn set_silent(&self, is_silent: bool) {
        let first_allowed = if is_silent { usize::MAX } else { 0 };
        self.filter
            .first_allowed_client
            .store(first_allowed, Ordering::SeqCst);
    }

    /// Closes the port.
    async fn close(mut self) {
        self.tasks.shutdown().await;
    }
}

async fn forward_to_broker(front: Arc<UdpSocket>, broker: SocketAddr, filter: Arc<DatagramFilter>) {
    let mut upstreams: HashMap<SocketAddr, (usize, Arc<UdpSocket>)> = HashMap::new();
    let mut responses = JoinSet::new();
    let mut datagram = vec![0; 1 << 16];
    while let Ok((len, client)) = front.recv_from(&mut datagram).await {
        drop(filter.pause.lock().await);
        if let Entry::Vacant(entry) = upstreams.entry(client) {
            let number = filter.clients.fetch_add(1, Ordering::SeqCst);
            let upstream = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
            upstream.connect(broker).await.unwrap();
            let (from, to) = (Arc::clone(&upstream), Arc::clone(&front));
            responses.spawn(forward_to_client(
                from,
                to,
                (number, client),
                Arc::clone(&filter),
            ));
            entry.insert((number, upstream));
        }
        let (number, upstream) = &upstreams[&client];
        if filter.allows(*number) {
            let _ = upstream.send(&datagram[..len]).await;
        }
    }
}

async fn forward_to_client(
    upstream: Arc<UdpSocket>,
    front: Arc<UdpSocket>,
    (number, client): (usize, SocketAddr),
    filter: Arc<DatagramFilter>,
) {
    let mut datagram = vec![0; 1 << 16];
    while let Ok(len) = upstream.recv(&mut datagram).await {
        if filter.allows(number) {
            let _ = front.send_to(&datagram[..len], client).await;
        }
    }
}

async fn connect(broker: &FakeBroker, proxy: &Proxy, connect_timeout: Duration) -> Client {
    let options = ConnectOptions {
        broker: proxy.address,
        connect_timeout,
        request_timeout: NEVER,
        idle_timeout: NEVER,
        ..broker.options()
    };
    let client = Client::connect(options).await.unwrap();
    client.metadata(Some(&[TOPIC])).await.unwrap();
    client
}

#[tokio::test]
async fn a_request_is_retried_on_a_new_connection() {
    let broker = FakeBroker::start(1);
    let proxy = Proxy::start(broker.address).await;
    let client = connect(&broker, &proxy, NEVER).await;
    proxy.block_existing_clients();
    client.metadata(Some(&[TOPIC])).await.unwrap();
}

#[tokio::test]
async fn a_broker_that_resumes_during_the_probe_keeps_its_connection() {
    let broker = FakeBroker::start(1);
    let proxy = Proxy::start(broker.address).await;
    let client = connect(&broker, &proxy, NEVER).await;
    let paused = proxy.filter.pause.lock().await;
    let resume = async {
        // The probe starts after about 3 s, and lasts 2 s.
        tokio::time::sleep(Duration::from_secs(4)).await;
        drop(paused);
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    tokio::join!(client.metadata(Some(&[TOPIC])), resume)
        .0
        .unwrap();
    client.metadata(Some(&[TOPIC])).await.unwrap();
    assert_eq!(proxy.filter.clients.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn an_unresponsive_broker_is_disconnected() {
    let broker = FakeBroker::start(1);
    let proxy = Proxy::start(broker.address).await;
    let client = connect(&broker, &proxy, Duration::from_millis(200)).await;
    proxy.set_silent(true);
    let error = client.metadata(Some(&[TOPIC])).await.unwrap_err();
    assert!(matches!(error, ClientError::Connect { .. }), "{error}");
    assert!(error.is_retriable());
    proxy.set_silent(false);
    client.metadata(Some(&[TOPIC])).await.unwrap();
}

#[tokio::test]
async fn a_closed_port_is_detected() {
    let broker = FakeBroker::start(1);
    let proxy = Proxy::start(broker.address).await;
    let client = connect(&broker, &proxy, NEVER).await;
    proxy.close().await;
    let error = client.metadata(Some(&[TOPIC])).await.unwrap_err();
    assert!(
        error.to_string().contains("nothing is listening"),
        "{error}"
    );
    assert!(error.is_retriable());
}
