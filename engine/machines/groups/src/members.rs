//! A group's membership under either protocol, and migration between the protocols.
//!
//! An empty group adopts the protocol of its first member. A non-empty group migrates online if
//! `group.consumer.migration.policy` allows it: it is upgraded when the first consumer-protocol
//! member joins, and downgraded when the last one leaves. Each migration is a single write, so a
//! crash cannot leave a group half migrated.

use millrace_model::{ErrorCode, Timestamp, TopicId};

use crate::classic::{CONSUMER_PROTOCOL_TYPE, ClassicGroup};
use crate::consumer::{ConsumerGroup, JOIN_EPOCH};
use crate::context::GroupContext;
use crate::offsets::Expiry;
use crate::streams::{self, StreamsGroup, StreamsRecord};
use crate::{
    Client, CommitOffset, ConsumerHeartbeat, DescribedGroup, Failure, FetchOffsets, GroupRecord,
    GroupState, GroupType, Heartbeat, JoinGroup, LeaveGroup, Response, SyncGroup, Ticket,
    TopicsImage,
};

/// The membership state of a group, by protocol.
pub(crate) enum Members {
    /// A classic group, or a group that only stores offsets.
    Classic(Box<ClassicGroup>),
    /// A Streams group.
    Streams(Box<StreamsGroup>),
    /// A consumer-protocol group, which may also have classic members.
    Consumer(Box<ConsumerGroup>),
}

impl Members {
    pub(crate) fn empty(name: &str, now: Timestamp) -> Self {
        Self::Classic(Box::new(ClassicGroup::new(name, now)))
    }

    /// Applies a record from the log. Offset records are ignored.
    pub(crate) fn replay(&mut self, record: GroupRecord, timestamp: Timestamp) {
        let name = record.group().to_owned();
        match (&mut *self, record) {
            (_, GroupRecord::Offset { .. }) => {}
            (_, GroupRecord::ClassicGroup { value, .. }) => {
                *self = match value {
                    Some(value) => Self::Classic(Box::new(ClassicGroup::from_record(&name, value))),
                    None => Self::empty(&name, timestamp),
                };
            }
            (Self::Streams(group), GroupRecord::Streams { record, .. }) => match *record {
                StreamsRecord::Group(None) => *self = Self::empty(&name, timestamp),
                record => group.replay(record),
            },
            (_, GroupRecord::Streams { record, .. }) if !record.is_tombstone() => {
                let mut group = StreamsGroup::new(&name);
                group.replay(*record);
                *self = Self::Streams(Box::new(group));
            }
            // A Streams group is removed before its id is used for another type of group.
            (Self::Streams(_), _) => {}
            (Self::Consumer(_), GroupRecord::ConsumerGroup { value: None, .. }) => {
                *self = Self::empty(&name, timestamp);
            }
            (Self::Consumer(group), record) => group.replay(&record),
            // Leftover tombstones of a group that was downgraded or deleted.
            (Self::Classic(_), record) if record.is_tombstone() => {}
            (Self::Classic(_), record) => {
                let mut group = ConsumerGroup::new(&name);
                group.replay(&record);
                *self = Self::Consumer(Box::new(group));
            }
        }
    }

    pub(crate) fn loaded(&mut self, context: &mut GroupContext<'_>) {
        match self {
            Self::Streams(group) => group.loaded(context),
            Self::Classic(group) => group.handle_loaded(context),
            Self::Consumer(group) => {
                group.start_timers(&context.consumer_context());
                context
                    .records
                    .extend(group.topics_changed(&context.consumer_context()));
            }
        }
    }

    pub(crate) fn topics_changed(&mut self, context: &mut GroupContext<'_>, new: &[&String]) {
        if let Self::Streams(group) = self {
            group.topics_changed(context.topics);
        }
        if let Self::Consumer(group) = self {
            let records = group.topics_changed_by(&context.consumer_context(), new);
            context.records.extend(records);
        }
    }

    pub(crate) fn tick(&mut self, context: &mut GroupContext<'_>) {
        match self {
            Self::Streams(group) => group.tick(context),
            Self::Classic(group) => group.tick(context),
            Self::Consumer(group) => {
                context
                    .records
                    .extend(group.expire(&context.consumer_context()));
                self.downgrade_if_due(context);
            }
        }
    }

