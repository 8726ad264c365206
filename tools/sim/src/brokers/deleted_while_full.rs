//! Deletes topics while their writes fail on one broker's full disk.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::zip;
use millrace_runtime::simulated::{ProcessId, ShardId, World};
use millrace_runtime::{random, sleep};

use super::client::{Client, pause};
use super::fault_free::leader_that_takes;
use super::machine::Machine;
use super::metadata_checker::MetadataChecker;
use super::transient_topics::{PRODUCE, batch, create, delete};

const BROKERS: u32 = 3;
const TOPICS: u32 = 40;
const KEPT: &str = "kept";

/// Returns the size of another topic's ISR, half a minute after the disk has room again.
#[must_use]
pub fn run(seed: u64) -> Option<usize> {
    let world = World::new(seed);
    let settings = "shard.memory.bytes = \"8MiB\"";
    let machine = |id| Machine::new(id, 1, BROKERS, settings.to_owned(), seed);
    let machines: Vec<_> = (1..=BROKERS).map(machine).collect();
    machines.iter().for_each(|it| it.start(&world));
    let client = Client {
        brokers: machines.iter().map(|it| it.kafka()).collect(),
        known: Rc::new(Cell::new(machines.len())),
        name: "deleting".to_owned(),
        metadata_checker: Rc::new(MetadataChecker::new(&Rc::default())),
    };
    let disk = machines[0].disk();
    let in_sync = world.start(ProcessId(100), ShardId(0), async move {
        while !create(&client, KEPT, 1, 3, &[]).await {
            pause().await;
        }
        for name in (0..TOPICS).map(|number| format!("deleted-{number}")) {
            while !create(&client, &name, 1, 3, &[]).await {
                pause().await;
            }
            let mut link = leader_that_takes(&client, &name, 0).await;
            // Only the small writes of the metadata log find room.
            disk.set_capacity(Some(disk.allocated() + (32 << 10)));
            let write = async {
                sleep(Duration::from_micros(random() % 8_000)).await;
                link.send(PRODUCE, &batch(&name, 0, -1, 200 << 10)).await
            };
            zip(write, delete(&client, &name)).await;
            sleep(Duration::from_millis(50)).await;
            disk.set_capacity(None);
        }
        sleep(Duration::from_secs(30)).await;
        let topic = client.metadata(KEPT).await?.topics.pop()?;
        Some(topic.partitions.first()?.isr_nodes.len())
    });
    world.run_until(Duration::from_secs(600), || in_sync.is_there());
    in_sync.take().flatten()
}
