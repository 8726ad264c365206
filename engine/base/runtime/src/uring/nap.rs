//! The wait of a nap: it submits the queued entries and sleeps until a completion or a timeout.
//!
//! Linux counts a thread that sleeps in `io_uring_enter` as waiting for I/O if it has any request
//! pending, and a shard always has the poll on its doorbell. The host would report iowait and I/O
//! pressure for an idle broker.
//!
//! **Invariant:** a nap counts as waiting for I/O only while a file operation is in flight.
//!
//! Without one, the shard passes `IORING_ENTER_NO_IOWAIT`. Before Linux 6.15 it instead sleeps in an
//! epoll instance that watches only the ring, which takes a second system call if entries are
//! queued. That sleep ends on the same events as a sleep in the ring:
//! - The registration is level-triggered, so a completion ends it whenever it was posted.
//! - A completion that the thread must post itself (task work) interrupts the sleep as a signal
//!   does, and is posted before the call returns. `ppoll` would be restarted then, which is one more
//!   system call.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::ptr;
use std::time::Duration;

use io_uring::{EnterFlags, IoUring, types};

use super::{is_own_executor, submit};

/// How a ring is awaited while no file operation is in flight.
pub(super) enum IdleWait {
    /// In the ring, with `IORING_ENTER_NO_IOWAIT`.
    Ring,
    /// In an epoll instance that watches the ring.
    Epoll(OwnedFd),
    /// In `ppoll`, if the kernel lacks `epoll_pwait2` or a system call filter denies it.
    Poll,
}

impl IdleWait {
    pub(super) fn new(uring: &IoUring) -> Self {
        match uring.params().is_feature_no_iowait() {
            true => Self::Ring,
            false => Self::outside_ring(uring),
        }
    }

    /// Returns the wait for kernels before 6.15.
    pub(super) fn outside_ring(uring: &IoUring) -> Self {
        if is_own_executor() {
            // A timeout in the ring has no slack, whereas these have 50 µs by default.
            // SAFETY: a system call with plain numbers.
            unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, 1 as libc::c_ulong) };
        }
        watch(uring).map_or(Self::Poll, Self::Epoll)
    }

    /// Naps for at most `time` without counting as waiting for I/O. It may return early.
    pub(super) fn nap(&self, uring: &mut IoUring, time: Duration) {
        match self {
            Self::Ring => enter(uring, time, EnterFlags::NO_IOWAIT),
            Self::Epoll(epoll) if submit_before_sleep(uring) => drop(epoll_wait(epoll, time)),
            Self::Poll if submit_before_sleep(uring) => poll(uring, time),
            Self::Epoll(_) | Self::Poll => {}
        }
    }
}

/// Naps for at most `time` as a thread that waits for I/O, which also keeps the core's frequency up.
pub(super) fn nap_in_iowait(uring: &mut IoUring, time: Duration) {
    enter(uring, time, EnterFlags::empty());
}

fn enter(uring: &mut IoUring, time: Duration, flags: EnterFlags) {
    let queued = uring.submission().len() as u32;
    let flags = (flags | EnterFlags::GETEVENTS | EnterFlags::EXT_ARG).bits();
    let time = types::Timespec::from(time);
    let until = types::SubmitArgs::new().timespec(&time);
    // An interrupt or timeout simply ends the nap.
    // SAFETY: `until` is the argument that `EXT_ARG` requires, and it outlives the call.
    let _ = unsafe { uring.submitter().enter(queued, 1, flags, Some(&until)) };
}

/// Does what `io_uring_enter` does before it sleeps, and returns whether it would then sleep: it
/// submits the queued entries, and fetches the completions that did not fit into the queue.
fn submit_before_sleep(uring: &mut IoUring) -> bool {
    let queue = uring.submission();
    let must_enter = !queue.is_empty() || queue.cq_overflow();
    drop(queue);
    if must_enter {
        submit(uring);
    }
    uring.submission().is_empty() && uring.completion().is_empty()
}

/// Returns an epoll instance that watches the ring, after checking that it can be awaited.
fn watch(uring: &IoUring) -> io::Result<OwnedFd> {
    // SAFETY: a system call with plain numbers.
    let epoll = checked(unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) })?;
    // SAFETY: the descriptor was just created and has no other owner.
    let epoll = unsafe { OwnedFd::from_raw_fd(epoll) };
    let mut event = libc::epoll_event {
        events: libc::EPOLLIN as u32,
        u64: 0,
    };
    let (watcher, ring) = (epoll.as_raw_fd(), uring.as_raw_fd());
    // SAFETY: the pointer refers to one valid event.
    checked(unsafe { libc::epoll_ctl(watcher, libc::EPOLL_CTL_ADD, ring, &raw mut event) })?;
    epoll_wait(&epoll, Duration::ZERO)?;
    Ok(epoll)
}

