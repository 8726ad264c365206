//! The run queues and their weighted scheduling.

use std::collections::VecDeque;
use std::time::Duration;

use async_task::Runnable;

use crate::task::Class;

/// One queue for each class.
#[derive(Debug, Default)]
pub(super) struct Queues {
    queues: [Queue; 3],
}

#[derive(Debug, Default)]
struct Queue {
    ready: VecDeque<Runnable>,
    /// The run time of the queue's tasks, divided by its shares.
    weighted_runtime: u64,
    /// Tasks that were ready when the current turn began and have not run yet.
    remaining_in_turn: usize,
}

impl Queues {
    pub(super) fn push(&mut self, class: Class, task: Runnable) {
        let min_runtime = self.busy().map(|queue| queue.weighted_runtime).min();
        let queue = &mut self.queues[class.index()];
        if queue.ready.is_empty() {
            // An idle queue earns no credit, because it would then starve the others.
            queue.weighted_runtime = queue.weighted_runtime.max(min_runtime.unwrap_or_default());
        }
        queue.ready.push_back(task);
    }

    fn busy(&self) -> impl Iterator<Item = &Queue> {
        self.queues.iter().filter(|queue| !queue.ready.is_empty())
    }

    /// Returns the next task of the class with the least weighted run time.
    pub(super) fn pop(&mut self) -> Option<(Class, Runnable)> {
        let busy = Class::ALL.into_iter();
        let busy = busy.filter(|class| !self.queues[class.index()].ready.is_empty());
        let class = busy.min_by_key(|class| self.queues[class.index()].weighted_runtime)?;
        let queue = &mut self.queues[class.index()];
        queue.remaining_in_turn = queue.remaining_in_turn.saturating_sub(1);
        queue.ready.pop_front().map(|task| (class, task))
    }

    /// Charges run time to `class`.
    pub(super) fn charge(&mut self, class: Class, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        // Charge at least a nanosecond, so that no poll is free.
        let weighted = nanos.max(1) * 1000 / class.shares() as u64;
        self.queues[class.index()].weighted_runtime += weighted;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.busy().next().is_none()
    }

    /// Returns whether all tasks that were ready at the start of the turn have run. If so, starts a
    /// new turn.
    pub(super) fn end_turn(&mut self) -> bool {
        let is_over = self.queues.iter().all(|queue| queue.remaining_in_turn == 0);
        if is_over {
            for queue in &mut self.queues {
                queue.remaining_in_turn = queue.ready.len();
            }
        }
        is_over
    }
}
