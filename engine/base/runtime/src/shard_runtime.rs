//! The per-shard state that all runtimes have in common.

use std::cell::{Cell, RefCell, RefMut};
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Instant;

use crate::doorbell::Doorbell;
use crate::operation::{Operations, Request};
use crate::pool::{BLOCKING_THREADS, Job, Pool};
use crate::portable::Epoll;
use crate::stats::Stats;
use crate::timer::Timers;
use crate::uring::{self, Ring};

/// A shard's runtime state: its backend, operations, timers and blocking pool.
pub(crate) struct ShardRuntime {
    pub(crate) backend: Backend,
    pub(crate) doorbell: Arc<Doorbell>,
    blocking: Pool,
    operations: RefCell<Operations>,
    timers: RefCell<Timers>,
    /// Tasks that wait until all others have run. `turn` counts the completed turns.
    turn_waiters: RefCell<Vec<Waker>>,
    turn: Cell<u64>,
    /// A reusable buffer of wakers, empty outside of `wake`.
    woken: RefCell<Vec<Waker>>,
    awake_until: Cell<Option<Instant>>,
    stats: Cell<Stats>,
}

/// The backend that executes operations.
#[allow(clippy::large_enum_variant, reason = "each shard has only one")]
pub(crate) enum Backend {
    Uring(Ring),
    Portable(Epoll),
    #[cfg(feature = "simulated")]
    Simulated(Rc<crate::simulated::Tasks>),
}

thread_local! {
    static CURRENT: RefCell<Option<Current>> = const { RefCell::new(None) };
}

/// The runtime state of this thread.
pub(crate) struct Current(Rc<ShardRuntime>);

#[cfg(feature = "simulated")]
impl Current {
    pub(crate) fn new(runtime: &Rc<ShardRuntime>) -> Self {
        Self(Rc::clone(runtime))
    }
}

impl Drop for Current {
    fn drop(&mut self) {
        self.0.shut_down();
    }
}

/// Returns this thread's runtime state, creating it on first use in a glommio executor.
pub(crate) fn current() -> Rc<ShardRuntime> {
    CURRENT.with_borrow_mut(|current| {
        if let Some(Current(runtime)) = current
            && runtime.belongs_to_current_executor()
        {
            return Rc::clone(runtime);
        }
        set_uring(current).expect("the kernel provides an io_uring for each executor")
    })
}

/// Creates this thread's runtime state in a new glommio executor.
pub(crate) fn create_ring() -> io::Result<()> {
    CURRENT.with_borrow_mut(set_uring).map(drop)
}

#[cold]
fn set_uring(current: &mut Option<Current>) -> io::Result<Rc<ShardRuntime>> {
    let runtime = ShardRuntime::new(|doorbell| Ok(Backend::Uring(Ring::new(doorbell)?)))?;
    let runtime = Rc::new(runtime);
    *current = Some(Current(Rc::clone(&runtime)));
    uring::start_driver(&runtime);
    Ok(runtime)
}

/// Returns this thread's runtime state, if it has one.
pub(crate) fn existing() -> Option<Rc<ShardRuntime>> {
    let existing = CURRENT.try_with(|current| {
        let current = current.try_borrow().ok()?;
        current.as_ref().map(|Current(runtime)| Rc::clone(runtime))
    });
    existing.ok().flatten()
}

/// Returns the doorbell of this thread if it runs an application's glommio executor.
pub(crate) fn application_doorbell() -> Option<Weak<Doorbell>> {
    if uring::is_own_executor() {
        return None;
    }
    let runtime = existing()?;
    matches!(runtime.backend, Backend::Uring(_)).then(|| Arc::downgrade(&runtime.doorbell))
}

/// Signals another shard's doorbell, at the end of [`crate::wake_batch`] if that is running.
pub(crate) fn signal(doorbell: Arc<Doorbell>) {
    match existing().as_ref().map(|runtime| &runtime.backend) {
        Some(Backend::Uring(ring)) => ring.signal(doorbell),
        _ => doorbell.signal(),
    }
}

/// Installs `runtime` as this thread's runtime state until the guard is dropped.
pub(crate) fn install(runtime: &Rc<ShardRuntime>) -> impl Drop + use<> {
    struct Installed;
    impl Drop for Installed {
        fn drop(&mut self) {
            // Take it out before dropping it, because destructors may access the thread-local.
            let last = CURRENT.take();
            drop(last);
        }
    }
    CURRENT.set(Some(Current(Rc::clone(runtime))));
    Installed
}

/// Replaces this thread's runtime state and returns the previous one. Simulated shards take turns
/// on one thread.
#[cfg(feature = "simulated")]
pub(crate) fn replace_current(current: Option<Current>) -> Option<Current> {
    CURRENT.replace(current)
}

impl ShardRuntime {
    pub(crate) fn new(
        backend: impl FnOnce(&Arc<Doorbell>) -> io::Result<Backend>,
    ) -> io::Result<Self> {
        let doorbell = Arc::new(Doorbell::new()?);
        Ok(Self {
            backend: backend(&doorbell)?,
            doorbell,
            blocking: Pool::new(BLOCKING_THREADS),
            operations: RefCell::default(),
            timers: RefCell::default(),
            turn_waiters: RefCell::default(),
            turn: Cell::default(),
            woken: RefCell::default(),
            awake_until: Cell::default(),
            stats: Cell::default(),
        })
    }

    fn belongs_to_current_executor(&self) -> bool {
        match &self.backend {
            Backend::Uring(ring) => ring.belongs_to_current_executor(),
            Backend::Portable(_) => true,
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => true,
        }
    }

