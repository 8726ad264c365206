//! A partition's record accumulator: the open batch and the closed batches.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_model::{BatchBuilder, Header, PartitionId, Timestamp};
use tokio::sync::{Semaphore, oneshot};

use super::record::{BatchResult, Completion};
use super::writer::TransactionState;
use super::{Delivery, ProducerRecord};
use crate::{ClientError, ErrorCode};

/// A batch's share of the producer's buffer, released on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    pub(super) buffer: Arc<Semaphore>,
    pub(super) bytes: usize,
}

impl Reservation {
    fn merge(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.buffer.add_permits(self.bytes);
    }
}

/// The records accumulated for one batch.
#[derive(Debug)]
pub(super) struct OpenBatch {
    pub(super) builder: BatchBuilder,
    pub(super) completion: Completion,
    pub(super) reservation: Option<Reservation>,
    /// The arrival time of the first record.
    pub(super) since: Instant,
}

/// The limits at which a batch is closed.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchLimits {
    pub(super) batch_bytes: usize,
    pub(super) max_message_bytes: usize,
    pub(super) linger: Duration,
    pub(super) delivery_timeout: Duration,
}

/// A signal that is dropped once the broker has read everything sent before it.
pub(super) type Receipt = oneshot::Sender<()>;

/// The records of one partition that the pump has not taken yet.
#[derive(Debug)]
pub(super) struct Inbox {
    limits: BatchLimits,
    /// The transaction state, for a transactional producer.
    transaction: Option<Arc<TransactionState>>,
    open: Option<OpenBatch>,
    closed: VecDeque<OpenBatch>,
    /// The results of all started batches. Completed ones are removed from the front.
    pending_results: VecDeque<BatchResult>,
    /// Whether the open batch must be sent immediately.
    flush: bool,
    /// Whether the inbox accepts no more records.
    ended: bool,
    receipts: Vec<Receipt>,
    spare: Option<BatchBuilder>,
}

/// The result of adding a record to the inbox.
pub(super) struct AppendOutcome {
    pub(super) delivery: Delivery,
    /// A batch was closed because it was full.
    pub(super) closed: bool,
    /// Whether the pump must be woken.
    pub(super) wake: bool,
}

impl Inbox {
    pub(super) fn new(limits: BatchLimits, transaction: Option<Arc<TransactionState>>) -> Self {
        Self {
            limits,
            transaction,
            open: None,
            closed: VecDeque::new(),
            pending_results: VecDeque::new(),
            flush: false,
            ended: false,
            receipts: Vec::new(),
            spare: None,
        }
    }

    /// Adds a record to the open batch, or to a new one when it would grow too large.
    pub(super) fn add(
        &mut self,
        now: Instant,
        partition: PartitionId,
        record: &ProducerRecord,
        timestamp: Timestamp,
        reservation: Reservation,
    ) -> Result<AppendOutcome, ClientError> {
        if self.ended {
            return Err(ClientError::Closed);
        }
        let mut closed = false;
        if let Some(open) = &self.open
            && open.builder.len() + record.len_bound() > self.limits.batch_bytes
        {
            self.closed.extend(self.open.take());
            closed = true;
        }
        let wake = self.open.is_none();
        let mut batch = match self.open.take() {
            Some(open) => open,
            None => self.start(now),
        };
        let appended = append(
            &mut batch.builder,
            record,
            timestamp,
            self.limits.max_message_bytes,
        );
        if let Err(error) = appended {
            // Only a new batch can be too small for a record.
            self.open = (!batch.builder.is_empty()).then_some(batch);
            return Err(error);
        }
        let delivery = Delivery {
            result: batch.completion.batch_result(),
            index: batch.builder.record_count() - 1,
            partition,
            timestamp,
            waker: None,
        };
        match &mut batch.reservation {
            Some(existing) => existing.merge(reservation),
            None => batch.reservation = Some(reservation),
        }
        if batch.builder.len() >= self.limits.batch_bytes {
            self.closed.push_back(batch);
            closed = true;
        } else {
            self.open = Some(batch);
        }
        Ok(AppendOutcome {
            delivery,
            closed,
            wake: wake || closed,
        })
    }

