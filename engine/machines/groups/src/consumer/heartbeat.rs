//! Handles ConsumerGroupHeartbeat: joining, reconciling and leaving.

use millrace_model::{ErrorCode, TopicId};

use super::member::empty_metadata;
use super::timers::TimerKind;
use super::{
    ConsumerGroup, Current, JOIN_EPOCH, LEAVE_EPOCH, LEAVE_STATIC_EPOCH, Member, Outcome,
    Partitions, RequestContext, failure, reconcile, request,
};
use crate::record::ConsumerMemberValue;
use crate::{Client, ConsumerHeartbeat, Failure, GroupRecord, Response, TopicPermissions};

/// How a validated member is admitted to the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The member is new.
    New,
    /// The member already exists.
    Existing,
    /// The member takes over the instance id of this member and replaces it.
    Replacement(String),
}

/// A validated join or heartbeat. Applying it cannot fail.
pub(super) struct ValidatedHeartbeat {
    pub(super) member: String,
    pub(super) admission: Admission,
    pub(super) details: ConsumerMemberValue,
    /// The topics that match the member's regular expression, if it is new to the group.
    pub(super) regex: Option<Vec<String>>,
    /// The permissions that restrict the regular expression.
    pub(super) permissions: Option<TopicPermissions>,
    /// The partitions that the member reports as owned.
    pub(super) owned: Option<Partitions>,
}

impl ConsumerGroup {
    /// Handles a heartbeat. `new_member` is the id for a member that joins without one.
    ///
    /// # Errors
    /// The same errors as in Kafka. The group is then unchanged, and may be dropped if it has no
    /// members and no epoch.
    pub fn heartbeat(
        &mut self,
        context: &RequestContext<'_>,
        client: &Client,
        request: &ConsumerHeartbeat,
        new_member: &str,
    ) -> Result<Outcome, Failure> {
        request::check(request, context.settings)?;
        match request.member_epoch {
            LEAVE_EPOCH => self.leave(context, request),
            LEAVE_STATIC_EPOCH => self.leave_temporarily(context, request),
            _ => self.join_or_heartbeat(context, client, request, new_member),
        }
    }

    /// Checks that the member may commit offsets for these partitions. An older epoch is accepted
    /// if the member has owned all of them since then (KIP-1251), so that a commit in flight during
    /// an epoch bump is not rejected.
    ///
    /// # Errors
    /// [`ErrorCode::UnknownMemberId`] or [`ErrorCode::StaleMemberEpoch`]; a classic member gets
    /// [`ErrorCode::IllegalGeneration`] instead of the latter.
    pub fn check_commit(
        &self,
        member: &str,
        epoch: i32,
        partitions: &[(TopicId, u32)],
    ) -> Result<(), Failure> {
        if epoch < 0 && self.members.is_empty() {
            return Ok(());
        }
        let current = self.members.get(member).map(|member| member.current.epoch);
        let is_earlier = epoch >= 0 && current.is_some_and(|current| epoch < current);
        let has_owned_since_epoch = |partition| {
            self.owned_since(member, partition)
                .is_some_and(|it| it <= epoch)
        };
        if is_earlier && !partitions.is_empty() && partitions.iter().all(has_owned_since_epoch) {
            return Ok(());
        }
        self.check_current_epoch(member, epoch)
    }

    /// Checks that the member may fetch offsets. A request without a member id and epoch always
    /// may.
    ///
    /// # Errors
    /// As for [`ConsumerGroup::check_commit`], but only the current epoch is accepted.
    pub fn check_fetch(&self, member: Option<&str>, epoch: i32) -> Result<(), Failure> {
        match member {
            None if epoch < 0 => Ok(()),
            member => self.check_current_epoch(member.unwrap_or_default(), epoch),
        }
    }

    fn join_or_heartbeat(
        &mut self,
        context: &RequestContext<'_>,
        client: &Client,
        request: &ConsumerHeartbeat,
        new_member: &str,
    ) -> Result<Outcome, Failure> {
        let id = match request.member.as_str() {
            "" => new_member,
            id => id,
        };
        let owned = request.owned.as_deref().map(Partitions::from_list);
        let admission = self.admit(context, id, request, owned.as_ref())?;
        let before = self
            .existing_member(id, &admission)
            .cloned()
            .unwrap_or_default();
        let details = merged_details(&before.details, client, request);
        let regex = self.resolve_new(&details, context)?;
        let mut records = Vec::new();
        let heartbeat = ValidatedHeartbeat {
            member: id.to_owned(),
            admission,
            details,
            regex,
            permissions: request.permissions.clone(),
            owned,
        };
        self.admit_and_reconcile(context, heartbeat, &mut records);
        if before.is_classic() {
            self.timers.clear(id, TimerKind::Join);
            self.timers.clear(id, TimerKind::Sync);
        }
        let current = &self.members[id].current;
        // A member that sends its previous epoch has missed a response.
        let has_missed_response = request.member_epoch < before.current.epoch;
        let has_changed = current.assigned != before.current.assigned;
        let response = Response::ConsumerHeartbeat {
            member: id.to_owned(),
            member_epoch: current.epoch,
            heartbeat_interval_ms: context.settings.consumer_heartbeat_interval_ms,
            assignment: (request::is_full(request) || has_missed_response || has_changed)
                .then(|| current.assigned.to_list()),
        };
        Ok(Outcome { response, records })
    }

