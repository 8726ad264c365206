//! Collects a known number of results from several shards, so that only the last shard has to wake
//! the one that waits.

use std::sync::PoisonError;

// The models in `engine/broker/tests/models` compile this file with loom's lock.
use super::{Mutex, MutexGuard};

/// The results that were not taken yet, and the number that are missing.
pub(super) struct Countdown<T>(Mutex<(Vec<T>, usize)>);

impl<T> Countdown<T> {
    pub(super) fn new(count: usize) -> Self {
        Self(Mutex::new((Vec::with_capacity(count), count)))
    }

    /// Adds a result. Returns whether it was the last one.
    pub(super) fn add(&self, result: T) -> bool {
        let (results, missing) = &mut *self.state();
        results.push(result);
        *missing = missing.checked_sub(1).expect("each result is added once");
        *missing == 0
    }

    /// Takes the results that were added since the last call.
    pub(super) fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.state().0)
    }

    fn state(&self) -> MutexGuard<'_, (Vec<T>, usize)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
