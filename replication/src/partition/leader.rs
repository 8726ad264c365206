//! A partition's leader, which decides what is committed, which replicas are in sync, and what is
//! sent to followers.
//!
//! It coordinates three independent parts: its own log, a [`Member`] for each follower, and the
//! in-sync set ([`InSync`]). The parent module describes the protocol.
//!
//! **Invariant:** the leader is a member of the in-sync set.

mod proposals;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{
    BrokerEpoch, BrokerId, EpochStart, ErrorCode, LeaderEpoch, LeaderEpochs, Offset,
    PartitionEpoch, Timestamp,
};

use super::in_sync::InSync;
use super::member::{Member, NextMessage};
use super::planted::{Planted, is_planted};
use super::{
    AlterResponse, Assignment, BrokerStatus, Effect, Expansion, FollowerMessage, InSyncState,
    LeaderMessage, LogEnds, LogView, ProposalId, PullClass, ReplicaSettings, SessionId, Watermark,
};

/// The initial state of a leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// This broker.
    pub broker: BrokerId,
    /// This broker's epoch.
    pub broker_epoch: BrokerEpoch,
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// All replicas, including the leader.
    pub replicas: BTreeSet<BrokerId>,
    /// The committed in-sync set, including the leader.
    pub in_sync: InSyncState,
    /// The known broker states.
    pub broker_statuses: BTreeMap<BrokerId, BrokerStatus>,
    /// The last known high watermark.
    pub high_watermark: Offset,
}

/// An input to a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderInput {
    /// The end offsets of the leader's log have changed.
    LocalEnds {
        /// The end of the data that is durable or, with `write.caching`, accepted. If it ever
        /// decreases, a leader with followers resigns.
        durable: Offset,
        /// The end of the data that may be sent to followers; see [`LogEnds::streamable`]. It must
        /// not decrease either.
        streamable: Offset,
    },
    /// The log start offset has changed.
    LogStart {
        /// The first readable offset.
        start: Offset,
        /// See [`LogEnds::stored`].
        stored: Offset,
    },
    /// Compaction may have removed tombstones and transaction markers below this offset. Supplied
    /// before each subscription. It is zero for an in-sync or eligible follower, which has all
    /// committed records.
    CompactedEnd(Offset),
    /// The subscription that follows should restart the follower's log, even if it matches this
    /// one. Ignored for a follower that counts towards the high watermark.
    Restart(BrokerId, SessionId),
    /// A message from a follower.
    Message {
        /// The authenticated follower.
        from: BrokerId,
        /// The message.
        message: FollowerMessage,
    },
    /// The requested frames have been handed to the stream.
    FramesSent {
        /// The follower.
        to: BrokerId,
        /// The session.
        session: SessionId,
        /// The offset after the last frame.
        next: Offset,
    },
    /// Frames could not be read, or the stream of this session is lost.
    SendingFailed {
        /// The follower.
        to: BrokerId,
        /// The session.
        session: SessionId,
        /// The error code.
        code: ErrorCode,
    },
    /// The connection to a follower keeps losing packets. Repeated while that lasts.
    LossyLink(BrokerId),
    /// Proposes an expansion of a shared in-sync set. [`Leader::expansion`] must have allowed it
    /// since the last input.
    Expand(Expansion),
    /// The controller has responded to a proposal.
    ProposalResponse {
        /// The proposal.
        id: ProposalId,
        /// The outcome.
        response: AlterResponse,
    },
    /// The partition's state has changed within the same leader epoch.
    Assigned(Assignment),
    /// The broker states have changed.
    BrokerStatuses(BTreeMap<BrokerId, BrokerStatus>),
    /// `min.insync.replicas` changed.
    MinInSync(u32),
    /// Time has passed.
    Tick,
}

/// The replicas that must have a record before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// The leader.
    Leader,
    /// All in-sync replicas, at least `min.insync.replicas`.
    All,
}

