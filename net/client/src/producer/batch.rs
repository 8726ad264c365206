//! A batch from its first record to its result, and its encoding as a frame.

use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use millrace_model::batch::BuildError;
use millrace_model::{BatchSpec, Compression, ErrorCode, FRAME_HEADER_LEN, LogId, ProducerStamp};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::record::{BatchPosition, BatchResult, Completion};
use super::spares::Builder;
use crate::ClientError;

/// A finished batch keeps the buffer of its frame up to this size. Allocating costs a small batch
/// as much as encoding it.
const MAX_KEPT_LEN: usize = 4 << 10;

/// A batch is boxed and reused, so that it stays in one place in the processor's cache while it
/// passes through the queues of its partition.
#[derive(Debug)]
pub(super) struct Batch {
    content: Content,
    /// The allocation of the frame, if it is short.
    buffer: BytesMut,
    /// The arrival time of the first record.
    pub(super) since: Instant,
    /// Set when the batch is closed, as is the deadline.
    pub(super) record_count: u32,
    /// Assigned on the first send and kept, so that the broker can detect duplicates.
    pub(super) stamp: Option<ProducerStamp>,
    /// Whether the connection broke after a send, so that the broker may have stored the batch.
    pub(super) may_be_stored: bool,
    pub(super) deadline: Instant,
    /// The last retriable error from the broker, reported if the delivery times out.
    pub(super) rejection: Option<ErrorCode>,
    /// The number of times the broker reported the batch as corrupt.
    pub(super) corruption_errors: u32,
    pub(super) completion: Completion,
    reservation: Option<Reservation>,
}

#[derive(Debug)]
enum Content {
    Records(Builder),
    Frame(Bytes, Option<ProducerStamp>),
    Finished,
}

/// A batch's share of the producer's buffer, released on drop.
#[derive(Debug)]
struct Reservation {
    buffer: Arc<Semaphore>,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.buffer.add_permits(self.bytes);
    }
}

impl Batch {
    /// Opens a batch, in the allocations of a finished one if there is a `spare`.
    pub(super) fn open(
        now: Instant,
        builder: Builder,
        mut spare: Option<Box<Self>>,
        completion: impl FnOnce(BatchResult) -> Completion,
    ) -> Box<Self> {
        let result = spare.as_mut().and_then(|it| it.completion.reusable());
        let buffer = spare.as_mut().map(|it| std::mem::take(&mut it.buffer));
        let batch = Self {
            content: Content::Records(builder),
            buffer: buffer.unwrap_or_default(),
            since: now,
            record_count: 0,
            stamp: None,
            may_be_stored: false,
            deadline: now,
            rejection: None,
            corruption_errors: 0,
            completion: completion(result.unwrap_or_default()),
            reservation: None,
        };
        match spare {
            Some(mut spare) => {
                *spare = batch;
                spare
            }
            None => Box::new(batch),
        }
    }

    /// # Panics
    /// If the batch has been encoded.
    pub(super) fn builder(&mut self) -> &mut Builder {
        match &mut self.content {
            Content::Records(builder) => builder,
            _ => unreachable!("a batch is encoded after it is closed"),
        }
    }

    /// Keeps the bytes of `permit` reserved in `buffer` until the batch is finished.
    pub(super) fn reserve(&mut self, buffer: &Arc<Semaphore>, permit: SemaphorePermit<'_>) {
        let reservation = self.reservation.get_or_insert_with(|| Reservation {
            buffer: Arc::clone(buffer),
            bytes: 0,
        });
        reservation.bytes += permit.num_permits();
        permit.forget();
    }

    pub(super) fn close(&mut self, deadline: Instant) {
        (self.record_count, self.deadline) = (self.builder().record_count(), deadline);
    }

    /// Sets the result, after releasing the buffer, so that a waiter finds that room free.
    pub(super) fn finish(&mut self, result: Result<BatchPosition, ClientError>) {
        (self.content, self.reservation) = (Content::Finished, None);
        self.completion.complete(result);
    }

