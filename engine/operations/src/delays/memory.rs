//! Divides a shard's memory for delayed delivery among its movers.
//!
//! A mover may use an equal share, or everything that the others leave if that is more. Memory is
//! not taken back from an idle mover, so the total can reach twice the limits below.

use std::cell::Cell;
use std::rc::Rc;

use millrace_delays::Memory;
use millrace_shard::budget::{MemoryBudget, Permit};

/// Memory for records that are not in a run, and the size up to which runs are merged.
pub(super) const RUN_BYTES: usize = 16 << 20;

/// Memory for the current pages of runs: one page each for ten million records of 1 KiB.
const PAGES_BYTES: usize = 20 << 20;

/// Memory for delivered batches that are not committed yet.
const IN_FLIGHT_BYTES: usize = 4 << 20;

/// The minimum share of each kind, below which writes would be inefficient.
const MIN_SHARE: usize = 64 << 10;

/// The memory of all movers of a shard.
pub(super) struct MemoryPool {
    used: Cell<Memory>,
    movers: Cell<usize>,
    /// Allows one spill at a time, because each holds a whole run in memory.
    spills: MemoryBudget,
}

impl Default for MemoryPool {
    fn default() -> Self {
        Self {
            used: Cell::default(),
            movers: Cell::default(),
            spills: MemoryBudget::new(1, usize::MAX),
        }
    }
}

impl MemoryPool {
    pub(super) fn join(self: &Rc<Self>) -> MemoryShare {
        self.movers.update(|movers| movers + 1);
        MemoryShare {
            pool: Rc::clone(self),
            used: Cell::default(),
        }
    }

    pub(super) fn used(&self) -> usize {
        self.used.get().recent + self.used.get().pages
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
        self.pool.used.update(|all| Memory {
            recent: all.recent - before.recent + used.recent,
            pages: all.pages - before.pages + used.pages,
        });
    }

    pub(super) fn limit(&self) -> Memory {
        let (all, own) = (self.pool.used.get(), self.used.get());
        let limit = |total, others| {
            self.pool
                .equal_share(total)
                .max(total.saturating_sub(others))
        };
        Memory {
            recent: limit(RUN_BYTES, all.recent - own.recent),
            pages: limit(PAGES_BYTES, all.pages - own.pages),
        }
    }

    pub(super) fn in_flight_limit(&self) -> usize {
        self.pool.equal_share(IN_FLIGHT_BYTES)
    }

    pub(super) async fn spill_permit(&self) -> Permit {
        let permit = self.pool.spills.acquire(1).await;
        permit.expect("the number of waiters is not limited")
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.set_used(Memory::default());
        self.pool.movers.update(|movers| movers - 1);
    }
}
