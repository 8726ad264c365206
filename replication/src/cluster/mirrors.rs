//! Mirrors of other clusters, and the stages of their topics.
//!
//! A mirror is stored as the settings of a broker resource that clients cannot address, and a
//! topic's state as its [`MIRROR_STATE`] override.
//!
//! **Invariant:** a topic's leader epochs exceed those of its source, and sealing starts a new epoch
//! in all partitions, which fences the copy.
//! **Invariant:** a sealed topic takes no settings or partitions from its source.

use std::sync::Arc;

use millrace_model::{
    BrokerId, ErrorCode, LeaderEpoch, LogId, MIRROR_STATE, MIRRORED_SETTINGS, MirrorStage,
    MirrorState, ProducerId, TopicId,
};

use super::topics::unknown_topic_id;
use super::{
    Applied, Changed, Cluster, ClusterTopic, Command, ConfigChange, ConfigOwner, MIRRORS,
    NamedKind, NamedOwner, NewTopic, Partition, reject,
};
use crate::metadata::{Override, Rejection};

const PREFIX: &str = "mirror-";

/// The resource and the setting that hold the first producer ID after the first mirror's creation.
const ALL_MIRRORS: &str = "mirrors";
const FIRST_PRODUCER_ID: &str = "first.producer.id";

/// Leaves room for elections below the largest epoch that a batch can have.
const MAX_FIRST_EPOCH: LeaderEpoch = LeaderEpoch(0x7000_0000);

/// A change to a mirror or its topics.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum MirrorChange {
    /// Creates or changes a mirror.
    Define {
        /// The mirror.
        name: String,
        /// The changes to its definition.
        changes: Vec<ConfigChange>,
        /// The cluster's first mirror skips the producer IDs below this one.
        first_producer_id: i64,
    },
    /// Removes a mirror whose topics are all promoted.
    Delete {
        /// The mirror.
        name: String,
    },
    /// Creates a mirror topic. Its overrides include its state.
    CreateTopic(NewTopic),
    /// Makes a writable topic a mirror topic.
    Adopt {
        /// The topic.
        topic: TopicId,
        /// The value of [`MIRROR_STATE`].
        state: String,
    },
    /// Applies the source's settings.
    Configure {
        /// The topic.
        topic: TopicId,
        /// The changes, with unique names.
        changes: Vec<ConfigChange>,
    },
    /// Adds the source's new partitions.
    Grow {
        /// The topic.
        topic: TopicId,
        /// The expected current number of partitions.
        present: u32,
        /// The replicas of each new partition, preferred leader first.
        assignments: Vec<Vec<BrokerId>>,
    },
    /// Moves topics to a stage. Those that cannot enter it stay as they are.
    SetStage {
        /// The topics.
        topics: Vec<TopicId>,
        /// The expected stage, if only topics in that stage are meant.
        from: Option<MirrorStage>,
        /// The new stage.
        to: MirrorStage,
        /// The reason for a failure.
        cause: String,
    },
}

impl From<MirrorChange> for Command {
    fn from(change: MirrorChange) -> Self {
        Self::AlterMirror(Box::new(change))
    }
}

impl NamedOwner {
    /// Returns whether this resource holds the state of mirrors instead of settings.
    #[must_use]
    pub fn holds_mirrors(&self) -> bool {
        self.kind == NamedKind::Broker
            && (self.name.starts_with(PREFIX) || self.name == ALL_MIRRORS)
    }

    fn internal(name: String) -> Self {
        let kind = NamedKind::Broker;
        Self { kind, name }
    }
}

impl Cluster {
    /// Returns the names of the mirrors.
    pub fn mirrors(&self) -> impl Iterator<Item = &str> {
        let owners = self.named_configs.iter_from(&owner_of(""));
        let owners = owners.take_while(|(it, _)| it.kind == NamedKind::Broker);
        owners.map_while(|(it, _)| it.name.strip_prefix(PREFIX))
    }

    /// Returns a mirror's definition, which is empty if there is no such mirror.
    #[must_use]
    pub fn mirror(&self, name: &str) -> &[Override] {
        self.named_configs(&owner_of(name))
    }

