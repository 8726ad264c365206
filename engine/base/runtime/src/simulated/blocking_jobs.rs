//! Simulated blocking jobs. Each runs atomically after a random delay.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use super::clock::Moment;
use super::site::{ProcessId, Site};
use super::trace::Event;
use crate::pool::Job;

/// The pending jobs, ordered by completion time and sequence number.
#[derive(Default)]
pub(super) struct Jobs(RefCell<BTreeMap<(Moment, u64), PendingJob>>);

struct PendingJob {
    shard: Rc<Site>,
    job: Job,
}

impl Jobs {
    pub(super) fn add(&self, shard: &Rc<Site>, job: Job) {
        let shared = &shard.shared;
        let at = shared.now().after(shared.random_streams.job_time());
        let shard = Rc::clone(shard);
        let pending = PendingJob { shard, job };
        let number = pending.shard.shared.number();
        self.0.borrow_mut().insert((at, number), pending);
    }

    pub(super) fn next(&self) -> Option<Moment> {
        let jobs = self.0.borrow();
        jobs.first_key_value().map(|((at, _), _)| *at)
    }

    /// Runs the jobs that are due.
    pub(super) fn run_due(&self, now: Moment) {
        while self.next().is_some_and(|next| next <= now) {
            let first = self.0.borrow_mut().pop_first();
            first.into_iter().for_each(|(_, pending)| pending.run());
        }
    }

    /// Returns whether the shard has no pending jobs.
    pub(super) fn is_idle(&self, shard: &Site) -> bool {
        let jobs = self.0.borrow();
        jobs.values().all(|job| job.shard.site_id != shard.site_id)
    }

    /// Drops the pending jobs of a process, whose threads end with it.
    pub(super) fn drop_jobs_of(&self, process: ProcessId) {
        let is_in_process = |job: &mut PendingJob| job.shard.site_id.process == process;
        let mut jobs = self.0.borrow_mut();
        let ended: Vec<_> = jobs.extract_if(.., |_, job| is_in_process(job)).collect();
        drop(jobs);
        ended.into_iter().for_each(|(_, pending)| pending.discard());
    }
}

impl PendingJob {
    /// Runs the job as if on a separate thread that has no runtime.
    fn run(self) {
        self.shard.trace(Event::Job);
        let no_runtime = Cell::new(None);
        let _guard = self.shard.for_blocking_thread().enter(&no_runtime);
        (self.job)();
    }

    fn discard(self) {
        let no_runtime = Cell::new(None);
        let _guard = self.shard.for_blocking_thread().enter(&no_runtime);
        drop(self.job);
    }
}