    pub(crate) fn withdrawn(&mut self, context: &GroupContext<'_>, ticket: Ticket) {
        match self {
            Self::Streams(_) => {}
            Self::Classic(group) => group.handle_withdrawal(context.now, ticket),
            // Consumer-protocol groups never hold requests.
            Self::Consumer(_) => {}
        }
    }

    pub(crate) fn release_heartbeat(&mut self, context: &mut GroupContext<'_>, ticket: Ticket) {
        match self {
            Self::Streams(_) => {}
            Self::Classic(group) => group.release_heartbeat(context, ticket),
            // Consumer-protocol groups never hold requests.
            Self::Consumer(_) => {}
        }
    }

    pub(crate) fn join(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        client: Client,
        request: JoinGroup,
    ) {
        if self.has_no_members() && request.member.is_empty() {
            self.become_classic(context, &request.group);
        }
        match self {
            Self::Streams(_) => context.fail(ticket, ErrorCode::InconsistentGroupProtocol),
            Self::Classic(group) => group.join(context, ticket, client, request),
            Self::Consumer(group) => {
                let name = request.instance.as_ref().unwrap_or(&client.id);
                let new_member = context.ids.with_prefix(name);
                let outcome =
                    group.join_classic(&context.consumer_context(), &client, &request, &new_member);
                let outcome = outcome.map(|outcome| (outcome.response, outcome.records));
                context.respond_with_records(ticket, outcome);
                // A static member may have replaced the last consumer-protocol member.
                self.downgrade_if_due(context);
            }
        }
    }

    pub(crate) fn sync(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        request: SyncGroup,
    ) {
        match self {
            Self::Streams(_) => context.fail(ticket, ErrorCode::UnknownMemberId),
            Self::Classic(group) => group.sync(context, ticket, request),
            Self::Consumer(group) => {
                let response = group.sync_classic(&context.consumer_context(), &request);
                context
                    .respond_with_records(ticket, response.map(|response| (response, Vec::new())));
            }
        }
    }

    pub(crate) fn heartbeat(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        request: &Heartbeat,
    ) {
        match self {
            Self::Streams(_) => context.fail(ticket, ErrorCode::UnknownMemberId),
            Self::Classic(group) => group.heartbeat(context, ticket, request),
            Self::Consumer(group) => {
                let response = group.heartbeat_classic(&context.consumer_context(), request);
                context
                    .respond_with_records(ticket, response.map(|response| (response, Vec::new())));
            }
        }
    }

    pub(crate) fn leave(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        request: &LeaveGroup,
    ) {
        match self {
            Self::Streams(_) => context.fail(ticket, ErrorCode::UnknownMemberId),
            Self::Classic(group) => {
                let results = group.leave(context, &request.members);
                context.respond_when_durable(ticket, Response::Left(results));
            }
            Self::Consumer(group) => {
                let outcome = group.leave_group(&context.consumer_context(), request);
                context.respond_with_records(ticket, Ok((outcome.response, outcome.records)));
                self.downgrade_if_due(context);
            }
        }
    }

    pub(crate) fn consumer_heartbeat(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        client: &Client,
        request: &ConsumerHeartbeat,
    ) {
        let result = match self {
            Self::Streams(_) => Err(ErrorCode::GroupIdNotFound.into()),
            Self::Consumer(group) => {
                let new_member = context.ids.uuid();
                group
                    .heartbeat(&context.consumer_context(), client, request, &new_member)
                    .map(|outcome| (outcome.response, outcome.records))
            }
            Self::Classic(_) => self.upgrade(context, client, request),
        };
        context.respond_with_records(ticket, result);
        self.downgrade_if_due(context);
    }

    /// Checks that the member may commit. In a classic group, the commit also renews its session.
    pub(crate) fn check_commit(
        &mut self,
        now: Timestamp,
        topics: &TopicsImage,
        request: &CommitOffset,
    ) -> Result<(), Failure> {
        let (member, epoch) = (&request.member, request.generation_or_epoch);
        match self {
            Self::Streams(group) => group.check_commit(request),
            Self::Classic(group) => {
                group.may_commit(member, request.instance.as_deref(), epoch)?;
                group.touch(now, member);
                Ok(())
            }
            Self::Consumer(group) => {
                group.check_commit(member, epoch, &known_partitions(topics, request))
            }
        }
    }

