//! A timer with microsecond resolution. tokio's timers round up to a millisecond, which would be
//! added to the latency of every record.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The longest sleep, so that a slow producer notices an early end of the run.
const MAX_SLEEP: Duration = Duration::from_millis(500);

pub(super) struct Timer(AsyncFd<File>);

impl Timer {
    pub(super) fn new() -> io::Result<Self> {
        let flags = libc::TFD_NONBLOCK | libc::TFD_CLOEXEC;
        // SAFETY: the call takes no pointer.
        let descriptor = unsafe { libc::timerfd_create(libc::CLOCK_MONOTONIC, flags) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is open and has no other owner.
        let file = unsafe { File::from_raw_fd(descriptor) };
        // SAFETY: the file owns its descriptor, and is never replaced.
        let timer = unsafe { AsyncFd::register_with_interest(file, Interest::READABLE) };
        Ok(Self(timer?))
    }

    /// Sleeps for `time`, but at most [`MAX_SLEEP`]. Cancel safe, because setting the timer
    /// discards earlier expirations.
    pub(super) async fn sleep(&mut self, time: Duration) -> io::Result<()> {
        if time.is_zero() {
            tokio::task::yield_now().await;
            return Ok(());
        }
        let after = |nanos: u32| libc::timespec {
            tv_sec: 0,
            tv_nsec: nanos.into(),
        };
        let setting = libc::itimerspec {
            it_interval: after(0),
            it_value: after(time.min(MAX_SLEEP).subsec_nanos()),
        };
        // SAFETY: `setting` outlives the call, and the old value may be null.
        if unsafe { libc::timerfd_settime(self.0.as_raw_fd(), 0, &setting, std::ptr::null_mut()) }
            < 0
        {
            return Err(io::Error::last_os_error());
        }
        self.0
            .async_io(Interest::READABLE, |mut file| file.read_exact(&mut [0; 8]))
            .await
    }
}
