//! Tests that brokers identify each other by certificate and accept no other caller as a broker.

use crate::support;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use millrace_model::{BrokerId, ClusterId};
use millrace_net::tls::{Password, PeerFault, TlsError};
use millrace_net::{
    ConnectionLimits, EndpointOptions, Forwarding, PeerFiles, PeerIdentity, ServerIdentity,
    ShardEndpoint, SocketGroup, SocketOptions, TransportLimits, authenticated_peer, bind_group,
};
use millrace_runtime::{Class, spawn};
use millrace_testkit::certificates::{CertificateAuthority, Expiry, Files};
use millrace_wire::PeerName;
use quinn::{ClientConfig, ConnectionError};

const CLUSTER: ClusterId = ClusterId([0xc1; 16]);
const OTHER_CLUSTER: ClusterId = ClusterId([0xc2; 16]);

fn paths(files: &Files) -> PeerFiles<'_> {
    PeerFiles {
        certificate: &files.certificate,
        key: &files.key,
        ca: &files.authority,
    }
}

fn broker(number: u32) -> PeerName {
    PeerName {
        broker: BrokerId(number),
        cluster: CLUSTER,
    }
}

fn identity(ca: &CertificateAuthority, name: PeerName) -> PeerIdentity {
    PeerIdentity::from_files(paths(&ca.broker(name)), name).unwrap()
}

