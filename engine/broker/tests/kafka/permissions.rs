//! Calls every supported API without permissions, with each required permission missing, and with
//! exactly the required permissions.

use millrace_kafka::*;
use millrace_model::{ErrorCode, TopicId};
use millrace_replication::cluster::{Acl, ResourceType};
use millrace_security::requirements::{
    Condition, DenialMode, Need, RequiredPermission, Requirement, ResourceScope,
    required_permissions,
};
use millrace_testkit::share_group;

use crate::client::{Kafka, batch, fetch_request, produce_request};
use crate::delegation_tokens::{creation, enable_tokens};
use crate::logins::{connect, connect_as, set_password};
use crate::rig::Rig;
use crate::share::consumer::{self, ACCEPT};

/// The error codes of authorization failures.
const REJECTIONS: [ErrorCode; 5] = [
    ErrorCode::DelegationTokenAuthorizationFailed,
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::GroupAuthorizationFailed,
    ErrorCode::ClusterAuthorizationFailed,
    ErrorCode::TransactionalIdAuthorizationFailed,
];

/// A request and the required permissions that apply to it.
struct Sample {
    version: i16,
    request: Request,
    conditions: &'static [Condition],
    /// Text that may appear in the response only if the client is authorized.
    protected_text: &'static str,
    topic: &'static str,
    group: &'static str,
}

fn sample(version: i16, request: impl Into<Request>) -> Sample {
    Sample {
        version,
        request: request.into(),
        conditions: &[],
        protected_text: "",
        topic: "t",
        group: "g",
    }
}

fn queue_sample(version: i16, request: impl Into<Request>) -> Sample {
    Sample {
        group: "queue",
        ..sample(version, request)
    }
}

impl Sample {
    fn with_conditions(self, conditions: &'static [Condition]) -> Self {
        Self { conditions, ..self }
    }

    fn with_protected_text(self, protected_text: &'static str) -> Self {
        Self {
            protected_text,
            ..self
        }
    }

    fn needs(&self) -> Vec<Need> {
        let Requirement::Needs(needs) = required_permissions(self.request.api()) else {
            return Vec::new();
        };
        let applies =
            |need: &&Need| need.when == Condition::Always || self.conditions.contains(&need.when);
        needs.iter().filter(applies).copied().collect()
    }

    fn rule(&self, permission: RequiredPermission) -> AclCreation {
        let (ResourceScope::Named(kind) | ResourceScope::Any(kind)) = permission.resource;
        let name = match kind {
            ResourceType::Topic => self.topic,
            ResourceType::Cluster => Acl::CLUSTER,
            ResourceType::User => "User:admin",
            ResourceType::DelegationToken => "*",
            _ => self.group,
        };
        AclCreation {
            resource_type: kind.number(),
            resource_name: name.to_owned(),
            resource_pattern_type: 3,
            principal: "User:alice".to_owned(),
            host: "*".to_owned(),
            operation: permission.operation.number(),
            permission_type: 3,
        }
    }
}

