//! Cooperative time slices.
//!
//! Tasks are never preempted, so a loop that could keep a shard busy indefinitely must yield
//! through a [`TimeSlice`].

use futures_lite::ready;
use millrace_runtime::YieldToAll;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Time that a task runs before the executor checks its rings and timers. It covers a few
/// datagrams, and is long compared with the few microseconds that the check takes.
const TIME_SLICE: Duration = Duration::from_millis(1);

/// A task's time slice.
#[derive(Debug, Default)]
pub struct TimeSlice {
    /// The start of the current slice.
    started_at: Option<Instant>,
    /// Set while the task is yielding.
    pending_yield: Option<YieldToAll>,
}

impl TimeSlice {
    /// Ends the current slice because the task is about to wait anyway.
    pub fn pause(&mut self) {
        self.started_at = None;
    }

    /// Returns `Ready` while the slice lasts. Once it has expired, yields to all other tasks first.
    pub fn poll_proceed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.pending_yield.is_none() {
            if !millrace_runtime::is_over(
                *self.started_at.get_or_insert_with(millrace_runtime::now),
                TIME_SLICE,
            ) {
                return Poll::Ready(());
            }
            self.pending_yield = Some(millrace_runtime::yield_to_all());
        }
        if let Some(pending_yield) = &mut self.pending_yield {
            ready!(Pin::new(pending_yield).poll(cx));
        }
        self.pending_yield = None;
        self.started_at = Some(millrace_runtime::now());
        Poll::Ready(())
    }

    /// The async version of [`TimeSlice::poll_proceed`].
    pub async fn proceed(&mut self) {
        poll_fn(|cx| self.poll_proceed(cx)).await;
    }

    /// Awaits a future, and ends the slice if it is not immediately ready.
    pub async fn wait_for<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|cx| {
            let outcome = future.as_mut().poll(cx);
            if outcome.is_pending() {
                self.pause();
            }
            outcome
        })
        .await
    }
}
