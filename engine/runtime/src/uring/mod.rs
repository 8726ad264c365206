//! A shard on a glommio executor, with an io_uring of its own beside the executor's.
//!
//! # Why a ring beside
//! A glommio executor goes round through three rings whenever something has happened: five entries and three system calls before the
//! tasks run, as many again and a memory barrier on all cores before it sleeps. That took a third of the time of a batch of 64 KiB.
//!
//! # How
//! One task of each executor, the *driver*, has a task queue that comes behind all others: when it runs, nobody else has anything to do. It
//! collects what has completed, lets those run who waited for it, and when nothing is left it *naps*: one system call that hands in what was
//! begun and sleeps until something completes or a timer is due.
//!
//! What glommio waits for itself (its own timers, wake-ups by other threads) is looked at once in `LOOK` meanwhile. That is too late for what
//! another thread brings, which [`crate::across`] is for, and for a program that uses glommio's own files and channels, which has
//! [`elsewhere`]. When nothing has happened for a while the driver *parks*: it leaves the sleeping to glommio, which watches the ring until
//! something completes there. So an idle executor sleeps without a timer.
//!
//! **Invariant:** nothing naps while a task can run. The driver's queue has the smallest share there is, and a nap counts as its running
//! time, so any other queue that has work comes first.

mod backstop;
mod driver;
mod executor;
mod task;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, IntoRawFd as _, OwnedFd};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::AsyncReadExt as _;
use futures_lite::future::or;
use glommio::net::TcpStream;
use io_uring::{IoUring, opcode, squeue, types};

use crate::bell::Bell;
use crate::home::{Backend, Home, current};
use crate::operation::{Operations, Request};
use backstop::Backstop;

pub(crate) use driver::start as start_driver;
pub(crate) use executor::{run, start};
pub(crate) use task::{Task, spawn};

/// The preemption timer of an executor, and the latency of its task queues: longer than a thread can be kept from running between two
/// system calls, so that it never fires.
///
/// glommio 0.9 arms a timer on its latency ring when it has polled its rings and is about to run tasks; a task queue ends its turn when it
/// sees a completion there. If the timer fires before the first task runs (the thread lost its core for that long), glommio takes "nothing
/// was run" for "nothing can be run": it collects the timer's completion, which wakes nobody, and goes to sleep with tasks in its queues.
/// They run when something else happens to wake the thread. With a timer of 1 ms a loaded machine shows that within seconds: a datagram, a
/// message or a signal to stop that nobody answers. For the seldom case that its cancellation does the same there is a `backstop`.
pub const PREEMPTION_TIMER: Duration = Duration::from_secs(24 * 60 * 60);

/// Entries that are begun between two looks of the driver; with more, those before are handed in early.
const ENTRIES: u32 = 256;

/// Completions that fit. The kernel keeps what comes beyond.
const COMPLETIONS: u32 = 4096;

/// Threads that the kernel may have for writes that it cannot begin at once, and for what else may block. One that makes a file
/// longer is waited for by its thread until it is durable. The kernel's own limit is four for each core: on two cores a thousand logs that began
/// at the same time waited for each other for a second and more.
const WORKERS: u32 = 64;

/// The mark of entries that nobody waits for.
const NOBODY: u64 = u64::MAX;

/// The mark of what waits for the bell.
const BELL: u64 = NOBODY - 1;

/// The mark of a deadline of the parked driver.
const DEADLINE: u64 = NOBODY - 2;

/// The shard's own ring.
pub(crate) struct Ring {
    executor: usize,
    /// `None` once the executor's thread has ended.
    uring: RefCell<Option<IoUring>>,
    /// Completions that are being looked at. Empty but for its memory at other times.
    done: RefCell<Vec<(u64, i32)>>,
    /// How many wait for glommio's rings.
    elsewhere: Cell<usize>,
    /// The driver, while it leaves the sleeping to glommio.
    parked: RefCell<Option<Waker>>,
    /// How long until then. The kernel reads it here.
    deadline: Cell<types::Timespec>,
    backstop: Backstop,
}

impl Ring {
    pub(crate) fn new(bell: &Bell) -> io::Result<Self> {
        let ring = Self {
            executor: glommio::executor().id(),
            uring: RefCell::new(Some(set_up()?)),
            done: RefCell::default(),
            elsewhere: Cell::default(),
            parked: RefCell::default(),
            deadline: Cell::default(),
            backstop: Backstop::default(),
        };
        ring.await_bell(bell);
        Ok(ring)
    }

