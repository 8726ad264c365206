//! Tests voter changes: adding and decommissioning brokers, growing from one broker to three, and
//! rejoining after an absence.

use millrace_model::{BrokerId, ErrorCode, LogId, PartitionId, TopicId};
use millrace_replication::cluster::{
    BrokerState, ClusterRequest, Command, CommandResult, VoterChange,
};
use millrace_replication::quorum::QuorumReport;
use millrace_storage::disk::memory::Operation;

use super::cluster::{
    image, leader, leaders, other_than, request, start_cluster, wait_for_convergence,
    wait_until_serving,
};
use super::world::{World, create};
use crate::ControllerError;

const BROKER_1: BrokerId = BrokerId(1);

fn view(world: &World, at: BrokerId) -> Option<QuorumReport> {
    let client = world.nodes[&at].client.clone();
    world
        .run_to_completion(async move { client.quorum_report().await })
        .ok()
}

fn members(view: &QuorumReport, votes: bool) -> Vec<u32> {
    let members = view.members.iter().filter(|it| it.votes == votes);
    members.map(|it| it.id.0).collect()
}

/// Advances time until this broker learns from the leader that these are the voters.
fn wait_for_voters(world: &World, at: BrokerId, voters: &[u32]) {
    let started_at = world.now();
    loop {
        let report = view(world, at);
        if report
            .as_ref()
            .is_some_and(|it| members(it, true) == voters)
        {
            return;
        }
        assert!(
            world.now() < started_at + 60_000,
            "{voters:?} did not become the voters: {report:?}"
        );
        world.advance(100);
    }
}

fn change(world: &World, at: BrokerId, change: VoterChange) -> Result<CommandResult, ErrorCode> {
    let client = world.nodes[&at].client.clone();
    let response = world.run_to_completion(async move { client.change_voters(change).await });
    response.map_err(|rejection| rejection.code)
}

pub(super) fn propose(world: &World, at: BrokerId, command: Command) {
    let client = world.nodes[&at].client.clone();
    world
        .run_to_completion(async move { client.propose(command).await })
        .unwrap();
}

pub(super) fn decommission(world: &World, at: BrokerId, id: u32) {
    let broker = BrokerId(id);
    let cordoned = true;
    propose(world, at, Command::Cordon { broker, cordoned });
}

/// Starts a broker with an empty disk and these known voters.
pub(super) fn join(world: &mut World, id: u32, known_voters: &[u32]) {
    let id = BrokerId(id);
    world.add(id);
    world.configure(id, known_voters);
    world.start(id);
}

#[test]
fn a_standalone_broker_grows_into_a_cluster() {
    for seed in 0..5 {
        let mut world = World::new(seed, 1);
        world.start(BROKER_1);
        request(&world, BROKER_1, create("orders", 1, 3, 1)).unwrap();
        world.stop(BROKER_1);
        world.configure(BROKER_1, &[1]);
        world.start(BROKER_1);
        wait_until_serving(&world);
        assert!(image(&world, BROKER_1).topic_by_name("orders").is_some());
        join(&mut world, 2, &[1]);
        wait_until_serving(&world);
        world.advance(3_000);
        wait_for_voters(&world, BROKER_1, &[1]);
        assert_eq!(
            members(&view(&world, BROKER_1).unwrap(), false),
            [2],
            "the second broker remains a learner"
        );
        join(&mut world, 3, &[1]);
        wait_until_serving(&world);
        wait_for_voters(&world, BROKER_1, &[1, 2, 3]);
        request(&world, BrokerId(3), create("more", 2, 3, 3)).unwrap();
        // Broker 1 can now be killed. It restarts with a voter list that contains only itself.
        world.kill(BROKER_1);
        request(&world, BrokerId(2), create("meanwhile", 3, 1, 1)).unwrap();
        world.start(BROKER_1);
        wait_until_serving(&world);
        wait_for_convergence(&world);
        let cluster = image(&world, BROKER_1);
        for name in ["orders", "more", "meanwhile"] {
            assert!(cluster.topic_by_name(name).is_some(), "{name}");
        }
    }
}

#[test]
fn a_former_standalone_broker_does_not_bootstrap_another_quorum() {
    let mut world = World::new(1, 1);
    world.start(BROKER_1);
    world.kill(BROKER_1);
    world.configure(BROKER_1, &[1, 2, 3]);
    let rejected = world.open(BROKER_1).unwrap().err().unwrap();
    assert!(rejected.to_string().contains("1@HOST:PORT"), "{rejected}");
    assert!(matches!(
        rejected,
        ControllerError::StandaloneAsInitialVoter { .. }
    ));
}

