//! A partition's replica role. Feeds events to the state machine and carries out its effects in
//! order, before the next input.
//!
//! Effects can produce further inputs: an append, for example, is reported back as the next input.
//! Inputs are therefore queued, and the outermost call drains the queue.
//!
//! **Invariant:** a leader's epoch has begun in the log before any frame is admitted in that epoch.

use millrace_runtime::collections::HashMap;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, Timestamp};
use millrace_net::task_watch::{Work, named};
use millrace_replication::partition::{
    Acks, Admission, BrokerStatus, Effect, Expansion, FollowerInput, FollowerMessage, FramesHeader,
    Input, Leader, LeaderInput, LeaderMessage, LogEnds, LogView, PullClass, Replica, Role,
    SessionId, Watermark,
};
use millrace_replication::{Refusal, cluster};
use millrace_runtime::{Class, sleep, spawn};
use millrace_storage::{ChangeError, Latch, ProducerSnapshot, ReplicaRun};

use super::{Partition, not_admitted};
use crate::clock;
use crate::partition::replicas::{FollowerStream, Job, RunPermits, StreamClass, image};
use crate::planted::{Planted, is_planted};

/// Retry interval for a truncation that could not start because the disk is full.
const CUT_AGAIN: Duration = Duration::from_millis(500);

/// Maximum time for which producers wait for a leadership to begin, which takes about one write.
const BEGINNING: Duration = Duration::from_millis(500);

/// The state of a partition's replica role.
pub(super) struct RoleState {
    replica: RefCell<Option<Replica>>,
    inputs: RefCell<VecDeque<Input>>,
    effects: RefCell<Vec<Effect>>,
    /// Whether the input queue is being drained.
    busy: Cell<bool>,
    /// The log's end offsets as last reported to the state machine.
    told: Cell<LogEnds>,
    /// Whether the state machine has been notified that the log accepts no more writes.
    failed: Cell<bool>,
    /// Whether a truncation is in progress.
    is_cutting: Cell<bool>,
    high_watermark: Cell<Offset>,
    /// The epoch in which this broker leads.
    leads: Cell<Option<LeaderEpoch>>,
    /// Whether the log writes in bulk, because this follower is catching up.
    in_bulk: Cell<bool>,
    /// As a follower: the stream of the latest session.
    stream: Cell<StreamClass>,
    /// The latest leader epoch in the metadata.
    epoch: Cell<LeaderEpoch>,
    /// Whether this is the only replica.
    alone: Cell<bool>,
    /// Whether the metadata lists this replica as in sync.
    in_sync: Cell<bool>,
    /// The in-sync and eligible replicas in the metadata, which have all committed records.
    complete: RefCell<Vec<BrokerId>>,
    /// Whether the metadata names this broker as the leader.
    named: Cell<bool>,
    /// As a follower: the frames that belong to the current input, and their permits.
    incoming: RefCell<Option<(ReplicaRun, RunPermits)>>,
    /// As a follower: the producer state that belongs to the current input.
    snapshot: Cell<Option<Box<ProducerSnapshot>>>,
    /// As a leader: the latest subscription of each follower, and the stream that serves it.
    followers: RefCell<HashMap<BrokerId, (SessionId, Rc<FollowerStream>)>>,
    /// Time of the state machine's next scheduled tick.
    tick_at: Cell<Option<Timestamp>>,
}

impl RoleState {
    pub(super) fn new(high_watermark: Offset) -> Self {
        Self {
            replica: RefCell::default(),
            inputs: RefCell::default(),
            effects: RefCell::default(),
            busy: Cell::new(false),
            told: Cell::default(),
            failed: Cell::new(false),
            is_cutting: Cell::new(false),
            high_watermark: Cell::new(high_watermark),
            leads: Cell::new(None),
            in_bulk: Cell::new(false),
            stream: Cell::new(StreamClass::Live),
            epoch: Cell::default(),
            alone: Cell::new(true),
            in_sync: Cell::new(false),
            complete: RefCell::default(),
            named: Cell::new(false),
            incoming: RefCell::default(),
            snapshot: Cell::default(),
            followers: RefCell::default(),
            tick_at: Cell::new(None),
        }
    }

