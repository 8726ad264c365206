//! Settings of topics and brokers.
//!
//! Names and values are validated before the command is built, because versions differ in what they
//! accept. Here a setting is just a name and a value. Only `min.insync.replicas`,
//! `unclean.leader.election.enable` and `write.caching` affect the state machine itself.
//!
//! There are two sets of cluster-wide settings: [`ConfigOwner::AllBrokers`] comes from the quorum
//! leader's own configuration, and [`NamedOwner::all_brokers`] is set dynamically by an operator.
//! The latter takes precedence.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_model::{BrokerId, ErrorCode, LogId, TopicId, TopicSettings};

use super::elect::ElectionPolicy;
use super::topics::unknown_topic_id;
use super::{
    Applied, Changed, Cluster, ClusterRequest, Command, ConfigChange, ConfigOwner, MAX_NAME_LEN,
    MAX_NAMED_OWNERS, NAMED_SETTINGS, NamedKind, NamedOwner, Partition, reject,
};
use crate::metadata::{Override, Rejection};

impl Cluster {
    pub(super) fn alter_configs(
        &mut self,
        owner: ConfigOwner,
        changes: &[ConfigChange],
    ) -> Result<Applied, Rejection> {
        match owner {
            ConfigOwner::Topic(id) if self.topic(id).is_none() => return unknown_topic_id(id),
            ConfigOwner::Broker(id) if self.broker(id).is_none() => return unregistered(id),
            _ => {}
        }
        let merged = merge(self.configs(owner), changes);
        self.check_overrides(self.configs(owner), &merged)?;
        if merged == self.configs(owner) {
            return Ok(Applied::done(Vec::new()));
        }
        let changed = match owner {
            ConfigOwner::Topic(id) => Changed::TopicConfigs(id),
            ConfigOwner::Broker(id) => Changed::BrokerConfigs(Some(id)),
            ConfigOwner::AllBrokers => Changed::BrokerConfigs(None),
        };
        let before = self.clone();
        match owner {
            ConfigOwner::Topic(id) => {
                self.replace_overrides(id, merged)
                    .expect("the entry was found earlier");
            }
            _ => {
                Arc::make_mut(&mut self.configs).insert(owner, merged);
            }
        }
        Ok(self.apply_config_changes(changed, &before))
    }

    pub(super) fn alter_named_configs(
        &mut self,
        owner: &NamedOwner,
        changes: &[ConfigChange],
    ) -> Result<Applied, Rejection> {
        let current = self.named_configs(owner);
        let merged = merge(current, changes);
        self.check_overrides(current, &merged)?;
        if merged == current {
            return Ok(Applied::done(Vec::new()));
        }
        check_owner(owner)?;
        if current.is_empty() && self.named_configs.len() >= MAX_NAMED_OWNERS {
            return reject(
                ErrorCode::PolicyViolation,
                format!(
                    "at most {MAX_NAMED_OWNERS} groups, subscriptions and brokers may have settings"
                ),
            );
        }
        let before = self.clone();
        self.replace_named_configs(owner.clone(), merged);
        let changed = Changed::NamedConfigs(owner.clone());
        if !owner.is_cluster_default() {
            return Ok(Applied::done(vec![changed]));
        }
        Ok(self.apply_config_changes(changed, &before))
    }

    /// Applies the consequences of changed settings to the partitions.
    fn apply_config_changes(&mut self, changed: Changed, before: &Self) -> Applied {
        let topics: Vec<TopicId> = match changed {
            Changed::TopicConfigs(id) => vec![id],
            _ => self.topics.keys().copied().collect(),
        };
        let mut changes = vec![changed];
        changes.extend(self.clear_eligible(&topics, before));
        let leaderless: Vec<LogId> = self.counts.leaderless().collect();
        changes.extend(leaderless.into_iter().filter_map(|log| {
            let partition = self.partition(log)?.clone();
            self.complete_change(log, partition, ElectionPolicy::KeepLeader)
        }));
        Applied::done(changes)
    }

    /// Clears the eligible replicas of topics whose `min.insync.replicas` changed. They may lack
    /// records that are acknowledged under the new value.
    fn clear_eligible(&mut self, topics: &[TopicId], before: &Self) -> Vec<Changed> {
        let minimum = |cluster: &Self, id| cluster.topic(id).map(|it| cluster.min_in_sync(it));
        let affected = topics.iter();
        let affected = affected.filter(|id| minimum(before, **id) != minimum(self, **id));
        let logs: Vec<_> = affected
            .flat_map(|id| self.topics[id].logs())
            .filter(|(_, partition)| !partition.eligible.is_empty())
            .map(|(log, partition)| (log, partition.clone()))
            .collect();
        let complete_change = |(log, partition)| {
            let next = Partition {
                eligible: Vec::new(),
                ..partition
            };
            self.complete_change(log, next, ElectionPolicy::KeepLeader)
        };
        logs.into_iter().filter_map(complete_change).collect()
    }
}

