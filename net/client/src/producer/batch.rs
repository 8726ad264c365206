//! A closed batch and its encoding as a frame.

use std::time::Instant;

use bytes::{Bytes, BytesMut};
use millrace_model::batch::BuildError;
use millrace_model::{
    BatchSpec, Compression, ErrorCode, FRAME_ALIGN, FRAME_HEADER_LEN, LogId, ProducerStamp,
};

use super::builders::Builder;
use super::inbox::{OpenBatch, Reservation};
use super::record::{BatchPosition, Completion};
use crate::ClientError;

/// Short frames share an allocation of this size, which each of them keeps alive.
const BUFFER_LEN: usize = 16 << 10;

/// A batch that is waiting to be sent or acknowledged.
#[derive(Debug)]
pub(super) struct Batch {
    content: Content,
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
}

impl Batch {
    pub(super) fn new(open: OpenBatch, deadline: Instant) -> Self {
        Self {
            record_count: open.builder.record_count(),
            content: Content::Records(open.builder),
            stamp: None,
            may_be_stored: false,
            deadline,
            rejection: None,
            corruption_errors: 0,
            completion: open.completion,
            reservation: open.reservation,
        }
    }

    /// Sets the result, after releasing the buffer, so that a waiter finds that room free.
    pub(super) fn finish(self, result: Result<BatchPosition, ClientError>) {
        drop(self.reservation);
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
        out: &mut BytesMut,
    ) -> Result<(Bytes, Option<Builder>), BuildError> {
        let producer = self.stamp;
        match &mut self.content {
            Content::Records(builder) => {
                let len = FRAME_HEADER_LEN + builder.len() + FRAME_ALIGN;
                if !out.try_reclaim(len) {
                    *out = BytesMut::with_capacity(len.max(BUFFER_LEN));
                }
                builder.build_frame(
                    log,
                    &BatchSpec {
                        compression,
                        level,
                        producer,
                    },
                    out,
                )?;
                let frame = out.split().freeze();
                let encoded = Content::Frame(frame.clone(), producer);
                match std::mem::replace(&mut self.content, encoded) {
                    Content::Records(builder) => Ok((frame, Some(builder))),
                    Content::Frame(..) => unreachable!("the batch had its records"),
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

    fn batch() -> Batch {
        let mut builder = Builder::default();
        builder
            .append(None, Some(b"value"), [], Timestamp(7))
            .unwrap();
        let open = OpenBatch {
            builder,
            completion: Completion::default(),
            reservation: None,
            since: Instant::now(),
        };
        Batch::new(open, Instant::now())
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
        patched
            .frame(log, Compression::None, None, &mut BytesMut::new())
            .unwrap();
        patched.stamp = Some(stamp(77, 5));
        fresh.stamp = Some(stamp(77, 5));
        let patched = patched
            .frame(log, Compression::None, None, &mut BytesMut::new())
            .unwrap()
            .0;
        let fresh = fresh
            .frame(log, Compression::None, None, &mut BytesMut::new())
            .unwrap()
            .0;
        assert_eq!(patched, fresh);
        let frame = Frame::check_stored(&patched, log.checksum_seed()).unwrap();
        assert_eq!(frame.batch().producer(), Some(stamp(77, 5)));
    }
}
