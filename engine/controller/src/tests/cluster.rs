//! Tests a three-broker cluster in which a broker crashes, is partitioned, stops or returns.

use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::Override;
use millrace_replication::cluster::{
    AlterPartition, BrokerState, Cluster, ClusterRequest, Command, CommandResult, InSyncMember,
    LeaderRecovery, PartitionOutcome,
};
use millrace_replication::quorum::RoleName;

use super::world::{World, create};

const BROKER_COUNT: u32 = 3;

fn brokers() -> impl Iterator<Item = BrokerId> {
    (1..=BROKER_COUNT).map(BrokerId)
}

pub(super) fn start_cluster(seed: u64) -> World {
    let mut world = World::new(seed, BROKER_COUNT);
    brokers().for_each(|id| world.start(id));
    wait_until_serving(&world);
    world
}

pub(super) fn wait_until_serving(world: &World) {
    world.until("every broker sees all brokers as serving", |world| {
        world.nodes.values().all(|node| {
            let cluster = node.image().cluster;
            world.nodes.keys().all(|id| cluster.is_active(*id))
                && node.image().broker_epoch.is_some()
        })
    });
}

/// Returns the broker that considers itself the quorum leader.
pub(super) fn leader(world: &World) -> BrokerId {
    let statuses = world.nodes.iter().map(|(id, node)| {
        let client = node.client.clone();
        (
            *id,
            world
                .run_to_completion(async move { client.status().await })
                .unwrap(),
        )
    });
    let is_leader =
        |(_, status): &(BrokerId, crate::ControllerStatus)| status.quorum.role == RoleName::Leader;
    let mut leaders: Vec<_> = statuses.filter(is_leader).collect();
    leaders.sort_by_key(|(_, status)| status.quorum.term);
    leaders.last().expect("a leader is elected").0
}

pub(super) fn other_than(world: &World, id: BrokerId) -> BrokerId {
    *world.nodes.keys().find(|it| **it != id).unwrap()
}

pub(super) fn request(
    world: &World,
    at: BrokerId,
    request: ClusterRequest,
) -> Result<CommandResult, ErrorCode> {
    let client = world.nodes[&at].client.clone();
    let response = world.run_to_completion(async move { client.request(request).await });
    response.map_err(|rejection| rejection.code)
}

pub(super) fn image(world: &World, at: BrokerId) -> Cluster {
    world.nodes[&at].image().cluster
}

/// Waits until all brokers have the same state, and checks that their images saw every change.
pub(super) fn wait_for_convergence(world: &World) {
    world.until("all states are the same", |world| {
        let mut states = world.nodes.keys().map(|id| image(world, *id));
        let first = states.next().unwrap();
        states.all(|state| {
            topics(&state) == topics(&first) && brokers_of(&state) == brokers_of(&first)
        })
    });
    for node in world.nodes.values() {
        let images = node.images.borrow();
        for pair in images.windows(2) {
            for change in pair[0].cluster.changes_to(&pair[1].cluster) {
                assert!(
                    pair[1]
                        .changes
                        .iter()
                        .any(|reported| covers(reported, &change)),
                    "{change:?} is not among {:?}",
                    pair[1].changes
                );
            }
        }
    }
}

/// Returns whether one change notification covers the subject of the other.
fn covers(
    reported: &millrace_replication::cluster::Changed,
    needed: &millrace_replication::cluster::Changed,
) -> bool {
    use millrace_replication::cluster::Changed::Partition;
    match (reported, needed) {
        (Partition { log: reported, .. }, Partition { log: needed, .. }) => reported == needed,
        _ => reported == needed,
    }
}

fn topics(cluster: &Cluster) -> Vec<millrace_replication::cluster::ClusterTopic> {
    cluster.topics().cloned().collect()
}

fn brokers_of(cluster: &Cluster) -> Vec<millrace_replication::cluster::Broker> {
    cluster.brokers().cloned().collect()
}

pub(super) fn leaders(cluster: &Cluster) -> Vec<Option<BrokerId>> {
    let partitions = cluster.topics().flat_map(|topic| &topic.partitions);
    partitions.map(|it| it.leader).collect()
}

