//! Wakes a sleeping shard from other threads. glommio's own wake-ups do not interrupt a nap on the
//! shard's ring, and cost both threads several system calls.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _, RawFd};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, Weak};
use std::task::{Context, Wake, Waker};

use crate::shard_runtime::{application_doorbell, signal};
use crate::sync::{AtomicBool, File, Mutex, MutexGuard};

/// A wake-up signal from any thread to one shard.
///
/// The notifier sets `rung` and then checks `is_napping`; the shard sets `is_napping` and then checks `rung`.
/// At least one of them therefore sees the other's store. Only the first notifier of a nap makes a
/// system call.
#[derive(Debug)]
pub(crate) struct Doorbell {
    rung: AtomicBool,
    is_napping: AtomicBool,
    event: File,
    /// Wakers that the shard must call on its own thread.
    posted: Mutex<Vec<Waker>>,
}

impl Doorbell {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            rung: AtomicBool::new(false),
            is_napping: AtomicBool::new(false),
            event: new_eventfd(libc::EFD_NONBLOCK)?,
            posted: Mutex::default(),
        })
    }

    /// Returns the descriptor that becomes readable when the doorbell is rung during a nap.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.event.as_raw_fd()
    }

    /// Signals the shard that it has work.
    pub(crate) fn ring(&self) {
        if self.mark_rung() {
            self.signal();
        }
    }

    /// Returns whether the caller must [`Doorbell::signal`] the shard.
    fn mark_rung(&self) -> bool {
        self.rung.store(true, Ordering::SeqCst);
        self.is_napping.load(Ordering::SeqCst) && self.is_napping.swap(false, Ordering::SeqCst)
    }

    /// Ends the shard's nap.
    pub(crate) fn signal(&self) {
        // If the counter is full, the descriptor is already readable.
        let _ = (&self.event).write(&1u64.to_ne_bytes());
    }

    /// Returns whether the doorbell was rung, and clears the flag.
    pub(crate) fn take_rung(&self) -> bool {
        self.rung.load(Ordering::Relaxed) && self.rung.swap(false, Ordering::SeqCst)
    }

    /// Returns whether the doorbell was rung.
    pub(crate) fn is_rung(&self) -> bool {
        self.rung.load(Ordering::Relaxed)
    }

    /// Calls `nap` unless the doorbell was rung.
    pub(crate) fn sleep_unless_rung(&self, nap: impl FnOnce()) {
        if self.begin_nap() {
            nap();
        }
        self.end_nap();
    }

    /// Makes the next ring signal the descriptor. Returns whether the shard may sleep.
    pub(crate) fn begin_nap(&self) -> bool {
        self.is_napping.store(true, Ordering::SeqCst);
        !self.rung.load(Ordering::SeqCst)
    }

    pub(crate) fn end_nap(&self) {
        self.is_napping.store(false, Ordering::Relaxed);
    }

    /// Calls the wakers that other threads have posted. `buffer` is empty before and after.
    pub(crate) fn wake_posted(&self, buffer: &mut Vec<Waker>) {
        std::mem::swap(&mut *self.posted(), buffer);
        buffer.drain(..).for_each(Waker::wake);
    }

    fn posted(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.posted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drains [`Doorbell::descriptor`] so that it is no longer readable.
    pub(crate) fn drain(&self) {
        let _ = (&self.event).read(&mut [0; 8]);
    }
}

impl Drop for Doorbell {
    fn drop(&mut self) {
        // The executor of these wakers has ended.
        self.posted().drain(..).for_each(std::mem::forget);
    }
}

/// Creates an eventfd.
pub(crate) fn new_eventfd(flags: libc::c_int) -> io::Result<File> {
    // SAFETY: a system call with plain numbers.
    let descriptor = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | flags) };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created and has no other owner.
    Ok(unsafe { File::from_raw_fd(descriptor) })
}

/// Awaits a future that another thread completes, such as a message or a reply, so that its wake-up
/// also interrupts a nap on the ring of an application's glommio executor. It has no effect on a
/// shard, where every task's waker does that.
pub async fn across<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut cached_wakers: Option<(Waker, Waker)> = None;
    poll_fn(|cx| {
        if !matches!(&cached_wakers, Some((inner, _)) if inner.will_wake(cx.waker())) {
            let Some(doorbell) = application_doorbell() else {
                return future.as_mut().poll(cx);
            };
            let inner = cx.waker().clone();
            let waker = Arc::new(RingingWaker {
                doorbell,
                owner_thread: current_thread_id(),
                inner: inner.clone(),
            });
            cached_wakers = Some((inner, Waker::from(waker)));
        }
        let waker = cached_wakers
            .as_ref()
            .map_or(cx.waker(), |(_, waker)| waker);
        future.as_mut().poll(&mut Context::from_waker(waker))
    })
    .await
}

/// Makes the shard of `doorbell` call `waker` on its own thread.
pub(crate) fn post(doorbell: Arc<Doorbell>, waker: Waker) {
    doorbell.posted().push(waker);
    if doorbell.mark_rung() {
        signal(doorbell);
    }
}

/// A waker that, when called from another thread, also posts itself to its executor's doorbell.
struct RingingWaker {
    doorbell: Weak<Doorbell>,
    owner_thread: usize,
    inner: Waker,
}

impl Wake for RingingWaker {
    fn wake(self: Arc<Self>) {
        // An application's executor may have no driver.
        self.inner.wake_by_ref();
        if current_thread_id() != self.owner_thread
            && let Some(doorbell) = self.doorbell.upgrade()
        {
            post(doorbell, Waker::from(self));
        }
    }
}

/// Returns a number that is unique among running threads.
pub(crate) fn current_thread_id() -> usize {
    thread_local! {
        static THREAD_MARKER: Cell<u8> = const { Cell::new(0) };
    }
    THREAD_MARKER.with(|marker| std::ptr::from_ref(marker).addr())
}
