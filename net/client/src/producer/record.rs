//! Producer records and their delivery results.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use millrace_model::delay_headers::{DELIVER_AFTER, DELIVER_AT};
use millrace_model::{Offset, PartitionId, Timestamp};

use super::flushes::Incomplete;
use super::writer::TransactionState;
use crate::prefetch::prefetch;
use crate::{ClientError, RecordHeader};

/// Maximum size of a record's fixed fields: attributes, a 10-byte timestamp, and five lengths and
/// counts of 5 bytes each.
const RECORD_OVERHEAD: usize = 36;

/// Maximum size of a header's two length fields.
const HEADER_OVERHEAD: usize = 10;

/// A record to send.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ProducerRecord {
    /// The partition; `None` lets the partitioner choose.
    pub partition: Option<PartitionId>,
    /// The key, or `None` for null.
    pub key: Option<Bytes>,
    /// The value, or `None` for null.
    pub value: Option<Bytes>,
    /// The headers, in order. A key may occur more than once.
    pub headers: Vec<RecordHeader>,
    /// The create time; `None` uses the time of `send`.
    pub timestamp: Option<Timestamp>,
}

impl ProducerRecord {
    /// Creates a record with only a value.
    #[must_use]
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self {
            value: Some(value.into()),
            ..Self::default()
        }
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(self, key: impl Into<Bytes>) -> Self {
        Self {
            key: Some(key.into()),
            ..self
        }
    }

    /// Appends a header.
    #[must_use]
    pub fn with_header(mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.headers.push(RecordHeader {
            key: key.into(),
            value: Some(value.into()),
        });
        self
    }

    /// Sets the create time.
    #[must_use]
    pub fn with_timestamp(self, timestamp: Timestamp) -> Self {
        Self {
            timestamp: Some(timestamp),
            ..self
        }
    }

    /// Sets the partition.
    #[must_use]
    pub fn to_partition(self, partition: PartitionId) -> Self {
        Self {
            partition: Some(partition),
            ..self
        }
    }

    /// Hides the record from consumers until this time, by the leader's clock. It replaces an
    /// earlier delay.
    ///
    /// The topic must have been created with `delivery.delay.max.ms`; otherwise `send` fails with
    /// `INVALID_RECORD`. A longer delay than that fails the record's whole batch. On such a topic,
    /// [`RecordMetadata::offset`] is not the offset that consumers see.
    #[must_use]
    pub fn deliver_at(self, time: SystemTime) -> Self {
        self.with_delay(
            DELIVER_AT,
            time.duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default(),
        )
    }

    /// Like [`ProducerRecord::deliver_at`], counted from the time when the leader stores the record.
    #[must_use]
    pub fn deliver_after(self, delay: Duration) -> Self {
        self.with_delay(DELIVER_AFTER, delay)
    }

    fn with_delay(mut self, header: &'static str, time: Duration) -> Self {
        self.headers.retain(|header| !is_delay(header));
        // Rounding up keeps the record from being early.
        self.with_header(header, time.as_nanos().div_ceil(1_000_000).to_string())
    }

    pub(super) fn borrowed(&self) -> BorrowedRecord<'_> {
        BorrowedRecord {
            partition: self.partition,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &self.headers,
            timestamp: self.timestamp,
        }
    }
}

/// A [`ProducerRecord`] whose contents stay in the application's buffers, for
/// [`Producer::send_borrowed`](super::Producer::send_borrowed).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct BorrowedRecord<'a> {
    /// The partition; `None` lets the partitioner choose.
    pub partition: Option<PartitionId>,
    /// The key, or `None` for null.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for null.
    pub value: Option<&'a [u8]>,
    /// The headers, in order.
    pub headers: &'a [RecordHeader],
    /// The create time; `None` uses the time of the call.
    pub timestamp: Option<Timestamp>,
}

impl From<BorrowedRecord<'_>> for ProducerRecord {
    fn from(record: BorrowedRecord<'_>) -> Self {
        Self {
            partition: record.partition,
            key: record.key.map(Bytes::copy_from_slice),
            value: record.value.map(Bytes::copy_from_slice),
            headers: record.headers.to_vec(),
            timestamp: record.timestamp,
        }
    }
}

impl BorrowedRecord<'_> {
    pub(super) fn is_delayed(&self) -> bool {
        self.headers.iter().any(is_delay)
    }

    /// Returns an upper bound on the record's encoded size.
    pub(super) fn len_bound(&self) -> usize {
        let bytes = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let header = |header: &RecordHeader| {
            HEADER_OVERHEAD + header.key.len() + bytes(header.value.as_deref())
        };
        let headers = self.headers.iter().map(header).sum::<usize>();
        RECORD_OVERHEAD + bytes(self.key) + bytes(self.value) + headers
    }
}

fn is_delay(header: &RecordHeader) -> bool {
    header.key == DELIVER_AT || header.key == DELIVER_AFTER
}

