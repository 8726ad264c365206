//! Tests that a term which began without a voter skips leader epochs once, whenever its first leader
//! fails.

use std::collections::BTreeSet;

use millrace_model::BrokerId;
use millrace_replication::cluster::{EPOCH_SKIPS, EpochSkip};
use millrace_replication::quorum::{QuorumStatus, RoleName};

use super::cluster::{image, leader, other_than, request, start_cluster, wait_until_serving};
use super::world::{World, create};

const PRESENT: [BrokerId; 2] = [BrokerId(1), BrokerId(2)];
const ABSENT: BrokerId = BrokerId(3);

/// Advances to the next timer or message, and returns the states of the present voters before it.
fn step(world: &World) -> [QuorumStatus; 2] {
    let responses = PRESENT.map(|id| {
        let client = world.nodes[&id].client.clone();
        world.spawn(async move { client.status().await.unwrap().quorum })
    });
    world.until("both respond", |_| {
        responses.iter().all(|it| it.borrow().is_some())
    });
    responses.map(|it| it.take().unwrap())
}

/// Returns the number of skipped leader epochs. The producer IDs show it without the elections.
fn skipped_epochs(world: &World, at: BrokerId) -> u32 {
    let cluster = image(world, at);
    let skipped = (cluster.next_producer_id().0 >> 20) as u32;
    let mut logs = cluster.topics().flat_map(|it| it.logs());
    assert!(logs.any(|(_, it)| it.leader_epoch.0 >= skipped));
    skipped
}

/// Restarts a majority without the third voter.
fn restart_majority(seed: u64) -> World {
    let mut world = start_cluster(seed);
    request(&world, PRESENT[0], create("orders", 1, 1, 3)).unwrap();
    world.kill(ABSENT);
    world.advance(10_000);
    let cluster = image(&world, PRESENT[0]);
    assert!(!cluster.is_active(ABSENT) && cluster.feature_level() < EPOCH_SKIPS);
    PRESENT.into_iter().for_each(|id| world.kill(id));
    PRESENT.into_iter().for_each(|id| world.start(id));
    world
}

/// Fails the first leader this many steps after its election. Returns how many entries of its term
/// the other voter had, and how many of them the leader had committed.
fn fail_first_leader(seed: u64, steps: usize) -> (u64, u64) {
    let mut world = restart_majority(seed);
    let (mut states, mut old_end) = (step(&world), 0);
    let first = loop {
        match states.iter().position(|it| it.role == RoleName::Leader) {
            Some(first) => break first,
            None => old_end = states[0].last.max(states[1].last).0,
        }
        states = step(&world);
    };
    assert!(states[first].term.0 >= 1_000, "the term is unconfirmed");
    (0..steps).for_each(|_| drop(step(&world)));
    let (failed, survivor) = (PRESENT[first], PRESENT[1 - first]);
    world.isolate(failed);
    let states = step(&world);
    let [replicated, committed] = [states[1 - first].last, states[first].commit];
    let point = [replicated, committed].map(|it| it.0.saturating_sub(old_end));

    world.kill(failed);
    world.start(ABSENT);
    wait_until_serving(&world);
    // The length of a skip follows from the term of its leader.
    let client = world.nodes[&survivor].client.clone();
    let status = world.run_to_completion(async move { client.status().await.unwrap() });
    let terms = [states[first].term, status.quorum.term];
    let single_skips = terms.map(|it| EpochSkip::unknown(it.0).count);
    let skipped = skipped_epochs(&world, survivor);
    assert!(
        single_skips.contains(&skipped),
        "seed {seed} at {point:?} skips {skipped} epochs in {terms:?}"
    );

    world.heal();
    world.start(failed);
    wait_until_serving(&world);
    let second = leader(&world);
    world.kill(second);
    let witness = other_than(&world, second);
    request(&world, witness, create("payments", 2, 1, 1)).unwrap();
    assert_eq!(
        skipped_epochs(&world, witness),
        skipped,
        "seed {seed} at {point:?}"
    );
    point.into()
}

#[test]
fn epochs_are_skipped_once_wherever_the_first_leader_fails() {
    /// The no-op, `SetFeatureLevel` and `SkipEpochs`.
    const ENTRIES: u64 = 3;
    let mut points = BTreeSet::new();
    for seed in 1..=2 {
        for steps in 0.. {
            let (replicated, committed) = fail_first_leader(seed, steps);
            points.insert(replicated.min(ENTRIES));
            if committed >= ENTRIES {
                break;
            }
        }
    }
    assert_eq!(points, BTreeSet::from_iter(0..=ENTRIES));
}
