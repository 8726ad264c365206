//! The tail cache: recently written pages for readers at the log end. Pages are kept per log and
//! evicted in FIFO order across all logs of the shard.
//!
//! A page that is not yet on the device is never evicted, because its frames cannot be read from
//! anywhere else.
//!
//! The size limit can change at any time ([`TailPool::set_limit`]). The pool signals when it evicts
//! a page only for lack of space, so that its owner can grant more memory.

use crate::disk::Disk;
use crate::frames::Run;
use crate::memory_pressure::MemoryPressureSignal;
use millrace_model::Offset;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

/// The number of unevictable pages that are skipped before eviction gives up for now.
const MAX_SKIPPED_PAGES: usize = 8;

/// The number of pages evicted per call after the limit has been lowered, so that an append does
/// not wait for all of them.
const EVICTIONS_PER_CALL: usize = 32;

/// A page in a tail.
pub(crate) struct TailPage<D: Disk> {
    /// The page's sequence number in its tail, assigned by the pool.
    number: u64,
    page: D::Page,
    /// The memory that the page retains, which counts against the limit.
    memory: usize,
    frames: Run,
}

impl<D: Disk> TailPage<D> {
    pub(crate) const fn new(page: D::Page, memory: usize, frames: Run) -> Self {
        Self {
            number: 0,
            page,
            memory,
            frames,
        }
    }
}

/// One log's pages, in order and without gaps.
pub(crate) struct Tail<D: Disk> {
    pages: VecDeque<TailPage<D>>,
    next_number: u64,
    /// The end of the data on the device.
    written: Offset,
    used_bytes: Rc<Cell<usize>>,
}

impl<D: Disk> Tail<D> {
    /// Records that everything below `end` can be read from the device.
    pub(crate) fn mark_written(&mut self, end: Offset) {
        self.written = end;
    }

    /// Drops the pages that extend above `end`, after a rollback.
    pub(crate) fn truncate(&mut self, end: Offset) {
        while self.pages.back().is_some_and(|last| last.frames.next > end) {
            let last = self.pages.pop_back().expect("the loop found the entry");
            self.release_page(&last);
        }
    }

    /// Drops all pages that can be read from the device. Returns the bytes freed.
    pub(crate) fn release(&mut self) -> usize {
        let before = self.used_bytes.get();
        while self.evict_first() {}
        if self.pages.is_empty() {
            self.pages = VecDeque::new();
        }
        before - self.used_bytes.get()
    }

    /// Drops the written pages below `end`, because compaction has rewritten their data.
    pub(crate) fn evict_below(&mut self, end: Offset) {
        while self.pages.front().is_some_and(|p| p.frames.next <= end) && self.evict_first() {}
    }

    /// The end of the page submitted last.
    pub(crate) fn end(&self) -> Option<Offset> {
        self.pages.back().map(|last| last.frames.next)
    }

    /// The page that holds `offset`, and its frames.
    pub(crate) fn find(&self, offset: Offset) -> Option<(&D::Page, &Run)> {
        // Most readers are at the end, and each step of a search is a cache miss.
        let last = self.pages.back()?;
        if last.frames.base <= offset {
            return (offset < last.frames.next).then_some((&last.page, &last.frames));
        }
        let at = self.pages.partition_point(|p| p.frames.next <= offset);
        let found = self.pages.get(at).filter(|p| p.frames.base <= offset)?;
        Some((&found.page, &found.frames))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.pages.iter().map(|page| page.memory).sum()
    }

    fn evict_first(&mut self) -> bool {
        let evictable = self
            .pages
            .front()
            .is_some_and(|p| p.frames.next <= self.written);
        if evictable {
            let first = self.pages.pop_front().expect("the entry was just found");
            self.release_page(&first);
        }
        evictable
    }

    fn release_page(&self, page: &TailPage<D>) {
        self.used_bytes.set(self.used_bytes.get() - page.memory);
    }
}

impl<D: Disk> Drop for Tail<D> {
    fn drop(&mut self) {
        self.used_bytes.set(self.used_bytes.get() - self.bytes());
    }
}

/// Identifies a page by its log's tail and its sequence number.
type Entry<D> = (Weak<RefCell<Tail<D>>>, u64);

/// The result of an attempt to evict a page.
enum EvictionOutcome {
    Released,
    /// The page is not yet on the device.
    Unwritten,
}

