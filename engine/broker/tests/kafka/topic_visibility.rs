//! Groups and transactions neither use nor reveal topics that the caller has no permission for.

use millrace_client::{Client, Credentials};
use millrace_kafka::*;
use millrace_model::ErrorCode;
use millrace_replication::cluster::{Acl, Operation, ResourceType};
use millrace_testkit::transactional_producer::{Flow, Producer};

use crate::client::Kafka;
use crate::logins::{connect, connect_as, password_of, set_password};
use crate::rig::Rig;

/// Starts a broker with the topics `mine` and `theirs`, and the users `admin` and `alice`.
fn start() -> (Rig, Kafka) {
    let rig = Rig::start();
    let mut anonymous = connect(&rig);
    anonymous.topic("mine");
    anonymous.topic("theirs");
    assert_eq!(set_password(&mut anonymous, "admin"), ErrorCode::None);
    let mut admin = connect_as(&rig, "admin");
    assert_eq!(set_password(&mut admin, "alice"), ErrorCode::None);
    (rig, admin)
}

const DENY: i8 = 2;
const ALLOW: i8 = 3;

fn add_acl(
    admin: &mut Kafka,
    permission_type: i8,
    operation: Operation,
    kind: ResourceType,
    name: &str,
) {
    let request = CreateAclsRequest {
        creations: vec![AclCreation {
            resource_type: kind.number(),
            resource_name: name.to_owned(),
            resource_pattern_type: 3,
            principal: "User:alice".to_owned(),
            host: "*".to_owned(),
            operation: operation.number(),
            permission_type,
        }],
    };
    let Response::CreateAcls(created) = admin.call(3, request) else {
        panic!("unexpected response");
    };
    assert_eq!(created.results[0].error_code, 0);
}

/// Sends heartbeats for a member that subscribes to `.*` and releases partitions at once. Returns
/// the topics of its target assignment, as its user sees them.
fn settle(kafka: &mut Kafka, member_epoch: &mut i32) -> Vec<String> {
    for _ in 0..3 {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: "g".to_owned(),
            member_id: "m".to_owned(),
            member_epoch: *member_epoch,
            rebalance_timeout_ms: 60_000,
            subscribed_topic_regex: Some(".*".to_owned()),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        let Response::ConsumerGroupHeartbeat(response) = kafka.call(1, request) else {
            panic!("unexpected response");
        };
        assert_eq!(response.error_code, 0, "{response:?}");
        *member_epoch = response.member_epoch;
    }
    let request = ConsumerGroupDescribeRequest {
        group_ids: vec!["g".to_owned()],
        ..Default::default()
    };
    let Response::ConsumerGroupDescribe(described) = kafka.call(0, request) else {
        panic!("unexpected response");
    };
    assert_eq!(described.groups[0].error_code, 0, "{described:?}");
    let target = &described.groups[0].members[0].target_assignment;
    let topics = target.topic_partitions.iter();
    let mut topics: Vec<String> = topics.map(|it| it.topic_name.clone()).collect();
    topics.sort();
    topics
}

#[test]
fn a_pattern_follows_the_acls_of_its_member_across_a_restart() {
    let (mut rig, mut admin) = start();
    add_acl(&mut admin, ALLOW, Operation::Read, ResourceType::Group, "g");
    add_acl(
        &mut admin,
        ALLOW,
        Operation::Read,
        ResourceType::Topic,
        "mine",
    );
    let (mut alice, mut epoch) = (connect_as(&rig, "alice"), 0);
    assert_eq!(settle(&mut alice, &mut epoch), ["mine"]);
    add_acl(
        &mut admin,
        ALLOW,
        Operation::Read,
        ResourceType::Topic,
        "theirs",
    );
    assert_eq!(settle(&mut alice, &mut epoch), ["mine", "theirs"]);
    add_acl(
        &mut admin,
        DENY,
        Operation::Describe,
        ResourceType::Topic,
        "mine",
    );
    drop((admin, alice));
    rig.shut_down();
    rig.restart();
    assert_eq!(
        settle(&mut connect_as(&rig, "alice"), &mut epoch),
        ["theirs"]
    );
}

