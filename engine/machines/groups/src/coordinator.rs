//! The coordinator state machine. It routes inputs to groups, and their records and responses to
//! the log and the clients.

mod share;
mod streams;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_model::coordinator::code_of_failed_write;
use millrace_model::{ErrorCode, Now, Timestamp};

use crate::consumer::JOIN_EPOCH;
use crate::context::{GroupContext, MemberIds};
use crate::deadlines::{Deadlines, after};
use crate::group::Group;
use crate::pending::{OpenTransactions, PendingEffect};
use crate::planted::{Planted, is_planted};
use crate::responses::GroupResponses;
use crate::share::{ShareGroup, ShareRecord};
use crate::{
    Client, CommitOffset, CommittedOffset, ConsumerHeartbeat, DescribedOffset, Effect,
    FetchOffsets, GroupOverrides, GroupRecord, GroupSettings, GroupType, Input, JoinGroup,
    LeaveGroup, LogBatch, RecordError, Request, Response, Ticket, TopicsImage,
};

/// Interval between checks for expired offsets, Kafka's `offsets.retention.check.interval.ms`. It
/// can be long because offsets are retained for days.
const EXPIRY_CHECK_INTERVAL_MS: i64 = 600_000;

/// The coordinator for the groups of one partition of `__consumer_offsets`.
///
/// Replay the whole log with [`Coordinator::replay`], [`Coordinator::replay_in_transaction`] and
/// [`Coordinator::replay_marker`]. Then call [`Coordinator::loaded`] once, and
/// [`Coordinator::handle`] for each input. The effects of one call must be executed in order before
/// the next call.
pub struct Coordinator {
    settings: GroupSettings,
    /// The effective settings of groups that have overrides.
    group_settings: BTreeMap<String, GroupSettings>,
    topics: Arc<TopicsImage>,
    ids: MemberIds,
    groups: BTreeMap<String, Group>,
    share: share::ShareGroups,
    transactions: OpenTransactions,
    /// A lower bound on each group's next deadline.
    deadlines: Deadlines<String>,
    /// The time of the next check for expired offsets, or `None` while there are no groups.
    expiry_due: Option<Timestamp>,
    /// The time of the requested tick, if it is still pending.
    wake_at: Option<Timestamp>,
    responses: GroupResponses,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Replaying,
    Serving,
    /// A write has failed, so the in-memory state no longer matches the log.
    Failed,
}

/// A committed offset, for lag metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupOffset<'a> {
    /// The group.
    pub group: &'a str,
    /// The topic's name.
    pub topic: &'a str,
    /// The partition.
    pub partition: u32,
    /// The committed offset.
    pub committed: &'a CommittedOffset,
}

impl Coordinator {
    /// Creates an empty coordinator. Member ids are derived from `seed`, which should differ on
    /// every start.
    #[must_use]
    pub fn new(settings: GroupSettings, seed: u64) -> Self {
        Self {
            settings,
            group_settings: BTreeMap::new(),
            topics: Arc::new(TopicsImage::default()),
            ids: MemberIds::new(seed),
            groups: BTreeMap::new(),
            share: share::ShareGroups::default(),
            transactions: OpenTransactions::default(),
            deadlines: Deadlines::default(),
            expiry_due: None,
            wake_at: None,
            responses: GroupResponses::default(),
            phase: Phase::Replaying,
        }
    }

    /// Replaces the settings and all per-group overrides. Running sessions keep their deadlines;
    /// the new timeout applies from the next heartbeat.
    pub fn configure(
        &mut self,
        settings: GroupSettings,
        overrides: &BTreeMap<String, GroupOverrides>,
    ) {
        self.settings = settings;
        let overrides = overrides.iter();
        self.group_settings = overrides
            .map(|(group, overrides)| (group.clone(), self.settings.with(overrides)))
            .collect();
    }

