//! A shard's read cache: an LRU cache of validated blocks, limited by size in bytes. Concurrent
//! readers of a block share one load.
//!
//! A *stretch* is the result of one read: one or more consecutive blocks. It is cached and evicted
//! as a whole, so the accounted bytes match the memory held.
//!
//! Read-ahead data that has not been requested yet has a separate limit; see
//! [`Cache::reserve_ahead`]. So does data that only one reader has read to the end: a small amount
//! is kept for a second reader close behind. A consumer of old data therefore does not evict shared
//! data, and does not cycle through the whole cache's memory, which would miss the CPU caches.

use crate::disk::Disk;
use crate::files::SegmentKey;
use crate::frames::Run;
use crate::lru::Lru;
use crate::memory_pressure::MemoryPressureSignal;
use crate::position::Position;
use crate::scanned::ScannedPart;
use crate::watch::Watch;
use millrace_model::Offset;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::{Rc, Weak};

/// Unrequested read-ahead data may use the cache size divided by this. The rest is for shared data
/// and for reads that a client is waiting on.
const READ_AHEAD_DIVISOR: usize = 2;

/// A block that a read does not finish is cached only below the cache size divided by this.
const UNFINISHED_DIVISOR: usize = 4;

/// For each byte that was read ahead in vain, read-ahead pauses until readers have read this many.
/// That bounds the waste when the cache cannot keep the data until its readers return.
const PAUSE_PER_WASTED_BYTE: usize = 10;

/// Remote data leaves the cache size divided by this to local blocks.
const LOCAL_DIVISOR: usize = 4;

/// The number of stretches evicted per call after the limit has been lowered.
const EVICTIONS_PER_CALL: usize = 32;

/// A block of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlockKey {
    pub(crate) segment: SegmentKey,
    pub(crate) number: usize,
}

/// Consecutive validated blocks.
pub(crate) struct Stretch<D: Disk> {
    /// The first block.
    pub(crate) key: BlockKey,
    pub(crate) page: D::Page,
    /// Contiguous frames, with write headers between the runs.
    pub(crate) runs: Vec<Run>,
    /// The number of whole blocks.
    pub(crate) blocks: usize,
    /// The position of the page in the file.
    pub(crate) start: Position,
    /// The position after the last frame. Needed because the last block of the active segment
    /// grows.
    pub(crate) end: Position,
    /// The size of the frame after the last one, if its header was read.
    pub(crate) next_frame_len: Option<usize>,
    /// The read-ahead reservation, which [`Cache::record_use`] releases.
    pub(crate) reservation: Cell<Option<ReadAheadReservation>>,
    /// The number of times the stretch was read to its end.
    pub(crate) passes: Cell<u64>,
}

impl<D: Disk> Stretch<D> {
    /// The run that holds `offset`.
    pub(crate) fn find(&self, offset: Offset) -> Option<&Run> {
        let at = self.runs.partition_point(|run| run.next <= offset);
        self.runs.get(at).filter(|run| run.base <= offset)
    }

    /// Whether `offset` is after the last record.
    pub(crate) fn ends_at(&self, offset: Offset) -> bool {
        self.runs.last().is_none_or(|run| run.next <= offset)
    }
}

/// A reservation for read-ahead bytes that have not been requested yet. Dropping it counts them as
/// wasted.
#[derive(Debug)]
pub(crate) struct ReadAheadReservation {
    total: Rc<Cell<usize>>,
    pause: Rc<Cell<usize>>,
    bytes: usize,
}

impl ReadAheadReservation {
    /// Releases the bytes because a reader has requested them.
    fn release(mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.total.update(|it| it - bytes);
    }
}

impl Drop for ReadAheadReservation {
    fn drop(&mut self) {
        self.total.update(|it| it - self.bytes);
        self.pause
            .update(|it| it + self.bytes * PAUSE_PER_WASTED_BYTE);
    }
}

/// A shard's cache of validated blocks.
pub(crate) struct Cache<D: Disk> {
    stretches: RefCell<Lru<BlockKey, Rc<Stretch<D>>>>,
    loading: RefCell<BTreeMap<BlockKey, Rc<Watch>>>,
    read_ahead_bytes: Rc<Cell<usize>>,
    /// The bytes that readers must read before read-ahead resumes.
    read_ahead_pause: Rc<Cell<usize>>,
    scanned: RefCell<ScannedStretches<D>>,
    memory_pressure: Rc<MemoryPressureSignal>,
    limit: Cell<usize>,
    /// The bytes that remote data uses.
    remote_bytes: Cell<usize>,
    /// The initial limit.
    initial_limit: usize,
    /// Bytes held beyond the initial limit.
    excess_bytes: Rc<Cell<usize>>,
}