/// All tails of a shard.
pub(crate) struct TailPool<D: Disk> {
    used_bytes: Rc<Cell<usize>>,
    /// The initial limit.
    initial_limit: usize,
    limit: Cell<usize>,
    /// The part of the limit that is lent to the read cache.
    lent: Rc<Cell<usize>>,
    memory_pressure: Rc<MemoryPressureSignal>,
    eviction_order: RefCell<VecDeque<Entry<D>>>,
    /// The number of consecutive unevictable pages since [`TailPool::trim`] last evicted one.
    unevictable: Cell<usize>,
}

impl<D: Disk> TailPool<D> {
    pub(crate) fn new(
        limit: usize,
        lent: Rc<Cell<usize>>,
        memory_pressure: Rc<MemoryPressureSignal>,
    ) -> Self {
        Self {
            used_bytes: Rc::default(),
            initial_limit: limit,
            limit: Cell::new(limit),
            lent,
            memory_pressure,
            eviction_order: RefCell::default(),
            unevictable: Cell::default(),
        }
    }

    /// Sets the size limit in bytes. Any excess is evicted by later pushes and by
    /// [`TailPool::trim`].
    pub(crate) fn set_limit(&self, limit: usize) {
        self.limit.set(limit);
    }

    fn is_above_limit(&self) -> bool {
        let lent = self.lent.get();
        let available = self.limit.get().saturating_sub(lent);
        self.used_bytes.get() > available.max(self.initial_limit.min(self.limit.get()))
    }

    /// Whether the limit is above its initial value. If so, even idle logs keep their pages.
    pub(crate) fn is_grown(&self) -> bool {
        self.limit.get() > self.initial_limit
    }

    /// Evicts some pages that exceed the limit. Returns whether more can be evicted.
    pub(crate) fn trim(&self) -> bool {
        for _ in 0..EVICTIONS_PER_CALL {
            if !self.is_above_limit() || self.unevictable.get() > self.eviction_order.borrow().len()
            {
                self.unevictable.set(0);
                self.prune_released();
                return false;
            }
            match self.evict_next() {
                Some(EvictionOutcome::Released) => self.unevictable.set(0),
                Some(EvictionOutcome::Unwritten) => {
                    self.unevictable.set(self.unevictable.get() + 1)
                }
                None => return false,
            }
        }
        true
    }

    /// Creates an empty tail for a log whose data below `written` is on the device.
    pub(crate) fn tail(&self, written: Offset) -> Rc<RefCell<Tail<D>>> {
        let pages = VecDeque::new();
        let used_bytes = Rc::clone(&self.used_bytes);
        Rc::new(RefCell::new(Tail {
            pages,
            next_number: 0,
            written,
            used_bytes,
        }))
    }

    /// Adds a newly submitted page.
    pub(crate) fn push(&self, tail: &Rc<RefCell<Tail<D>>>, page: TailPage<D>) {
        let before = self.used_bytes.get();
        self.used_bytes.set(before + page.memory);
        let number = {
            let mut tail = tail.borrow_mut();
            let number = tail.next_number;
            tail.next_number += 1;
            tail.pages.push_back(TailPage { number, ..page });
            number
        };
        self.eviction_order
            .borrow_mut()
            .push_back((Rc::downgrade(tail), number));
        if self.is_above_limit() {
            self.memory_pressure.notify();
        }
        self.evict(before);
    }

    /// Returns the memory held by all pages.
    pub(crate) fn bytes(&self) -> usize {
        self.used_bytes.get()
    }

    /// Evicts pages until the usage is within the limit, or at least no higher than `before`.
    fn evict(&self, before: usize) {
        let (mut skipped, mut examined) = (0, 0);
        while self.is_above_limit() && skipped < MAX_SKIPPED_PAGES {
            if examined >= EVICTIONS_PER_CALL && self.used_bytes.get() <= before {
                break;
            }
            examined += 1;
            match self.evict_next() {
                Some(EvictionOutcome::Released) => {}
                Some(EvictionOutcome::Unwritten) => skipped += 1,
                None => return,
            }
        }
        self.prune_released();
    }

    /// Evicts the oldest page. If it cannot be evicted yet, it moves to the back of the queue.
    fn evict_next(&self) -> Option<EvictionOutcome> {
        let (tail, number) = self.eviction_order.borrow_mut().pop_front()?;
        let Some(alive) = tail.upgrade() else {
            return Some(EvictionOutcome::Released);
        };
        let mut alive = alive.borrow_mut();
        let first = alive.pages.front().map(|first| first.number);
        let Some(first) = first.filter(|first| *first <= number) else {
            return Some(EvictionOutcome::Released);
        };
        let mut eviction_order = self.eviction_order.borrow_mut();
        if !alive.evict_first() {
            eviction_order.push_back((tail, number));
            return Some(EvictionOutcome::Unwritten);
        }
        if first < number {
            // An older page, whose entry had been requeued, was evicted instead. This entry's page
            // remains.
            eviction_order.push_front((tail, number));
        }
        Some(EvictionOutcome::Released)
    }

