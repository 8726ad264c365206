//! The status, a verification and a promotion report the same things as left behind.

use millrace_console::mirror::GroupCopy;
use millrace_kafka::{
    DescribeConfigsRequest, DescribeConfigsResource, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};
use millrace_model::TransactionResult;

use super::commands::{create_topic, create_with_access, deny};
use super::scenarios::caught_up_pair;
use super::*;

const GROUP_RESOURCE_TYPE: i8 = 32;

fn configure_group(cluster: &Script, name: &str, value: &str) {
    let resources = vec![IncrementalAlterConfigsResource {
        resource_type: GROUP_RESOURCE_TYPE,
        resource_name: GROUP.into(),
        configs: vec![IncrementalAlterableConfig {
            name: name.into(),
            config_operation: 0,
            value: Some(value.into()),
        }],
    }];
    let request = IncrementalAlterConfigsRequest {
        resources,
        validate_only: false,
    };
    match cluster.call(1, 1, request) {
        Response::IncrementalAlterConfigs(it) => {
            assert_eq!(it.responses[0].error_code, 0, "{it:?}");
        }
        _ => unreachable!(),
    }
    cluster.advance(SECOND);
}

fn group_setting(cluster: &Script, name: &str) -> String {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: GROUP_RESOURCE_TYPE,
            resource_name: GROUP.into(),
            configuration_keys: Some(vec![name.into()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    match cluster.call(1, 4, request) {
        Response::DescribeConfigs(it) => it.results[0].configs[0].value.clone().unwrap(),
        _ => unreachable!(),
    }
}

#[test]
fn a_selected_topic_that_is_not_copied_is_missing() {
    let pair = caught_up_pair(40, &[]);
    let Pair { source, target } = &pair;
    assert!(pair.account().is_complete());
    create_topic(target, "taken", &[]);
    create_topic(source, "taken", &[]);
    create_topic(source, "delayed", &[("delivery.delay.max.ms", "1000")]);
    pair.send::<()>(MirrorAction::Pause);
    create_topic(source, "late", &[]);
    for cause in ["has a topic of that name", "delayed delivery", "paused"] {
        pair.assert_finding(Outcome::Missing, cause);
    }
    let topics = pair.account().topics;
    assert_eq!((topics.copied, topics.missing), (1, 3));
    let promotion: Promotion = pair.send(MirrorAction::Promote { seal_at: Some(10) });
    assert!(promotion.waiting.unwrap().contains("is not copied"));
}

#[test]
fn a_group_in_an_open_transaction_gets_its_last_committed_offset() {
    let pair = Pair::start(49, &[], "");
    let Pair { source, target } = &pair;
    source.produce(0..10);
    commit(source, 4);
    let transaction = source.begin("processor", 10..11);
    source.commit_in(transaction, GROUP, 6);
    pair.create(&[]);
    let has_offset = |offset| committed(target).is_some_and(|it| it.0 == offset);
    target.until("the committed offset is copied", || has_offset(4));
    let copies: Vec<GroupCopy> = pair.send(MirrorAction::SyncGroups(vec![GROUP.into()]));
    assert_eq!((copies[0].pending, copies[0].uncopied), (1, 0));
    source.end(transaction, TransactionResult::Commit);
    target.until("the transaction's offset is copied", || has_offset(6));
}

#[test]
fn acls_that_change_during_a_cut_over_are_missing() {
    const READ: i8 = 3;
    const WRITE: i8 = 4;
    let pair = Pair::start(41, &[], "");
    create_with_access(&pair);
    pair.send::<()>(MirrorAction::Drain);
    deny(&pair.source, WRITE);
    pair.target.advance(SECOND);
    assert!(pair.account().is_complete());
    deny(&pair.source, READ);
    pair.target.advance(SECOND);
    pair.assert_finding(Outcome::Missing, "User:guest");
    pair.promote();
    pair.assert_finding(Outcome::Missing, "User:guest");
    deny(&pair.target, READ);
    assert!(pair.account().is_complete());
}

#[test]
fn group_settings_are_copied_or_reported() {
    const ISOLATION: &str = "share.isolation.level";
    const LETTERS: &str = "errors.deadletterqueue.topic.name";
    let pair = Pair::start(42, &[], "");
    let Pair { source, target } = &pair;
    let accepts_letters = [("errors.deadletterqueue.group.enable", "true")];
    create_topic(source, "dlq.copied", &accepts_letters);
    pair.create(&[]);
    commit(source, 0);
    configure_group(source, ISOLATION, "read_committed");
    configure_group(source, LETTERS, "dlq.copied");
    target.until("the settings follow", || {
        group_setting(target, LETTERS) == "dlq.copied"
    });
    assert_eq!(group_setting(target, ISOLATION), "read_committed");
    assert_eq!(pair.account().group_settings.copied, 2);

    pair.define(
        Selection {
            exclude: "dlq.other".into(),
            ..Selection::default()
        },
        true,
        false,
    );
    create_topic(source, "dlq.other", &accepts_letters);
    configure_group(source, LETTERS, "dlq.other");
    configure_group(source, ISOLATION, "read_uncommitted");
    let copies: Vec<GroupCopy> = pair.send(MirrorAction::SyncGroups(vec![GROUP.into()]));
    assert!(copies[0].findings[0].message.contains("dlq.other"));
    assert_eq!(group_setting(target, ISOLATION), "read_uncommitted");
}

#[test]
fn a_source_below_its_minimum_isr_holds_up_the_promotion() {
    let pair = caught_up_pair(43, &[("min.insync.replicas", "2")]);
    let source = &pair.source;
    source.stop(4);
    source.until_in_sync(&[2, 3]);
    assert_eq!(pair.account().topics.invisible, 0);
    source.stop(3);
    source.until_in_sync(&[2]);
    pair.assert_finding(Outcome::Invisible, "has 1 of the 2 in-sync replicas");
    let promotion: Promotion = pair.send(MirrorAction::Promote { seal_at: Some(10) });
    assert!(!promotion.is_sealed);
    (3..=4).for_each(|broker| source.restart(broker));
    pair.promote();
}

#[test]
fn a_promotion_names_the_topic_that_is_written() {
    let pair = caught_up_pair(44, &[]);
    let idle_ms = || {
        let promotion: Promotion = pair.send(MirrorAction::Promote { seal_at: None });
        assert_eq!(promotion.written[0].0, Script::TOPIC);
        promotion.written[0].1
    };
    pair.target.advance(20 * SECOND);
    let before = idle_ms();
    pair.source.produce(10..11);
    pair.wait_until_caught_up();
    assert!(idle_ms() < before);
}

#[test]
fn retention_deletes_nothing_before_the_promotion() {
    let interval = "log.retention.check.interval.ms = 500";
    let pair = Pair::start(45, &[("retention.ms", "10000")], interval);
    let Pair { source, target } = &pair;
    source.produce(0..10);
    pair.create(&[]);
    pair.wait_until_caught_up();
    (1..=4).for_each(|broker| source.crash(broker));
    target.advance(20 * SECOND);
    assert_eq!(bounds(target), (0, 10));
    pair.send::<()>(MirrorAction::Failover);
    target.until("the records expire", || bounds(target) == (10, 10));
}

#[test]
fn a_backlog_that_may_expire_at_the_promotion_is_reported() {
    let settings = [("retention.ms", "20000"), ("segment.ms", "1000000")];
    let pair = caught_up_pair(46, &settings);
    let Pair { source, target } = &pair;
    let is_reported = || {
        let account = pair.account();
        let mut messages = account.findings.iter().map(|it| &it.message);
        messages.any(|it| it.contains("has not read 7 offsets"))
    };
    commit(source, 3);
    assert!(!is_reported());
    target.advance(12 * SECOND);
    source.produce(10..20);
    target.advance(10 * SECOND);
    assert!(is_reported());
    commit(source, 10);
    assert!(!is_reported());
}

#[test]
fn a_backlog_beyond_the_size_limit_is_reported_as_it_is_deleted() {
    let interval = "log.retention.check.interval.ms = 500";
    let settings = [
        ("retention.bytes", "1500000"),
        ("segment.bytes", "1073741824"),
    ];
    let pair = Pair::start(47, &settings, interval);
    let Pair { source, target } = &pair;
    for _ in 0..40 {
        produce(source, "key", Some(&[7; 100_000][..]), None).unwrap();
    }
    pair.create(&[("segment.bytes", "1048576")]);
    pair.wait_until_caught_up();
    let warning = || {
        let mut messages = pair.account().findings.into_iter().map(|it| it.message);
        messages.find(|it| it.contains("beyond its retention.bytes"))
    };
    commit(source, 30);
    assert_eq!(warning(), None);
    commit(source, 3);
    let warning = warning().unwrap();
    pair.promote();
    target.advance(10 * SECOND);
    assert_eq!(bounds(source), (0, 40));
    let deleted = format!("has not read {} offsets", bounds(target).0 - 3);
    assert!(warning.contains(&deleted), "{deleted}: {warning}");
}

#[test]
fn group_settings_are_only_compared_after_the_promotion() {
    const ISOLATION: &str = "share.isolation.level";
    let pair = caught_up_pair(48, &[]);
    let Pair { source, target } = &pair;
    commit(source, 3);
    pair.promote();
    configure_group(source, ISOLATION, "read_committed");
    pair.assert_finding(Outcome::Missing, ISOLATION);
    assert_eq!(group_setting(target, ISOLATION), "read_uncommitted");
    pair.send::<Vec<GroupCopy>>(MirrorAction::SyncGroups(vec![GROUP.into()]));
    assert_eq!(group_setting(target, ISOLATION), "read_committed");
    assert!(pair.account().is_complete());
}

#[test]
fn a_group_of_a_promoted_topic_keeps_its_local_settings() {
    const ISOLATION: &str = "share.isolation.level";
    let pair = caught_up_pair(49, &[]);
    let Pair { source, target } = &pair;
    commit(source, 3);
    configure_group(source, ISOLATION, "read_committed");
    pair.promote();
    create_topic(source, "later", &[]);
    pair.send::<()>(MirrorAction::Resume);
    configure_group(target, ISOLATION, "read_uncommitted");
    target.advance(40 * SECOND);
    assert_eq!(pair.account().topics.copied, 2);
    pair.assert_finding(Outcome::Skipped, "in use here");
    assert_eq!(group_setting(target, ISOLATION), "read_uncommitted");
}
