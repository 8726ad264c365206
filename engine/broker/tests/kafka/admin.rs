//! Tests the admin APIs: error codes, matching results of dry runs and real changes, and unknown
//! resources.

use millrace_kafka::{
    AlterClientQuotasRequest, AlterQuotaEntry, AlterUserScramCredentialsRequest,
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreatePartitionsAssignment,
    CreatePartitionsRequest, CreatePartitionsTopic, CreateTopicsRequest, DeleteTopicState,
    DeleteTopicsRequest, DescribeClientQuotasRequest, DescribeClusterRequest,
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsTopicRequest,
    DescribeTransactionsRequest, DescribeUserScramCredentialsRequest, ListTransactionsRequest,
    Response, ScramCredentialDeletion, ScramUserName,
};
use millrace_model::ErrorCode;

use crate::client::Kafka;
use crate::rig::Rig;

fn start() -> (Rig, Kafka) {
    let rig = Rig::start();
    let kafka = Kafka::connect(rig.broker().kafka().unwrap());
    (rig, kafka)
}

macro_rules! call {
    ($kafka:expr, $version:expr, $api:ident, $request:expr) => {
        match $kafka.call($version, $request) {
            Response::$api(response) => response,
            other => panic!("{other:?}"),
        }
    };
}

fn topic(name: &str) -> CreatableTopic {
    CreatableTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    }
}

/// Creates topics and returns the error codes, which must match those of a dry run.
fn create(kafka: &mut Kafka, topics: &[CreatableTopic]) -> Vec<ErrorCode> {
    let [dry, real] = [true, false].map(|validate_only| {
        let request = CreateTopicsRequest {
            topics: topics.to_vec(),
            timeout_ms: 10_000,
            validate_only,
        };
        let response = call!(kafka, 7, CreateTopics, request);
        let topics = response.topics.into_iter();
        topics
            .map(|it| ErrorCode::from_i16(it.error_code))
            .collect::<Vec<_>>()
    });
    assert_eq!(dry, real);
    real
}

#[test]
fn topic_creation_errors_match_kafka_also_in_a_dry_run() {
    let (_rig, mut kafka) = start();
    assert_eq!(create(&mut kafka, &[topic("a.b_c")]), [ErrorCode::None]);
    let assigned = |name: &str, replicas: &[&[i32]]| CreatableTopic {
        num_partitions: -1,
        replication_factor: -1,
        assignments: (0..)
            .zip(replicas)
            .map(|(partition_index, ids)| CreatableReplicaAssignment {
                partition_index,
                broker_ids: ids.to_vec(),
            })
            .collect(),
        ..topic(name)
    };
    let configured = |name: &str, value: Option<&str>| CreatableTopic {
        configs: vec![CreatableTopicConfig {
            name: name.to_owned(),
            value: value.map(str::to_owned),
        }],
        ..topic("configured")
    };
    let rejected = [
        (topic("a_b.c"), ErrorCode::InvalidTopicException),
        (topic("a.b_c"), ErrorCode::TopicAlreadyExists),
        (topic("bad name!"), ErrorCode::InvalidTopicException),
        (topic(""), ErrorCode::InvalidTopicException),
        (topic("__cluster_metadata"), ErrorCode::InvalidRequest),
        (assigned("m", &[&[99]]), ErrorCode::InvalidReplicaAssignment),
        (assigned("m", &[&[-1]]), ErrorCode::InvalidReplicaAssignment),
        (assigned("m", &[&[]]), ErrorCode::InvalidReplicaAssignment),
        (configured("retention.ms", None), ErrorCode::InvalidConfig),
        // If there are several errors, Kafka reports this one.
        (
            CreatableTopic {
                replication_factor: 0,
                num_partitions: 0,
                ..topic("bad name!")
            },
            ErrorCode::InvalidTopicException,
        ),
        (
            CreatableTopic {
                replication_factor: 0,
                num_partitions: 0,
                ..topic("m")
            },
            ErrorCode::InvalidReplicationFactor,
        ),
    ];
    for (topic, code) in rejected {
        assert_eq!(
            create(&mut kafka, std::slice::from_ref(&topic)),
            [code],
            "{topic:?}"
        );
    }
    let duplicates = [topic("t"), topic("t")];
    assert_eq!(create(&mut kafka, &duplicates), [ErrorCode::InvalidRequest]);
    // Auto-creation rejects these names too.
    for (name, code) in [
        ("a_b_c", ErrorCode::InvalidTopicException),
        ("__cluster_metadata", ErrorCode::UnknownTopicOrPartition),
    ] {
        let metadata_code = kafka.topic(name).error_code;
        assert_eq!(ErrorCode::from_i16(metadata_code), code, "{name}");
    }
}

