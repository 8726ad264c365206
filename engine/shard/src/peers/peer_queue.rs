//! A bounded queue of messages for a peer, which limits the cost of a slow or absent one. The
//! oldest messages are dropped first, because newer ones mostly supersede them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use millrace_replication::quorum;
use millrace_wire::put_quorum_message;

use crate::notice::Notify;

/// Maximum number of queued messages: a follower's full pipeline plus some heartbeats and
/// responses.
const MAX_MESSAGES: usize = 256;

/// Maximum size of the queue in bytes.
const MAX_BYTES: usize = 4 << 20;

/// Target size of one batch, so that little is lost when a stream breaks.
const BATCH_BYTES: usize = 256 << 10;

const _: () = assert!(quorum::MAX_MESSAGE_LEN <= MAX_BYTES);
const _: () = assert!(quorum::MAX_MESSAGE_LEN <= millrace_wire::MAX_MESSAGE_LEN);

/// The queued quorum messages for one peer.
#[derive(Default)]
pub(super) struct PeerQueue {
    waiting: RefCell<VecDeque<Bytes>>,
    bytes: Cell<usize>,
    pub(super) pushed: Notify,
    /// Whether a task is draining the queue.
    pub(super) is_served: Cell<bool>,
}

impl PeerQueue {
    /// Adds a message, dropping the oldest ones if a limit is exceeded. A message that is too large
    /// for any receiver is dropped.
    pub(super) fn push(&self, message: Bytes) {
        if message.len() > quorum::MAX_MESSAGE_LEN {
            millrace_log::error!(
                bytes = message.len(),
                "a quorum message is too long to send"
            );
            return;
        }
        let mut waiting = self.waiting.borrow_mut();
        self.bytes.set(self.bytes.get() + message.len());
        waiting.push_back(message);
        while waiting.len() > MAX_MESSAGES || self.bytes.get() > MAX_BYTES {
            let oldest = waiting
                .pop_front()
                .expect("a single message is within the limits");
            self.bytes.set(self.bytes.get() - oldest.len());
        }
        self.pushed.notify();
    }

    /// Removes the oldest messages and returns them in wire format, or `None` if the queue is
    /// empty.
    pub(super) fn take(&self) -> Option<Bytes> {
        let mut waiting = self.waiting.borrow_mut();
        let mut batch = BytesMut::new();
        while batch.len() < BATCH_BYTES {
            let Some(message) = waiting.pop_front() else {
                break;
            };
            self.bytes.set(self.bytes.get() - message.len());
            put_quorum_message(&mut batch, &message);
        }
        (!batch.is_empty()).then(|| batch.freeze())
    }

    /// Drops all messages, because they would be stale by the time they could be delivered.
    pub(super) fn clear(&self) {
        self.waiting.borrow_mut().clear();
        self.bytes.set(0);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use millrace_wire::QuorumReader;

    fn drain(peer_queue: &PeerQueue) -> Vec<Bytes> {
        let (mut reader, mut messages) = (QuorumReader::default(), Vec::new());
        while let Some(batch) = peer_queue.take() {
            reader.push(batch);
            while let Some(message) = reader.next_message().unwrap() {
                messages.push(message);
            }
        }
        assert_eq!(reader.pending_bytes(), 0);
        messages
    }

    #[test]
    fn messages_leave_in_order() {
        let peer_queue = PeerQueue::default();
        for message in ["a", "", "b"] {
            peer_queue.push(Bytes::from_static(message.as_bytes()));
        }
        assert_eq!(drain(&peer_queue), ["a", "", "b"]);
        assert!(peer_queue.take().is_none());
    }

    #[test]
    fn overflow_drops_the_oldest_messages() {
        let peer_queue = PeerQueue::default();
        let messages = u32::try_from(MAX_MESSAGES).unwrap() + 10;
        for number in 0..messages {
            peer_queue.push(Bytes::copy_from_slice(&number.to_be_bytes()));
        }
        let drained = drain(&peer_queue);
        assert_eq!(drained.len(), MAX_MESSAGES);
        assert_eq!(drained[0], 10_u32.to_be_bytes()[..]);
    }

    #[test]
    fn the_queue_is_bounded_in_bytes() {
        let peer_queue = PeerQueue::default();
        let long = Bytes::from(vec![7; quorum::MAX_MESSAGE_LEN]);
        for _ in 0..20 {
            peer_queue.push(long.clone());
        }
        assert!(peer_queue.bytes.get() <= MAX_BYTES);
        peer_queue.push(Bytes::from(vec![7; quorum::MAX_MESSAGE_LEN + 1]));
        let messages = drain(&peer_queue);
        assert_eq!(messages.len(), MAX_BYTES / quorum::MAX_MESSAGE_LEN);
        assert_eq!(peer_queue.bytes.get(), 0);
    }
}
