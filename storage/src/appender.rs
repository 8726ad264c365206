//! Append buffers for frames that are accepted but not yet written, and the log's write cursors.
//!
//! **Invariant:** `in_log <= written <= submitted <= accepted`, and
//! `in_log <= durable <= accepted`. Data below `in_log` is durable in the log's own files; write
//! headers report only this offset. Data below `durable` survives a crash, in either the log or the
//! journal, and may be acknowledged.
//!
//! Frames accumulate in the open buffer, which is closed when it is full or when the writer takes
//! it. A write starts at a device block boundary and consists of a copy of the previous write's
//! last partial block, a [`WriteHeader`], the frames, and zeros to the end of the block. One write
//! is in flight at a time.
//!
//! This module does no I/O; it uses the disk only to allocate buffers.

use crate::disk::{BLOCK_LEN, Disk};
use crate::frames::Run;
use crate::planted::{Planted, checks_invariants, is_planted};
use crate::position::Position;
use millrace_model::{FRAME_HEADER_LEN, LeaderEpoch, Offset, Timestamp, WriteHeader};
use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

/// When a frame does not fit, an open buffer grows up to this size, so that a burst after an idle
/// period becomes one write. Beyond this size, the buffer is closed instead.
const GROW_BELOW: usize = 128 << 10;

/// A buffer that is being filled or is waiting to be written.
struct Buffer<B> {
    bytes: B,
    segment: Offset,
    /// The segment position of the first byte, which is block-aligned.
    start: Position,
    /// The position of the write header in `bytes`. The copy of the last partial block precedes it.
    header_at: usize,
    len: usize,
    base: Offset,
    next: Offset,
    /// The offset and the position in `bytes` after the frames that the journal took last.
    journal_cursor: (Offset, usize),
    /// The same for the start of the last read. The next read usually starts there or later.
    read_cursor: Cell<(Offset, usize)>,
}

impl<B: AsRef<[u8]>> Buffer<B> {
    const fn is_empty(&self) -> bool {
        self.len == self.header_at + FRAME_HEADER_LEN
    }

    const fn end(&self) -> Position {
        self.start.plus(self.len)
    }

    /// Returns frames that include `from`, starting at the frame boundary `hint` if possible.
    fn frames(&self, from: Offset, hint: (Offset, usize)) -> Run {
        let (base, start) = match hint.0 <= from {
            true => hint,
            false => (self.base, self.header_at + FRAME_HEADER_LEN),
        };
        Run {
            range: start..self.len,
            base,
            next: self.next,
        }
    }

    /// Returns the range of the frames from `from` on, which is empty if there are none.
    fn unjournaled(&self, from: Offset) -> Range<usize> {
        let (run, bytes) = (self.frames(from, self.journal_cursor), self.bytes.as_ref());
        let part = run.slice(bytes, from, Offset(u64::MAX), usize::MAX, false);
        part.map_or(0..0, |part| part.range)
    }
}

/// A submitted write.
pub(crate) struct Write<D: Disk> {
    /// Base offset of the target segment.
    pub(crate) segment: Offset,
    /// Position in the segment.
    pub(crate) at: Position,
    pub(crate) page: D::Page,
    /// The frames in the page.
    pub(crate) frames: Range<usize>,
    pub(crate) base: Offset,
    pub(crate) next: Offset,
    /// The position after the last frame.
    pub(crate) end: Position,
    /// The value of `in_log` when the write header was built.
    durable_end: Offset,
}

impl<D: Disk> Clone for Write<D> {
    fn clone(&self) -> Self {
        Self {
            page: self.page.clone(),
            frames: self.frames.clone(),
            ..*self
        }
    }
}

/// The log state that a [`WriteHeader`] records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteHeaderState {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) log_start: Offset,
    pub(crate) now: Timestamp,
}

/// The position assigned to a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FramePlacement {
    /// The position of the preceding write header, if the frame is the first of its write.
    pub(crate) write_at: Option<Position>,
    pub(crate) frame_at: Position,
}

/// An offset and its physical location in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) segment: Offset,
    pub(crate) position: Position,
    pub(crate) offset: Offset,
}

