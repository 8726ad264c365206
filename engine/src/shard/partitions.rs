//! The partitions of a shard: opened on first use, by one opener whoever asks, and gone
//! when their topic is.

use millrace_runtime::collections::{HashMap, HashSet};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_model::{ErrorCode, LogId};
use millrace_replication::Refusal;

use crate::notice::Notice;
use crate::partition::Partition;

/// How long a partition whose log could not be opened is answered with that error before the
/// next request tries again: opening may read a whole segment.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(5);

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Partitions {
    slots: RefCell<HashMap<LogId, Slot>>,
    /// Partitions that are gone and whose users, or whoever was opening them, have not all let go.
    leaving: RefCell<HashSet<LogId>>,
    /// A slot has left [`Slot::Opening`].
    changed: Notice,
}

enum Slot {
    Opening,
    Open(Rc<Partition>),
    Failed(Refusal, Instant),
}

/// What a caller of [`Partitions::find`] is to do.
pub(super) enum Found {
    /// Use it.
    Open(Rc<Partition>),
    /// Open it, then call [`Partitions::opened`].
    ToOpen,
    /// Wait for [`Partitions::opened_or_removed`], then ask again.
    Opening,
    /// Give up.
    Failed(Refusal),
}

impl Partitions {
    /// The partition, or the caller's part in opening it.
    pub(super) fn find(&self, id: LogId) -> Found {
        if self.leaving.borrow().contains(&id) {
            // It may be back before its files are gone.
            return Found::Opening;
        }
        let mut slots = self.slots.borrow_mut();
        match slots.get(&id) {
            Some(Slot::Open(partition)) => return Found::Open(Rc::clone(partition)),
            Some(Slot::Opening) => return Found::Opening,
            Some(Slot::Failed(refusal, since))
                if millrace_runtime::elapsed(*since) < RETRY_AFTER =>
            {
                return Found::Failed(refusal.clone());
            }
            Some(Slot::Failed(..)) | None => {}
        }
        slots.insert(id, Slot::Opening);
        Found::ToOpen
    }

    /// Says how opening went. False when the partition was removed meanwhile.
    pub(super) fn opened(&self, id: LogId, result: Result<Rc<Partition>, Refusal>) -> bool {
        let mut slots = self.slots.borrow_mut();
        let wanted = slots.contains_key(&id);
        if wanted {
            let slot = match result {
                Ok(partition) => Slot::Open(partition),
                Err(refusal) => Slot::Failed(refusal, millrace_runtime::now()),
            };
            slots.insert(id, slot);
        }
        drop(slots);
        self.changed.notify();
        wanted
    }

    /// Waits until no one opens `id`, or removes its files.
    pub(super) async fn opened_or_removed(&self, id: LogId) {
        loop {
            let changed = self.changed.notified();
            let is_opening = matches!(self.slots.borrow().get(&id), Some(Slot::Opening));
            if !is_opening && !self.leaving.borrow().contains(&id) {
                return;
            }
            changed.await;
        }
    }

    /// The partition if it is open.
    pub(super) fn open(&self, id: LogId) -> Option<Rc<Partition>> {
        match self.slots.borrow().get(&id) {
            Some(Slot::Open(partition)) => Some(Rc::clone(partition)),
            _ => None,
        }
    }

    /// Whether any is open.
    pub(super) fn has_open(&self) -> bool {
        let slots = self.slots.borrow();
        slots.values().any(|slot| matches!(slot, Slot::Open(_)))
    }

    /// All that are open.
    pub(super) fn all_open(&self) -> Vec<Rc<Partition>> {
        let slots = self.slots.borrow();
        let open = slots.values().filter_map(|slot| match slot {
            Slot::Open(partition) => Some(Rc::clone(partition)),
            _ => None,
        });
        open.collect()
    }

    /// Those that could not be opened when somebody last tried: why, and when that was.
    pub(super) fn all_failed(&self) -> Vec<(LogId, Refusal, Instant)> {
        let slots = self.slots.borrow();
        let failed = slots.iter().filter_map(|(id, slot)| match slot {
            Slot::Failed(refusal, since) => Some((*id, refusal.clone(), *since)),
            _ => None,
        });
        failed.collect()
    }

    /// Whether the partition's log is in use: open, being opened, or not let go yet.
    pub(super) fn is_in_use(&self, id: LogId) -> bool {
        self.leaving.borrow().contains(&id)
            || matches!(
                self.slots.borrow().get(&id),
                Some(Slot::Open(_) | Slot::Opening)
            )
    }

    /// Takes away the partitions in `gone`, with `why` for their users, and returns
    /// those that were open. Who opens one finds it gone ([`Partitions::opened`]), and removes it; nobody opens it again before that.
    pub(super) fn remove(
        &self,
        gone: impl IntoIterator<Item = LogId>,
        why: ErrorCode,
    ) -> Vec<Rc<Partition>> {
        let mut ended = Vec::new();
        let mut leaving = self.leaving.borrow_mut();
        for id in gone {
            match self.slots.borrow_mut().remove(&id) {
                Some(Slot::Open(partition)) => ended.push(partition),
                Some(Slot::Opening) => {}
                Some(Slot::Failed(..)) | None => continue,
            }
            leaving.insert(id);
        }
        drop(leaving);
        for partition in &ended {
            partition.end(why);
        }
        self.changed.notify();
        ended
    }

    /// The last user of a removed partition has let go, and its files are gone.
    pub(super) fn left(&self, id: LogId) {
        self.leaving.borrow_mut().remove(&id);
        self.changed.notify();
    }

    /// Lets go of a partition that nobody uses. False when somebody does.
    pub(super) fn close_unused(&self, partition: &Rc<Partition>) -> bool {
        let id = partition.id();
        // The slot's and the caller's. Other brokers may come at any time.
        let unused = Rc::strong_count(partition) <= 2
            && partition.is_settled()
            && partition.is_alone()
            && !partition.is_held();
        if unused {
            self.slots.borrow_mut().remove(&id);
        }
        unused
    }
}