#[test]
fn a_cluster_member_does_not_start_standalone() {
    let mut world = World::new(1, 1);
    world.configure(BROKER_1, &[1]);
    world.start(BROKER_1);
    join(&mut world, 2, &[1]);
    wait_until_serving(&world);
    world.kill(BROKER_1);
    let mut identity = world.identity(BROKER_1);
    identity.voters.clear();
    identity.has_peers = false;
    let rejected = world.open_as(identity).unwrap().err().unwrap();
    assert!(
        matches!(&rejected, ControllerError::MemberAsStandalone { others } if *others == [2]),
        "{rejected}"
    );
}

#[test]
fn one_address_is_enough_to_join_with_any_leader() {
    for seed_broker in 1..=4 {
        let mut world = start_cluster(u64::from(seed_broker));
        world.configure(BrokerId(4), &[1, 2, 3]);
        world.add(BrokerId(4));
        world.start(BrokerId(4));
        wait_until_serving(&world);
        // Any known broker (learner, follower or leader) can name the leader.
        join(&mut world, 9, &[seed_broker]);
        wait_until_serving(&world);
        wait_for_convergence(&world);
    }
}

#[test]
fn decommissioned_voters_are_replaced_the_leader_too() {
    for seed in 0..6 {
        let mut world = start_cluster(seed);
        join(&mut world, 4, &[1]);
        join(&mut world, 5, &[2]);
        wait_until_serving(&world);
        let first = leader(&world);
        let second = other_than(&world, first);
        for id in [first, second] {
            decommission(&world, BrokerId(4), id.0);
        }
        let remaining: Vec<u32> = (1..=5)
            .filter(|id| ![first.0, second.0].contains(id))
            .collect();
        wait_for_voters(&world, BrokerId(4), &remaining);
        for id in [first, second] {
            world.stop(id);
        }
        world.advance(2_000);
        for broker in [first, second] {
            propose(&world, BrokerId(4), Command::Unregister { broker });
        }
        world.advance(2_000);
        let report = view(&world, BrokerId(4)).unwrap();
        let learners = members(&report, false);
        assert!(
            learners.is_empty(),
            "an unregistered broker is not a learner: {learners:?}"
        );
        // The quorum tolerates one more failure.
        let dead = leader(&world);
        world.kill(dead);
        let at = other_than(&world, dead);
        assert_eq!(
            request(&world, at, create("orders", 1, 2, 2)),
            Ok(CommandResult::Done)
        );
        world.start(dead);
        wait_until_serving(&world);
        wait_for_convergence(&world);
    }
}

#[test]
fn a_lost_voter_is_replaced_after_a_long_time_and_returns_as_a_learner() {
    let mut world = start_cluster(3);
    join(&mut world, 4, &[1]);
    wait_until_serving(&world);
    let lost = other_than(&world, leader(&world));
    world.kill(lost);
    world.advance(60_000);
    wait_for_voters(&world, BrokerId(4), &[1, 2, 3]);
    world.advance(250_000);
    let remaining: Vec<u32> = (1..=4).filter(|id| *id != lost.0).collect();
    wait_for_voters(&world, BrokerId(4), &remaining);
    world.start(lost);
    wait_until_serving(&world);
    wait_for_convergence(&world);
    let report = view(&world, lost).unwrap();
    assert_eq!(members(&report, false), [lost.0]);
}

#[test]
fn a_voter_removed_while_offline_finds_the_others_with_an_old_list() {
    let mut world = start_cluster(4);
    for (id, seed_broker) in [(4, 1), (5, 2), (6, 3)] {
        join(&mut world, id, &[seed_broker]);
    }
    wait_until_serving(&world);
    let offline = other_than(&world, leader(&world));
    world.kill(offline);
    world.advance(1_500);
    propose(&world, BrokerId(4), Command::Unregister { broker: offline });
    decommission(&world, BrokerId(4), leader(&world).0);
    world.advance(90_000);
    let report = view(&world, BrokerId(4)).unwrap();
    assert!(
        !report.members.iter().any(|it| it.id == offline),
        "{report:?}"
    );
    // Its log still lists it as a voter, and its configuration lists the initial voters.
    world.start(offline);
    wait_until_serving(&world);
    wait_for_convergence(&world);
    assert!(
        view(&world, offline)
            .unwrap()
            .members
            .iter()
            .any(|it| it.id == offline)
    );
}

#[test]
fn a_voter_with_a_lost_disk_rejoins_with_a_new_identity() {
    let mut world = start_cluster(5);
    let lost = other_than(&world, leader(&world));
    world.kill(lost);
    world.advance(1_500);
    let at = leader(&world);
    assert_eq!(
        change(&world, at, VoterChange::Remove(lost)),
        Ok(CommandResult::Done)
    );
    world.wipe(lost);
    world.start(lost);
    wait_until_serving(&world);
    wait_for_convergence(&world);
    // Add the removed voter again.
    assert_eq!(
        change(&world, at, VoterChange::Add(lost)),
        Ok(CommandResult::Done)
    );
    wait_for_voters(&world, lost, &[1, 2, 3]);
}

