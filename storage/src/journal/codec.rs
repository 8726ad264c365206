//! Encodes and decodes the journal's label, write headers and run headers.
//!
//! Every checksum is seeded with a value specific to its location: the file's random id, or the
//! write that a run belongs to. Leftovers from an earlier lap or a torn write are therefore never
//! mistaken for current data.

use crate::decoder::{DecodeError, Decoder};
use crate::disk::BLOCK_LEN;
use crate::footer::{check_seal, seal};
use crate::planted::{Planted, is_planted};
use millrace_model::{FRAME_ALIGN, LogId, Offset, PartitionId, Timestamp, TopicId};
use std::ops::Range;

/// First bytes of a label: `MRJL`.
const LABEL_MAGIC: u32 = u32::from_le_bytes(*b"MRJL");

/// First bytes of a write: `MRJ1`.
const WRITE_MAGIC: u32 = u32::from_le_bytes(*b"MRJ1");

/// First bytes of a run: `MRJ2`.
const RUN_MAGIC: u32 = u32::from_le_bytes(*b"MRJ2");

/// The format version of everything after the label.
const VERSION: u32 = 1;

/// The size of a label, a write header and a run header, in bytes.
pub(crate) const HEADER_LEN: usize = 64;

/// Blocks at the start of the file that hold the label, one copy each.
pub(crate) const LABEL_BLOCKS: u32 = 2;

/// The minimum chunk size in blocks: the labels, one write, and one block to record the tail.
const MIN_CHUNK_BLOCKS: u32 = LABEL_BLOCKS + 2;

/// The maximum file size in blocks (16 GiB), which keeps positions and byte counts far from
/// overflow.
const MAX_BLOCKS: u32 = 1 << 22;

/// The division of a journal file into chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) chunk_blocks: u32,
    pub(crate) chunks: u32,
}

impl Shape {
    /// Returns `None` if the dimensions are invalid.
    pub(crate) fn new(chunk_blocks: u32, chunks: u32) -> Option<Self> {
        let blocks = chunk_blocks.checked_mul(chunks)?;
        let is_valid = chunk_blocks >= MIN_CHUNK_BLOCKS && chunks >= 2 && blocks <= MAX_BLOCKS;
        is_valid.then_some(Self {
            chunk_blocks,
            chunks,
        })
    }

    pub(crate) const fn blocks(self) -> u32 {
        self.chunk_blocks * self.chunks
    }

    pub(crate) const fn bytes(self) -> u64 {
        self.blocks() as u64 * BLOCK_LEN as u64
    }

    pub(crate) const fn chunk_of(self, block: u32) -> u32 {
        block / self.chunk_blocks
    }

    /// The chunk that is written after this one.
    pub(crate) const fn next_chunk(self, chunk: u32) -> u32 {
        (chunk + 1) % self.chunks
    }

    /// The first block of a chunk in which a write can begin.
    pub(crate) const fn first_of(self, chunk: u32) -> u32 {
        match chunk {
            0 => LABEL_BLOCKS,
            _ => chunk * self.chunk_blocks,
        }
    }

    /// The maximum size in blocks of a write with runs. A chunk's last block is reserved for a
    /// write that records the tail.
    pub(crate) const fn max_blocks(self) -> u32 {
        self.end_of(0) - 1 - self.first_of(0)
    }

    /// Returns the end of the blocks that writes with runs may use in a chunk. All chunks have the
    /// same capacity, so that the contents of one fit in any other.
    pub(crate) const fn runs_end(self, chunk: u32) -> u32 {
        self.first_of(chunk) + self.max_blocks()
    }

    /// Returns the first block after a chunk.
    pub(crate) const fn end_of(self, chunk: u32) -> u32 {
        (chunk + 1) * self.chunk_blocks
    }
}

/// The header of a journal file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Label {
    pub(crate) shape: Shape,
    /// A random id that distinguishes this file from earlier ones.
    pub(crate) id: u64,
}

