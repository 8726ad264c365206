//! What a shard runs on: tasks, time, sockets, files and wake-ups by other threads, as functions for the thread that calls.
//!
//! Nothing above this crate names an executor, a ring or epoll. The same functions have several runtimes behind them ([`Kind`]):
//! - [`uring`]: a glommio executor, and a ring of the shard's own for what it waits for most. The one to have.
//! - [`portable`]: an executor on epoll, and threads for files. Slower, with the same promises, for where io_uring is refused, as in most
//!   containers.
//! - `simulated`, with the feature of that name: shards of many processes on one thread, in virtual time that follows from a seed. For
//!   simulators and tests.
//!
//! [`start`] runs a shard on a thread of its own. The functions work in any glommio executor besides, whoever made it; a program that builds
//! one itself gives it [`PREEMPTION_TIMER`].
//!
//! # Who owns what
//! - [`read`], [`write()`], [`sync`] and their like have begun when they return, before anybody polls them, and go on when they are dropped.
//!   **Invariant:** memory and file belong to the runtime until the operation is done, whatever becomes of who waits.
//! - A [`Ready`] or a [`Sleep`] that is dropped leaves nothing but a needless wake-up.
//! - A [`Task`] that is dropped is never polled again. [`Task::detach`] lets it go on.
//! - [`blocking`] runs to its end, whoever listens.
//! - When a shard ends, the runtime waits until all memory is given back.
//!
//! All but [`start`], [`probe`], the future of [`across`] and what any thread has ([`now`], [`elapsed`], [`wall`], [`is_over`], [`random`], [`place`], [`hitch`]) panics
//! outside of a runtime.

mod bell;
mod clock;
pub mod collections;
mod file;
mod hitch;
mod home;
mod operation;
mod place;
mod pool;
pub mod portable;
mod random;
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

pub use bell::across;
pub use clock::{elapsed, is_over, now, wall};
pub use file::{Access, Handle, allocate, open, open_directory, read, sync, sync_all, write};
pub use hitch::hitch;
pub use operation::{Ready, readable, writable};
pub use place::{Place, place};
pub use pool::{blocking, quiesce};
pub use random::{random, random_bits};
pub use start::{Kind, Lacking, Running, Start, kind, probe, run, start};
pub use stats::{Stats, take_stats};
pub use task::{Class, Task, spawn};
pub use timer::{Sleep, sleep};
pub use uring::PREEMPTION_TIMER;
pub use yielding::{YieldToAll, stay_awake, yield_to_all};
