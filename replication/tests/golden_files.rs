//! Golden bytes of quorum messages and of cluster commands and snapshots, which later releases must
//! read. Each line of `golden/*.txt` has a name and the bytes. `UPDATE_GOLDEN=1` rewrites the
//! files. Review them before committing.

use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, ErrorCode, IncarnationId, LeaderEpoch, LogId, PartitionEpoch,
    PartitionId, ProducerId, Timestamp, TopicId,
};
use millrace_replication::cluster::{
    Acl, AclFilter, AlterPartition, Cluster, ClusterRequest, ClusterSnapshotError, Command,
    CommandResult, ConfigChange, ConfigOwner, CredentialChange, DelegationToken, DeletionStage,
    DiscoveryResponse, ElectionKind, Endpoint, EntityName, FeatureRange, FoundingClaim, FoundingId,
    Heartbeat, InSyncMember, LeaderRecovery, MetadataChange, MetadataSummary, NamedOwner, NewTopic,
    Operation, Partition, PartitionOutcome, PatternFilter, PatternType, PeerAddress, PeerRequest,
    PeerResponse, Permission, QUEUES, QuotaAmount, QuotaChange, QuotaEntity, Registration,
    RemoteChange, Resignation, ResourceType, ScramCredential, ScramMechanism, TIERED_STORAGE,
    TokenChange, VoterChange,
};
use millrace_replication::quorum::{
    AppendOutcome, Body, Effect, Entry, HardState, Index, Input, MemberReport, Membership, Message,
    Payload, Quorum, QuorumReport, QuorumSettings, Recovered, SnapshotMeta, Term, WireError,
};
use millrace_replication::{CommandError, Override, Rejection, Topic};

fn check(file: &str, actual: &[(&str, Vec<u8>)]) {
    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|b| format!("{b:02x}")).collect() };
    let mut text = String::new();
    for (name, bytes) in actual {
        writeln!(text, "{name} {}", hex(bytes)).unwrap();
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(file);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap();
    for (actual, expected) in text.lines().zip(expected.lines()) {
        assert_eq!(actual, expected);
    }
    assert_eq!(text.lines().count(), expected.lines().count());
}

fn membership() -> Membership {
    Membership {
        voters: [1, 2, 3].map(BrokerId).into(),
        learners: [7].map(BrokerId).into(),
    }
}

fn entries() -> Vec<Entry> {
    let payloads = [
        Payload::Noop,
        Payload::Command(Bytes::from_static(b"command")),
        Payload::Membership(membership()),
    ];
    let entry = |(index, payload)| Entry {
        index: Index(index),
        term: Term(4),
        payload,
    };
    (11..).zip(payloads).map(entry).collect()
}

fn messages() -> Vec<(&'static str, Message)> {
    let (last_index, last_term) = (Index(10), Term(3));
    let meta = SnapshotMeta {
        index: Index(9),
        term: Term(3),
        membership: membership(),
    };
    let bodies = [
        (
            "pre-vote",
            Body::PreVote {
                last_index,
                last_term,
            },
        ),
        ("pre-vote-answer", Body::PreVoteResponse { granted: true }),
        (
            "vote",
            Body::Vote {
                last_index,
                last_term,
                is_transfer: true,
            },
        ),
        ("vote-answer", Body::VoteResponse { granted: false }),
        (
            "append",
            Body::Append {
                previous: Index(10),
                previous_term: Term(3),
                commit: Index(8),
                entries: entries(),
            },
        ),
        (
            "matched",
            Body::AppendResponse(AppendOutcome::Matched(Index(13))),
        ),
        (
            "mismatch",
            Body::AppendResponse(AppendOutcome::Mismatch {
                previous: Index(10),
                hint: Index(6),
                hint_term: Term(2),
            }),
        ),
        (
            "snapshot-part",
            Body::SnapshotPart {
                meta,
                total: 100,
                offset: 40,
                data: Bytes::from_static(b"part"),
            },
        ),
        (
            "snapshot-answer",
            Body::SnapshotResponse {
                index: Index(9),
                received: 44,
            },
        ),
        ("campaign-now", Body::CampaignNow),
    ];
    let message = |(name, body)| {
        let message = Message {
            from: BrokerId(1),
            to: BrokerId(2),
            term: Term(4),
            body,
        };
        (name, message)
    };
    bodies.into_iter().map(message).collect()
}

