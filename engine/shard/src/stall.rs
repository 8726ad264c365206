//! Limits the memory held by slow clients, such as one on a slow link or a suspended process.
//!
//! There is no deadline for a transfer. A partly sent frame or an unread response may remain until
//! the connection is idle for `connections.max.idle.ms`. The memory that all slow clients of a
//! shard hold together is bounded instead:
//!
//! - While other requests wait for the [budget](crate::budget) for incoming data, slow clients may
//!   hold 1/[`SLOW_SHARE`] of it.
//! - Other memory that they pin, such as the pages of unread responses, never exceeds the size of
//!   that budget. While Fetch requests wait for memory, it is limited to 1/[`SLOW_SHARE`] of the
//!   response budget.
//!
//! The clients that hold the most are terminated first, and only as many as necessary. A client is
//! slow if it has transferred less than [`PROGRESS_BYTES`] bytes in [`PROGRESS_TIMEOUT`], so a large
//! frame on a normal link does not count.
//!
//! One sweep covers all streams of a shard and runs only while a transfer is in progress. A stream
//! that is between frames costs nothing, and an idle shard has no timer.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use millrace_model::ErrorCode;

use crate::notice::{Notify, Signal};

/// Time in which a client must transfer [`PROGRESS_BYTES`] bytes to not count as slow.
pub(crate) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of transferred bytes that restarts a client's timer.
pub const PROGRESS_BYTES: usize = 64 << 10;

/// The share of a shard's budget that slow clients may hold while others wait for it, as a divisor.
const SLOW_SHARE: usize = 8;

/// Interval between sweeps while a transfer is in progress.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// All watches of a shard.
#[derive(Default)]
pub struct StallWatches {
    watches: RefCell<Vec<Weak<Watch>>>,
    in_progress: Cell<usize>,
    first_started: Notify,
}

/// Tracks the progress of one client's transfers.
pub struct Watch {
    registry: Rc<StallWatches>,
    since: Cell<Option<Instant>>,
    transferred: Cell<usize>,
    memory: Cell<HeldMemory>,
    stalled: Signal<ErrorCode>,
}

/// The memory that a transfer in progress holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldMemory {
    /// Bytes of the shard's budget.
    Budget(usize),
    /// Bytes outside the budget.
    Unbudgeted(usize),
}

impl HeldMemory {
    const fn bytes(self) -> usize {
        match self {
            Self::Budget(bytes) | Self::Unbudgeted(bytes) => bytes,
        }
    }
}

/// A shard's memory budgets and whether requests are waiting for them.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// The size of the budget in bytes.
    pub budget: usize,
    /// Whether a request is waiting for the budget.
    pub is_awaited: bool,
    /// The size of the response budget, if a request is waiting for it.
    pub(crate) awaited_responses: Option<usize>,
}

impl StallWatches {
    /// Registers a new watch.
    pub fn watch(self: &Rc<Self>) -> Rc<Watch> {
        let watch = Rc::new(Watch {
            registry: Rc::clone(self),
            since: Cell::new(None),
            transferred: Cell::new(0),
            memory: Cell::new(HeldMemory::Unbudgeted(0)),
            stalled: Signal::default(),
        });
        let mut watches = self.watches.borrow_mut();
        if watches.len() == watches.capacity() {
            watches.retain(|watch| watch.strong_count() > 0);
        }
        watches.push(Rc::downgrade(&watch));
        watch
    }

    /// Waits until a transfer is in progress.
    pub(crate) async fn transfer_started(&self) {
        loop {
            let started = self.first_started.notified();
            if self.in_progress.get() > 0 {
                return;
            }
            started.await;
        }
    }

    /// Terminates slow clients as needed to reclaim their memory.
    pub(crate) fn sweep(&self, now: Instant, memory: Memory) {
        let watches = self.watches.borrow();
        let live = watches.iter().filter_map(Weak::upgrade);
        let slow: Vec<Rc<Watch>> = live.filter(|watch| watch.is_slow(now)).collect();
        drop(watches);
        let (budgeted, unbudgeted): (Vec<_>, Vec<_>) = slow
            .into_iter()
            .partition(|watch| matches!(watch.memory.get(), HeldMemory::Budget(_)));
        if memory.is_awaited {
            terminate_over_limit(memory.budget / SLOW_SHARE, budgeted);
        }
        let responses = memory.awaited_responses;
        let allowed = responses.map_or(memory.budget, |budget| budget / SLOW_SHARE);
        terminate_over_limit(allowed.min(memory.budget), unbudgeted);
    }
}

/// Terminates the clients that hold the most until the rest hold at most `allowed` bytes.
fn terminate_over_limit(allowed: usize, mut slow: Vec<Rc<Watch>>) {
    let bytes = |watch: &Rc<Watch>| watch.memory.get().bytes();
    let mut total_bytes = slow.iter().map(bytes).fold(0, usize::saturating_add);
    slow.sort_unstable_by_key(|watch| std::cmp::Reverse(bytes(watch)));
    for watch in slow {
        if total_bytes <= allowed {
            return;
        }
        total_bytes -= bytes(&watch);
        watch.stalled.raise(ErrorCode::RequestTimedOut);
    }
}