    /// Applies a non-transactional record, in log order. `timestamp` is the record's timestamp.
    ///
    /// # Errors
    /// The record is malformed or has a newer version. As in Kafka, records of unknown types are
    /// skipped.
    ///
    /// # Panics
    /// If called after [`Coordinator::loaded`].
    pub fn replay(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        timestamp: Timestamp,
    ) -> Result<(), RecordError> {
        if let Some((group, record)) = ShareRecord::decode(key, value)? {
            self.assert_replaying();
            self.share.replay(&group, record);
            return Ok(());
        }
        self.replay_with(key, value, timestamp, |group, record| {
            group.replay(record, timestamp);
        })
    }

    /// Ends the replay and starts serving requests. `topics` must be complete: offsets of other
    /// topics are removed, because those topics were deleted while no coordinator was active.
    ///
    /// # Panics
    /// If called twice.
    pub fn loaded(
        &mut self,
        now: impl Into<Now>,
        topics: Arc<TopicsImage>,
        effects: &mut Vec<Effect>,
    ) {
        let now = now.into();
        assert_eq!(self.phase, Phase::Replaying, "the log is loaded once");
        self.phase = Phase::Serving;
        self.topics = topics;
        self.share_step_all(now, effects, ShareGroup::loaded);
        for name in self.names() {
            self.with_group(now, &name, effects, |group, context| {
                let topics = context.topics;
                group.delete_topic_offsets(context, |topic| !topics.by_name.contains_key(topic));
                group.members.loaded(context);
            });
        }
        self.request_tick(now, effects);
    }

    /// Handles one input.
    ///
    /// # Panics
    /// If called before [`Coordinator::loaded`], or after a failed write. The caller must then
    /// create a new coordinator.
    pub fn handle(&mut self, now: impl Into<Now>, input: Input, effects: &mut Vec<Effect>) {
        let now = now.into();
        assert_eq!(
            self.phase,
            Phase::Serving,
            "inputs must arrive after the log is loaded, and never after a failed write"
        );
        match input {
            Input::Request {
                ticket,
                client,
                request,
            } => self.request(now, ticket, client, request, effects),
            Input::Withdrawn(ticket) => self.withdrawn(now, ticket, effects),
            Input::ReleaseHeartbeat(ticket) => self.release_heartbeat(now, ticket, effects),
            Input::Written(write) => self.responses.written(write, effects),
            Input::WriteFailed(_, code) => {
                self.phase = Phase::Failed;
                self.responses.fail_all(code_of_failed_write(code), effects);
                return;
            }
            Input::Topics(topics) => self.topics_changed(now, topics, effects),
            Input::Tick => self.tick(now, effects),
        }
        self.request_tick(now, effects);
    }

    /// Lists the groups, including changes that are not durable yet.
    #[must_use]
    pub fn list(&self) -> Vec<crate::ListedGroup> {
        let list = self.groups.values().map(Group::list);
        list.chain(self.share.list()).collect()
    }

    /// Returns the whole durable state as batches, including all requested writes. Once the batches
    /// are in the log after those writes, earlier records are obsolete. Every record repeats
    /// existing state, so a partial snapshot is harmless. Batches may be split, but their kind and
    /// order must be kept.
    ///
    /// A pending transactional offset precedes a committed offset that superseded it, and follows
    /// one that it will replace.
    #[must_use]
    pub fn snapshot(&self) -> Vec<LogBatch> {
        let mut records = Vec::new();
        for group in self.groups.values() {
            group.snapshot(&mut records);
        }
        let records = records.iter().map(GroupRecord::encode);
        let records: Vec<_> = records.chain(self.share.records()).collect();
        let records = (!records.is_empty()).then_some(LogBatch::Records(records));
        if is_planted(Planted::PendingNotInSnapshot) {
            return records.into_iter().collect();
        }
        let superseded = self.pending_batches(PendingEffect::Superseded);
        let effective = self.pending_batches(PendingEffect::Effective);
        superseded.chain(records).chain(effective).collect()
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn groups(&self) -> usize {
        self.groups.len() + self.share.groups.len()
    }

    /// Returns all committed offsets, ordered by group, topic and partition. Includes offsets that
    /// are not yet durable, but not those of open transactions.
    pub fn committed(&self) -> impl Iterator<Item = GroupOffset<'_>> {
        self.groups.values().flat_map(|group| {
            group
                .offsets
                .iter()
                .map(|(topic, partition, value)| GroupOffset {
                    group: &group.name,
                    topic,
                    partition,
                    committed: &value.committed,
                })
        })
    }

