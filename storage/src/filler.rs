//! Builds the filler that overwrites damaged bytes so that scans can pass them: an empty frame for
//! the lost offsets, and write headers in the remaining space. Does no I/O.
//!
//! A damaged range starts and ends at item boundaries, so the filler always fits: a frame has at
//! least [`EMPTY_FRAME_LEN`] bytes, and a write header lost with it leaves room for a new one.

use crate::position::Position;
use millrace_model::{
    EMPTY_FRAME_LEN, EmptyFrame, FRAME_ALIGN, FRAME_HEADER_LEN, FrameHeader, LeaderEpoch, Offset,
    Timestamp, WriteHeader,
};
use std::ops::Range;

/// Offset deltas of one frame fit 31 bits.
const OFFSETS_PER_FRAME: u64 = 1 << 30;

/// Positions of the length, the CRC and the start of the CRC's coverage in a Kafka record batch.
const BATCH_LENGTH_AT: usize = 8;
const BATCH_CRC_AT: usize = 17;
const BATCH_CRC_FROM: usize = 21;

/// A damaged range of a segment, between two valid items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    /// The damaged bytes.
    pub(crate) bytes: Range<Position>,
    /// The lost offsets. Empty if only write headers are damaged.
    pub(crate) offsets: Range<Offset>,
    /// The leader epoch before the damage.
    pub(crate) epoch: LeaderEpoch,
    /// Whether the filler must start with a write header because no earlier write covers this
    /// position.
    pub(crate) needs_write_header: bool,
}

impl Damage {
    /// Whether the filler for `offsets` fits in `len` bytes.
    pub(crate) fn fits(len: usize, offsets: &Range<Offset>, needs_write_header: bool) -> bool {
        let head = if needs_write_header {
            FRAME_HEADER_LEN
        } else {
            0
        };
        let frames = frames_for(offsets);
        match len.checked_sub(head + frames * EMPTY_FRAME_LEN) {
            // Without a frame, only a multiple of the header length can be filled.
            Some(rest) => frames > 0 || rest.is_multiple_of(FRAME_HEADER_LEN),
            None => false,
        }
    }

    /// Returns the minimum size of a filler for `offsets`, including a leading write header.
    pub(crate) fn min_len(offsets: &Range<Offset>) -> usize {
        FRAME_HEADER_LEN + frames_for(offsets) * EMPTY_FRAME_LEN
    }
}

/// Returns the number of empty frames needed to cover `offsets`.
fn frames_for(offsets: &Range<Offset>) -> usize {
    (offsets.end.0 - offsets.start.0).div_ceil(OFFSETS_PER_FRAME) as usize
}

/// The bytes that overwrite a [`Damage`].
pub(crate) struct Filler {
    head: Vec<u8>,
    /// The write header that is repeated after `head`.
    repeated_header: [u8; FRAME_HEADER_LEN],
}

impl Filler {
    /// Creates the filler for damage that [fits](Damage::fits), in a file of `file_len` bytes.
    pub(crate) fn new(damage: &Damage, seed: u32, file_len: u64, now: Timestamp) -> Self {
        let Damage { bytes, offsets, .. } = damage;
        let len = bytes.end.since(bytes.start);
        // This is an upper bound, as after a truncation: valid frames end earlier, at the next
        // header or the end of the data.
        let frames_len = file_len.max(bytes.end.0) - bytes.start.0;
        let frames_len = u32::try_from(frames_len).unwrap_or(u32::MAX) / FRAME_ALIGN as u32;
        let write = |next_offset| {
            let header = WriteHeader {
                magic: WriteHeader::MAGIC,
                checksum: 0,
                frames_len: frames_len * FRAME_ALIGN as u32,
                leader_epoch: damage.epoch,
                next_offset,
                durable_end: next_offset,
                log_start: Offset::ZERO,
                timestamp: now,
                reserved: [0; 2],
            };
            header.seal(seed)
        };
        let mut head = Vec::new();
        if damage.needs_write_header {
            head.extend(write(offsets.start));
        }
        let frames = frames_for(offsets);
        // The last frame absorbs the remainder that write headers cannot fill.
        let remainder = (len - head.len() - frames * EMPTY_FRAME_LEN) % FRAME_HEADER_LEN;
        let mut from = offsets.start;
        for remaining in (0..frames).rev() {
            let next = Offset((from.0 + OFFSETS_PER_FRAME).min(offsets.end.0));
            let frame = EmptyFrame {
                base: from,
                next,
                epoch: damage.epoch,
                append_timestamp: now,
                producer: None,
            };
            let padding = if remaining == 0 { remainder } else { 0 };
            head.extend(padded(frame.encode(seed).to_vec(), padding, seed));
            from = next;
        }
        Self {
            head,
            repeated_header: write(offsets.end),
        }
    }

