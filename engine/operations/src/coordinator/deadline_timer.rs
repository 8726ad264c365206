//! A coordinator's single timer. A coordinator without deadlines runs no timer.
//!
//! Every heartbeat moves the deadline, almost always later. A later deadline therefore leaves the
//! running timer alone: it fires early once, finds nothing due, and is set again.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use millrace_model::Timestamp;
use millrace_runtime::{Class, Task, sleep, spawn};

use super::{Coordinator, Machine};

/// The maximum duration of one sleep, well within the clock's range.
const MAX_SLEEP_MS: u64 = 60 * 60 * 1000;

/// The machine's deadline and the task that sleeps until it.
#[derive(Default)]
pub(super) struct DeadlineTimer {
    /// The machine's deadline.
    due: Cell<Option<Timestamp>>,
    /// The running timer and its expiry.
    running: RefCell<Option<(Timestamp, Task<()>)>>,
}

impl DeadlineTimer {
    /// Sets the deadline to `due`, replacing the previous one.
    pub(super) fn set<M: Machine>(
        &self,
        due: Timestamp,
        now: Timestamp,
        owner: &Rc<Coordinator<M>>,
    ) {
        self.due.set(Some(due));
        let fires_in_time = matches!(&*self.running.borrow(), Some((until, _)) if *until <= due);
        if fires_in_time {
            return;
        }
        let wait = u64::try_from(due.0.saturating_sub(now.0)).unwrap_or(0);
        // Sleep at least 1 ms, so that other tasks run before an overdue deadline is handled.
        let wait = wait.clamp(1, MAX_SLEEP_MS);
        let owner: Weak<_> = Rc::downgrade(owner);
        let task = async move {
            sleep(Duration::from_millis(wait)).await;
            if let Some(coordinator) = owner.upgrade() {
                coordinator.handle_deadline();
            }
        };
        let task = spawn(Class::Foreground, task);
        let until = Timestamp(now.0.saturating_add_unsigned(wait));
        // Dropping the previous timer cancels it.
        *self.running.borrow_mut() = Some((until, task));
    }

    /// Handles the expiry of the timer. Returns whether the deadline is due, or else the deadline
    /// to set again, if any.
    pub(super) fn handle_expiry(&self, now: Timestamp) -> TimerEvent {
        if let Some((_, task)) = self.running.borrow_mut().take() {
            // The caller is this task, so it ends by itself.
            task.detach();
        }
        match self.due.get() {
            None => TimerEvent::Spurious,
            Some(due) if due <= now => {
                self.due.set(None);
                TimerEvent::Due
            }
            Some(due) => TimerEvent::Early(due),
        }
    }

    /// Cancels the running timer but keeps the deadline, to be checked with
    /// [`DeadlineTimer::handle_expiry`].
    pub(super) fn cancel(&self) {
        self.running.borrow_mut().take();
    }

    /// Cancels the timer and clears the deadline.
    pub(super) fn stop(&self) {
        self.due.set(None);
        self.running.borrow_mut().take();
    }
}

/// The result of [`DeadlineTimer::handle_expiry`].
pub(super) enum TimerEvent {
    Due,
    Early(Timestamp),
    Spurious,
}
