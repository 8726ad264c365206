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
pub(super) struct Unsettled {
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
    pub(super) appended: Instant,
    /// The time at which the frame became durable locally, if it still waits for followers.
    pub(super) durable: Option<Instant>,
}

#[derive(Default)]
struct Line {
    frames: RefCell<VecDeque<Unsettled>>,
    /// Number of frames at the front that are durable locally and wait for followers.
    awaiting_others: Cell<usize>,
}

/// A partition's unacknowledged frames, queued by `acks` level.
#[derive(Default)]
pub(super) struct Waiting {
    for_all: Line,
    for_leader: Line,
}

impl Waiting {
    pub(super) fn push(&self, acks: Acks, frame: Unsettled) {
        self.line(acks).frames.borrow_mut().push_back(frame);
    }

    /// Removes and returns the first frame if it ends at or below `end`.
    pub(super) fn pop_below(&self, acks: Acks, end: Offset) -> Option<Unsettled> {
        let line = self.line(acks);
        let frame = line
            .frames
            .borrow_mut()
            .pop_front_if(|frame| frame.end <= end)?;
        if frame.durable.is_some() {
            line.awaiting_others.set(line.awaiting_others.get() - 1);
        }
        Some(frame)
    }

    /// Records `now` as the time at which the `acks=all` frames up to `end` became durable locally.
    pub(super) fn record_durable(&self, end: Offset, now: Instant) {
        let line = &self.for_all;
        let known = line.awaiting_others.get();
        let mut frames = line.frames.borrow_mut();
        let new = frames.iter_mut().skip(known);
        let new = new.take_while(|frame| frame.end <= end);
        let count = new.map(|frame| frame.durable = Some(now)).count();
        line.awaiting_others.set(known + count);
    }

    /// Removes and returns the frames of this `acks` level that end above `end`.
    pub(super) fn take_above(&self, acks: Acks, end: Offset) -> VecDeque<Unsettled> {
        let line = self.line(acks);
        let mut frames = line.frames.borrow_mut();
        let keep = frames.iter().take_while(|frame| frame.end <= end).count();
        let taken = frames.split_off(keep);
        line.awaiting_others
            .set(line.awaiting_others.get().min(keep));
        taken
    }

    pub(super) fn len(&self) -> usize {
        self.for_all.frames.borrow().len() + self.for_leader.frames.borrow().len()
    }

    fn line(&self, acks: Acks) -> &Line {
        match acks {
            Acks::All => &self.for_all,
            Acks::Leader => &self.for_leader,
        }
    }
}