#[test]
fn messages_match_golden_bytes() {
    let mut actual: Vec<(&str, Vec<u8>)> = Vec::new();
    for (name, message) in messages() {
        let bytes = message.to_bytes();
        assert_eq!(Message::from_bytes(&bytes), Ok(message));
        actual.push((name, bytes.to_vec()));
    }
    let hard_state = HardState {
        term: Term(4),
        vote: Some(BrokerId(2)),
    };
    assert_eq!(
        HardState::from_bytes(&hard_state.to_bytes()),
        Ok(hard_state)
    );
    actual.push(("hard-state", hard_state.to_bytes().to_vec()));
    for entry in entries() {
        assert_eq!(Entry::from_bytes(&entry.to_bytes()), Ok(entry.clone()));
        actual.push(("entry", entry.to_bytes().to_vec()));
    }
    check("quorum.txt", &actual);
}

#[test]
fn malformed_messages_are_rejected() {
    let valid = messages()[4].1.to_bytes();
    let changed = |at: usize, byte: u8| {
        let mut bytes = valid.to_vec();
        bytes[at] = byte;
        Message::from_bytes(&bytes.into())
    };
    assert_eq!(changed(0, 0), Err(WireError::Magic));
    assert_eq!(changed(4, 2), Err(WireError::Version(2)));
    assert_eq!(changed(6, 99), Err(WireError::Kind(99)));
    // The count of entries: 2^24 of them.
    assert!(matches!(changed(51, 1), Err(WireError::TooMany { .. })));
    let mut longer = valid.to_vec();
    longer.push(0);
    assert_eq!(
        Message::from_bytes(&longer.into()),
        Err(WireError::Trailing(1))
    );
    assert!(matches!(
        Message::from_bytes(&valid.slice(..valid.len() - 1)),
        Err(WireError::Truncated { .. })
    ));
}

/// A node that receives arbitrary messages from unknown senders responds or rejects them, and never
/// panics.
#[test]
fn malformed_messages_never_panic() {
    let mut random = fastrand::Rng::with_seed(5);
    let voters = [1, 2, 3].map(BrokerId);
    for seed in 0..60 {
        let recovered = Recovered {
            hard_state: HardState {
                term: Term(3),
                vote: None,
            },
            entries: (2..=10)
                .map(|index| Entry {
                    index: Index(index),
                    term: Term(1 + index / 4),
                    payload: Payload::Noop,
                })
                .collect(),
            ..Recovered::default()
        };
        let mut first = Recovered::bootstrap(voters).entries;
        first.extend(recovered.entries);
        let recovered = Recovered {
            entries: first,
            ..recovered
        };
        let settings = QuorumSettings::default();
        let mut now = 0;
        let node = Quorum::new(BrokerId(2), settings, recovered, seed, Timestamp(now));
        let mut node = node.unwrap();
        for _ in 0..400 {
            let (_, message) = &messages()[random.usize(..messages().len())];
            let mut bytes = message.to_bytes().to_vec();
            for _ in 0..random.usize(0..4) {
                let at = random.usize(8..bytes.len());
                bytes[at] = [0, 1, 2, 3, 4, 9, 10, 11, 255][random.usize(..9)];
            }
            let mut effects = Vec::new();
            if let Ok(message) = Message::from_bytes(&bytes.into()) {
                node.handle(Timestamp(now), Input::Message(message), &mut effects);
            }
            now += random.i64(0..300);
            node.handle(Timestamp(now), Input::Tick, &mut effects);
            for effect in std::mem::take(&mut effects) {
                if let Effect::Persist(write) = effect {
                    node.handle(Timestamp(now), Input::Persisted(write.id), &mut effects);
                }
            }
        }
    }
}

