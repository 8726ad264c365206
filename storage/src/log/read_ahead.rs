//! Read-ahead, so that a sequential reader finds its next data in memory or already loading.

use super::Log;
use super::load::{BackgroundLoad, BlockRange, STRETCH_LEN};
use crate::IoClass;
use crate::cache::{LoadClaim, LoadOrWait, ReadAheadReservation};
use crate::disk::Disk;
use crate::storage::Spawner;
use millrace_model::Offset;
use std::rc::Rc;

/// The minimum read-ahead window: twice what a stream consumes at once when it resumes, so that the
/// device reads the second half while the first is sent.
const MIN_READ_AHEAD: usize = 8 * STRETCH_LEN;

/// The maximum read-ahead window per reader: twice the size of a large Fetch response.
const MAX_READ_AHEAD: usize = 8 << 20;

impl<D: Disk> Log<D> {
    /// Loads the data after `next` in the background, if the read of `len` bytes that ended there
    /// was sequential. The window is twice the read size.
    pub(super) fn read_ahead(&self, from: Offset, next: Offset, len: usize) {
        let is_sequential = self.state_mut().activity.record_read(from, next);
        let Some(spawner) = self.shared.storage.spawner.borrow().clone() else {
            return;
        };
        if is_sequential && self.shared.tail.borrow().find(next).is_none() {
            let window = len.saturating_mul(2).clamp(MIN_READ_AHEAD, MAX_READ_AHEAD);
            self.fill_window(&spawner, next, window);
        }
    }

    fn fill_window(&self, spawner: &Spawner, mut next: Offset, window: usize) {
        let cache = &self.shared.storage.cache;
        let mut ahead = 0;
        while ahead < window && next < self.written_end() && !self.is_in_tail(next) {
            let Some(mut block_range) = self.block_range(next) else {
                return self.prefetch_index(spawner, next);
            };
            if !cache.is_cached_or_loading(block_range.key, block_range.span.end) {
                // Read a whole stretch even if it extends past the window, so that the device gets
                // few large reads instead of many small ones.
                block_range = self.extend_range(block_range, STRETCH_LEN);
                let Some(reservation) = cache.reserve_ahead(block_range.len()) else {
                    return;
                };
                let LoadOrWait::Load(claim) =
                    cache.load_or_wait(block_range.key, block_range.end())
                else {
                    return;
                };
                let (log, background) = (self.clone(), BackgroundLoad::begin(self));
                let load = async move {
                    log.load_ahead(block_range, reservation, claim).await;
                    drop(background);
                };
                spawner(Box::pin(IoClass::of_reads().for_reads(load)));
            }
            ahead += block_range.len();
            let Some(next_offset) = self.offset_after(&block_range) else {
                return;
            };
            next = next_offset;
        }
    }

    async fn load_ahead(
        &self,
        block_range: BlockRange,
        reservation: ReadAheadReservation,
        claim: LoadClaim<D>,
    ) {
        // Errors are ignored here; the reader encounters and reports them itself.
        if let Ok(Some(stretch)) = self.load(&block_range).await {
            stretch.reservation.set(Some(reservation));
            claim.complete(Rc::new(stretch));
        }
    }

    /// Loads the index of the segment that contains `next` in the background. At most one such load
    /// runs at a time.
    fn prefetch_index(&self, spawner: &Spawner, next: Offset) {
        if self.shared.is_prefetching_index.replace(true) {
            return;
        }
        let log = self.clone();
        spawner(Box::pin(async move {
            // The reader reports any error itself.
            let _ = log.ensure_index(next).await;
            log.shared.is_prefetching_index.set(false);
        }));
    }
}