#[test]
fn a_leader_is_elected_and_every_broker_accepts_changes() {
    for seed in 0..10 {
        let world = start_cluster(seed);
        for (id, at) in (1..).zip(brokers()) {
            let name = format!("topic-{at}");
            assert_eq!(
                request(&world, at, create(&name, id, 6, 3)),
                Ok(CommandResult::Done)
            );
            let metadata = image(&world, at);
            assert!(
                metadata.topic_by_name(&name).is_some(),
                "the change is visible before the response"
            );
            let duplicate = request(&world, at, create(&name, 90 + id, 6, 3));
            assert_eq!(duplicate, Err(ErrorCode::TopicAlreadyExists));
        }
        wait_for_convergence(&world);
        let leaders = leaders(&image(&world, BrokerId(1)));
        for broker in brokers() {
            let leader_count = leaders.iter().filter(|it| **it == Some(broker)).count();
            assert_eq!(leader_count, 6, "leaders are spread: {leaders:?}");
        }
    }
}

#[test]
fn the_leader_validates_changes_that_a_stale_image_would_reject() {
    let world = start_cluster(1);
    let leader_id = leader(&world);
    let other = other_than(&world, leader_id);
    // Responses reflect the leader's state, even if the receiving broker's image lags.
    for id in 1..=20 {
        let name = "orders".to_owned();
        assert_eq!(
            request(&world, leader_id, create(&name, id, 1, 3)),
            Ok(CommandResult::Done)
        );
        let deleted = request(&world, other, ClusterRequest::DeleteTopic { name });
        assert_eq!(deleted, Ok(CommandResult::Done));
    }
}

#[test]
fn catching_up_shows_the_current_topic_of_a_name() {
    let world = start_cluster(1);
    let leader_id = leader(&world);
    let other = other_than(&world, leader_id);
    let id_at = |broker| image(&world, broker).topic_by_name("orders").unwrap().id;
    let catch_up = || {
        let client = world.nodes[&other].client.clone();
        world.run_to_completion(async move { client.catch_up().await.map_err(|it| it.code) })
    };
    request(&world, other, create("orders", 1, 1, 1)).unwrap();
    world.isolate(other);
    let name = "orders".to_owned();
    request(&world, leader_id, ClusterRequest::DeleteTopic { name }).unwrap();
    request(&world, leader_id, create("orders", 2, 1, 1)).unwrap();
    assert_eq!(catch_up(), Err(ErrorCode::RequestTimedOut));
    assert_ne!(id_at(other), id_at(leader_id));
    world.heal();
    assert_eq!(catch_up(), Ok(()));
    assert_eq!(id_at(other), id_at(leader_id));
}

#[test]
fn a_repeated_creation_does_not_recreate_a_deleted_topic() {
    let world = start_cluster(1);
    let first = leader(&world);
    let other = other_than(&world, first);
    let creation = |world: &_, id| request(world, other, create("orders", id, 1, 1));
    creation(&world, 1).unwrap();
    let name = "orders".to_owned();
    request(&world, first, ClusterRequest::DeleteTopic { name }).unwrap();
    assert_eq!(creation(&world, 1), Err(ErrorCode::RequestTimedOut));
    world.isolate(first);
    assert_eq!(creation(&world, 1), Err(ErrorCode::RequestTimedOut));
    assert_eq!(creation(&world, 2), Ok(CommandResult::Done));
}

#[test]
fn a_dead_leader_is_replaced_and_fenced() {
    for seed in 0..20 {
        let mut world = start_cluster(seed);
        let dead = leader(&world);
        assert_eq!(
            request(&world, dead, create("orders", 1, 9, 3)),
            Ok(CommandResult::Done)
        );
        wait_for_convergence(&world);
        world.kill(dead);
        let started_at = world.now();
        let at = other_than(&world, dead);
        assert_eq!(
            request(&world, at, create("more", 2, 3, 2)),
            Ok(CommandResult::Done)
        );
        world.until("the killed broker leads no partition", |world| {
            !leaders(&image(world, at)).contains(&Some(dead))
        });
        let elapsed = world.now() - started_at;
        assert!(elapsed < 4_000, "{elapsed} ms of virtual time, seed {seed}");
        assert_eq!(
            image(&world, at).broker(dead).unwrap().state,
            BrokerState::Fenced
        );
        assert!(leaders(&image(&world, at)).iter().all(Option::is_some));
        world.start(dead);
        wait_until_serving(&world);
        wait_for_convergence(&world);
        assert!(image(&world, dead).topic_by_name("more").is_some());
    }
}

