//! Tests a shard's connections to other brokers, using stub endpoints on one executor.

use std::cell::RefCell;
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{or, zip};
use millrace_controller::PeerTransport as _;
use millrace_controller::QUIC_LISTENER;
use millrace_engine::config::Voter;
use millrace_engine::peers::{ControllerPeers, PeerError, Peers};
use millrace_model::{BrokerId, ClusterId, ErrorCode, IncarnationId, ShardCount, ShardId};
use millrace_net::tls::PeerFault;
use millrace_net::transport::{Connection, RecvStream, SendStream};
use millrace_net::{
    ConnectionLimits, EndpointOptions, Forwarding, PeerFiles, PeerIdentity, ShardEndpoint,
    SocketGroup, SocketOptions, TransportLimits, authenticated_peer, bind_group,
};
use millrace_replication::cluster::{
    Cluster, Command, Endpoint, FeatureRange, PeerAddress, Registration,
};
use millrace_replication::quorum::Index;
use millrace_runtime::{Class, Kind, StartOptions, Task, sleep, spawn};
use millrace_testkit::certificates::CertificateAuthority;
use millrace_wire::{
    MessageReader, PeerName, QuorumOpen, QuorumReader, Request, Response, StreamKind, WireError,
    encode, reset_code,
};
use quinn::{ConnectionError, VarInt};

const CLUSTER: ClusterId = ClusterId([0xc1; 16]);
const ONE: BrokerId = BrokerId(1);
const TWO: BrokerId = BrokerId(2);
const FIRST: ShardId = ShardId(0);

/// A request that the peer rejects.
const REJECTED: &[u8] = b"refuse this";

fn name(broker: BrokerId) -> PeerName {
    PeerName {
        broker,
        cluster: CLUSTER,
    }
}

fn identity(ca: &CertificateAuthority, broker: BrokerId) -> PeerIdentity {
    let files = ca.broker(name(broker));
    let paths = PeerFiles {
        certificate: &files.certificate,
        key: &files.key,
        ca: &files.authority,
    };
    PeerIdentity::from_files(paths, name(broker)).unwrap()
}

fn run<T, F>(test: impl FnOnce() -> F + Send + 'static) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let options = StartOptions {
        name: "shard".to_owned(),
        core: None,
        kind: Kind::Uring,
    };
    let running = millrace_runtime::start(&options, test);
    running.unwrap().join().unwrap()
}

/// The shard and peer name of an accepted connection.
type Accepted = (ShardId, Option<PeerName>);

/// The shards of a stub broker that records what it receives.
struct StubBroker {
    addr: SocketAddr,
    endpoints: Vec<ShardEndpoint>,
    /// The tasks that own the endpoints. They stop on drop.
    _accepting: Vec<Task<()>>,
    accepted: Rc<RefCell<Vec<Accepted>>>,
    messages: flume::Receiver<(BrokerId, Bytes)>,
}

impl StubBroker {
    fn start(identity: &PeerIdentity, shards: u8, port: u16) -> Self {
        let shards = ShardCount::new(shards).unwrap();
        let bind = (Ipv4Addr::LOCALHOST, port).into();
        let group = bind_group(bind, shards, &SocketOptions::default()).unwrap();
        let SocketGroup { addr, sockets, .. } = group;
        let (sender, messages) = flume::unbounded();
        let accepted = Rc::new(RefCell::new(Vec::new()));
        let (mut endpoints, mut accepting) = (Vec::new(), Vec::new());
        for (socket, forwarding) in sockets.into_iter().zip(Forwarding::between(shards)) {
            let shard = forwarding.shard();
            let endpoint = ShardEndpoint::start(EndpointOptions {
                socket,
                forwarding,
                identity: identity.server().clone(),
                transport: TransportLimits::broker(),
                limits: ConnectionLimits::default(),
                spin: Duration::ZERO,
            });
            let endpoint = endpoint.unwrap();
            endpoints.push(endpoint.clone());
            let (accepted, sender) = (Rc::clone(&accepted), sender.clone());
            accepting.push(spawn(Class::Foreground, async move {
                while let Some(connection) = endpoint.accept().await {
                    accepted
                        .borrow_mut()
                        .push((shard, authenticated_peer(&connection)));
                    spawn(Class::Foreground, serve(connection, sender.clone())).detach();
                }
            }));
        }
        Self {
            _accepting: accepting,
            addr,
            endpoints,
            accepted,
            messages,
        }
    }

