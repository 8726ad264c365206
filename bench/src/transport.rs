//! A common interface to the native and Kafka protocols, for sending batches and receiving
//! acknowledgements and batches.

use std::ops::ControlFlow;

use bytes::Bytes;
use millrace_client::ReceivedFrame;
use millrace_model::{BatchError, Decompressor, ErrorCode, Frame, LogId, Offset, RecordBatch};

use crate::BenchError;
use crate::follow::{FollowingAcks, FollowingFrames, FollowingSender};
use crate::kafka::{FetchStream, ProduceAcks, ProduceSender};

/// Maximum decompressed size of a batch. It equals the largest frame, far above what the load
/// produces.
pub(crate) const BATCH_LIMIT: usize = 256 << 20;

/// The sending half of a producer of one partition.
pub(crate) enum BatchSender {
    /// A produce stream of the native protocol.
    Quic(FollowingSender),
    /// Produce requests of the Kafka protocol.
    Kafka(ProduceSender),
}

impl BatchSender {
    /// Sends a batch that is already in the transport's form.
    pub(crate) async fn send(&mut self, batch: Bytes) -> Result<(), BenchError> {
        match self {
            Self::Quic(sender) => Ok(sender.send(batch).await?),
            Self::Kafka(sender) => Ok(sender.send(batch).await?),
        }
    }

    /// Signals that no more batches follow. The acknowledgements end after the last batch.
    pub(crate) async fn finish(&mut self) {
        match self {
            Self::Quic(sender) => sender.finish().await,
            Self::Kafka(sender) => sender.finish(),
        }
    }
}

/// The acknowledgements of a producer, in the order of its batches.
pub(crate) enum Acknowledgements {
    /// From a native produce stream.
    Quic(FollowingAcks),
    /// From Kafka Produce responses.
    Kafka(ProduceAcks),
}

impl Acknowledgements {
    /// Returns the result of the next batch, or `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<ErrorCode>, BenchError> {
        match self {
            Self::Quic(acks) => Ok(acks.next().await?),
            Self::Kafka(acks) => Ok(acks.next().await?),
        }
    }
}

/// The batches of one partition, in order.
pub(crate) enum BatchReceiver {
    /// A consume stream of the native protocol.
    Quic(FollowingFrames),
    /// Sequential Fetch requests of the Kafka protocol.
    Kafka(FetchStream),
}

impl BatchReceiver {
    /// Returns the next batch, or `None` once the broker has ended the stream. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<ReceivedBatch>, BenchError> {
        match self {
            Self::Quic(frames) => {
                let (log, frame) = (frames.log(), frames.next().await?);
                Ok(frame.map(|frame| ReceivedBatch::Frame(log, frame)))
            }
            Self::Kafka(fetches) => Ok(Some(ReceivedBatch::Batch(fetches.next().await?))),
        }
    }
}

/// A batch received from the broker.
pub(crate) enum ReceivedBatch {
    /// A native frame.
    Frame(LogId, ReceivedFrame),
    /// A bare batch with its parsed header.
    Batch(crate::kafka::FetchedBatch),
}

impl ReceivedBatch {
    /// Returns the number of records.
    pub(crate) fn records(&self) -> u64 {
        u64::from(match self {
            Self::Frame(_, frame) => frame.header.record_count,
            Self::Batch(batch) => batch.header.record_count,
        })
    }

    /// Returns the offset after the last record.
    pub(crate) fn next_offset(&self) -> Offset {
        match self {
            Self::Frame(_, frame) => frame.header.next_offset(),
            Self::Batch(batch) => batch.next_offset(),
        }
    }

    /// Validates the batch and calls `read` with each record's value, until `read` breaks.
    pub(crate) fn values(
        self,
        scratch: &mut Decompressor,
        mut read: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), String> {
        let bytes;
        let batch = match self {
            Self::Frame(log, frame) => {
                bytes = frame.into_bytes();
                Frame::check_stored(&bytes, log.checksum_seed())
                    .map_err(|error| error.to_string())?
                    .batch()
            }
            Self::Batch(batch) => {
                bytes = batch.bytes;
                RecordBatch::check(&bytes).map_err(|error| error.to_string())?
            }
        };
        let reason = |error: BatchError| error.to_string();
        for record in batch.records(scratch, BATCH_LIMIT).map_err(reason)? {
            let value = record.map_err(reason)?.value.unwrap_or_default();
            if read(value).is_break() {
                break;
            }
        }
        Ok(())
    }
}
