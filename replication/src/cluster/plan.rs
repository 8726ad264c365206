//! Turns client requests into commands.
//!
//! Everything that depends on the broker's version is decided here, before the command is built:
//! valid names, valid settings and replica placement. The command can still be rejected when it is
//! applied, because the state has changed or by a check that all versions share. To validate a
//! request without executing it, [`Cluster::dry_run`] therefore applies it to a copy.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, ErrorCode, TopicId, TopicName, is_internal_topic};

use super::configs::canonical_changes;
use super::topics::count_of;
use super::{
    Acl, AclFilter, Cluster, ClusterTopic, Command, ConfigOwner, CredentialChange, NamedOwner,
    NewTopic, QUEUES, QuotaChange, QuotaEntity, reject,
};
use crate::metadata::{Override, Rejection, merge_overrides, reject_internal};

/// A request from a client or from the broker itself.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ClusterRequest {
    /// Creates a topic.
    CreateTopic {
        /// The topic name.
        name: String,
        /// The topic ID, generated randomly by the caller.
        id: TopicId,
        /// Number of partitions.
        partitions: u32,
        /// The replication factor.
        replication: usize,
        /// Settings, as pairs of Kafka name and value.
        overrides: Vec<(String, String)>,
        /// Whether the broker is creating an internal topic.
        internal: bool,
    },
    /// Creates a topic with an explicit replica assignment.
    CreateAssignedTopic {
        /// The topic name.
        name: String,
        /// The topic ID, generated randomly by the caller.
        id: TopicId,
        /// The replicas of each partition, the preferred leader first.
        assignments: Vec<Vec<BrokerId>>,
        /// Settings, as pairs of Kafka name and value.
        overrides: Vec<(String, String)>,
    },
    /// Deletes a topic and its data.
    DeleteTopic {
        /// The topic name.
        name: String,
    },
    /// Adds partitions to a topic.
    CreatePartitions {
        /// The topic name.
        name: String,
        /// The new total number of partitions.
        total: u32,
        /// The replicas of each new partition, if the client has chosen them.
        assignments: Option<Vec<Vec<BrokerId>>>,
    },
    /// Changes a topic's settings.
    AlterTopicConfigs {
        /// The topic name.
        name: String,
        /// Settings to set, or with `None` to reset.
        changes: Vec<(String, Option<String>)>,
    },
    /// Changes the settings of a named resource. The caller has validated them.
    AlterNamedConfigs {
        /// The owner of the settings.
        owner: NamedOwner,
        /// Settings to set, or with `None` to reset.
        changes: Vec<(String, Option<String>)>,
    },
    /// Removes and adds ACLs atomically.
    AlterAcls {
        /// Filters for the ACLs to remove.
        remove: Vec<AclFilter>,
        /// The ACLs to add, validated by the caller.
        add: Vec<Acl>,
    },
    /// Changes a user's credentials. The caller has validated them.
    AlterUser {
        /// The user.
        name: String,
        /// The changes, at most one per mechanism.
        changes: Vec<CredentialChange>,
    },
    /// Changes an entity's quotas. The caller has validated them.
    AlterQuotas {
        /// The entity.
        entity: QuotaEntity,
        /// The changes, with unique keys.
        changes: Vec<QuotaChange>,
    },
}

impl ClusterRequest {
    /// Returns whether the request is subject to the limits that [`super::LARGE_METADATA`] raises.
    #[must_use]
    pub const fn has_limits(&self) -> bool {
        matches!(
            self,
            Self::CreateTopic { .. }
                | Self::CreateAssignedTopic { .. }
                | Self::CreatePartitions { .. }
                | Self::AlterTopicConfigs { .. }
                | Self::AlterNamedConfigs { .. }
        )
    }
}

impl Cluster {
    /// Builds the command for a request.
    ///
    /// # Errors
    /// A name or setting is invalid, a limit is exceeded, or a resource already exists or does not
    /// exist.
    pub fn plan(&self, request: ClusterRequest) -> Result<Command, Rejection> {
        self.plan_avoiding(request, &BTreeSet::new())
    }