fn samples(api: ApiKey, topic_id: TopicId) -> Vec<Sample> {
    let (t, g) = (|| "t".to_owned(), || "g".to_owned());
    let configs = |resource_type, resource_name: &str| DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type,
            resource_name: resource_name.to_owned(),
            configuration_keys: None,
        }],
        ..Default::default()
    };
    let resources = [
        (2, "t", "max.message.bytes", &[Condition::OfTopics][..]),
        (
            32,
            "g",
            "consumer.session.timeout.ms",
            &[Condition::OfGroups],
        ),
        (4, "0", "num.io.threads", &[Condition::OfBrokers]),
    ];
    match api {
        ApiKey::ApiVersions
        | ApiKey::SaslHandshake
        | ApiKey::SaslAuthenticate
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::GetTelemetrySubscriptions
        | ApiKey::PushTelemetry => Vec::new(),
        ApiKey::Produce => {
            let request = || produce_request(-1, "t", [(0, Some(batch(&["x"])))]);
            let transactional = ProduceRequest {
                transactional_id: Some(g()),
                ..request()
            };
            vec![
                sample(9, request()),
                sample(9, transactional).with_conditions(&[Condition::Transactional]),
            ]
        }
        ApiKey::Fetch => vec![sample(
            12,
            FetchRequest {
                max_wait_ms: 0,
                ..fetch_request("t", [(0, 0)])
            },
        )],
        ApiKey::ListOffsets => vec![sample(
            7,
            ListOffsetsRequest {
                topics: vec![ListOffsetsTopic {
                    name: t(),
                    partitions: vec![ListOffsetsPartition::default()],
                }],
                ..Default::default()
            },
        )],
        ApiKey::Metadata => {
            let named = |name: &str| MetadataRequest {
                topics: Some(vec![MetadataRequestTopic {
                    name: Some(name.to_owned()),
                    ..Default::default()
                }]),
                ..Default::default()
            };
            let missing = Sample {
                topic: "missing",
                ..sample(12, named("missing"))
            };
            let all = MetadataRequest {
                topics: None,
                ..Default::default()
            };
            vec![
                sample(12, named("t")).with_conditions(&[Condition::NamesTopics]),
                missing.with_conditions(&[Condition::NamesTopics, Condition::CreatesTopics]),
                sample(12, all)
                    .with_conditions(&[Condition::FindsTopics])
                    .with_protected_text("Some(\"t\")"),
            ]
        }
        ApiKey::OffsetCommit => vec![sample(
            8,
            OffsetCommitRequest {
                group_id: g(),
                topics: vec![OffsetCommitRequestTopic {
                    name: t(),
                    partitions: vec![OffsetCommitRequestPartition::default()],
                    ..Default::default()
                }],
                ..Default::default()
            },
        )],
        ApiKey::OffsetFetch => {
            let request = |topics| OffsetFetchRequest {
                groups: vec![OffsetFetchRequestGroup {
                    group_id: g(),
                    topics,
                    ..Default::default()
                }],
                ..Default::default()
            };
            let named = OffsetFetchRequestTopics {
                name: t(),
                partition_indexes: vec![0],
                ..Default::default()
            };
            vec![
                sample(8, request(Some(vec![named]))).with_conditions(&[Condition::NamesTopics]),
                sample(8, request(None))
                    .with_conditions(&[Condition::FindsTopics])
                    .with_protected_text("name: \"t\""),
            ]
        }
        ApiKey::FindCoordinator => {
            let request = |key_type| FindCoordinatorRequest {
                key_type,
                coordinator_keys: vec![g()],
                ..Default::default()
            };
            let single = FindCoordinatorRequest {
                key: g(),
                ..Default::default()
            };
            vec![
                sample(4, request(0)).with_conditions(&[Condition::OfGroups]),
                sample(3, single).with_conditions(&[Condition::OfGroups]),
                sample(4, request(1)).with_conditions(&[Condition::Transactional]),
            ]
        }
        ApiKey::JoinGroup => vec![sample(
            5,
            JoinGroupRequest {
                group_id: g(),
                session_timeout_ms: 10_000,
                rebalance_timeout_ms: 10_000,
                protocol_type: "consumer".to_owned(),
                protocols: vec![JoinGroupRequestProtocol::default()],
                ..Default::default()
            },
        )],
        ApiKey::Heartbeat => vec![sample(
            4,
            HeartbeatRequest {
                group_id: g(),
                ..Default::default()
            },
        )],
        ApiKey::LeaveGroup => vec![sample(
            5,
            LeaveGroupRequest {
                group_id: g(),
                ..Default::default()
            },
        )],
        ApiKey::SyncGroup => vec![sample(
            4,
            SyncGroupRequest {
                group_id: g(),
                ..Default::default()
            },
        )],
        ApiKey::DescribeGroups => vec![sample(
            5,
            DescribeGroupsRequest {
                groups: vec![g()],
                ..Default::default()
            },
        )],
        ApiKey::ListGroups => {
            vec![sample(4, ListGroupsRequest::default()).with_protected_text("\"g\"")]
        }
        ApiKey::CreateTopics => vec![
            sample(
                7,
                CreateTopicsRequest {
                    topics: vec![CreatableTopic {
                        name: "new".to_owned(),
                        num_partitions: 1,
                        replication_factor: 1,
                        ..Default::default()
                    }],
                    validate_only: true,
                    ..Default::default()
                },
            )
            .with_conditions(&[Condition::ReturnsSettings])
            .with_topic("new"),
        ],
        ApiKey::DeleteTopics => vec![sample(
            5,
            DeleteTopicsRequest {
                topic_names: vec![t()],
                timeout_ms: 10_000,
                ..Default::default()
            },
        )],
        ApiKey::DeleteRecords => vec![sample(
            2,
            DeleteRecordsRequest {
                topics: vec![DeleteRecordsTopic {
                    name: t(),
                    partitions: vec![DeleteRecordsPartition::default()],
                }],
                timeout_ms: 10_000,
            },
        )],
        ApiKey::InitProducerId => {
            let transactional = InitProducerIdRequest {
                transactional_id: Some(g()),
                transaction_timeout_ms: 60_000,
                ..Default::default()
            };
            let idempotent = InitProducerIdRequest {
                transactional_id: None,
                ..transactional.clone()
            };
            let fresh = |request| InitProducerIdRequest {
                producer_id: -1,
                producer_epoch: -1,
                ..request
            };
            vec![
                sample(4, fresh(idempotent)).with_conditions(&[Condition::NotTransactional]),
                sample(4, fresh(transactional)).with_conditions(&[Condition::Transactional]),
            ]
        }
        ApiKey::OffsetForLeaderEpoch => vec![sample(
            4,
            OffsetForLeaderEpochRequest {
                topics: vec![OffsetForLeaderTopic {
                    topic: t(),
                    partitions: vec![OffsetForLeaderPartition::default()],
                }],
                ..Default::default()
            },
        )],
        ApiKey::AddPartitionsToTxn => vec![
            sample(
                3,
                AddPartitionsToTxnRequest {
                    transactional_id: g(),
                    topics: vec![AddPartitionsToTxnTopic {
                        name: t(),
                        partitions: vec![0],
                    }],
                    ..Default::default()
                },
            ),
            sample(
                5,
                AddPartitionsToTxnRequest {
                    transactions: vec![AddPartitionsToTxnTransaction {
                        transactional_id: g(),
                        verify_only: true,
                        topics: vec![AddPartitionsToTxnTopic {
                            name: t(),
                            partitions: vec![0],
                        }],
                        ..Default::default()
                    }],
                    ..Default::default()
                },
            ),
        ],
        ApiKey::AddOffsetsToTxn => vec![sample(
            3,
            AddOffsetsToTxnRequest {
                transactional_id: g(),
                group_id: g(),
                ..Default::default()
            },
        )],
        ApiKey::EndTxn => vec![sample(
            3,
            EndTxnRequest {
                transactional_id: g(),
                ..Default::default()
            },
        )],
        ApiKey::WriteTxnMarkers => vec![sample(
            1,
            WriteTxnMarkersRequest {
                markers: vec![WritableTxnMarker {
                    topics: vec![WritableTxnMarkerTopic {
                        name: t(),
                        partition_indexes: vec![0],
                    }],
                    ..Default::default()
                }],
            },
        )],
        ApiKey::TxnOffsetCommit => vec![sample(
            3,
            TxnOffsetCommitRequest {
                transactional_id: g(),
                group_id: g(),
                topics: vec![TxnOffsetCommitRequestTopic {
                    name: t(),
                    partitions: vec![TxnOffsetCommitRequestPartition::default()],
                }],
                ..Default::default()
            },
        )],
        ApiKey::DescribeAcls => vec![sample(2, DescribeAclsRequest::default())],
        ApiKey::CreateAcls => vec![sample(
            2,
            CreateAclsRequest {
                creations: vec![AclCreation::default()],
            },
        )],
        ApiKey::DeleteAcls => vec![sample(
            2,
            DeleteAclsRequest {
                filters: vec![DeleteAclsFilter::default()],
            },
        )],
        ApiKey::DescribeConfigs => {
            let all = resources.iter();
            all.map(|(kind, name, _, conditions)| {
                sample(4, configs(*kind, name)).with_conditions(conditions)
            })
            .collect()
        }
        ApiKey::AlterConfigs => {
            let request =
                |(kind, name, key, conditions): &(i8, &str, &str, &'static [Condition])| {
                    let request = AlterConfigsRequest {
                        resources: vec![AlterConfigsResource {
                            resource_type: *kind,
                            resource_name: (*name).to_owned(),
                            configs: vec![AlterableConfig {
                                name: (*key).to_owned(),
                                value: Some("50000".to_owned()),
                            }],
                        }],
                        validate_only: true,
                    };
                    sample(2, request).with_conditions(conditions)
                };
            resources.iter().map(request).collect()
        }
        ApiKey::IncrementalAlterConfigs => {
            let request =
                |(kind, name, key, conditions): &(i8, &str, &str, &'static [Condition])| {
                    let request = IncrementalAlterConfigsRequest {
                        resources: vec![IncrementalAlterConfigsResource {
                            resource_type: *kind,
                            resource_name: (*name).to_owned(),
                            configs: vec![IncrementalAlterableConfig {
                                name: (*key).to_owned(),
                                value: Some("50000".to_owned()),
                                ..Default::default()
                            }],
                        }],
                        validate_only: true,
                    };
                    sample(1, request).with_conditions(conditions)
                };
            resources.iter().map(request).collect()
        }
        ApiKey::AlterReplicaLogDirs => {
            let dirs = vec![AlterReplicaLogDir {
                path: "/elsewhere".to_owned(),
                topics: vec![AlterReplicaLogDirTopic {
                    name: t(),
                    partitions: vec![0],
                }],
            }];
            vec![sample(2, AlterReplicaLogDirsRequest { dirs })]
        }
        ApiKey::DescribeLogDirs => vec![sample(4, DescribeLogDirsRequest::default())],
        ApiKey::CreatePartitions => vec![sample(
            3,
            CreatePartitionsRequest {
                topics: vec![CreatePartitionsTopic {
                    name: t(),
                    count: 2,
                    assignments: None,
                }],
                timeout_ms: 10_000,
                validate_only: true,
            },
        )],
        ApiKey::CreateDelegationToken => {
            vec![
                sample(3, creation(Some("admin"), &[])).with_conditions(&[Condition::OfOtherUsers]),
            ]
        }
        ApiKey::DescribeDelegationToken => vec![
            sample(3, DescribeDelegationTokenRequest::default())
                .with_conditions(&[Condition::OfOtherUsers])
                .with_protected_text("requester_principal_name: \"admin\""),
        ],
        ApiKey::DeleteGroups => vec![sample(
            2,
            DeleteGroupsRequest {
                groups_names: vec![g()],
            },
        )],
        ApiKey::ElectLeaders => vec![sample(2, ElectLeadersRequest::default())],
        ApiKey::AlterPartitionReassignments => {
            vec![sample(0, AlterPartitionReassignmentsRequest::default())]
        }
        ApiKey::ListPartitionReassignments => {
            vec![sample(0, ListPartitionReassignmentsRequest::default())]
        }
        ApiKey::OffsetDelete => vec![sample(
            0,
            OffsetDeleteRequest {
                group_id: g(),
                topics: vec![OffsetDeleteRequestTopic {
                    name: t(),
                    partitions: vec![OffsetDeleteRequestPartition::default()],
                }],
            },
        )],
        ApiKey::ShareFetch => vec![sample(2, consumer::initial_fetch("g", "m", topic_id, &[0]))],
        ApiKey::ShareAcknowledge => vec![sample(
            2,
            ShareAcknowledgeRequest {
                group_id: Some(g()),
                member_id: Some("m".to_owned()),
                share_session_epoch: 1,
                topics: vec![consumer::acknowledgements(
                    topic_id,
                    0,
                    &[(0, 0, &[ACCEPT])],
                )],
                ..Default::default()
            },
        )],
        ApiKey::DescribeClientQuotas => vec![sample(1, DescribeClientQuotasRequest::default())],
        ApiKey::AlterClientQuotas => vec![sample(
            1,
            AlterClientQuotasRequest {
                entries: vec![AlterQuotaEntry::default()],
                validate_only: false,
            },
        )],
        ApiKey::DescribeUserScramCredentials => {
            vec![sample(0, DescribeUserScramCredentialsRequest::default())]
        }
        ApiKey::AlterUserScramCredentials => vec![sample(
            0,
            AlterUserScramCredentialsRequest {
                deletions: vec![ScramCredentialDeletion {
                    name: "nobody".to_owned(),
                    mechanism: 1,
                }],
                ..Default::default()
            },
        )],
        ApiKey::DescribeQuorum => vec![sample(0, DescribeQuorumRequest::default())],
        ApiKey::UpdateFeatures => vec![sample(1, UpdateFeaturesRequest::default())],
        ApiKey::DescribeCluster => {
            let request = DescribeClusterRequest {
                include_cluster_authorized_operations: true,
                ..Default::default()
            };
            vec![
                sample(1, request)
                    .with_conditions(&[Condition::ReturnsOperations])
                    .with_protected_text("cluster_authorized_operations: 256"),
            ]
        }
        ApiKey::DescribeProducers => vec![sample(
            0,
            DescribeProducersRequest {
                topics: vec![DescribeProducersTopicRequest {
                    name: t(),
                    partition_indexes: vec![0],
                }],
            },
        )],
        ApiKey::AddRaftVoter => vec![sample(1, AddRaftVoterRequest::default())],
        ApiKey::RemoveRaftVoter => vec![sample(0, RemoveRaftVoterRequest::default())],
        ApiKey::UnregisterBroker => {
            vec![sample(0, UnregisterBrokerRequest { broker_id: 99 })]
        }
        ApiKey::DescribeTransactions => vec![sample(
            0,
            DescribeTransactionsRequest {
                transactional_ids: vec![g()],
            },
        )],
        ApiKey::ListTransactions => {
            vec![
                sample(0, ListTransactionsRequest::default())
                    .with_protected_text("transactional_id: \"g\""),
            ]
        }
        ApiKey::ConsumerGroupHeartbeat => {
            let request = ConsumerGroupHeartbeatRequest {
                group_id: g(),
                rebalance_timeout_ms: 10_000,
                subscribed_topic_names: Some(vec![t()]),
                topic_partitions: Some(Vec::new()),
                ..Default::default()
            };
            // Her assignment names the topic by its id; without one it has no partition.
            let by_pattern = ConsumerGroupHeartbeatRequest {
                member_id: "p".to_owned(),
                subscribed_topic_names: Some(Vec::new()),
                subscribed_topic_regex: Some("t".to_owned()),
                ..request.clone()
            };
            vec![
                sample(1, by_pattern)
                    .with_conditions(&[Condition::FindsTopics])
                    .with_protected_text("partitions: [0]"),
                sample(0, request).with_conditions(&[Condition::NamesTopics]),
            ]
        }
        // The earlier heartbeat made alice a member that reads the topic.
        ApiKey::ConsumerGroupDescribe => vec![sample(
            0,
            ConsumerGroupDescribeRequest {
                group_ids: vec![g()],
                ..Default::default()
            },
        )],
        ApiKey::ShareGroupHeartbeat => {
            vec![
                queue_sample(1, share_group::join("queue", "t"))
                    .with_conditions(&[Condition::NamesTopics]),
            ]
        }
        ApiKey::ShareGroupDescribe => {
            vec![queue_sample(1, share_group::describe("queue")).with_protected_text("Stable")]
        }
        ApiKey::DescribeShareGroupOffsets => vec![
            queue_sample(1, share_group::offsets("queue", Some("t")))
                .with_conditions(&[Condition::NamesTopics]),
            queue_sample(1, share_group::offsets("queue", None))
                .with_conditions(&[Condition::FindsTopics])
                .with_protected_text("\"t\""),
        ],
        ApiKey::AlterShareGroupOffsets => {
            vec![queue_sample(0, share_group::reset("queue", "t", 0))]
        }
        ApiKey::DeleteShareGroupOffsets => {
            vec![queue_sample(0, share_group::delete_offsets("queue", "t"))]
        }
        ApiKey::StreamsGroupHeartbeat => {
            let join = millrace_testkit::group_client::streams_join("app", "t");
            vec![Sample {
                group: "app",
                topic: "*",
                ..sample(0, join)
                    .with_conditions(&[Condition::NamesTopics])
                    .with_protected_text("cannot create app-changelog")
            }]
        }
        ApiKey::StreamsGroupDescribe => {
            let request = StreamsGroupDescribeRequest {
                group_ids: vec!["app".to_owned()],
                ..Default::default()
            };
            vec![Sample {
                group: "app",
                topic: "*",
                ..sample(0, request).with_protected_text("NotReady")
            }]
        }
        ApiKey::ListConfigResources => vec![sample(1, ListConfigResourcesRequest::default())],
        ApiKey::DescribeTopicPartitions => {
            let named = DescribeTopicPartitionsRequest {
                topics: vec![DescribeTopicPartitionsTopicRequest { name: t() }],
                response_partition_limit: 10,
                ..Default::default()
            };
            let all = DescribeTopicPartitionsRequest {
                topics: Vec::new(),
                ..named.clone()
            };
            vec![
                sample(0, named).with_conditions(&[Condition::NamesTopics]),
                sample(0, all)
                    .with_conditions(&[Condition::FindsTopics])
                    .with_protected_text("Some(\"t\")"),
            ]
        }
    }
}

