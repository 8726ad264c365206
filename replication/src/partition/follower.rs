//! A partition's follower, which copies the leader's log and reports how much of it is durable.
//!
//! **Invariant:** frames are appended only at the log's end, and only in a session in which the
//! leader has verified that the logs match.
//! **Invariant:** every offset reported to a leader is durable.

use millrace_model::{
    BrokerEpoch, BrokerId, EpochStart, ErrorCode, LeaderEpoch, Offset, Timestamp,
};

use super::planted::{Planted, is_planted};
use super::{
    Effect, FollowerMessage, FramesHeader, LeaderMessage, LogEnds, LogView, PullClass,
    ReplicaSettings, SessionId, Watermark,
};

/// An input to a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowerInput {
    /// The log's end offsets have changed. Also reported after each append.
    Log(LogEnds),
    /// A message from the leader.
    Message {
        /// The session that the message belongs to.
        session: SessionId,
        /// The message.
        message: LeaderMessage,
    },
    /// The stream of this session is lost.
    StreamLost(SessionId),
    /// The stream of this session is receiving a long message, so the response may take longer.
    StreamBusy(SessionId),
    /// The replica moves to another stream. It ends its session, and starts the next one as soon as
    /// its log is durable.
    Resubscribe,
    /// The requested append failed. The log's end offsets are reported next.
    AppendFailed(ErrorCode),
    /// A truncation or reset is durable, and these are the new end offsets.
    Truncated(LogEnds),
    /// Time has passed.
    Tick,
}

/// The initial state of a follower.
#[derive(Clone, Copy, Debug)]
pub(super) struct FollowerStart {
    pub(super) leader: BrokerId,
    pub(super) epoch: LeaderEpoch,
    /// The last session that this replica used in the current broker epoch.
    pub(super) session: SessionId,
    /// The last known high watermark.
    pub(super) high_watermark: Offset,
}

/// The state of a follower replica.
#[derive(Clone, Debug)]
pub struct Follower {
    leader: BrokerId,
    epoch: LeaderEpoch,
    /// The latest session.
    session: SessionId,
    log: LogView,
    state: State,
    high_watermark: Offset,
    /// The latest watermark from the leader.
    watermark: Option<Watermark>,
    /// The leader's end offset when the latest session began.
    backlog_end: Offset,
    /// The last requested log start offset.
    requested_start: Offset,
    /// Number of consecutive failures.
    failures: u32,
    class: PullClass,
    settings: ReplicaSettings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Waiting until the whole log is durable.
    AwaitingDurable,
    /// Subscribed, and waiting for the leader to verify that the logs match.
    Subscribing { since: Timestamp },
    /// Receiving and storing frames.
    Pulling,
    /// Truncating or resetting the log.
    Truncating,
    /// Backing off before the next attempt.
    BackingOff { until: Timestamp },
}

impl Follower {
    /// Creates a follower, which subscribes as soon as its log is durable.
    pub(super) fn new(
        start: FollowerStart,
        log: LogView,
        settings: ReplicaSettings,
        now: Timestamp,
        effects: &mut Vec<Effect>,
    ) -> Self {
        let ends = log.ends();
        let mut follower = Self {
            leader: start.leader,
            epoch: start.epoch,
            session: start.session,
            state: State::AwaitingDurable,
            high_watermark: start.high_watermark.min(ends.durable),
            watermark: None,
            backlog_end: Offset::ZERO,
            requested_start: ends.start,
            failures: 0,
            class: PullClass::Live,
            log,
            settings,
        };
        if is_planted(Planted::TruncateToHighWatermark) && follower.high_watermark > ends.start {
            follower.start_truncation(Effect::Truncate(follower.high_watermark), effects);
        }
        follower.subscribe_if_log_is_durable(now, effects);
        follower
    }