/// Buffers accepted frames, turns them into device writes, and tracks the write cursors.
pub(crate) struct Appender<D: Disk> {
    disk: D,
    seed: u32,
    max_buffer: usize,
    accepted: LogPosition,
    written: LogPosition,
    /// Everything below is durable in the log's files.
    in_log: Offset,
    /// Everything below is durable.
    durable: Offset,
    /// Everything below was handed to the journal, which may replay it, so it is never rolled back.
    journaled: Offset,
    /// Bytes of frames that were handed to the journal but are not yet written to the log.
    journaled_bytes: usize,
    /// Frames below may be read from the append buffers. They are acknowledged, so they are never
    /// rolled back.
    exposed: Offset,
    open: Option<Buffer<D::Buf>>,
    closed: VecDeque<Buffer<D::Buf>>,
    in_flight: Option<Write<D>>,
    /// The last partial block of the submitted data.
    tail: Vec<u8>,
    /// The last partial block of the written data: the value of `tail` before the write in flight.
    written_tail: Vec<u8>,
    recent_len: usize,
    pending_bytes: usize,
    /// Data up to here is confirmed by a later write header or was verified by recovery.
    confirmed_to: LogPosition,
}

impl<D: Disk> Appender<D> {
    /// Creates an appender that continues at `end`. All earlier data must be durable. `tail` is the
    /// content of the last device block up to `end`.
    pub(crate) fn new(
        disk: D,
        seed: u32,
        max_buffer: usize,
        end: LogPosition,
        tail: Vec<u8>,
    ) -> Self {
        assert_eq!(
            tail.len(),
            end.position.in_block(),
            "the tail must extend to the end of the log"
        );
        Self {
            disk,
            seed,
            max_buffer,
            in_log: end.offset,
            durable: end.offset,
            journaled: end.offset,
            journaled_bytes: 0,
            exposed: end.offset,
            confirmed_to: end.clone(),
            written: end.clone(),
            accepted: end,
            open: None,
            closed: VecDeque::new(),
            in_flight: None,
            written_tail: tail.clone(),
            tail,
            recent_len: 0,
            pending_bytes: 0,
        }
    }

    /// Returns space for a frame of `len` bytes after the accepted data. Until the frame is
    /// committed, the next call may overwrite it.
    pub(crate) fn stage(&mut self, len: usize) -> &mut [u8] {
        let open = match self.open.take() {
            Some(open) => self.with_room(open, len),
            None => self.allocate_buffer(len),
        };
        let open = self.open.insert(open);
        &mut open.bytes.as_mut()[open.len..open.len + len]
    }

    /// Releases a buffer that was allocated only for an uncommitted frame.
    pub(crate) fn unstage(&mut self) {
        if self.open.as_ref().is_some_and(Buffer::is_empty) {
            self.open = None;
        }
    }

    /// Accepts the staged frame of `len` bytes, whose last record is before `next`.
    pub(crate) fn commit(&mut self, len: usize, next: Offset) -> FramePlacement {
        let open = self
            .open
            .as_mut()
            .expect("a frame must be staged before it is committed");
        let write_at = open.is_empty().then(|| open.start.plus(open.header_at));
        let frame_at = open.end();
        open.len += len;
        open.next = next;
        assert!(
            open.len <= open.bytes.as_ref().len(),
            "the committed frame must match the staged one"
        );
        self.accepted.position = open.end();
        self.accepted.offset = next;
        self.pending_bytes += len;
        if checks_invariants() {
            self.check();
        }
        FramePlacement { write_at, frame_at }
    }

    /// Starts a new segment for the next frame.
    pub(crate) fn begin_segment(&mut self) {
        if let Some(open) = self.open.take().filter(|open| !open.is_empty()) {
            self.closed.push_back(open);
        }
        self.accepted.segment = self.accepted.offset;
        self.accepted.position = Position::ZERO;
    }

    /// Records that all segments before `segment` are sealed and receive no more writes.
    pub(crate) fn mark_sealed_before(&mut self, segment: Offset) {
        self.written.segment = segment;
        self.written.position = Position::ZERO;
        self.written_tail = Vec::new();
        if checks_invariants() {
            self.check();
        }
    }

    /// Returns the write to execute: the one in flight if it must be retried, otherwise the next
    /// one, whose header records the current `in_log`.
    pub(crate) fn next_write(&mut self, header_state: &WriteHeaderState) -> Option<Write<D>> {
        if self.in_flight.is_none() {
            let open = &mut self.open;
            let buffer = self
                .closed
                .pop_front()
                .or_else(|| open.take_if(|open| !open.is_empty()))?;
            let write = self.submit(buffer, header_state);
            self.in_flight = Some(write);
        }
        self.in_flight.clone()
    }

