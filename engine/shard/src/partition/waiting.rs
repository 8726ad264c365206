//! Appended frames that have not been acknowledged yet.
//!
//! There are two queues, each in log order: one for frames that wait for all in-sync replicas, and
//! one for frames that wait only for the leader.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use millrace_model::{Offset, ProducerStamp};
use millrace_replication::partition::Acks;
use millrace_wire::Ack;

use crate::lane::{LaneSlot, Settle};
use crate::trace::Trace;

/// An appended frame whose outcome is not known yet.
pub(super) struct UnsettledFrame {
    /// The offset after its last record.
    pub(super) end: Offset,
    /// The acknowledgement to send if the frame is stored.
    pub(super) ack: Ack,
    /// The producer stamp, if the producer is idempotent.
    pub(super) producer: Option<ProducerStamp>,
    pub(super) completion: Rc<dyn Settle>,
    pub(super) slot: LaneSlot,
    /// The stage timings up to the append.
    pub(super) trace: Trace,
    pub(super) appended_at: Instant,
    /// The time at which the frame became durable locally, if it still waits for followers.
    pub(super) durable_at: Option<Instant>,
}

#[derive(Default)]
struct AckQueue {
    frames: RefCell<VecDeque<UnsettledFrame>>,
    /// Number of frames at the front that are durable locally and wait for followers.
    awaiting_followers: Cell<usize>,
}

/// A partition's unacknowledged frames, queued by `acks` level.
#[derive(Default)]
pub(super) struct PendingAcks {
    acks_all: AckQueue,
    acks_leader: AckQueue,
}

impl PendingAcks {
    pub(super) fn push(&self, acks: Acks, frame: UnsettledFrame) {
        self.queue(acks).frames.borrow_mut().push_back(frame);
    }

    /// Removes and returns the first frame if it ends at or below `end`.
    pub(super) fn pop_below(&self, acks: Acks, end: Offset) -> Option<UnsettledFrame> {
        let queue = self.queue(acks);
        let frame = queue
            .frames
            .borrow_mut()
            .pop_front_if(|frame| frame.end <= end)?;
        if frame.durable_at.is_some() {
            queue
                .awaiting_followers
                .set(queue.awaiting_followers.get() - 1);
        }
        Some(frame)
    }

    /// Records `now` as the time at which the `acks=all` frames up to `end` became durable locally.
    pub(super) fn record_durable(&self, end: Offset, now: Instant) {
        let queue = &self.acks_all;
        let durable_count = queue.awaiting_followers.get();
        let mut frames = queue.frames.borrow_mut();
        let new = frames.iter_mut().skip(durable_count);
        let new = new.take_while(|frame| frame.end <= end);
        let count = new.map(|frame| frame.durable_at = Some(now)).count();
        queue.awaiting_followers.set(durable_count + count);
    }

    /// Removes and returns the frames of this `acks` level that end above `end`.
    pub(super) fn take_above(&self, acks: Acks, end: Offset) -> VecDeque<UnsettledFrame> {
        let queue = self.queue(acks);
        let mut frames = queue.frames.borrow_mut();
        let keep = frames.iter().take_while(|frame| frame.end <= end).count();
        let removed = frames.split_off(keep);
        queue
            .awaiting_followers
            .set(queue.awaiting_followers.get().min(keep));
        removed
    }

    pub(super) fn len(&self) -> usize {
        self.acks_all.frames.borrow().len() + self.acks_leader.frames.borrow().len()
    }

    fn queue(&self, acks: Acks) -> &AckQueue {
        match acks {
            Acks::All => &self.acks_all,
            Acks::Leader => &self.acks_leader,
        }
    }
}
