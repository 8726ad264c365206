//! A shard's memory budget for incoming frames.
//!
//! A stream acquires a permit for a frame's length before it reads the frame. The permit travels
//! with the frame and is released when the frame is durable, so the budget also bounds the data
//! waiting for a slow device. When the budget is exhausted, the stream stops reading and QUIC flow
//! control applies backpressure to the client.
//!
//! Permits are granted in FIFO order, so small requests cannot starve a large one. A request that
//! can never be granted fails immediately. Dropping a pending acquisition removes it from the
//! queue. The budget is single-threaded.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// A memory budget. Clones share the same state.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    state: Rc<RefCell<State>>,
}

#[derive(Debug)]
struct State {
    limit: usize,
    used: usize,
    max_waiters: usize,
    next_ticket: u64,
    queue: VecDeque<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    ticket: u64,
    bytes: usize,
    waker: Option<Waker>,
}

/// The reason a request for memory failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BudgetError {
    /// The request exceeds the whole budget and can never be granted.
    #[error("{bytes} bytes exceed the shard's memory budget of {limit}")]
    TooLarge {
        /// The requested size in bytes.
        bytes: usize,
        /// The size of the budget in bytes.
        limit: usize,
    },
    /// The wait queue is full. A retry may succeed.
    #[error("{0} streams are already waiting for memory")]
    TooManyWaiters(usize),
}

impl MemoryBudget {
    /// Creates a budget of `limit` bytes with at most `max_waiters` queued requests.
    #[must_use]
    pub fn new(limit: usize, max_waiters: usize) -> Self {
        let queue = VecDeque::new();
        let state = State {
            limit,
            used: 0,
            max_waiters,
            next_ticket: 0,
            queue,
        };
        Self {
            state: Rc::new(RefCell::new(state)),
        }
    }

    /// Creates a budget of `limit` bytes, or an unlimited one, with an unbounded wait queue.
    #[must_use]
    pub(crate) fn optional(limit: Option<usize>) -> Self {
        Self::new(limit.unwrap_or(usize::MAX / 2), usize::MAX)
    }

    /// Acquires `bytes`, waiting until they are free and all earlier requests have been granted.
    ///
    /// # Errors
    /// The request exceeds the whole budget, or the wait queue is full.
    pub async fn acquire(&self, bytes: usize) -> Result<Permit, BudgetError> {
        if let Some(permit) = self.try_acquire(bytes)? {
            return Ok(permit);
        }
        let ticket = self.state.borrow_mut().enqueue(bytes)?;
        Ok(Acquire {
            budget: self,
            ticket,
            bytes,
            done: false,
        }
        .await)
    }

    /// Acquires `bytes`, or the whole budget if that is less.
    ///
    /// # Panics
    /// If the wait queue is full, so it must be unbounded.
    pub async fn reserve(&self, bytes: usize) -> Permit {
        let permit = self.acquire(bytes.min(self.limit())).await;
        permit.expect("the request fits, and the queue is unbounded")
    }

    /// Acquires `bytes` if they are free and no request is queued.
    ///
    /// # Errors
    /// The request exceeds the whole budget.
    pub fn try_acquire(&self, bytes: usize) -> Result<Option<Permit>, BudgetError> {
        let mut state = self.state.borrow_mut();
        if bytes > state.limit {
            return Err(BudgetError::TooLarge {
                bytes,
                limit: state.limit,
            });
        }
        if !state.queue.is_empty() || state.used + bytes > state.limit {
            return Ok(None);
        }
        state.used += bytes;
        Ok(Some(Permit {
            budget: self.clone(),
            bytes,
        }))
    }

    /// Returns a permit for zero bytes, which [`Permit::resize`] can grow.
    pub fn empty_permit(&self) -> Permit {
        Permit {
            budget: self.clone(),
            bytes: 0,
        }
    }

    /// Returns the number of bytes in use.
    #[must_use]
    pub fn used(&self) -> usize {
        self.state.borrow().used
    }