    /// Checks that a transactional commit is allowed. It comes from a producer, so it need not name
    /// a member and does not renew a session (KIP-447).
    pub(crate) fn check_transactional_commit(
        &self,
        topics: &TopicsImage,
        request: &CommitOffset,
    ) -> Result<(), Failure> {
        let (member, epoch) = (&request.member, request.generation_or_epoch);
        let instance = request.instance.as_deref();
        if epoch < 0 && member.is_empty() && instance.is_none() {
            return Ok(());
        }
        match self {
            Self::Streams(group) => group.check_commit(request).map_err(for_producer),
            Self::Classic(group) => Ok(group.check_committer(member, instance, epoch)?),
            Self::Consumer(group) => group
                .check_commit(member, epoch, &known_partitions(topics, request))
                .map_err(for_producer),
        }
    }

    /// Checks that the member may fetch offsets.
    pub(crate) fn check_fetch(&self, request: &FetchOffsets) -> Result<(), Failure> {
        match self {
            Self::Streams(group) => group.check_fetch(request),
            // Only consumer-protocol members identify themselves in OffsetFetch.
            Self::Classic(_) => Ok(()),
            Self::Consumer(group) => {
                group.check_fetch(request.member.as_deref(), request.member_epoch)
            }
        }
    }

    /// Checks that the subscribed topics are known, which deleting offsets requires.
    pub(crate) fn check_delete_offsets(&self) -> Result<(), Failure> {
        match self {
            Self::Streams(_) => Ok(()),
            Self::Classic(group) if !group.has_no_members() && !group.has_consumers() => {
                Err(ErrorCode::NonEmptyGroup.into())
            }
            Self::Classic(_) | Self::Consumer(_) => Ok(()),
        }
    }

    /// Adds tombstones for the group if it is in the log.
    pub(crate) fn add_tombstones(&mut self, records: &mut Vec<GroupRecord>, now: Timestamp) {
        match self {
            Self::Streams(group) => {
                records.extend(group.tombstones());
                *self = Self::empty(group.name(), now);
            }
            Self::Classic(group) => group.add_tombstones(records),
            Self::Consumer(group) => {
                let name = group.name().to_owned();
                if group.epoch() > 0 {
                    records.extend(group.tombstones());
                }
                *self = Self::empty(&name, now);
            }
        }
    }

    /// Adds the records of the durable state.
    pub(crate) fn snapshot(&self, records: &mut Vec<GroupRecord>) {
        match self {
            Self::Streams(group) => records.extend(group.records()),
            Self::Classic(group) => records.extend(group.durable_record()),
            Self::Consumer(group) => records.extend(group.records()),
        }
    }

    /// Returns whether there is no membership state to keep.
    pub(crate) fn has_no_state(&self) -> bool {
        match self {
            Self::Streams(_) => false,
            Self::Classic(group) => group.has_no_state(),
            Self::Consumer(group) => group.members().is_empty() && group.epoch() == 0,
        }
    }