    /// Like [`Self::plan`], but places new replicas on other brokers than `nearly_full` if it can.
    ///
    /// # Errors
    /// Those of [`Self::plan`].
    pub fn plan_avoiding(
        &self,
        request: ClusterRequest,
        nearly_full: &BTreeSet<BrokerId>,
    ) -> Result<Command, Rejection> {
        self.check_policy(&request)?;
        match request {
            ClusterRequest::CreateTopic {
                name,
                id,
                partitions,
                replication,
                overrides,
                internal,
            } => {
                self.check_name(&name, internal)?;
                self.check_topic_count()?;
                self.check_partition_count(partitions, 0)?;
                let assignments = self.place_avoiding(id, partitions, replication, nearly_full)?;
                self.plan_topic(name, id, assignments, overrides)
            }
            ClusterRequest::CreateAssignedTopic {
                name,
                id,
                assignments,
                overrides,
            } => {
                self.check_name(&name, false)?;
                self.check_topic_count()?;
                self.check_partition_count(count_of(&assignments)?, 0)?;
                self.check_directories(assignments.iter().flatten())?;
                self.plan_topic(name, id, assignments, overrides)
            }
            ClusterRequest::DeleteTopic { name } => {
                reject_internal(&name)?;
                let id = self.require_topic(&name)?.id;
                Ok(Command::DeleteTopic { id })
            }
            ClusterRequest::CreatePartitions {
                name,
                total,
                assignments,
            } => self.plan_partitions(&name, total, assignments, nearly_full),
            ClusterRequest::AlterTopicConfigs { name, changes } => {
                let topic = self.require_topic(&name)?;
                self.merged_overrides(&topic.overrides, changes.clone())?;
                let changes = canonical_changes(changes)?;
                topic.reject_mirrored_settings(&changes)?;
                let owner = ConfigOwner::Topic(topic.id);
                Ok(Command::AlterConfigs { owner, changes })
            }
            ClusterRequest::AlterNamedConfigs { owner, changes } => {
                self.plan_named_configs(owner, changes)
            }
            ClusterRequest::AlterAcls { remove, add } => {
                self.plan_access(Command::AlterAcls { remove, add })
            }
            ClusterRequest::AlterUser { name, changes } => {
                self.plan_access(Command::AlterUser { name, changes })
            }
            ClusterRequest::AlterQuotas { entity, changes } => {
                self.plan_access(Command::AlterQuotas { entity, changes })
            }
        }
    }

    /// Checks whether a request would succeed now. The higher limits apply if the controller can
    /// raise the feature level.
    ///
    /// # Errors
    /// Those of [`Self::plan`] and [`Self::apply`].
    pub fn dry_run(&self, request: ClusterRequest) -> Result<(), Rejection> {
        if self.feature_level < QUEUES && request.creates_companions() {
            let mut raised = self.clone();
            raised.set_feature_level(QUEUES)?;
            return raised.dry_run(request);
        }
        // Cloning is cheap because unchanged parts are shared.
        let mut copy = self.clone();
        let command = match (self.plan(request.clone()), self.with_large_limits()) {
            (Err(_), Some(raised)) if request.has_limits() => {
                copy = raised;
                copy.plan(request)?
            }
            (planned, _) => planned?,
        };
        copy.apply(self.applied.next(), &command).map(drop)
    }

    /// Checks that a client may create a topic with this name.
    ///
    /// # Errors
    /// The name is invalid or taken, or differs from another only in dots and underscores.
    pub fn check_new_name(&self, name: &str) -> Result<(), Rejection> {
        self.check_name(name, false)
    }

    fn check_name(&self, name: &str, internal: bool) -> Result<(), Rejection> {
        match internal {
            true if is_internal_topic(name) => {}
            true => {
                return reject(
                    ErrorCode::InvalidTopicException,
                    format!("`{name}` is not an internal topic"),
                );
            }
            false => reject_internal(name)?,
        }
        if !internal && let Err(error) = TopicName::parse(name) {
            return reject(ErrorCode::InvalidTopicException, error.to_string());
        }
        if self.topic_by_name(name).is_some() {
            return reject(
                ErrorCode::TopicAlreadyExists,
                format!("topic `{name}` exists"),
            );
        }
        match self.counts.colliding_name(name) {
            Some(other) if !internal => reject(
                ErrorCode::InvalidTopicException,
                format!(
                    "topic `{name}` collides with `{other}`: names that differ only in . and _ have the same metric name"
                ),
            ),
            _ => Ok(()),
        }
    }

    fn plan_partitions(
        &self,
        name: &str,
        total: u32,
        assignments: Option<Vec<Vec<BrokerId>>>,
        nearly_full: &BTreeSet<BrokerId>,
    ) -> Result<Command, Rejection> {
        reject_internal(name)?;
        let topic = self.require_topic(name)?;
        topic.reject_read_only()?;
        let present = topic.partition_count();
        if total <= present {
            return reject(
                ErrorCode::InvalidPartitions,
                format!(
                    "topic `{name}` has {present} partitions, and the count can only be increased"
                ),
            );
        }
        let additional = total - present;
        self.check_partition_count(additional, present)?;
        let assignments = match assignments {
            Some(chosen) if chosen.len() as u64 != u64::from(additional) => {
                return reject(
                    ErrorCode::InvalidReplicaAssignment,
                    format!(
                        "replicas are assigned for {} partitions, but {additional} are being added",
                        chosen.len()
                    ),
                );
            }
            Some(chosen) => {
                self.check_directories(chosen.iter().flatten())?;
                chosen
            }
            None => {
                let replication = topic
                    .partitions
                    .first()
                    .map_or(1, |first| first.target().len());
                self.place_avoiding(topic.id, additional, replication, nearly_full)?
            }
        };
        Ok(Command::CreatePartitions {
            topic: topic.id,
            present,
            assignments,
        })
    }

