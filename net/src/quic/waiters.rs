//! The tasks that wait for the events of a connection or an endpoint.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// The ticket of an event's only waiter.
const OWNER: u64 = 0;

/// Wakers by event and ticket. Waking removes them.
#[derive(Debug)]
pub(super) struct Waiters<E> {
    wakers: RefCell<BTreeMap<(E, u64), Waker>>,
    last_ticket: Cell<u64>,
}

/// Removes the waker of a wait that ends or is cancelled.
struct Ticket<'a, E: Copy + Ord>(&'a Waiters<E>, (E, u64));

impl<E> Default for Waiters<E> {
    fn default() -> Self {
        Self {
            wakers: RefCell::default(),
            last_ticket: Cell::new(OWNER),
        }
    }
}

impl<E: Copy + Ord> Waiters<E> {
    /// Waits until `check` returns a value, and repeats it after each `event`.
    pub(super) async fn until<T>(&self, event: E, mut check: impl FnMut() -> Option<T>) -> T {
        self.last_ticket.update(|it| it + 1);
        let ticket = Ticket(self, (event, self.last_ticket.get()));
        poll_fn(|cx| match check() {
            Some(value) => Poll::Ready(value),
            None => self.insert(ticket.1, cx.waker()),
        })
        .await
    }

    /// Registers the only waiter of an event, until [`Self::forget`].
    pub(super) fn register<T>(&self, event: E, waker: &Waker) -> Poll<T> {
        self.insert((event, OWNER), waker)
    }

    pub(super) fn forget(&self, event: E) {
        self.remove((event, OWNER));
    }

    pub(super) fn wake(&self, event: E) {
        let first = || {
            let wakers = self.wakers.borrow();
            Some(*wakers.range((event, OWNER)..=(event, u64::MAX)).next()?.0)
        };
        while let Some(waker) = first().and_then(|key| self.remove(key)) {
            waker.wake();
        }
    }

    pub(super) fn wake_all(&self) {
        self.wakers.take().into_values().for_each(Waker::wake);
    }

    fn insert<T>(&self, key: (E, u64), waker: &Waker) -> Poll<T> {
        let mut wakers = self.wakers.borrow_mut();
        let entry = wakers.entry(key).and_modify(|it| it.clone_from(waker));
        entry.or_insert_with(|| waker.clone());
        Poll::Pending
    }

    fn remove(&self, key: (E, u64)) -> Option<Waker> {
        self.wakers.borrow_mut().remove(&key)
    }
}

impl<E: Copy + Ord> Drop for Ticket<'_, E> {
    fn drop(&mut self) {
        self.0.remove(self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake};

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn an_event_wakes_each_of_its_waiters_once_and_a_cancelled_wait_leaves_nothing() {
        let (waiters, wakes) = (Waiters::default(), Arc::<Wakes>::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let mut waits = [1, 1, 2].map(|event| Box::pin(waiters.until(event, || None::<()>)));
        for index in [0, 0, 1, 2] {
            let poll = waits[index].as_mut().poll(&mut Context::from_waker(&waker));
            assert!(poll.is_pending());
        }
        assert!(waiters.register::<()>(1, &waker).is_pending());
        for event in [0, 1, 1, 3] {
            waiters.wake(event);
        }
        assert_eq!(wakes.0.load(Ordering::Relaxed), 3);
        drop(waits);
        assert!(waiters.wakers.borrow().is_empty());
    }
}
