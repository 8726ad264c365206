//! The CPU time of a thread.

use std::time::Duration;

/// Returns the calling thread's user and system CPU time, or zero if it is unavailable.
#[must_use]
pub fn thread_time() -> Duration {
    clock(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// Reads a system clock. Returns zero if the clock is unavailable.
pub(super) fn clock(id: libc::clockid_t) -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer refers to a writable `timespec` that outlives the call.
    let told = unsafe { libc::clock_gettime(id, &raw mut time) };
    match (
        told,
        u64::try_from(time.tv_sec),
        u32::try_from(time.tv_nsec),
    ) {
        (0, Ok(seconds), Ok(nanos)) => Duration::new(seconds, nanos),
        _ => Duration::ZERO,
    }
}
