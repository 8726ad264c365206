//! Simulates producers of both transaction versions, partition leaders and coordinators that fail
//! over. Requests, responses and markers are delayed, duplicated or lost. The seed determines the
//! run.
//!
//! The checks share no code with the state machine:
//!
//! - A `read_committed` consumer sees all of a transaction whose commit was acknowledged, none of a
//!   transaction that had no commit or whose only commit was rejected, and all or none of any
//!   other.
//! - No two producers get the same producer id and epoch, and epochs never decrease.
//! - No transaction stays open after the faults end.
//!
//! `MODEL_SEED` runs a single seed, `MODEL_SEEDS` sets the number of seeds, and `MODEL_TRACE`
//! prints the trace.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]
#![allow(clippy::print_stdout, reason = "a seed that fails is to be found")]

mod client;
mod incarnations;
mod ledger;
mod partition;
mod world;

use millrace_transactions::planted::{Planted, plant};
use world::World;

const SEEDS: u64 = 24;
const ROUNDS: usize = 3;
const STEPS: usize = 6_000;

struct TraceOnPanic(World);

impl Drop for TraceOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var_os("MODEL_TRACE").is_some() {
            self.0.trace.iter().for_each(|line| println!("{line}"));
        }
    }
}

fn run(seed: u64) -> TraceOnPanic {
    let mut world = TraceOnPanic(World::new(seed));
    for _ in 0..ROUNDS {
        for _ in 0..STEPS {
            world.0.step();
        }
        world.0.converge();
    }
    world
}

fn seeds() -> u64 {
    let configured = std::env::var("MODEL_SEEDS");
    configured.map_or(SEEDS, |seeds| seeds.parse().unwrap())
}

#[test]
fn no_transaction_is_torn_or_left_open() {
    let seeds = match std::env::var("MODEL_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..seeds()).collect(),
    };
    let mut rejected = 0;
    for seed in &seeds {
        println!("seed {seed}");
        let counts = run(*seed).0.event_counts();
        println!("{counts:?}");
        let has_coverage = counts.committed > 50 && counts.failovers > 5;
        assert!(has_coverage, "insufficient coverage: {counts:?}");
        rejected += counts.rejected;
    }
    if seeds.len() > 1 {
        assert!(rejected > 0, "no commit was ever refused");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert!(run(7).0.trace == run(7).0.trace);
}

/// Validates the checks by detecting each planted fault.
#[test]
fn planted_faults_are_detected() {
    for fault in [
        Planted::ResponseBeforeWrite,
        Planted::RejectedMarkerNotRetried,
        Planted::MarkerBeforeWritten,
        Planted::EndNotResumed,
        Planted::EpochNotCompared,
    ] {
        plant(Some(fault));
        let is_detected = (0..SEEDS).any(|seed| std::panic::catch_unwind(|| run(seed)).is_err());
        plant(None);
        assert!(is_detected, "{fault:?}");
    }
}
