//! The synchronization primitives of `doorbell` and `pool`. The models in `engine/broker/tests/models` compile
//! those two files against loom's versions of these names, so they must not import them from `std`
//! directly.

pub(crate) use std::fs::File;
pub(crate) use std::sync::atomic::AtomicBool;
pub(crate) use std::sync::{Condvar, Mutex, MutexGuard};
pub(crate) use std::thread;