    async fn stop(&self) {
        for endpoint in &self.endpoints {
            endpoint
                .shut_down("the test stops it", Duration::from_secs(1))
                .await;
        }
    }

    /// Waits for and returns the first `count` accepted connections.
    async fn accepted(&self, count: usize) -> Vec<Accepted> {
        while self.accepted.borrow().len() < count {
            sleep(Duration::from_millis(1)).await;
        }
        self.accepted.borrow().clone()
    }

    async fn message(&self) -> (BrokerId, Bytes) {
        self.messages.recv_async().await.unwrap()
    }
}

async fn serve(connection: Connection, sender: flume::Sender<(BrokerId, Bytes)>) {
    while let Ok((send, recv)) = connection.accept_bi().await {
        let sender = sender.clone();
        spawn(Class::Foreground, async move {
            let _ = serve_stream(send, recv, sender).await;
        })
        .detach();
    }
}

async fn serve_stream(
    mut send: SendStream,
    mut recv: RecvStream,
    sender: flume::Sender<(BrokerId, Bytes)>,
) -> Option<()> {
    let mut reader = MessageReader::default();
    while reader.preface().unwrap().is_none() {
        reader.push(recv.read_chunk(1 << 16).await.ok()??);
    }
    match reader.preface().unwrap().unwrap().kind {
        StreamKind::Control => {
            let Request::Peer(request) = message(&mut reader, &mut recv).await? else {
                panic!("unexpected request");
            };
            let response = match request == REJECTED {
                true => Response::Error(WireError {
                    code: ErrorCode::NotController as i16,
                    message: "broker 3 leads".into(),
                }),
                false => Response::Peer(request.into_iter().rev().collect()),
            };
            send.write_chunk(encode(StreamKind::Control, &response).unwrap())
                .await
                .ok()?;
            send.finish().ok()
        }
        StreamKind::Quorum => {
            let open: QuorumOpen = message(&mut reader, &mut recv).await?;
            assert_eq!(open.cluster, CLUSTER);
            let mut reader = QuorumReader::new(reader.into_rest());
            loop {
                while let Some(message) = reader.next_message().unwrap() {
                    if message == REJECTED {
                        let code = reset_code(ErrorCode::ClusterAuthorizationFailed);
                        return recv.stop(VarInt::from_u32(code)).ok();
                    }
                    sender.send((open.broker, message)).unwrap();
                }
                reader.push(recv.read_chunk(1 << 16).await.ok()??);
            }
        }
        kind => panic!("a {kind:?} stream"),
    }
}

async fn message<M: millrace_wire::Message>(
    reader: &mut MessageReader,
    recv: &mut RecvStream,
) -> Option<M> {
    loop {
        if let Some(message) = reader.message().unwrap() {
            return Some(message);
        }
        reader.push(recv.read_chunk(1 << 16).await.ok()??);
    }
}

fn voter(broker: BrokerId, addr: SocketAddr) -> Voter {
    Voter {
        broker,
        host: addr.ip().to_string(),
        port: addr.port(),
    }
}

fn peers(ca: &CertificateAuthority, voters: &[Voter]) -> Peers {
    Peers::new(identity(ca, ONE), voters, Duration::ZERO)
}

