//! A broker returns and is behind in many partitions.

use std::time::Duration;

use millrace_model::ErrorCode;

use super::client::{Client, Link, PRODUCE};
use super::machine::{Machine, Termination};
use super::scripted::{ScriptedCluster, TIMEOUT};
use super::topics::{code_of, create, produce_filler, ready_leader};

const BROKERS: u32 = 3;
const LIVE: &str = "live";
const LAGGING: &str = "behind";

/// The backlog: partitions, batches in each, and bytes in a batch.
const PARTITIONS: i32 = 64;
const BATCHES: u64 = 5;
const BATCH_LEN: usize = 250_000;

/// Slow enough to be the bottleneck, but not a disk fault.
const DISK_DELAY: Duration = Duration::from_millis(30);

/// The leaders do not throttle, so only the follower paces the catch-up.
const SETTINGS: &str = "shard.memory.bytes = \"8MiB\"\nreplica.catch.up.max.slowdown = -1";

/// Long enough for the follower to subscribe to its partitions, but not a disk fault.
const HANG_TIME: Duration = Duration::from_millis(500);

/// Returns the mean bytes of backlog that a follower with a slow disk stores while one live batch
/// waits for it.
///
/// # Panics
/// If a request fails, the live partition loses a replica, or the follower does not rejoin.
#[must_use]
pub fn bytes_per_live_batch(seed: u64) -> u64 {
    let cluster = ScriptedCluster::start("catch-up", seed, BROKERS, 1, SETTINGS);
    let ScriptedCluster {
        client,
        machines,
        world,
    } = &cluster;
    let mut link = cluster.complete(create_topics(client.clone()));
    let at = machines.iter().position(|it| it.kafka() == link.address());
    let at = at.expect("a broker leads");
    let (leader, follower) = (&machines[at], &machines[(at + 1) % machines.len()]);

    follower.terminate(
        world,
        Termination::Kill,
        &mut fastrand::Rng::with_seed(seed),
    );
    cluster.complete(write_backlog(client.clone(), BATCHES));
    follower.pace.slow_down(DISK_DELAY);
    follower.start(world);
    assert!(world.run_until(TIMEOUT, || is_in_sync(leader, LIVE)));

    let (lag, mut live_batches) = (records(leader) - records(follower), 0);
    assert!(
        lag > records(leader) / 2,
        "the live partition rejoined late"
    );
    while records(follower) < records(leader) {
        link = cluster.complete(produce(link, LIVE, 0, 1));
        live_batches += 1;
        assert!(
            is_in_sync(leader, LIVE),
            "the live partition lost a replica"
        );
        assert!(world.age() < TIMEOUT, "the follower does not catch up");
    }
    assert!(world.run_until(TIMEOUT, || is_in_sync(leader, LAGGING)));
    // Each partition starts with one small record.
    lag * BATCHES / (BATCHES + 1) * BATCH_LEN as u64 / live_batches
}

/// Returns the number of backlog batches that a leader starts to read while no read completes.
///
/// # Panics
/// If a request fails, or the follower does not catch up afterwards.
#[must_use]
pub fn concurrent_reads(seed: u64) -> u64 {
    let cluster = ScriptedCluster::start("catch-up", seed, BROKERS, 1, "");
    let ScriptedCluster {
        client,
        machines,
        world,
    } = &cluster;
    cluster.complete(create_topics(client.clone()));
    let (leader, follower) = (&machines[0], &machines[1]);
    follower.terminate(
        world,
        Termination::Kill,
        &mut fastrand::Rng::with_seed(seed),
    );
    cluster.complete(write_backlog(client.clone(), 1));
    // The other follower may still be reading.
    world.run_for(HANG_TIME);

    leader.pace.delay_reads();
    leader.pace.take_read_bytes();
    follower.start(world);
    // The disk counts a read when it starts.
    let mut started = 0;
    let has_started = world.run_until(TIMEOUT, || {
        started = leader.pace.take_read_bytes();
        started >= BATCH_LEN as u64
    });
    assert!(has_started, "the backlog is not read from the disk");
    leader.pace.hang(true);
    world.run_for(HANG_TIME);
    started += leader.pace.take_read_bytes();
    leader.pace.hang(false);

    assert!(world.run_until(TIMEOUT, || records(follower) == records(leader)));
    started / BATCH_LEN as u64
}

fn is_in_sync(machine: &Machine, topic: &str) -> bool {
    let replicas = machine.replicas(topic);
    replicas
        .iter()
        .all(|it| it.state.in_sync.len() == BROKERS as usize)
}

/// Returns the number of backlog records that are durable on a machine.
fn records(machine: &Machine) -> u64 {
    let replicas = machine.replicas(LAGGING);
    replicas
        .iter()
        .filter_map(|it| Some(it.durable_end?.0))
        .sum()
}

/// Returns a connection to the leader of the live partition.
async fn create_topics(client: Client) -> Link {
    for (topic, partitions) in [(LAGGING, PARTITIONS), (LIVE, 1)] {
        create(&client, topic, partitions, 3, &[]).await;
    }
    ready_leader(&client, LIVE, 0).await
}

async fn write_backlog(client: Client, batches: u64) {
    for partition in 0..PARTITIONS {
        let mut link = ready_leader(&client, LAGGING, partition).await;
        for _ in 0..batches {
            link = produce(link, LAGGING, partition, BATCH_LEN).await;
        }
    }
}

async fn produce(mut link: Link, topic: &str, partition: i32, len: usize) -> Link {
    let request = produce_filler(topic, partition, len);
    let response = link.call(PRODUCE, request).await;
    assert_eq!(response.as_ref().map(code_of), Some(ErrorCode::None));
    link
}