/// Stretches in the order in which they were first read to the end. Some may since have been
/// evicted or read again.
struct ScannedStretches<D: Disk> {
    stretches: VecDeque<(Weak<Stretch<D>>, usize)>,
    bytes: usize,
    part: ScannedPart,
}

/// Whether the caller must load the blocks or wait for another task's load.
pub(crate) enum LoadOrWait<D: Disk> {
    Load(LoadClaim<D>),
    Wait(crate::watch::Changed),
}

impl<D: Disk> Cache<D> {
    pub(crate) fn new(limit: usize, memory_pressure: Rc<MemoryPressureSignal>) -> Self {
        Self {
            stretches: RefCell::new(Lru::new(limit as u64)),
            loading: RefCell::default(),
            read_ahead_bytes: Rc::default(),
            read_ahead_pause: Rc::default(),
            scanned: RefCell::new(ScannedStretches {
                stretches: VecDeque::new(),
                bytes: 0,
                part: ScannedPart::for_limit(limit),
            }),
            memory_pressure,
            limit: Cell::new(limit),
            remote_bytes: Cell::new(0),
            initial_limit: limit,
            excess_bytes: Rc::default(),
        }
    }

    /// Returns the counter of bytes held beyond the initial limit. That memory is unavailable for
    /// other uses.
    pub(crate) fn above_initial_limit(&self) -> Rc<Cell<usize>> {
        Rc::clone(&self.excess_bytes)
    }

    /// Modifies the cached stretches and updates `excess_bytes`.
    fn update<T>(&self, change: impl FnOnce(&mut Lru<BlockKey, Rc<Stretch<D>>>) -> T) -> T {
        let mut stretches = self.stretches.borrow_mut();
        let changed = change(&mut stretches);
        let bytes = usize::try_from(stretches.weight()).expect("the data fits in memory");
        self.excess_bytes
            .set((bytes + self.remote_bytes.get()).saturating_sub(self.initial_limit));
        changed
    }

    /// Sets the size limit in bytes. Any excess is evicted by later insertions and by
    /// [`Cache::trim`].
    pub(crate) fn set_limit(&self, limit: usize) {
        self.limit.set(limit);
        self.stretches
            .borrow_mut()
            .set_limit(self.local_limit() as u64);
        self.scanned.borrow_mut().part.set_limit(limit);
    }

    /// Returns the bytes that remote data may use.
    pub(crate) fn remote_limit(&self) -> usize {
        self.limit.get() - self.limit.get() / LOCAL_DIVISOR
    }

    /// Sets the bytes that remote data uses.
    pub(crate) fn set_remote_bytes(&self, bytes: usize) {
        self.remote_bytes.set(bytes);
        self.stretches
            .borrow_mut()
            .set_limit(self.local_limit() as u64);
        self.trim();
    }

    pub(crate) fn request_growth(&self) {
        self.memory_pressure.notify();
    }

    fn local_limit(&self) -> usize {
        self.limit.get() - self.remote_bytes.get().min(self.remote_limit())
    }

    /// Evicts some stretches that exceed the limit. Returns whether more may need to be evicted.
    pub(crate) fn trim(&self) -> bool {
        self.update(|stretches| (0..EVICTIONS_PER_CALL).all(|_| stretches.trim()))
    }

    /// Returns a stretch that holds the block up to `end`.
    pub(crate) fn find(&self, key: BlockKey, end: Position) -> Option<Rc<Stretch<D>>> {
        let first = self.key_of(key, end)?;
        self.stretches.borrow_mut().find(&first)
    }

    /// Records that a reader with a limit of `max_bytes` has read a stretch up to `next`. With a
    /// small limit it needs the stretch for many more reads, so the reservation lasts until then.
    pub(crate) fn record_use(&self, stretch: &Rc<Stretch<D>>, next: Offset, max_bytes: usize) {
        let is_fully_read = stretch.ends_at(next);
        if (is_fully_read || max_bytes >= stretch.page.as_ref().len() / 2)
            && let Some(reservation) = stretch.reservation.take()
        {
            reservation.release();
        }
        if is_fully_read {
            self.record_pass(stretch);
        }
    }

    /// Returns whether a block that is read only in part can stay until its reader returns.
    pub(crate) fn has_room_for_unfinished(&self, block_len: usize) -> bool {
        let loading = (self.loading.borrow().len() + 1) * block_len;
        self.bytes() + loading as u64 <= (self.local_limit() / UNFINISHED_DIVISOR) as u64
    }

    /// Counts bytes that a reader has read towards the end of a pause of read-ahead.
    pub(crate) fn count_read(&self, bytes: usize) {
        self.read_ahead_pause.update(|it| it.saturating_sub(bytes));
    }

