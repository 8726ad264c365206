//! A member of a classic consumer group, in which the group leader assigns the partitions. On a
//! rebalance, each member gives up its partitions and rejoins.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use millrace_kafka::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
    SyncGroupRequest, SyncGroupRequestAssignment,
};
use millrace_model::ErrorCode;
use millrace_runtime::random;

use super::{HeartbeatOutcome, Member, REBALANCE_MS, SESSION_MS};
use crate::brokers::client::{Link, pause};

pub(in crate::brokers) const JOIN_GROUP: i16 = 7;
pub(in crate::brokers) const SYNC_GROUP: i16 = 5;
const HEARTBEAT: i16 = 4;

/// The name of the assignor.
const ASSIGNOR: &str = "range";

/// A group member that uses the classic protocol.
pub(super) struct ClassicMember {
    member: Member,
    /// The member id, assigned by the coordinator.
    id: String,
    generation: i32,
}

impl ClassicMember {
    pub(super) fn new(member: Member) -> Self {
        Self {
            member,
            id: String::new(),
            generation: -1,
        }
    }

    /// Runs until the member disappears without leaving the group.
    pub(super) async fn run(mut self) {
        loop {
            let client = self.member.context.client.clone();
            let group = self.member.protocol.group();
            let Some((mut link, coordinator_epoch)) = client.coordinator_of(group).await else {
                pause().await;
                continue;
            };
            // Check the committed offsets before any member commits again.
            let _ = self.member.check_offsets(&mut link).await;
            if self.generation < 0 && self.join(&mut link, coordinator_epoch).await.is_none() {
                pause().await;
                continue;
            }
            while self.heartbeat(&mut link, coordinator_epoch).await == HeartbeatOutcome::Accepted {
                if random().is_multiple_of(2) {
                    let (id, generation) = (self.id.as_str(), self.generation);
                    let _ = self.member.commit(&mut link, id, generation).await;
                }
                if random().is_multiple_of(3) {
                    let _ = self.member.check_offsets(&mut link).await;
                }
                if self.member.should_disappear() {
                    return;
                }
                Member::pause().await;
            }
            pause().await;
        }
    }

    async fn heartbeat(&mut self, link: &mut Link, coordinator_epoch: i32) -> HeartbeatOutcome {
        let sent_at = self.member.context.age.get();
        let request = HeartbeatRequest {
            group_id: self.member.protocol.group().to_owned(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            group_instance_id: None,
        };
        let Some(response) = link.call(HEARTBEAT, request).await else {
            return HeartbeatOutcome::NoResponse;
        };
        match ErrorCode::from_i16(response.error_code) {
            ErrorCode::None => {
                self.member.claim(coordinator_epoch, sent_at);
                HeartbeatOutcome::Accepted
            }
            code => self.handle_error(code),
        }
    }

    /// Handles an error response.
    fn handle_error(&mut self, code: ErrorCode) -> HeartbeatOutcome {
        tracing::debug!(
            number = self.member.number,
            ?code,
            "a member's request was rejected"
        );
        match code {
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => self.id.clear(),
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration => {}
            _ => return HeartbeatOutcome::NoResponse,
        }
        self.generation = -1;
        self.member.give_up_partitions();
        HeartbeatOutcome::Fenced
    }

    /// Joins the group and receives an assignment.
    async fn join(&mut self, link: &mut Link, coordinator_epoch: i32) -> Option<()> {
        let time = Duration::from_millis(u64::from(REBALANCE_MS.unsigned_abs()));
        let joined = loop {
            let request = self.join_request();
            let joined = link.call_within(JOIN_GROUP, request, time).await?;
            match ErrorCode::from_i16(joined.error_code) {
                ErrorCode::None => break joined,
                ErrorCode::MemberIdRequired => self.id = joined.member_id,
                code => {
                    self.handle_error(code);
                    return None;
                }
            }
        };
        self.id.clone_from(&joined.member_id);
        let sent_at = self.member.context.age.get();
        let request = SyncGroupRequest {
            group_id: self.member.protocol.group().to_owned(),
            generation_id: joined.generation_id,
            member_id: self.id.clone(),
            protocol_type: Some("consumer".to_owned()),
            protocol_name: Some(ASSIGNOR.to_owned()),
            assignments: self.assign(&joined),
            ..SyncGroupRequest::default()
        };
        let synced = link.call_within(SYNC_GROUP, request, time).await?;
        match ErrorCode::from_i16(synced.error_code) {
            ErrorCode::None => {
                self.generation = joined.generation_id;
                self.member.owned = partitions_of(synced.assignment);
                self.member.claim(coordinator_epoch, sent_at);
                Some(())
            }
            code => {
                self.handle_error(code);
                None
            }
        }
    }

    fn join_request(&self) -> JoinGroupRequest {
        JoinGroupRequest {
            group_id: self.member.protocol.group().to_owned(),
            session_timeout_ms: i32::try_from(SESSION_MS).unwrap_or(i32::MAX),
            rebalance_timeout_ms: REBALANCE_MS,
            member_id: self.id.clone(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![JoinGroupRequestProtocol {
                name: ASSIGNOR.to_owned(),
                metadata: subscription(self.member.context.topic),
            }],
            ..JoinGroupRequest::default()
        }
    }

    /// Computes the assignments of all members, if this member is the group leader.
    fn assign(&self, joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
        let Self { member, id, .. } = self;
        if joined.leader != *id {
            return Vec::new();
        }
        let count = joined.members.len();
        let members = joined.members.iter().enumerate();
        let assignments = members.map(|(at, other)| {
            let partitions = (0..member.context.partitions).zip((0..count).cycle());
            let assigned = partitions.filter(|(_, to)| *to == at);
            let assigned: Vec<i32> = assigned.map(|(partition, _)| partition).collect();
            SyncGroupRequestAssignment {
                member_id: other.member_id.clone(),
                assignment: assignment(member.context.topic, &assigned),
            }
        });
        assignments.collect()
    }
}

/// Encodes a subscription to a topic in Kafka's consumer protocol.
pub(in crate::brokers) fn subscription(topic: &str) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    put_text(&mut bytes, topic);
    bytes.put_i32(-1);
    bytes.freeze()
}

/// Encodes an assignment in Kafka's consumer protocol.
pub(in crate::brokers) fn assignment(topic: &str, partitions: &[i32]) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    put_text(&mut bytes, topic);
    bytes.put_i32(i32::try_from(partitions.len()).expect("the count is small"));
    partitions.iter().for_each(|it| bytes.put_i32(*it));
    bytes.put_i32(-1);
    bytes.freeze()
}

fn put_text(bytes: &mut BytesMut, text: &str) {
    bytes.put_i16(i16::try_from(text.len()).expect("names are short"));
    bytes.put_slice(text.as_bytes());
}

/// Decodes the partitions of an assignment. A member that joined too late has none.
fn partitions_of(mut assignment: Bytes) -> BTreeSet<i32> {
    if assignment.is_empty() {
        return BTreeSet::new();
    }
    assignment.advance(2 + 4);
    let topic_len = usize::try_from(assignment.get_i16()).expect("a length is positive");
    assignment.advance(topic_len);
    let count = assignment.get_i32();
    (0..count).map(|_| assignment.get_i32()).collect()
}
