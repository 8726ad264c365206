//! Seeded properties of the balancer. `--nocapture` prints the figures of `replication/README.md`.

pub(crate) mod world;

use std::collections::BTreeMap;
use std::time::Instant;

use millrace_model::{BrokerId, LogId, PartitionId, ShardCount};
use millrace_replication::cluster::balancer::{
    Balancer, Blocker, DirectoryLoad, LoadReport, LoadResponse, MAX_PLANNED_MOVES, Reason,
    ReplicaLoad,
};
use millrace_replication::cluster::{Command, Partition, PeerResponse};
use world::{GIB, World};

const FIRST: BrokerId = BrokerId(0);
const HOUR: u64 = 3600;

/// Returns the traffic of the busiest broker relative to the mean.
fn peak(world: &World, counts: impl Fn(&Partition, BrokerId) -> bool) -> f64 {
    let rate = |id| {
        world
            .logs()
            .filter(|(_, it)| counts(it, id))
            .map(|(log, _)| world.rates[&log])
            .sum()
    };
    let rates: Vec<f64> = world.cluster.brokers().map(|it| rate(it.id)).collect();
    rates.iter().copied().fold(0.0, f64::max) * rates.len() as f64 / rates.iter().sum::<f64>()
}

fn client_peak(world: &World) -> f64 {
    peak(world, |it, broker| it.leader == Some(broker))
}

/// Makes the partitions that one broker leads 30 times as busy as the others.
fn skew(world: &mut World, hot: BrokerId) {
    world.set_rates(|_, it, random| {
        (0.5 + random.f64()) * if it.leader == Some(hot) { 3e6 } else { 1e5 }
    });
}

#[test]
fn skewed_traffic_ends_within_15_percent_of_the_mean() {
    let mut worst = 0.0_f64;
    for seed in 0..36 {
        let (brokers, replicas) = (3 + seed as usize % 6, 1 + seed as usize / 6 % 3);
        let mut world = World::new(seed, &vec![1 + seed as u8 / 18 * 3; brokers]);
        for _ in 0..3 {
            world.create(8 * brokers as u32, replicas, GIB);
        }
        skew(&mut world, FIRST);
        world.run(300);
        world.round_seconds = 60;
        world.run(HOUR);
        let (clients, writes) = (
            client_peak(&world),
            peak(&world, |it, broker| it.replicas.contains(&broker)),
        );
        assert!(
            clients.max(writes) <= 1.15,
            "seed {seed}: {clients}, {writes}"
        );
        worst = worst.max(clients).max(writes);
    }
    eprintln!("busiest broker: {worst:.3} of the mean");
}

#[test]
fn a_short_overload_moves_leaders_but_no_large_partition() {
    let mut world = World::new(1, &[1; 4]);
    world.create(96, 3, 1000 * GIB);
    skew(&mut world, FIRST);
    assert_eq!(world.run(30), 0);
    assert!(world.run(600) > 0 && world.started.iter().all(|it| !it.adds_replica()));
}

#[test]
fn a_hot_shard_is_relieved_although_the_brokers_are_even() {
    let mut world = World::new(1, &[3; 3]);
    world.create(54, 3, GIB);
    let shard = |log: LogId| u32::from(log.shard(ShardCount::new(3).unwrap()).0);
    world.set_rates(|log, it, _| {
        if it.replicas[0].0 == shard(log) {
            1e6
        } else {
            0.0
        }
    });
    world.settle();
    let mut rates = BTreeMap::<_, f64>::new();
    for (log, partition) in world.logs() {
        *rates.entry((partition.leader, shard(log))).or_default() += world.rates[&log];
    }
    assert!(rates.values().all(|it| *it == 2e6), "{rates:?}");
}

#[test]
fn a_new_broker_gets_its_share_of_each_topic_with_few_bytes() {
    let mut worst = 0.0_f64;
    for seed in 0..20 {
        let brokers = 3 + seed as usize % 5;
        let mut world = World::new(seed, &vec![2; brokers]);
        let topics = [GIB, 5 * GIB, 20 * GIB].map(|bytes| world.create(48, 3, bytes));
        for _ in 0..seed {
            world.create(1, 3, GIB);
        }
        let sizes = world.sizes.clone();
        world.set_rates(|log, _, _| (seed % 2 * sizes[&log]) as f64 / 5000.0);
        world.settle();
        world.started.clear();
        let new = world.join(2, None);
        world.settle();
        for topic in topics {
            let hosted = world
                .replicas_on(new)
                .filter(|it| it.topic == topic)
                .count();
            assert!(
                hosted.abs_diff(144 / (brokers + 1)) <= 1,
                "seed {seed}: {hosted}"
            );
            assert!(
                world
                    .logs()
                    .any(|(log, it)| log.topic == topic && it.replicas[0] == new)
            );
        }
        let share = 3.0 * sizes.values().sum::<u64>() as f64 / (brokers + 1) as f64;
        let ratio = world.started.iter().map(|it| it.bytes).sum::<u64>() as f64 / share;
        assert!((0.8..=1.2).contains(&ratio), "seed {seed}: {ratio}");
        worst = worst.max(ratio);
    }
    eprintln!("bytes moved: {worst:.3} of the new broker's share");
}

