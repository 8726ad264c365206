//! Acquired records and the results of their acknowledgements.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::batch::{BatchError, BatchHeader, RecordBatch};
use millrace_model::{Decompressor, LogId, MAX_FRAME_LEN, Offset};
use millrace_wire::{AcknowledgeType, OffsetRange};
use tokio::sync::{mpsc, oneshot};

use super::acknowledgements::PendingAcknowledgement;
use super::session::Input;
use crate::consumer::record::decode_batch;
use crate::{ClientError, ConsumerRecord};

/// A record that is locked for this consumer. It may be moved to another task.
///
/// A record that is dropped without an acknowledgement is delivered again when its lock expires.
#[derive(Debug)]
pub struct QueueRecord {
    /// The topic.
    pub topic: Arc<str>,
    /// The record.
    pub record: ConsumerRecord,
    /// The number of this delivery, starting at 1.
    pub delivery_count: u16,
    acquisition: Arc<Acquisition>,
}

impl QueueRecord {
    /// Marks the record as processed. Once this is confirmed, it is never delivered again.
    pub fn accept(self) -> Acknowledgement {
        self.acknowledge(AcknowledgeType::Accept)
    }

    /// Returns the record for another delivery after the group's backoff. At the group's delivery
    /// limit, this rejects the record.
    pub fn release(self) -> Acknowledgement {
        self.acknowledge(AcknowledgeType::Release)
    }

    /// Marks the record as failed. It goes to the group's dead-letter topic, if there is one.
    pub fn reject(self) -> Acknowledgement {
        self.acknowledge(AcknowledgeType::Reject)
    }

    /// Restarts the record's lock.
    pub fn renew(&self) -> Acknowledgement {
        self.acknowledge(AcknowledgeType::Renew)
    }

    /// Returns how long a lock lasts, counted from the fetch or the latest renewal.
    #[must_use]
    pub fn lock_duration(&self) -> Duration {
        self.acquisition.lock_duration
    }

    /// Returns whether the record's first lock may still be valid.
    pub(super) fn is_locked(&self, now: Instant) -> bool {
        now < self.acquisition.received_at + self.lock_duration()
            && !self.acquisition.session.is_closed()
    }

    fn acknowledge(&self, kind: AcknowledgeType) -> Acknowledgement {
        let start = self.record.offset;
        self.acquisition.acknowledge(
            OffsetRange {
                start,
                end: start.plus(1),
            },
            kind,
        )
    }
}

/// A future for the broker's confirmation. The acknowledgement is sent even if this is dropped, and
/// those that are pending together share a request.
///
/// The error is `INVALID_RECORD_STATE` if the lock has expired, and a retriable one if the leader or
/// the connection was lost. After an error the record may be delivered again.
#[derive(Debug)]
pub struct Acknowledgement {
    result: oneshot::Receiver<Result<(), ClientError>>,
    broker: SocketAddr,
}

impl Future for Acknowledgement {
    type Output = Result<(), ClientError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = std::task::ready!(Pin::new(&mut self.result).poll(cx));
        Poll::Ready(result.unwrap_or_else(|_| {
            let reason = "the share session has ended, and the record may be delivered again";
            Err(ClientError::Disconnected {
                broker: self.broker,
                reason: reason.to_owned(),
            })
        }))
    }
}

/// The state shared by the records that one fetch acquired from a partition.
#[derive(Debug)]
pub(super) struct Acquisition {
    pub(super) session: mpsc::UnboundedSender<Input>,
    pub(super) broker: SocketAddr,
    pub(super) topic: Arc<str>,
    pub(super) log: LogId,
    pub(super) received_at: Instant,
    pub(super) lock_duration: Duration,
}

impl Acquisition {
    /// Decodes the acquired records, and acknowledges acquired offsets without a record as gaps.
    /// If a batch is corrupt, all ranges are released, so the delivery limit applies to it.
    pub(super) fn records(
        self: Arc<Self>,
        ranges: &[(OffsetRange, u16)],
        batches: Bytes,
        decompressor: &mut Decompressor,
    ) -> Result<Vec<QueueRecord>, ClientError> {
        let decoded = self
            .decode(ranges, batches, decompressor)
            .map_err(|error| {
                for (range, _) in ranges {
                    self.acknowledge(*range, AcknowledgeType::Release);
                }
                let position = ranges
                    .first()
                    .map_or(Offset::ZERO, |(range, _)| range.start);
                ClientError::Damaged {
                    log: self.log,
                    position,
                    reason: error.to_string(),
                }
            })?;
        let gap = |start, end| {
            if start < end {
                self.acknowledge(OffsetRange { start, end }, AcknowledgeType::Gap);
            }
        };
        let mut records = Vec::with_capacity(decoded.len());
        let mut decoded = decoded.into_iter().peekable();
        for &(range, delivery_count) in ranges {
            let mut next = range.start;
            while let Some(record) = decoded.next_if(|it| it.offset < range.end) {
                gap(next, record.offset);
                next = record.offset.plus(1);
                let (topic, acquisition) = (Arc::clone(&self.topic), Arc::clone(&self));
                records.push(QueueRecord {
                    topic,
                    record,
                    delivery_count,
                    acquisition,
                });
            }
            gap(next, range.end);
        }
        Ok(records)
    }

    fn decode(
        &self,
        ranges: &[(OffsetRange, u16)],
        mut batches: Bytes,
        decompressor: &mut Decompressor,
    ) -> Result<Vec<ConsumerRecord>, BatchError> {
        let is_acquired = |offset| {
            let at = ranges.partition_point(|(range, _)| range.end <= offset);
            ranges
                .get(at)
                .is_some_and(|(range, _)| range.start <= offset)
        };
        let mut records = Vec::new();
        while !batches.is_empty() {
            let bytes = batches.split_to(BatchHeader::parse(&batches)?.len.min(batches.len()));
            let batch = RecordBatch::check(&bytes)?;
            if !batch.header().attributes.is_control() {
                records.extend(decode_batch(
                    self.log,
                    &bytes,
                    &batch,
                    is_acquired,
                    decompressor,
                    MAX_FRAME_LEN,
                )?);
            }
        }
        Ok(records)
    }

    fn acknowledge(&self, offsets: OffsetRange, kind: AcknowledgeType) -> Acknowledgement {
        let (sender, result) = oneshot::channel();
        let pending = PendingAcknowledgement {
            log: self.log,
            offsets,
            kind,
            result: sender,
        };
        // If the session has ended, this drops the sender, which fails the result.
        let _ = self.session.send(Input::Acknowledge(pending));
        Acknowledgement {
            result,
            broker: self.broker,
        }
    }
}