impl Sample {
    fn with_topic(self, topic: &'static str) -> Self {
        Self { topic, ..self }
    }
}

struct Fixture {
    admin: Kafka,
    alice: Kafka,
    /// Deviations from the permission table.
    violations: Vec<String>,
}

impl Fixture {
    /// Replaces alice's ACLs with these.
    fn allow(&mut self, rules: Vec<AclCreation>) {
        let filter = DeleteAclsFilter {
            resource_type_filter: 1,
            resource_name_filter: None,
            pattern_type_filter: 1,
            principal_filter: Some("User:alice".to_owned()),
            host_filter: None,
            operation: 1,
            permission_type: 1,
        };
        self.admin.call(
            2,
            DeleteAclsRequest {
                filters: vec![filter],
            },
        );
        let request = CreateAclsRequest { creations: rules };
        let Response::CreateAcls(created) = self.admin.call(2, request) else {
            panic!("unexpected response");
        };
        assert!(
            created.results.iter().all(|it| it.error_code == 0),
            "{created:?}"
        );
    }

    /// Returns the authorization errors in alice's response, and whether it contains the protected
    /// text.
    fn call(&mut self, sample: &Sample) -> (Vec<ErrorCode>, bool, String) {
        if let Request::ShareAcknowledge(request) = &sample.request {
            self.alice.call(
                2,
                consumer::initial_fetch("g", "m", request.topics[0].topic_id, &[]),
            );
        }
        let response = self.alice.call(sample.version, sample.request.clone());
        let text = format!("{response:?}");
        let has_code = |code: &ErrorCode| {
            let expected = format!("error_code: {}", *code as i16);
            let mut matches = text.match_indices(&expected);
            matches.any(|(at, _)| {
                !text[at + expected.len()..].starts_with(|c: char| c.is_ascii_digit())
            })
        };
        let codes = REJECTIONS.iter().filter(|code| has_code(code)).copied();
        (codes.collect(), text.contains(sample.protected_text), text)
    }