    pub(crate) fn operations(&self) -> RefMut<'_, Operations> {
        self.operations.borrow_mut()
    }

    pub(crate) fn timers(&self) -> RefMut<'_, Timers> {
        self.timers.borrow_mut()
    }

    /// Starts `request` as the operation `key`.
    pub(crate) fn begin(&self, key: usize, request: Request) {
        match &self.backend {
            Backend::Uring(ring) => ring.begin(key, request),
            Backend::Portable(epoll) => epoll.begin(self, key, request),
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => {
                panic!("a simulated shard has no sockets and no files: {request:?}")
            }
        }
    }

    /// Cancels a wait for readiness.
    pub(crate) fn cancel(&self, descriptor: RawFd, key: usize) {
        match &self.backend {
            Backend::Uring(ring) => ring.cancel(key),
            Backend::Portable(epoll) => {
                if epoll.cancel(descriptor, key) {
                    let cancelled = self.operations().complete(key, -libc::ECANCELED);
                    drop(cancelled);
                }
            }
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => unreachable!("a simulated shard never waits for readiness"),
        }
    }

    /// Closes a file in the background.
    pub(crate) fn close(&self, file: OwnedFd) {
        match &self.backend {
            Backend::Uring(ring) => ring.close(file),
            Backend::Portable(epoll) => epoll.close(file),
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => drop(file),
        }
    }

    /// Signals that there is work to check before the thread sleeps.
    pub(crate) fn unpark(&self) {
        if let Backend::Uring(ring) = &self.backend {
            ring.unpark();
        }
    }

    /// Sets the thread limits to `factor` times their defaults.
    pub(crate) fn scale_threads(&self, factor: usize) {
        self.blocking.set_limit(BLOCKING_THREADS * factor);
        match &self.backend {
            Backend::Uring(ring) => ring.scale_workers(factor),
            Backend::Portable(epoll) => epoll.scale_threads(factor),
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => {}
        }
    }

    /// Runs `job` on the blocking pool.
    #[inline]
    pub(crate) fn run_blocking(&self, job: Job) {
        #[cfg(feature = "simulated")]
        if let Backend::Simulated(tasks) = &self.backend {
            return tasks.run_blocking(job);
        }
        self.blocking.run(job);
    }

    /// Returns whether the blocking pool is idle.
    #[inline]
    pub(crate) fn is_blocking_pool_idle(&self) -> bool {
        #[cfg(feature = "simulated")]
        if let Backend::Simulated(tasks) = &self.backend {
            return tasks.is_blocking_pool_idle();
        }
        self.blocking.is_idle()
    }

    pub(crate) fn count(&self, add: impl FnOnce(&mut Stats)) {
        let mut stats = self.stats.get();
        add(&mut stats);
        self.stats.set(stats);
    }

    pub(crate) fn take_stats(&self) -> Stats {
        self.stats.take()
    }

    /// Returns the number of completed turns.
    pub(crate) fn completed_turns(&self) -> u64 {
        self.turn.get()
    }

    /// Returns whether all other tasks have run since the turn count was `since`.
    #[inline]
    pub(crate) fn had_turn_since(&self, since: u64) -> bool {
        #[cfg(feature = "simulated")]
        if let Backend::Simulated(_) = &self.backend {
            // The turn in progress at that time does not count: tasks that became ready during it
            // have not run.
            return self.completed_turns() > since + 1;
        }
        self.completed_turns() != since
    }

    /// Wakes `waker` when the current turn ends.
    pub(crate) fn await_turn(&self, waker: Waker) {
        self.turn_waiters.borrow_mut().push(waker);
        self.unpark();
    }

    /// Returns whether any task waits for the end of a turn.
    pub(crate) fn is_turn_awaited(&self) -> bool {
        !self.turn_waiters.borrow().is_empty()
    }

    /// Keeps the runtime from sleeping until at least `until`.
    pub(crate) fn stay_awake_until(&self, until: Instant) {
        self.awake_until
            .set(self.awake_until.get().max(Some(until)));
    }

    /// Returns how long the runtime must stay awake, if that time is still ahead.
    pub(crate) fn awake_until(&self, now: Instant) -> Option<Instant> {
        self.awake_until.get().filter(|until| now < *until)
    }

    /// Wakes the tasks that wait for the operations in `completed`, for expired timers and, if
    /// `is_turn_over`, for the end of the turn. Returns whether any task was woken.
    pub(crate) fn wake(
        &self,
        now: Instant,
        is_turn_over: bool,
        completed: impl IntoIterator<Item = (usize, i32)>,
    ) -> bool {
        let mut woken = self.woken.take();
        for (key, result) in completed {
            let completed = self.operations().complete(key, result);
            woken.extend(completed.waker);
        }
        self.timers().take_due(now, &mut woken);
        if is_turn_over {
            self.turn.set(self.turn.get() + 1);
            woken.append(&mut self.turn_waiters.borrow_mut());
        }
        let has_woken = !woken.is_empty();
        woken.drain(..).for_each(Waker::wake);
        self.woken.replace(woken);
        has_woken
    }

    /// Shuts down the runtime after waiting for operations that still hold buffers. The remaining
    /// wakers are leaked, because their tasks may already be gone.
    fn shut_down(&self) {
        match &self.backend {
            Backend::Uring(ring) => ring.shut_down(&self.operations),
            Backend::Portable(epoll) => epoll.shut_down(self),
            // The tasks are gone, and a simulated shard has no operations.
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => return,
        }
        std::mem::forget(self.operations.take());
        std::mem::forget(self.timers.take());
        std::mem::forget(self.turn_waiters.take());
    }
}

impl std::fmt::Debug for ShardRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardRuntime").finish_non_exhaustive()
    }
}
