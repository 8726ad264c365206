//! A runtime without io_uring: an executor on epoll, with threads for file I/O.
//!
//! Each shard has one loop. It runs tasks for up to a millisecond or 64 polls, then checks sockets,
//! timers, files and cross-thread wake-ups. It sleeps in one place, when no task is ready.
//!
//! Files are opened with the same flags as on io_uring, and each operation is one blocking system
//! call on a pool thread. Durability is therefore the same; the extra cost is the handoff to the
//! thread and back.

mod epoll;
mod executor;
mod files;
mod queues;

pub(crate) use epoll::Epoll;
pub(crate) use executor::{Task, run, spawn, start};
