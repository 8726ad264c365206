//! Echo endpoints of a broker and a client, each on separate shards.

#![allow(
    dead_code,
    unreachable_pub,
    missing_docs,
    reason = "shared by tests that use parts"
)]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use millrace_model::{ShardCount, ShardId};
use millrace_net::{
    ConnectionLimits, EndpointOptions, Forwarding, ServerIdentity, ShardEndpoint, ShardRuntime,
    SocketGroup, SocketOptions, TransportLimits, bind_group, transport,
};
use millrace_runtime::{Class, Kind, RunningShard, StartOptions, spawn};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, Endpoint, EndpointConfig};
use rustls::pki_types::pem::PemObject;
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

pub fn shards(count: u8) -> ShardCount {
    ShardCount::new(count).unwrap()
}

/// Runs a shard on a thread of its own: without io_uring if the environment has `MILLRACE_IO=portable`.
pub fn start<T, F>(name: &str, shard: impl FnOnce() -> F + Send + 'static) -> RunningShard<T>
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    start_on(None, name, shard)
}

/// As [`start`], on one core.
pub fn start_on<T, F>(
    core: Option<usize>,
    name: &str,
    shard: impl FnOnce() -> F + Send + 'static,
) -> RunningShard<T>
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let kind = match std::env::var("MILLRACE_IO").as_deref() {
        Ok("portable") => Kind::Portable,
        _ => Kind::Uring,
    };
    let name = name.to_owned();
    millrace_runtime::start(&StartOptions { name, core, kind }, shard).unwrap()
}

/// The options of a test broker.
#[derive(Clone, Copy)]
pub struct BrokerOptions {
    pub shards: u8,
    pub socket: SocketOptions,
    pub transport: TransportLimits,
    pub limits: ConnectionLimits,
    pub spin: Duration,
}

impl Default for BrokerOptions {
    fn default() -> Self {
        Self {
            shards: 1,
            socket: SocketOptions::default(),
            transport: TransportLimits::broker(),
            limits: ConnectionLimits::default(),
            spin: Duration::ZERO,
        }
    }
}

/// A shard's counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    pub received: u64,
    pub forwarded_out: u64,
    pub forwarded_in: u64,
    pub dropped_full: u64,
    pub garbage: u64,
    pub wakeups: u64,
    pub receive_errors: u64,
    pub accepted: u64,
    pub rejected: u64,
    pub postponed: u64,
    pub retried: u64,
    pub timed_out: u64,
    pub failed: u64,
    pub connections: usize,
    /// CPU time of the shard's thread.
    pub cpu: Duration,
}

