//! Tests follower fetching and cluster administration on three real brokers in three racks, with
//! Kafka and native clients.

use std::time::Duration;

use millrace_kafka::*;
use millrace_model::{ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence};
use millrace_testkit::client;
use millrace_testkit::poll::eventually;

use super::rig::Cluster;

const TOPIC: &str = "orders";

/// A version with a rack, and the last without.
const WITH_RACK: i16 = 12;
const WITHOUT_RACK: i16 = 10;

fn fetch(cluster: &Cluster, broker: usize, version: i16, rack: &str, offset: i64) -> PartitionData {
    let request = FetchRequest {
        max_wait_ms: 100,
        ..client::fetch_request(TOPIC, [(0, offset)])
    };
    fetch_with(cluster, broker, version, rack, request)
}

fn fetch_with(
    cluster: &Cluster,
    broker: usize,
    version: i16,
    rack: &str,
    request: FetchRequest,
) -> PartitionData {
    let request = FetchRequest {
        rack_id: rack.to_owned(),
        ..request
    };
    let mut fetched = client::fetched(cluster.connect(broker).call(version, request));
    fetched.responses.remove(0).partitions.remove(0)
}

fn assert_code(data: &PartitionData, code: ErrorCode) {
    assert_eq!(ErrorCode::from_i16(data.error_code), code, "{data:?}");
}

#[test]
fn consumers_read_from_a_follower_in_their_rack() {
    let cluster = Cluster::start();
    cluster.create(TOPIC, &[1, 2, 3]);
    for value in ["a", "b", "c"] {
        cluster
            .connect(1)
            .produce(TOPIC, 0, client::batch(&[value]));
    }

    // The leader redirects a client that sends its rack and supports redirection.
    let redirect = fetch(&cluster, 1, WITH_RACK, "rack-2", 0);
    assert_code(&redirect, ErrorCode::None);
    assert_eq!(
        (redirect.preferred_read_replica, redirect.records.len()),
        (2, 0)
    );
    for (version, rack) in [
        (WITH_RACK, ""),
        (WITH_RACK, "rack-1"),
        (WITH_RACK, "rack-9"),
        (WITHOUT_RACK, "rack-2"),
    ] {
        let served = fetch(&cluster, 1, version, rack, 0);
        assert_code(&served, ErrorCode::None);
        assert_eq!(served.preferred_read_replica, -1, "{version} {rack}");
        assert_eq!(client::records(&served), client::from(0, &["a", "b", "c"]));
    }

    // The follower serves only records that it knows to be committed.
    let served = eventually("the follower's high watermark", || {
        let served = fetch(&cluster, 2, WITH_RACK, "rack-2", 0);
        assert_code(&served, ErrorCode::None);
        (served.high_watermark == 3).then_some(served)
    });
    assert_eq!(client::records(&served), client::from(0, &["a", "b", "c"]));
    assert_code(
        &fetch(&cluster, 2, WITH_RACK, "rack-2", 4),
        ErrorCode::OffsetNotAvailable,
    );
    assert_code(
        &fetch(&cluster, 1, WITH_RACK, "rack-1", 4),
        ErrorCode::OffsetOutOfRange,
    );
    assert_code(
        &fetch(&cluster, 2, WITHOUT_RACK, "", 0),
        ErrorCode::NotLeaderOrFollower,
    );
    let mut later = client::fetch_request(TOPIC, [(0, 0)]);
    later.topics[0].partitions[0].current_leader_epoch = 1_000;
    let later = fetch_with(&cluster, 2, WITH_RACK, "rack-2", later);
    assert_code(&later, ErrorCode::UnknownLeaderEpoch);

    // A fetch that waits at the follower ends when its high watermark rises.
    let waiting = client::fetch_request(TOPIC, [(0, 3)]);
    std::thread::scope(|threads| {
        let waiting =
            threads.spawn(|| fetch_with(&cluster, 2, WITH_RACK, "rack-2", waiting.clone()));
        cluster.connect(1).produce(TOPIC, 0, client::batch(&["d"]));
        let woken = waiting.join().unwrap();
        assert_eq!(client::records(&woken), client::from(3, &["d"]));
    });
    assert!(cluster.metric(2, "millrace_consumed_records_as_follower_total") >= 4);
    assert_eq!(
        cluster.metric(1, "millrace_consumed_records_as_follower_total"),
        0
    );

    // A lagging follower serves no fetches and gets no redirects.
    cluster.signal(3, "-STOP");
    eventually("a stopped broker out of sync", || {
        cluster.partition(1, TOPIC).isr_nodes == [1, 2]
    });
    cluster.signal(3, "-CONT");
    let from_leader = fetch(&cluster, 1, WITH_RACK, "rack-9", 0);
    assert_eq!(client::records(&from_leader).len(), 4);
    eventually("the follower back in its rack", || {
        let redirect = fetch(&cluster, 1, WITH_RACK, "rack-3", 0);
        redirect.preferred_read_replica == 3
    });
    cluster.signal(3, "-KILL");
    eventually("the leader serving the rack of a dead broker", || {
        let served = fetch(&cluster, 1, WITH_RACK, "rack-3", 0);
        served.preferred_read_replica == -1 && !served.records.is_empty()
    });
    let dead = cluster.partition(1, TOPIC);
    assert_eq!(
        (dead.replica_nodes, dead.isr_nodes, dead.offline_replicas),
        (vec![1, 2, 3], vec![1, 2], vec![3])
    );
}

