//! Simulates the replicas of a partition under faults, in thousands of seeded histories.
//! `MILLRACE_REPLICA_HISTORIES=20000` runs more histories, and `--nocapture` shows their
//! statistics. `MILLRACE_REPLICA_SEED=17` runs one history with its full trace.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test may panic, and prints what it met"
)]

mod checker;
mod controller;
mod faults;
mod log;
mod network;
mod node;
#[cfg(debug_assertions)]
mod planted;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use checker::Violation;
use faults::Counts;
use world::{Report, World};

/// Histories of an ordinary test run.
const HISTORIES: u64 = 60;

/// The number of trace lines shown for a failed history.
const TAIL_LINES: usize = 120;

/// Runs the history of a seed. A panic in a state machine counts as a violation.
fn run(seed: u64) -> Result<Report, Violation> {
    catch_unwind(AssertUnwindSafe(|| World::new(seed, false).run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        Err(Violation(text.unwrap_or_else(|| "a panic".to_owned())))
    })
}

/// Returns the trace of a seed, up to any failure.
fn trace(seed: u64) -> Vec<String> {
    let mut world = World::new(seed, true);
    let _ = catch_unwind(AssertUnwindSafe(|| world.run()));
    world.trace.take().unwrap_or_default()
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

#[test]
fn no_acknowledged_record_is_lost_and_replicas_recover() {
    if let Some(seed) = number("MILLRACE_REPLICA_SEED") {
        trace(seed).iter().for_each(|line| println!("{line}"));
        println!("{:?}", run(seed));
        return;
    }
    let histories = number("MILLRACE_REPLICA_HISTORIES").unwrap_or(HISTORIES);
    let (mut total, mut faults) = (Report::default(), Counts::default());
    for seed in 0..histories {
        match run(seed) {
            Ok(report) => {
                total.virtual_ms += report.virtual_ms;
                total.acknowledged += report.acknowledged;
                total.read += report.read;
                total.epochs += report.epochs;
                faults.merge(&report.faults);
            }
            Err(Violation(message)) => {
                let lines = trace(seed);
                let tail = &lines[lines.len().saturating_sub(TAIL_LINES)..];
                panic!("{}\nseed {seed}: {message}", tail.join("\n"));
            }
        }
    }
    println!(
        "{histories} histories, {:.1} virtual hours: {} batches acknowledged, {} records read, {} leader epochs; {faults}",
        total.virtual_ms as f64 / 3_600_000.0,
        total.acknowledged,
        total.read,
        total.epochs,
    );
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in [3, 14] {
        let lines = trace(seed);
        assert!(lines.len() > 1_000, "the trace is too short");
        assert!(lines == trace(seed), "seed {seed}");
        assert!(
            lines != trace(seed + 1),
            "different seeds give different traces"
        );
    }
}
