//! Divides a shard's memory for delayed delivery among its movers.
//!
//! | use | part of the budget |
//! | --- | --- |
//! | records that are not in a run | 4/16, and 1/16 more during a spill |
//! | the current pages of runs | 5/16: by default, one page each for ten million records of 1 KiB |
//! | one spill | 4/16 |
//! | delivered batches that are not committed | 1/16 |
//!
//! A mover may use an equal share, or everything that the others leave if that is more. When they
//! need their shares, it spills its records and drops its pages.

use std::cell::Cell;
use std::rc::Rc;

use millrace_delays::Memory;
use millrace_shard::budget::{MemoryBudget, Permit};

/// The budget is `shard.memory.bytes`, which follows the memory limit, within these bounds.
const MIN_BUDGET: usize = 4 << 20;
const MAX_BUDGET: usize = 64 << 20;

/// Maximum concurrent large reads. Each may exceed the limits by one batch, whose size in memory is
/// unknown until it is decoded.
const LARGE_READS: usize = 2;

/// Reclaiming visits every mover, so it waits for growth by the budget divided by this.
const RECLAIM_DIVISOR: usize = 128;

/// The minimum share of each kind, below which writes would be inefficient.
const MIN_SHARE: usize = 64 << 10;

/// The memory of all movers of a shard.
pub(super) struct MemoryPool {
    budget: Cell<usize>,
    used: Cell<Memory>,
    /// The bytes that movers have added since memory was last reclaimed.
    growth: Cell<usize>,
    movers: Cell<usize>,
    reads: MemoryBudget,
    /// Allows one spill at a time, because each holds a whole run in memory.
    spills: MemoryBudget,
}

impl Default for MemoryPool {
    fn default() -> Self {
        Self {
            used: Cell::default(),
            budget: Cell::new(MIN_BUDGET),
            growth: Cell::default(),
            movers: Cell::default(),
            reads: MemoryBudget::new(LARGE_READS, usize::MAX),
            spills: MemoryBudget::new(1, usize::MAX),
        }
    }
}

impl MemoryPool {
    pub(super) fn join(self: &Rc<Self>, shard_memory: usize) -> MemoryShare {
        self.budget.set(shard_memory.clamp(MIN_BUDGET, MAX_BUDGET));
        self.movers.update(|movers| movers + 1);
        MemoryShare {
            pool: Rc::clone(self),
            used: Cell::default(),
        }
    }

    pub(super) fn used(&self) -> usize {
        self.used.get().recent + self.used.get().pages
    }

    /// Returns whether the caller must now make all movers apply their limits.
    pub(super) fn take_reclaim(&self) -> bool {
        let (used, total) = (self.used.get(), self.total());
        let is_due = (used.recent > total.recent || used.pages > total.pages)
            && self.growth.get() >= self.budget.get() / RECLAIM_DIVISOR;
        if is_due {
            self.growth.set(0);
        }
        is_due
    }

    fn total(&self) -> Memory {
        Memory {
            recent: self.budget.get() / 4,
            pages: self.budget.get() / 16 * 5,
        }
    }

    fn equal_share(&self, total: usize) -> usize {
        (total / self.movers.get()).max(MIN_SHARE)
    }
}

/// One mover's part of the pool.
pub(super) struct MemoryShare {
    pool: Rc<MemoryPool>,
    used: Cell<Memory>,
}

impl MemoryShare {
    pub(super) fn set_used(&self, used: Memory) {
        let before = self.used.replace(used);
        let added =
            used.recent.saturating_sub(before.recent) + used.pages.saturating_sub(before.pages);
        self.pool
            .growth
            .update(|growth| growth.saturating_add(added));
        self.pool.used.update(|total| Memory {
            recent: total.recent - before.recent + used.recent,
            pages: total.pages - before.pages + used.pages,
        });
    }

    pub(super) fn limit(&self) -> Memory {
        let (pool_used, own_used) = (self.pool.used.get(), self.used.get());
        let limit = |total: usize, others| {
            // A mover that waits for its followers cannot spill, so the share may not be available.
            let available = with_margin(total).saturating_sub(others).max(MIN_SHARE);
            let share = self.pool.equal_share(total).min(available);
            share.max(total.saturating_sub(others))
        };
        let total = self.pool.total();
        Memory {
            recent: limit(total.recent, pool_used.recent - own_used.recent),
            pages: limit(total.pages, pool_used.pages - own_used.pages),
        }
    }

    /// Returns the size up to which runs are merged.
    pub(super) fn run_bytes(&self) -> usize {
        self.pool.total().recent
    }

    pub(super) fn in_flight_limit(&self) -> usize {
        self.pool.equal_share(self.pool.budget.get() / 16)
    }

    /// Waits until a large read may start. If memory is full, that is after the queued spills, which
    /// depend only on the local disk.
    pub(super) async fn read_permit(&self) -> Permit {
        let permit = acquire(&self.pool.reads).await;
        if self.pool.used.get().recent >= with_margin(self.pool.total().recent) {
            drop(self.spill_permit().await);
        }
        permit
    }

    pub(super) async fn spill_permit(&self) -> Permit {
        acquire(&self.pool.spills).await
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.set_used(Memory::default());
        self.pool.movers.update(|movers| movers - 1);
    }
}

/// Adds the margin that lets reading continue during a spill.
const fn with_margin(bytes: usize) -> usize {
    bytes + bytes / 4
}

async fn acquire(permits: &MemoryBudget) -> Permit {
    let permit = permits.acquire(1).await;
    permit.expect("the number of waiters is not limited")
}
