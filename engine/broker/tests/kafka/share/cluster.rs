//! Tests share consumers of a topic that several brokers lead.

use millrace_kafka::*;
use millrace_model::ErrorCode;

use super::consumer::*;
use crate::client::batch;
use crate::listeners::cluster::start_three;
use crate::logins::connect;
use crate::rig::Rig;

/// Starts three brokers. Broker 1 leads partition 0 of `t`, and broker 2 leads partition 1.
fn start_cluster() -> Vec<Rig> {
    let rigs = start_three(|config| config.offsets_topic_num_partitions = 1.try_into().unwrap());
    let assignments = (0..)
        .zip([vec![1, 2], vec![2, 3]])
        .map(|(partition_index, broker_ids)| CreatableReplicaAssignment {
            partition_index,
            broker_ids,
        });
    let topic = CreatableTopic {
        name: "t".to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: assignments.collect(),
        ..Default::default()
    };
    connect(&rigs[0]).call(
        7,
        CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 60_000,
            ..Default::default()
        },
    );
    reset(&rigs, "g", "t", 2);
    rigs
}

#[test]
fn a_client_that_fetches_from_one_broker_at_a_time_is_not_kept_waiting() {
    let rigs = start_cluster();
    let mut a = ShareConsumer::new(&rigs[0], "a", &[0]);
    // This is longer than the socket's timeout.
    a.next.max_wait_ms = 60_000;
    for (version, mode) in [(1, 0), (2, 1)] {
        (a.version, a.next.share_acquire_mode) = (version, mode);
        assert_eq!(acquired(&a.fetch()), []);
    }
}

#[test]
fn a_waiting_fetch_learns_the_new_leader_and_the_old_one_confirms_nothing() {
    let rigs = start_cluster();
    let mut admin = connect(&rigs[0]);
    admin.produce("t", 0, batch(&["accepted", "held"]));
    let mut a = ShareConsumer::new(&rigs[0], "a", &[0]);
    a.take(2);
    assert_eq!(a.acknowledge(0, &[(0, 0, &[ACCEPT])]), ErrorCode::None);
    (a.next.max_wait_ms, a.next.share_acquire_mode) = (60_000, 0);
    a.send_fetch();
    let topic = ReassignableTopic {
        name: "t".to_owned(),
        partitions: vec![ReassignablePartition {
            partition_index: 0,
            replicas: Some(vec![3, 2]),
        }],
    };
    admin.call(
        0,
        AlterPartitionReassignmentsRequest {
            topics: vec![topic],
            ..Default::default()
        },
    );
    let response = a.receive_fetch();
    let partition = partitions(&response)[0];
    assert_eq!(partition.error_code, ErrorCode::NotLeaderOrFollower as i16);
    assert_eq!(partition.current_leader.leader_id, 3);
    assert_eq!(
        response.node_endpoints[0].port,
        i32::from(rigs[2].broker().kafka().unwrap().port())
    );
    assert_eq!(
        a.acknowledge(0, &[(1, 1, &[ACCEPT])]),
        ErrorCode::NotLeaderOrFollower
    );
    assert_eq!(ShareConsumer::new(&rigs[2], "a", &[0]).take(1)[0].0, 1);
}