fn commands() -> Vec<(&'static str, Command)> {
    let (broker, epoch) = (BrokerId(7), BrokerEpoch(12));
    let id = TopicId([0xa5; 16]);
    let log = LogId {
        topic: id,
        partition: PartitionId(3),
    };
    let overrides = vec![Override {
        name: "retention.ms".to_owned(),
        value: "60000".to_owned(),
    }];
    let assignments = vec![
        vec![BrokerId(7), BrokerId(8)],
        vec![BrokerId(8), BrokerId(7)],
    ];
    let registration = Registration {
        cluster: ClusterId([1; 16]),
        id: broker,
        incarnation: IncarnationId([2; 16]),
        clean_from: Some(BrokerEpoch(5)),
        rack: Some("rack-a".to_owned()),
        endpoints: vec![Endpoint {
            listener: "KAFKA".to_owned(),
            host: "broker-7.example".to_owned(),
            port: 9092,
        }],
        shards: 4,
        features: FeatureRange { least: 1, most: 2 },
    };
    let adopted = Topic {
        name: "orders".to_owned(),
        id,
        partitions: 3,
        overrides: overrides.clone(),
    };
    let alter = AlterPartition {
        log,
        leader_epoch: LeaderEpoch(4),
        partition_epoch: PartitionEpoch(9),
        in_sync: vec![InSyncMember { broker, epoch }],
        recovery: LeaderRecovery::Recovering,
    };
    vec![
        (
            "found",
            Command::CreateCluster {
                cluster: ClusterId([1; 16]),
                level: 1,
            },
        ),
        (
            "adopt",
            Command::Adopt {
                broker,
                epoch: LeaderEpoch(6),
                topics: vec![adopted],
                next_producer_id: 3000,
            },
        ),
        ("register", Command::Register(registration)),
        ("unfence", Command::Unfence { broker, epoch }),
        ("fence", Command::Fence { broker, epoch }),
        ("begin-shutdown", Command::BeginShutdown { broker, epoch }),
        (
            "cordon",
            Command::Cordon {
                broker,
                cordoned: true,
            },
        ),
        ("unregister", Command::Unregister { broker }),
        (
            "create-topic",
            Command::CreateTopic(NewTopic {
                name: "orders".to_owned(),
                id,
                overrides,
                assignments: assignments.clone(),
            }),
        ),
        ("delete-topic", Command::DeleteTopic { id }),
        (
            "create-partitions",
            Command::CreatePartitions {
                topic: id,
                present: 2,
                assignments,
            },
        ),
        (
            "alter-configs",
            Command::AlterConfigs {
                owner: ConfigOwner::Topic(id),
                changes: vec![ConfigChange {
                    name: "min.insync.replicas".to_owned(),
                    value: Some("2".to_owned()),
                }],
            },
        ),
        (
            "alter-partitions",
            Command::AlterPartitions {
                broker,
                epoch,
                partitions: vec![alter],
            },
        ),
        (
            "reassign",
            Command::Reassign {
                partition: log,
                target: Some(vec![broker]),
            },
        ),
        (
            "elect-leaders",
            Command::ElectLeaders {
                kind: ElectionKind::Unclean,
                partitions: vec![log],
            },
        ),
        (
            "allocate-producer-ids",
            Command::AllocateProducerIds { broker, epoch },
        ),
        ("set-feature-level", Command::SetFeatureLevel { level: 2 }),
        (
            "resign-leaders",
            Command::ResignLeaders {
                broker,
                epoch,
                partitions: vec![Resignation {
                    log,
                    leader_epoch: LeaderEpoch(4),
                }],
            },
        ),
        (
            "alter-named-configs",
            Command::AlterNamedConfigs {
                owner: NamedOwner::group("readers"),
                changes: vec![ConfigChange {
                    name: "consumer.session.timeout.ms".to_owned(),
                    value: Some("50000".to_owned()),
                }],
            },
        ),
        (
            "alter-acls",
            Command::AlterAcls {
                remove: vec![AclFilter {
                    principal: Some("User:alice".to_owned()),
                    pattern: PatternFilter::Match,
                    ..AclFilter::ALL
                }],
                add: vec![Acl {
                    resource: ResourceType::Topic,
                    name: "orders".to_owned(),
                    pattern: PatternType::Prefixed,
                    principal: "User:alice".to_owned(),
                    host: "10.0.0.0/8".to_owned(),
                    operation: Operation::Read,
                    permission: Permission::Allow,
                }],
            },
        ),
        (
            "alter-user",
            Command::AlterUser {
                name: "alice".to_owned(),
                changes: vec![CredentialChange {
                    mechanism: ScramMechanism::Sha256,
                    credential: Some(ScramCredential {
                        iterations: 8_192,
                        salt: vec![1; 20],
                        stored_key: vec![2; 32],
                        server_key: vec![3; 32],
                    }),
                }],
            },
        ),
        (
            "alter-quotas",
            Command::AlterQuotas {
                entity: QuotaEntity::UserClient {
                    user: EntityName::Named("alice".to_owned()),
                    client: EntityName::Default,
                },
                changes: vec![QuotaChange {
                    key: "producer_byte_rate".to_owned(),
                    amount: QuotaAmount::new(1_048_576.0),
                }],
            },
        ),
    ]
}

