//! Routes inputs to share groups. They have no committed offsets and never change their type, so
//! they are kept apart from the other groups, with which they share only the namespace.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{ErrorCode, LeaderEpoch, Now, Offset};

use super::Coordinator;
use crate::consumer::JOIN_EPOCH;
use crate::share::{
    MAX_SHARE_GROUP_ID_LEN, Placement, ShareContext, ShareGroup, ShareOperation, ShareRecord,
    failure,
};
use crate::{
    Client, Effect, Failure, GroupType, ListedGroup, LogBatch, Record, Request, Response, Ticket,
};

/// The size at which the records of a step continue in another write.
const WRITE_LEN: usize = 256 << 10;

/// The weight of the leader epoch in a state epoch. It keeps state epochs increasing when an
/// unclean election has shortened the coordinator's log.
const LEADER_EPOCH_SHIFT: u32 = 36;

/// The share groups of a coordinator.
pub(super) struct ShareGroups {
    pub(super) groups: BTreeMap<String, ShareGroup>,
    placement: Box<Placement>,
    /// The next state epoch. It starts from the log's end offset and grows only in steps that write
    /// a record, so the next coordinator starts above every epoch that became durable.
    state_epoch: u64,
}

impl Default for ShareGroups {
    fn default() -> Self {
        Self {
            groups: BTreeMap::new(),
            placement: Box::new(|_| None),
            state_epoch: 1,
        }
    }
}

impl ShareGroups {
    pub(super) fn replay(&mut self, name: &str, record: ShareRecord) {
        let group = self.groups.entry(name.to_owned()).or_default();
        group.replay(record);
        if group.has_no_state() {
            self.groups.remove(name);
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        self.groups
            .iter()
            .flat_map(|(name, group)| group.records().map(|record| record.encode(name)))
    }

    pub(super) fn list(&self) -> impl Iterator<Item = ListedGroup> {
        self.groups.iter().map(|(name, group)| group.list(name))
    }
}

impl Coordinator {
    /// Sets the lookup with which share groups keep a member's partitions on one broker and shard.
    pub fn set_placement(&mut self, placement: Box<Placement>) {
        self.share.placement = placement;
    }

    /// Reports the leader epoch and end offset of the replayed log, from which share groups derive
    /// their state epochs. Call it before [`Coordinator::loaded`].
    pub fn replayed_to(&mut self, epoch: LeaderEpoch, end: Offset) {
        self.share.state_epoch = (u64::from(epoch.0) << LEADER_EPOCH_SHIFT) + end.0 + 1;
    }

    /// Handles a request that names a share group or applies only to share groups.
    pub(super) fn share_request(
        &mut self,
        now: Now,
        name: &str,
        ticket: Ticket,
        client: Client,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        if let Err(failure) = self.find_or_create_share_group(name, &request) {
            return self.responses.respond_when_durable(
                name,
                ticket,
                Response::Failed(failure),
                effects,
            );
        }
        self.share_step(now, name, effects, |group, context| {
            let reject = |code| Err(failure(code, "the id belongs to a share group"));
            let result = match request {
                Request::ShareHeartbeat(heartbeat) => {
                    group.heartbeat(context, client, heartbeat).map(Some)
                }
                Request::Share { operation, .. } => group.operate(context, ticket, operation),
                Request::Delete { .. } => group.delete(context, ticket).map(|()| None),
                Request::Describe {
                    required_type: None | Some(GroupType::Share),
                    ..
                } => Ok(Some(Response::Described(group.describe(context, name)))),
                Request::Join(_) => reject(ErrorCode::InconsistentGroupProtocol),
                Request::Sync(_) | Request::Heartbeat(_) | Request::Leave(_) => {
                    reject(ErrorCode::UnknownMemberId)
                }
                _ => reject(ErrorCode::GroupIdNotFound),
            };
            let response = result.unwrap_or_else(|failure| Some(Response::Failed(failure)));
            context
                .responses
                .extend(response.map(|response| (ticket, response)));
        });
    }

