//! Shares a part of the shard's read cache among remote reads.
//!
//! A load takes its memory before its request. Loads that readers wait for are admitted in FIFO
//! order, and read-ahead only while none of them waits. A range that its reader has passed is
//! evicted as soon as memory is needed; others are protected for a limited time.
//!
//! **Invariant:** the ranges stay within their limit, unless a single one exceeds it.

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_runtime::{elapsed, sleep};
use millrace_shard::budget::MemoryBudget;
use millrace_shard::notice::Notify;
use millrace_shard::partition::PartitionLog;
use millrace_shard::tasks;
use millrace_storage::CacheLoan;
use millrace_storage::disk::ShardDisk;

use super::{CachedRange, Demand, RemoteLog};

/// The sweep interval while loads wait for memory. Each sweep makes their readers ask again.
const BUSY_SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// A waiting load is skipped if no reader has asked for it in this time.
const DEMAND_TIMEOUT: Duration = Duration::from_millis(1500);

/// A waiting load may evict a range that has been unused for this time. It exceeds [`DEMAND_TIMEOUT`], so
/// the loads of a paused consumer do not evict each other.
const LEASE_TIME: Duration = Duration::from_secs(3);

/// A waiting load may evict any range of this age, so slow readers take turns with the others.
const MAX_PROTECTED_AGE: Duration = Duration::from_secs(10);

/// Unused data is kept for the default of `max.poll.interval.ms`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Limits the length of the partitions' lists of ranges if objects are small.
const MAX_EVICTABLE: usize = 256;

/// Heads, pages and indexes may use the limit divided by this.
const CATALOG_DIVISOR: usize = 8;

/// Maximum concurrent requests for heads, pages and indexes.
const MAX_CATALOG_REQUESTS: usize = 64;

pub(super) struct Memory {
    loan: OnceCell<CacheLoan<ShardDisk>>,
    range_bytes: Cell<usize>,
    catalog_bytes: Cell<usize>,
    /// Owns the cached heads, pages and indexes, oldest first, with their sizes.
    catalog: RefCell<VecDeque<(Rc<dyn Any>, usize)>>,
    pub(super) catalog_requests: MemoryBudget,
    logs: RefCell<Vec<Rc<RemoteLog>>>,
    evictable: RefCell<VecDeque<(Weak<RemoteLog>, Weak<CachedRange>)>>,
    waiters: RefCell<VecDeque<Rc<Waiter>>>,
    has_waiters: Notify,
    /// Whether read-ahead has lacked memory since the last sweep.
    is_exhausted: Cell<bool>,
}

struct Waiter {
    demand: Rc<Demand>,
    bytes: usize,
    charge: Cell<Option<Charge>>,
    decided: Notify,
}

/// The memory of a range.
pub(super) struct Charge {
    memory: Rc<Memory>,
    pub(super) bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.memory.range_bytes.update(|it| it - self.bytes);
        self.memory.update_loan();
    }
}

/// Breaks the reference cycles through the lists when the shard stops.
struct Sweeper(Rc<Memory>);

impl Drop for Sweeper {
    fn drop(&mut self) {
        self.0.logs.take();
        self.0.waiters.take();
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            loan: OnceCell::new(),
            range_bytes: Cell::new(0),
            catalog_bytes: Cell::new(0),
            catalog: RefCell::default(),
            catalog_requests: MemoryBudget::new(MAX_CATALOG_REQUESTS, usize::MAX),
            logs: RefCell::default(),
            evictable: RefCell::default(),
            waiters: RefCell::default(),
            has_waiters: Notify::default(),
            is_exhausted: Cell::new(false),
        }
    }
}

impl Memory {
    /// Lists a partition until it is idle. The sweep runs only while there is one.
    pub(super) fn register(self: &Rc<Self>, remote: &Rc<RemoteLog>, log: &PartitionLog) {
        self.loan.get_or_init(|| log.cache_loan());
        self.logs.borrow_mut().push(Rc::clone(remote));
        if self.logs.borrow().len() == 1 {
            let sweeper = Sweeper(Rc::clone(self));
            tasks::catch_up_detached(async move {
                sweeper.0.sweep_until_idle().await;
                drop(sweeper);
            });
        }
    }

