//! Tests automatic replica balancing, which moves a few replicas at a time.

use millrace_model::BrokerId;
use millrace_replication::cluster::{
    AlterPartition, Cluster, Command, CommandResult, InSyncMember, LeaderRecovery,
};

use super::cluster::{image, leader, request, started, until_all_serve};
use super::voters::{decommission, join, propose};
use super::world::{World, create};

const PARTITIONS: u32 = 60;

fn held(cluster: &Cluster, broker: BrokerId) -> usize {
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
fn a_broker_is_emptied_as_fast_as_its_replicas_are_copied() {
    let mut world = started(1);
    join(&mut world, 4, &[1]);
    until_all_serve(&world);
    let (at, leaving) = (BrokerId(1), BrokerId(4));
    let created = request(&world, at, create("orders", 1, PARTITIONS, 3));
    assert_eq!(created, Ok(CommandResult::Done));
    let share = held(&image(&world, at), leaving);
    assert!(share >= 40, "{share} replicas are nothing to speak of");
    decommission(&world, at, leaving.0);
    let started_at = world.now();
    while held(&image(&world, at), leaving) > 0 {
        let elapsed = world.now() - started_at;
        assert!(elapsed < 15_000, "{elapsed} ms");
        world.pass(50);
        finish_copies(&world, at);
    }
}

const NEW: BrokerId = BrokerId(4);

/// Returns a cluster with one topic, which a fourth broker has just joined.
fn grown() -> World {
    let mut world = started(1);
    request(&world, BrokerId(1), create("orders", 1, 24, 3)).unwrap();
    join(&mut world, NEW.0, &[1]);
    until_all_serve(&world);
    world
}

#[test]
fn a_broker_with_late_reports_gets_no_replicas() {
    let world = grown();
    world.delay_reports(Some(NEW));
    world.pass(30_000);
    assert_eq!(held(&image(&world, NEW), NEW), 0);
    world.delay_reports(None);
    world.pass(30_000);
    assert_eq!(held(&image(&world, NEW), NEW), 4, "four copies at a time");
}

#[test]
fn a_broker_of_an_older_release_gets_replicas_only_by_decommissioning() {
    let world = grown();
    world.set_earlier(NEW, true);
    world.pass(15_000);
    assert_eq!(held(&image(&world, NEW), NEW), 0);
    decommission(&world, NEW, 1 + leader(&world).0 % 3);
    world.pass(15_000);
    assert_eq!(held(&image(&world, NEW), NEW), 4);
}

#[test]
fn the_next_controller_completes_an_interrupted_plan() {
    let mut world = grown();
    world.pass(15_000);
    assert_eq!(image(&world, NEW).moving(), 4);
    let controller = leader(&world);
    world.kill(controller);
    world.pass(3_000);
    world.start(controller);
    until_all_serve(&world);
    for _ in 0..60 {
        finish_copies(&world, leader(&world));
        world.pass(500);
    }
    let cluster = image(&world, NEW);
    assert!(held(&cluster, NEW) >= 16);
    assert!(
        cluster
            .topics()
            .flat_map(|it| it.logs())
            .all(|(_, it)| it.in_sync.len() == 3)
    );
}
