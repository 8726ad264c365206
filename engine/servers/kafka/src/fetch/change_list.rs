//! The list through which the shards that own a consumer's partitions report changes to the shard
//! that serves its connection.
//!
//! **Invariant:** only the consumer's shard removes entries, so a cancelled wait loses no change.
//! **Invariant:** there is a waiter only while the list is empty.

use std::sync::PoisonError;

// The models in `engine/broker/tests/models` compile this file with loom's lock.
use super::{Mutex, MutexGuard};

/// Changed keys `K`, and a waiter `W` for the first change.
pub(super) struct ChangeList<K, W>(Mutex<State<K, W>>);

struct State<K, W> {
    changed: Vec<K>,
    waiter: Option<W>,
}

/// The length of the list when it was inspected.
#[derive(Clone, Copy)]
pub(super) struct Inspected(usize);

impl<K, W> Default for State<K, W> {
    fn default() -> Self {
        Self {
            changed: Vec::new(),
            waiter: None,
        }
    }
}

impl<K: Copy, W> ChangeList<K, W> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Adds a change. Returns the waiter if this is the change that it waits for.
    pub(super) fn add(&self, key: K) -> Option<W> {
        let mut state = self.state();
        state.changed.push(key);
        state.waiter.take()
    }

    /// Leaves a waiter, unless there are changes already. Returns whether it did.
    pub(super) fn begin_wait(&self, waiter: W) -> bool {
        let mut state = self.state();
        state.waiter = state.changed.is_empty().then_some(waiter);
        state.waiter.is_some()
    }

    /// Removes the waiter, unless a change has taken it.
    pub(super) fn cancel_wait(&self) {
        self.state().waiter = None;
    }

    /// Visits all changes without removing them.
    pub(super) fn inspect(&self, visit: impl FnMut(K)) -> Inspected {
        let state = self.state();
        state.changed.iter().copied().for_each(visit);
        Inspected(state.changed.len())
    }

    /// Removes the changes that an answer covers. Nothing may have been removed since its wait began.
    pub(super) fn remove_answered(&self, inspected: Inspected, is_covered: impl Fn(K) -> bool) {
        let mut index = 0;
        self.state().changed.retain(|key| {
            index += 1;
            index > inspected.0 || !is_covered(*key)
        });
    }

    /// Removes and visits all changes.
    pub(super) fn drain(&self, visit: impl FnMut(K)) {
        self.state().changed.drain(..).for_each(visit);
    }

    fn state(&self) -> MutexGuard<'_, State<K, W>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