#[test]
fn topics_with_one_partition_reach_a_new_broker() {
    let mut world = World::new(1, &[2; 2]);
    for _ in 0..50 {
        world.create(1, 1, GIB);
    }
    let new = world.join(1, None);
    world.settle();
    assert_eq!(
        (world.replicas_on(new).count(), world.started.len()),
        (10, 10)
    );
}

#[test]
fn nothing_moves_in_a_day_of_steady_or_oscillating_load() {
    let mut late_moves = Vec::new();
    for (seed, phase) in (0..).zip([
        None,
        None,
        Some(20),
        Some(120),
        Some(900),
        Some(HOUR),
        Some(12 * HOUR),
    ]) {
        let mut world = World::new(seed, &[2; 4]);
        world.create(32, 2 + seed as usize % 2, GIB);
        let loads = [FIRST, BrokerId(1)].map(|hot| {
            skew(&mut world, hot);
            world.rates.clone()
        });
        (world.noise, world.round_seconds) = (0.1, phase.map_or(20, |it| (it / 30).clamp(20, 300)));
        let mut run = |seconds: u64| {
            let rounds = (0..seconds / world.round_seconds).map(|_| {
                world
                    .rates
                    .clone_from(&loads[phase.map_or(0, |it| world.seconds / it % 2) as usize]);
                world.run(world.round_seconds)
            });
            rounds.sum::<usize>()
        };
        // A slow oscillation raises the delay to many hours, so its last correction comes late.
        let convergence_time = match phase {
            Some(HOUR..) => 8 * 24 * HOUR,
            _ => 6 * HOUR + 16 * phase.unwrap_or(0),
        };
        assert!(run(convergence_time) > 0, "phases of {phase:?} s");
        late_moves.push(run(24 * HOUR));
    }
    assert_eq!(late_moves, [0; 7]);
}

#[test]
fn faults_during_a_plan_lose_no_replica_and_fill_no_disk() {
    for seed in 0..100 {
        let (mut world, mut random) = (World::new(seed, &[]), fastrand::Rng::with_seed(seed));
        for index in 0..7 {
            world.join(random.u8(1..5), (seed % 2 == 0).then(|| random.usize(..3)));
            for _ in 0..if index == 3 { 4 } else { 0 } {
                world.create(random.u32(1..20), random.usize(1..4), GIB);
            }
        }
        for broker in (0..7).map(BrokerId) {
            let capacity = world.used(broker) + random.u64(1..20) * GIB;
            world.capacities.insert(broker, capacity);
        }
        for _ in 0..40 {
            let broker = BrokerId(random.u32(..7));
            match random.u8(..8) {
                0 => world.toggle(broker),
                1 => world.balancer = Balancer::default(),
                2 => world.silent = [broker].into(),
                3 => world.older = [broker].into(),
                4 => skew(&mut world, broker),
                _ => (world.silent, world.older) = Default::default(),
            }
            world.run(random.u64(5..30));
        }
        (world.silent, world.older) = Default::default();
        for broker in (0..7).map(BrokerId) {
            if !world.cluster.is_active(broker) {
                world.toggle(broker);
            }
        }
        world.settle();
        assert!(
            world
                .logs()
                .all(|(_, it)| !it.is_reassigning() && it.in_sync == it.replicas),
            "seed {seed}"
        );
    }
}

#[test]
fn nearly_full_disks_receive_nothing_until_brokers_join() {
    let mut world = World::new(1, &[1; 4]);
    world.create(40, 2, GIB);
    world.capacities = (0..4)
        .map(BrokerId)
        .map(|it| (it, world.used(it) * 100 / 92))
        .collect();
    world.apply(&Command::Cordon {
        broker: FIRST,
        cordoned: true,
    });
    assert_eq!(world.run(300), 0);
    assert!(
        world
            .plan()
            .blockers
            .contains(&Blocker::NoSpace(BrokerId(1)))
    );
    world.join(1, None);
    world.join(1, None);
    world.settle();
    assert_eq!(world.used(FIRST), 0);
    assert!(
        world
            .capacities
            .iter()
            .all(|(it, capacity)| world.used(*it) * 100 <= capacity * 85)
    );
}

#[test]
fn a_copy_that_no_longer_fits_is_cancelled() {
    let mut world = World::new(1, &[1; 3]);
    world.create(12, 3, GIB);
    let new = world.join(1, None);
    assert_eq!(world.run(10), 4);
    world.capacities.insert(new, GIB);
    for next in world.plan().moves {
        assert_eq!(next.reason, Reason::Cancellation);
        world.apply(&next.command());
    }
    assert!(world.used(new) == 0 && world.logs().all(|(_, it)| it.in_sync.len() == 3));
}

#[test]
fn a_new_rack_gets_a_replica_of_every_partition() {
    let mut world = World::new(1, &[]);
    for rack in [0, 0, 1, 1] {
        world.join(1, Some(rack));
    }
    world.create(20, 3, GIB);
    world.join(1, Some(2));
    world.settle();
    assert!(world.logs().all(|(_, it)| world.racks(&it.replicas) == 3));
}

