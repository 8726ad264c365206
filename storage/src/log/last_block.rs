//! Defers the last, partial block of a cached write.
//!
//! The next write of a log repeats that block, so writing it costs a block for each flush. If only
//! recent frames extend into it, the flush can leave it out. The file is then in the state that a
//! torn write leaves, and those frames keep their own `flush.ms` deadline.
//!
//! **Invariant:** frames in a deferred block are not durable, stay in the tail cache, and are not
//! read from the file. The next write or [`Log::sync_written`] stores them.

use super::Log;
use super::cached::MAX_WRITE_DELAY;
use super::state::State;
use crate::appender::Write;
use crate::disk::{Disk, DiskError, File};
use crate::files::AccessMode;
use crate::position::Position;
use millrace_model::{Offset, Timestamp};
use std::time::Duration;

/// Frames are recent during this fraction of `flush.ms`. The next flush is earlier by their age.
const RECENT_DIVISOR: u64 = 10;

/// Whether a write must include its last block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastBlock {
    Write,
    MayDefer,
}

/// The first frame that extends into the last block of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BoundaryFrame {
    pub(super) base: Offset,
    pub(super) position: Position,
    pub(super) accepted_at: Timestamp,
}

impl<D: Disk> Log<D> {
    /// Returns the first offset that a flush has left out, if the log can be written. The caller
    /// must pass a later offset to [`Log::write_delayed`] within [`Log::time_to_flush`].
    #[must_use]
    pub fn deferred_from(&self) -> Option<Offset> {
        let state = self.state();
        let deferred = state
            .unsynced
            .deferred()
            .filter(|_| !state.health.is_latched());
        deferred.map(|frame| frame.base)
    }

    /// Syncs the written frames whose `flush.ms` is about to expire. The caller holds the device gate.
    pub(super) async fn sync_due(&self) -> Result<(), DiskError> {
        let can_wait = {
            let state = self.state();
            state
                .unsynced
                .deferred()
                .is_some_and(|it| !state.is_nearly_due(it.accepted_at))
        };
        if !can_wait {
            self.write_deferred().await?;
        }
        self.sync_file().await
    }

    /// Writes the deferred block, if there is one. The caller holds the device gate.
    pub(super) async fn write_deferred(&self) -> Result<(), DiskError> {
        let (written, page) = {
            let state = self.state();
            if state.unsynced.deferred().is_none() {
                return Ok(());
            }
            let page = self.shared.storage.page_of(state.appender.written_tail());
            (state.appender.written().clone(), page)
        };
        let at = written.position.block_floor();
        self.claim(at, page.as_ref().len()).await;
        let file = self.file(written.segment, AccessMode::WriteOnSync).await?;
        file.write_at(&page, at.0).await?;
        self.state_mut().unsynced.set_deferred(None);
        self.shared.tail.borrow_mut().mark_written(written.offset);
        Ok(())
    }
}

impl<D: Disk> State<D> {
    /// Returns the boundary frame of `write` if its last block can be deferred.
    pub(super) fn deferrable(&self, write: &Write<D>) -> Option<BoundaryFrame> {
        let flush_ms = self.settings.flush_ms;
        self.unsynced.boundary().filter(|frame| {
            self.settings.write_caching
                && Duration::from_millis(flush_ms) <= MAX_WRITE_DELAY
                && self
                    .unsynced
                    .since()
                    .is_some_and(|it| self.is_nearly_due(it))
                && self.age_ms(frame.accepted_at) < flush_ms / RECENT_DIVISOR
                && (write.base..write.next).contains(&frame.base)
                && frame.base >= self.appender.next_to_journal()
                && write.end.in_block() > 0
        })
    }

    /// Returns the offset below which all frames can be read from the files.
    pub(super) fn written_end(&self) -> Offset {
        self.unsynced
            .deferred()
            .map_or(self.appender.written().offset, |frame| frame.base)
    }
}