    /// Whether the block is cached up to `end` or is being loaded. Does not affect the LRU order.
    pub(crate) fn is_cached_or_loading(&self, key: BlockKey, end: Position) -> bool {
        self.loading.borrow().contains_key(&key) || self.key_of(key, end).is_some()
    }

    /// Returns the key of the stretch that holds the block up to `end`.
    fn key_of(&self, key: BlockKey, end: Position) -> Option<BlockKey> {
        let stretches = self.stretches.borrow();
        let (first, stretch) = stretches.floor(&key)?;
        let has_block = first.segment == key.segment && key.number - first.number < stretch.blocks;
        (has_block && stretch.end >= end).then_some(first)
    }

    /// Claims the load of the blocks from `first` to `end`, or waits if `first` is already being
    /// loaded. None of the following blocks may be cached or loading.
    pub(crate) fn load_or_wait(self: &Rc<Self>, first: BlockKey, end: usize) -> LoadOrWait<D> {
        let mut loading = self.loading.borrow_mut();
        if let Some(watch) = loading.get(&first) {
            return LoadOrWait::Wait(watch.changed());
        }
        let watch = Rc::<Watch>::default();
        let numbers = first.number..end;
        for number in numbers.clone() {
            loading.insert(BlockKey { number, ..first }, Rc::clone(&watch));
        }
        LoadOrWait::Load(LoadClaim {
            cache: Rc::clone(self),
            first,
            numbers,
            watch,
        })
    }

    /// Reserves `bytes` for read-ahead. Returns `None` if too much read-ahead data is still
    /// unrequested, because more would evict that data before it is used, or if read-ahead is paused.
    pub(crate) fn reserve_ahead(&self, bytes: usize) -> Option<ReadAheadReservation> {
        let total = self.read_ahead_bytes.get() + bytes;
        (total <= self.local_limit() / READ_AHEAD_DIVISOR && self.read_ahead_pause.get() == 0).then(
            || {
                self.read_ahead_bytes.set(total);
                let (total, pause) = (
                    Rc::clone(&self.read_ahead_bytes),
                    Rc::clone(&self.read_ahead_pause),
                );
                ReadAheadReservation {
                    total,
                    pause,
                    bytes,
                }
            },
        )
    }

    /// Records that a reader has reached the end of a stretch.
    fn record_pass(&self, stretch: &Rc<Stretch<D>>) {
        stretch.passes.set(stretch.passes.get() + 1);
        if stretch.passes.get() > 1 {
            return;
        }
        let bytes = stretch.page.as_ref().len();
        self.count_read(bytes);
        let mut scanned = self.scanned.borrow_mut();
        scanned.stretches.push_back((Rc::downgrade(stretch), bytes));
        scanned.bytes += bytes;
        while scanned.bytes > scanned.part.bytes() {
            let oldest = scanned.stretches.pop_front();
            let (oldest, bytes) = oldest.expect("the byte count is the sum of the cached ranges");
            scanned.bytes -= bytes;
            if let Some(oldest) = oldest.upgrade().filter(|oldest| oldest.passes.get() == 1) {
                self.update(|stretches| stretches.remove(&oldest.key));
                scanned.part.record_eviction(oldest.key, oldest.blocks);
            }
        }
    }

    /// Evicts the blocks of one segment.
    pub(crate) fn evict_segment(&self, segment: SegmentKey) {
        self.evict(segment, segment);
    }

    /// Evicts the blocks of a log.
    pub(crate) fn evict_log(&self, log: u64) {
        let (first, last) = SegmentKey::all_of(log).into_inner();
        self.evict(first, last);
    }

    fn evict(&self, first: SegmentKey, last: SegmentKey) {
        let first = BlockKey {
            segment: first,
            number: 0,
        };
        let last = BlockKey {
            segment: last,
            number: usize::MAX,
        };
        self.update(|stretches| stretches.remove_range(first..=last));
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.stretches.borrow().weight()
    }
}

/// An exclusive claim to load some blocks. If it is dropped before completion, the next waiter
/// loads them.
pub(crate) struct LoadClaim<D: Disk> {
    cache: Rc<Cache<D>>,
    first: BlockKey,
    numbers: Range<usize>,
    watch: Rc<Watch>,
}

impl<D: Disk> LoadClaim<D> {
    pub(crate) fn complete(self, stretch: Rc<Stretch<D>>) {
        let bytes = stretch.page.as_ref().len();
        if self
            .cache
            .scanned
            .borrow_mut()
            .part
            .record_load(self.first, bytes)
        {
            self.cache.memory_pressure.notify();
        }
        let first = self.first;
        self.cache
            .update(|stretches| stretches.insert(first, stretch, bytes as u64));
    }
}