fn describe(kafka: &mut Kafka) -> DescribedTransaction {
    let request = DescribeTransactionsRequest {
        transactional_ids: vec!["till".to_owned()],
    };
    let Response::DescribeTransactions(mut response) = kafka.call(0, request) else {
        panic!("unexpected response");
    };
    response.transaction_states.remove(0)
}

#[test]
fn one_denied_topic_keeps_all_partitions_out_of_the_transaction() {
    let (rig, mut admin) = start();
    add_acl(
        &mut admin,
        ALLOW,
        Operation::Write,
        ResourceType::TransactionalId,
        "till",
    );
    for topic in ["mine", "missing"] {
        add_acl(
            &mut admin,
            ALLOW,
            Operation::Write,
            ResourceType::Topic,
            topic,
        );
    }
    let mut alice = connect_as(&rig, "alice");
    let producer = Producer::begin(&mut alice, "till", Flow::Tv1);
    let mut add = |topics: &[&str]| -> Vec<ErrorCode> {
        let topics = topics.iter().map(|name| AddPartitionsToTxnTopic {
            name: (*name).to_owned(),
            partitions: vec![0],
        });
        let request = AddPartitionsToTxnRequest {
            transactional_id: "till".to_owned(),
            producer_id: producer.pid,
            producer_epoch: producer.epoch,
            topics: topics.collect(),
            ..Default::default()
        };
        let Response::AddPartitionsToTxn(response) = alice.call(3, request) else {
            panic!("unexpected response");
        };
        let topics = response.results_by_topic.into_iter();
        let codes = topics.map(|it| it.results_by_partition[0].partition_error_code);
        codes.map(ErrorCode::from_i16).collect()
    };
    let (skipped, denied) = (
        ErrorCode::OperationNotAttempted,
        ErrorCode::TopicAuthorizationFailed,
    );
    assert_eq!(add(&["mine", "theirs"]), [skipped, denied]);
    assert_eq!(
        add(&["hidden-and-missing", "missing", "mine"]),
        [denied, ErrorCode::UnknownTopicOrPartition, skipped]
    );
    assert_eq!(describe(&mut admin).transaction_state, "Empty");
    assert_eq!(add(&["mine"]), [ErrorCode::None]);
    assert_eq!(describe(&mut admin).transaction_state, "Ongoing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_shows_only_the_topics_that_the_caller_may_describe() {
    let (rig, mut admin) = start();
    for (kind, name) in [
        (ResourceType::TransactionalId, "till"),
        (ResourceType::Topic, "mine"),
        (ResourceType::Cluster, Acl::CLUSTER),
    ] {
        add_acl(&mut admin, ALLOW, Operation::Describe, kind, name);
    }
    let mut producer = Producer::begin(&mut admin, "till", Flow::Tv2);
    for topic in ["mine", "theirs"] {
        producer.sequence = 0;
        assert_eq!(producer.produce(&mut admin, topic, &["x"]), ErrorCode::None);
    }
    assert_eq!(describe(&mut admin).topics.len(), 2);

    let mut options = rig.options();
    options.credentials = Some(Credentials::new("alice", password_of("alice")));
    let native = Client::connect(options).await.unwrap();
    for description in [
        format!("{:?}", describe(&mut connect_as(&rig, "alice"))),
        format!("{:?}", native.describe_transaction("till").await.unwrap()),
        format!("{:?}", native.list_transactions().await.unwrap()),
        native.observe("/held-back").await.unwrap(),
        native.observe("/replicas").await.unwrap(),
        native.observe("/sample").await.unwrap(),
    ] {
        assert!(
            description.contains("mine") && !description.contains("theirs"),
            "{description}"
        );
    }
}