/// The decision on a produce request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Append the batch.
    Accept,
    /// Reject the batch with `NOT_ENOUGH_REPLICAS`.
    NotEnoughReplicas,
    /// Reject the batch with `NOT_LEADER_OR_FOLLOWER`, because the leader has resigned.
    NotLeader,
}

/// The state of a leadership.
#[derive(Clone, Debug)]
pub struct Leader {
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
    epoch: LeaderEpoch,
    epoch_start: Offset,
    log: LogView,
    members: BTreeMap<BrokerId, Member>,
    /// The known broker states, including brokers that may become replicas.
    broker_statuses: BTreeMap<BrokerId, BrokerStatus>,
    in_sync: InSync,
    high_watermark: Offset,
    /// See [`LeaderInput::CompactedEnd`].
    compacted_end: Offset,
    /// See [`LeaderInput::Restart`].
    restart: Option<(BrokerId, SessionId)>,
    settings: ReplicaSettings,
    resigned: bool,
    /// Whether other logs have the same in-sync set.
    shares_in_sync: bool,
}

impl Leader {
    /// Starts a leadership at the end of `log`.
    ///
    /// # Panics
    /// If the leader is not in the in-sync set, the set has a member that is not a replica, or the
    /// log's accepted end differs from its durable end.
    #[must_use]
    pub fn new(
        leadership: Leadership,
        log: LogView,
        settings: ReplicaSettings,
        now: Timestamp,
    ) -> Self {
        let (broker, replicas) = (leadership.broker, &leadership.replicas);
        let in_sync = &leadership.in_sync.in_sync;
        assert!(in_sync.contains(&broker), "the leader must be in the ISR");
        assert!(
            in_sync.is_subset(replicas),
            "the ISR must contain only replicas"
        );
        let ends = log.ends();
        assert!(
            ends.is_fully_durable(),
            "an epoch must begin at the durable end of the log"
        );
        let status_of = |replica| leadership.broker_statuses.get(replica).copied();
        let others = replicas.iter().filter(|replica| **replica != broker);
        let grace_ms = settings.disconnect_timeout_ms;
        Self {
            members: others
                .map(|replica| (*replica, Member::new(status_of(replica), now, grace_ms)))
                .collect(),
            broker,
            broker_statuses: leadership.broker_statuses,
            broker_epoch: leadership.broker_epoch,
            epoch: leadership.epoch,
            epoch_start: ends.durable,
            in_sync: InSync::new(leadership.in_sync),
            high_watermark: leadership.high_watermark.min(ends.durable),
            compacted_end: Offset::ZERO,
            restart: None,
            log,
            settings,
            resigned: false,
            shares_in_sync: false,
        }
    }

    /// Creates the leader of a single-replica partition, whose whole log is committed.
    #[must_use]
    pub fn single_replica(
        broker: BrokerId,
        epoch: LeaderEpoch,
        end: Offset,
        min_in_sync: u32,
    ) -> Self {
        let replicas = BTreeSet::from([broker]);
        let leadership = Leadership {
            broker,
            broker_epoch: BrokerEpoch::default(),
            epoch,
            in_sync: InSyncState {
                in_sync: replicas.clone(),
                partition_epoch: PartitionEpoch::default(),
            },
            replicas,
            broker_statuses: BTreeMap::new(),
            high_watermark: end,
        };
        let ends = LogEnds {
            stored: Offset::ZERO,
            start: Offset::ZERO,
            durable: end,
            streamable: end,
            accepted: end,
        };
        let settings = ReplicaSettings {
            min_in_sync,
            ..ReplicaSettings::default()
        };
        let log = LogView::new(ends, LeaderEpochs::default());
        Self::new(leadership, log, settings, Timestamp::NONE)
    }