impl<D: Disk> Drop for LoadClaim<D> {
    fn drop(&mut self) {
        let mut loading = self.cache.loading.borrow_mut();
        for number in self.numbers.clone() {
            loading.remove(&BlockKey {
                number,
                ..self.first
            });
        }
        drop(loading);
        self.watch.notify();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::BLOCK_LEN;
    use crate::disk::memory::MemoryDisk;

    /// Enough for 64 stretches of one device block.
    const LIMIT: usize = 64 * BLOCK_LEN;

    fn cache() -> Rc<Cache<MemoryDisk>> {
        Rc::new(Cache::new(LIMIT, Rc::default()))
    }

    fn key(number: usize) -> BlockKey {
        let segment = *SegmentKey::all_of(1).start();
        BlockKey { segment, number }
    }

    /// Loads cache blocks that are each one device block long.
    fn load(cache: &Rc<Cache<MemoryDisk>>, numbers: Range<usize>) -> Rc<Stretch<MemoryDisk>> {
        let LoadOrWait::Load(loading) = cache.load_or_wait(key(numbers.start), numbers.end) else {
            panic!("no other load is in progress")
        };
        let disk = MemoryDisk::new(1);
        let len = numbers.len() * BLOCK_LEN;
        let stretch = Rc::new(Stretch {
            key: key(numbers.start),
            page: disk.freeze(disk.buffer(len), len),
            runs: Vec::new(),
            blocks: numbers.len(),
            start: Position::ZERO,
            end: end_of(numbers.end - 1),
            next_frame_len: None,
            reservation: Cell::default(),
            passes: Cell::default(),
        });
        loading.complete(Rc::clone(&stretch));
        stretch
    }

    fn end_of(number: usize) -> Position {
        Position::ZERO.plus((number + 1) * BLOCK_LEN)
    }

    fn is_present(cache: &Cache<MemoryDisk>, number: usize) -> bool {
        cache.find(key(number), end_of(number)).is_some()
    }

    #[test]
    fn a_block_is_found_by_its_range() {
        let cache = cache();
        load(&cache, 2..5);
        load(&cache, 7..8);
        let cached: Vec<usize> = (0..10).filter(|&n| is_present(&cache, n)).collect();
        assert_eq!(cached, [2, 3, 4, 7]);
        assert!(
            cache.find(key(7), end_of(8)).is_none(),
            "the cached range is too short"
        );
        let mut other = key(3);
        other.segment.log = 2;
        assert!(cache.find(other, end_of(3)).is_none());
    }

    #[test]
    fn loading_a_range_loads_each_of_its_blocks() {
        let cache = cache();
        let loading = cache.load_or_wait(key(0), 3);
        assert!(cache.is_cached_or_loading(key(2), end_of(2)));
        assert!(matches!(cache.load_or_wait(key(1), 2), LoadOrWait::Wait(_)));
        drop(loading);
        assert!(!cache.is_cached_or_loading(key(2), end_of(2)));
        assert!(matches!(cache.load_or_wait(key(1), 2), LoadOrWait::Load(_)));
    }

    #[test]
    fn blocks_read_once_are_evicted_early() {
        let cache = cache();
        let shared = load(&cache, 0..1);
        cache.record_pass(&shared);
        cache.record_pass(&shared);
        for number in 1..60 {
            cache.record_pass(&load(&cache, number..number + 1));
        }
        let cached: Vec<usize> = (0..60).filter(|&n| is_present(&cache, n)).collect();
        assert_eq!(cached, [0, 52, 53, 54, 55, 56, 57, 58, 59]);
        assert_eq!(cache.bytes(), 9 * BLOCK_LEN as u64);
    }

    #[test]
    fn read_ahead_is_limited_until_it_is_requested_or_evicted() {
        let cache = cache();
        let half = cache.reserve_ahead(LIMIT / 2);
        assert!(half.is_some() && cache.reserve_ahead(1).is_none());
        let stretch = load(&cache, 0..1);
        stretch.reservation.set(half);
        assert!(cache.reserve_ahead(1).is_none());
        cache.record_use(&stretch, Offset::ZERO, BLOCK_LEN);
        let second = cache.reserve_ahead(LIMIT / 2);
        let stretch = load(&cache, 1..2);
        stretch.reservation.set(second);
        drop(stretch);
        cache.evict_log(1);
        assert_eq!(cache.read_ahead_bytes.get(), 0);
    }

    #[test]
    fn evicted_read_ahead_pauses_read_ahead() {
        let cache = cache();
        load(&cache, 0..1)
            .reservation
            .set(cache.reserve_ahead(BLOCK_LEN));
        load(&cache, 1..65);
        for number in 100..100 + PAUSE_PER_WASTED_BYTE {
            assert!(cache.reserve_ahead(1).is_none());
            cache.record_pass(&load(&cache, number..number + 1));
        }
        assert!(cache.reserve_ahead(1).is_some());
    }
}
