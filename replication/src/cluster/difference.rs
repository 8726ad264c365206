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
    pub fn changes_to(&self, later: &Self) -> Vec<Changed> {
        let mut changes = Vec::new();
        if (self.id, self.feature_level) != (later.id, later.feature_level)
            || self.deleted != later.deleted
        {
            changes.push(Changed::Cluster);
        }
        changes.extend(self.broker_changes(later));
        changes.extend(self.config_changes(later));
        changes.extend(self.replica_fault_changes(later));
        changes.extend(self.named_changes(later));
        changes.extend(self.access.changes_to(&later.access));
        changes.extend((self.tokens != later.tokens).then_some(Changed::Tokens));
        let gone = self.topics.values();
        changes.extend(
            gone.filter(|topic| later.topic(topic.id).is_none())
                .map(|topic| topic.deleted()),
        );
        for topic in later.topics.values() {
            match self.topics.get(&topic.id) {
                None => changes.push(Changed::TopicCreated(topic.id)),
                Some(before) if Arc::ptr_eq(before, topic) => {}
                Some(before) => changes.extend(before.changes_to(topic)),
            }
        }
        changes
    }

    fn broker_changes(&self, later: &Self) -> Vec<Changed> {
        let changed = later
            .brokers()
            .filter(|broker| self.broker(broker.id) != Some(broker))
            .map(|broker| Changed::Broker(broker.id));
        let gone = self
            .brokers()
            .filter(|broker| later.broker(broker.id).is_none())
            .map(|broker| Changed::BrokerGone(broker.id));
        changed.chain(gone).collect()
    }

    fn config_changes(&self, later: &Self) -> Vec<Changed> {
        let owners = later.configs.keys();
        let gone = self
            .configs
            .keys()
            .filter(|owner| !later.configs.contains_key(owner));
        let differs = |owner: &&ConfigOwner| self.configs(**owner) != later.configs(**owner);
        let changed = |owner: &ConfigOwner| match *owner {
            ConfigOwner::AllBrokers => Changed::BrokerConfigs(None),
            ConfigOwner::Broker(broker) => Changed::BrokerConfigs(Some(broker)),
            ConfigOwner::Topic(topic) => Changed::TopicConfigs(topic),
        };
        owners.chain(gone).filter(differs).map(changed).collect()
    }

    fn named_changes(&self, later: &Self) -> Vec<Changed> {
        let changed = later.named_configs.difference(&self.named_configs);
        let gone = self.named_configs.keys();
        let gone = gone.filter(|owner| !later.named_configs.contains_key(*owner));
        let all = changed.into_iter().chain(gone);
        all.cloned().map(Changed::NamedConfigs).collect()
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
    pub(super) fn deleted(&self) -> Changed {
        Changed::TopicDeleted {
            id: self.id,
            name: self.name.to_string(),
            partitions: self.partition_count(),
        }
    }

    fn changes_to(&self, later: &Self) -> Vec<Changed> {
        let mut changes = Vec::new();
        if self.overrides != later.overrides {
            changes.push(Changed::TopicConfigs(self.id));
        }
        for (number, partition) in (0..).zip(&later.partitions) {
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
