//! Slow clients: a thin line, a process that is stopped, somebody who types a request by hand.
//!
//! Nobody is hurried. What a client has begun and does not carry on (a frame without its end, a response that it does not
//! take) may stay so for as long as the connection is not idle by `connections.max.idle.ms`. But it holds memory meanwhile, and that
//! is bounded for all slow clients of a shard together:
//!
//! - While others wait for memory of the [budget](crate::budget), which what arrives is paid from, slow clients may keep one
//!   [`SLOW_SHARE`]th of it.
//! - What else they keep alive, such as the pages of a response that they do not read, is never more than the budget, and while Fetch
//!   requests wait for memory no more than one [`SLOW_SHARE`]th of the budget for responses.
//!
//! Those that hold most are ended first, and no more of them than it takes. Slow is who has moved less than [`PROGRESS`] in
//! [`PROGRESS_TIMEOUT`], so a long frame on an ordinary line is not.
//!
//! One sweep for all streams of the shard, and only while something is begun: a stream that
//! waits between two frames costs nothing, and an idle shard has no timer.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use millrace_model::ErrorCode;

use crate::notice::{Notice, Signal};

/// How long a client has for [`PROGRESS`] before it counts as slow.
pub(crate) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes that make a client begin anew with its time.
pub(crate) const PROGRESS: usize = 64 << 10;

/// Slow clients may hold one part in so many of a shard's budget while others wait for it.
const SLOW_SHARE: usize = 8;

/// How often the sweep looks while something is begun.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// All watches of a shard.
#[derive(Default)]
pub(crate) struct StallWatches {
    watches: RefCell<Vec<Weak<Watch>>>,
    begun: Cell<usize>,
    first_begun: Notice,
}

/// One thing that a client may begin and carry on.
pub(crate) struct Watch {
    of: Rc<StallWatches>,
    since: Cell<Option<Instant>>,
    moved: Cell<usize>,
    holds: Cell<Held>,
    stalled: Signal<ErrorCode>,
}

/// Memory that a client keeps from others by what it has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Held {
    /// Bytes of the shard's budget.
    Budget(usize),
    /// Other bytes.
    Beside(usize),
}

impl Held {
    const fn bytes(self) -> usize {
        match self {
            Self::Budget(bytes) | Self::Beside(bytes) => bytes,
        }
    }
}

/// How much memory a shard has for its clients, and whether that is enough.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    /// Bytes of the budget.
    pub(crate) budget: usize,
    /// Whether somebody waits for some of it.
    pub(crate) is_awaited: bool,
    /// Bytes of the budget for responses, while another request waits for that budget.
    pub(crate) awaited_responses: Option<usize>,
}

impl StallWatches {
    /// A new watch.
    pub(crate) fn watch(self: &Rc<Self>) -> Rc<Watch> {
        let watch = Rc::new(Watch {
            of: Rc::clone(self),
            since: Cell::new(None),
            moved: Cell::new(0),
            holds: Cell::new(Held::Beside(0)),
            stalled: Signal::default(),
        });
        let mut watches = self.watches.borrow_mut();
        if watches.len() == watches.capacity() {
            watches.retain(|watch| watch.strong_count() > 0);
        }
        watches.push(Rc::downgrade(&watch));
        watch
    }

    /// Waits until something is begun.
    pub(crate) async fn something_begun(&self) {
        loop {
            let begun = self.first_begun.notified();
            if self.begun.get() > 0 {
                return;
            }
            begun.await;
        }
    }

    /// Ends slow clients as far as the shard needs what they hold.
    pub(crate) fn sweep(&self, now: Instant, memory: Memory) {
        let watches = self.watches.borrow();
        let live = watches.iter().filter_map(Weak::upgrade);
        let slow: Vec<Rc<Watch>> = live.filter(|watch| watch.is_slow(now)).collect();
        drop(watches);
        let (of_budget, beside): (Vec<_>, Vec<_>) = slow
            .into_iter()
            .partition(|watch| matches!(watch.holds.get(), Held::Budget(_)));
        if memory.is_awaited {
            end_beyond(memory.budget / SLOW_SHARE, of_budget);
        }
        let responses = memory.awaited_responses;
        let allowed = responses.map_or(memory.budget, |budget| budget / SLOW_SHARE);
        end_beyond(allowed.min(memory.budget), beside);
    }
}

/// Ends those that hold most until the rest holds no more than is allowed.
fn end_beyond(allowed: usize, mut slow: Vec<Rc<Watch>>) {
    let bytes = |watch: &Rc<Watch>| watch.holds.get().bytes();
    let mut held = slow.iter().map(bytes).fold(0, usize::saturating_add);
    slow.sort_unstable_by_key(|watch| std::cmp::Reverse(bytes(watch)));
    for watch in slow {
        if held <= allowed {
            return;
        }
        held -= bytes(&watch);
        watch.stalled.raise(ErrorCode::RequestTimedOut);
    }
}

