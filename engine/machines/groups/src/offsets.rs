//! A group's committed offsets, by topic and partition.

use std::collections::BTreeMap;

use millrace_model::{ProducerId, Timestamp, TransactionResult};

use crate::GroupRecord;
use crate::pending::{Pending, Producer};
use crate::record::OffsetValue;

/// The expiry time that marks an offset as copied from a mirror's source. Such an offset expires like
/// one without an expiry time.
pub(crate) const COPIED: Timestamp = Timestamp(-2);

type ByTopic = BTreeMap<String, BTreeMap<u32, OffsetValue>>;

/// A group's committed offsets and its pending transactional offsets.
#[derive(Debug, Default)]
pub(crate) struct Offsets {
    by_topic: ByTopic,
    pub(crate) pending: Pending,
}

/// The point from which a group's offset retention is measured (KIP-211).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// Only offsets of unsubscribed topics expire, measured from their commit time.
    Unsubscribed,
    /// The group has been empty since this time.
    EmptySince(Timestamp),
    /// The group never had members, so retention is measured from the commit time.
    Commit,
}

impl Offsets {
    /// Applies an offset record: stages it if it is transactional, otherwise commits it.
    pub(crate) fn apply(
        &mut self,
        topic: &str,
        partition: u32,
        transaction: Option<Producer>,
        value: OffsetValue,
    ) {
        if let Some(producer) = transaction {
            return self.pending.stage(topic, partition, producer, value);
        }
        if self.get(topic, partition) != Some(&value) {
            self.pending.supersede(topic, partition);
            self.set(topic, partition, value);
        }
    }

    /// Returns the value, with a bumped timestamp if it equals a known one. An exact repeat would
    /// be ignored and lose its position in the order, which matters only while offsets are pending.
    pub(crate) fn distinct(
        &self,
        topic: &str,
        partition: u32,
        transaction: Option<Producer>,
        mut value: OffsetValue,
    ) -> OffsetValue {
        let pending = &self.pending;
        let is_repeat = match transaction {
            Some(producer) => pending.is_latest(topic, partition, producer, &value),
            None => {
                pending.contains(topic, partition) && self.get(topic, partition) == Some(&value)
            }
        };
        value.commit_timestamp.0 += i64::from(is_repeat);
        value
    }

    /// Commits or aborts a producer's pending offsets.
    pub(crate) fn end(&mut self, producer: ProducerId, result: TransactionResult) {
        for (topic, partition, value) in self.pending.end(producer, result) {
            self.set(&topic, partition, value);
        }
    }

    /// Removes a partition's committed and pending offsets. Returns whether there were any.
    pub(crate) fn remove(&mut self, topic: &str, partition: u32) -> bool {
        let was_pending = self.pending.remove(topic, partition);
        let Some(partitions) = self.by_topic.get_mut(topic) else {
            return was_pending;
        };
        let was_committed = partitions.remove(&partition).is_some();
        if partitions.is_empty() {
            self.by_topic.remove(topic);
        }
        was_committed || was_pending
    }

    /// Removes all offsets of the matching topics and returns a tombstone per partition.
    pub(crate) fn remove_topics(
        &mut self,
        group: &str,
        is_selected: impl Fn(&str) -> bool,
    ) -> Vec<GroupRecord> {
        let selected = self
            .pending
            .partitions()
            .filter(|(topic, _)| is_selected(topic));
        let pending: Vec<(String, u32)> = selected
            .map(|(topic, partition)| (topic.to_owned(), partition))
            .collect();
        let mut only_pending = Vec::new();
        for (topic, partition) in pending {
            self.pending.remove(&topic, partition);
            if self.get(&topic, partition).is_none() {
                only_pending.push(tombstone(group, &topic, partition));
            }
        }
        let mut tombstones = retain(&mut self.by_topic, group, |topic, _, _| !is_selected(topic));
        tombstones.extend(only_pending);
        tombstones
    }

    /// Removes the offsets that have expired at `now` and returns their tombstones. `subscribed`
    /// reports whether a member subscribes to a topic. A partition with a pending offset does not
    /// expire.
    pub(crate) fn expire(
        &mut self,
        group: &str,
        now: Timestamp,
        retention_ms: u64,
        expiry: Expiry,
        subscribed: impl Fn(&str) -> bool,
    ) -> Vec<GroupRecord> {
        let retention_ms = i64::try_from(retention_ms).unwrap_or(i64::MAX);
        let pending = &self.pending;
        retain(&mut self.by_topic, group, |topic, partition, value| {
            if pending.contains(topic, partition) {
                return true;
            }
            let since = match expiry {
                Expiry::Unsubscribed if subscribed(topic) => return true,
                Expiry::Unsubscribed | Expiry::Commit => value.commit_timestamp,
                Expiry::EmptySince(since) => since.max(value.commit_timestamp),
            };
            match value.expire_timestamp.filter(|it| *it != COPIED) {
                Some(expires_at) => now < expires_at,
                None => now.0.saturating_sub(since.0) < retention_ms,
            }
        })
    }

    pub(crate) fn get(&self, topic: &str, partition: u32) -> Option<&OffsetValue> {
        self.by_topic.get(topic)?.get(&partition)
    }

    /// Returns whether there are no committed or pending offsets.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_topic.is_empty() && self.pending.is_empty()
    }

    /// Returns the topics with a committed or pending offset, possibly with repetitions.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        let pending = self.pending.partitions().map(|(topic, _)| topic);
        self.by_topic.keys().map(String::as_str).chain(pending)
    }

    /// Iterates over the committed offsets, ordered by topic and partition.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, u32, &OffsetValue)> {
        self.by_topic.iter().flat_map(|(topic, partitions)| {
            partitions
                .iter()
                .map(move |(partition, value)| (topic.as_str(), *partition, value))
        })
    }

    fn set(&mut self, topic: &str, partition: u32, value: OffsetValue) {
        match self.by_topic.get_mut(topic) {
            Some(partitions) => {
                partitions.insert(partition, value);
            }
            None => {
                self.by_topic
                    .insert(topic.to_owned(), BTreeMap::from([(partition, value)]));
            }
        }
    }
}

/// Removes the offsets that `keep` rejects and returns a tombstone for each.
fn retain(
    by_topic: &mut ByTopic,
    group: &str,
    mut keep: impl FnMut(&str, u32, &OffsetValue) -> bool,
) -> Vec<GroupRecord> {
    let mut tombstones = Vec::new();
    for (topic, partitions) in by_topic.iter_mut() {
        partitions.retain(|partition, value| {
            let is_retained = keep(topic, *partition, value);
            if !is_retained {
                tombstones.push(tombstone(group, topic, *partition));
            }
            is_retained
        });
    }
    by_topic.retain(|_, partitions| !partitions.is_empty());
    tombstones
}

fn tombstone(group: &str, topic: &str, partition: u32) -> GroupRecord {
    GroupRecord::Offset {
        group: group.to_owned(),
        topic: topic.to_owned(),
        partition,
        value: None,
    }
}
