//! Combinators that run futures concurrently within one task.

use std::future::Future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

/// Polls futures in order until all have completed. The first poll polls every future.
pub struct JoinAll<'a> {
    futures: Vec<Option<Pin<Box<dyn Future<Output = ()> + 'a>>>>,
}

impl<'a> JoinAll<'a> {
    pub fn new<F: Future<Output = ()> + 'a>(futures: impl IntoIterator<Item = F>) -> Self {
        let boxed = |future| Some(Box::pin(future) as Pin<Box<dyn Future<Output = ()> + 'a>>);
        let futures = futures.into_iter().map(boxed).collect();
        Self { futures }
    }
}

impl Future for JoinAll<'_> {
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

/// Polls a future once, on the stack, and drops it unless it has completed.
pub fn now_or_never<F: Future>(future: F) -> Option<F::Output> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// Runs the futures in batches of `at_a_time` and returns their results in order.
pub async fn all<T, F: Future<Output = T>>(
    futures: impl IntoIterator<Item = F>,
    at_a_time: usize,
) -> Vec<T> {
    let mut outputs = Vec::new();
    let mut futures = futures.into_iter().peekable();
    while futures.peek().is_some() {
        let batch: Vec<F> = futures.by_ref().take(at_a_time).collect();
        let mut results: Vec<Option<T>> = batch.iter().map(|_| None).collect();
        let pairs = batch.into_iter().zip(&mut results);
        JoinAll::new(pairs.map(|(future, result)| async move { *result = Some(future.await) }))
            .await;
        outputs.extend(results.into_iter().flatten());
    }
    outputs
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_lite::future::{block_on, yield_now};

    use super::*;

    #[test]
    fn a_task_can_wait_for_more_futures_than_glommio_has_wakers() {
        let hold_waker = |_| async {
            let waker = std::future::poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
            yield_now().await;
            drop(waker);
        };
        let joined = all((0..40_000).map(hold_waker), usize::MAX);
        let results = millrace_runtime::run(millrace_runtime::Kind::Uring, joined).unwrap();
        assert_eq!(results.len(), 40_000);
    }

    #[test]
    fn results_are_ordered_and_concurrency_is_bounded() {
        let (in_flight, max) = (Cell::new(0), Cell::new(0));
        let work = |number: usize| {
            let (in_flight, max) = (&in_flight, &max);
            async move {
                in_flight.set(in_flight.get() + 1);
                max.set(in_flight.get().max(max.get()));
                for _ in 0..(7 - number) {
                    yield_now().await;
                }
                in_flight.set(in_flight.get() - 1);
                number
            }
        };
        let results = block_on(all((0..7).map(work), 3));
        assert_eq!(results, [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(max.get(), 3);
    }
}
