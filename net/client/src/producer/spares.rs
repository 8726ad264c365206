//! Keeps the allocations of earlier batches for the next ones, in any partition.
//!
//! The most recently used one comes first, because it is still in the processor's cache. A producer
//! thus has as many buffers and compressors as it has had open batches at once.

use std::sync::{Mutex, MutexGuard, PoisonError};

use millrace_model::BatchBuilder;

use super::batch::Batch;
use crate::prefetch::prefetch;

/// A builder is boxed because it leaves its batch as soon as that is encoded.
pub(super) type Builder = Box<BatchBuilder>;

/// The spare allocations of a producer.
#[derive(Debug, Default)]
pub(super) struct SharedSpares(Mutex<Spares>);

/// The builders of encoded batches, and the batches that have their result.
#[derive(Debug, Default)]
#[allow(clippy::vec_box, reason = "the allocations are what is kept")]
pub(super) struct Spares {
    pub(super) builders: Vec<Builder>,
    pub(super) batches: Vec<Box<Batch>>,
}

impl SharedSpares {
    pub(super) fn take(&self) -> (Builder, Option<Box<Batch>>) {
        let mut spares = self.lock();
        let builder = spares.builders.pop().unwrap_or_default();
        let batch = spares.batches.pop();
        // Records arrive in bursts, so the next batch is probably opened soon.
        spares
            .builders
            .last()
            .into_iter()
            .for_each(|it| prefetch::<BatchBuilder>(it));
        let mut next = spares.batches.iter().rev();
        next.next().inspect(|it| it.completion.prefetch());
        next.next().inspect(|it| prefetch::<Batch>(it));
        (builder, batch)
    }

    pub(super) fn put_all(&self, returned: &mut Spares) {
        if !returned.builders.is_empty() || !returned.batches.is_empty() {
            let mut spares = self.lock();
            spares.builders.append(&mut returned.builders);
            spares.batches.append(&mut returned.batches);
        }
    }

    /// No code can panic while holding this lock.
    fn lock(&self) -> MutexGuard<'_, Spares> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
