//! Classic heartbeats, including held heartbeats.
//!
//! A classic member learns of a rebalance from its next heartbeat, sent every 3 s by default. To
//! notify it sooner, the coordinator may hold the heartbeat response in a stable group. It responds
//! when a rebalance starts, the member is removed, the client needs its connection for another
//! request ([`crate::Input::ReleaseHeartbeat`]) or the hold times out. The caller decides which
//! clients' heartbeats may be held ([`Heartbeat::can_wait`]).
//!
//! **Invariant:** heartbeats are held only in Stable, and at most one per member.
//! **Invariant:** a hold never outlasts the client's own session timer. Clients count the session
//! from the last response, so a held response is sent at the latest when [`SESSION_FRACTION`] of
//! the session has passed since the previous request.
//!
//! Heartbeats of static members are never held. They close without leaving the group and would wait
//! for the response before closing.

use millrace_model::{ErrorCode, Timestamp};

use super::{ClassicGroup, State, Timer};
use crate::context::GroupContext;
use crate::deadlines::after;
use crate::{Heartbeat, Response, Ticket};

/// The fraction of the session timeout that may pass between a member's request and the response to
/// its next heartbeat. The rest allows for network delay and a slow client.
const SESSION_FRACTION: (i64, i64) = (2, 3);

/// A member's heartbeat hold state.
#[derive(Debug, Default)]
pub(super) struct Hold {
    /// The held heartbeat, if any.
    pub(super) ticket: Option<Ticket>,
    /// A lower bound on when the client's own session timer started, if known.
    since: Option<Timestamp>,
    /// Whether the connection closed during a hold. The client may not tolerate holds, so its later
    /// heartbeats are not held.
    has_disconnected: bool,
}

impl Hold {
    /// Records that a response which restarts the client's session timer is sent at `now` or later.
    pub(super) const fn record_session_start(&mut self, now: Timestamp) {
        self.since = Some(now);
    }
}

impl ClassicGroup {
    pub(crate) fn heartbeat(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        request: &Heartbeat,
    ) {
        match self.try_heartbeat(context, request) {
            Err(code) => context.fail(ticket, code),
            Ok(()) => self.respond_to_heartbeat(context, ticket, request),
        }
    }

    /// Releases a held heartbeat because the client needs the response now.
    pub(crate) fn release_heartbeat(&mut self, context: &mut GroupContext<'_>, ticket: Ticket) {
        if let Some(id) = self.waiting.get(&ticket).cloned() {
            self.release(context, &id, |member| *member == Some(ticket));
        }
    }

    /// Releases a held heartbeat that has timed out.
    pub(super) fn expire_hold(&mut self, context: &mut GroupContext<'_>, id: &str) {
        self.release(context, id, |_| true);
    }

    /// Fails all held heartbeats with `REBALANCE_IN_PROGRESS`.
    pub(super) fn fail_held_heartbeats(&mut self, context: &mut GroupContext<'_>) {
        for (id, member) in &mut self.members {
            if let Some(ticket) = member.hold.ticket.take() {
                self.waiting.remove(&ticket);
                self.deadlines.cancel(&Timer::Heartbeat(id.clone()));
                context.fail(ticket, ErrorCode::RebalanceInProgress);
            }
        }
    }

    /// Drops the member's held heartbeat if it has this ticket. Returns whether it did.
    pub(super) fn withdraw_heartbeat(&mut self, id: &str, ticket: Ticket) -> bool {
        let Some(member) = self.members.get_mut(id) else {
            return false;
        };
        if member.hold.ticket != Some(ticket) {
            return false;
        }
        member.hold.ticket = None;
        member.hold.has_disconnected = true;
        self.deadlines.cancel(&Timer::Heartbeat(id.to_owned()));
        true
    }

    fn try_heartbeat(
        &mut self,
        context: &mut GroupContext<'_>,
        request: &Heartbeat,
    ) -> Result<(), ErrorCode> {
        self.check_member(&request.member, request.instance.as_deref())?;
        self.check_generation(request.generation)?;
        self.touch(context.now, &request.member);
        match self.state {
            State::Empty => Err(ErrorCode::UnknownMemberId),
            State::Preparing(_) => Err(ErrorCode::RebalanceInProgress),
            // Members may start sending heartbeats before they sync.
            State::Completing | State::Stable => Ok(()),
        }
    }

    fn respond_to_heartbeat(
        &mut self,
        context: &mut GroupContext<'_>,
        ticket: Ticket,
        request: &Heartbeat,
    ) {
        let id = &request.member;
        self.release(context, id, |_| true);
        let is_stable = self.state == State::Stable;
        let Some(member) = self.members.get_mut(id) else {
            return context.fail(ticket, ErrorCode::UnknownMemberId);
        };
        let before = member.hold.since.replace(context.now);
        let may_wait = is_stable
            && request.can_wait
            && member.instance.is_none()
            && !member.hold.has_disconnected;
        let until = before.filter(|_| may_wait).map(|before| {
            let (numerator, denominator) = SESSION_FRACTION;
            let by_session = i64::from(member.session_timeout_ms) * numerator / denominator;
            let by_setting = i64::from(context.settings.heartbeat_hold_max_ms);
            after(before, by_session).min(after(context.now, by_setting))
        });
        match until.filter(|until| *until > context.now) {
            None => context.respond_when_durable(ticket, Response::Done),
            Some(until) => {
                member.hold.ticket = Some(ticket);
                self.waiting.insert(ticket, id.clone());
                self.deadlines.set(Timer::Heartbeat(id.clone()), until);
            }
        }
    }

    /// Responds to the member's held heartbeat if `is_selected` accepts its ticket.
    fn release(
        &mut self,
        context: &mut GroupContext<'_>,
        id: &str,
        is_selected: impl FnOnce(&Option<Ticket>) -> bool,
    ) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        if is_selected(&member.hold.ticket)
            && let Some(ticket) = member.hold.ticket.take()
        {
            self.waiting.remove(&ticket);
            self.deadlines.cancel(&Timer::Heartbeat(id.to_owned()));
            context.respond_when_durable(ticket, Response::Done);
        }
    }
}
