//! A randomized run of producers of both flows, leaders of partitions and coordinators that fail over, in a small
//! world in which requests, answers and markers come late, twice or not at all. The same seed gives the same run.
//!
//! What must hold, and shares no code with the machine: a reader of committed data sees all of a transaction whose
//! commit was answered, none of one that was never to be committed or whose only commit was refused, and all or
//! nothing of the rest; no producer id and epoch are given to two producers, and epochs do not go back; when faults
//! end, no transaction stays open. `MODEL_SEED` runs one seed only, `MODEL_SEEDS` so many of them, and `MODEL_TRACE`
//! prints what happened.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]
#![allow(clippy::print_stdout, reason = "a seed that fails is to be found")]

mod client;
mod ledger;
mod lives;
mod partition;
mod world;

use millrace_transactions::planted::{Planted, plant};
use world::World;

const SEEDS: u64 = 24;
const ROUNDS: usize = 3;
const STEPS: usize = 6_000;

struct Printed(World);

impl Drop for Printed {
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var_os("MODEL_TRACE").is_some() {
            self.0.trace.iter().for_each(|line| println!("{line}"));
        }
    }
}

fn run(seed: u64) -> Printed {
    let mut world = Printed(World::new(seed));
    for _ in 0..ROUNDS {
        for _ in 0..STEPS {
            world.0.step();
        }
        world.0.calm();
    }
    world
}

fn seeds() -> u64 {
    let wanted = std::env::var("MODEL_SEEDS");
    wanted.map_or(SEEDS, |seeds| seeds.parse().unwrap())
}

#[test]
fn no_transaction_is_torn_or_left_open() {
    let seeds = match std::env::var("MODEL_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..seeds()).collect(),
    };
    let mut refused = 0;
    for seed in &seeds {
        println!("seed {seed}");
        let seen = run(*seed).0.seen();
        println!("{seen:?}");
        let is_enough = seen.committed > 50 && seen.fail_overs > 5;
        assert!(is_enough, "the run tried too little: {seen:?}");
        refused += seen.refused;
    }
    if seeds.len() > 1 {
        assert!(refused > 0, "no commit was ever refused");
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    assert!(run(7).0.trace == run(7).0.trace);
}

/// The checks are worth something: each way to break the machine on purpose is noticed.
#[test]
fn planted_faults_are_noticed() {
    for fault in [
        Planted::AnswerBeforeWritten,
        Planted::RefusedMarkerIsDone,
        Planted::MarkerBeforeWritten,
        Planted::EndNotResumed,
        Planted::EpochNotCompared,
    ] {
        plant(Some(fault));
        let is_noticed = (0..SEEDS).any(|seed| std::panic::catch_unwind(|| run(seed)).is_err());
        plant(None);
        assert!(is_noticed, "{fault:?}");
    }
}
