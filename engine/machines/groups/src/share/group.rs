//! The state of one share group.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use millrace_model::{LogId, Timestamp, TopicId};

use super::record::{GroupValue, MemberValue, PartitionValue};
use super::state::Waiter;
use super::{PendingChange, Placement, ShareRecord, ShareSettings};
use crate::deadlines::Deadlines;
use crate::{
    ConsumerAssignment, DescribedGroup, DescribedMember, GroupState, GroupType, ListedGroup,
    OwnedPartitions, Response, Ticket, TopicsImage,
};

/// The name of the only assignor, which Kafka's tools show.
const ASSIGNOR: &str = "simple";

/// A group's inputs and outputs for one step. The records may be split into several writes, so
/// every prefix of them must leave a valid state.
pub(crate) struct ShareContext<'a> {
    /// The monotonic time, for deadlines.
    pub(crate) now: Timestamp,
    /// The wall-clock time, for stored times.
    pub(crate) wall: Timestamp,
    pub(crate) settings: &'a ShareSettings,
    pub(crate) topics: &'a TopicsImage,
    pub(crate) placement: &'a Placement,
    /// The state epoch of the changes made in this step.
    pub(crate) state_epoch: u64,
    pub(crate) records: Vec<ShareRecord>,
    pub(crate) responses: Vec<(Ticket, Response)>,
}

/// A share group. Its durable fields change only in [`ShareGroup::replay`].
#[derive(Default)]
pub(crate) struct ShareGroup {
    pub(super) value: Option<GroupValue>,
    pub(super) members: BTreeMap<String, Member>,
    /// The sorted names of the topics that the group follows even without members.
    pub(super) subscription: Vec<String>,
    /// For each topic, the number of partitions to which `share.auto.offset.reset` applies.
    pub(super) topics: BTreeMap<TopicId, u32>,
    pub(super) initialized: BTreeSet<LogId>,
    pub(super) pending: BTreeMap<LogId, PendingChange>,
    /// The group epoch for which the members' targets were computed.
    pub(super) assignment_epoch: i32,
    pub(super) sessions: Deadlines<String>,
    /// Ordered by deadline.
    pub(super) waiters: Vec<Waiter>,
    /// The time since which the caller has been sending pending changes.
    pub(super) sending_since: Option<Timestamp>,
}

#[derive(Default)]
pub(super) struct Member {
    pub(super) value: MemberValue,
    pub(super) target: Vec<OwnedPartitions>,
    /// Whether this coordinator has sent `target` to the member.
    pub(super) has_target: bool,
}

impl ShareGroup {
    /// Applies a record.
    pub(crate) fn replay(&mut self, record: ShareRecord) {
        match record {
            ShareRecord::Group(value) => self.value = value,
            ShareRecord::Subscription(topics) => self.subscription = topics,
            ShareRecord::Member(id, Some(value)) => {
                self.members.entry(id).or_default().value = value
            }
            ShareRecord::Member(id, None) => {
                self.members.remove(&id);
                self.sessions.cancel(&id);
            }
            ShareRecord::Topic(topic, count) => {
                self.topics.remove(&topic);
                self.topics.extend(count.map(|count| (topic, count)));
            }
            ShareRecord::Partition(log, value) => {
                self.initialized.remove(&log);
                self.pending.remove(&log);
                match value {
                    Some(PartitionValue::Initialized) => {
                        self.initialized.insert(log);
                    }
                    Some(PartitionValue::Pending(state_epoch, change)) => {
                        self.pending.insert(
                            log,
                            PendingChange {
                                log,
                                state_epoch,
                                change,
                            },
                        );
                    }
                    None => {}
                }
            }
        }
    }

    /// Starts the sessions after a replay, and catches up with the topics.
    pub(crate) fn loaded(&mut self, context: &mut ShareContext<'_>) {
        for id in self.members.keys() {
            self.sessions.set(id.clone(), context.session_deadline());
        }
        if !self.members.is_empty() {
            // The new assignment may differ from the previous coordinator's.
            self.bump_epoch(context);
        }
        self.topics_changed(context, |_| true);
    }

