//! Tests clusters of three that are configured as for Kafka, with a plaintext controller listener
//! and no certificates.

mod delays;
mod share_failover;
mod unequal_cores;

use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use millrace_kafka::{MetadataRequest, MetadataResponsePartition};
use millrace_testkit::client::{
    Kafka, batch, from, metadata, produce_request, records, single_result,
};
use millrace_testkit::poll::{eventually, eventually_within};
use millrace_testkit::ports::free_port;
use millrace_testkit::process::BrokerProcess;
use tempfile::TempDir;

use super::properties::launcher;

const CLUSTER_ID: &str = "AAECAwQFBgcICQoLDA0ODw";

/// The settings of every broker. Leases are long, so that only a probe can detect a kill in time.
const COMMON: &str = "default.replication.factor=3\nbroker.session.timeout.ms=120000\n";

/// The timeout for a change of the in-sync replicas. It is shorter than a lease.
const ISR_TIMEOUT: Duration = Duration::from_secs(60);

/// A broker's ID and ports.
struct Node {
    id: i32,
    internal_port: u16,
    external_port: u16,
    controller: u16,
    directory: TempDir,
}

fn nodes() -> [Node; 3] {
    [1, 2, 3].map(|id| Node {
        id,
        internal_port: free_port(),
        external_port: free_port(),
        controller: free_port(),
        directory: tempfile::tempdir().unwrap(),
    })
}

fn voters(nodes: &[Node; 3]) -> String {
    let voter = |node: &Node| format!("{}@localhost:{}", node.id, node.controller);
    nodes.each_ref().map(voter).join(",")
}

/// Starts a broker from a file that names one client listener.
fn start_from_properties(node: &Node, voters: &str, extra_properties: &str) -> BrokerProcess {
    launcher(
        1,
        node.directory.path(),
        &properties(node, voters, extra_properties),
    )
    .spawn()
}

fn properties(node: &Node, voters: &str, extra_properties: &str) -> String {
    let Node {
        id,
        external_port,
        controller,
        ..
    } = node;
    format!(
        "{COMMON}node.id={id}\nprocess.roles=broker,controller\ncluster.id={CLUSTER_ID}\n\
         listeners=PLAINTEXT://:{external_port},CONTROLLER://:{controller}\ncontroller.listener.names=CONTROLLER\n\
         controller.quorum.voters={voters}\n{extra_properties}"
    )
}

/// Starts a broker from the variables of Apache's image, with an inside and an outside listener.
fn start_from_variables(node: &Node, voters: &str) -> BrokerProcess {
    let Node {
        id,
        internal_port,
        external_port,
        controller,
        ..
    } = node;
    let protocols = "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT";
    let listeners = format!(
        "PLAINTEXT://:{internal_port},CONTROLLER://:{controller},PLAINTEXT_HOST://:{external_port}"
    );
    let advertised =
        format!("PLAINTEXT://localhost:{internal_port},PLAINTEXT_HOST://localhost:{external_port}");
    let variables = [
        ("CLUSTER_ID", CLUSTER_ID.to_owned()),
        ("KAFKA_NODE_ID", id.to_string()),
        ("KAFKA_PROCESS_ROLES", "broker,controller".to_owned()),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", voters.to_owned()),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER".to_owned()),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "PLAINTEXT".to_owned()),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", protocols.to_owned()),
        ("KAFKA_LISTENERS", listeners),
        ("KAFKA_ADVERTISED_LISTENERS", advertised),
    ];
    launcher(1, node.directory.path(), COMMON)
        .configure(|command| command.envs(variables))
        .spawn()
}

fn connect(node: &Node) -> Kafka {
    Kafka::connect((Ipv4Addr::LOCALHOST, node.external_port).into())
}

/// Waits until the test's partition has `in_sync` replicas in sync, including its leader.
fn partition(node: &Node, in_sync: usize) -> MetadataResponsePartition {
    eventually_within(ISR_TIMEOUT, "the in-sync replicas", || {
        let partition = connect(node).topic("t").partitions.pop()?;
        let isr = &partition.isr_nodes;
        (isr.len() == in_sync && isr.contains(&partition.leader_id)).then_some(partition)
    })
}

fn produce(leader: &Node, value: &str) {
    eventually("the acknowledgement", || {
        let request = produce_request(-1, "t", [(0, Some(batch(&[value])))]);
        single_result(connect(leader).call(9, request)).error_code == 0
    });
}

/// Forms a cluster, kills the leader of a partition, and starts it again.
fn assert_survives_kill(nodes: &[Node; 3], start: impl Fn(&Node) -> BrokerProcess) {
    let mut brokers = nodes.each_ref().map(&start);
    for broker in &mut brokers {
        broker.wait_for_ready();
    }
    eventually("three brokers", || {
        let response = metadata(connect(&nodes[0]).call(12, MetadataRequest::default()));
        response.brokers.len() == 3
    });
    let index = |id: i32| nodes.iter().position(|node| node.id == id).unwrap();
    let killed = index(partition(&nodes[0], 3).leader_id);
    produce(&nodes[killed], "before");

    brokers[killed].kill();
    let survivor = (killed + 1) % 3;
    let leader = eventually("a new leader", || {
        Some(index(partition(&nodes[survivor], 2).leader_id)).filter(|it| *it != killed)
    });
    produce(&nodes[leader], "after");
    let fetched = connect(&nodes[leader]).fetch("t", 0, 0);
    assert_eq!(records(&fetched), from(0, &["before", "after"]));

    // Only the killed broker is reported as gone. A broker that learns of the fencing before its next
    // probe reports nothing.
    let log = eventually("the report of the closed port", || {
        Some(brokers.each_ref().map(BrokerProcess::log).concat())
            .filter(|it| it.contains("port is closed"))
    });
    let killed_id = format!("broker={}", nodes[killed].id);
    let mut reports = log.lines().filter(|line| line.contains("port is closed"));
    assert!(reports.all(|line| line.contains(&killed_id)), "{log}");

    brokers[killed] = start(&nodes[killed]);
    partition(&nodes[survivor], 3);
}

#[test]
fn a_properties_file_forms_a_cluster() {
    let nodes = nodes();
    assert_survives_kill(&nodes, |node| {
        start_from_properties(node, &voters(&nodes), "")
    });
}

#[test]
fn the_variables_of_a_compose_file_form_a_cluster() {
    let nodes = nodes();
    assert_survives_kill(&nodes, |node| start_from_variables(node, &voters(&nodes)));
}

#[test]
fn a_kill_is_detected_although_the_advertised_listener_is_another_process() {
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = other.local_addr().unwrap().port();
    let advertised = format!("advertised.listeners=PLAINTEXT://localhost:{port}\n");
    let nodes = nodes();
    assert_survives_kill(&nodes, |node| {
        start_from_properties(node, &voters(&nodes), &advertised)
    });
}
