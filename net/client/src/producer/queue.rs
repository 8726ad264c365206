//! A state machine, without I/O, for one partition's batches from closing to acknowledgement. It
//! handles ordering, sequence numbers, retries and expiry.
//!
//! A batch is first *waiting*, then *in flight* on the current stream. A batch
//! with a retriable error is set aside until all later batches have been answered; then all are
//! resent in order.
//!
//! **Invariant:** batches are sent in the order they were accepted, and resent batches keep their
//! sequence numbers as long as the broker may have stored any of them. New numbers, with a new
//! producer id, are assigned only when the outcome of every sent batch is known. This prevents
//! duplicates and reordering.
//!
//! Batches in a transaction are never renumbered. If one is lost, the others fail, because the
//! transaction can only be aborted. The next transaction has a new producer epoch and starts at
//! sequence 0.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::{
    Compression, ErrorCode, LogId, ProducerEpoch, ProducerId, ProducerStamp, Sequence, Timestamp,
};
use millrace_wire::{Ack, Acks, ProducerIdentity};

use super::batch::Batch;
use super::batch_list::BatchList;
use super::cause::StorageErrorReason;
use super::record::BatchPosition;
use super::spares::{Builder, Spares};
use super::writer::TransactionState;
use crate::ClientError;
use crate::prefetch::prefetch;

/// Delay before resending a batch after a retriable error. Kafka's `retry.backoff.ms`.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A batch fails after the broker has reported it as corrupt this many times. The transport detects
/// corruption in transit, so the batch must be corrupt in this process.
const MAX_CORRUPTION_ERRORS: u32 = 5;

/// Options for sending a partition's batches.
#[derive(Clone, Debug)]
pub(super) struct QueueOptions {
    pub(super) log: LogId,
    /// The topic name, for error messages.
    pub(super) topic: Arc<str>,
    pub(super) acks: Acks,
    pub(super) idempotent: bool,
    pub(super) compression: Compression,
    pub(super) compression_level: Option<i32>,
    pub(super) max_in_flight: usize,
    pub(super) delivery_timeout: Duration,
    /// The transaction state, for a transactional producer.
    pub(super) transaction: Option<Arc<TransactionState>>,
}

impl QueueOptions {
    /// Describes the partition for error messages.
    pub(super) fn name(&self) -> String {
        format!("partition {} of topic {}", self.log.partition, self.topic)
    }
}

/// The pump's next action.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Send this frame.
    Send(Bytes),
    /// Get a producer id, then call `next` again.
    InitProducerId,
    /// Wait for an event, or until this time.
    Wait(Option<Instant>),
}

/// One partition's closed batches and sequence state.
#[derive(Debug)]
pub(super) struct Queue {
    options: QueueOptions,
    waiting: BatchList,
    in_flight: BatchList,
    rejected: BatchList,
    identity: Option<(ProducerId, ProducerEpoch)>,
    next_sequence: Sequence,
    /// Whether a sequence number was used but not stored, so that the broker rejects later ones.
    gap: bool,
    not_before: Option<Instant>,
    /// The broker's explanation for its storage errors.
    reason: StorageErrorReason,
    /// Whether any batch was answered on the current stream.
    progress: bool,
    spare_builder: Option<Builder>,
    spare_batch: Option<Box<Batch>>,
}

impl Queue {
    pub(super) fn new(options: QueueOptions) -> Self {
        Self {
            options,
            waiting: BatchList::default(),
            in_flight: BatchList::default(),
            rejected: BatchList::default(),
            identity: None,
            next_sequence: Sequence(0),
            gap: false,
            not_before: None,
            reason: StorageErrorReason::default(),
            progress: false,
            spare_builder: None,
            spare_batch: None,
        }
    }

    /// Appends a batch to the queue.
    pub(super) fn accept(&mut self, mut batch: Box<Batch>) {
        batch.close(batch.since + self.options.delivery_timeout);
        self.waiting.push_back(batch);
    }