/// A broker that reports the authenticated peer of each connection.
struct StubBroker {
    addr: SocketAddr,
    callers: flume::Receiver<Option<PeerName>>,
    stop: flume::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl StubBroker {
    fn start(identity: ServerIdentity) -> Self {
        let (sender, callers) = flume::unbounded();
        let (stop, stopped) = flume::bounded(1);
        let group = bind_group(
            (Ipv4Addr::LOCALHOST, 0).into(),
            support::shards(1),
            &SocketOptions::default(),
        );
        let SocketGroup { addr, sockets, .. } = group.unwrap();
        let serve = move || async move {
            let endpoint = ShardEndpoint::start(EndpointOptions {
                socket: sockets.into_iter().next().unwrap(),
                forwarding: Forwarding::between(support::shards(1)).remove(0),
                identity,
                transport: TransportLimits::broker(),
                limits: ConnectionLimits::default(),
                spin: Duration::ZERO,
            });
            let endpoint = endpoint.unwrap();
            let accepting = endpoint.clone();
            let accept = spawn(Class::Foreground, async move {
                while let Some(connection) = accepting.accept().await {
                    sender.send(authenticated_peer(&connection)).unwrap();
                    spawn(Class::Foreground, support::echo(connection)).detach();
                }
            });
            let _ = stopped.recv_async().await;
            endpoint
                .shut_down("the test is over", Duration::from_secs(1))
                .await;
            drop(accept);
        };
        let shard = support::start("called", serve);
        let thread = std::thread::spawn(move || shard.join().unwrap());
        Self {
            addr,
            callers,
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for StubBroker {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        self.thread.take().unwrap().join().unwrap();
    }
}

/// Connects as this broker, expecting that name. Returns the peer's verified name or the error.
fn connect(
    caller: &PeerIdentity,
    addr: SocketAddr,
    expected: PeerName,
) -> Result<Option<PeerName>, ConnectionError> {
    let mut config = ClientConfig::new(caller.client());
    config.transport_config(Arc::new(TransportLimits::peer().to_quinn()));
    support::ClientExecutor::run(move || async move {
        let bind = (Ipv4Addr::LOCALHOST, 0).into();
        let endpoint = millrace_net::outgoing_endpoint(bind, Duration::ZERO).unwrap();
        let connection = endpoint
            .connect(config, addr, &expected.to_string())
            .unwrap()
            .await?;
        // A rejected caller sees the error only when it sends data.
        let (mut send, mut receive) = connection.open_bi().await?;
        let exchange = async {
            send.write_chunk("hello".into()).await.ok()?;
            send.finish().ok()?;
            receive.read_chunk(usize::MAX).await.ok()?
        };
        match exchange.await {
            Some(echo) => {
                assert_eq!(echo, "hello");
                let verified_name = authenticated_peer(&connection);
                endpoint.close(b"").await;
                Ok(verified_name)
            }
            None => Err(connection.closed().await),
        }
    })
}

fn fault(outcome: Result<Option<PeerName>, ConnectionError>) -> PeerFault {
    let error = outcome.unwrap_err();
    PeerFault::from_error(&error).unwrap_or_else(|| panic!("not a certificate error: {error}"))
}

#[test]
fn two_brokers_authenticate_each_other() {
    let ca = CertificateAuthority::new("ours");
    let stub = StubBroker::start(identity(&ca, broker(2)).server().clone());
    let verified_name = connect(&identity(&ca, broker(1)), stub.addr, broker(2)).unwrap();
    assert_eq!(verified_name, Some(broker(2)));
    assert_eq!(stub.callers.recv().unwrap(), Some(broker(1)));
}

#[test]
fn a_client_without_a_certificate_is_not_a_peer() {
    let ca = CertificateAuthority::new("ours");
    let files = ca.broker(broker(2));
    let server = PeerIdentity::from_files(paths(&files), broker(2)).unwrap();
    let stub = StubBroker::start(server.server().clone());
    let (addr, trust) = (stub.addr, ca.file());
    support::ClientExecutor::run(move || async move {
        let endpoint = support::client(&trust);
        let connection = endpoint.connect(addr, "localhost").unwrap().await.unwrap();
        assert_eq!(support::echo_once(&connection, b"hello").await, b"hello");
        connection.close(0_u32.into(), b"");
        endpoint.wait_idle().await;
    });
    assert_eq!(stub.callers.recv().unwrap(), None);
}

#[test]
fn a_broker_of_another_ca_is_rejected_by_both_sides() {
    let (cluster_ca, foreign_ca) = (
        CertificateAuthority::new("ours"),
        CertificateAuthority::new("theirs"),
    );
    let stub = StubBroker::start(identity(&cluster_ca, broker(2)).server().clone());
    // The caller does not trust the server.
    let outcome = connect(&identity(&foreign_ca, broker(1)), stub.addr, broker(2));
    assert_eq!(fault(outcome), PeerFault::UnknownCa);
    // The caller trusts both CAs, but the server does not trust the caller.
    let mut files = foreign_ca.broker(broker(1));
    let ca_pems =
        [cluster_ca.file(), foreign_ca.file()].map(|file| std::fs::read_to_string(file).unwrap());
    files.authority = files.certificate.with_file_name("both.pem");
    std::fs::write(&files.authority, ca_pems.concat()).unwrap();
    let caller = PeerIdentity::from_files(paths(&files), broker(1)).unwrap();
    const UNKNOWN_CA: u8 = 48;
    let outcome = connect(&caller, stub.addr, broker(2));
    assert_eq!(fault(outcome), PeerFault::Rejected(UNKNOWN_CA));
    assert!(
        stub.callers.try_recv().is_err(),
        "no connection was accepted"
    );
}

#[test]
fn a_self_signed_broker_is_not_a_peer() {
    let ca = CertificateAuthority::new("ours");
    let standalone_dir = tempfile::tempdir().unwrap();
    let stub = StubBroker::start(ServerIdentity::in_data_dir(standalone_dir.path()).unwrap());
    let outcome = connect(&identity(&ca, broker(1)), stub.addr, broker(2));
    assert_eq!(fault(outcome), PeerFault::UnknownCa);
}

#[test]
fn a_peer_with_another_broker_or_cluster_id_is_rejected() {
    let ca = CertificateAuthority::new("ours");
    let stub = StubBroker::start(identity(&ca, broker(2)).server().clone());
    let caller = identity(&ca, broker(1));
    let other_cluster = PeerName {
        cluster: OTHER_CLUSTER,
        ..broker(2)
    };
    for expected in [broker(3), other_cluster] {
        let outcome = connect(&caller, stub.addr, expected);
        assert_eq!(fault(outcome), PeerFault::WrongBroker, "{expected}");
    }
}

#[test]
fn a_caller_from_another_cluster_is_identified() {
    let ca = CertificateAuthority::new("signs for two");
    let stub = StubBroker::start(identity(&ca, broker(2)).server().clone());
    let foreign = PeerName {
        cluster: OTHER_CLUSTER,
        ..broker(1)
    };
    connect(&identity(&ca, foreign), stub.addr, broker(2)).unwrap();
    assert_eq!(stub.callers.recv().unwrap(), Some(foreign));
}

#[test]
fn an_expired_certificate_is_rejected() {
    let ca = CertificateAuthority::new("ours");
    let old = ca.issue(&[broker(2)], Expiry::Past);
    let server = ServerIdentity::from_files(&old.certificate, &old.key).unwrap();
    let stub = StubBroker::start(server);
    let outcome = connect(&identity(&ca, broker(1)), stub.addr, broker(2));
    assert_eq!(fault(outcome), PeerFault::Expired);
}

#[test]
fn a_broker_does_not_start_with_a_certificate_that_its_peers_would_reject() {
    let (cluster_ca, foreign_ca) = (
        CertificateAuthority::new("ours"),
        CertificateAuthority::new("theirs"),
    );
    let load_error = |files: &Files| PeerIdentity::from_files(paths(files), broker(1)).unwrap_err();
    let mut foreign = foreign_ca.broker(broker(1));
    foreign.authority = cluster_ca.file();
    let error = load_error(&foreign).to_string();
    assert!(
        error.contains("UnknownIssuer") && error.contains("millctl certs"),
        "{error}"
    );

    let error = load_error(&cluster_ca.issue(&[broker(1)], Expiry::Past)).to_string();
    assert!(error.contains("expired"), "{error}");

    let error = load_error(&cluster_ca.broker(broker(2)));
    assert!(matches!(&error, TlsError::WrongBroker { .. }), "{error}");
    let error = error.to_string();
    assert!(
        error.contains("broker-1.") && error.contains("broker-2."),
        "{error}"
    );

    let error = load_error(&cluster_ca.issue(&[broker(1), broker(2)], Expiry::Future));
    assert!(
        matches!(&error, TlsError::WrongBroker { .. }),
        "a certificate with two broker names is rejected: {error}"
    );
    let error = load_error(&cluster_ca.issue(&[], Expiry::Future)).to_string();
    assert!(error.contains("of no broker"), "{error}");
    assert!(error.contains("ssl.keystore.location"), "{error}");

    let mut incomplete = cluster_ca.broker(broker(1));
    std::fs::write(incomplete.certificate.with_file_name("empty.pem"), "").unwrap();
    incomplete.authority = incomplete.certificate.with_file_name("empty.pem");
    let error = load_error(&incomplete).to_string();
    assert!(error.contains("empty.pem: no certificate"), "{error}");
}

#[test]
fn a_replaced_certificate_applies_to_new_connections() {
    let (old, new) = (
        CertificateAuthority::new("old"),
        CertificateAuthority::new("new"),
    );
    let server_identity = identity(&old, broker(2));
    let stub = StubBroker::start(server_identity.server().clone());
    let (caller, renewed) = (identity(&old, broker(1)), identity(&new, broker(1)));
    assert_eq!(
        connect(&caller, stub.addr, broker(2)).unwrap(),
        Some(broker(2))
    );
    assert!(
        connect(&renewed, stub.addr, broker(2)).is_err(),
        "the certificate is from another CA"
    );
    server_identity.replace(&identity(&new, broker(2)));
    assert!(
        connect(&caller, stub.addr, broker(2)).is_err(),
        "the server trusts only the new CA"
    );
    // All clones switch from the old certificate to the new one.
    let clone = caller.clone();
    caller.replace(&renewed);
    assert_eq!(
        connect(&clone, stub.addr, broker(2)).unwrap(),
        Some(broker(2))
    );
    let callers: Vec<_> = stub.callers.drain().collect();
    assert_eq!(callers.last(), Some(&Some(broker(1))));
}

fn derived(cluster: ClusterId, number: u32) -> PeerIdentity {
    PeerIdentity::derived(cluster, BrokerId(number)).unwrap()
}

#[test]
fn derived_identities_authenticate_the_brokers_of_one_cluster() {
    let stub = StubBroker::start(derived(CLUSTER, 2).server().clone());
    let caller = derived(CLUSTER, 1);
    let verified_name = connect(&caller, stub.addr, broker(2)).unwrap();
    assert_eq!(verified_name, Some(broker(2)));
    assert_eq!(stub.callers.recv().unwrap(), Some(broker(1)));
    let outcome = connect(&caller, stub.addr, broker(3));
    assert_eq!(fault(outcome), PeerFault::WrongBroker);
    let other_cluster = PeerName {
        cluster: OTHER_CLUSTER,
        ..broker(2)
    };
    for expected in [broker(2), other_cluster] {
        assert!(connect(&derived(OTHER_CLUSTER, 1), stub.addr, expected).is_err());
    }
    assert!(
        stub.callers.try_recv().is_err(),
        "no connection was accepted"
    );
    let fingerprint = |number| derived(CLUSTER, number).server().fingerprint();
    assert_eq!(fingerprint(2), fingerprint(2));
    assert_ne!(fingerprint(2), fingerprint(1));
}

#[test]
fn a_password_admits_only_brokers_that_have_it() {
    let identity = |number, password: &str| {
        PeerIdentity::from_password(broker(number), &Password::new(password)).unwrap()
    };
    let directory = tempfile::tempdir().unwrap();
    let client_facing = ServerIdentity::in_data_dir(directory.path()).unwrap();
    let stub = StubBroker::start(
        identity(2, "secret")
            .with_client_facing(&client_facing)
            .server()
            .clone(),
    );
    for caller in [identity(1, "other"), derived(CLUSTER, 1)] {
        let outcome = connect(&caller, stub.addr, broker(2));
        assert_eq!(fault(outcome), PeerFault::UnknownCa);
    }
    let (addr, trust) = (stub.addr, client_facing.certificate_path());
    support::ClientExecutor::run(move || async move {
        // The cluster id gets a caller only the certificate for clients, which lacks the name.
        let endpoint = support::client(&trust);
        let name = broker(2).to_string();
        let rejected = endpoint.connect(addr, &name).unwrap().await;
        let fault = PeerFault::from_error(&rejected.unwrap_err());
        assert_eq!(fault, Some(PeerFault::WrongBroker));
        endpoint.wait_idle().await;
    });
    assert!(
        stub.callers.try_recv().is_err(),
        "no connection was accepted"
    );
    let verified_name = connect(&identity(1, "secret"), stub.addr, broker(2)).unwrap();
    assert_eq!(verified_name, Some(broker(2)));
    assert_eq!(stub.callers.recv().unwrap(), Some(broker(1)));
}

/// The certificate for peers contains the cluster id, from which the keys are derived.
#[test]
fn a_derived_identity_presents_another_certificate_to_callers_without_the_cluster_id() {
    let directory = tempfile::tempdir().unwrap();
    let client_facing = ServerIdentity::in_data_dir(directory.path()).unwrap();
    let stub = StubBroker::start(
        derived(CLUSTER, 2)
            .with_client_facing(&client_facing)
            .server()
            .clone(),
    );
    let (addr, trust) = (stub.addr, client_facing.certificate_path());
    support::ClientExecutor::run(move || async move {
        let endpoint = support::client(&trust);
        let connection = endpoint.connect(addr, "localhost").unwrap().await.unwrap();
        assert_eq!(support::echo_once(&connection, b"hello").await, b"hello");
        connection.close(0_u32.into(), b"");
        let guess = PeerName {
            cluster: OTHER_CLUSTER,
            ..broker(2)
        };
        // The client trusts the certificate that it gets, which lacks only the name.
        let rejected = endpoint.connect(addr, &guess.to_string()).unwrap().await;
        let fault = PeerFault::from_error(&rejected.unwrap_err());
        assert_eq!(fault, Some(PeerFault::WrongBroker));
        endpoint.wait_idle().await;
    });
    assert_eq!(stub.callers.recv().unwrap(), None);
    connect(&derived(CLUSTER, 1), stub.addr, broker(2)).unwrap();
    assert_eq!(stub.callers.recv().unwrap(), Some(broker(1)));
}