    fn request(
        &mut self,
        now: Now,
        ticket: Ticket,
        client: Client,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let name = request.group().to_owned();
        self.responses.open(ticket, &name);
        if let Err(code) = request.check(&self.settings) {
            self.responses
                .respond_when_durable(&name, ticket, Response::failed(code), effects);
            return;
        }
        let group_exists = |coordinator: &Self| coordinator.groups.contains_key(&name);
        match request {
            Request::ShareHeartbeat(_) | Request::Share { .. } => {
                self.share_request(now, &name, ticket, client, request, effects)
            }
            // As in Kafka, a share group returns no offsets and no error.
            Request::FetchOffsets(fetch) => self.fetch(ticket, &fetch, effects),
            _ if self.share.groups.contains_key(&name) => {
                self.share_request(now, &name, ticket, client, request, effects)
            }
            Request::Join(join) => self.join(now, ticket, client, join, effects),
            Request::StreamsHeartbeat(heartbeat) => {
                self.streams_heartbeat(now, ticket, client, *heartbeat, effects);
            }
            Request::Leave(leave) => self.leave(now, ticket, &leave, effects),
            Request::Commit(commit) => self.commit(now, ticket, commit, None, effects),
            Request::CopyOffsets { commit, since } => {
                self.commit(now, ticket, commit, Some(since), effects);
            }
            Request::CommitInTransaction(commit) => {
                self.commit_in_transaction(now, ticket, commit, effects);
            }
            Request::EndTransaction { marker, flow } => {
                self.end_transaction(ticket, marker, flow, effects);
            }
            Request::ConsumerHeartbeat(heartbeat) => {
                self.consumer_heartbeat(now, ticket, &client, &heartbeat, effects);
            }
            Request::List => {
                let list = self.list();
                self.responses
                    .respond_after_all(ticket, Response::Listed(list), effects);
            }
            Request::Sync(_) | Request::Heartbeat(_) if !group_exists(self) => {
                self.fail(&name, ticket, ErrorCode::UnknownMemberId, effects);
            }
            _ if !group_exists(self) => {
                self.fail(&name, ticket, ErrorCode::GroupIdNotFound, effects);
            }
            Request::Sync(sync) => self.with_group(now, &name, effects, |group, context| {
                group.members.sync(context, ticket, sync);
            }),
            Request::Heartbeat(heartbeat) => {
                self.with_group(now, &name, effects, |group, context| {
                    group.members.heartbeat(context, ticket, &heartbeat);
                })
            }
            Request::DescribeStreams { .. } => self.describe_streams(&name, ticket, effects),
            Request::DeleteOffsets { partitions, .. } => {
                self.with_group(now, &name, effects, |group, context| {
                    match group.delete_offsets(context, partitions) {
                        Ok(results) => {
                            context.respond_when_durable(ticket, Response::OffsetsDeleted(results))
                        }
                        Err(failure) => {
                            context.respond_when_durable(ticket, Response::Failed(failure))
                        }
                    }
                });
            }
            Request::Delete { .. } => self.with_group(now, &name, effects, |group, context| {
                match group.delete(context) {
                    Ok(()) => context.respond_when_durable(ticket, Response::Done),
                    Err(failure) => context.respond_when_durable(ticket, Response::Failed(failure)),
                }
            }),
            Request::Describe { required_type, .. } => {
                self.with_group(now, &name, effects, |group, context| {
                    match required_type
                        .is_none_or(|required_type| required_type == group.members.group_type())
                    {
                        true => context.respond_when_durable(
                            ticket,
                            Response::Described(group.members.describe(context)),
                        ),
                        false => context.fail(ticket, ErrorCode::GroupIdNotFound),
                    }
                })
            }
        }
    }

