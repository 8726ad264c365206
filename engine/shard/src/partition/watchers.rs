//! Notifies consumers when reading a partition would give another result. A watcher needs no task,
//! and costs nothing while the partition is idle.
//!
//! **Invariant:** watchers are notified of readable records before those are acknowledged, so a
//! Fetch that follows the acknowledgement finds them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use millrace_model::{LogId, Offset};

use super::Partition;

/// A consumer that wants to know of a partition's next change.
pub trait Watcher {
    /// Identifies the consumer, or returns `None` if it is gone.
    fn id(&self) -> Option<usize>;

    /// Reports the change. It must not use the partition.
    fn changed(&self, log: LogId);
}

/// The watchers of a partition.
#[derive(Default)]
pub(super) struct Watchers {
    registered: RefCell<Vec<Rc<dyn Watcher>>>,
    /// The state that all of them know.
    last_state: Cell<ReadState>,
}

/// The properties of a log that determine the result of a read at its end.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct ReadState {
    log_start: Offset,
    stable_end: Offset,
    readable_end: Offset,
    is_damaged: bool,
}

impl Watchers {
    pub(super) fn is_empty(&self) -> bool {
        self.registered.borrow().is_empty()
    }

    /// Notifies and removes all watchers.
    pub(super) fn notify_all(&self, log: LogId) {
        let mut watchers = self.registered.take();
        watchers.drain(..).for_each(|watcher| watcher.changed(log));
        // Keep the allocation for the next watcher.
        watchers.append(&mut self.registered.borrow_mut());
        self.registered.replace(watchers);
    }
}

impl Partition {
    /// Notifies `watcher` of the next change of the offsets that consumers see or of the
    /// partition's metadata, or when the partition is closed. Call it before reading.
    pub fn watch(&self, watcher: &Rc<dyn Watcher>) {
        if self.is_read_only() {
            self.remote_tier().poll_source(self);
        }
        self.update_read_state();
        let mut watchers = self.watchers.registered.borrow_mut();
        if watchers.len() == watchers.capacity() {
            // Pruning only before the list would grow keeps the cost per call constant.
            let mut ids = BTreeSet::new();
            watchers.retain(|it| it.id().is_some_and(|id| ids.insert(id)));
            watchers.reserve(ids.len());
        }
        watchers.push(Rc::clone(watcher));
    }

    /// Returns whether a consumer relies on being notified.
    pub(crate) fn is_watched(&self) -> bool {
        self.watchers
            .registered
            .borrow()
            .iter()
            .any(|it| it.id().is_some())
    }

    /// Notifies the watchers if the offsets that consumers see have changed.
    pub(super) fn notify_watchers(&self) {
        if !self.watchers.is_empty() {
            self.update_read_state();
        }
    }

    fn update_read_state(&self) {
        let state = ReadState {
            log_start: self.log_start(),
            stable_end: self.stable_end(),
            readable_end: self.readable_end(),
            is_damaged: self.is_damaged(),
        };
        if self.watchers.last_state.replace(state) != state {
            self.watchers.notify_all(self.id);
        }
    }
}
