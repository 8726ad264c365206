//! A partition's part among its replicas: the machine is told what happens, and what it says is carried
//! out, in order, before the next input.
//!
//! Inputs come from inside as well as from outside: what is appended as an effect of one input is
//! told as the next. So they stand in line, and one call works the line off.
//!
//! **Invariant:** the epoch of a leadership has begun in the log before anything is admitted in it.

use millrace_runtime::collections::HashMap;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, Timestamp};
use millrace_net::task_watch::{Work, named};
use millrace_replication::partition::{
    Acks, Admission, Effect, FollowerInput, FollowerMessage, FramesHeader, Input, Leader,
    LeaderInput, LeaderMessage, LogEnds, LogView, PullClass, Replica, Role, SessionId, Standing,
    Watermark,
};
use millrace_replication::{Refusal, cluster};
use millrace_runtime::{Class, sleep, spawn};
use millrace_storage::{ChangeError, Latch, ReplicaRun};

use super::{Held, Partition, not_admitted};
use crate::budget::Permit;
use crate::clock;
use crate::partition::replicas::{FollowerStream, Job, image};

/// Pause before a truncation that the full disk did not let begin is tried again.
const CUT_AGAIN: Duration = Duration::from_millis(500);

/// How long producers wait for a leadership to begin. That takes as long as a write.
const BEGINNING: Duration = Duration::from_millis(500);

/// What a partition knows of its role.
pub(super) struct RoleState {
    replica: RefCell<Option<Replica>>,
    inputs: RefCell<VecDeque<Input>>,
    effects: RefCell<Vec<Effect>>,
    /// Inputs are being worked off.
    busy: Cell<bool>,
    /// The log's ends as the machine was told them last.
    pub(super) told: Cell<LogEnds>,
    /// The machine knows that the log takes no more writes.
    pub(super) failed: Cell<bool>,
    /// The log's end is being taken away.
    pub(super) is_cutting: Cell<bool>,
    high_watermark: Cell<Offset>,
    /// The epoch in which this broker leads.
    leads: Cell<Option<LeaderEpoch>>,
    /// How urgent what it follows is.
    class: Cell<PullClass>,
    /// The latest leader epoch that the metadata has told.
    epoch: Cell<LeaderEpoch>,
    /// There are no other replicas.
    alone: Cell<bool>,
    /// The metadata has this broker's replica in sync.
    in_sync: Cell<bool>,
    /// The replicas that the metadata has as in sync or eligible: they have all that was ever committed.
    complete: RefCell<Vec<BrokerId>>,
    /// The metadata names this broker as the leader.
    named: Cell<bool>,
    /// As a follower: frames that come with the present input, and the memory that they hold.
    incoming: RefCell<Option<(ReplicaRun, Permit)>>,
    /// As a leader: the latest subscription of each follower, and the stream that serves it.
    followers: RefCell<HashMap<BrokerId, (SessionId, Rc<FollowerStream>)>>,
    /// When the machine is to be woken.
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
            class: Cell::new(PullClass::Live),
            epoch: Cell::default(),
            alone: Cell::new(true),
            in_sync: Cell::new(false),
            complete: RefCell::default(),
            named: Cell::new(false),
            incoming: RefCell::default(),
            followers: RefCell::default(),
            tick_at: Cell::new(None),
        }
    }
}

