//! Classic members in a consumer-protocol group, during an application's migration. They have no
//! leader: the broker assigns, and the member epoch serves as the generation.
//!
//! JoinGroup takes the role of ConsumerGroupHeartbeat. A member learns of revocations from its sync
//! response and rejoins after revoking. Its heartbeat response indicates when it must rejoin.

use bytes::Bytes;
use millrace_model::ErrorCode;

use super::describe::PROTOCOL_TYPE;
use super::heartbeat::{
    Admission, ValidatedHeartbeat, fenced_instance, unknown_instance, unknown_member,
};
use super::limits::MAX_ID_LEN;
use super::member::empty_metadata;
use super::timers::TimerKind;
use super::{
    ConsumerGroup, ConsumerProtocolAssignment, ConsumerProtocolSubscription, Member, Outcome,
    Partitions, RequestContext, failure,
};
use crate::record::{ClassicWithinConsumer, ConsumerMemberValue, MemberState};
use crate::{
    Client, Failure, Heartbeat, JoinGroup, JoinedGroup, LeaveGroup, LeavingMember, Response,
    SyncGroup, TopicsImage,
};

impl ConsumerGroup {
    /// Handles a JoinGroup. `new_member` is the id for a member that has none. The caller checks
    /// the bounds of the session timeout.
    ///
    /// # Errors
    /// The same errors as in Kafka. The group is then unchanged.
    pub fn join_classic(
        &mut self,
        context: &RequestContext<'_>,
        client: &Client,
        request: &JoinGroup,
        new_member: &str,
    ) -> Result<Outcome, Failure> {
        let is_new = request.member.is_empty();
        let id = match is_new {
            true => new_member,
            false => &request.member,
        };
        let admission = self.admit_classic(context, id, request)?;
        self.check_protocols(request, &admission)?;
        let metadata = request.protocols.first().map(|(_, metadata)| metadata);
        let metadata = metadata
            .ok_or_else(|| inconsistent_protocol("a consumer must list at least one assignor"))?;
        let subscription = ConsumerProtocolSubscription::decode(metadata)
            .map_err(|error| inconsistent_protocol(&error.to_string()))?;
        if admission == Admission::New && !is_new && !subscription.owned.is_empty() {
            // The member was removed without noticing, and its partitions may have been reassigned.
            return Err(unknown_member(id));
        }
        if is_new && request.needs_member_id && request.instance.is_none() {
            return Ok(Outcome {
                response: Response::MemberIdRequired {
                    member: id.to_owned(),
                },
                records: Vec::new(),
            });
        }
        let before = self.existing_member(id, &admission);
        let details = member_details(before, client, request, &subscription);
        let mut records = Vec::new();
        let heartbeat = ValidatedHeartbeat {
            member: id.to_owned(),
            admission,
            details,
            regex: None,
            permissions: None,
            owned: Some(by_id(&subscription.owned, context.topics)),
        };
        self.admit_and_reconcile(context, heartbeat, &mut records);
        self.timers.clear(id, TimerKind::Join);
        let sync_deadline = context.after(i64::from(request.rebalance_timeout_ms));
        self.timers.set(id, TimerKind::Sync, sync_deadline);
        let response = Response::Joined(JoinedGroup {
            generation: self.members[id].current.epoch,
            protocol_type: Some(PROTOCOL_TYPE.to_owned()),
            protocol_name: request.protocols.first().map(|(name, _)| name.clone()),
            leader: String::new(),
            skip_assignment: false,
            member: id.to_owned(),
            members: Vec::new(),
        });
        Ok(Outcome { response, records })
    }

    /// Handles a SyncGroup and returns the member's current assignment.
    ///
    /// # Errors
    /// As in Kafka: the member is unknown or fenced, its generation or protocol is wrong, or it
    /// must rejoin.
    pub fn sync_classic(
        &mut self,
        context: &RequestContext<'_>,
        request: &SyncGroup,
    ) -> Result<Response, Failure> {
        let id = self.identify(&request.member, request.instance.as_deref())?;
        let (member, classic) = self.classic(&id, request.generation)?;
        let protocol = classic.protocols.first();
        let is_consistent = |sent: &Option<String>, expected: Option<&str>| {
            sent.as_deref().is_none_or(|sent| Some(sent) == expected)
        };
        if !is_consistent(&request.protocol_type, Some(PROTOCOL_TYPE))
            || !is_consistent(
                &request.protocol_name,
                protocol.map(|(name, _)| name.as_str()),
            )
        {
            return Err(inconsistent_protocol(
                "the protocol does not match the JoinGroup response",
            ));
        }
        // A member that is revoking partitions rejoins by itself afterwards.
        if self.epoch > member.current.epoch
            && member.current.state != MemberState::UnrevokedPartitions
        {
            self.await_join(context, &id);
            return Err(failure(
                ErrorCode::RebalanceInProgress,
                "the group is rebalancing; rejoin it",
            ));
        }
        let assignment = assignment_blob(member, context.topics);
        self.timers.clear(&id, TimerKind::Sync);
        self.renew_session(context, &id);
        Ok(Response::Synced {
            protocol_type: request.protocol_type.clone(),
            protocol_name: request.protocol_name.clone(),
            assignment,
        })
    }

