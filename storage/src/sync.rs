//! The primitives of the code that crosses threads. The models in `engine/broker/tests/models`
//! compile that code against loom's versions of these names.

pub(crate) use std::sync::{Mutex, MutexGuard};

#[cfg(feature = "files")]
pub(crate) use millrace_runtime::{across, wake_batch};

/// Without the runtime, wakers need no help to cross threads.
#[cfg(not(feature = "files"))]
pub(crate) use std::convert::identity as across;

#[cfg(not(feature = "files"))]
pub(crate) fn wake_batch(wake: impl FnOnce()) {
    wake();
}
