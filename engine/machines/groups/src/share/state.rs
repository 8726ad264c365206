//! Initializes, resets and deletes a group's state on the partition leaders.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use millrace_model::{ErrorCode, LogId, PartitionId, Timestamp, TopicId};

use super::record::{GroupValue, PartitionValue};
use super::{
    JOIN_WAIT_MS, MAX_SHARE_TOPICS, OffsetReset, PendingChange, STATE_CHANGE_TIMEOUT_MS,
    ShareContext, ShareGroup, ShareOperation, ShareRecord, StartOffset, StateChange, failure,
};
use crate::deadlines::after;
use crate::{Failure, GroupState, Response, Ticket, TopicImage};

/// A request that waits until its partitions have no pending change.
pub(super) struct Waiter {
    ticket: Ticket,
    logs: Vec<LogId>,
    pub(super) deadline: Timestamp,
}

impl ShareGroup {
    /// Performs an operation. Returns `None` if the response waits for the leaders.
    pub(crate) fn operate(
        &mut self,
        context: &mut ShareContext<'_>,
        ticket: Ticket,
        operation: ShareOperation,
    ) -> Result<Option<Response>, Failure> {
        let logs = match operation {
            ShareOperation::ListPartitions => {
                let logs = self.logs().filter(|log| self.has_state(*log));
                return Ok(Some(Response::SharePartitions(logs.collect())));
            }
            ShareOperation::PendingChanges => {
                self.sending_since.take_if(|_| self.pending.is_empty());
                return Ok(Some(Response::ShareChanges(
                    self.pending.values().copied().collect(),
                )));
            }
            ShareOperation::Committed(changes) => {
                self.confirm_changes(context, &changes);
                return Ok(Some(Response::Done));
            }
            ShareOperation::Restore(logs) => {
                return Ok(Some(Response::ShareChanges(self.restore(context, logs))));
            }
            ShareOperation::AwaitStartOffsets => self.recently_subscribed(context.wall),
            ShareOperation::Reset(starts) => self.reset(context, &starts)?,
            ShareOperation::DeleteTopics(topics) => {
                let topics = BTreeSet::from_iter(topics);
                self.delete_topics(context, |topic| topics.contains(&topic))?
            }
        };
        self.wait(context, ticket, logs);
        Ok(None)
    }

    /// Deletes the group once the leaders have deleted its state.
    pub(crate) fn delete(
        &mut self,
        context: &mut ShareContext<'_>,
        ticket: Ticket,
    ) -> Result<(), Failure> {
        let logs = self.delete_topics(context, |_| true)?;
        self.set_subscription(context, Vec::new());
        let value = GroupValue {
            epoch: self.epoch(),
            is_deleted: true,
        };
        self.write(context, ShareRecord::Group(Some(value)));
        self.wait(context, ticket, logs);
        Ok(())
    }

    /// Forgets deleted topics, whose state is deleted with their logs, and initializes the new
    /// partitions of subscribed topics that have changed.
    pub(crate) fn topics_changed(
        &mut self,
        context: &mut ShareContext<'_>,
        has_changed: impl Fn(&String) -> bool,
    ) {
        let image = context.topics;
        let is_deleted = |topic: TopicId| !image.by_id.contains_key(&topic);
        let topic_ids = self.topics.keys().copied();
        if topic_ids
            .chain(self.pending.keys().map(|log| log.topic))
            .any(is_deleted)
        {
            self.remove_topics(context, is_deleted, None);
            if !self.members.is_empty() {
                self.bump_epoch(context);
            }
        }
        let changed = self
            .subscribers()
            .into_keys()
            .filter(|name| has_changed(name));
        let changed: Vec<_> = changed.filter_map(|name| image.by_name.get(name)).collect();
        for topic in changed {
            // If the topic is unknown, it was created after the subscription.
            self.add_topic(context, topic.id, 0);
            self.initialize(context, *topic, 0);
        }
        let changed = self.subscription.iter().filter(|name| has_changed(name));
        let changed: Vec<_> = changed.filter_map(|name| image.by_name.get(name)).collect();
        for topic in changed {
            self.add_topic(context, topic.id, 0);
            // Partitions that a reset has left out wait for the first member.
            self.initialize(context, *topic, self.topics[&topic.id]);
        }
    }