impl Partition {
    /// The metadata has this of the partition, and of the brokers. `broker_epoch` is the present uptime of this
    /// broker, the same whenever this is called.
    pub(crate) fn assigned(
        &self,
        state: &cluster::Partition,
        standings: BTreeMap<BrokerId, Standing>,
        broker_epoch: BrokerEpoch,
    ) {
        let assignment = image::assignment(state);
        self.context.broker_epoch.set(broker_epoch);
        let alone = assignment.replicas.len() == 1;
        self.role.alone.set(alone);
        self.note_in_sync(&assignment, state);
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
            *self.role.replica.borrow_mut() = Some(Replica::new(identity, view, settings));
            self.role.told.set(ends);
        }
        let epoch = self.role.epoch.get().max(assignment.leader_epoch);
        self.role.epoch.set(epoch);
        let in_sync = assignment.in_sync.contains(&self.context.broker);
        if !alone {
            self.input(Input::Standings(standings));
        }
        self.hear(Input::Assigned(assignment));
        self.tell_log();
        if self.role.in_sync.replace(in_sync) != in_sync {
            // Whoever reads from a follower learns of it.
            self.log.notify();
        }
        self.see_to_damage();
    }

    /// What is known of the brokers has changed.
    pub(crate) fn standings(&self, standings: &BTreeMap<BrokerId, Standing>) {
        if !self.is_alone() {
            self.hear(Input::Standings(standings.clone()));
        }
    }

    /// Whether this broker leads.
    pub(crate) fn is_leader(&self) -> bool {
        self.leads_in().is_some()
    }

    /// Whether the metadata names this broker as the leader, and it has yet to begin: what is being written is awaited first.
    pub(crate) fn is_about_to_lead(&self) -> bool {
        let is_lost = self.role.failed.get() || self.ended.raised().is_some();
        self.role.named.get() && !self.is_leader() && !is_lost
    }

    /// Returns when it is not about to lead any more, or has been for [`BEGINNING`].
    pub(crate) async fn leadership(&self) {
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
    }

    /// Refuses who needs the leader, if this broker does not lead.
    pub(crate) fn check_leads(&self) -> Result<(), Refusal> {
        match self.is_leader() {
            true => Ok(()),
            false => {
                let code = self.no_leader();
                Err(Refusal::new(code, not_admitted(code)))
            }
        }
    }

    /// Why this broker, which does not lead, is of no use to who needs the leader.
    fn no_leader(&self) -> ErrorCode {
        // Nobody else leads either: there was no other replica in sync when the log failed.
        match self.role.failed.get() && self.role.named.get() {
            true => ErrorCode::KafkaStorageError,
            false => ErrorCode::NotLeaderOrFollower,
        }
    }

    /// The epoch in which this broker leads, if it does.
    pub(crate) fn leads_in(&self) -> Option<LeaderEpoch> {
        self.role.leads.get()
    }

    /// The latest leader epoch that the metadata has told, whoever leads.
    pub(crate) fn leader_epoch(&self) -> LeaderEpoch {
        self.role.epoch.get()
    }

    /// Whether no other broker has a replica.
    pub(crate) fn is_alone(&self) -> bool {
        self.role.alone.get()
    }

    /// Whether a frame may be appended.
    ///
    /// # Errors
    /// The code that tells its producer why not.
    pub(crate) fn admit(&self, acks: Acks) -> Result<(), ErrorCode> {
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

    /// Below this, everything is committed, as far as this broker knows.
    pub(crate) fn high_watermark(&self) -> Offset {
        self.observe();
        self.role.high_watermark.get()
    }

    /// The high watermark, unless a new leader does not know yet how far its predecessors came:
    /// `OFFSET_NOT_AVAILABLE`.
    pub(crate) fn visible_end(&self) -> Option<Offset> {
        self.observe();
        let replica = self.role.replica.borrow();
        match replica.as_ref().and_then(Replica::as_leader) {
            Some(leader) => leader.visible_end(),
            None => Some(self.role.high_watermark.get()),
        }
    }

    /// Whether somebody else knows better what is committed: others have replicas, and this broker does
    /// not lead.
    pub(crate) fn follows(&self) -> bool {
        !self.is_alone() && !self.is_leader()
    }

    /// If this broker leads, who follows in sync, and how far each has come.
    pub(crate) fn followers_in_sync(&self) -> Vec<(BrokerId, Offset)> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        leader.map_or_else(Vec::new, |leader| leader.followers_in_sync().collect())
    }

    /// Who else may lead by now, if this broker leads as far as it knows.
    pub(crate) fn rivals(&self) -> Option<BTreeSet<BrokerId>> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader)?;
        Some(leader.rivals())
    }

    /// The committed in-sync set, if this broker leads.
    #[cfg(test)]
    pub(crate) fn in_sync(&self) -> Option<Vec<BrokerId>> {
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader)?;
        Some(leader.in_sync().iter().copied().collect())
    }

    /// Tells the machine what happened, and producers what follows for them.
    pub(crate) fn hear(&self, input: Input) {
        self.input(input);
        if !self.role.busy.get() {
            self.settle();
        }
    }

    /// A follower says something on its stream.
    pub(crate) fn hear_follower(
        &self,
        (from, stream): (BrokerId, &Rc<FollowerStream>),
        message: FollowerMessage,
    ) {
        let FollowerMessage::Subscribe { session, .. } = message else {
            return self.hear(Input::FromFollower { from, message });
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

    /// The partition is gone: nobody follows it, and it follows nobody.
    pub(super) fn leave(&self) {
        self.role.followers.borrow_mut().clear();
        if let Some(replica) = self.role.replica.borrow().as_ref() {
            self.context.forget(self.id, replica.session());
        }
    }

    /// Whether frames of this session of a follower are still wanted from this stream.
    pub(crate) fn serves(
        &self,
        (from, stream): (BrokerId, &Rc<FollowerStream>),
        session: SessionId,
    ) -> bool {
        let followers = self.role.followers.borrow();
        self.is_leader()
            && self.ended.raised().is_none()
            && followers
                .get(&from)
                .is_some_and(|(current, serves)| *current == session && Rc::ptr_eq(serves, stream))
    }

    /// A follower's stream has ended.
    pub(crate) fn stream_lost(&self, (from, stream): (BrokerId, &Rc<FollowerStream>)) {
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

    /// Frames have come from the leader in a session.
    pub(crate) fn store(
        &self,
        session: SessionId,
        (run, memory): (ReplicaRun, Permit),
        watermark: Watermark,
    ) {
        let header = FramesHeader {
            base: run.base(),
            end: run.end(),
            epochs: run.epochs().to_vec(),
            watermark,
        };
        *self.role.incoming.borrow_mut() = Some((run, memory));
        let message = LeaderMessage::Frames(header);
        self.hear(Input::Follower(FollowerInput::Message { session, message }));
        // They were of no use.
        self.role.incoming.borrow_mut().take();
    }

    /// The log's ends, as the machine counts.
    pub(super) fn ends(&self) -> LogEnds {
        let ends = self.log.ends();
        LogEnds {
            stored: ends.stored,
            start: ends.start,
            durable: ends.acknowledged,
            streamable: ends.streamable,
            accepted: ends.accepted,
        }
    }

    /// Tells the machine of the log's ends if they have changed.
    fn observe(&self) {
        let failed = matches!(self.log.latched(), Some(Latch::Failed(_))) || self.has_to_leave();
        // First, for its ends may have fallen with it. Alone, what it has can still be read, and nobody else could lead.
        if failed && !self.is_alone() && !self.role.failed.replace(true) {
            self.input(Input::LogFailed);
        }
        let ends = self.ends();
        if ends != self.role.told.get() {
            self.role.told.set(ends);
            self.input(Input::Log(ends));
        }
    }

    /// Puts an input in line, and works the line off unless that is being done already.
    fn input(&self, input: Input) {
        let role = &self.role;
        if role.replica.borrow().is_none() {
            return;
        }
        role.inputs.borrow_mut().push_back(input);
        if role.busy.replace(true) {
            return;
        }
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
    }

    /// The machine's clock. Time matters to who has other replicas only.
    fn now(&self) -> Timestamp {
        match self.is_alone() {
            true => Timestamp::NONE,
            false => self.context.now(),
        }
    }

    /// What others see of the machine follows it.
    fn follow_role(&self) {
        let role = &self.role;
        let (leads, class, high_watermark) = {
            let replica = role.replica.borrow();
            let Some(replica) = replica.as_ref() else {
                return;
            };
            let (leads, class) = match replica.role() {
                Role::Leader(leader) => {
                    let leads = leader.admit(Acks::Leader) != Admission::NotLeader;
                    (leads.then_some(leader.epoch()), PullClass::Live)
                }
                Role::Follower(follower) => (None, follower.class()),
                Role::Idle(_) => (None, PullClass::Live),
            };
            (leads, class, replica.high_watermark())
        };
        if role.class.replace(class) != class {
            self.log.write_in_bulk(class == PullClass::CatchUp);
        }
        let moved = role.high_watermark.replace(high_watermark) != high_watermark;
        let turned = role.leads.replace(leads) != leads;
        if let Some(epoch) = leads.filter(|_| turned)
            && let Err(error) = self.log.begin_epoch(epoch)
        {
            tracing::error!(partition = self.name(), %error, "this broker cannot lead");
            role.leads.set(None);
            role.inputs.borrow_mut().push_back(Input::LogFailed);
        }
        // Alone, the high watermark is the log's own, which tells of itself.
        if turned || moved && !self.is_alone() {
            self.tell_log();
            self.log.notify();
        }
    }

    /// The log follows the role: whether others copy it, and what it may remove.
    pub(super) fn tell_log(&self) {
        self.log.stream_writes(self.is_leader() && !self.is_alone());
        self.bound_cleanup();
    }

    /// What is not committed is neither removed because of its age nor compacted. Alone, all that it has is committed. A
    /// follower removes what its leader has removed, for consumers that read here are to find what they would find there,
    /// and compacts for itself.
    fn bound_cleanup(&self) {
        let high_watermark = self.role.high_watermark.get();
        self.log.compact_below(match self.is_alone() {
            true => Offset(u64::MAX),
            false => high_watermark,
        });
        let replica = self.role.replica.borrow();
        let leader = replica.as_ref().and_then(Replica::as_leader);
        let slowest = leader.and_then(Leader::slowest_end);
        self.log
            .keep_tombstones_from(slowest.unwrap_or(Offset(u64::MAX)));
        self.log
            .keep_from(match replica.as_ref().map(Replica::role) {
                _ if self.is_alone() => Offset(u64::MAX),
                Some(Role::Follower(follower)) => follower.keeps_from().min(high_watermark),
                _ => high_watermark,
            });
    }

    fn carry_out(&self, effect: Effect) {
        let role = &self.role;
        match effect {
            // Seen by `follow_role` already.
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
                tracing::error!(
                    partition = self.name(),
                    "the log of a leader does not keep what it promised; \
                    this broker leads it no longer, until it is started again"
                );
                self.context.resign(&self.me, self.id, role.epoch.get());
            }
            Effect::Pull { to, message } => self.context.pull(&self.me, self.id, to, message),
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
        let (run, memory) = incoming.expect("an append is asked for when frames have come");
        match self.log.append_replica(clock::timestamp(), &run) {
            Ok(()) => {
                let end = run.end();
                self.held.borrow_mut().push_back(Held {
                    end,
                    _memory: memory,
                });
            }
            Err(error) => {
                tracing::warn!(partition = self.name(), %error, "frames of the leader are not stored");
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
        let cutting = async move { partition.cut_until_done(cut).await };
        let cutting = named(Work::WriteLog.on(self.id), cutting);
        spawn(Class::Foreground, cutting).detach();
    }

    async fn cut_until_done(&self, mut cut: Cut) {
        loop {
            let done = match cut {
                Cut::Truncate(to) => self.log.truncate(to).await,
                Cut::Reset(to) => self.log.reset(to).await,
            };
            match (done, cut) {
                (Ok(()), _) => break,
                // Retention was faster: nothing is left of what the leader has as well.
                (Err(ChangeError::OutOfRange { start, .. }), Cut::Truncate(to)) if to < start => {
                    cut = Cut::Reset(to);
                }
                // A leader that names what is no offset is asked again, after a pause.
                (Err(ChangeError::OutOfRange { .. }), Cut::Reset(to)) => {
                    tracing::warn!(partition = self.name(), %to, "the leader's log starts where none can");
                    sleep(CUT_AGAIN).await;
                    break;
                }
                (Err(error), _) => {
                    if self.ended.raised().is_some() {
                        // Its files go, and with them what was to be cut.
                        return;
                    }
                    tracing::warn!(partition = self.name(), %error, "the log is not cut");
                    if !matches!(self.log.latched(), None | Some(Latch::Full)) {
                        self.role.is_cutting.set(false);
                        self.role.failed.set(true);
                        return self.hear(Input::LogFailed);
                    }
                    sleep(CUT_AGAIN).await;
                }
            }
        }
        tracing::info!(partition = self.name(), end = %self.log.accepted_end(), "the log is cut");
        // Nothing waits to be written.
        self.held.borrow_mut().clear();
        let ends = self.ends();
        self.role.told.set(ends);
        self.role.is_cutting.set(false);
        self.hear(Input::Cut(ends));
        self.write();
        self.see_to_damage();
    }

    fn move_start(&self, to: Offset) {
        let Some(partition) = self.me.upgrade() else {
            return;
        };
        let moving = async move {
            while let Err(error) = partition.log.set_log_start(to).await {
                tracing::warn!(partition = partition.name(), %error, "the log start stays");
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
        let Some(at) = deadline else { return };
        // Never at once: others are to have a turn.
        let at = at.max(Timestamp(self.context.now().0 + 1));
        let set = self.role.tick_at.get();
        if set.is_none_or(|set| at < set) {
            self.role.tick_at.set(Some(at));
            self.context.wake_at(at, &self.me);
        }
    }

    /// The time has come that the machine asked for, or another that it did.
    pub(crate) fn tick(&self, at: Timestamp) {
        if self.role.tick_at.get() == Some(at) {
            self.role.tick_at.set(None);
            self.hear(Input::Tick);
        }
    }
}

/// What is taken of a log.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// Everything from here on.
    Truncate(Offset),
    /// Everything; it goes on here.
    Reset(Offset),
}
