//! Limits the bytes that a socket's connections send before the shard collects its events.
//!
//! A connection's task stays runnable until its window is full, and a shard collects timers and
//! datagrams only when no task is runnable. Without a limit, heartbeats would wait until every
//! consumer has received a whole window. Connections with much to send therefore take turns, while
//! a short message is sent at once.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use millrace_runtime::{Class, spawn, yield_to_all};

/// Bytes sent in one turn, which takes about a millisecond.
const TURN_LEN: usize = 1 << 20;

/// Waiting connections that share one turn. Each can still send full trains of datagrams.
const SENDERS_PER_TURN: usize = 8;

/// Bytes that a connection may send in any turn without waiting.
const SHORT_LEN: usize = 8 << 10;

/// The connections of one socket that wait to send, in order of arrival.
#[derive(Default)]
pub(super) struct SendTurns {
    turn: Cell<u64>,
    /// Bytes sent since no connection was waiting.
    sent: Cell<usize>,
    waiting: RefCell<VecDeque<Rc<Sender>>>,
    is_scheduling: Cell<bool>,
    /// The connection that was admitted last, which sends right after it has polled.
    current: Cell<Option<Rc<Sender>>>,
}

/// The state of one connection.
#[derive(Debug, Default)]
pub(super) struct Sender {
    /// The turn in which `credit` was given.
    turn: Cell<Option<u64>>,
    credit: Cell<usize>,
    /// Set while the connection waits.
    waker: RefCell<Option<Waker>>,
}

impl SendTurns {
    /// Returns `Ready` when `sender` may send one train of datagrams.
    pub(super) fn poll_admit(self: &Rc<Self>, sender: &Rc<Sender>, cx: &Context<'_>) -> Poll<()> {
        if let Some(waker) = &mut *sender.waker.borrow_mut() {
            waker.clone_from(cx.waker());
            return Poll::Pending;
        }
        let turn = Some(self.turn.get());
        if sender.turn.replace(turn) != turn {
            sender.credit.set(SHORT_LEN);
        }
        if self.sent.get() < TURN_LEN || sender.credit.get() > 0 {
            self.current.set(Some(Rc::clone(sender)));
            return Poll::Ready(());
        }
        sender.waker.replace(Some(cx.waker().clone()));
        self.waiting.borrow_mut().push_back(Rc::clone(sender));
        if !self.is_scheduling.replace(true) {
            spawn(Class::Foreground, Rc::clone(self).schedule()).detach();
        }
        Poll::Pending
    }

    /// Charges `len` bytes to the turn, and to the connection that was admitted last.
    pub(super) fn charge(&self, len: usize) {
        self.sent.set(self.sent.get().saturating_add(len));
        if let Some(sender) = self.current.take() {
            sender.credit.set(sender.credit.get().saturating_sub(len));
        }
    }

    async fn schedule(self: Rc<Self>) {
        loop {
            yield_to_all().await;
            self.turn.set(self.turn.get() + 1);
            let mut waiting = self.waiting.borrow_mut();
            let admitted = waiting.len().min(SENDERS_PER_TURN);
            if admitted == 0 {
                self.sent.set(0);
                return self.is_scheduling.set(false);
            }
            for sender in waiting.drain(..admitted) {
                sender.turn.set(Some(self.turn.get()));
                sender.credit.set(TURN_LEN / admitted);
                if let Some(waker) = sender.waker.take() {
                    waker.wake();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use millrace_runtime::Kind;

    use super::*;

    const CONSUMERS: usize = 64;
    const TRAIN_LEN: usize = 64 << 10;
    const WINDOW: usize = 2 << 20;

    async fn send_window(turns: Rc<SendTurns>, sent: Rc<Cell<usize>>) {
        let sender = Rc::default();
        while sent.get() < WINDOW {
            poll_fn(|cx| turns.poll_admit(&sender, cx)).await;
            turns.charge(TRAIN_LEN);
            sent.set(sent.get() + TRAIN_LEN);
        }
    }

    #[test]
    fn consumer_traffic_does_not_block_heartbeats() {
        let test = async {
            let turns = Rc::<SendTurns>::default();
            let sent: Vec<Rc<Cell<usize>>> = (0..CONSUMERS).map(|_| Rc::default()).collect();
            for sent in &sent {
                let consumer = send_window(Rc::clone(&turns), Rc::clone(sent));
                spawn(Class::Foreground, consumer).detach();
            }
            let (heartbeats, mut total) = (Rc::default(), 0);
            while total < CONSUMERS * WINDOW {
                yield_to_all().await;
                let cx = Context::from_waker(Waker::noop());
                assert!(turns.poll_admit(&heartbeats, &cx).is_ready());
                turns.charge(100);
                let sent = sent.iter().map(|it| it.get());
                let before = std::mem::replace(&mut total, sent.clone().sum());
                assert!(total - before <= 2 * TURN_LEN + CONSUMERS * TRAIN_LEN);
                let spread = sent.clone().max().unwrap() - sent.min().unwrap();
                assert!(
                    spread < WINDOW,
                    "one consumer finished before another began"
                );
            }
        };
        millrace_runtime::run(Kind::Uring, test).unwrap();
    }
}
