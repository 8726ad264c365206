//! Coalesces the small writes of a partition with `write.caching`.
//!
//! Its frames are acknowledged, replicated and consumed from memory, so only the flush settings and
//! memory limit how long a write can wait.

use std::cell::Cell;

use futures_lite::future::or;
use millrace_model::Offset;
use millrace_runtime::sleep;
use millrace_storage::MAX_WRITE_DELAY;
use millrace_storage::disk::BLOCK_LEN;

use super::Writer;
use crate::clock;

/// Delayed writes may hold the shard's memory budget divided by this.
const MEMORY_DIVISOR: usize = 4;

/// One partition's part of the bytes in a shard's delayed writes.
struct DelayedBytes<'a> {
    total: &'a Cell<usize>,
    bytes: usize,
}

impl DelayedBytes<'_> {
    /// Sets the partition's part and returns the total.
    fn set(&mut self, bytes: usize) -> usize {
        self.total.set(self.total.get() - self.bytes + bytes);
        self.bytes = bytes;
        self.total.get()
    }
}

impl Drop for DelayedBytes<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Writer<'_> {
    /// Waits until the frames below `end` must be written, or another task has written them.
    pub(super) async fn linger(self, end: Offset) {
        if !self.log().may_delay_write() {
            return;
        }
        let delay = self
            .log()
            .time_to_flush(clock::timestamp())
            .min(MAX_WRITE_DELAY);
        if delay.is_zero() {
            return;
        }
        let ended = async {
            self.partition.closed().await;
        };
        or(self.settle_while_delayed(end), or(ended, sleep(delay))).await;
    }

    async fn settle_while_delayed(self, end: Offset) {
        let limit = self.partition.context.budget.limit() / MEMORY_DIVISOR;
        let total = &self.partition.context.delayed_bytes;
        let mut bytes = DelayedBytes { total, bytes: 0 };
        while self.log().written_end() < end
            && self.log().may_delay_write()
            && bytes.set(self.log().pending_bytes() + BLOCK_LEN) <= limit
        {
            let changed = self.log().changed();
            self.partition.settle();
            changed.await;
        }
    }
}
