//! Runs a shard on a glommio executor, with a dedicated io_uring in addition to glommio's rings.
//!
//! # Why a separate ring
//! After every event, a glommio executor polls three rings: five entries and three system calls
//! before tasks run, then as many again and a memory barrier on all cores before it sleeps. That
//! cost a third of the time of a 64 KiB batch.
//!
//! # The driver
//! Each executor has one *driver* task in the lowest-priority queue, so it runs only when no other
//! task is ready. It collects completions and wakes their tasks. When none are left it *naps*: one
//! system call submits pending entries and sleeps until a completion or the next timer.
//!
//! Meanwhile, glommio's own timers and cross-thread wake-ups are checked once per `POLL_INTERVAL`. A shard
//! depends on neither, because the wakers of its tasks ring its doorbell. An application's own tasks use
//! [`crate::across`] for messages from other threads, and [`on_glommio`] for glommio's files and
//! channels. There, after a period without events, the driver *parks*: it lets glommio sleep and watch
//! the ring for completions, so an application's idle executor has no timer. An idle shard keeps
//! napping, because the kernel counts glommio's sleep as waiting for I/O.
//!
//! **Invariant:** the driver never naps while a shard's task is ready, because it counts such tasks.
//! Its queue has the smallest possible share and naps count as its run time, so an application's
//! queues normally run first too.

mod driver;
mod executor;
mod fallback_timers;
pub(crate) mod locked_memory;
mod nap;
mod task;
mod task_waker;
mod wake_ups;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, IntoRawFd as _, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::AsyncReadExt as _;
use futures_lite::future::or;
use glommio::net::TcpStream;
use io_uring::{IoUring, cqueue, opcode, squeue, types};

use crate::affinity::CpuSet;
use crate::doorbell::Doorbell;
use crate::operation::{Operations, Request};
use crate::shard_runtime::{Backend, ShardRuntime, current};
use fallback_timers::FallbackTimers;
use nap::IdleWait;
use task_waker::ReadyTasks;
use wake_ups::WakeUps;

pub(crate) use driver::start as start_driver;
pub use executor::is_creating_executor;
pub(crate) use executor::{is_own_executor, run, start};
pub(crate) use task::{Task, spawn};
pub use wake_ups::wake_batch;

/// An executor's preemption timer and the latency of its task queues. It is long enough that the
/// timer never fires, even if the thread is descheduled.
///
/// glommio 0.9 arms a timer on its latency ring before it runs tasks, and a task queue ends its
/// turn when it sees a completion there. If the timer fires before the first task runs, because the
/// thread lost its core, glommio mistakes "nothing ran" for "nothing can run". It collects the
/// completion, which wakes no task, and sleeps with tasks in its queues until some other event
/// wakes the thread. With a 1 ms timer, a loaded machine shows this within seconds as an unhandled
/// datagram, message or stop signal. The `fallback_timers` module covers the rare case in which cancelling the
/// timer has the same effect.
pub const PREEMPTION_TIMER: Duration = Duration::from_secs(24 * 60 * 60);

/// Submission queue size. If more entries accumulate between two driver passes, they are submitted
/// early.
const ENTRIES: u32 = 256;

/// Completion queue size. The kernel buffers any overflow.
const COMPLETIONS: u32 = 4096;

/// Maximum kernel worker threads for writes that cannot start immediately and other blocking
/// operations. A write that extends a file occupies its worker until it is durable. The kernel's
/// default of four per core makes many new logs wait for each other.
const WORKERS: u32 = 64;

/// Writes below this length share a system call with the other entries of their round.
const SMALL_WRITE: u32 = 32 << 10;

/// The user data of entries whose completion is ignored.
const IGNORED: u64 = u64::MAX;

/// The user data of the poll on the doorbell.
const DOORBELL: u64 = IGNORED - 1;

/// The user data of the parked driver's timeout.
const DEADLINE: u64 = IGNORED - 2;

/// The user data of a write to another shard's doorbell. Lower values are keys of operations.
const WAKE_UP: u64 = IGNORED - 3;

