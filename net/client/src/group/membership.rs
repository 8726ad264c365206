//! The membership state machine, without I/O. It decides when to send which heartbeat, and which
//! partitions to start, release or drop as lost.
//!
//! Each heartbeat carries the member's full state, so the next heartbeat makes up for a lost
//! request or response. At most one heartbeat is in flight.
//!
//! **Invariant:** a revoked partition is reported as owned until the application has released it,
//! so the coordinator does not reassign it before its position is committed.
//! **Invariant:** a fenced member immediately loses all partitions and rejoins without any.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_model::{ErrorCode, LogId, PartitionId};
use millrace_wire::{
    AssignedPartitions, GroupAssignment, GroupHeartbeat, JOIN_EPOCH, LEAVE_EPOCH,
    LEAVE_FOR_A_WHILE_EPOCH, OwnedPartitions,
};

use super::GroupPartition;
use crate::ClientError;

/// Initial delay before retrying a failed heartbeat. It doubles with each failure.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Maximum retry delay, so that a recovered broker is noticed quickly.
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Number of doublings from the initial to the maximum delay.
const BACKOFF_DOUBLINGS_MAX: u32 = 4;

/// Lower bound on the heartbeat interval that a broker can set.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// An input to the state machine.
#[derive(Debug)]
pub(super) enum Input {
    /// The time returned by [`Membership::wake_at`] has been reached.
    Tick,
    /// The heartbeat in flight has completed.
    Response(Result<GroupAssignment, ClientError>),
    /// The application has released these partitions.
    Released(Vec<LogId>),
    /// The application exceeded the time allowed between calls, so its partitions must be
    /// reassigned.
    Stalled,
    /// The application is requesting records again.
    Resumed,
    /// The member leaves permanently.
    Leave,
}

/// An action for the driver. Effects must be applied in order.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Send this heartbeat.
    Heartbeat(GroupHeartbeat),
    /// Start reading these partitions at the committed offsets.
    Start(Vec<GroupPartition>),
    /// Stop reading these partitions, commit, and then send [`Input::Released`].
    Release(Vec<GroupPartition>),
    /// These partitions were already reassigned: stop reading and do not commit.
    Lose(Vec<GroupPartition>),
    /// The member has joined or rejoined. Follows the first [`Effect::Start`].
    Joined,
    /// The membership failed permanently. This is the last effect.
    Failed(ClientError),
    /// The member has left. This is the last effect.
    Left,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Not yet a member, or fenced and rejoining.
    Joining,
    Member,
    /// The leave heartbeat is due or in flight. The payload is the phase that follows.
    Leaving(AfterLeave),
    /// Left because the application stalled.
    Stalled,
    Closed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterLeave {
    Stalled,
    /// The application stalled but has already resumed, so rejoin.
    Joining,
    Closed,
}

/// The membership state of one consumer.
#[derive(Debug)]
pub(super) struct Membership {
    /// The fields that are the same in every heartbeat.
    template: GroupHeartbeat,
    phase: Phase,
    /// The last epoch received from the coordinator; [`JOIN_EPOCH`] before the first.
    epoch: i32,
    /// The partitions being read or released.
    owned: BTreeMap<LogId, Arc<str>>,
    releasing: BTreeSet<LogId>,
    /// The coordinator's target assignment.
    target: BTreeMap<LogId, Arc<str>>,
    /// The time of the next heartbeat, unless one is in flight.
    due: Option<Instant>,
    in_flight: Option<InFlight>,
    /// Whether there is a change that the coordinator is waiting for and no heartbeat has carried
    /// yet.
    has_changes: bool,
    failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InFlight {
    Heartbeat,
    Leave,
}

impl Membership {
    /// Creates a member that joins immediately. Each heartbeat is `template` plus the epoch and the
    /// owned partitions.
    pub(super) fn new(now: Instant, template: GroupHeartbeat) -> Self {
        Self {
            template,
            phase: Phase::Joining,
            epoch: JOIN_EPOCH,
            owned: BTreeMap::new(),
            releasing: BTreeSet::new(),
            target: BTreeMap::new(),
            due: Some(now),
            in_flight: None,
            has_changes: false,
            failures: 0,
        }
    }

    /// Handles one input and appends the resulting effects to `effects`.
    pub(super) fn handle(&mut self, now: Instant, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Tick => {}
            Input::Response(response) => self.handle_response(now, response, effects),
            Input::Released(partitions) => self.on_released(now, &partitions, effects),
            Input::Stalled => self.on_stalled(now, effects),
            Input::Resumed => self.on_resumed(now),
            Input::Leave => self.leave(now, effects),
        }
        self.send_due_heartbeat(now, effects);
    }

