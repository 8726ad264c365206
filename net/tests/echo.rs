//! Tests that 100 MB arrive intact over one stream between two executors, in packets as large as
//! the path allows.

use crate::support;

use std::sync::Arc;

use futures_lite::future;
use millrace_net::TransportLimits;
use millrace_net::tls::SERVER_NAME;
use support::{Broker, ClientExecutor};

const BYTES: usize = 100_000_000;
const CHUNK: usize = 1 << 20;
const MAX_MTU: u16 = millrace_wire::MAX_DATAGRAM_LEN;
/// The precision of MTU discovery, in bytes.
const SEARCH_STEP: u16 = 20;

#[test]
fn a_hundred_megabytes_are_echoed_unchanged() {
    let broker = Broker::start(1);
    let addr = broker.addr();
    let trust = broker.trust();
    let (sent, received, mtu) = ClientExecutor::run(move || async move {
        let endpoint = support::client(&trust);
        let connection = endpoint.connect(addr, SERVER_NAME).unwrap();
        let connection = connection.await.unwrap();
        let (mut send, mut receive) = connection.open_bi().await.unwrap();
        let sending = async {
            let mut sent = support::Checksum::default();
            for chunk in support::chunks(BYTES, CHUNK) {
                sent.update(&chunk);
                send.write_all(&chunk).await.unwrap();
            }
            send.finish().unwrap();
            sent
        };
        let receiving = async {
            let mut received = support::Checksum::default();
            while let Some(chunk) = receive.read_chunk(usize::MAX, true).await.unwrap() {
                received.update(&chunk.bytes);
            }
            received
        };
        let (sent, received) = future::zip(sending, receiving).await;
        (sent, received, connection.stats().path.current_mtu)
    });
    assert_eq!(received, sent);
    assert_eq!(received.len, BYTES as u64);
    assert!(
        (MAX_MTU - SEARCH_STEP..=MAX_MTU).contains(&mtu),
        "loopback carries the longest packets, and {mtu} bytes were found"
    );
}

#[test]
fn short_packets_are_echoed_unchanged() {
    let broker = Broker::start(1);
    let addr = broker.addr();
    let trust = broker.trust();
    let message = support::chunks(CHUNK / 2, CHUNK).next().unwrap();
    ClientExecutor::run(move || async move {
        let mut transport = TransportLimits::client().to_quinn();
        transport.mtu_discovery_config(None);
        let mut config = support::client_config(&trust);
        config.transport_config(Arc::new(transport));
        let connecting = support::client(&trust).connect_with(config, addr, SERVER_NAME);
        let connection = connecting.unwrap().await.unwrap();
        for _ in 0..20 {
            assert!(support::echo_once(&connection, &message).await == message);
        }
    });
}

#[test]
fn mtu_discovery_is_off_within_a_host() {
    let broker = Broker::start(1);
    let addr = broker.addr();
    let trust = broker.trust();
    let (mtu, received) = ClientExecutor::run(move || async move {
        let transport = TransportLimits::client().to_quinn_for(addr.ip());
        let mut config = support::client_config(&trust);
        config.transport_config(Arc::new(transport));
        let connecting = support::client(&trust).connect_with(config, addr, SERVER_NAME);
        let connection = connecting.unwrap().await.unwrap();
        for _ in 0..20 {
            assert_eq!(support::echo_once(&connection, b"hello").await, b"hello");
        }
        let stats = connection.stats();
        (stats.path.current_mtu, stats.udp_rx.bytes)
    });
    assert_eq!(mtu, MAX_MTU);
    assert!(
        received < u64::from(MAX_MTU),
        "the broker sent {received} bytes, more than its replies need"
    );
}