/// Shards that echo each stream.
pub struct Broker {
    addr: SocketAddr,
    trust: PathBuf,
    own_data_dir: Option<tempfile::TempDir>,
    count_requests: Vec<flume::Sender<flume::Sender<Counts>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Broker {
    pub fn start(shards: u8) -> Self {
        Self::with_options(BrokerOptions {
            shards,
            ..BrokerOptions::default()
        })
    }

    pub fn with_options(options: BrokerOptions) -> Self {
        let data_dir = tempfile::tempdir().unwrap();
        let mut broker = Self::start_at((Ipv4Addr::LOCALHOST, 0).into(), data_dir.path(), options);
        broker.own_data_dir = Some(data_dir);
        broker
    }

    pub fn start_at(addr: SocketAddr, data_dir: &Path, options: BrokerOptions) -> Self {
        let identity = ServerIdentity::in_data_dir(data_dir).unwrap();
        let group = bind_group(addr, shards(options.shards), &options.socket).unwrap();
        let SocketGroup { addr, sockets, .. } = group;
        let mut broker = Self {
            addr,
            trust: data_dir.join("tls/cert.pem"),
            own_data_dir: None,
            count_requests: Vec::new(),
            threads: Vec::new(),
        };
        let forwardings = Forwarding::between(shards(options.shards));
        for (socket, forwarding) in sockets.into_iter().zip(forwardings) {
            let (sender, receiver) = flume::unbounded();
            let identity = identity.clone();
            let thread = start("shard", move || async move {
                let endpoint = ShardEndpoint::start(EndpointOptions {
                    socket,
                    forwarding,
                    identity,
                    transport: options.transport,
                    limits: options.limits,
                    spin: options.spin,
                });
                serve(endpoint.unwrap(), receiver).await;
            });
            broker.count_requests.push(sender);
            broker.threads.push(thread_of(thread));
        }
        broker
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The file of the certificate that clients trust.
    pub fn trust(&self) -> PathBuf {
        self.trust.clone()
    }

    pub fn counts(&self, shard: usize) -> Counts {
        let (response, receiver) = flume::bounded(1);
        self.count_requests[shard].send(response).unwrap();
        receiver.recv().unwrap()
    }

    fn shut_down(&mut self) {
        self.count_requests.clear();
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.shut_down();
    }
}

fn thread_of(shard: RunningShard<()>) -> JoinHandle<()> {
    std::thread::spawn(move || shard.join().unwrap())
}

/// Echoes streams and reports counters until the request channel closes.
async fn serve(endpoint: ShardEndpoint, requests: flume::Receiver<flume::Sender<Counts>>) {
    let accepting = endpoint.clone();
    let _accepting = spawn(Class::Foreground, async move {
        while let Some(connection) = accepting.accept().await {
            spawn(Class::Foreground, echo(connection)).detach();
        }
    });
    while let Ok(response) = requests.recv_async().await {
        response.send(counts(&endpoint)).ok();
    }
    endpoint
        .shut_down("the test is over", Duration::from_secs(1))
        .await;
}

pub async fn echo(connection: transport::Connection) {
    while let Ok((mut send, mut receive)) = connection.accept_bi().await {
        spawn(Class::Foreground, async move {
            while let Ok(Some(chunk)) = receive.read_chunk(usize::MAX).await {
                if send.write_chunk(chunk).await.is_err() {
                    return;
                }
            }
            send.finish().ok();
        })
        .detach();
    }
}

fn counts(endpoint: &ShardEndpoint) -> Counts {
    let (datagrams, attempts) = (endpoint.datagrams(), endpoint.counters());
    Counts {
        received: datagrams.received.get(),
        forwarded_out: datagrams.forwarded_out.get(),
        forwarded_in: datagrams.forwarded_in.get(),
        dropped_full: datagrams.dropped_full.get(),
        garbage: datagrams.garbage.get(),
        wakeups: datagrams.wakeups.get(),
        receive_errors: datagrams.receive_errors.get(),
        accepted: attempts.accepted.get(),
        rejected: attempts.rejected.get(),
        postponed: attempts.postponed.get(),
        retried: attempts.retried.get(),
        timed_out: attempts.timed_out.get(),
        failed: attempts.failed.get(),
        connections: endpoint.connections(),
        cpu: thread_cpu(),
    }
}

pub fn thread_cpu() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the kernel writes one `timespec` into a live local.
    let outcome = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    assert_eq!(outcome, 0);
    Duration::new(
        time.tv_sec.try_into().unwrap(),
        time.tv_nsec.try_into().unwrap(),
    )
}

/// Runs a client on a shard of its own.
pub struct ClientExecutor;

impl ClientExecutor {
    pub fn run<T, F>(client: impl FnOnce() -> F + Send + 'static) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        start("client", client).join().unwrap()
    }
}

/// A client's endpoint on loopback that trusts the certificate in a file. It has quinn's own
/// asynchronous types, as the Rust client does.
pub fn client(trust: &Path) -> Endpoint {
    let address = (Ipv4Addr::LOCALHOST, 0).into();
    let mut group = bind_group(address, shards(1), &SocketOptions::default()).unwrap();
    let mut config = EndpointConfig::default();
    config
        .max_udp_payload_size(millrace_wire::MAX_DATAGRAM_LEN)
        .unwrap();
    let runtime = Arc::new(ShardRuntime::default());
    let mut endpoint = Endpoint::new(config, None, group.sockets.remove(0), runtime).unwrap();
    endpoint.set_default_client_config(client_config(trust));
    endpoint
}

pub fn client_config(trust: &Path) -> ClientConfig {
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(rustls::pki_types::CertificateDer::from_pem_file(trust).unwrap())
        .unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![millrace_wire::ALPN.to_vec()];
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).unwrap()));
    config.transport_config(Arc::new(TransportLimits::client().to_quinn()));
    config
}

/// Returns a client configuration that connects to `shard`.
pub fn client_config_for(trust: &Path, shard: u8, count: u8) -> ClientConfig {
    let mut config = client_config(trust);
    config.initial_dst_cid_provider(Arc::new(move || {
        millrace_net::initial_cid_for(ShardId(shard), shards(count))
    }));
    config
}

/// Sends `message` on a new stream; returns what came back.
pub async fn echo_once(connection: &Connection, message: &[u8]) -> Vec<u8> {
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    send.write_all(message).await.unwrap();
    send.finish().unwrap();
    receive.read_to_end(message.len()).await.unwrap()
}

/// Length and an order-sensitive checksum of a sequence of bytes (FNV-1a over 8 bytes).
#[derive(Debug, PartialEq, Eq)]
pub struct Checksum {
    hash: u64,
    word: u64,
    pub len: u64,
}

impl Default for Checksum {
    fn default() -> Self {
        Self {
            hash: 0xcbf2_9ce4_8422_2325,
            word: 0,
            len: 0,
        }
    }
}

impl Checksum {
    pub fn update(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.word = self.word << 8 | u64::from(byte);
            self.len += 1;
            if self.len.is_multiple_of(8) {
                self.hash = (self.hash ^ self.word).wrapping_mul(0x0100_0000_01b3);
            }
        }
    }
}

/// `total` bytes that do not repeat, in chunks.
pub fn chunks(total: usize, chunk: usize) -> impl Iterator<Item = Vec<u8>> {
    let mut state = 1_u64;
    (0..total).step_by(chunk).map(move |start| {
        let mut bytes = vec![0; chunk.min(total - start)];
        for word in bytes.chunks_mut(8) {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            word.copy_from_slice(&state.to_le_bytes()[..word.len()]);
        }
        bytes
    })
}

/// The timeout of a wait for the endpoint's counters or for a free slot.
pub const TIMEOUT: Duration = Duration::from_secs(300);

/// Resident memory of this process in bytes.
pub fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    let pages: u64 = pages.split(' ').nth(1).unwrap().parse().unwrap();
    // SAFETY: the call takes no pointers.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    pages * u64::try_from(page).unwrap()
}