    /// Handles an input and appends the resulting effects to `effects`.
    pub fn handle(&mut self, now: Timestamp, input: FollowerInput, effects: &mut Vec<Effect>) {
        match input {
            FollowerInput::Log(ends) => self.log_changed(now, ends, effects),
            FollowerInput::Message { session, message } => {
                if session == self.session && self.is_subscribed() {
                    self.on_message(now, message, effects);
                }
            }
            FollowerInput::StreamLost(session) => {
                if session == self.session && self.is_subscribed() {
                    self.back_off(now);
                }
            }
            FollowerInput::StreamBusy(session) => {
                if session == self.session && matches!(self.state, State::Subscribing { .. }) {
                    self.state = State::Subscribing { since: now };
                }
            }
            FollowerInput::Resubscribe => {
                if self.is_subscribed() {
                    self.unsubscribe(effects);
                    self.state = State::AwaitingDurable;
                    self.subscribe_if_log_is_durable(now, effects);
                }
            }
            FollowerInput::AppendFailed(_) => {
                if self.is_subscribed() {
                    self.unsubscribe(effects);
                    self.back_off(now);
                }
            }
            FollowerInput::Truncated(ends) => self.on_truncated(now, ends, effects),
            FollowerInput::Tick => self.tick(now, effects),
        }
    }

    /// Returns the leader's high watermark, capped at this log's durable end.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the leader.
    #[must_use]
    pub fn leader(&self) -> BrokerId {
        self.leader
    }

    /// Returns the leader epoch.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Returns the latest session.
    pub(super) fn session(&self) -> SessionId {
        self.session
    }

    /// Returns the lowest offset to retain: the leader's log start offset, as far as it is known.
    /// This keeps everything that the leader has readable here too.
    #[must_use]
    pub fn retain_from(&self) -> Offset {
        self.requested_start.max(self.log.ends().start)
    }

    /// Returns the follower's pull class, which sets its priority.
    #[must_use]
    pub fn class(&self) -> PullClass {
        self.class
    }

