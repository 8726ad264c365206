//! Limits how many logs a shard recovers concurrently, so that memory use at startup does not grow
//! with the number of partitions.
//!
//! Replicas that no request needs yet wait in a queue of ids. They get at most half of the permits,
//! so a log that a client or follower needs does not wait behind all of them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use millrace_config::data_dir::DirectoryIndex;
use millrace_model::LogId;

use super::Shard;
use crate::budget::{MemoryBudget, Permit};
use crate::tasks;

/// The memory needed to recover a large segment: one read and a window of the same size, plus a
/// margin.
const BYTES_PER_OPENING: usize = 4 << 20;

/// Bounds on concurrent openings. They mostly wait for the disk and share its flushes.
const MIN_PERMITS: usize = 4;
const MAX_PERMITS: usize = 32;

/// Limits how many logs a shard recovers at a time.
pub(super) struct RecoveryLimiter {
    /// The permits of each directory, so that a hung disk does not take those of the others.
    permits: Vec<MemoryBudget>,
    max_workers: usize,
    queue: RefCell<VecDeque<LogId>>,
    workers: Cell<usize>,
}

impl RecoveryLimiter {
    /// Creates the limit for a shard with this `shard.memory.bytes`.
    pub(super) fn new(shard_memory: usize, directories: usize) -> Self {
        let total_permits = (shard_memory / BYTES_PER_OPENING).clamp(MIN_PERMITS, MAX_PERMITS);
        let per_directory = (total_permits / directories).max(2);
        Self {
            permits: (0..directories)
                .map(|_| MemoryBudget::new(per_directory, usize::MAX))
                .collect(),
            max_workers: total_permits / 2,
            queue: RefCell::default(),
            workers: Cell::new(0),
        }
    }

    /// Waits until one more log may be recovered.
    pub(super) async fn acquire(&self, directory: DirectoryIndex) -> Permit {
        let permit = self.permits[usize::from(directory.0)].acquire(1).await;
        permit.expect("one permit is within the limit, and the number of waiters is unlimited")
    }

    fn next(&self) -> Option<LogId> {
        self.queue.borrow_mut().pop_front()
    }
}

/// Queues a replica to be opened in the background.
pub(super) fn queue_opening(shard: &Rc<Shard>, log: LogId) {
    let limiter = &shard.recovery_limiter;
    limiter.queue.borrow_mut().push_back(log);
    if limiter.workers.get() >= limiter.max_workers {
        return;
    }
    limiter.workers.set(limiter.workers.get() + 1);
    let shard = Rc::clone(shard);
    tasks::catch_up_detached(async move {
        let limiter = &shard.recovery_limiter;
        while let Some(log) = limiter.next() {
            // The replica may have been reassigned in the meantime.
            if shard.metadata.has_replica(log) && shard.draining().raised().is_none() {
                // The error is already logged.
                let _ = shard.replica(log).await;
            }
        }
        limiter.workers.set(limiter.workers.get() - 1);
    });
}
