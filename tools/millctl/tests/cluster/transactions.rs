//! Tests transactions on three real brokers that pause, crash or hand over their partitions.

use millrace_kafka::*;
use millrace_model::{ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence};
use millrace_testkit::client::{self, Kafka};
use millrace_testkit::poll::eventually_within;
use millrace_testkit::transactional_producer::{
    COMMITTED, Flow, Producer, UNCOMMITTED, end_for, try_visible_values,
};

use super::rig::{Cluster, TIMEOUT};

pub(super) const GROUP: i8 = 0;
pub(super) const TRANSACTION: i8 = 1;

/// Asks a broker for the coordinator of a group or transactional id.
pub(super) fn coordinator(
    cluster: &Cluster,
    broker: usize,
    key_type: i8,
    key: &str,
) -> Option<usize> {
    let request = FindCoordinatorRequest {
        key_type,
        coordinator_keys: vec![key.to_owned()],
        ..Default::default()
    };
    let Response::FindCoordinator(response) = cluster.connect(broker).call(4, request) else {
        panic!("unexpected response");
    };
    let response = &response.coordinators[0];
    (response.error_code == 0).then(|| usize::try_from(response.node_id).unwrap())
}

/// Groups or transactional ids that this broker coordinates.
pub(super) fn names_at(
    cluster: &Cluster,
    broker: usize,
    key_type: i8,
    count: usize,
) -> Vec<String> {
    let names = (0..200).map(|number| format!("name-{number}"));
    let is_on_broker = |name: &String| {
        let found = eventually_within(TIMEOUT, "a coordinator", || {
            coordinator(cluster, broker, key_type, name)
        });
        found == broker
    };
    let found: Vec<String> = names.filter(is_on_broker).take(count).collect();
    assert_eq!(found.len(), count, "each broker coordinates some");
    found
}

fn name_at(cluster: &Cluster, broker: usize, key_type: i8) -> String {
    names_at(cluster, broker, key_type, 1).remove(0)
}