fn epoll_wait(epoll: &OwnedFd, time: Duration) -> io::Result<()> {
    let mut event = libc::epoll_event { events: 0, u64: 0 };
    let (time, no_sigmask) = (timespec(time), ptr::null::<libc::sigset_t>());
    let (call, epoll) = (libc::SYS_epoll_pwait2, epoll.as_raw_fd());
    // SAFETY: the pointers refer to one event and to a time that outlive the call.
    let count = unsafe {
        libc::syscall(
            call,
            epoll,
            &raw mut event,
            1,
            &raw const time,
            no_sigmask,
            0,
        )
    };
    checked(count as libc::c_int).map(drop)
}

fn poll(uring: &IoUring, time: Duration) {
    let mut watched = libc::pollfd {
        fd: uring.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    // SAFETY: the pointers refer to one valid entry and to a time that outlives the call.
    unsafe { libc::ppoll(&raw mut watched, 1, &timespec(time), ptr::null()) };
}

fn timespec(time: Duration) -> libc::timespec {
    libc::timespec {
        tv_sec: libc::time_t::try_from(time.as_secs()).unwrap_or(libc::time_t::MAX),
        tv_nsec: time.subsec_nanos().into(),
    }
}

fn checked(result: libc::c_int) -> io::Result<libc::c_int> {
    match result {
        0.. => Ok(result),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use io_uring::opcode;

    use super::super::{COMPLETIONS, ENTRIES, set_up};
    use super::*;
    use crate::doorbell::Doorbell;

    /// A lost wake-up makes a test hang.
    const FOREVER: Duration = Duration::from_secs(24 * 60 * 60);

    fn for_each_wait(test: impl Fn(&IdleWait, &mut IoUring)) {
        for create in [IdleWait::new, IdleWait::outside_ring, |_: &_| {
            IdleWait::Poll
        }] {
            let mut uring = set_up().expect("a ring");
            test(&create(&uring), &mut uring);
        }
    }

    fn push(uring: &mut IoUring, entry: &io_uring::squeue::Entry) {
        // SAFETY: the entries of these tests refer to no memory.
        unsafe { uring.submission().push(entry) }.expect("the queue has room");
    }

    /// Naps until `count` completions have arrived. Each nap may be interrupted once.
    fn collect(wait: &IdleWait, uring: &mut IoUring, mut count: usize) {
        let mut empty_naps = 0;
        while count > 0 {
            wait.nap(uring, FOREVER);
            let collected = uring.completion().count();
            empty_naps = if collected == 0 { empty_naps + 1 } else { 0 };
            assert!(empty_naps < 3, "naps end without a completion");
            count -= collected;
        }
    }

    #[test]
    fn an_event_before_or_during_a_nap_ends_it() {
        for_each_wait(|wait, uring| {
            let doorbell = Arc::new(Doorbell::new().expect("a doorbell"));
            for round in 0..300 {
                let descriptor = types::Fd(doorbell.descriptor());
                push(
                    uring,
                    &opcode::PollAdd::new(descriptor, libc::POLLIN as u32).build(),
                );
                if round % 2 == 0 {
                    submit(uring);
                }
                let remote = Arc::clone(&doorbell);
                let signalling = std::thread::spawn(move || {
                    std::thread::sleep(Duration::from_micros(round % 7 * 40));
                    remote.signal();
                });
                std::thread::sleep(Duration::from_micros(round % 5 * 50));
                collect(wait, uring, 1);
                signalling.join().expect("the thread does not panic");
                doorbell.drain();
            }
        });
    }

    #[test]
    fn a_completion_that_a_kernel_worker_posts_ends_a_nap() {
        for_each_wait(|wait, uring| {
            let entry = opcode::Nop::new().build();
            let entry = entry.flags(io_uring::squeue::Flags::ASYNC);
            for _ in 0..300 {
                push(uring, &entry);
                collect(wait, uring, 1);
            }
        });
    }

    #[test]
    fn completions_that_overflow_the_queue_arrive() {
        for_each_wait(|wait, uring| {
            let count = COMPLETIONS + 2 * ENTRIES;
            for _ in 0..count {
                push(uring, &opcode::Nop::new().build());
                submit(uring);
            }
            collect(wait, uring, count as usize);
        });
    }

    #[test]
    fn a_nap_without_events_ends_at_its_timeout() {
        for_each_wait(|wait, uring| {
            for micros in [0, 1, 300, 20_000] {
                wait.nap(uring, Duration::from_micros(micros));
                assert!(uring.completion().is_empty());
            }
        });
    }
}
