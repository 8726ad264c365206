//! A group with its offsets.

use millrace_model::{ErrorCode, Timestamp};

use crate::context::GroupContext;
use crate::members::Members;
use crate::offsets::COPIED;
use crate::offsets::Offsets;
use crate::pending::Producer;
use crate::planted::{Planted, is_planted};
use crate::record::OffsetValue;
use crate::{CommitOffset, Failure, GroupRecord, ListedGroup, TransactionalCommit};

/// A group's members and offsets.
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) offsets: Offsets,
    pub(crate) members: Members,
}

impl Group {
    pub(crate) fn new(name: &str, now: Timestamp) -> Self {
        Self {
            name: name.to_owned(),
            offsets: Offsets::default(),
            members: Members::empty(name, now),
        }
    }

    /// Applies a record from the log.
    pub(crate) fn replay(&mut self, record: GroupRecord, timestamp: Timestamp) {
        match record {
            GroupRecord::Offset {
                topic,
                partition,
                value,
                ..
            } => match value {
                _ if is_planted(Planted::OffsetsNotReplayed) => {}
                Some(value) => self.offsets.apply(&topic, partition, None, value),
                None => {
                    self.offsets.remove(&topic, partition);
                }
            },
            other => self.members.replay(other, timestamp),
        }
    }

    /// Applies a transactional record. Transactions contain only offset commits.
    pub(crate) fn replay_in_transaction(&mut self, producer: Producer, record: GroupRecord) {
        if let GroupRecord::Offset {
            topic,
            partition,
            value: Some(value),
            ..
        } = record
        {
            let offsets = &mut self.offsets;
            offsets.apply(&topic, partition, Some(producer), value);
        }
    }

    /// Commits the valid offsets and returns an error code for each offset.
    pub(crate) fn commit(
        &mut self,
        context: &mut GroupContext<'_>,
        request: CommitOffset,
        copied_since: Option<Timestamp>,
    ) -> Result<Vec<ErrorCode>, Failure> {
        self.members
            .check_commit(context.now, context.topics, &request)?;
        self.write_offsets(context, request, copied_since)
    }

    /// Stages offsets that take effect when the producer's transaction commits.
    pub(crate) fn commit_in_transaction(
        &mut self,
        context: &mut GroupContext<'_>,
        request: TransactionalCommit,
    ) -> Result<Vec<ErrorCode>, Failure> {
        self.members
            .check_transactional_commit(context.topics, &request.commit)?;
        context.transaction = Some(Producer {
            id: request.producer,
            epoch: request.epoch,
        });
        self.write_offsets(context, request.commit, None)
    }

    fn write_offsets(
        &mut self,
        context: &mut GroupContext<'_>,
        request: CommitOffset,
        copied_since: Option<Timestamp>,
    ) -> Result<Vec<ErrorCode>, Failure> {
        if !context.settings.fits(request.max_bytes()) {
            return Err(ErrorCode::InvalidCommitOffsetSize.into());
        }
        let expire_timestamp = request.retention_ms.map(|retention_ms| {
            let retention_ms = i64::try_from(retention_ms).unwrap_or(i64::MAX);
            Timestamp(context.wall.0.saturating_add(retention_ms))
        });
        let expire_timestamp = copied_since.map(|_| COPIED).or(expire_timestamp);
        let mut results = Vec::with_capacity(request.offsets.len());
        for offset in request.offsets {
            let result = match offset.check(context) {
                ErrorCode::None if !self.has_capacity_for(context, &offset) => {
                    ErrorCode::CoordinatorNotAvailable
                }
                result => result,
            };
            results.push(result);
            let keeps_offset = |since| {
                let half_retention = context.settings.offsets_retention_ms / 2;
                let existing = self.offsets.get(&offset.topic, offset.partition);
                existing.is_some_and(|existing| match existing.expire_timestamp {
                    // An unchanged copy is written again before it expires.
                    Some(COPIED) => {
                        existing.committed == offset.committed
                            && context.wall.0.abs_diff(existing.commit_timestamp.0) < half_retention
                    }
                    _ => existing.commit_timestamp >= since,
                })
            };
            if result != ErrorCode::None || copied_since.is_some_and(keeps_offset) {
                continue;
            }
            let mut committed = offset.committed;
            if expire_timestamp.is_some() {
                // The record version with an expiry has no leader epoch field.
                committed.leader_epoch = None;
            }
            let value = OffsetValue {
                committed,
                commit_timestamp: context.wall,
                expire_timestamp,
            };
            let (topic, partition) = (&offset.topic, offset.partition);
            let transaction = context.transaction;
            let value = self.offsets.distinct(topic, partition, transaction, value);
            self.offsets
                .apply(topic, partition, transaction, value.clone());
            context.records.push(GroupRecord::Offset {
                group: self.name.clone(),
                topic: offset.topic,
                partition: offset.partition,
                value: Some(value),
            });
        }
        Ok(results)
    }