    /// Returns a write without frames whose header confirms that the previous write is durable.
    /// Returns `None` if that write is already confirmed, the segment has no writes, or other work
    /// is pending.
    pub(crate) fn confirm_last_write(
        &mut self,
        header_state: &WriteHeaderState,
    ) -> Option<Write<D>> {
        let is_idle = self.open.is_none() && self.closed.is_empty() && self.in_flight.is_none();
        let is_in_log = self.in_log == self.written.offset;
        let is_needed = self.written != self.confirmed_to && self.written.position > Position::ZERO;
        if !is_idle || !is_in_log || !is_needed || self.accepted != self.written {
            return None;
        }
        let buffer = self.allocate_buffer(0);
        self.accepted.position = buffer.end();
        self.in_flight = Some(self.submit(buffer, header_state));
        self.in_flight.clone()
    }

    /// Returns the write in flight just before it is executed. If `in_log` has advanced since
    /// submission, its header is rebuilt so that it confirms the preceding data.
    pub(crate) fn refresh_write_header(&mut self, header_state: &WriteHeaderState) -> Write<D> {
        let write = self
            .in_flight
            .clone()
            .expect("a write must be submitted before it is issued");
        if write.durable_end == self.in_log {
            return write;
        }
        let len = write.page.as_ref().len();
        let mut bytes = self.disk.buffer(len);
        bytes.as_mut()[..len].copy_from_slice(write.page.as_ref());
        let header = self.write_header(write.base, write.frames.len(), header_state);
        let header_at = write.frames.start - FRAME_HEADER_LEN;
        bytes.as_mut()[header_at..write.frames.start].copy_from_slice(&header);
        self.tail = last_block(&bytes.as_ref()[..write.frames.end]);
        let write = Write {
            durable_end: self.in_log,
            page: self.disk.freeze(bytes, len),
            ..write
        };
        self.in_flight = Some(write.clone());
        write
    }

    /// Completes the write in flight.
    pub(crate) fn complete(&mut self) -> Write<D> {
        let write = self
            .in_flight
            .take()
            .expect("a write must be submitted before it completes");
        self.pending_bytes -= write.frames.len();
        self.journaled_bytes = self.journaled_bytes.saturating_sub(write.frames.len());
        self.written = LogPosition {
            segment: write.segment,
            position: write.end,
            offset: write.next,
        };
        if write.frames.is_empty() {
            self.confirmed_to = self.written.clone();
        }
        self.written_tail.clone_from(&self.tail);
        if checks_invariants() {
            self.check();
        }
        write
    }

    /// Records that everything below `end` is durable in the log's files.
    pub(crate) fn advance_in_log(&mut self, end: Offset) {
        assert!(
            self.in_log <= end && end <= self.written.offset,
            "only written data can be in the log file"
        );
        self.in_log = end;
        self.durable = self.durable.max(end);
        if checks_invariants() {
            self.check();
        }
    }

    /// Records that everything below `end` is durable in the journal.
    pub(crate) fn advance_durable(&mut self, end: Offset) {
        assert!(
            end <= self.accepted.offset,
            "journaled data must not be discarded"
        );
        self.durable = self.durable.max(end);
        if checks_invariants() {
            self.check();
        }
    }

    /// Whether there are non-durable frames that no log write or journal write is already handling.
    pub(crate) fn has_frames_to_journal(&self) -> bool {
        let from = self.next_to_journal();
        let in_flight_end = self.in_flight.as_ref().map_or(Offset::ZERO, |w| w.next);
        self.in_log == self.written.offset && in_flight_end <= from && from < self.accepted.offset
    }

    /// Returns the first offset that is neither durable nor handed to the journal.
    pub(crate) fn next_to_journal(&self) -> Offset {
        self.durable.max(self.journaled)
    }

    /// Appends the frames from [`Appender::next_to_journal`] on to `out`.
    pub(crate) fn copy_unjournaled(&self, out: &mut Vec<u8>) {
        let from = self.next_to_journal();
        for buffer in self.closed.iter().chain(&self.open) {
            out.extend_from_slice(&buffer.bytes.as_ref()[buffer.unjournaled(from)]);
        }
    }

    /// Records that all accepted frames were handed to the journal. They can no longer be rolled
    /// back.
    pub(crate) fn mark_journaled(&mut self) {
        let from = self.next_to_journal();
        for buffer in self.closed.iter_mut().chain(&mut self.open) {
            self.journaled_bytes += buffer.unjournaled(from).len();
            buffer.journal_cursor = (buffer.next, buffer.len);
        }
        self.advance_journaled(self.accepted.offset);
    }

