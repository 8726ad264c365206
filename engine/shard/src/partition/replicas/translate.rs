//! Converts between state machine messages and wire records.

use millrace_model::{BrokerEpoch, ErrorCode, LeaderEpoch, LogId};
use millrace_replication::partition::{
    FollowerMessage, LeaderMessage, Position, SessionId, Watermark,
};
use millrace_wire::{
    FollowerBody, FollowerRecord, LeaderBody, ReplicaMark, ReplicaPosition, Subscription,
};

/// Converts a follower's message to a record. The epoch of an unsubscribe is ignored.
#[must_use]
pub fn follower_record(log: LogId, message: FollowerMessage) -> FollowerRecord {
    let (session, epoch, body) = match message {
        FollowerMessage::Subscribe {
            session,
            epoch,
            position,
        } => (
            session,
            epoch,
            FollowerBody::Subscribe(wire_position(position)),
        ),
        FollowerMessage::Progress {
            session,
            epoch,
            end,
        } => (session, epoch, FollowerBody::Progress(end)),
        FollowerMessage::Unsubscribe { session } => {
            (session, LeaderEpoch::default(), FollowerBody::Unsubscribe)
        }
    };
    FollowerRecord {
        log,
        session: session.number,
        epoch,
        body,
    }
}

/// Converts a record to the message of a follower with this broker epoch.
#[must_use]
pub fn follower_message(broker_epoch: BrokerEpoch, record: &FollowerRecord) -> FollowerMessage {
    let session = SessionId {
        broker_epoch,
        number: record.session,
    };
    let epoch = record.epoch;
    match record.body {
        FollowerBody::Subscribe(position) => FollowerMessage::Subscribe {
            session,
            epoch,
            position: Position {
                end: position.end,
                last_epoch: position.last_epoch,
                log_start: position.log_start,
            },
        },
        FollowerBody::Progress(end) => FollowerMessage::Progress {
            session,
            epoch,
            end,
        },
        FollowerBody::Unsubscribe => FollowerMessage::Unsubscribe { session },
    }
}

/// Converts one of a stream's initial subscriptions to a record.
#[must_use]
pub fn first_record(first: &Subscription) -> FollowerRecord {
    FollowerRecord {
        log: first.log,
        session: first.session,
        epoch: first.epoch,
        body: FollowerBody::Subscribe(first.position),
    }
}

/// Converts a leader's message to its wire form. Returns `None` for frames, which the sender
/// announces itself.
#[must_use]
pub fn leader_body(message: &LeaderMessage) -> Option<LeaderBody> {
    Some(match message {
        LeaderMessage::Frames(_) => return None,
        LeaderMessage::Watermark(mark) => LeaderBody::Watermark(wire_mark(*mark)),
        LeaderMessage::Diverging { epoch, end } => LeaderBody::Diverging {
            epoch: *epoch,
            end: *end,
        },
        LeaderMessage::OutOfRange { log_start } => LeaderBody::OutOfRange(*log_start),
        LeaderMessage::Rejected(code) => LeaderBody::refused(*code),
    })
}

/// Converts a wire message to a leader's message. Returns `None` if bytes follow it.
#[must_use]
pub fn leader_message(body: LeaderBody) -> Option<LeaderMessage> {
    Some(match body {
        LeaderBody::Frames { .. }
        | LeaderBody::Snapshot { .. }
        | LeaderBody::Tier { .. }
        | LeaderBody::TieredStart { .. } => return None,
        LeaderBody::Watermark(mark) => LeaderMessage::Watermark(watermark(mark)),
        LeaderBody::Diverging { epoch, end } => LeaderMessage::Diverging { epoch, end },
        LeaderBody::OutOfRange(log_start) => LeaderMessage::OutOfRange { log_start },
        LeaderBody::Refused(code) => LeaderMessage::Rejected(ErrorCode::from_i16(code)),
    })
}

/// Converts a leader's watermark to its wire form.
#[must_use]
pub fn wire_mark(mark: Watermark) -> ReplicaMark {
    ReplicaMark {
        high_watermark: mark.high_watermark,
        log_start: mark.log_start,
        end: mark.end,
    }
}

/// Converts a leader's watermark from its wire form.
#[must_use]
pub fn watermark(mark: ReplicaMark) -> Watermark {
    Watermark {
        high_watermark: mark.high_watermark,
        log_start: mark.log_start,
        end: mark.end,
    }
}

fn wire_position(position: Position) -> ReplicaPosition {
    ReplicaPosition {
        end: position.end,
        log_start: position.log_start,
        last_epoch: position.last_epoch,
    }
}