    /// Ends a step: completes a deletion and responds to waiters. Returns whether the caller must
    /// start sending pending changes.
    pub(crate) fn finish_step(&mut self, context: &mut ShareContext<'_>) -> bool {
        if self.state() == GroupState::Dead && self.pending.is_empty() {
            self.write(context, ShareRecord::Group(None));
        }
        self.waiters.retain_mut(|waiter| {
            while waiter
                .logs
                .pop_if(|log| !self.pending.contains_key(log))
                .is_some()
            {}
            let response = if waiter.logs.is_empty() {
                Response::Done
            } else if waiter.deadline <= context.now {
                let message =
                    "a partition leader is unavailable; the change takes effect when it returns";
                Response::Failed(failure(ErrorCode::RequestTimedOut, message))
            } else {
                return true;
            };
            context.responses.push((waiter.ticket, response));
            false
        });
        let should_send = !self.pending.is_empty() && self.sending_since.is_none();
        if should_send {
            self.sending_since = Some(context.now);
        }
        should_send
    }

    /// Records how many partitions of a topic existed before the group used it, unless it is known.
    pub(super) fn add_topic(
        &mut self,
        context: &mut ShareContext<'_>,
        topic: TopicId,
        existing: u32,
    ) {
        if !self.topics.contains_key(&topic) {
            self.write(context, ShareRecord::Topic(topic, Some(existing)));
        }
    }

