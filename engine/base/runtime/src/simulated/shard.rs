//! A simulated shard, which lives until its process ends.

use std::cell::Cell;
use std::iter::empty;
use std::rc::Rc;
use std::time::Instant;

use super::clock::Moment;
use super::counts;
use super::ready::ReadyTask;
use super::site::Site;
use super::tasks::Tasks;
use super::trace::Event;
use crate::shard_runtime::{Backend, Current, ShardRuntime};

/// The tasks, timers and runtime state of a simulated shard.
pub(super) struct Shard {
    pub(super) tasks: Rc<Tasks>,
    runtime: Rc<ShardRuntime>,
    /// The shard's thread-local state, stored here while the shard is not running.
    current: Cell<Option<Current>>,
    /// The simulation's ready count at the start of the current turn. The turn ends when all of
    /// this shard's tasks that were ready by then have run.
    turn: Cell<u64>,
    /// A cache of the next timer and its virtual time. It is read after every poll but changes less
    /// often.
    due: Cell<Option<(Instant, Moment)>>,
    /// When the simulation must wake the shard.
    pub(super) alarm: Cell<Option<Moment>>,
    /// When the shard last ran.
    last_run_at: Cell<Moment>,
}

impl Shard {
    pub(super) fn new(site: Rc<Site>) -> Self {
        let last_run_at = Cell::new(site.shared.now());
        let tasks = Tasks::new(site);
        let backend = Backend::Simulated(Rc::clone(&tasks));
        let runtime =
            ShardRuntime::new(|_| Ok(backend)).expect("the system provides an event descriptor");
        let runtime = Rc::new(runtime);
        Self {
            tasks,
            current: Cell::new(Some(Current::new(&runtime))),
            runtime,
            turn: Cell::default(),
            due: Cell::default(),
            alarm: Cell::default(),
            last_run_at,
        }
    }

    fn site(&self) -> &Rc<Site> {
        &self.tasks.site
    }

    /// Polls a task, or drops it if it was cancelled.
    pub(super) fn run(&self, ready: ReadyTask) {
        let now = self.site().shared.now();
        let before = self.last_run_at.replace(now);
        if before < now {
            self.runtime
                .count(|stats| stats.wait_time += now.since(before));
        }
        self.site().trace(Event::Poll(ready.task));
        let guard = self.site().enter(&self.current);
        counts::poll(self.site().site_id, || {
            ready.runnable.run();
        });
        drop(guard);
        self.end_turn();
    }

    /// Wakes the tasks that yielded, if all others have had their turn.
    fn end_turn(&self) {
        let site = self.site();
        let ready = &site.shared.ready;
        if self.runtime.is_turn_awaited() && !ready.any_of_first(self.turn.get(), site.site_id) {
            self.turn.set(ready.count());
            self.runtime.wake(site.now(), true, empty());
        }
    }

    /// Returns when the next timer is due.
    pub(super) fn next(&self) -> Option<Moment> {
        let next = self.runtime.timers().next()?;
        let cached = self.due.get().filter(|(at, _)| *at == next);
        let due = cached.unwrap_or_else(|| (next, self.site().clock.moment_of(next)));
        self.due.set(Some(due));
        Some(due.1)
    }

    /// Wakes the tasks whose timers are due.
    pub(super) fn wake_timers(&self) {
        let now = self.site().shared.now();
        if self.next().is_some_and(|due| due <= now) {
            self.site().trace(Event::Timers);
            self.runtime.wake(self.site().now(), false, empty());
        }
    }

    /// Drops all tasks and returns whether there were any.
    pub(super) fn end_tasks(&self) -> bool {
        let tasks = self.tasks.take_alive();
        let has_tasks = !tasks.is_empty();
        let _guard = self.site().enter(&self.current);
        drop(tasks);
        has_tasks
    }
}
