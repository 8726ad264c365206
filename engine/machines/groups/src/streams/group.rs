//! The state of a Streams group, how records and timers change it, and who may commit offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_model::{ErrorCode, Timestamp};

use super::layout::Layout;
use super::member::Member;
use super::reconcile::Ownership;
use super::{GroupMetadata, StreamsRecord, Task, Topology, failure, hash};
use crate::context::GroupContext;
use crate::deadlines::{Deadlines, after};
use crate::{
    CommitOffset, Failure, FetchOffsets, GroupRecord, GroupState, PartitionCommit, TopicsImage,
};

/// A Streams group.
#[derive(Debug, Default)]
pub(crate) struct StreamsGroup {
    pub(super) name: String,
    pub(super) metadata: GroupMetadata,
    pub(super) target_epoch: i32,
    pub(super) topology: Topology,
    pub(super) members: BTreeMap<String, Member>,
    // The remaining fields are not stored.
    /// The subtopology that reads each topic.
    readers: BTreeMap<String, Arc<str>>,
    /// A hash of the partition counts of those topics.
    partitions_hash: u64,
    pub(super) layout: Layout,
    pub(super) ownership: Ownership,
    sessions: Deadlines<String>,
    revocations: Deadlines<String>,
    /// The end of the initial rebalance delay, while it lasts.
    pub(super) delayed_until: Option<Timestamp>,
    /// The member that requested the application's shutdown.
    pub(super) shutdown_by: Option<String>,
    pub(super) endpoint_epoch: i32,
}

