//! The limits of the metadata at each feature level, and the state at its largest sizes.

use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, Companion, ErrorCode, IncarnationId, LogId, PartitionId,
    TopicId,
};
use millrace_replication::cluster::{
    Cluster, ClusterRequest, Command, ConfigOwner, ElectionKind, FOUNDING_LEVEL, FeatureRange,
    LARGE_METADATA, QUEUES, Registration, TRANSACTIONS,
};
use millrace_replication::quorum::MAX_COMMAND_LEN;
use millrace_replication::{
    MAX_PARTITIONS_PER_TOPIC, MAX_SETTING_LEN, MAX_SETTINGS_LEN, Rejection,
};

const THROTTLED: &str = "follower.replication.throttled.replicas";

/// Three brokers at `level`, of which the last supports levels up to `max`.
fn cluster(level: u16, max: u16) -> Cluster {
    let (mut state, cluster) = (Cluster::default(), ClusterId([7; 16]));
    apply(&mut state, &Command::CreateCluster { cluster, level }).unwrap();
    for (id, max) in [(1, QUEUES), (2, QUEUES), (3, max)] {
        let broker = BrokerId(id);
        let registration = Registration {
            cluster,
            id: broker,
            incarnation: IncarnationId([1; 16]),
            clean_from: None,
            rack: None,
            endpoints: Vec::new(),
            shards: 1,
            features: FeatureRange {
                least: 1,
                most: max,
            },
        };
        apply(&mut state, &Command::Register(registration)).unwrap();
        let epoch = BrokerEpoch(state.applied().0);
        apply(&mut state, &Command::Unfence { broker, epoch }).unwrap();
    }
    state
}

fn large() -> Cluster {
    cluster(LARGE_METADATA, LARGE_METADATA)
}

fn apply(state: &mut Cluster, command: &Command) -> Result<(), Rejection> {
    state.apply(state.applied().next(), command).map(drop)
}

fn request(state: &mut Cluster, request: ClusterRequest) -> Result<(), Rejection> {
    let command = state.plan(request)?;
    apply(state, &command)
}

fn id(number: u32) -> TopicId {
    TopicId(
        (u128::from(number) + 1)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
            .to_le_bytes(),
    )
}

fn create(number: u32, partitions: u32) -> ClusterRequest {
    ClusterRequest::CreateTopic {
        name: format!("t.{number}"),
        id: id(number),
        partitions,
        replication: 3,
        overrides: Vec::new(),
        internal: false,
    }
}

/// Sets a list with this many four-byte entries.
fn throttle(number: u32, entries: usize) -> ClusterRequest {
    ClusterRequest::AlterTopicConfigs {
        name: format!("t.{number}"),
        changes: vec![(THROTTLED.to_owned(), Some(vec!["0:1"; entries].join(",")))],
    }
}

#[test]
fn limits_of_an_earlier_release_apply_and_the_rejection_names_a_command() {
    let mut state = cluster(FOUNDING_LEVEL, TRANSACTIONS);
    for number in 0..10_000 {
        request(&mut state, create(number, 1)).unwrap();
    }
    assert!(state.with_large_limits().is_none());
    let grow = ClusterRequest::CreatePartitions {
        name: "t.0".to_owned(),
        total: 10_001,
        assignments: None,
    };
    let mut raised = large();
    request(&mut raised, create(0, 1)).unwrap();
    for (oversized, code) in [
        (create(10_000, 1), ErrorCode::PolicyViolation),
        (grow, ErrorCode::InvalidPartitions),
        (throttle(0, 257), ErrorCode::InvalidConfig),
    ] {
        let rejection = state.dry_run(oversized.clone()).unwrap_err();
        assert_eq!(rejection.code, code);
        assert!(
            rejection.message.contains("millrace.version=6"),
            "{rejection}"
        );
        // An earlier release rejects the command itself, so this one must, too.
        let command = raised.plan(oversized).unwrap();
        assert_eq!(apply(&mut state, &command).unwrap_err().code, code);
    }
    request(&mut state, throttle(0, 256)).unwrap();
}

#[test]
fn only_the_higher_level_writes_versions_that_earlier_releases_reject() {
    let command = Command::DeleteTopic { id: id(0) };
    assert_eq!(command.to_bytes_at(TRANSACTIONS), command.to_bytes());
    let newer = command.to_bytes_at(LARGE_METADATA);
    assert_eq!((newer[4], &newer[5..]), (2, &command.to_bytes()[5..]));
    assert_eq!(Command::from_bytes(&newer), Ok(command));
    assert_eq!(cluster(TRANSACTIONS, LARGE_METADATA).to_snapshot()[4], 1);
    assert_eq!(large().to_snapshot()[4], 4);
}

/// Each change is made while a clone is held, as shards hold images. With a cost per change that grows with the state, this takes hours.
#[test]
fn a_hundred_thousand_topics_are_created_spread_restored_and_deleted() {
    let mut state = large();
    for number in 0..100_000 {
        let _image = state.clone();
        request(&mut state, create(number, 1)).unwrap();
    }
    for broker in state.brokers() {
        let led = state
            .topics()
            .filter(|it| it.partitions[0].leader == Some(broker.id));
        assert!((33_333..=33_334).contains(&led.count()));
    }
    assert!(Cluster::from_snapshot(&state.to_snapshot()).unwrap() == state);
    for number in 0..100_000 {
        let _image = state.clone();
        request(&mut state, throttle(number, 1)).unwrap();
        let name = format!("t.{number}");
        request(&mut state, ClusterRequest::DeleteTopic { name }).unwrap();
        assert!(state.unbalanced_leaders(50).is_empty());
    }
    assert_eq!((state.topics().len(), state.partitions()), (0, 0));
}

