//! Tests that connections are routed to the shard in their connection id, with and without kernel
//! steering.

use crate::support;

use futures_lite::StreamExt;
use millrace_net::SocketOptions;
use millrace_net::tls::SERVER_NAME;
use millrace_testkit::poll::eventually_within;
use support::{Broker, BrokerOptions, ClientExecutor, Counts};

const SHARDS: u8 = 3;
const CONNECTIONS: u8 = 12;
const MESSAGES: usize = 20;

/// Opens connections to each shard in turn, each from a port of its own, and echoes on them.
fn echo_on_all_shards(broker: &Broker) -> Vec<Counts> {
    let (addr, trust) = (broker.addr(), broker.trust());
    ClientExecutor::run(move || async move {
        let clients = (0..CONNECTIONS).map(|nr| {
            let config = support::client_config_for(&trust, nr % SHARDS, SHARDS);
            let endpoint = support::client(&trust);
            async move {
                let connection = endpoint.connect_with(config, addr, SERVER_NAME).unwrap();
                let connection = connection.await.unwrap();
                for _ in 0..MESSAGES {
                    assert_eq!(support::echo_once(&connection, b"hello").await, b"hello");
                }
            }
        });
        futures_lite::stream::iter(clients)
            .then(|client| client)
            .collect::<Vec<_>>()
            .await;
    });
    (0..usize::from(SHARDS))
        .map(|shard| broker.counts(shard))
        .collect()
}

#[test]
fn the_kernel_steers_every_datagram() {
    let broker = Broker::start(SHARDS);
    for (shard, counts) in echo_on_all_shards(&broker).iter().enumerate() {
        assert_eq!(
            counts.accepted,
            u64::from(CONNECTIONS / SHARDS),
            "shard {shard}: {counts:?}"
        );
        assert_eq!(
            (counts.forwarded_in, counts.forwarded_out),
            (0, 0),
            "shard {shard}"
        );
        assert!(counts.received > 0);
    }
}

#[test]
fn unsteered_datagrams_are_forwarded() {
    let socket = SocketOptions {
        kernel_steering: false,
        ..SocketOptions::default()
    };
    let options = BrokerOptions {
        shards: SHARDS,
        socket,
        ..BrokerOptions::default()
    };
    let broker = Broker::with_options(options);
    let counts = echo_on_all_shards(&broker);
    for (shard, counts) in counts.iter().enumerate() {
        assert_eq!(
            counts.accepted,
            u64::from(CONNECTIONS / SHARDS),
            "shard {shard}: {counts:?}"
        );
        assert_eq!(counts.dropped_full, 0);
    }
    assert!(counts.iter().any(|it| it.forwarded_out > 0), "{counts:?}");
    // The datagrams that close the last connection may still be on their way.
    let sum = |count: fn(Counts) -> u64| {
        let shards = 0..usize::from(SHARDS);
        shards.map(|shard| count(broker.counts(shard))).sum::<u64>()
    };
    eventually_within(support::TIMEOUT, "all forwarded packets", || {
        sum(|it| it.forwarded_out) == sum(|it| it.forwarded_in)
    });
}
