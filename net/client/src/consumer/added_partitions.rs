//! Makes a consumer of a whole topic read the partitions that are added to it.
//!
//! They are read from their start, because all their records are newer than the consumer.

use std::sync::Arc;

use millrace_model::PartitionId;
use millrace_wire::OffsetSpec;
use tokio::sync::oneshot;

use super::feed::Item;
use super::{Consumer, Partition};
use crate::runtime::race;

impl Consumer {
    /// Starts a task that reports added partitions through the feed, so that reading a
    /// record needs no further check.
    pub(super) fn watch_partition_count(&mut self) {
        let watch = self.client.watch_topic(&self.topic);
        let (id, mut count) = (self.topic.id, self.topic.partitions());
        let feed = Arc::clone(self.feed.source());
        let report = async move {
            loop {
                count = watch.partitions_added(id, count).await;
                feed.push([(0, Item::PartitionCount(count))]);
            }
        };
        let (task, dropped) = oneshot::channel();
        self.watch_task = Some(task);
        self.client.shared().runtime.spawn(async move {
            race(dropped, report).await;
        });
    }

    pub(super) fn add_partitions(&mut self, count: u32) {
        for id in (0..count).skip(self.partitions.len()).map(PartitionId) {
            let mut partition = Partition::new(&self.topic, id);
            partition.is_added = true;
            self.partitions.push(partition);
            self.start_fetcher(self.partitions.len() - 1, OffsetSpec::Earliest);
        }
    }
}
