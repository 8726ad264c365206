//! A broker's replica of a partition: its role and the transitions between roles.
//!
//! A role begins only on an idle log, with no truncation in progress and all accepted data durable.
//! A truncation therefore belongs to one role, and an epoch begins at a stable end offset. Until
//! then the replica has no role, which lasts for at most one device write.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionEpoch, Timestamp};

use super::follower::FollowerStart;
use super::planted::checks_invariants;
use super::{
    BrokerStatus, Effect, Follower, FollowerInput, FollowerMessage, InSyncState, Leader,
    LeaderInput, LeaderMessage, Leadership, LogEnds, LogView, ReplicaSettings, SessionId,
};

/// A partition's state in the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The leader, if any.
    pub leader: Option<BrokerId>,
    /// Increases with each new leader and whenever a replica is removed.
    pub leader_epoch: LeaderEpoch,
    /// Increases with each change.
    pub partition_epoch: PartitionEpoch,
    /// All replicas.
    pub replicas: BTreeSet<BrokerId>,
    /// The in-sync set.
    pub in_sync: BTreeSet<BrokerId>,
}

impl Assignment {
    /// Returns the in-sync set with its partition epoch.
    #[must_use]
    pub fn in_sync_state(&self) -> InSyncState {
        InSyncState {
            in_sync: self.in_sync.clone(),
            partition_epoch: self.partition_epoch,
        }
    }
}

/// An input to a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The partition's state in the metadata, ignored unless it is newer than the known one. After
    /// a start, the caller must pass only metadata in which the broker's current epoch is
    /// registered.
    Assigned(Assignment),
    /// The broker states in the metadata.
    BrokerStatuses(BTreeMap<BrokerId, BrokerStatus>),
    /// The log's end offsets have changed.
    Log(LogEnds),
    /// A truncation or reset is durable, and these are the new end offsets.
    Truncated(LogEnds),
    /// Like [`Input::Truncated`], for a reset that brought the leader epochs of the records in the bucket.
    Restored(LogView),
    /// The caller is about to change the log of a replica that has no role and no truncation in
    /// progress. No role begins until [`Input::Resume`].
    Suspend,
    /// The change has ended. It may have appended records in the epoch in which this replica is
    /// about to lead.
    Resume(LogView),
    /// The log accepts no more writes until the broker restarts or the log is repaired.
    LogFailed,
    /// The damage in a failed log has been truncated or skipped, and the rest is durable. The
    /// replica restarts as if the log had just been opened.
    Repaired(LogView),
    /// A message from a follower.
    FromFollower {
        /// The broker.
        from: BrokerId,
        /// The message.
        message: FollowerMessage,
    },
    /// An input for the leader role, other than log changes and messages. Ignored in other roles.
    Leader(LeaderInput),
    /// An input for the follower role. Ignored in other roles.
    Follower(FollowerInput),
    /// `min.insync.replicas` changed.
    MinInSync(u32),
    /// Time has passed.
    Tick,
}

/// A replica's current role.
#[derive(Clone, Debug)]
pub enum Role {
    /// The partition has no leader, this broker is no longer a replica, or the role is changing.
    Idle(Idle),
    /// The replica is the leader.
    Leader(Box<Leader>),
    /// The replica is a follower.
    Follower(Box<Follower>),
}

/// A replica without a role.
#[derive(Clone, Debug)]
pub struct Idle {
    log: LogView,
    required_report: RequiredLogReport,
}

/// The report about the log that is needed before a role can begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequiredLogReport {
    /// No report is needed.
    Nothing,
    /// The completion of a truncation or reset.
    Truncation,
    /// The log's end offsets. A former leader knows its durable end, but not what was appended
    /// beyond it.
    Ends,
}

/// The state machine of one replica, which switches roles and routes inputs to the current one.
#[derive(Clone, Debug)]
pub struct Replica {
    broker: BrokerId,
    /// The last session that this replica used.
    session: SessionId,
    role: Role,
    /// The latest partition state from the metadata.
    assignment: Option<Assignment>,
    broker_statuses: BTreeMap<BrokerId, BrokerStatus>,
    high_watermark: Offset,
    settings: ReplicaSettings,
    failed: bool,
    is_suspended: bool,
    awaits_comparison: bool,
    /// An epoch whose records were all appended during a suspension, so that none was ever sent.
    unsent_epoch: Option<LeaderEpoch>,
    shares_in_sync: bool,
}

