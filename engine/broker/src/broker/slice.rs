//! The scheduler time slice of a shard's thread.

use std::io;

/// The shortest slice that Linux grants, in nanoseconds.
///
/// A waking thread preempts the running thread immediately if its slice is shorter. Otherwise it
/// waits for the end of that thread's slice, which the kernel checks once per tick (every 4 ms at
/// 250 Hz). A shard typically runs for a few microseconds at a time, and clients are waiting for
/// it.
const MIN_NS: u64 = 100_000;

/// Requests a short slice for the calling thread and for threads that it or the kernel later starts
/// on its behalf. Kernels before 6.12 ignore the request. Real-time threads are left unchanged.
///
/// # Errors
/// The system call failed, for example because a container forbids it. The slice is unchanged.
pub(super) fn shorten() -> io::Result<()> {
    let mut attributes = attributes()?;
    if attributes.sched_policy != libc::SCHED_OTHER.cast_unsigned() {
        return Ok(());
    }
    attributes.sched_runtime = MIN_NS;
    // SAFETY: the pointer refers to a `sched_attr` that contains its own size.
    let outcome = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    if outcome != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Returns the scheduling attributes of the calling thread.
fn attributes() -> io::Result<libc::sched_attr> {
    // SAFETY: all zeros is a valid set of attributes.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of_val(&attributes);
    // SAFETY: the pointer and the length are those of `attributes`, which is writable.
    let outcome =
        unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    if outcome != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_gets_the_requested_slice() {
        shorten().unwrap();
        // A kernel without custom slices reports 0.
        let granted = attributes().unwrap().sched_runtime;
        assert!([MIN_NS, 0].contains(&granted), "{granted} ns");
    }
}
