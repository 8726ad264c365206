//! A leader's view of one follower: its progress, when it was last caught up, and what has been
//! sent to it.

use millrace_model::{BrokerEpoch, Offset, Timestamp};

use super::{SessionId, Watermark};

/// A broker's state in the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerStatus {
    /// The current broker epoch.
    pub broker_epoch: BrokerEpoch,
    /// Whether the broker's replicas may be in sync: it is neither fenced nor shutting down.
    pub eligible: bool,
    /// Whether the broker has reported a disk fault. Its replicas are then in sync only if they are
    /// needed.
    pub has_disk_fault: bool,
}

/// The leader's state for one follower.
#[derive(Clone, Debug)]
pub(super) struct Member {
    /// The latest subscription.
    session: Option<SessionId>,
    /// The follower's durable end offset, known once its log has been verified in this epoch.
    end: Option<Offset>,
    /// The last time at which the follower was caught up with the leader.
    caught_up_at: Timestamp,
    /// The leader's end offset and the time at the follower's last report.
    last_report: Option<(Offset, Timestamp)>,
    pub(super) status: Option<BrokerStatus>,
    sender: Option<Sender>,
    /// The last session that the follower has ended itself.
    unsubscribed: Option<SessionId>,
    /// The last time at which the follower had a session.
    last_connected_at: Timestamp,
    /// The time until which the link to the follower counts as faulty.
    pub(super) lossy_until: Option<Timestamp>,
}

/// The sending state of a follower's session.
#[derive(Clone, Copy, Debug)]
struct Sender {
    next: Offset,
    /// Whether frames are being sent.
    is_sending: bool,
    /// The last watermark sent.
    sent_watermark: Option<Watermark>,
}

/// The next thing to send to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextMessage {
    Frames(SessionId, Offset),
    Watermark(SessionId),
    /// The records that the follower needs have been deleted.
    OutOfRange(SessionId),
}

impl Member {
    /// Creates the state of a new follower, which is assumed to be caught up. It has `grace_ms` to
    /// learn of this leader before it counts as disconnected.
    pub(super) fn new(status: Option<BrokerStatus>, now: Timestamp, grace_ms: i64) -> Self {
        Self {
            session: None,
            end: None,
            caught_up_at: now,
            last_report: None,
            status,
            sender: None,
            unsubscribed: None,
            lossy_until: None,
            last_connected_at: Timestamp(now.0.saturating_add(grace_ms)),
        }
    }

    /// Returns whether the session belongs to an outdated broker epoch.
    pub(super) fn is_outdated(&self, session: SessionId) -> bool {
        let registered = self.status.map(|status| status.broker_epoch);
        registered.is_some_and(|broker_epoch| session.broker_epoch < broker_epoch)
    }

    /// Returns whether this or a later session has already been seen.
    pub(super) fn has_seen(&self, session: SessionId) -> bool {
        self.session.is_some_and(|latest| session <= latest)
    }

    /// Records a subscription whose log is a prefix of the leader's, up to `end`.
    pub(super) fn record_subscription(&mut self, session: SessionId, end: Offset) {
        self.session = Some(session);
        self.end = Some(end);
        self.sender = Some(Sender {
            next: end,
            is_sending: false,
            sent_watermark: None,
        });
    }

    /// Records a subscription whose log diverges. The follower's end offset becomes unknown.
    pub(super) fn record_divergence(&mut self, session: SessionId, now: Timestamp) {
        self.session = Some(session);
        self.end = None;
        self.sender = None;
        self.last_connected_at = now;
    }

    /// Records that the follower has everything below `end`.
    pub(super) fn record_progress(&mut self, end: Offset) {
        self.end = self.end.max(Some(end));
    }

    /// Updates the caught-up time after a report, given the leader's current end offset.
    pub(super) fn record_report(&mut self, leader_end: Offset, now: Timestamp) {
        let Some(end) = self.end else { return };
        if end >= leader_end {
            self.caught_up_at = self.caught_up_at.max(now);
        } else if let Some((_, at)) = self
            .last_report
            .filter(|(previous_end, _)| end >= *previous_end)
        {
            self.caught_up_at = self.caught_up_at.max(at);
        }
        self.last_report = Some((leader_end, now));
    }

    /// Records that the leader's log is growing beyond `leader_end`. A follower that was caught up
    /// starts lagging now, however old its last report is.
    pub(super) fn on_leader_append(&mut self, leader_end: Offset, now: Timestamp) {
        if self.lagging_since(leader_end).is_none() {
            self.restart_lag(now);
        }
    }