/// The shard's own ring.
pub(crate) struct Ring {
    executor: usize,
    ready: Arc<ReadyTasks>,
    /// `None` once the executor's thread has ended.
    uring: RefCell<Option<IoUring>>,
    /// A reusable buffer of completions, empty outside of `collect`.
    completions: RefCell<Vec<(u64, i32)>>,
    /// The number of futures that wait on glommio's rings.
    glommio_waiters: Cell<usize>,
    /// The driver's waker while it is parked.
    parked: RefCell<Option<Waker>>,
    /// The parked driver's timeout. The kernel reads it from this field.
    deadline: Cell<types::Timespec>,
    fallback_timers: FallbackTimers,
    wake_ups: WakeUps,
    /// Whether small writes wait for the end of the round: the device already has work from this
    /// round, or the round follows a nap and is probably short.
    defers_writes: Cell<bool>,
    /// Whether one poll can report every ring of the doorbell, which requires Linux 5.13.
    has_multishot: Cell<bool>,
    /// Whether a wait can have a timeout, which requires Linux 5.11. Otherwise the driver parks.
    can_nap: bool,
    idle_wait: RefCell<IdleWait>,
}

impl Ring {
    pub(crate) fn new(doorbell: &Arc<Doorbell>) -> io::Result<Self> {
        let uring = locked_memory::retry(set_up)?;
        let ring = Self {
            can_nap: uring.params().is_feature_ext_arg(),
            idle_wait: RefCell::new(IdleWait::new(&uring)),
            executor: glommio::executor().id(),
            ready: ReadyTasks::new(doorbell),
            uring: RefCell::new(Some(uring)),
            completions: RefCell::default(),
            glommio_waiters: Cell::default(),
            parked: RefCell::default(),
            deadline: Cell::default(),
            fallback_timers: FallbackTimers::default(),
            wake_ups: WakeUps::default(),
            defers_writes: Cell::new(false),
            has_multishot: Cell::new(true),
        };
        ring.await_doorbell(doorbell);
        Ok(ring)
    }

    pub(crate) fn belongs_to_current_executor(&self) -> bool {
        self.executor == glommio::executor().id()
    }

    pub(crate) fn begin(&self, key: usize, request: Request) {
        let entry = entry_of(request);
        self.push(&entry.user_data(key as u64));
        let can_wait = match request {
            Request::Poll { .. } => true,
            Request::Write { len, .. } => len < SMALL_WRITE && self.defers_writes.get(),
            _ => false,
        };
        if !can_wait {
            // Submit immediately, so that the device works while the shard continues.
            self.defers_writes.set(true);
            self.submit();
        }
    }

    pub(crate) fn signal(&self, doorbell: Arc<Doorbell>) {
        self.wake_ups.signal(doorbell);
    }

    pub(crate) fn cancel(&self, key: usize) {
        let cancel = opcode::AsyncCancel::new(key as u64).build();
        self.push(&cancel.user_data(IGNORED));
    }

    pub(crate) fn scale_workers(&self, factor: usize) {
        if let Some(uring) = self.uring.borrow().as_ref() {
            ensure_workers(uring, WORKERS * factor as u32);
        }
    }

    /// Sets the CPUs of the kernel workers that this thread starts from now on, for all its rings.
    pub(crate) fn confine_workers(&self, cpus: &CpuSet) -> io::Result<()> {
        match self.uring.borrow().as_ref() {
            Some(uring) => uring.submitter().register_iowq_aff(&cpus.0),
            None => Ok(()),
        }
    }

    pub(crate) fn close(&self, file: OwnedFd) {
        if self.uring.borrow().is_none() {
            return;
        }
        let close = opcode::Close::new(types::Fd(file.into_raw_fd())).build();
        self.push(&close.user_data(IGNORED));
    }

    /// Queues an entry for submission on the driver's next pass.
    fn push(&self, entry: &squeue::Entry) {
        let mut uring = self.uring.borrow_mut();
        let Some(uring) = &mut *uring else { return };
        // SAFETY: the operations own their files and buffers until they complete.
        while unsafe { uring.submission().push(entry) }.is_err() {
            submit(uring);
        }
        self.unpark();
    }

    /// Submits the queued entries immediately.
    fn submit(&self) {
        if let Some(uring) = &mut *self.uring.borrow_mut()
            && !uring.submission().is_empty()
        {
            submit(uring);
        }
    }

    /// Collects completions and wakes their tasks. Returns whether any task was woken.
    fn collect(&self, runtime: &ShardRuntime, now: Instant) -> bool {
        let mut done = self.completions.take();
        if let Some(uring) = &mut *self.uring.borrow_mut() {
            if uring.submission().taskrun() {
                submit(uring);
            }
            // The doorbell's poll needs attention only when it ends.
            let completions = uring
                .completion()
                .filter(|done| !cqueue::more(done.flags()));
            done.extend(completions.map(|done| (done.user_data(), done.result())));
        }
        let mut doorbell_poll_ended = false;
        let operations = done
            .drain(..)
            .filter_map(|(user_data, result)| match user_data {
                IGNORED | DEADLINE => None,
                WAKE_UP => {
                    self.wake_ups.complete(result);
                    None
                }
                DOORBELL => {
                    doorbell_poll_ended = true;
                    if result == -libc::EINVAL {
                        self.has_multishot.set(false);
                    }
                    None
                }
                user_data => Some((key_of(user_data), result)),
            });
        let has_woken = runtime.wake(now, true, operations);
        self.completions.replace(done);
        if doorbell_poll_ended {
            runtime.doorbell.drain();
            self.await_doorbell(&runtime.doorbell);
        }
        has_woken
    }

