//! The memory budgets of a shard, and the watches on the slow clients that hold their memory.

use std::rc::Rc;

use crate::budget::MemoryBudget;
use crate::stall::{self, StallWatches};
use millrace_config::config::Config;

/// Maximum streams waiting for memory. Further ones get a throttling error.
const MAX_BUDGET_WAITERS: usize = 16 * 1024;

/// The limits on what the clients of one shard can hold at a time.
pub(super) struct ShardBudgets {
    requests: MemoryBudget,
    responses: MemoryBudget,
    waiting_streams: MemoryBudget,
    slice_permits: MemoryBudget,
    stalls: Rc<StallWatches>,
}

impl ShardBudgets {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            requests: MemoryBudget::new(config.shard_memory_bytes.as_usize(), MAX_BUDGET_WAITERS),
            responses: MemoryBudget::optional(config.budgets.responses.map(|it| it.as_usize())),
            waiting_streams: MemoryBudget::optional(config.budgets.buffers.map(|it| it.as_usize())),
            slice_permits: MemoryBudget::new(1, usize::MAX),
            stalls: Rc::default(),
        }
    }

    /// Returns the budget of `shard.memory.bytes`, for requests and unwritten batches.
    pub(super) fn requests(&self) -> &MemoryBudget {
        &self.requests
    }

    /// Returns the budget for Kafka responses that are being read or not yet written.
    pub(super) fn responses(&self) -> &MemoryBudget {
        &self.responses
    }

    /// Returns the budget for data that native streams receive while they wait for memory.
    pub(super) fn waiting_streams(&self) -> &MemoryBudget {
        &self.waiting_streams
    }

    /// Returns the single permit that paused listings queue for.
    pub(super) fn slice_permits(&self) -> &MemoryBudget {
        &self.slice_permits
    }

    pub(super) fn stalls(&self) -> &Rc<StallWatches> {
        &self.stalls
    }

    /// Creates the budget for frames from leaders, of the same size as the clients' budget.
    /// Producers hold memory until followers have their data, so with a shared budget, brokers that
    /// follow each other would deadlock.
    pub(super) fn new_follower_budget(&self) -> MemoryBudget {
        MemoryBudget::new(self.requests.limit(), MAX_BUDGET_WAITERS)
    }

    /// Disconnects slow clients whose memory is needed. `awaits_other_memory` returns whether a task
    /// waits for memory outside these budgets.
    pub(super) fn sweep_stalled(&self, awaits_other_memory: impl FnOnce() -> bool) {
        let memory = stall::Memory {
            budget: self.requests.limit(),
            awaited_responses: (self.responses.waiters() > 0).then(|| self.responses.limit()),
            is_awaited: self.requests.waiters() > 0 || awaits_other_memory(),
        };
        self.stalls.sweep(millrace_runtime::now(), memory);
    }
}
