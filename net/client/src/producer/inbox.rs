//! A partition's record accumulator: the open batch and the closed batches.

use std::time::{Duration, Instant};

use millrace_model::{BatchBuilder, Header, PartitionId, Timestamp};
use tokio::sync::{SemaphorePermit, oneshot};

use super::batch::Batch;
use super::batch_list::BatchList;
use super::sender::Sender;
use super::{BorrowedRecord, Delivery};
use crate::channels::Route;
use crate::{ClientError, ErrorCode};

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
    /// The pump's place in its session, if it has one.
    pub(super) route: Option<Route>,
    limits: BatchLimits,
    open: Option<Box<Batch>>,
    closed: BatchList,
    /// Whether the open batch must be sent immediately.
    flush: bool,
    /// Whether the inbox accepts no more records.
    ended: bool,
    /// Whether the pump is gone.
    is_abandoned: bool,
    receipts: Vec<Receipt>,
}

/// The result of adding a record to the inbox.
pub(super) struct AppendOutcome {
    pub(super) delivery: Delivery,
    /// A batch was closed because it was full.
    pub(super) closed: bool,
    /// The record is the first of the open batch.
    pub(super) started: bool,
}

impl Inbox {
    pub(super) fn new(limits: BatchLimits) -> Self {
        Self {
            route: None,
            limits,
            open: None,
            closed: BatchList::default(),
            flush: false,
            ended: false,
            is_abandoned: false,
            receipts: Vec::new(),
        }
    }

    /// Adds a record to the open batch, or to a new one when it would grow too large.
    pub(super) fn add(
        &mut self,
        now: Instant,
        partition: PartitionId,
        record: &BorrowedRecord<'_>,
        timestamp: Timestamp,
        permit: SemaphorePermit<'_>,
        sender: &Sender,
    ) -> Result<AppendOutcome, ClientError> {
        if self.ended {
            return Err(ClientError::Closed);
        }
        let limit = self.limits.batch_bytes;
        let is_full = |open: &mut Box<Batch>| open.builder().len() + permit.num_permits() > limit;
        let mut closed = self.open.as_mut().is_some_and(is_full) && self.close();
        let started = self.open.is_none();
        self.flush &= !started;
        let batch = self.open.get_or_insert_with(|| sender.open_batch(now));
        let max_message_bytes = self.limits.max_message_bytes;
        if let Err(error) = append(batch.builder(), record, timestamp, max_message_bytes) {
            // Only a new batch can be too small for a record.
            self.open.take_if(|open| open.builder().is_empty());
            return Err(error);
        }
        let delivery = Delivery {
            result: batch.completion.batch_result(),
            index: batch.builder().record_count() - 1,
            partition,
            timestamp,
            waker: None,
        };
        batch.reserve(&sender.buffer, permit);
        closed |= batch.builder().len() >= limit && self.close();
        Ok(AppendOutcome {
            delivery,
            closed,
            started,
        })
    }

    /// Takes the next batch to send. The open batch is taken if nothing is in flight (`idle`), or
    /// if its linger time has passed and it could be sent now (`has_capacity`).
    pub(super) fn take(
        &mut self,
        now: Instant,
        idle: bool,
        has_capacity: bool,
    ) -> Option<Box<Batch>> {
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
            self.limits.linger.min(self.limits.delivery_timeout)
        } else {
            self.limits.delivery_timeout
        };
        since.checked_add(wait)
    }

    /// Returns whether there is an open batch, which is then due.
    pub(super) fn flush(&mut self) -> bool {
        self.flush = self.open.is_some();
        self.flush
    }

    /// Returns a channel that closes once the broker has read all current records. Used without
    /// acknowledgements, where deliveries complete earlier.
    pub(super) fn request_receipt(&mut self) -> oneshot::Receiver<()> {
        let (receipt, read) = oneshot::channel();
        if !self.is_abandoned {
            self.receipts.push(receipt);
        }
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

    /// Ends the inbox, and returns its contents, which fail when they are dropped.
    pub(super) fn abandon(&mut self) -> (BatchList, Vec<Receipt>) {
        (self.ended, self.is_abandoned) = (true, true);
        self.close();
        (std::mem::take(&mut self.closed), self.take_receipts())
    }

    /// Returns whether the inbox has ended and is empty.
    pub(super) fn is_done(&self) -> bool {
        self.ended && self.open.is_none() && self.closed.is_empty()
    }

    /// Closes the open batch, and returns whether there was one.
    fn close(&mut self) -> bool {
        let open = self.open.take();
        open.map(|batch| self.closed.push_back(batch)).is_some()
    }
}

fn append(
    builder: &mut BatchBuilder,
    record: &BorrowedRecord<'_>,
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
        .append(record.key, record.value, headers, timestamp)
        .map_err(|error| ClientError::rejected(ErrorCode::MessageTooLarge, error.to_string()))?;
    if fresh && builder.len() > max_message_bytes {
        let len = builder.len();
        builder.clear();
        return Err(too_large(len));
    }
    Ok(())
}