    /// Fills `buffer` with the filler bytes that start `at` bytes into the damaged range.
    pub(crate) fn copy(&self, at: usize, buffer: &mut [u8]) {
        for (at, byte) in (at..).zip(buffer) {
            *byte = match self.head.get(at) {
                Some(byte) => *byte,
                None => self.repeated_header[(at - self.head.len()) % FRAME_HEADER_LEN],
            };
        }
    }
}

/// Returns empty frames that cover the lost offsets between a log's end and the data that follows.
pub(crate) fn covering_frames(
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
    append_timestamp: Timestamp,
    seed: u32,
) -> Vec<u8> {
    let (mut frames, mut base) = (Vec::new(), offsets.start);
    while base < offsets.end {
        let next = Offset((base.0 + OFFSETS_PER_FRAME).min(offsets.end.0));
        let frame = EmptyFrame {
            base,
            next,
            epoch,
            append_timestamp,
            producer: None,
        };
        frames.extend(frame.encode(seed));
        base = next;
    }
    frames
}

/// Extends an empty frame's batch with `padding` zero bytes. This is safe because readers stop after
/// the last record.
fn padded(mut frame: Vec<u8>, padding: usize, seed: u32) -> Vec<u8> {
    if padding == 0 {
        return frame;
    }
    let header = FrameHeader::parse(&frame, seed).expect("the frame was just built");
    let batch_len = header.batch_len as usize + padding;
    frame.resize(frame.len() + padding, 0);
    let batch = &mut frame[FRAME_HEADER_LEN..FRAME_HEADER_LEN + batch_len];
    let declared = (batch_len - BATCH_LENGTH_AT - 4) as u32;
    batch[BATCH_LENGTH_AT..BATCH_LENGTH_AT + 4].copy_from_slice(&declared.to_be_bytes());
    let crc = crc32c::crc32c(&batch[BATCH_CRC_FROM..]);
    batch[BATCH_CRC_AT..BATCH_CRC_FROM].copy_from_slice(&crc.to_be_bytes());
    let header = FrameHeader {
        frame_len: frame.len() as u32,
        batch_len: batch_len as u32,
        ..header
    };
    frame[..FRAME_HEADER_LEN].copy_from_slice(&header.seal(seed));
    frame
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::{Item, Scanner, Step};

    fn assert_scannable(len: usize, offsets: Range<u64>, needs_write_header: bool) {
        let offsets = Offset(offsets.start)..Offset(offsets.end);
        assert!(Damage::fits(len, &offsets, needs_write_header));
        let damage = Damage {
            bytes: Position(4096)..Position(4096 + len as u64),
            offsets: offsets.clone(),
            epoch: LeaderEpoch(3),
            needs_write_header,
        };
        let filler = Filler::new(&damage, 9, 1 << 20, Timestamp(5));
        let mut bytes = vec![0; len];
        for at in (0..len).step_by(48) {
            let to = len.min(at + 48);
            filler.copy(at, &mut bytes[at..to]);
        }
        let mut scanner = match needs_write_header {
            true => Scanner::new(9, offsets.start),
            false => Scanner::starting_at(9, Position::ZERO, offsets.start),
        };
        let mut records = 0;
        while scanner.position().0 < len as u64 {
            match scanner.step(&bytes[scanner.position().0 as usize..], true) {
                Step::Item(_, Item::Frame(frame)) => records += frame.records,
                Step::Item(_, Item::Write(_)) => {}
                other => panic!("{len} {offsets:?}: {other:?}"),
            }
        }
        assert_eq!(
            (scanner.position().0, records),
            (len as u64, 0),
            "{offsets:?}"
        );
        assert_eq!(scanner.expected(), offsets.end);
    }

    #[test]
    fn filler_covers_every_damage_length() {
        for len in (128..1024).step_by(FRAME_ALIGN) {
            assert_scannable(len, 7..8, false);
            assert_scannable(len + 64, 7..107, true);
        }
        assert_scannable(64, 7..7, true);
        assert_scannable(128, 7..7, true);
        assert_scannable(4096, 1..1 + 3 * OFFSETS_PER_FRAME, true);
        assert!(!Damage::fits(112, &(Offset(1)..Offset(2)), false));
        assert!(!Damage::fits(80, &(Offset(1)..Offset(1)), true));
    }
}
