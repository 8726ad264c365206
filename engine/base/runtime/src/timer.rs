//! Timers of a shard.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::clock::now;
use crate::shard_runtime::{ShardRuntime, current};

/// The timers of a shard, soonest first.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    wakers: BTreeMap<(Instant, u64), Waker>,
    next_id: u64,
}

impl Timers {
    pub(crate) fn next(&self) -> Option<Instant> {
        self.wakers.first_key_value().map(|((at, _), _)| *at)
    }

    /// Moves the wakers of expired timers to `woken`.
    pub(crate) fn take_due(&mut self, now: Instant, woken: &mut Vec<Waker>) {
        while let Some(first) = self.wakers.first_entry()
            && first.key().0 <= now
        {
            woken.push(first.remove());
        }
    }
}

/// A future that resolves at a deadline.
#[derive(Debug)]
pub struct Sleep {
    runtime: Rc<ShardRuntime>,
    at: Instant,
    id: Option<u64>,
}

impl Sleep {
    /// Returns a future that resolves when it is polled at or after `at`.
    #[must_use]
    pub fn until(at: Instant) -> Self {
        Self {
            runtime: current(),
            at,
            id: None,
        }
    }
}

/// Resolves after `time`.
#[must_use]
pub fn sleep(time: Duration) -> Sleep {
    // If the deadline overflows the clock, a year is long enough.
    let now = now();
    let at = now.checked_add(time);
    Sleep::until(at.unwrap_or(now + Duration::from_secs(365 * 24 * 60 * 60)))
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if now() >= self.at {
            return Poll::Ready(());
        }
        let runtime = Rc::clone(&self.runtime);
        let (is_next, before) = {
            let mut timers = runtime.timers();
            let id = *self.id.get_or_insert_with(|| {
                timers.next_id += 1;
                timers.next_id
            });
            let is_next = timers.next().is_none_or(|next| self.at < next);
            let waker = cx.waker().clone();
            (is_next, timers.wakers.insert((self.at, id), waker))
        };
        // Drop it outside the borrow: dropping a task's last waker drops the task and its timers.
        drop(before);
        if is_next {
            runtime.unpark();
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            let waker = self.runtime.timers().wakers.remove(&(self.at, id));
            drop(waker);
        }
    }
}
