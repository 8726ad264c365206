//! Leaders and replicas are spread over all shards of all brokers.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, IncarnationId, LogId, PartitionId, ShardCount, TopicId,
};
use millrace_replication::cluster::{
    Cluster, ClusterRequest, Command, FeatureRange, LARGE_METADATA, Registration,
};

use crate::balancer::world::{GIB, World};

const TOPIC: TopicId = TopicId([9; 16]);

/// The replicas of each partition.
type Assignment = Vec<Vec<BrokerId>>;

fn apply(state: &mut Cluster, command: &Command) {
    state.apply(state.applied().next(), command).unwrap();
}

/// Returns a cluster with one broker for each core count.
fn cluster(cores: &[u8]) -> Cluster {
    let (mut state, cluster, level) = (Cluster::default(), ClusterId([7; 16]), LARGE_METADATA);
    apply(&mut state, &Command::CreateCluster { cluster, level });
    for (broker, &shards) in (0..).map(BrokerId).zip(cores) {
        let registration = Registration {
            shards,
            id: broker,
            cluster,
            features: FeatureRange {
                least: 1,
                most: level,
            },
            incarnation: IncarnationId([1; 16]),
            clean_from: None,
            rack: None,
            endpoints: Vec::new(),
        };
        apply(&mut state, &Command::Register(registration));
        let epoch = BrokerEpoch(state.applied().0);
        apply(&mut state, &Command::Unfence { broker, epoch });
    }
    state
}

fn create(state: &mut Cluster, chosen: Assignment) {
    let request = ClusterRequest::CreateTopic {
        name: "t".to_owned(),
        id: TOPIC,
        partitions: 1,
        replication: 1,
        overrides: Vec::new(),
        internal: false,
    };
    let mut command = state.plan(request).unwrap();
    let Command::CreateTopic(topic) = &mut command else {
        panic!("{command:?}");
    };
    topic.assignments = chosen;
    apply(state, &command);
}

/// Returns by how much the busiest shard exceeds the mean, counting each partition's first
/// `replicas` replicas.
fn excess(cores: &[u8], assignment: &Assignment, replicas: usize) -> f64 {
    let mut counts = BTreeMap::<_, u32>::new();
    for (partition, brokers) in (0..).map(PartitionId).zip(assignment) {
        for broker in &brokers[..replicas] {
            let shards = ShardCount::new(cores[broker.0 as usize]).unwrap();
            let shard = LogId {
                topic: TOPIC,
                partition,
            }
            .shard(shards);
            *counts.entry((*broker, shard)).or_default() += 1;
        }
    }
    let shards: f64 = cores.iter().copied().map(f64::from).sum();
    f64::from(*counts.values().max().unwrap()) - f64::from(counts.values().sum::<u32>()) / shards
}

#[test]
fn the_busiest_shard_leads_at_most_one_partition_above_the_mean() {
    for brokers in 2..=12 {
        for shards in 1..=96 {
            let (cores, replicas) = (vec![shards; brokers], brokers.min(3));
            let total_shards = u32::from(shards) * u32::try_from(brokers).unwrap();
            for partitions in [72, total_shards + total_shards / 2] {
                let placed = cluster(&cores).place(TOPIC, partitions, replicas).unwrap();
                let case = format!("{partitions} partitions on {brokers} x {shards}");
                assert!(excess(&cores, &placed, 1) < 1.0, "{case}");
                assert!(excess(&cores, &placed, replicas) < 2.0, "{case}");
            }
        }
    }
}

#[test]
fn brokers_with_more_cores_lead_more() {
    for cores in [&[5, 6, 7][..], &[8, 8, 64], &[4, 16, 16, 32, 48]] {
        for partitions in [72, 1000] {
            let placed = cluster(cores).place(TOPIC, partitions, 3).unwrap();
            let excess = excess(cores, &placed, 1);
            assert!(excess <= 1.0, "{partitions} on {cores:?}: {excess}");
        }
    }
}

#[test]
fn the_bound_holds_for_any_mix_of_core_counts() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (brokers, max) = (random.usize(2..=12), random.u8(2..=96));
        let cores: Vec<u8> = (0..brokers).map(|_| random.u8(1..=max)).collect();
        let (partitions, replicas) = (random.u32(1..1000), brokers.min(3));
        let placed = cluster(&cores).place(TOPIC, partitions, replicas).unwrap();
        let case = format!("{partitions} on {cores:?}");
        assert!(excess(&cores, &placed, 1) <= 1.0, "{case}");
        assert_eq!(placed.len(), partitions as usize, "{case}");
        for chosen in &placed {
            assert_eq!(BTreeSet::from_iter(chosen).len(), replicas, "{case}");
        }
    }
}

#[test]
fn added_partitions_fill_the_shards_that_lead_least() {
    let cores = [6; 3];
    let mut state = cluster(&cores);
    let mut placed = state.place(TOPIC, 7, 3).unwrap();
    create(&mut state, placed.clone());
    placed.extend(state.place(TOPIC, 11, 3).unwrap());
    assert_eq!(excess(&cores, &placed, 1), 0.0);
}

/// Assigns 72 partitions to three brokers, of which the first `leaders` take turns to lead.
fn round_robin(leaders: u32) -> Assignment {
    let replicas = |partition| (0..3).map(move |at| BrokerId((partition % leaders + at) % 3));
    (0..72).map(|it| replicas(it).collect()).collect()
}

#[test]
fn a_topic_that_was_placed_round_robin_is_rebalanced() {
    let cores = [6; 3];
    let mut world = World::new(1, &cores);
    assert_eq!(excess(&cores, &round_robin(3), 1), 8.0);
    create(&mut world.cluster, round_robin(3));
    let moved = world.run(60);
    assert!(world.started.iter().all(|it| !it.adds_replica()));
    let logs = world.logs();
    let placed = logs.map(|(_, it)| it.replicas.clone()).collect();
    assert_eq!((excess(&cores, &placed, 1), moved), (0.0, 48));
}

#[test]
fn a_broker_that_an_operator_keeps_from_leading_gets_no_leaders() {
    let mut world = World::new(1, &[6; 3]);
    create(&mut world.cluster, round_robin(2));
    assert_eq!(world.run(60), 0);
}

#[test]
fn new_partitions_avoid_a_nearly_full_broker_unless_they_need_it() {
    let (mut world, full) = (World::new(1, &[1, 2, 4]), BrokerId(2));
    world.create(1, 3, GIB);
    let used: u64 = world.sizes.values().sum();
    world.capacities.insert(full, used + used / 10);
    let nearly_full = world.plan().nearly_full();
    assert_eq!(nearly_full, BTreeSet::from([full]));
    for replication in 1..=3 {
        let mut state = world.cluster.clone();
        let creation = ClusterRequest::CreateTopic {
            name: "t".to_owned(),
            id: TOPIC,
            partitions: 14,
            replication,
            overrides: Vec::new(),
            internal: false,
        };
        let growth = ClusterRequest::CreatePartitions {
            name: "t".to_owned(),
            total: 28,
            assignments: None,
        };
        for request in [creation, growth] {
            let command = state.plan_avoiding(request, &nearly_full).unwrap();
            apply(&mut state, &command);
        }
        for (_, partition) in state.topic(TOPIC).unwrap().logs() {
            assert_eq!(partition.replicas.len(), replication);
            assert_eq!(partition.replicas.contains(&full), replication == 3);
        }
    }
}
