//! A group's pending transactional offsets (KIP-98, KIP-447).
//!
//! They are ordinary offset records in the producer's transactional batches, and take effect when
//! its marker is written. Until then, a fetch that requires stable offsets must retry, and neither
//! the partition's offset nor the group expires.
//!
//! **Invariant:** a partition's committed offset is its last effective record in the log. A pending
//! offset therefore replaces a committed one only if it was staged later, regardless of where the
//! markers are. To track this, each partition has a [`PartitionPending`]: its pending offsets in log order, and
//! how many of them are superseded.
//!
//! **Invariant:** a record that repeats the known value of its key changes nothing, not even the
//! order. A checkpoint consists of such records, so a crash may safely truncate it. A client's
//! repeated commit must take effect, so its record gets a different timestamp
//! ([`Offsets::distinct`](crate::offsets::Offsets::distinct)).
//!
//! Deleting an offset also deletes the partition's pending offsets. An ordinary tombstone records
//! this, even if the offset was only pending, and a later marker then has no effect. Offsets staged
//! after the tombstone take effect again.
//!
//! **Limits:** one offset per producer and partition, for up to [`MAX_PRODUCERS`] producers. Each
//! is pending for at most the duration of its transaction.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::coordinator::{LogBatch, Record};
use millrace_model::{ProducerEpoch, ProducerId, TransactionResult};

use crate::planted::{Planted, is_planted};
use crate::record::OffsetValue;

/// Maximum producers with a pending offset for one partition of a group. Normally there is one,
/// plus perhaps predecessors whose transactions have not timed out yet.
const MAX_PRODUCERS: usize = 1_000;

/// The producer id and epoch of a transactional batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Producer {
    pub(crate) id: ProducerId,
    pub(crate) epoch: ProducerEpoch,
}

/// The effect that committing its transaction would have on a pending offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PendingEffect {
    /// No effect, because a later offset has been committed.
    Superseded,
    /// It becomes the committed offset, unless a later one is committed first.
    Effective,
}

/// A pending offset. `rank` is its position among the partition's offsets with the same effect.
pub(crate) struct PendingOffset<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: u32,
    pub(crate) producer: Producer,
    pub(crate) value: &'a OffsetValue,
    pub(crate) rank: usize,
}

/// The pending offsets of one partition.
#[derive(Debug, Default)]
struct PartitionPending {
    /// The latest offset of each producer, in log order.
    staged: Vec<(Producer, OffsetValue)>,
    /// The number of leading entries that are [`PendingEffect::Superseded`].
    superseded_count: usize,
}

/// A group's pending offsets, indexed by partition and by producer.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    by_topic: BTreeMap<String, BTreeMap<u32, PartitionPending>>,
    by_producer: BTreeMap<ProducerId, BTreeSet<(String, u32)>>,
    /// Producers added or removed since the last call of [`OpenTransactions::update`].
    changed: Vec<ProducerId>,
}

impl Pending {
    /// Stages a transactional offset.
    pub(crate) fn stage(
        &mut self,
        topic: &str,
        partition: u32,
        producer: Producer,
        value: OffsetValue,
    ) {
        if self.is_latest(topic, partition, producer, &value) {
            return;
        }
        let partitions = self.by_topic.entry(topic.to_owned()).or_default();
        let pending = partitions.entry(partition).or_default();
        pending.take(producer.id);
        pending.staged.push((producer, value));
        let producer_partitions = self.by_producer.entry(producer.id).or_insert_with(|| {
            self.changed.push(producer.id);
            BTreeSet::new()
        });
        producer_partitions.insert((topic.to_owned(), partition));
    }

    /// Marks a partition's pending offsets as superseded by a non-transactional commit.
    pub(crate) fn supersede(&mut self, topic: &str, partition: u32) {
        let partitions = self.by_topic.get_mut(topic);
        if let Some(pending) = partitions.and_then(|partitions| partitions.get_mut(&partition)) {
            pending.superseded_count = pending.staged.len();
        }
    }

    /// Ends a producer's transaction and returns the offsets that it commits.
    pub(crate) fn end(
        &mut self,
        producer: ProducerId,
        result: TransactionResult,
    ) -> Vec<(String, u32, OffsetValue)> {
        let mut committed = Vec::new();
        for (topic, partition) in self.by_producer.remove(&producer).unwrap_or_default() {
            let pending = self.partition_mut(&topic, partition);
            let Some((at, effect, value)) = pending.take(producer) else {
                continue;
            };
            let is_effective =
                effect == PendingEffect::Effective || is_planted(Planted::MarkerOverridesCommit);
            let is_commit =
                result == TransactionResult::Commit || is_planted(Planted::AbortedOffsetsCommitted);
            if is_effective && is_commit {
                pending.superseded_count = at;
                committed.push((topic.clone(), partition, value));
            }
            self.remove_if_empty(&topic, partition);
        }
        self.changed.push(producer);
        committed
    }