impl Label {
    /// Encodes both copies of the label, one block each.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; 8];
        out.extend(VERSION.to_le_bytes());
        out.extend(self.shape.chunk_blocks.to_le_bytes());
        out.extend(self.shape.bytes().to_le_bytes());
        out.extend(self.id.to_le_bytes());
        out.resize(HEADER_LEN, 0);
        seal(&mut out, LABEL_MAGIC, 0);
        out.resize(BLOCK_LEN, 0);
        out.extend_from_within(..);
        out
    }

    /// Decodes the label from the first valid copy.
    ///
    /// # Errors
    /// The first copy's [`DecodeError`] if neither is valid.
    pub(crate) fn decode(blocks: &[u8]) -> Result<Self, DecodeError> {
        let second = blocks.get(BLOCK_LEN..).unwrap_or_default();
        Self::decode_copy(blocks).or_else(|error| Self::decode_copy(second).map_err(|_| error))
    }

    fn decode_copy(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut decoder = verify_header(bytes, LABEL_MAGIC, 0)?;
        if decoder.u32()? != VERSION {
            return Err(DecodeError::Content("unknown format version"));
        }
        let (chunk_blocks, bytes, id) = (decoder.u32()?, decoder.u64()?, decoder.u64()?);
        let chunk_len = u64::from(chunk_blocks) * BLOCK_LEN as u64;
        let chunks = bytes.checked_div(chunk_len).unwrap_or(0);
        let shape = u32::try_from(chunks).ok();
        let shape = shape.and_then(|chunks| Shape::new(chunk_blocks, chunks));
        match shape.filter(|shape| shape.bytes() == bytes) {
            Some(shape) => Ok(Self { shape, id }),
            None => Err(DecodeError::Content("invalid journal lengths")),
        }
    }

    /// Returns the checksum seed for write headers.
    pub(crate) fn seed(&self) -> u32 {
        crc32c::crc32c(&self.id.to_le_bytes())
    }
}

/// The header of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JournalWrite {
    /// The previous write's serial plus one.
    pub(crate) serial: u64,
    /// The serial and first block of the oldest write that is still needed.
    pub(crate) tail: (u64, u32),
    /// Start epoch of the broker.
    pub(crate) epoch: u32,
    pub(crate) now: Timestamp,
    /// The total size of the runs in bytes.
    pub(crate) runs_len: u32,
    /// Number of runs.
    pub(crate) runs: u32,
    /// Whether this write marks the journal as empty. The next write overwrites it.
    pub(crate) is_closing: bool,
    /// Checksum of all runs.
    pub(crate) checksum: u32,
}

impl JournalWrite {
    /// Creates a header for a write that has no runs yet.
    pub(crate) const fn new(serial: u64, tail: (u64, u32), epoch: u32, now: Timestamp) -> Self {
        Self {
            serial,
            tail,
            epoch,
            now,
            runs_len: 0,
            runs: 0,
            is_closing: false,
            checksum: 0,
        }
    }

    /// Encodes a write without runs.
    pub(crate) fn encode_empty(self, file_seed: u32) -> Vec<u8> {
        let mut bytes = vec![0; HEADER_LEN];
        self.seal(&mut bytes, std::iter::empty(), file_seed);
        bytes
    }

    /// Seals a write. `bytes` holds space for this header followed by the runs, whose unsealed
    /// headers are at `run_at`.
    pub(crate) fn seal(
        mut self,
        bytes: &mut [u8],
        run_at: impl ExactSizeIterator<Item = usize>,
        file_seed: u32,
    ) {
        self.runs_len = as_u32(bytes.len() - HEADER_LEN);
        self.runs = as_u32(run_at.len());
        let seed = self.seed(file_seed);
        for at in run_at {
            seal(&mut bytes[at..at + HEADER_LEN], RUN_MAGIC, seed);
        }
        self.checksum = crc32c::crc32c_append(seed, &bytes[HEADER_LEN..]);
        bytes[..HEADER_LEN].copy_from_slice(&self.encode(file_seed));
    }

