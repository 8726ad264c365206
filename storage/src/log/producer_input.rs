//! A producer's input, before it is copied into the append buffer.

use crate::producers::Guard;
use bytes::Bytes;
use millrace_model::{
    FRAME_HEADER_LEN, ProduceError, ProduceLimits, ProducedFrame, Timestamp, Transactions,
    frame_len_for,
};

/// A producer's input, in the chunks received from the network.
#[derive(Clone, Copy)]
pub(crate) enum ProducerInput<'a> {
    /// A whole frame: header, batch, padding.
    Frame(&'a [Bytes]),
    /// A bare record batch. Its frame is built around it in the append buffer.
    Batch(&'a [Bytes]),
}

/// Whether the batch may be transactional.
#[derive(Clone, Copy)]
pub(crate) enum TransactionMode {
    /// Transactional batches are rejected.
    Plain,
    /// Transactional batches are accepted. One that opens a transaction needs the guard used for
    /// verification with the coordinator.
    InTransaction(Option<Guard>),
}

impl TransactionMode {
    pub(crate) const fn guard(self) -> Option<Guard> {
        match self {
            Self::Plain => None,
            Self::InTransaction(guard) => guard,
        }
    }

    const fn transactions(self) -> Transactions {
        match self {
            Self::Plain => Transactions::Rejected,
            Self::InTransaction(_) => Transactions::Accepted,
        }
    }
}

impl ProducerInput<'_> {
    /// Returns the frame's size. A frame above [`MAX_FRAME_LEN`](millrace_model::MAX_FRAME_LEN) is
    /// never accepted.
    pub(crate) fn frame_len(self) -> usize {
        match self {
            Self::Frame(chunks) => len_of(chunks),
            Self::Batch(chunks) => frame_len_for(len_of(chunks)).unwrap_or(usize::MAX),
        }
    }

    /// Copies the input into `buffer`, which must have the frame's length, and validates it there.
    pub(crate) fn check<'r>(
        self,
        buffer: &'r mut [u8],
        seed: u32,
        limits: &ProduceLimits,
        now: Timestamp,
        mode: TransactionMode,
    ) -> Result<ProducedFrame<'r>, ProduceError> {
        let mode = mode.transactions();
        match self {
            Self::Frame(chunks) => {
                gather(buffer, chunks);
                ProducedFrame::check_with(buffer, seed, limits, now, mode)
            }
            Self::Batch(chunks) => {
                let batch_len = gather(&mut buffer[FRAME_HEADER_LEN..], chunks);
                ProducedFrame::check_batch_with(buffer, batch_len, seed, limits, now, mode)
            }
        }
    }
}

/// Returns the total size of the chunks.
fn len_of(chunks: &[Bytes]) -> usize {
    chunks.iter().map(Bytes::len).sum()
}

/// Copies the chunks into `buffer`, which must be large enough, and returns their total size.
fn gather(buffer: &mut [u8], chunks: &[Bytes]) -> usize {
    let mut at = 0;
    for chunk in chunks {
        buffer[at..at + chunk.len()].copy_from_slice(chunk);
        at += chunk.len();
    }
    at
}
