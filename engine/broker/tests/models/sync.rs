//! Loom's versions of the names in `engine/base/runtime/src/sync.rs` and `storage/src/sync.rs`.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LockResult, Weak};
use std::time::Duration;

pub(crate) use crate::doorbell::across;

// These belong to the system's thread, and so to all threads of a model.
std::thread_local! {
    static EVENTS: RefCell<Vec<Weak<Event>>> = const { RefCell::new(Vec::new()) };
    /// How many more waits with a timeout will time out.
    pub(crate) static TIMEOUTS: Cell<u32> = const { Cell::new(0) };
}

/// Prepares the next run of a model.
pub(crate) fn reset() {
    EVENTS.take();
    TIMEOUTS.take();
}

pub(crate) fn wake_batch(wake: impl FnOnce()) {
    wake();
}

#[derive(Debug)]
pub(crate) struct AtomicBool(loom::sync::atomic::AtomicBool);

impl AtomicBool {
    pub(crate) fn new(value: bool) -> Self {
        Self(loom::sync::atomic::AtomicBool::new(value))
    }

    /// Loom treats a `SeqCst` access as `AcqRel` but models fences, so this adds the fence that processors add.
    /// It stores by a swap because loom lets a plain store slip between the read and the write of another thread's swap.
    pub(crate) fn store(&self, value: bool, ordering: Ordering) {
        self.0.swap(value, ordering);
        if ordering == Ordering::SeqCst {
            loom::sync::atomic::fence(ordering);
        }
    }
}

impl Deref for AtomicBool {
    type Target = loom::sync::atomic::AtomicBool;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

pub(crate) struct MutexGuard<'a, T> {
    guard: loom::sync::MutexGuard<'a, T>,
    mutex: &'a Mutex<T>,
}

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(loom::sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> LockResult<MutexGuard<'_, T>> {
        let guard = self.0.lock().unwrap();
        Ok(MutexGuard { guard, mutex: self })
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

/// Loom's condition variable, which never times out, with the timeouts of [`TIMEOUTS`].
#[derive(Debug, Default)]
pub(crate) struct Condvar(loom::sync::Condvar);

pub(crate) struct TimedOut(bool);

impl TimedOut {
    pub(crate) fn timed_out(&self) -> bool {
        self.0
    }
}

impl Condvar {
    pub(crate) fn wait_timeout<'a, T>(
        &self,
        MutexGuard { guard, mutex }: MutexGuard<'a, T>,
        _: Duration,
    ) -> LockResult<(MutexGuard<'a, T>, TimedOut)> {
        let times_out = TIMEOUTS.replace(TIMEOUTS.get().saturating_sub(1)) > 0;
        let guard = if times_out {
            drop(guard);
            mutex.0.lock().unwrap()
        } else {
            self.0.wait(guard).unwrap()
        };
        Ok((MutexGuard { guard, mutex }, TimedOut(times_out)))
    }
}

impl Deref for Condvar {
    type Target = loom::sync::Condvar;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

pub(crate) mod thread {
    pub(crate) use loom::thread::{JoinHandle, current};

    const STACK_WORDS: usize = 16 << 10;

    pub(crate) struct Builder;

    impl Builder {
        #[allow(
            clippy::new_ret_no_self,
            reason = "loom's builder has the other methods"
        )]
        pub(crate) fn new() -> loom::thread::Builder {
            loom::thread::Builder::new().stack_size(STACK_WORDS)
        }
    }

    pub(crate) fn spawn<T: Send + 'static>(
        body: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        Builder::new().spawn(body).unwrap()
    }
}

/// An event descriptor.
#[derive(Debug)]
pub(crate) struct File {
    event: Arc<Event>,
    index: RawFd,
}

#[derive(Debug, Default)]
struct Event {
    is_readable: loom::sync::Mutex<bool>,
    written: loom::sync::Condvar,
}

/// Sleeps until an event descriptor is readable.
pub(crate) fn wait_readable(descriptor: RawFd) {
    let event = EVENTS.with_borrow(|events| events[descriptor as usize].upgrade().unwrap());
    let mut is_readable = event.is_readable.lock().unwrap();
    while !*is_readable {
        is_readable = event.written.wait(is_readable).unwrap();
    }
}

impl FromRawFd for File {
    unsafe fn from_raw_fd(descriptor: RawFd) -> Self {
        // SAFETY: the caller hands the descriptor over.
        drop(unsafe { OwnedFd::from_raw_fd(descriptor) });
        let event = Arc::default();
        let index = EVENTS.with_borrow(Vec::len).try_into().unwrap();
        EVENTS.with_borrow_mut(|events| events.push(Arc::downgrade(&event)));
        Self { event, index }
    }
}

impl AsRawFd for File {
    fn as_raw_fd(&self) -> RawFd {
        self.index
    }
}

impl io::Write for &File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        *self.event.is_readable.lock().unwrap() = true;
        self.event.written.notify_one();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl io::Read for &File {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        *self.event.is_readable.lock().unwrap() = false;
        Ok(bytes.len())
    }
}
