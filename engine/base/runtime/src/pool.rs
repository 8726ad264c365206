//! A shard's thread pool for blocking work.

use std::cell::Cell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_channel::oneshot;

use crate::affinity::CpuSet;
use crate::doorbell::across;
use crate::shard_runtime::current;
use crate::sync::{Condvar, Mutex, MutexGuard, thread};
use crate::timer::sleep;

/// Threads for [`blocking`]. Opening a log takes a few blocking steps, so a single thread would
/// serialize the opening of many logs.
pub const BLOCKING_THREADS: usize = 4;

/// Maximum threads for file I/O, the same as the kernel's workers for a ring.
pub const FILE_THREADS: usize = 64;

/// An idle thread exits after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The poll interval of [`quiesce`].
const QUIESCE_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) type Job = Box<dyn FnOnce() + Send>;

/// A pool that starts threads on demand, up to a limit.
#[derive(Debug)]
pub(crate) struct Pool {
    shared: Arc<Shared>,
    max: Cell<usize>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    job_available: Condvar,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    threads: usize,
    /// Threads that wait for a job.
    idle: usize,
    /// Jobs that are running.
    running: usize,
    has_ended: bool,
}

impl Pool {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            shared: Arc::default(),
            max: Cell::new(max),
        }
    }

    pub(crate) fn set_limit(&self, max: usize) {
        self.max.set(max);
    }

    /// Queues `job`. Jobs start in the order in which they were queued.
    pub(crate) fn run(&self, job: Job) {
        let mut state = self.shared.lock();
        state.jobs.push_back(job);
        if state.jobs.len() <= state.idle {
            // The woken thread would otherwise block on the lock.
            drop(state);
            self.shared.job_available.notify_one();
            return;
        }
        if state.threads >= self.max.get() {
            return;
        }
        state.threads += 1;
        let shared = Arc::clone(&self.shared);
        if let Err(error) = start_thread(move || shared.work()) {
            state.threads -= 1;
            if state.threads == 0 {
                tracing::warn!(%error, "cannot start a blocking thread; the work runs on the shard");
                let jobs = std::mem::take(&mut state.jobs);
                drop(state);
                jobs.into_iter().for_each(|job| job());
            }
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        let state = self.shared.lock();
        state.running == 0 && state.jobs.is_empty()
    }
}

impl Drop for Pool {
    /// Queued jobs still run after the pool is dropped.
    fn drop(&mut self) {
        self.shared.lock().has_ended = true;
        self.shared.job_available.notify_all();
    }
}

/// Starts a thread on the CPUs of the shard's workers. It would otherwise inherit the shard's
/// affinity and compete with it.
pub(crate) fn start_thread(work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let shard = thread::current();
    let name = format!("{}-io", shard.name().unwrap_or("shard"));
    let cpus = CpuSet::of_workers();
    let thread = thread::Builder::new().name(name).spawn(move || {
        if let Some(cpus) = cpus {
            // If these CPUs were taken from the process, the thread stays where it is.
            let _ = cpus.apply();
        }
        work();
    });
    thread.map(drop)
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No lock holder panics, so poisoning can be ignored.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        let mut state = self.lock();
        loop {
            if let Some(job) = state.jobs.pop_front() {
                state.running += 1;
                drop(state);
                // A job reports its own panic to its caller, and the thread continues.
                let _ = catch_unwind(AssertUnwindSafe(job));
                state = self.lock();
                state.running -= 1;
                continue;
            }
            if state.has_ended {
                break;
            }
            state.idle += 1;
            let waited = self.job_available.wait_timeout(state, IDLE_TIMEOUT);
            let (woken, time) = waited.unwrap_or_else(PoisonError::into_inner);
            state = woken;
            state.idle -= 1;
            if time.timed_out() && state.jobs.is_empty() {
                break;
            }
        }
        state.threads -= 1;
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State")
            .field("jobs", &self.jobs.len())
            .field("threads", &self.threads)
            .finish_non_exhaustive()
    }
}

/// Runs blocking or long work on the shard's thread pool. The work continues if the future is
/// dropped.
///
/// # Panics
/// If `work` panics.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = oneshot::channel();
    current().run_blocking(Box::new(move || {
        let outcome = catch_unwind(AssertUnwindSafe(work));
        // The caller may have stopped waiting.
        let _ = sender.send(outcome.map_err(|_| "a blocking task panicked"));
    }));
    let outcome = across(receiver).await;
    match outcome.expect("the thread pool completes all submitted work") {
        Ok(outcome) => outcome,
        // Panic again on the shard, because a shard's panic terminates the process.
        Err(panicked) => panic!("{panicked}"),
    }
}

/// Raises this shard's thread limits so that each of `disks` disks can block [`FILE_THREADS`] file
/// operations and [`BLOCKING_THREADS`] jobs without delaying other work. Threads start on demand.
pub fn reserve_threads(disks: usize) {
    current().scale_threads(disks + 1);
}

/// Waits until all [`blocking`] work of this shard has finished.
pub async fn quiesce() {
    while !current().is_blocking_pool_idle() {
        sleep(QUIESCE_POLL_INTERVAL).await;
    }
}