    /// Returns the topics of a mirror in name order, including promoted ones.
    pub fn mirror_topics<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a ClusterTopic, MirrorState)> {
        let topics = self.topics().filter_map(|it| Some((it, it.mirror()?)));
        topics.filter(move |(_, state)| state.mirror == name)
    }

    /// Returns the lowest producer ID that a promoted topic accepts.
    #[must_use]
    pub fn first_mirror_producer_id(&self) -> ProducerId {
        ProducerId(self.first_mirror_producer_id)
    }

    /// Derives [`Self::first_mirror_producer_id`] from the settings of `owner`.
    pub(super) fn record_named_configs(&mut self, owner: &NamedOwner, settings: &[Override]) {
        if owner.kind == NamedKind::Broker && owner.name == ALL_MIRRORS {
            let first = settings.iter().find(|it| it.name == FIRST_PRODUCER_ID);
            let first = first.and_then(|it| it.value.parse().ok());
            self.first_mirror_producer_id = first.unwrap_or(0);
        }
    }

    pub(super) fn alter_mirror(&mut self, change: &MirrorChange) -> Result<Applied, Rejection> {
        if self.feature_level < MIRRORS {
            let message = format!("mirrors require millrace.version={MIRRORS}");
            return reject(ErrorCode::UnsupportedVersion, message);
        }
        // A change of several steps is applied to a copy, so that it is atomic.
        let mut next = self.clone();
        let changes = next.apply_mirror_change(change)?;
        *self = next;
        Ok(Applied::done(changes))
    }

    fn apply_mirror_change(&mut self, change: &MirrorChange) -> Result<Vec<Changed>, Rejection> {
        Ok(match change {
            MirrorChange::Define {
                name,
                changes,
                first_producer_id,
            } => {
                self.skip_source_producer_ids(*first_producer_id)?;
                self.alter_named_configs(&owner_of(name), changes)?.changes
            }
            MirrorChange::Delete { name } => self.delete_mirror(name)?,
            MirrorChange::CreateTopic(topic) => {
                let changes = self.create_topic(topic)?.changes;
                let first_epoch = self.unsealed_state(topic.id)?.first_epoch;
                self.raise_epochs(topic.id, 0, first_epoch);
                changes
            }
            MirrorChange::Adopt { topic, state } => self.adopt_as_mirror(*topic, state)?,
            MirrorChange::Configure { topic, changes } => {
                self.unsealed_state(*topic)?;
                let owner = ConfigOwner::Topic(*topic);
                self.alter_configs(owner, changes)?.changes
            }
            MirrorChange::Grow {
                topic,
                present,
                assignments,
            } => {
                let first_epoch = self.unsealed_state(*topic)?.first_epoch;
                self.create_partitions(*topic, *present, assignments)?;
                self.raise_epochs(*topic, *present, first_epoch)
            }
            MirrorChange::SetStage {
                topics,
                from,
                to,
                cause,
            } => {
                let moved = topics.iter();
                let moved = moved.flat_map(|id| self.set_stage(*id, *from, *to, cause));
                moved.flatten().collect()
            }
        })
    }

    fn skip_source_producer_ids(&mut self, first: i64) -> Result<(), Rejection> {
        if self.first_mirror_producer_id == 0 {
            self.next_producer_id = self.next_producer_id.max(first);
            let change = ConfigChange {
                name: FIRST_PRODUCER_ID.to_owned(),
                value: Some(self.next_producer_id.to_string()),
            };
            let owner = NamedOwner::internal(ALL_MIRRORS.to_owned());
            self.alter_named_configs(&owner, &[change])?;
        }
        Ok(())
    }

    fn delete_mirror(&mut self, name: &str) -> Result<Vec<Changed>, Rejection> {
        let is_unpromoted = |(_, it): &(_, MirrorState)| it.stage != MirrorStage::Promoted;
        if let Some((topic, _)) = self.mirror_topics(name).find(is_unpromoted) {
            let message = format!(
                "mirror `{name}` has topics that are not promoted, such as `{}`; promote them, or pause the mirror and delete them",
                topic.name
            );
            return reject(ErrorCode::PolicyViolation, message);
        }
        self.replace_named_configs(owner_of(name), Vec::new());
        Ok(vec![Changed::NamedConfigs(owner_of(name))])
    }

    fn adopt_as_mirror(&mut self, id: TopicId, state: &str) -> Result<Vec<Changed>, Rejection> {
        let Some(topic) = self.topic(id) else {
            return unknown_topic_id(id);
        };
        topic.reject_read_only()?;
        let next_epoch = topic.next_leader_epoch();
        self.replace_state(id, state.to_owned());
        let first_epoch = self.unsealed_state(id)?.first_epoch;
        let mut changes = vec![Changed::TopicConfigs(id)];
        changes.extend(self.raise_epochs(id, 0, first_epoch.max(next_epoch)));
        Ok(changes)
    }

    fn set_stage(
        &mut self,
        id: TopicId,
        from: Option<MirrorStage>,
        to: MirrorStage,
        cause: &str,
    ) -> Option<Vec<Changed>> {
        let topic = self.topic(id)?;
        let mut state = topic.mirror()?;
        if !state.stage.precedes(to) || from.is_some_and(|it| it != state.stage) {
            return None;
        }
        let mut changes = vec![Changed::TopicConfigs(id)];
        if to == MirrorStage::Sealing {
            let epoch = topic.next_leader_epoch();
            state.promoted_epoch = Some(epoch);
            changes.extend(self.raise_epochs(id, 0, epoch));
        }
        (state.stage, state.cause) = (to, cause.chars().take(1_000).collect());
        self.replace_state(id, state.to_string());
        Some(changes)
    }

    /// Returns the state of a topic that follows an existing mirror.
    fn unsealed_state(&self, id: TopicId) -> Result<MirrorState, Rejection> {
        let state = self.topic(id).and_then(ClusterTopic::mirror);
        match state.filter(|it| !it.stage.is_sealed() && !self.mirror(&it.mirror).is_empty()) {
            Some(state) if state.first_epoch <= MAX_FIRST_EPOCH => Ok(state),
            Some(_) => reject(
                ErrorCode::InvalidRequest,
                "the source's leader epochs are too large",
            ),
            None => reject(ErrorCode::InvalidRequest, "the topic follows no mirror"),
        }
    }

    fn replace_state(&mut self, id: TopicId, value: String) {
        let mut overrides = self.topics[&id].overrides.clone();
        overrides.retain(|it| it.name != MIRROR_STATE);
        let at = overrides.partition_point(|it| it.name.as_str() < MIRROR_STATE);
        let name = MIRROR_STATE.to_owned();
        overrides.insert(at, Override { name, value });
        self.replace_overrides(id, overrides);
    }

    /// Starts `epoch` in the partitions from `first` on, which must all have lower ones.
    fn raise_epochs(&mut self, id: TopicId, first: u32, epoch: LeaderEpoch) -> Vec<Changed> {
        let topic = Arc::clone(&self.topics[&id]);
        let raise = |(log, partition): (LogId, &Partition)| {
            let next = Partition {
                leader_epoch: epoch,
                partition_epoch: partition.partition_epoch.next(),
                ..partition.clone()
            };
            let changed = Changed::partition(log, &next);
            self.replace_partition(log, next);
            changed
        };
        topic.logs().skip(first as usize).map(raise).collect()
    }
}

