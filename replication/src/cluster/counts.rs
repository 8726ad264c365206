//! Counts and indexes over all topics, so that placement, balancing and changes of settings need not visit every partition.
//!
//! **Invariant:** `ClusterCounts` is a function of the rest of the state. It is not stored; a snapshot rebuilds it. Topics and partitions
//! therefore change only through the methods in this file.

use std::cmp::Ordering;
use std::sync::Arc;

use millrace_model::{BrokerId, LogId, PartitionId, SharedMap, TopicId, TopicImage};

use super::founding::Fingerprint;
use super::limits::settings_len;
use super::{Cluster, ClusterTopic, NamedOwner, Partition};
use crate::metadata::Override;

/// The setting that names the replicas which a follower's replication throttle applies to.
const FOLLOWER_THROTTLE: &str = "follower.replication.throttled.replicas";

/// Counts and indexes of the cluster that each command keeps up to date.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClusterCounts {
    loads: SharedMap<BrokerId, TargetLoad>,
    /// Partitions whose preferred leader, the first part of the key, is in sync but does not lead.
    displaced: SharedMap<(BrokerId, LogId), ()>,
    reassigning: SharedMap<LogId, ()>,
    leaderless: SharedMap<LogId, ()>,
    /// Topics that have [`FOLLOWER_THROTTLE`].
    throttled: SharedMap<TopicId, ()>,
    /// Names that contain `.` or `_`.
    metric_names: SharedMap<MetricName, ()>,
    settings_len: u64,
    /// The sum of the fingerprints of all topics and partitions.
    checksum: u64,
}

/// One broker's load once all reassignments are complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TargetLoad {
    /// Number of partitions whose preferred leader is this broker.
    pub(super) leaders: u64,
    /// Number of those that it could lead but does not.
    pub(super) displaced: u64,
    pub(super) replicas: u64,
}

/// Whether an item is added to or removed from the counts.
#[derive(Clone, Copy)]
enum Step {
    Add,
    Remove,
}

impl Cluster {
    /// Adds a topic whose name and id are new.
    pub(super) fn insert_topic(&mut self, topic: ClusterTopic) {
        let (id, partitions) = (topic.id, topic.partition_count());
        self.counts.count_topic(Step::Add, &topic);
        self.partitions += partitions;
        let image = TopicImage { id, partitions };
        self.names.by_name.insert(topic.name.to_string(), image);
        self.names.by_id.insert(id, topic.name.to_string());
        self.topics.insert(id, Arc::new(topic));
    }

    pub(super) fn remove_topic(&mut self, id: TopicId) -> Option<Arc<ClusterTopic>> {
        let topic = self.topics.remove(&id)?;
        self.counts.count_topic(Step::Remove, &topic);
        self.removals.add_topic(id, self.applied);
        self.partitions -= topic.partition_count();
        self.names.by_name.remove(&*topic.name);
        self.names.by_id.remove(&id);
        Some(topic)
    }

    pub(super) fn add_partitions(&mut self, id: TopicId, added: Vec<Arc<Partition>>) -> Option<()> {
        let topic = Arc::make_mut(self.topics.get_mut(&id)?);
        for partition in added {
            let log = LogId {
                topic: id,
                partition: PartitionId(topic.partition_count()),
            };
            self.counts.count_partition(Step::Add, log, &partition);
            self.partitions += 1;
            topic.partitions.push(partition);
        }
        self.names.by_name.get_mut(&*topic.name)?.partitions = topic.partition_count();
        Some(())
    }

    pub(super) fn replace_partition(&mut self, log: LogId, next: Partition) -> Option<()> {
        let topic = Arc::make_mut(self.topics.get_mut(&log.topic)?);
        let partition = topic.partitions.get_mut(log.partition.0 as usize)?;
        self.counts.count_partition(Step::Remove, log, partition);
        self.counts.count_partition(Step::Add, log, &next);
        for &broker in &partition.replicas {
            if !next.replicas.contains(&broker) {
                self.removals.add((log, broker), self.applied);
            }
        }
        *partition = Arc::new(next);
        Some(())
    }

    pub(super) fn replace_overrides(&mut self, id: TopicId, next: Vec<Override>) -> Option<()> {
        let topic = Arc::make_mut(self.topics.get_mut(&id)?);
        self.counts.count_overrides(Step::Remove, topic);
        topic.overrides = next;
        self.counts.count_overrides(Step::Add, topic);
        Some(())
    }

    pub(super) fn replace_named_configs(&mut self, owner: NamedOwner, next: Vec<Override>) {
        self.record_named_configs(&owner, &next);
        self.counts.settings_len += settings_len(&next);
        let previous = match next.is_empty() {
            true => self.named_configs.remove(&owner),
            false => self.named_configs.insert(owner, next),
        };
        self.counts.settings_len -= settings_len(&previous.unwrap_or_default());
    }

