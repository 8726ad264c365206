//! Combinators that run futures concurrently within one task.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

enum Slot<'a, T> {
    Running(Boxed<'a, T>),
    Done(T),
}

fn poll_all<T>(slots: &mut [Slot<'_, T>], cx: &mut Context<'_>) -> Poll<()> {
    let mut progress = Poll::Ready(());
    for slot in slots {
        if let Slot::Running(future) = slot {
            match future.as_mut().poll(cx) {
                Poll::Ready(output) => *slot = Slot::Done(output),
                Poll::Pending => progress = Poll::Pending,
            }
        }
    }
    progress
}

/// Polls futures in order until all have completed. The first poll polls every future.
pub struct JoinAll<'a>(Vec<Slot<'a, ()>>);

impl<'a> JoinAll<'a> {
    pub fn new<F: Future<Output = ()> + 'a>(futures: impl IntoIterator<Item = F>) -> Self {
        let running = |future| Slot::Running(Box::pin(future));
        Self(futures.into_iter().map(running).collect())
    }
}

impl Future for JoinAll<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        poll_all(&mut self.0, cx)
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
    let boxed = |future| Box::pin(future) as Boxed<'_, T>;
    all_boxed(&mut futures.into_iter().fuse().map(boxed), at_a_time.max(1)).await
}

/// Is compiled for each result type rather than for each call site.
async fn all_boxed<T>(futures: &mut dyn Iterator<Item = Boxed<'_, T>>, at_a_time: usize) -> Vec<T> {
    let mut outputs = Vec::new();
    loop {
        let mut batch: Vec<_> = futures.take(at_a_time).map(Slot::Running).collect();
        if batch.is_empty() {
            return outputs;
        }
        poll_fn(|cx| poll_all(&mut batch, cx)).await;
        outputs.reserve(batch.len());
        for slot in batch {
            if let Slot::Done(output) = slot {
                outputs.push(output);
            }
        }
    }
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