    /// Returns the time of the next [`Input::Tick`].
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.due.filter(|_| self.in_flight.is_none())
    }

    /// Returns the epoch for commits, or `None` if not a member.
    pub(super) fn epoch(&self) -> Option<i32> {
        (self.epoch > JOIN_EPOCH).then_some(self.epoch)
    }

    fn handle_response(
        &mut self,
        now: Instant,
        response: Result<GroupAssignment, ClientError>,
        effects: &mut Vec<Effect>,
    ) {
        let in_flight = self.in_flight.take();
        if let (Phase::Leaving(after_leave), Some(InFlight::Leave)) = (self.phase, in_flight) {
            // Ignore errors: if the leave request was lost, the session expires.
            return self.finish_leave(now, after_leave, effects);
        }
        if matches!(self.phase, Phase::Leaving(_)) {
            self.due = Some(now);
            return;
        }
        match response {
            Ok(assignment) => self.on_assignment(now, assignment, effects),
            Err(error) => self.on_rejected(now, error, effects),
        }
    }

    fn on_assignment(
        &mut self,
        now: Instant,
        assignment: GroupAssignment,
        effects: &mut Vec<Effect>,
    ) {
        self.failures = 0;
        self.epoch = assignment.epoch;
        let interval = Duration::from_millis(assignment.heartbeat_interval_ms.into());
        let mut next = now + interval.max(INTERVAL_MIN);
        if let Some(partitions) = assignment.partitions {
            let has_all_names = self.set_target(partitions);
            if !has_all_names {
                // The coordinator knows the topic, but the session's metadata does not have it yet.
                next = now + RETRY_BACKOFF;
            }
            self.reconcile(effects);
        }
        if self.phase == Phase::Joining {
            self.phase = Phase::Member;
            effects.push(Effect::Joined);
        }
        self.due = Some(if std::mem::take(&mut self.has_changes) {
            now
        } else {
            next
        });
    }

    /// Replaces the target assignment. Returns false if a topic has no name.
    fn set_target(&mut self, partitions: Vec<AssignedPartitions>) -> bool {
        self.target.clear();
        let mut has_all_names = true;
        for assigned in partitions {
            has_all_names &= !assigned.topic.is_empty();
            if assigned.topic.is_empty() {
                continue;
            }
            let name: Arc<str> = assigned.topic.into();
            self.target.extend(assigned.partitions.iter().map(|&id| {
                let log = LogId {
                    topic: assigned.id,
                    partition: PartitionId(id),
                };
                (log, Arc::clone(&name))
            }));
        }
        has_all_names
    }

    /// Moves the owned partitions towards the target. A partition that is being released is
    /// restarted, if needed, after the release completes.
    fn reconcile(&mut self, effects: &mut Vec<Effect>) {
        let should_release =
            |log: &LogId| !self.target.contains_key(log) && !self.releasing.contains(log);
        let release = to_group_partitions(self.owned.iter().filter(|(log, _)| should_release(log)));
        let missing = |log: &LogId| !self.owned.contains_key(log);
        let start = to_group_partitions(self.target.iter().filter(|(log, _)| missing(log)));
        self.releasing
            .extend(release.iter().map(|partition| partition.log));
        self.add_owned(&start);
        if !release.is_empty() {
            effects.push(Effect::Release(release));
        }
        if !start.is_empty() {
            self.has_changes = true;
            effects.push(Effect::Start(start));
        }
    }

    fn add_owned(&mut self, start: &[GroupPartition]) {
        let owned = start
            .iter()
            .map(|partition| (partition.log, Arc::clone(&partition.topic)));
        self.owned.extend(owned);
    }

    fn on_released(&mut self, now: Instant, partitions: &[LogId], effects: &mut Vec<Effect>) {
        let mut has_changed = false;
        for log in partitions {
            // Skip partitions that were lost in the meantime.
            if self.releasing.remove(log) {
                self.owned.remove(log);
                has_changed = true;
            }
        }
        if !has_changed {
            return;
        }
        self.reconcile(effects);
        self.has_changes = true;
        self.expedite(now);
    }

    fn on_rejected(&mut self, now: Instant, error: ClientError, effects: &mut Vec<Effect>) {
        let fenced = [ErrorCode::FencedMemberEpoch, ErrorCode::UnknownMemberId];
        if fenced.contains(&error.code()) {
            tracing::warn!(group = %self.template.group, %error, "fenced, joining again");
            // Back off if the join itself was fenced.
            let wait = match self.phase {
                Phase::Joining => self.backoff(),
                _ => Duration::ZERO,
            };
            self.lose_all(effects);
            self.phase = Phase::Joining;
            self.due = Some(now + wait);
        } else if error.is_retriable() {
            tracing::debug!(group = %self.template.group, %error, "a heartbeat failed");
            self.due = Some(now + self.backoff());
        } else {
            self.lose_all(effects);
            self.phase = Phase::Closed;
            self.due = None;
            effects.push(Effect::Failed(error));
        }
    }

    fn backoff(&mut self) -> Duration {
        let doublings = self.failures.min(BACKOFF_DOUBLINGS_MAX);
        self.failures = self.failures.saturating_add(1);
        RETRY_BACKOFF
            .saturating_mul(1 << doublings)
            .min(RETRY_BACKOFF_MAX)
    }

    fn lose_all(&mut self, effects: &mut Vec<Effect>) {
        self.epoch = JOIN_EPOCH;
        self.has_changes = false;
        self.target.clear();
        self.releasing.clear();
        let lost = std::mem::take(&mut self.owned);
        if !lost.is_empty() {
            effects.push(Effect::Lose(to_group_partitions(lost.iter())));
        }
    }

    fn on_stalled(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if matches!(self.phase, Phase::Joining | Phase::Member) {
            self.lose_all(effects);
            self.phase = Phase::Leaving(AfterLeave::Stalled);
            self.due = Some(now);
        }
    }

    fn on_resumed(&mut self, now: Instant) {
        match self.phase {
            Phase::Leaving(AfterLeave::Stalled) => self.phase = Phase::Leaving(AfterLeave::Joining),
            Phase::Stalled => {
                self.phase = Phase::Joining;
                self.due = Some(now);
            }
            _ => {}
        }
    }

    fn leave(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        match self.phase {
            Phase::Closed => {}
            Phase::Stalled => self.finish_leave(now, AfterLeave::Closed, effects),
            Phase::Leaving(_) => self.phase = Phase::Leaving(AfterLeave::Closed),
            // No join was sent, so no leave request is needed.
            Phase::Joining if self.in_flight.is_none() && self.failures == 0 => {
                self.finish_leave(now, AfterLeave::Closed, effects);
            }
            Phase::Joining | Phase::Member => {
                self.phase = Phase::Leaving(AfterLeave::Closed);
                self.due = Some(now);
            }
        }
    }

    fn finish_leave(&mut self, now: Instant, after_leave: AfterLeave, effects: &mut Vec<Effect>) {
        self.epoch = JOIN_EPOCH;
        (self.phase, self.due) = match after_leave {
            AfterLeave::Stalled => (Phase::Stalled, None),
            AfterLeave::Joining => (Phase::Joining, Some(now)),
            AfterLeave::Closed => (Phase::Closed, None),
        };
        if after_leave == AfterLeave::Closed {
            effects.push(Effect::Left);
        }
    }

    /// Makes the next heartbeat due now, unless one is in flight or backing off.
    fn expedite(&mut self, now: Instant) {
        if self.failures == 0 && self.in_flight.is_none() {
            self.due = self.due.map(|due| due.min(now));
        }
    }

    fn send_due_heartbeat(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.in_flight.is_some() || self.due.is_none_or(|due| due > now) {
            return;
        }
        let (kind, epoch) = match (self.phase, &self.template.instance) {
            (Phase::Stalled | Phase::Closed, _) => return,
            (Phase::Joining, _) => (InFlight::Heartbeat, JOIN_EPOCH),
            (Phase::Member, _) => (InFlight::Heartbeat, self.epoch),
            (Phase::Leaving(_), None) => (InFlight::Leave, LEAVE_EPOCH),
            (Phase::Leaving(_), Some(_)) => (InFlight::Leave, LEAVE_FOR_A_WHILE_EPOCH),
        };
        self.in_flight = Some(kind);
        self.due = None;
        self.has_changes = false;
        let mut heartbeat = self.template.clone();
        heartbeat.epoch = epoch;
        if self.phase == Phase::Member {
            heartbeat.owned = group_by_topic(self.owned.keys());
        }
        effects.push(Effect::Heartbeat(heartbeat));
    }
}

fn to_group_partitions<'a>(
    partitions: impl Iterator<Item = (&'a LogId, &'a Arc<str>)>,
) -> Vec<GroupPartition> {
    let partition = |(log, topic): (&LogId, &Arc<str>)| GroupPartition {
        topic: Arc::clone(topic),
        log: *log,
    };
    partitions.map(partition).collect()
}

fn group_by_topic<'a>(logs: impl Iterator<Item = &'a LogId>) -> Vec<OwnedPartitions> {
    let mut owned: Vec<OwnedPartitions> = Vec::new();
    for log in logs {
        match owned.last_mut() {
            Some(last) if last.topic == log.topic => last.partitions.push(log.partition.0),
            _ => owned.push(OwnedPartitions {
                topic: log.topic,
                partitions: vec![log.partition.0],
            }),
        }
    }
    owned
}