    /// Handles a classic Heartbeat.
    ///
    /// # Errors
    /// [`ErrorCode::RebalanceInProgress`] if the member must rejoin because there is a new target,
    /// it must revoke partitions, or the partitions it waits for are free. Otherwise as in Kafka.
    pub fn heartbeat_classic(
        &mut self,
        context: &RequestContext<'_>,
        request: &Heartbeat,
    ) -> Result<Response, Failure> {
        let id = self.identify(&request.member, request.instance.as_deref())?;
        let (member, _) = self.classic(&id, request.generation)?;
        let must_join = self.epoch > member.current.epoch
            || match member.current.state {
                MemberState::Stable => false,
                MemberState::UnrevokedPartitions => true,
                MemberState::UnreleasedPartitions => !self.waits_for_others(&id, member),
            };
        self.renew_session(context, &id);
        if must_join {
            self.await_join(context, &id);
            return Err(failure(
                ErrorCode::RebalanceInProgress,
                "the group is rebalancing; rejoin it",
            ));
        }
        Ok(Response::Done)
    }

    /// Handles a LeaveGroup for members of either protocol, because administrators also use it to
    /// remove members.
    pub fn leave_group(&mut self, context: &RequestContext<'_>, request: &LeaveGroup) -> Outcome {
        let mut results = Vec::new();
        let mut leaving = Vec::new();
        for member in &request.members {
            match self.identify_leaving(member) {
                Ok(id) if leaving.contains(&id) => results.push(ErrorCode::UnknownMemberId),
                Ok(id) => {
                    leaving.push(id);
                    results.push(ErrorCode::None);
                }
                Err(failure) => results.push(failure.code),
            }
        }
        let mut records = Vec::new();
        self.remove_members(context, &leaving, &mut records);
        Outcome {
            response: Response::Left(results),
            records,
        }
    }

    fn admit_classic(
        &self,
        context: &RequestContext<'_>,
        id: &str,
        request: &JoinGroup,
    ) -> Result<Admission, Failure> {
        let ids = [Some(&request.member), request.instance.as_ref()];
        if ids.into_iter().flatten().any(|id| id.len() > MAX_ID_LEN) {
            return Err(failure(
                ErrorCode::InvalidRequest,
                format!("member ids and instance ids may have at most {MAX_ID_LEN} bytes"),
            ));
        }
        let is_new = request.member.is_empty();
        if let Some(instance) = &request.instance {
            match self.instances.get(instance) {
                Some(holder) if is_new => return Ok(Admission::Replacement(holder.clone())),
                Some(holder) if holder != id => return Err(fenced_instance(instance)),
                None if !is_new => return Err(unknown_instance(instance)),
                _ => {}
            }
        }
        match self.members.contains_key(id) {
            true => Ok(Admission::Existing),
            false => self.check_room(context).map(|()| Admission::New),
        }
    }

    /// Checks that all classic members share an assignor, which a later downgrade requires.
    fn check_protocols(&self, request: &JoinGroup, admission: &Admission) -> Result<(), Failure> {
        let replaced = match admission {
            Admission::Replacement(old) => Some(old.as_str()),
            Admission::Existing => Some(request.member.as_str()),
            Admission::New => None,
        };
        let others = || {
            let others = self.members.iter();
            let others = others.filter(|(id, _)| Some(id.as_str()) != replaced);
            others.filter_map(|(_, member)| member.details.classic.as_ref())
        };
        let supports = |classic: &ClassicWithinConsumer, name: &String| {
            classic.protocols.iter().any(|(other, _)| other == name)
        };
        let common = |(name, _): &(String, Bytes)| others().all(|classic| supports(classic, name));
        match request.protocol_type == PROTOCOL_TYPE && request.protocols.iter().any(common) {
            true => Ok(()),
            false => Err(inconsistent_protocol(
                "the member's protocol type or assignors are incompatible with the group's classic members",
            )),
        }
    }

