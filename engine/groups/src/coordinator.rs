//! The machine: routes inputs to groups, and what groups leave to the log and to clients.

mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_model::coordinator::code_of_failed_write;
use millrace_model::{ErrorCode, Timestamp};

use crate::answers::GroupAnswers;
use crate::consumer::JOIN_EPOCH;
use crate::context::{GroupContext, MemberIds};
use crate::deadlines::{Deadlines, after};
use crate::group::Group;
use crate::pending::{OpenTransactions, Standing};
use crate::planted::{Planted, is_planted};
use crate::{
    Client, CommitOffset, CommittedOffset, ConsumerHeartbeat, DescribedOffset, Effect,
    FetchOffsets, GroupRecord, GroupSettings, GroupType, Input, JoinGroup, LeaveGroup, LogBatch,
    OwnSettings, RecordError, Request, Response, Ticket, TopicsImage,
};

/// How often expired offsets are looked for: Kafka's `offsets.retention.check.interval.ms`. Offsets live
/// for days, so it need not be soon.
const EXPIRY_CHECK_INTERVAL_MS: i64 = 600_000;

/// The coordinator of the groups of one partition of `__consumer_offsets`.
///
/// Feed it all that the log has with [`Coordinator::replay`], [`Coordinator::replay_in_transaction`] and
/// [`Coordinator::replay_marker`], then call [`Coordinator::loaded`] once, then
/// [`Coordinator::handle`] for each input. Effects of one call are to be carried out, in order, before the next.
pub struct Coordinator {
    settings: GroupSettings,
    /// Those of groups that have some of their own.
    own_settings: BTreeMap<String, GroupSettings>,
    topics: Arc<TopicsImage>,
    ids: MemberIds,
    groups: BTreeMap<String, Group>,
    transactions: OpenTransactions,
    /// When something may be due in each group.
    deadlines: Deadlines<String>,
    /// When expired offsets are looked for next; `None` while there is no group.
    expiry_due: Option<Timestamp>,
    /// The tick that was asked for last and has not come.
    wake_at: Option<Timestamp>,
    answers: GroupAnswers,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Replaying,
    Serving,
    /// A write has failed: what is held here is not what the log holds.
    Dead,
}

/// A committed offset, as metrics of lag need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupOffset<'a> {
    /// The group.
    pub group: &'a str,
    /// The topic's name.
    pub topic: &'a str,
    /// The partition.
    pub partition: u32,
    /// How far the group has come.
    pub committed: &'a CommittedOffset,
}

impl Coordinator {
    /// A machine that has seen nothing. Members' ids follow from `seed`, which should differ from start to start.
    #[must_use]
    pub fn new(settings: GroupSettings, seed: u64) -> Self {
        Self {
            settings,
            own_settings: BTreeMap::new(),
            topics: Arc::new(TopicsImage::default()),
            ids: MemberIds::new(seed),
            groups: BTreeMap::new(),
            transactions: OpenTransactions::default(),
            deadlines: Deadlines::default(),
            expiry_due: None,
            wake_at: None,
            answers: GroupAnswers::default(),
            phase: Phase::Replaying,
        }
    }

    /// From now on these settings hold, and these groups, and no others, have some of their own. Sessions that run end when
    /// they would have: the next heartbeat begins one by the new settings.
    pub fn configure(&mut self, settings: GroupSettings, own: &BTreeMap<String, OwnSettings>) {
        self.settings = settings;
        let own = own.iter();
        self.own_settings = own
            .map(|(group, own)| (group.clone(), self.settings.with(*own)))
            .collect();
    }

    /// Applies a record of the log that is of no transaction, in the order of the log. `timestamp` is the record's.
    ///
    /// # Errors
    /// The record is damaged, or of a later version. Records of unknown kinds are passed over, as Kafka does.
    ///
    /// # Panics
    /// After [`Coordinator::loaded`].
    pub fn replay(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        timestamp: Timestamp,
    ) -> Result<(), RecordError> {
        self.replay_with(key, value, timestamp, |group, record| {
            group.replay(record, timestamp);
        })
    }

    /// The log has been replayed to its end: from now on requests are served. `topics` must be all topics that
    /// there are: offsets of others are removed, for their topics were deleted while nobody coordinated.
    ///
    /// # Panics
    /// If called twice.
    pub fn loaded(&mut self, now: Timestamp, topics: Arc<TopicsImage>, effects: &mut Vec<Effect>) {
        assert_eq!(self.phase, Phase::Replaying, "the log is loaded once");
        self.phase = Phase::Serving;
        self.topics = topics;
        for name in self.names() {
            self.context(now, &name, effects, |group, context| {
                let topics = context.topics;
                group.topics_gone(context, |topic| !topics.by_name.contains_key(topic));
                group.members.loaded(context);
            });
        }
        self.ask_for_tick(now, effects);
    }