    fn await_doorbell(&self, doorbell: &Doorbell) {
        let poll = opcode::PollAdd::new(types::Fd(doorbell.descriptor()), libc::POLLIN as u32);
        let poll = poll.multi(self.has_multishot.get());
        self.push(&poll.build().user_data(DOORBELL));
    }

    /// Returns whether there are completions to collect.
    fn has_completions(&self) -> bool {
        let mut uring = self.uring.borrow_mut();
        let Some(uring) = &mut *uring else {
            return false;
        };
        uring.submission().taskrun() || !uring.completion().is_empty()
    }

    fn has_glommio_waiters(&self) -> bool {
        self.glommio_waiters.get() > 0
    }

    /// Submits the queued entries and sleeps for `time`, or until a completion arrives or the doorbell
    /// is rung.
    fn nap(&self, runtime: &ShardRuntime, time: Duration) {
        let awaits_file = runtime.operations().has_file_operation_in_flight();
        runtime.doorbell.sleep_unless_rung(|| {
            self.defers_writes.set(true);
            if let Some(uring) = &mut *self.uring.borrow_mut() {
                match awaits_file {
                    true => nap::nap_in_iowait(uring, time),
                    false => self.idle_wait.borrow().nap(uring, time),
                }
            }
        });
    }

    /// Lets glommio sleep until this ring needs attention. The deadline is set on this ring,
    /// because cancelling a glommio timer just as it fires makes glommio 0.9 sleep with ready
    /// tasks.
    async fn park(&self, next: Option<Instant>) {
        let mut was_parked = false;
        let unparked = poll_fn(|cx| {
            if std::mem::replace(&mut was_parked, true) && self.parked.borrow().is_none() {
                return Poll::Ready(());
            }
            *self.parked.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        });
        if let Some(next) = next {
            let time = next.saturating_duration_since(Instant::now());
            self.deadline.set(types::Timespec::from(time));
            let timeout = opcode::Timeout::new(self.deadline.as_ptr());
            self.push(&timeout.build().user_data(DEADLINE));
            self.submit();
        }
        self.fallback_timers.clear();
        or(unparked, self.completion_ready()).await;
        self.fallback_timers.set(Instant::now());
        self.parked.borrow_mut().take();
        if next.is_some() {
            let remove = opcode::TimeoutRemove::new(DEADLINE);
            self.push(&remove.build().user_data(IGNORED));
        }
    }

    /// Resolves when this ring has a completion, by waiting on glommio's rings. glommio has no
    /// public poll operation, so the ring's descriptor is wrapped as a TCP stream. glommio polls
    /// it, and the read then fails because it is not a socket.
    async fn completion_ready(&self) {
        let watched = {
            let uring = self.uring.borrow();
            let Some(uring) = &*uring else { return };
            // SAFETY: the ring stays open while it is borrowed.
            let ring = unsafe { BorrowedFd::borrow_raw(uring.as_raw_fd()) };
            ring.try_clone_to_owned()
        };
        match watched {
            Ok(watched) => {
                // SAFETY: the descriptor was just created and has no other owner.
                let mut watched = unsafe { TcpStream::from_raw_fd(watched.into_raw_fd()) };
                let _ = fallback_timers::set_on_wake(watched.read(&mut [0])).await;
            }
            // No descriptor is available, so fall back to periodic polling.
            Err(_) => {
                glommio::timer::sleep(driver::SHORT_POLL_INTERVAL).await;
            }
        }
    }

    /// Wakes the driver if it is parked.
    pub(crate) fn unpark(&self) {
        if let Some(driver) = self.parked.borrow_mut().take() {
            driver.wake();
        }
    }

