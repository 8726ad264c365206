//! Preallocates space in the active segment, concurrently with its writes.
//! [`Space`](crate::space::Space) decides what to preallocate and when. Each step is a
//! [`Preparation`], which prepares one range by allocating or zeroing it.
//!
//! **Invariant:** a task holds `prealloc_gate` while it prepares space, and while it creates,
//! seals, truncates or removes a segment file. A task that needs both gates acquires the device
//! gate first.

use super::Log;
use crate::disk::{Disk, DiskError, File};
use crate::files::AccessMode;
use crate::position::Position;
use crate::segment::{Segment, Stage};
use crate::space::{Preparation, ZERO_WRITE};
use millrace_model::Offset;
use std::cell::Cell;

impl<D: Disk> Log<D> {
    /// Whether space should be preallocated and no task is doing so. If so, the caller should spawn
    /// [`Log::prepare_space`]. Skipping it only makes writes slower.
    #[must_use]
    pub fn needs_preallocation(&self) -> bool {
        !self.shared.prealloc_gate.is_locked() && self.due_preparation().is_some()
    }

    /// Prepares space for future writes, if due. Runs concurrently with [`Log::write_pending`]; a
    /// write waits only if it needs the blocks being prepared.
    pub async fn prepare_space(&self) {
        let _guard = self.shared.prealloc_gate.enter().await;
        let Some((base, preparation)) = self.due_preparation() else {
            return;
        };
        self.state_mut().space.begin(preparation);
        let prepared = self.prepare(base, preparation).await;
        let files = &self.shared.storage.files;
        if self.write_access() != AccessMode::WriteOnSync && files.is_over_half_full() {
            // The writes use a separate handle. Keeping two per log would thrash the file cache on
            // a shard with many logs.
            files.close_handle(self.key(base), AccessMode::WriteOnSync);
        }
        let mut state = self.state_mut();
        match prepared {
            Ok(()) => state.space.complete(preparation),
            Err(error) => {
                // No write depends on preparation, and a real problem will surface in the writes.
                state.space.pause();
                if !error.is_full() {
                    tracing::warn!(log = %self.name(), %error, "could not preallocate space");
                }
            }
        }
    }

    /// Reserves the blocks of the open segment up to `segment.bytes`, so that the log can be written on a disk that others have
    /// filled. A failure is ignored: the writes themselves report it.
    pub async fn reserve_segment(&self) {
        let _guard = self.shared.prealloc_gate.enter().await;
        let (base, len) = {
            let state = self.state();
            let base = state.appender.written().segment;
            let is_open = |it: &Segment| matches!(it.stage, Stage::Open) && it.has_file;
            if !state.segments.at(base).is_some_and(is_open) {
                return;
            }
            (base, state.settings.segment_bytes)
        };
        if let Ok(file) = self.file(base, self.write_access()).await {
            let _ = file.allocate(len).await;
        }
    }

    /// Stops preallocation until the log is busy again. Waits for any preparation to finish, so
    /// that none is left running when the executor stops.
    pub(super) async fn stop_preallocation(&self) {
        let _guard = self.shared.prealloc_gate.enter().await;
        self.state_mut().space.suspend();
    }

    /// Returns the active segment and the preparation that is due in it.
    fn due_preparation(&self) -> Option<(Offset, Preparation)> {
        let state = self.state();
        let base = state.appender.written().segment;
        let segment = state.segments.at(base)?;
        let is_open = matches!(segment.stage, Stage::Open) && segment.has_file;
        if !is_open || !state.health.is_intact() {
            return None;
        }
        let preparation = state.space.plan(state.settings.segment_bytes)?;
        // Take turns, or logs written at the same rate would always zero at the same moment.
        let can_wait = matches!(preparation, Preparation::Zero { .. }) && !state.space.is_low();
        let may_zero = !can_wait || self.shared.storage.zeroing.get() == 0;
        may_zero.then_some((base, preparation))
    }

    async fn prepare(&self, base: Offset, preparation: Preparation) -> Result<(), DiskError> {
        // The preparation need not be durable until a write that uses the space is.
        let file = self.file(base, AccessMode::WriteOnSync).await?;
        let length = match preparation {
            Preparation::Allocate { to, .. } => Some(to),
            Preparation::Zero { length, .. } => length,
        };
        if let Some(length) = length {
            // An extending write takes an exclusive lock, and the kernel hands it to a blocking
            // thread. Setting the length and allocating the blocks in advance avoids both. Allocate
            // first, because on reopening, the whole file length is assumed to be allocated.
            file.allocate(length.0).await?;
            file.truncate(length.0).await?;
        }
        let Preparation::Zero { from, to, .. } = preparation else {
            return Ok(());
        };
        let _zeroing_guard = ZeroingGuard::begin(&self.shared.storage.zeroing);
        let zeros = self.shared.storage.zeros();
        let mut at = from;
        while at < to {
            file.write_at(&zeros, at.0).await?;
            at = at.plus(ZERO_WRITE);
        }
        Ok(())
    }

    /// Claims the range for a write that is about to start, waiting for any overlapping
    /// preparation. Returns whether its blocks are already allocated.
    pub(super) async fn claim(&self, at: Position, len: usize) -> bool {
        while self.state().space.is_preparing(at, len) {
            drop(self.shared.prealloc_gate.enter().await);
        }
        self.state_mut().space.claim(at, len)
    }
}

/// Counts a log as writing zeros until the guard is dropped.
struct ZeroingGuard<'a>(&'a Cell<u32>);

impl<'a> ZeroingGuard<'a> {
    fn begin(zeroing: &'a Cell<u32>) -> Self {
        zeroing.set(zeroing.get() + 1);
        Self(zeroing)
    }
}

impl Drop for ZeroingGuard<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}
