//! Routes the requests of Streams groups, and converts empty classic groups.

use millrace_model::{ErrorCode, Now};

use super::Coordinator;
use crate::consumer::JOIN_EPOCH;
use crate::context::GroupContext;
use crate::members::Members;
use crate::streams::{StreamsGroup, StreamsHeartbeat, StreamsHeartbeatResponse, wrong_group_type};
use crate::{Client, Effect, Failure, Response, Ticket};

impl Coordinator {
    pub(super) fn streams_heartbeat(
        &mut self,
        now: Now,
        ticket: Ticket,
        client: Client,
        request: StreamsHeartbeat,
        effects: &mut Vec<Effect>,
    ) {
        let name = request.group.clone();
        if request.member_epoch != JOIN_EPOCH && !self.groups.contains_key(&name) {
            return self.fail(&name, ticket, ErrorCode::GroupIdNotFound, effects);
        }
        if !self.create(now, &name) {
            return self.fail(&name, ticket, ErrorCode::CoordinatorNotAvailable, effects);
        }
        self.with_group(now, &name, effects, |group, context| {
            let response = heartbeat(&mut group.members, context, client, request).map(Box::new);
            context.respond_when_durable(
                ticket,
                response.map_or_else(Response::Failed, Response::StreamsHeartbeat),
            );
        });
    }

    pub(super) fn describe_streams(
        &mut self,
        name: &str,
        ticket: Ticket,
        effects: &mut Vec<Effect>,
    ) {
        let response = match self.groups.get(name).map(|group| &group.members) {
            Some(Members::Streams(group)) => Response::StreamsDescribed(group.describe_tasks()),
            _ => Response::Failed(wrong_group_type()),
        };
        self.responses
            .respond_when_durable(name, ticket, response, effects);
    }
}

fn heartbeat(
    members: &mut Members,
    context: &mut GroupContext<'_>,
    client: Client,
    request: StreamsHeartbeat,
) -> Result<StreamsHeartbeatResponse, Failure> {
    match members {
        Members::Streams(group) => group.heartbeat(context, client, request),
        Members::Classic(classic)
            if classic.has_no_members() && request.member_epoch == JOIN_EPOCH =>
        {
            let mut group = StreamsGroup::new(&request.group);
            let response = group.heartbeat(context, client, request)?;
            // The classic group's tombstone must come first, because it removes a group of any type.
            let records = std::mem::take(&mut context.records);
            classic.add_tombstones(&mut context.records);
            context.records.extend(records);
            *members = Members::Streams(Box::new(group));
            Ok(response)
        }
        _ => Err(wrong_group_type()),
    }
}