/// Returns the time until the partitions of a killed broker have new leaders. `kills_leader` selects
/// whether it was the quorum leader.
fn failover_time_ms(seed: u64, kills_leader: bool, reports_closed_ports: bool) -> i64 {
    let mut world = start_cluster(seed);
    if reports_closed_ports {
        world.report_closed_ports();
    }
    let first = leader(&world);
    let dead = if kills_leader {
        first
    } else {
        other_than(&world, first)
    };
    let at = other_than(&world, dead);
    assert_eq!(
        request(&world, at, create("orders", 1, 9, 3)),
        Ok(CommandResult::Done)
    );
    wait_for_convergence(&world);
    assert!(leaders(&image(&world, at)).contains(&Some(dead)));
    world.kill(dead);
    let started_at = world.now();
    world.until("the killed broker leads no partition", |world| {
        !leaders(&image(world, at)).contains(&Some(dead))
    });
    world.now() - started_at
}

#[test]
fn a_broker_with_a_closed_port_is_fenced_immediately() {
    for kills_leader in [false, true] {
        let mut silent: Vec<i64> = (0..20)
            .map(|seed| failover_time_ms(seed, kills_leader, false))
            .collect();
        let mut with_reports: Vec<i64> = (0..20)
            .map(|seed| failover_time_ms(seed, kills_leader, true))
            .collect();
        silent.sort_unstable();
        with_reports.sort_unstable();
        assert!(
            with_reports[10] * 3 < silent[10] && with_reports[10] < 300,
            "virtual ms, leader killed {kills_leader}: reported {with_reports:?}, silent {silent:?}"
        );
    }
}

#[test]
fn a_broker_that_restarts_before_it_is_fenced_gets_a_new_epoch() {
    let mut world = start_cluster(5);
    let victim = other_than(&world, leader(&world));
    let previous_epoch = world.nodes[&victim].image().broker_epoch;
    world.kill(victim);
    world.start(victim);
    wait_until_serving(&world);
    let broker_epoch = world.nodes[&victim].image().broker_epoch;
    assert!(
        broker_epoch > previous_epoch,
        "{broker_epoch:?} after {previous_epoch:?}"
    );
}

#[test]
fn a_partitioned_leader_commits_nothing_and_catches_up_later() {
    for seed in 0..10 {
        let world = start_cluster(seed);
        let isolated = leader(&world);
        world.isolate(isolated);
        let lost = request(&world, isolated, create("lost", 1, 1, 1));
        assert_eq!(lost, Err(ErrorCode::RequestTimedOut));
        let at = other_than(&world, isolated);
        assert_eq!(
            request(&world, at, create("kept", 2, 3, 2)),
            Ok(CommandResult::Done)
        );
        assert!(image(&world, isolated).topic_by_name("kept").is_none());
        world.heal();
        wait_until_serving(&world);
        wait_for_convergence(&world);
        assert!(image(&world, isolated).topic_by_name("kept").is_some());
        assert!(image(&world, at).topic_by_name("lost").is_none());
    }
}

#[test]
fn a_change_outlives_the_leader_that_received_it() {
    for seed in 0..20 {
        let mut world = start_cluster(seed);
        let victim = leader(&world);
        let at = other_than(&world, victim);
        let client = world.nodes[&at].client.clone();
        let response = world.spawn(async move { client.request(create("orders", 1, 3, 3)).await });
        world.advance(i64::try_from(seed % 10).unwrap());
        world.kill(victim);
        world.until("a response", |_| response.borrow().is_some());
        assert_eq!(
            response.take().unwrap(),
            Ok(CommandResult::Done),
            "seed {seed}"
        );
        assert!(image(&world, at).topic_by_name("orders").is_some());
    }
}