    /// Admits the member, bumps the epoch and recomputes the target if needed, reconciles the
    /// member by one step, and sets its timers.
    pub(super) fn admit_and_reconcile(
        &mut self,
        context: &RequestContext<'_>,
        heartbeat: ValidatedHeartbeat,
        records: &mut Vec<GroupRecord>,
    ) {
        let ValidatedHeartbeat {
            member: id,
            admission,
            details,
            regex,
            permissions,
            owned,
        } = heartbeat;
        let before = self
            .existing_member(&id, &admission)
            .map(|member| &member.details);
        let has_new_subscription = before.is_none_or(|before| {
            before.subscribed_topics != details.subscribed_topics
                || before.subscribed_regex != details.subscribed_regex
        });
        let changed = before != Some(&details);
        if let (Some(expression), Some(topics)) = (&details.subscribed_regex, regex) {
            self.write_regex(context, expression.clone(), topics, records);
        }
        if let Admission::Replacement(old) = &admission {
            self.replace_member(old, &id, details, records);
        } else if changed {
            let record = self.member_record(&id, details);
            self.write(records, record);
        }
        if has_new_subscription {
            self.remove_unused_regexes(records);
            self.bump_epoch(context.topics, records);
            self.denials.forget(&id);
        }
        let has_new_permissions = self.apply_permissions(&id, permissions, context.topics);
        if has_new_permissions && self.epoch <= self.target_epoch {
            self.bump_epoch(context.topics, records);
        }
        // The member's target may have topics that it must not get. A classic member would have to
        // join again to learn of a later assignment.
        let is_outdated =
            (has_new_subscription || has_new_permissions) && self.targets.contains_key(&id);
        if is_outdated || self.members[&id].is_classic() || context.now >= self.next_assignment_at {
            self.update_target(context, records);
        }
        self.reconcile_member(context, &id, owned.as_ref(), records);
        self.renew_session(context, &id);
    }

    fn reconcile_member(
        &mut self,
        context: &RequestContext<'_>,
        id: &str,
        owned: Option<&Partitions>,
        records: &mut Vec<GroupRecord>,
    ) {
        let empty = Partitions::new();
        let goal = reconcile::Target {
            epoch: self.target_epoch,
            partitions: self.targets.get(id).unwrap_or(&empty),
        };
        let current = &self.members[id].current;
        let owner_count = |topic, partition| self.owner_count(topic, partition);
        let next = reconcile::reconcile(current, goal, owned, owner_count);
        if next != *current {
            let record = self.current_record(id, &next);
            self.write(records, record);
            self.update_revocation_deadline(context, id);
        }
    }

    fn admit(
        &self,
        context: &RequestContext<'_>,
        id: &str,
        request: &ConsumerHeartbeat,
        owned: Option<&Partitions>,
    ) -> Result<Admission, Failure> {
        let joins = request.member_epoch == JOIN_EPOCH;
        if let Some(instance) = &request.instance {
            match self.instances.get(instance) {
                None if !joins => return Err(unknown_instance(instance)),
                Some(holder) if holder != id && !joins => return Err(fenced_instance(instance)),
                Some(holder) if holder != id => {
                    return self.admit_replacement(holder, id, instance);
                }
                _ => {}
            }
        }
        match self.members.get(id) {
            Some(member) => {
                check_epoch(member, request.member_epoch, owned).map(|()| Admission::Existing)
            }
            None if joins => self.check_room(context).map(|()| Admission::New),
            None => Err(unknown_member(id)),
        }
    }

    fn admit_replacement(
        &self,
        holder: &str,
        id: &str,
        instance: &str,
    ) -> Result<Admission, Failure> {
        let member = &self.members[holder];
        if !member.has_left_temporarily() && !member.is_classic() {
            return Err(failure(
                ErrorCode::UnreleasedInstanceId,
                format!(
                    "instance id `{instance}` belongs to member `{holder}`, which has not left the group"
                ),
            ));
        }
        match self.members.contains_key(id) {
            true => Err(failure(
                ErrorCode::InvalidRequest,
                format!("member `{id}` already exists without instance id `{instance}`"),
            )),
            false => Ok(Admission::Replacement(holder.to_owned())),
        }
    }

    /// Checks that the group has room for another member.
    pub(super) fn check_room(&self, context: &RequestContext<'_>) -> Result<(), Failure> {
        let max = context.settings.consumer_max_size;
        match self.members.len() < max as usize {
            true => Ok(()),
            false => Err(failure(
                ErrorCode::GroupMaxSizeReached,
                format!("the group has reached its maximum size of {max} members"),
            )),
        }
    }

    /// Returns the existing state of the arriving member, if any.
    pub(super) fn existing_member(&self, id: &str, admission: &Admission) -> Option<&Member> {
        match admission {
            Admission::New => None,
            Admission::Existing => self.members.get(id),
            Admission::Replacement(old) => self.members.get(old),
        }
    }