impl Cluster {
    /// Rejects an empty `cleanup.policy` while older brokers may be present. They would treat it as
    /// the default and delete records.
    pub(super) fn check_policy(&self, request: &ClusterRequest) -> Result<(), Rejection> {
        let is_empty =
            |name: &str, value: &str| name == "cleanup.policy" && value.trim().is_empty();
        let has_empty_policy = match request {
            ClusterRequest::CreateTopic { overrides, .. }
            | ClusterRequest::CreateAssignedTopic { overrides, .. } => {
                overrides.iter().any(|(name, value)| is_empty(name, value))
            }
            ClusterRequest::AlterTopicConfigs { changes, .. } => {
                let mut set = changes.iter();
                set.any(|(name, value)| value.as_ref().is_some_and(|value| is_empty(name, value)))
            }
            _ => false,
        };
        match has_empty_policy && self.feature_level < NAMED_SETTINGS {
            true => reject(
                ErrorCode::InvalidConfig,
                format!("a topic without a cleanup.policy needs feature level {NAMED_SETTINGS}"),
            ),
            false => Ok(()),
        }
    }

    /// Builds the command for settings that the caller has validated, if every broker supports it.
    pub(super) fn plan_named_configs(
        &self,
        owner: NamedOwner,
        changes: Vec<(String, Option<String>)>,
    ) -> Result<Command, Rejection> {
        check_owner(&owner)?;
        if self.feature_level < NAMED_SETTINGS {
            // Not `UNSUPPORTED_VERSION`, because Kafka's tools would replace the message with their
            // own.
            return reject(
                ErrorCode::InvalidRequest,
                format!(
                    "the cluster is at feature level {}, but these settings need {NAMED_SETTINGS}: once \
                     every broker runs this version, run `kafka-features upgrade --feature \
                     millrace.version={NAMED_SETTINGS}`",
                    self.feature_level
                ),
            );
        }
        let change = |(name, value)| ConfigChange { name, value };
        let changes: Vec<_> = changes.into_iter().map(change).collect();
        let current = self.named_configs(&owner);
        self.check_overrides(current, &merge(current, &changes))?;
        Ok(Command::AlterNamedConfigs { owner, changes })
    }
}

/// Converts changes of a topic's settings to their canonical stored values.
pub(super) fn canonical_changes(
    changes: Vec<(String, Option<String>)>,
) -> Result<Vec<ConfigChange>, Rejection> {
    let change = |(name, value): (String, Option<String>)| {
        let value = value.map(|value| TopicSettings::canonical(&name, &value));
        let value = value.transpose();
        let value =
            value.map_err(|error| Rejection::new(ErrorCode::InvalidConfig, error.to_string()))?;
        Ok(ConfigChange { name, value })
    };
    changes.into_iter().map(change).collect()
}

impl NamedOwner {
    /// Returns the owner of the settings of all brokers.
    #[must_use]
    pub const fn all_brokers() -> Self {
        Self {
            kind: NamedKind::Broker,
            name: String::new(),
        }
    }

    /// Returns the owner of one broker's settings.
    #[must_use]
    pub fn broker(id: BrokerId) -> Self {
        Self {
            kind: NamedKind::Broker,
            name: id.to_string(),
        }
    }

    /// Returns the owner of a group's settings.
    #[must_use]
    pub fn group(name: &str) -> Self {
        Self {
            kind: NamedKind::Group,
            name: name.to_owned(),
        }
    }

    fn is_cluster_default(&self) -> bool {
        self.kind == NamedKind::Broker && self.name.is_empty()
    }
}

/// Checks that the owner's name is valid.
pub(super) fn check_owner(owner: &NamedOwner) -> Result<(), Rejection> {
    let is_named = owner.kind == NamedKind::Broker || !owner.name.is_empty();
    if is_named && owner.name.len() <= MAX_NAME_LEN {
        return Ok(());
    }
    reject(
        ErrorCode::InvalidRequest,
        format!("a name must have 1 to {MAX_NAME_LEN} bytes"),
    )
}