    /// Adds names to the group's subscription, at the expense of others if it is full. Their
    /// existing topics must have been added, or they would count as created later.
    pub(super) fn extend_subscription<'a>(
        &mut self,
        context: &mut ShareContext<'_>,
        names: impl Iterator<Item = &'a String>,
    ) {
        let names = BTreeSet::from_iter(names);
        let others = self.subscription.iter().filter(|it| !names.contains(it));
        let mut merged: Vec<_> = names
            .iter()
            .copied()
            .chain(others)
            .take(MAX_SHARE_TOPICS)
            .cloned()
            .collect();
        merged.sort_unstable();
        self.set_subscription(context, merged);
    }

    /// Initializes the partitions of a known topic that have no state, from `first` on. Those that
    /// were added after the group first used the topic start at their beginning, so that no record
    /// is skipped.
    pub(super) fn initialize(
        &mut self,
        context: &mut ShareContext<'_>,
        topic: TopicImage,
        first: u32,
    ) {
        let existing = self.topics[&topic.id];
        for partition in first..topic.partitions {
            let log = LogId {
                topic: topic.id,
                partition: PartitionId(partition),
            };
            let start = match context.settings.auto_offset_reset {
                _ if self.has_state(log) => continue,
                OffsetReset::Latest if partition < existing => StartOffset::EndAt(context.wall),
                OffsetReset::ByDuration(ms) if partition < existing => {
                    StartOffset::Timestamp(Timestamp(context.wall.0.saturating_sub(ms).max(0)))
                }
                _ => StartOffset::Earliest,
            };
            self.start_at(context, log, start);
        }
    }

    fn set_subscription(&mut self, context: &mut ShareContext<'_>, names: Vec<String>) {
        if names != self.subscription {
            self.write(context, ShareRecord::Subscription(names));
        }
    }

    fn reset(
        &mut self,
        context: &mut ShareContext<'_>,
        starts: &[(LogId, StartOffset)],
    ) -> Result<Vec<LogId>, Failure> {
        self.check_empty()?;
        let image = context.topics;
        let counts = starts.iter().map(|(log, _)| {
            let topic = image.by_name.get(image.by_id.get(&log.topic)?)?;
            (log.partition.0 < topic.partitions).then_some(topic.partitions)
        });
        let counts: Option<Vec<u32>> = counts.collect();
        let counts = counts.ok_or_else(|| {
            failure(
                ErrorCode::UnknownTopicOrPartition,
                "a partition is unknown to the coordinator",
            )
        })?;
        self.bump_epoch(context);
        for (&(log, start), count) in starts.iter().zip(counts) {
            self.add_topic(context, log.topic, count);
            self.start_at(context, log, start);
        }
        let names = starts
            .iter()
            .filter_map(|(log, _)| image.by_id.get(&log.topic));
        self.extend_subscription(context, names);
        Ok(starts.iter().map(|(log, _)| *log).collect())
    }

    fn restore(
        &mut self,
        context: &mut ShareContext<'_>,
        mut logs: Vec<LogId>,
    ) -> Vec<PendingChange> {
        logs.retain(|log| self.initialized.contains(log));
        if !logs.is_empty() {
            // The write makes the state epoch durable, so a later reset or deletion has a higher one.
            self.write(context, ShareRecord::Group(self.value));
        }
        let change = |log| PendingChange {
            log,
            state_epoch: context.state_epoch,
            change: StateChange::Initialize(StartOffset::Earliest),
        };
        logs.into_iter().map(change).collect()
    }

    fn start_at(&mut self, context: &mut ShareContext<'_>, log: LogId, start: StartOffset) {
        let value = PartitionValue::Pending(context.state_epoch, StateChange::Initialize(start));
        self.write(context, ShareRecord::Partition(log, Some(value)));
    }

    fn delete_topics(
        &mut self,
        context: &mut ShareContext<'_>,
        is_deleted: impl Fn(TopicId) -> bool,
    ) -> Result<Vec<LogId>, Failure> {
        self.check_empty()?;
        let (mut names, topics) = (self.subscription.clone(), &context.topics.by_name);
        names.retain(|name| !topics.get(name).is_some_and(|it| is_deleted(it.id)));
        self.set_subscription(context, names);
        let value = PartitionValue::Pending(context.state_epoch, StateChange::Delete);
        Ok(self.remove_topics(context, is_deleted, Some(value)))
    }

    /// Removes topics after writing `value` for each of their partitions, which it returns.
    fn remove_topics(
        &mut self,
        context: &mut ShareContext<'_>,
        is_removed: impl Fn(TopicId) -> bool,
        value: Option<PartitionValue>,
    ) -> Vec<LogId> {
        let logs: Vec<_> = self.logs().filter(|log| is_removed(log.topic)).collect();
        for log in &logs {
            self.write(context, ShareRecord::Partition(*log, value));
        }
        let topics: Vec<_> = self
            .topics
            .keys()
            .copied()
            .filter(|id| is_removed(*id))
            .collect();
        for topic in topics {
            self.write(context, ShareRecord::Topic(topic, None));
        }
        logs
    }

    fn confirm_changes(&mut self, context: &mut ShareContext<'_>, changes: &[PendingChange]) {
        let before = self.initialized.len();
        for sent in changes {
            // A later change may have replaced the one that was sent.
            if self.pending.get(&sent.log) == Some(sent) {
                let value =
                    (sent.change != StateChange::Delete).then_some(PartitionValue::Initialized);
                self.write(context, ShareRecord::Partition(sent.log, value));
            }
        }
        if self.initialized.len() > before {
            self.bump_epoch(context);
        }
    }

    fn wait(&mut self, context: &ShareContext<'_>, ticket: Ticket, logs: Vec<LogId>) {
        let deadline = after(context.now, STATE_CHANGE_TIMEOUT_MS);
        self.waiters.push(Waiter {
            ticket,
            logs,
            deadline,
        });
    }

    fn recently_subscribed(&self, now: Timestamp) -> Vec<LogId> {
        let recent = self.pending.values().filter(|it| match it.change {
            StateChange::Initialize(StartOffset::EndAt(time)) => now < after(time, JOIN_WAIT_MS),
            _ => false,
        });
        recent.map(|it| it.log).collect()
    }

    fn check_empty(&self) -> Result<(), Failure> {
        match self.members.is_empty() {
            true => Ok(()),
            false => Err(failure(
                ErrorCode::NonEmptyGroup,
                "the group has members; stop them first",
            )),
        }
    }

    fn logs(&self) -> impl Iterator<Item = LogId> {
        self.initialized.iter().chain(self.pending.keys()).copied()
    }

    /// Returns whether the partition has state once its pending change, if any, is committed.
    fn has_state(&self, log: LogId) -> bool {
        self.initialized.contains(&log)
            || self
                .pending
                .get(&log)
                .is_some_and(|it| it.change != StateChange::Delete)
    }
}

/// Returns the range that contains all partitions of a topic.
pub(super) fn logs_of(topic: TopicId) -> RangeInclusive<LogId> {
    let log = |partition| LogId {
        topic,
        partition: PartitionId(partition),
    };
    log(0)..=log(u32::MAX)
}
