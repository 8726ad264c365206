//! Keeps responses in request order: the acknowledgements of a produce stream, or the responses of
//! a Kafka connection.
//!
//! The reader reserves a slot for each request as it arrives. Handlers settle slots in any order,
//! and the writer takes settled slots from the front.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Instant;

use millrace_model::{ErrorCode, Offset};
use millrace_wire::Ack;

use crate::notice::Notify;
use crate::trace::Trace;

/// The result of appending a frame, and the time its acknowledgement became due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The acknowledgement for the client.
    pub ack: Ack,
    /// The time at which the frame became durable or was rejected.
    pub due: Instant,
    /// The frame's latency trace up to that time. Empty if the frame was not stored.
    pub trace: Trace,
}

impl Outcome {
    /// Returns the outcome of a rejected frame.
    pub fn rejected(code: ErrorCode, log_start: Offset) -> Self {
        let ack = Ack::refused(code, log_start);
        Self {
            ack,
            due: millrace_runtime::now(),
            trace: Trace::default(),
        }
    }
}

/// A receiver of the outcomes of frames and batches.
pub trait Settle {
    /// Reports the outcome for a slot. Must be called once per slot.
    fn settle(&self, slot: LaneSlot, outcome: Outcome);
}

/// The slot of a request in a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneSlot(pub u64);

/// A queue whose slots are settled in any order and taken in the order they were reserved.
pub struct Lane<T = Outcome> {
    /// Maximum number of slots reserved but not yet taken.
    limit: usize,
    /// The slot number of the first element of `entries`.
    front: Cell<u64>,
    entries: RefCell<VecDeque<Option<T>>>,
    closed: Cell<bool>,
    /// Whether the running task polls the writer next.
    is_writer_next: Cell<bool>,
    /// Notified when a slot is settled or taken, or the lane is closed.
    changed: Notify,
}

impl Settle for Lane<Outcome> {
    fn settle(&self, slot: LaneSlot, outcome: Outcome) {
        Lane::settle(self, slot, outcome);
    }
}

impl<T> Lane<T> {
    /// Creates a lane on which [`Lane::room`] waits while `limit` slots are outstanding.
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            front: Cell::new(0),
            entries: RefCell::default(),
            closed: Cell::new(false),
            is_writer_next: Cell::new(false),
            changed: Notify::default(),
        }
    }

    /// Reserves the slot for the next request.
    pub fn reserve(&self) -> LaneSlot {
        let mut entries = self.entries.borrow_mut();
        entries.push_back(None);
        LaneSlot(self.front.get() + entries.len() as u64 - 1)
    }

    /// Stores the response for a slot.
    pub fn settle(&self, slot: LaneSlot, response: T) {
        let at = slot
            .0
            .checked_sub(self.front.get())
            .expect("a slot is completed only once");
        let at = usize::try_from(at).expect("a lane is short");
        let first = {
            let mut entries = self.entries.borrow_mut();
            let entry = &mut entries[at];
            assert!(entry.is_none(), "a slot is completed only once");
            *entry = Some(response);
            at == 0
        };
        if first && self.is_writer_next.get() {
            self.changed.notify_without_waking();
        } else if first {
            self.changed.notify();
        }
    }

    /// Runs `work`, whose task must poll the writer after each poll of it. The slots that `work`
    /// settles then do not wake that task again.
    pub async fn before_writer<F: Future>(&self, mut work: Pin<&mut F>) -> F::Output {
        poll_fn(|cx| {
            self.is_writer_next.set(true);
            let polled = work.as_mut().poll(cx);
            self.is_writer_next.set(false);
            polled
        })
        .await
    }

    /// Signals that no more slots will be reserved.
    pub fn close(&self) {
        self.closed.set(true);
        self.changed.notify();
    }

    /// Returns whether every reserved slot has been settled and taken.
    pub fn is_empty(&self) -> bool {
        self.entries.borrow().is_empty()
    }

    /// Moves up to `limit` settled responses from the front to `out`.
    pub fn take_settled(&self, out: &mut Vec<T>, limit: usize) {
        let mut entries = self.entries.borrow_mut();
        let before = out.len();
        while out.len() - before < limit
            && let Some(response) = entries.front_mut().and_then(Option::take)
        {
            out.push(response);
            entries.pop_front();
        }
        let count = out.len() - before;
        self.front.set(self.front.get() + count as u64);
        if count > 0 && entries.len() + count >= self.limit {
            self.changed.notify();
        }
    }

    /// Waits until the first slot is settled and returns `true`. Returns `false` once the lane is
    /// closed and empty.
    pub async fn settled(&self) -> bool {
        loop {
            let changed = self.changed.notified();
            match self.entries.borrow().front() {
                Some(Some(_)) => return true,
                None if self.closed.get() => return false,
                _ => {}
            }
            changed.await;
        }
    }

    /// Waits until there is room for another request.
    pub async fn room(&self) {
        loop {
            let changed = self.changed.notified();
            if self.entries.borrow().len() < self.limit {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};

    const LIMIT: usize = 100;

    fn lane() -> Lane {
        Lane::new(LIMIT)
    }

    fn rejected(code: ErrorCode) -> Outcome {
        Outcome::rejected(code, Offset::ZERO)
    }

    #[test]
    fn results_are_returned_in_slot_order() {
        let lane = lane();
        let (first, second) = (lane.reserve(), lane.reserve());
        lane.settle(second, rejected(ErrorCode::InvalidRecord));
        let mut settled = Vec::new();
        lane.take_settled(&mut settled, 10);
        assert!(settled.is_empty());
        lane.settle(first, rejected(ErrorCode::CorruptMessage));
        assert!(block_on(lane.settled()));
        lane.take_settled(&mut settled, 10);
        let codes: Vec<i16> = settled.iter().map(|outcome| outcome.ack.code).collect();
        assert_eq!(
            codes,
            [
                ErrorCode::CorruptMessage as i16,
                ErrorCode::InvalidRecord as i16
            ]
        );
    }

    #[test]
    fn a_closed_lane_ends_once_it_is_empty() {
        let lane = lane();
        let slot = lane.reserve();
        lane.close();
        assert!(block_on(poll_once(lane.settled())).is_none());
        lane.settle(slot, rejected(ErrorCode::InvalidRecord));
        assert!(block_on(lane.settled()));
        lane.take_settled(&mut Vec::new(), 1);
        assert!(!block_on(lane.settled()));
    }

    #[test]
    fn a_full_lane_makes_the_reader_wait() {
        let lane = lane();
        let slots: Vec<_> = (0..LIMIT).map(|_| lane.reserve()).collect();
        let mut capacity = std::pin::pin!(lane.room());
        assert!(block_on(poll_once(&mut capacity)).is_none());
        lane.settle(slots[0], rejected(ErrorCode::InvalidRecord));
        lane.take_settled(&mut Vec::new(), 1);
        assert!(block_on(poll_once(&mut capacity)).is_some());
    }
}