    /// Returns a classic member after checking its generation.
    fn classic(
        &self,
        id: &str,
        generation: i32,
    ) -> Result<(&Member, &ClassicWithinConsumer), Failure> {
        let member = self.members.get(id).ok_or_else(|| unknown_member(id))?;
        let Some(classic) = &member.details.classic else {
            return Err(failure(
                ErrorCode::UnknownMemberId,
                format!("member `{id}` does not use the classic protocol"),
            ));
        };
        match member.current.epoch {
            epoch if epoch == generation => Ok((member, classic)),
            epoch => Err(failure(
                ErrorCode::IllegalGeneration,
                format!("the member's generation is {epoch}, not {generation}"),
            )),
        }
    }

    /// Returns whether another member still owns a partition of this member's target.
    fn waits_for_others(&self, id: &str, member: &Member) -> bool {
        let Some(target) = self.targets.get(id) else {
            return false;
        };
        let missing = target.difference(&member.current.assigned);
        missing
            .iter()
            .any(|(topic, partition)| self.owner_count(topic, partition) > 0)
    }

    /// Gives a member that must rejoin its rebalance timeout to do so.
    fn await_join(&mut self, context: &RequestContext<'_>, id: &str) {
        let ms = i64::from(self.members[id].details.rebalance_timeout_ms);
        self.timers
            .set_if_absent(id, TimerKind::Join, context.after(ms));
    }

    fn identify_leaving(&self, leaving: &LeavingMember) -> Result<String, Failure> {
        match &leaving.instance {
            // An administrator gives only the instance id.
            Some(instance) if leaving.member.is_empty() => {
                let holder = self.instances.get(instance).cloned();
                holder.ok_or_else(|| unknown_instance(instance))
            }
            instance => self.identify(&leaving.member, instance.as_deref()),
        }
    }
}

fn inconsistent_protocol(reason: &str) -> Failure {
    failure(ErrorCode::InconsistentGroupProtocol, reason)
}

fn member_details(
    before: Option<&Member>,
    client: &Client,
    request: &JoinGroup,
    subscription: &ConsumerProtocolSubscription,
) -> ConsumerMemberValue {
    let before = before.map(|member| &member.details);
    let mut subscribed_topics = subscription.topics.clone();
    subscribed_topics.sort_unstable();
    subscribed_topics.dedup();
    ConsumerMemberValue {
        instance: request
            .instance
            .clone()
            .or_else(|| before.and_then(|before| before.instance.clone())),
        rack: subscription.rack.clone(),
        client: client.clone(),
        subscribed_topics,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        classic: Some(ClassicWithinConsumer {
            session_timeout_ms: request.session_timeout_ms,
            protocols: request.protocols.clone(),
        }),
        ..empty_metadata()
    }
}

/// Encodes the member's assignment in the version of its subscription. Partitions of deleted topics
/// are omitted.
pub(super) fn assignment_blob(member: &Member, topics: &TopicsImage) -> Bytes {
    let classic = member.details.classic.as_ref();
    let metadata = classic.and_then(|classic| classic.protocols.first());
    let version = metadata
        .and_then(|(_, blob)| ConsumerProtocolSubscription::decode(blob).ok())
        .map_or(0, |subscription| subscription.version);
    let by_name = member
        .current
        .assigned
        .by_topic()
        .filter_map(|(topic, partitions)| {
            Some((
                topics.by_id.get(&topic)?.clone(),
                partitions.iter().copied().collect(),
            ))
        });
    let assignment = ConsumerProtocolAssignment {
        version,
        partitions: by_name.collect(),
    };
    assignment.encode()
}

/// Converts topic names to ids and drops partitions that do not exist.
pub(super) fn by_id(by_name: &[(String, Vec<u32>)], topics: &TopicsImage) -> Partitions {
    let resolved = by_name
        .iter()
        .filter_map(|(name, partitions)| Some((topics.by_name.get(name)?, partitions)));
    resolved
        .flat_map(|(topic, partitions)| {
            let existing = partitions
                .iter()
                .filter(|partition| **partition < topic.partitions);
            existing.map(|partition| (topic.id, *partition))
        })
        .collect()
}