    /// Handles an input and appends the resulting effects to `effects`.
    pub fn handle(&mut self, now: Timestamp, input: LeaderInput, effects: &mut Vec<Effect>) {
        if self.resigned {
            return;
        }
        match input {
            LeaderInput::LocalEnds {
                durable,
                streamable,
            } => self.on_local_ends(now, durable, streamable, effects),
            LeaderInput::LogStart { start, stored } => self.set_log_start(start, stored),
            LeaderInput::CompactedEnd(end) => self.compacted_end = end,
            LeaderInput::Restart(follower, session) => self.restart = Some((follower, session)),
            LeaderInput::Message { from, message } => self.on_message(now, from, message, effects),
            LeaderInput::FramesSent { to, session, next } => {
                if let Some(member) = self.members.get_mut(&to) {
                    member.record_sent(session, next);
                }
            }
            LeaderInput::SendingFailed { to, session, code } => {
                if self.stop(now, to, session) {
                    send(effects, to, session, LeaderMessage::Rejected(code));
                }
            }
            LeaderInput::LossyLink(follower) => self.on_lossy_link(now, follower),
            LeaderInput::Expand(expansion) => self.expand(now, &expansion, effects),
            LeaderInput::ProposalResponse { id, response } => {
                self.in_sync
                    .handle_response(id, &response, now, &self.settings);
                if let AlterResponse::Committed(state) = response {
                    self.commit(state, effects);
                }
            }
            LeaderInput::Assigned(assignment) => self.on_assignment(now, assignment, effects),
            LeaderInput::BrokerStatuses(broker_statuses) => {
                self.set_broker_statuses(broker_statuses)
            }
            LeaderInput::MinInSync(min) => self.settings.min_in_sync = min,
            LeaderInput::Tick => self.propose_shrink(now, effects),
        }
        if self.resigned {
            return;
        }
        self.retry_proposal(now, effects);
        // Advance first. Otherwise a lagging follower that has just left would rejoin immediately.
        self.advance_high_watermark(effects);
        self.propose_expansion(now, effects);
        self.send_to_followers(now, effects);
    }

    /// Returns the high watermark. All records below it are committed and readable.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the high watermark once it has reached the start of this leader's epoch. Before
    /// that, an earlier leader may have exposed a higher one, so this returns `None` and clients
    /// get `OFFSET_NOT_AVAILABLE`.
    #[must_use]
    pub fn visible_end(&self) -> Option<Offset> {
        let is_visible =
            self.high_watermark >= self.epoch_start || is_planted(Planted::ExposedBeforeEpochStart);
        is_visible.then_some(self.high_watermark)
    }

    /// Returns the offset below which batches with this `acks` level are acknowledged.
    #[must_use]
    pub fn acknowledged_end(&self, acks: Acks) -> Offset {
        match acks {
            Acks::All if !is_planted(Planted::AckBeforeHighWatermark) => self.high_watermark,
            Acks::All | Acks::Leader => self.log.ends().durable,
        }
    }

    /// Decides whether a produce request is accepted now.
    #[must_use]
    pub fn admit(&self, acks: Acks) -> Admission {
        match acks {
            _ if self.resigned => Admission::NotLeader,
            Acks::All if !self.has_min_in_sync() => Admission::NotEnoughReplicas,
            Acks::All | Acks::Leader => Admission::Accept,
        }
    }

    /// Returns the committed in-sync set.
    #[must_use]
    pub fn in_sync(&self) -> &BTreeSet<BrokerId> {
        self.in_sync.committed()
    }

    /// Returns the committed in-sync followers whose logs were verified in this epoch, with their
    /// durable end offsets. A consumer can read up to that offset from them.
    pub fn followers_in_sync(&self) -> impl Iterator<Item = (BrokerId, Offset)> {
        let in_sync = self.in_sync.committed().iter();
        in_sync.filter_map(|id| {
            let member = self.members.get(id).filter(|member| member.has_fetched())?;
            Some((*id, member.end()))
        })
    }

    /// Returns the committed in-sync followers that have not subscribed in this epoch.
    pub fn unsubscribed(&self) -> impl Iterator<Item = BrokerId> {
        let in_sync = self.in_sync.committed().iter().copied();
        in_sync.filter(|id| self.members.get(id).is_some_and(|it| !it.has_fetched()))
    }