    /// Removes a partition's pending offsets. Returns whether there were any.
    pub(crate) fn remove(&mut self, topic: &str, partition: u32) -> bool {
        let Some(partitions) = self.by_topic.get_mut(topic) else {
            return false;
        };
        let Some(pending) = partitions.remove(&partition) else {
            return false;
        };
        if partitions.is_empty() {
            self.by_topic.remove(topic);
        }
        let key = (topic.to_owned(), partition);
        for (producer, _) in pending.staged {
            if let Some(producer_partitions) = self.by_producer.get_mut(&producer.id) {
                producer_partitions.remove(&key);
                if producer_partitions.is_empty() {
                    self.by_producer.remove(&producer.id);
                    self.changed.push(producer.id);
                }
            }
        }
        true
    }

    /// Iterates over the partitions with pending offsets, ordered by topic.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (&str, u32)> {
        self.by_topic.iter().flat_map(|(topic, partitions)| {
            let indexes = partitions.keys();
            indexes.map(move |partition| (topic.as_str(), *partition))
        })
    }

    /// Iterates over the offsets with this effect, ordered by topic and partition, then in log
    /// order.
    pub(crate) fn iter(&self, effect: PendingEffect) -> impl Iterator<Item = PendingOffset<'_>> {
        self.partitions().flat_map(move |(topic, partition)| {
            let pending = &self.by_topic[topic][&partition];
            let (superseded, effective) = pending.staged.split_at(pending.superseded_count);
            let offsets = match effect {
                PendingEffect::Superseded => superseded,
                PendingEffect::Effective => effective,
            };
            let ranked = offsets.iter().enumerate();
            ranked.map(move |(rank, (producer, value))| PendingOffset {
                topic,
                partition,
                producer: *producer,
                value,
                rank,
            })
        })
    }

    /// Returns whether a partition has a pending offset.
    pub(crate) fn contains(&self, topic: &str, partition: u32) -> bool {
        self.partition(topic, partition).is_some()
    }

    /// Returns whether `value` is the producer's latest staged offset.
    pub(crate) fn is_latest(
        &self,
        topic: &str,
        partition: u32,
        producer: Producer,
        value: &OffsetValue,
    ) -> bool {
        self.partition(topic, partition).is_some_and(|pending| {
            let mut staged = pending.staged.iter();
            staged.any(|(owner, staged)| *owner == producer && staged == value)
        })
    }

    /// Returns whether `producer` may stage an offset for the partition.
    pub(crate) fn has_capacity(&self, topic: &str, partition: u32, producer: Producer) -> bool {
        self.partition(topic, partition).is_none_or(|pending| {
            pending.staged.len() < MAX_PRODUCERS
                || pending
                    .staged
                    .iter()
                    .any(|(owner, _)| owner.id == producer.id)
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_topic.is_empty()
    }

    fn partition(&self, topic: &str, partition: u32) -> Option<&PartitionPending> {
        self.by_topic.get(topic)?.get(&partition)
    }

    fn partition_mut(&mut self, topic: &str, partition: u32) -> &mut PartitionPending {
        let partitions = self.by_topic.get_mut(topic);
        let pending = partitions.and_then(|partitions| partitions.get_mut(&partition));
        pending.expect("a staged offset has a pending entry")
    }

    fn remove_if_empty(&mut self, topic: &str, partition: u32) {
        if self.partition_mut(topic, partition).staged.is_empty() {
            self.remove(topic, partition);
        }
    }
}

impl PartitionPending {
    /// Removes a producer's staged offset and returns it with its index and effect.
    fn take(&mut self, producer: ProducerId) -> Option<(usize, PendingEffect, OffsetValue)> {
        let at = self
            .staged
            .iter()
            .position(|(owner, _)| owner.id == producer)?;
        let (_, value) = self.staged.remove(at);
        if at < self.superseded_count {
            self.superseded_count -= 1;
            return Some((at, PendingEffect::Superseded, value));
        }
        Some((at, PendingEffect::Effective, value))
    }
}

impl Producer {
    /// Wraps records in a batch of this producer's transaction.
    pub(crate) const fn batch(self, records: Vec<Record>) -> LogBatch {
        LogBatch::InTransaction {
            producer: self.id,
            epoch: self.epoch,
            records,
        }
    }
}

/// An index from producers to the groups with their pending offsets, for applying markers.
#[derive(Debug, Default)]
pub(crate) struct OpenTransactions {
    groups: BTreeMap<ProducerId, BTreeSet<String>>,
}

impl OpenTransactions {
    /// Updates the index after a group may have changed.
    pub(crate) fn update(&mut self, group: &str, pending: &mut Pending) {
        for producer in std::mem::take(&mut pending.changed) {
            if pending.by_producer.contains_key(&producer) {
                let groups = self.groups.entry(producer).or_default();
                groups.insert(group.to_owned());
            } else if let Some(groups) = self.groups.get_mut(&producer) {
                groups.remove(group);
                if groups.is_empty() {
                    self.groups.remove(&producer);
                }
            }
        }
    }

    /// Returns the groups with pending offsets from `producer`, sorted by name.
    pub(crate) fn groups_of(&self, producer: ProducerId) -> Vec<String> {
        let groups = self.groups.get(&producer).into_iter().flatten();
        groups.cloned().collect()
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }
}