impl StreamsGroup {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Applies a record of this group.
    pub(crate) fn replay(&mut self, record: StreamsRecord) {
        match record {
            StreamsRecord::Group(metadata) => self.metadata = metadata.unwrap_or_default(),
            StreamsRecord::TargetEpoch(epoch) => self.target_epoch = epoch.unwrap_or(0),
            StreamsRecord::Topology(topology) => {
                self.topology = topology.unwrap_or_default();
                let subtopologies = self.topology.subtopologies.iter();
                self.readers = subtopologies
                    .flat_map(|it| it.inputs().map(|name| (name.clone(), Arc::clone(&it.id))))
                    .collect();
            }
            StreamsRecord::Member(id, Some(metadata)) => {
                self.members.entry(id.clone()).or_default();
                self.update(&id, |member| member.metadata = metadata);
            }
            StreamsRecord::Member(id, None) => {
                self.update(&id, |member| *member = Member::default());
                self.members.remove(&id);
                self.sessions.cancel(&id);
                self.revocations.cancel(&id);
            }
            StreamsRecord::Target(id, target) => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.target = target.unwrap_or_default();
                }
            }
            StreamsRecord::Current(id, current) => {
                self.update(&id, |member| member.current = current.unwrap_or_default());
            }
        }
    }

    /// Restores the state that is not stored, after the log is replayed.
    pub(crate) fn loaded(&mut self, context: &mut GroupContext<'_>) {
        self.topics_changed(context.topics);
        // A random epoch differs from the one that members have from the previous coordinator.
        self.endpoint_epoch = (hash(context.ids.uuid().bytes().map(u64::from)) >> 33) as i32;
        let ids: Vec<_> = self.members.keys().cloned().collect();
        for id in ids {
            self.renew_session(context, &id);
            self.update_revocation_deadline(context, &id);
        }
    }

    /// Resolves the topology again. If the tasks changed, the next heartbeat starts a rebalance.
    pub(crate) fn topics_changed(&mut self, topics: &TopicsImage) {
        self.layout = Layout::resolve(&self.topology, topics);
        // A source topic can grow without changing the tasks, but it changes an endpoint's partitions.
        let sources = self
            .readers
            .keys()
            .filter_map(|name| topics.by_name.get(name));
        let partitions = hash(sources.map(|topic| topic.partitions.into()));
        if std::mem::replace(&mut self.partitions_hash, partitions) != partitions {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
    }

    /// Removes the members that missed a deadline.
    pub(crate) fn tick(&mut self, context: &mut GroupContext<'_>) {
        let now = context.now;
        while let Some(id) = self
            .sessions
            .pop_due(now)
            .or_else(|| self.revocations.pop_due(now))
        {
            self.remove_member(context, &id);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.sessions
            .next()
            .into_iter()
            .chain(self.revocations.next())
            .min()
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.is_empty() && self.readers.contains_key(topic)
    }

    pub(crate) fn state(&self) -> GroupState {
        let is_reconciled = |member: &Member| member.current.is_reconciled_to(self.target_epoch);
        if self.is_empty() {
            GroupState::Empty
        } else if self.layout.problem.is_some() {
            GroupState::NotReady
        } else if self.metadata.epoch > self.target_epoch
            || !self.layout.tasks.is_empty() && self.members.values().all(|it| it.target.is_empty())
        {
            GroupState::Assigning
        } else if self.members.values().all(is_reconciled) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    /// Checks a commit's epoch. An older epoch is valid for tasks that the member has owned since
    /// then, so that a rebalance does not abort the transactions of unaffected members.
    pub(crate) fn check_commit(&self, commit: &CommitOffset) -> Result<(), Failure> {
        let epoch = commit.generation_or_epoch;
        if epoch < 0 && self.is_empty() {
            return Ok(());
        }
        let current = &self.member(&commit.member)?.current;
        let was_owned = |offset: &PartitionCommit| {
            let task = self.readers.get(&offset.topic).map(|id| Task {
                subtopology: Arc::clone(id),
                partition: offset.partition,
            });
            let since = task.and_then(|task| current.active_since.get(&task));
            since.is_some_and(|since| *since <= epoch)
        };
        match epoch == current.epoch
            || (epoch < current.epoch && commit.offsets.iter().all(was_owned))
        {
            true => Ok(()),
            false => Err(ErrorCode::StaleMemberEpoch.into()),
        }
    }

    /// Checks the epoch of a member that fetches offsets. Administrators send none.
    pub(crate) fn check_fetch(&self, fetch: &FetchOffsets) -> Result<(), Failure> {
        let (id, epoch) = (
            fetch.member.as_deref().unwrap_or_default(),
            fetch.member_epoch,
        );
        match (id.is_empty() && epoch < 0) || self.member(id)?.current.epoch == epoch {
            true => Ok(()),
            false => Err(ErrorCode::StaleMemberEpoch.into()),
        }
    }

    /// Returns the records that recreate the durable state.
    pub(crate) fn records(&self) -> impl Iterator<Item = GroupRecord> {
        let group = [
            StreamsRecord::Topology(Some(self.topology.clone())),
            StreamsRecord::Group(Some(self.metadata)),
            StreamsRecord::TargetEpoch(Some(self.target_epoch)),
        ];
        let members = self.members.iter().flat_map(|(id, member)| {
            [
                StreamsRecord::Member(id.clone(), Some(member.metadata.clone())),
                StreamsRecord::Target(id.clone(), Some(member.target.clone())),
                StreamsRecord::Current(id.clone(), Some(member.current.clone())),
            ]
        });
        group.into_iter().chain(members).map(|it| self.record(it))
    }

    /// Returns the tombstones that remove the group, which must be empty, from the log.
    pub(crate) fn tombstones(&self) -> [GroupRecord; 3] {
        assert!(self.is_empty(), "only an empty group is removed");
        [
            StreamsRecord::TargetEpoch(None),
            StreamsRecord::Topology(None),
            StreamsRecord::Group(None),
        ]
        .map(|it| self.record(it))
    }

    pub(super) fn member(&self, id: &str) -> Result<&Member, Failure> {
        let unknown = || failure(ErrorCode::UnknownMemberId, "the member is not in the group");
        self.members.get(id).ok_or_else(unknown)
    }

    /// Applies a record and queues it for the log.
    pub(super) fn write(&mut self, context: &mut GroupContext<'_>, record: StreamsRecord) {
        context.records.push(self.record(record.clone()));
        self.replay(record);
    }

    pub(super) fn bump_epoch(&mut self, context: &mut GroupContext<'_>, tasks_hash: i64) {
        let epoch = self.metadata.epoch + 1;
        self.write(
            context,
            StreamsRecord::Group(Some(GroupMetadata { epoch, tasks_hash })),
        );
    }

    pub(super) fn remove_member(&mut self, context: &mut GroupContext<'_>, id: &str) {
        self.write(context, StreamsRecord::Current(id.to_owned(), None));
        self.write(context, StreamsRecord::Target(id.to_owned(), None));
        self.write(context, StreamsRecord::Member(id.to_owned(), None));
        self.bump_epoch(context, self.metadata.tasks_hash);
        if self.is_empty() {
            self.shutdown_by = None;
            self.write(
                context,
                StreamsRecord::TargetEpoch(Some(self.metadata.epoch)),
            );
        }
    }

    pub(super) fn renew_session(&mut self, context: &GroupContext<'_>, id: &str) {
        let timeout_ms = context.settings.streams.session_timeout_ms;
        self.sessions
            .set(id.to_owned(), after(context.now, timeout_ms.into()));
    }

    /// Starts or cancels the member's deadline for revoking tasks.
    pub(super) fn update_revocation_deadline(&mut self, context: &GroupContext<'_>, id: &str) {
        let member = &self.members[id];
        let due = after(context.now, member.metadata.rebalance_timeout_ms.into());
        match member.current.revoking.is_empty() {
            true => self.revocations.cancel(&id.to_owned()),
            false => self.revocations.set(id.to_owned(), due),
        }
    }

    /// Changes a member, and updates the state that is derived from it.
    fn update(&mut self, id: &str, change: impl FnOnce(&mut Member)) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let (endpoint, assigned) = (
            member.metadata.endpoint.clone(),
            member.current.assigned.clone(),
        );
        self.ownership.remove(member);
        change(member);
        self.ownership.add(member);
        let is_reassigned = member.current.assigned != assigned;
        member.has_acknowledged &= !is_reassigned;
        if member.metadata.endpoint != endpoint || (endpoint.is_some() && is_reassigned) {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
    }

    fn record(&self, record: StreamsRecord) -> GroupRecord {
        GroupRecord::Streams {
            group: self.name.clone(),
            record: Box::new(record),
        }
    }
}