    /// Returns whether there are neither members nor pending members.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Streams(group) => group.is_empty(),
            Self::Classic(group) => group.is_empty(),
            Self::Consumer(group) => group.members().is_empty(),
        }
    }

    pub(crate) fn has_no_members(&self) -> bool {
        match self {
            Self::Streams(group) => group.is_empty(),
            Self::Classic(group) => group.has_no_members(),
            Self::Consumer(group) => group.members().is_empty(),
        }
    }

    /// Returns how the group's offsets expire, or `None` if they currently do not.
    pub(crate) fn expiry(&self) -> Option<Expiry> {
        match self {
            Self::Streams(_) => Some(Expiry::Unsubscribed),
            Self::Classic(group) => group.expiry(),
            // The log does not record when the group became empty.
            Self::Consumer(_) => Some(Expiry::Unsubscribed),
        }
    }

    /// Returns a predicate for whether any member subscribes to a topic. It is always true if the
    /// subscriptions are unknown.
    pub(crate) fn subscription(&self) -> Box<dyn Fn(&str) -> bool + '_> {
        match self {
            Self::Streams(group) => Box::new(|topic| group.is_subscribed_to(topic)),
            Self::Classic(group) => Box::new(group.subscription()),
            Self::Consumer(group) => Box::new(|topic| group.is_subscribed_to(topic)),
        }
    }

    pub(crate) const fn group_type(&self) -> GroupType {
        match self {
            Self::Streams(_) => GroupType::Streams,
            Self::Classic(_) => GroupType::Classic,
            Self::Consumer(_) => GroupType::Consumer,
        }
    }

    pub(crate) fn protocol_type(&self) -> &str {
        match self {
            Self::Streams(_) => streams::PROTOCOL_TYPE,
            Self::Classic(group) => group.protocol_type().unwrap_or_default(),
            Self::Consumer(_) => CONSUMER_PROTOCOL_TYPE,
        }
    }

    pub(crate) fn state(&self) -> GroupState {
        match self {
            Self::Streams(group) => group.state(),
            Self::Classic(group) => group.state(),
            Self::Consumer(group) => group.state(),
        }
    }

    pub(crate) fn describe(&self, context: &GroupContext<'_>) -> DescribedGroup {
        match self {
            Self::Streams(group) => group.describe(context.topics),
            Self::Classic(group) => group.describe(),
            Self::Consumer(group) => group.describe(context.topics, context.settings),
        }
    }

    /// Returns a lower bound on the next timer.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        match self {
            Self::Streams(group) => group.next_deadline(),
            Self::Classic(group) => group.next_deadline(),
            Self::Consumer(group) => group.next_deadline(),
        }
    }

    /// Converts an empty group to the classic protocol.
    fn become_classic(&mut self, context: &mut GroupContext<'_>, name: &str) {
        if let Self::Streams(_) = self {
            self.add_tombstones(&mut context.records, context.wall);
        }
        if let Self::Consumer(group) = self {
            if group.epoch() > 0 {
                context.records.extend(group.tombstones());
            }
            *self = Self::empty(name, context.wall);
        }
    }

    /// Handles the first consumer-protocol member that joins a classic or empty group. If the join
    /// is rejected, the group is unchanged.
    fn upgrade(
        &mut self,
        context: &mut GroupContext<'_>,
        client: &Client,
        request: &ConsumerHeartbeat,
    ) -> Result<(Response, Vec<GroupRecord>), Failure> {
        let Self::Classic(classic) = self else {
            return Err(ErrorCode::GroupIdNotFound.into());
        };
        let has_no_members = classic.has_no_members();
        if request.member_epoch != JOIN_EPOCH || !(has_no_members || classic.has_consumers()) {
            return Err(ErrorCode::GroupIdNotFound.into());
        }
        let request_context = context.consumer_context();
        let (mut group, created) = match has_no_members {
            true => (ConsumerGroup::new(&request.group), Vec::new()),
            false => {
                ConsumerGroup::from_classic(&request_context, &request.group, &classic.export())?
            }
        };
        let new_member = context.ids.uuid();
        let outcome = group.heartbeat(&request_context, client, request, &new_member)?;
        let mut records = Vec::new();
        classic.add_tombstones(&mut records);
        classic.fail_with_rebalance(context);
        records.extend(created);
        records.extend(outcome.records);
        // A static member that replaced another did not bump the epoch, but the classic leader's
        // assignment may not cover all partitions.
        records.extend(group.topics_changed(&request_context));
        *self = Self::Consumer(Box::new(group));
        Ok((outcome.response, records))
    }

    /// Downgrades the group if its last consumer-protocol member has left.
    fn downgrade_if_due(&mut self, context: &mut GroupContext<'_>) {
        let request_context = context.consumer_context();
        if let Self::Consumer(group) = self
            && group.should_downgrade(&request_context)
        {
            let (exported, tombstones) = group.to_classic(&request_context);
            context.records.extend(tombstones);
            let classic = ClassicGroup::from_exported(group.name(), exported, context);
            *self = Self::Classic(Box::new(classic));
        }
    }
}

/// Replaces an error code that producers do not handle.
fn for_producer(failure: Failure) -> Failure {
    match failure.code {
        ErrorCode::StaleMemberEpoch => Failure {
            code: ErrorCode::IllegalGeneration,
            ..failure
        },
        _ => failure,
    }
}

/// Returns the partitions of a commit by topic id, or an empty list if any topic does not exist.
fn known_partitions(topics: &TopicsImage, request: &CommitOffset) -> Vec<(TopicId, u32)> {
    let offsets = request.offsets.iter();
    let resolved = offsets.map(|it| Some((topics.by_name.get(&it.topic)?.id, it.partition)));
    resolved.collect::<Option<_>>().unwrap_or_default()
}