impl ClusterTopic {
    /// Returns the state of a topic that is a mirror or has been.
    #[must_use]
    pub fn mirror(&self) -> Option<MirrorState> {
        MirrorState::parse(self.override_of(MIRROR_STATE)?)
    }

    /// Returns the stage of a mirror topic that is not promoted.
    #[must_use]
    pub fn mirror_stage(&self) -> Option<MirrorStage> {
        let stage = MirrorStage::of(self.override_of(MIRROR_STATE)?);
        stage.filter(|it| *it != MirrorStage::Promoted)
    }

    /// Rejects a client's change of a setting that the source decides.
    pub(super) fn reject_mirrored_settings(
        &self,
        changes: &[ConfigChange],
    ) -> Result<(), Rejection> {
        let is_mirrored = |it: &&ConfigChange| {
            MIRRORED_SETTINGS.contains(&it.name.as_str())
                && self.override_of(&it.name) != it.value.as_deref()
        };
        match self.mirror_stage().and(changes.iter().find(is_mirrored)) {
            Some(change) => reject(
                ErrorCode::PolicyViolation,
                format!(
                    "topic `{}` is a mirror; change {} at its source",
                    self.name, change.name
                ),
            ),
            None => Ok(()),
        }
    }

    fn next_leader_epoch(&self) -> LeaderEpoch {
        let epochs = self.partitions.iter().map(|it| it.leader_epoch.0);
        LeaderEpoch(epochs.max().unwrap_or(0).saturating_add(1))
    }
}

fn owner_of(mirror: &str) -> NamedOwner {
    NamedOwner::internal(format!("{PREFIX}{mirror}"))
}
