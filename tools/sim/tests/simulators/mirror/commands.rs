//! The commands leave nothing behind, and their reports hide no loss.

use millrace_kafka::{
    AclCreation, AlterClientQuotasRequest, AlterQuotaEntry, AlterQuotaOperation, CreatableTopic,
    CreatableTopicConfig, CreateAclsRequest, CreatePartitionsRequest, CreatePartitionsTopic,
    CreateTopicsRequest, DeleteTopicsRequest, DescribeClientQuotasRequest, QuotaEntity,
};

use super::scenarios::caught_up_pair;
use super::*;

pub(super) fn create_topic(cluster: &Script, name: &str, settings: &[(&str, &str)]) {
    let setting = |&(name, value): &(&str, &str)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
    };
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: 1,
        configs: settings.iter().map(setting).collect(),
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: 2_000,
        ..CreateTopicsRequest::default()
    };
    match cluster.call(1, 5, request) {
        Response::CreateTopics(it) => assert_eq!(it.topics[0].error_code, 0, "{it:?}"),
        _ => unreachable!(),
    }
    cluster.advance(SECOND);
}

fn delete_topic(cluster: &Script) {
    let request = DeleteTopicsRequest {
        topic_names: vec![Script::TOPIC.into()],
        timeout_ms: 2_000,
        ..DeleteTopicsRequest::default()
    };
    cluster.call(1, 5, request);
    cluster.advance(SECOND);
}

fn problems(pair: &Pair) -> String {
    let status: MirrorStatus = pair.send(MirrorAction::Status { after: None });
    status.problems.join("\n")
}

fn set_quota(cluster: &Script, remove: bool) {
    let entry = AlterQuotaEntry {
        entity: vec![QuotaEntity {
            entity_type: "client-id".into(),
            entity_name: Some("reports".into()),
        }],
        ops: vec![AlterQuotaOperation {
            key: "consumer_byte_rate".into(),
            value: 1e6,
            remove,
        }],
    };
    let request = AlterClientQuotasRequest {
        entries: vec![entry],
        validate_only: false,
    };
    cluster.call(1, 1, request);
}

pub(super) fn create_with_access(pair: &Pair) {
    let selection = Selection {
        topics: ".*".into(),
        access: true,
        ..Selection::default()
    };
    pair.define(selection, false, false);
}

/// Denies an operation, given by its Kafka code, on all topics whose names start with `se`.
pub(super) fn deny(cluster: &Script, operation: i8) {
    let acl = AclCreation {
        resource_type: 2,
        resource_name: "se".into(),
        resource_pattern_type: 4,
        principal: "User:guest".into(),
        host: "*".into(),
        operation,
        permission_type: 2,
    };
    let creations = vec![acl];
    match cluster.call(1, 1, CreateAclsRequest { creations }) {
        Response::CreateAcls(it) => assert_eq!(it.results[0].error_code, 0, "{it:?}"),
        _ => unreachable!(),
    }
}

fn has_quota(cluster: &Script) -> bool {
    match cluster.call(1, 1, DescribeClientQuotasRequest::default()) {
        Response::DescribeClientQuotas(it) => !it.entries.unwrap().is_empty(),
        _ => unreachable!(),
    }
}

#[test]
fn a_resync_keeps_a_topic_that_it_could_not_create_again() {
    let pair = caught_up_pair(1, &[]);
    let Pair { source, target } = &pair;
    delete_topic(source);
    let delayed = [
        ("remote.storage.enable", "false"),
        ("local.retention.ms", "-2"),
        ("delivery.delay.max.ms", "1000"),
    ];
    source.create_topic(&[2, 3, 4], &delayed);
    source.produce(100..110);
    let result = pair.try_send::<()>(MirrorAction::Resync);
    assert_eq!(result, Err(ErrorCode::PolicyViolation));
    assert_eq!(target.read(leader(target), 0..10), Vec::from_iter(0..10));
}

#[test]
fn access_rules_arrive_first_and_outlast_a_source_that_is_empty() {
    let pair = Pair::start(2, &[], "");
    let Pair { source, target } = &pair;
    set_quota(source, false);
    create_with_access(&pair);
    assert!(has_quota(target));
    set_quota(source, true);
    target.until("the quota is removed", || !has_quota(target));
    set_quota(source, false);
    target.until("the quota is copied", || has_quota(target));
    delete_topic(source);
    set_quota(source, true);
    target.advance(40 * SECOND);
    assert!(has_quota(target));
    assert!(problems(&pair).contains("no ACL or quota is removed"));
}