/// A command of the list above.
fn command(name: &str) -> Command {
    let mut commands = commands().into_iter();
    let (_, command) = commands.find(|(candidate, _)| *candidate == name).unwrap();
    command
}

/// Returns the encoded requests and responses between controllers.
fn peer_messages() -> Vec<(&'static str, Vec<u8>)> {
    let unfence = Command::Unfence {
        broker: BrokerId(3),
        epoch: BrokerEpoch(9),
    };
    let delete = ClusterRequest::DeleteTopic {
        name: "orders".to_owned(),
    };
    let change = |change, is_retry| PeerRequest::MetadataChange { change, is_retry }.to_bytes();
    let heartbeat = Heartbeat {
        broker: BrokerId(3),
        epoch: BrokerEpoch(9),
        applied: Index(77),
        wants_to_stop: true,
    };
    let encode = |outcome| {
        let at = Index(5);
        PeerResponse::Outcome { at, outcome }.to_bytes()
    };
    let changed = PartitionOutcome {
        code: ErrorCode::None,
        partition: Some(Partition {
            replicas: vec![BrokerId(3)],
            ..Partition::default()
        }),
    };
    let ids = CommandResult::ProducerIds {
        first: ProducerId(1000),
        count: 1000,
    };
    let rejection = Rejection::new(ErrorCode::TopicAlreadyExists, "topic `orders` exists");
    let Command::AlterAcls { add: removed, .. } = command("alter-acls") else {
        unreachable!("the alter-acls sample is an AlterAcls command");
    };
    let heartbeat_response = PeerResponse::Heartbeat {
        code: ErrorCode::StaleBrokerEpoch,
        fenced: true,
        may_stop: false,
    };
    let summary = MetadataSummary {
        claim: FoundingClaim {
            founding: Some(FoundingId::from_incarnation(IncarnationId([0xf0; 16]))),
            is_committed: true,
        },
        applied: 17,
        fingerprint: 18,
        topics: 3,
        brokers: 2,
        leader: Some(BrokerId(1)),
    };
    let report = QuorumReport {
        leader: BrokerId(1),
        term: 3,
        commit: 9,
        members: vec![MemberReport {
            id: BrokerId(1),
            votes: true,
            matched: 10,
            is_caught_up: true,
            silent_ms: 12,
        }],
    };
    let discovery = DiscoveryResponse {
        leader: Some(BrokerId(2)),
        brokers: vec![PeerAddress {
            broker: BrokerId(2),
            host: "broker-2.example".to_owned(),
            port: 9644,
            shards: 4,
        }],
    };
    vec![
        (
            "ask-command",
            change(MetadataChange::Command(unfence), false),
        ),
        ("ask-request", change(MetadataChange::Request(delete), true)),
        (
            "ask-voters",
            change(MetadataChange::Voters(VoterChange::Add(BrokerId(3))), false),
        ),
        ("heartbeat", PeerRequest::Heartbeat(heartbeat).to_bytes()),
        ("introduce", PeerRequest::Discovery.to_bytes()),
        ("done", encode(Ok(CommandResult::Done))),
        (
            "registered",
            encode(Ok(CommandResult::Registered(BrokerEpoch(4)))),
        ),
        ("producer-ids", encode(Ok(ids))),
        (
            "partitions",
            encode(Ok(CommandResult::Partitions(vec![changed]))),
        ),
        ("refused", encode(Err(rejection))),
        (
            "acls-removed",
            encode(Ok(CommandResult::AclsRemoved(vec![removed]))),
        ),
        ("heartbeat-answer", heartbeat_response.to_bytes()),
        ("status", PeerRequest::Status.to_bytes()),
        ("status-answer", PeerResponse::Status(report).to_bytes()),
        (
            "introduction",
            PeerResponse::Discovery(discovery).to_bytes(),
        ),
        ("compare", PeerRequest::Compare(summary).to_bytes()),
        ("compared", PeerResponse::Summary(summary).to_bytes()),
    ]
}

