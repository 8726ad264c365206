//! From what a client asks to the command that does it.
//!
//! Everything that a version judges by what it happens to know is judged here, before the
//! command is made: names, settings, where replicas go. The command may still be refused when it is
//! applied: because the state has moved on, or for what every version refuses. So whoever only wants to know whether
//! a request would be carried out has it carried out on a copy ([`Cluster::rehearse`]).

use millrace_model::{BrokerId, ErrorCode, TopicId, TopicName, is_internal_topic};

use super::configs::canonical_changes;
use super::topics::count_of;
use super::{
    Acl, AclFilter, Cluster, ClusterTopic, Command, ConfigOwner, CredentialChange, NamedOwner,
    NewTopic, QuotaChange, QuotaEntity, refuse,
};
use crate::metadata::{Override, Refusal, merge_overrides, refuse_internal};

/// What a client, or the broker itself, asks for.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum ClusterRequest {
    /// A new topic.
    CreateTopic {
        /// Its name.
        name: String,
        /// Its id, which the asker draws at random.
        id: TopicId,
        /// Number of partitions.
        partitions: u32,
        /// Replicas of each.
        replication: usize,
        /// Settings by Kafka's names and their values.
        overrides: Vec<(String, String)>,
        /// Whether it is the broker that asks, for a topic of its own.
        internal: bool,
    },
    /// A new topic whose replicas the client has chosen.
    CreateAssignedTopic {
        /// Its name.
        name: String,
        /// Its id, which the asker draws at random.
        id: TopicId,
        /// The replicas of each partition, the preferred leader first.
        assignments: Vec<Vec<BrokerId>>,
        /// Settings by Kafka's names and their values.
        overrides: Vec<(String, String)>,
    },
    /// A topic and its data shall go.
    DeleteTopic {
        /// Its name.
        name: String,
    },
    /// A topic shall have more partitions.
    CreatePartitions {
        /// Its name.
        name: String,
        /// How many it shall have.
        total: u32,
        /// The replicas of each new one, if the client has chosen them.
        assignments: Option<Vec<Vec<BrokerId>>>,
    },
    /// A topic shall have other settings.
    AlterTopicConfigs {
        /// Its name.
        name: String,
        /// Settings to set, or with `None` to reset.
        changes: Vec<(String, Option<String>)>,
    },
    /// What is known by a name shall have other settings, which the asker has judged.
    AlterNamedConfigs {
        /// Whose.
        owner: NamedOwner,
        /// Settings to set, or with `None` to reset.
        changes: Vec<(String, Option<String>)>,
    },
    /// Access rules shall go, and others come, as one change.
    AlterAcls {
        /// Those that shall go.
        remove: Vec<AclFilter>,
        /// Those that shall be, which the asker has judged.
        add: Vec<Acl>,
    },
    /// A user shall have other passwords, which the asker has judged.
    AlterUser {
        /// The user.
        name: String,
        /// The changes, each mechanism once.
        changes: Vec<CredentialChange>,
    },
    /// Somebody shall have other quotas, which the asker has judged.
    AlterQuotas {
        /// Who.
        entity: QuotaEntity,
        /// The changes, each key once.
        changes: Vec<QuotaChange>,
    },
}

impl ClusterRequest {
    /// Whether it is subject to the limits that [`super::LARGE_METADATA`] raises.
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
    /// The command that does what is asked.
    ///
    /// # Errors
    /// What the asker is told: names, limits, settings, things that exist or do not.
    pub fn plan(&self, request: ClusterRequest) -> Result<Command, Refusal> {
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
                self.check_room(partitions, 0)?;
                let assignments = self.place(id, partitions, replication)?;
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
                self.check_room(count_of(&assignments)?, 0)?;
                self.plan_topic(name, id, assignments, overrides)
            }
            ClusterRequest::DeleteTopic { name } => {
                refuse_internal(&name)?;
                let id = self.named(&name)?.id;
                Ok(Command::DeleteTopic { id })
            }
            ClusterRequest::CreatePartitions {
                name,
                total,
                assignments,
            } => self.plan_partitions(&name, total, assignments),
            ClusterRequest::AlterTopicConfigs { name, changes } => {
                let topic = self.named(&name)?;
                self.merged(&topic.overrides, changes.clone())?;
                Ok(Command::AlterConfigs {
                    owner: ConfigOwner::Topic(topic.id),
                    changes: canonical_changes(changes)?,
                })
            }
            ClusterRequest::AlterNamedConfigs { owner, changes } => self.plan_named(owner, changes),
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