    /// Removes the members whose sessions have ended.
    pub(crate) fn tick(&mut self, context: &mut ShareContext<'_>) {
        while let Some(id) = self.sessions.pop_due(context.now) {
            self.remove_member(context, id);
        }
    }

    pub(crate) fn describe(&mut self, context: &ShareContext<'_>, name: &str) -> DescribedGroup {
        self.assign(context);
        let members = self.members.iter();
        DescribedGroup {
            group: name.to_owned(),
            state: self.state(),
            group_type: GroupType::Share,
            protocol_type: GroupType::Share.name().to_owned(),
            protocol_name: ASSIGNOR.to_owned(),
            epoch: self.epoch(),
            assignment_epoch: self.assignment_epoch,
            members: members
                .map(|(id, member)| member.describe(id, context.topics))
                .collect(),
        }
    }

    pub(crate) fn list(&self, name: &str) -> ListedGroup {
        ListedGroup {
            group: name.to_owned(),
            protocol_type: GroupType::Share.name().to_owned(),
            state: self.state(),
            group_type: GroupType::Share,
        }
    }

    /// Returns the records of the durable state.
    pub(crate) fn records(&self) -> impl Iterator<Item = ShareRecord> {
        let topics = self
            .topics
            .iter()
            .map(|(id, count)| ShareRecord::Topic(*id, Some(*count)));
        let members = self
            .members
            .iter()
            .map(|(id, it)| ShareRecord::Member(id.clone(), Some(it.value.clone())));
        let initialized = self
            .initialized
            .iter()
            .map(|log| (*log, PartitionValue::Initialized));
        let pending = self
            .pending
            .values()
            .map(|it| (it.log, PartitionValue::Pending(it.state_epoch, it.change)));
        let partitions = initialized
            .chain(pending)
            .map(|(log, value)| ShareRecord::Partition(log, Some(value)));
        let subscription = std::iter::once(&self.subscription)
            .filter(|names| !names.is_empty())
            .map(|names| ShareRecord::Subscription(names.clone()));
        let group = self.value.map(|value| ShareRecord::Group(Some(value)));
        group
            .into_iter()
            .chain(topics)
            .chain(subscription)
            .chain(members)
            .chain(partitions)
    }

    /// Returns whether the group has no state to keep.
    pub(crate) fn has_no_state(&self) -> bool {
        self.records().next().is_none()
    }

    /// Returns a lower bound on the next timer.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        let waiter = self.waiters.first().map(|waiter| waiter.deadline);
        self.sessions.next().into_iter().chain(waiter).min()
    }

    pub(super) fn write(&mut self, context: &mut ShareContext<'_>, record: ShareRecord) {
        self.replay(record.clone());
        context.records.push(record);
    }

    /// Invalidates the assignment. This also creates the group, or revives a deleted one.
    pub(super) fn bump_epoch(&mut self, context: &mut ShareContext<'_>) {
        let value = GroupValue {
            epoch: self.epoch().checked_add(1).unwrap_or(1),
            is_deleted: false,
        };
        self.write(context, ShareRecord::Group(Some(value)));
    }

    pub(super) fn epoch(&self) -> i32 {
        self.value.unwrap_or_default().epoch
    }

    pub(super) fn state(&self) -> GroupState {
        match self.members.is_empty() {
            true if self.value.unwrap_or_default().is_deleted => GroupState::Dead,
            true => GroupState::Empty,
            false => GroupState::Stable,
        }
    }
}

impl Member {
    fn describe(&self, id: &str, topics: &TopicsImage) -> DescribedMember {
        let with_name = |it: &OwnedPartitions| {
            Some((
                it.topic,
                topics.by_id.get(&it.topic)?.clone(),
                it.partitions.clone(),
            ))
        };
        let target: Vec<_> = self.target.iter().filter_map(with_name).collect();
        DescribedMember {
            member: id.to_owned(),
            instance: None,
            rack: self.value.rack.clone(),
            member_epoch: self.value.epoch,
            client: self.value.client.clone(),
            metadata: Bytes::new(),
            assignment: Bytes::new(),
            subscribed_topics: self.value.topics.clone(),
            subscribed_regex: None,
            consumer: Some(ConsumerAssignment {
                current: target.clone(),
                target,
            }),
            is_classic: false,
        }
    }
}