#[test]
fn pipelined_batches_wait_for_the_retry_of_a_rejected_batch() {
    let cluster = Cluster::start();
    cluster.create(TOPIC, &[1, 2]);
    let mut kafka = cluster.connect(1);
    let mut send = |producer, sequence| {
        let stamp = ProducerStamp {
            id: ProducerId(producer),
            epoch: ProducerEpoch(0),
            base_sequence: Sequence(sequence),
        };
        let batch = client::stamped(&["x"], stamp);
        let request = client::produce_request(-1, TOPIC, [(0, Some(batch))]);
        let stored = client::single_result(kafka.call(client::PRODUCE, request));
        (ErrorCode::from_i16(stored.error_code), stored.base_offset)
    };
    let (known, unknown) = (5, 6);
    assert_eq!(send(known, 0), (ErrorCode::None, 0));
    cluster.signal(2, "-STOP");
    eventually("a stopped broker out of sync", || {
        cluster.partition(1, TOPIC).isr_nodes == [1]
    });
    let rejected = (ErrorCode::NotEnoughReplicas, -1);
    assert_eq!((send(known, 1), send(unknown, 0)), (rejected, rejected));
    cluster.signal(2, "-CONT");
    eventually("the broker back in sync", || {
        cluster.partition(1, TOPIC).isr_nodes == [1, 2]
    });
    // A pipelining client has sent these requests before it sees the rejection.
    assert_eq!((send(known, 2), send(unknown, 1)), (rejected, rejected));
    let stored = [(known, 1), (known, 2), (unknown, 0), (unknown, 1)];
    let stored = stored.map(|(producer, sequence)| send(producer, sequence));
    assert_eq!(stored, [1, 2, 3, 4].map(|offset| (ErrorCode::None, offset)));
}

#[test]
fn the_native_consumer_reads_in_its_rack_and_falls_back() {
    let cluster = Cluster::start();
    cluster.create(TOPIC, &[1, 2, 3]);
    let produce = |value: &str| {
        cluster
            .connect(1)
            .produce(TOPIC, 0, client::batch(&[value]));
    };
    produce("a");
    let mut consumer = cluster.consume(&[TOPIC, "--rack", "rack-2", "--follow", "--count", "3"]);
    assert_eq!(consumer.line(), "a");
    produce("b");
    assert_eq!(consumer.line(), "b");
    assert_eq!(
        cluster.metric(2, "millrace_consumed_records_as_follower_total"),
        2
    );
    cluster.signal(2, "-KILL");
    eventually("a dead broker out of sync", || {
        cluster.partition(1, TOPIC).isr_nodes == [1, 3]
    });
    produce("c");
    assert_eq!(consumer.line(), "c");
}

/// KIP-951: the client switches to the new leader without a Metadata request.
#[test]
fn the_load_generator_follows_leaders() {
    let cluster = Cluster::start();
    // Leaders and followers on every broker.
    let load =
        cluster.load("e2e --partitions 3 --replicas 3 --producers 3 --rate 300 --count 1200");
    std::thread::sleep(Duration::from_secs(2));
    cluster.signal(3, "-TERM");
    let output = load.wait_with_output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let lost = &report["lost"];
    for counter in ["unanswered", "undelivered", "unsent"] {
        assert_eq!(lost[counter], 0, "{counter}: {lost}");
    }
    assert_eq!(report["errors"], serde_json::json!({}));
    assert_eq!(report["records"], 1200);
}