    fn encode(&self, file_seed: u32) -> [u8; HEADER_LEN] {
        let mut out = [0; HEADER_LEN];
        out[8..16].copy_from_slice(&self.serial.to_le_bytes());
        out[16..24].copy_from_slice(&self.tail.0.to_le_bytes());
        out[24..28].copy_from_slice(&self.tail.1.to_le_bytes());
        out[28..32].copy_from_slice(&self.epoch.to_le_bytes());
        out[32..40].copy_from_slice(&self.now.0.to_le_bytes());
        out[40..44].copy_from_slice(&self.runs_len.to_le_bytes());
        out[44..48].copy_from_slice(&self.runs.to_le_bytes());
        out[48..52].copy_from_slice(&u32::from(self.is_closing).to_le_bytes());
        out[52..56].copy_from_slice(&self.checksum.to_le_bytes());
        seal(&mut out, WRITE_MAGIC, file_seed);
        out
    }

    /// Parses the header at the start of a block. Fails unless it belongs to this file.
    pub(crate) fn parse(block: &[u8], file_seed: u32) -> Result<Self, DecodeError> {
        let mut decoder = verify_header(block, WRITE_MAGIC, file_seed)?;
        let serial = decoder.u64()?;
        let tail = (decoder.u64()?, decoder.u32()?);
        let (epoch, now) = (decoder.u32()?, Timestamp(decoder.i64()?));
        let (runs_len, runs, is_closing) = (decoder.u32()?, decoder.u32()?, decoder.u32()? == 1);
        let checksum = decoder.u32()?;
        match serial > 0 && tail.0 <= serial {
            true => Ok(Self {
                serial,
                tail,
                epoch,
                now,
                runs_len,
                runs,
                is_closing,
                checksum,
            }),
            false => Err(DecodeError::Content("invalid serial number")),
        }
    }

    /// Returns the size of the whole write in blocks.
    pub(crate) fn blocks(&self) -> u32 {
        let len = HEADER_LEN as u64 + u64::from(self.runs_len);
        as_u32(len.div_ceil(BLOCK_LEN as u64) as usize)
    }

    /// Returns the checksum seed for this write's runs.
    fn seed(&self, file_seed: u32) -> u32 {
        let zeroed = Self {
            checksum: 0,
            ..*self
        };
        crc32c::crc32c_append(file_seed, &zeroed.encode(file_seed)[8..52])
    }

    /// Returns the write's runs, each with the range of its frames in `bytes`, which must start
    /// with this header.
    ///
    /// # Errors
    /// [`DecodeError`] if the write is torn or corrupt.
    pub(crate) fn runs(
        &self,
        bytes: &[u8],
        file_seed: u32,
    ) -> Result<Vec<(JournalRun, Range<usize>)>, DecodeError> {
        let end = HEADER_LEN + self.runs_len as usize;
        let body = bytes.get(HEADER_LEN..end).ok_or(DecodeError::Truncated)?;
        let seed = self.seed(file_seed);
        let accepts_torn = is_planted(Planted::JournalTakesTorn);
        if crc32c::crc32c_append(seed, body) != self.checksum && !accepts_torn {
            return Err(DecodeError::Checksum);
        }
        let (mut runs, mut at) = (Vec::new(), HEADER_LEN);
        while at < end {
            let (run, len) = match JournalRun::parse(&bytes[at..end], seed) {
                Err(_) if accepts_torn => return Ok(runs),
                parsed => parsed?,
            };
            let frames = at + HEADER_LEN..at + HEADER_LEN + len;
            at = frames.end;
            runs.push((run, frames));
        }
        match runs.len() == self.runs as usize {
            true => Ok(runs),
            false => Err(DecodeError::Content("the number of runs does not match")),
        }
    }
}