#[test]
fn a_lagging_broker_installs_a_snapshot_and_its_shards_miss_nothing() {
    let mut world = start_cluster(2);
    let lagging = other_than(&world, leader(&world));
    request(&world, lagging, create("deleted", 1, 2, 3)).unwrap();
    request(&world, lagging, create("grown", 2, 2, 3)).unwrap();
    wait_for_convergence(&world);
    world.isolate(lagging);
    let at = *world.nodes.keys().find(|it| **it != lagging).unwrap();
    let name = "deleted".to_owned();
    request(&world, at, ClusterRequest::DeleteTopic { name }).unwrap();
    request(&world, at, create("deleted", 3, 1, 2)).unwrap();
    let grow = ClusterRequest::CreatePartitions {
        name: "grown".to_owned(),
        total: 5,
        assignments: None,
    };
    request(&world, at, grow).unwrap();
    for id in 10..110 {
        request(&world, at, create(&format!("t{id}"), id, 1, 2)).unwrap();
    }
    world.heal();
    wait_until_serving(&world);
    wait_for_convergence(&world);
    let images = world.nodes[&lagging].images.take();
    let max_changes = images.iter().map(|it| it.changes.len()).max();
    assert!(
        max_changes > Some(50),
        "one image contains most changes: {max_changes:?}"
    );
    world.kill(lagging);
    world.start(lagging);
    wait_until_serving(&world);
    assert_eq!(image(&world, lagging).topics().len(), 102);
}

#[test]
fn a_broker_leads_nothing_when_its_shutdown_is_approved() {
    for stops_leader in [true, false] {
        let mut world = start_cluster(3);
        let leader_id = leader(&world);
        let stopping_broker = match stops_leader {
            true => leader_id,
            false => other_than(&world, leader_id),
        };
        request(&world, stopping_broker, create("orders", 1, 9, 3)).unwrap();
        wait_for_convergence(&world);
        let started_at = world.now();
        world.stop(stopping_broker);
        let elapsed = world.now() - started_at;
        assert!(elapsed < 500, "{elapsed} ms of virtual time");
        let at = other_than(&world, stopping_broker);
        // The third broker learns of the commit with the next message.
        world.advance(10);
        assert!(!leaders(&image(&world, at)).contains(&Some(stopping_broker)));
        // The quorum must not have to wait for an election.
        let started_at = world.now();
        request(&world, at, create("more", 2, 3, 2)).unwrap();
        let elapsed = world.now() - started_at;
        assert!(elapsed < 300, "{elapsed} ms of virtual time");
        world.start(stopping_broker);
        wait_until_serving(&world);
        let in_sync = sync_all(&world);
        assert!(in_sync > 0, "the broker rejoins the ISRs");
        world.until("leaders move back", |world| {
            let cluster = image(world, at);
            let orders = cluster.topic_by_name("orders").unwrap();
            let partitions = orders.partitions.iter();
            partitions
                .filter(|it| it.leader == Some(stopping_broker))
                .count()
                == 3
        });
    }
}

#[test]
fn an_added_broker_catches_up_and_serves() {
    let mut world = start_cluster(6);
    request(&world, BrokerId(1), create("orders", 1, 3, 3)).unwrap();
    let added = BrokerId(4);
    world.add(added);
    world.start(added);
    wait_until_serving(&world);
    let response = request(&world, added, create("wide", 2, 4, 4));
    assert_eq!(response, Ok(CommandResult::Done));
    wait_for_convergence(&world);
    // The learner keeps replicating after its own restart and after the leader is killed.
    let dead = leader(&world);
    world.kill(dead);
    world.kill(added);
    world.start(added);
    let at = other_than(&world, dead);
    request(&world, at, create("more", 3, 1, 2)).unwrap();
    world.start(dead);
    wait_until_serving(&world);
    wait_for_convergence(&world);
    let client = world.nodes[&added].client.clone();
    let status = world
        .run_to_completion(async move { client.status().await })
        .unwrap();
    assert!(status.quorum.membership.learners.contains(&added));
}

#[test]
fn a_learner_with_an_empty_disk_catches_up_again() {
    let mut world = start_cluster(6);
    let added = BrokerId(4);
    world.add(added);
    world.start(added);
    wait_until_serving(&world);
    // The leader stays and remembers the learner's progress.
    let leader_id = leader(&world);
    world.kill(added);
    world.add(added);
    world.start(added);
    wait_until_serving(&world);
    wait_for_convergence(&world);
    assert_eq!(leader(&world), leader_id);
}

