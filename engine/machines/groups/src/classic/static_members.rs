//! Handles a static member that rejoins with the same `group.instance.id` and gets a new member id
//! (KIP-345).

use millrace_model::ErrorCode;

use super::{ClassicGroup, State};
use crate::context::GroupContext;
use crate::{Client, JoinGroup, JoinedGroup, Response, Ticket};

impl ClassicGroup {
    /// Replaces member `old` with `new` and fences the old id. A stable group does not rebalance if
    /// its assignment is still valid.
    pub(super) fn replace_static(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        client: Client,
        request: &JoinGroup,
        old: &str,
        new: String,
    ) {
        let protocol = self.protocol.clone();
        let has_same_subscription = self.members.get(old).is_some_and(|member| {
            let mut protocols = request.protocols.iter();
            protocols
                .find(|(name, _)| Some(name) == protocol.as_ref())
                .is_some_and(|(name, metadata)| member.has_same_subscription(Some(name), metadata))
        });
        let leader_before = self.leader.clone();
        self.rename(context, old, &new);
        self.update_member(&new, client, request);
        if self.state == State::Stable
            && has_same_subscription
            && self.choose_protocol() == protocol
            && self.can_be_written(context)
        {
            self.write(context);
            self.touch(context.now, &new);
            let joined = self.rejoin_response(request, leader_before, new);
            context.respond_when_durable(ticket, Response::Joined(joined));
        } else {
            self.await_join(context, &new, ticket);
            self.rebalance(context);
        }
    }

    /// Builds the join response. A leader that supports it gets `skip_assignment`. An older client
    /// gets the previous leader's id, so that it does not assign.
    fn rejoin_response(
        &self,
        request: &JoinGroup,
        leader_before: Option<String>,
        new: String,
    ) -> JoinedGroup {
        let joined = self.join_response(&new);
        if request.can_skip_assignment {
            return JoinedGroup {
                skip_assignment: joined.leader == new,
                ..joined
            };
        }
        JoinedGroup {
            leader: leader_before.unwrap_or_default(),
            members: Vec::new(),
            ..joined
        }
    }

    fn rename(&mut self, context: &mut GroupContext<'_>, old: &str, new: &str) {
        let Some(mut member) = self.members.remove(old) else {
            return;
        };
        self.cancel_timers(old);
        if member.pending_join.is_some() {
            self.pending_joins -= 1;
        }
        for ticket in member.tickets() {
            self.waiting.remove(&ticket);
            context.fail(ticket, ErrorCode::FencedInstanceId);
        }
        if let Some(instance) = &member.instance {
            self.instances.insert(instance.clone(), new.to_owned());
        }
        if self.unsynced.remove(old) {
            self.unsynced.insert(new.to_owned());
        }
        if self.leader.as_deref() == Some(old) {
            self.leader = Some(new.to_owned());
        }
        member.clear_tickets();
        self.members.insert(new.to_owned(), member);
    }
}
