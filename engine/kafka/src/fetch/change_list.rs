//! The list through which the shards that own a consumer's partitions report changes to the shard
//! that serves its connection.
//!
//! **Invariant:** only the consumer's shard removes entries, so a cancelled wait loses no change.
//! **Invariant:** there is a waiter only while the list is empty.

use std::sync::PoisonError;

use futures_channel::oneshot;
use millrace_runtime::across;

// The models in `engine/tests/models` compile this file with loom's lock.
use super::{Mutex, MutexGuard};

/// Changed keys `K`, and a waiter whose request `Q` is answered with an `A`.
pub(super) struct ChangeList<K, Q, A>(Mutex<State<K, Q, A>>);

struct State<K, Q, A> {
    changed: Vec<K>,
    waiter: Option<Waiter<Q, A>>,
}

/// A wait for the first change. Dropping it ends the wait without an answer.
pub(super) struct Waiter<Q, A> {
    pub(super) request: Q,
    pub(super) reply: oneshot::Sender<A>,
}

/// The length of the list when it was inspected.
#[derive(Clone, Copy)]
pub(super) struct Inspected(usize);

impl<K, Q, A> Default for State<K, Q, A> {
    fn default() -> Self {
        Self {
            changed: Vec::new(),
            waiter: None,
        }
    }
}

impl<K: Copy, Q, A> ChangeList<K, Q, A> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Adds a change. Returns the waiter if this is the change that it waits for.
    pub(super) fn add(&self, key: K) -> Option<Waiter<Q, A>> {
        let mut state = self.state();
        state.changed.push(key);
        state.waiter.take()
    }

    /// Waits until the list is not empty. Returns the answer to `request`, if one is given.
    pub(super) async fn wait(&self, request: Q) -> Option<A> {
        let answer = {
            let mut state = self.state();
            if !state.changed.is_empty() {
                return None;
            }
            let (reply, answer) = oneshot::channel();
            state.waiter = Some(Waiter { request, reply });
            answer
        };
        across(answer).await.ok()
    }

    /// Visits all changes without removing them.
    pub(super) fn inspect(&self, visit: impl FnMut(K)) -> Inspected {
        let state = self.state();
        state.changed.iter().copied().for_each(visit);
        Inspected(state.changed.len())
    }

    /// Removes the changes that an answer covers. Nothing may have been removed since its wait began.
    pub(super) fn remove_answered(&self, inspected: Inspected, is_covered: impl Fn(K) -> bool) {
        let mut place = 0;
        self.state().changed.retain(|key| {
            place += 1;
            place > inspected.0 || !is_covered(*key)
        });
    }

    /// Removes and visits all changes.
    pub(super) fn drain(&self, visit: impl FnMut(K)) {
        self.state().changed.drain(..).for_each(visit);
    }

    fn state(&self) -> MutexGuard<'_, State<K, Q, A>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