/// Has each leader add every replica to its ISR, as if they had caught up.
fn sync_all(world: &World) -> usize {
    let mut changed = 0;
    for (id, node) in &world.nodes {
        let published = node.image();
        let cluster = published.cluster;
        let member = |broker: &BrokerId| InSyncMember {
            broker: *broker,
            epoch: cluster.broker(*broker).unwrap().epoch,
        };
        let logs = cluster.topics().flat_map(|topic| topic.logs());
        let partitions: Vec<AlterPartition> = logs
            .filter(|(_, it)| it.leader == Some(*id) && it.in_sync.len() < it.replicas.len())
            .map(|(log, it)| AlterPartition {
                log,
                leader_epoch: it.leader_epoch,
                partition_epoch: it.partition_epoch,
                in_sync: it.replicas.iter().map(member).collect(),
                recovery: LeaderRecovery::Recovered,
            })
            .collect();
        if partitions.is_empty() {
            continue;
        }
        let command = Command::AlterPartitions {
            broker: *id,
            epoch: published.broker_epoch.unwrap(),
            partitions,
        };
        let client = node.client.clone();
        let response = world.run_to_completion(async move { client.propose(command).await });
        let Ok(CommandResult::Partitions(outcomes)) = response else {
            panic!("{response:?}");
        };
        let is_done = |it: &&PartitionOutcome| it.code == ErrorCode::None;
        changed += outcomes.iter().filter(is_done).count();
    }
    changed
}

#[test]
fn a_peer_with_a_false_identity_changes_nothing() {
    let world = start_cluster(4);
    let leader_id = leader(&world);
    let impostor = other_than(&world, leader_id);
    let client = world.nodes[&leader_id].client.clone();
    let victim = brokers()
        .find(|id| *id != leader_id && *id != impostor)
        .unwrap();
    let epoch = image(&world, leader_id).broker(victim).unwrap().epoch;
    for command in [
        Command::Fence {
            broker: victim,
            epoch,
        },
        Command::BeginShutdown {
            broker: victim,
            epoch,
        },
    ] {
        let request = millrace_replication::cluster::PeerRequest::MetadataChange {
            change: millrace_replication::cluster::MetadataChange::Command(command),
            is_retry: false,
        };
        let client = client.clone();
        let bytes = request.to_bytes().into();
        let response = world
            .run_to_completion(async move { client.serve(impostor, bytes).await })
            .unwrap();
        let response = millrace_replication::cluster::PeerResponse::from_bytes(&response).unwrap();
        let millrace_replication::cluster::PeerResponse::Outcome { outcome, .. } = response else {
            panic!("{response:?}");
        };
        assert_eq!(
            outcome.unwrap_err().code,
            ErrorCode::ClusterAuthorizationFailed
        );
    }
    let garbage = vec![1, 2, 3].into();
    let caller = client.clone();
    assert!(
        world
            .run_to_completion(async move { caller.serve(impostor, garbage).await })
            .is_err()
    );
    client.deliver(impostor, None, vec![0; 100].into());
    world.advance(100);
    assert!(image(&world, leader_id).is_active(victim));
}

#[test]
fn a_leader_whose_disk_is_full_hands_over() {
    let world = start_cluster(8);
    let full = leader(&world);
    let at = other_than(&world, full);
    let disk = world.disks[&full].clone();
    disk.set_capacity(Some(disk.allocated()));
    let mut created = 0;
    for id in 1..=250 {
        // Large enough to use up the preallocated space quickly.
        let assignments = vec![vec![at]; 3_000];
        let request = ClusterRequest::CreateAssignedTopic {
            name: format!("topic-{id}"),
            id: millrace_model::TopicId([id; 16]),
            assignments,
            overrides: Vec::new(),
        };
        let client = world.nodes[&at].client.clone();
        created += usize::from(
            world
                .run_to_completion(async move { client.request(request).await })
                .is_ok(),
        );
        if leader(&world) != full {
            break;
        }
        world.advance(50);
    }
    assert_ne!(leader(&world), full, "after {created} topics");
    assert_eq!(
        request(&world, at, create("small", 251, 1, 2)),
        Ok(CommandResult::Done)
    );
    disk.set_capacity(None);
    wait_until_serving(&world);
    wait_for_convergence(&world);
}