#[test]
fn pins_and_the_leader_switch_are_respected() {
    let mut world = World::new(1, &[1; 3]);
    let topic = world.create(24, 3, GIB);
    skew(&mut world, FIRST);
    world.settings.leaders = false;
    assert_eq!(world.run(300), 0);
    world.settings.leaders = true;
    world.join(1, None);
    let planned = world.plan().moves.remove(0);
    world.apply(&Command::pin(topic, true));
    assert!(!planned.is_valid(&world.cluster));
    assert_eq!(world.run(300), 0);
    world.apply(&Command::Cordon {
        broker: FIRST,
        cordoned: true,
    });
    assert_eq!(world.run(300), 24);
    world.apply(&Command::DeleteTopic { id: topic });
    assert_eq!(world.plan().obsolete_pins, [topic]);
}

#[test]
fn absurd_reports_cause_no_panic() {
    let mut world = World::new(1, &[2; 3]);
    world.create(12, 2, GIB);
    world.join(1, None);
    for _ in 0..500 {
        let mut sample = world.sample();
        let mut number = || [0, 1, GIB, u64::MAX][world.random.usize(..4)];
        for response in sample.responses.values_mut() {
            let LoadResponse::Report(report) = response else {
                unreachable!()
            };
            report.directories = vec![
                DirectoryLoad {
                    index: 9,
                    capacity: number(),
                    used: number()
                };
                2
            ];
            report.replicas.extend_from_within(..);
            report.replicas.push(ReplicaLoad::default());
            for it in &mut report.replicas {
                (it.bytes, it.produced, it.consumed) = (number(), number(), number());
            }
        }
        assert!(
            world
                .balancer
                .plan(sample)
                .moves
                .iter()
                .all(|it| it.to.len() == 2 && it.to[0] != it.to[1])
        );
    }
}

fn replicas(sizes: impl Iterator<Item = u64>) -> Vec<ReplicaLoad> {
    let logs = (0..).map(|it| LogId {
        partition: PartitionId(it),
        ..LogId::default()
    });
    logs.zip(sizes)
        .map(|(log, bytes)| ReplicaLoad {
            log,
            bytes,
            ..ReplicaLoad::default()
        })
        .collect()
}

#[test]
fn the_largest_report_fits_a_message() {
    let report = LoadReport::new(Vec::new(), replicas(1..=100_000));
    assert_eq!(report.unlisted_bytes, 40_000);
    let response = PeerResponse::Load(report);
    assert!(response.to_bytes().len() < 3 << 20);
    assert!(PeerResponse::from_bytes(&response.to_bytes()) == Ok(response));
}

#[test]
fn directories_end_within_ten_points_of_each_other() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let replicas = replicas((0..90).map(|_| random.u64(1..GIB)));
        let used = replicas.iter().map(|it| it.bytes).sum();
        let mut directories = vec![DirectoryLoad {
            index: 0,
            capacity: used + GIB,
            used,
        }];
        directories.extend((1..4).map(|index| DirectoryLoad {
            index,
            capacity: random.u64(20..100) * GIB,
            used: 0,
        }));
        let (mut report, mut moved) = (LoadReport::new(directories, replicas), 0);
        assert_eq!(report.directory_move(|_| false), None);
        while let Some(next) = report.directory_move(|_| true) {
            let replica = &mut report.replicas[next.log.partition.0 as usize];
            report.directories[usize::from(replica.directory)].used -= next.bytes;
            report.directories[usize::from(next.target)].used += next.bytes;
            (replica.directory, moved) = (next.target, moved + next.bytes);
            assert!(moved < used, "seed {seed}");
        }
        let percents = || {
            report
                .directories
                .iter()
                .map(|it| it.used * 100 / it.capacity)
        };
        assert!(
            percents().max().unwrap() - percents().min().unwrap() <= 10,
            "seed {seed}"
        );
    }
}

#[test]
#[ignore = "a measurement"]
fn a_plan_for_100_000_partitions_on_100_brokers() {
    for partitions in [2, 100, 50_000] {
        let mut world = World::new(1, &[]);
        for index in 0..99 {
            world.join(16, Some(index % 3));
        }
        for _ in 0..100_000 / partitions {
            world.create(partitions, 3, GIB);
        }
        world.join(16, Some(0));
        world.set_rates(|_, it, random| {
            random.f64() * if it.replicas[0].0 < 10 { 3e6 } else { 1e6 }
        });
        world.round_seconds = 60;
        world.plan();
        world.plan();
        let (sample, start) = (world.sample(), Instant::now());
        let moves = world.balancer.plan(sample).moves;
        eprintln!(
            "topics of {partitions}: {} moves in {:?}",
            moves.len(),
            start.elapsed()
        );
        assert!(
            moves.len() <= MAX_PLANNED_MOVES
                && moves.iter().any(|it| it.reason == Reason::ClientTraffic)
        );
    }
}