#[test]
fn controller_messages_are_unchanged() {
    check("peer.txt", &peer_messages());
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let commands: Vec<Command> = commands().into_iter().map(|(_, command)| command).collect();
    let Command::Register(registration) = &commands[2] else {
        unreachable!("the third command registers a broker");
    };
    let other = Registration {
        id: BrokerId(8),
        ..registration.clone()
    };
    let epoch = BrokerEpoch(2);
    let unfence = Command::Unfence {
        broker: BrokerId(7),
        epoch,
    };
    let setting = Command::AlterConfigs {
        owner: ConfigOwner::AllBrokers,
        changes: vec![ConfigChange {
            name: "min.insync.replicas".to_owned(),
            value: Some("2".to_owned()),
        }],
    };
    let script = [
        commands[0].clone(),
        commands[2].clone(),
        unfence,
        commands[1].clone(),
        Command::Register(other),
        setting,
    ];
    for (index, command) in (1..).zip(&script) {
        cluster.apply(Index(index), command).unwrap();
    }
    cluster
}

/// Returns a cluster with a user, an ACL and a quota.
fn secured_cluster() -> Cluster {
    let mut cluster = cluster();
    for (index, name) in (100..).zip(["alter-acls", "alter-user", "alter-quotas"]) {
        cluster.apply(Index(index), &command(name)).unwrap();
    }
    cluster
}

#[test]
fn commands_and_snapshots_match_golden_bytes() {
    let mut actual: Vec<(&str, Vec<u8>)> = Vec::new();
    for (name, command) in commands() {
        let bytes = command.to_bytes();
        assert_eq!(Command::from_bytes(&bytes), Ok(command));
        actual.push((name, bytes));
    }
    let snapshot = cluster().to_snapshot();
    assert_eq!(Cluster::from_snapshot(&snapshot), Ok(cluster()));
    actual.push(("snapshot", snapshot));
    let mut with_settings = cluster();
    let setting = command("alter-named-configs");
    with_settings.apply(Index(100), &setting).unwrap();
    let snapshot = with_settings.to_snapshot();
    assert_eq!(Cluster::from_snapshot(&snapshot), Ok(with_settings));
    actual.push(("snapshot-with-named-configs", snapshot));
    let snapshot = secured_cluster().to_snapshot();
    assert_eq!(Cluster::from_snapshot(&snapshot), Ok(secured_cluster()));
    actual.push(("snapshot-with-access", snapshot));
    check("cluster.txt", &actual);
}

