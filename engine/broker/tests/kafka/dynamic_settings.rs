//! Tests changing broker and group settings at run time, as Kafka's tools do.

use std::collections::BTreeMap;

use millrace_kafka::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig, ConsumerGroupHeartbeatRequest,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    FindCoordinatorRequest, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource,
    IncrementalAlterableConfig, ListConfigResourcesRequest, Response,
};
use millrace_model::ErrorCode;

use crate::client::Kafka;
use crate::rig::Rig;

pub(crate) const TOPIC: i8 = 2;
pub(crate) const BROKER: i8 = 4;
const GROUP: i8 = 32;

const SET: i8 = 0;
const DELETE: i8 = 1;

/// Kafka's codes for configuration sources.
const TOPIC_SOURCE: i8 = 1;
const BROKER_SOURCE: i8 = 2;
const CLUSTER_SOURCE: i8 = 3;
const DEFAULT_SOURCE: i8 = 5;
const GROUP_SOURCE: i8 = 8;

type SettingsByName = BTreeMap<String, DescribeConfigsResourceResult>;

fn describe_settings(kafka: &mut Kafka, (kind, name): (i8, &str)) -> SettingsByName {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: kind,
            resource_name: name.to_owned(),
            configuration_keys: None,
        }],
        include_synonyms: true,
        include_documentation: true,
    };
    let Response::DescribeConfigs(mut response) = kafka.call(4, request) else {
        panic!("unexpected response");
    };
    let result = response.results.remove(0);
    assert_eq!(result.error_code, 0, "{:?}", result.error_message);
    let configs = result.configs.into_iter();
    configs
        .map(|config| (config.name.clone(), config))
        .collect()
}

/// Sets or deletes one setting.
pub(crate) fn alter(
    kafka: &mut Kafka,
    (kind, resource): (i8, &str),
    name: &str,
    value: Option<&str>,
) -> ErrorCode {
    let config = IncrementalAlterableConfig {
        name: name.to_owned(),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: value.map(str::to_owned),
    };
    alter_incrementally(kafka, (kind, resource), vec![config])
}

fn alter_incrementally(
    kafka: &mut Kafka,
    (kind, name): (i8, &str),
    configs: Vec<IncrementalAlterableConfig>,
) -> ErrorCode {
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: kind,
            resource_name: name.to_owned(),
            configs,
        }],
        ..Default::default()
    };
    match kafka.call(1, request) {
        Response::IncrementalAlterConfigs(response) => {
            ErrorCode::from_i16(response.responses[0].error_code)
        }
        other => panic!("{other:?}"),
    }
}

/// Returns the sources of a value, the effective one first.
fn sources(setting: &DescribeConfigsResourceResult) -> Vec<i8> {
    setting
        .synonyms
        .iter()
        .map(|synonym| synonym.source)
        .collect()
}

#[test]
fn broker_settings_apply_immediately_and_survive_a_restart() {
    let mut rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let (cluster, own, name) = ((BROKER, ""), (BROKER, "0"), "log.retention.ms");
    assert_eq!(
        alter(&mut kafka, cluster, name, Some("2 days")),
        ErrorCode::None
    );
    assert_eq!(
        alter(&mut kafka, own, name, Some("123456789")),
        ErrorCode::None
    );
    for round in 0..2 {
        let broker = &describe_settings(&mut kafka, own)[name];
        assert_eq!(
            broker.value.as_deref(),
            Some("123456789"),
            "incarnation {round}"
        );
        assert_eq!(
            sources(broker),
            [BROKER_SOURCE, CLUSTER_SOURCE, DEFAULT_SOURCE]
        );
        assert!(!broker.read_only && broker.documentation.is_some());
        let topic = &describe_settings(&mut kafka, (TOPIC, "t"))["retention.ms"];
        assert_eq!(topic.value.as_deref(), Some("123456789"));
        assert_eq!(topic.config_source, BROKER_SOURCE);
        rig.shut_down();
        rig.restart();
        kafka = Kafka::connect(rig.broker().kafka().unwrap());
    }
    assert_eq!(alter(&mut kafka, own, name, None), ErrorCode::None);
    let defaults = describe_settings(&mut kafka, cluster);
    assert_eq!(defaults.keys().collect::<Vec<_>>(), [name]);
    let topic = &describe_settings(&mut kafka, (TOPIC, "t"))["retention.ms"];
    assert_eq!(topic.value.as_deref(), Some("172800000"));
    assert_eq!(topic.config_source, CLUSTER_SOURCE);
    let own_value = alter(&mut kafka, (TOPIC, "t"), "retention.ms", Some("5"));
    assert_eq!(own_value, ErrorCode::None);
    let topic = &describe_settings(&mut kafka, (TOPIC, "t"))["retention.ms"];
    assert_eq!(
        sources(topic),
        [TOPIC_SOURCE, CLUSTER_SOURCE, DEFAULT_SOURCE]
    );
}