fn commit(kafka: &mut Kafka, group: &str, topic: &str, committed_offset: i64) -> ErrorCode {
    let request = OffsetCommitRequest {
        group_id: group.to_owned(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic {
            name: topic.to_owned(),
            partitions: vec![OffsetCommitRequestPartition {
                committed_offset,
                committed_leader_epoch: -1,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    match kafka.call(8, request) {
        Response::OffsetCommit(response) => {
            ErrorCode::from_i16(response.topics[0].partitions[0].error_code)
        }
        other => panic!("{other:?}"),
    }
}

fn stable_offsets(group: &str) -> OffsetFetchRequest {
    OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: group.to_owned(),
            member_epoch: -1,
            ..Default::default()
        }],
        require_stable: true,
        ..Default::default()
    }
}

/// A batch of an idempotent producer.
fn idempotent_batch(sequence: i32, topic: &str) -> ProduceRequest {
    let stamp = ProducerStamp {
        id: ProducerId(77),
        epoch: ProducerEpoch(0),
        base_sequence: Sequence(sequence),
    };
    client::produce_request(-1, topic, [(0, Some(client::stamped(&["x"], stamp)))])
}

/// A resumed broker handles the requests received during its pause before it learns of the changes.
#[test]
fn a_broker_unaware_of_its_replacement_returns_no_stale_state() {
    let cluster = Cluster::start();
    cluster.create("t", &[1, 2, 3]);
    let (group, id) = (
        name_at(&cluster, 1, GROUP),
        name_at(&cluster, 1, TRANSACTION),
    );
    let mut old = cluster.connect(1);
    assert_eq!(commit(&mut old, &group, "t", 1), ErrorCode::None);
    let mut producer = Producer::begin(&mut old, &id, Flow::Tv2);
    let stored = client::single_result(old.call(client::PRODUCE, idempotent_batch(0, "t")));
    assert_eq!(stored.error_code, 0);
    let (mut offsets_client, mut state_client, mut produce_client) =
        (cluster.connect(1), cluster.connect(1), cluster.connect(1));

    cluster.signal(1, "-STOP");
    let new_leader = eventually_within(TIMEOUT, "another leader", || {
        let leader = usize::try_from(cluster.partition(2, "t").leader_id).ok()?;
        (leader > 1).then_some(leader)
    });
    for sequence in 1..4 {
        let mut kafka = cluster.connect(new_leader);
        let stored =
            client::single_result(kafka.call(client::PRODUCE, idempotent_batch(sequence, "t")));
        assert_eq!(stored.error_code, 0);
    }
    let moved = |key_type, key| {
        eventually_within(TIMEOUT, "another coordinator", || {
            coordinator(&cluster, 2, key_type, key).filter(|broker| *broker > 1)
        })
    };
    let mut kafka = cluster.connect(moved(GROUP, &group));
    eventually_within(TIMEOUT, "a commit at the new coordinator", || {
        commit(&mut kafka, &group, "t", 2) == ErrorCode::None
    });
    let mut kafka = cluster.connect(moved(TRANSACTION, &id));
    eventually_within(TIMEOUT, "an end at the new coordinator", || {
        producer.end(&mut kafka, false) == ErrorCode::None
    });

    offsets_client.send(8, stable_offsets(&group));
    let describe = DescribeTransactionsRequest {
        transactional_ids: vec![id],
    };
    state_client.send(0, describe);
    produce_client.send(client::PRODUCE, idempotent_batch(4, "t"));
    cluster.signal(1, "-CONT");
    let Response::OffsetFetch(response) = offsets_client.receive(ApiKey::OffsetFetch, 8).1 else {
        panic!("unexpected response");
    };
    let code = ErrorCode::from_i16(response.groups[0].error_code);
    assert_eq!(code, ErrorCode::NotCoordinator, "{response:?}");
    let described = state_client.receive(ApiKey::DescribeTransactions, 0).1;
    let Response::DescribeTransactions(response) = described else {
        panic!("unexpected response");
    };
    let code = ErrorCode::from_i16(response.transaction_states[0].error_code);
    assert_eq!(code, ErrorCode::NotCoordinator, "{response:?}");
    let rejected =
        client::single_result(produce_client.receive(ApiKey::Produce, client::PRODUCE).1);
    let code = ErrorCode::from_i16(rejected.error_code);
    assert_eq!(code, ErrorCode::NotLeaderOrFollower, "{rejected:?}");
}

/// The first transaction may have started during the pause.
#[test]
fn a_replaced_coordinator_without_transactions_returns_no_stale_offset() {
    let cluster = Cluster::start();
    cluster.create("t", &[1, 2, 3]);
    let group = name_at(&cluster, 1, GROUP);
    let mut old = cluster.connect(1);
    assert_eq!(commit(&mut old, &group, "t", 1), ErrorCode::None);
    cluster.signal(1, "-STOP");
    eventually_within(TIMEOUT, "a commit at another coordinator", || {
        let new = coordinator(&cluster, 2, GROUP, &group).filter(|broker| *broker > 1)?;
        (commit(&mut cluster.connect(new), &group, "t", 2) == ErrorCode::None).then_some(())
    });
    old.send(8, stable_offsets(&group));
    cluster.signal(1, "-CONT");
    let Response::OffsetFetch(response) = old.receive(ApiKey::OffsetFetch, 8).1 else {
        panic!("unexpected response");
    };
    let code = ErrorCode::from_i16(response.groups[0].error_code);
    assert_eq!(code, ErrorCode::NotCoordinator, "{response:?}");
}

#[test]
fn a_slow_partition_does_not_block_other_transactions() {
    let cluster = Cluster::start_with(&[
        // A paused broker stays in the ISR for as long as the test needs.
        ("broker.session.timeout.ms", "20000"),
        ("transaction.state.log.replication.factor", "1"),
    ]);
    cluster.create("slow", &[1, 3]);
    cluster.create("fast", &[1, 2]);
    let ids = names_at(&cluster, 1, TRANSACTION, 4);
    let mut kafka = cluster.connect(1);
    let topics = ["slow", "slow", "slow", "fast"];
    let producers = ids.iter().zip(topics).map(|(id, topic)| {
        let mut producer = Producer::begin(&mut kafka, id, Flow::Tv2);
        assert_eq!(producer.produce(&mut kafka, topic, &["a"]), ErrorCode::None);
        producer
    });
    let mut producers: Vec<Producer> = producers.collect();
    cluster.signal(3, "-STOP");
    for producer in &mut producers {
        assert_eq!(producer.end(&mut kafka, true), ErrorCode::None);
    }
    eventually_within(TIMEOUT, "the end of the fast transaction", || {
        end_for(&mut kafka, "fast", COMMITTED) == 2
    });
    assert_eq!(end_for(&mut kafka, "slow", COMMITTED), 0);
    cluster.signal(3, "-CONT");
    eventually_within(TIMEOUT, "the end of the other transactions", || {
        // If their coordinator's log moves meanwhile, the next one may write a marker again.
        let end = end_for(&mut kafka, "slow", COMMITTED);
        end >= 6 && end == end_for(&mut kafka, "slow", UNCOMMITTED)
    });
}

#[test]
fn a_commit_completes_despite_a_coordinator_crash() {
    let cluster = Cluster::start();
    // Each broker leads one.
    let topics = [("a", [1, 2, 3]), ("b", [2, 3, 1]), ("c", [3, 1, 2])];
    for (topic, replicas) in &topics {
        cluster.create(topic, replicas);
    }
    let id = name_at(&cluster, 1, TRANSACTION);
    let mut coordinator = cluster.connect(1);
    let mut producer = Producer::begin(&mut coordinator, &id, Flow::Tv2);
    for (values, committed) in [(["lost", "lost"], false), (["kept", "kept"], true)] {
        for (leader, (topic, _)) in (1..).zip(&topics) {
            producer.sequence = 0;
            let mut kafka = cluster.connect(leader);
            let stored = producer.produce(&mut kafka, topic, &values);
            assert_eq!(stored, ErrorCode::None);
        }
        assert_eq!(producer.end(&mut coordinator, committed), ErrorCode::None);
    }
    cluster.signal(1, "-KILL");
    for (topic, _) in &topics {
        for broker in [2, 3] {
            eventually_within(
                TIMEOUT,
                "the end of both transactions in each replica",
                || {
                    let mut kafka = cluster.connect(broker);
                    let seen = try_visible_values(&mut kafka, topic, COMMITTED).ok()?;
                    assert!(!seen.contains(&"lost".to_owned()));
                    (seen == ["kept", "kept"]).then_some(())
                },
            );
        }
    }
}

#[test]
fn millctl_reads_at_either_isolation_level_from_leader_and_follower() {
    let cluster = Cluster::start();
    cluster.create("t", &[1, 2, 3]);
    let id = name_at(&cluster, 1, TRANSACTION);
    let mut kafka = cluster.connect(1);
    let mut producer = Producer::begin(&mut kafka, &id, Flow::Tv2);
    for (value, outcome) in [("lost", Some(false)), ("kept", Some(true)), ("open", None)] {
        producer.sequence = 0;
        assert_eq!(producer.produce(&mut kafka, "t", &[value]), ErrorCode::None);
        if let Some(committed) = outcome {
            assert_eq!(producer.end(&mut kafka, committed), ErrorCode::None);
        }
    }
    for rack in ["rack-1", "rack-2"] {
        let read = |level| cluster.consume(&["t", "--rack", rack, "--isolation-level", level]);
        let mut uncommitted = read("READ-UNCOMMITTED");
        assert_eq!(
            [(); 3].map(|()| uncommitted.line()),
            ["lost", "kept", "open"]
        );
        assert_eq!(read("read_committed").line(), "kept");
    }
    assert!(cluster.metric(2, "millrace_consumed_records_as_follower_total") >= 3);
}
