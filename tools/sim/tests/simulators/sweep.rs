//! No cost of an operation may grow faster than its work.
//!
//! `MILLRACE_SWEEP=10000` runs all sizes, with up to that many partitions, and
//! `--nocapture` prints the counts.

use std::time::Instant;

use millrace_runtime::simulated::counts::Cost;
use millrace_sim::brokers::sweep::{Measurement, Operation, Shape, StreamPer};

use Dimension::{Clients, Members, Partitions, RecordLen, Shards};

/// The size of the dimensions that are not being varied.
const BASE: Shape = Shape {
    partitions: 16,
    shards: 2,
    clients: 1,
    record_len: 4_000,
    journal: "auto",
    // Little memory keeps the journal files small.
    memory: "16MiB",
};

/// The factor by which a cost per unit of work may rise from one size to the next.
const MAX_GROWTH: f64 = 2.0;

/// Each operation may also rise by the slack of this many units, which matters only at small sizes.
const FIXED_UNITS: f64 = 64.0;

#[derive(Clone, Copy, Debug)]
enum Dimension {
    Partitions,
    Shards,
    Clients,
    /// Clients with two partitions each.
    Members,
    RecordLen,
}

impl Dimension {
    fn sizes(self) -> Vec<usize> {
        let (sample, full): (_, &[_]) = match self {
            Partitions => ([10, 60], &[1, 10, 100, 1_000, 10_000]),
            Shards => ([2, 8], &[1, 4, 16, 64]),
            Clients => ([4, 32], &[1, 10, 100, 1_000]),
            Members => ([20, 200], &[1, 10, 100, 1_000]),
            RecordLen => ([10_000, 100_000], &[100, 10_000, 100_000, 1_000_000]),
        };
        let Ok(limit) = std::env::var("MILLRACE_SWEEP") else {
            return sample.into();
        };
        let limit = limit.parse().expect("MILLRACE_SWEEP is a number");
        let is_included = |size: &usize| !matches!(self, Partitions) || *size <= limit;
        full.iter().copied().filter(is_included).collect()
    }

    fn shape(self, size: usize) -> Shape {
        let mut shape = BASE;
        match self {
            Partitions => shape.partitions = size,
            Shards => (shape.shards, shape.partitions) = (size, 4 * self.sizes().last().unwrap()),
            Clients => shape.clients = size,
            Members => (shape.clients, shape.partitions) = (size, 2 * size),
            RecordLen => (shape.record_len, shape.partitions) = (size, 8),
        }
        shape
    }
}

/// A rise per unit of work that is too small to be a cliff: two events, or reading it once.
fn slack(operation: Operation, cost: Cost) -> f64 {
    match (operation, cost) {
        // Beyond the leader's tail, a batch is read for both followers, or for a lost and a new stream.
        (Operation::Produce | Operation::CatchUp, Cost::ReadByte) => 10_000.0,
        // Recovery may read 256 KiB of each replica.
        (Operation::Restart, Cost::ReadByte) => 3.0 * 262_144.0,
        // Each of up to 64 shards reads the high watermarks that the others have stored.
        (Operation::Restart, Cost::DeviceRead) => 16.0,
        (_, Cost::WrittenByte | Cost::ReadByte | Cost::SentByte | Cost::CopiedByte) => 5_000.0,
        _ => 2.0,
    }
}

fn per_unit(measured: &Measurement) -> [f64; Cost::ALL.len()] {
    measured.counts.map(|it| it as f64 / measured.units as f64)
}

fn measure(operation: Operation, shape: Shape) -> Measurement {
    let started_at = Instant::now();
    let measured = operation.measure(shape);
    let (duration, wall_time) = (measured.duration, started_at.elapsed());
    let costs = per_unit(&measured);
    eprintln!("{operation:?} {shape:?} {duration:.1?} (real {wall_time:.1?})\n  {costs:8.2?}");
    measured
}

/// Describes each cost that grows faster than the work from one shape to the next.
fn superlinear_costs(operation: Operation, shapes: impl IntoIterator<Item = Shape>) -> Vec<String> {
    let runs = Vec::from_iter(shapes.into_iter().map(|it| (it, measure(operation, it))));
    let mut findings = Vec::new();
    for ((smaller, previous), (shape, measured)) in runs.iter().zip(runs.iter().skip(1)) {
        // The journal starts after a second of load, so a larger size can have its costs as well.
        let journaled = match measured.has_journal && !previous.has_journal {
            true => &measure(
                operation,
                Shape {
                    journal: "on",
                    ..*smaller
                },
            ),
            false => previous,
        };
        for cost in Cost::ALL {
            let cost_of = |it: &Measurement| per_unit(it)[cost as usize];
            let (mut before, now) = (cost_of(previous).max(cost_of(journaled)), cost_of(measured));
            // Each metadata change wakes the other shards, so this cost begins at two shards.
            if (operation, cost, smaller.shards) == (Operation::Restart, Cost::CrossShardWake, 1) {
                before = cost_of(&measure(
                    operation,
                    Shape {
                        shards: 2,
                        ..*smaller
                    },
                ));
            }
            let slack = slack(operation, cost) * (1.0 + FIXED_UNITS / measured.units as f64);
            if now > MAX_GROWTH * before + slack {
                findings.push(format!("{cost:?}: {before:.1} to {now:.1} at {shape:?}"));
            }
        }
    }
    findings
}

