//! Loads the ranges after the one that a consumer is reading, across objects.

use std::rc::Rc;

use millrace_model::Offset;
use millrace_shard::tasks;
use millrace_tier::TierError;

use super::range::MIN_RANGE;
use super::{CachedRange, RemoteLog};

/// Larger requests would not make a store faster.
const MAX_RANGE: usize = 4 << 20;

/// The window grows by this factor with each range that is read. Each step takes a round trip.
const GROWTH: usize = 4;

/// The largest window, in ranges.
const MAX_WINDOW: usize = 8;

/// The number of objects after the window whose indexes are requested, so that the window does not
/// stall at the start of an object.
const INDEXES_AHEAD: usize = 2;

impl RemoteLog {
    pub(super) fn read_ahead(self: &Rc<Self>, range: &CachedRange) {
        let (log, from, window) = (Rc::clone(self), range.offsets().end, range.window.get());
        // The consumer's own load retries and reports errors.
        tasks::catch_up_detached(async move { drop(log.fill_window(from, window).await) });
    }

    async fn fill_window(
        self: &Rc<Self>,
        mut next: Offset,
        window: usize,
    ) -> Result<(), TierError> {
        let (memory, end) = (&self.shard.memory, self.partition()?.local_start());
        // The share also holds the current range and a reserve for new readers.
        let share = memory.share();
        let len = (share / (MAX_WINDOW + 2)).clamp(MIN_RANGE, MAX_RANGE);
        let max_ranges = (share / len).saturating_sub(1);
        if window == MAX_WINDOW || window > max_ranges {
            memory.request_limit((MAX_WINDOW + 2) * MAX_RANGE);
        }
        let window = window.min(max_ranges);
        for _ in 0..window {
            if next >= end {
                return Ok(());
            }
            if self.range_at(next).is_none() {
                self.load_ahead(next, len).await?;
            }
            let Some(range) = self.range_at(next) else {
                return Ok(());
            };
            range
                .window
                .update(|it| it.max(GROWTH * window).min(MAX_WINDOW));
            range.has_consumer.set(true);
            range.used_at.set(millrace_runtime::now());
            next = range.offsets().end;
        }
        for _ in 0..=INDEXES_AHEAD {
            if next >= end || window <= 1 {
                break;
            }
            let entry = self
                .object_at(&*self.head(next.plus(1)).await?, next)
                .await?;
            if entry.bytes > len as u64 {
                self.request_index(entry)?;
            }
            next = entry.end;
        }
        Ok(())
    }

    async fn load_ahead(self: &Rc<Self>, from: Offset, len: usize) -> Result<(), TierError> {
        let plan = self.plan(from, len).await?;
        if self.range_at(from).is_none()
            && let Some(charge) = self
                .shard
                .memory
                .try_acquire_ahead(plan.bytes(), 2 * MIN_RANGE)
        {
            let (log, range) = (Rc::clone(self), self.insert(&plan, charge));
            tasks::catch_up_detached(async move {
                if log.load(plan, &range).await.is_err() {
                    log.shard.failed_loads.update(|it| it + 1);
                }
                log.wake();
            });
        }
        Ok(())
    }
}