    /// Deletes offsets of topics that no member subscribes to, and returns an error code for each.
    pub(crate) fn delete_offsets(
        &mut self,
        context: &mut GroupContext<'_>,
        partitions: Vec<(String, u32)>,
    ) -> Result<Vec<ErrorCode>, Failure> {
        self.members.check_delete_offsets()?;
        let is_subscribed = self.members.subscription();
        let mut results = Vec::with_capacity(partitions.len());
        for (topic, partition) in partitions {
            if is_subscribed(&topic) {
                results.push(ErrorCode::GroupSubscribedToTopic);
                continue;
            }
            results.push(ErrorCode::None);
            if self.offsets.remove(&topic, partition) {
                context.records.push(GroupRecord::Offset {
                    group: self.name.clone(),
                    topic,
                    partition,
                    value: None,
                });
            }
        }
        Ok(results)
    }

    /// Deletes the group and writes tombstones for all its records.
    pub(crate) fn delete(&mut self, context: &mut GroupContext<'_>) -> Result<(), Failure> {
        if !self.members.has_no_members() {
            return Err(ErrorCode::NonEmptyGroup.into());
        }
        let tombstones = self.offsets.remove_topics(&self.name, |_| true);
        context.records.extend(tombstones);
        self.members
            .add_tombstones(&mut context.records, context.wall);
        Ok(())
    }

    /// Deletes the offsets of deleted topics.
    pub(crate) fn delete_topic_offsets(
        &mut self,
        context: &mut GroupContext<'_>,
        is_deleted: impl Fn(&str) -> bool,
    ) {
        let tombstones = self.offsets.remove_topics(&self.name, is_deleted);
        context.records.extend(tombstones);
    }

    /// Deletes expired offsets, and the group itself if nothing remains.
    pub(crate) fn expire(&mut self, context: &mut GroupContext<'_>, expiry_time: Timestamp) {
        if let Some(expiry) = self.members.expiry() {
            let is_subscribed = self.members.subscription();
            let retention_ms = context.settings.offsets_retention_ms;
            let tombstones =
                self.offsets
                    .expire(&self.name, expiry_time, retention_ms, expiry, is_subscribed);
            context.records.extend(tombstones);
        }
        if self.offsets.is_empty() && self.members.is_empty() {
            self.members
                .add_tombstones(&mut context.records, context.wall);
        }
    }

    /// Adds the records of the durable state, excluding pending transactional offsets.
    pub(crate) fn snapshot(&self, records: &mut Vec<GroupRecord>) {
        self.members.snapshot(records);
        let offsets = self.offsets.iter();
        records.extend(
            offsets.map(|(topic, partition, value)| GroupRecord::Offset {
                group: self.name.clone(),
                topic: topic.to_owned(),
                partition,
                value: Some(value.clone()),
            }),
        );
    }

    /// Returns whether the group has no state to keep.
    pub(crate) fn has_no_state(&self) -> bool {
        self.offsets.is_empty() && self.members.has_no_state()
    }

    fn has_capacity_for(
        &self,
        context: &GroupContext<'_>,
        offset: &crate::PartitionCommit,
    ) -> bool {
        let pending = &self.offsets.pending;
        context
            .transaction
            .is_none_or(|producer| pending.has_capacity(&offset.topic, offset.partition, producer))
    }

    pub(crate) fn list(&self) -> ListedGroup {
        ListedGroup {
            group: self.name.clone(),
            protocol_type: self.members.protocol_type().to_owned(),
            state: self.members.state(),
            group_type: self.members.group_type(),
        }
    }
}

impl crate::PartitionCommit {
    fn check(&self, context: &GroupContext<'_>) -> ErrorCode {
        let max_metadata = context.settings.offset_metadata_max_bytes;
        let topic = context.topics.by_name.get(&self.topic);
        if self.committed.metadata.len() > usize::try_from(max_metadata).unwrap_or(usize::MAX) {
            ErrorCode::OffsetMetadataTooLarge
        } else if topic.is_none_or(|topic| self.partition >= topic.partitions) {
            ErrorCode::UnknownTopicOrPartition
        } else {
            ErrorCode::None
        }
    }
}