fn unregistered<T>(id: BrokerId) -> Result<T, Rejection> {
    reject(
        ErrorCode::BrokerIdNotRegistered,
        format!("broker {id} is not registered"),
    )
}

fn merge(current: &[Override], changes: &[ConfigChange]) -> Vec<Override> {
    let pair = |entry: &Override| (entry.name.clone(), entry.value.clone());
    let mut merged: BTreeMap<String, String> = current.iter().map(pair).collect();
    for ConfigChange { name, value } in changes {
        match value {
            Some(value) => merged.insert(name.clone(), value.clone()),
            None => merged.remove(name),
        };
    }
    merged
        .into_iter()
        .map(|(name, value)| Override { name, value })
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use millrace_model::{BrokerEpoch, ClusterId, IncarnationId, TopicId};

    use super::*;
    use crate::cluster::{FEATURE_LEVELS, NewTopic, Registration};
    use crate::quorum::Index;

    fn cluster(level: u16) -> Cluster {
        let mut image = Cluster::default();
        let cluster = ClusterId([1; 16]);
        let commands = [
            Command::CreateCluster { cluster, level },
            Command::Register(Registration {
                cluster,
                id: BrokerId(1),
                incarnation: IncarnationId([1; 16]),
                clean_from: None,
                rack: None,
                endpoints: Vec::new(),
                shards: 1,
                features: FEATURE_LEVELS,
            }),
            Command::Unfence {
                broker: BrokerId(1),
                epoch: BrokerEpoch(2),
            },
            Command::CreateTopic(NewTopic {
                name: "t".to_owned(),
                id: TopicId([7; 16]),
                overrides: Vec::new(),
                assignments: vec![vec![BrokerId(1)]],
            }),
        ];
        for (index, command) in (1..).zip(&commands) {
            image.apply(Index(index), command).unwrap();
        }
        image
    }

    fn set(owner: NamedOwner, name: &str, value: Option<&str>) -> ClusterRequest {
        let changes = vec![(name.to_owned(), value.map(str::to_owned))];
        ClusterRequest::AlterNamedConfigs { owner, changes }
    }

    #[test]
    fn cluster_defaults_override_broker_configurations_until_deleted() {
        let mut cluster = cluster(FEATURE_LEVELS.most);
        let configured = Command::AlterConfigs {
            owner: ConfigOwner::AllBrokers,
            changes: vec![ConfigChange {
                name: "min.insync.replicas".to_owned(),
                value: Some("2".to_owned()),
            }],
        };
        cluster.apply(Index(10), &configured).unwrap();
        let mut alter = |index, value| {
            let request = set(NamedOwner::all_brokers(), "min.insync.replicas", value);
            let command = cluster.plan(request).unwrap();
            let applied = cluster.apply(Index(index), &command).unwrap();
            let changed = Changed::NamedConfigs(NamedOwner::all_brokers());
            assert_eq!(applied.changes.first(), Some(&changed));
            cluster.min_in_sync(cluster.topic_by_name("t").unwrap())
        };
        assert_eq!(alter(11, Some("3")), 3);
        assert_eq!(alter(12, None), 2);
        assert_eq!(cluster.named_owners().count(), 0);
    }

    #[test]
    fn settings_are_not_sent_to_brokers_that_do_not_support_them() {
        let cluster = cluster(NAMED_SETTINGS - 1);
        let request = set(
            NamedOwner::group("g"),
            "consumer.session.timeout.ms",
            Some("5"),
        );
        let rejection = cluster.plan(request).unwrap_err();
        assert_eq!(rejection.code, ErrorCode::InvalidRequest);
        let request = ClusterRequest::AlterTopicConfigs {
            name: "t".to_owned(),
            changes: vec![("cleanup.policy".to_owned(), Some(String::new()))],
        };
        let rejection = cluster.plan(request).unwrap_err();
        assert_eq!(rejection.code, ErrorCode::InvalidConfig);
    }

    #[test]
    fn a_topics_settings_are_stored_as_kafka_writes_them() {
        let mut cluster = cluster(FEATURE_LEVELS.most);
        let request = ClusterRequest::AlterTopicConfigs {
            name: "t".to_owned(),
            changes: vec![("retention.ms".to_owned(), Some(" 7 days".to_owned()))],
        };
        let command = cluster.plan(request).unwrap();
        cluster.apply(Index(10), &command).unwrap();
        let topic = cluster.topic_by_name("t").unwrap();
        assert_eq!(topic.overrides[0].value, "604800000");
    }
}
