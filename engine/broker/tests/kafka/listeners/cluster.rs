//! Tests that every response of a cluster names the addresses of the request's listener.
//!
//! Brokers 1 and 2 have the listeners `INSIDE` and `OUTSIDE`. Broker 3 has only `INSIDE`.

use millrace_engine::config::{Config, KafkaListener, Rack, ReplicaSelector, Voter, Voters};
use millrace_engine::{Broker, StartError};
use millrace_kafka::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest, DescribeClusterRequest,
    DescribeQuorumPartition, DescribeQuorumRequest, DescribeQuorumTopic,
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsTopicRequest, FetchRequest,
    FindCoordinatorRequest, MetadataRequest, Response,
};
use millrace_model::{BrokerId, ClusterId, ErrorCode};
use millrace_testkit::poll::eventually;
use millrace_testkit::ports::free_port;

use super::{Address, advertised, brokers, connect};
use crate::client::{
    FETCH, Kafka, batch, fetch_request, fetched, metadata, produce_request, produced,
};
use crate::rig::Rig;

fn address(name: &str, broker: i32) -> Address {
    (format!("{}-{broker}", name.to_lowercase()), 9000 + broker)
}

fn named_listener(name: &str, broker: i32) -> KafkaListener {
    let (host, port) = address(name, broker);
    advertised(name, &host, port.try_into().unwrap())
}

/// Returns voters on free ports.
fn voters(count: u32) -> Vec<Voter> {
    let voter = |broker| Voter {
        broker: BrokerId(broker),
        host: "127.0.0.1".to_owned(),
        port: free_port(),
    };
    (1..=count).map(voter).collect()
}

fn make_member(config: &mut Config, voters: &[Voter], voter: &Voter) {
    config.node_id = voter.broker.0;
    config.quic.set_port(voter.port);
    config.cluster_id = Some(ClusterId([0xc1; 16]));
    config.controller_quorum_voters = Voters(voters.to_vec());
    config.derives_peer_keys = true;
    config.broker_session_timeout.0 *= 20;
    config.replica_selector = ReplicaSelector::Rack;
    config.broker_rack = Rack(Some(format!("rack-{}", voter.broker)));
}

/// Starts a broker for each list of listeners, and waits until all know each other.
fn start<const N: usize>(listeners: [Vec<KafkaListener>; N]) -> Vec<Rig> {
    start_configured(N, |at, config| {
        config.named_listeners = listeners[at].clone()
    })
}

fn start_configured(count: usize, change: impl Fn(usize, &mut Config)) -> Vec<Rig> {
    let voters = voters(count.try_into().unwrap());
    let start = |(at, voter)| {
        Rig::start_with(|config| {
            make_member(config, &voters, voter);
            change(at, config);
        })
    };
    let rigs: Vec<_> = voters.iter().enumerate().map(start).collect();
    for rig in &rigs {
        let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
        eventually("all brokers", || brokers(&mut kafka).len() == count);
    }
    rigs
}

/// Starts three brokers with the default port, and waits until all know each other.
pub(crate) fn start_three(change: impl Fn(&mut Config)) -> Vec<Rig> {
    start_configured(3, |_, config| change(config))
}

/// Creates the topic `t`, whose first three partitions are led by brokers 1, 2 and 3.
fn create_topic(rigs: &[Rig]) {
    let replicas = [[1, 2], [2, 3], [3, 2], [1, 3]];
    let assignment = |(partition_index, ids): (i32, [i32; 2])| CreatableReplicaAssignment {
        partition_index,
        broker_ids: ids.to_vec(),
    };
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: "t".to_owned(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: (0..).zip(replicas).map(assignment).collect(),
            ..Default::default()
        }],
        timeout_ms: 60_000,
        ..Default::default()
    };
    let Response::CreateTopics(created) = connect(&rigs[0], "INSIDE").call(7, request) else {
        panic!("unexpected response");
    };
    assert_eq!(created.topics[0].error_code, 0, "{created:?}");
}