    pub(crate) fn is_of_this_executor(&self) -> bool {
        self.executor == glommio::executor().id()
    }

    pub(crate) fn begin(&self, key: usize, request: Request) {
        let entry = entry_of(request);
        self.push(&entry.user_data(key as u64));
        if !matches!(request, Request::Poll { .. }) {
            // A device begins while the shard goes on.
            self.submit();
        }
    }

    pub(crate) fn cancel(&self, key: usize) {
        let cancel = opcode::AsyncCancel::new(key as u64).build();
        self.push(&cancel.user_data(NOBODY));
    }

    pub(crate) fn close(&self, file: OwnedFd) {
        if self.uring.borrow().is_none() {
            return;
        }
        let close = opcode::Close::new(types::Fd(file.into_raw_fd())).build();
        self.push(&close.user_data(NOBODY));
    }

    /// Hands in an operation with the driver's next look.
    fn push(&self, entry: &squeue::Entry) {
        let mut uring = self.uring.borrow_mut();
        let Some(uring) = &mut *uring else { return };
        // SAFETY: files and memory belong to the operations until they are done.
        while unsafe { uring.submission().push(entry) }.is_err() {
            submit(uring);
        }
        self.unpark();
    }

    /// Hands in what was begun, at once.
    fn submit(&self) {
        self.uring.borrow_mut().as_mut().map(submit);
    }

    /// Lets go on who waited for what has happened. Whether there was anybody.
    fn collect(&self, home: &Home, now: Instant) -> bool {
        let mut done = self.done.take();
        if let Some(uring) = &mut *self.uring.borrow_mut() {
            if !uring.submission().is_empty() || uring.submission().taskrun() {
                submit(uring);
            }
            let completions = uring.completion();
            done.extend(completions.map(|done| (done.user_data(), done.result())));
        }
        let mut bell_rang = false;
        let operations = done.drain(..).filter_map(|(mark, result)| match mark {
            NOBODY | DEADLINE => None,
            BELL => {
                bell_rang = true;
                None
            }
            mark => Some((key_of(mark), result)),
        });
        let woke = home.wake(now, true, operations);
        self.done.replace(done);
        if bell_rang {
            home.bell.silence();
            self.await_bell(&home.bell);
        }
        woke
    }

    fn await_bell(&self, bell: &Bell) {
        let poll = opcode::PollAdd::new(types::Fd(bell.descriptor()), libc::POLLIN as u32);
        self.push(&poll.build().user_data(BELL));
    }

    /// Whether there is something to collect.
    fn has_news(&self) -> bool {
        let mut uring = self.uring.borrow_mut();
        let Some(uring) = &mut *uring else {
            return false;
        };
        uring.submission().taskrun() || !uring.completion().is_empty()
    }

    fn is_awaited_elsewhere(&self) -> bool {
        self.elsewhere.get() > 0
    }

    /// Sleeps for `time`, or until something completes or the bell is rung. Hands in what was begun.
    fn nap(&self, bell: &Bell, time: Duration) {
        bell.heed(|| {
            if let Some(uring) = &mut *self.uring.borrow_mut() {
                let time = types::Timespec::from(time);
                let until = types::SubmitArgs::new().timespec(&time);
                // An interrupted nap, or one whose time is over, has ended as well. A ring whose completions have not been
                // collected is heard by the next look.
                let _ = uring.submitter().submit_with_args(1, &until);
            }
        });
    }