#[test]
fn invalid_settings_are_rejected_with_kafka_codes() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let (topic, broker, cluster, group) = ((TOPIC, "t"), (BROKER, "0"), (BROKER, ""), (GROUP, "g"));
    for (resource, name, value, code) in [
        (broker, "node.id", "5", ErrorCode::InvalidRequest),
        (
            broker,
            "log.retention.ms",
            "long",
            ErrorCode::InvalidRequest,
        ),
        (broker, "colour", "blue", ErrorCode::InvalidRequest),
        (
            cluster,
            "ssl.keystore.location",
            "/k",
            ErrorCode::InvalidRequest,
        ),
        (
            (BROKER, "7"),
            "log.retention.ms",
            "5",
            ErrorCode::InvalidRequest,
        ),
        (
            (GROUP, ""),
            "consumer.session.timeout.ms",
            "50000",
            ErrorCode::InvalidRequest,
        ),
        (
            group,
            "consumer.session.timeout.ms",
            "1",
            ErrorCode::InvalidConfig,
        ),
        (
            group,
            "consumer.heartbeat.interval.ms",
            "14000",
            ErrorCode::None,
        ),
        (
            group,
            "share.session.timeout.ms",
            "1",
            ErrorCode::InvalidConfig,
        ),
        (
            group,
            "streams.num.standby.replicas",
            "500",
            ErrorCode::InvalidConfig,
        ),
        (group, "colour", "blue", ErrorCode::InvalidConfig),
        (topic, "retention.hours", "1", ErrorCode::InvalidConfig),
        ((TOPIC, ""), "retention.ms", "1", ErrorCode::InvalidRequest),
        (
            (TOPIC, "nowhere"),
            "retention.ms",
            "1",
            ErrorCode::UnknownTopicOrPartition,
        ),
        (
            (TOPIC, "bad name!"),
            "retention.ms",
            "1",
            ErrorCode::InvalidTopicException,
        ),
    ] {
        assert_eq!(
            alter(&mut kafka, resource, name, Some(value)),
            code,
            "{name}={value}"
        );
    }
    let set = |value: Option<&str>| IncrementalAlterableConfig {
        name: "retention.ms".to_owned(),
        config_operation: SET,
        value: value.map(str::to_owned),
    };
    for configs in [vec![set(None)], vec![set(Some("1")), set(Some("2"))]] {
        let code = alter_incrementally(&mut kafka, topic, configs);
        assert_eq!(code, ErrorCode::InvalidRequest);
    }
    let replaced = AlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: "t".to_owned(),
            configs: vec![AlterableConfig {
                name: "retention.ms".to_owned(),
                value: None,
            }],
        }],
        ..Default::default()
    };
    let Response::AlterConfigs(response) = kafka.call(1, replaced) else {
        panic!("unexpected response");
    };
    let code = ErrorCode::from_i16(response.responses[0].error_code);
    assert_eq!(code, ErrorCode::InvalidRequest);
}

#[test]
fn groups_have_settings_before_they_have_members() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let (group, name) = ((GROUP, "readers"), "consumer.session.timeout.ms");
    assert_eq!(
        describe_settings(&mut kafka, group)[name].config_source,
        DEFAULT_SOURCE
    );
    assert_eq!(
        alter(&mut kafka, group, name, Some("50000")),
        ErrorCode::None
    );
    let setting = &describe_settings(&mut kafka, group)[name];
    assert_eq!(setting.value.as_deref(), Some("50000"));
    assert_eq!(sources(setting), [GROUP_SOURCE, DEFAULT_SOURCE]);
    let request = ListConfigResourcesRequest {
        resource_types: vec![BROKER, GROUP],
    };
    let Response::ListConfigResources(listed) = kafka.call(1, request) else {
        panic!("unexpected response");
    };
    let listed = listed.config_resources.into_iter();
    let listed: Vec<_> = listed
        .map(|resource| (resource.resource_type, resource.resource_name))
        .collect();
    assert_eq!(
        listed,
        [(BROKER, "0".to_owned()), (GROUP, "readers".to_owned())]
    );
    let unknown = ListConfigResourcesRequest {
        resource_types: vec![99],
    };
    let Response::ListConfigResources(rejected) = kafka.call(1, unknown) else {
        panic!("unexpected response");
    };
    assert_eq!(rejected.error_code, ErrorCode::UnsupportedVersion as i16);
}

#[test]
fn members_receive_the_heartbeat_interval_of_their_group() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let coordinator = FindCoordinatorRequest {
        coordinator_keys: vec!["readers".to_owned()],
        ..Default::default()
    };
    kafka.call(4, coordinator);
    let interval = |kafka: &mut Kafka, member: &str| {
        let join = ConsumerGroupHeartbeatRequest {
            group_id: "readers".to_owned(),
            member_id: member.to_owned(),
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec!["t".to_owned()]),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        match kafka.call(1, join) {
            Response::ConsumerGroupHeartbeat(response) => {
                assert_eq!(response.error_code, 0, "{:?}", response.error_message);
                response.heartbeat_interval_ms
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(interval(&mut kafka, "first"), 1000);
    let name = "consumer.heartbeat.interval.ms";
    let code = alter(&mut kafka, (GROUP, "readers"), name, Some("7000"));
    assert_eq!(code, ErrorCode::None);
    assert_eq!(interval(&mut kafka, "second"), 7000);
}

#[test]
fn every_setting_is_described_with_its_type_and_documentation() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let (int, long, list, double) = (3, 5, 7, 6);
    let topic = describe_settings(&mut kafka, (TOPIC, "t"));
    for (name, kind) in [
        ("max.message.bytes", int),
        ("retention.ms", long),
        ("cleanup.policy", list),
        ("min.cleanable.dirty.ratio", double),
        ("segment.index.bytes", int),
    ] {
        assert_eq!(topic[name].config_type, kind, "{name}");
    }
    let broker = describe_settings(&mut kafka, (BROKER, "0"));
    assert!(broker.len() > 350);
    for setting in topic.values().chain(broker.values()) {
        assert!(
            setting
                .documentation
                .as_ref()
                .is_some_and(|text| !text.is_empty()),
            "{}",
            setting.name
        );
    }
    assert!(broker["node.id"].read_only && !broker["num.io.threads"].read_only);
    let password = &broker["ssl.key.password"];
    assert!(password.is_sensitive && password.value.is_none());
    assert_eq!(broker["log.retention.hours"].value.as_deref(), Some("168"));
}
