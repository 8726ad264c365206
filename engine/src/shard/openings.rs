//! Bounds the logs that a shard recovers at a time, so that the memory of a restart does not grow with the number of partitions.
//!
//! Replicas that no request needs yet wait in a queue of ids. At most half of the turns go to them, so a log that a client or a
//! follower waits for does not wait behind all of them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use millrace_model::LogId;

use super::Shard;
use crate::budget::{MemoryBudget, Permit};
use crate::tasks;

/// What recovery holds for a large segment: a read, and a window of the same size, with room to spare.
const BYTES_PER_OPENING: usize = 4 << 20;

/// Openings at a time. They mostly wait for the disk, and share its flushes.
const LEAST_TURNS: usize = 2;
const MOST_TURNS: usize = 32;

/// Limits how many logs a shard recovers at a time.
pub(super) struct Openings {
    turns: MemoryBudget,
    queue: RefCell<VecDeque<LogId>>,
    workers: Cell<usize>,
}

impl Openings {
    /// For a shard with this `shard.memory.bytes`.
    pub(super) fn new(shard_memory: usize) -> Self {
        let turns = (shard_memory / BYTES_PER_OPENING).clamp(LEAST_TURNS, MOST_TURNS);
        Self {
            turns: MemoryBudget::new(turns, usize::MAX),
            queue: RefCell::default(),
            workers: Cell::new(0),
        }
    }

    /// Waits until one more log may be recovered.
    pub(super) async fn turn(&self) -> Permit {
        let turn = self.turns.acquire(1).await;
        turn.expect("one turn is within the limit, and any number may wait")
    }

    fn next(&self) -> Option<LogId> {
        self.queue.borrow_mut().pop_front()
    }
}

impl Shard {
    /// Opens a replica after those that were queued before it.
    pub(super) fn open_in_turn(self: &Rc<Self>, log: LogId) {
        let openings = &self.openings;
        openings.queue.borrow_mut().push_back(log);
        if openings.workers.get() >= openings.turns.limit() / 2 {
            return;
        }
        openings.workers.set(openings.workers.get() + 1);
        let shard = Rc::clone(self);
        tasks::catch_up_detached(async move {
            let openings = &shard.openings;
            while let Some(log) = openings.next() {
                // The replica may have been moved away meanwhile.
                if shard.metadata.is_held(log) && shard.draining().raised().is_none() {
                    // What cannot be opened was logged.
                    let _ = shard.replica(log).await;
                }
            }
            openings.workers.set(openings.workers.get() - 1);
        });
    }
}