#[test]
fn a_rejection_by_a_follower_names_the_leader() {
    let cluster = Cluster::start();
    cluster.create(TOPIC, &[1, 2, 3]);
    let leader = cluster.partition(2, TOPIC);
    let reported = (leader.leader_id, leader.leader_epoch);
    assert_eq!(reported.0, 1);

    let produce = |version| {
        let request = client::produce_request(-1, TOPIC, [(0, Some(client::batch(&["a"])))]);
        let mut response = client::produced(cluster.connect(2).call(version, request));
        let rejected = response.responses.remove(0).partition_responses.remove(0);
        let code = ErrorCode::from_i16(rejected.error_code);
        assert_eq!(code, ErrorCode::NotLeaderOrFollower);
        let endpoints = response.node_endpoints.iter();
        let endpoints: Vec<_> = endpoints.map(|node| (node.node_id, node.port)).collect();
        let leader = rejected.current_leader;
        (endpoints, (leader.leader_id, leader.leader_epoch))
    };
    let expected_endpoints = vec![(1, cluster.kafka_port(1))];
    assert_eq!(produce(10), (expected_endpoints, reported));
    assert_eq!(
        produce(9),
        (vec![], (-1, -1)),
        "version 9 has no leader hint fields"
    );

    // A leader elected since the client's last request reports its own epoch.
    let order = reassign(&cluster, TOPIC, Some(&[2, 1, 3]), false);
    assert_eq!(order, ErrorCode::None);
    elect(&cluster, 0, Some(&[(TOPIC, 0)]));
    let reported = eventually("another leader", || {
        let now = cluster.partition(2, TOPIC);
        (now.leader_id == 2).then_some((2, now.leader_epoch))
    });
    let mut request = client::fetch_request(TOPIC, [(0, 0)]);
    request.topics[0].topic_id = cluster.connect(2).topic(TOPIC).topic_id;
    request.topics[0].partitions[0].current_leader_epoch = reported.1 - 1;
    let response = client::fetched(cluster.connect(2).call(16, request));
    let rejected = &response.responses[0].partitions[0];
    assert_code(rejected, ErrorCode::FencedLeaderEpoch);
    let leader = &rejected.current_leader;
    assert_eq!((leader.leader_id, leader.leader_epoch), reported);
    let endpoints = response.node_endpoints.iter();
    let endpoints: Vec<_> = endpoints.map(|node| (node.node_id, node.port)).collect();
    assert_eq!(endpoints, [(2, cluster.kafka_port(2))]);
}

/// Reassigns one partition and returns its result.
fn reassign(
    cluster: &Cluster,
    topic: &str,
    replicas: Option<&[i32]>,
    may_resize: bool,
) -> ErrorCode {
    let request = AlterPartitionReassignmentsRequest {
        allow_replication_factor_change: may_resize,
        topics: vec![ReassignableTopic {
            name: topic.to_owned(),
            partitions: vec![ReassignablePartition {
                partition_index: 0,
                replicas: replicas.map(<[i32]>::to_vec),
            }],
        }],
        ..Default::default()
    };
    let Response::AlterPartitionReassignments(response) = cluster.connect(2).call(1, request)
    else {
        panic!("unexpected response");
    };
    assert_eq!(response.error_code, 0);
    ErrorCode::from_i16(response.responses[0].partitions[0].error_code)
}

fn ongoing_reassignments(cluster: &Cluster) -> Vec<OngoingTopicReassignment> {
    let request = ListPartitionReassignmentsRequest::default();
    let Response::ListPartitionReassignments(response) = cluster.connect(1).call(0, request) else {
        panic!("unexpected response");
    };
    assert_eq!(response.error_code, 0);
    response.topics
}