#[test]
fn the_largest_topic_with_three_replicas_fits_one_command() {
    let state = large();
    let command = state.plan(create(0, MAX_PARTITIONS_PER_TOPIC)).unwrap();
    assert!(command.to_bytes().len() <= MAX_COMMAND_LEN);
    let rejection = state.plan(create(0, u32::MAX)).unwrap_err();
    assert_eq!(rejection.code, ErrorCode::InvalidPartitions);
}

#[test]
fn settings_are_limited_one_by_one_and_together() {
    let mut state = large();
    request(&mut state, create(0, 1)).unwrap();
    let max_entries = (MAX_SETTING_LEN + 1) / 4;
    let rejection = request(&mut state, throttle(0, max_entries + 1)).unwrap_err();
    assert_eq!(rejection.code, ErrorCode::InvalidConfig);
    let Ok(Command::AlterConfigs { changes, .. }) = state.plan(throttle(0, max_entries)) else {
        panic!("the longest value is rejected");
    };
    let max_topics = (MAX_SETTINGS_LEN / (THROTTLED.len() + MAX_SETTING_LEN)) as u32;
    for number in 1..=max_topics + 1 {
        request(&mut state, create(number, 1)).unwrap();
        let owner = ConfigOwner::Topic(id(number));
        let changes = changes.clone();
        let applied = apply(&mut state, &Command::AlterConfigs { owner, changes });
        assert_eq!(applied.is_ok(), number <= max_topics, "{number}");
    }
    request(&mut state, throttle(1, 1)).unwrap();
    request(&mut state, throttle(0, max_entries)).unwrap();
}

/// A snapshot rebuilds the counts and indexes from the topics, and equality compares them.
#[test]
fn counts_and_indexes_follow_every_change() {
    let (mut state, mut random) = (large(), fastrand::Rng::with_seed(1));
    for _ in 0..3_000 {
        let (number, broker) = (random.u32(..8), BrokerId(random.u32(1..=3)));
        let epoch = state.broker(broker).unwrap().epoch;
        let name = format!("t.{number}");
        let partition = LogId {
            topic: id(number),
            partition: PartitionId(random.u32(..2)),
        };
        let before = state.clone();
        // Many of these are rejected, which must change nothing either.
        let _ = match random.u8(..10) {
            0 => request(&mut state, create(number, 2)),
            1 => request(&mut state, ClusterRequest::DeleteTopic { name }),
            2 => request(&mut state, throttle(number, random.usize(..3))),
            3 => {
                let (total, assignments) = (random.u32(2..6), None);
                request(
                    &mut state,
                    ClusterRequest::CreatePartitions {
                        name,
                        total,
                        assignments,
                    },
                )
            }
            4 => apply(&mut state, &Command::Fence { broker, epoch }),
            5 | 6 => apply(&mut state, &Command::Unfence { broker, epoch }),
            7 | 8 => {
                let target = Some(vec![broker, BrokerId(broker.0 % 3 + 1)]);
                apply(&mut state, &Command::Reassign { partition, target })
            }
            _ => {
                let (kind, partitions) = (ElectionKind::Preferred, vec![partition]);
                apply(&mut state, &Command::ElectLeaders { kind, partitions })
            }
        };
        assert_eq!(Cluster::from_snapshot(&state.to_snapshot()).unwrap(), state);
        if before.partitions() != state.partitions() {
            assert_ne!(before.fingerprint(), state.fingerprint());
        }
    }
}

fn create_delayed(number: u32) -> ClusterRequest {
    ClusterRequest::CreateAssignedTopic {
        name: format!("t.{number}"),
        id: id(number),
        assignments: vec![vec![BrokerId(1)]],
        overrides: vec![("delivery.delay.max.ms".to_owned(), "1000".to_owned())],
    }
}

#[test]
fn companions_need_a_level_that_every_broker_supports() {
    let mut mixed = cluster(FOUNDING_LEVEL, LARGE_METADATA);
    let rejection = mixed.dry_run(create_delayed(1)).unwrap_err();
    assert!(rejection.message.contains("broker 3"), "{rejection}");
    request(&mut mixed, create(0, 1)).unwrap();
    let rejections = [
        request(&mut mixed, create_delayed(1)),
        apply(&mut mixed, &Command::AddShareState { topic: id(0) }),
    ];
    assert_eq!(
        rejections.map(|it| it.unwrap_err().code),
        [ErrorCode::UnsupportedVersion; 2]
    );
    cluster(FOUNDING_LEVEL, QUEUES)
        .dry_run(create_delayed(1))
        .unwrap();
}

#[test]
fn companions_are_added_once_and_survive_a_snapshot() {
    let mut state = cluster(QUEUES, QUEUES);
    request(&mut state, create(0, 2)).unwrap();
    request(&mut state, create_delayed(1)).unwrap();
    let log = LogId {
        topic: id(0),
        partition: PartitionId(1),
    }
    .companion(Companion::ShareState);
    assert_eq!(state.partition_of(log), None);
    let before = state.clone();
    for _ in 0..2 {
        apply(&mut state, &Command::AddShareState { topic: id(0) }).unwrap();
        assert_eq!(state.partition_of(log).unwrap().partition_epoch.0, 1);
    }
    let restored = Cluster::from_snapshot(&state.to_snapshot()).unwrap();
    assert_eq!(before.changes_to(&restored).len(), 2);
    assert_eq!(
        [0, 1].map(|it| restored.companions(id(it)).bits()),
        [0b001, 0b110]
    );
    let reassign = Command::Reassign {
        partition: log,
        target: Some(vec![BrokerId(1)]),
    };
    assert_eq!(
        apply(&mut state, &reassign).unwrap_err().code,
        ErrorCode::UnknownTopicOrPartition
    );
}