    fn join(
        &mut self,
        now: Now,
        ticket: Ticket,
        client: Client,
        join: JoinGroup,
        effects: &mut Vec<Effect>,
    ) {
        let name = join.group.clone();
        let exists = self.groups.contains_key(&name);
        if !exists && !join.member.is_empty() {
            return self.fail(&name, ticket, ErrorCode::UnknownMemberId, effects);
        }
        if !self.create(now, &name) {
            return self.fail(&name, ticket, ErrorCode::CoordinatorNotAvailable, effects);
        }
        let join = join.with_distinct_protocols();
        self.with_group(now, &name, effects, |group, context| {
            group.members.join(context, ticket, client, join);
        });
    }

    fn consumer_heartbeat(
        &mut self,
        now: Now,
        ticket: Ticket,
        client: &Client,
        heartbeat: &ConsumerHeartbeat,
        effects: &mut Vec<Effect>,
    ) {
        let name = &heartbeat.group;
        if heartbeat.member_epoch != JOIN_EPOCH && !self.groups.contains_key(name) {
            return self.fail(name, ticket, ErrorCode::GroupIdNotFound, effects);
        }
        if !self.create(now, name) {
            return self.fail(name, ticket, ErrorCode::CoordinatorNotAvailable, effects);
        }
        self.with_group(now, name, effects, |group, context| {
            group
                .members
                .consumer_heartbeat(context, ticket, client, heartbeat);
        });
    }

    fn leave(&mut self, now: Now, ticket: Ticket, leave: &LeaveGroup, effects: &mut Vec<Effect>) {
        if !self.groups.contains_key(&leave.group) {
            let results = vec![ErrorCode::UnknownMemberId; leave.members.len()];
            let response = Response::Left(results);
            return self
                .responses
                .respond_when_durable(&leave.group, ticket, response, effects);
        }
        self.with_group(now, &leave.group, effects, |group, context| {
            group.members.leave(context, ticket, leave);
        });
    }

    fn commit(
        &mut self,
        now: Now,
        ticket: Ticket,
        commit: CommitOffset,
        copied_since: Option<Timestamp>,
        effects: &mut Vec<Effect>,
    ) {
        let name = commit.group.clone();
        if let Err(code) = self.create_for_commit(now, &commit) {
            return self.fail(&name, ticket, code, effects);
        }
        self.with_group(now, &name, effects, |group, context| {
            match group.commit(context, commit, copied_since) {
                Ok(results) => context.respond_when_durable(ticket, Response::Committed(results)),
                Err(failure) => context.respond_when_durable(ticket, Response::Failed(failure)),
            }
        });
    }

    fn fetch(&mut self, ticket: Ticket, fetch: &FetchOffsets, effects: &mut Vec<Effect>) {
        let group = self.groups.get(&fetch.group);
        let response = match group.map(|group| group.members.check_fetch(fetch)) {
            Some(Err(failure)) => Response::Failed(failure),
            Some(Ok(())) | None => Response::Offsets(offsets(group, fetch)),
        };
        self.responses
            .respond_when_durable(&fetch.group, ticket, response, effects);
    }

    fn withdrawn(&mut self, now: Now, ticket: Ticket, effects: &mut Vec<Effect>) {
        if let Some(name) = self.responses.withdraw(ticket) {
            self.with_group(now, &name, effects, |group, context| {
                group.members.withdrawn(context, ticket);
            });
        }
    }

    fn release_heartbeat(&mut self, now: Now, ticket: Ticket, effects: &mut Vec<Effect>) {
        if let Some(name) = self.responses.pending_group(ticket) {
            self.with_group(now, &name, effects, |group, context| {
                group.members.release_heartbeat(context, ticket);
            });
        }
    }