/// Requests an election and returns the error codes of the reported partitions.
fn elect(cluster: &Cluster, kind: i8, topics: Option<&[(&str, i32)]>) -> Vec<ErrorCode> {
    let topic = |(topic, partition): &(&str, i32)| ElectLeadersTopicPartitions {
        topic: (*topic).to_owned(),
        partitions: vec![*partition],
    };
    let request = ElectLeadersRequest {
        election_type: kind,
        topic_partitions: topics.map(|topics| topics.iter().map(topic).collect()),
        ..Default::default()
    };
    let Response::ElectLeaders(response) = cluster.connect(3).call(2, request) else {
        panic!("unexpected response");
    };
    assert_eq!(response.error_code, 0);
    let results = response.replica_election_results.iter();
    let results = results.flat_map(|topic| &topic.partition_result);
    results
        .map(|result| ErrorCode::from_i16(result.error_code))
        .collect()
}

fn unregister(cluster: &Cluster, broker_id: i32) -> ErrorCode {
    let request = UnregisterBrokerRequest { broker_id };
    let Response::UnregisterBroker(response) = cluster.connect(1).call(0, request) else {
        panic!("unexpected response");
    };
    ErrorCode::from_i16(response.error_code)
}

#[test]
fn a_cluster_is_administered_through_kafka_requests() {
    let cluster = Cluster::start();
    cluster.create(TOPIC, &[1, 2, 3]);

    // Reordering the same brokers completes immediately. The leader stays until an election.
    assert_eq!(
        reassign(&cluster, TOPIC, Some(&[2, 1]), false),
        ErrorCode::InvalidReplicationFactor
    );
    for invalid in [&[2, 9][..], &[], &[1, 1], &[-1]] {
        let rejected = reassign(&cluster, TOPIC, Some(invalid), true);
        assert_eq!(rejected, ErrorCode::InvalidReplicaAssignment, "{invalid:?}");
    }
    assert_eq!(
        reassign(&cluster, TOPIC, None, true),
        ErrorCode::NoReassignmentInProgress
    );
    assert_eq!(
        reassign(&cluster, "none", None, true),
        ErrorCode::UnknownTopicOrPartition
    );
    assert_eq!(
        reassign(&cluster, TOPIC, Some(&[2, 1, 3]), false),
        ErrorCode::None
    );
    let elected = elect(&cluster, 0, Some(&[(TOPIC, 0)]));
    // Automatic leader balancing may have run first.
    assert!(
        [[ErrorCode::None], [ErrorCode::ElectionNotNeeded]].contains(&elected.try_into().unwrap())
    );
    eventually("the preferred leader", || {
        cluster.partition(1, TOPIC).leader_id == 2
    });
    let repeated = elect(&cluster, 0, Some(&[(TOPIC, 0), (TOPIC, 7), ("none", 0)]));
    let unknown = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(repeated, [ErrorCode::ElectionNotNeeded, unknown, unknown]);
    assert_eq!(elect(&cluster, 0, None), []);
    assert_eq!(
        elect(&cluster, 1, Some(&[(TOPIC, 0)])),
        [ErrorCode::ElectionNotNeeded]
    );

    check_quorum(&cluster);
    check_features(&cluster);

    // A reassignment to a dead broker continues until it is cancelled.
    assert_eq!(
        reassign(&cluster, TOPIC, Some(&[2, 1]), true),
        ErrorCode::None
    );
    eventually("the end of a move", || {
        ongoing_reassignments(&cluster).is_empty()
    });
    assert_eq!(cluster.partition(3, TOPIC).replica_nodes, [2, 1]);
    assert_eq!(unregister(&cluster, 3), ErrorCode::InvalidRequest);
    assert_eq!(unregister(&cluster, 9), ErrorCode::BrokerIdNotRegistered);
    cluster.signal(3, "-KILL");
    eventually("a dead broker fenced", || cluster.is_fenced(3));
    assert_eq!(
        reassign(&cluster, TOPIC, Some(&[2, 3]), true),
        ErrorCode::None
    );
    // The request went to a different broker than the one that reports it.
    let moving = eventually("a move", || ongoing_reassignments(&cluster).pop());
    let [moving] = &moving.partitions[..] else {
        panic!("{moving:?}");
    };
    assert_eq!(
        (&moving.adding_replicas[..], &moving.removing_replicas[..]),
        (&[3][..], &[1][..])
    );
    assert_eq!(
        unregister(&cluster, 3),
        ErrorCode::InvalidRequest,
        "the broker still hosts a replica"
    );
    assert_eq!(reassign(&cluster, TOPIC, None, true), ErrorCode::None);
    eventually("a cancelled reassignment", || {
        ongoing_reassignments(&cluster).is_empty()
    });
    assert_eq!(unregister(&cluster, 3), ErrorCode::None);
    eventually("the removal of the broker", || {
        let brokers = cluster.known_brokers(1, true);
        brokers
            .iter()
            .map(|broker| broker.broker_id)
            .collect::<Vec<_>>()
            == [1, 2]
    });
}