    /// Returns the size of the budget in bytes.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.state.borrow().limit
    }

    /// Returns the number of queued requests.
    #[must_use]
    pub fn waiters(&self) -> usize {
        self.state.borrow().queue.len()
    }

    fn release(&self, bytes: usize) {
        let mut state = self.state.borrow_mut();
        state.used = state
            .used
            .checked_sub(bytes)
            .expect("a permit releases only what it acquired");
        let wake = state.head_waker();
        drop(state);
        wake_up(wake);
    }
}

impl State {
    fn enqueue(&mut self, bytes: usize) -> Result<u64, BudgetError> {
        if self.queue.len() >= self.max_waiters {
            return Err(BudgetError::TooManyWaiters(self.queue.len()));
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.queue.push_back(Waiter {
            ticket,
            bytes,
            waker: None,
        });
        Ok(ticket)
    }

    /// Takes the waker of the first queued request, if that request now fits.
    fn head_waker(&mut self) -> Option<Waker> {
        let free = self.limit.saturating_sub(self.used);
        let head = self.queue.front_mut().filter(|head| head.bytes <= free)?;
        head.waker.take()
    }

    /// Grants the request with `ticket` if it is first in the queue and fits. Otherwise stores its
    /// waker.
    fn poll(&mut self, ticket: u64, context: &Context<'_>) -> bool {
        let free = self.limit.saturating_sub(self.used);
        let first = self
            .queue
            .front()
            .is_some_and(|head| head.ticket == ticket && head.bytes <= free);
        if first {
            let head = self.queue.pop_front().expect("the queue is not empty");
            self.used += head.bytes;
        } else if let Ok(at) = self.queue.binary_search_by_key(&ticket, |it| it.ticket) {
            self.queue[at].waker = Some(context.waker().clone());
        }
        first
    }
}

fn wake_up(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

struct Acquire<'a> {
    budget: &'a MemoryBudget,
    ticket: u64,
    bytes: usize,
    done: bool,
}

impl Future for Acquire<'_> {
    type Output = Permit;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Permit> {
        let mut state = self.budget.state.borrow_mut();
        if !state.poll(self.ticket, context) {
            return Poll::Pending;
        }
        let next = state.head_waker();
        drop(state);
        self.done = true;
        wake_up(next);
        Poll::Ready(Permit {
            budget: self.budget.clone(),
            bytes: self.bytes,
        })
    }
}

impl Drop for Acquire<'_> {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let mut state = self.budget.state.borrow_mut();
        let ticket = self.ticket;
        state.queue.retain(|waiter| waiter.ticket != ticket);
        let next = state.head_waker();
        drop(state);
        wake_up(next);
    }
}

/// Bytes acquired from a budget. Dropping the permit releases them.
#[derive(Debug)]
#[must_use = "dropping a permit releases its bytes"]
pub struct Permit {
    budget: MemoryBudget,
    bytes: usize,
}