/// `MILLRACE_SEEDS=FROM..TO` runs other histories.
fn seeds() -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("MILLRACE_SEEDS") else {
        return 0..12;
    };
    let (from, to) = text.split_once("..").unwrap();
    from.parse().unwrap()..to.parse().unwrap()
}

/// Randomly kills, partitions and heals brokers under load. Acknowledged changes must survive.
#[test]
fn acknowledged_changes_are_never_lost() {
    let mut total_acknowledged = 0;
    for seed in seeds() {
        let mut world = start_cluster(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        let mut acknowledged: Vec<String> = Vec::new();
        for round in 0..12_u8 {
            let victim = BrokerId(random.u32(1..=BROKER_COUNT));
            let client = {
                let ids: Vec<BrokerId> = world.nodes.keys().copied().collect();
                let at = ids[random.usize(..ids.len())];
                world.nodes[&at].client.clone()
            };
            let name = format!("topic-{round}");
            let topic_name = name.clone();
            let response = world
                .spawn(async move { client.request(create(&topic_name, round + 1, 2, 2)).await });
            world.advance(random.i64(0..30));
            match random.u8(0..3) {
                0 => world.kill(victim),
                1 => world.isolate(victim),
                _ => {}
            }
            world.advance(random.i64(0..3_000));
            if let Some(Ok(_)) = response.take() {
                acknowledged.push(name);
            }
            world.heal();
            if !world.nodes.contains_key(&victim) {
                world.start(victim);
            }
            wait_until_serving(&world);
        }
        wait_for_convergence(&world);
        for name in &acknowledged {
            assert!(
                image(&world, BrokerId(1)).topic_by_name(name).is_some(),
                "seed {seed}: {name}"
            );
        }
        total_acknowledged += acknowledged.len();
    }
    assert!(
        total_acknowledged > 60,
        "too few acknowledged changes: {total_acknowledged}"
    );
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let run = || {
        let mut world = start_cluster(9);
        let victim = leader(&world);
        world.kill(victim);
        let at = other_than(&world, victim);
        request(&world, at, create("orders", 1, 3, 2)).unwrap();
        (victim, world.now(), image(&world, at).to_snapshot())
    };
    assert_eq!(run(), run());
}

/// Topic defaults affect leader eligibility, so the metadata and the partition leaders must agree
/// on them. The quorum leader supplies them.
#[test]
fn the_cluster_uses_the_defaults_of_the_leader() {
    let mut world = World::new(5, BROKER_COUNT);
    let default = |name: &str, value: &str| Override {
        name: name.to_owned(),
        value: value.to_owned(),
    };
    world.topic_defaults = vec![
        default("min.insync.replicas", "2"),
        default("unclean.leader.election.enable", "true"),
    ];
    brokers().for_each(|id| world.start(id));
    wait_until_serving(&world);
    assert_eq!(
        request(&world, BrokerId(1), create("t", 1, 1, 3)),
        Ok(CommandResult::Done)
    );
    let topic_settings = |world: &World, at| {
        let cluster = image(world, at);
        let topic = cluster.topic_by_name("t").cloned();
        topic.map(|topic| {
            let allows_unclean = cluster.allows_unclean_leader(&topic);
            (cluster.min_in_sync(&topic), allows_unclean)
        })
    };
    world.until("every broker knows the defaults", |world| {
        brokers().all(|at| topic_settings(world, at) == Some((2, true)))
    });

    // The next leader has a different configuration.
    world.topic_defaults = vec![default("min.insync.replicas", "3")];
    let old = leader(&world);
    for id in brokers().filter(|id| *id != old) {
        world.kill(id);
        world.start(id);
        wait_until_serving(&world);
    }
    world.kill(old);
    world.until("the defaults of the new leader", |world| {
        let mut survivors = world.nodes.keys();
        survivors.all(|at| topic_settings(world, *at) == Some((3, true)))
    });
}