    /// Returns the next action. A returned frame is considered sent.
    pub(super) fn next(&mut self, now: Instant) -> Next {
        if let Some(transaction) = &self.options.transaction {
            if self.gap {
                self.fail(&ClientError::Broker {
                    code: ErrorCode::TransactionAbortable,
                    message: "an earlier batch was lost, so the transaction must be aborted"
                        .to_owned(),
                });
                return Next::Wait(None);
            }
            let ProducerIdentity { id, epoch } = transaction.producer();
            if self.identity != Some((id, epoch)) {
                self.set_producer_id(id, epoch);
            }
        }
        if !self.rejected.is_empty() {
            if !self.in_flight.is_empty() {
                return Next::Wait(None);
            }
            self.rejected.append(&mut self.waiting);
            std::mem::swap(&mut self.rejected, &mut self.waiting);
        }
        if let Some(at) = self.not_before.filter(|at| *at > now) {
            return Next::Wait(Some(at));
        }
        if self.gap && !self.reset_sequences() {
            return Next::Wait(None);
        }
        if self.in_flight.len() >= self.options.max_in_flight {
            return Next::Wait(None);
        }
        self.send_front()
    }

    /// Resets the sequence numbers once the outcome of every sent batch is known. Returns false if
    /// acknowledgements must be awaited first.
    fn reset_sequences(&mut self) -> bool {
        if self.waiting.iter().any(|batch| batch.may_be_stored) {
            return true;
        }
        if !self.in_flight.is_empty() {
            return false;
        }
        self.waiting.iter_mut().for_each(|batch| batch.stamp = None);
        self.identity = None;
        self.gap = false;
        true
    }

    fn send_front(&mut self) -> Next {
        loop {
            let Some(mut batch) = self.waiting.pop_front() else {
                return Next::Wait(None);
            };
            if self.options.idempotent && batch.stamp.is_none() {
                let Some((id, epoch)) = self.identity else {
                    self.waiting.push_front(batch);
                    return Next::InitProducerId;
                };
                let base_sequence = self.next_sequence;
                batch.stamp = Some(ProducerStamp {
                    id,
                    epoch,
                    base_sequence,
                });
                self.next_sequence = base_sequence.plus(batch.record_count);
            }
            let QueueOptions {
                log,
                compression,
                compression_level,
                ..
            } = self.options;
            match batch.frame(log, compression, compression_level) {
                Ok((frame, builder)) => {
                    self.spare_builder = builder.or(self.spare_builder.take());
                    self.in_flight.push_back(batch);
                    return Next::Send(frame);
                }
                Err(error) => {
                    self.gap |= batch.stamp.is_some();
                    let rejection =
                        ClientError::rejected(ErrorCode::InvalidRecord, error.to_string());
                    batch.finish(Err(rejection));
                    if self.gap && !self.reset_sequences() {
                        return Next::Wait(None);
                    }
                }
            }
        }
    }

    /// Sets a new producer id and restarts the sequence at 0.
    pub(super) fn set_producer_id(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        self.identity = Some((id, epoch));
        self.next_sequence = Sequence(0);
    }

    /// Records that the frame last returned by [`Queue::next`] has been passed to the transport.
    /// Without acknowledgements, this completes the batch.
    pub(super) fn record_written(&mut self) {
        if self.options.acks == Acks::None {
            let stored = BatchPosition {
                base_offset: None,
                append_timestamp: Timestamp::NONE,
            };
            while let Some(mut batch) = self.in_flight.pop_front() {
                batch.finish(Ok(stored));
                self.spare_batch = Some(batch);
            }
            self.progress = true;
        }
    }

    /// Handles the acknowledgement of the oldest batch in flight.
    pub(super) fn handle_ack(&mut self, now: Instant, ack: &Ack) -> Result<(), ClientError> {
        let Some(mut batch) = self.in_flight.pop_front() else {
            let message = "received an acknowledgement with no frame in flight".to_owned();
            return Err(ClientError::Protocol(message));
        };
        self.progress = true;
        let append_timestamp = ack.append_timestamp;
        let stamped = batch.stamp.is_some();
        match ack.error() {
            ErrorCode::None => {
                let base_offset = Some(ack.base_offset);
                batch.finish(Ok(BatchPosition {
                    base_offset,
                    append_timestamp,
                }));
                self.spare_batch = Some(batch);
            }
            // The batch is stored, but is older than the five that the broker remembers.
            ErrorCode::DuplicateSequenceNumber if stamped => {
                batch.finish(Ok(BatchPosition {
                    base_offset: None,
                    append_timestamp,
                }));
            }
            // In a transaction, a sequence error is expected after a batch that will be resent, and
            // fatal otherwise.
            code if stamped
                && is_sequence_error(code)
                && (self.options.transaction.is_none() || !self.rejected.is_empty()) =>
            {
                self.handle_sequence_error(now, batch, code)
            }
            // Resend to the new leader as soon as it is found.
            code @ ErrorCode::NotLeaderOrFollower => {
                batch.rejection = Some(code);
                self.rejected.push_back(batch);
            }
            code if code.is_retriable() => {
                batch.rejection = Some(code);
                match code == ErrorCode::CorruptMessage && exceeds_corruption_limit(&mut batch) {
                    true => self.fail_batch(self.corruption_error(), &mut batch),
                    false => self.schedule_retry(now, batch),
                }
            }
            code => {
                self.gap |= stamped;
                let mut message =
                    format!("the broker rejected a batch for {}", self.options.name());
                if code == ErrorCode::InvalidRecord {
                    message.push_str("; if the topic is compacted, each record needs a key, and a delay must be within delivery.delay.max.ms");
                }
                batch.finish(Err(ClientError::Broker { code, message }));
            }
        }
        Ok(())
    }

