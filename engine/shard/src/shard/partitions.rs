//! The partition table of a shard. A partition is opened once, on first use, however many tasks
//! request it, and is removed with its topic.

use millrace_runtime::collections::{HashMap, HashSet};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_model::{ErrorCode, LogId};
use millrace_replication::Rejection;

use crate::notice::Notify;
use crate::partition::Partition;

/// How long the error of a failed opening is cached before the next request retries. Opening may
/// read a whole segment.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The open, opening and failed partitions of a shard.
#[derive(Default)]
pub struct Partitions {
    slots: RefCell<HashMap<LogId, Slot>>,
    /// Removed partitions that are still referenced by a user or an opening task.
    removing: RefCell<HashSet<LogId>>,
    /// The tasks that wait for each opening or removal. Its end removes the entry.
    waiters: RefCell<HashMap<LogId, Rc<Notify>>>,
}

enum Slot {
    Opening,
    Open(Rc<Partition>),
    Failed(Rejection, Instant),
}

/// The action that a caller of [`Partitions::find`] must take.
pub(super) enum Lookup {
    /// Use the partition.
    Open(Rc<Partition>),
    /// Open it, then call [`Partitions::finish_opening`].
    ToOpen,
    /// Wait for [`Partitions::opened_or_removed`], then retry.
    Opening,
    /// Return the error.
    Failed(Rejection),
}

impl Partitions {
    /// Looks up a partition. If it has to be opened, the first caller is assigned to open it.
    pub(super) fn find(&self, id: LogId) -> Lookup {
        if self.removing.borrow().contains(&id) {
            // A partition can be assigned again before its old files are removed.
            return Lookup::Opening;
        }
        let mut slots = self.slots.borrow_mut();
        match slots.get(&id) {
            Some(Slot::Open(partition)) => return Lookup::Open(Rc::clone(partition)),
            Some(Slot::Opening) => return Lookup::Opening,
            Some(Slot::Failed(rejection, since))
                if millrace_runtime::elapsed(*since) < RETRY_AFTER =>
            {
                return Lookup::Failed(rejection.clone());
            }
            Some(Slot::Failed(..)) | None => {}
        }
        slots.insert(id, Slot::Opening);
        Lookup::ToOpen
    }

    /// Records the result of an opening. Returns `false` if the partition was removed in the
    /// meantime.
    pub(super) fn finish_opening(
        &self,
        id: LogId,
        result: Result<Rc<Partition>, Rejection>,
    ) -> bool {
        let mut slots = self.slots.borrow_mut();
        let is_expected = slots.contains_key(&id);
        if is_expected {
            let slot = match result {
                Ok(partition) => Slot::Open(partition),
                Err(rejection) => Slot::Failed(rejection, millrace_runtime::now()),
            };
            slots.insert(id, slot);
        }
        drop(slots);
        self.wake_waiters_of(id);
        is_expected
    }

    /// Waits until `id` is neither being opened nor being removed, or `gives_up` returns true.
    pub(super) async fn opened_or_removed(&self, id: LogId, gives_up: impl Fn() -> bool) {
        loop {
            let is_opening = matches!(self.slots.borrow().get(&id), Some(Slot::Opening));
            if !is_opening && !self.removing.borrow().contains(&id) || gives_up() {
                return;
            }
            let changed = Rc::clone(self.waiters.borrow_mut().entry(id).or_default());
            changed.notified().await;
        }
    }

    /// Makes the callers of [`Self::opened_or_removed`] check their condition again.
    pub fn wake_waiters(&self) {
        self.waiters.borrow().values().for_each(|it| it.notify());
    }

    fn wake_waiters_of(&self, id: LogId) {
        if let Some(changed) = self.waiters.borrow_mut().remove(&id) {
            changed.notify();
        }
    }

    /// Returns the partition if it is open.
    pub(super) fn open(&self, id: LogId) -> Option<Rc<Partition>> {
        match self.slots.borrow().get(&id) {
            Some(Slot::Open(partition)) => Some(Rc::clone(partition)),
            _ => None,
        }
    }

    /// Returns whether the last opening of a partition failed.
    pub fn has_failed(&self, id: LogId) -> bool {
        matches!(self.slots.borrow().get(&id), Some(Slot::Failed(..)))
    }

    /// Returns whether any partition is open.
    pub(super) fn has_open(&self) -> bool {
        let slots = self.slots.borrow();
        slots.values().any(|slot| matches!(slot, Slot::Open(_)))
    }

    /// Returns all open partitions.
    pub(super) fn all_open(&self) -> Vec<Rc<Partition>> {
        let slots = self.slots.borrow();
        let open = slots.values().filter_map(|slot| match slot {
            Slot::Open(partition) => Some(Rc::clone(partition)),
            _ => None,
        });
        open.collect()
    }

    /// Returns the partitions whose last opening failed, with the error and its time.
    pub(super) fn all_failed(&self) -> Vec<(LogId, Rejection, Instant)> {
        let slots = self.slots.borrow();
        let failed = slots.iter().filter_map(|(id, slot)| match slot {
            Slot::Failed(rejection, since) => Some((*id, rejection.clone(), *since)),
            _ => None,
        });
        failed.collect()
    }

    /// Returns whether the partition's log is open, being opened or being removed.
    pub fn is_in_use(&self, id: LogId) -> bool {
        self.removing.borrow().contains(&id)
            || matches!(
                self.slots.borrow().get(&id),
                Some(Slot::Open(_) | Slot::Opening)
            )
    }

    /// Removes the partitions in `removed`, ends their users with `reason`, and returns those that were
    /// open. A task that is opening one learns of this from [`Partitions::finish_opening`] and removes its
    /// files; it cannot be reopened before that.
    pub fn remove(
        &self,
        removed: impl IntoIterator<Item = LogId>,
        reason: ErrorCode,
    ) -> Vec<Rc<Partition>> {
        let mut ended = Vec::new();
        let mut removing = self.removing.borrow_mut();
        for id in removed {
            match self.slots.borrow_mut().remove(&id) {
                Some(Slot::Open(partition)) => ended.push(partition),
                Some(Slot::Opening) => {}
                Some(Slot::Failed(..)) | None => continue,
            }
            removing.insert(id);
        }
        drop(removing);
        for partition in &ended {
            partition.close(reason);
        }
        ended
    }

    /// Keeps an unused partition from being opened until [`Partitions::finish_removal`] is called.
    pub(super) fn block_opening(&self, id: LogId) {
        self.removing.borrow_mut().insert(id);
    }

    /// Records that a removed partition has no more users and its files are gone.
    pub fn finish_removal(&self, id: LogId) {
        self.removing.borrow_mut().remove(&id);
        self.wake_waiters_of(id);
    }

    /// Closes a partition if it is unused. Returns whether it was closed.
    pub fn close_unused(&self, partition: &Rc<Partition>) -> bool {
        let id = partition.id();
        // The two references are the slot's and the caller's. A replicated partition stays open,
        // because other brokers may connect at any time.
        let unused = Rc::strong_count(partition) <= 2
            && partition.is_settled()
            && partition.is_only_replica()
            && !partition.is_watched()
            && !partition.journal().needs_destaging();
        if unused {
            self.slots.borrow_mut().remove(&id);
        }
        unused
    }
}
