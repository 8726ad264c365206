//! Yielding to other tasks, and keeping the runtime awake.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::clock::now;
use crate::home::{Home, current};

/// Keeps the runtime from sleeping for at least `time`, unless another thread needs its core.
pub fn stay_awake(time: Duration) {
    current().stay_awake_until(now() + time);
}

/// The future returned by [`yield_to_all`].
#[derive(Debug)]
pub struct YieldToAll {
    home: Rc<Home>,
    since: u64,
}

/// Resolves after all other ready tasks have run and pending events have been collected.
#[must_use]
pub fn yield_to_all() -> YieldToAll {
    let home = current();
    let since = home.turns_taken();
    YieldToAll { home, since }
}

impl Future for YieldToAll {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.home.had_turn_since(self.since) {
            return Poll::Ready(());
        }
        self.home.await_turn(cx.waker().clone());
        Poll::Pending
    }
}