    /// Leaves the sleeping to glommio until something is to be looked at here. It is not told of the next deadline: a timer of its own that
    /// is given up just when it fires makes glommio 0.9 sleep on tasks that can run.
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
        self.backstop.clear();
        or(unparked, self.news()).await;
        self.backstop.set(Instant::now());
        self.parked.borrow_mut().take();
        if next.is_some() {
            let remove = opcode::TimeoutRemove::new(DEADLINE);
            self.push(&remove.build().user_data(NOBODY));
        }
    }

    /// Resolves when something has completed, by glommio's rings. glommio has no public poll; what it takes for a TCP stream it polls when it
    /// gets it, and that this is none shows when it is read.
    async fn news(&self) {
        let watched = {
            let uring = self.uring.borrow();
            let Some(uring) = &*uring else { return };
            // SAFETY: the ring is there while it is borrowed.
            let ring = unsafe { BorrowedFd::borrow_raw(uring.as_raw_fd()) };
            ring.try_clone_to_owned()
        };
        match watched {
            Ok(watched) => {
                // SAFETY: the descriptor was just made and is nobody else's.
                let mut watched = unsafe { TcpStream::from_raw_fd(watched.into_raw_fd()) };
                let _ = backstop::set_by(watched.read(&mut [0])).await;
            }
            // No descriptor is left: now and then has to do.
            Err(_) => {
                glommio::timer::sleep(driver::LOOK).await;
            }
        }
    }

    /// The driver has something to look at.
    pub(crate) fn unpark(&self) {
        if let Some(driver) = self.parked.borrow_mut().take() {
            driver.wake();
        }
    }

    /// The executor's thread ends: waits for the memory that the kernel has, and gives the ring back.
    pub(crate) fn end(&self, operations: &RefCell<Operations>) {
        let Some(mut uring) = self.uring.take() else {
            return;
        };
        // Files that were closed last: they would stay open, and locked, as long as the process lives.
        submit(&mut uring);
        while operations.borrow().have_memory() {
            let _ = uring.submit_and_wait(1);
            let completions = uring.completion();
            for done in completions.filter(|done| done.user_data() < DEADLINE) {
                let key = key_of(done.user_data());
                let mut done = operations.borrow_mut().done(key, done.result());
                std::mem::forget(done.waker.take());
            }
        }
        std::mem::forget(self.parked.take());
    }
}

fn key_of(mark: u64) -> usize {
    usize::try_from(mark).expect("marks are keys")
}

fn entry_of(request: Request) -> squeue::Entry {
    match request {
        Request::Poll { descriptor, events } => {
            opcode::PollAdd::new(types::Fd(descriptor), events.cast_unsigned().into()).build()
        }
        Request::Read {
            file,
            into,
            len,
            at,
        } => opcode::Read::new(types::Fd(file), into, len)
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
        Request::Sync { file, all } => {
            let flags = match all {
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

/// Hands in what was begun, and lets the kernel finish what it has left for this thread. What it does not take now stays.
fn submit(uring: &mut IoUring) {
    if let Err(error) = uring.submit() {
        tracing::trace!(%error, "a ring took nothing");
    }
}

/// A ring whose completions interrupt no task: they are made when the thread enters the kernel anyway. Kernels before 5.19 do not have it.
/// That they wait for who collects them (`IORING_SETUP_DEFER_TASKRUN`) would be better still, but then nobody else hears of them for 10 to
/// 20 ms, glommio's rings included.
fn set_up() -> io::Result<IoUring> {
    let mut builder = IoUring::builder();
    builder.setup_cqsize(COMPLETIONS);
    let mut quiet = builder.clone();
    quiet.setup_coop_taskrun().setup_taskrun_flag();
    let uring = quiet.build(ENTRIES).or_else(|_| builder.build(ENTRIES))?;
    have_workers(&uring);
    let mut watched = libc::pollfd {
        fd: uring.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    // The first who ever polls a ring hears of what completes some milliseconds late: he shall not be a client's.
    // SAFETY: the pointer is to one whole entry.
    unsafe { libc::poll(&raw mut watched, 1, 0) };
    Ok(uring)
}

/// Raises the number of kernel threads that work for this one, on all of its rings, to [`WORKERS`].
fn have_workers(uring: &IoUring) {
    let submitter = uring.submitter();
    // Zero changes nothing, and tells how many there may be.
    let mut most = [0, 0];
    let asked = submitter.register_iowq_max_workers(&mut most);
    if asked.is_ok() && most[0] < WORKERS {
        let _ = submitter.register_iowq_max_workers(&mut [WORKERS, 0]);
    }
}

/// Awaits what completes on glommio's own rings, so that they are watched meanwhile.
pub async fn elsewhere<F: Future>(future: F) -> F::Output {
    struct Awaited(Rc<Home>);
    impl Awaited {
        fn add(&self, change: isize) {
            if let Backend::Uring(ring) = &self.0.backend {
                let count = ring.elsewhere.get().saturating_add_signed(change);
                ring.elsewhere.set(count);
            }
        }
    }
    impl Drop for Awaited {
        fn drop(&mut self) {
            self.add(-1);
        }
    }
    let awaited = Awaited(current());
    awaited.add(1);
    future.await
}
