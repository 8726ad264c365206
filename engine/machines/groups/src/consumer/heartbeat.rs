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
    Joins,
    /// The member already exists.
    Stays,
    /// The member takes over the instance id of this member and replaces it.
    TakesOver(String),
}

/// A validated join or heartbeat. Applying it cannot fail.
pub(super) struct Arrival {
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
            LEAVE_STATIC_EPOCH => self.leave_for_a_while(context, request),
            _ => self.stay(context, client, request, new_member),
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
        let reads = |partition| {
            self.reads_since(member, partition)
                .is_some_and(|it| it <= epoch)
        };
        if is_earlier && !partitions.is_empty() && partitions.iter().all(reads) {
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

    fn stay(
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
        let before = self.arriving(id, &admission).cloned().unwrap_or_default();
        let details = described(&before.details, client, request);
        let regex = self.resolve_new(&details, context)?;
        let mut records = Vec::new();
        let arrival = Arrival {
            member: id.to_owned(),
            admission,
            details,
            regex,
            permissions: request.permissions.clone(),
            owned,
        };
        self.admit_and_reconcile(context, arrival, &mut records);
        if before.is_classic() {
            self.timers.clear(id, TimerKind::Join);
            self.timers.clear(id, TimerKind::Sync);
        }
        let current = &self.members[id].current;
        // A member that sends its previous epoch has missed a response.
        let missed = request.member_epoch < before.current.epoch;
        let has_changed = current.assigned != before.current.assigned;
        let response = Response::ConsumerHeartbeat {
            member: id.to_owned(),
            member_epoch: current.epoch,
            heartbeat_interval_ms: context.settings.consumer_heartbeat_interval_ms,
            assignment: (request::is_full(request) || missed || has_changed)
                .then(|| current.assigned.to_list()),
        };
        Ok(Outcome { response, records })
    }

    /// Admits the member, bumps the epoch and recomputes the target if needed, reconciles the
    /// member by one step, and sets its timers.
    pub(super) fn admit_and_reconcile(
        &mut self,
        context: &RequestContext<'_>,
        arrival: Arrival,
        records: &mut Vec<GroupRecord>,
    ) {
        let Arrival {
            member: id,
            admission,
            details,
            regex,
            permissions,
            owned,
        } = arrival;
        let before = self.arriving(&id, &admission).map(|member| &member.details);
        let resubscribes = before.is_none_or(|before| {
            before.subscribed_topics != details.subscribed_topics
                || before.subscribed_regex != details.subscribed_regex
        });
        let changed = before != Some(&details);
        if let (Some(expression), Some(topics)) = (&details.subscribed_regex, regex) {
            self.write_regex(context, expression.clone(), topics, records);
        }
        if let Admission::TakesOver(old) = &admission {
            self.replace_member(old, &id, details, records);
        } else if changed {
            let record = self.member_record(&id, details);
            self.write(records, record);
        }
        if resubscribes {
            self.drop_unused_regexes(records);
            self.raise_epoch(context.topics, records);
            self.denials.forget(&id);
        }
        let has_new_permissions = self.apply_permissions(&id, permissions, context.topics);
        if has_new_permissions && self.epoch <= self.target_epoch {
            self.raise_epoch(context.topics, records);
        }
        // The member's target may have topics that it must not get. A classic member would have to
        // join again to learn of a later assignment.
        let is_outdated = (resubscribes || has_new_permissions) && self.targets.contains_key(&id);
        if is_outdated || self.members[&id].is_classic() || context.now >= self.next_assignment_at {
            self.retarget(context, records);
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
        let nothing = Partitions::new();
        let goal = reconcile::Goal {
            epoch: self.target_epoch,
            target: self.targets.get(id).unwrap_or(&nothing),
        };
        let current = &self.members[id].current;
        let held = |topic, partition| self.held(topic, partition);
        let next = reconcile::reconcile(current, goal, owned, held);
        if next != *current {
            let record = self.current_record(id, &next);
            self.write(records, record);
            self.watch_revocation(context, id);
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
                Some(holder) if holder != id => return self.take_over(holder, id, instance),
                _ => {}
            }
        }
        match self.members.get(id) {
            Some(member) => {
                check_epoch(member, request.member_epoch, owned).map(|()| Admission::Stays)
            }
            None if joins => self.check_room(context).map(|()| Admission::Joins),
            None => Err(unknown(id)),
        }
    }

    fn take_over(&self, holder: &str, id: &str, instance: &str) -> Result<Admission, Failure> {
        let member = &self.members[holder];
        if !member.is_away() && !member.is_classic() {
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
            false => Ok(Admission::TakesOver(holder.to_owned())),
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
    pub(super) fn arriving(&self, id: &str, admission: &Admission) -> Option<&Member> {
        match admission {
            Admission::Joins => None,
            Admission::Stays => self.members.get(id),
            Admission::TakesOver(old) => self.members.get(old),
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
        Ok(left(request, records))
    }

    /// Handles a static member that leaves temporarily. Partitions pending revocation are released,
    /// and its assignment is kept until its session expires.
    fn leave_for_a_while(
        &mut self,
        context: &RequestContext<'_>,
        request: &ConsumerHeartbeat,
    ) -> Result<Outcome, Failure> {
        let id = self.identify(&request.member, request.instance.as_deref())?;
        let away = Current {
            epoch: LEAVE_STATIC_EPOCH,
            pending_revocation: Partitions::new(),
            ..self.members[&id].current.clone()
        };
        let mut records = Vec::new();
        let record = self.current_record(&id, &away);
        self.write(&mut records, record);
        self.watch_revocation(context, &id);
        for duty in [TimerKind::Join, TimerKind::Sync] {
            self.timers.clear(&id, duty);
        }
        Ok(left(request, records))
    }

    /// Validates a member id and, if given, its instance id. Returns the member id.
    pub(super) fn identify(&self, id: &str, instance: Option<&str>) -> Result<String, Failure> {
        let Some(instance) = instance else {
            return match self.members.contains_key(id) {
                true => Ok(id.to_owned()),
                false => Err(unknown(id)),
            };
        };
        match self.instances.get(instance) {
            None => Err(unknown_instance(instance)),
            Some(holder) if holder != id => Err(fenced_instance(instance)),
            Some(holder) => Ok(holder.clone()),
        }
    }

    fn check_current_epoch(&self, id: &str, epoch: i32) -> Result<(), Failure> {
        let member = self.members.get(id).ok_or_else(|| unknown(id))?;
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
    let missed = epoch == *previous_epoch && owned.is_some_and(|owned| owned.is_subset(assigned));
    match epoch == JOIN_EPOCH || epoch == *current || (epoch < *current && missed) {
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
fn described(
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

fn left(request: &ConsumerHeartbeat, records: Vec<GroupRecord>) -> Outcome {
    let response = Response::ConsumerHeartbeat {
        member: request.member.clone(),
        member_epoch: request.member_epoch,
        heartbeat_interval_ms: 0,
        assignment: None,
    };
    Outcome { response, records }
}

pub(super) fn unknown(id: &str) -> Failure {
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
