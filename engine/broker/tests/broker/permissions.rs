//! Sends every native request once for each missing required permission, and once with exactly the
//! required permissions.
//!
//! The principal is `User:ANONYMOUS`, to which ACLs apply as to any other user.

use millrace_client::{
    AccessAsk, AccessRule, Acks, BrokerId, Client, ClusterAsk, CommitOffset, CommittedOffset,
    ErrorCode, GroupRequest, LogId, Offset, OffsetSpec, PartitionId, ProducerEpoch, ProducerId,
    ProducerIdentity, RuleFilter,
};
use millrace_engine::config::Security;
use millrace_replication::cluster::{Acl, ResourceType};
use millrace_security::requirements::{
    Condition, DenialMode, NATIVE_APIS, NativeApi, Need, RequiredPermission, Requirement,
    ResourceScope, required_native_permissions,
};
use millrace_wire::{
    ConsumeOpen, GroupCommit, GroupHeartbeat, JOIN_EPOCH, NO_EPOCH, ProduceOpen, QueueCommand,
    QueueEvent, QueueOpen, QueueRequest, Request, Response, StreamKind, TopicPartitions,
    TransactionRequest, TransactionalCommit, TransactionalProduceOpen,
};

use crate::logins::{connect_as, stored_passwords};
use crate::raw::Raw;
use crate::rig::Rig;

const PRINCIPAL: &str = "User:ANONYMOUS";

/// The error codes of authorization failures.
const REJECTIONS: [ErrorCode; 4] = [
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::GroupAuthorizationFailed,
    ErrorCode::ClusterAuthorizationFailed,
    ErrorCode::TransactionalIdAuthorizationFailed,
];

enum SampleRequest {
    Request(Request),
    Produce(ProduceOpen),
    ProduceInTransaction(TransactionalProduceOpen),
    Consume(StreamKind, ConsumeOpen),
    Queue(QueueOpen, LogId),
}

/// A request and the required permissions that apply to it.
struct Sample {
    request: SampleRequest,
    conditions: &'static [Condition],
    /// Text that may appear in the response only if the client is authorized.
    protected_text: &'static str,
    topic: &'static str,
}

impl Sample {
    fn new(request: SampleRequest) -> Self {
        Self {
            request,
            conditions: &[],
            protected_text: "",
            topic: "t",
        }
    }

    fn with_conditions(self, conditions: &'static [Condition]) -> Self {
        Self { conditions, ..self }
    }

    fn with_protected_text(self, protected_text: &'static str) -> Self {
        Self {
            protected_text,
            ..self
        }
    }

    fn rule(&self, permission: RequiredPermission) -> AccessRule {
        let (ResourceScope::Named(kind) | ResourceScope::Any(kind)) = permission.resource;
        let name = match kind {
            ResourceType::Topic => self.topic,
            ResourceType::Cluster => Acl::CLUSTER,
            _ if matches!(
                self.request,
                SampleRequest::Queue(..) | SampleRequest::Request(Request::Queue(_))
            ) =>
            {
                "q"
            }
            _ => "g",
        };
        AccessRule {
            resource: kind.number(),
            name: name.to_owned(),
            pattern: 3,
            principal: PRINCIPAL.to_owned(),
            host: "*".to_owned(),
            operation: permission.operation.number(),
            permission: 3,
        }
    }
}

fn request(request: Request) -> Sample {
    Sample::new(SampleRequest::Request(request))
}

fn group(requested: GroupRequest) -> Sample {
    request(Request::Group(Box::new(requested)))
}

fn transaction(requested: TransactionRequest) -> Sample {
    request(Request::Transaction(Box::new(requested)))
}

fn queue(requested: QueueRequest) -> Sample {
    request(Request::Queue(Box::new(requested))).with_conditions(&[Condition::FindsTopics])
}

fn access(requested: AccessAsk) -> Sample {
    request(Request::Access(Box::new(requested)))
}

fn commit() -> GroupCommit {
    GroupCommit {
        group: "g".to_owned(),
        member: String::new(),
        epoch: NO_EPOCH,
        instance: None,
        offsets: vec![CommitOffset {
            topic: "t".to_owned(),
            partition: 0,
            committed: CommittedOffset {
                offset: Offset(0),
                leader_epoch: None,
                metadata: String::new(),
            },
        }],
    }
}

