//! The checkers' parser for stored frames, independent of the product's. It uses the layouts of the
//! frame header (`storage/FORMAT.md`) and of Kafka's v2 record batch.

use millrace_model::LogId;

use super::trace::{Violation, ensure};

/// The size of a frame header in bytes.
const HEADER: usize = 64;

/// From the magic byte on, a stored batch is identical to what the producer sent. The base offset,
/// length and leader epoch come before it.
const FIXED_FROM: usize = 16;

/// One frame from the result of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawFrame<'a> {
    /// Offset of the first record.
    pub(super) base: u64,
    /// Offset after the last record.
    pub(super) next: u64,
    /// Epoch of the leader that appended it.
    pub(super) epoch: u32,
    /// The record batch.
    pub(super) batch: &'a [u8],
    /// Size of the whole frame in bytes.
    pub(super) len: usize,
}

impl<'a> RawFrame<'a> {
    /// Parses and validates the frame at the start of `bytes` for the log `id`.
    pub(super) fn read(bytes: &'a [u8], id: LogId) -> Result<Self, Violation> {
        ensure!(bytes.len() >= HEADER, "no frame in {} bytes", bytes.len());
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        ensure!(
            &bytes[..4] == b"MRF1",
            "no frame where one must be: {:?}",
            &bytes[..16]
        );
        let sum = crc32c::crc32c_append(seed(id), &bytes[8..HEADER]);
        ensure!(u32_at(4) == sum, "a frame header has a checksum mismatch");
        let (len, batch_len) = (u32_at(8) as usize, u32_at(12) as usize);
        ensure!(
            len <= bytes.len(),
            "a frame of {len} bytes in {}",
            bytes.len()
        );
        ensure!(
            len == (HEADER + batch_len).next_multiple_of(16),
            "a frame of {len} bytes for a batch of {batch_len}"
        );
        ensure!(
            bytes[HEADER + batch_len..len].iter().all(|byte| *byte == 0),
            "the padding of a frame is not zero"
        );
        let base = u64_at(16);
        let frame = Self {
            base,
            next: base + u64::from(u32_at(24)) + 1,
            epoch: u32_at(32),
            batch: &bytes[HEADER..HEADER + batch_len],
            len,
        };
        frame.check_batch()?;
        Ok(frame)
    }

    /// Whether this is the batch that the producer sent.
    pub(super) fn matches_batch(&self, sent: &[u8]) -> bool {
        self.batch.len() == sent.len() && self.batch[FIXED_FROM..] == sent[FIXED_FROM..]
    }

    fn check_batch(&self) -> Result<(), Violation> {
        let batch = self.batch;
        ensure!(batch.len() >= 61, "a batch of {} bytes", batch.len());
        let base = u64::from_be_bytes(batch[..8].try_into().expect("8 bytes"));
        let epoch = u32::from_be_bytes(batch[12..16].try_into().expect("4 bytes"));
        ensure!(
            base == self.base,
            "frame at {} holds a batch at {base}",
            self.base
        );
        ensure!(
            epoch == self.epoch,
            "frame of epoch {} holds a batch of {epoch}",
            self.epoch
        );
        Ok(())
    }
}

/// Returns the record batch inside a produced frame.
pub(super) fn batch_of(frame: &[u8]) -> &[u8] {
    let len = u32::from_le_bytes(frame[12..16].try_into().expect("4 bytes"));
    &frame[HEADER..HEADER + len as usize]
}

fn seed(id: LogId) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&id.topic.0), &id.partition.0.to_le_bytes())
}
