//! The crash simulator. It runs a few logs on an in-memory disk with crashes, bit rot, I/O errors
//! and limited space. Each history is determined by its seed.
//!
//! A *history* consists of a few *incarnations* of the process. In each incarnation the logs are
//! opened and used concurrently by producers (idempotent and plain), readers and an administrator,
//! interleaved by a seeded executor. An incarnation ends with a power failure or a kill, or when
//! the work is done. The next incarnation opens and checks what remains.
//!
//! The checkers ([`ledger`]) share no code with the log. They know what was accepted, acknowledged
//! and read, and nothing of segments or recovery. They check that:
//! - No acknowledged or durable data is missing after a crash, except data that write caching had
//!   not flushed.
//! - No idempotent batch is in the log twice, and every duplicate, gap and old epoch gets the
//!   correct response.
//! - Offsets have no gaps, and batches keep their order and exact bytes.
//! - An offset that a reader has seen never changes its content, unless it is truncated.
//! - The log start offset never decreases.
//! - A flipped bit is detected where it matters, and corrupt bytes are never served. Corruption in
//!   the very last device write is indistinguishable from a torn write and may be treated as one,
//!   but no earlier data may be lost.
//! - A log accepts appends again once a full disk has space, and no task waits forever.
//!
//! Every fourth history uses a log that is compacted at random moments and has its own checker; see
//! [`compaction`].
//!
//! Histories with shared journals are run separately. There, a log alternates between writing
//! directly and through its core's journal, and the number of cores changes ([`journals`]). Bit rot
//! affects only the journals. Every fourth of these histories consists of [`short_incarnations`].
//!
//! Real disks are not covered. [`brokers`] simulates whole clusters, with replication and a network.
//!
//! The crate is empty without its feature `simulators`.

#![cfg(feature = "simulators")]

mod admin;
pub mod brokers;
mod compaction;
mod frames;
mod history;
mod incarnation;
mod journals;
mod ledger;
#[cfg(debug_assertions)]
mod planted;
mod prefix;
mod producer;
mod reader;
mod runner;
mod short_incarnations;
mod trace;
mod world;

#[cfg(debug_assertions)]
pub use planted::Planted;
pub use runner::{
    Failure, Report, RunHistory, run_every_journaled_prefix, run_every_prefix, run_history,
    run_journaled_history, run_many,
};
pub use trace::{Trace, Violation};
