//! A shard while its process lives.

use std::cell::Cell;
use std::iter::empty;
use std::rc::Rc;
use std::time::Instant;

use super::clock::Moment;
use super::ready::Ready;
use super::site::Site;
use super::tasks::Tasks;
use super::trace::Event;
use crate::home::{Backend, Current, Home};

/// See the module's documentation.
pub(super) struct Shard {
    pub(super) tasks: Rc<Tasks>,
    home: Rc<Home>,
    /// The home as its thread's, while nothing of this shard runs.
    current: Cell<Option<Current>>,
    /// How many tasks of the world had ever been able to run when the present turn began. It is over when none of this shard's among them
    /// still waits.
    turn: Cell<u64>,
    /// The next timer, and when it is due by the world's time. It is asked for after each poll, and changes less often.
    due: Cell<Option<(Instant, Moment)>>,
    /// When the world is to wake it.
    pub(super) alarm: Cell<Option<Moment>>,
    /// When it ran last.
    ran: Cell<Moment>,
}

impl Shard {
    pub(super) fn new(site: Rc<Site>) -> Self {
        let ran = Cell::new(site.shared.now());
        let tasks = Tasks::new(site);
        let backend = Backend::Simulated(Rc::clone(&tasks));
        let home = Home::new(|_| Ok(backend)).expect("the system gives an event descriptor");
        let home = Rc::new(home);
        Self {
            tasks,
            current: Cell::new(Some(Current::new(&home))),
            home,
            turn: Cell::default(),
            due: Cell::default(),
            alarm: Cell::default(),
            ran,
        }
    }

    fn site(&self) -> &Rc<Site> {
        &self.tasks.site
    }

    /// Polls a task, or drops it where it has been given up.
    pub(super) fn run(&self, ready: Ready) {
        let now = self.site().shared.now();
        let before = self.ran.replace(now);
        if before < now {
            self.home.count(|stats| stats.waited += now.since(before));
        }
        self.site().trace(Event::Poll(ready.task));
        let inside = self.site().enter(&self.current);
        ready.runnable.run();
        drop(inside);
        self.end_turn();
    }

    /// Lets go on who waits for the others' turn, if they had it.
    fn end_turn(&self) {
        let site = self.site();
        let ready = &site.shared.ready;
        if self.home.is_turn_awaited() && !ready.any_of_first(self.turn.get(), site.place) {
            self.turn.set(ready.count());
            self.home.wake(site.now(), true, empty());
        }
    }

    /// When its next timer is due.
    pub(super) fn next(&self) -> Option<Moment> {
        let next = self.home.timers().next()?;
        let known = self.due.get().filter(|(at, _)| *at == next);
        let due = known.unwrap_or_else(|| (next, self.site().clock.moment_of(next)));
        self.due.set(Some(due));
        Some(due.1)
    }

    /// Wakes who waited for this moment.
    pub(super) fn wake_timers(&self) {
        let now = self.site().shared.now();
        if self.next().is_some_and(|due| due <= now) {
            self.site().trace(Event::Timers);
            self.home.wake(self.site().now(), false, empty());
        }
    }

    /// Drops all of its tasks. Whether there were any.
    pub(super) fn end_tasks(&self) -> bool {
        let tasks = self.tasks.take_alive();
        let any = !tasks.is_empty();
        let _inside = self.site().enter(&self.current);
        drop(tasks);
        any
    }
}
