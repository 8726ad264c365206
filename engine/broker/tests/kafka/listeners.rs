//! Tests named listeners: their addresses, protocols and limits.

mod certificates;
pub(crate) mod cluster;

use std::io::Write as _;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use millrace_engine::config::{KafkaListener, ListenerProtocol};
use millrace_engine::{Broker, StartError};
use millrace_kafka::MetadataRequest;
use millrace_testkit::poll::eventually;
use millrace_testkit::ports::{free_port, has_ipv6};

use crate::client::{Kafka, batch, metadata};
use crate::metrics::metric;
use crate::rig::Rig;

/// A host and a port.
type Address = (String, i32);

/// Returns a listener on a free port.
fn listener(name: &str, protocol: ListenerProtocol) -> KafkaListener {
    KafkaListener::new(name, protocol, vec![(Ipv4Addr::LOCALHOST, 0).into()])
}

/// Returns a plaintext listener on a free port, with this advertised address.
fn advertised(name: &str, host: &str, port: u16) -> KafkaListener {
    KafkaListener {
        advertised: Some((host.to_owned(), port)),
        ..listener(name, ListenerProtocol::Plaintext)
    }
}

fn start(listeners: Vec<KafkaListener>) -> Rig {
    Rig::start_with(|config| config.named_listeners = listeners)
}

fn connect(rig: &Rig, name: &str) -> Kafka {
    Kafka::connect(rig.broker().kafka_listener(name).unwrap())
}

/// Returns the brokers of a Metadata response, in the order of their ids.
fn brokers(kafka: &mut Kafka) -> Vec<Address> {
    let mut brokers = metadata(kafka.call(12, MetadataRequest::default())).brokers;
    brokers.sort_by_key(|broker| broker.node_id);
    brokers.into_iter().map(|it| (it.host, it.port)).collect()
}

/// Returns whether the broker answers a plaintext request.
fn is_served(kafka: &mut Kafka) -> bool {
    let (_, frame) = kafka.frame(12, &MetadataRequest::default().into());
    kafka.stream().write_all(&frame).is_ok() && kafka.receive_frame().is_ok()
}

#[test]
fn a_connection_keeps_its_listener_when_it_moves_to_another_shard() {
    let listeners = [("INSIDE", "kafka", 19092), ("OUTSIDE", "localhost", 9092)];
    let rig = Rig::start_with(|config| {
        config.num_partitions = 2.try_into().unwrap();
        let named = listeners.map(|(name, host, port)| advertised(name, host, port));
        config.named_listeners = named.to_vec();
    });
    assert_eq!(rig.broker().kafka(), rig.broker().kafka_listener("INSIDE"));
    for (name, host, port) in listeners {
        let moved = metric(&rig, "millrace_kafka_connections_moved");
        let mut kafka = connect(&rig, name);
        kafka.topic("t");
        // The two partitions belong to different shards.
        for partition in [0, 1, 0] {
            kafka.produce("t", partition, batch(&["x"]));
            assert_eq!(brokers(&mut kafka), [(host.to_owned(), port.into())]);
        }
        assert!(metric(&rig, "millrace_kafka_connections_moved") > moved);
    }
}

#[test]
fn an_empty_host_and_port_zero_are_filled_in() {
    let rig = start(vec![
        advertised("HOST", "", 9092),
        advertised("PORT", "kafka", 0),
        listener("NEITHER", ListenerProtocol::Plaintext),
    ]);
    let port = |name| i32::from(rig.broker().kafka_listener(name).unwrap().port());
    for (name, host, port) in [
        ("HOST", "127.0.0.1", 9092),
        ("PORT", "kafka", port("PORT")),
        ("NEITHER", "127.0.0.1", port("NEITHER")),
    ] {
        assert_eq!(brokers(&mut connect(&rig, name)), [(host.to_owned(), port)]);
    }
}

#[test]
fn an_ipv4_and_an_ipv6_listener_share_a_port() {
    if !has_ipv6() {
        return;
    }
    let port = free_port();
    let listener_on = |name, address: SocketAddr| KafkaListener {
        bind: vec![address],
        ..advertised(name, name, 1)
    };
    let _rig = start(vec![
        listener_on("V4", (Ipv4Addr::UNSPECIFIED, port).into()),
        listener_on("V6", (Ipv6Addr::UNSPECIFIED, port).into()),
    ]);
    let host = |address: SocketAddr| brokers(&mut Kafka::connect(address)).remove(0).0;
    assert_eq!(host((Ipv4Addr::LOCALHOST, port).into()), "V4");
    assert_eq!(host((Ipv6Addr::LOCALHOST, port).into()), "V6");
}

#[test]
fn a_port_in_use_is_reported_with_its_listener() {
    let occupied = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let mut rig = Rig::start();
    rig.shut_down();
    let mut config = rig.config().clone();
    config.named_listeners = vec![advertised("A", "a", 1), advertised("B", "b", 1)];
    config.named_listeners[1].bind = vec![occupied.local_addr().unwrap()];
    let error = Broker::start(config).unwrap_err();
    assert!(
        matches!(&error, StartError::Listener { name, .. } if name == "B"),
        "{error}"
    );
}

#[test]
fn the_connection_limit_of_a_listener_holds_across_shards_and_can_be_reloaded() {
    let limited = KafkaListener {
        max_connections: Some(3),
        ..advertised("LIMITED", "a", 1)
    };
    let rig = start(vec![advertised("OTHER", "b", 1), limited]);
    let served =
        |name| Some(connect(&rig, name)).and_then(|mut it| is_served(&mut it).then_some(it));
    let mut open: Vec<_> = (0..10).filter_map(|_| served("LIMITED")).collect();
    assert_eq!(open.len(), 3);
    assert!(served("OTHER").is_some());
    open.pop();
    eventually("a free slot", || {
        open.extend(served("LIMITED"));
        open.len() == 3
    });
    let mut config = rig.config().clone();
    config.named_listeners[1].max_connections = Some(5);
    rig.broker().reconfigure(&config);
    open.extend((0..10).filter_map(|_| served("LIMITED")));
    assert_eq!(open.len(), 5);
}

#[test]
fn connections_above_the_creation_rate_are_delayed_but_served() {
    let limited = KafkaListener {
        max_connection_creation_rate: Some(1),
        ..advertised("LIMITED", "a", 1)
    };
    let rig = start(vec![limited]);
    let started_at = Instant::now();
    let mut clients: Vec<_> = (0..11).map(|_| connect(&rig, "LIMITED")).collect();
    assert!(clients.iter_mut().all(is_served));
    // A lower bound holds on a machine of any speed.
    assert!(started_at.elapsed() >= Duration::from_millis(900));
}
