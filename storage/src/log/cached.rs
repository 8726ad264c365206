//! Delays the writes of a log with `write.caching`, so that small batches reach its files in large
//! writes. Readers copy the delayed frames from the append buffers.
//!
//! **Invariant:** a write is delayed only if all of its frames are acknowledged and readable.

use super::Log;
use super::last_block::LastBlock;
use super::state::State;
use crate::disk::Disk;
use millrace_model::{Offset, Timestamp};
use std::time::Duration;

/// The maximum delay of a write if `flush.ms` is longer. It bounds what a killed process loses.
pub const MAX_WRITE_DELAY: Duration = Duration::from_millis(250);

/// This many bytes are written without delay. A larger write would not be much more efficient.
const IMMEDIATE_WRITE_BYTES: usize = 128 << 10;

/// A write in the last such fraction of `flush.ms` is flushed at once. Otherwise the flush would
/// soon need another small write.
const EARLY_FLUSH_DIVISOR: u64 = 8;

impl<D: Disk> Log<D> {
    /// Whether the pending frames may stay unwritten for [`Log::time_to_flush`].
    /// [`Log::changed`] resolves when this ends.
    #[must_use]
    pub fn may_delay_write(&self) -> bool {
        let state = self.state();
        let (appender, settings) = (&state.appender, &state.settings);
        let accepted = appender.accepted();
        state.has_small_cached_write()
            && state.health.is_intact()
            && !state.write_mode.is_bulk()
            && appender.readable() == accepted.offset
            && appender.written().segment == accepted.segment
            && state.unsynced.bytes() + (appender.pending_bytes() as u64) < settings.flush_bytes
            && accepted.offset.0 - appender.in_log().0 < settings.flush_messages
    }

    /// Returns the time until `flush.ms` expires for the oldest frame that is not durable.
    #[must_use]
    pub fn time_to_flush(&self, now: Timestamp) -> Duration {
        let state = self.state();
        let age = now
            .0
            .saturating_sub(state.unsynced.since().unwrap_or(now).0);
        let age = u64::try_from(age).unwrap_or(0);
        Duration::from_millis(state.settings.flush_ms.saturating_sub(age))
    }

    /// Writes the pending frames, unless another task has written those below `end`, and flushes
    /// if `flush.ms` is about to expire. Frames that arrive meanwhile stay pending.
    pub async fn write_delayed(&self, end: Offset, now: Timestamp) {
        self.state_mut().advance_clock(now);
        let _guard = self.shared.device_gate.enter().await;
        if self.written_end() >= end {
            return;
        }
        self.drain_accepted(LastBlock::MayDefer).await;
        if self.is_latched() {
            return;
        }
        let is_due = {
            let state = self.state();
            state.has_unsynced_writes()
                && state
                    .unsynced
                    .since()
                    .is_some_and(|it| state.is_nearly_due(it))
        };
        let synced = if self.written_end() < end {
            self.sync_written().await
        } else if is_due {
            self.sync_due().await
        } else {
            Ok(())
        };
        if let Err(error) = synced {
            self.on_error(&error);
        }
    }
}

impl<D: Disk> State<D> {
    /// Whether `flush.ms` is about to expire for a frame that was accepted at this time.
    pub(super) fn is_nearly_due(&self, accepted_at: Timestamp) -> bool {
        let flush_ms = self.settings.flush_ms;
        self.age_ms(accepted_at) >= flush_ms - flush_ms / EARLY_FLUSH_DIVISOR
    }

    pub(super) fn age_ms(&self, since: Timestamp) -> u64 {
        u64::try_from(self.clock.0.saturating_sub(since.0)).unwrap_or(0)
    }

    /// Whether the pending frames are acknowledged from memory and too few for a large write.
    pub(super) fn has_small_cached_write(&self) -> bool {
        let threshold = IMMEDIATE_WRITE_BYTES.min(self.pending_limit / 2);
        self.settings.write_caching && self.appender.pending_bytes() < threshold
    }
}
