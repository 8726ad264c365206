//! Runs many simulated clients of both protocols against one coordinator, which is occasionally
//! killed and replayed. The seed determines the run.
//!
//! The checks share no code with the state machine:
//!
//! - No two members read a partition at the same time.
//! - Every partition is read again within a bounded time after the last change.
//! - No acknowledged commit is lost.
//! - Each ticket gets exactly one response.
//!
//! `MODEL_SEED` runs a single seed, and `MODEL_TRACE` prints the trace.

#![allow(dead_code, reason = "a model may record more than its checks read")]
#![allow(clippy::print_stdout, reason = "a seed that fails is to be found")]

mod blobs;
mod client;
mod ledger;
mod transactions;
mod world;

use crate::coordinator::log;
use world::World;

const SEEDS: u64 = 8;
const ROUNDS: usize = 4;
const STEPS: usize = 500;

struct TraceOnPanic(World);

impl Drop for TraceOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var_os("MODEL_TRACE").is_some() {
            self.0.trace.iter().for_each(|line| println!("{line}"));
        }
    }
}

fn run(seed: u64, rounds: usize) -> TraceOnPanic {
    println!("seed {seed}");
    let mut world = TraceOnPanic(World::new(seed));
    for _ in 0..rounds {
        for _ in 0..STEPS {
            world.0.step();
        }
        world.0.converge();
    }
    world
}

#[test]
fn no_record_is_duplicated_skipped_or_lost() {
    let seeds = match std::env::var("MODEL_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..SEEDS).collect(),
    };
    let mut upgrades = 0;
    let mut downgrades = 0;
    for seed in &seeds {
        let world = run(*seed, ROUNDS);
        let event_counts = &world.0.event_counts;
        println!("{event_counts:?}");
        assert!(
            event_counts.restarts >= ROUNDS
                && event_counts.acknowledged > 100
                && event_counts.transactions > 20,
            "{event_counts:?}"
        );
        upgrades += event_counts.upgrades;
        downgrades += event_counts.downgrades;
    }
    if seeds.len() > 1 {
        assert!(upgrades > 0 && downgrades > 0, "no group has migrated");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert!(run(7, 1).0.trace == run(7, 1).0.trace);
}
