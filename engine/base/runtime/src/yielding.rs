//! Yielding to other tasks, and keeping the runtime awake.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::clock::now;
use crate::shard_runtime::{ShardRuntime, current};

/// Keeps the runtime from sleeping for at least `time`, unless another thread needs its core.
pub fn stay_awake(time: Duration) {
    current().stay_awake_until(now() + time);
}

/// The future returned by [`yield_to_all`].
#[derive(Debug)]
pub struct YieldToAll {
    runtime: Rc<ShardRuntime>,
    since: u64,
}

/// Resolves after all other ready tasks have run and pending events have been collected.
#[must_use]
pub fn yield_to_all() -> YieldToAll {
    let runtime = current();
    let since = runtime.completed_turns();
    YieldToAll { runtime, since }
}

impl Future for YieldToAll {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.runtime.had_turn_since(self.since) {
            return Poll::Ready(());
        }
        self.runtime.await_turn(cx.waker().clone());
        Poll::Pending
    }
}