#[test]
fn a_topic_is_not_copied_without_its_acls() {
    const READ: i8 = 3;
    const WRITE: i8 = 4;
    let pair = Pair::start(2, &[], "");
    let Pair { source, target } = &pair;
    let topic_count = || {
        let status: MirrorStatus = pair.send(MirrorAction::Status { after: None });
        status.topics.len()
    };
    create_with_access(&pair);
    pair.send::<()>(MirrorAction::Drain);
    deny(source, READ);
    deny(source, WRITE);
    create_topic(source, "secret", &[]);
    target.advance(40 * SECOND);
    assert!(
        problems(&pair).contains("add this ACL"),
        "{}",
        problems(&pair)
    );
    let promotion: Promotion = pair.send(MirrorAction::Promote { seal_at: Some(0) });
    assert!(promotion.waiting.unwrap().contains("User:guest"));
    assert_eq!(topic_count(), 1);
    deny(target, READ);
    target.advance(40 * SECOND);
    assert_eq!(topic_count(), 2);
}

#[test]
fn a_group_that_is_behind_its_source_is_reported() {
    let pair = caught_up_pair(3, &[]);
    let Pair { source, target } = &pair;
    commit(source, 3);
    commit(target, 5);
    target.advance(12 * SECOND);
    assert_eq!(problems(&pair), "");
    commit(source, 8);
    target.advance(12 * SECOND);
    assert!(problems(&pair).contains("behind the source's"));
    assert_eq!(pair.promote().outdated_groups, [GROUP]);
}

#[test]
fn a_promotion_adds_the_topics_that_the_mirror_has_not_seen() {
    let pair = Pair::start(4, &[], "");
    let Pair { source, target } = &pair;
    delete_topic(source);
    assert_eq!(pair.create(&[]).topic_count, 0);
    source.create_topic(&[2, 3, 4], &[]);
    source.produce(0..10);
    pair.send::<()>(MirrorAction::Pause);
    assert_eq!(pair.status().topic, "");
    pair.send::<Promotion>(MirrorAction::Promote { seal_at: Some(0) });
    assert_eq!(pair.status().topic, Script::TOPIC);
    pair.promote();
    assert_eq!(target.read(leader(target), 0..10), Vec::from_iter(0..10));
}

#[test]
fn a_source_that_does_not_respond_counts_as_lag() {
    let pair = caught_up_pair(5, &[]);
    let Pair { source, target } = &pair;
    target.advance(60 * SECOND);
    (1..=source.broker_count()).for_each(|it| source.pause(it));
    let status = pair.status();
    assert!((2_000..10_000).contains(&status.lag_ms), "{status:?}");
    assert!(!status.is_first_copy);
    pair.send::<()>(MirrorAction::Pause);
    let status = pair.status();
    assert!((2_000..20_000).contains(&status.lag_ms), "{status:?}");
}

#[test]
fn an_unfinished_first_copy_is_reported() {
    let pair = Pair::start(6, &[], "mirror.max.bytes.per.second = 1000");
    (0..20).for_each(|it| assert_eq!(pair.source.produce(100 * it..100 * it + 100), 100 * it));
    pair.create(&[]);
    assert!(pair.wait_for_status(|it| it.copied > 0).is_first_copy);
    assert!(!pair.wait_until_caught_up().is_first_copy);
}

#[test]
fn partitions_that_a_paused_copy_lacks_are_reported() {
    let pair = caught_up_pair(7, &[]);
    pair.send::<()>(MirrorAction::Pause);
    let request = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: Script::TOPIC.into(),
            count: 3,
            assignments: None,
        }],
        timeout_ms: 2_000,
        validate_only: false,
    };
    pair.source.call(1, 3, request);
    let status = pair.wait_for_status(|it| it.missing_partitions == 2);
    assert!(status.problem.unwrap().contains("has 3 partitions"));
    pair.promote();
    assert_eq!(pair.status().partitions, 3);
}

#[test]
fn a_new_mirror_does_not_own_the_topics_of_a_deleted_one() {
    let pair = caught_up_pair(8, &[]);
    pair.promote();
    pair.send::<()>(MirrorAction::Delete);
    let plan = pair.create(&[]);
    assert!(plan.warnings[0].contains("has a topic of that name"));
    assert_eq!(pair.status().topic, "");
}