    fn corruption_error(&self) -> ClientError {
        ClientError::Broker {
            code: ErrorCode::CorruptMessage,
            message: format!(
                "a batch for {} arrived corrupt at the broker in all {MAX_CORRUPTION_ERRORS} attempts: the memory of this \
                 machine may be faulty",
                self.options.name()
            ),
        }
    }

    /// Returns the broker's explanation for `KAFKA_STORAGE_ERROR`, if known.
    pub(super) fn reason(&self) -> &StorageErrorReason {
        &self.reason
    }

    /// Handles a sequence error. It is expected after a batch that will be resent. Otherwise the
    /// broker has lost acknowledged state, through retention or a power failure with
    /// `write.caching`.
    fn handle_sequence_error(&mut self, now: Instant, mut batch: Box<Batch>, code: ErrorCode) {
        if self.rejected.is_empty() && !self.gap {
            tracing::warn!(log = %self.options.log, %code, "the broker has no state for this producer");
        }
        self.gap |= self.rejected.is_empty();
        batch.may_be_stored = false;
        batch.rejection = None;
        self.schedule_retry(now, batch);
    }

    /// Sets a batch aside for a retry. It keeps its sequence numbers, because a retriable error
    /// does not show whether an earlier attempt was stored.
    fn schedule_retry(&mut self, now: Instant, batch: Box<Batch>) {
        self.not_before = Some(now + RETRY_BACKOFF);
        self.rejected.push_back(batch);
    }

    /// Requeues all unacknowledged batches after the stream broke. If the stream made no progress
    /// and `error` is not retriable, the first batch fails.
    pub(super) fn stream_broken(&mut self, now: Instant, error: &ClientError) {
        self.in_flight
            .iter_mut()
            .for_each(|batch| batch.may_be_stored = true);
        self.rejected.append(&mut self.in_flight);
        self.rejected.append(&mut self.waiting);
        std::mem::swap(&mut self.rejected, &mut self.waiting);
        if !std::mem::take(&mut self.progress) {
            self.not_before = Some(now + RETRY_BACKOFF);
            let is_corruption = error.code() == ErrorCode::CorruptMessage;
            let Some(mut batch) = self.waiting.pop_front() else {
                return;
            };
            if is_corruption && exceeds_corruption_limit(&mut batch) {
                self.fail_batch(self.corruption_error(), &mut batch);
            } else if error.is_retriable() {
                self.waiting.push_front(batch);
            } else {
                self.fail_batch(error.clone(), &mut batch);
            }
        }
    }

    /// Fails all batches that are not in flight.
    pub(super) fn fail(&mut self, error: &ClientError) {
        while let Some(mut batch) = self
            .rejected
            .pop_front()
            .or_else(|| self.waiting.pop_front())
        {
            self.fail_batch(error.clone(), &mut batch);
        }
    }

    /// Continues in the log of a recreated topic, while no stream is open. Batches that were sent to
    /// the previous log fail with `error`.
    pub(super) fn switch_log(&mut self, log: LogId, error: &ClientError) {
        let options = QueueOptions {
            log,
            ..self.options.clone()
        };
        let mut previous = std::mem::replace(self, Self::new(options));
        let mut batches = std::mem::take(&mut previous.waiting);
        while let Some(batch) = batches.pop_front() {
            match batch.is_encoded() {
                true => previous.waiting.push_back(batch),
                false => self.waiting.push_back(batch),
            }
        }
        previous.fail(error);
    }