fn samples(api: NativeApi, log: LogId) -> Vec<Sample> {
    let (t, g) = (|| "t".to_owned(), || "g".to_owned());
    let q = || "q".to_owned();
    let produce = ProduceOpen {
        log,
        acks: Acks::All,
    };
    let consume = ConsumeOpen {
        log,
        from: OffsetSpec::At(Offset(0)),
    };
    let partitions = || {
        vec![TopicPartitions {
            topic: t(),
            partitions: vec![0],
        }]
    };
    let producer = ProducerIdentity {
        id: ProducerId(1),
        epoch: ProducerEpoch(0),
    };
    let alter = |partitions, configs| Request::AlterTopic {
        name: t(),
        partitions,
        configs,
    };
    match api {
        NativeApi::Produce => vec![Sample::new(SampleRequest::Produce(produce))],
        NativeApi::ProduceInTransaction => {
            vec![Sample::new(SampleRequest::ProduceInTransaction(
                TransactionalProduceOpen {
                    open: produce,
                    transactional_id: g(),
                },
            ))]
        }
        NativeApi::Consume => [
            StreamKind::Consume,
            StreamKind::ConsumeReplica,
            StreamKind::ConsumeUncommitted,
            StreamKind::ConsumeReplicaUncommitted,
        ]
        .map(|kind| Sample::new(SampleRequest::Consume(kind, consume)))
        .into(),
        NativeApi::Metadata => {
            // The existence of a topic is hidden from unauthorized clients, even if they name it.
            let requested =
                |topics| request(Request::Metadata { topics }).with_protected_text("name: \"t\"");
            vec![
                requested(None).with_conditions(&[Condition::FindsTopics]),
                requested(Some(vec![t()])).with_conditions(&[Condition::NamesTopics]),
            ]
        }
        NativeApi::CreateTopic => vec![Sample {
            topic: "new",
            ..request(Request::CreateTopic {
                name: "new".to_owned(),
                partitions: Some(1),
                replication: None,
                configs: Vec::new(),
            })
        }],
        NativeApi::DeleteTopic => vec![request(Request::DeleteTopic { name: t() })],
        NativeApi::AlterTopic => vec![
            request(alter(Some(2), Vec::new())).with_conditions(&[Condition::ChangesPartitions]),
            request(alter(
                None,
                vec![("retention.ms".to_owned(), Some("5000000".to_owned()))],
            ))
            .with_conditions(&[Condition::ChangesSettings]),
        ],
        NativeApi::DescribeTopic => vec![request(Request::DescribeTopic { name: t() })],
        NativeApi::DeleteRecords => vec![request(Request::DeleteRecords { log, before: None })],
        NativeApi::ListOffset => vec![request(Request::ListOffset {
            log,
            at: OffsetSpec::Latest,
        })],
        NativeApi::DescribePartition => vec![request(Request::DescribePartition { log })],
        NativeApi::InitProducerId => vec![request(Request::InitProducerId)],
        NativeApi::GroupHeartbeat => {
            let heartbeat = GroupHeartbeat {
                group: g(),
                member: "m".to_owned(),
                epoch: JOIN_EPOCH,
                instance: None,
                rack: None,
                client_id: String::new(),
                rebalance_timeout_ms: 10_000,
                topics: vec![t()],
                pattern: None,
                assignor: None,
                owned: Vec::new(),
            };
            let by_pattern = GroupHeartbeat {
                topics: Vec::new(),
                pattern: Some("t".to_owned()),
                ..heartbeat.clone()
            };
            let heartbeat_sample = |heartbeat| group(GroupRequest::Heartbeat(heartbeat));
            vec![
                heartbeat_sample(heartbeat).with_conditions(&[Condition::NamesTopics]),
                heartbeat_sample(by_pattern)
                    .with_conditions(&[Condition::FindsTopics])
                    .with_protected_text("topic: \"t\""),
            ]
        }
        NativeApi::GroupCommit => vec![group(GroupRequest::Commit(commit()))],
        NativeApi::GroupCommitInTransaction => {
            let commit = TransactionalCommit {
                transactional_id: g(),
                producer,
                commit: commit(),
            };
            vec![group(GroupRequest::CommitInTransaction(Box::new(commit)))]
        }
        NativeApi::GroupFetchOffsets => {
            let fetch = |partitions| GroupRequest::FetchOffsets {
                group: g(),
                partitions,
            };
            vec![
                group(fetch(Some(partitions()))).with_conditions(&[Condition::NamesTopics]),
                group(fetch(None))
                    .with_conditions(&[Condition::FindsTopics])
                    .with_protected_text("topic: \"t\""),
            ]
        }
        NativeApi::ListGroups => vec![
            group(GroupRequest::List).with_protected_text("group: \"g\""),
            group(GroupRequest::ListAfter {
                after: String::new(),
            })
            .with_protected_text("group: \"g\""),
        ],
        NativeApi::DescribeGroup => vec![group(GroupRequest::Describe { group: g() })],
        NativeApi::DeleteGroup => vec![group(GroupRequest::Delete { group: g() })],
        NativeApi::GroupDeleteOffsets => vec![group(GroupRequest::DeleteOffsets {
            group: g(),
            partitions: partitions(),
        })],
        NativeApi::ConsumeQueue => {
            let open = QueueOpen {
                group: q(),
                member: "m".to_owned(),
            };
            vec![
                Sample::new(SampleRequest::Queue(open, log))
                    .with_conditions(&[Condition::NamesTopics]),
            ]
        }
        NativeApi::QueueHeartbeat => vec![queue(QueueRequest::Heartbeat {
            group: q(),
            member: "m".to_owned(),
            epoch: JOIN_EPOCH,
            topics: vec![t()],
        })],
        NativeApi::DescribeQueue => {
            vec![queue(QueueRequest::Describe { group: q() }).with_protected_text("topic: \"t\"")]
        }
        NativeApi::DescribeQueueConfigs => {
            vec![queue(QueueRequest::Configs { group: q() }).with_protected_text("dlq.t")]
        }
        NativeApi::AlterQueueConfigs => vec![queue(QueueRequest::Alter {
            group: q(),
            configs: Vec::new(),
        })],
        NativeApi::ResetQueue => vec![queue(QueueRequest::Reset {
            group: q(),
            topic: t(),
            partitions: vec![(0, OffsetSpec::Earliest)],
        })],
        NativeApi::ListDeadLetters => vec![Sample {
            topic: "dlq.t",
            ..queue(QueueRequest::DeadLetters {
                group: q(),
                from: None,
            })
            .with_protected_text("letters: []")
        }],
        NativeApi::Redrive => vec![Sample {
            topic: "*",
            ..queue(QueueRequest::Redrive {
                group: q(),
                skip_unusable: false,
                until: None,
            })
            .with_protected_text("sent: 0")
        }],
        NativeApi::DescribeDelays => vec![
            queue(QueueRequest::MaxDelay { topic: t() }),
            queue(QueueRequest::Delayed { topic: t() }),
        ],
        NativeApi::WriteTransaction => vec![
            transaction(TransactionRequest::Begin {
                id: g(),
                timeout_ms: 60_000,
                producer: None,
            }),
            transaction(TransactionRequest::End {
                id: g(),
                producer,
                commit: false,
            }),
        ],
        NativeApi::DescribeTransaction => {
            vec![transaction(TransactionRequest::Describe { id: g() })]
        }
        NativeApi::ListTransactions => {
            let after = String::new();
            vec![transaction(TransactionRequest::List { after }).with_protected_text("id: \"g\"")]
        }
        NativeApi::Observe => vec![
            request(Request::Metrics).with_conditions(&[Condition::FindsTopics]),
            request(Request::Observe {
                path: "/slow".to_owned(),
            })
            .with_conditions(&[Condition::FindsTopics]),
            request(Request::Observe {
                path: "/troubles?format=message&topic=t&partition=0".to_owned(),
            })
            .with_conditions(&[Condition::NamesTopics]),
        ],
        NativeApi::DescribeCluster => {
            let requests = [
                ClusterAsk::Describe,
                ClusterAsk::Voters,
                ClusterAsk::Compare,
            ];
            requests
                .map(|requested| request(Request::Cluster(requested)))
                .into()
        }
        NativeApi::AlterCluster => {
            // With a single broker, most of these requests fail for another reason.
            let (this, other) = (BrokerId(0), BrokerId(7));
            let requests = [
                ClusterAsk::Cordon {
                    broker: this,
                    cordoned: false,
                },
                ClusterAsk::Unregister { broker: other },
                ClusterAsk::Reassign {
                    log,
                    replicas: None,
                },
                ClusterAsk::MoveReplica {
                    log,
                    directory: "/data".to_owned(),
                },
                ClusterAsk::Pin {
                    topic: log.topic,
                    pinned: false,
                },
                ClusterAsk::ElectPreferred { logs: vec![log] },
                ClusterAsk::AddVoter { broker: other },
                ClusterAsk::RemoveVoter { broker: other },
            ];
            let restore = Request::Restore(r#"{"topics":{}}"#.to_owned());
            let scrub = Request::Logs(Box::new(millrace_wire::LogRequest::Scrub { start: false }));
            requests
                .into_iter()
                .map(Request::Cluster)
                .chain([restore, scrub])
                .map(request)
                .collect()
        }
        NativeApi::DescribeAccess => vec![
            access(AccessAsk::ListUsers),
            access(AccessAsk::FindRules(RuleFilter::default())),
            access(AccessAsk::Explain {
                principal: PRINCIPAL.to_owned(),
                address: None,
                operation: 3,
                resource: 2,
                name: t(),
            }),
        ],
        NativeApi::AlterAccess => {
            let name = || "eve".to_owned();
            let passwords = Vec::new();
            vec![
                access(AccessAsk::CreateUser {
                    name: name(),
                    passwords,
                    is_admin: true,
                }),
                access(AccessAsk::ChangePassword {
                    name: name(),
                    passwords: stored_passwords("eve"),
                }),
                access(AccessAsk::DeleteUser { name: name() }),
                access(AccessAsk::ExchangeRules {
                    remove: Vec::new(),
                    add: Vec::new(),
                }),
            ]
        }
        // The other login requests are covered by the login tests.
        NativeApi::Login => vec![request(Request::Introduce { client_id: t() })],
        NativeApi::InterBroker => vec![
            request(Request::Peer(Vec::new())),
            request(Request::Logs(Box::new(
                millrace_wire::LogRequest::Describe(vec![(log, None)]),
            ))),
            request(Request::Logs(Box::new(millrace_wire::LogRequest::Read {
                log,
                from: millrace_model::Offset(0),
                to: millrace_model::Offset(1),
                anchor: None,
                skip: 0,
            }))),
            request(Request::Logs(Box::new(millrace_wire::LogRequest::Find {
                log,
                from: millrace_model::Offset(0),
                to: millrace_model::Offset(1),
                anchor: None,
            }))),
            request(Request::DeadLetters(Box::new((log, Vec::new())))),
            request(Request::AppendLetters(Box::new(
                millrace_wire::LetterBatch {
                    log,
                    producer: millrace_model::ProducerId(1),
                    sequence: 0,
                    batch: Vec::new(),
                },
            ))),
            request(Request::Relay(Box::new(millrace_wire::Relayed {
                broker: millrace_model::BrokerId(2),
                shard: millrace_model::ShardId(0),
                request: TransactionRequest::WriteMarkers(Vec::new()),
            }))),
            transaction(TransactionRequest::WriteMarkers(Vec::new())),
            transaction(TransactionRequest::LeaderEpoch { log }),
            transaction(TransactionRequest::LocalStart { log }),
            transaction(TransactionRequest::Join {
                id: g(),
                producer,
                partition: partitions().remove(0),
                joins: true,
            }),
        ],
    }
}

struct Fixture {
    admin: Client,
    unprivileged: Raw,
    /// Deviations from the permission table.
    violations: Vec<String>,
}

impl Fixture {
    /// Replaces the user's ACLs with these.
    async fn allow(&self, rules: Vec<AccessRule>) {
        let filter = RuleFilter {
            principal: Some(PRINCIPAL.to_owned()),
            ..RuleFilter::default()
        };
        let exchanged = self.admin.exchange_access_rules(vec![filter], rules);
        exchanged.await.unwrap();
    }

    /// Recreates the resources that earlier requests deleted.
    async fn prepare(&self) -> LogId {
        let _ = self.admin.create_topic("t", Some(1), &[]).await;
        let commit = Request::Group(Box::new(GroupRequest::Commit(commit())));
        let _ = self.admin.request(&commit).await;
        LogId {
            topic: self.admin.topic("t").await.unwrap().id,
            partition: PartitionId(0),
        }
    }

    async fn call(&self, sample: &Sample) -> String {
        let unprivileged = &self.unprivileged;
        let mut stream = match &sample.request {
            SampleRequest::Request(request) => {
                return format!("{:?}", unprivileged.request(request).await);
            }
            SampleRequest::Produce(open) => unprivileged.open(StreamKind::Produce, open).await,
            SampleRequest::ProduceInTransaction(open) => {
                unprivileged
                    .open(StreamKind::ProduceInTransaction, open)
                    .await
            }
            SampleRequest::Queue(open, _) => unprivileged.open(StreamKind::Queue, open).await,
            SampleRequest::Consume(kind, open) => unprivileged.open(*kind, open).await,
        };
        let mut preface = [0; millrace_wire::PREFACE_LEN];
        stream.read(&mut preface).await.unwrap();
        let preface = millrace_wire::Preface::from_bytes(&preface).unwrap();
        if let (SampleRequest::Queue(_, log), StreamKind::Queue) = (&sample.request, preface.kind) {
            stream
                .read(&mut vec![0; preface.message_len as usize])
                .await
                .unwrap();
            let fetch = QueueCommand::Fetch {
                partitions: Some(vec![*log]),
                max_records: 1,
            };
            stream
                .send
                .write_all(&millrace_wire::encode(StreamKind::Queue, &fetch).unwrap())
                .await
                .unwrap();
            return match stream.message().await.unwrap().1 {
                QueueEvent::Fetched { partitions, .. } => {
                    format!("Error({:?})", partitions.first().map(|it| it.code))
                }
                other => format!("{other:?}"),
            };
        }
        if preface.kind != StreamKind::Control {
            return "opened".to_owned();
        }
        let mut message = vec![0; preface.message_len as usize];
        stream.read(&mut message).await.unwrap();
        let message = <Response as millrace_wire::Message>::from_archive(&message);
        format!("{:?}", message.unwrap())
    }

    async fn check(&mut self, api: NativeApi, at: usize) {
        let log = self.prepare().await;
        let sample = &samples(api, log)[at];
        let needs = match required_native_permissions(api) {
            Requirement::Unrestricted => {
                self.allow(Vec::new()).await;
                let text = self.call(sample).await;
                assert!(rejections(&text).is_empty(), "{api:?}: {text}");
                return;
            }
            Requirement::Broker => return self.check_denied_to_all(api, sample).await,
            Requirement::Needs(needs) => needs,
        };
        let applies =
            |need: &&Need| need.when == Condition::Always || sample.conditions.contains(&need.when);
        let needs: Vec<&Need> = needs.iter().filter(applies).collect();
        assert!(!needs.is_empty(), "{api:?} requires a permission");
        self.allow(Vec::new()).await;
        let text = self.call(sample).await;
        let is_omitted = |need: &&Need| need.denial == DenialMode::Omitted;
        let is_rejected = match needs.iter().all(is_omitted) {
            true => rejections(&text).is_empty() && !text.contains(sample.protected_text),
            false => !rejections(&text).is_empty(),
        };
        if !is_rejected {
            self.violations
                .push(format!("{api:?} without any right: {text}"));
        }
        let first = |need: &Need| sample.rule(need.any_of[0]);
        for (at, missing) in needs.iter().enumerate() {
            let others = needs.iter().enumerate().filter(|(other, _)| *other != at);
            let rules: Vec<_> = others.map(|(_, need)| first(need)).collect();
            self.allow(rules).await;
            let text = self.call(sample).await;
            let is_reported = match missing.denial {
                DenialMode::Each(code) | DenialMode::Whole(code) | DenialMode::Part(code) => {
                    rejections(&text).contains(&code)
                }
                DenialMode::Omitted => {
                    rejections(&text).is_empty() && !text.contains(sample.protected_text)
                }
            };
            // A permission that another one implies cannot be missing.
            let is_implied = implies(&needs, at);
            if !is_reported && !is_implied {
                self.violations
                    .push(format!("{api:?} without {missing:?}: {text}"));
            }
        }
        let max = needs.iter().map(|need| need.any_of.len()).max();
        for alternative in 0..max.unwrap_or(0) {
            let log = self.prepare().await;
            let sample = &samples(api, log)[at];
            let permission = |need: &&Need| need.any_of[alternative.min(need.any_of.len() - 1)];
            let rules = needs.iter().map(|need| sample.rule(permission(need)));
            self.allow(rules.collect()).await;
            let text = self.call(sample).await;
            if !rejections(&text).is_empty() || !text.contains(sample.protected_text) {
                self.violations
                    .push(format!("{api:?} with {alternative}: {text}"));
            }
        }
    }

    async fn check_denied_to_all(&mut self, api: NativeApi, sample: &Sample) {
        let all_rules = ResourceType::ALL.iter().map(|kind| AccessRule {
            resource: kind.number(),
            name: match kind {
                ResourceType::Cluster => Acl::CLUSTER.to_owned(),
                _ => "*".to_owned(),
            },
            pattern: 3,
            principal: PRINCIPAL.to_owned(),
            host: "*".to_owned(),
            operation: 2,
            permission: 3,
        });
        self.allow(all_rules.collect()).await;
        let text = self.call(sample).await;
        if !rejections(&text).contains(&ErrorCode::ClusterAuthorizationFailed) {
            self.violations.push(format!("{api:?} by a user: {text}"));
        }
    }
}

/// Returns whether the other permissions imply the one at `at`. For example, Read on a topic
/// implies Describe.
fn implies(needs: &[&Need], at: usize) -> bool {
    use millrace_replication::cluster::Operation as O;
    let required = needs[at].any_of[0];
    let is_describe = required.operation == O::Describe;
    let mut others = needs.iter().enumerate().filter(|(other, _)| *other != at);
    others.any(|(_, need)| {
        let other = need.any_of[0];
        let implies = [O::Read, O::Write, O::Delete, O::Alter].contains(&other.operation);
        other == required || other.resource == required.resource && is_describe && implies
    })
}

/// Returns the authorization errors in a response, at the top level or per item.
fn rejections(text: &str) -> Vec<ErrorCode> {
    // Match whole words, because digits inside an id are not an error code.
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let is_group = text.starts_with("Group(") || text.starts_with("Error(");
    let reported: Vec<&str> = words.filter(|_| is_group).collect();
    let has_code = |code: &ErrorCode| reported.contains(&(*code as i16).to_string().as_str());
    REJECTIONS.into_iter().filter(has_code).collect()
}

/// Returns the required permissions of a request that no sample covers.
fn without_sample(api: NativeApi, samples: &[Sample]) -> Vec<Condition> {
    let Requirement::Needs(needs) = required_native_permissions(api) else {
        return Vec::new();
    };
    let kinds = needs.iter().map(|need| need.when);
    let has_sample = |condition: &Condition| {
        let is_covered = samples
            .iter()
            .any(|sample| sample.conditions.contains(condition));
        is_covered || *condition == Condition::Always
    };
    kinds.filter(|condition| !has_sample(condition)).collect()
}

/// Starts a broker that applies ACLs to anonymous clients, with an administrator and such a client.
async fn start() -> (Rig, Fixture) {
    let (rig, mut config) = crate::admission::start(|_| {});
    let local = rig.client().await;
    local
        .create_user("admin", stored_passwords("admin"), false)
        .await
        .unwrap();
    config.security = Security::Optional;
    rig.broker().reconfigure(&config);
    let fixture = Fixture {
        admin: connect_as(&rig, "admin").await,
        unprivileged: Raw::connect(rig.addr(), 0, 2).await,
        violations: Vec::new(),
    };
    (rig, fixture)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_requires_exactly_the_permissions_in_the_table() {
    let (_rig, mut fixture) = start().await;
    for api in NATIVE_APIS {
        let log = fixture.prepare().await;
        if *api == NativeApi::ConsumeQueue {
            crate::queues::create_group(&fixture.admin, "q", "t").await;
        }
        let samples = samples(*api, log);
        assert!(!samples.is_empty(), "{api:?} has a sample request");
        let missing = without_sample(*api, &samples);
        assert!(missing.is_empty(), "{api:?}: {missing:?}");
        for at in 0..samples.len() {
            fixture.check(*api, at).await;
        }
    }
    assert!(
        fixture.violations.is_empty(),
        "{}",
        fixture.violations.join("\n")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_permission_does_not_apply_to_a_partly_received_request() {
    let (_rig, fixture) = start().await;
    let log = fixture.prepare().await;
    let create = &samples(NativeApi::CreateTopic, log)[0];
    let SampleRequest::Request(request) = &create.request else {
        panic!("topics are created by request");
    };
    let Requirement::Needs([need]) = required_native_permissions(NativeApi::CreateTopic) else {
        panic!("CreateTopic requires one permission");
    };
    let rules = need
        .any_of
        .iter()
        .map(|permission| create.rule(*permission));
    fixture.allow(rules.collect()).await;
    let bytes = millrace_wire::encode(StreamKind::Control, request).unwrap();
    let (prefix, rest) = bytes.split_at(bytes.len() / 2);
    let mut stream = fixture.unprivileged.open_with(prefix).await;
    // A response to a later request shows that the broker has seen the earlier ones.
    fixture.unprivileged.request(&Request::InitProducerId).await;
    fixture.allow(Vec::new()).await;
    stream.send.write_all(rest).await.unwrap();
    let rejection = stream.rejection().await;
    assert_eq!(rejection, ErrorCode::TopicAuthorizationFailed);
}
