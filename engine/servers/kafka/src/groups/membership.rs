//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup: classic groups, with client-side assignment.

use std::rc::Rc;

use futures_lite::future::or;
use millrace_groups::{
    Heartbeat, JoinGroup, JoinedGroup, LeaveGroup, LeavingMember, Request, Response, SyncGroup,
};
use millrace_kafka::{
    ApiVersionsRequest, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse,
    JoinGroupResponseMember, LeaveGroupRequest, LeaveGroupResponse, MemberResponse,
    SyncGroupRequest, SyncGroupResponse,
};
use millrace_model::ErrorCode;
use millrace_operations::operations::groups;
use millrace_shard::shard::Shard;

use super::super::context::RequestContext;
use super::{call_group, failure};

/// Handles JoinGroup. Responds when the generation is complete.
pub(in super::super) async fn join_group(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let version = context.version;
    let member_id = request.member_id.clone();
    let protocols = request.protocols.into_iter();
    let join = JoinGroup {
        group: request.group_id,
        member: request.member_id,
        // A static member is identified by its instance id.
        needs_member_id: version >= 4 && request.group_instance_id.is_none(),
        instance: request.group_instance_id,
        protocol_type: request.protocol_type,
        protocols: protocols.map(|p| (p.name, p.metadata)).collect(),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: match version {
            // Version 0 has one timeout for both.
            0 => request.session_timeout_ms,
            _ => request.rebalance_timeout_ms,
        },
        can_skip_assignment: version >= 9,
        reason: request.reason,
    };
    let pending = call_group(shard, context, Request::Join(join));
    match pending.await {
        Response::Joined(joined) => joined_response(joined, version),
        Response::MemberIdRequired { member } => {
            rejected_join(ErrorCode::MemberIdRequired, member, version)
        }
        other => rejected_join(failure(other).code, member_id, version),
    }
}

fn joined_response(joined: JoinedGroup, version: i16) -> JoinGroupResponse {
    let members = joined.members.into_iter();
    JoinGroupResponse {
        error_code: ErrorCode::None as i16,
        generation_id: joined.generation,
        protocol_type: joined.protocol_type,
        protocol_name: nullable(joined.protocol_name, version),
        leader: joined.leader,
        skip_assignment: joined.skip_assignment && version >= 9,
        member_id: joined.member,
        members: members
            .map(|member| JoinGroupResponseMember {
                member_id: member.member,
                group_instance_id: member.instance,
                metadata: member.metadata,
            })
            .collect(),
        ..JoinGroupResponse::default()
    }
}

fn rejected_join(code: ErrorCode, member_id: String, version: i16) -> JoinGroupResponse {
    JoinGroupResponse {
        error_code: code as i16,
        protocol_name: nullable(None, version),
        member_id,
        ..JoinGroupResponse::default()
    }
}

/// Returns the protocol name. It may be null only from version 7.
fn nullable(name: Option<String>, version: i16) -> Option<String> {
    name.or_else(|| (version < 7).then(String::new))
}

/// Handles SyncGroup. Responds when the group leader has sent the assignment.
pub(in super::super) async fn sync_group(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    let assignments = request.assignments.into_iter();
    let sync = SyncGroup {
        group: request.group_id,
        generation: request.generation_id,
        member: request.member_id,
        instance: request.group_instance_id,
        protocol_type: request.protocol_type,
        protocol_name: request.protocol_name,
        assignments: assignments
            .map(|to| (to.member_id, to.assignment))
            .collect(),
    };
    let pending = call_group(shard, context, Request::Sync(sync));
    match pending.await {
        Response::Synced {
            protocol_type,
            protocol_name,
            assignment,
        } => SyncGroupResponse {
            protocol_type,
            protocol_name,
            assignment,
            ..SyncGroupResponse::default()
        },
        other => SyncGroupResponse {
            error_code: failure(other).code as i16,
            ..SyncGroupResponse::default()
        },
    }
}

/// The software names of clients that tolerate held heartbeats.
///
/// - `apache-kafka-java`: a dedicated thread sends a heartbeat every interval, even if the previous
///   one is unanswered (so the next one releases it), on a connection used only for coordinator
///   requests. Up to 100 requests may be in flight there, and the oldest fails after
///   `request.timeout.ms`, 30 s by default. The client measures its session from the last response.
///   On a rebalance it rejoins if it is still in the generation of the heartbeat, and otherwise
///   ignores the response. It waits for requests in flight before closing without leaving the
///   group.
///
/// `kafkajs` is excluded because it consumes nothing while it waits for the response. `librdkafka`
/// is excluded because it sends no heartbeat while one is in flight, so holding one too long delays
/// the next.
const HELD_HEARTBEAT_CLIENTS: [&str; 1] = ["apache-kafka-java"];

/// Returns whether this client tolerates held heartbeats. Unidentified clients are assumed not to.
pub(in super::super) fn tolerates_holds(hello: &ApiVersionsRequest) -> bool {
    HELD_HEARTBEAT_CLIENTS.contains(&hello.client_software_name.as_str())
}

/// Handles Heartbeat. The response may be held until the group changes.
pub(in super::super) async fn heartbeat(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let heartbeat = Heartbeat {
        group: request.group_id,
        generation: request.generation_id,
        member: request.member_id,
        instance: request.group_instance_id,
        can_wait: context.tolerates_holds,
    };
    let (caller, request) = (context.caller(), Request::Heartbeat(heartbeat));
    let response = match context.tolerates_holds {
        false => groups::call(shard, &caller, request).await,
        true => {
            let later_requests = &context.later_requests;
            let (arrived, ended) = (
                later_requests.clone().arrived(),
                later_requests.clone().ended(),
            );
            let pending = groups::call_until(shard, &caller, request, arrived);
            // Withdraw the request if the client disconnects: it may not tolerate the wait, and the
            // coordinator needs to know.
            let disconnected = async {
                ended.await;
                Response::Done
            };
            or(pending, disconnected).await
        }
    };
    let code = match response {
        Response::Done => ErrorCode::None,
        other => failure(other).code,
    };
    HeartbeatResponse {
        error_code: code as i16,
        ..HeartbeatResponse::default()
    }
}

/// Handles LeaveGroup: one member up to version 2, any number in later versions.
pub(in super::super) async fn leave_group(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    let is_single = context.version < 3;
    let members: Vec<LeavingMember> = match is_single {
        true => vec![LeavingMember {
            member: request.member_id,
            instance: None,
            reason: None,
        }],
        false => {
            let members = request.members.into_iter();
            let leaving = members.map(|member| LeavingMember {
                member: member.member_id,
                instance: member.group_instance_id,
                reason: member.reason,
            });
            leaving.collect()
        }
    };
    let leave = LeaveGroup {
        group: request.group_id,
        members: members.clone(),
    };
    let pending = call_group(shard, context, Request::Leave(leave));
    let (code, members) = match pending.await {
        Response::Left(codes) if is_single => (
            codes.first().copied().unwrap_or(ErrorCode::None),
            Vec::new(),
        ),
        Response::Left(codes) => {
            let results = members.into_iter().zip(codes);
            let results = results.map(|(member, code)| MemberResponse {
                member_id: member.member,
                group_instance_id: member.instance,
                error_code: code as i16,
            });
            (ErrorCode::None, results.collect())
        }
        other => (failure(other).code, Vec::new()),
    };
    LeaveGroupResponse {
        error_code: code as i16,
        members,
        ..LeaveGroupResponse::default()
    }
}
