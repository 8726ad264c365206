//! The runtime of a shard: tasks, time, sockets, files and cross-thread wake-ups, as free functions
//! that act on the calling thread.
//!
//! Code above this crate does not refer to an executor, a ring or epoll. The same functions work on
//! several runtimes ([`Kind`]):
//! - [`uring`]: a glommio executor, plus a dedicated ring for the shard's most frequent operations.
//!   This is the preferred runtime.
//! - [`portable`]: an executor on epoll, with threads for file I/O. It is slower but has the same
//!   guarantees, for systems that deny io_uring, as most containers do.
//! - `simulated`, with the feature of that name: the shards of many processes on one thread, in
//!   virtual time determined by a seed. For simulators and tests.
//!
//! [`start`] runs a shard on its own thread. The functions also work in any other glommio executor,
//! which should be built with [`PREEMPTION_TIMER`].
//!
//! # Ownership
//! - [`read`], [`write()`], [`sync`] and similar operations start before their future is polled,
//!   and continue if it is dropped. **Invariant:** the runtime owns the buffer and the file until
//!   the operation completes, whatever happens to the caller.
//! - Dropping a [`Ready`] or a [`Sleep`] leaves at most a spurious wake-up.
//! - A dropped [`Task`] is never polled again. [`Task::detach`] lets it continue.
//! - [`blocking`] runs to completion even if the caller stops waiting.
//! - [`detached()`] does the same on its own thread, for which nothing waits.
//! - When a shard ends, the runtime waits until all buffers are returned.
//!
//! All functions panic outside of a runtime, except [`start`], [`probe`], the future of [`across`],
//! [`now`], [`elapsed`], [`wall`], [`is_over`], [`random`], [`executor_id`], [`fault_point`],
//! [`wake_batch`] and those of [`affinity`].

pub mod affinity;
mod clock;
pub mod collections;
mod detached;
mod doorbell;
mod executor_id;
mod fault_point;
mod file;
mod operation;
mod pool;
pub mod portable;
mod random;
mod shard_runtime;
#[cfg(feature = "simulated")]
pub mod simulated;
mod spin;
mod start;
mod stats;
mod sync;
mod task;
mod timer;
pub mod uring;
mod yielding;

pub use clock::{elapsed, is_over, now, wall};
pub use detached::detached;
pub use doorbell::across;
pub use executor_id::{ExecutorId, executor_id};
pub use fault_point::fault_point;
pub use file::{Access, Handle, allocate, open, open_directory, read, sync, sync_all, write};
pub use operation::{Ready, readable, writable};
pub use pool::{BLOCKING_THREADS, FILE_THREADS, blocking, quiesce, reserve_threads};
pub use random::{random, random_bits};
pub use start::{
    Kind, RunningShard, StartOptions, UnavailableReason, confine_workers, kind, probe, run, start,
};
pub use stats::{Stats, take_stats};
pub use task::{Class, Task, spawn};
pub use timer::{Sleep, sleep};
pub use uring::{PREEMPTION_TIMER, wake_batch};
pub use yielding::{YieldToAll, stay_awake, yield_to_all};
