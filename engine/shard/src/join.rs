//! Combinators that run futures concurrently within one task.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

/// Polls futures in order until all have completed. The first poll polls every future.
pub struct Together<'a> {
    futures: Vec<Option<Pin<Box<dyn Future<Output = ()> + 'a>>>>,
}

impl<'a> Together<'a> {
    pub fn new<F: Future<Output = ()> + 'a>(futures: impl IntoIterator<Item = F>) -> Self {
        let boxed = |future| Some(Box::pin(future) as Pin<Box<dyn Future<Output = ()> + 'a>>);
        Self {
            futures: futures.into_iter().map(boxed).collect(),
        }
    }
}

impl Future for Together<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut pending = false;
        for slot in &mut self.futures {
            if let Some(future) = slot {
                match future.as_mut().poll(cx) {
                    Poll::Ready(()) => *slot = None,
                    Poll::Pending => pending = true,
                }
            }
        }
        match pending {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    }
}

/// Polls futures in order until one completes, and drops the others. Never completes if there are
/// none.
pub struct First<'a, T> {
    futures: Vec<Pin<Box<dyn Future<Output = T> + 'a>>>,
}

impl<'a, T> First<'a, T> {
    pub fn new<F: Future<Output = T> + 'a>(futures: impl IntoIterator<Item = F>) -> Self {
        let boxed = |future| Box::pin(future) as Pin<Box<dyn Future<Output = T> + 'a>>;
        Self {
            futures: futures.into_iter().map(boxed).collect(),
        }
    }
}

impl<T> Future for First<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        for future in &mut self.futures {
            if let Poll::Ready(ended) = future.as_mut().poll(cx) {
                return Poll::Ready(ended);
            }
        }
        Poll::Pending
    }
}

/// A proxy for a task's waker that can be cloned without limit. glommio counts a task's wakers in
/// 15 bits and aborts the process on overflow.
#[derive(Default)]
pub struct Relay {
    kept: Option<(Waker, Waker)>,
}

struct Relayed(Waker);

impl Wake for Relayed {
    fn wake(self: Arc<Self>) {
        self.0.wake_by_ref();
    }
}

impl Relay {
    /// Returns the waker to use in place of `task`.
    pub fn of(&mut self, task: &Waker) -> &Waker {
        let kept = self.kept.take().filter(|(of, _)| of.will_wake(task));
        let relayed = || Waker::from(Arc::new(Relayed(task.clone())));
        let (_, relay) = self
            .kept
            .insert(kept.unwrap_or_else(|| (task.clone(), relayed())));
        relay
    }
}

/// Runs the futures in batches of `at_a_time` and returns their results in order.
pub async fn all<T, F: Future<Output = T>>(
    futures: impl IntoIterator<Item = F>,
    at_a_time: usize,
) -> Vec<T> {
    let mut given = Vec::new();
    let mut futures = futures.into_iter().peekable();
    while futures.peek().is_some() {
        let some: Vec<F> = futures.by_ref().take(at_a_time).collect();
        let mut results: Vec<Option<T>> = some.iter().map(|_| None).collect();
        let each = some.into_iter().zip(&mut results);
        Together::new(each.map(|(future, result)| async move { *result = Some(future.await) }))
            .await;
        given.extend(results.into_iter().flatten());
    }
    given
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_lite::future::{block_on, yield_now};

    use super::*;

    #[test]
    fn results_keep_their_order_and_not_too_many_are_under_way() {
        let (under_way, most) = (Cell::new(0), Cell::new(0));
        let work = |number: usize| {
            let (under_way, most) = (&under_way, &most);
            async move {
                under_way.set(under_way.get() + 1);
                most.set(under_way.get().max(most.get()));
                for _ in 0..(7 - number) {
                    yield_now().await;
                }
                under_way.set(under_way.get() - 1);
                number
            }
        };
        let results = block_on(all((0..7).map(work), 3));
        assert_eq!(results, [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(most.get(), 3);
    }

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_relay_keeps_two_of_a_tasks_wakers_whoever_waits() {
        let woken = Arc::<Woken>::default();
        let task = Waker::from(Arc::clone(&woken));
        let before = Arc::strong_count(&woken);
        let mut relay = Relay::default();
        let kept: Vec<Waker> = (0..100_000).map(|_| relay.of(&task).clone()).collect();
        assert_eq!(Arc::strong_count(&woken), before + 2);
        kept[99_999].wake_by_ref();
        assert_eq!(woken.0.load(Ordering::Relaxed), 1);
        let other = Waker::from(Arc::<Woken>::default());
        relay.of(&other).wake_by_ref();
        assert_eq!(woken.0.load(Ordering::Relaxed), 1, "another task polls now");
    }
}