impl Permit {
    /// Resizes the permit to cover `bytes` that are already allocated. This may overdraw the
    /// budget, in which case other requests wait until enough is released.
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.budget.state.borrow_mut().used += bytes;
        self.budget.release(before);
    }

    /// Merges another permit of the same budget into this one.
    pub fn absorb(&mut self, mut other: Self) {
        debug_assert!(
            Rc::ptr_eq(&self.budget.state, &other.budget.state),
            "both permits must belong to the same budget"
        );
        self.bytes += std::mem::take(&mut other.bytes);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl WakeCounter {
        fn poll<F: Future>(self: &Arc<Self>, future: Pin<&mut F>) -> Poll<F::Output> {
            future.poll(&mut Context::from_waker(&Waker::from(self.clone())))
        }

        fn count(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn free_memory_is_granted_at_once_and_returned_on_drop() {
        let budget = MemoryBudget::new(100, 10);
        let first = budget.try_acquire(60).unwrap().unwrap();
        assert!(budget.try_acquire(41).unwrap().is_none());
        let second = budget.try_acquire(40).unwrap().unwrap();
        assert_eq!(budget.used(), 100);
        drop((first, second));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn an_unsatisfiable_request_is_rejected() {
        let budget = MemoryBudget::new(100, 0);
        assert_eq!(
            budget.try_acquire(101).unwrap_err(),
            BudgetError::TooLarge {
                bytes: 101,
                limit: 100
            }
        );
        let _all = budget.try_acquire(100).unwrap().unwrap();
        let wakes = Arc::<WakeCounter>::default();
        let rejected = wakes.poll(pin!(budget.acquire(1)));
        assert!(matches!(
            rejected,
            Poll::Ready(Err(BudgetError::TooManyWaiters(0)))
        ));
    }

    #[test]
    fn a_large_request_is_not_overtaken() {
        let budget = MemoryBudget::new(100, 10);
        let permit = budget.try_acquire(50).unwrap().unwrap();
        let (large_wakes, small_wakes) =
            (Arc::<WakeCounter>::default(), Arc::<WakeCounter>::default());
        let mut large = pin!(budget.acquire(80));
        assert!(large_wakes.poll(large.as_mut()).is_pending());
        let mut small = pin!(budget.acquire(10));
        assert!(
            small_wakes.poll(small.as_mut()).is_pending(),
            "the small request waits behind the large one"
        );
        assert!(
            budget.try_acquire(1).unwrap().is_none(),
            "no request overtakes the queue"
        );
        drop(permit);
        assert_eq!((large_wakes.count(), small_wakes.count()), (1, 0));
        let granted = large_wakes.poll(large.as_mut());
        let Poll::Ready(Ok(_large)) = granted else {
            panic!("the large request fits")
        };
        assert_eq!(
            small_wakes.count(),
            1,
            "the next waiter is woken if its request fits"
        );
        assert!(matches!(
            small_wakes.poll(small.as_mut()),
            Poll::Ready(Ok(_))
        ));
        assert_eq!(budget.waiters(), 0);
    }

    #[test]
    fn cancelling_the_first_waiter_unblocks_the_next() {
        let budget = MemoryBudget::new(100, 10);
        let _permit = budget.try_acquire(50).unwrap().unwrap();
        let wakes = Arc::<WakeCounter>::default();
        let mut large = Box::pin(budget.acquire(80));
        assert!(wakes.poll(large.as_mut()).is_pending());
        let mut small = pin!(budget.acquire(10));
        assert!(wakes.poll(small.as_mut()).is_pending());
        drop(large);
        assert_eq!(wakes.count(), 1);
        assert!(matches!(wakes.poll(small.as_mut()), Poll::Ready(Ok(_))));
    }

    #[test]
    fn random_use_never_exceeds_the_limit_and_serves_in_order() {
        let mut random = fastrand::Rng::with_seed(7);
        let budget = MemoryBudget::new(1000, 1000);
        let wakes = Arc::<WakeCounter>::default();
        let mut waiting = VecDeque::new();
        let mut permits = Vec::new();
        for _ in 0..10_000 {
            match random.u8(0..3) {
                0 if waiting.len() < 50 => {
                    let budget = budget.clone();
                    let bytes = random.usize(1..=1000);
                    waiting.push_back(Box::pin(async move { budget.acquire(bytes).await }));
                }
                1 if !permits.is_empty() => {
                    drop(permits.swap_remove(random.usize(0..permits.len())))
                }
                _ => {}
            }
            let mut blocked = false;
            waiting.retain_mut(|future| match wakes.poll(future.as_mut()) {
                Poll::Ready(permit) => {
                    assert!(!blocked, "a request overtook an earlier waiter");
                    permits.push(permit.unwrap());
                    false
                }
                Poll::Pending => {
                    blocked = true;
                    true
                }
            });
            assert!(budget.used() <= 1000);
            assert_eq!(
                budget.used(),
                permits.iter().map(|permit| permit.bytes).sum::<usize>()
            );
        }
    }
}
