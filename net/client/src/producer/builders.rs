//! Keeps the builders of sent batches for the next ones, in any partition.
//!
//! The most recently used one comes first, because its buffer is still in the processor's cache. A
//! producer thus has as many buffers and compressors as it has had open batches at once.

use std::sync::{Mutex, MutexGuard, PoisonError};

use millrace_model::BatchBuilder;

/// A builder is boxed because it moves with its batch through several queues.
pub(super) type Builder = Box<BatchBuilder>;

#[derive(Debug, Default)]
pub(super) struct Builders(Mutex<Vec<Builder>>);

impl Builders {
    pub(super) fn take(&self) -> Builder {
        self.spares().pop().unwrap_or_default()
    }

    pub(super) fn put_all(&self, builders: &mut Vec<Builder>) {
        if !builders.is_empty() {
            self.spares().append(builders);
        }
    }

    /// No code can panic while holding this lock.
    fn spares(&self) -> MutexGuard<'_, Vec<Builder>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