#[test]
fn the_last_value_of_a_duplicate_setting_applies() {
    let (_rig, mut kafka) = start();
    let config = |value: &str| CreatableTopicConfig {
        name: "retention.ms".to_owned(),
        value: Some(value.to_owned()),
    };
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            configs: vec![config("5000"), config("6000")],
            ..topic("t")
        }],
        timeout_ms: 10_000,
        validate_only: false,
    };
    let response = call!(kafka, 7, CreateTopics, request).topics.remove(0);
    assert_eq!(response.error_code, 0, "{:?}", response.error_message);
    let configs = response.configs.unwrap().into_iter();
    let retention = configs.filter(|it| it.name == "retention.ms");
    let retention: Vec<_> = retention.map(|it| it.value.unwrap()).collect();
    assert_eq!(retention, ["6000"]);
}

#[test]
fn partitions_are_rejected_by_a_dry_run_too() {
    let (_rig, mut kafka) = start();
    kafka.topic("t");
    let mut grow = |name: &str, count, replicas: Option<i32>| {
        let codes = [true, false].map(|validate_only| {
            let assignments = replicas.map(|id| {
                vec![CreatePartitionsAssignment {
                    broker_ids: vec![id],
                }]
            });
            let request = CreatePartitionsRequest {
                topics: vec![CreatePartitionsTopic {
                    name: name.to_owned(),
                    count,
                    assignments,
                }],
                timeout_ms: 10_000,
                validate_only,
            };
            let response = call!(kafka, 3, CreatePartitions, request);
            ErrorCode::from_i16(response.results[0].error_code)
        });
        assert_eq!(codes[0], codes[1]);
        codes[0]
    };
    let unknown = ErrorCode::InvalidReplicaAssignment;
    assert_eq!(grow("t", 2, Some(99)), unknown);
    assert_eq!(grow("t", 2, Some(-7)), unknown);
    assert_eq!(grow("t", 1, Some(-7)), ErrorCode::InvalidPartitions);
    assert_eq!(grow("x", 2, Some(-7)), ErrorCode::UnknownTopicOrPartition);
    assert_eq!(grow("t", 2, None), ErrorCode::None);
}

#[test]
fn a_topic_is_deleted_once() {
    let (_rig, mut kafka) = start();
    let id = kafka.topic("t").topic_id;
    kafka.topic("u");
    let by_name = |name: &str| DeleteTopicState {
        name: Some(name.to_owned()),
        ..DeleteTopicState::default()
    };
    let by_id = DeleteTopicState {
        name: None,
        topic_id: id,
    };
    let request = DeleteTopicsRequest {
        topics: vec![
            by_name("t"),
            by_id.clone(),
            DeleteTopicState {
                name: None,
                ..DeleteTopicState::default()
            },
            by_name("u"),
            by_name("x"),
        ],
        timeout_ms: 10_000,
        ..DeleteTopicsRequest::default()
    };
    let response = call!(kafka, 6, DeleteTopics, request);
    let codes = response.responses.iter();
    let codes: Vec<_> = codes.map(|it| ErrorCode::from_i16(it.error_code)).collect();
    let duplicate_error = ErrorCode::InvalidRequest;
    let absent = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(
        codes,
        [
            duplicate_error,
            duplicate_error,
            duplicate_error,
            ErrorCode::None,
            absent
        ]
    );
}

