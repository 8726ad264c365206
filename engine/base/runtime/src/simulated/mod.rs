//! A deterministic runtime: the shards of many processes on one thread, in virtual time determined
//! by a seed.
//!
//! A [`World`] has processes, a process has shards, and a shard has tasks. This crate's functions
//! work there as on any other runtime, so a simulator runs the production code.
//!
//! - **Time** is virtual and advances only when no task is ready. Each process has its own drifting
//!   monotonic clock and a settable wall clock.
//! - **Order**: the seed selects the next ready task, across shards and processes. Task classes are
//!   ignored, because some seed produces any order that they could.
//! - **Delays**: some tasks of a process can be delayed ([`World::overload`]), and any task can be
//!   held at a named fault point ([`World::set_fault_point`]).
//! - **Randomness**: each concern has its own generator, so an extra draw for one does not affect
//!   the others.
//! - **Verification**: [`World::trace`] is a hash of every poll and timer.
//!
//! **Invariant:** the same seed and program give the same trace. A program must therefore not
//! iterate over randomly keyed hash maps, start threads, read the system clock or keep statics
//! between runs. A wake-up from another thread is detected and panics.
//!
//! Processes communicate through a simulated [`network`]. There are no sockets or files:
//! [`crate::readable`], [`crate::open`] and similar functions panic.

mod blocking_jobs;
mod clock;
pub mod counts;
mod fault_points;
pub mod network;
mod overload;
mod random_streams;
mod ready;
mod shard;
mod site;
mod tasks;
mod trace;
mod world;

pub use fault_points::FaultPointHit;
pub use overload::Overload;
pub use site::{ProcessId, ShardId, SiteId, is_in_simulation};
pub(crate) use site::{current_site_id, fault_point, now, random, should_yield, wall};
pub(crate) use tasks::{Task, Tasks};
pub use world::{Outcome, World};
