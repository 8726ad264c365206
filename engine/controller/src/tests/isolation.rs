//! Tests which brokers disconnect their clients when hosts stop responding.

use std::collections::BTreeMap;

use futures_lite::future::{block_on, poll_once};
use millrace_model::BrokerId;

use super::cluster::{start_cluster, wait_until_serving};
use super::voters::join;
use super::world::World;
use crate::Outdated;

/// Lets ten seconds pass, and returns the brokers that then consider themselves isolated.
fn isolated(world: &World) -> Vec<u32> {
    let mut latest = BTreeMap::new();
    for _ in 0..100 {
        world.advance(100);
        for (id, node) in &world.nodes {
            while let Some(Some(condition)) = block_on(poll_once(node.client.next_condition())) {
                latest.insert(id.0, condition.outdated);
            }
        }
    }
    latest.retain(|_, outdated| *outdated == Some(Outdated::Isolated));
    latest.into_keys().collect()
}

#[test]
fn the_majority_of_brokers_keeps_serving_without_the_majority_of_voters() {
    let mut world = start_cluster(1);
    join(&mut world, 4, &[1, 2, 3]);
    join(&mut world, 5, &[1, 2, 3]);
    wait_until_serving(&world);
    assert_eq!(isolated(&world), [0; 0]);
    world.isolate(BrokerId(1));
    world.isolate(BrokerId(2));
    assert_eq!(isolated(&world), [1, 2]);
}
