//! Single-threaded synchronization primitives: change notification and mutual exclusion.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// Yields once, so that other tasks can run.
pub async fn yield_now() {
    let mut yielded = false;
    poll_fn(move |cx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Runs futures concurrently until all have succeeded or one has failed.
pub(crate) async fn try_join_all<E, F: Future<Output = Result<(), E>>>(
    futures: impl Iterator<Item = F>,
) -> Result<(), E> {
    let mut pending: Vec<Pin<Box<F>>> = futures.map(Box::pin).collect();
    poll_fn(move |cx| {
        let mut first_error = None;
        pending.retain_mut(|future| match future.as_mut().poll(cx) {
            Poll::Ready(Ok(())) => false,
            Poll::Ready(Err(error)) => {
                first_error.get_or_insert(error);
                false
            }
            Poll::Pending => true,
        });
        match first_error {
            Some(error) => Poll::Ready(Err(error)),
            None if pending.is_empty() => Poll::Ready(Ok(())),
            None => Poll::Pending,
        }
    })
    .await
}

/// Waits until one of two futures resolves. `first` is polled first.
pub(crate) async fn either(first: impl Future<Output = ()>, second: impl Future<Output = ()>) {
    let (mut first, mut second) = (pin!(first), pin!(second));
    poll_fn(|cx| match first.as_mut().poll(cx) {
        Poll::Pending => second.as_mut().poll(cx),
        ready => ready,
    })
    .await;
}

/// A change notifier and its waiting tasks.
#[derive(Default)]
pub(crate) struct Watch {
    version: Cell<u64>,
    next_waiter: Cell<u64>,
    /// Sorted by the waiter's number.
    waiting: RefCell<Vec<(u64, Waker)>>,
    observer: OnceCell<Box<dyn Fn()>>,
}

impl Watch {
    /// Wakes all waiting tasks.
    pub(crate) fn notify(&self) {
        self.version.set(self.version.get() + 1);
        let mut waiting = self.waiting.take();
        waiting.drain(..).for_each(|(_, waker)| waker.wake());
        // Keep the allocation for the next waiter.
        waiting.append(&mut self.waiting.borrow_mut());
        self.waiting.replace(waiting);
        if let Some(observer) = self.observer.get() {
            observer();
        }
    }

    /// Sets the function that every [`Watch::notify`] calls.
    pub(crate) fn observe(&self, observer: Box<dyn Fn()>) {
        assert!(self.observer.set(observer).is_ok(), "there is one observer");
    }

    /// Resolves at the first [`Watch::notify`] after this call.
    pub(crate) fn changed(self: &Rc<Self>) -> Changed {
        Changed {
            watch: Rc::clone(self),
            seen_version: self.version.get(),
            waiter: None,
        }
    }
}

/// See [`Watch::changed`].
pub(crate) struct Changed {
    watch: Rc<Watch>,
    seen_version: u64,
    waiter: Option<u64>,
}

impl Changed {
    fn position_in(&self, waiting: &[(u64, Waker)]) -> Option<usize> {
        waiting.binary_search_by_key(&self.waiter?, |it| it.0).ok()
    }
}

impl Future for Changed {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.watch.version.get() != self.seen_version {
            return Poll::Ready(());
        }
        let this = self.get_mut();
        let mut waiting = this.watch.waiting.borrow_mut();
        if let Some(at) = this.position_in(&waiting) {
            waiting[at].1.clone_from(cx.waker());
        } else {
            let waiter = this.watch.next_waiter.get();
            this.watch.next_waiter.set(waiter + 1);
            this.waiter = Some(waiter);
            waiting.push((waiter, cx.waker().clone()));
        }
        Poll::Pending
    }
}

impl Drop for Changed {
    fn drop(&mut self) {
        let mut waiting = self.watch.waiting.borrow_mut();
        if let Some(at) = self.position_in(&waiting) {
            waiting.remove(at);
        }
    }
}

/// An asynchronous mutex without data.
#[derive(Default)]
pub(crate) struct Gate {
    is_locked: Cell<bool>,
    released: Rc<Watch>,
}

impl Gate {
    /// Waits until the gate is free, then acquires it. Dropping the guard releases it.
    pub(crate) async fn enter(self: &Rc<Self>) -> GateGuard {
        while self.is_locked.get() {
            self.released.changed().await;
        }
        self.is_locked.set(true);
        GateGuard(Rc::clone(self))
    }

    pub(crate) fn is_locked(&self) -> bool {
        self.is_locked.get()
    }
}

/// A guard that holds a [`Gate`] exclusively.
pub(crate) struct GateGuard(Rc<Gate>);

impl Drop for GateGuard {
    fn drop(&mut self) {
        self.0.is_locked.set(false);
        self.0.released.notify();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::memory::executor::{LocalTasks, yield_now};

    #[test]
    fn a_change_before_the_first_poll_is_observed() {
        let (tasks, watch) = (LocalTasks::new(1), Rc::new(Watch::default()));
        let changed = watch.changed();
        watch.notify();
        assert_eq!(tasks.block_on(changed), Ok(()));
        assert!(tasks.block_on(watch.changed()).is_err());
    }

    #[test]
    fn the_gate_is_mutually_exclusive() {
        let tasks = LocalTasks::new(2);
        let (gate, holders) = (Rc::new(Gate::default()), Rc::new(Cell::new(0)));
        let done = Rc::new(Cell::new(0));
        for _ in 0..10 {
            let (gate, holders, done) = (Rc::clone(&gate), Rc::clone(&holders), Rc::clone(&done));
            tasks.spawn(async move {
                let _guard = gate.enter().await;
                assert_eq!(holders.replace(1), 0, "two tasks hold the gate");
                yield_now().await;
                holders.set(0);
                done.set(done.get() + 1);
            });
        }
        tasks.run_until_stalled();
        assert_eq!(done.get(), 10);
    }

    #[test]
    fn a_waiter_has_one_entry_whatever_the_order_of_polls() {
        let (watch, mut cx) = (
            Rc::new(Watch::default()),
            Context::from_waker(Waker::noop()),
        );
        let mut notified = watch.changed();
        assert!(Pin::new(&mut notified).poll(&mut cx).is_pending());
        watch.notify();
        let mut waiters = Vec::from_iter((0..4).map(|_| watch.changed()));
        for at in [3, 0, 2, 1, 0, 3] {
            assert!(Pin::new(&mut waiters[at]).poll(&mut cx).is_pending());
        }
        drop(notified);
        while waiters.pop().is_some() {
            assert_eq!(watch.waiting.borrow().len(), waiters.len());
        }
    }

    #[test]
    fn a_dropped_waiter_is_unregistered() {
        let (tasks, watch) = (LocalTasks::new(3), Rc::new(Watch::default()));
        let changed = watch.changed();
        tasks.spawn(changed);
        tasks.run_until_stalled();
        assert_eq!(watch.waiting.borrow().len(), 1);
        tasks.kill_all();
        assert_eq!(watch.waiting.borrow().len(), 0);
    }
}