    /// Returns whether the log lacks records that the leader had when the session began.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.is_pulling() && self.log.ends().durable < self.backlog_end
    }

    /// Returns whether the leader has verified that the logs match and is sending frames.
    #[must_use]
    pub fn is_pulling(&self) -> bool {
        self.state == State::Pulling
    }

    /// Returns the time of the next required [`FollowerInput::Tick`].
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        match self.state {
            State::Subscribing { since } => {
                let timeout = self.settings.subscribe_timeout_ms;
                Some(Timestamp(since.0.saturating_add(timeout)))
            }
            State::BackingOff { until } => Some(until),
            State::AwaitingDurable | State::Pulling | State::Truncating => None,
        }
    }

    /// Panics if an invariant is violated.
    pub(super) fn check(&self) {
        let ends = self.log.ends();
        let expected = self
            .watermark
            .map(|watermark| watermark.high_watermark.min(ends.durable));
        assert!(
            expected.is_none_or(|it| it == self.high_watermark),
            "the high watermark must be the leader's, capped at the durable end"
        );
        assert!(
            !self.is_pulling() || (self.watermark.is_some() && self.failures == 0),
            "pulling requires a watermark from the leader"
        );
        assert!(
            self.state != State::AwaitingDurable || !ends.is_fully_durable(),
            "a follower must subscribe once its log is durable"
        );
    }

    /// Replaces the view of a log that is being reset.
    pub(super) fn on_restored(&mut self, log: LogView) {
        if self.state == State::Truncating {
            self.log = log;
        }
    }

    /// Ends the role. Returns the log, whether a truncation is in progress, and the last session.
    pub(super) fn leave(mut self, effects: &mut Vec<Effect>) -> (LogView, bool, SessionId) {
        self.unsubscribe(effects);
        (self.log, self.state == State::Truncating, self.session)
    }

    fn log_changed(&mut self, now: Timestamp, ends: LogEnds, effects: &mut Vec<Effect>) {
        if self.state == State::Truncating {
            return;
        }
        let before = self.log.ends();
        self.log.set_ends(ends);
        if ends.accepted < before.accepted && self.is_subscribed() {
            // A failed write was rolled back, so the next frames would leave a gap.
            self.unsubscribe(effects);
            self.back_off(now);
        }
        let (reported, is_new) = match is_planted(Planted::ReportAccepted) {
            true => (ends.accepted, ends != before),
            false => (ends.durable, ends.durable != before.durable),
        };
        if self.state == State::Pulling && is_new {
            self.send_to_leader(effects, |session, epoch| FollowerMessage::Progress {
                session,
                epoch,
                end: reported,
            });
        }
        self.follow_watermark(effects);
        if self.state == State::AwaitingDurable {
            self.subscribe_if_log_is_durable(now, effects);
        }
    }

    fn on_message(&mut self, now: Timestamp, message: LeaderMessage, effects: &mut Vec<Effect>) {
        let accepted = match message {
            LeaderMessage::Frames(header) => self.on_frames(&header, effects),
            LeaderMessage::Watermark(watermark) => {
                self.handle_watermark(watermark, effects);
                true
            }
            LeaderMessage::Diverging { epoch, end } => self.on_diverging(epoch, end, effects),
            LeaderMessage::OutOfRange { log_start } => {
                self.start_truncation(Effect::Reset(log_start), effects);
                true
            }
            LeaderMessage::Rejected(_) => false,
        };
        if !accepted {
            self.unsubscribe(effects);
            self.back_off(now);
        }
    }

    /// Requests an append if the frames start at the log's end. Returns whether the session
    /// continues.
    fn on_frames(&mut self, header: &FramesHeader, effects: &mut Vec<Effect>) -> bool {
        let end = self.log.ends().accepted;
        if header.end <= end {
            // The frames are duplicates.
            return true;
        }
        if header.base != end || !self.epochs_continue(header) {
            return false;
        }
        self.log.record_accepted(header.end, &header.epochs);
        effects.push(Effect::Append);
        self.handle_watermark(header.watermark, effects);
        true
    }

    /// Returns whether the epochs of a run of frames may follow those of the log.
    fn epochs_continue(&self, header: &FramesHeader) -> bool {
        let starts = &header.epochs;
        let has_valid_start = starts.first().is_some_and(|first| {
            first.start == header.base && self.log.last_epoch() <= Some(first.epoch)
        });
        let is_increasing =
            |pair: &[EpochStart]| pair[0].epoch < pair[1].epoch && pair[0].start < pair[1].start;
        let has_valid_end = starts
            .last()
            .is_some_and(|last| last.start < header.end && last.epoch <= self.epoch);
        has_valid_start && has_valid_end && starts.windows(2).all(is_increasing)
    }

    /// Truncates the log after the leader has reported that it diverges from `end` of `epoch`.
    /// Returns `false` if the report is invalid.
    fn on_diverging(&mut self, epoch: LeaderEpoch, end: Offset, effects: &mut Vec<Effect>) -> bool {
        let ends = self.log.ends();
        let to = end.min(self.log.end_of_epoch(epoch).start);
        if to >= ends.accepted || self.state == State::Pulling {
            return false;
        }
        let effect = match to > ends.start {
            true => Effect::Truncate(to),
            false => Effect::Reset(to),
        };
        self.start_truncation(effect, effects);
        true
    }

    fn start_truncation(&mut self, effect: Effect, effects: &mut Vec<Effect>) {
        self.unsubscribe(effects);
        self.state = State::Truncating;
        effects.push(effect);
    }

    fn on_truncated(&mut self, now: Timestamp, ends: LogEnds, effects: &mut Vec<Effect>) {
        if self.state != State::Truncating {
            return;
        }
        self.log.set_ends(ends);
        self.requested_start = ends.start;
        self.watermark = None;
        self.set_high_watermark(self.high_watermark.min(ends.durable), effects);
        self.state = State::AwaitingDurable;
        self.subscribe_if_log_is_durable(now, effects);
    }

    fn tick(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if self.next_deadline().is_none_or(|deadline| deadline > now) {
            return;
        }
        match self.state {
            State::Subscribing { .. } => {
                self.unsubscribe(effects);
                self.back_off(now);
            }
            State::BackingOff { .. } => {
                self.state = State::AwaitingDurable;
                self.subscribe_if_log_is_durable(now, effects);
            }
            State::AwaitingDurable | State::Pulling | State::Truncating => {}
        }
    }

    fn subscribe_if_log_is_durable(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if self.state != State::AwaitingDurable || !self.log.ends().is_fully_durable() {
            return;
        }
        self.session.number += 1;
        self.state = State::Subscribing { since: now };
        let mut position = self.log.position();
        if self
            .watermark
            .is_some_and(|watermark| position.end <= watermark.log_start)
        {
            // This leader has verified all these records, but has deleted them and may no longer
            // know their epoch. It would request a needless reset.
            position.last_epoch = None;
        }
        self.send_to_leader(effects, |session, epoch| FollowerMessage::Subscribe {
            session,
            epoch,
            position,
        });
    }

    /// Handles a watermark, which implies that the leader has verified that the logs match.
    fn handle_watermark(&mut self, watermark: Watermark, effects: &mut Vec<Effect>) {
        if std::mem::replace(&mut self.state, State::Pulling) != State::Pulling {
            self.backlog_end = watermark.end;
        }
        self.failures = 0;
        let newer = |before: Watermark| Watermark {
            high_watermark: before.high_watermark.max(watermark.high_watermark),
            log_start: before.log_start.max(watermark.log_start),
            end: before.end.max(watermark.end),
        };
        let watermark = self.watermark.map_or(watermark, newer);
        self.watermark = Some(watermark);
        let lag = watermark.end.0.saturating_sub(self.log.ends().accepted.0);
        let limit = match self.class {
            PullClass::Live => self.settings.catch_up_lag,
            PullClass::CatchUp => self.settings.catch_up_lag / 2,
        };
        let class = match lag > limit {
            true => PullClass::CatchUp,
            false => PullClass::Live,
        };
        if class != self.class {
            self.class = class;
            effects.push(Effect::Class(class));
        }
        self.follow_watermark(effects);
    }

    /// Advances the high watermark and the log start offset towards the leader's.
    fn follow_watermark(&mut self, effects: &mut Vec<Effect>) {
        let (Some(watermark), ends) = (self.watermark, self.log.ends()) else {
            return;
        };
        self.set_high_watermark(watermark.high_watermark.min(ends.durable), effects);
        let start = watermark.log_start.min(self.high_watermark);
        if start > ends.start.max(self.requested_start) {
            self.requested_start = start;
            effects.push(Effect::SetLogStart(start));
        }
    }

    fn set_high_watermark(&mut self, high_watermark: Offset, effects: &mut Vec<Effect>) {
        if high_watermark != self.high_watermark {
            self.high_watermark = high_watermark;
            effects.push(Effect::HighWatermark(high_watermark));
        }
    }

    fn back_off(&mut self, now: Timestamp) {
        self.failures = self.failures.saturating_add(1);
        let backoff_ms = self.settings.backoff_ms(self.failures);
        let until = Timestamp(now.0.saturating_add(backoff_ms));
        self.state = State::BackingOff { until };
    }

    fn unsubscribe(&mut self, effects: &mut Vec<Effect>) {
        if self.is_subscribed() {
            self.send_to_leader(effects, |session, _| FollowerMessage::Unsubscribe {
                session,
            });
        }
    }

    fn send_to_leader(
        &self,
        effects: &mut Vec<Effect>,
        message: impl FnOnce(SessionId, LeaderEpoch) -> FollowerMessage,
    ) {
        effects.push(Effect::SendToLeader {
            to: self.leader,
            message: message(self.session, self.epoch),
        });
    }

    fn is_subscribed(&self) -> bool {
        matches!(self.state, State::Subscribing { .. } | State::Pulling)
    }
}

/// Returns the session that precedes the first one of a broker epoch.
impl From<BrokerEpoch> for SessionId {
    fn from(broker_epoch: BrokerEpoch) -> Self {
        Self {
            broker_epoch,
            number: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscribing() -> Follower {
        let start = FollowerStart {
            leader: BrokerId(1),
            epoch: LeaderEpoch(1),
            session: BrokerEpoch(1).into(),
            high_watermark: Offset::ZERO,
        };
        let (log, settings) = (LogView::default(), ReplicaSettings::default());
        Follower::new(start, log, settings, Timestamp(0), &mut Vec::new())
    }

    #[test]
    fn a_busy_stream_extends_a_subscription() {
        let mut follower = subscribing();
        let extended_deadline = follower.next_deadline().map(|at| Timestamp(at.0 + 500));
        let busy = FollowerInput::StreamBusy(follower.session());
        follower.handle(Timestamp(500), busy, &mut Vec::new());
        assert_eq!(follower.next_deadline(), extended_deadline);
    }

    #[test]
    #[should_panic(expected = "must subscribe")]
    fn check_detects_a_broken_state() {
        let mut follower = subscribing();
        follower.check();
        follower.state = State::AwaitingDurable;
        follower.check();
    }
}