/// Builds an image in which a broker has this address and shard count.
fn image(broker: BrokerId, addr: SocketAddr, shards: u8) -> Cluster {
    let mut image = Cluster::default();
    let create = Command::CreateCluster {
        cluster: CLUSTER,
        level: 1,
    };
    let register = Command::Register(Registration {
        cluster: CLUSTER,
        id: broker,
        incarnation: IncarnationId([2; 16]),
        clean_from: None,
        rack: None,
        endpoints: vec![Endpoint {
            listener: QUIC_LISTENER.into(),
            host: addr.ip().to_string(),
            port: addr.port(),
        }],
        shards,
        features: FeatureRange { least: 1, most: 1 },
    });
    image.apply(Index(1), &create).unwrap();
    image.apply(Index(2), &register).unwrap();
    image
}

#[test]
fn concurrent_callers_share_one_connection() {
    run(|| async {
        let ca = CertificateAuthority::new("ours");
        let remote = StubBroker::start(&identity(&ca, TWO), 1, 0);
        let peers = peers(&ca, &[voter(TWO, remote.addr)]);
        let (first, second) = zip(peers.connection(TWO, FIRST), peers.connection(TWO, FIRST)).await;
        assert_eq!(first.unwrap().stable_id(), second.unwrap().stable_id());
        let third = peers.connection(TWO, FIRST).await.unwrap();
        assert_eq!(peers.authenticated_broker(&third), Some(TWO));
        assert_eq!(remote.accepted(1).await, [(FIRST, Some(name(ONE)))]);
    });
}

#[test]
fn a_peer_is_reached_at_an_ipv4_mapped_address() {
    run(|| async {
        let ca = CertificateAuthority::new("ours");
        let remote = StubBroker::start(&identity(&ca, TWO), 1, 0);
        let mapped = (Ipv4Addr::LOCALHOST.to_ipv6_mapped(), remote.addr.port());
        let peers = peers(&ca, &[voter(TWO, mapped.into())]);
        let connection = peers.connection(TWO, FIRST).await.unwrap();
        assert_eq!(peers.authenticated_broker(&connection), Some(TWO));
    });
}

#[test]
fn a_cancelled_caller_passes_the_attempt_to_the_next() {
    run(|| async {
        let ca = CertificateAuthority::new("ours");
        let remote = StubBroker::start(&identity(&ca, TWO), 1, 0);
        let peers = peers(&ca, &[voter(TWO, remote.addr)]);
        let cancelled = async {
            or(
                async { drop(peers.connection(TWO, FIRST).await) },
                futures_lite::future::yield_now(),
            )
            .await;
        };
        let (connection, ()) = zip(
            async {
                futures_lite::future::yield_now().await;
                peers.connection(TWO, FIRST).await
            },
            cancelled,
        )
        .await;
        assert_eq!(peers.authenticated_broker(&connection.unwrap()), Some(TWO));
    });
}

#[test]
fn a_connection_reaches_the_requested_shard() {
    run(|| async {
        let ca = CertificateAuthority::new("ours");
        let remote = StubBroker::start(&identity(&ca, TWO), 3, 0);
        let peers = peers(&ca, &[voter(TWO, remote.addr)]);
        let existing = peers.connection(TWO, FIRST).await.unwrap();
        let unknown = peers.connection(TWO, ShardId(2)).await;
        assert!(matches!(unknown, Err(PeerError::NoSuchShard { .. })));
        peers.apply_image(&image(TWO, remote.addr, 3));
        for shard in [ShardId(2), ShardId(1)] {
            peers.connection(TWO, shard).await.unwrap();
        }
        let accepted = remote.accepted(3).await;
        let mut shards: Vec<u8> = accepted.iter().map(|(shard, _)| shard.0).collect();
        shards.sort_unstable();
        assert_eq!(shards, [0, 1, 2]);
        // The broker has left the cluster, so its connections are closed.
        peers.apply_image(&Cluster::default());
        assert_eq!(existing.closed().await, ConnectionError::LocallyClosed);
    });
}

