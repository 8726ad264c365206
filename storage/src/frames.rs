//! Navigates sequences of frames that have already been validated.

use millrace_model::{ArchivedFrameHeader, FRAME_HEADER_LEN, LeaderEpoch, Offset, Timestamp};
use std::mem::offset_of;
use std::ops::Range;

/// A range of contiguous frames in a buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) range: Range<usize>,
    pub(crate) base: Offset,
    pub(crate) next: Offset,
}

impl Run {
    /// Returns the whole frames of this run, starting with the one that contains `from` and ending
    /// at or before `end_offset`. The result is limited to `max_bytes`, except that `at_least_one`
    /// always allows the first frame.
    pub(crate) fn slice(
        &self,
        bytes: &[u8],
        from: Offset,
        end_offset: Offset,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Option<Self> {
        if from >= self.next || self.base >= end_offset {
            return None;
        }
        if from <= self.base && self.next <= end_offset && self.range.len() <= max_bytes {
            return Some(self.clone());
        }
        let mut part = Self {
            range: self.range.start..self.range.start,
            ..self.clone()
        };
        part.next = part.base;
        while part.range.end < self.range.end {
            let frame = peek(&bytes[part.range.end..self.range.end]);
            let frame_end = part.range.end + frame.len;
            if frame.next <= from {
                part = Self {
                    range: frame_end..frame_end,
                    base: frame.next,
                    next: frame.next,
                };
                continue;
            }
            let first = part.range.is_empty() && at_least_one;
            let fits = frame_end - part.range.start <= max_bytes;
            if frame.next > end_offset || !(fits || first) {
                break;
            }
            part.range.end = frame_end;
            part.next = frame.next;
        }
        (!part.range.is_empty()).then_some(part)
    }
}

impl Run {
    /// Returns the frames of this run that extend past `end`, if any.
    pub(crate) fn frames_past(self, bytes: &[u8], end: Option<Offset>) -> Option<Self> {
        match end {
            Some(end) if end > self.base => {
                self.slice(bytes, end, Offset(u64::MAX), usize::MAX, true)
            }
            _ => Some(self),
        }
    }
}

/// The header fields needed to skip a frame.
struct Peek {
    len: usize,
    batch_len: usize,
    next: Offset,
}

const FRAME_LEN_AT: usize = offset_of!(ArchivedFrameHeader, frame_len);
const BATCH_LEN_AT: usize = offset_of!(ArchivedFrameHeader, batch_len);
const BASE_AT: usize = offset_of!(ArchivedFrameHeader, base_offset);
const DELTA_AT: usize = offset_of!(ArchivedFrameHeader, last_offset_delta);

/// Reads the header of a frame that was validated when it was loaded.
fn peek(bytes: &[u8]) -> Peek {
    let header: &[u8; FRAME_HEADER_LEN] =
        bytes.first_chunk().expect("a checked frame has a header");
    let u32_at = |at: usize| {
        u32::from_le_bytes(
            *header[at..]
                .first_chunk()
                .expect("the field lies in the header"),
        )
    };
    let base = u64::from_le_bytes(
        *header[BASE_AT..]
            .first_chunk()
            .expect("the field lies in the header"),
    );
    Peek {
        len: u32_at(FRAME_LEN_AT) as usize,
        batch_len: u32_at(BATCH_LEN_AT) as usize,
        next: Offset(base).plus(u64::from(u32_at(DELTA_AT)) + 1),
    }
}

/// Returns the frame size from a validated header.
pub(crate) fn len_of(header: &[u8; FRAME_HEADER_LEN]) -> usize {
    peek(header).len
}

/// The largest timestamp in a checked frame.
pub(crate) fn max_timestamp(frame: &[u8]) -> Timestamp {
    let at = offset_of!(ArchivedFrameHeader, max_timestamp);
    let bytes = frame[at..FRAME_HEADER_LEN].first_chunk();
    Timestamp(i64::from_le_bytes(
        *bytes.expect("the field lies in the header"),
    ))
}

/// Returns the leader epoch of the first frame in a checked run.
pub(crate) fn first_epoch(bytes: &[u8]) -> LeaderEpoch {
    let at = offset_of!(ArchivedFrameHeader, leader_epoch);
    let bytes = bytes[at..FRAME_HEADER_LEN].first_chunk();
    LeaderEpoch(u32::from_le_bytes(
        *bytes.expect("the field lies in the header"),
    ))
}

/// Whether the first frame of a checked run has records.
pub(crate) fn first_has_records(bytes: &[u8]) -> bool {
    let at = offset_of!(ArchivedFrameHeader, record_count);
    bytes[at..FRAME_HEADER_LEN].first_chunk() != Some(&0_u32.to_le_bytes())
}

/// Returns the size of the first frame in a validated run.
pub(crate) fn first_len(bytes: &[u8]) -> usize {
    peek(bytes).len
}

/// Iterates over the frames of a validated run.
pub(crate) fn iter_frames(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }
        let (frame, rest) = bytes.split_at(peek(bytes).len);
        bytes = rest;
        Some(frame)
    })
}

/// Iterates over the byte ranges of the record batches in a validated run.
pub(crate) fn batches(bytes: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let rest = bytes.get(at..).filter(|rest| !rest.is_empty())?;
        let frame = peek(rest);
        let batch_at = at + FRAME_HEADER_LEN;
        at += frame.len;
        Some(batch_at..batch_at + frame.batch_len)
    })
}
