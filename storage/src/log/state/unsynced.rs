//! The size and age of the frames that are not durable in the log's files, which determine when it
//! syncs. The times are those that callers have passed in.

use crate::appender::FramePlacement;
use crate::log::last_block::BoundaryFrame;
use crate::position::Position;
use crate::scan::FrameSummary;
use millrace_model::{Offset, Timestamp};

pub(crate) struct Unsynced {
    /// The size of the unsynced writes.
    bytes: u64,
    /// The time of the oldest unsynced frame.
    since: Option<Timestamp>,
    /// The time of the first frame in the newest append buffer.
    buffered_since: Timestamp,
    /// The boundary frame of the newest append buffer.
    boundary: Option<BoundaryFrame>,
    /// The boundary frame of the last write, while its last block is deferred.
    deferred: Option<BoundaryFrame>,
    /// A flush waits for the writer, which syncs each write until this offset is durable.
    flush_end: Offset,
}

impl Unsynced {
    pub(super) const fn new(now: Timestamp) -> Self {
        Self {
            bytes: 0,
            since: None,
            buffered_since: now,
            boundary: None,
            deferred: None,
            flush_end: Offset::ZERO,
        }
    }

    /// Forgets all frames, after a repeated recovery has synced them.
    pub(super) const fn reset(&mut self) {
        *self = Self::new(self.buffered_since);
    }

    /// Records an accepted frame. The first frame of a write is never its boundary frame, because
    /// the write would store no frame.
    pub(super) fn on_accepted(
        &mut self,
        frame: &FrameSummary,
        placement: FramePlacement,
        now: Timestamp,
    ) {
        if placement.write_at.is_some() {
            (self.boundary, self.buffered_since) = (None, now);
        } else if placement.frame_at <= placement.frame_at.plus(frame.len).block_floor() {
            self.boundary = Some(BoundaryFrame {
                base: frame.base,
                position: placement.frame_at,
                accepted_at: now,
            });
        }
        self.since.get_or_insert(now);
    }

    pub(super) const fn on_written(&mut self, len: usize) {
        self.bytes += len as u64;
    }

    /// Records whether the last block of the last write is deferred.
    pub(crate) const fn set_deferred(&mut self, frame: Option<BoundaryFrame>) {
        self.deferred = frame;
    }

    /// Records a sync of everything that was written.
    pub(super) fn on_synced(&mut self, has_pending: bool, now: Timestamp) {
        self.bytes = 0;
        self.since = has_pending.then_some(self.buffered_since.min(now));
    }

    /// Records a sync that has left out the deferred frames, which end at `written`.
    pub(super) fn on_partly_synced(&mut self, written: Position) {
        if let Some(frame) = self.deferred {
            self.bytes = written.since(frame.position) as u64;
            self.since = Some(frame.accepted_at);
        }
    }

    pub(crate) fn request_flush(&mut self, end: Offset) {
        self.flush_end = self.flush_end.max(end);
    }

    pub(super) fn restart_timers(&mut self, now: Timestamp) {
        self.since = self.since.map(|since| since.min(now));
        for frame in self.boundary.iter_mut().chain(&mut self.deferred) {
            frame.accepted_at = frame.accepted_at.min(now);
        }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) const fn since(&self) -> Option<Timestamp> {
        self.since
    }

    pub(crate) const fn boundary(&self) -> Option<BoundaryFrame> {
        self.boundary
    }

    pub(crate) const fn deferred(&self) -> Option<BoundaryFrame> {
        self.deferred
    }

    pub(crate) const fn flush_end(&self) -> Offset {
        self.flush_end
    }
}