    /// Drops the leading entries whose pages were already released by other means.
    fn prune_released(&self) {
        let mut eviction_order = self.eviction_order.borrow_mut();
        let is_released = |(tail, number): &Entry<D>| {
            tail.upgrade().is_none_or(|tail| {
                let tail = tail.borrow();
                tail.pages
                    .front()
                    .is_none_or(|first| first.number > *number)
            })
        };
        while eviction_order.front().is_some_and(is_released) {
            eviction_order.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::BLOCK_LEN;
    use crate::disk::memory::MemoryDisk;
    use std::ops::Range;

    type Pool = TailPool<MemoryDisk>;

    fn pool(blocks: usize) -> Pool {
        TailPool::new(blocks * BLOCK_LEN, Rc::default(), Rc::default())
    }

    /// Pushes pages of one record and one block each, each retaining `memory` bytes.
    fn push(pool: &Pool, tail: &Rc<RefCell<Tail<MemoryDisk>>>, bases: Range<u64>, memory: usize) {
        let disk = MemoryDisk::new(1);
        for base in bases {
            let page = disk.freeze(disk.buffer(BLOCK_LEN), BLOCK_LEN);
            let (base, next, range) = (Offset(base), Offset(base + 1), 0..BLOCK_LEN);
            pool.push(tail, TailPage::new(page, memory, Run { range, base, next }));
        }
    }

    fn cached_offsets(tail: &Rc<RefCell<Tail<MemoryDisk>>>) -> Vec<u64> {
        let tail = tail.borrow();
        (0..200)
            .filter(|&at| tail.find(Offset(at)).is_some())
            .collect()
    }

    #[test]
    fn pages_count_retained_bytes_not_visible_bytes() {
        let pool = pool(10);
        let tail = pool.tail(Offset(0));
        for base in 0..5 {
            push(&pool, &tail, base..base + 1, 4 * BLOCK_LEN);
            tail.borrow_mut().mark_written(Offset(base + 1));
        }
        assert_eq!(pool.bytes(), 8 * BLOCK_LEN);
        assert_eq!(cached_offsets(&tail), [3, 4]);
        drop(tail);
        assert_eq!(pool.bytes(), 0);
    }

    #[test]
    fn a_lowered_limit_evicts_the_oldest_written_pages() {
        let pool = pool(200);
        let (written, waiting) = (pool.tail(Offset(200)), pool.tail(Offset(0)));
        push(&pool, &waiting, 0..40, BLOCK_LEN);
        push(&pool, &written, 0..100, BLOCK_LEN);
        pool.set_limit(50 * BLOCK_LEN);
        let rounds = (0..100).take_while(|_| pool.trim()).count();
        assert!(rounds > 1, "trimming is incremental");
        assert_eq!(
            cached_offsets(&waiting).len(),
            40,
            "these are the only copies"
        );
        assert_eq!(cached_offsets(&written), (90..100).collect::<Vec<_>>());
        pool.set_limit(0);
        while pool.trim() {}
        assert_eq!(pool.bytes(), 40 * BLOCK_LEN);
        waiting.borrow_mut().mark_written(Offset(40));
        while pool.trim() {}
        assert_eq!(pool.bytes(), 0);
    }

    #[test]
    fn memory_pressure_is_signalled_once_until_rearmed() {
        let (memory_pressure, notifications) =
            (Rc::<MemoryPressureSignal>::default(), Rc::new(Cell::new(0)));
        let counter = Rc::clone(&notifications);
        memory_pressure.set_callback(Rc::new(move || counter.set(counter.get() + 1)));
        let pool = TailPool::new(10 * BLOCK_LEN, Rc::default(), Rc::clone(&memory_pressure));
        let tail = pool.tail(Offset(200));
        push(&pool, &tail, 0..10, BLOCK_LEN);
        assert_eq!(notifications.get(), 0);
        push(&pool, &tail, 10..20, BLOCK_LEN);
        assert_eq!(notifications.get(), 1);
        pool.set_limit(20 * BLOCK_LEN);
        memory_pressure.rearm();
        push(&pool, &tail, 20..30, BLOCK_LEN);
        assert_eq!((notifications.get(), pool.is_grown()), (1, true));
        push(&pool, &tail, 30..31, BLOCK_LEN);
        assert_eq!(notifications.get(), 2);
    }
}