/// The header of a run: consecutive frames of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JournalRun {
    pub(crate) log: LogId,
    /// The log's journal generation; see [`crate::start_file`]. Never 0.
    pub(crate) generation: u32,
    /// Offset of the first record.
    pub(crate) base: Offset,
    /// Offset after the last record.
    pub(crate) next: Offset,
    /// Everything below was durable in the log's own files when this was written.
    pub(crate) in_log: Offset,
    /// In the initial generation, which all replicas share, the broker that wrote it. Otherwise 0.
    pub(crate) broker: u32,
}

impl JournalRun {
    /// Encodes the header for a run with `frames_len` bytes of frames. It is sealed later, with its
    /// write.
    pub(crate) fn encode(&self, frames_len: usize) -> [u8; HEADER_LEN] {
        let mut out = [0; HEADER_LEN];
        out[8..24].copy_from_slice(&self.log.topic.0);
        out[24..28].copy_from_slice(&self.log.partition.0.to_le_bytes());
        out[28..32].copy_from_slice(&self.generation.to_le_bytes());
        out[32..40].copy_from_slice(&self.base.0.to_le_bytes());
        out[40..48].copy_from_slice(&self.next.0.to_le_bytes());
        out[48..56].copy_from_slice(&self.in_log.0.to_le_bytes());
        out[56..60].copy_from_slice(&as_u32(frames_len).to_le_bytes());
        out[60..64].copy_from_slice(&self.broker.to_le_bytes());
        out
    }

    /// Returns the log of the first run of the write that starts in `block`, without validating it.
    pub(crate) fn first_log_in(block: &[u8]) -> Option<LogId> {
        let run = block.get(HEADER_LEN..2 * HEADER_LEN)?;
        run.starts_with(&RUN_MAGIC.to_le_bytes()).then_some(LogId {
            topic: TopicId(*run[8..].first_chunk()?),
            partition: PartitionId(u32::from_le_bytes(*run[24..].first_chunk()?)),
        })
    }

    /// Parses the run at the start of `bytes` and returns it with the length of its frames, which
    /// must be present.
    fn parse(bytes: &[u8], seed: u32) -> Result<(Self, usize), DecodeError> {
        let mut decoder = verify_header(bytes, RUN_MAGIC, seed)?;
        let mut topic = [0; 16];
        topic.copy_from_slice(decoder.bytes(16)?);
        let log = LogId {
            topic: TopicId(topic),
            partition: PartitionId(decoder.u32()?),
        };
        let generation = decoder.u32()?;
        let (base, next) = (Offset(decoder.u64()?), Offset(decoder.u64()?));
        let in_log = Offset(decoder.u64()?);
        let (len, broker) = (decoder.u32()? as usize, decoder.u32()?);
        let is_valid = generation != 0 && in_log <= base && base < next;
        if !is_valid || len < HEADER_LEN || !len.is_multiple_of(FRAME_ALIGN) {
            return Err(DecodeError::Content("invalid run header"));
        }
        if bytes.len() - HEADER_LEN < len {
            return Err(DecodeError::Truncated);
        }
        let run = Self {
            log,
            generation,
            base,
            next,
            in_log,
            broker,
        };
        Ok((run, len))
    }
}

/// Verifies a header's magic and checksum, and returns a decoder for the rest.
fn verify_header(bytes: &[u8], magic: u32, seed: u32) -> Result<Decoder<'_>, DecodeError> {
    let header = bytes.get(..HEADER_LEN).ok_or(DecodeError::Truncated)?;
    check_seal(header, magic, seed)?;
    Ok(Decoder::new(&header[8..]))
}

