//! Processes with too much to do: some of their tasks run late whenever they are woken, while the others go on.
//!
//! Without this, what one task tells another is heard before any timer is due and any byte arrives, for polls take no time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use super::clock::Moment;
use super::ready::Ready;
use super::site::{ProcessId, Shared};

/// How far behind a process is.
#[derive(Clone, Copy, Debug)]
pub struct Overload {
    /// One in so many of its tasks is late.
    pub one_in: u64,
    /// By so much at most.
    pub longest: Duration,
}

/// See the module's documentation.
#[derive(Default)]
pub(super) struct LateTasks {
    /// With each, what decides which of the tasks are late.
    overloads: RefCell<BTreeMap<ProcessId, (Overload, u64)>>,
    /// By when they run, and their numbers.
    waiting: RefCell<BTreeMap<(Moment, u64), Ready>>,
}

impl LateTasks {
    pub(super) fn set(&self, shared: &Shared, process: ProcessId, overload: Option<Overload>) {
        let mut all = self.overloads.borrow_mut();
        match overload {
            Some(overload) => all.insert(process, (overload, shared.number())),
            None => all.remove(&process),
        };
    }

    /// Gives the task back if it is to run now.
    pub(super) fn hold(&self, shared: &Shared, mut ready: Ready) -> Option<Ready> {
        let overloads = self.overloads.borrow();
        let Some((overload, salt)) = overloads.get(&ready.place.process) else {
            return Some(ready);
        };
        let lot = fastrand::Rng::with_seed(ready.task ^ (salt << 32)).u64(..overload.one_in);
        if lot > 0 || ready.has_waited {
            return Some(ready);
        }
        ready.has_waited = true;
        let at = shared.now().after(shared.draws.delay(overload.longest));
        self.waiting.borrow_mut().insert((at, ready.task), ready);
        None
    }

    pub(super) fn next(&self) -> Option<Moment> {
        let waiting = self.waiting.borrow();
        waiting.first_key_value().map(|((at, _), _)| *at)
    }

    /// Lets those run whose time has come.
    pub(super) fn run_due(&self, shared: &Shared) {
        while self.next().is_some_and(|next| next <= shared.now()) {
            let first = self.waiting.borrow_mut().pop_first();
            shared.ready.put_back(first.map(|(_, ready)| ready));
        }
    }

    /// Lets all of a process run.
    pub(super) fn release(&self, shared: &Shared, process: ProcessId) {
        let mut waiting = self.waiting.borrow_mut();
        let its = waiting.extract_if(.., |_, ready| ready.place.process == process);
        shared.ready.put_back(its.map(|(_, ready)| ready));
    }
}