impl Watch {
    /// Starts or restarts the timer of a transfer.
    pub fn begin(&self, now: Instant) {
        self.transferred.set(0);
        if self.since.replace(Some(now)).is_none() {
            let in_progress = self.registry.in_progress.get() + 1;
            self.registry.in_progress.set(in_progress);
            if in_progress == 1 {
                self.registry.first_started.notify();
            }
        }
    }

    /// Like [`Watch::begin`], but does not restart a running timer.
    pub fn begin_once(&self) {
        if self.since.get().is_none() {
            self.begin(millrace_runtime::now());
        }
    }

    /// Sets the memory that the transfer holds.
    pub fn set_memory(&self, memory: HeldMemory) {
        self.memory.set(memory);
    }

    /// Records that `bytes` were received from or sent to the client.
    pub fn record_transferred(&self, bytes: usize) {
        let moved = self.transferred.get().saturating_add(bytes);
        self.transferred.set(moved);
        if moved >= PROGRESS_BYTES && self.since.get().is_some() {
            self.begin(millrace_runtime::now());
        }
    }

    /// Marks the transfer as complete.
    pub fn finish(&self) {
        self.memory.set(HeldMemory::Unbudgeted(0));
        if self.since.take().is_some() {
            self.registry
                .in_progress
                .set(self.registry.in_progress.get() - 1);
        }
    }

    /// Resolves when the sweep terminates this client to reclaim its memory.
    pub async fn stalled(&self) -> ErrorCode {
        self.stalled.wait().await
    }

    fn is_slow(&self, now: Instant) -> bool {
        let since = self.since.get();
        since.is_some_and(|since| now.duration_since(since) >= PROGRESS_TIMEOUT)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.finish();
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

    /// Creates clients that start a transfer at `now` and hold the given memory.
    fn clients<const N: usize>(
        watches: &Rc<StallWatches>,
        now: Instant,
        memory: [HeldMemory; N],
    ) -> [Rc<Watch>; N] {
        memory.map(|memory| {
            let watch = watches.watch();
            watch.begin(now);
            watch.set_memory(memory);
            watch
        })
    }

    #[test]
    fn a_slow_client_is_tolerated_until_its_memory_is_needed() {
        let (watches, start) = (Rc::new(StallWatches::default()), Instant::now());
        let memory = [100 << 10, 2 << 20, 900 << 10].map(HeldMemory::Budget);
        let [small, max, large] = clients(&watches, start, memory);
        watches.sweep(start + 1000 * PROGRESS_TIMEOUT, MEMORY);
        watches.sweep(start + PROGRESS_TIMEOUT / 2, AWAITED);
        assert!(!has_ended(&max));
        watches.sweep(start + PROGRESS_TIMEOUT, AWAITED);
        assert!(has_ended(&max));
        assert!(
            !has_ended(&small) && !has_ended(&large),
            "stalled connections may keep an eighth"
        );
    }

    #[test]
    fn transfers_that_cannot_have_waiters_are_always_bounded() {
        let (watches, start) = (Rc::new(StallWatches::default()), Instant::now());
        let memory = [
            HeldMemory::Unbudgeted(6 << 20),
            HeldMemory::Unbudgeted(7 << 20),
        ];
        let [smaller, larger] = clients(&watches, start, memory);
        watches.sweep(start + PROGRESS_TIMEOUT, MEMORY);
        assert!(has_ended(&larger) && !has_ended(&smaller));
    }

    #[test]
    fn progressing_or_finished_transfers_are_not_slow() {
        let (watches, start) = (Rc::new(StallWatches::default()), Instant::now());
        let long_ago = start.checked_sub(PROGRESS_TIMEOUT).unwrap_or(start);
        let memory = [HeldMemory::Budget(4 << 20), HeldMemory::Budget(4 << 20)];
        let [moving, done] = clients(&watches, long_ago, memory);
        moving.record_transferred(PROGRESS_BYTES / 2);
        moving.record_transferred(PROGRESS_BYTES / 2);
        done.finish();
        watches.sweep(start, AWAITED);
        assert!(!has_ended(&moving) && !has_ended(&done));
    }

    #[test]
    fn the_sweep_sleeps_while_no_transfer_is_in_progress() {
        let watches = Rc::new(StallWatches::default());
        assert!(block_on(poll_once(watches.transfer_started())).is_none());
        let watch = watches.watch();
        watch.begin(Instant::now());
        assert!(block_on(poll_once(watches.transfer_started())).is_some());
        drop(watch);
        assert!(block_on(poll_once(watches.transfer_started())).is_none());
    }
}