    /// Whether a request would be carried out now. The higher limits apply if the controller can raise the feature level.
    ///
    /// # Errors
    /// As [`Self::plan`], and then [`Self::apply`].
    pub fn rehearse(&self, request: ClusterRequest) -> Result<(), Refusal> {
        // A copy shares what it does not change.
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

    /// Whether a client may make a topic of this name.
    ///
    /// # Errors
    /// The name is illegal or taken, or differs from another only in dots and underscores.
    pub fn check_new_name(&self, name: &str) -> Result<(), Refusal> {
        self.check_name(name, false)
    }

    fn check_name(&self, name: &str, internal: bool) -> Result<(), Refusal> {
        match internal {
            true if is_internal_topic(name) => {}
            true => {
                return refuse(
                    ErrorCode::InvalidTopicException,
                    format!("`{name}` is no topic of the broker's own"),
                );
            }
            false => refuse_internal(name)?,
        }
        if !internal && let Err(error) = TopicName::parse(name) {
            return refuse(ErrorCode::InvalidTopicException, error.to_string());
        }
        if self.topic_named(name).is_some() {
            return refuse(
                ErrorCode::TopicAlreadyExists,
                format!("topic `{name}` exists"),
            );
        }
        match self.tally.colliding(name) {
            Some(other) if !internal => refuse(
                ErrorCode::InvalidTopicException,
                format!(
                    "topic `{name}` collides with `{other}`: names that differ only in . and _ are one name in metrics"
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
    ) -> Result<Command, Refusal> {
        refuse_internal(name)?;
        let topic = self.named(name)?;
        let present = topic.partition_count();
        if total <= present {
            return refuse(
                ErrorCode::InvalidPartitions,
                format!("topic `{name}` has {present} partitions, which only grow"),
            );
        }
        let more = total - present;
        self.check_room(more, present)?;
        let assignments = match assignments {
            Some(chosen) if chosen.len() as u64 != u64::from(more) => {
                return refuse(
                    ErrorCode::InvalidReplicaAssignment,
                    format!(
                        "replicas of {} partitions for {more} new ones",
                        chosen.len()
                    ),
                );
            }
            Some(chosen) => chosen,
            None => {
                let replication = topic
                    .partitions
                    .first()
                    .map_or(1, |first| first.target().len());
                self.place(topic.id, more, replication)?
            }
        };
        Ok(Command::CreatePartitions {
            topic: topic.id,
            present,
            assignments,
        })
    }

    fn named(&self, name: &str) -> Result<&ClusterTopic, Refusal> {
        let none = || {
            Refusal::new(
                ErrorCode::UnknownTopicOrPartition,
                format!("there is no topic `{name}`"),
            )
        };
        self.topic_named(name).ok_or_else(none)
    }

    fn plan_topic(
        &self,
        name: String,
        id: TopicId,
        assignments: Vec<Vec<BrokerId>>,
        overrides: Vec<(String, String)>,
    ) -> Result<Command, Refusal> {
        let set = overrides.into_iter();
        let set = set.map(|(name, value)| (name, Some(value)));
        let overrides = self.merged(&[], set.collect())?;
        Ok(Command::CreateTopic(NewTopic {
            name,
            id,
            overrides,
            assignments,
        }))
    }

    /// A topic's overrides after these changes, legal and within the limits.
    fn merged(
        &self,
        present: &[Override],
        changes: Vec<(String, Option<String>)>,
    ) -> Result<Vec<Override>, Refusal> {
        let merged = merge_overrides(present, changes)?;
        self.check_overrides(present, &merged)?;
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
            Command::Found {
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
    fn a_rehearsal_refuses_what_the_change_refuses_and_changes_nothing() {
        let mut state = cluster();
        let before = state.clone();
        let rehearsed = |state: &Cluster, request| {
            let refused = state.rehearse(request);
            refused.map_err(|refusal| refusal.code)
        };
        let unknown = Err(ErrorCode::InvalidReplicaAssignment);
        assert_eq!(rehearsed(&state, assigned("t", &[9])), unknown);
        assert_eq!(rehearsed(&state, assigned("t", &[1, 1])), unknown);
        assert_eq!(rehearsed(&state, assigned("t", &[1])), Ok(()));
        assert_eq!(state, before);
        let command = state.plan(assigned("t", &[1])).unwrap();
        state.apply(state.applied().next(), &command).unwrap();
        let exists = Err(ErrorCode::TopicAlreadyExists);
        assert_eq!(rehearsed(&state, assigned("t", &[1])), exists);
    }

    #[test]
    fn names_collide_for_those_who_come_later_only() {
        let mut state = cluster();
        // As an earlier version let them be made.
        for name in ["a.b_c", "a_b_c."] {
            let command = state.plan(assigned(name, &[1])).unwrap();
            state.apply(state.applied().next(), &command).unwrap();
        }
        let code = |name: &str| state.check_new_name(name).map_err(|refusal| refusal.code);
        for name in ["a_b.c", "a.b.c", "a_b_c_", "bad name!", ""] {
            assert_eq!(code(name), Err(ErrorCode::InvalidTopicException), "{name}");
        }
        assert_eq!(code("a.b_c"), Err(ErrorCode::TopicAlreadyExists));
        assert_eq!(code("a-b-c"), Ok(()));
        assert_eq!(code("a.b.d"), Ok(()));
        assert_eq!(code("a.b.c._"), Ok(()));
    }
}
