//! Wakes a shard that sleeps, from other threads. glommio does not know of a ring's naps.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _, RawFd};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Wake, Waker};

use crate::home::{Backend, existing};
use crate::sync::{AtomicBool, File};

/// Rung by other threads, heard by one.
///
/// Whoever rings says first that there is something, then looks whether the other naps; who is about to nap says so first, then looks
/// whether there is something. So one of them sees the other.
#[derive(Debug)]
pub(crate) struct Bell {
    rung: AtomicBool,
    naps: AtomicBool,
    event: File,
}

impl Bell {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            rung: AtomicBool::new(false),
            naps: AtomicBool::new(false),
            event: event(libc::EFD_NONBLOCK)?,
        })
    }

    /// What can be read once the bell was rung during a nap.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.event.as_raw_fd()
    }

    /// Says that there is something for the one who hears it.
    pub(crate) fn ring(&self) {
        self.rung.store(true, Ordering::SeqCst);
        if self.naps.load(Ordering::SeqCst) {
            // Full is loud enough.
            let _ = (&self.event).write(&1u64.to_ne_bytes());
        }
    }

    /// Whether somebody rang; forgets it.
    pub(crate) fn take_rung(&self) -> bool {
        self.rung.load(Ordering::Relaxed) && self.rung.swap(false, Ordering::SeqCst)
    }

    /// Whether somebody rang.
    pub(crate) fn is_rung(&self) -> bool {
        self.rung.load(Ordering::Relaxed)
    }

    /// Naps by `nap`, unless somebody rang.
    pub(crate) fn heed(&self, nap: impl FnOnce()) {
        self.naps.store(true, Ordering::SeqCst);
        if !self.rung.load(Ordering::SeqCst) {
            nap();
        }
        self.naps.store(false, Ordering::Relaxed);
    }

    /// Makes [`Bell::descriptor`] silent again.
    pub(crate) fn silence(&self) {
        let _ = (&self.event).read(&mut [0; 8]);
    }
}

/// An event descriptor.
pub(crate) fn event(flags: libc::c_int) -> io::Result<File> {
    // SAFETY: a system call with plain numbers.
    let descriptor = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | flags) };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just made and is nobody else's.
    Ok(unsafe { File::from_raw_fd(descriptor) })
}

/// Awaits what another thread brings: a message, an answer. Its waking up reaches this shard also while its ring naps. Where none does, on
/// epoll or in a simulation, this changes nothing.
pub async fn across<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut loud: Option<(Waker, Waker)> = None;
    poll_fn(|cx| {
        if !matches!(&loud, Some((of, _)) if of.will_wake(cx.waker())) {
            let home = existing().filter(|home| matches!(home.backend, Backend::Uring(_)));
            let Some(home) = home else {
                return future.as_mut().poll(cx);
            };
            let of = cx.waker().clone();
            let waker = Arc::new(Loud {
                bell: Arc::clone(&home.bell),
                home: this_thread(),
                of: of.clone(),
            });
            loud = Some((of, Waker::from(waker)));
        }
        let waker = loud.as_ref().map_or(cx.waker(), |(_, waker)| waker);
        future.as_mut().poll(&mut Context::from_waker(waker))
    })
    .await
}

/// A waker that rings, unless it is used at home.
struct Loud {
    bell: Arc<Bell>,
    home: usize,
    of: Waker,
}

impl Wake for Loud {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.of.wake_by_ref();
        if this_thread() != self.home {
            self.bell.ring();
        }
    }
}

/// A number that no other living thread has.
pub(crate) fn this_thread() -> usize {
    thread_local! {
        static PLACE: Cell<u8> = const { Cell::new(0) };
    }
    PLACE.with(|place| std::ptr::from_ref(place).addr())
}
