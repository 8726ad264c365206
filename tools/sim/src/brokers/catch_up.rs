//! A broker with a slow disk returns and is behind in many partitions, while a producer waits for
//! it in one partition that is in sync.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_runtime::simulated::{ProcessId, ShardId, World};

use super::client::{Client, Link, pause};
use super::fault_free::{code_of, leader_that_takes};
use super::machine::{End, Machine};
use super::metadata_checker::MetadataChecker;
use super::transient_topics::{PRODUCE, batch, create};

const BROKERS: u32 = 3;
const CLIENT: ProcessId = ProcessId(100);
const LIMIT: Duration = Duration::from_secs(120);
const LIVE: &str = "live";
const BEHIND: &str = "behind";

/// The backlog: partitions, batches in each, and bytes in a batch.
const PARTITIONS: i32 = 64;
const BATCHES: u64 = 5;
const BATCH_LEN: usize = 250_000;

/// Slow enough to be the bottleneck, but not a disk fault.
const SLOWER_BY: Duration = Duration::from_millis(30);

/// The leaders do not throttle, so only the follower paces the catch-up.
const SETTINGS: &str = "shard.memory.bytes = \"8MiB\"\nreplica.catch.up.max.slowdown = -1";

/// Returns the mean bytes of backlog that the follower stores while one live batch waits for it.
///
/// # Panics
/// If a request fails, the live partition loses a replica, or the follower does not rejoin.
#[must_use]
pub fn bytes_per_live_batch(seed: u64) -> u64 {
    let world = World::new(seed);
    let machine = |id| Machine::new(id, 1, BROKERS, SETTINGS.to_owned(), seed);
    let machines: Vec<_> = (1..=BROKERS).map(machine).collect();
    machines.iter().for_each(|it| it.start(&world));
    let client = Client {
        brokers: machines.iter().map(|it| it.kafka()).collect(),
        known: Rc::new(Cell::new(machines.len())),
        name: "catch-up".to_owned(),
        metadata_checker: Rc::new(MetadataChecker::new(&Rc::default())),
    };
    let mut link = complete(&world, create_topics(client.clone()));
    let at = machines.iter().position(|it| it.kafka() == link.to());
    let at = at.expect("a broker leads");
    let (leader, follower) = (&machines[at], &machines[(at + 1) % machines.len()]);

    follower.end(&world, End::Kill, &mut fastrand::Rng::with_seed(seed));
    complete(&world, write_backlog(client));
    follower.pace.slow_down(SLOWER_BY);
    follower.start(&world);
    assert!(world.run_until(LIMIT, || is_in_sync(leader, LIVE)));

    let (lacking, mut live_batches) = (records(leader) - records(follower), 0);
    assert!(
        lacking > records(leader) / 2,
        "the live partition rejoined late"
    );
    while records(follower) < records(leader) {
        link = complete(&world, produce(link, LIVE, 0, 1));
        live_batches += 1;
        assert!(
            is_in_sync(leader, LIVE),
            "the live partition lost a replica"
        );
        assert!(world.age() < LIMIT, "the follower does not catch up");
    }
    assert!(world.run_until(LIMIT, || is_in_sync(leader, BEHIND)));
    // Each partition starts with one small record.
    lacking * BATCHES / (BATCHES + 1) * BATCH_LEN as u64 / live_batches
}

fn complete<T: 'static>(world: &World, work: impl Future<Output = T> + 'static) -> T {
    let outcome = world.start(CLIENT, ShardId(0), work);
    world.run_until(LIMIT, || outcome.is_there());
    outcome.take().expect("the client finishes")
}

fn is_in_sync(machine: &Machine, topic: &str) -> bool {
    let replicas = machine.replicas(topic);
    replicas
        .iter()
        .all(|it| it.state.in_sync.len() == BROKERS as usize)
}

/// Returns the number of backlog records that are durable on a machine.
fn records(machine: &Machine) -> u64 {
    let replicas = machine.replicas(BEHIND);
    replicas
        .iter()
        .filter_map(|it| Some(it.durable_end?.0))
        .sum()
}

/// Returns a connection to the leader of the live partition.
async fn create_topics(client: Client) -> Link {
    for (topic, partitions) in [(BEHIND, PARTITIONS), (LIVE, 1)] {
        while !create(&client, topic, partitions, 3, &[]).await {
            pause().await;
        }
    }
    leader_that_takes(&client, LIVE, 0).await
}

async fn write_backlog(client: Client) {
    for partition in 0..PARTITIONS {
        let mut link = leader_that_takes(&client, BEHIND, partition).await;
        for _ in 0..BATCHES {
            link = produce(link, BEHIND, partition, BATCH_LEN).await;
        }
    }
}

async fn produce(mut link: Link, topic: &str, partition: i32, len: usize) -> Link {
    let response = link.call(PRODUCE, batch(topic, partition, -1, len)).await;
    assert_eq!(response.as_ref().map(code_of), Some(ErrorCode::None));
    link
}