    fn topics_changed(&mut self, now: Now, topics: Arc<TopicsImage>, effects: &mut Vec<Effect>) {
        let before = std::mem::replace(&mut self.topics, topics);
        let after = Arc::clone(&self.topics);
        let id = |image: &TopicsImage, topic: &str| image.by_name.get(topic).map(|topic| topic.id);
        let changed = before.by_name.difference(&after.by_name).into_iter();
        let deleted: BTreeSet<&str> = changed
            .map(String::as_str)
            .filter(|topic| id(&before, topic) != id(&after, topic))
            .collect();
        let is_deleted = |topic: &str| deleted.contains(topic);
        let has_deletions = !deleted.is_empty();
        let new = after.by_name.difference(&before.by_name);
        // In classic groups, the members assign the partitions.
        let affected = self.groups.values();
        let affected = affected.filter(|group| {
            group.members.group_type() != GroupType::Classic
                || (has_deletions && group.offsets.topics().any(is_deleted))
        });
        let names: Vec<String> = affected.map(|group| group.name.clone()).collect();
        for name in names {
            self.with_group(now, &name, effects, |group, context| {
                if has_deletions {
                    group.delete_topic_offsets(context, is_deleted);
                }
                group.members.topics_changed(context, &new);
            });
        }
        self.share_topics_changed(now, &new, effects);
    }

    fn tick(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.wake_at.is_some_and(|at| at <= now.monotonic) {
            self.wake_at = None;
        }
        while let Some(name) = self.deadlines.pop_due(now.monotonic) {
            self.share_step(now, &name, effects, ShareGroup::tick);
            self.with_group(now, &name, effects, |group, context| {
                group.members.tick(context)
            });
        }
        if self.expiry_due.is_some_and(|due| due <= now.monotonic) {
            self.expiry_due = None;
            for name in self.names() {
                self.with_group(now, &name, effects, |group, context| {
                    group.expire(context, now.expiry);
                });
            }
        }
    }

    /// Runs `step` on a group, then emits its records and responses.
    fn with_group(
        &mut self,
        now: Now,
        name: &str,
        effects: &mut Vec<Effect>,
        step: impl FnOnce(&mut Group, &mut GroupContext<'_>),
    ) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        let mut context = GroupContext {
            now: now.monotonic,
            wall: now.wall,
            settings: self.group_settings.get(name).unwrap_or(&self.settings),
            topics: &self.topics,
            ids: &mut self.ids,
            records: Vec::new(),
            transaction: None,
            responses: Vec::new(),
        };
        step(group, &mut context);
        let GroupContext {
            records,
            transaction,
            responses,
            ..
        } = context;
        match group.members.next_deadline() {
            Some(due) => self.deadlines.set(name.to_owned(), due),
            None => self.deadlines.cancel(&name.to_owned()),
        }
        self.remove_if_empty(name);
        if !records.is_empty() {
            let records = records.iter().map(GroupRecord::encode).collect();
            let batch = match transaction {
                Some(producer) => producer.batch(records),
                None => LogBatch::Records(records),
            };
            self.responses.append(name, batch, effects);
        }
        for (ticket, response) in responses {
            self.responses
                .respond_when_durable(name, ticket, response, effects);
        }
    }

    fn fail(&mut self, name: &str, ticket: Ticket, code: ErrorCode, effects: &mut Vec<Effect>) {
        let response = Response::failed(code);
        self.responses
            .respond_when_durable(name, ticket, response, effects);
    }

