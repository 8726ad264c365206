//! A quinn timer built on the executor's timers.

use super::thread_bound::ThreadBound;
use quinn::AsyncTimer;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

/// A timer that is cheap to reset.
///
/// quinn resets a connection's timer on almost every packet, nearly always to a later time. A reset
/// only stores the new deadline; the timer registered with the ring fires at the old time and is
/// re-registered then. An idle connection therefore costs one early wake-up after its last packet,
/// and a busy one needs no timer work per packet.
#[derive(Debug)]
pub(crate) struct ShardTimer {
    deadline: Instant,
    registration: ThreadBound<Option<Registration>>,
}

#[derive(Debug)]
struct Registration {
    /// Held because dropping it cancels the timer.
    _timer: millrace_runtime::Sleep,
    at: Instant,
    waker: Waker,
}

impl ShardTimer {
    pub(crate) fn new(deadline: Instant) -> Self {
        Self {
            deadline,
            registration: ThreadBound::new(None),
        }
    }
}

impl AsyncTimer for ShardTimer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.deadline = deadline;
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let now = millrace_runtime::now();
        let deadline = self.deadline;
        if now >= deadline {
            *self.registration = None;
            return Poll::Ready(());
        }
        if self
            .registration
            .as_ref()
            .is_some_and(|registration| registration.covers(deadline, now, cx.waker()))
        {
            return Poll::Pending;
        }
        *self.registration = None;
        let mut timer = millrace_runtime::Sleep::until(deadline);
        match Pin::new(&mut timer).poll(cx) {
            Poll::Ready(_) => Poll::Ready(()),
            Poll::Pending => {
                let waker = cx.waker().clone();
                *self.registration = Some(Registration {
                    _timer: timer,
                    at: deadline,
                    waker,
                });
                Poll::Pending
            }
        }
    }
}

impl Registration {
    /// Whether this will wake `waker` in the future and no later than `deadline`.
    fn covers(&self, deadline: Instant, now: Instant, waker: &Waker) -> bool {
        now < self.at && self.at <= deadline && self.waker.will_wake(waker)
    }
}
