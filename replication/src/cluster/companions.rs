//! The companion logs of topics.
//!
//! A companion has no state of its own in the metadata, and commands never name one. It begins
//! empty, so the in-sync and eligible replicas of its partition are also complete for it.

use std::sync::Arc;

use millrace_model::{Companion, Companions, ErrorCode, LogId, TopicId};

use super::topics::unknown_topic_id;
use super::{Applied, Cluster, ClusterRequest, ClusterTopic, Partition, QUEUES, reject};
use crate::metadata::{Override, Rejection, merge_overrides};

impl Cluster {
    /// Returns the state of the partition that a log belongs to, if the log exists.
    #[must_use]
    pub fn partition_of(&self, log: LogId) -> Option<&Partition> {
        self.topic(log.topic)?.partition_of(log)
    }

    /// Returns a topic's companions. An unknown topic has none.
    #[must_use]
    pub fn companions(&self, topic: TopicId) -> Companions {
        self.topic(topic)
            .map(|it| it.companions)
            .unwrap_or_default()
    }

    /// Adds the companions and bumps all partition epochs. That fences ISR expansions in flight,
    /// whose new members the companions would not wait for.
    pub(super) fn add_share_state(&mut self, id: TopicId) -> Result<Applied, Rejection> {
        self.check_companion_level()?;
        let Some(topic) = self.topics.get_mut(&id) else {
            return unknown_topic_id(id);
        };
        if topic.has_companion(Companion::ShareState) {
            return Ok(Applied::done(Vec::new()));
        }
        let topic = Arc::make_mut(topic);
        topic.companions = topic.companions.with(Companion::ShareState);
        let logs: Vec<LogId> = topic.logs().map(|(log, _)| log).collect();
        let changes = logs
            .into_iter()
            .filter_map(|log| self.bump_partition_epoch(log));
        Ok(Applied::done(changes.collect()))
    }

    /// Returns the companions of a new topic with these settings.
    pub(super) fn initial_companions(&self, overrides: &[Override]) -> Companions {
        let empty = Companions::default();
        match self.feature_level >= QUEUES && has_delays(overrides) {
            true => empty.with(Companion::Waiting).with(Companion::Schedule),
            false => empty,
        }
    }

    /// Checks that a new topic with these settings would get the companions that it needs.
    pub(super) fn check_delays(&self, overrides: &[Override]) -> Result<(), Rejection> {
        match has_delays(overrides) {
            true => self.check_companion_level(),
            false => Ok(()),
        }
    }

    fn check_companion_level(&self) -> Result<(), Rejection> {
        if self.feature_level >= QUEUES {
            return Ok(());
        }
        let message =
            format!("share groups and delayed delivery require millrace.version={QUEUES}");
        reject(ErrorCode::UnsupportedVersion, message)
    }
}

impl ClusterTopic {
    /// Returns whether the partitions have a companion of this kind.
    #[must_use]
    pub fn has_companion(&self, kind: Companion) -> bool {
        self.companions.contains(kind)
    }

    /// Returns the state of the partition that a log of this topic belongs to, if the log exists.
    #[must_use]
    pub fn partition_of(&self, log: LogId) -> Option<&Partition> {
        let partition = self.partitions.get(log.parent().partition.0 as usize)?;
        let exists = log
            .companion_kind()
            .is_none_or(|kind| self.has_companion(kind));
        exists.then_some(&**partition)
    }
}

impl ClusterRequest {
    /// Returns whether the request creates a topic with delayed delivery.
    pub(super) fn creates_companions(&self) -> bool {
        let (Self::CreateTopic { overrides, .. } | Self::CreateAssignedTopic { overrides, .. }) =
            self
        else {
            return false;
        };
        let changes = overrides
            .iter()
            .cloned()
            .map(|(name, value)| (name, Some(value)));
        merge_overrides(&[], changes.collect()).is_ok_and(|merged| has_delays(&merged))
    }
}

/// Returns whether settings in canonical form enable delayed delivery.
fn has_delays(overrides: &[Override]) -> bool {
    overrides
        .iter()
        .any(|it| it.name == "delivery.delay.max.ms" && it.value != "0")
}