fn sweep(operation: Operation, dimensions: &[Dimension]) {
    eprintln!("per unit of work: {:?}", Cost::ALL);
    let sweep_dimension = |it: &Dimension| {
        superlinear_costs(operation, it.sizes().iter().map(|size| it.shape(*size)))
    };
    let findings = Vec::from_iter(dimensions.iter().flat_map(sweep_dimension));
    assert!(
        findings.is_empty(),
        "{operation:?} has cliffs: {findings:#?}"
    );
}

macro_rules! sweeps {
    ($($test:ident: $operation:ident $(($per:expr))? [$($dimension:ident),+];)+) => {$(
        #[test]
        fn $test() {
            sweep(Operation::$operation $(($per))?, &[$($dimension),+]);
        }
    )+};
}

sweeps! {
    produce: Produce [Partitions, Shards, Clients, RecordLen];
    tail_read: TailRead [Partitions, Shards, Clients, RecordLen];
    backlog_read: BacklogRead [Partitions, Shards, Clients, RecordLen];
    native_produce: NativeProduce(StreamPer::Shard) [Partitions, Shards, RecordLen];
    native_tail_read: NativeTailRead(StreamPer::Shard) [Partitions, Shards, RecordLen];
    native_backlog_read: NativeBacklogRead(StreamPer::Shard) [Partitions, Shards, RecordLen];
    catch_up: CatchUp [Partitions, Shards, RecordLen];
    reassignment: Reassign [Partitions, Shards, RecordLen];
    restart: Restart [Partitions, Shards];
    compaction: Compact [Partitions, Shards, RecordLen];
    lookup_by_time: LookupByTime [Partitions, Shards];
    offset_commit: CommitOffsets [Partitions, Shards, Clients];
    rebalance: Rebalance [Partitions, Shards, Members];
    classic_rebalance: ClassicRebalance [Partitions, Shards, Members];
    topic_creation: CreateTopic [Partitions, Shards];
    topic_deletion: DeleteTopic [Partitions, Shards];
}

/// Returns the costs of short native batches that exceed what a stream per shard needs. Those of a
/// shard's round are shared by a hundred partitions or more.
fn costs_by_partition(operation: Operation, partitions: usize, shards: usize) -> Vec<Cost> {
    const MAX_PER_BATCH: [(Cost, f64); 2] = [(Cost::Send, 0.2), (Cost::Poll, 0.9)];
    let shape = Shape {
        partitions,
        shards,
        record_len: 100,
        // Without it, each partition's batch becomes durable at another time.
        journal: "on",
        // The journal must hold all batches. Logs write directly while it is full.
        memory: match partitions / shards {
            ..=1_000 => BASE.memory,
            _ => "64MiB",
        },
        ..BASE
    };
    let costs = per_unit(&measure(operation, shape));
    let exceeded = MAX_PER_BATCH
        .into_iter()
        .filter(|(cost, max)| costs[*cost as usize] > *max);
    exceeded.map(|(cost, _)| cost).collect()
}

#[test]
fn native_costs_follow_shards_and_fail_with_a_stream_per_partition() {
    let mut sizes = vec![(200, 2)];
    if let Some(&partitions @ 1_000..) = Partitions.sizes().last() {
        sizes.extend([(partitions, 2), (partitions, 64 * partitions / 10_000)]);
    }
    for operation in [
        Operation::NativeProduce,
        Operation::NativeTailRead,
        Operation::NativeBacklogRead,
    ] {
        let by_shard = operation(StreamPer::Shard);
        for &(partitions, shards) in &sizes {
            let exceeded = costs_by_partition(by_shard, partitions, shards);
            assert_eq!(exceeded, [], "{by_shard:?} of {partitions} on {shards}");
        }
        let by_partition = operation(StreamPer::Partition);
        let exceeded = costs_by_partition(by_partition, sizes[0].0, sizes[0].1);
        assert_eq!(exceeded, [Cost::Send, Cost::Poll], "{by_partition:?}");
    }
}

#[test]
fn allocations_and_copies_are_counted_in_this_build() {
    let measured = Operation::Produce.measure(BASE);
    let per_batch = |cost| measured.counts[cost as usize] as usize / measured.units;
    assert!(per_batch(Cost::Allocation) > 0);
    assert!(per_batch(Cost::CopiedByte) >= BASE.record_len);
}

#[cfg(debug_assertions)]
#[test]
fn both_causes_of_slow_backlog_reads_are_detected() {
    use millrace_engine::planted::{Planted, plant};

    let shape = |(partitions, shards)| Shape {
        partitions,
        shards,
        record_len: 16_000,
        ..BASE
    };
    for (fault, sizes) in [
        (Planted::FetchReadsPastBudget, [(10, 2), (100, 2)]),
        (Planted::FetchBudgetPerShard, [(200, 1), (200, 8)]),
    ] {
        for fault in [None, Some(fault)] {
            plant(fault);
            let findings = superlinear_costs(Operation::BacklogRead, sizes.map(shape));
            assert_eq!(
                findings.is_empty(),
                fault.is_none(),
                "{fault:?}: {findings:#?}"
            );
        }
    }
}
