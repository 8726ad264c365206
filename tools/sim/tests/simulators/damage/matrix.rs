//! The damage matrix: each kind of file, kind of damage, kind of stop, broker and kind of topic.
//!
//! A fixed sample runs by default. `MILLRACE_DAMAGE_STEP=1` runs every cell, and
//! `MILLRACE_DAMAGE_CELL=N` runs one.

use super::{Cluster, Damage, REPLICAS, Target, Topic};

/// The distance between the cells of the sample. It is prime, so that all dimensions vary.
const SAMPLE_STEP: usize = 47;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    Running,
    OneStopped,
    AllStopped,
    AllKilled,
}

#[derive(Clone, Copy, Debug)]
struct Cell {
    target: Target,
    damage: Damage,
    stop: Stop,
    broker: u32,
    topic: Topic,
}

fn cells() -> Vec<Cell> {
    use {Damage::*, Stop::*, Target::*, Topic::*};
    let mut cells = Vec::new();
    for target in [
        Segment(0),
        Segment(1),
        ActiveSegment,
        LogStart,
        Checkpoint,
        WholeLog,
        Journal,
        MetadataLog,
        MetadataSnapshot,
        AllMetadata,
        WholeDisk,
    ] {
        for damage in [Flipped(50), Zeroed, Cut, Missing, Older] {
            for stop in [Running, OneStopped, AllStopped, AllKilled] {
                for topic in [Plain, Large, Transactional, Compacted, Delayed, Tiered] {
                    if target != Checkpoint || topic == Large {
                        cells.extend(REPLICAS.map(|broker| Cell {
                            target,
                            damage,
                            stop,
                            broker,
                            topic,
                        }));
                    }
                }
            }
        }
    }
    // The other kinds of damage replace a file, which a broker that has it open does not notice.
    cells.retain(|it| {
        it.stop != Running || it.damage == Flipped(50) || matches!(it.target, Segment(_))
    });
    cells
}

fn run(number: usize, cell: Cell) {
    let mut random = fastrand::Rng::with_seed(number as u64);
    let seed = 2 * number as u64 + u64::from(cell.target != Target::Journal && random.bool());
    let mut cluster = Cluster::start(seed, cell.topic, if random.bool() { "1" } else { "2" });
    match cell.stop {
        Stop::Running => {}
        Stop::OneStopped => cluster.script.stop(cell.broker),
        Stop::AllStopped => REPLICAS.iter().for_each(|it| cluster.script.stop(*it)),
        Stop::AllKilled => REPLICAS.iter().for_each(|it| cluster.script.crash(*it)),
    }
    if cluster.damage(cell.broker, cell.target, cell.damage) {
        cluster.check();
    }
}

#[test]
fn damage_on_one_broker_costs_no_record() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse().unwrap());
    let (first, step) = match number("MILLRACE_DAMAGE_CELL") {
        Some(cell) => (cell, usize::MAX),
        None => (0, number("MILLRACE_DAMAGE_STEP").unwrap_or(SAMPLE_STEP)),
    };
    let chosen = cells().into_iter().enumerate().skip(first).step_by(step);
    eprintln!("{} of {} cells", chosen.len(), cells().len());
    let failed = chosen.filter(|&(number, cell)| {
        let thread = std::thread::Builder::new().name(format!("{number}: {cell:?}"));
        thread
            .spawn(move || run(number, cell))
            .unwrap()
            .join()
            .is_err()
    });
    let failed: Vec<_> = failed.map(|(number, _)| number).collect();
    assert!(failed.is_empty(), "these cells failed: {failed:?}");
}
