//! Tests automatic replica balancing, which moves a few replicas at a time.

use millrace_model::BrokerId;
use millrace_replication::cluster::{
    AlterPartition, Cluster, Command, CommandResult, InSyncMember, LeaderRecovery,
};

use super::cluster::{image, leader, request, start_cluster, wait_until_serving};
use super::voters::{decommission, join, propose};
use super::world::{World, create};

const PARTITIONS: u32 = 60;

fn replica_count(cluster: &Cluster, broker: BrokerId) -> usize {
    let logs = cluster.topics().flat_map(|topic| topic.logs());
    logs.filter(|(_, partition)| partition.replicas.contains(&broker))
        .count()
}

/// Completes all replica copies immediately, and has the leaders report it.
fn finish_copies(world: &World, at: BrokerId) {
    let cluster = image(world, at);
    let logs = cluster.topics().flat_map(|topic| topic.logs());
    for (log, partition) in logs.filter(|(_, it)| it.in_sync != it.replicas) {
        let member = |broker: &BrokerId| InSyncMember {
            broker: *broker,
            epoch: cluster.broker(*broker).unwrap().epoch,
        };
        let leader = member(&partition.leader.unwrap());
        let alter = AlterPartition {
            log,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            in_sync: partition.replicas.iter().map(member).collect(),
            recovery: LeaderRecovery::Recovered,
        };
        let command = Command::AlterPartitions {
            broker: leader.broker,
            epoch: leader.epoch,
            partitions: vec![alter],
        };
        propose(world, at, command);
    }
}

#[test]
fn a_broker_is_drained_as_fast_as_its_replicas_are_copied() {
    let mut world = start_cluster(1);
    join(&mut world, 4, &[1]);
    wait_until_serving(&world);
    let (at, leaving) = (BrokerId(1), BrokerId(4));
    let created = request(&world, at, create("orders", 1, PARTITIONS, 3));
    assert_eq!(created, Ok(CommandResult::Done));
    let share = replica_count(&image(&world, at), leaving);
    assert!(share >= 40, "too few replicas: {share}");
    decommission(&world, at, leaving.0);
    let started_at = world.now();
    while replica_count(&image(&world, at), leaving) > 0 {
        let elapsed = world.now() - started_at;
        assert!(elapsed < 15_000, "{elapsed} ms");
        world.advance(50);
        finish_copies(&world, at);
    }
}

const NEW_BROKER: BrokerId = BrokerId(4);

/// Returns a cluster with one topic, which a fourth broker has just joined.
fn expanded_cluster() -> World {
    let mut world = start_cluster(1);
    request(&world, BrokerId(1), create("orders", 1, 24, 3)).unwrap();
    join(&mut world, NEW_BROKER.0, &[1]);
    wait_until_serving(&world);
    world
}

#[test]
fn a_broker_with_late_reports_gets_no_replicas() {
    let world = expanded_cluster();
    world.delay_reports(Some(NEW_BROKER));
    world.advance(30_000);
    assert_eq!(replica_count(&image(&world, NEW_BROKER), NEW_BROKER), 0);
    world.delay_reports(None);
    world.advance(30_000);
    assert_eq!(
        replica_count(&image(&world, NEW_BROKER), NEW_BROKER),
        4,
        "four copies at a time"
    );
}

#[test]
fn a_broker_of_an_older_release_gets_replicas_only_by_decommissioning() {
    let world = expanded_cluster();
    world.set_legacy_version(NEW_BROKER, true);
    world.advance(15_000);
    assert_eq!(replica_count(&image(&world, NEW_BROKER), NEW_BROKER), 0);
    decommission(&world, NEW_BROKER, 1 + leader(&world).0 % 3);
    world.advance(15_000);
    assert_eq!(replica_count(&image(&world, NEW_BROKER), NEW_BROKER), 4);
}

#[test]
fn the_next_controller_completes_an_interrupted_plan() {
    let mut world = expanded_cluster();
    world.advance(15_000);
    assert_eq!(image(&world, NEW_BROKER).active_reassignments(), 4);
    let controller = leader(&world);
    world.kill(controller);
    world.advance(3_000);
    world.start(controller);
    wait_until_serving(&world);
    for _ in 0..60 {
        finish_copies(&world, leader(&world));
        world.advance(500);
    }
    let cluster = image(&world, NEW_BROKER);
    assert!(replica_count(&cluster, NEW_BROKER) >= 16);
    assert!(
        cluster
            .topics()
            .flat_map(|it| it.logs())
            .all(|(_, it)| it.in_sync.len() == 3)
    );
}
