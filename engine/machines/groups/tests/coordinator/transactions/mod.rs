//! Random histories of transactional and plain offset commits, with markers, deletions, expiry,
//! complete and partial checkpoints, and crashes. An independent oracle implements Kafka's rule.
//! The seed determines the run. `MODEL_SEED` runs a single seed, and `MODEL_TRACE` prints the
//! trace.

#![allow(dead_code, reason = "a model may record more than its checks read")]
#![allow(clippy::print_stdout, reason = "a seed that fails is to be found")]

mod oracle;
mod world;

use crate::coordinator::log;
use millrace_groups::planted::{Planted, plant};
use world::{EventCounts, World};

const SEEDS: u64 = 30;
const STEPS: usize = 400;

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
    for _ in 0..STEPS {
        world.0.step();
    }
    world.0.finish();
    world
}

#[test]
fn memory_and_log_match_the_model() {
    let seeds = match std::env::var("MODEL_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..SEEDS).collect(),
    };
    let mut event_counts = Vec::new();
    for seed in &seeds {
        println!("seed {seed}");
        event_counts.push(std::mem::take(&mut run(*seed).0.event_counts));
    }
    let sum = |times: fn(&EventCounts) -> usize| event_counts.iter().map(times).sum::<usize>();
    if seeds.len() > 1 {
        let totals = [
            sum(|event_counts| event_counts.restarts),
            sum(|event_counts| event_counts.checkpoints),
            sum(|event_counts| event_counts.interrupted_checkpoints),
            sum(|event_counts| event_counts.expired),
            sum(|event_counts| event_counts.committed_by_marker),
            sum(|event_counts| event_counts.superseded),
        ];
        let has_coverage = totals.iter().all(|times| *times > 5 * seeds.len());
        assert!(has_coverage, "insufficient coverage: {totals:?}");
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
        Planted::OffsetsNotReplayed,
        Planted::ResponseBeforeWrite,
        Planted::PendingNotInSnapshot,
        Planted::MarkerOverridesCommit,
    ] {
        plant(Some(fault));
        let is_detected = (0..SEEDS).any(|seed| std::panic::catch_unwind(|| run(seed)).is_err());
        plant(None);
        assert!(is_detected, "{fault:?}");
    }
}