    /// Fails batches whose delivery timeout has passed. Batches in flight stay in the queue because
    /// their acknowledgements will still arrive.
    pub(super) fn expire(&mut self, now: Instant) {
        let lists = [&self.in_flight, &self.rejected, &self.waiting];
        let has_expired = |list: &&BatchList| list.front().is_some_and(|it| it.deadline <= now);
        if !lists.iter().any(has_expired) {
            return;
        }
        let after = self.options.delivery_timeout;
        let error = ClientError::TimedOut {
            what: "the delivery",
            after,
        };
        for batch in self.in_flight.iter_mut().filter(|it| it.deadline <= now) {
            batch.completion.complete(Err(error.clone()));
        }
        while let Some(mut batch) = self.rejected.pop_front_if(|batch| batch.deadline <= now) {
            self.fail_batch(self.expiry_error(&batch, &error), &mut batch);
        }
        while let Some(mut batch) = self.waiting.pop_front_if(|batch| batch.deadline <= now) {
            self.fail_batch(self.expiry_error(&batch, &error), &mut batch);
        }
    }

    /// Returns the error for an expired batch: the broker's last error if the batch is known not to
    /// be stored, otherwise the timeout.
    fn expiry_error(&self, batch: &Batch, timed_out: &ClientError) -> ClientError {
        match batch.rejection {
            Some(code) if !batch.may_be_stored => {
                let reason = self.reason.cached_reason();
                let reason = reason.filter(|_| code == ErrorCode::KafkaStorageError);
                let message = format!(
                    "the broker repeatedly rejected a batch for {} for {:?}{}",
                    self.options.name(),
                    self.options.delivery_timeout,
                    reason.map_or_else(String::new, |reason| format!(": {reason}"))
                );
                ClientError::Broker { code, message }
            }
            _ => timed_out.clone(),
        }
    }

    fn fail_batch(&mut self, error: ClientError, batch: &mut Batch) {
        self.gap |= batch.stamp.is_some();
        batch.finish(Err(error));
    }

    /// Returns the next time at which [`Queue::expire`] has work to do.
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let first = [self.rejected.front(), self.waiting.front()]
            .into_iter()
            .flatten();
        let in_flight = self.in_flight.iter().find(|batch| batch.deadline > now);
        first.chain(in_flight).map(|batch| batch.deadline).min()
    }

    /// Moves the allocations that the queue no longer needs to `spares`.
    pub(super) fn return_spares(&mut self, spares: &mut Spares) {
        spares.builders.extend(self.spare_builder.take());
        spares.batches.extend(self.spare_batch.take());
    }

    /// Starts loading the batch that the next acknowledgement refers to.
    pub(super) fn prefetch_oldest(&self) {
        self.in_flight.front().into_iter().for_each(prefetch);
    }

    /// Starts loading that batch's result. Call this once the batch has arrived.
    pub(super) fn prefetch_oldest_result(&self) {
        self.in_flight
            .front()
            .inspect(|it| it.completion.prefetch());
    }

    pub(super) fn options(&self) -> &QueueOptions {
        &self.options
    }

    /// Returns whether any batch waits to be sent.
    pub(super) fn has_unsent(&self) -> bool {
        !self.waiting.is_empty() || !self.rejected.is_empty()
    }

    /// Returns whether the queue is empty.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty() && self.rejected.is_empty()
    }

    /// Returns whether another batch would be sent immediately.
    pub(super) fn has_capacity(&self) -> bool {
        self.waiting.is_empty()
            && self.rejected.is_empty()
            && self.in_flight.len() < self.options.max_in_flight
    }
}

/// Counts a corruption error and returns whether the batch has reached the limit.
fn exceeds_corruption_limit(batch: &mut Batch) -> bool {
    batch.corruption_errors += 1;
    batch.corruption_errors >= MAX_CORRUPTION_ERRORS
}

/// Returns whether `code` rejects the sequence number, which means the batch was not stored.
pub(super) fn is_sequence_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::OutOfOrderSequenceNumber
            | ErrorCode::UnknownProducerId
            | ErrorCode::InvalidProducerEpoch
    )
}
