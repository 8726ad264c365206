//! Shards of many processes on one thread, in virtual time that follows from a seed.
//!
//! A [`World`] has processes, a process has shards, a shard has tasks. The functions of this crate work inside of them as on any other
//! runtime, so a simulator runs the product's own code.
//!
//! - **Time** is virtual and goes on only when nothing can run. Each process has a clock of its own, which runs too fast or too slow, and a
//!   wall clock that can be set.
//! - **Order**: who is next among all that can run comes from the seed, across shards and processes. Classes are passed over: whatever order
//!   they make has its seeds.
//! - **Delays**: some tasks of a process can be made to run late ([`World::overload`]), and any to wait at a named place ([`World::set_hitch`]).
//! - **Randomness**: a generator for each concern, so that one more draw for one changes no other.
//! - **Proof**: [`World::trace`] sums up every poll and timer.
//!
//! **Invariant:** the same seed and the same program give the same trace. For that a program must not walk hash maps with random keys, start
//! threads, ask the system's clock or keep statics from run to run. A task that another thread wakes is noticed, and panics.
//!
//! Processes reach each other by a [`network`] of the world's own. There are no sockets and no files: [`crate::readable`], [`crate::open`] and
//! their like panic.

mod beside;
mod clock;
mod draws;
mod hitches;
mod late;
pub mod network;
mod ready;
mod shard;
mod site;
mod tasks;
mod trace;
mod world;

pub use hitches::Hitch;
pub use late::Overload;
pub use site::{Place, ProcessId, ShardId, is_here};
pub(crate) use site::{hitch, is_patience_over, now, place, random, wall};
pub(crate) use tasks::{Task, Tasks};
pub use world::{Outcome, World};
