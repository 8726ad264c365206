//! Infers from the first bytes of a file which log wrote it, and as what.
//!
//! No file names its log, but each checksum is seeded with the log's ID, and a CRC can be inverted.
//! Corrupt bytes also yield some seed, so a seed counts only if two headers agree on it, or if it
//! belongs to a known log.

use std::fmt;

use millrace_model::{FRAME_HEADER_LEN, LogId, Offset};

/// The reflected polynomial of CRC-32C.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The magic and the checksum precede the checksummed bytes.
const CHECKSUMMED_FROM: usize = 8;

/// A longer structure is not attributed, because the inversion takes a step for each bit.
const MAX_STRUCTURE_LEN: usize = 4 << 20;

/// The purpose for which a log wrote a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// The segment with this base offset.
    Segment(Offset),
    /// `checkpoint.clean`.
    Checkpoint,
    /// `log-start`.
    LogStart,
    /// `lost-records`.
    LostRecords,
    /// Frames that a truncation has set aside.
    TruncatedRecords,
}

impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Segment(base) => write!(f, "the segment at offset {base}"),
            Self::Checkpoint => f.write_str("the checkpoint"),
            Self::LogStart => f.write_str("the log-start file"),
            Self::LostRecords => f.write_str("the lost-records file"),
            Self::TruncatedRecords => f.write_str("a file of truncated records"),
        }
    }
}

/// A file whose content belongs to another log, or under another name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MisplacedFile {
    /// The log in whose folder the file is.
    pub folder: LogId,
    /// Its name there.
    pub name: String,
    /// Its content.
    pub kind: FileKind,
    /// The [checksum seed](LogId::checksum_seed) of the log that wrote it.
    pub seed: u32,
    /// That log, if it has a folder in the same data directory.
    pub owner: Option<LogId>,
}

impl fmt::Display for MisplacedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "logs/{}/{} is {} of ", self.folder, self.name, self.kind)?;
        match self.owner {
            Some(owner) => write!(f, "the log {owner}"),
            None => f.write_str("another log"),
        }
    }
}

/// What the first structure of a file says about its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) kind: FileKind,
    /// The seed with which the structure's checksum is valid.
    pub(crate) seed: u32,
    /// Whether a second header is valid with the same seed.
    pub(crate) is_confirmed: bool,
}

impl Origin {
    /// Returns how many bytes [`Self::of`] needs of a file that starts with `bytes`.
    pub(crate) fn needed_len(bytes: &[u8]) -> Option<usize> {
        let len = u32::from_le_bytes(*bytes.get(8..)?.first_chunk()?) as usize;
        let len = match bytes.first_chunk()? {
            b"MRW1" => 2 * FRAME_HEADER_LEN,
            b"MRF1" => FRAME_HEADER_LEN,
            b"MRX1" | b"MRX2" | b"MRS1" | b"MRS2" | b"MRS3" | b"MRL1" => len,
            _ => return None,
        };
        (len <= MAX_STRUCTURE_LEN).then_some(len)
    }

    /// Attributes the start of a file. `likely` is the seed to try first.
    pub(crate) fn of(bytes: &[u8], likely: u32) -> Option<Self> {
        let bytes = bytes.get(..Self::needed_len(bytes)?)?;
        let (kind, len) = match bytes.first_chunk()? {
            b"MRW1" => {
                let base = u64::from_le_bytes(*bytes[16..].first_chunk()?);
                (FileKind::Segment(Offset(base)), FRAME_HEADER_LEN)
            }
            b"MRF1" => (FileKind::TruncatedRecords, bytes.len()),
            b"MRX1" | b"MRX2" => (FileKind::Checkpoint, bytes.len()),
            b"MRL1" => (FileKind::LostRecords, bytes.len()),
            _ => (FileKind::LogStart, bytes.len()),
        };
        let (first, second) = bytes.split_at(len);
        let seed = seed_of(first, likely)?;
        let is_header = second.starts_with(b"MRF1") || second.starts_with(b"MRW1");
        Some(Self {
            kind,
            seed,
            is_confirmed: is_header && seed_of(second, seed) == Some(seed),
        })
    }
}

/// Returns the seed with which a structure's checksum is valid.
fn seed_of(structure: &[u8], likely: u32) -> Option<u32> {
    let stored = u32::from_le_bytes(*structure.get(4..)?.first_chunk()?);
    let body = &structure[CHECKSUMMED_FROM..];
    // The difference of two checksums is the difference of their seeds, shifted through the body.
    let mut difference = stored ^ crc32c::crc32c_append(likely, body);
    if difference != 0 {
        for _ in 0..8 * body.len() {
            difference = match difference >> 31 {
                0 => difference << 1,
                _ => (difference ^ POLYNOMIAL) << 1 | 1,
            };
        }
    }
    Some(likely ^ difference)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::footer::seal;
    use crate::start_file::StartFile;

    const SEED: u32 = 0xdead_beef;

    fn two_headers() -> Vec<u8> {
        let mut bytes = vec![0; 2 * FRAME_HEADER_LEN];
        (bytes[16], bytes[80]) = (42, 42);
        let (write, frame) = bytes.split_at_mut(FRAME_HEADER_LEN);
        seal(write, u32::from_le_bytes(*b"MRW1"), SEED);
        seal(frame, u32::from_le_bytes(*b"MRF1"), SEED);
        bytes
    }

    #[test]
    fn the_seed_is_recovered_from_the_checksum() {
        let start_file = StartFile::default().encode(SEED);
        for likely in [0, 1, SEED, u32::MAX] {
            let of =
                |bytes| Origin::of(bytes, likely).map(|it| (it.kind, it.seed, it.is_confirmed));
            let segment = two_headers();
            assert_eq!(
                of(&segment),
                Some((FileKind::Segment(Offset(42)), SEED, true))
            );
            assert_eq!(of(&start_file), Some((FileKind::LogStart, SEED, false)));
        }
    }

    #[test]
    fn a_flipped_bit_confirms_no_other_seed() {
        for bit in 0..16 * FRAME_HEADER_LEN {
            let mut bytes = two_headers();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let origin = Origin::of(&bytes, SEED);
            assert!(origin.is_none_or(|it| !it.is_confirmed), "bit {bit}");
            assert_eq!(Origin::of(&bytes[..bit / 8], SEED), None);
        }
    }
}