#[test]
fn an_outdated_shard_count_does_not_misroute_connections() {
    run(|| async {
        let ca = CertificateAuthority::new("ours");
        for (before, now) in [(1, 2), (1, 7), (2, 3), (4, 8), (5, 3), (8, 5), (2, 1)] {
            let remote = StubBroker::start(&identity(&ca, TWO), now, 0);
            let peers = peers(&ca, &[]);
            peers.apply_image(&image(TWO, remote.addr, before));
            for shard in 0..now {
                if shard == before {
                    peers.apply_image(&image(TWO, remote.addr, now));
                    peers.add_addresses(&[PeerAddress {
                        broker: TWO,
                        host: remote.addr.ip().to_string(),
                        port: remote.addr.port(),
                        shards: before,
                    }]);
                }
                peers.connection(TWO, ShardId(shard)).await.unwrap();
                let accepted = remote.accepted(usize::from(shard) + 1).await;
                let (reached, _) = accepted.last().unwrap();
                assert_eq!(reached.0, shard, "from {before} to {now} shards");
            }
        }
    });
}

#[test]
fn messages_arrive_in_order_and_requests_get_responses() {
    run(|| async {
        let ca = CertificateAuthority::new("ours");
        let remote = StubBroker::start(&identity(&ca, TWO), 2, 0);
        let controllers = ControllerPeers::new(peers(&ca, &[voter(TWO, remote.addr)]), |_, _| {});
        for message in ["one", "two", "three"] {
            controllers.send(TWO, Bytes::from_static(message.as_bytes()));
        }
        let long = Bytes::from(vec![7; 1 << 20]);
        controllers.send(TWO, long.clone());
        for expected in ["one", "two", "three"] {
            assert_eq!(
                remote.message().await,
                (ONE, Bytes::from_static(expected.as_bytes()))
            );
        }
        assert_eq!(remote.message().await.1, long);
        let response = controllers
            .call(TWO, Bytes::from_static(b"abc"))
            .await
            .unwrap();
        assert_eq!(response, "cba");
        let rejection = controllers
            .call(TWO, Bytes::from_static(REJECTED))
            .await
            .unwrap_err();
        assert_eq!(rejection.code, ErrorCode::NotController);
        assert_eq!(rejection.message, "broker 3 leads");
        assert_eq!(remote.accepted(1).await, [(FIRST, Some(name(ONE)))]);
    });
}

#[test]
fn a_stream_that_was_rejected_is_opened_again() {
    run(|| async {
        let ca = CertificateAuthority::new("ours");
        let remote = StubBroker::start(&identity(&ca, TWO), 1, 0);
        let controllers = ControllerPeers::new(peers(&ca, &[voter(TWO, remote.addr)]), |_, _| {});
        controllers.send(TWO, Bytes::from_static(REJECTED));
        let resend = async {
            loop {
                controllers.send(TWO, Bytes::from_static(b"again"));
                sleep(Duration::from_millis(50)).await;
            }
        };
        let message = or(async { remote.message().await }, resend).await;
        assert_eq!(message.1, "again");
    });
}

/// A broker on its own executor, which stops with it.
struct RunningBroker {
    addr: SocketAddr,
    messages: flume::Receiver<(BrokerId, Bytes)>,
    stop_sender: flume::Sender<()>,
    thread: std::thread::JoinHandle<()>,
}

impl RunningBroker {
    fn start(identity: &PeerIdentity, port: u16) -> Self {
        let identity = identity.clone();
        let (started, started_receiver) = flume::bounded(1);
        let (end, stop_receiver) = flume::bounded::<()>(1);
        let thread = std::thread::spawn(move || {
            run(move || async move {
                let remote = StubBroker::start(&identity, 1, port);
                started
                    .send((remote.addr, remote.messages.clone()))
                    .unwrap();
                stop_receiver.recv_async().await.unwrap();
                remote.stop().await;
            });
        });
        let (addr, messages) = started_receiver.recv().unwrap();
        Self {
            addr,
            messages,
            stop_sender: end,
            thread,
        }
    }

