//! The shard's dirty list: partitions whose log has changed while they wait for the journal or have
//! watchers. One task serves the list, so neither kind of waiting needs a task of its own.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use millrace_net::TimeSlice;
use slab::Slab;

use super::Partition;
use crate::notice::Notify;
use crate::tasks;

/// The changed partitions of a shard, each listed at most once.
#[derive(Default)]
pub(crate) struct DirtyList {
    queue: RefCell<VecDeque<Weak<Partition>>>,
    added: Notify,
    is_served: Cell<bool>,
    /// Partitions whose batches wait for a journal write. The list keeps them alive, because a log
    /// must not be reopened or removed before that write has ended.
    retained: RefCell<Slab<Rc<Partition>>>,
}

/// Identifies a partition that the list keeps alive.
#[derive(Clone, Copy)]
pub(super) struct Retained(usize);

/// The list's task. It releases the retained partitions when the shard ends.
struct Server(Rc<DirtyList>);

impl DirtyList {
    /// Starts the list's task unless it is running.
    pub(super) fn start(self: &Rc<Self>) {
        if !self.is_served.replace(true) {
            tasks::foreground(Server(Rc::clone(self)).run());
        }
    }

    pub(super) fn retain(&self, partition: Rc<Partition>) -> Retained {
        Retained(self.retained.borrow_mut().insert(partition))
    }

    pub(super) fn release(&self, retained: Retained) {
        self.retained.borrow_mut().remove(retained.0);
    }

    fn add(&self, partition: Weak<Partition>) {
        let mut queue = self.queue.borrow_mut();
        queue.push_back(partition);
        if queue.len() == 1 {
            self.added.notify();
        }
    }
}

impl Server {
    async fn run(self) {
        let mut time_slice = TimeSlice::default();
        loop {
            let next = self.0.queue.borrow_mut().pop_front();
            let Some(next) = next else {
                time_slice.wait_for(self.0.added.notified()).await;
                continue;
            };
            if let Some(partition) = next.upgrade() {
                partition.is_dirty.set(false);
                partition.journal().settle_journaled();
                partition.notify_watchers();
            }
            time_slice.proceed().await;
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.0.retained.take());
    }
}

impl Partition {
    /// Adds the partition to the dirty list if anything there depends on its log.
    pub(super) fn log_changed(&self) {
        let is_awaited = self.member.is_waiting() || !self.watchers.is_empty();
        if is_awaited && !self.is_dirty.replace(true) {
            self.context.dirty.add(Weak::clone(&self.weak_self));
        }
    }
}