    /// Records that everything below `end` was handed to the journal.
    fn advance_journaled(&mut self, end: Offset) {
        self.journaled = self.journaled.max(end);
        if checks_invariants() {
            self.check();
        }
    }

    /// Records that all accepted frames were replayed from the journal.
    pub(crate) fn mark_replayed(&mut self) {
        self.advance_journaled(self.accepted.offset);
        self.journaled_bytes = self.pending_bytes;
    }

    /// Makes all accepted frames readable before they are submitted.
    pub(crate) const fn expose(&mut self) {
        self.exposed = self.accepted.offset;
    }

    /// Copies frames out of the append buffer that holds `from`. `select` chooses them.
    pub(crate) fn copy_buffered(
        &self,
        from: Offset,
        select: impl FnOnce(&[u8], &Run) -> Option<Run>,
    ) -> Option<(D::Page, Run)> {
        let mut buffers = self.closed.iter().chain(&self.open);
        let buffer = buffers
            .find(|it| from < it.next)
            .filter(|it| it.base <= from)?;
        let bytes = buffer.bytes.as_ref();
        let part = select(bytes, &buffer.frames(from, buffer.read_cursor.get()))?;
        buffer.read_cursor.set((part.base, part.range.start));
        let page = self.disk.copy(&bytes[part.range.clone()]);
        let range = 0..part.range.len();
        Some((page, Run { range, ..part }))
    }

    /// End of the frames that are submitted or exposed.
    pub(crate) fn readable(&self) -> Offset {
        self.submitted().max(self.exposed)
    }

    /// Discards all unwritten frames.
    pub(crate) fn drop_pending(&mut self) {
        self.open = None;
        self.closed = VecDeque::new();
        self.in_flight = None;
        self.tail.clone_from(&self.written_tail);
        self.accepted = self.written.clone();
        (self.pending_bytes, self.journaled_bytes) = (0, 0);
        if checks_invariants() {
            self.check();
        }
    }

    pub(crate) const fn accepted(&self) -> &LogPosition {
        &self.accepted
    }

    pub(crate) const fn written(&self) -> &LogPosition {
        &self.written
    }

    /// Everything below is durable in the log's files.
    pub(crate) const fn in_log(&self) -> Offset {
        self.in_log
    }

    /// Everything below is durable.
    pub(crate) const fn durable(&self) -> Offset {
        self.durable
    }

    /// Everything below was handed to the journal.
    pub(crate) const fn journaled(&self) -> Offset {
        self.journaled
    }

    /// End of the frames that are in immutable pages.
    pub(crate) fn submitted(&self) -> Offset {
        let in_flight_end = self.in_flight.as_ref().map(|write| write.next);
        let in_flight_end = in_flight_end.unwrap_or(self.written.offset);
        in_flight_end.max(self.journaled)
    }

    /// Returns the last partial device block of the written data.
    pub(crate) fn written_tail(&self) -> &[u8] {
        &self.written_tail
    }

    /// Whether any frames are waiting to be written or retried.
    pub(crate) fn has_pending(&self) -> bool {
        self.accepted.offset > self.written.offset
    }

    /// Returns the number of writes that the pending frames need.
    pub(crate) fn pending_writes(&self) -> usize {
        usize::from(self.in_flight.is_some()) + self.closed.len() + usize::from(self.open.is_some())
    }

    /// Bytes of frames accepted and not written.
    pub(crate) const fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Returns the pending bytes that have not been handed to the journal.
    pub(crate) const fn volatile_bytes(&self) -> usize {
        self.pending_bytes - self.journaled_bytes
    }

    /// Bytes of memory held.
    pub(crate) fn memory_bytes(&self) -> usize {
        let len = |buffer: &Buffer<D::Buf>| buffer.bytes.as_ref().len();
        let buffers: usize = self.closed.iter().chain(&self.open).map(len).sum();
        let in_flight = self.in_flight.as_ref().map_or(0, |w| w.page.as_ref().len());
        buffers + in_flight + self.tail.capacity() + self.written_tail.capacity()
    }

    /// Panics if an invariant is violated.
    fn check(&self) {
        let (written, accepted) = (self.written.offset, self.accepted.offset);
        assert!(
            self.in_log <= written && (written..=accepted).contains(&self.readable()),
            "the write cursors must be in order"
        );
        assert!(
            (self.in_log..=accepted).contains(&self.durable),
            "the durable end must be between the synced and the accepted end"
        );
        assert!(
            self.journaled_bytes <= self.pending_bytes,
            "journaled bytes must be pending"
        );
        assert!(
            self.written_tail.len() == self.written.position.in_block(),
            "the tail must end at the written position"
        );
    }