    /// Takes memory if it is free and no load waits for it.
    pub(super) fn try_acquire(self: &Rc<Self>, bytes: usize) -> Option<Charge> {
        (self.next_waiter().is_none() && self.reclaim(bytes)).then(|| self.charge(bytes))
    }

    /// Takes memory for read-ahead, leaving `spare` bytes for other readers.
    pub(super) fn try_acquire_ahead(self: &Rc<Self>, bytes: usize, spare: usize) -> Option<Charge> {
        let fits = self.next_waiter().is_none() && self.reclaim(bytes + spare);
        self.is_exhausted.update(|it| it || !fits);
        fits.then(|| self.charge(bytes))
    }

    /// Waits for memory. Returns `None` if the readers of `demand` are gone.
    pub(super) async fn acquire(
        self: &Rc<Self>,
        demand: &Rc<Demand>,
        bytes: usize,
    ) -> Option<Charge> {
        let waiter = Rc::new(Waiter {
            demand: Rc::clone(demand),
            bytes,
            charge: Cell::new(None),
            decided: Notify::default(),
        });
        let decided = waiter.decided.notified();
        self.waiters.borrow_mut().push_back(Rc::clone(&waiter));
        self.has_waiters.notify();
        self.admit();
        decided.await;
        waiter.charge.take()
    }

    /// Grants memory to the waiting loads that fit.
    pub(super) fn admit(self: &Rc<Self>) {
        while let Some((at, waiter)) = self.next_waiter()
            && self.reclaim(waiter.bytes)
        {
            self.waiters.borrow_mut().remove(at);
            waiter.charge.set(Some(self.charge(waiter.bytes)));
            waiter.decided.notify();
        }
    }

    /// Allows the eviction of a range.
    pub(super) fn mark_evictable(self: &Rc<Self>, log: &Rc<RemoteLog>, range: Rc<CachedRange>) {
        if range.is_evictable.replace(true) {
            return;
        }
        self.evictable
            .borrow_mut()
            .push_back((Rc::downgrade(log), Rc::downgrade(&range)));
        drop(range);
        if self.evictable.borrow().len() > MAX_EVICTABLE {
            self.evict_next();
        }
        self.admit();
    }

    /// Keeps a head, page or index until newer ones need its memory.
    pub(super) fn keep(&self, item: Rc<dyn Any>, bytes: usize) {
        if self.logs.borrow().is_empty() {
            return;
        }
        self.trim_catalog((self.limit() / CATALOG_DIVISOR).saturating_sub(bytes));
        self.catalog.borrow_mut().push_back((item, bytes));
        self.catalog_bytes.update(|it| it + bytes);
        self.update_loan();
    }