    fn stop(self) {
        self.stop_sender.send(()).unwrap();
        self.thread.join().unwrap();
    }
}

#[test]
fn a_restarted_broker_is_reconnected() {
    let ca = CertificateAuthority::new("ours");
    let two = identity(&ca, TWO);
    let running = RunningBroker::start(&two, 0);
    let addr = running.addr;
    run(move || async move {
        let peers = peers(&ca, &[voter(TWO, addr)]);
        let controllers = ControllerPeers::new(peers.clone(), |_, _| {});
        controllers.send(TWO, Bytes::from_static(b"before"));
        assert_eq!(running.messages.recv_async().await.unwrap().1, "before");
        let connection = peers.connection(TWO, FIRST).await.unwrap();
        running.stop();
        connection.closed().await;
        let rejection = controllers
            .call(TWO, Bytes::from_static(b"x"))
            .await
            .unwrap_err();
        assert_eq!(
            rejection.code,
            ErrorCode::BrokerNotAvailable,
            "{}",
            rejection.message
        );
        let running = RunningBroker::start(&two, addr.port());
        let resend = async {
            loop {
                controllers.send(TWO, Bytes::from_static(b"after"));
                sleep(Duration::from_millis(50)).await;
            }
        };
        let message = or(
            async { running.messages.recv_async().await.unwrap() },
            resend,
        )
        .await;
        assert_eq!(message.1, "after");
        assert!(
            controllers
                .call(TWO, Bytes::from_static(b"x"))
                .await
                .is_ok()
        );
        running.stop();
    });
}

#[test]
fn an_unresponsive_peer_is_disconnected() {
    let ca = CertificateAuthority::new("ours");
    let two = identity(&ca, TWO);
    let (addr_sender, addr) = flume::bounded(1);
    let (freeze, frozen) = flume::bounded::<()>(1);
    let (thaw, thawed) = flume::bounded::<()>(1);
    let silent = std::thread::spawn(move || {
        run(move || async move {
            let remote = StubBroker::start(&two, 1, 0);
            addr_sender.send(remote.addr).unwrap();
            frozen.recv_async().await.unwrap();
            // Nothing runs on this executor meanwhile, as if the process were stopped.
            thawed.recv().unwrap();
        });
    });
    run(move || async move {
        let peers = peers(&ca, &[voter(TWO, addr.recv().unwrap())]);
        let connection = peers.connection(TWO, FIRST).await.unwrap();
        freeze.send(()).unwrap();
        assert_eq!(connection.closed().await, ConnectionError::TimedOut);
        let error = peers.connection(TWO, FIRST).await.unwrap_err();
        let is_unresponsive = matches!(
            error,
            PeerError::TimedOut { .. } | PeerError::Unreachable { .. }
        );
        assert!(is_unresponsive, "{error}");
        thaw.send(()).unwrap();
    });
    silent.join().unwrap();
}

#[test]
fn a_peer_with_the_wrong_identity_is_rejected() {
    run(|| async {
        let ca = CertificateAuthority::new("ours");
        let three = BrokerId(3);
        let remote = StubBroker::start(&identity(&ca, TWO), 1, 0);
        let peers = peers(&ca, &[voter(three, remote.addr)]);
        let error = peers.connection(three, FIRST).await.unwrap_err();
        let fault = match error {
            PeerError::Certificate { fault, .. } => fault,
            other => panic!("{other}"),
        };
        assert_eq!(fault, PeerFault::WrongBroker);
        let error = peers.connection(BrokerId(9), FIRST).await.unwrap_err();
        assert!(matches!(error, PeerError::Unknown(BrokerId(9))), "{error}");
        assert!(
            error.to_string().contains("controller.quorum.voters"),
            "{error}"
        );
    });
}