    /// Waits until the kernel has returned all buffers, then closes the ring. Called when the
    /// executor's thread ends.
    pub(crate) fn shut_down(&self, operations: &RefCell<Operations>) {
        let Some(mut uring) = self.uring.take() else {
            return;
        };
        // Submit pending closes. Those files would otherwise stay open and locked until the process
        // exits.
        submit(&mut uring);
        while operations.borrow().holds_buffers() {
            let _ = uring.submit_and_wait(1);
            let completions = uring.completion();
            for done in completions.filter(|done| done.user_data() < WAKE_UP) {
                let key = key_of(done.user_data());
                let mut done = operations.borrow_mut().complete(key, done.result());
                std::mem::forget(done.waker.take());
            }
        }
        std::mem::forget(self.parked.take());
    }
}

fn key_of(user_data: u64) -> usize {
    usize::try_from(user_data).expect("user data values are slab keys")
}

fn entry_of(request: Request) -> squeue::Entry {
    match request {
        Request::Poll { descriptor, events } => {
            opcode::PollAdd::new(types::Fd(descriptor), events.cast_unsigned().into()).build()
        }
        Request::Read {
            file,
            buffer,
            len,
            at,
        } => opcode::Read::new(types::Fd(file), buffer, len)
            .offset(at)
            .build(),
        Request::Write {
            file,
            from,
            len,
            at,
        } => opcode::Write::new(types::Fd(file), from, len)
            .offset(at)
            .build(),
        Request::Sync {
            file,
            with_metadata,
        } => {
            let flags = match with_metadata {
                true => types::FsyncFlags::empty(),
                false => types::FsyncFlags::DATASYNC,
            };
            opcode::Fsync::new(types::Fd(file)).flags(flags).build()
        }
        Request::Allocate { file, len } => opcode::Fallocate::new(types::Fd(file), len)
            .mode(libc::FALLOC_FL_KEEP_SIZE)
            .build(),
        Request::Open { path, flags } => opcode::OpenAt::new(types::Fd(libc::AT_FDCWD), path)
            .flags(flags)
            .mode(crate::file::MODE)
            .build(),
    }
}

/// Submits the queued entries and lets the kernel run its pending task work. Entries that it does
/// not accept stay queued.
fn submit(uring: &mut IoUring) {
    if let Err(error) = uring.submit() {
        tracing::trace!(%error, "the io_uring accepted no submissions");
    }
}

/// Creates a ring whose completions do not interrupt the thread but are posted on its next kernel
/// entry. Kernels before 5.19 get a plain ring. `IORING_SETUP_DEFER_TASKRUN` would be better still,
/// but hides completions from other pollers, including glommio's rings, for 10 to 20 ms.
fn set_up() -> io::Result<IoUring> {
    let mut builder = IoUring::builder();
    builder.setup_cqsize(COMPLETIONS);
    let mut cooperative = builder.clone();
    cooperative.setup_coop_taskrun().setup_taskrun_flag();
    let uring = cooperative
        .build(ENTRIES)
        .or_else(|_| builder.build(ENTRIES))?;
    ensure_workers(&uring, WORKERS);
    let mut watched = libc::pollfd {
        fd: uring.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    // The first poll of a ring sees completions a few milliseconds late, so do it now, before a
    // client waits on it.
    // SAFETY: the pointer refers to one valid entry.
    unsafe { libc::poll(&raw mut watched, 1, 0) };
    Ok(uring)
}

/// Raises this thread's limit of kernel workers, across all its rings, to `workers`.
fn ensure_workers(uring: &IoUring, workers: u32) {
    let submitter = uring.submitter();
    // Zeros leave the limits unchanged and return their current values.
    let mut max = [0, 0];
    let result = submitter.register_iowq_max_workers(&mut max);
    if result.is_ok() && max[0] < workers {
        let _ = submitter.register_iowq_max_workers(&mut [workers, 0]);
    }
}

/// For tests: makes the calling shard nap as it does before Linux 6.15.
#[doc(hidden)]
pub fn nap_as_on_old_kernels() {
    if let Backend::Uring(ring) = &current().backend
        && let Some(uring) = &*ring.uring.borrow()
    {
        ring.idle_wait.replace(IdleWait::outside_ring(uring));
    }
}

/// Awaits a future that completes on glommio's own rings, and makes the driver park so that they
/// are watched.
pub async fn on_glommio<F: Future>(future: F) -> F::Output {
    struct WaiterGuard(Rc<ShardRuntime>);
    impl WaiterGuard {
        fn add(&self, change: isize) {
            if let Backend::Uring(ring) = &self.0.backend {
                let count = ring.glommio_waiters.get().saturating_add_signed(change);
                ring.glommio_waiters.set(count);
            }
        }
    }
    impl Drop for WaiterGuard {
        fn drop(&mut self) {
            self.add(-1);
        }
    }
    let guard = WaiterGuard(current());
    guard.add(1);
    future.await
}