#[test]
fn responses_name_the_addresses_of_the_requests_listener() {
    let listeners = |broker| {
        vec![
            named_listener("INSIDE", broker),
            named_listener("OUTSIDE", broker),
        ]
    };
    let rigs = start([
        listeners(1),
        listeners(2),
        vec![named_listener("INSIDE", 3)],
    ]);
    create_topic(&rigs);
    for (name, last) in [("INSIDE", 3), ("OUTSIDE", 2)] {
        let expected: Vec<_> = (1..=last).map(|broker| address(name, broker)).collect();
        let kafka = &mut connect(&rigs[0], name);
        assert_eq!(brokers(kafka), expected);
        assert_eq!(described_brokers(kafka), expected);
        assert_eq!(quorum_nodes(kafka, name), expected);
        check_partitions(kafka, last);
        check_leader_hints(kafka, &expected);
        check_coordinators(kafka, &expected);
    }
    check_read_replicas(&rigs[0]);
}

fn described_brokers(kafka: &mut Kafka) -> Vec<Address> {
    let Response::DescribeCluster(cluster) = kafka.call(0, DescribeClusterRequest::default())
    else {
        panic!("unexpected response");
    };
    let brokers = cluster.brokers.into_iter();
    brokers.map(|it| (it.host, it.port)).collect()
}

fn quorum_nodes(kafka: &mut Kafka, name: &str) -> Vec<Address> {
    let request = DescribeQuorumRequest {
        topics: vec![DescribeQuorumTopic {
            topic_name: "__cluster_metadata".to_owned(),
            partitions: vec![DescribeQuorumPartition { partition_index: 0 }],
        }],
    };
    let Response::DescribeQuorum(mut quorum) = kafka.call(2, request) else {
        panic!("unexpected response");
    };
    quorum.nodes.sort_by_key(|node| node.node_id);
    let mut listeners: Vec<_> = (quorum.nodes.into_iter().flat_map(|it| it.listeners)).collect();
    listeners.retain(|listener| listener.name != "QUIC");
    assert!(listeners.iter().all(|it| it.name == name), "{listeners:?}");
    let listeners = listeners.into_iter();
    listeners.map(|it| (it.host, it.port.into())).collect()
}

/// Checks the partition that broker 3 leads. `last` is the last broker that has the listener.
fn check_partitions(kafka: &mut Kafka, last: i32) {
    let expected = |error: ErrorCode| match last {
        3 => (0, 3, vec![]),
        _ => (error as i16, -1, vec![3]),
    };
    for (version, error) in [
        (5, ErrorCode::LeaderNotAvailable),
        (6, ErrorCode::ListenerNotFound),
    ] {
        let all_topics = MetadataRequest {
            topics: None,
            ..Default::default()
        };
        let topics = metadata(kafka.call(version, all_topics)).topics;
        let topic = topics.iter().find(|it| it.name.as_deref() == Some("t"));
        let [first, _, it, _] = &topic.unwrap().partitions[..] else {
            panic!("{topic:?}");
        };
        assert_eq!((first.error_code, first.leader_id), (0, 1));
        let actual = (it.error_code, it.leader_id, it.offline_replicas.clone());
        assert_eq!(actual, expected(error));
    }
    let name = "t".to_owned();
    let request = DescribeTopicPartitionsRequest {
        topics: vec![DescribeTopicPartitionsTopicRequest { name }],
        response_partition_limit: 10,
        cursor: None,
    };
    let Response::DescribeTopicPartitions(described) = kafka.call(0, request) else {
        panic!("unexpected response");
    };
    let it = &described.topics[0].partitions[2];
    let actual = (it.error_code, it.leader_id, it.offline_replicas.clone());
    assert_eq!(actual, expected(ErrorCode::ListenerNotFound));
}

