//! Encodes and decodes the `lost-records` file, which lists the offsets that were skipped because
//! of damage.
//!
//! The file is created by the first skip. It informs operators, and consumers, which are notified
//! once. The log itself does not need it, because empty frames cover those offsets. Older brokers
//! ignore the file.

use crate::decoder::{DecodeError, Decoder};
use crate::footer::{check_seal, seal};
use crate::position::Position;
use millrace_model::{Offset, Timestamp};

/// First bytes: `MRL1`.
const MAGIC: u32 = u32::from_le_bytes(*b"MRL1");

/// The sizes of the header and of each entry.
const HEAD_LEN: usize = 16;
const ENTRY_LEN: usize = 48;

/// The maximum file size that is read, which is enough for tens of thousands of entries.
pub(crate) const MAX_LOST_FILE_LEN: u64 = 4 << 20;

/// A range of unreadable records that were skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostRange {
    /// The first offset that is lost.
    pub from: Offset,
    /// The offset after the last.
    pub to: Offset,
    /// The base offset of the segment.
    pub segment: Offset,
    /// The position in the segment where the damage began.
    pub position: Position,
    /// Bytes that could not be read.
    pub bytes: u64,
    /// When they were skipped.
    pub skipped_at: Timestamp,
}

impl LostRange {
    /// Returns the parts of this range outside the offsets `from..to`.
    pub(crate) fn without(self, from: Offset, to: Offset) -> impl Iterator<Item = Self> {
        let (mut before, mut after) = (self, self);
        (before.to, after.from) = (self.to.min(from), self.from.max(to));
        [before, after].into_iter().filter(|it| it.from < it.to)
    }
}

/// Encodes the whole file.
pub(crate) fn encode(lost: &[LostRange], seed: u32) -> Vec<u8> {
    let len = HEAD_LEN + lost.len() * ENTRY_LEN;
    let mut out = vec![0; HEAD_LEN];
    out[8..12].copy_from_slice(&(len as u32).to_le_bytes());
    for range in lost {
        for number in [
            range.from.0,
            range.to.0,
            range.segment.0,
            range.position.0,
            range.bytes,
        ] {
            out.extend(number.to_le_bytes());
        }
        out.extend(range.skipped_at.0.to_le_bytes());
    }
    seal(&mut out, MAGIC, seed);
    out
}

/// Reads the file.
///
/// # Errors
/// [`DecodeError`].
pub(crate) fn decode(bytes: &[u8], seed: u32) -> Result<Vec<LostRange>, DecodeError> {
    let len = Decoder::new(bytes.get(8..).ok_or(DecodeError::Truncated)?).u32()? as usize;
    let content = bytes.get(..len).filter(|content| content.len() >= HEAD_LEN);
    let content = content.ok_or(DecodeError::Truncated)?;
    check_seal(content, MAGIC, seed)?;
    let mut decoder = Decoder::new(&content[HEAD_LEN..]);
    let mut lost = Vec::with_capacity(decoder.remaining() / ENTRY_LEN);
    while decoder.remaining() > 0 {
        lost.push(LostRange {
            from: Offset(decoder.u64()?),
            to: Offset(decoder.u64()?),
            segment: Offset(decoder.u64()?),
            position: Position(decoder.u64()?),
            bytes: decoder.u64()?,
            skipped_at: Timestamp(decoder.i64()?),
        });
    }
    match lost.iter().all(|range| range.from < range.to) {
        true => Ok(lost),
        false => Err(DecodeError::Content("an empty range of lost records")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let lost = [LostRange {
            from: Offset(10),
            to: Offset(20),
            segment: Offset(5),
            position: Position(4096),
            bytes: 208,
            skipped_at: Timestamp(7),
        }];
        let bytes = encode(&lost, 1);
        assert_eq!(bytes.len(), 64);
        assert_eq!(&bytes[..4], b"MRL1");
        assert_eq!(&bytes[8..20], [64, 0, 0, 0, 0, 0, 0, 0, 10, 0, 0, 0]);
        assert_eq!(decode(&bytes, 1).as_deref(), Ok(&lost[..]));
        assert_eq!(decode(&bytes, 2), Err(DecodeError::Checksum));
        assert_eq!(decode(&bytes[..63], 1), Err(DecodeError::Truncated));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x10;
            assert!(decode(&damaged, 1).is_err(), "byte {at}");
        }
    }
}