    /// Returns whether `session` is active, which implies that the follower's log is a prefix of
    /// this one.
    #[must_use]
    pub fn has_verified(&self, follower: BrokerId, session: SessionId) -> bool {
        let member = self.members.get(&follower);
        member.is_some_and(|it| it.is_active_session(session))
    }

    /// Returns whether a follower has subscribed in this epoch and then lost its session.
    #[must_use]
    pub fn has_lost_session(&self, follower: BrokerId) -> bool {
        let member = self.members.get(&follower);
        member.is_some_and(|it| it.has_fetched() && !it.is_connected())
    }

    /// Returns whether producers with `acks=all` depend on a follower: it counts towards the high
    /// watermark, or the in-sync set is too small without it.
    #[must_use]
    pub fn depends_on(&self, follower: BrokerId) -> bool {
        self.in_sync.maximal().any(|member| member == follower) || !self.has_min_in_sync()
    }

    /// Returns the lowest end offset among the followers that have subscribed in this epoch,
    /// whether in sync or not. Compaction must keep tombstones and transaction markers from there
    /// on.
    #[must_use]
    pub fn slowest_end(&self) -> Option<Offset> {
        let fetched = self.members.values().filter(|member| member.has_fetched());
        fetched.map(Member::end).min()
    }

    /// Returns the brokers that could have become the leader without this one knowing: the members
    /// of the maximal in-sync set. While the set is below `min.insync.replicas`, former members are
    /// eligible too, so all other replicas are returned.
    #[must_use]
    pub fn possible_successors(&self) -> BTreeSet<BrokerId> {
        let others = self.members.keys().copied();
        match self.has_min_in_sync() {
            true => {
                let maximal: BTreeSet<BrokerId> = self.in_sync.maximal().collect();
                others.filter(|other| maximal.contains(other)).collect()
            }
            false => others.collect(),
        }
    }