    /// Returns an open buffer with room for `len` more bytes.
    fn with_room(&mut self, open: Buffer<D::Buf>, len: usize) -> Buffer<D::Buf> {
        let needed = open.len + len;
        if needed <= open.bytes.as_ref().len() {
            return open;
        }
        if open.is_empty() {
            return self.allocate_buffer(len);
        }
        if needed > GROW_BELOW {
            self.closed.push_back(open);
            return self.allocate_buffer(len);
        }
        let capacity = needed.max(open.bytes.as_ref().len() * 2);
        let mut bytes = self.disk.buffer(capacity.next_multiple_of(BLOCK_LEN));
        bytes.as_mut()[..open.len].copy_from_slice(&open.bytes.as_ref()[..open.len]);
        Buffer { bytes, ..open }
    }

    /// Allocates a buffer after the accepted data for a frame of `len` bytes. It is just large
    /// enough when the log is idle; otherwise it is sized from the most recent write.
    fn allocate_buffer(&self, len: usize) -> Buffer<D::Buf> {
        let LogPosition {
            segment,
            position,
            offset,
        } = self.accepted;
        let header_at = position.in_block();
        let filled = header_at + FRAME_HEADER_LEN;
        let busy = self.in_flight.is_some() || !self.closed.is_empty();
        let expected_len = if busy {
            (self.recent_len * 2).min(self.max_buffer)
        } else {
            0
        };
        let capacity = (filled + len).max(expected_len).next_multiple_of(BLOCK_LEN);
        Buffer {
            bytes: self.disk.buffer(capacity),
            segment,
            start: position.block_floor(),
            header_at,
            len: filled,
            base: offset,
            next: offset,
            journal_cursor: (offset, filled),
            read_cursor: Cell::new((offset, filled)),
        }
    }

    fn submit(&mut self, mut buffer: Buffer<D::Buf>, header_state: &WriteHeaderState) -> Write<D> {
        let padded = buffer.len.next_multiple_of(BLOCK_LEN);
        let frames = buffer.header_at + FRAME_HEADER_LEN..buffer.len;
        let header = self.write_header(buffer.base, frames.len(), header_state);
        let bytes = buffer.bytes.as_mut();
        bytes[..buffer.header_at].copy_from_slice(match buffer.header_at {
            0 => &[],
            _ => &self.tail,
        });
        bytes[buffer.header_at..frames.start].copy_from_slice(&header);
        bytes[buffer.len..padded].fill(0);
        self.tail = last_block(&bytes[..buffer.len]);
        self.recent_len = buffer.len;
        Write {
            segment: buffer.segment,
            at: buffer.start,
            end: buffer.end(),
            base: buffer.base,
            next: buffer.next,
            durable_end: self.in_log,
            frames,
            page: self.disk.freeze(buffer.bytes, padded),
        }
    }

    fn write_header(
        &self,
        base: Offset,
        frames_len: usize,
        header_state: &WriteHeaderState,
    ) -> [u8; FRAME_HEADER_LEN] {
        WriteHeader {
            magic: WriteHeader::MAGIC,
            checksum: 0,
            frames_len: u32::try_from(frames_len).expect("a buffer is far below 4 GiB"),
            leader_epoch: header_state.epoch,
            next_offset: base,
            durable_end: match is_planted(Planted::JournaledInHeaders) {
                true => self.durable,
                false => self.in_log,
            },
            log_start: header_state.log_start,
            timestamp: header_state.now,
            reserved: [0; 2],
        }
        .seal(self.seed)
    }
}

/// Returns the contents of the last partial device block of `bytes`.
fn last_block(bytes: &[u8]) -> Vec<u8> {
    bytes[Position(bytes.len() as u64).block_floor().0 as usize..].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::memory::MemoryDisk;

    #[test]
    #[should_panic(expected = "durable end")]
    fn check_detects_a_broken_state() {
        let end = LogPosition {
            segment: Offset::ZERO,
            position: Position::ZERO,
            offset: Offset::ZERO,
        };
        let mut appender = Appender::new(MemoryDisk::new(1), 7, BLOCK_LEN, end, Vec::new());
        appender.check();
        appender.durable = Offset(1);
        appender.check();
    }
}