    /// Handles one input.
    ///
    /// # Panics
    /// Before [`Coordinator::loaded`], or after a failed write: the shell has to start a new machine then.
    pub fn handle(&mut self, now: Timestamp, input: Input, effects: &mut Vec<Effect>) {
        assert_eq!(
            self.phase,
            Phase::Serving,
            "inputs come after the log is loaded, and none after a failed write"
        );
        match input {
            Input::Request {
                ticket,
                client,
                request,
            } => self.request(now, ticket, client, request, effects),
            Input::Withdrawn(ticket) => self.withdrawn(now, ticket, effects),
            Input::Hurry(ticket) => self.hurry(now, ticket, effects),
            Input::Written(write) => self.answers.written(write, effects),
            Input::WriteFailed(_, code) => {
                self.phase = Phase::Dead;
                self.answers.fail_all(code_of_failed_write(code), effects);
                return;
            }
            Input::Topics(topics) => self.topics_changed(now, topics, effects),
            Input::Tick => self.tick(now, effects),
        }
        self.ask_for_tick(now, effects);
    }

    /// The whole durable state as batches, with all writes that have been asked for: where the log has these
    /// after all of those, what is before them is not needed any more. Each record repeats what the log says already, so any
    /// part of them does no harm. A batch may be split into several of its kind; their order must stay.
    ///
    /// Offsets of open transactions come before the committed ones that have overtaken them, and behind those that they
    /// will replace.
    #[must_use]
    pub fn snapshot(&self) -> Vec<LogBatch> {
        let mut records = Vec::new();
        for group in self.groups.values() {
            group.snapshot(&mut records);
        }
        let records: Vec<_> = records.iter().map(GroupRecord::encode).collect();
        let records = (!records.is_empty()).then_some(LogBatch::Records(records));
        if is_planted(Planted::PendingNotInSnapshot) {
            return records.into_iter().collect();
        }
        let overtaken = self.pending_batches(Standing::Overtaken);
        let ahead = self.pending_batches(Standing::Ahead);
        overtaken.chain(records).chain(ahead).collect()
    }

    /// How many groups there are.
    #[must_use]
    pub fn groups(&self) -> usize {
        self.groups.len()
    }