    /// Returns whether the state machine has been notified that the log accepts no more writes.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.get()
    }

    pub(super) fn is_truncating(&self) -> bool {
        self.is_cutting.get()
    }

    /// Returns the stream on which this replica belongs as a follower.
    fn wanted_stream(&self) -> StreamClass {
        match self.in_sync.get() || is_planted(Planted::CatchUpOnLiveStream) {
            true => StreamClass::Live,
            false => StreamClass::CatchUp,
        }
    }
}

impl Partition {
    /// Applies the metadata of the partition and its brokers. `broker_epoch` is this broker's
    /// current epoch and must be the same in every call.
    pub fn assigned(
        &self,
        state: &cluster::Partition,
        standings: BTreeMap<BrokerId, BrokerStatus>,
        broker_epoch: BrokerEpoch,
    ) {
        let assignment = image::assignment(state);
        self.context.broker_epoch.set(broker_epoch);
        let alone = assignment.replicas.len() == 1;
        self.role.alone.set(alone);
        let min_in_sync = self.log.settings().min_insync_replicas as usize;
        self.repair
            .assign(self.context.broker, &assignment, state, min_in_sync);
        self.role
            .complete
            .replace([&state.in_sync[..], &state.eligible].concat());
        let named = assignment.leader == Some(self.context.broker);
        self.role.named.set(named);
        if self.role.replica.borrow().is_none() {
            let ends = self.ends();
            let view = LogView::new(ends, self.log.leader_epochs());
            let identity = (self.context.broker, self.context.session(broker_epoch));
            let mut settings = self.context.settings.clone();
            settings.min_in_sync = self.log.settings().min_insync_replicas;
            *self.role.replica.borrow_mut() =
                Some(Replica::new(identity.0, identity.1, view, settings));
            self.role.told.set(ends);
        }
        if self.shares_in_sync()
            && let Some(replica) = self.role.replica.borrow_mut().as_mut()
        {
            replica.share_in_sync();
        }
        let epoch = self.role.epoch.get().max(assignment.leader_epoch);
        self.role.epoch.set(epoch);
        let in_sync = assignment.in_sync.contains(&self.context.broker);
        let was_in_sync = self.role.in_sync.replace(in_sync);
        if !alone {
            self.input(Input::Standings(standings));
        }
        self.hear(Input::Assigned(assignment));
        self.tell_log();
        if was_in_sync != in_sync {
            if self.role.stream.get() != self.role.wanted_stream() {
                self.hear(Input::Follower(FollowerInput::Resubscribe));
            }
            // Wake the consumers that read from this follower.
            self.log.notify();
        }
        self.see_to_damage();
        self.watchers.notify_all(self.id);
    }

    /// Applies changed broker states.
    pub fn standings(&self, standings: &BTreeMap<BrokerId, BrokerStatus>) {
        if !self.is_alone() {
            self.hear(Input::Standings(standings.clone()));
        }
    }

    /// Returns whether this broker is the leader.
    pub fn is_leader(&self) -> bool {
        self.leads_in().is_some()
    }

    /// Returns whether the metadata names this broker as the leader, but the leadership has not
    /// begun because writes are still in flight.
    pub fn is_about_to_lead(&self) -> bool {
        let is_lost = self.role.failed.get() || self.ended.raised().is_some();
        self.role.named.get() && !self.is_leader() && !is_lost
    }

    /// Waits until a pending leadership has begun or been abandoned, for at most [`BEGINNING`].
    /// A newly added companion also waits for its followers.
    pub async fn leadership(&self) {
        let begun = async {
            loop {
                let changed = self.log.changed();
                if !self.is_about_to_lead() {
                    return;
                }
                changed.await;
            }
        };
        or(begun, sleep(BEGINNING)).await;
        if self.is_new_companion() {
            Box::pin(self.followers_subscribed()).await;
        }
    }

    /// Returns an error unless this broker is the leader.
    pub fn check_leads(&self) -> Result<(), Refusal> {
        match self.is_leader() {
            true => Ok(()),
            false => {
                let code = self.no_leader();
                Err(Refusal::new(code, not_admitted(code)))
            }
        }
    }

