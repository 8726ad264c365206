//! Partition selection for records without an explicit partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use millrace_model::PartitionId;

use super::ProducerRecord;
use crate::Client;

/// The strategy for records without an explicit partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Partitioner {
    /// Keyed records go to `murmur2(key) mod partitions`, matching Kafka's default partitioner.
    /// Records without a key use [`Partitioner::Sticky`].
    #[default]
    KeyHash,
    /// Use one partition until its batch is closed, then the next (KIP-480). Keys are ignored.
    Sticky,
}

type Choose = dyn Fn(&str, &ProducerRecord, u32) -> Option<PartitionId> + Send + Sync;

/// The function of [`Client::with_partitioner`].
#[derive(Clone)]
pub(crate) struct CustomPartitioner(Arc<Choose>);

impl Client {
    /// Returns a clone whose producers call `choose` for each record without an explicit partition,
    /// with its topic and the topic's current partition count. If that returns `None`, the producer's
    /// [`Partitioner`] decides. A partition that does not exist makes `send` fail.
    ///
    /// ```no_run
    /// # use millrace_client::{Client, PartitionId};
    /// # fn partition(client: Client) -> Client {
    /// client.with_partitioner(|_topic, record, partitions| {
    ///     let tenant = *record.key.as_ref()?.first()?;
    ///     Some(PartitionId(u32::from(tenant) % partitions))
    /// })
    /// # }
    /// ```
    #[must_use]
    pub fn with_partitioner(
        &self,
        choose: impl Fn(&str, &ProducerRecord, u32) -> Option<PartitionId> + Send + Sync + 'static,
    ) -> Self {
        let mut client = self.clone();
        client.partitioner = Some(CustomPartitioner(Arc::new(choose)));
        client
    }
}

impl CustomPartitioner {
    pub(super) fn choose(
        &self,
        topic: &str,
        record: &ProducerRecord,
        partitions: u32,
    ) -> Option<PartitionId> {
        self.0(topic, record, partitions)
    }
}

impl std::fmt::Debug for CustomPartitioner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CustomPartitioner")
    }
}

/// The current partition of the sticky partitioner.
#[derive(Debug)]
pub(super) struct StickyPartition {
    current: AtomicU32,
}

impl StickyPartition {
    /// Starts at a random partition, to spread the load of many short-lived producers.
    pub(super) fn new(partitions: u32) -> Self {
        Self {
            current: AtomicU32::new(fastrand::u32(..partitions)),
        }
    }

    /// Returns the current partition, given the topic's present partition count.
    pub(super) fn current(&self, partitions: u32) -> u32 {
        let current = self.current.load(Ordering::Relaxed);
        if current < partitions {
            return current;
        }
        self.current.store(0, Ordering::Relaxed);
        0
    }

    /// Advances to the next partition if the closed batch belonged to the current one.
    pub(super) fn batch_closed(&self, partition: u32) {
        // Most keyed batches are for another partition, and a load is cheaper than an exchange.
        if self.current.load(Ordering::Relaxed) == partition {
            let order = Ordering::Relaxed;
            let _ = (self.current).compare_exchange(partition, partition + 1, order, order);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_batch_advances_only_its_own_sticky_partition() {
        let sticky = StickyPartition::new(3);
        let first = sticky.current(3);
        sticky.batch_closed((first + 1) % 3);
        assert_eq!(sticky.current(3), first);
        sticky.batch_closed(first);
        assert_eq!(sticky.current(3), (first + 1) % 3);
    }
}