    /// Asks for more of the host's free memory if the limit for ranges is below `bytes`.
    pub(super) fn request_limit(&self, bytes: usize) {
        if let Some(loan) = self.loan.get().filter(|_| self.range_limit() < bytes) {
            loan.request_growth();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.range_bytes.get() + self.catalog_bytes.get()
    }

    pub(super) fn logs(&self) -> Vec<Rc<RemoteLog>> {
        self.logs.borrow().clone()
    }

    /// Returns the memory for each partition that is being read.
    pub(super) fn share(&self) -> usize {
        let (logs, now) = (self.logs.borrow(), millrace_runtime::now());
        let active = logs.iter().filter(|log| {
            log.used_at.get().is_some_and(|it| now < it + LEASE_TIME)
                && !log.ranges.borrow().is_empty()
        });
        self.range_limit() / active.count().max(1)
    }

    fn limit(&self) -> usize {
        self.loan.get().map_or(0, CacheLoan::limit)
    }

    fn range_limit(&self) -> usize {
        self.limit() - self.limit() / CATALOG_DIVISOR
    }

    fn charge(self: &Rc<Self>, bytes: usize) -> Charge {
        self.range_bytes.update(|it| it + bytes);
        self.update_loan();
        Charge {
            memory: Rc::clone(self),
            bytes,
        }
    }

    fn update_loan(&self) {
        if let Some(loan) = self.loan.get() {
            loan.set(self.bytes());
        }
    }

    fn next_waiter(&self) -> Option<(usize, Rc<Waiter>)> {
        let (waiters, now) = (self.waiters.borrow(), millrace_runtime::now());
        let at = waiters
            .iter()
            .position(|it| now < it.demand.requested_at.get() + DEMAND_TIMEOUT)?;
        Some((at, Rc::clone(&waiters[at])))
    }

    fn reclaim(&self, bytes: usize) -> bool {
        while self.range_bytes.get() > self.range_limit().saturating_sub(bytes) {
            if !self.evict_next() {
                return false;
            }
        }
        true
    }

    /// Returns `false` if there is no candidate.
    fn evict_next(&self) -> bool {
        let Some((log, range)) = self.evictable.borrow_mut().pop_front() else {
            return false;
        };
        if let (Some(log), Some(range)) = (log.upgrade(), range.upgrade())
            && range.is_evictable.get()
        {
            log.remove(&range);
        }
        true
    }

    fn trim_catalog(&self, limit: usize) {
        while self.catalog_bytes.get() > limit
            && let Some((_, bytes)) = self.catalog.borrow_mut().pop_front()
        {
            self.catalog_bytes.update(|it| it - bytes);
        }
    }

    async fn sweep_until_idle(self: &Rc<Self>) {
        while !self.logs.borrow().is_empty() {
            if self.waiters.borrow().is_empty() {
                or(self.has_waiters.notified(), sleep(LEASE_TIME)).await;
            }
            sleep(BUSY_SWEEP_INTERVAL).await;
            self.sweep();
        }
        self.trim_catalog(0);
        self.update_loan();
    }

    fn sweep(self: &Rc<Self>) {
        for waiter in self.waiters.take() {
            match waiter.demand.is_abandoned() {
                true => waiter.decided.notify(),
                false => self.waiters.borrow_mut().push_back(waiter),
            }
        }
        self.admit();
        let (is_short, has_waiters) = (self.is_exhausted.take(), !self.waiters.borrow().is_empty());
        let mut is_needed = true;
        for log in self.logs() {
            is_needed = is_needed && (self.next_waiter().is_some() || !self.reclaim(0));
            let unused = log.used_at.get().map_or(IDLE_TIMEOUT, elapsed);
            let is_idle = log.partition().is_err() || unused >= IDLE_TIMEOUT;
            // Read-ahead displaces only that of a partition whose readers have stopped.
            let is_displaced = is_short && unused >= MAX_PROTECTED_AGE;
            log.ranges
                .borrow_mut()
                .retain(|range| !is_idle && !is_expired(range, is_needed, is_displaced));
            if is_needed {
                self.admit();
            }
            let has_demands = !log.demands.borrow().is_empty();
            if has_demands && has_waiters {
                log.wake();
            } else if is_idle && !has_demands {
                log.used_at.set(None);
                log.catalog.clear();
            }
        }
        self.logs
            .borrow_mut()
            .retain(|log| log.used_at.get().is_some());
    }
}

fn is_expired(range: &CachedRange, is_needed: bool, is_displaced: bool) -> bool {
    let Some(contents) = range.contents.get() else {
        return false;
    };
    let unused = elapsed(range.used_at.get());
    is_needed && (unused >= LEASE_TIME || elapsed(contents.loaded_at) >= MAX_PROTECTED_AGE)
        || (is_displaced || range.is_evictable.get()) && unused >= MAX_PROTECTED_AGE
        || unused >= IDLE_TIMEOUT
}
