//! Tests two clusters that share an id, and clusters created before foundings were recorded.

use millrace_model::BrokerId;
use millrace_replication::cluster::{CommandResult, FoundingId};

use super::cluster::{image, request, wait_for_convergence, wait_until_serving};
use super::world::{World, create};

const SEEDS: std::ops::Range<u64> = 0..8;

fn founding_id(world: &World, at: u32) -> Option<FoundingId> {
    image(world, BrokerId(at)).founding_id()
}

fn has_orders(world: &World, at: u32) -> bool {
    image(world, BrokerId(at)).topic_by_name("orders").is_some()
}

fn start(world: &mut World, ids: impl IntoIterator<Item = u32>) {
    ids.into_iter().for_each(|id| world.start(BrokerId(id)));
}

/// Returns a standalone broker 1 with a topic, configured to let others join.
fn joinable_standalone(seed: u64) -> World {
    let mut world = World::new(seed, 3);
    (1..=3).for_each(|id| world.configure(BrokerId(id), &[1]));
    start(&mut world, [1]);
    let created = request(&world, BrokerId(1), create("orders", 1, 2, 1));
    assert_eq!(created, Ok(CommandResult::Done));
    world
}

/// Returns whether broker `at` considers each other broker's metadata to be of its own founding.
fn compare_clusters(world: &World, at: u32) -> Vec<(u32, bool)> {
    let client = world.nodes[&BrokerId(at)].client.clone();
    let summaries = world.run_to_completion(async move { client.compare_metadata().await });
    let summaries = summaries.unwrap();
    let own_claim = summaries[0].1.unwrap().claim;
    let others = summaries[1..].iter();
    others
        .filter_map(|(id, summary)| Some((id.0, !own_claim.contradicts(&summary.as_ref()?.claim))))
        .collect()
}

#[test]
fn two_clusters_with_the_same_id_stay_separate() {
    for seed in SEEDS {
        let mut world = joinable_standalone(seed);
        world.stop(BrokerId(1));
        // While broker 1 is down, the other two bootstrap a three-voter cluster.
        (2..=3).for_each(|id| world.configure(BrokerId(id), &[1, 2, 3]));
        start(&mut world, [2, 3]);
        wait_until_serving(&world);
        (2..=3).for_each(|id| {
            world.stop(BrokerId(id));
            world.configure(BrokerId(id), &[1]);
        });
        // The result must not depend on which broker starts first and leads in a later term.
        let order: [u32; 3] = [[1, 2, 3], [2, 3, 1], [3, 1, 2]][seed as usize % 3];
        start(&mut world, order);
        for round in 0..3 {
            world.advance(8_000);
            assert!(has_orders(&world, 1), "{seed} {round}: nothing is lost");
            assert!(!has_orders(&world, 2) && !has_orders(&world, 3));
            assert_ne!(founding_id(&world, 1), founding_id(&world, 2));
            assert_eq!(founding_id(&world, 2), founding_id(&world, 3));
            assert_eq!(
                image(&world, BrokerId(1)).brokers().len(),
                1,
                "no broker joins"
            );
            let created = request(
                &world,
                BrokerId(1),
                create(&format!("t{round}"), 9 + round, 1, 1),
            );
            assert_eq!(
                created,
                Ok(CommandResult::Done),
                "each cluster stays available"
            );
            world.stop(BrokerId(order[round as usize]));
            start(&mut world, [order[round as usize]]);
        }
        world.advance(4_000);
        assert!(
            compare_clusters(&world, 2).contains(&(1, false)),
            "{seed}: the mismatch is reported"
        );
        assert!(compare_clusters(&world, 2).contains(&(3, true)));
    }
}

#[test]
fn initial_voters_join_an_existing_cluster() {
    for seed in SEEDS {
        let mut world = joinable_standalone(seed);
        (2..=3).for_each(|id| world.configure(BrokerId(id), &[1, 2, 3]));
        start(&mut world, [2, 3]);
        wait_until_serving(&world);
        wait_for_convergence(&world);
        assert!(has_orders(&world, 3), "{seed}");
        assert_eq!(founding_id(&world, 3), founding_id(&world, 1));
    }
}

#[test]
fn disk_loss_on_the_first_broker_does_not_affect_the_others() {
    for seed in SEEDS {
        let mut world = joinable_standalone(seed);
        start(&mut world, [2, 3]);
        wait_until_serving(&world);
        let before = founding_id(&world, 2);
        world.wipe(BrokerId(1));
        start(&mut world, [1]);
        world.advance(20_000);
        assert!(has_orders(&world, 2) && has_orders(&world, 3), "{seed}");
        assert_eq!(
            (founding_id(&world, 2), founding_id(&world, 3)),
            (before, before)
        );
        assert_ne!(founding_id(&world, 1), before);
    }
}

#[test]
fn an_older_cluster_gets_a_founding_id_after_a_full_upgrade() {
    for seed in SEEDS {
        let mut world = World::new(seed, 3);
        for id in 1..=3 {
            world.set_legacy_version(BrokerId(id), true);
        }
        start(&mut world, 1..=3);
        wait_until_serving(&world);
        for id in 1..=3 {
            world.stop(BrokerId(id));
            world.set_legacy_version(BrokerId(id), false);
            start(&mut world, [id]);
            wait_until_serving(&world);
            let name = format!("t{id}");
            let created = request(&world, BrokerId(id), create(&name, 20 + id as u8, 2, 3));
            assert_eq!(
                created,
                Ok(CommandResult::Done),
                "{seed}: the cluster stays available"
            );
        }
        world.until("all brokers have a founding ID", |world| {
            (1..=3).all(|id| founding_id(world, id).is_some())
        });
        wait_for_convergence(&world);
    }
}
