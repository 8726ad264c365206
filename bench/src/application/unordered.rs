//! Futures that complete in any order, each in a numbered slot.
//!
//! Unlike `FuturesUnordered`, this allocates nothing for a future. The slot that was freed last is
//! used first, because it is still in the processor's cache.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

pub(super) struct Unordered<F> {
    slots: Vec<(Option<F>, Waker)>,
    free: Vec<usize>,
    /// The slots to poll.
    due: Vec<usize>,
    woken: Arc<Woken>,
}

/// The slots that have been woken, and the task that polls them.
#[derive(Default)]
struct Woken(Mutex<(Vec<usize>, Option<Waker>)>);

struct SlotWaker(usize, Arc<Woken>);

impl<F> Default for Unordered<F> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            due: Vec::new(),
            woken: Arc::default(),
        }
    }
}

impl<F: Future + Unpin> Unordered<F> {
    /// Adds a future, and returns its slot. It starts with the next [`Self::poll_next`].
    pub(super) fn push(&mut self, future: F) -> usize {
        let slot = self.free.pop().unwrap_or_else(|| {
            let waker = SlotWaker(self.slots.len(), Arc::clone(&self.woken));
            self.slots.push((None, Arc::new(waker).into()));
            self.slots.len() - 1
        });
        self.slots[slot].0 = Some(future);
        self.due.push(slot);
        slot
    }

    /// Returns the next result with its slot, or `None` if no future is left.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<(usize, F::Output)>> {
        while self.free.len() < self.slots.len() {
            let Some(slot) = self.due.pop() else {
                let (woken, task) = &mut *self.woken.lock();
                if woken.is_empty() {
                    *task = Some(cx.waker().clone());
                    return Poll::Pending;
                }
                std::mem::swap(woken, &mut self.due);
                continue;
            };
            let (entry, waker) = &mut self.slots[slot];
            if let Some(future) = entry
                && let Poll::Ready(output) = Pin::new(future).poll(&mut Context::from_waker(waker))
            {
                *entry = None;
                self.free.push(slot);
                return Poll::Ready(Some((slot, output)));
            }
        }
        Poll::Ready(None)
    }
}

impl Woken {
    fn lock(&self) -> MutexGuard<'_, (Vec<usize>, Option<Waker>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        let mut woken = self.1.lock();
        woken.0.push(self.0);
        let task = woken.1.take();
        drop(woken);
        task.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn results_arrive_in_any_order_and_free_their_slots() {
        let mut futures = Unordered::default();
        let [(first, a), (second, b), (third, c)] = [(); 3].map(|()| oneshot::channel());
        assert_eq!([a, b].map(|it| futures.push(it)), [0, 1]);
        tokio::spawn(async { second.send('b') });
        let next = poll_fn(|cx| futures.poll_next(cx)).await;
        assert_eq!((next, futures.push(c)), (Some((1, Ok('b'))), 1));
        for (sender, slot, value) in [(first, 0, 'a'), (third, 1, 'c')] {
            tokio::spawn(async move { sender.send(value) });
            let next = poll_fn(|cx| futures.poll_next(cx)).await;
            assert_eq!(next, Some((slot, Ok(value))));
        }
        assert_eq!(poll_fn(|cx| futures.poll_next(cx)).await, None);
    }
}