    fn require_topic(&self, name: &str) -> Result<&ClusterTopic, Rejection> {
        let unknown_topic = || {
            Rejection::new(
                ErrorCode::UnknownTopicOrPartition,
                format!("there is no topic `{name}`"),
            )
        };
        self.topic_by_name(name).ok_or_else(unknown_topic)
    }

    fn plan_topic(
        &self,
        name: String,
        id: TopicId,
        assignments: Vec<Vec<BrokerId>>,
        overrides: Vec<(String, String)>,
    ) -> Result<Command, Rejection> {
        let set = overrides.into_iter();
        let set = set.map(|(name, value)| (name, Some(value)));
        let overrides = self.merged_overrides(&[], set.collect())?;
        self.check_delays(&overrides)?;
        Ok(Command::CreateTopic(NewTopic {
            name,
            id,
            overrides,
            assignments,
        }))
    }

    /// Returns a topic's overrides after `changes`, checked for validity and limits.
    fn merged_overrides(
        &self,
        current: &[Override],
        changes: Vec<(String, Option<String>)>,
    ) -> Result<Vec<Override>, Rejection> {
        let merged = merge_overrides(current, changes)?;
        self.check_overrides(current, &merged)?;
        Ok(merged)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use millrace_model::{BrokerEpoch, ClusterId, IncarnationId};

    use super::super::{FEATURE_LEVELS, Registration};
    use super::*;
    use crate::quorum::Index;

    fn cluster() -> Cluster {
        let (cluster, broker) = (ClusterId([7; 16]), BrokerId(1));
        let mut state = Cluster::default();
        let commands = [
            Command::CreateCluster {
                cluster,
                level: FEATURE_LEVELS.most,
            },
            Command::Register(Registration {
                cluster,
                id: broker,
                incarnation: IncarnationId([1; 16]),
                clean_from: None,
                rack: None,
                endpoints: Vec::new(),
                shards: 1,
                features: FEATURE_LEVELS,
            }),
            Command::Unfence {
                broker,
                epoch: BrokerEpoch(2),
            },
        ];
        for (index, command) in (1..).zip(&commands) {
            state.apply(Index(index), command).unwrap();
        }
        state
    }

    fn assigned(name: &str, replicas: &[u32]) -> ClusterRequest {
        ClusterRequest::CreateAssignedTopic {
            name: name.to_owned(),
            id: TopicId([name.len() as u8; 16]),
            assignments: vec![replicas.iter().copied().map(BrokerId).collect()],
            overrides: Vec::new(),
        }
    }

    #[test]
    fn a_dry_run_validates_without_applying() {
        let mut state = cluster();
        let before = state.clone();
        let dry_run = |state: &Cluster, request| {
            let rejected = state.dry_run(request);
            rejected.map_err(|rejection| rejection.code)
        };
        let unknown = Err(ErrorCode::InvalidReplicaAssignment);
        assert_eq!(dry_run(&state, assigned("t", &[9])), unknown);
        assert_eq!(dry_run(&state, assigned("t", &[1, 1])), unknown);
        assert_eq!(dry_run(&state, assigned("t", &[1])), Ok(()));
        assert_eq!(state, before);
        let command = state.plan(assigned("t", &[1])).unwrap();
        state.apply(state.applied().next(), &command).unwrap();
        let exists = Err(ErrorCode::TopicAlreadyExists);
        assert_eq!(dry_run(&state, assigned("t", &[1])), exists);
    }

    #[test]
    fn only_the_later_of_two_colliding_names_is_rejected() {
        let mut state = cluster();
        // An earlier version allowed such names.
        for name in ["a.b_c", "a_b_c."] {
            let command = state.plan(assigned(name, &[1])).unwrap();
            state.apply(state.applied().next(), &command).unwrap();
        }
        let code = |name: &str| {
            state
                .check_new_name(name)
                .map_err(|rejection| rejection.code)
        };
        for name in ["a_b.c", "a.b.c", "a_b_c_", "bad name!", ""] {
            assert_eq!(code(name), Err(ErrorCode::InvalidTopicException), "{name}");
        }
        assert_eq!(code("a.b_c"), Err(ErrorCode::TopicAlreadyExists));
        assert_eq!(code("a-b-c"), Ok(()));
        assert_eq!(code("a.b.d"), Ok(()));
        assert_eq!(code("a.b.c._"), Ok(()));
    }
}