    fn leave(
        &mut self,
        context: &RequestContext<'_>,
        request: &ConsumerHeartbeat,
    ) -> Result<Outcome, Failure> {
        let id = self.identify(&request.member, request.instance.as_deref())?;
        let mut records = Vec::new();
        self.remove_members(context, &[id], &mut records);
        Ok(leave_outcome(request, records))
    }

    /// Handles a static member that leaves temporarily. Partitions pending revocation are released,
    /// and its assignment is kept until its session expires.
    fn leave_temporarily(
        &mut self,
        context: &RequestContext<'_>,
        request: &ConsumerHeartbeat,
    ) -> Result<Outcome, Failure> {
        let id = self.identify(&request.member, request.instance.as_deref())?;
        let departed = Current {
            epoch: LEAVE_STATIC_EPOCH,
            pending_revocation: Partitions::new(),
            ..self.members[&id].current.clone()
        };
        let mut records = Vec::new();
        let record = self.current_record(&id, &departed);
        self.write(&mut records, record);
        self.update_revocation_deadline(context, &id);
        for kind in [TimerKind::Join, TimerKind::Sync] {
            self.timers.clear(&id, kind);
        }
        Ok(leave_outcome(request, records))
    }

    /// Validates a member id and, if given, its instance id. Returns the member id.
    pub(super) fn identify(&self, id: &str, instance: Option<&str>) -> Result<String, Failure> {
        let Some(instance) = instance else {
            return match self.members.contains_key(id) {
                true => Ok(id.to_owned()),
                false => Err(unknown_member(id)),
            };
        };
        match self.instances.get(instance) {
            None => Err(unknown_instance(instance)),
            Some(holder) if holder != id => Err(fenced_instance(instance)),
            Some(holder) => Ok(holder.clone()),
        }
    }

    fn check_current_epoch(&self, id: &str, epoch: i32) -> Result<(), Failure> {
        let member = self.members.get(id).ok_or_else(|| unknown_member(id))?;
        if epoch == member.current.epoch {
            return Ok(());
        }
        let code = match member.is_classic() {
            true => ErrorCode::IllegalGeneration,
            false => ErrorCode::StaleMemberEpoch,
        };
        let current = member.current.epoch;
        Err(failure(
            code,
            format!("the member's epoch is {current}, not {epoch}"),
        ))
    }
}

/// Validates the member's epoch. Epoch 0 means that it has given up all partitions. The previous
/// epoch means a missed response and is accepted if the member owns only assigned partitions.
fn check_epoch(member: &Member, epoch: i32, owned: Option<&Partitions>) -> Result<(), Failure> {
    let Current {
        epoch: current,
        previous_epoch,
        assigned,
        ..
    } = &member.current;
    let has_missed_response =
        epoch == *previous_epoch && owned.is_some_and(|owned| owned.is_subset(assigned));
    match epoch == JOIN_EPOCH || epoch == *current || (epoch < *current && has_missed_response) {
        true => Ok(()),
        false => Err(failure(
            ErrorCode::FencedMemberEpoch,
            format!(
                "the member's epoch is {current}, not {epoch}: release all partitions and rejoin"
            ),
        )),
    }
}

/// Merges the request's fields into the member's previous metadata.
fn merged_details(
    before: &ConsumerMemberValue,
    client: &Client,
    request: &ConsumerHeartbeat,
) -> ConsumerMemberValue {
    let mut names = match &request.subscribed_topics {
        Some(names) => names.clone(),
        None => before.subscribed_topics.clone(),
    };
    names.sort_unstable();
    names.dedup();
    ConsumerMemberValue {
        instance: request.instance.clone().or_else(|| before.instance.clone()),
        rack: request.rack.clone().or_else(|| before.rack.clone()),
        client: client.clone(),
        subscribed_topics: names,
        subscribed_regex: match &request.subscribed_regex {
            Some(regex) => Some(regex.clone()).filter(|regex| !regex.is_empty()),
            None => before.subscribed_regex.clone(),
        },
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => before.rebalance_timeout_ms,
            ms => ms,
        },
        assignor: request.assignor.clone().or_else(|| before.assignor.clone()),
        ..empty_metadata()
    }
}

fn leave_outcome(request: &ConsumerHeartbeat, records: Vec<GroupRecord>) -> Outcome {
    let response = Response::ConsumerHeartbeat {
        member: request.member.clone(),
        member_epoch: request.member_epoch,
        heartbeat_interval_ms: 0,
        assignment: None,
    };
    Outcome { response, records }
}

pub(super) fn unknown_member(id: &str) -> Failure {
    failure(
        ErrorCode::UnknownMemberId,
        format!("the group has no member `{id}`"),
    )
}

pub(super) fn unknown_instance(instance: &str) -> Failure {
    failure(
        ErrorCode::UnknownMemberId,
        format!("the group has no member with instance id `{instance}`"),
    )
}

pub(super) fn fenced_instance(instance: &str) -> Failure {
    failure(
        ErrorCode::FencedInstanceId,
        format!("another member has taken instance id `{instance}`"),
    )
}
