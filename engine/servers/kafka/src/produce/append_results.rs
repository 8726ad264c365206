//! Collects the results of the batches of one Produce request.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use millrace_model::ErrorCode;
use millrace_model::batch::RecordFault;
use millrace_replication::Rejection;
use millrace_shard::lane::{LaneSlot, Outcome, Settle};
use millrace_shard::partition::BatchRejection;
use millrace_shard::trace::Trace;

use super::per_batch::PerBatch;

/// The result of appending one batch.
#[derive(Clone, Debug)]
pub(crate) struct AppendResult {
    pub code: ErrorCode,
    /// Offset of the first record, if it was stored.
    pub(crate) base_offset: u64,
    /// The broker's clock at the append.
    pub(crate) append_timestamp: i64,
    pub(crate) log_start: u64,
    /// The error message, if the batch was rejected.
    pub message: Option<String>,
    /// The records that caused the rejection. Empty if it concerns the whole batch or no particular
    /// record.
    pub(crate) records: Vec<RecordFault>,
    /// The batch's trace and the time it was stored; `None` if it was rejected before that.
    pub(crate) settled: Option<(Trace, Instant)>,
}

impl From<Rejection> for AppendResult {
    fn from(rejection: Rejection) -> Self {
        Self {
            code: rejection.code,
            base_offset: 0,
            append_timestamp: -1,
            log_start: 0,
            message: Some(rejection.message),
            records: Vec::new(),
            settled: None,
        }
    }
}

impl From<BatchRejection> for AppendResult {
    fn from(BatchRejection { rejection, records }: BatchRejection) -> Self {
        Self {
            records,
            ..rejection.into()
        }
    }
}

impl From<Outcome> for AppendResult {
    fn from(outcome: Outcome) -> Self {
        let ack = outcome.ack;
        Self {
            code: ack.error(),
            base_offset: ack.base_offset.0,
            append_timestamp: ack.append_timestamp.0,
            log_start: ack.log_start.0,
            message: None,
            records: Vec::new(),
            settled: Some((outcome.trace, outcome.due)),
        }
    }
}

/// Receives the results of batches, including rejections with their details.
pub(crate) trait ResultSink: Settle {
    /// Records the result of the batch at `slot`.
    fn set(&self, slot: LaneSlot, result: AppendResult);
}

/// The results of a request's batches, one slot per batch.
pub(crate) struct AppendResults {
    /// `None` once the results are taken.
    results: RefCell<Option<PerBatch<Option<AppendResult>>>>,
    missing: Cell<usize>,
    waiter: RefCell<Option<Waker>>,
    /// The last batch that was stored.
    last: Cell<Option<SlowestBatch>>,
}

/// The batch that a request waited for longest.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowestBatch {
    /// Its index in the request.
    pub(super) slot: LaneSlot,
    /// Its stage timings until it was stored.
    pub(super) trace: Trace,
    /// When it was stored.
    pub(super) stored_at: Instant,
}

impl AppendResults {
    pub(crate) fn new(count: usize) -> Self {
        Self {
            results: RefCell::new(Some(PerBatch::repeat(None, count))),
            missing: Cell::new(count),
            waiter: RefCell::new(None),
            last: Cell::new(None),
        }
    }

    /// Records that the batch at `slot` was rejected.
    pub(crate) fn reject(&self, slot: LaneSlot, rejection: Rejection) {
        self.set(slot, rejection.into());
    }

    /// Returns whether every batch has a result.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing.get() == 0
    }

    /// Returns `Ready` once every batch has a result. Only the last task that polled is woken.
    pub(crate) fn poll_complete(&self, cx: &Context<'_>) -> Poll<()> {
        if self.is_complete() {
            return Poll::Ready(());
        }
        match &mut *self.waiter.borrow_mut() {
            Some(waiter) => waiter.clone_from(cx.waker()),
            slot => *slot = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    /// Takes the results in request order; `None` where still pending. Later results are discarded.
    pub(super) fn take(&self) -> PerBatch<Option<AppendResult>> {
        self.waiter.take();
        self.results
            .take()
            .expect("the results are taken only once")
    }

    /// Returns the batch that was stored last, on any shard.
    pub(super) fn last(&self) -> Option<SlowestBatch> {
        self.last.get()
    }
}

impl ResultSink for AppendResults {
    fn set(&self, slot: LaneSlot, result: AppendResult) {
        if let Some((trace, stored_at)) = result.settled
            && self
                .last
                .get()
                .is_none_or(|last| last.stored_at <= stored_at)
        {
            self.last.set(Some(SlowestBatch {
                slot,
                trace,
                stored_at,
            }));
        }
        let at = usize::try_from(slot.0).expect("the batch index is small");
        if let Some(results) = &mut *self.results.borrow_mut() {
            let before = results[at].replace(result);
            assert!(before.is_none(), "each batch has only one result");
        }
        self.missing.set(self.missing.get() - 1);
        if self.is_complete()
            && let Some(waiter) = self.waiter.take()
        {
            waiter.wake();
        }
    }
}

impl Settle for AppendResults {
    fn settle(&self, slot: LaneSlot, outcome: Outcome) {
        self.set(slot, outcome.into());
    }
}
