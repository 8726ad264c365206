//! The data path between shards. A shard collects the items of a round in its [`Outbox`], and then
//! moves them to each receiver's [`Mailbox`] with one lock and at most one wake-up.
//!
//! Sending never waits, so senders must bound their items themselves.
//!
//! **Invariant:** a mailbox returns items in the order in which they were delivered.
//! **Invariant:** a mailbox holds a waker only while it is empty.

use std::sync::PoisonError;
use std::task::Waker;

use millrace_model::ShardId;

// The models in `engine/broker/tests/models` compile this file with loom's lock.
use super::{Mutex, MutexGuard};

/// The capacity that an emptied mailbox or outbox keeps, in items.
pub(super) const RETAINED_ITEMS: usize = 1024;

/// The items that other shards have sent to one shard. It has cache lines of its own.
#[repr(align(128))]
pub struct Mailbox<T>(Mutex<State<T>>);

struct State<T> {
    items: Vec<T>,
    receiver: Option<Waker>,
}

/// The items that one shard has yet to send.
pub struct Outbox<T> {
    by_receiver: Vec<Vec<T>>,
    /// The shards that have items, so that a round does not visit the others.
    receivers: Vec<usize>,
}

impl<T> Default for State<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            receiver: None,
        }
    }
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Mailbox<T> {
    /// Moves all items to the empty `buffer`. The next delivery wakes `waker`, which must come from
    /// `across`. Without one, an earlier waker remains.
    pub fn take(&self, buffer: &mut Vec<T>, waker: Option<&Waker>) {
        assert!(buffer.is_empty(), "the previous items were handled");
        buffer.shrink_to(RETAINED_ITEMS);
        let mut state = self.state();
        if !state.items.is_empty() {
            std::mem::swap(&mut state.items, buffer);
        }
        if waker.is_some() {
            state.receiver = waker.cloned();
        }
    }

    /// Returns the number of items.
    pub fn queued(&self) -> usize {
        self.state().items.len()
    }

    /// Adds items from any thread, and wakes the receiver.
    pub fn deliver(&self, items: &mut Vec<T>) {
        let mut state = self.state();
        state.items.append(items);
        let receiver = state.receiver.take();
        drop(state);
        receiver.into_iter().for_each(Waker::wake);
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Outbox<T> {
    pub fn new(shards: usize) -> Self {
        Self {
            by_receiver: (0..shards).map(|_| Vec::new()).collect(),
            receivers: Vec::new(),
        }
    }

    pub fn push(&mut self, to: ShardId, item: T) {
        let to = usize::from(to.0);
        if self.by_receiver[to].is_empty() {
            self.receivers.push(to);
        }
        self.by_receiver[to].push(item);
    }

    /// Delivers all items. `mailboxes` is in shard order.
    pub fn send(&mut self, mailboxes: &[Mailbox<T>]) {
        for to in self.receivers.drain(..) {
            let items = &mut self.by_receiver[to];
            mailboxes[to].deliver(items);
            items.shrink_to(RETAINED_ITEMS / mailboxes.len());
        }
    }

    /// Returns whether there are items for a shard.
    pub fn has_items(&self, to: ShardId) -> bool {
        !self.by_receiver[usize::from(to.0)].is_empty()
    }

    /// Returns the number of shards for which there are items.
    pub fn receivers(&self) -> usize {
        self.receivers.len()
    }
}