impl Watch {
    /// The client has begun something, or a further part of it.
    pub(crate) fn begin(&self, now: Instant) {
        self.moved.set(0);
        if self.since.replace(Some(now)).is_none() {
            let begun = self.of.begun.get() + 1;
            self.of.begun.set(begun);
            if begun == 1 {
                self.of.first_begun.notify();
            }
        }
    }

    /// As [`Watch::begin`], but the time counts from the first call since it was done.
    pub(crate) fn begin_once(&self) {
        if self.since.get().is_none() {
            self.begin(millrace_runtime::now());
        }
    }

    /// What the client holds by what it has begun.
    pub(crate) fn holds(&self, held: Held) {
        self.holds.set(held);
    }

    /// So many bytes have come, or were taken.
    pub(crate) fn moved(&self, bytes: usize) {
        let moved = self.moved.get().saturating_add(bytes);
        self.moved.set(moved);
        if moved >= PROGRESS && self.since.get().is_some() {
            self.begin(millrace_runtime::now());
        }
    }

    /// It is done.
    pub(crate) fn done(&self) {
        self.holds.set(Held::Beside(0));
        if self.since.take().is_some() {
            self.of.begun.set(self.of.begun.get() - 1);
        }
    }

    /// Resolves when the shard needs what the client holds.
    pub(crate) async fn stalled(&self) -> ErrorCode {
        self.stalled.wait().await
    }

    fn is_slow(&self, now: Instant) -> bool {
        let since = self.since.get();
        since.is_some_and(|since| now.duration_since(since) >= PROGRESS_TIMEOUT)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.done();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};

    const MEMORY: Memory = Memory {
        budget: 8 << 20,
        is_awaited: false,
        awaited_responses: None,
    };
    const AWAITED: Memory = Memory {
        is_awaited: true,
        ..MEMORY
    };

    fn has_ended(watch: &Watch) -> bool {
        block_on(poll_once(watch.stalled())).is_some()
    }

    /// Clients that begin now and hold this.
    fn clients<const N: usize>(
        watches: &Rc<StallWatches>,
        now: Instant,
        held: [Held; N],
    ) -> [Rc<Watch>; N] {
        held.map(|held| {
            let watch = watches.watch();
            watch.begin(now);
            watch.holds(held);
            watch
        })
    }

    #[test]
    fn a_slow_client_is_left_alone_until_others_need_what_it_holds() {
        let (watches, start) = (Rc::new(StallWatches::default()), Instant::now());
        let held = [100 << 10, 2 << 20, 900 << 10].map(Held::Budget);
        let [little, most, much] = clients(&watches, start, held);
        watches.sweep(start + 1000 * PROGRESS_TIMEOUT, MEMORY);
        watches.sweep(start + PROGRESS_TIMEOUT / 2, AWAITED);
        assert!(!has_ended(&most));
        watches.sweep(start + PROGRESS_TIMEOUT, AWAITED);
        assert!(has_ended(&most));
        assert!(
            !has_ended(&little) && !has_ended(&much),
            "an eighth may stay"
        );
    }

    #[test]
    fn what_nobody_can_wait_for_is_bounded_always() {
        let (watches, start) = (Rc::new(StallWatches::default()), Instant::now());
        let held = [Held::Beside(6 << 20), Held::Beside(7 << 20)];
        let [less, more] = clients(&watches, start, held);
        watches.sweep(start + PROGRESS_TIMEOUT, MEMORY);
        assert!(has_ended(&more) && !has_ended(&less));
    }

    #[test]
    fn who_carries_on_or_is_done_is_not_slow() {
        let (watches, start) = (Rc::new(StallWatches::default()), Instant::now());
        let long_ago = start.checked_sub(PROGRESS_TIMEOUT).unwrap_or(start);
        let held = [Held::Budget(4 << 20), Held::Budget(4 << 20)];
        let [moving, done] = clients(&watches, long_ago, held);
        moving.moved(PROGRESS / 2);
        moving.moved(PROGRESS / 2);
        done.done();
        watches.sweep(start, AWAITED);
        assert!(!has_ended(&moving) && !has_ended(&done));
    }

    #[test]
    fn the_sweep_sleeps_while_nothing_is_begun() {
        let watches = Rc::new(StallWatches::default());
        assert!(block_on(poll_once(watches.something_begun())).is_none());
        let watch = watches.watch();
        watch.begin(Instant::now());
        assert!(block_on(poll_once(watches.something_begun())).is_some());
        drop(watch);
        assert!(block_on(poll_once(watches.something_begun())).is_none());
    }
}
