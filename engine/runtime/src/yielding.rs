//! Pauses that let others run, and the wish not to sleep.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::clock::now;
use crate::home::{Home, current};

/// The runtime stays awake for at least so long, unless somebody else wants its core.
pub fn stay_awake(time: Duration) {
    current().stay_awake_until(now() + time);
}

/// See [`yield_to_all`].
#[derive(Debug)]
pub struct YieldToAll {
    home: Rc<Home>,
    since: u64,
}

/// Resolves once all others had their turn, and what has happened meanwhile was looked at.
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
