//! Tests voter changes: adding and decommissioning brokers, growing from one broker to three, and
//! rejoining after an absence.

use millrace_model::{BrokerId, ErrorCode, LogId, PartitionId, TopicId};
use millrace_replication::cluster::{
    BrokerState, ClusterRequest, Command, CommandResult, VoterChange,
};
use millrace_replication::quorum::QuorumReport;
use millrace_storage::disk::memory::Operation;

use super::cluster::{
    image, leader, leaders, other_than, request, started, until_all_agree, until_all_serve,
};
use super::world::{World, create};
use crate::ControllerError;

const ONE: BrokerId = BrokerId(1);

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
fn until_they_vote(world: &World, at: BrokerId, voters: &[u32]) {
    let started_at = world.now();
    loop {
        let found = view(world, at);
        if found.as_ref().is_some_and(|it| members(it, true) == voters) {
            return;
        }
        assert!(
            world.now() < started_at + 60_000,
            "{voters:?} never vote: {found:?}"
        );
        world.pass(100);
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
pub(super) fn join(world: &mut World, id: u32, known: &[u32]) {
    let id = BrokerId(id);
    world.add(id);
    world.configure(id, known);
    world.start(id);
}

#[test]
fn a_standalone_broker_grows_into_a_cluster() {
    for seed in 0..5 {
        let mut world = World::new(seed, 1);
        world.start(ONE);
        request(&world, ONE, create("orders", 1, 3, 1)).unwrap();
        world.stop(ONE);
        world.configure(ONE, &[1]);
        world.start(ONE);
        until_all_serve(&world);
        assert!(image(&world, ONE).topic_named("orders").is_some());
        join(&mut world, 2, &[1]);
        until_all_serve(&world);
        world.pass(3_000);
        until_they_vote(&world, ONE, &[1]);
        assert_eq!(
            members(&view(&world, ONE).unwrap(), false),
            [2],
            "two are no better than one"
        );
        join(&mut world, 3, &[1]);
        until_all_serve(&world);
        until_they_vote(&world, ONE, &[1, 2, 3]);
        request(&world, BrokerId(3), create("more", 2, 3, 3)).unwrap();
        // Broker 1 can now be killed. It restarts with a voter list that contains only itself.
        world.kill(ONE);
        request(&world, BrokerId(2), create("meanwhile", 3, 1, 1)).unwrap();
        world.start(ONE);
        until_all_serve(&world);
        until_all_agree(&world);
        let cluster = image(&world, ONE);
        for name in ["orders", "more", "meanwhile"] {
            assert!(cluster.topic_named(name).is_some(), "{name}");
        }
    }
}

#[test]
fn a_former_standalone_broker_does_not_bootstrap_another_quorum() {
    let mut world = World::new(1, 1);
    world.start(ONE);
    world.kill(ONE);
    world.configure(ONE, &[1, 2, 3]);
    let rejected = world.open(ONE).unwrap().err().unwrap();
    assert!(rejected.to_string().contains("1@HOST:PORT"), "{rejected}");
    assert!(matches!(rejected, ControllerError::Founders { .. }));
}

#[test]
fn a_cluster_member_does_not_start_standalone() {
    let mut world = World::new(1, 1);
    world.configure(ONE, &[1]);
    world.start(ONE);
    join(&mut world, 2, &[1]);
    until_all_serve(&world);
    world.kill(ONE);
    let mut identity = world.identity(ONE);
    identity.voters.clear();
    identity.has_peers = false;
    let rejected = world.open_as(identity).unwrap().err().unwrap();
    assert!(
        matches!(&rejected, ControllerError::Others { others } if *others == [2]),
        "{rejected}"
    );
}

#[test]
fn one_address_is_enough_to_join_with_any_leader() {
    for known in 1..=4 {
        let mut world = started(u64::from(known));
        world.configure(BrokerId(4), &[1, 2, 3]);
        world.add(BrokerId(4));
        world.start(BrokerId(4));
        until_all_serve(&world);
        // Any known broker (learner, follower or leader) can name the leader.
        join(&mut world, 9, &[known]);
        until_all_serve(&world);
        until_all_agree(&world);
    }
}

#[test]
fn decommissioned_voters_are_replaced_the_leader_too() {
    for seed in 0..6 {
        let mut world = started(seed);
        join(&mut world, 4, &[1]);
        join(&mut world, 5, &[2]);
        until_all_serve(&world);
        let first = leader(&world);
        let second = other_than(&world, first);
        for id in [first, second] {
            decommission(&world, BrokerId(4), id.0);
        }
        let stay: Vec<u32> = (1..=5)
            .filter(|id| ![first.0, second.0].contains(id))
            .collect();
        until_they_vote(&world, BrokerId(4), &stay);
        for id in [first, second] {
            world.stop(id);
        }
        world.pass(2_000);
        for broker in [first, second] {
            propose(&world, BrokerId(4), Command::Unregister { broker });
        }
        world.pass(2_000);
        let found = view(&world, BrokerId(4)).unwrap();
        let learners = members(&found, false);
        assert!(
            learners.is_empty(),
            "who is struck off does not learn: {learners:?}"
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
        until_all_serve(&world);
        until_all_agree(&world);
    }
}

#[test]
fn a_lost_voter_is_replaced_after_a_long_time_and_returns_as_a_learner() {
    let mut world = started(3);
    join(&mut world, 4, &[1]);
    until_all_serve(&world);
    let lost = other_than(&world, leader(&world));
    world.kill(lost);
    world.pass(60_000);
    until_they_vote(&world, BrokerId(4), &[1, 2, 3]);
    world.pass(250_000);
    let stay: Vec<u32> = (1..=4).filter(|id| *id != lost.0).collect();
    until_they_vote(&world, BrokerId(4), &stay);
    world.start(lost);
    until_all_serve(&world);
    until_all_agree(&world);
    let found = view(&world, lost).unwrap();
    assert_eq!(members(&found, false), [lost.0]);
}

#[test]
fn a_voter_removed_while_offline_finds_the_others_with_an_old_list() {
    let mut world = started(4);
    for (id, known) in [(4, 1), (5, 2), (6, 3)] {
        join(&mut world, id, &[known]);
    }
    until_all_serve(&world);
    let away = other_than(&world, leader(&world));
    world.kill(away);
    world.pass(1_500);
    propose(&world, BrokerId(4), Command::Unregister { broker: away });
    decommission(&world, BrokerId(4), leader(&world).0);
    world.pass(90_000);
    let found = view(&world, BrokerId(4)).unwrap();
    assert!(!found.members.iter().any(|it| it.id == away), "{found:?}");
    // Its log still lists it as a voter, and its configuration lists the initial voters.
    world.start(away);
    until_all_serve(&world);
    until_all_agree(&world);
    assert!(
        view(&world, away)
            .unwrap()
            .members
            .iter()
            .any(|it| it.id == away)
    );
}

#[test]
fn a_voter_with_a_lost_disk_rejoins_with_a_new_identity() {
    let mut world = started(5);
    let lost = other_than(&world, leader(&world));
    world.kill(lost);
    world.pass(1_500);
    let at = leader(&world);
    assert_eq!(
        change(&world, at, VoterChange::Remove(lost)),
        Ok(CommandResult::Done)
    );
    world.wipe(lost);
    world.start(lost);
    until_all_serve(&world);
    until_all_agree(&world);
    // Add the removed voter again.
    assert_eq!(
        change(&world, at, VoterChange::Add(lost)),
        Ok(CommandResult::Done)
    );
    until_they_vote(&world, lost, &[1, 2, 3]);
}

#[test]
fn voters_can_be_changed_through_any_broker() {
    let mut world = started(7);
    join(&mut world, 4, &[1]);
    until_all_serve(&world);
    for at in (1..=4).map(BrokerId) {
        assert_eq!(
            change(&world, at, VoterChange::Add(BrokerId(4))).is_ok(),
            at == ONE
        );
    }
    until_they_vote(&world, BrokerId(4), &[1, 2, 3, 4]);
    let rejected = change(&world, BrokerId(4), VoterChange::Add(BrokerId(9)));
    assert_eq!(rejected, Err(ErrorCode::BrokerIdNotRegistered));
    // The leader resigns first.
    let leads = leader(&world);
    assert_eq!(
        change(&world, BrokerId(2), VoterChange::Remove(leads)),
        Ok(CommandResult::Done)
    );
    assert_ne!(leader(&world), leads);
    let stay: Vec<u32> = (1..=4).filter(|id| *id != leads.0).collect();
    until_they_vote(&world, leads, &stay);
    until_all_serve(&world);
}

#[test]
fn a_change_that_would_lose_the_majority_is_rejected() {
    let mut world = started(8);
    let leads = leader(&world);
    let dead = other_than(&world, leads);
    world.kill(dead);
    world.pass(1_500);
    let alive = other_than(&world, leads);
    let rejected = change(&world, leads, VoterChange::Remove(alive));
    assert_eq!(rejected, Err(ErrorCode::PolicyViolation));
    assert_eq!(
        change(&world, alive, VoterChange::Remove(dead)),
        Ok(CommandResult::Done)
    );
    let mut stay = vec![leads.0, alive.0];
    stay.sort_unstable();
    until_they_vote(&world, alive, &stay);
}

#[test]
fn a_journal_failure_fences_the_broker_and_its_partitions_fail_over() {
    for seed in 0..6 {
        let world = started(seed);
        let fails = match seed % 2 {
            0 => leader(&world),
            _ => other_than(&world, leader(&world)),
        };
        let at = other_than(&world, fails);
        request(&world, at, create("orders", 1, 6, 3)).unwrap();
        until_all_agree(&world);
        world.disks[&fails].fail(Operation::Write, 0);
        let _ = request(&world, at, create("more", 2, 1, 2));
        world.until("it is fenced, and leads nothing", |world| {
            let cluster = image(world, at);
            cluster.broker(fails).unwrap().state == BrokerState::Fenced
                && leaders(&cluster)
                    .iter()
                    .all(|it| it.is_some_and(|it| it != fails))
        });
        assert_eq!(
            request(&world, at, create("after", 3, 1, 2)),
            Ok(CommandResult::Done)
        );
    }
}

#[test]
fn a_broker_without_the_address_of_the_leader_queries_others() {
    let world = started(1);
    let leads = leader(&world);
    let away = other_than(&world, leads);
    world.hide_address(away, leads);
    world.pass(10_000);
    assert_eq!(leader(&world), leads);
    request(&world, away, create("orders", 1, 1, 3)).unwrap();
}

#[test]
fn an_assignment_that_a_leader_replaces_does_not_permit_a_removal() {
    let mut world = started(1);
    let former = leader(&world);
    request(&world, former, create("kept", 1, 1, 3)).unwrap();
    world.cut(former);
    let client = world.nodes[&former].client.clone();
    world.begin(async move { client.request(create("replaced", 2, 1, 3)).await });
    world.pass(100);
    world.kill(former);
    let other = other_than(&world, former);
    world.until("the fencing", |world| {
        !image(world, other).is_active(former)
    });
    world.heal();
    world.start(former);
    let logs = [1, 2].map(|id| LogId {
        topic: TopicId([id; 16]),
        partition: PartitionId(0),
    });
    until_all_serve(&world);
    let removed = || {
        let image = world.nodes[&former].image();
        logs.map(|log| image.cluster.removed_at(log, former).is_some())
    };
    assert_eq!(removed(), [false, false]);
    let name = "kept".to_owned();
    request(&world, former, ClusterRequest::DeleteTopic { name }).unwrap();
    assert_eq!(removed(), [true, false]);
}
