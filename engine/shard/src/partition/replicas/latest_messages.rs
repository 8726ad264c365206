//! A stream's outgoing messages: only the latest one per partition, in the order in which the
//! partitions were first queued.
//!
//! A replica's message (a position, a watermark or the end of a subscription) supersedes its
//! earlier ones. A stalled stream therefore holds at most one message per partition.

use millrace_runtime::collections::HashMap;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use millrace_model::LogId;

use crate::notice::Notify;

/// A queue that keeps only the latest message of each partition.
pub(super) struct LatestMessages<T> {
    order: RefCell<VecDeque<LogId>>,
    latest: RefCell<HashMap<LogId, T>>,
    closed: Cell<bool>,
    changed: Notify,
}

impl<T> Default for LatestMessages<T> {
    fn default() -> Self {
        Self {
            order: RefCell::default(),
            latest: RefCell::default(),
            closed: Cell::new(false),
            changed: Notify::default(),
        }
    }
}

impl<T> LatestMessages<T> {
    /// Queues a message, replacing any earlier one of the partition.
    pub(super) fn put(&self, log: LogId, message: T) {
        if self.closed.get() {
            return;
        }
        let before = self.latest.borrow_mut().insert(log, message);
        if before.is_none() {
            self.order.borrow_mut().push_back(log);
            self.changed.notify();
        }
    }

    /// Removes and returns the next message.
    pub(super) fn take(&self) -> Option<(LogId, T)> {
        let log = self.order.borrow_mut().pop_front()?;
        let message = self.latest.borrow_mut().remove(&log);
        message.map(|message| (log, message))
    }

    /// Drops all messages.
    pub(super) fn clear(&self) {
        self.order.borrow_mut().clear();
        self.latest.borrow_mut().clear();
    }

    /// Drops all messages and ignores future ones.
    pub(super) fn close(&self) {
        self.closed.set(true);
        self.clear();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.get()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.borrow().is_empty()
    }

    /// Returns the notification that fires when a partition is added to the queue.
    pub(super) fn changed(&self) -> &Notify {
        &self.changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{PartitionId, TopicId};

    fn log(number: u32) -> LogId {
        LogId {
            topic: TopicId([1; 16]),
            partition: PartitionId(number),
        }
    }

    #[test]
    fn the_latest_message_per_key_keeps_its_original_position() {
        let latest_messages = LatestMessages::default();
        for number in 0..100 {
            latest_messages.put(log(2), number);
            latest_messages.put(log(1), number);
        }
        assert_eq!(latest_messages.take(), Some((log(2), 99)));
        latest_messages.put(log(2), 7);
        assert_eq!(latest_messages.take(), Some((log(1), 99)));
        assert_eq!(latest_messages.take(), Some((log(2), 7)));
        assert_eq!(latest_messages.take(), None);
    }

    #[test]
    fn a_closed_queue_rejects_messages() {
        let latest_messages = LatestMessages::default();
        latest_messages.put(log(1), 1);
        latest_messages.close();
        latest_messages.put(log(2), 2);
        assert!(latest_messages.is_empty() && latest_messages.take().is_none());
    }
}
