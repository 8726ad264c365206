//! Tests the responses of a standalone broker to requests that are meant for clusters.

use millrace_kafka::{
    AlterPartitionReassignmentsRequest, DescribeQuorumPartition, DescribeQuorumRequest,
    DescribeQuorumTopic, ElectLeadersRequest, FetchRequest, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, ListPartitionReassignmentsRequest,
    ReassignablePartition, ReassignableTopic, Response, UnregisterBrokerRequest,
};
use millrace_model::ErrorCode;

use crate::client::{FETCH, Kafka, batch, fetch_request, fetched, from, records};
use crate::rig::Rig;

fn start() -> (Rig, Kafka) {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    (rig, kafka)
}

#[test]
fn a_standalone_broker_is_a_quorum_of_one() {
    let (_rig, mut kafka) = start();
    let request = DescribeQuorumRequest {
        topics: vec![DescribeQuorumTopic {
            topic_name: "__cluster_metadata".to_owned(),
            partitions: vec![DescribeQuorumPartition { partition_index: 0 }],
        }],
    };
    let Response::DescribeQuorum(response) = kafka.call(2, request) else {
        panic!("unexpected response");
    };
    assert_eq!(response.error_code, 0, "{response:?}");
    let partition = &response.topics[0].partitions[0];
    assert_eq!(
        (partition.current_voters.len(), partition.observers.len()),
        (1, 0)
    );
    assert_eq!(partition.current_voters[0].replica_id, partition.leader_id);
    let broker_id = partition.leader_id;
    let Response::UnregisterBroker(response) = kafka.call(0, UnregisterBrokerRequest { broker_id })
    else {
        panic!("unexpected response");
    };
    assert_eq!(
        ErrorCode::from_i16(response.error_code),
        ErrorCode::InvalidRequest
    );
}

#[test]
fn reassignments_and_elections_change_nothing() {
    let (_rig, mut kafka) = start();
    let mut reassign = |replicas: Option<Vec<i32>>| {
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![ReassignableTopic {
                name: "t".to_owned(),
                partitions: vec![ReassignablePartition {
                    partition_index: 0,
                    replicas,
                }],
            }],
            ..Default::default()
        };
        let Response::AlterPartitionReassignments(response) = kafka.call(1, request) else {
            panic!("unexpected response");
        };
        ErrorCode::from_i16(response.responses[0].partitions[0].error_code)
    };
    assert_eq!(
        reassign(Some(vec![77])),
        ErrorCode::InvalidReplicaAssignment
    );
    assert_eq!(reassign(None), ErrorCode::NoReassignmentInProgress);
    let list_all = ListPartitionReassignmentsRequest::default();
    let Response::ListPartitionReassignments(response) = kafka.call(0, list_all) else {
        panic!("unexpected response");
    };
    assert_eq!((response.error_code, response.topics), (0, vec![]));
    for (election_type, code) in [(0, 0), (1, 0), (7, ErrorCode::InvalidRequest as i16)] {
        let request = ElectLeadersRequest {
            election_type,
            topic_partitions: None,
            ..Default::default()
        };
        let Response::ElectLeaders(response) = kafka.call(2, request) else {
            panic!("unexpected response");
        };
        assert_eq!(
            (response.error_code, response.replica_election_results),
            (code, vec![])
        );
    }
}

#[test]
fn a_standalone_broker_serves_every_rack() {
    let (_rig, mut kafka) = start();
    kafka.produce("t", 0, batch(&["a"]));
    let request = FetchRequest {
        rack_id: "somewhere".to_owned(),
        ..fetch_request("t", [(0, 0)])
    };
    let data = fetched(kafka.call(FETCH, request))
        .responses
        .remove(0)
        .partitions
        .remove(0);
    assert_eq!(data.preferred_read_replica, -1);
    assert_eq!(records(&data), from(0, &["a"]));
}

/// Kafka's reassignment tool removes any throttles that it may have set.
#[test]
fn an_unset_setting_can_be_deleted() {
    let (_rig, mut kafka) = start();
    let id = kafka.topic("t").partitions[0].leader_id.to_string();
    let mut alter = |kind, name: &str, setting: &str, operation, value: Option<&str>| {
        let request = IncrementalAlterConfigsRequest {
            resources: vec![IncrementalAlterConfigsResource {
                resource_type: kind,
                resource_name: name.to_owned(),
                configs: vec![IncrementalAlterableConfig {
                    name: setting.to_owned(),
                    config_operation: operation,
                    value: value.map(str::to_owned),
                }],
            }],
            validate_only: false,
        };
        let Response::IncrementalAlterConfigs(response) = kafka.call(1, request) else {
            panic!("unexpected response");
        };
        ErrorCode::from_i16(response.responses[0].error_code)
    };
    let (topic, broker) = (2, 4);
    let (set, reset) = (0, 1);
    let on_topic = "leader.replication.throttled.replicas";
    let on_broker = "leader.replication.throttled.rate";
    assert_eq!(alter(topic, "t", on_topic, reset, None), ErrorCode::None);
    assert_eq!(alter(broker, &id, on_broker, reset, None), ErrorCode::None);
    for (kind, name, setting, value) in [(topic, "t", on_topic, "*"), (broker, &id, on_broker, "1")]
    {
        assert_eq!(
            alter(kind, name, setting, set, Some(value)),
            ErrorCode::None
        );
        assert_eq!(alter(kind, name, setting, reset, None), ErrorCode::None);
    }
}