    /// Returns the leader epoch.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Returns the log end offset at the start of this leadership.
    #[must_use]
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// Returns the time of the next required [`LeaderInput::Tick`].
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        if self.resigned {
            return None;
        }
        let proposals = self.in_sync.next_deadline();
        let departures = self.departures();
        let leaving = departures.due().map(|(_, at)| at).min();
        let leaving = leaving.filter(|_| self.in_sync.proposed().is_none());
        let recoveries = self.members.values().filter_map(|it| it.lossy_until);
        // A backoff takes precedence, because no follower can be removed before it ends.
        recoveries.chain(proposals.or(leaving)).min()
    }

    /// Panics if an invariant is violated.
    pub(super) fn check(&self) {
        let ends = self.log.ends();
        assert!(
            self.in_sync().contains(&self.broker),
            "the leader must be in the ISR"
        );
        assert!(
            self.in_sync
                .proposed()
                .is_none_or(|set| set.contains(&self.broker)),
            "a proposed ISR must include the leader"
        );
        assert!(
            !self.members.contains_key(&self.broker),
            "the leader must not be its own follower"
        );
        assert!(
            self.high_watermark <= ends.durable,
            "the high watermark must not exceed the durable end"
        );
        assert!(
            self.epoch_start <= ends.durable,
            "the epoch must start within the durable log"
        );
        assert!(
            self.members.values().all(|it| it.end() <= ends.streamable),
            "a follower must not be ahead of the leader"
        );
    }

    /// Ends the role and returns the log view, which may lack records that are appended but not
    /// durable yet.
    pub(super) fn into_log(mut self) -> LogView {
        let end = self.log.ends().durable;
        self.log.record_accepted(end, &[self.own_epoch()]);
        self.log
    }

    fn on_local_ends(
        &mut self,
        now: Timestamp,
        durable: Offset,
        streamable: Offset,
        effects: &mut Vec<Effect>,
    ) {
        let ends = self.log.ends();
        if durable < ends.durable || streamable < ends.streamable {
            // A sole replica keeps leading, because no other replica has its acknowledged records.
            if self.members.is_empty() {
                return;
            }
            self.resigned = true;
            effects.push(Effect::Resign);
        } else if durable > ends.durable || streamable > ends.streamable {
            if !is_planted(Planted::IdleTimeCountsAsLag) {
                for member in self.members.values_mut() {
                    member.on_leader_append(ends.durable, now);
                }
            }
            self.log.record_accepted(streamable, &[self.own_epoch()]);
            self.log.set_ends(LogEnds {
                durable,
                streamable,
                accepted: streamable,
                ..ends
            });
        }
    }

    fn own_epoch(&self) -> EpochStart {
        EpochStart {
            epoch: self.epoch,
            start: self.epoch_start,
        }
    }

    fn set_log_start(&mut self, start: Offset, stored: Offset) {
        let ends = self.log.ends();
        let start = ends.start.max(start).min(ends.durable);
        let stored = ends.stored.max(stored).min(ends.durable);
        self.log.set_ends(LogEnds {
            stored,
            start,
            ..ends
        });
    }

    fn advance_high_watermark(&mut self, effects: &mut Vec<Effect>) {
        if !self.has_min_in_sync() && !is_planted(Planted::TooFewMembers) {
            return;
        }
        let lowest = self.in_sync.maximal().map(|replica| self.end_of(replica));
        let lowest = lowest.min().expect("the leader is in the ISR");
        let should_regress =
            lowest < self.high_watermark && is_planted(Planted::FallingHighWatermark);
        if lowest > self.high_watermark || should_regress {
            self.high_watermark = lowest;
            effects.push(Effect::HighWatermark(lowest));
        }
    }

    fn send_to_followers(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        let ends = self.log.ends();
        let watermark = Watermark {
            high_watermark: self.high_watermark,
            log_start: ends.start,
            end: ends.streamable,
        };
        for (&to, member) in &mut self.members {
            match member.next_message(watermark, ends.stored, now) {
                None => {}
                Some(NextMessage::Frames(session, from)) => effects.push(Effect::SendFrames {
                    to,
                    session,
                    from,
                    watermark,
                    class: match ends.streamable.0 - from.0 > self.settings.catch_up_lag
                        && self.in_sync.maximal().all(|member| member != to)
                    {
                        true => PullClass::CatchUp,
                        false => PullClass::Live,
                    },
                }),
                Some(NextMessage::Watermark(session)) => {
                    send(effects, to, session, LeaderMessage::Watermark(watermark));
                }
                Some(NextMessage::OutOfRange(session)) => {
                    let log_start = ends.stored;
                    let message = LeaderMessage::OutOfRange { log_start };
                    send(effects, to, session, message);
                }
            }
        }
    }

    fn has_min_in_sync(&self) -> bool {
        let replicas = self.members.len() + 1;
        let min = (self.settings.min_in_sync as usize).min(replicas);
        self.in_sync.committed().len() >= min
    }

    fn end_of(&self, replica: BrokerId) -> Offset {
        match self.members.get(&replica) {
            Some(member) if member.has_fetched() => member.end(),
            Some(_) if is_planted(Planted::CountUnfetched) => self.epoch_start,
            Some(member) => member.end(),
            None if replica == self.broker => self.log.ends().durable,
            // The broker is no longer a replica.
            None => Offset::ZERO,
        }
    }
}

fn send(effects: &mut Vec<Effect>, to: BrokerId, session: SessionId, message: LeaderMessage) {
    effects.push(Effect::Send {
        to,
        session,
        message,
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "high watermark")]
    fn check_detects_a_broken_state() {
        let mut leader = Leader::single_replica(BrokerId(1), LeaderEpoch(1), Offset(5), 1);
        leader.check();
        leader.high_watermark = Offset(6);
        leader.check();
    }
}
