//! One node of the metadata quorum: Raft as a state machine without I/O.
//!
//! A few brokers, the *voters*, agree on one log of commands, which forms the cluster metadata. One
//! voter leads for a *term*. A command is *committed* once a majority has it on disk, and is then
//! part of the log permanently. *Learners* replicate the log without voting. A standalone broker is
//! a quorum of one and commits whatever is on its own disk.
//!
//! The protocol follows Ongaro's dissertation ("Consensus: Bridging Theory and Practice", 2014):
//! elections (3.4) with pre-vote and leader stickiness (9.6, 4.2.3), a leader that steps down when
//! it loses contact with the majority (6.2), single-server membership changes (4.1) with his 2015
//! correction (no change before the leader has committed an entry in its own term), chunked
//! snapshots (5) and leadership transfer (3.10).
//!
//! # Inputs and effects
//! [`Quorum::handle`] takes the time and one [`Input`] and fills a list of [`Effect`]s, which the
//! caller performs in order before the next input. [`Quorum::deadline`] returns the time of the
//! next tick. The log since the last snapshot is kept in memory, because metadata is small. The
//! state machine itself enforces what must be durable before a message is sent:
//!
//! **Invariant:** a message that makes a promise (a vote, stored entries, a term) is sent only
//! after [`Input::Persisted`] for the write that contains the promise. It is held until then, and
//! dropped if the term changes meanwhile.
//! **Invariant:** a node counts its own vote and its own entries only once they are durable.
//! **Invariant:** `applied <= min(commit, durable)`, and applied entries never change.
//! **Invariant:** a peer's message never causes a panic. A bounded decoder turns bytes into a
//! [`Message`]. Fields that contradict each other or committed entries are a [`Violation`], which
//! is reported and otherwise ignored.
//!
//! # Why no library is used
//! TiKV's `raft` 0.7 (2023, the latest release) was evaluated first. Its `prost` codec needs
//! `protoc` on the build machine, and its default codec runs a `protoc` binary from a build
//! dependency and links `protobuf` 2.28 (RUSTSEC-2024-0437). It takes election timeouts from a
//! thread-local generator, so a seed would not reproduce a history. It also panics on a dozen kinds
//! of malformed messages, so every field would have to be validated beforehand against state that
//! it keeps private. `openraft` brings its own tasks and runtime. The required subset of Raft is
//! small, and the simulator in `tests/quorum`, which runs thousands of histories in seconds, is
//! needed either way.
//!
//! # Out of scope
//! - The meaning of commands; see [`crate::cluster`].
//! - Linearizable reads. Shards read an image that may be slightly stale; anything that must not be
//!   stale is a command.
//! - A voter that has lost its disk and could vote twice in one term. The caller keeps it from
//!   voting, and demotes it to a learner when the leader reports it
//!   ([`PeerStatus::has_lost_entries`]).

mod election;
mod entry;
mod io;
mod limits;
mod log;
mod membership;
mod message;
mod peer;
mod recovery;
mod replicate;
mod role;
mod rollback;
mod snapshot;
mod status;
mod step;
mod wire;

pub use entry::{Entry, HardState, Index, Payload, Snapshot, SnapshotMeta, Term};
pub use io::{Effect, Input, LogTail, ProposalError, ProposalId, SnapshotWrite, Write, WriteId};
pub(crate) use limits::MAX_PROMOTION_LAG;
pub use limits::{
    MAX_COMMAND_LEN, MAX_MEMBERS, MAX_MESSAGE_LEN, MAX_SNAPSHOT_LEN, MAX_UNCOMMITTED,
};
pub use membership::{Membership, MembershipChange};
pub use message::{AppendOutcome, Body, Message};
pub use recovery::{Recovered, RecoveryError};
pub use rollback::RUNNING_VOTER_WAIT_MS;
pub use status::{MemberReport, PeerStatus, QuorumReport, QuorumStatus, RoleName};
pub use step::Violation;
pub use wire::WireError;

use std::collections::{BTreeMap, VecDeque};

use millrace_model::{BrokerId, Timestamp};

use log::Log;
use role::Role;
use rollback::RollbackGuard;
use snapshot::IncomingSnapshot;

/// Quorum settings, which are the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumSettings {
    /// Minimum time for which a follower waits for its leader before it campaigns. Each timeout is
    /// chosen randomly between this and twice this.
    pub election_timeout_ms: u64,
    /// Interval between the leader's heartbeats.
    pub heartbeat_interval_ms: u64,
    /// Number of applied entries after which a snapshot is requested.
    pub entries_per_snapshot: u64,
    /// Number of entries retained before a snapshot, so that a slightly lagging peer needs no
    /// snapshot.
    pub retained_entries: u64,
}

