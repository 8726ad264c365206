//! Deletes topics while their writes fail on one broker's full disk.

use std::time::Duration;

use futures_lite::future::zip;
use millrace_runtime::{random, sleep};

use super::client::PRODUCE;
use super::scripted::{LITTLE_MEMORY, ScriptedCluster};
use super::topics::{create, produce_filler, ready_leader, try_delete};

const BROKERS: u32 = 3;
const TOPICS: u32 = 40;
const RETAINED_TOPIC: &str = "kept";

/// Returns the size of another topic's ISR, half a minute after the disk has room again.
#[must_use]
pub fn run(seed: u64) -> Option<usize> {
    let cluster = ScriptedCluster::start("deleting", seed, BROKERS, 1, LITTLE_MEMORY);
    let (client, disk) = (cluster.client.clone(), cluster.machines[0].disk());
    cluster.complete_within(Duration::from_secs(600), async move {
        create(&client, RETAINED_TOPIC, 1, 3, &[]).await;
        for name in (0..TOPICS).map(|number| format!("deleted-{number}")) {
            create(&client, &name, 1, 3, &[]).await;
            let mut link = ready_leader(&client, &name, 0).await;
            // Only the small writes of the metadata log find room.
            disk.set_capacity(Some(disk.allocated() + (32 << 10)));
            let write = async {
                sleep(Duration::from_micros(random() % 8_000)).await;
                let request = produce_filler(&name, 0, 200 << 10);
                link.send(PRODUCE, &request.into()).await
            };
            zip(write, try_delete(&client, &name)).await;
            sleep(Duration::from_millis(50)).await;
            disk.set_capacity(None);
        }
        sleep(Duration::from_secs(30)).await;
        let topic = client.metadata(RETAINED_TOPIC).await?.topics.pop()?;
        Some(topic.partitions.first()?.isr_nodes.len())
    })
}
