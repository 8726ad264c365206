//! Handles SyncGroup.

use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_model::ErrorCode;

use super::{ClassicGroup, State, Timer};
use crate::context::GroupContext;
use crate::{Response, SyncGroup, Ticket};

impl ClassicGroup {
    pub(crate) fn sync(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        request: SyncGroup,
    ) {
        if let Err(code) = self.try_sync(context, ticket, request) {
            context.fail(ticket, code);
        }
    }

    fn try_sync(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        request: SyncGroup,
    ) -> Result<(), ErrorCode> {
        self.check_member(&request.member, request.instance.as_deref())?;
        self.check_generation(request.generation)?;
        let differs = |declared: &Option<String>, actual: &Option<String>| {
            declared.is_some() && declared != actual
        };
        if differs(&request.protocol_type, &self.protocol_type)
            || differs(&request.protocol_name, &self.protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        match self.state {
            State::Empty => return Err(ErrorCode::UnknownMemberId),
            State::Preparing(_) => return Err(ErrorCode::RebalanceInProgress),
            State::Completing => {
                let is_leader = self.leader.as_ref() == Some(&request.member);
                self.await_sync(context, &request.member, ticket);
                if is_leader {
                    self.assign(context, request.assignments);
                }
            }
            State::Stable => {
                self.touch(context.now, &request.member);
                self.respond_to_sync(context, ticket, &request.member);
            }
        }
        self.unsynced.remove(&request.member);
        if self.unsynced.is_empty() {
            self.deadlines.cancel(&Timer::Syncs);
        }
        Ok(())
    }

    pub(super) const fn check_generation(&self, generation: i32) -> Result<(), ErrorCode> {
        match generation == self.generation {
            true => Ok(()),
            false => Err(ErrorCode::IllegalGeneration),
        }
    }

    fn await_sync(&mut self, context: &mut GroupContext<'_>, id: &str, ticket: Ticket) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        if let Some(before) = member.pending_sync.replace(ticket) {
            self.waiting.remove(&before);
            context.fail(before, ErrorCode::RebalanceInProgress);
        }
        self.waiting.insert(ticket, id.to_owned());
        self.deadlines.cancel(&Timer::Session(id.to_owned()));
    }

    /// Applies the leader's assignment. Members that it omits get an empty one.
    fn assign(&mut self, context: &mut GroupContext<'_>, assignments: Vec<(String, Bytes)>) {
        let mut assignments: BTreeMap<String, Bytes> = assignments.into_iter().collect();
        for (id, member) in &mut self.members {
            member.assignment = assignments.remove(id).unwrap_or_default();
        }
        if !self.can_be_written(context) {
            return self.reject_assignment(context);
        }
        self.transition_to(State::Stable, context.wall);
        self.write(context);
        let waiting: Vec<(String, Ticket)> = self
            .members
            .iter_mut()
            .filter_map(|(id, member)| Some((id.clone(), member.pending_sync.take()?)))
            .collect();
        for (id, ticket) in waiting {
            self.waiting.remove(&ticket);
            self.touch(context.now, &id);
            self.respond_to_sync(context, ticket, &id);
        }
    }

    /// Rejects an assignment that makes the group's record too large. As in Kafka, all pending
    /// syncs fail and the group rebalances.
    fn reject_assignment(&mut self, context: &mut GroupContext<'_>) {
        let mut rejected = Vec::new();
        for (id, member) in &mut self.members {
            member.assignment = Bytes::new();
            if let Some(ticket) = member.pending_sync.take() {
                self.waiting.remove(&ticket);
                context.fail(ticket, ErrorCode::UnknownServerError);
                rejected.push(id.clone());
            }
        }
        for id in rejected {
            self.touch(context.now, &id);
        }
        self.restart_rebalance(context);
    }

    fn respond_to_sync(&self, context: &mut GroupContext<'_>, ticket: Ticket, id: &str) {
        let assignment = self.members.get(id).map(|member| member.assignment.clone());
        context.respond_when_durable(
            ticket,
            Response::Synced {
                protocol_type: self.protocol_type.clone(),
                protocol_name: self.protocol.clone(),
                assignment: assignment.unwrap_or_default(),
            },
        );
    }
}