    /// Measures the follower's lag from `now`.
    pub(super) fn restart_lag(&mut self, now: Timestamp) {
        self.caught_up_at = self.caught_up_at.max(now);
    }

    /// Records that frames up to `next` have been sent.
    pub(super) fn record_sent(&mut self, session: SessionId, next: Offset) {
        if let Some(sender) = self.sender_of(session) {
            sender.is_sending = false;
            sender.next = sender.next.max(next);
        }
    }

    /// Stops sending in `session`. Returns whether it was the current session.
    pub(super) fn stop(&mut self, session: SessionId, now: Timestamp) -> bool {
        let stopped = self.sender_of(session).is_some();
        if stopped {
            self.sender = None;
            self.last_connected_at = now;
        }
        stopped
    }

    /// Records that the follower has ended `session`.
    pub(super) fn record_unsubscription(&mut self, session: SessionId, now: Timestamp) {
        self.stop(session, now);
        self.unsubscribed = self.unsubscribed.max(Some(session));
    }

    /// Returns whether the follower has ended its latest session, rather than lost its connection.
    pub(super) fn has_unsubscribed(&self) -> bool {
        self.unsubscribed.is_some() && self.unsubscribed >= self.session
    }

    /// Returns what to send next and marks it as sent. `watermark` is the leader's watermark, and
    /// `stored` is its first stored offset.
    pub(super) fn next_message(
        &mut self,
        watermark: Watermark,
        stored: Offset,
        now: Timestamp,
    ) -> Option<NextMessage> {
        let session = self.session?;
        let sender = self.sender.as_mut().filter(|sender| !sender.is_sending)?;
        if sender.next < stored {
            self.record_divergence(session, now);
            return Some(NextMessage::OutOfRange(session));
        }
        if sender.next < watermark.end {
            sender.is_sending = true;
            sender.sent_watermark = Some(watermark);
            return Some(NextMessage::Frames(session, sender.next));
        }
        if sender.sent_watermark == Some(watermark) {
            return None;
        }
        sender.sent_watermark = Some(watermark);
        Some(NextMessage::Watermark(session))
    }

    /// Returns whether the follower may join the in-sync set: its broker is eligible in the epoch
    /// in which it subscribed (KIP-903), it has a session, and it has reached `min`.
    pub(super) fn may_join(&self, min: Offset) -> bool {
        let broker_epoch = self.session.map(|session| session.broker_epoch);
        let eligible = self
            .status
            .is_some_and(|status| status.eligible && Some(status.broker_epoch) == broker_epoch);
        eligible && self.is_connected() && self.end.is_some_and(|end| end >= min)
    }

    /// Returns the time at which the follower was last caught up, if it is behind.
    pub(super) fn lagging_since(&self, leader_end: Offset) -> Option<Timestamp> {
        let is_lagging = self.end.is_none_or(|end| end < leader_end);
        is_lagging.then_some(self.caught_up_at)
    }

    /// Returns whether the follower has an active session.
    pub(super) fn is_connected(&self) -> bool {
        self.sender.is_some()
    }

    /// Returns the time since which the follower has had no session.
    pub(super) fn disconnected_since(&self) -> Option<Timestamp> {
        (!self.is_connected()).then_some(self.last_connected_at)
    }

    /// Returns whether the follower's disk or link has a fault.
    pub(super) fn has_fault(&self) -> bool {
        self.lossy_until.is_some() || self.status.is_some_and(|it| it.has_disk_fault)
    }

    /// Returns the follower's durable end offset, or zero if it is unknown.
    pub(super) fn end(&self) -> Offset {
        self.end.unwrap_or(Offset::ZERO)
    }

    /// Returns whether the follower's end offset is known.
    pub(super) fn has_fetched(&self) -> bool {
        self.end.is_some()
    }

    /// Returns the broker epoch of the latest subscription, or else the registered one.
    pub(super) fn broker_epoch(&self) -> BrokerEpoch {
        let subscribed = self.session.map(|session| session.broker_epoch);
        let registered = self.status.map(|status| status.broker_epoch);
        subscribed.or(registered).unwrap_or_default()
    }

    /// Returns whether `session` is the active session.
    pub(super) fn is_active_session(&self, session: SessionId) -> bool {
        self.sender.is_some() && self.session == Some(session)
    }

    fn sender_of(&mut self, session: SessionId) -> Option<&mut Sender> {
        let current = self.session == Some(session);
        self.sender.as_mut().filter(|_| current)
    }
}