impl Replica {
    /// Creates the replica for a newly opened log. `session` is the last one that the broker used
    /// for this partition in its current epoch, because leaders remember it and ignore sessions
    /// that are not higher.
    #[must_use]
    pub fn new(
        broker: BrokerId,
        session: SessionId,
        log: LogView,
        settings: ReplicaSettings,
    ) -> Self {
        Self {
            broker,
            session,
            high_watermark: log.ends().local_start(),
            role: Role::Idle(Idle {
                log,
                required_report: RequiredLogReport::Nothing,
            }),
            assignment: None,
            broker_statuses: BTreeMap::new(),
            settings,
            failed: false,
            is_suspended: false,
            awaits_comparison: false,
            unsent_epoch: None,
            shares_in_sync: false,
        }
    }

    /// Handles an input and appends the resulting effects to `effects`.
    ///
    /// **Invariant:** after a tick, the next deadline is in the future, so a loop that ticks at
    /// each deadline cannot spin.
    ///
    /// # Panics
    /// If `effects` still holds the effects of an earlier input.
    pub fn handle(&mut self, now: Timestamp, input: Input, effects: &mut Vec<Effect>) {
        assert!(
            effects.is_empty(),
            "effects must be drained before the next input"
        );
        let is_tick = matches!(input, Input::Tick);
        match input {
            Input::Assigned(assignment) => self.on_assignment(now, assignment, effects),
            Input::BrokerStatuses(broker_statuses) => {
                self.broker_statuses.clone_from(&broker_statuses);
                self.forward_to_leader_role(
                    now,
                    LeaderInput::BrokerStatuses(broker_statuses),
                    effects,
                );
            }
            Input::Log(ends) => self.log_changed(now, ends, effects),
            Input::Truncated(ends) => self.on_truncated(now, ends, effects),
            Input::Restored(log) => self.on_restored(now, log, effects),
            Input::Suspend => self.is_suspended = true,
            Input::Resume(log) => self.resume(log),
            Input::LogFailed => self.fail(effects),
            Input::Repaired(log) => self.on_repaired(log),
            Input::FromFollower { from, message } => {
                self.handle_follower_message(now, from, message, effects);
            }
            Input::Leader(input) => self.forward_to_leader_role(now, input, effects),
            Input::Follower(input) => self.forward_to_follower_role(now, input, effects),
            Input::MinInSync(min) => {
                self.settings.min_in_sync = min;
                self.forward_to_leader_role(now, LeaderInput::MinInSync(min), effects);
            }
            Input::Tick => {
                self.forward_to_leader_role(now, LeaderInput::Tick, effects);
                self.forward_to_follower_role(now, FollowerInput::Tick, effects);
            }
        }
        self.start_role(now, effects);
        if checks_invariants() {
            match &self.role {
                Role::Leader(leader) => leader.check(),
                Role::Follower(follower) => follower.check(),
                Role::Idle(_) => {}
            }
        }
        debug_assert!(
            !is_tick || self.next_deadline().is_none_or(|next| next > now),
            "deadline {:?} has passed at {now:?}: {:?}",
            self.next_deadline(),
            self.role
        );
    }

    /// Declares that other logs have the same in-sync set. From now on, followers join it only
    /// through [`LeaderInput::Expand`].
    pub fn share_in_sync(&mut self) {
        self.shares_in_sync = true;
        if let Role::Leader(leader) = &mut self.role {
            leader.share_in_sync();
        }
    }

    /// Sets whether the replica may follow but not lead, because its log has not been
    /// [compared](super::OtherLog) with another. It takes effect with the next input.
    pub fn await_comparison(&mut self, should_wait: bool) {
        self.awaits_comparison = should_wait;
    }

    /// Raises the high watermark of a replica without a role. The caller must know that the log's
    /// records below `committed` were committed, from a high watermark that it has stored.
    pub fn restore_high_watermark(&mut self, committed: Offset) {
        if let Role::Idle(idle) = &self.role {
            let committed = committed.min(idle.log.ends().durable);
            self.high_watermark = self.high_watermark.max(committed);
        }
    }