    /// Returns whether the batch has been encoded, which binds it to one log.
    pub(super) fn is_encoded(&self) -> bool {
        matches!(self.content, Content::Frame(..))
    }

    /// Returns the frame with the current stamp. The first call compresses and also returns the
    /// builder for reuse; later calls patch the frame if the stamp has changed.
    pub(super) fn frame(
        &mut self,
        log: LogId,
        compression: Compression,
        level: Option<i32>,
    ) -> Result<(Bytes, Option<Builder>), BuildError> {
        let producer = self.stamp;
        match &mut self.content {
            Content::Records(builder) => {
                let spec = BatchSpec {
                    compression,
                    level,
                    producer,
                };
                let is_long = builder.len() > MAX_KEPT_LEN;
                let frame = builder.take_frame(log, &spec, &mut self.buffer)?;
                if is_long {
                    self.buffer = BytesMut::new();
                }
                let encoded = Content::Frame(frame.clone(), producer);
                match std::mem::replace(&mut self.content, encoded) {
                    Content::Records(builder) => Ok((frame, Some(builder))),
                    _ => unreachable!("the batch had its records"),
                }
            }
            Content::Frame(frame, stamp) => {
                if let Some(new_stamp) = producer
                    && *stamp != producer
                {
                    *frame = restamped(frame, new_stamp);
                    *stamp = producer;
                }
                Ok((frame.clone(), None))
            }
            Content::Finished => unreachable!("a finished batch is in no queue"),
        }
    }
}

/// Field offsets in a version 2 record batch.
const CRC_AT: usize = 17;
/// The CRC covers everything from the attributes on.
const ATTRIBUTES_AT: usize = 21;
const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
const BASE_SEQUENCE_AT: usize = 53;

/// Copies the frame with a new stamp and batch CRC. The frame header covers neither.
fn restamped(frame: &Bytes, stamp: ProducerStamp) -> Bytes {
    let mut bytes = BytesMut::from(&frame[..]);
    let batch_len = bytes[12..16].try_into().expect("a range of four bytes");
    let batch_len = u32::from_le_bytes(batch_len) as usize;
    let batch = &mut bytes[FRAME_HEADER_LEN..FRAME_HEADER_LEN + batch_len];
    batch[PRODUCER_ID_AT..PRODUCER_EPOCH_AT].copy_from_slice(&stamp.id.0.to_be_bytes());
    batch[PRODUCER_EPOCH_AT..BASE_SEQUENCE_AT].copy_from_slice(&stamp.epoch.0.to_be_bytes());
    batch[BASE_SEQUENCE_AT..BASE_SEQUENCE_AT + 4]
        .copy_from_slice(&stamp.base_sequence.0.to_be_bytes());
    let crc = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use millrace_model::{Frame, ProducerEpoch, ProducerId, Sequence, Timestamp};

    use super::*;

    fn batch() -> Box<Batch> {
        let mut builder = Builder::default();
        builder
            .append(None, Some(b"value"), [], Timestamp(7))
            .unwrap();
        Batch::open(Instant::now(), builder, None, Completion::detached)
    }

    fn stamp(id: i64, sequence: i32) -> ProducerStamp {
        let base_sequence = Sequence(sequence);
        ProducerStamp {
            id: ProducerId(id),
            epoch: ProducerEpoch(3),
            base_sequence,
        }
    }

    #[test]
    fn a_restamped_frame_equals_a_new_frame() {
        let log = LogId::default();
        let (mut patched, mut fresh) = (batch(), batch());
        patched.stamp = Some(stamp(1, 2));
        patched.frame(log, Compression::None, None).unwrap();
        patched.stamp = Some(stamp(77, 5));
        fresh.stamp = Some(stamp(77, 5));
        let patched = patched.frame(log, Compression::None, None).unwrap().0;
        let fresh = fresh.frame(log, Compression::None, None).unwrap().0;
        assert_eq!(patched, fresh);
        let frame = Frame::check_stored(&patched, log.checksum_seed()).unwrap();
        assert_eq!(frame.batch().producer(), Some(stamp(77, 5)));
    }
}
