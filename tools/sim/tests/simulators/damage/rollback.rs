//! The damage matrix for metadata that returns to an older state: on which brokers, with or without
//! the logs, and when the brokers with the later state come back.
//!
//! A fixed sample runs by default. `MILLRACE_DAMAGE_STEP=1` runs every cell, and
//! `MILLRACE_ROLLBACK_CELL=N` runs one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_kafka::{InitProducerIdRequest, Response};
use millrace_model::{BrokerId, LeaderEpoch};
use millrace_runtime::simulated::ProcessId;

use super::{ALL_LOGS, Damage, REPLICAS, Script, Snapshot, Target, files};

/// The distance between the cells of the sample. It is prime, so that all dimensions vary.
const SAMPLE_STEP: usize = 5;

/// The voters, which have the replicas, and a learner.
const BROKERS: [u32; 4] = [1, 2, 3, 4];

/// The brokers that return to an older state. Broker 2 has the latest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victims {
    /// Broker 1, while broker 3 has missed the later changes.
    One(Absence),
    /// Brokers 1 and 3, to states of different ages.
    Majority,
    /// All brokers, to states of different ages.
    All,
}

/// Why broker 3 has missed the changes after the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Absence {
    KilledBefore,
    KilledAfter,
    Paused,
    Isolated,
    /// It was killed after the snapshot, and broker 2 was down at the time of the snapshot.
    KilledInTurn,
    /// It was killed after the snapshot, and the others restarted, so they skipped terms and epochs.
    KilledBeforeRestarts,
}

/// When brokers 2 and 4 start, relative to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Return {
    Together,
    /// While a majority waits for a voter that was running.
    Soon,
    /// After the others have accepted records.
    Late,
}

#[derive(Clone, Copy, Debug)]
struct Cell {
    victims: Victims,
    /// The files that are older.
    target: Target,
    comeback: Return,
    /// Whether the later changes are in metadata snapshots, which a leader cannot overwrite.
    has_snapshots: bool,
}

fn cells() -> Vec<Cell> {
    use Absence::*;
    let ones = [
        KilledBefore,
        KilledAfter,
        Paused,
        Isolated,
        KilledInTurn,
        KilledBeforeRestarts,
    ]
    .map(Victims::One);
    let mut cells = Vec::new();
    for victims in ones.into_iter().chain([Victims::Majority, Victims::All]) {
        for target in [Target::AllMetadata, Target::WholeDisk] {
            for comeback in [Return::Together, Return::Soon, Return::Late] {
                cells.extend([false, true].map(|has_snapshots| Cell {
                    victims,
                    target,
                    comeback,
                    has_snapshots,
                }));
            }
        }
    }
    cells
}

impl Cell {
    /// Returns whether the records that were written after the snapshots must still be served.
    fn keeps_later_records(self) -> bool {
        use {Absence::*, Victims::*};
        match self.victims {
            // A replica that has stayed up leads without comparing its log.
            One(Paused | Isolated) => false,
            _ if self.target == Target::AllMetadata => true,
            One(KilledBefore | KilledAfter | KilledBeforeRestarts) | Majority => {
                self.comeback != Return::Late
            }
            One(KilledInTurn) => self.comeback == Return::Together,
            All => false,
        }
    }
}

/// What a cluster has acknowledged and assigned in one period.
#[derive(Default)]
struct Period {
    /// The first value of each batch, by offset.
    batches: BTreeMap<u64, u64>,
    leader_epochs: BTreeSet<LeaderEpoch>,
    producer_ids: BTreeSet<i64>,
}

struct Rollback {
    script: Script,
    next_value: u64,
    snapshots: BTreeMap<u32, Snapshot>,
}

impl Rollback {
    const BATCH_LEN: u64 = 5;

    fn start(seed: u64, has_snapshots: bool) -> Self {
        let settings = [
            ("min.insync.replicas", "2"),
            ("remote.storage.enable", "false"),
            ("local.retention.ms", "-2"),
        ];
        let config = "auto.replica.rebalance.enable = false";
        let script = Script::start_with_voters(seed, 3, &REPLICAS, &settings, config);
        if has_snapshots {
            script.snapshot_frequently();
            for broker in BROKERS {
                script.stop(broker);
                script.restart(broker);
                script.advance(Duration::from_secs(2));
            }
        }
        script.until_in_sync(&REPLICAS);
        Self {
            script,
            next_value: 0,
            snapshots: BTreeMap::new(),
        }
    }

