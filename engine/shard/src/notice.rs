//! Notification primitives for the tasks of one shard. They use no lock or channel, and a cancelled
//! waiter leaves no state behind.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use slab::Slab;

/// Wakes all waiting tasks on each notification, in the order in which they began to wait.
#[derive(Debug, Default)]
pub struct Notify {
    generation: Cell<u64>,
    waiters: RefCell<Waiters>,
}

impl Notify {
    /// Wakes all current waiters.
    pub fn notify(&self) {
        self.notify_without_waking();
        self.waiters.borrow().wake_all();
    }

    /// Lets all current waiters resolve when they are next polled.
    pub(crate) fn notify_without_waking(&self) {
        self.generation.set(self.generation.get() + 1);
    }

    /// Resolves at the first [`Notify::notify`] after this call.
    pub fn notified(&self) -> Notified<'_> {
        Notified {
            notify: self,
            seen_generation: self.generation.get(),
            slot: None,
        }
    }

    /// Returns whether `slot` already wakes the task of `waker`.
    #[inline]
    fn is_parked(&self, slot: usize, waker: &Waker) -> bool {
        let waiters = self.waiters.borrow();
        waiters.slots[slot].waker.will_wake(waker)
    }

    #[inline(never)]
    fn park(&self, slot: Option<usize>, waker: &Waker) -> usize {
        let mut waiters = self.waiters.borrow_mut();
        let Some(slot) = slot else {
            return waiters.push(waker.clone());
        };
        waiters.slots[slot].waker.clone_from(waker);
        slot
    }
}

/// A circular list of wakers, from which any can be removed in constant time. The order of the
/// slots is not that of arrival, because a slab reuses the most recently freed slot first.
#[derive(Debug, Default)]
struct Waiters {
    slots: Slab<Waiter>,
    /// The slot of the oldest waiter, if there is one.
    first: usize,
}

#[derive(Debug)]
struct Waiter {
    waker: Waker,
    previous: usize,
    next: usize,
}

impl Waiters {
    fn push(&mut self, waker: Waker) -> usize {
        let slot = self.slots.vacant_key();
        let (previous, next) = match self.slots.is_empty() {
            true => (slot, slot),
            false => (self.slots[self.first].previous, self.first),
        };
        self.slots.insert(Waiter {
            waker,
            previous,
            next,
        });
        self.slots[previous].next = slot;
        self.slots[next].previous = slot;
        self.first = next;
        slot
    }

    fn remove(&mut self, slot: usize) {
        let Waiter { previous, next, .. } = self.slots[slot];
        self.slots[previous].next = next;
        self.slots[next].previous = previous;
        if self.first == slot {
            self.first = next;
        }
        self.slots.remove(slot);
    }

    fn wake_all(&self) {
        let mut slot = self.first;
        for _ in 0..self.slots.len() {
            let waiter = &self.slots[slot];
            waiter.waker.wake_by_ref();
            slot = waiter.next;
        }
    }
}

/// See [`Notify::notified`].
pub struct Notified<'a> {
    notify: &'a Notify,
    seen_generation: u64,
    slot: Option<usize>,
}

impl Future for Notified<'_> {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let (notify, waker) = (self.notify, cx.waker());
        if notify.generation.get() != self.seen_generation {
            return Poll::Ready(());
        }
        if self.slot.is_none_or(|slot| !notify.is_parked(slot, waker)) {
            self.slot = Some(notify.park(self.slot, waker));
        }
        Poll::Pending
    }
}

impl Drop for Notified<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.notify.waiters.borrow_mut().remove(slot);
        }
    }
}

/// A one-time event with a value, such as the reason a partition or session ended.
pub struct Signal<T> {
    value: Cell<Option<T>>,
    notify: Notify,
}

impl<T> Default for Signal<T> {
    fn default() -> Self {
        Self {
            value: Cell::new(None),
            notify: Notify::default(),
        }
    }
}

impl<T> Signal<T> {
    /// Returns a handle that can wait for the signal but not raise it.
    pub fn waiter(&self) -> SignalWaiter<'_, T> {
        SignalWaiter(self)
    }
}

/// A wait-only handle, returned by [`Signal::waiter`].
#[derive(Clone, Copy)]
pub struct SignalWaiter<'a, T>(&'a Signal<T>);

impl<T: Copy> SignalWaiter<'_, T> {
    /// Returns the value if the signal has been raised.
    pub fn raised(self) -> Option<T> {
        self.0.raised()
    }

    /// Waits until the signal is raised and returns its value.
    pub async fn wait(self) -> T {
        self.0.wait().await
    }
}

impl<T: Copy> Signal<T> {
    /// Raises the signal. Later calls have no effect.
    pub fn raise(&self, value: T) {
        if self.value.get().is_none() {
            self.value.set(Some(value));
            self.notify.notify();
        }
    }

    /// Returns the value if the signal has been raised.
    pub fn raised(&self) -> Option<T> {
        self.value.get()
    }

    /// Waits until the signal is raised and returns its value.
    pub async fn wait(&self) -> T {
        if self.value.get().is_none() {
            self.notify.notified().await;
        }
        self.value.get().expect("only raising a signal notifies")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::task::Wake;

    use super::*;
    use futures_lite::future::{block_on, or, poll_once, ready};

    #[test]
    fn a_notification_wakes_earlier_waiters() {
        let notify = Notify::default();
        let mut waiting = std::pin::pin!(notify.notified());
        assert!(block_on(poll_once(&mut waiting)).is_none());
        notify.notify();
        assert!(block_on(poll_once(&mut waiting)).is_some());
        assert!(
            block_on(poll_once(notify.notified())).is_none(),
            "a new waiter ignores earlier notifications"
        );
    }

    #[test]
    fn a_cancelled_waiter_frees_its_slot() {
        let notify = Notify::default();
        for _ in 0..1_000 {
            block_on(or(notify.notified(), ready(())));
        }
        assert!(notify.waiters.borrow().slots.len() <= 1);
    }

    #[test]
    fn waiters_are_woken_in_arrival_order_after_any_cancellations() {
        struct Recorder(usize, Arc<Mutex<Vec<usize>>>);
        impl Wake for Recorder {
            fn wake(self: Arc<Self>) {
                self.1.lock().unwrap().push(self.0);
            }
        }
        const FIRST_WAITERS: usize = 6;
        for cancelled in 0..1_u32 << FIRST_WAITERS {
            let (notify, woken) = (Notify::default(), Arc::default());
            let wait = |id| {
                let waker = Waker::from(Arc::new(Recorder(id, Arc::clone(&woken))));
                let mut notified = notify.notified();
                let polled = Pin::new(&mut notified).poll(&mut Context::from_waker(&waker));
                assert!(polled.is_pending());
                (id, notified)
            };
            let mut waiting: Vec<_> = (0..FIRST_WAITERS).map(wait).collect();
            waiting.retain(|(id, _)| cancelled & (1 << id) == 0);
            waiting.extend((FIRST_WAITERS..2 * FIRST_WAITERS).map(wait));
            notify.notify();
            let expected: Vec<_> = waiting.iter().map(|(id, _)| *id).collect();
            assert_eq!(*woken.lock().unwrap(), expected);
        }
    }

    #[test]
    fn a_signal_keeps_its_first_value() {
        let signal = Signal::default();
        signal.raise(1);
        signal.raise(2);
        assert_eq!(block_on(signal.wait()), 1);
    }
}