#[test]
fn authorized_operations_are_returned() {
    const DESCRIBE_CONFIGS: i32 = 1 << 10;
    let (_rig, mut kafka) = start();
    kafka.topic("t");
    let cluster = |endpoint_type, include_cluster_authorized_operations| DescribeClusterRequest {
        endpoint_type,
        include_cluster_authorized_operations,
        ..DescribeClusterRequest::default()
    };
    let response = call!(kafka, 1, DescribeCluster, cluster(1, true));
    assert_ne!(response.cluster_authorized_operations & DESCRIBE_CONFIGS, 0);
    let response = call!(kafka, 1, DescribeCluster, cluster(1, false));
    assert_eq!(response.cluster_authorized_operations, i32::MIN);
    for (endpoint, code) in [
        (2, ErrorCode::MismatchedEndpointType),
        (3, ErrorCode::UnsupportedEndpointType),
    ] {
        let response = call!(kafka, 1, DescribeCluster, cluster(endpoint, false));
        assert_eq!(ErrorCode::from_i16(response.error_code), code);
    }
    let request = DescribeTopicPartitionsRequest {
        topics: vec![DescribeTopicPartitionsTopicRequest {
            name: "t".to_owned(),
        }],
        ..DescribeTopicPartitionsRequest::default()
    };
    let response = call!(kafka, 0, DescribeTopicPartitions, request);
    let operations = response.topics[0].topic_authorized_operations;
    assert!(operations > 0 && operations & DESCRIBE_CONFIGS != 0);
    for (name, code) in [
        ("nowhere", ErrorCode::UnknownTopicOrPartition),
        ("bad name!", ErrorCode::InvalidTopicException),
    ] {
        let request = DescribeTopicPartitionsRequest {
            topics: vec![DescribeTopicPartitionsTopicRequest {
                name: name.to_owned(),
            }],
            ..DescribeTopicPartitionsRequest::default()
        };
        let response = call!(kafka, 0, DescribeTopicPartitions, request);
        assert_eq!(ErrorCode::from_i16(response.topics[0].error_code), code);
    }
}

#[test]
fn absent_features_respond_as_kafka_does_without_them() {
    let (_rig, mut kafka) = start();
    let request = DescribeClientQuotasRequest::default();
    let response = call!(kafka, 1, DescribeClientQuotas, request);
    assert_eq!(
        (response.error_code, response.entries),
        (0, Some(Vec::new()))
    );
    let request = AlterClientQuotasRequest {
        entries: vec![AlterQuotaEntry::default()],
        validate_only: false,
    };
    let response = call!(kafka, 0, AlterClientQuotas, request);
    assert_eq!(
        response.entries[0].error_code,
        ErrorCode::InvalidRequest as i16
    );

    let request = DescribeUserScramCredentialsRequest { users: None };
    let response = call!(kafka, 0, DescribeUserScramCredentials, request);
    assert!(response.error_code == 0 && response.results.is_empty());
    let request = DescribeUserScramCredentialsRequest {
        users: Some(vec![ScramUserName { name: "u".into() }]),
    };
    let response = call!(kafka, 0, DescribeUserScramCredentials, request);
    let absent = ErrorCode::ResourceNotFound as i16;
    assert_eq!(response.results[0].error_code, absent);
    let request = AlterUserScramCredentialsRequest {
        deletions: vec![ScramCredentialDeletion {
            name: "u".to_owned(),
            mechanism: 1,
        }],
        ..AlterUserScramCredentialsRequest::default()
    };
    let response = call!(kafka, 0, AlterUserScramCredentials, request);
    assert_eq!(response.results[0].error_code, absent);

    let request = ListTransactionsRequest {
        state_filters: vec!["Ongoing".into(), "Sleeping".into()],
        ..ListTransactionsRequest::default()
    };
    let response = call!(kafka, 2, ListTransactions, request);
    assert_eq!(
        (response.error_code, response.transaction_states.len()),
        (0, 0)
    );
    assert_eq!(response.unknown_state_filters, ["Sleeping"]);
    let request = DescribeTransactionsRequest {
        transactional_ids: vec!["tx".into()],
    };
    let response = call!(kafka, 0, DescribeTransactions, request);
    let unknown = ErrorCode::TransactionalIdNotFound as i16;
    assert_eq!(response.transaction_states[0].error_code, unknown);
}
