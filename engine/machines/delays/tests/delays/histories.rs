//! Seeded histories with failovers, truncations and clock jumps. `MILLRACE_DELAY_HISTORIES` sets
//! their number.

use fastrand::Rng;
use millrace_delays::{Limits, Memory};

use crate::world::{BrokenRule, World};

const HISTORIES: u64 = 500;

fn history(seed: u64, broken: Option<BrokenRule>) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let limits = Limits {
        memory: Memory {
            recent: rng.usize(200..4000),
            pages: rng.usize(..600),
        },
        run_bytes: rng.usize(1000..8000),
        slack_bytes: rng.u64(..300),
    };
    let mut world = World::new(rng.fork(), limits);
    world.broken_rule = broken;
    for _ in 0..400 {
        match rng.u32(..100) {
            0..5 => world.produce(None),
            5..18 => world.produce(Some(rng.i64(-10..60))),
            18..22 => world.produce(Some(rng.i64(0..5000))),
            22..24 => world.produce_aborted(),
            24..38 => world.replicate(),
            38..52 => world.read(),
            52..72 => world.deliver(),
            72..88 => world.write(),
            88..96 => world.now += rng.i64(0..15),
            96 => world.now += rng.i64(-3000..3000),
            _ => world.fail_over(),
        }
    }
    world.settle()?;
    world.now += 1_000_000;
    let remaining = (
        world.settle()?,
        world.schedule.backlog().bytes,
        world.stored_bytes(),
    );
    match remaining {
        (0, 0, 0) => Ok(()),
        remaining => Err(format!("records or bytes remain: {remaining:?}")),
    }
}

#[test]
fn every_committed_record_is_visible_once_and_not_early() {
    let count = std::env::var("MILLRACE_DELAY_HISTORIES");
    for seed in 0..count.map_or(HISTORIES, |count| count.parse().unwrap()) {
        assert_eq!(history(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
#[cfg(debug_assertions)]
fn planted_faults_are_caught() {
    use millrace_delays::planted::{Planted, plant};
    for fault in Planted::ALL {
        plant(Some(*fault));
        assert!(
            (0..HISTORIES).any(|seed| history(seed, None).is_err()),
            "{fault:?}"
        );
    }
    plant(None);
}

#[test]
fn every_rule_for_the_caller_is_necessary() {
    for rule in [
        BrokenRule::ReadsUncommitted,
        BrokenRule::CursorFromHighWatermark,
        BrokenRule::CheckpointBeforeCommit,
        BrokenRule::DeletesBeforeCommit,
        BrokenRule::RetentionPassesCheckpoint,
    ] {
        assert!(
            (0..HISTORIES).any(|seed| history(seed, Some(rule)).is_err()),
            "{rule:?}"
        );
    }
}