    /// All committed offsets, in the order of groups, topics and partitions; also those that are not durable yet, but none
    /// of an open transaction.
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
        now: Timestamp,
        ticket: Ticket,
        client: Client,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let name = request.group().to_owned();
        self.answers.open(ticket, &name);
        if let Err(code) = request.check(&self.settings) {
            self.answers
                .answer(&name, ticket, Response::failed(code), effects);
            return;
        }
        let in_group = |members: &Self| members.groups.contains_key(&name);
        match request {
            Request::Join(join) => self.join(now, ticket, client, join, effects),
            Request::Leave(leave) => self.leave(now, ticket, &leave, effects),
            Request::Commit(commit) => self.commit(now, ticket, commit, effects),
            Request::CommitInTransaction(commit) => {
                self.commit_in_transaction(now, ticket, commit, effects);
            }
            Request::EndTransaction { marker, flow } => {
                self.end_transaction(ticket, marker, flow, effects);
            }
            Request::FetchOffsets(fetch) => self.fetch(ticket, &fetch, effects),
            Request::ConsumerHeartbeat(heartbeat) => {
                self.consumer_heartbeat(now, ticket, &client, &heartbeat, effects);
            }
            Request::List => {
                let list = self.groups.values().map(Group::list).collect();
                self.answers
                    .answer_after_all(ticket, Response::Listed(list), effects);
            }
            Request::Sync(_) | Request::Heartbeat(_) if !in_group(self) => {
                self.fail(&name, ticket, ErrorCode::UnknownMemberId, effects);
            }
            _ if !in_group(self) => {
                self.fail(&name, ticket, ErrorCode::GroupIdNotFound, effects);
            }
            Request::Sync(sync) => self.context(now, &name, effects, |group, context| {
                group.members.sync(context, ticket, sync);
            }),
            Request::Heartbeat(heartbeat) => self.context(now, &name, effects, |group, context| {
                group.members.heartbeat(context, ticket, &heartbeat);
            }),
            Request::DeleteOffsets { partitions, .. } => {
                self.context(now, &name, effects, |group, context| {
                    match group.delete_offsets(context, partitions) {
                        Ok(fates) => context.answer(ticket, Response::OffsetsDeleted(fates)),
                        Err(failure) => context.answer(ticket, Response::Failed(failure)),
                    }
                });
            }
            Request::Delete { .. } => {
                self.context(now, &name, effects, |group, context| {
                    match group.delete(context) {
                        Ok(()) => context.answer(ticket, Response::Done),
                        Err(failure) => context.answer(ticket, Response::Failed(failure)),
                    }
                })
            }
            Request::Describe { only, .. } => {
                self.context(now, &name, effects, |group, context| {
                    match only.is_none_or(|only| only == group.members.group_type()) {
                        true => context
                            .answer(ticket, Response::Described(group.members.describe(context))),
                        false => context.fail(ticket, ErrorCode::GroupIdNotFound),
                    }
                })
            }
        }
    }

    fn join(
        &mut self,
        now: Timestamp,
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
        self.context(now, &name, effects, |group, context| {
            group.members.join(context, ticket, client, join);
        });
    }

    fn consumer_heartbeat(
        &mut self,
        now: Timestamp,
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
        self.context(now, name, effects, |group, context| {
            group
                .members
                .consumer_heartbeat(context, ticket, client, heartbeat);
        });
    }

    fn leave(
        &mut self,
        now: Timestamp,
        ticket: Ticket,
        leave: &LeaveGroup,
        effects: &mut Vec<Effect>,
    ) {
        if !self.groups.contains_key(&leave.group) {
            let fates = vec![ErrorCode::UnknownMemberId; leave.members.len()];
            let response = Response::Left(fates);
            return self.answers.answer(&leave.group, ticket, response, effects);
        }
        self.context(now, &leave.group, effects, |group, context| {
            group.members.leave(context, ticket, leave);
        });
    }

    fn commit(
        &mut self,
        now: Timestamp,
        ticket: Ticket,
        commit: CommitOffset,
        effects: &mut Vec<Effect>,
    ) {
        let name = commit.group.clone();
        if let Err(code) = self.create_for_commit(now, &commit) {
            return self.fail(&name, ticket, code, effects);
        }
        self.context(now, &name, effects, |group, context| {
            match group.commit(context, commit) {
                Ok(fates) => context.answer(ticket, Response::Committed(fates)),
                Err(failure) => context.answer(ticket, Response::Failed(failure)),
            }
        });
    }

    fn fetch(&mut self, ticket: Ticket, fetch: &FetchOffsets, effects: &mut Vec<Effect>) {
        let group = self.groups.get(&fetch.group);
        let response = match group.map(|group| group.members.check_fetch(fetch)) {
            Some(Err(failure)) => Response::Failed(failure),
            Some(Ok(())) | None => Response::Offsets(offsets(group, fetch)),
        };
        self.answers.answer(&fetch.group, ticket, response, effects);
    }

    fn withdrawn(&mut self, now: Timestamp, ticket: Ticket, effects: &mut Vec<Effect>) {
        if let Some(name) = self.answers.withdraw(ticket) {
            self.context(now, &name, effects, |group, context| {
                group.members.withdrawn(context, ticket);
            });
        }
    }

    fn hurry(&mut self, now: Timestamp, ticket: Ticket, effects: &mut Vec<Effect>) {
        if let Some(name) = self.answers.asked(ticket) {
            self.context(now, &name, effects, |group, context| {
                group.members.hurry(context, ticket);
            });
        }
    }

    fn topics_changed(
        &mut self,
        now: Timestamp,
        topics: Arc<TopicsImage>,
        effects: &mut Vec<Effect>,
    ) {
        let before = std::mem::replace(&mut self.topics, topics);
        let after = Arc::clone(&self.topics);
        let gone = |topic: &str| {
            let id = |image: &TopicsImage| image.by_name.get(topic).map(|topic| topic.id);
            id(&before).is_some() && id(&before) != id(&after)
        };
        let replaced = before.by_name.difference(&after.by_name);
        let any_gone = replaced.iter().any(|topic| gone(topic));
        let new = after.by_name.difference(&before.by_name);
        // The broker assigns partitions only in groups of its own protocol.
        let concerned = self.groups.values();
        let concerned =
            concerned.filter(|group| any_gone || group.members.group_type() == GroupType::Consumer);
        let names: Vec<String> = concerned.map(|group| group.name.clone()).collect();
        for name in names {
            self.context(now, &name, effects, |group, context| {
                if any_gone {
                    group.topics_gone(context, gone);
                }
                group.members.topics_changed(context, &new);
            });
        }
    }

    fn tick(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if self.wake_at.is_some_and(|at| at <= now) {
            self.wake_at = None;
        }
        while let Some(name) = self.deadlines.pop_due(now) {
            self.context(now, &name, effects, |group, context| {
                group.members.tick(context)
            });
        }
        if self.expiry_due.is_some_and(|due| due <= now) {
            self.expiry_due = None;
            for name in self.names() {
                self.context(now, &name, effects, Group::expire);
            }
        }
    }

    /// Lets a group do something, and carries out what it leaves.
    fn context(
        &mut self,
        now: Timestamp,
        name: &str,
        effects: &mut Vec<Effect>,
        step: impl FnOnce(&mut Group, &mut GroupContext<'_>),
    ) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        let mut context = GroupContext {
            now,
            settings: self.own_settings.get(name).unwrap_or(&self.settings),
            topics: &self.topics,
            ids: &mut self.ids,
            records: Vec::new(),
            transaction: None,
            answers: Vec::new(),
        };
        step(group, &mut context);
        let GroupContext {
            records,
            transaction,
            answers,
            ..
        } = context;
        match group.members.next_deadline() {
            Some(due) => self.deadlines.set(name.to_owned(), due),
            None => self.deadlines.cancel(&name.to_owned()),
        }
        self.forget_if_empty(name);
        if !records.is_empty() {
            let records = records.iter().map(GroupRecord::encode).collect();
            let batch = match transaction {
                Some(producer) => producer.batch(records),
                None => LogBatch::Records(records),
            };
            self.answers.append(name, batch, effects);
        }
        for (ticket, response) in answers {
            self.answers.answer(name, ticket, response, effects);
        }
    }

    fn fail(&mut self, name: &str, ticket: Ticket, code: ErrorCode, effects: &mut Vec<Effect>) {
        let response = Response::failed(code);
        self.answers.answer(name, ticket, response, effects);
    }

    /// Applies what a record says to its group.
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
        self.forget_if_empty(&name);
        Ok(())
    }

    fn assert_replaying(&self) {
        assert_eq!(self.phase, Phase::Replaying, "the log is replayed first");
    }

    /// A group may have changed: forgets it where nothing is left of it.
    fn forget_if_empty(&mut self, name: &str) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        self.transactions.note(name, &mut group.offsets.pending);
        if group.is_vacuous() {
            self.groups.remove(name);
            self.deadlines.cancel(&name.to_owned());
        }
    }

    /// Whoever commits from outside makes the group where it is not there.
    fn create_for_commit(
        &mut self,
        now: Timestamp,
        commit: &CommitOffset,
    ) -> Result<(), ErrorCode> {
        if commit.generation_or_epoch >= 0 && !self.groups.contains_key(&commit.group) {
            return Err(ErrorCode::IllegalGeneration);
        }
        match self.create(now, &commit.group) {
            true => Ok(()),
            false => Err(ErrorCode::CoordinatorNotAvailable),
        }
    }

    /// Makes the group where it is not there. Refuses where there are as many as there may be.
    fn create(&mut self, now: Timestamp, name: &str) -> bool {
        let max = usize::try_from(self.settings.max_groups).unwrap_or(usize::MAX);
        if !self.groups.contains_key(name) {
            if self.groups.len() >= max {
                return false;
            }
            self.groups.insert(name.to_owned(), Group::new(name, now));
        }
        true
    }

    fn names(&self) -> Vec<String> {
        self.groups.keys().cloned().collect()
    }

    /// Asks for a tick at the nearest deadline, where that is before the one asked for.
    fn ask_for_tick(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if self.groups.is_empty() {
            self.expiry_due = None;
        } else if self.expiry_due.is_none() {
            let retention_ms =
                i64::try_from(self.settings.offsets_retention_ms).unwrap_or(i64::MAX);
            let interval_ms = EXPIRY_CHECK_INTERVAL_MS.min(retention_ms.max(1));
            self.expiry_due = Some(after(now, interval_ms));
        }
        let next = self
            .deadlines
            .next()
            .into_iter()
            .chain(self.expiry_due)
            .min();
        if let Some(next) = next
            && self.wake_at.is_none_or(|asked| next < asked)
        {
            self.wake_at = Some(next);
            effects.push(Effect::WakeAt(next));
        }
    }
}

/// What the group, if there is one, has committed of what is asked for.
fn offsets(group: Option<&Group>, fetch: &FetchOffsets) -> Vec<DescribedOffset> {
    let describe = |topic: &str, partition: u32| {
        let offsets = group.map(|group| &group.offsets);
        let is_unstable = fetch.require_stable
            && offsets.is_some_and(|offsets| offsets.pending.has(topic, partition));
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
        let each = topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(move |partition| (topic, *partition))
        });
        return each
            .map(|(topic, partition)| describe(topic, partition))
            .collect();
    }
    let Some(group) = group else {
        return Vec::new();
    };
    let committed = group.offsets.iter();
    let mut all: BTreeSet<_> = committed
        .map(|(topic, partition, _)| (topic, partition))
        .collect();
    if fetch.require_stable {
        all.extend(group.offsets.pending.partitions());
    }
    all.into_iter()
        .map(|(topic, partition)| describe(topic, partition))
        .collect()
}