    /// Notifies all share groups of new topic metadata, in which the named topics have changed.
    pub(super) fn share_topics_changed(
        &mut self,
        now: Now,
        changed: &[&String],
        effects: &mut Vec<Effect>,
    ) {
        if !self.share.groups.is_empty() {
            let changed: BTreeSet<_> = changed.iter().copied().collect();
            self.share_step_all(now, effects, |group, context| {
                group.topics_changed(context, |name| changed.contains(name))
            });
        }
    }

    pub(super) fn share_step_all(
        &mut self,
        now: Now,
        effects: &mut Vec<Effect>,
        step: impl Fn(&mut ShareGroup, &mut ShareContext<'_>),
    ) {
        let names: Vec<_> = self.share.groups.keys().cloned().collect();
        for name in names {
            self.share_step(now, &name, effects, &step);
        }
    }

    /// Runs `step` on a share group, if it exists, then emits its records and responses.
    pub(super) fn share_step(
        &mut self,
        now: Now,
        name: &str,
        effects: &mut Vec<Effect>,
        step: impl FnOnce(&mut ShareGroup, &mut ShareContext<'_>),
    ) {
        let Some(group) = self.share.groups.get_mut(name) else {
            return;
        };
        let mut context = ShareContext {
            now: now.monotonic,
            wall: now.wall,
            settings: &self
                .group_settings
                .get(name)
                .unwrap_or(&self.settings)
                .share,
            topics: &self.topics,
            placement: &*self.share.placement,
            state_epoch: self.share.state_epoch,
            records: Vec::new(),
            responses: Vec::new(),
        };
        step(group, &mut context);
        let starts_sending = group.finish_step(&mut context);
        let ShareContext {
            records, responses, ..
        } = context;
        match group.next_deadline() {
            Some(due) => self.deadlines.set(name.to_owned(), due),
            None => self.deadlines.cancel(&name.to_owned()),
        }
        if group.has_no_state() {
            self.share.groups.remove(name);
        }
        self.share.state_epoch += u64::from(!records.is_empty());
        self.append_share_records(name, &records, effects);
        for (ticket, response) in responses {
            self.responses
                .respond_when_durable(name, ticket, response, effects);
        }
        if starts_sending {
            effects.push(Effect::SendShareChanges {
                group: name.to_owned(),
            });
        }
    }

    fn append_share_records(
        &mut self,
        name: &str,
        records: &[ShareRecord],
        effects: &mut Vec<Effect>,
    ) {
        let mut records = records.iter().map(|record| record.encode(name)).peekable();
        while records.peek().is_some() {
            let (mut batch, mut len) = (Vec::new(), 0);
            while let Some(record) = records.next_if(|_| len < WRITE_LEN) {
                len += record.key.len() + record.value.as_deref().map_or(0, <[u8]>::len);
                batch.push(record);
            }
            self.responses
                .append(name, LogBatch::Records(batch), effects);
        }
    }

    fn find_or_create_share_group(&mut self, name: &str, request: &Request) -> Result<(), Failure> {
        if self.share.groups.contains_key(name) {
            return Ok(());
        }
        if self.groups.contains_key(name) {
            return Err(failure(
                ErrorCode::GroupIdNotFound,
                "the id belongs to a group that is not a share group",
            ));
        }
        if !request.creates_share_group() {
            return Err(failure(
                ErrorCode::GroupIdNotFound,
                "the group does not exist",
            ));
        }
        if name.len() > MAX_SHARE_GROUP_ID_LEN {
            let message = format!("the group id must have at most {MAX_SHARE_GROUP_ID_LEN} bytes");
            return Err(failure(ErrorCode::InvalidGroupId, message));
        }
        if self.groups() >= self.settings.max_groups as usize {
            return Err(failure(
                ErrorCode::CoordinatorNotAvailable,
                "the coordinator has too many groups",
            ));
        }
        self.share
            .groups
            .insert(name.to_owned(), ShareGroup::default());
        Ok(())
    }
}

impl Request {
    /// Returns whether the request creates a share group if its group does not exist.
    #[must_use]
    pub const fn creates_share_group(&self) -> bool {
        match self {
            Self::ShareHeartbeat(heartbeat) => heartbeat.member_epoch == JOIN_EPOCH,
            Self::Share { operation, .. } => matches!(operation, ShareOperation::Reset(_)),
            _ => false,
        }
    }
}
