//! A set of partitions of several topics.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::TopicId;

use crate::OwnedPartitions;

/// A set of partitions, grouped by topic.
///
/// **Invariant:** no topic has an empty set, so equal sets compare equal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions(BTreeMap<TopicId, BTreeSet<u32>>);

impl Partitions {
    /// Creates an empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Converts from the list form of requests and records, ignoring duplicates.
    #[must_use]
    pub fn from_list(list: &[OwnedPartitions]) -> Self {
        list.iter()
            .flat_map(|owned| owned.partitions.iter().map(|p| (owned.topic, *p)))
            .collect()
    }

    /// Converts to the sorted list form of responses and records.
    #[must_use]
    pub fn to_list(&self) -> Vec<OwnedPartitions> {
        let owned = |(topic, partitions): (&TopicId, &BTreeSet<u32>)| OwnedPartitions {
            topic: *topic,
            partitions: partitions.iter().copied().collect(),
        };
        self.0.iter().map(owned).collect()
    }

    /// Adds a partition. Returns false if it was already present.
    pub fn insert(&mut self, topic: TopicId, partition: u32) -> bool {
        self.0.entry(topic).or_default().insert(partition)
    }

    /// Removes a partition. Returns false if it was not present.
    pub fn remove(&mut self, topic: TopicId, partition: u32) -> bool {
        let Some(partitions) = self.0.get_mut(&topic) else {
            return false;
        };
        let removed = partitions.remove(&partition);
        if partitions.is_empty() {
            self.0.remove(&topic);
        }
        removed
    }

    /// Returns whether the set contains the partition.
    #[must_use]
    pub fn contains(&self, topic: TopicId, partition: u32) -> bool {
        self.0
            .get(&topic)
            .is_some_and(|partitions| partitions.contains(&partition))
    }

    /// Returns the number of partitions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum()
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the partitions in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = (TopicId, u32)> + '_ {
        self.0
            .iter()
            .flat_map(|(topic, partitions)| partitions.iter().map(|p| (*topic, *p)))
    }

    /// Iterates over the topics and their partitions in sorted order.
    pub fn by_topic(&self) -> impl Iterator<Item = (TopicId, &BTreeSet<u32>)> {
        self.0
            .iter()
            .map(|(topic, partitions)| (*topic, partitions))
    }

    /// Returns the partitions that are also in `other`.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.iter()
            .filter(|(t, p)| other.contains(*t, *p))
            .collect()
    }

    /// Returns the partitions that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.iter()
            .filter(|(t, p)| !other.contains(*t, *p))
            .collect()
    }

    /// Returns whether the sets have a partition in common.
    #[must_use]
    pub fn intersects(&self, other: &Self) -> bool {
        self.iter().any(|(t, p)| other.contains(t, p))
    }

    /// Returns whether `other` contains all of these partitions.
    #[must_use]
    pub fn is_subset(&self, other: &Self) -> bool {
        self.iter().all(|(t, p)| other.contains(t, p))
    }
}

impl FromIterator<(TopicId, u32)> for Partitions {
    fn from_iter<I: IntoIterator<Item = (TopicId, u32)>>(iter: I) -> Self {
        let mut partitions = Self::new();
        partitions.extend(iter);
        partitions
    }
}

impl Extend<(TopicId, u32)> for Partitions {
    fn extend<I: IntoIterator<Item = (TopicId, u32)>>(&mut self, iter: I) {
        for (topic, partition) in iter {
            self.insert(topic, partition);
        }
    }
}
