//! Creates, expands and deletes topics.

use std::sync::Arc;

use millrace_model::{
    BrokerId, ErrorCode, LeaderEpoch, LogId, PartitionId, TopicId, TopicName, is_internal_topic,
};

use super::partition::check_distinct;
use super::{Applied, Changed, Cluster, ClusterTopic, MAX_REPLICAS, NewTopic, Partition, reject};
use crate::metadata::{Override, Rejection, Topic};

impl Cluster {
    /// Imports the topics of a standalone broker. Allowed only while the cluster has no topics or
    /// producer IDs.
    pub(super) fn adopt(
        &mut self,
        broker: BrokerId,
        epoch: LeaderEpoch,
        topics: &[Topic],
        next_producer_id: i64,
    ) -> Result<Applied, Rejection> {
        if !self.topics.is_empty() || self.next_producer_id != 0 {
            return reject(ErrorCode::InvalidRequest, "the cluster already has topics");
        }
        if !self.is_active(broker) {
            return reject(
                ErrorCode::InvalidRequest,
                format!("broker {broker} is not active"),
            );
        }
        // Apply to a copy, so that the change is atomic.
        let mut next = self.clone();
        let mut changes = Vec::new();
        for topic in topics {
            next.check_new(&topic.name, topic.id, &topic.overrides)?;
            next.check_partition_count(topic.partitions, 0)?;
            let partition = Arc::new(Partition {
                replicas: vec![broker],
                in_sync: vec![broker],
                leader: Some(broker),
                leader_epoch: LeaderEpoch(epoch.0.saturating_add(1)),
                ..Partition::default()
            });
            let count =
                usize::try_from(topic.partitions).expect("the partition count is within the limit");
            let partitions = vec![partition; count];
            changes.push(next.add_topic(&topic.name, topic.id, &topic.overrides, partitions));
        }
        next.next_producer_id = next_producer_id.max(0);
        *self = next;
        Ok(Applied::done(changes))
    }

    pub(super) fn create_topic(&mut self, topic: &NewTopic) -> Result<Applied, Rejection> {
        self.check_new(&topic.name, topic.id, &topic.overrides)?;
        self.check_partition_count(count_of(&topic.assignments)?, 0)?;
        let replication = topic.assignments.first().map_or(0, Vec::len);
        let partitions = self.new_partitions(&topic.assignments, replication)?;
        let changed = self.add_topic(&topic.name, topic.id, &topic.overrides, partitions);
        Ok(Applied::done(vec![changed]))
    }

    pub(super) fn delete_topic(&mut self, id: TopicId) -> Result<Applied, Rejection> {
        let Some(topic) = self.remove_topic(id) else {
            return unknown_topic_id(id);
        };
        self.clear_replica_faults(|_, log| log.topic == id);
        self.record_deletion(&topic);
        Ok(Applied::done(vec![topic.deletion_change()]))
    }

    pub(super) fn create_partitions(
        &mut self,
        id: TopicId,
        present: u32,
        assignments: &[Vec<BrokerId>],
    ) -> Result<Applied, Rejection> {
        let Some(topic) = self.topic(id) else {
            return unknown_topic_id(id);
        };
        let before = topic.partition_count();
        if before != present {
            return reject(
                ErrorCode::InvalidPartitions,
                format!(
                    "topic `{}` now has {before} partitions, not {present}",
                    topic.name
                ),
            );
        }
        let additional = count_of(assignments)?;
        self.check_partition_count(additional, before)?;
        let replication = topic
            .partitions
            .first()
            .map_or(0, |first| first.target().len());
        let partitions = self.new_partitions(assignments, replication)?;
        let mut changes = Vec::with_capacity(partitions.len());
        for (number, partition) in (before..).zip(&partitions) {
            let log = LogId {
                topic: id,
                partition: PartitionId(number),
            };
            changes.push(Changed::partition(log, partition));
        }
        self.add_partitions(id, partitions)
            .expect("the topic was found earlier");
        Ok(Applied::done(changes))
    }

    fn add_topic(
        &mut self,
        name: &str,
        id: TopicId,
        overrides: &[Override],
        partitions: Vec<Arc<Partition>>,
    ) -> Changed {
        self.insert_topic(ClusterTopic {
            name: name.into(),
            id,
            overrides: overrides.to_vec(),
            companions: self.initial_companions(overrides),
            partitions,
        });
        Changed::TopicCreated(id)
    }

    fn check_new(&self, name: &str, id: TopicId, overrides: &[Override]) -> Result<(), Rejection> {
        if let Err(error) = TopicName::parse(name)
            && !is_internal_topic(name)
        {
            return reject(ErrorCode::InvalidTopicException, error.to_string());
        }
        if self.names.by_name.contains_key(name) || self.topics.contains_key(&id) {
            return reject(
                ErrorCode::TopicAlreadyExists,
                format!("topic `{name}` exists"),
            );
        }
        self.check_topic_count()?;
        self.check_overrides(&[], overrides)
    }

    fn new_partitions(
        &self,
        assignments: &[Vec<BrokerId>],
        replication: usize,
    ) -> Result<Vec<Arc<Partition>>, Rejection> {
        let partition = |replicas: &Vec<BrokerId>| {
            self.check_replicas(replicas)?;
            if replicas.len() != replication {
                return reject(
                    ErrorCode::InvalidReplicaAssignment,
                    format!(
                        "a new partition has {} replicas, but the existing ones have {replication}",
                        replicas.len()
                    ),
                );
            }
            let active = replicas.iter().filter(|broker| self.is_active(**broker));
            let in_sync: Vec<BrokerId> = active.copied().collect();
            let Some(&leader) = in_sync.first() else {
                return reject(
                    ErrorCode::InvalidReplicaAssignment,
                    "none of the brokers of a new partition is running",
                );
            };
            Ok(Arc::new(Partition {
                replicas: replicas.clone(),
                in_sync,
                leader: Some(leader),
                ..Partition::default()
            }))
        };
        assignments.iter().map(partition).collect()
    }

    /// Checks that these brokers can be a partition's replicas.
    pub(super) fn check_replicas(&self, replicas: &[BrokerId]) -> Result<(), Rejection> {
        if replicas.is_empty() || replicas.len() > MAX_REPLICAS || check_distinct(replicas).is_err()
        {
            return reject(
                ErrorCode::InvalidReplicaAssignment,
                format!(
                    "a partition must have 1 to {MAX_REPLICAS} replicas, each on a different broker"
                ),
            );
        }
        match replicas
            .iter()
            .find(|broker| self.broker(**broker).is_none())
        {
            Some(broker) => reject(
                ErrorCode::InvalidReplicaAssignment,
                format!("broker {broker} is not registered"),
            ),
            None => Ok(()),
        }
    }
}

pub(super) fn count_of(assignments: &[Vec<BrokerId>]) -> Result<u32, Rejection> {
    u32::try_from(assignments.len())
        .or_else(|_| reject(ErrorCode::InvalidPartitions, "too many partitions"))
}

pub(super) fn unknown_topic_id<T>(id: TopicId) -> Result<T, Rejection> {
    reject(ErrorCode::UnknownTopicId, format!("there is no topic {id}"))
}
