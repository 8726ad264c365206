//! Handles JoinGroup.

use millrace_model::ErrorCode;

use super::{ClassicGroup, Member, Preparing, State, Timer};
use crate::context::GroupContext;
use crate::deadlines::after;
use crate::{Client, JoinGroup, JoinedGroup, JoinedMember, Response, Ticket};

impl ClassicGroup {
    /// Handles a join whose fields have already been validated.
    pub(crate) fn join(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        client: Client,
        request: JoinGroup,
    ) {
        let result = if !self.has_capacity_for(&request, context.settings.max_size) {
            self.reject(context, &request.member);
            Err(ErrorCode::GroupMaxSizeReached)
        } else if !self.has_common_protocol(&request) {
            Err(ErrorCode::InconsistentGroupProtocol)
        } else if request.member.is_empty() {
            self.join_as_new_member(context, ticket, client, &request);
            Ok(())
        } else if self.pending.contains(&request.member) {
            self.join_as_pending_member(context, ticket, client, &request)
        } else {
            self.rejoin(context, ticket, client, &request)
        };
        if let Err(code) = result {
            context.fail(ticket, code);
        }
    }

    /// Pending members count towards the limit. A client that requests ids and disappears occupies
    /// them for at most one session timeout.
    fn has_capacity_for(&self, request: &JoinGroup, max_size: u32) -> bool {
        let max_size = usize::try_from(max_size).unwrap_or(usize::MAX);
        let member = self.members.get(&request.member);
        if matches!(self.state, State::Preparing(_)) && self.members.len() > max_size {
            // The limit was lowered: the first members to rejoin stay.
            return self.pending_joins < max_size
                || member.is_some_and(|member| member.pending_join.is_some());
        }
        let is_replacement = |instance: &String| self.instances.contains_key(instance);
        member.is_some()
            || self.pending.contains(&request.member)
            || request.instance.as_ref().is_some_and(is_replacement)
            || self.members.len() + self.pending.len() < max_size
    }

    fn reject(&mut self, context: &mut GroupContext<'_>, id: &str) {
        if self.members.contains_key(id) {
            self.remove_member(context, id, ErrorCode::GroupMaxSizeReached);
            self.after_removal(context);
        }
    }

    /// Returns whether the joining member has a protocol in common with all members.
    fn has_common_protocol(&self, request: &JoinGroup) -> bool {
        if self.members.is_empty() {
            return true;
        }
        self.protocol_type.as_ref() == Some(&request.protocol_type)
            && request.protocols.iter().any(|(name, _)| {
                self.supported.get(name).copied().unwrap_or(0) == self.members.len()
            })
    }

    fn join_as_new_member(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        client: Client,
        request: &JoinGroup,
    ) {
        match &request.instance {
            Some(instance) => {
                let id = context.ids.with_prefix(instance);
                match self.instances.get(instance).cloned() {
                    Some(old) => self.replace_static(context, ticket, client, request, &old, id),
                    None => self.add(context, ticket, client, request, id),
                }
            }
            None if request.needs_member_id => {
                let id = context.ids.with_prefix(&client.id);
                self.pending.insert(id.clone());
                let due = after(context.now, request.session_timeout_ms.into());
                self.deadlines.set(Timer::Session(id.clone()), due);
                context.respond_when_durable(ticket, Response::MemberIdRequired { member: id });
            }
            None => {
                let id = context.ids.with_prefix(&client.id);
                self.add(context, ticket, client, request, id);
            }
        }
    }

    /// Handles a pending member that rejoins with its assigned id.
    fn join_as_pending_member(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        client: Client,
        request: &JoinGroup,
    ) -> Result<(), ErrorCode> {
        if request.instance.is_some() {
            // Pending ids are never given to static members.
            return Err(ErrorCode::UnknownMemberId);
        }
        self.pending.remove(&request.member);
        self.deadlines
            .cancel(&Timer::Session(request.member.clone()));
        self.add(context, ticket, client, request, request.member.clone());
        Ok(())
    }