impl Default for QuorumSettings {
    fn default() -> Self {
        Self {
            // Failover takes this, a vote and two writes, which is well within a second.
            election_timeout_ms: 400,
            heartbeat_interval_ms: 80,
            entries_per_snapshot: 10_000,
            retained_entries: 1_000,
        }
    }
}

/// A Raft node.
#[derive(Debug)]
pub struct Quorum {
    id: BrokerId,
    settings: QuorumSettings,
    random: fastrand::Rng,
    hard_state: HardState,
    role: Role,
    log: Log,
    commit: Index,
    applied: Index,
    /// The time at which a follower or candidate starts the next election.
    election_deadline: Timestamp,
    /// See [`Quorum::set_grace`].
    grace_ms: u64,
    /// Until this time, the node supports the leader that it last heard from and ignores
    /// candidates. A leader sets it to the last time at which it had a majority.
    leader_live_until: Timestamp,
    rollback: RollbackGuard,
    /// See [`Quorum::has_diverged`].
    has_diverged: bool,
    incoming: Option<IncomingSnapshot>,
    /// A snapshot from the leader that is being written. Nothing is applied meanwhile.
    restoring: Option<(WriteId, Snapshot)>,
    /// A local snapshot that is being written.
    compacting: Option<(WriteId, Snapshot)>,
    snapshot_requested_at: Index,
    /// This node's unresolved proposals.
    proposals: BTreeMap<(Index, Term), ProposalId>,
    /// The term and leader that were last reported to the caller.
    announced: (Term, Option<BrokerId>),
    writes: Writes,
}

/// The writes in flight and the messages that wait for them.
#[derive(Debug, Default)]
struct Writes {
    last: WriteId,
    /// Writes that are not durable yet, in order, each with the log's last index and term.
    pending: VecDeque<(WriteId, Index, Term)>,
    /// Messages, each with the write that it waits for.
    deferred: VecDeque<(WriteId, Message)>,
    /// Messages produced by the current input.
    outbox: Vec<Message>,
    hard_state_changed: bool,
    /// The last write with a hard state.
    last_hard_state_write: WriteId,
    snapshot: Option<SnapshotWrite>,
}

impl Quorum {
    /// Creates a node from its recovered state. `seed` only spreads election timeouts and should
    /// differ between nodes.
    ///
    /// # Errors
    /// The recovered state is inconsistent.
    pub fn new(
        id: BrokerId,
        settings: QuorumSettings,
        recovered: Recovered,
        seed: u64,
        now: Timestamp,
    ) -> Result<Self, RecoveryError> {
        let log = Log::recover(recovered.snapshot, recovered.entries)?;
        let base = log.snapshot().meta.index;
        let mut node = Self {
            id,
            settings,
            random: fastrand::Rng::with_seed(seed),
            hard_state: recovered.hard_state,
            role: Role::follower(None),
            log,
            commit: base,
            applied: base,
            election_deadline: now,
            grace_ms: 0,
            leader_live_until: now,
            rollback: RollbackGuard::default(),
            has_diverged: false,
            incoming: None,
            restoring: None,
            compacting: None,
            snapshot_requested_at: base,
            proposals: BTreeMap::new(),
            announced: (recovered.hard_state.term, None),
            writes: Writes::default(),
        };
        if node.hard_state.term < node.log.last_term() {
            return Err(RecoveryError::Term {
                state: node.hard_state.term,
                log: node.log.last_term(),
            });
        }
        node.election_deadline = match node.is_only_voter() {
            // A sole voter has no competitor and campaigns immediately.
            true => now,
            false => node.randomize_deadline(now),
        };
        Ok(node)
    }

