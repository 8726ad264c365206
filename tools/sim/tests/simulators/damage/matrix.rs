//! The damage matrix: each kind of file, kind of damage, kind of stop, broker and kind of topic.
//!
//! A fixed sample runs by default. `MILLRACE_DAMAGE_STEP=1` runs every cell, and
//! `MILLRACE_DAMAGE_CELL=N` runs one, or sets the first.

use super::standalone::{self, Outcome};
use super::{Cluster, Damage, REPLICAS, Target, Topic};

/// The distance between the cells of the sample. It is prime, so that all dimensions vary.
const SAMPLE_STEP: usize = 61;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    Running,
    OneStopped,
    AllStopped,
    AllKilled,
}

/// The damaged brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victims {
    /// One of three. Broker 1 leads at first, and broker 3 stops last.
    Replica(u32),
    /// All three, each in another segment.
    AllReplicas,
    Standalone,
}

#[derive(Clone, Copy, Debug)]
struct Cell {
    target: Target,
    damage: Damage,
    stop: Stop,
    victims: Victims,
    topic: Topic,
}

fn cells() -> Vec<Cell> {
    use {Stop::*, Topic::*, Victims::*};
    let mut cells = Vec::new();
    for target in Target::ALL {
        for damage in Damage::ALL {
            for stop in [Running, OneStopped, AllStopped, AllKilled] {
                for topic in [
                    Plain,
                    Large,
                    Transactional,
                    Compacted,
                    Delayed,
                    Tiered,
                    Consumed,
                ] {
                    let victim_sets = [Replica(1), Replica(2), Replica(3), AllReplicas, Standalone];
                    cells.extend(victim_sets.map(|victims| Cell {
                        target,
                        damage,
                        stop,
                        victims,
                        topic,
                    }));
                }
            }
        }
    }
    cells.retain(Cell::is_possible);
    cells.sort_by_key(|it| matches!(it.damage, Damage::Misplaced(_)));
    cells
}

impl Cell {
    fn is_possible(&self) -> bool {
        let is_stopped = matches!(self.stop, Stop::OneStopped | Stop::AllStopped);
        let has_file = match self.target {
            Target::Checkpoint => is_stopped && self.topic == Topic::Large,
            Target::HighWatermarks => is_stopped && self.topic == Topic::Plain,
            _ => true,
        };
        let has_victims = match self.victims {
            Victims::Replica(_) => true,
            _ if self.stop == Stop::OneStopped => false,
            Victims::AllReplicas => self.target == Target::Segment(0),
            Victims::Standalone => true,
        };
        if matches!(self.damage, Damage::Misplaced(_)) {
            // These brokers have one journal and one file of high watermarks.
            let has_counterpart = matches!(
                self.target,
                Target::Segment(_)
                    | Target::ActiveSegment
                    | Target::LogStart
                    | Target::Checkpoint
                    | Target::WholeLog
                    | Target::MetadataLog
            );
            // A file is set aside only if another replica is intact.
            let is_one_broker = self.victims != Victims::AllReplicas;
            let is_noticed = self.stop != Stop::Running
                || matches!(
                    (self.target, self.victims),
                    (Target::Segment(0), Victims::Replica(_))
                );
            return has_file && has_victims && has_counterpart && is_one_broker && is_noticed;
        }
        // The other kinds of damage replace a file, which a broker that has it open does not notice.
        let is_in_place = matches!(self.damage, Damage::Flipped(_) | Damage::Unreadable);
        has_file
            && has_victims
            && (self.stop != Stop::Running
                || is_in_place
                || matches!(self.target, Target::Segment(_)))
    }
}

fn run(number: usize, cell: Cell) {
    let Cell {
        target,
        damage,
        stop,
        victims,
        topic,
    } = cell;
    let mut random = fastrand::Rng::with_seed(number as u64);
    let seed = 2 * number as u64 + u64::from(target != Target::Journal && random.bool());
    let mut cluster = match victims {
        Victims::Standalone => Cluster::start_on(&[1], seed, topic, "1"),
        _ => Cluster::start(seed, topic, if random.bool() { "1" } else { "2" }),
    };
    let is_misplaced = matches!(damage, Damage::Misplaced(_));
    if is_misplaced {
        cluster.add_other_topic();
    }
    let log = cluster.script.metadata().log;
    for &broker in cluster.brokers {
        match stop {
            Stop::OneStopped if victims == Victims::Replica(broker) => cluster.script.stop(broker),
            Stop::AllStopped => cluster.script.stop(broker),
            Stop::AllKilled => cluster.script.crash(broker),
            Stop::Running | Stop::OneStopped => {}
        }
    }
    let flushed = standalone::intact_offsets(&cluster.script.disk(1), log, super::ALL_LOGS);
    match victims {
        Victims::Replica(broker) if cluster.damage(broker, target, damage) => cluster.check(),
        Victims::AllReplicas => {
            for (segment, broker) in REPLICAS.into_iter().enumerate() {
                cluster.damage(broker, Target::Segment(segment), damage);
            }
            cluster.check();
        }
        Victims::Standalone if is_misplaced => {
            let before = cluster.snapshots();
            if cluster.damage(1, target, damage) {
                cluster.check_undone(&before);
            }
        }
        Victims::Standalone if cluster.damage(1, target, damage) => {
            let outcome = standalone::check(&cluster, log, target, damage, &flushed);
            // Without current high watermarks, the end of a log can disappear without a trace.
            let has_high_watermarks = stop != Stop::AllKilled && target != Target::WholeDisk;
            let sealed_segments = match topic {
                Topic::Tiered => 0,
                Topic::Compacted => 1,
                _ => 2,
            };
            let is_detectable =
                has_high_watermarks || matches!(target, Target::Segment(n) if n < sealed_segments);
            assert!(
                outcome != Outcome::SilentLoss || !is_detectable,
                "the loss is not reported"
            );
        }
        // The disk has no such file.
        Victims::Replica(_) | Victims::Standalone => {}
    }
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn damage_on_one_broker_loses_no_record() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse().unwrap());
    let (first, step) = match number("MILLRACE_DAMAGE_CELL") {
        Some(cell) => (cell, number("MILLRACE_DAMAGE_STEP").unwrap_or(usize::MAX)),
        None => (0, number("MILLRACE_DAMAGE_STEP").unwrap_or(SAMPLE_STEP)),
    };
    let chosen = cells().into_iter().enumerate().skip(first).step_by(step);
    if std::env::var_os("RUST_LOG").is_some() {
        tracing_subscriber::fmt::init();
    }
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

#[test]
fn a_leader_whose_segments_are_all_empty_skips_none_of_them() {
    let cell = Cell {
        target: Target::WholeLog,
        damage: Damage::Emptied,
        stop: Stop::AllStopped,
        victims: Victims::Replica(3),
        topic: Topic::Large,
    };
    run(3247, cell);
}

#[test]
fn a_leader_copies_its_empty_last_segment_before_it_replays_the_journal() {
    let cell = Cell {
        target: Target::WholeLog,
        damage: Damage::Emptied,
        stop: Stop::AllKilled,
        victims: Victims::Replica(3),
        topic: Topic::Delayed,
    };
    run(3287, cell);
}