    fn rejoin(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        client: Client,
        request: &JoinGroup,
    ) -> Result<(), ErrorCode> {
        self.check_member(&request.member, request.instance.as_deref())?;
        let is_leader = self.leader.as_ref() == Some(&request.member);
        let is_unchanged = self
            .members
            .get(&request.member)
            .is_some_and(|member| member.protocols == request.protocols);
        match self.state {
            State::Empty => return Err(ErrorCode::UnknownMemberId),
            // The previous join response may have been lost.
            State::Completing if is_unchanged => {
                self.respond_with_current(context, ticket, &request.member)
            }
            // A leader that rejoins requests a rebalance, because it has seen the topics change.
            State::Stable if is_unchanged && !is_leader => {
                self.respond_with_current(context, ticket, &request.member);
            }
            State::Preparing(_) | State::Completing | State::Stable => {
                self.update_member(&request.member, client, request);
                self.await_join(context, &request.member, ticket);
                self.rebalance(context);
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        client: Client,
        request: &JoinGroup,
        id: String,
    ) {
        if self.members.is_empty() {
            self.protocol_type = Some(request.protocol_type.clone());
        }
        self.insert_member(id.clone(), Member::new(client, request));
        if let State::Preparing(Preparing::Initial { has_grown, .. }) = &mut self.state {
            *has_grown = true;
        }
        self.await_join(context, &id, ticket);
        self.rebalance(context);
    }

    /// Responds to a member's join with the current generation.
    pub(super) fn respond_with_current(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        id: &str,
    ) {
        self.touch(context.now, id);
        if let Some(member) = self.members.get_mut(id) {
            member.hold.record_session_start(context.now);
        }
        context.respond_when_durable(ticket, Response::Joined(self.join_response(id)));
    }

    pub(super) fn join_response(&self, id: &str) -> JoinedGroup {
        let leader = self.leader.clone().unwrap_or_default();
        let members = match leader == id {
            true => self.joined_members(),
            false => Vec::new(),
        };
        JoinedGroup {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            leader,
            skip_assignment: false,
            member: id.to_owned(),
            members,
        }
    }

    pub(super) fn joined_members(&self) -> Vec<JoinedMember> {
        let protocol = self.protocol.as_deref();
        self.members
            .iter()
            .map(|(id, member)| JoinedMember {
                member: id.clone(),
                instance: member.instance.clone(),
                metadata: member.metadata(protocol),
            })
            .collect()
    }

    pub(super) fn insert_member(&mut self, id: String, member: Member) {
        for (protocol, _) in &member.protocols {
            *self.supported.entry(protocol.clone()).or_default() += 1;
        }
        if let Some(instance) = &member.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        self.members.insert(id, member);
    }

    pub(super) fn update_member(&mut self, id: &str, client: Client, request: &JoinGroup) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let before = std::mem::replace(&mut member.protocols, request.protocols.clone());
        member.client = client;
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
        member.session_timeout_ms = request.session_timeout_ms;
        for (protocol, _) in &request.protocols {
            *self.supported.entry(protocol.clone()).or_default() += 1;
        }
        self.remove_protocol_support(&before);
    }

    pub(super) fn remove_protocol_support(&mut self, protocols: &[(String, bytes::Bytes)]) {
        for (protocol, _) in protocols {
            if let Some(count) = self.supported.get_mut(protocol) {
                *count -= 1;
                if *count == 0 {
                    self.supported.remove(protocol);
                }
            }
        }
    }

    /// Holds the join until the next generation starts. An earlier join of the member is failed.
    pub(super) fn await_join(&mut self, context: &mut GroupContext<'_>, id: &str, ticket: Ticket) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        match member.pending_join.replace(ticket) {
            Some(before) => {
                self.waiting.remove(&before);
                context.fail(before, ErrorCode::RebalanceInProgress);
            }
            None => self.pending_joins += 1,
        }
        self.waiting.insert(ticket, id.to_owned());
        self.deadlines.cancel(&Timer::Session(id.to_owned()));
    }
}