#[test]
fn voters_can_be_changed_through_any_broker() {
    let mut world = start_cluster(7);
    join(&mut world, 4, &[1]);
    wait_until_serving(&world);
    for at in (1..=4).map(BrokerId) {
        assert_eq!(
            change(&world, at, VoterChange::Add(BrokerId(4))).is_ok(),
            at == BROKER_1
        );
    }
    wait_for_voters(&world, BrokerId(4), &[1, 2, 3, 4]);
    let rejected = change(&world, BrokerId(4), VoterChange::Add(BrokerId(9)));
    assert_eq!(rejected, Err(ErrorCode::BrokerIdNotRegistered));
    // The leader resigns first.
    let leader_id = leader(&world);
    assert_eq!(
        change(&world, BrokerId(2), VoterChange::Remove(leader_id)),
        Ok(CommandResult::Done)
    );
    assert_ne!(leader(&world), leader_id);
    let remaining: Vec<u32> = (1..=4).filter(|id| *id != leader_id.0).collect();
    wait_for_voters(&world, leader_id, &remaining);
    wait_until_serving(&world);
}

#[test]
fn a_change_that_would_lose_the_majority_is_rejected() {
    let mut world = start_cluster(8);
    let leader_id = leader(&world);
    let dead = other_than(&world, leader_id);
    world.kill(dead);
    world.advance(1_500);
    let alive = other_than(&world, leader_id);
    let rejected = change(&world, leader_id, VoterChange::Remove(alive));
    assert_eq!(rejected, Err(ErrorCode::PolicyViolation));
    assert_eq!(
        change(&world, alive, VoterChange::Remove(dead)),
        Ok(CommandResult::Done)
    );
    let mut remaining = vec![leader_id.0, alive.0];
    remaining.sort_unstable();
    wait_for_voters(&world, alive, &remaining);
}

#[test]
fn a_metadata_log_failure_fences_the_broker_and_its_partitions_fail_over() {
    for seed in 0..6 {
        let world = start_cluster(seed);
        let failing_broker = match seed % 2 {
            0 => leader(&world),
            _ => other_than(&world, leader(&world)),
        };
        let at = other_than(&world, failing_broker);
        request(&world, at, create("orders", 1, 6, 3)).unwrap();
        wait_for_convergence(&world);
        world.disks[&failing_broker].fail(Operation::Write, 0);
        let _ = request(&world, at, create("more", 2, 1, 2));
        world.until("the broker is fenced and leads no partition", |world| {
            let cluster = image(world, at);
            cluster.broker(failing_broker).unwrap().state == BrokerState::Fenced
                && leaders(&cluster)
                    .iter()
                    .all(|it| it.is_some_and(|it| it != failing_broker))
        });
        assert_eq!(
            request(&world, at, create("after", 3, 1, 2)),
            Ok(CommandResult::Done)
        );
    }
}

#[test]
fn a_broker_without_the_address_of_the_leader_queries_others() {
    let world = start_cluster(1);
    let leader_id = leader(&world);
    let follower = other_than(&world, leader_id);
    world.hide_address(follower, leader_id);
    world.advance(10_000);
    assert_eq!(leader(&world), leader_id);
    request(&world, follower, create("orders", 1, 1, 3)).unwrap();
}

#[test]
fn an_assignment_that_a_leader_replaces_does_not_permit_a_removal() {
    let mut world = start_cluster(1);
    let old_leader = leader(&world);
    request(&world, old_leader, create("kept", 1, 1, 3)).unwrap();
    world.isolate(old_leader);
    let client = world.nodes[&old_leader].client.clone();
    world.spawn(async move { client.request(create("replaced", 2, 1, 3)).await });
    world.advance(100);
    world.kill(old_leader);
    let other = other_than(&world, old_leader);
    world.until("the fencing", |world| {
        !image(world, other).is_active(old_leader)
    });
    world.heal();
    world.start(old_leader);
    let logs = [1, 2].map(|id| LogId {
        topic: TopicId([id; 16]),
        partition: PartitionId(0),
    });
    wait_until_serving(&world);
    let removed = || {
        let image = world.nodes[&old_leader].image();
        logs.map(|log| image.cluster.removed_at(log, old_leader).is_some())
    };
    assert_eq!(removed(), [false, false]);
    let name = "kept".to_owned();
    request(&world, old_leader, ClusterRequest::DeleteTopic { name }).unwrap();
    assert_eq!(removed(), [true, false]);
}
