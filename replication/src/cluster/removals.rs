//! The recent deletions of topics and removals of replicas, which permit a broker to remove logs.
//!
//! A state that lacks a log is no evidence of such a decision: a majority of voters with older disks
//! can produce it too.
//!
//! **Invariant:** the records never affect how a command is applied, because earlier releases do not
//! keep them.

use millrace_model::{BrokerId, LogId, PartitionId, SharedMap, TopicId};

use super::Cluster;
use crate::quorum::Index;

/// At least this many records are kept, and at most twice as many. A broker that has missed more
/// sets the logs of the older ones aside.
const GENERATION_LEN: usize = 50_000;

/// No string, which is what an archive begins with, has the first byte. The last one is the version.
const MAGIC: [u8; 8] = *b"\xffMRREMV1";
const HEADER_LEN: usize = 16;
const RECORD_LEN: usize = 32;

/// A replica, or a whole topic if partition and broker are all ones.
type Key = (LogId, BrokerId);

/// The index of the command behind each removal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Removals {
    older: SharedMap<Key, Index>,
    recent: SharedMap<Key, Index>,
}

impl Cluster {
    /// Returns the index of the last command that deleted a partition's topic or removed its replica
    /// from `broker`, if that is still recorded.
    #[must_use]
    pub fn removed_at(&self, log: LogId, broker: BrokerId) -> Option<Index> {
        let Removals { older, recent } = &self.removals;
        let find = |key: Key| recent.get(&key).or_else(|| older.get(&key)).copied();
        find((log, broker)).max(find(topic_key(log.topic)))
    }
}

impl Removals {
    pub(super) fn add_topic(&mut self, topic: TopicId, at: Index) {
        self.add(topic_key(topic), at);
    }

    pub(super) fn add(&mut self, key: Key, at: Index) {
        if self.recent.len() == GENERATION_LEN {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, at);
    }

    /// Encodes the section of a snapshot, which is empty without records. Its length keeps the
    /// following archive aligned.
    pub(super) fn to_section(&self) -> Vec<u8> {
        let count = self.older.len() + self.recent.len();
        if count == 0 {
            return Vec::new();
        }
        let mut bytes = Vec::with_capacity(HEADER_LEN + count * RECORD_LEN);
        bytes.extend(MAGIC);
        bytes.extend((count as u64).to_le_bytes());
        for ((log, broker), at) in self.older.iter().chain(self.recent.iter()) {
            bytes.extend(log.topic.0);
            bytes.extend(log.partition.0.to_le_bytes());
            bytes.extend(broker.0.to_le_bytes());
            bytes.extend(at.0.to_le_bytes());
        }
        bytes
    }

    /// Decodes the section at the start of `body`, if there is one. Returns `None` if it is truncated.
    pub(super) fn from_section(body: &[u8]) -> Option<Self> {
        let mut removals = Self::default();
        let Some(mut rest) = body.strip_prefix(&MAGIC) else {
            return Some(removals);
        };
        for _ in 0..u64::from_le_bytes(take(&mut rest)?) {
            let log = LogId {
                topic: TopicId(take(&mut rest)?),
                partition: PartitionId(u32::from_le_bytes(take(&mut rest)?)),
            };
            let broker = BrokerId(u32::from_le_bytes(take(&mut rest)?));
            removals.add((log, broker), Index(u64::from_le_bytes(take(&mut rest)?)));
        }
        Some(removals)
    }
}

fn topic_key(topic: TopicId) -> Key {
    let partition = PartitionId(u32::MAX);
    (LogId { topic, partition }, BrokerId(u32::MAX))
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(number: usize) -> LogId {
        LogId {
            topic: TopicId([1; 16]),
            partition: PartitionId(number as u32),
        }
    }

    #[test]
    fn only_the_oldest_generation_is_evicted() {
        let (mut cluster, broker) = (Cluster::default(), BrokerId(1));
        for number in 0..=2 * GENERATION_LEN {
            let at = Index(number as u64);
            cluster.removals.add((log(number), broker), at);
        }
        assert_eq!(cluster.removed_at(log(GENERATION_LEN - 1), broker), None);
        let oldest = cluster.removed_at(log(GENERATION_LEN), broker);
        assert_eq!(oldest, Some(Index(GENERATION_LEN as u64)));
        assert_eq!(cluster.removed_at(log(GENERATION_LEN), BrokerId(2)), None);
        assert!(Cluster::from_snapshot(&cluster.to_snapshot()).unwrap() == cluster);
    }

    #[test]
    fn a_deletion_covers_all_replicas_and_a_truncated_section_is_rejected() {
        let mut cluster = Cluster::default();
        cluster.removals.add((log(0), BrokerId(1)), Index(3));
        cluster.removals.add_topic(log(0).topic, Index(5));
        assert_eq!(cluster.removed_at(log(0), BrokerId(1)), Some(Index(5)));
        assert_eq!(cluster.removed_at(log(9), BrokerId(2)), Some(Index(5)));
        let section = cluster.removals.to_section();
        for len in MAGIC.len()..section.len() {
            assert_eq!(Removals::from_section(&section[..len]), None);
        }
    }
}