    /// Returns the current role.
    #[must_use]
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// Returns the leader state if this replica is the leader.
    #[must_use]
    pub fn as_leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            Role::Idle(_) | Role::Follower(_) => None,
        }
    }

    /// Returns the last session that this replica used.
    #[must_use]
    pub fn session(&self) -> SessionId {
        match &self.role {
            Role::Follower(follower) => follower.session(),
            Role::Idle(_) | Role::Leader(_) => self.session,
        }
    }

    /// Returns the high watermark known to this replica.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        match &self.role {
            Role::Idle(_) => self.high_watermark,
            Role::Leader(leader) => leader.high_watermark(),
            Role::Follower(follower) => follower.high_watermark(),
        }
    }

    /// Returns the time of the next required [`Input::Tick`].
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        match &self.role {
            Role::Idle(_) => None,
            Role::Leader(leader) => leader.next_deadline(),
            Role::Follower(follower) => follower.next_deadline(),
        }
    }

    fn on_assignment(&mut self, now: Timestamp, assignment: Assignment, effects: &mut Vec<Effect>) {
        let current = self.assignment.as_ref();
        let newer = current.is_none_or(|current| {
            assignment.partition_epoch > current.partition_epoch
                && assignment.leader_epoch >= current.leader_epoch
        });
        if !newer {
            return;
        }
        let same_role = current.is_some_and(|current| {
            let is_membership_unchanged = assignment.replicas.contains(&self.broker)
                == current.replicas.contains(&self.broker);
            assignment.leader_epoch == current.leader_epoch && is_membership_unchanged
        });
        let is_leader = assignment.leader == Some(self.broker);
        self.assignment = Some(assignment.clone());
        if same_role {
            self.forward_to_leader_role(now, LeaderInput::Assigned(assignment), effects);
        } else {
            self.end_role(effects);
            // The log failed while this replica was a follower, and it was elected while still in
            // sync.
            if self.failed && is_leader {
                effects.push(Effect::Resign);
            }
        }
    }

    /// Ends the current role.
    fn end_role(&mut self, effects: &mut Vec<Effect>) {
        self.high_watermark = self.high_watermark();
        let placeholder = Role::Idle(Idle {
            log: LogView::default(),
            required_report: RequiredLogReport::Nothing,
        });
        let idle = match std::mem::replace(&mut self.role, placeholder) {
            Role::Idle(idle) => idle,
            Role::Leader(leader) => {
                effects.push(Effect::LeadershipLost);
                Idle {
                    log: leader.into_log(),
                    required_report: RequiredLogReport::Ends,
                }
            }
            Role::Follower(follower) => {
                let (log, is_truncating, session) = follower.leave(effects);
                self.session = session;
                let required_report = match is_truncating {
                    true => RequiredLogReport::Truncation,
                    false => RequiredLogReport::Nothing,
                };
                Idle {
                    log,
                    required_report,
                }
            }
        };
        self.role = Role::Idle(idle);
    }

    /// Begins the assigned role once the log is idle.
    fn start_role(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        let Role::Idle(idle) = &mut self.role else {
            return;
        };
        let Some(assignment) = &self.assignment else {
            return;
        };
        let is_log_idle = idle.required_report == RequiredLogReport::Nothing
            && idle.log.ends().is_fully_durable();
        let is_replica = assignment.replicas.contains(&self.broker);
        let Some(leader) = assignment
            .leader
            .filter(|_| is_log_idle && is_replica && !self.failed && !self.is_suspended)
            .filter(|leader| *leader != self.broker || !self.awaits_comparison)
        else {
            return;
        };
        let log = std::mem::take(&mut idle.log);
        let high_watermark = self.high_watermark.min(log.ends().durable);
        let epoch = assignment.leader_epoch;
        if leader != self.broker {
            let start = FollowerStart {
                leader,
                epoch,
                session: self.session,
                high_watermark,
            };
            let follower = Follower::new(start, log, self.settings.clone(), now, effects);
            self.role = Role::Follower(Box::new(follower));
            return;
        }
        // Never lead in an epoch that the log already has, because old and new records would be
        // indistinguishable. A sole replica may resume its last epoch: no other replica has those
        // records, and the log was merely reopened.
        let last = log.last_epoch();
        let is_only_replica = assignment.replicas.len() == 1;
        let is_unsent = self.unsent_epoch.take() == last;
        let is_epoch_reused =
            last > Some(epoch) || last == Some(epoch) && !is_only_replica && !is_unsent;
        if is_epoch_reused || !assignment.in_sync.contains(&self.broker) {
            *idle = Idle {
                log,
                required_report: RequiredLogReport::Nothing,
            };
            self.fail(effects);
            return;
        }
        let leadership = Leadership {
            broker: self.broker,
            broker_epoch: self.session.broker_epoch,
            epoch,
            replicas: assignment.replicas.clone(),
            in_sync: assignment.in_sync_state(),
            broker_statuses: self.broker_statuses.clone(),
            high_watermark,
        };
        let mut leader = Leader::new(leadership, log, self.settings.clone(), now);
        if self.shares_in_sync {
            leader.share_in_sync();
        }
        leader.handle(now, LeaderInput::Tick, effects);
        self.role = Role::Leader(Box::new(leader));
    }

    /// Stops the replica until its log is repaired or the broker restarts.
    fn fail(&mut self, effects: &mut Vec<Effect>) {
        let was_leader = match &self.assignment {
            Some(assignment) => assignment.leader == Some(self.broker),
            None => false,
        };
        if !self.failed && was_leader {
            effects.push(Effect::Resign);
        }
        self.failed = true;
        self.end_role(effects);
    }

    fn on_repaired(&mut self, log: LogView) {
        if self.failed {
            self.failed = false;
            self.high_watermark = self.high_watermark.min(log.ends().durable);
            let required_report = RequiredLogReport::Nothing;
            self.role = Role::Idle(Idle {
                log,
                required_report,
            });
        }
    }

    fn on_restored(&mut self, now: Timestamp, log: LogView, effects: &mut Vec<Effect>) {
        let ends = log.ends();
        match &mut self.role {
            Role::Idle(idle) if idle.required_report == RequiredLogReport::Truncation => {
                idle.log = log
            }
            Role::Idle(_) | Role::Leader(_) => {}
            Role::Follower(follower) => follower.on_restored(log),
        }
        self.on_truncated(now, ends, effects);
    }

    fn resume(&mut self, log: LogView) {
        let Role::Idle(idle) = &mut self.role else {
            panic!("a suspended replica has no role");
        };
        if log.last_epoch() > idle.log.last_epoch() {
            self.unsent_epoch = log.last_epoch();
        }
        let ends = log.ends();
        self.high_watermark = self.high_watermark.clamp(ends.local_start(), ends.durable);
        self.is_suspended = false;
        let required_report = RequiredLogReport::Nothing;
        *idle = Idle {
            log,
            required_report,
        };
    }

    fn log_changed(&mut self, now: Timestamp, ends: LogEnds, effects: &mut Vec<Effect>) {
        match &mut self.role {
            Role::Idle(idle)
                if idle.required_report == RequiredLogReport::Truncation || self.is_suspended => {}
            Role::Idle(idle) => {
                idle.required_report = RequiredLogReport::Nothing;
                idle.log.set_ends(ends);
            }
            Role::Leader(leader) => {
                let LogEnds {
                    durable,
                    streamable,
                    ..
                } = ends;
                let local_ends = LeaderInput::LocalEnds {
                    durable,
                    streamable,
                };
                leader.handle(now, local_ends, effects);
                let LogEnds { start, stored, .. } = ends;
                leader.handle(now, LeaderInput::LogStart { start, stored }, effects);
            }
            Role::Follower(follower) => {
                follower.handle(now, FollowerInput::Log(ends), effects);
            }
        }
    }

    fn on_truncated(&mut self, now: Timestamp, ends: LogEnds, effects: &mut Vec<Effect>) {
        match &mut self.role {
            Role::Idle(idle) if idle.required_report == RequiredLogReport::Truncation => {
                idle.required_report = RequiredLogReport::Nothing;
                idle.log.set_ends(ends);
                self.high_watermark = self.high_watermark.min(ends.durable);
            }
            Role::Idle(_) | Role::Leader(_) => {}
            Role::Follower(follower) => {
                follower.handle(now, FollowerInput::Truncated(ends), effects);
            }
        }
    }

    fn handle_follower_message(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        message: FollowerMessage,
        effects: &mut Vec<Effect>,
    ) {
        if let Role::Leader(leader) = &mut self.role {
            leader.handle(now, LeaderInput::Message { from, message }, effects);
        } else if let FollowerMessage::Subscribe { session, epoch, .. } = message {
            let current = self.assignment.as_ref().map(|current| current.leader_epoch);
            let code = match Some(epoch).cmp(&current) {
                std::cmp::Ordering::Less => ErrorCode::FencedLeaderEpoch,
                std::cmp::Ordering::Equal => ErrorCode::NotLeaderOrFollower,
                std::cmp::Ordering::Greater => ErrorCode::UnknownLeaderEpoch,
            };
            effects.push(Effect::Send {
                to: from,
                session,
                message: LeaderMessage::Rejected(code),
            });
        }
    }

    fn forward_to_leader_role(
        &mut self,
        now: Timestamp,
        input: LeaderInput,
        effects: &mut Vec<Effect>,
    ) {
        if let Role::Leader(leader) = &mut self.role {
            leader.handle(now, input, effects);
        }
    }

    fn forward_to_follower_role(
        &mut self,
        now: Timestamp,
        input: FollowerInput,
        effects: &mut Vec<Effect>,
    ) {
        if let Role::Follower(follower) = &mut self.role {
            follower.handle(now, input, effects);
        }
    }
}
