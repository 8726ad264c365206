//! Tests many concurrent requests, and requests beyond the limits of earlier releases.

use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::cluster::{ClusterRequest, FOUNDING_LEVEL, LARGE_METADATA};

use super::cluster::{image, leader, other_than, request, start_cluster, wait_until_serving};
use super::world::{World, create};

/// Submits all requests before any completes.
fn submit_all(world: &World, at: BrokerId, requests: Vec<ClusterRequest>) -> Vec<ErrorCode> {
    let begin = |request| {
        let client = world.nodes[&at].client.clone();
        world.spawn(async move { client.request(request).await })
    };
    let responses: Vec<_> = requests.into_iter().map(begin).collect();
    world.until("all requests have a response", |_| {
        responses.iter().all(|it| it.borrow().is_some())
    });
    let responses = responses.iter().map(|it| it.take().unwrap());
    responses
        .map(|it| it.map_or_else(|rejection| rejection.code, |_| ErrorCode::None))
        .collect()
}

#[test]
fn topics_that_are_created_together_are_spread_and_share_their_commits() {
    let world = start_cluster(1);
    let at = leader(&world);
    let images = world.nodes[&at].images.borrow().len();
    let requests = (1..=240).map(|id| create(&format!("t{id}"), id, 1, 1));
    assert_eq!(
        submit_all(&world, at, requests.collect()),
        [ErrorCode::None; 240]
    );
    assert!(world.nodes[&at].images.borrow().len() <= images + 10);
    let cluster = image(&world, at);
    for broker in cluster.brokers() {
        assert_eq!(cluster.replica_count(broker.id), 80);
    }
}

#[test]
fn one_of_two_conflicting_concurrent_topics_is_rejected() {
    let world = start_cluster(2);
    let at = other_than(&world, leader(&world));
    for (names, id, code) in [
        (["a.b", "a_b"], 1, ErrorCode::InvalidTopicException),
        (["c", "c"], 3, ErrorCode::TopicAlreadyExists),
    ] {
        let requests = vec![create(names[0], id, 1, 1), create(names[1], id + 1, 1, 1)];
        let codes = submit_all(&world, at, requests);
        assert!(
            codes.contains(&ErrorCode::None) && codes.contains(&code),
            "{codes:?}"
        );
    }
}

#[test]
fn the_level_rises_on_demand_and_a_large_state_reaches_a_new_broker_and_survives_restarts() {
    let mut world = start_cluster(3);
    let at = other_than(&world, leader(&world));
    request(&world, at, create("small", 1, 10, 3)).unwrap();
    let too_large = request(&world, at, create("huge", 2, 1_000_000, 1));
    assert_eq!(too_large, Err(ErrorCode::InvalidPartitions));
    assert_eq!(image(&world, at).feature_level(), FOUNDING_LEVEL);
    request(&world, at, create("large", 3, 10_001, 3)).unwrap();
    assert_eq!(image(&world, at).feature_level(), LARGE_METADATA);
    // Enough changes to trigger a snapshot and trim the log.
    let grow = ClusterRequest::CreatePartitions {
        name: "large".to_owned(),
        total: 45_000,
        assignments: None,
    };
    request(&world, at, grow).unwrap();
    let grow = ClusterRequest::CreatePartitions {
        name: "small".to_owned(),
        total: 20,
        assignments: None,
    };
    request(&world, at, grow).unwrap();
    world.kill(at);
    world.until("the broker is fenced", |world| {
        world
            .nodes
            .keys()
            .all(|id| !image(world, *id).is_active(at))
    });
    world.start(at);
    world.add(BrokerId(4));
    world.start(BrokerId(4));
    wait_until_serving(&world);
    for id in [at, BrokerId(4)] {
        assert_eq!(image(&world, id).partitions(), 45_020);
    }
}

#[test]
fn the_level_stays_while_a_voter_has_never_registered() {
    let mut world = World::new(4, 3);
    world.start(BrokerId(1));
    world.start(BrokerId(2));
    wait_until_serving(&world);
    let rejected = request(&world, BrokerId(1), create("large", 1, 10_001, 1));
    assert_eq!(rejected, Err(ErrorCode::InvalidPartitions));
    assert_eq!(image(&world, BrokerId(1)).feature_level(), FOUNDING_LEVEL);
}