fn as_u32(len: usize) -> u32 {
    u32::try_from(len).expect("a write is far below 4 GiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LABEL: Label = Label {
        shape: Shape {
            chunk_blocks: 8,
            chunks: 4,
        },
        id: 0x0807_0605_0403_0201,
    };

    fn run() -> JournalRun {
        JournalRun {
            broker: 0,
            log: LogId {
                topic: TopicId([9; 16]),
                partition: PartitionId(3),
            },
            generation: 7,
            base: Offset(10),
            next: Offset(12),
            in_log: Offset(8),
        }
    }

    fn write() -> Vec<u8> {
        let mut bytes = vec![0; HEADER_LEN];
        bytes.extend(run().encode(64));
        bytes.extend([5; 64]);
        let header = JournalWrite::new(6, (4, 9), 2, Timestamp(1_000));
        header.seal(&mut bytes, std::iter::once(HEADER_LEN), LABEL.seed());
        bytes
    }

    #[test]
    fn golden_bytes_of_a_label() {
        let bytes = LABEL.encode();
        let golden = [
            b"MRJL".as_slice(),
            &bytes[4..8],
            &[1, 0, 0, 0, 8, 0, 0, 0],
            &[0, 0, 2, 0, 0, 0, 0, 0],
            &[1, 2, 3, 4, 5, 6, 7, 8],
            &[0; 32],
        ]
        .concat();
        assert_eq!(bytes[..HEADER_LEN], golden);
        assert_eq!(bytes.len(), 2 * BLOCK_LEN);
        assert_eq!(bytes[..BLOCK_LEN], bytes[BLOCK_LEN..]);
        assert_eq!(Label::decode(&bytes), Ok(LABEL));
        for at in 0..bytes.len() {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 0x20;
            assert_eq!(Label::decode(&corrupted), Ok(LABEL), "byte {at}");
        }
    }

    #[test]
    fn golden_bytes_of_a_write() {
        let bytes = write();
        let golden = [
            b"MRJ1".as_slice(),
            &bytes[4..8],
            &[6, 0, 0, 0, 0, 0, 0, 0],
            &[4, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0],
            &[2, 0, 0, 0],
            &[0xe8, 3, 0, 0, 0, 0, 0, 0],
            &[128, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0],
            &bytes[52..56],
            &[0; 8],
            b"MRJ2",
            &bytes[68..72],
            &[9; 16],
            &[3, 0, 0, 0, 7, 0, 0, 0],
            &[10, 0, 0, 0, 0, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 0],
            &[8, 0, 0, 0, 0, 0, 0, 0],
            &[64, 0, 0, 0, 0, 0, 0, 0],
            &[5; 64],
        ]
        .concat();
        assert_eq!(bytes, golden);
        // Pin the checksums too, because computing them differently would change the format.
        assert_eq!(bytes[4..8], GOLDEN_CHECKSUMS[0]);
        assert_eq!(bytes[52..56], GOLDEN_CHECKSUMS[1]);
        assert_eq!(bytes[68..72], GOLDEN_CHECKSUMS[2]);
        let header = JournalWrite::parse(&bytes, LABEL.seed()).expect("the write was just encoded");
        assert_eq!(header.blocks(), 1);
        let runs = header.runs(&bytes, LABEL.seed());
        assert_eq!(runs, Ok(vec![(run(), 128..192)]));
    }

    /// The checksums of the write header, the runs and the run header.
    const GOLDEN_CHECKSUMS: [[u8; 4]; 3] =
        [[194, 51, 76, 6], [15, 130, 194, 147], [138, 102, 153, 193]];

    #[test]
    fn a_bit_flip_or_wrong_file_is_detected() {
        let bytes = write();
        let read = |bytes: &[u8], seed| JournalWrite::parse(bytes, seed)?.runs(bytes, seed);
        assert!(read(&bytes, LABEL.seed()).is_ok());
        assert!(read(&bytes, LABEL.seed() + 1).is_err());
        for at in 0..bytes.len() {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 4;
            assert!(read(&corrupted, LABEL.seed()).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_run_from_another_write_is_rejected() {
        let bytes = write();
        let header = JournalWrite::parse(&bytes, LABEL.seed()).expect("the write was just encoded");
        // Simulates a run left by another write, such as a torn write with the same serial before a
        // restart.
        for other in [
            JournalWrite { epoch: 1, ..header },
            JournalWrite {
                serial: 5,
                ..header
            },
        ] {
            assert!(other.runs(&bytes, LABEL.seed()).is_err());
        }
    }
}
