//! The tasks of a simulated shard.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use slab::Slab;

use super::counts::{self, Cost};
use super::ready::ReadyTask;
use super::site::Site;
use crate::pool::Job;

pub(crate) type Task<T> = async_task::Task<T>;

/// The live tasks of a simulated shard.
pub(crate) struct Tasks {
    pub(super) site: Rc<Site>,
    /// A waker for each live task, used to drop the tasks when the process ends.
    alive: RefCell<Slab<Waker>>,
}

/// Removes a task from `alive` when the task is dropped.
struct TaskGuard(Rc<Tasks>, usize);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        let waker = self.0.alive.borrow_mut().try_remove(self.1);
        drop(waker);
    }
}

impl Tasks {
    pub(super) fn new(site: Rc<Site>) -> Rc<Self> {
        Rc::new(Self {
            site,
            alive: RefCell::default(),
        })
    }

    pub(crate) fn spawn<T: 'static>(
        self: &Rc<Self>,
        task: impl Future<Output = T> + 'static,
    ) -> Task<T> {
        let mut alive = self.alive.borrow_mut();
        let entry = alive.vacant_entry();
        let guard = TaskGuard(Rc::clone(self), entry.key());
        let task = async move {
            let _guard = guard;
            task.await
        };
        let (site_id, number) = (self.site.site_id, self.site.shared.number());
        let ready = Arc::clone(&self.site.shared.ready);
        let schedule = move |runnable| {
            counts::wake(site_id);
            ready.push(site_id, number, runnable);
        };
        counts::count(Cost::Task);
        let (runnable, task) = async_task::spawn_local(task, schedule);
        entry.insert(runnable.waker());
        drop(alive);
        runnable.schedule();
        task
    }

    /// Schedules a simulated blocking job.
    pub(crate) fn run_blocking(&self, job: Job) {
        self.site.shared.jobs.add(&self.site, job);
    }

    /// Returns whether the shard has no pending blocking jobs.
    pub(crate) fn is_blocking_pool_idle(&self) -> bool {
        self.site.shared.jobs.is_idle(&self.site)
    }

    /// Takes all live tasks so that they can be dropped. Dropping them may spawn others.
    pub(super) fn take_alive(&self) -> Vec<ReadyTask> {
        let alive = self.alive.borrow();
        let wakers: Vec<Waker> = alive.iter().map(|(_, waker)| waker.clone()).collect();
        drop(alive);
        // Waking puts every task in the ready set, from which it can be taken.
        wakers.into_iter().for_each(Waker::wake);
        self.site.shared.ready.take_all_of(self.site.site_id)
    }
}