/// Checks that every broker reports the leader's view of the quorum.
fn check_quorum(cluster: &Cluster) {
    let send = |broker, topic: &str| {
        let request = DescribeQuorumRequest {
            topics: vec![DescribeQuorumTopic {
                topic_name: topic.to_owned(),
                partitions: vec![DescribeQuorumPartition { partition_index: 0 }],
            }],
        };
        let Response::DescribeQuorum(response) = cluster.connect(broker).call(2, request) else {
            panic!("unexpected response");
        };
        assert_eq!(response.error_code, 0, "{response:?}");
        response
    };
    let response: Vec<_> = (1..=3)
        .map(|broker| send(broker, "__cluster_metadata"))
        .collect();
    for response in &response {
        let partition = &response.topics[0].partitions[0];
        assert_eq!(partition.error_code, 0);
        let voters: Vec<i32> = partition
            .current_voters
            .iter()
            .map(|voter| voter.replica_id)
            .collect();
        assert_eq!((voters, partition.observers.len()), (vec![1, 2, 3], 0));
        let leader = partition
            .current_voters
            .iter()
            .find(|voter| voter.replica_id == partition.leader_id);
        let leader = leader.unwrap();
        assert!(partition.high_watermark > 0 && leader.log_end_offset >= partition.high_watermark);
        assert!(leader.last_caught_up_timestamp > 0);
        let first = &response.nodes[0].listeners;
        assert!(
            first
                .iter()
                .any(|listener| i32::from(listener.port) == cluster.kafka_port(1))
        );
    }
    let leaders = response
        .iter()
        .map(|response| response.topics[0].partitions[0].leader_id);
    let mut leaders: Vec<i32> = leaders.collect();
    leaders.dedup();
    assert_eq!(leaders.len(), 1, "no election meanwhile: {leaders:?}");
    let other = send(1, TOPIC);
    let code = other.topics[0].partitions[0].error_code;
    assert_eq!(
        ErrorCode::from_i16(code),
        ErrorCode::UnknownTopicOrPartition
    );
}

fn check_features(cluster: &Cluster) {
    let request = ApiVersionsRequest {
        client_software_name: "test".to_owned(),
        client_software_version: "1".to_owned(),
        ..Default::default()
    };
    let Response::ApiVersions(response) = cluster.connect(1).call(4, request) else {
        panic!("unexpected response");
    };
    let level = response.finalized_features[0].max_version_level;
    assert_eq!(
        response.finalized_features[0].name,
        response.supported_features[0].name
    );
    assert!(response.finalized_features_epoch > 0 && level >= 1);
    let update = |version, feature: &str, max_version_level| {
        let request = UpdateFeaturesRequest {
            feature_updates: vec![FeatureUpdateKey {
                feature: feature.to_owned(),
                max_version_level,
                ..Default::default()
            }],
            ..Default::default()
        };
        let Response::UpdateFeatures(response) = cluster.connect(2).call(version, request) else {
            panic!("unexpected response");
        };
        let feature_result = response
            .results
            .first()
            .map(|result| ErrorCode::from_i16(result.error_code));
        (ErrorCode::from_i16(response.error_code), feature_result)
    };
    let feature_name = &response.supported_features[0].name;
    assert_eq!(
        update(1, feature_name, level),
        (ErrorCode::None, Some(ErrorCode::None))
    );
    assert_eq!(update(2, feature_name, level), (ErrorCode::None, None));
    assert_eq!(
        update(2, feature_name, 99),
        (ErrorCode::FeatureUpdateFailed, None)
    );
    let unknown = Some(ErrorCode::InvalidUpdateVersion);
    assert_eq!(
        update(1, "metadata.version", 20),
        (ErrorCode::InvalidUpdateVersion, unknown)
    );
}