/// Sends requests for the other brokers' partitions to broker 1, which has no replica of them.
fn check_leader_hints(kafka: &mut Kafka, addresses: &[Address]) {
    let topic_id = kafka.topic("t").topic_id;
    for partition in [1, 2] {
        let expected = Vec::from_iter(addresses.get(partition as usize).cloned());
        let leader = expected.first().map_or(-1, |_| partition + 1);
        let request = produce_request(-1, "t", [(partition, Some(batch(&["x"])))]);
        let response = produced(kafka.call(10, request));
        let rejected = &response.responses[0].partition_responses[0];
        assert_eq!(rejected.current_leader.leader_id, leader);
        let hints = response.node_endpoints.into_iter();
        assert_eq!(Vec::from_iter(hints.map(|it| (it.host, it.port))), expected);
        let mut request = fetch_request("t", [(partition, 0)]);
        request.topics[0].topic_id = topic_id;
        let hints = fetched(kafka.call(16, request)).node_endpoints.into_iter();
        assert_eq!(Vec::from_iter(hints.map(|it| (it.host, it.port))), expected);
    }
}

fn check_coordinators(kafka: &mut Kafka, addresses: &[Address]) {
    let request = FindCoordinatorRequest {
        coordinator_keys: (0..200).map(|group| format!("group-{group}")).collect(),
        ..Default::default()
    };
    eventually("coordinators on all brokers", || {
        let Response::FindCoordinator(found) = kafka.call(4, request.clone()) else {
            panic!("unexpected response");
        };
        let (found, missing): (Vec<_>, Vec<_>) =
            (found.coordinators.into_iter()).partition(|it| it.error_code == 0);
        let unavailable = ErrorCode::CoordinatorNotAvailable as i16;
        assert!(missing.iter().all(|it| it.error_code == unavailable));
        let mut found: Vec<_> = found.into_iter().map(|it| (it.host, it.port)).collect();
        found.sort();
        found.dedup();
        assert!(found.iter().all(|it| addresses.contains(it)), "{found:?}");
        found == addresses && missing.is_empty() == (addresses.len() == 3)
    });
}

fn check_read_replicas(leader: &Rig) {
    let preferred = |name, partition, rack: i32| {
        let request = FetchRequest {
            rack_id: format!("rack-{rack}"),
            max_wait_ms: 0,
            ..fetch_request("t", [(partition, 0)])
        };
        let response = fetched(connect(leader, name).call(FETCH, request));
        response.responses[0].partitions[0].preferred_read_replica
    };
    eventually("a replica in rack 3", || preferred("INSIDE", 3, 3) == 3);
    eventually("a replica in rack 2", || preferred("OUTSIDE", 0, 2) == 2);
    assert_eq!(preferred("OUTSIDE", 3, 3), -1);
}

#[test]
fn brokers_with_and_without_named_listeners_form_a_cluster() {
    // The second name is also that of the default port's endpoint.
    let rigs = start([
        vec![named_listener("INSIDE", 1), named_listener("KAFKA", 1)],
        Vec::new(),
    ]);
    let default = rigs[1].broker().kafka().unwrap();
    let second = ("127.0.0.1".to_owned(), i32::from(default.port()));
    for name in ["INSIDE", "KAFKA"] {
        let expected = [address(name, 1), second.clone()];
        assert_eq!(brokers(&mut connect(&rigs[0], name)), expected);
    }
    let expected = [address("INSIDE", 1), second];
    assert_eq!(brokers(&mut Kafka::connect(default)), expected);
}

#[test]
fn more_listeners_than_the_metadata_holds_prevent_the_start() {
    let mut rig = Rig::start();
    rig.shut_down();
    let (mut config, voters) = (rig.config().clone(), voters(1));
    config.data_dir.set_file_name("member");
    make_member(&mut config, &voters, &voters[0]);
    config.named_listeners = (0..15)
        .map(|at| named_listener(&format!("L{at}"), 1))
        .collect();
    let error = Broker::start(config.clone()).unwrap_err();
    assert!(matches!(error, StartError::Registration(_)), "{error}");
    config.named_listeners.pop();
    let broker = Broker::start(config).unwrap();
    let mut kafka = Kafka::connect(broker.kafka_listener("L13").unwrap());
    assert_eq!(brokers(&mut kafka), [address("L13", 1)]);
}