    /// Takes the next batch to send. The open batch is taken if nothing is in flight (`idle`), or
    /// if its linger time has passed and it could be sent now (`has_capacity`).
    pub(super) fn take(
        &mut self,
        now: Instant,
        idle: bool,
        has_capacity: bool,
    ) -> Option<OpenBatch> {
        if let Some(closed) = self.closed.pop_front() {
            return Some(closed);
        }
        let since = self.open.as_ref()?.since;
        let waited = now.saturating_duration_since(since);
        let due = idle
            || self.flush
            || self.ended
            || (has_capacity && waited >= self.limits.linger)
            || waited >= self.limits.delivery_timeout;
        if due { self.open.take() } else { None }
    }

    /// Returns the time at which [`Inbox::take`] will close the open batch.
    pub(super) fn due_at(&self, has_capacity: bool) -> Option<Instant> {
        let since = self.open.as_ref()?.since;
        let wait = if has_capacity {
            self.limits.linger
        } else {
            self.limits.delivery_timeout
        };
        since.checked_add(wait)
    }

    /// Marks the open batch for sending and returns the results of the pending batches.
    pub(super) fn flush(&mut self) -> Vec<BatchResult> {
        self.flush = self.open.is_some();
        self.pending_results.iter().cloned().collect()
    }

    /// Returns a channel that closes once the broker has read all current records. Used without
    /// acknowledgements, where deliveries complete earlier.
    pub(super) fn request_receipt(&mut self) -> oneshot::Receiver<()> {
        let (receipt, read) = oneshot::channel();
        self.receipts.push(receipt);
        read
    }

    /// Takes the requested receipts. Call this after all earlier batches have been taken.
    pub(super) fn take_receipts(&mut self) -> Vec<Receipt> {
        std::mem::take(&mut self.receipts)
    }

    /// Returns whether the inbox accepts no more records.
    pub(super) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Rejects all further records.
    pub(super) fn end(&mut self) {
        self.ended = true;
    }

    /// Returns whether the inbox has ended and is empty.
    pub(super) fn is_done(&self) -> bool {
        self.ended && self.open.is_none() && self.closed.is_empty()
    }

    /// Keeps the builder of a sent batch, to reuse its buffers.
    pub(super) fn recycle(&mut self, builder: BatchBuilder) {
        self.spare = Some(builder);
    }

    fn start(&mut self, now: Instant) -> OpenBatch {
        self.flush = false;
        let completion = Completion::for_transaction(self.transaction.clone());
        while self
            .pending_results
            .pop_front_if(|result| result.is_complete())
            .is_some()
        {}
        self.pending_results.push_back(completion.batch_result());
        let mut builder = self.spare.take().unwrap_or_default();
        builder.set_in_transaction(self.transaction.is_some());
        OpenBatch {
            builder,
            completion,
            reservation: None,
            since: now,
        }
    }
}

fn append(
    builder: &mut BatchBuilder,
    record: &ProducerRecord,
    timestamp: Timestamp,
    max_message_bytes: usize,
) -> Result<(), ClientError> {
    let too_large = |len: usize| {
        let message =
            format!("the batch has {len} bytes, but max.message.bytes is {max_message_bytes}");
        ClientError::rejected(ErrorCode::MessageTooLarge, message)
    };
    let headers = record.headers.iter().map(|header| Header {
        key: &header.key,
        value: header.value.as_deref(),
    });
    let fresh = builder.is_empty();
    builder
        .append(
            record.key.as_deref(),
            record.value.as_deref(),
            headers,
            timestamp,
        )
        .map_err(|error| ClientError::rejected(ErrorCode::MessageTooLarge, error.to_string()))?;
    if fresh && builder.len() > max_message_bytes {
        let len = builder.len();
        builder.clear();
        return Err(too_large(len));
    }
    Ok(())
}