    /// Returns the topics that set `follower.replication.throttled.replicas`.
    pub fn throttled_topics(&self) -> impl Iterator<Item = &ClusterTopic> {
        let ids = self.counts.throttled.keys();
        ids.filter_map(|id| self.topic(*id))
    }

    /// Returns the partitions that are being reassigned, ordered by topic ID.
    pub(super) fn reassigning(&self) -> impl Iterator<Item = (LogId, &Partition)> {
        let logs = self.counts.reassigning.keys();
        logs.filter_map(|log| Some((*log, self.partition(*log)?)))
    }
}

impl ClusterCounts {
    pub(super) fn target_load(&self, broker: BrokerId) -> TargetLoad {
        self.loads.get(&broker).copied().unwrap_or_default()
    }

    /// Returns the partitions that this broker could lead as their preferred leader, but does not.
    pub(super) fn displaced(&self, broker: BrokerId) -> impl Iterator<Item = LogId> {
        let keys = self.displaced.iter_from(&(broker, LogId::default()));
        keys.map_while(move |((preferred, log), ())| (*preferred == broker).then_some(*log))
    }

    pub(super) fn leaderless(&self) -> impl Iterator<Item = LogId> {
        self.leaderless.keys().copied()
    }

    /// Returns the first topic name that differs from `name` at most in `.` and `_`, if `name`
    /// contains either.
    pub(super) fn colliding_name(&self, name: &str) -> Option<&str> {
        let first = MetricName(name.replace('_', ".").into());
        let (found, ()) = self.metric_names.iter_from(&first).next()?;
        found.folded().eq(first.folded()).then_some(&*found.0)
    }

    pub(super) fn settings_len(&self) -> u64 {
        self.settings_len
    }

    pub(super) fn checksum(&self) -> u64 {
        self.checksum
    }

    fn count_topic(&mut self, step: Step, topic: &ClusterTopic) {
        if topic.name.contains(['.', '_']) {
            step.mark(&mut self.metric_names, MetricName(Arc::clone(&topic.name)));
        }
        self.count_overrides(step, topic);
        for (log, partition) in topic.logs() {
            self.count_partition(step, log, partition);
        }
    }

    fn count_overrides(&mut self, step: Step, topic: &ClusterTopic) {
        if topic
            .overrides
            .iter()
            .any(|it| it.name == FOLLOWER_THROTTLE)
        {
            step.mark(&mut self.throttled, topic.id);
        }
        step.count(&mut self.settings_len, settings_len(&topic.overrides));
        let mut fingerprint = Fingerprint::new();
        fingerprint.topic(topic);
        step.count(&mut self.checksum, fingerprint.value());
    }

    fn count_partition(&mut self, step: Step, log: LogId, partition: &Partition) {
        let replicas = partition.replicas.iter();
        let target = replicas.filter(|broker| !partition.removing.contains(broker));
        for (index, &broker) in target.enumerate() {
            let is_preferred = index == 0;
            let is_displaced = is_preferred
                && partition.leader != Some(broker)
                && partition.in_sync.contains(&broker)
                && !partition.is_reassigning();
            let mut load = self.target_load(broker);
            step.count(&mut load.replicas, 1);
            step.count(&mut load.leaders, is_preferred.into());
            step.count(&mut load.displaced, is_displaced.into());
            match load.replicas {
                0 => self.loads.remove(&broker),
                _ => self.loads.insert(broker, load),
            };
            if is_displaced {
                step.mark(&mut self.displaced, (broker, log));
            }
        }
        if partition.is_reassigning() {
            step.mark(&mut self.reassigning, log);
        }
        if partition.leader.is_none() {
            step.mark(&mut self.leaderless, log);
        }
        let mut fingerprint = Fingerprint::new();
        fingerprint.bytes(&log.topic.0);
        fingerprint.number(log.partition.0.into());
        fingerprint.partition(partition);
        step.count(&mut self.checksum, fingerprint.value());
    }
}

impl Step {
    /// Adds or subtracts `amount`, wrapping around as the checksum requires.
    fn count(self, sum: &mut u64, amount: u64) {
        *sum = match self {
            Self::Add => sum.wrapping_add(amount),
            Self::Remove => sum.wrapping_sub(amount),
        };
    }

    fn mark<K: Ord + Clone>(self, set: &mut SharedMap<K, ()>, key: K) {
        match self {
            Self::Add => set.insert(key, ()),
            Self::Remove => set.remove(&key),
        };
    }
}

/// A topic's name, ordered so that names which differ only in `.` and `_` are adjacent.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MetricName(Arc<str>);

impl MetricName {
    fn folded(&self) -> impl Iterator<Item = u8> {
        self.0.bytes().map(|it| if it == b'_' { b'.' } else { it })
    }
}

impl Ord for MetricName {
    fn cmp(&self, other: &Self) -> Ordering {
        let folded = self.folded().cmp(other.folded());
        folded.then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for MetricName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
