//! Simulates overloaded processes: some tasks are delayed on every wake-up while the others run
//! normally.
//!
//! Polls take no virtual time, so without this a message between tasks would always arrive before
//! any timer or network event.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use super::clock::Moment;
use super::ready::ReadyTask;
use super::site::{ProcessId, Shared};

/// The degree of overload of a process.
#[derive(Clone, Copy, Debug)]
pub struct Overload {
    /// One in this many tasks is delayed.
    pub one_in: u64,
    /// The maximum delay.
    pub max_delay: Duration,
}

/// The overloaded processes and their delayed tasks.
#[derive(Default)]
pub(super) struct DelayedTasks {
    /// Each process's overload, with a salt that selects the delayed tasks.
    overloads: RefCell<BTreeMap<ProcessId, (Overload, u64)>>,
    /// The delayed tasks, ordered by release time and task number.
    waiting: RefCell<BTreeMap<(Moment, u64), ReadyTask>>,
}

impl DelayedTasks {
    pub(super) fn set(&self, shared: &Shared, process: ProcessId, overload: Option<Overload>) {
        let mut overloads = self.overloads.borrow_mut();
        match overload {
            Some(overload) => overloads.insert(process, (overload, shared.number())),
            None => overloads.remove(&process),
        };
    }

    /// Delays the task, or returns it if it should run now.
    pub(super) fn delay(&self, shared: &Shared, mut ready: ReadyTask) -> Option<ReadyTask> {
        let overloads = self.overloads.borrow();
        let Some((overload, salt)) = overloads.get(&ready.site_id.process) else {
            return Some(ready);
        };
        let roll = fastrand::Rng::with_seed(ready.task ^ (salt << 32)).u64(..overload.one_in);
        if roll > 0 || ready.has_waited {
            return Some(ready);
        }
        ready.has_waited = true;
        let at = shared
            .now()
            .after(shared.random_streams.delay(overload.max_delay));
        self.waiting.borrow_mut().insert((at, ready.task), ready);
        None
    }

    pub(super) fn next(&self) -> Option<Moment> {
        let waiting = self.waiting.borrow();
        waiting.first_key_value().map(|((at, _), _)| *at)
    }

    /// Releases the tasks whose delay has expired.
    pub(super) fn run_due(&self, shared: &Shared) {
        while self.next().is_some_and(|next| next <= shared.now()) {
            let first = self.waiting.borrow_mut().pop_first();
            shared.ready.reinsert(first.map(|(_, ready)| ready));
        }
    }

    /// Releases all delayed tasks of a process.
    pub(super) fn release(&self, shared: &Shared, process: ProcessId) {
        let mut waiting = self.waiting.borrow_mut();
        let removed = waiting.extract_if(.., |_, ready| ready.site_id.process == process);
        shared.ready.reinsert(removed.map(|(_, ready)| ready));
    }
}
