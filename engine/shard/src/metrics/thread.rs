//! The time that a thread has run, and has waited for a CPU.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

/// The scheduler's statistics for the thread that opened them.
#[derive(Debug)]
pub struct SchedulerStats(Option<File>);

/// The cumulative times of a thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadTimes {
    /// Time on a CPU.
    pub running: Duration,
    /// Time for which the thread was runnable but had no CPU.
    pub waiting: Duration,
}

impl SchedulerStats {
    /// Opens the statistics of the calling thread.
    #[must_use]
    pub fn open() -> Self {
        Self(File::open("/proc/thread-self/schedstat").ok())
    }

    /// Returns the current times, or zeros if the kernel does not report them.
    #[must_use]
    pub fn read(&self) -> ThreadTimes {
        let mut bytes = [0; 64];
        let len = self
            .0
            .as_ref()
            .and_then(|it| it.read_at(&mut bytes, 0).ok());
        let mut fields = str::from_utf8(&bytes[..len.unwrap_or(0)])
            .unwrap_or_default()
            .split(' ');
        let mut next =
            || Duration::from_nanos(fields.next().and_then(|it| it.parse().ok()).unwrap_or(0));
        ThreadTimes {
            running: next(),
            waiting: next(),
        }
    }
}

/// Returns the calling thread's user and system CPU time, or zero if it is unavailable.
#[must_use]
pub fn thread_time() -> Duration {
    clock(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// Returns the CPU time of all threads of the process, or zero if it is unavailable.
#[must_use]
pub fn process_time() -> Duration {
    clock(libc::CLOCK_PROCESS_CPUTIME_ID)
}

/// Reads a system clock. Returns zero if the clock is unavailable.
pub(super) fn clock(id: libc::clockid_t) -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer refers to a writable `timespec` that outlives the call.
    let result = unsafe { libc::clock_gettime(id, &raw mut time) };
    match (
        result,
        u64::try_from(time.tv_sec),
        u32::try_from(time.tv_nsec),
    ) {
        (0, Ok(seconds), Ok(nanos)) => Duration::new(seconds, nanos),
        _ => Duration::ZERO,
    }
}