#[test]
fn companions_and_tokens_keep_their_encoding_and_corruption_does_not_panic() {
    let Command::Register(mut registration) = commands().swap_remove(2).1 else {
        unreachable!("the third command registers a broker");
    };
    registration.features.most = QUEUES;
    let (broker, topic, id) = (registration.id, TopicId([5; 16]), || "id".to_owned());
    let alter = |change| Command::AlterToken(Box::new(change));
    let token = DelegationToken {
        id: id(),
        owner: "alice".to_owned(),
        requester: "admin".to_owned(),
        renewers: vec!["bob".to_owned()],
        issued_ms: 1,
        expiry_ms: 20,
        max_ms: 300,
    };
    let commands = [
        (
            "found",
            Command::CreateCluster {
                cluster: registration.cluster,
                level: QUEUES,
            },
        ),
        ("register", Command::Register(registration)),
        (
            "unfence",
            Command::Unfence {
                broker,
                epoch: BrokerEpoch(2),
            },
        ),
        (
            "create-topic",
            Command::CreateTopic(NewTopic {
                name: "jobs".to_owned(),
                id: topic,
                overrides: Vec::new(),
                assignments: vec![vec![broker]],
            }),
        ),
        ("add-share-state", Command::AddShareState { topic }),
        ("remove-token", alter(TokenChange::Remove { id: id() })),
        ("create-token", alter(TokenChange::Create(token))),
        (
            "set-token-expiry",
            alter(TokenChange::SetExpiry {
                id: id(),
                now_ms: 2,
                expiry_ms: 40,
            }),
        ),
    ];
    let (mut state, mut actual) = (Cluster::default(), Vec::new());
    for (index, (name, command)) in (1..).zip(commands) {
        state.apply(Index(index), &command).unwrap();
        let bytes = command.to_bytes_at(QUEUES);
        assert_eq!(Command::from_bytes(&bytes), Ok(command));
        actual.push((name, bytes));
    }
    let snapshot = state.to_snapshot();
    assert_eq!(Cluster::from_snapshot(&snapshot), Ok(state));
    let mut random = fastrand::Rng::with_seed(7);
    for _ in 0..5_000 {
        let mut damaged = snapshot.clone();
        damaged[random.usize(..snapshot.len())] = random.u8(..);
        if let Ok(state) = Cluster::from_snapshot(&damaged) {
            assert!(state.tokens().all(|token| token.check().is_ok()));
        }
    }
    actual.push(("snapshot", snapshot));
    check("queues.txt", &actual);
}

#[test]
fn deleted_topics_keep_their_encoding_and_are_restorable_until_their_purge() {
    let Command::Register(mut registration) = commands().swap_remove(2).1 else {
        unreachable!("the third command registers a broker");
    };
    registration.features.most = TIERED_STORAGE;
    let (broker, id) = (registration.id, TopicId([5; 16]));
    let enabled = |name: &str| Override {
        name: name.to_owned(),
        value: "true".to_owned(),
    };
    let topic = NewTopic {
        name: "t".to_owned(),
        id,
        overrides: ["remote.storage.activated", "remote.storage.enable"]
            .map(enabled)
            .into(),
        assignments: vec![vec![broker]],
    };
    let advance = |epoch, stage| {
        Command::from(RemoteChange::Advance {
            topic: id,
            epoch: LeaderEpoch(epoch),
            stage,
        })
    };
    let import = Command::from(RemoteChange::Import {
        topic: topic.clone(),
        epoch: LeaderEpoch(10),
    });
    let undelete = Command::from(RemoteChange::Undelete(topic));
    let commands = [
        (
            "found",
            Command::CreateCluster {
                cluster: registration.cluster,
                level: TIERED_STORAGE,
            },
        ),
        ("register", Command::Register(registration)),
        (
            "unfence",
            Command::Unfence {
                broker,
                epoch: BrokerEpoch(2),
            },
        ),
        (
            "skip-producer-ids",
            RemoteChange::SkipProducerIds { generation: 2 }.into(),
        ),
        ("import", import.clone()),
        ("delete", Command::DeleteTopic { id }),
        (
            "retain",
            advance(11, DeletionStage::Retained { since_ms: 7 }),
        ),
        ("undelete", undelete.clone()),
        ("delete-again", Command::DeleteTopic { id }),
        ("purge", advance(13, DeletionStage::Purging)),
        (
            "retain-late",
            advance(13, DeletionStage::Retained { since_ms: 8 }),
        ),
    ];
    let (mut state, mut encoded) = (Cluster::default(), Vec::new());
    for (name, command) in commands {
        state.apply(state.applied().next(), &command).unwrap();
        encoded.push((name, command.to_bytes_at(TIERED_STORAGE)));
    }
    let deleted = RemoteChange::ImportDeleted(state.deleted_topic(id).unwrap().clone());
    encoded.push((
        "import-deleted",
        Command::from(deleted).to_bytes_at(TIERED_STORAGE),
    ));
    // Without its one removal, the snapshot is that of earlier releases.
    let mut earlier = state.to_snapshot();
    let removals = earlier.drain(8..8 + 48).collect();
    let read = Cluster::from_snapshot(&earlier).unwrap();
    assert_eq!(read.deleted_topic(id), state.deleted_topic(id));
    encoded.extend([("snapshot", earlier), ("removals", removals)]);
    check("remote_topics.txt", &encoded);
    assert_eq!(Cluster::from_snapshot(&state.to_snapshot()).unwrap(), state);
    for stale in [undelete, import, advance(11, DeletionStage::Purged)] {
        state.apply(state.applied().next(), &stale).unwrap_err();
    }
    state
        .apply(state.applied().next(), &advance(13, DeletionStage::Purged))
        .unwrap();
    assert_eq!(state.deleted_topics().len(), 0);
}