    /// Handles one input and appends its effects to `effects`. The caller must perform them in
    /// order before the next input.
    pub fn handle(&mut self, now: Timestamp, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Tick => self.tick(now, effects),
            Input::Message(message) => {
                let from = message.from;
                if let Err(violation) = self.step(now, message, effects) {
                    effects.push(Effect::ProtocolViolation { from, violation });
                }
            }
            Input::Persisted(write) => self.on_persisted(now, write, effects),
            Input::Propose { id, command } => self.propose(id, command, effects),
            Input::ProposeAll(proposals) => {
                for (id, command) in proposals {
                    self.propose(id, command, effects);
                }
            }
            Input::ChangeMembership { id, change } => {
                self.change_membership(now, id, change, effects)
            }
            Input::Exited(broker) => self.on_leader_exit(now, broker),
            Input::TransferLeadership { to } => self.transfer_leadership(to, effects),
            Input::SnapshotTaken { index, data } => self.snapshot_taken(index, data),
        }
        self.finish(now, effects);
    }

    /// Returns the latest time for the next [`Input::Tick`].
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        match &self.role {
            Role::Leader(leader) => leader.heartbeat_at.min(leader.quorum_until),
            _ => self.campaign_at(),
        }
    }

    /// Sets the time that is added to the election timeout while this node is overloaded.
    pub fn set_grace(&mut self, grace_ms: u64) {
        self.grace_ms = grace_ms;
    }

    /// The grace protects a known leader. It does not delay the election of a missing one.
    fn campaign_at(&self) -> Timestamp {
        election::add_ms(
            self.election_deadline,
            self.leader().map_or(0, |_| self.grace_ms),
        )
    }

    /// Returns this node's ID.
    #[must_use]
    pub const fn id(&self) -> BrokerId {
        self.id
    }

    fn tick(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if matches!(self.role, Role::Leader(_)) {
            self.leader_tick(now, effects);
        } else if now >= self.campaign_at() {
            self.campaign(now, effects);
        }
    }

    /// Completes an input: requests the write, sends or holds messages, and applies committed
    /// entries.
    fn finish(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        self.advance_commit();
        self.send_appends(effects);
        self.submit(effects);
        self.apply(effects);
        self.step_down_if_removed(now);
        self.announce(effects);
    }

    fn submit(&mut self, effects: &mut Vec<Effect>) {
        let entries = self.log.take_unsubmitted();
        let snapshot = self.writes.snapshot.take();
        let hard_state =
            std::mem::take(&mut self.writes.hard_state_changed).then_some(self.hard_state);
        if !entries.is_empty() || snapshot.is_some() || hard_state.is_some() {
            self.writes.last = self.writes.last.next();
            let id = self.writes.last;
            let end = (id, self.log.last_index(), self.log.last_term());
            self.writes.pending.push_back(end);
            if hard_state.is_some() {
                self.writes.last_hard_state_write = id;
            }
            if let Some(SnapshotWrite { snapshot, tail }) = &snapshot {
                let slot = match tail {
                    LogTail::Discard => &mut self.restoring,
                    LogTail::Keep => &mut self.compacting,
                };
                *slot = Some((id, snapshot.clone()));
            }
            effects.push(Effect::Persist(Write {
                id,
                hard_state,
                snapshot,
                entries,
            }));
        }
        let has_pending_writes = !self.writes.pending.is_empty();
        for message in self.writes.outbox.drain(..) {
            match has_pending_writes {
                true => self.writes.deferred.push_back((self.writes.last, message)),
                false => effects.push(Effect::Send(message)),
            }
        }
    }

    fn on_persisted(&mut self, now: Timestamp, write: WriteId, effects: &mut Vec<Effect>) {
        while let Some(&(id, index, term)) = self.writes.pending.front() {
            if id > write {
                break;
            }
            self.writes.pending.pop_front();
            self.log.record_persisted(index, term);
        }
        if let Some((_, snapshot)) = self.restoring.take_if(|(id, _)| *id <= write) {
            self.applied = snapshot.meta.index;
            self.commit = self.commit.max(self.applied);
            self.snapshot_requested_at = self.applied;
            self.drop_proposals_to(self.applied, effects);
            effects.push(Effect::Restore(snapshot));
        }
        if let Some((_, snapshot)) = self.compacting.take_if(|(id, _)| *id <= write) {
            self.log.compact(snapshot, self.settings.retained_entries);
        }
        while let Some((_, message)) = self.writes.deferred.pop_front_if(|(id, _)| *id <= write) {
            effects.push(Effect::Send(message));
        }
        if self.writes.pending.is_empty() {
            self.count_own_vote(now);
        }
    }

    /// Queues a message that is sent only once all writes requested so far are durable.
    fn send_when_durable(&mut self, to: BrokerId, body: Body) {
        let message = self.message(to, body);
        self.writes.outbox.push(message);
    }

    /// Returns whether the current term is durable, as is the log up to [`Log::durable`].
    fn is_term_durable(&self) -> bool {
        let Writes {
            pending,
            last_hard_state_write: hard_write,
            ..
        } = &self.writes;
        let is_written = pending.front().is_none_or(|(id, ..)| id > hard_write);
        is_written && !self.writes.hard_state_changed && self.restoring.is_none()
    }

    fn message(&self, to: BrokerId, body: Body) -> Message {
        Message {
            from: self.id,
            to,
            term: self.hard_state.term,
            body,
        }
    }

    /// Enters a later term, with no vote cast.
    fn enter_term(&mut self, term: Term) {
        assert!(term > self.hard_state.term, "the term must not decrease");
        self.hard_state = HardState { term, vote: None };
        self.writes.hard_state_changed = true;
        // Promises from an earlier term must not be sent after this one has begun.
        self.writes.deferred.clear();
        self.writes.outbox.clear();
        self.incoming = None;
    }
}