    /// Lets `leader` lead, and writes a batch.
    fn write(&mut self, leader: u32, period: &mut Period) {
        let script = &self.script;
        let state = || script.view(leader).map(|it| it.state).unwrap_or_default();
        script.until("a replica is in sync", || {
            state().in_sync.contains(&BrokerId(leader))
        });
        let mut replicas = REPLICAS;
        replicas.rotate_left(leader as usize - 1);
        script.reassign(&replicas);
        script.until("the leader changes", || {
            state().leader == Some(BrokerId(leader))
        });
        let offset = script.produce(self.next_value..self.next_value + Self::BATCH_LEN);
        period.batches.insert(offset, self.next_value);
        self.next_value += Self::BATCH_LEN;
        period.leader_epochs.insert(state().leader_epoch);
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: 0,
            producer_id: -1,
            producer_epoch: -1,
        };
        script.until("a producer ID is assigned", || {
            matches!(script.call(leader, 4, request.clone()), Response::InitProducerId(it)
                if it.error_code == 0 && period.producer_ids.insert(it.producer_id))
        });
    }

    fn take_snapshot(&mut self, broker: u32) {
        let snapshot = files::snapshot(&self.script.disk(broker));
        self.snapshots.insert(broker, snapshot);
    }

    /// Takes the snapshots, and changes the leader several times afterwards.
    fn write_history(&mut self, victims: Victims) -> Period {
        let mut later = Period::default();
        match victims {
            Victims::One(Absence::KilledBefore) => self.script.crash(3),
            Victims::One(Absence::KilledInTurn) => self.script.crash(2),
            _ => {}
        }
        self.script.advance(Duration::from_secs(3));
        self.take_snapshot(1);
        match victims {
            Victims::One(Absence::Paused) => self.script.pause(3),
            Victims::One(Absence::Isolated) => self.script.isolate(3),
            Victims::One(_) => self.script.crash(3),
            Victims::All => self.take_snapshot(4),
            Victims::Majority => {}
        }
        self.script.restart(2);
        for (round, leader) in [2, 1, 2, 1, 2].into_iter().enumerate() {
            self.write(leader, &mut later);
            match (victims, round) {
                (Victims::Majority | Victims::All, 0) => self.take_snapshot(3),
                (Victims::All, 2) => self.take_snapshot(2),
                (Victims::One(Absence::KilledBeforeRestarts), 0..3) => {
                    [1, 2].iter().for_each(|it| self.script.crash(*it));
                    [1, 2].iter().for_each(|it| self.script.restart(*it));
                    self.script.advance(Duration::from_secs(8));
                }
                _ => {}
            }
        }
        later
    }

    fn restore(&self, victims: Victims, target: Target) {
        let stays_up = matches!(victims, Victims::One(Absence::Paused | Absence::Isolated));
        for broker in BROKERS.into_iter().filter(|it| *it != 3 || !stays_up) {
            self.script.crash(broker);
        }
        for (broker, older) in &self.snapshots {
            let disk = self.script.disk(*broker);
            assert!(files::apply(&disk, ALL_LOGS, target, Damage::Older, older));
        }
        self.script.world.heal_network();
        self.script.world.resume(ProcessId(3));
        [1, 3].iter().for_each(|it| self.script.restart(*it));
    }

    /// Starts brokers 2 and 4, and follows the manual if their metadata has diverged.
    fn start_others(&self, may_diverge: bool) {
        [2, 4].iter().for_each(|it| self.script.restart(*it));
        self.script.advance(Duration::from_secs(10));
        let current = self.script.metadata().state;
        for broker in [2, 4] {
            if self
                .script
                .view(broker)
                .is_none_or(|it| it.state != current)
            {
                assert!(may_diverge && !current.in_sync.contains(&BrokerId(broker)));
                self.script.crash(broker);
                let (disk, none) = (self.script.disk(broker), Snapshot::new());
                files::apply(&disk, ALL_LOGS, Target::AllMetadata, Damage::Missing, &none);
                self.script.restart(broker);
            }
        }
    }

    /// Checks that all replicas serve the same records, including those of `periods`.
    fn check(&self, periods: &[&Period]) {
        self.script.until("all replicas are in sync", || {
            self.script.metadata().state.in_sync.len() == REPLICAS.len()
        });
        let batches = || periods.iter().flat_map(|it| &it.batches);
        let end = batches()
            .map(|(offset, _)| offset + Self::BATCH_LEN)
            .max()
            .unwrap();
        let served = REPLICAS.map(|broker| self.script.read(broker, 0..end));
        assert!(
            served.iter().all(|it| *it == served[0]),
            "the replicas differ: {served:?}"
        );
        for (offset, value) in batches() {
            assert_eq!(served[0][*offset as usize], *value, "offset {offset}");
        }
    }
}