/// The position and timestamps of a stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The partition.
    pub partition: PartitionId,
    /// The offset. `None` with `Acks::None`, and for a resent duplicate that is older than the five
    /// batches the broker remembers per producer.
    pub offset: Option<Offset>,
    /// The create time.
    pub timestamp: Timestamp,
    /// The broker's log append time, or [`Timestamp::NONE`].
    pub append_timestamp: Timestamp,
}

/// The position of a stored batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchPosition {
    pub(super) base_offset: Option<Offset>,
    pub(super) append_timestamp: Timestamp,
}

/// A future for the result of a sent record. Dropping it does not cancel the record.
#[derive(Debug)]
pub struct Delivery {
    pub(super) result: BatchResult,
    /// The record's index in its batch.
    pub(super) index: u32,
    pub(super) partition: PartitionId,
    pub(super) timestamp: Timestamp,
    /// The index of this delivery's waker in the batch's list of wakers.
    pub(super) waker: Option<usize>,
}

impl Delivery {
    /// Returns whether the record is the first of its batch. Any other record succeeds or fails
    /// together with the producer's previous record for the same partition, so a single task that
    /// sends many records needs to await only the first of each batch.
    #[must_use]
    pub fn starts_batch(&self) -> bool {
        self.index == 0
    }
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, ClientError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let stored = std::task::ready!(this.result.poll(&mut this.waker, cx));
        Poll::Ready(stored.map(|stored| {
            RecordMetadata {
                partition: this.partition,
                offset: stored
                    .base_offset
                    .map(|base| base.plus(u64::from(this.index))),
                timestamp: this.timestamp,
                append_timestamp: stored.append_timestamp,
            }
        }))
    }
}

/// The result of a batch, which any number of tasks may await.
#[derive(Clone, Debug, Default)]
pub(super) struct BatchResult(Arc<Mutex<BatchResultState>>);

#[derive(Debug, Default)]
struct BatchResultState {
    result: Option<Result<BatchPosition, ClientError>>,
    /// The first waker, which needs no allocation, and the others.
    first_waker: Option<Waker>,
    wakers: Vec<Waker>,
}

impl BatchResult {
    fn lock(&self) -> MutexGuard<'_, BatchResultState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn poll(
        &self,
        slot: &mut Option<usize>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<BatchPosition, ClientError>> {
        let mut state = self.lock();
        if let Some(result) = &state.result {
            return Poll::Ready(result.clone());
        }
        match *slot {
            Some(0) | None if slot.is_some() || state.first_waker.is_none() => {
                (*slot, state.first_waker) = (Some(0), Some(cx.waker().clone()));
            }
            Some(at) => state.wakers[at - 1].clone_from(cx.waker()),
            None => {
                state.wakers.push(cx.waker().clone());
                *slot = Some(state.wakers.len());
            }
        }
        Poll::Pending
    }

    /// Returns the allocation for another batch, if no delivery refers to it.
    fn reusable(&mut self) -> Option<Self> {
        Arc::get_mut(&mut self.0)?.get_mut().ok()?.result = None;
        Some(self.clone())
    }

    fn complete(&self, result: Result<BatchPosition, ClientError>) {
        let wakers = {
            let mut state = self.lock();
            state.result = Some(result);
            let others = std::mem::take(&mut state.wakers);
            state.first_waker.take().into_iter().chain(others)
        };
        wakers.for_each(Waker::wake);
    }
}

/// The handle that sets a batch's result. Dropping it first fails the batch with `Closed`.
#[derive(Debug)]
pub(super) struct Completion {
    result: BatchResult,
    /// Present until the result is set.
    incomplete: Option<Incomplete>,
    /// The transaction that cannot commit without this batch.
    transaction: Option<Arc<TransactionState>>,
}

impl Completion {
    pub(super) fn new(
        result: BatchResult,
        incomplete: Incomplete,
        transaction: Option<Arc<TransactionState>>,
    ) -> Self {
        Self {
            result,
            incomplete: Some(incomplete),
            transaction,
        }
    }

    /// Creates a completion that belongs to no producer.
    #[cfg(test)]
    pub(super) fn detached(result: BatchResult) -> Self {
        let flushes = Arc::<super::flushes::Flushes>::default();
        Self::new(result, flushes.start_batch(), None)
    }

    /// Sets the result. Only the first call takes effect.
    pub(super) fn complete(&mut self, result: Result<BatchPosition, ClientError>) {
        // A flush continues only after the result is visible.
        let Some(_incomplete) = self.incomplete.take() else {
            return;
        };
        // Fail the transaction before any waiter sees the result.
        if let (Some(transaction), Err(error)) = (&self.transaction, &result) {
            transaction.fail(error.clone());
        }
        self.result.complete(result);
    }

    /// Returns an empty result in the allocation of this one, which must have been set.
    pub(super) fn reusable(&mut self) -> Option<BatchResult> {
        assert!(self.incomplete.is_none(), "a spare batch is finished");
        self.result.reusable()
    }

    /// Starts loading the result, which has an allocation of its own.
    pub(super) fn prefetch(&self) {
        prefetch(&*self.result.0);
    }

    pub(super) fn batch_result(&self) -> BatchResult {
        self.result.clone()
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        self.complete(Err(ClientError::Closed));
    }
}