#[test]
fn standalone_data_continues_in_the_next_epoch() {
    let cluster = cluster();
    let topic = cluster.topic_by_name("orders").unwrap();
    assert_eq!(topic.partitions.len(), 3);
    assert_eq!(topic.partitions[0].leader, Some(BrokerId(7)));
    assert_eq!(topic.partitions[0].leader_epoch, LeaderEpoch(7));
    assert_eq!(cluster.next_producer_id().0, 3000);
}

#[test]
fn a_damaged_command_or_snapshot_is_rejected() {
    let snapshot = cluster().to_snapshot();
    assert_eq!(Command::from_bytes(&snapshot), Err(CommandError::Magic));
    let mut newer = snapshot.clone();
    newer[4] = 9;
    assert_eq!(
        Cluster::from_snapshot(&newer),
        Err(ClusterSnapshotError::Version(9))
    );
    for len in 0..snapshot.len() {
        assert!(
            Cluster::from_snapshot(&snapshot[..len]).is_err(),
            "cut at {len}"
        );
    }
    let mut random = fastrand::Rng::with_seed(3);
    let mut originals: Vec<Vec<u8>> = commands().iter().map(|(_, it)| it.to_bytes()).collect();
    originals.push(snapshot);
    originals.push(secured_cluster().to_snapshot());
    for original in originals {
        for _ in 0..1_000 {
            let mut bytes = original.clone();
            for _ in 0..random.usize(1..4) {
                let at = random.usize(..bytes.len());
                bytes[at] = random.u8(..);
            }
            if let Ok(command) = Command::from_bytes(&bytes) {
                let _ = cluster().apply(Index(100), &command);
            }
            if let Ok(mut cluster) = Cluster::from_snapshot(&bytes)
                && cluster.applied() < Index(u64::MAX)
            {
                let index = Index(cluster.applied().0 + 1);
                let _ = cluster.apply(index, &commands()[3].1);
            }
        }
    }
}

#[test]
fn replica_reports_keep_their_encoding() {
    use millrace_replication::cluster::ReplicaReport::{Degraded, Healthy, Lost, Offline, Removed};
    let reports = [
        ("healthy", Healthy),
        ("degraded", Degraded),
        ("offline", Offline),
        ("removed", Removed),
        ("lost", Lost),
    ];
    let actual = reports.map(|(name, report)| {
        let command = Command::ReportReplicas {
            report,
            broker: BrokerId(1),
            epoch: BrokerEpoch(2),
            partitions: vec![LogId {
                topic: TopicId([5; 16]),
                partition: PartitionId(3),
            }],
        };
        (name, command.to_bytes_at(TIERED_STORAGE))
    });
    check("replica_reports.txt", &actual);
}

#[test]
fn epoch_skips_keep_their_encoding() {
    use millrace_replication::cluster::{EPOCH_SKIPS, EpochSkip};
    let log = LogId {
        topic: TopicId([5; 16]),
        partition: PartitionId(3),
    };
    let skips = [("unknown", None), ("beyond", Some((log, LeaderEpoch(7))))];
    let actual = skips.map(|(name, expected)| {
        let command = Command::from(EpochSkip {
            count: 5_000,
            expected,
        });
        (name, command.to_bytes_at(EPOCH_SKIPS))
    });
    check("epoch_skips.txt", &actual);
}
