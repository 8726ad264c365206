//! The one timer of a coordinator. A coordinator that waits for nothing has none.
//!
//! Deadlines move with every heartbeat, nearly always to later. So a later one does not touch
//! the timer that runs: it fires early once, sees that nothing is due, and sleeps on.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use millrace_model::Timestamp;
use millrace_runtime::{Class, Task, sleep, spawn};

use super::{Coordinator, Machine};

/// The longest sleep at a time, far within what a clock can express.
const LONGEST_SLEEP_MS: u64 = 60 * 60 * 1000;

/// See the module's documentation.
#[derive(Default)]
pub(super) struct DeadlineTimer {
    /// When the machine wants to be woken.
    due: Cell<Option<Timestamp>>,
    /// The timer that runs, and until when it sleeps.
    running: RefCell<Option<(Timestamp, Task<()>)>>,
}

impl DeadlineTimer {
    /// The machine is to be woken at `due`, and not when it was to be before.
    pub(super) fn set<M: Machine>(
        &self,
        due: Timestamp,
        now: Timestamp,
        whom: &Rc<Coordinator<M>>,
    ) {
        self.due.set(Some(due));
        let soon_enough = matches!(&*self.running.borrow(), Some((until, _)) if *until <= due);
        if soon_enough {
            return;
        }
        let wait = u64::try_from(due.0.saturating_sub(now.0)).unwrap_or(0);
        // At least one turn of the others passes before what is due is done.
        let wait = wait.clamp(1, LONGEST_SLEEP_MS);
        let whom: Weak<_> = Rc::downgrade(whom);
        let task = async move {
            sleep(Duration::from_millis(wait)).await;
            if let Some(coordinator) = whom.upgrade() {
                coordinator.deadline_passed();
            }
        };
        let task = spawn(Class::Foreground, task);
        let until = Timestamp(now.0.saturating_add_unsigned(wait));
        // The timer that ran before is cancelled by being dropped.
        *self.running.borrow_mut() = Some((until, task));
    }

    /// The timer has rung. Whether something is due; otherwise the deadline that is to be set
    /// again, if there is one.
    pub(super) fn rang(&self, now: Timestamp) -> Rang {
        if let Some((_, task)) = self.running.borrow_mut().take() {
            // It is the task that calls: it ends by itself.
            task.detach();
        }
        match self.due.get() {
            None => Rang::ForNothing,
            Some(due) if due <= now => {
                self.due.set(None);
                Rang::Due
            }
            Some(due) => Rang::Early(due),
        }
    }

    /// Ends the timer that runs. What is due stays so, and is to be looked at with [`DeadlineTimer::rang`].
    pub(super) fn cancel(&self) {
        self.running.borrow_mut().take();
    }

    /// Nobody is to be woken any more.
    pub(super) fn stop(&self) {
        self.due.set(None);
        self.running.borrow_mut().take();
    }
}

/// See [`DeadlineTimer::rang`].
pub(super) enum Rang {
    Due,
    Early(Timestamp),
    ForNothing,
}
