//! A classic-protocol group: members join, the leader assigns, and all members sync. Implements
//! KIP-62, static membership (KIP-345, KIP-814) and the required member id (KIP-394).
//!
//! ```text
//!            join                     all joined, or timeout                leader's sync
//!   Empty ----------> Preparing ------------------------------> Completing ---------------> Stable
//!     ^                |  ^  ^                                      |                          |
//!     +----------------+  |  +------ a member joins or leaves ------+                          |
//!       no members        +--------- a member joins or leaves ---------------------------------+
//! ```
//!
//! A group without members or a protocol type only stores offsets (a "simple" group).
//!
//! **Invariant:** joins are pending only in Preparing, and syncs only in Completing.
//! **Invariant:** a member with a pending join or sync has no session deadline. A closed connection
//! reveals its failure ([`crate::Input::Withdrawn`]), and the rebalance ends in bounded time.
//! **Invariant:** in every state, `written` is the group's durable state.

mod durable;
mod hold;
mod join;
mod leave;
mod member;
mod migration;
mod rebalance;
mod static_members;
mod sync;

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{ErrorCode, Timestamp};

use crate::consumer::ConsumerProtocolSubscription;
use crate::context::GroupContext;
use crate::deadlines::{Deadlines, after};
use crate::offsets::Expiry;
use crate::record::ClassicGroupValue;
use crate::{GroupState, Ticket};
use member::Member;

/// The protocol type of consumers, whose metadata the coordinator can decode.
pub(crate) const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// A group of the classic protocol.
#[derive(Debug)]
pub(crate) struct ClassicGroup {
    name: String,
    state: State,
    /// The time of the last state change.
    since: Timestamp,
    generation: i32,
    protocol_type: Option<String>,
    /// The protocol of this generation.
    protocol: Option<String>,
    leader: Option<String>,
    members: BTreeMap<String, Member>,
    /// Static members by `group.instance.id`.
    instances: BTreeMap<String, String>,
    /// Member ids that were issued but have not joined yet. They count towards the group's size.
    pending: BTreeSet<String>,
    /// Members of this generation that have not synced yet.
    unsynced: BTreeSet<String>,
    /// The number of members that support each protocol.
    supported: BTreeMap<String, usize>,
    /// The number of members with a pending join.
    pending_joins: usize,
    /// The member id of each pending request, by ticket.
    waiting: BTreeMap<Ticket, String>,
    deadlines: Deadlines<Timer>,
    /// The group's last written record.
    written: Option<ClassicGroupValue>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Empty,
    Preparing(Preparing),
    Completing,
    Stable,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Preparing {
    /// The initial rebalance of an empty group, which waits briefly for more members.
    Initial {
        /// The time left for further delays after the current one.
        remaining_ms: i64,
        /// Whether a member joined during the current delay.
        has_grown: bool,
    },
    /// A rebalance that waits for the existing members to rejoin.
    Rejoin,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// The join phase times out.
    Joins,
    /// The sync phase times out.
    Syncs,
    /// The session of this member, or pending member, times out.
    Session(String),
    /// The held heartbeat of this member times out.
    Heartbeat(String),
}

impl ClassicGroup {
    pub(crate) fn new(name: &str, now: Timestamp) -> Self {
        Self {
            name: name.to_owned(),
            state: State::Empty,
            since: now,
            generation: 0,
            protocol_type: None,
            protocol: None,
            leader: None,
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            pending: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            supported: BTreeMap::new(),
            pending_joins: 0,
            waiting: BTreeMap::new(),
            deadlines: Deadlines::default(),
            written: None,
        }
    }

    /// Handles all expired timers.
    pub(crate) fn tick(&mut self, context: &mut GroupContext<'_>) {
        while let Some(timer) = self.deadlines.pop_due(context.now) {
            match timer {
                Timer::Joins => self.handle_join_timeout(context),
                Timer::Syncs => self.handle_sync_timeout(context),
                Timer::Session(member) => self.handle_session_timeout(context, &member),
                Timer::Heartbeat(member) => self.expire_hold(context, &member),
            }
        }
    }

    /// Handles a withdrawn request. The member is no longer waiting, so its session timer starts.
    pub(crate) fn handle_withdrawal(&mut self, now: Timestamp, ticket: Ticket) {
        let Some(id) = self.waiting.remove(&ticket) else {
            return;
        };
        if self.withdraw_heartbeat(&id, ticket) {
            // The session timer already runs during a held heartbeat.
            return;
        }
        let Some(member) = self.members.get_mut(&id) else {
            return;
        };
        if member.pending_join == Some(ticket) {
            member.pending_join = None;
            self.pending_joins -= 1;
        } else {
            member.pending_sync = None;
        }
        self.touch(now, &id);
    }

