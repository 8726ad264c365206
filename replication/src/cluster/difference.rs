//! Computes the changes between two states, for a node that received a snapshot instead of
//! commands.

use std::sync::Arc;

use millrace_model::{BrokerId, LogId, PartitionId};

use super::{Changed, Cluster, ClusterTopic, ConfigOwner};

impl Cluster {
    /// Returns the changes from this state to a later one. Applying them in order has the same
    /// result as following every command in between: a topic that was deleted and recreated under
    /// the same name is first deleted, then created.
    #[must_use]
    pub fn changes_to(&self, newer: &Self) -> Vec<Changed> {
        let mut changes = Vec::new();
        if (self.id, self.feature_level) != (newer.id, newer.feature_level)
            || self.deleted != newer.deleted
        {
            changes.push(Changed::Cluster);
        }
        changes.extend(self.broker_changes(newer));
        changes.extend(self.config_changes(newer));
        changes.extend(self.replica_fault_changes(newer));
        changes.extend(self.named_config_changes(newer));
        changes.extend(self.access.changes_to(&newer.access));
        changes.extend((self.tokens != newer.tokens).then_some(Changed::Tokens));
        let removed = self.topics.values();
        changes.extend(
            removed
                .filter(|topic| newer.topic(topic.id).is_none())
                .map(|topic| topic.deletion_change()),
        );
        for topic in newer.topics.values() {
            match self.topics.get(&topic.id) {
                None => changes.push(Changed::TopicCreated(topic.id)),
                Some(before) if Arc::ptr_eq(before, topic) => {}
                Some(before) => changes.extend(before.changes_to(topic)),
            }
        }
        changes
    }

    fn broker_changes(&self, newer: &Self) -> Vec<Changed> {
        let changed = newer
            .brokers()
            .filter(|broker| self.broker(broker.id) != Some(broker))
            .map(|broker| Changed::Broker(broker.id));
        let removed = self
            .brokers()
            .filter(|broker| newer.broker(broker.id).is_none())
            .map(|broker| Changed::BrokerUnregistered(broker.id));
        changed.chain(removed).collect()
    }

    fn config_changes(&self, newer: &Self) -> Vec<Changed> {
        let owners = newer.configs.keys();
        let removed = self
            .configs
            .keys()
            .filter(|owner| !newer.configs.contains_key(owner));
        let differs = |owner: &&ConfigOwner| self.configs(**owner) != newer.configs(**owner);
        let changed = |owner: &ConfigOwner| match *owner {
            ConfigOwner::AllBrokers => Changed::BrokerConfigs(None),
            ConfigOwner::Broker(broker) => Changed::BrokerConfigs(Some(broker)),
            ConfigOwner::Topic(topic) => Changed::TopicConfigs(topic),
        };
        owners.chain(removed).filter(differs).map(changed).collect()
    }

    fn named_config_changes(&self, newer: &Self) -> Vec<Changed> {
        let changed = newer.named_configs.difference(&self.named_configs);
        let removed = self.named_configs.keys();
        let removed = removed.filter(|owner| !newer.named_configs.contains_key(*owner));
        let owners = changed.into_iter().chain(removed);
        owners.cloned().map(Changed::NamedConfigs).collect()
    }

    /// Returns whether `incarnation` is the broker's registered incarnation.
    #[must_use]
    pub fn is_incarnation_of(
        &self,
        id: BrokerId,
        incarnation: millrace_model::IncarnationId,
    ) -> bool {
        self.broker(id)
            .is_some_and(|broker| broker.incarnation == incarnation)
    }
}

impl ClusterTopic {
    pub(super) fn deletion_change(&self) -> Changed {
        Changed::TopicDeleted {
            id: self.id,
            name: self.name.to_string(),
            partitions: self.partition_count(),
        }
    }

    fn changes_to(&self, newer: &Self) -> Vec<Changed> {
        let mut changes = Vec::new();
        if self.overrides != newer.overrides {
            changes.push(Changed::TopicConfigs(self.id));
        }
        for (number, partition) in (0..).zip(&newer.partitions) {
            let before = usize::try_from(number)
                .ok()
                .and_then(|at| self.partitions.get(at));
            if before != Some(partition) {
                let log = LogId {
                    topic: self.id,
                    partition: PartitionId(number),
                };
                changes.push(Changed::partition(log, partition));
            }
        }
        changes
    }
}
