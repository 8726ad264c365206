//! The ready tasks of a simulation.

use std::sync::{Mutex, MutexGuard, PoisonError};

use async_task::Runnable;

use super::site::SiteId;
use crate::doorbell::current_thread_id;

/// A task that is ready to run.
pub(super) struct ReadyTask {
    pub(super) site_id: SiteId,
    pub(super) task: u64,
    pub(super) runnable: Runnable,
    /// Whether the task has already served an overload delay.
    pub(super) has_waited: bool,
    /// The number of tasks that became ready before it.
    sequence: u64,
}

/// The set of ready tasks. It must be `Sync` because wakers hold it.
pub(super) struct ReadyTasks {
    thread: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tasks: Vec<ReadyTask>,
    /// The number of tasks that have ever become ready.
    count: u64,
    has_foreign_wake: bool,
}

impl ReadyTasks {
    /// Creates the set for a simulation on this thread.
    pub(super) fn new() -> Self {
        Self {
            thread: current_thread_id(),
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, site_id: SiteId, task: u64, runnable: Runnable) {
        let mut state = self.state();
        let sequence = state.count;
        state.count += 1;
        state.has_foreign_wake |= current_thread_id() != self.thread;
        state.tasks.push(ReadyTask {
            site_id,
            task,
            runnable,
            has_waited: false,
            sequence,
        });
    }

    /// Removes one task. `choose` receives the number of tasks and returns an index.
    ///
    /// # Panics
    /// If another thread has woken a task.
    pub(super) fn take(&self, choose: impl FnOnce(usize) -> usize) -> Option<ReadyTask> {
        let mut state = self.state();
        assert!(
            !state.has_foreign_wake,
            "another thread woke a simulated task, so the run is not reproducible from its seed"
        );
        let count = state.tasks.len();
        (count > 0).then(|| state.tasks.swap_remove(choose(count)))
    }

    /// Removes the tasks whose site matches `filter`.
    pub(super) fn take_all(&self, filter: impl Fn(SiteId) -> bool) -> Vec<ReadyTask> {
        let mut state = self.state();
        state
            .tasks
            .extract_if(.., |ready| filter(ready.site_id))
            .collect()
    }

    /// Reinserts tasks that were removed.
    pub(super) fn reinsert(&self, tasks: impl IntoIterator<Item = ReadyTask>) {
        self.state().tasks.extend(tasks);
    }

    /// Removes all tasks of one shard.
    pub(super) fn take_all_of(&self, site_id: SiteId) -> Vec<ReadyTask> {
        self.take_all(|candidate| candidate == site_id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state().tasks.is_empty()
    }

    /// Returns the number of tasks that have ever become ready.
    pub(super) fn count(&self) -> u64 {
        self.state().count
    }

    /// Returns whether any of the first `count` tasks to become ready still waits on this shard.
    pub(super) fn any_of_first(&self, count: u64, site_id: SiteId) -> bool {
        let state = self.state();
        let mut shard_tasks = state.tasks.iter().filter(|ready| ready.site_id == site_id);
        shard_tasks.any(|ready| ready.sequence < count)
    }
}
