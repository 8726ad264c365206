//! The CPUs on which a shard and its workers run.
//!
//! A shard's workers are the threads of its pools and the kernel's threads for its rings. They must
//! not inherit the shard's single CPU, where they would compete with it.

use std::cell::Cell;
use std::io;

/// The number of CPUs that a set can hold.
pub const MAX_CPUS: usize = libc::CPU_SETSIZE as usize;

thread_local! {
    /// The CPUs of the workers that this thread starts, if they were chosen.
    static WORKER_CPUS: Cell<Option<CpuSet>> = const { Cell::new(None) };
}

/// Returns the CPUs on which the calling thread may run, in ascending order. All are online.
///
/// # Errors
/// The host has more than [`MAX_CPUS`] possible CPUs.
pub fn allowed() -> io::Result<Vec<usize>> {
    let set = CpuSet::of_thread(0)?;
    // SAFETY: each index is below the size of the set.
    let is_member = |cpu: &usize| unsafe { libc::CPU_ISSET(*cpu, &set.0) };
    Ok((0..MAX_CPUS).filter(is_member).collect())
}

/// Restricts the calling thread, and the threads that it starts afterwards, to `cpus`.
///
/// # Errors
/// None of the CPUs is both online and in the process's cpuset.
pub fn restrict(cpus: &[usize]) -> io::Result<()> {
    CpuSet::of(cpus).apply()
}

/// A set of CPUs in the kernel's format.
#[derive(Clone, Copy)]
pub(crate) struct CpuSet(pub(crate) libc::cpu_set_t);

impl CpuSet {
    pub(crate) fn of(cpus: &[usize]) -> Self {
        // SAFETY: all zeros is a valid, empty set.
        let mut set = Self(unsafe { std::mem::zeroed() });
        for &cpu in cpus.iter().filter(|cpu| **cpu < MAX_CPUS) {
            // SAFETY: the index is below the size of the set.
            unsafe { libc::CPU_SET(cpu, &mut set.0) };
        }
        set
    }

    /// Returns the CPUs for a worker of the calling thread. By default, these are the CPUs of the
    /// process's main thread.
    pub(crate) fn of_workers() -> Option<Self> {
        let main_thread = std::process::id().cast_signed();
        let default = || Self::of_thread(main_thread).ok();
        WORKER_CPUS.get().or_else(default)
    }

    fn of_thread(thread: libc::pid_t) -> io::Result<Self> {
        let mut set = Self::of(&[]);
        // SAFETY: the pointer and the length are those of the set, which is writable.
        match unsafe { libc::sched_getaffinity(thread, size_of_val(&set.0), &raw mut set.0) } {
            0 => Ok(set),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Makes this the result of [`CpuSet::of_workers`] on the calling thread.
    pub(crate) fn use_for_workers(self) {
        WORKER_CPUS.set(Some(self));
    }

    /// Makes this the affinity of the calling thread.
    pub(crate) fn apply(&self) -> io::Result<()> {
        // SAFETY: the pointer and the length are those of the set.
        match unsafe { libc::sched_setaffinity(0, size_of_val(&self.0), &raw const self.0) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}