    /// Returns the error code for a request that needs the leader, when this broker is not leading.
    fn no_leader(&self) -> ErrorCode {
        // If the metadata still names this broker, no other replica was in sync when the log
        // failed.
        match self.role.failed.get() && self.role.named.get() {
            true => ErrorCode::KafkaStorageError,
            false => ErrorCode::NotLeaderOrFollower,
        }
    }

    /// Returns the leader epoch if this broker is the leader.
    pub fn leads_in(&self) -> Option<LeaderEpoch> {
        self.role.leads.get()
    }

    /// Returns the latest leader epoch in the metadata, regardless of which broker leads.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.role.epoch.get()
    }

    /// Returns whether this is the only replica.
    pub fn is_alone(&self) -> bool {
        self.role.alone.get()
    }

    /// Checks whether a frame may be appended.
    ///
    /// # Errors
    /// The error code for the producer.
    pub fn admit(&self, acks: Acks) -> Result<(), ErrorCode> {
        if let Some(code) = self.ended.raised() {
            return Err(code);
        }
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        match leader.map(|leader| leader.admit(acks)) {
            Some(Admission::Accept) => Ok(()),
            Some(Admission::NotEnoughReplicas) => Err(ErrorCode::NotEnoughReplicas),
            Some(Admission::NotLeader) | None => Err(self.no_leader()),
        }
    }

    /// Returns the high watermark as known to this broker.
    pub fn high_watermark(&self) -> Offset {
        self.observe();
        self.role.high_watermark.get()
    }

    /// Like [`Self::high_watermark`], without first reporting changes of the log to the replica.
    pub fn last_high_watermark(&self) -> Offset {
        self.role.high_watermark.get()
    }

    /// Returns the high watermark, or `None` while a new leader does not know how far its
    /// predecessors committed. Clients then get `OFFSET_NOT_AVAILABLE`.
    pub fn visible_end(&self) -> Option<Offset> {
        self.observe();
        let replica = self.role.replica.borrow();
        match replica.as_ref().and_then(Replica::as_leader) {
            Some(leader) => leader.visible_end(),
            None => Some(self.role.high_watermark.get()),
        }
    }

    /// Returns whether the partition is replicated and this broker is not the leader, so that its
    /// high watermark may lag.
    pub fn follows(&self) -> bool {
        !self.is_alone() && !self.is_leader()
    }

    /// Returns the in-sync followers and their end offsets, if this broker is the leader.
    pub fn followers_in_sync(&self) -> Vec<(BrokerId, Offset)> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        leader.map_or_else(Vec::new, |leader| leader.followers_in_sync().collect())
    }

    /// See [`Leader::depends_on`].
    pub(crate) fn depends_on(&self, follower: BrokerId) -> bool {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        leader.is_some_and(|leader| leader.depends_on(follower))
    }

    /// Returns the brokers that could have replaced this one, if it considers itself the leader.
    pub(crate) fn rivals(&self) -> Option<BTreeSet<BrokerId>> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader)?;
        Some(leader.rivals())
    }

    /// Returns the committed in-sync set, if this broker is the leader.
    #[cfg(test)]
    pub fn in_sync(&self) -> Option<Vec<BrokerId>> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader)?;
        Some(leader.in_sync().iter().copied().collect())
    }

    /// Feeds an input to the state machine and settles the affected frames.
    pub fn hear(&self, input: Input) {
        self.input(input);
        if !self.role.busy.get() {
            self.settle();
        }
    }

    /// Handles a message from a follower's stream.
    pub(crate) fn hear_follower(
        &self,
        from: BrokerId,
        stream: &Rc<FollowerStream>,
        message: FollowerMessage,
    ) {
        let FollowerMessage::Subscribe { session, .. } = message else {
            let hear = || self.hear(Input::FromFollower { from, message });
            return self.context.follower_waits.attribute(from, hear);
        };
        {
            let mut followers = self.role.followers.borrow_mut();
            match followers.get(&from) {
                Some((known, _)) if *known >= session => return,
                _ => followers.insert(from, (session, Rc::clone(stream))),
            };
        }
        let compacted_end = match self.role.complete.borrow().contains(&from) {
            true => Offset::ZERO,
            false => self.log.compacted_end(),
        };
        self.input(Input::Leader(LeaderInput::CompactedEnd(compacted_end)));
        self.hear(Input::FromFollower { from, message });
        self.bound_cleanup();
    }

    /// Ends all replication sessions of a closed partition, as leader and as follower.
    pub(super) fn leave(&self) {
        self.watchers.notify_all(self.id);
        self.role.followers.borrow_mut().clear();
        if let Some(replica) = self.role.replica.borrow().as_ref() {
            self.context.forget(self.id, replica.session());
        }
    }

    /// Returns whether this stream should still send frames for this session of a follower.
    pub fn serves(&self, from: BrokerId, stream: &Rc<FollowerStream>, session: SessionId) -> bool {
        let followers = self.role.followers.borrow();
        self.is_leader()
            && self.ended.raised().is_none()
            && followers
                .get(&from)
                .is_some_and(|(current, serves)| *current == session && Rc::ptr_eq(serves, stream))
    }

    /// Handles the end of a follower's stream.
    pub(crate) fn stream_lost(&self, from: BrokerId, stream: &Rc<FollowerStream>) {
        let lost = {
            let mut followers = self.role.followers.borrow_mut();
            let is_this = |(_, serves): &(SessionId, _)| Rc::ptr_eq(serves, stream);
            let lost = followers.get(&from).filter(|served| is_this(served));
            let lost = lost.map(|(session, _)| *session);
            if lost.is_some() {
                followers.remove(&from);
            }
            lost
        };
        if let Some(session) = lost {
            let code = ErrorCode::RequestTimedOut;
            let failed = LeaderInput::SendingFailed {
                to: from,
                session,
                code,
            };
            self.hear(Input::Leader(failed));
        }
    }

    /// Handles frames received from the leader in a session.
    pub(crate) fn store(
        &self,
        session: SessionId,
        run: ReplicaRun,
        permits: RunPermits,
        watermark: Watermark,
    ) {
        let header = FramesHeader {
            base: run.base(),
            end: run.end(),
            epochs: run.epochs().to_vec(),
            watermark,
        };
        *self.role.incoming.borrow_mut() = Some((run, permits));
        let message = LeaderMessage::Frames(header);
        self.hear(Input::Follower(FollowerInput::Message { session, message }));
        // Drop the frames if the state machine did not append them.
        self.role.incoming.borrow_mut().take();
    }

    /// Handles the leader's request to restart the log from a snapshot.
    pub(crate) fn restore(&self, session: SessionId, snapshot: ProducerSnapshot) {
        let log_start = snapshot.offset();
        self.role.snapshot.set(Some(Box::new(snapshot)));
        let message = LeaderMessage::OutOfRange { log_start };
        self.hear(Input::Follower(FollowerInput::Message { session, message }));
        // Drop the snapshot if the state machine did not reset the log.
        self.role.snapshot.set(None);
    }

    /// Restarts the state machine if it had failed.
    pub(super) fn repaired(&self) {
        if self.role.failed.replace(false) {
            let ends = self.ends();
            self.role.told.set(ends);
            let view = LogView::new(ends, self.log.leader_epochs());
            self.hear(Input::Repaired(view));
            self.tell_log();
        }
    }

    /// Returns the log's end offsets in the state machine's terms.
    fn ends(&self) -> LogEnds {
        let ends = self.log.ends();
        LogEnds {
            stored: ends.stored,
            start: ends.start,
            durable: ends.acknowledged,
            streamable: ends.streamable,
            accepted: ends.accepted,
        }
    }

    /// Reports a log failure or changed end offsets to the state machine.
    fn observe(&self) {
        let failed = matches!(self.log.latched(), Some(Latch::Failed(_))) || self.has_to_leave();
        // Report the failure first, because it may have lowered the end offsets. A sole replica
        // does not report it: its data is still readable, and no other replica could lead.
        if failed && !self.is_alone() && !self.role.failed.replace(true) {
            self.input(Input::LogFailed);
        }
        let ends = self.ends();
        if ends != self.role.told.get() {
            self.role.told.set(ends);
            self.input(Input::Log(ends));
        }
    }

    /// Queues an input and drains the queue, unless an outer call is already doing so.
    pub(super) fn input(&self, input: Input) {
        let role = &self.role;
        if role.replica.borrow().is_none() {
            return;
        }
        role.inputs.borrow_mut().push_back(input);
        if role.busy.replace(true) {
            return;
        }
        let was_waiting = self.is_new_companion() && self.awaits_subscription();
        let mut effects = std::mem::take(&mut *role.effects.borrow_mut());
        loop {
            let next = role.inputs.borrow_mut().pop_front();
            let Some(input) = next else { break };
            if let Some(replica) = role.replica.borrow_mut().as_mut() {
                replica.handle(self.now(), input, &mut effects);
            }
            self.follow_role();
            for effect in effects.drain(..) {
                self.carry_out(effect);
            }
        }
        *role.effects.borrow_mut() = effects;
        role.busy.set(false);
        self.schedule_wake();
        if self.shares_in_sync() {
            self.expand_shared_in_sync();
            if was_waiting && !self.awaits_subscription() {
                self.log.notify();
            }
        }
    }

    /// Returns whether this broker leads and an in-sync follower has not subscribed yet.
    pub(super) fn awaits_subscription(&self) -> bool {
        !self.unsubscribed_followers().is_empty()
    }

    /// Returns the in-sync followers that have not subscribed yet, if this broker is the leader.
    pub(super) fn unsubscribed_followers(&self) -> Vec<BrokerId> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        leader.map_or_else(Vec::new, |leader| leader.unsubscribed().collect())
    }

    /// Returns whether this broker leads and the follower has lost its session.
    pub(super) fn has_lost_follower(&self, follower: BrokerId) -> bool {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        leader.is_some_and(|it| it.has_lost(follower))
    }

    /// Returns the followers that have caught up in this log, if it can propose them immediately.
    pub(super) fn expansion(&self) -> Option<Expansion> {
        if self.role.busy.get() || self.ended.raised().is_some() {
            return None;
        }
        let replica = self.role.replica.borrow();
        replica.as_ref()?.as_leader()?.expansion(self.now())
    }

    /// Returns the state machine's time. A sole replica needs no clock.
    fn now(&self) -> Timestamp {
        match self.is_alone() {
            true => Timestamp::NONE,
            false => self.context.now(),
        }
    }

    /// Updates the cached role and high watermark from the state machine.
    fn follow_role(&self) {
        let role = &self.role;
        let (leads, in_bulk, high_watermark) = {
            let replica = role.replica.borrow();
            let Some(replica) = replica.as_ref() else {
                return;
            };
            let (leads, in_bulk) = match replica.role() {
                Role::Leader(leader) => {
                    let leads = leader.admit(Acks::Leader) != Admission::NotLeader;
                    (leads.then_some(leader.epoch()), false)
                }
                Role::Follower(follower) => {
                    // A delayed write would occupy the catch-up window, and bulk writes are not delayed.
                    let is_paced = role.stream.get() == StreamClass::CatchUp;
                    let must_not_delay = is_paced && self.log.settings().write_caching;
                    (
                        None,
                        must_not_delay || follower.class() == PullClass::CatchUp,
                    )
                }
                Role::Idle(_) => (None, false),
            };
            (leads, in_bulk, replica.high_watermark())
        };
        if role.in_bulk.replace(in_bulk) != in_bulk {
            self.log.write_in_bulk(in_bulk);
        }
        let moved = role.high_watermark.replace(high_watermark) != high_watermark;
        let turned = role.leads.replace(leads) != leads;
        if let Some(epoch) = leads.filter(|_| turned)
            && let Err(error) = self.log.begin_epoch(epoch)
        {
            millrace_log::error!(partition = self.name(), %error, "this broker cannot lead");
            role.leads.set(None);
            role.inputs.borrow_mut().push_back(Input::LogFailed);
        }
        // A sole replica's high watermark follows the log, which sends its own notifications.
        if turned || moved && !self.is_alone() {
            self.tell_log();
            self.log.notify();
        }
    }

    /// Configures the log for the current role: whether followers stream it, and what it may
    /// remove.
    fn tell_log(&self) {
        self.log.stream_writes(self.is_leader() && !self.is_alone());
        self.bound_cleanup();
    }

    /// Sets the limits for retention and compaction, which must not touch uncommitted records. On a
    /// sole replica, all records are committed. A follower deletes only what its leader has
    /// deleted, so that consumers find the same records on both, but it compacts independently.
    pub(crate) fn bound_cleanup(&self) {
        let high_watermark = self.role.high_watermark.get();
        let replica = self.role.replica.borrow();
        // A log can be opened before the broker has registered. Its replicas are unknown until then.
        let is_alone = replica.is_some() && self.is_alone();
        self.log.compact_below(match is_alone {
            true => Offset(u64::MAX),
            false => high_watermark,
        });
        let leader = replica.as_ref().and_then(Replica::as_leader);
        let slowest = leader.and_then(Leader::slowest_end);
        let cursor = self.cursor_kept_from(high_watermark);
        self.log
            .keep_tombstones_from(slowest.map_or(cursor, |end| end.min(cursor)));
        self.log
            .keep_from(match replica.as_ref().map(Replica::role) {
                _ if is_alone => cursor,
                Some(Role::Follower(follower)) => follower.keeps_from().min(high_watermark),
                _ => high_watermark.min(cursor),
            });
    }

    fn carry_out(&self, effect: Effect) {
        let role = &self.role;
        match effect {
            // Already handled by `follow_role`.
            Effect::HighWatermark(_) | Effect::Class(_) => {}
            Effect::FailWaiting => {
                let code = ErrorCode::NotEnoughReplicasAfterAppend;
                self.lose(Acks::All, role.high_watermark.get(), code);
            }
            Effect::LeadershipLost => {
                let code = ErrorCode::NotLeaderOrFollower;
                self.lose(Acks::All, Offset::ZERO, code);
                self.lose(Acks::Leader, Offset::ZERO, code);
                role.followers.borrow_mut().clear();
                self.tell_ends();
            }
            Effect::Propose(proposal) => self.context.propose(&self.me, self.id, proposal),
            Effect::Send {
                to,
                session,
                message,
            } => {
                if let Some((current, stream)) = role.followers.borrow().get(&to)
                    && *current == session
                {
                    stream.tell(self.id, session, message);
                }
            }
            Effect::SendFrames {
                to,
                session,
                from,
                watermark,
                class,
            } => {
                if let Some((current, stream)) = role.followers.borrow().get(&to)
                    && *current == session
                    && let Some(partition) = self.me.upgrade()
                {
                    stream.send_frames(Job {
                        partition,
                        session,
                        from,
                        watermark,
                        class,
                    });
                }
            }
            Effect::Resign => {
                millrace_log::error!(
                    partition = self.name(),
                    "the leader's log has failed or is corrupt; this broker resigns as leader until it restarts"
                );
                self.context.resign(&self.me, self.id, role.epoch.get());
            }
            Effect::Pull { to, message } => {
                if matches!(message, FollowerMessage::Subscribe { .. }) {
                    role.stream.set(role.wanted_stream());
                }
                self.context
                    .pull(&self.me, self.id, to, role.stream.get(), message);
            }
            Effect::Append => self.append_incoming(),
            Effect::Truncate(to) => self.cut(Cut::Truncate(to)),
            Effect::Reset(to) => self.cut(Cut::Reset(to)),
            Effect::SetLogStart(to) => {
                self.bound_cleanup();
                self.move_start(to);
            }
        }
    }

    fn tell_ends(&self) {
        let ends = self.ends();
        self.role.told.set(ends);
        self.role.inputs.borrow_mut().push_back(Input::Log(ends));
    }

    fn append_incoming(&self) {
        let incoming = self.role.incoming.borrow_mut().take();
        let (run, permits) =
            incoming.expect("an append is requested only after frames have arrived");
        match self.log.append_replica(clock::timestamp(), &run) {
            Ok(()) => {
                self.memory.hold(run.end(), permits.memory);
                if let Some(window) = permits.catch_up {
                    self.memory.hold(run.end(), window);
                }
            }
            Err(error) => {
                millrace_log::warn!(partition = self.name(), %error, "cannot store frames from the leader");
                let failed = FollowerInput::AppendFailed(error.code());
                let mut inputs = self.role.inputs.borrow_mut();
                inputs.push_back(Input::Follower(failed));
            }
        }
        self.tell_ends();
        self.write();
        self.note_deadline();
    }

    fn cut(&self, cut: Cut) {
        let Some(partition) = self.me.upgrade() else {
            return;
        };
        self.role.is_cutting.set(true);
        let snapshot = self.role.snapshot.take();
        let cutting = async move { partition.cut_until_done(cut, snapshot.as_deref()).await };
        let cutting = named(Work::WriteLog.on(self.id), cutting);
        spawn(Class::Foreground, cutting).detach();
    }

    async fn cut_until_done(&self, mut cut: Cut, snapshot: Option<&ProducerSnapshot>) {
        loop {
            let done = match (cut, snapshot) {
                (Cut::Truncate(to), _) => self.log.truncate(to).await,
                (Cut::Reset(to), None) => self.log.reset(to).await,
                (Cut::Reset(_), Some(snapshot)) => self.log.restore(snapshot.clone()).await,
            };
            match (done, cut) {
                (Ok(()), _) => break,
                // Retention has already removed everything that this log had in common with the
                // leader's.
                (Err(ChangeError::OutOfRange { start, .. }), Cut::Truncate(to)) if to < start => {
                    cut = Cut::Reset(to);
                }
                // The leader sent an invalid offset. Ask it again after a pause.
                (Err(ChangeError::OutOfRange { .. }), Cut::Reset(to)) => {
                    millrace_log::warn!(partition = self.name(), %to, "the leader sent an invalid log start offset");
                    sleep(CUT_AGAIN).await;
                    break;
                }
                (Err(error), _) => {
                    if self.ended.raised().is_some() {
                        // The partition's files are being deleted anyway.
                        return;
                    }
                    millrace_log::warn!(partition = self.name(), %error, "cannot truncate the log");
                    if !matches!(self.log.latched(), None | Some(Latch::Full)) {
                        self.role.is_cutting.set(false);
                        self.role.failed.set(true);
                        return self.hear(Input::LogFailed);
                    }
                    sleep(CUT_AGAIN).await;
                }
            }
        }
        millrace_log::info!(partition = self.name(), end = %self.log.accepted_end(), "truncated the log");
        // No write is pending after a truncation.
        self.memory.release_all();
        let ends = self.ends();
        self.role.told.set(ends);
        self.role.is_cutting.set(false);
        self.hear(Input::Cut(ends));
        self.write();
        self.see_to_damage();
    }

    /// Advances the log start offset in a separate task.
    pub fn move_start(&self, to: Offset) {
        let Some(partition) = self.me.upgrade() else {
            return;
        };
        let moving = async move {
            while let Err(error) = partition.log.set_log_start(to).await {
                millrace_log::warn!(partition = partition.name(), %error, "cannot advance the log start offset");
                let is_full = partition.log.latched() == Some(Latch::Full);
                if !is_full || partition.ended.raised().is_some() {
                    break;
                }
                sleep(CUT_AGAIN).await;
            }
            partition.settle();
            partition.write();
        };
        let moving = named(Work::Retention.on(self.id), moving);
        spawn(Class::CatchUp, moving).detach();
    }

    fn schedule_wake(&self) {
        let deadline = {
            let replica = self.role.replica.borrow();
            replica.as_ref().and_then(Replica::next_deadline)
        };
        let set = self.role.tick_at.get();
        let Some(at) = deadline.filter(|at| set.is_none_or(|set| *at < set)) else {
            return;
        };
        // Wait at least 1 ms, so that other tasks can run.
        let at = at.max(Timestamp(self.context.now().0 + 1));
        if set.is_none_or(|set| at < set) {
            self.role.tick_at.set(Some(at));
            self.context.wake_at(at, &self.me);
        }
    }

    /// Handles a timer. Ignores it unless `at` is the currently scheduled time.
    pub(crate) fn tick(&self, at: Timestamp) {
        if self.role.tick_at.get() == Some(at) {
            self.role.tick_at.set(None);
            self.hear(Input::Tick);
        }
    }
}

/// The part of a log to remove.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// Remove everything from this offset on.
    Truncate(Offset),
    /// Remove everything and continue at this offset.
    Reset(Offset),
}
