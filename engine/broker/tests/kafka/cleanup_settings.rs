//! Tests describing and altering compaction settings as Kafka's tools do.

use millrace_kafka::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    FindCoordinatorRequest, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource,
    IncrementalAlterableConfig, Response,
};
use millrace_model::ErrorCode;

use crate::client::Kafka;
use crate::rig::Rig;

const TOPIC: i8 = 2;

/// Kafka's numeric codes.
const SET: i8 = 0;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

fn describe_setting(
    kafka: &mut Kafka,
    topic: &str,
    setting: &str,
) -> DescribeConfigsResourceResult {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: topic.to_owned(),
            configuration_keys: Some(vec![setting.to_owned()]),
        }],
        include_synonyms: true,
        ..Default::default()
    };
    match kafka.call(4, request) {
        Response::DescribeConfigs(mut response) => response.results.remove(0).configs.remove(0),
        other => panic!("{other:?}"),
    }
}

fn alter(kafka: &mut Kafka, changes: &[(&str, i8, &str)]) -> ErrorCode {
    let configs = changes
        .iter()
        .map(|(name, operation, value)| IncrementalAlterableConfig {
            name: (*name).to_owned(),
            config_operation: *operation,
            value: Some((*value).to_owned()),
        });
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: TOPIC,
            resource_name: "t".to_owned(),
            configs: configs.collect(),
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

#[test]
fn cleanup_policy_is_a_list_with_a_broker_default() {
    let rig = Rig::start_with(|config| config.log_cleaner_ratio = "0.25".to_owned());
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let ratio = describe_setting(&mut kafka, "t", "min.cleanable.dirty.ratio");
    assert_eq!(
        (ratio.value.as_deref(), ratio.config_type),
        (Some("0.25"), DOUBLE)
    );
    let policy = "cleanup.policy";
    for (operation, value, expected) in [
        (APPEND, "compact", "delete,compact"),
        (SUBTRACT, "delete", "compact"),
        (SUBTRACT, "compact", ""),
        (SET, "delete, compact", "delete,compact"),
    ] {
        let code = alter(&mut kafka, &[(policy, operation, value)]);
        assert_eq!(code, ErrorCode::None);
        let described = describe_setting(&mut kafka, "t", policy);
        assert_eq!(described.value.as_deref(), Some(expected));
        assert_eq!(described.config_type, LIST);
        let synonyms = described.synonyms.iter().map(|synonym| &synonym.name[..]);
        assert!(synonyms.eq([policy, "log.cleanup.policy"]));
    }
    for rejected in [(SET, "shred"), (APPEND, "shred")] {
        let code = alter(&mut kafka, &[(policy, rejected.0, rejected.1)]);
        assert_eq!(code, ErrorCode::InvalidConfig, "{rejected:?}");
    }
}

#[test]
fn compaction_lags_are_validated_against_existing_values() {
    let rig = Rig::start();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let (min, max) = ("min.compaction.lag.ms", "max.compaction.lag.ms");
    let mut alter = |changes: &[_]| alter(&mut kafka, changes);
    assert_eq!(alter(&[(min, SET, "1000")]), ErrorCode::None);
    assert_eq!(alter(&[(max, SET, "999")]), ErrorCode::InvalidConfig);
    let both = [(min, SET, "10"), (max, SET, "999")];
    assert_eq!(alter(&both), ErrorCode::None);
}

#[test]
fn the_internal_topic_is_not_compacted_under_any_default() {
    let rig = Rig::start_with(|config| config.log_cleanup_policy = "compact".to_owned());
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    // Looking up a group's coordinator creates the topic.
    let coordinator = FindCoordinatorRequest {
        coordinator_keys: vec!["group".to_owned()],
        ..Default::default()
    };
    kafka.call(4, coordinator);
    for (topic, policy) in [("t", "compact"), ("__consumer_offsets", "delete")] {
        let described = describe_setting(&mut kafka, topic, "cleanup.policy");
        assert_eq!(described.value.as_deref(), Some(policy), "{topic}");
    }
}