fn run(number: usize, cell: Cell) {
    let mut cluster = Rollback::start(number as u64, cell.has_snapshots);
    let (mut before, mut after) = (Period::default(), Period::default());
    cluster.write(1, &mut before);
    let later = cluster.write_history(cell.victims);
    cluster.restore(cell.victims, cell.target);
    match cell.comeback {
        Return::Together => {}
        Return::Soon => cluster.script.advance(Duration::from_secs(20)),
        Return::Late => {
            cluster.script.advance(Duration::from_secs(35));
            for leader in [3, 1, 3, 1, 3, 1, 3, 1] {
                cluster.write(leader, &mut after);
            }
        }
    }
    cluster.start_others(cell.has_snapshots);
    for leader in REPLICAS {
        cluster.write(leader, &mut after);
    }
    match cell.keeps_later_records() {
        true => cluster.check(&[&before, &later, &after]),
        false => cluster.check(&[&before, &after]),
    }
    if !cell.keeps_later_records() && cell.comeback == Return::Late && cell.victims != Victims::All
    {
        let mut paths = files::snapshot(&cluster.script.disk(2)).into_keys();
        let is_reported = paths.any(|it| it.extension().is_some_and(|it| it == "committed"));
        assert!(is_reported, "the later records are not set aside");
    }
    // If all disks are older, nothing in the cluster knows the latest numbers.
    if (cell.victims, cell.target) != (Victims::All, Target::WholeDisk) {
        assert!(
            after.leader_epochs.is_disjoint(&later.leader_epochs),
            "an epoch is reused"
        );
        assert!(
            after.producer_ids.is_disjoint(&later.producer_ids),
            "a producer ID is reused"
        );
    }
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn older_metadata_reuses_no_leader_epoch() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse().unwrap());
    let (first, step) = match number("MILLRACE_ROLLBACK_CELL") {
        Some(cell) => (cell, usize::MAX),
        None => (0, number("MILLRACE_DAMAGE_STEP").unwrap_or(SAMPLE_STEP)),
    };
    if std::env::var_os("RUST_LOG").is_some() {
        let _ = tracing_subscriber::fmt::try_init();
    }
    let chosen = cells().into_iter().enumerate().skip(first).step_by(step);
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
fn a_standalone_broker_continues_after_logs_that_are_later_than_its_metadata() {
    let settings = [
        ("remote.storage.enable", "false"),
        ("local.retention.ms", "-2"),
    ];
    let script = Script::start_standalone(1, &settings, "");
    let older = files::snapshot(&script.disk(1));
    for first in [0, 10, 20] {
        script.stop(1);
        script.restart(1);
        script.produce(first..first + 10);
    }
    let last_epoch = script.metadata().state.leader_epoch;
    script.stop(1);
    let disk = script.disk(1);
    assert!(files::apply(
        &disk,
        ALL_LOGS,
        Target::AllMetadata,
        Damage::Older,
        &older
    ));
    script.restart(1);
    assert_eq!(script.produce(30..40), 30);
    assert!(script.metadata().state.leader_epoch > last_epoch);
    assert_eq!(script.read(1, 0..40), Vec::from_iter(0..40));
}

#[cfg(debug_assertions)]
#[test]
fn the_matrix_detects_a_majority_that_trusts_itself() {
    use millrace_replication::planted::{Planted, plant};
    let cell = Cell {
        victims: Victims::One(Absence::KilledAfter),
        target: Target::WholeDisk,
        comeback: Return::Late,
        has_snapshots: false,
    };
    run(1, cell);
    let planted = std::thread::spawn(move || {
        plant(Some(Planted::RestartTrustsMajority));
        run(1, cell);
    });
    assert!(planted.join().is_err(), "the planted fault went unnoticed");
}