    /// Decodes a record and applies it to its group.
    fn replay_with(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        timestamp: Timestamp,
        apply: impl FnOnce(&mut Group, GroupRecord),
    ) -> Result<(), RecordError> {
        self.assert_replaying();
        let record = match GroupRecord::decode(key, value) {
            Ok(record) => record,
            Err(RecordError::UnknownKind(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        let name = record.group().to_owned();
        let group = self.groups.entry(name.clone());
        apply(
            group.or_insert_with(|| Group::new(&name, timestamp)),
            record,
        );
        self.remove_if_empty(&name);
        Ok(())
    }

    fn assert_replaying(&self) {
        assert_eq!(self.phase, Phase::Replaying, "the log is replayed first");
    }

    /// Updates the transaction index after a group changed, and drops the group if it has no state.
    fn remove_if_empty(&mut self, name: &str) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        self.transactions.update(name, &mut group.offsets.pending);
        if group.has_no_state() {
            self.groups.remove(name);
            self.deadlines.cancel(&name.to_owned());
        }
    }

    /// Creates the group if it does not exist and the commit is from a non-member.
    fn create_for_commit(&mut self, now: Now, commit: &CommitOffset) -> Result<(), ErrorCode> {
        if commit.generation_or_epoch >= 0 && !self.groups.contains_key(&commit.group) {
            return Err(ErrorCode::IllegalGeneration);
        }
        match self.create(now, &commit.group) {
            true => Ok(()),
            false => Err(ErrorCode::CoordinatorNotAvailable),
        }
    }

    /// Creates the group if it does not exist. Returns false if that would exceed the group limit.
    fn create(&mut self, now: Now, name: &str) -> bool {
        let max = usize::try_from(self.settings.max_groups).unwrap_or(usize::MAX);
        if !self.groups.contains_key(name) {
            if self.groups() >= max {
                return false;
            }
            self.groups
                .insert(name.to_owned(), Group::new(name, now.wall));
        }
        true
    }

    fn names(&self) -> Vec<String> {
        self.groups.keys().cloned().collect()
    }

    /// Requests a tick at the nearest deadline, unless an earlier tick is pending.
    fn request_tick(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.groups.is_empty() {
            self.expiry_due = None;
        } else if self.expiry_due.is_none() {
            let retention_ms =
                i64::try_from(self.settings.offsets_retention_ms).unwrap_or(i64::MAX);
            let interval_ms = EXPIRY_CHECK_INTERVAL_MS.min(retention_ms.max(1));
            self.expiry_due = Some(after(now.monotonic, interval_ms));
        }
        let next = self
            .deadlines
            .next()
            .into_iter()
            .chain(self.expiry_due)
            .min();
        if let Some(next) = next
            && self.wake_at.is_none_or(|requested| next < requested)
        {
            self.wake_at = Some(next);
            effects.push(Effect::WakeAt(next));
        }
    }
}

/// Returns the committed offsets that `fetch` requests. The group may not exist.
fn offsets(group: Option<&Group>, fetch: &FetchOffsets) -> Vec<DescribedOffset> {
    let describe = |topic: &str, partition: u32| {
        let offsets = group.map(|group| &group.offsets);
        let is_unstable = fetch.require_stable
            && offsets.is_some_and(|offsets| offsets.pending.contains(topic, partition));
        let value = offsets.and_then(|offsets| offsets.get(topic, partition));
        DescribedOffset {
            topic: topic.to_owned(),
            partition,
            committed: value
                .filter(|_| !is_unstable)
                .map(|value| value.committed.clone()),
            error: match is_unstable {
                true => ErrorCode::UnstableOffsetCommit,
                false => ErrorCode::None,
            },
        }
    };
    if let Some(topics) = &fetch.partitions {
        let topic_partitions = topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(move |partition| (topic, *partition))
        });
        return topic_partitions
            .map(|(topic, partition)| describe(topic, partition))
            .collect();
    }
    let Some(group) = group else {
        return Vec::new();
    };
    let committed = group.offsets.iter();
    let mut keys: BTreeSet<_> = committed
        .map(|(topic, partition, _)| (topic, partition))
        .collect();
    if fetch.require_stable {
        keys.extend(group.offsets.pending.partitions());
    }
    keys.into_iter()
        .map(|(topic, partition)| describe(topic, partition))
        .collect()
}