    /// Recreates the resources that earlier requests deleted.
    fn prepare(&mut self) {
        self.admin.topic("t");
        let request = OffsetCommitRequest {
            group_id: "g".to_owned(),
            topics: vec![OffsetCommitRequestTopic {
                name: "t".to_owned(),
                partitions: vec![OffsetCommitRequestPartition::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        self.admin.call(8, request);
        let request = InitProducerIdRequest {
            transactional_id: Some("g".to_owned()),
            transaction_timeout_ms: 60_000,
            producer_id: -1,
            producer_epoch: -1,
        };
        self.admin.call(4, request);
    }

    fn check(&mut self, sample: &Sample) {
        let needs = sample.needs();
        let api = sample.request.api();
        assert!(!needs.is_empty(), "{api:?} requires a permission");
        self.allow(Vec::new());
        let (codes, is_revealed, text) = self.call(sample);
        let is_rejected = match needs.iter().all(|need| need.denial == DenialMode::Omitted) {
            true => codes.is_empty() && !is_revealed,
            false => !codes.is_empty(),
        };
        if !is_rejected {
            self.violations
                .push(format!("{api:?} without any right: {text}"));
        }
        let first = |need: &Need| sample.rule(need.any_of[0]);
        for (at, missing) in needs.iter().enumerate() {
            let others = needs.iter().enumerate().filter(|(other, _)| *other != at);
            let rules: Vec<_> = others.map(|(_, need)| first(need)).collect();
            let implied = |rule: &AclCreation| *rule == first(missing);
            if rules.iter().any(implied) {
                continue;
            }
            self.allow(rules);
            let (codes, is_revealed, text) = self.call(sample);
            match missing.denial {
                DenialMode::Each(code) | DenialMode::Whole(code) | DenialMode::Part(code) => {
                    if !codes.contains(&code) {
                        let violation = format!("{api:?} without {missing:?}: {text}");
                        self.violations.push(violation);
                    }
                }
                DenialMode::Omitted => {
                    if !codes.is_empty() || is_revealed {
                        self.violations
                            .push(format!("{api:?} without {missing:?}: {text}"));
                    }
                }
            }
        }
        let max = needs.iter().map(|need| need.any_of.len()).max();
        for alternative in 0..max.unwrap_or(0) {
            self.prepare();
            let permission = |need: &Need| need.any_of[alternative.min(need.any_of.len() - 1)];
            self.allow(
                needs
                    .iter()
                    .map(|need| sample.rule(permission(need)))
                    .collect(),
            );
            let (codes, is_revealed, text) = self.call(sample);
            if !codes.is_empty() || !is_revealed {
                self.violations
                    .push(format!("{api:?} with {alternative}: {text}"));
            }
        }
    }
}

/// Returns the required permissions of an API that no sample covers.
fn without_sample(api: ApiKey, samples: &[Sample]) -> Vec<Condition> {
    let Requirement::Needs(needs) = required_permissions(api) else {
        return Vec::new();
    };
    let has_sample = |condition: &Condition| match condition {
        Condition::Always => !samples.is_empty(),
        condition => samples
            .iter()
            .any(|sample| sample.conditions.contains(condition)),
    };
    let kinds = needs.iter().map(|need| need.when);
    kinds.filter(|condition| !has_sample(condition)).collect()
}

#[test]
fn each_api_requires_exactly_the_permissions_in_the_table() {
    let rig = Rig::start_with(enable_tokens);
    assert_eq!(set_password(&mut connect(&rig), "admin"), ErrorCode::None);
    let mut admin = connect_as(&rig, "admin");
    assert_eq!(set_password(&mut admin, "alice"), ErrorCode::None);
    admin.call(3, creation(None, &[]));
    let alice = connect_as(&rig, "alice");
    let mut fixture = Fixture {
        admin,
        alice,
        violations: Vec::new(),
    };
    let hello = ApiVersionsRequest {
        client_software_name: "test".to_owned(),
        client_software_version: "1".to_owned(),
        ..Default::default()
    };
    let Response::ApiVersions(served) = fixture.alice.call(3, hello) else {
        panic!("unexpected response");
    };
    let served = served.api_keys.iter();
    let served = served.map(|it| ApiKey::from_key(it.api_key).unwrap());
    for api in served {
        let samples = samples(api, fixture.admin.topic("t").topic_id);
        let missing = without_sample(api, &samples);
        assert!(missing.is_empty(), "{api:?}: {missing:?}");
        for sample in samples {
            fixture.prepare();
            fixture.check(&sample);
        }
    }
    assert!(
        fixture.violations.is_empty(),
        "{}",
        fixture.violations.join("\n")
    );
}

#[test]
fn offsets_by_topic_id_need_the_permissions_of_the_topics_name() {
    let rig = Rig::start();
    assert_eq!(set_password(&mut connect(&rig), "admin"), ErrorCode::None);
    let mut admin = connect_as(&rig, "admin");
    assert_eq!(set_password(&mut admin, "alice"), ErrorCode::None);
    admin.topic("t");
    let all_topics = MetadataRequest {
        topics: None,
        ..Default::default()
    };
    let Response::Metadata(metadata) = admin.call(12, all_topics) else {
        panic!("unexpected response");
    };
    let topic_id = metadata.topics[0].topic_id;
    let mut fixture = Fixture {
        admin,
        alice: connect_as(&rig, "alice"),
        violations: Vec::new(),
    };
    let mut commit = millrace_testkit::group_client::commit("g", "", &[(0, 1)], "");
    commit.topics[0].topic_id = topic_id;
    fixture.check(&sample(10, commit).with_protected_text("error_code: 0"));
    let topics = Some(vec![OffsetFetchRequestTopics {
        topic_id,
        partition_indexes: vec![0],
        ..Default::default()
    }]);
    let groups = vec![OffsetFetchRequestGroup {
        group_id: "g".to_owned(),
        topics,
        ..Default::default()
    }];
    let fetch = OffsetFetchRequest {
        groups,
        ..Default::default()
    };
    fixture.check(
        &sample(10, fetch)
            .with_conditions(&[Condition::NamesTopics])
            .with_protected_text("committed_offset: 0"),
    );
    assert!(
        fixture.violations.is_empty(),
        "{}",
        fixture.violations.join("\n")
    );
}
