//! Decides how long a watermark waits for frames with which it can share a packet.
//!
//! Only consumers that read from a follower need its watermarks at once, and a packet of their own
//! costs both brokers a wake-up and an acknowledgement. A follower therefore announces whether its
//! shard has served a consumer. The announcement is a record for a log that cannot exist, which
//! earlier releases ignore and never send.

use std::cell::Cell;
use std::time::Duration;

use millrace_model::{LeaderEpoch, LogId, Offset, PartitionId, TopicId};
use millrace_wire::{FollowerBody, FollowerRecord};

/// The delay for a follower with consumers, for the response to a subscription, and for a partition
/// whose ISR has only `min.insync.replicas` members.
const SHORT_DELAY: Duration = Duration::from_millis(1);

/// The delay for a follower without consumers.
const LONG_DELAY: Duration = Duration::from_millis(50);

const NO_LOG: LogId = LogId {
    topic: TopicId([0; 16]),
    partition: PartitionId(u32::MAX),
};

/// What a leader's stream knows about the follower's need for watermarks.
#[derive(Default)]
pub(super) struct WatermarkDelay {
    has_no_consumers: Cell<bool>,
    is_expedited: Cell<bool>,
}

/// Returns the record with which a follower announces whether it has consumers.
pub(super) fn announcement(has_consumers: bool) -> FollowerRecord {
    FollowerRecord {
        log: NO_LOG,
        session: 0,
        epoch: LeaderEpoch::default(),
        body: match has_consumers {
            true => FollowerBody::Progress(Offset::ZERO),
            false => FollowerBody::Unsubscribe,
        },
    }
}

impl WatermarkDelay {
    /// Applies `record` and returns true if it is an announcement.
    pub(super) fn observe(&self, record: &FollowerRecord) -> bool {
        match record.body {
            FollowerBody::Subscribe(_) => self.is_expedited.set(true),
            body if record.log == NO_LOG => {
                self.has_no_consumers.set(body == FollowerBody::Unsubscribe);
                return true;
            }
            _ => {}
        }
        false
    }

    /// Shortens the delay until the next send. Returns whether it was long.
    pub(super) fn expedite(&self) -> bool {
        !self.is_expedited.replace(true) && self.has_no_consumers.get()
    }

    /// Records that the queued watermarks are being sent.
    pub(super) fn record_sent(&self) {
        self.is_expedited.set(false);
    }

    pub(super) fn get(&self) -> Duration {
        match self.has_no_consumers.get() && !self.is_expedited.get() {
            true => LONG_DELAY,
            false => SHORT_DELAY,
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_wire::ReplicaPosition;

    use super::*;

    #[test]
    fn only_a_follower_that_announced_no_consumers_waits_long() {
        let delay = WatermarkDelay::default();
        assert_eq!(delay.get(), SHORT_DELAY);
        assert!(delay.observe(&announcement(false)));
        assert_eq!(delay.get(), LONG_DELAY);
        assert!(delay.observe(&announcement(true)));
        assert_eq!(delay.get(), SHORT_DELAY);
    }

    #[test]
    fn expediting_lasts_until_the_next_send() {
        let delay = WatermarkDelay::default();
        delay.observe(&announcement(false));
        assert_eq!([delay.expedite(), delay.expedite()], [true, false]);
        assert_eq!(delay.get(), SHORT_DELAY);
        delay.record_sent();
        assert_eq!(delay.get(), LONG_DELAY);
    }

    #[test]
    fn a_subscription_is_answered_after_the_short_delay() {
        let delay = WatermarkDelay::default();
        delay.observe(&announcement(false));
        let subscription = FollowerRecord {
            log: LogId::default(),
            body: FollowerBody::Subscribe(ReplicaPosition {
                end: Offset::ZERO,
                log_start: Offset::ZERO,
                last_epoch: None,
            }),
            ..announcement(false)
        };
        assert!(!delay.observe(&subscription));
        assert_eq!(delay.get(), SHORT_DELAY);
        delay.record_sent();
        assert_eq!(delay.get(), LONG_DELAY);
    }
}