    /// Checks that this member may commit offsets in the group's current state.
    pub(crate) fn may_commit(
        &self,
        member: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        self.check_committer(member, instance, generation)?;
        match self.state {
            State::Completing => Err(ErrorCode::RebalanceInProgress),
            State::Empty | State::Preparing(_) | State::Stable => Ok(()),
        }
    }

    /// Checks that the committer is a member of the current generation, or a non-member while the
    /// group is empty.
    pub(crate) fn check_committer(
        &self,
        member: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        if generation < 0 && self.state == State::Empty {
            return Ok(());
        }
        self.check_member(member, instance)?;
        match generation == self.generation {
            true => Ok(()),
            false => Err(ErrorCode::IllegalGeneration),
        }
    }

    /// Restarts a member's session timer, unless it has a pending join or sync.
    pub(crate) fn touch(&mut self, now: Timestamp, id: &str) {
        if let Some(member) = self.members.get(id)
            && !member.is_waiting()
        {
            let due = after(now, member.session_timeout_ms.into());
            self.deadlines.set(Timer::Session(id.to_owned()), due);
        }
    }

    /// Returns whether the group has no state to keep, apart from offsets.
    pub(crate) fn has_no_state(&self) -> bool {
        self.is_empty() && self.written.is_none()
    }

    /// Returns whether the group has neither members nor pending members.
    pub(crate) fn is_empty(&self) -> bool {
        self.has_no_members() && self.pending.is_empty()
    }

    pub(crate) fn has_no_members(&self) -> bool {
        self.state == State::Empty
    }

    /// Returns whether the members are consumers, whose subscriptions the coordinator can decode.
    pub(crate) fn has_consumers(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE)
    }

    pub(crate) fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// Returns a predicate for whether any member subscribes to a topic. It is always true if the
    /// subscriptions are unknown.
    pub(crate) fn subscription(&self) -> impl Fn(&str) -> bool + use<> {
        let topics = match self.has_no_members() {
            true => Some(BTreeSet::new()),
            false => self.subscribed_topics(),
        };
        move |topic| topics.as_ref().is_none_or(|topics| topics.contains(topic))
    }

    /// Returns how the group's offsets expire, or `None` if they currently do not.
    pub(crate) fn expiry(&self) -> Option<Expiry> {
        match (&self.state, &self.protocol_type) {
            (State::Empty, None) => Some(Expiry::Commit),
            (State::Empty, Some(_)) => Some(Expiry::EmptySince(self.since)),
            (State::Stable, Some(_)) if self.has_consumers() => Some(Expiry::Unsubscribed),
            _ => None,
        }
    }

    pub(crate) const fn state(&self) -> GroupState {
        match self.state {
            State::Empty => GroupState::Empty,
            State::Preparing(_) => GroupState::PreparingRebalance,
            State::Completing => GroupState::CompletingRebalance,
            State::Stable => GroupState::Stable,
        }
    }

    /// Returns a lower bound on the next timer.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.deadlines.next()
    }

    /// Returns `None` if the members are not consumers or a subscription cannot be decoded.
    fn subscribed_topics(&self) -> Option<BTreeSet<String>> {
        if !self.has_consumers() {
            return None;
        }
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            let metadata = member.metadata(self.protocol.as_deref());
            topics.extend(ConsumerProtocolSubscription::decode(&metadata).ok()?.topics);
        }
        Some(topics)
    }

    /// Validates a member id and, for a static member, its instance id.
    fn check_member(&self, id: &str, instance: Option<&str>) -> Result<(), ErrorCode> {
        if let Some(instance) = instance {
            match self.instances.get(instance) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(current) if current != id => return Err(ErrorCode::FencedInstanceId),
                Some(_) => {}
            }
        }
        match self.members.contains_key(id) {
            true => Ok(()),
            false => Err(ErrorCode::UnknownMemberId),
        }
    }

    /// Cancels the member's timers.
    fn cancel_timers(&mut self, id: &str) {
        self.deadlines.cancel(&Timer::Session(id.to_owned()));
        self.deadlines.cancel(&Timer::Heartbeat(id.to_owned()));
    }

    fn transition_to(&mut self, state: State, now: Timestamp) {
        self.state = state;
        self.since = now;
    }
}
