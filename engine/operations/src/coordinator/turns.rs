//! The queue in which requests wait for a coordinator.
//!
//! A request takes its place without waiting, as soon as it reaches the shard. Its order therefore
//! depends neither on how long the coordinator loads nor on which task the executor runs first.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// The requests that have not been passed to a coordinator yet.
#[derive(Default)]
pub(super) struct Turns {
    next: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Option<Waker>>>,
}

impl Turns {
    /// Takes the last place.
    pub(super) fn take(self: &Rc<Self>) -> Turn {
        let number = self.next.replace(self.next.get() + 1);
        self.waiting.borrow_mut().insert(number, None);
        Turn {
            turns: Rc::clone(self),
            number,
        }
    }
}

/// A place in the queue. Dropping it gives the turn to the next request.
pub(super) struct Turn {
    turns: Rc<Turns>,
    number: u64,
}

impl Turn {
    /// Returns whether all earlier turns have ended.
    pub(super) fn has_come(&self) -> bool {
        self.turns.waiting.borrow().keys().next() == Some(&self.number)
    }

    /// Waits until all earlier turns have ended.
    pub(super) async fn wait(&self) {
        poll_fn(|cx| {
            if self.has_come() {
                return Poll::Ready(());
            }
            let mut waiting = self.turns.waiting.borrow_mut();
            waiting.insert(self.number, Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let had_come = self.has_come();
        let mut waiting = self.turns.waiting.borrow_mut();
        waiting.remove(&self.number);
        if had_come && let Some(Some(next)) = waiting.values().next() {
            next.wake_by_ref();
        }
    }
}
