//! The global allocator of the broker binary. Device I/O buffers come from pooled chunks, and all
//! other allocations from the system allocator.
//!
//! The system allocator maps and unmaps each large page-aligned buffer. For log pages, that costs a
//! page fault and a zero fill for every 4 KiB about to be overwritten, and as many pages to pin for
//! each transfer. It takes small aligned buffers from the end of the thread's heap, which costs a
//! system call and a fault each time for as long as the tail pages are retained.
//!
//! Instead, each thread owns *chunks* and allocates runs of units from them, lowest address first.
//! Large buffers use huge-page chunks. Buffers of a few blocks, which hold single records, use
//! smaller chunks. A shard's buffers are freed on the thread that allocated them. Completely free
//! chunks are returned to the system, except for a few ([`MAX_RETAINED`]), so a thread's memory
//! follows its usage. The budgets of the append buffers, the tail pages and the read cache bound
//! that usage.
//!
//! A new huge page is expensive: the kernel zeroes it, and under a hypervisor the host may have to
//! back it first, which takes ten times as long and stalls the shard for milliseconds. Small
//! buffers are latency-sensitive and therefore use normal pages, faulted in as they are written. A
//! thread that will soon need many large buffers can receive chunks prefaulted by another thread
//! ([`PrefaultedChunk`], [`add_prefaulted`]).

mod occupancy;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::ptr;

use occupancy::{Occupancy, UNITS};

/// The alignment of device I/O buffers. Almost no other allocation uses it.
const ALIGN: usize = 4096;

/// Minimum size of a large buffer. From this size on, pinning 4 KiB pages individually would
/// dominate the cost of a transfer.
const MIN_LARGE_LEN: usize = 64 << 10;

/// The bounds of the free chunks of each class that a thread retains. Between them it retains as many
/// as it uses, because append buffers and read-ahead are freed and needed again in bursts.
const MIN_RETAINED: usize = 4;
const MAX_RETAINED: usize = 16;

/// The size class of a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// A few blocks.
    Small,
    /// At least `MIN_LARGE_LEN` bytes.
    Large,
}

impl Class {
    /// Returns the allocation granularity.
    const fn unit(self) -> usize {
        match self {
            Self::Small => ALIGN,
            Self::Large => 16 << 10,
        }
    }

    /// Returns the chunk size. A large chunk is one huge page.
    const fn chunk(self) -> usize {
        self.unit() * UNITS
    }

    fn with<T>(self, action: impl FnOnce(&mut Chunks) -> T) -> T {
        let chunks = match self {
            Self::Small => &SMALL,
            Self::Large => &LARGE,
        };
        chunks.with(|chunks| action(&mut chunks.borrow_mut()))
    }

    // Not inlined, so that all other allocations go to the system without a stack frame.
    #[inline(never)]
    fn allocate(self, count: u32) -> *mut u8 {
        self.with(|chunks| chunks.allocate(count))
    }

    #[inline(never)]
    fn deallocate(self, buffer: *mut u8, count: u32) {
        self.with(|chunks| chunks.deallocate(buffer, count));
    }
}

/// A global allocator that serves device I/O buffers from per-thread chunks.
#[derive(Clone, Copy, Debug)]
pub struct DeviceMemory;

/// A thread's chunks of one size class.
struct Chunks {
    class: Class,
    occupancy: Occupancy,
    /// Number of prefaulted chunks not used yet. They are retained in addition to the usual free
    /// chunks.
    prefaulted: usize,
}

thread_local! {
    // Never dropped, because buffers may be freed until the thread exits.
    static SMALL: ManuallyDrop<RefCell<Chunks>> = const { Chunks::empty(Class::Small) };
    static LARGE: ManuallyDrop<RefCell<Chunks>> = const { Chunks::empty(Class::Large) };
}

/// Returns the size class and unit count for a device I/O buffer, or `None` for other layouts.
#[inline]
fn units(layout: Layout) -> Option<(Class, u32)> {
    let size = layout.size();
    let class = match size < MIN_LARGE_LEN {
        true => Class::Small,
        false => Class::Large,
    };
    let is_pooled = layout.align() == ALIGN && (ALIGN..=Class::Large.chunk()).contains(&size);
    let units = || u32::try_from(size.div_ceil(class.unit()));
    is_pooled.then(|| (class, units().expect("a chunk has about a hundred units")))
}

impl Chunks {
    const fn empty(class: Class) -> ManuallyDrop<RefCell<Self>> {
        ManuallyDrop::new(RefCell::new(Self {
            class,
            occupancy: Occupancy::new(),
            prefaulted: 0,
        }))
    }

    fn allocate(&mut self, count: u32) -> *mut u8 {
        let free = self.occupancy.free();
        let (chunk, at) = match self.occupancy.allocate(count) {
            Some(run) => run,
            // The buffer is outside of this thread's chunks, so `deallocate` unmaps it.
            None if millrace_runtime::uring::is_creating_executor() => {
                return map(count as usize * self.class.unit(), libc::MADV_NOHUGEPAGE);
            }
            None => {
                let chunk = map_chunk(self.class);
                if chunk.is_null() {
                    return chunk;
                }
                self.occupancy.add(chunk.expose_provenance());
                let allocated = self.occupancy.allocate(count);
                allocated.expect("no run is longer than a chunk")
            }
        };
        if self.occupancy.free() < free {
            self.prefaulted = self.prefaulted.saturating_sub(1);
        }
        ptr::with_exposed_provenance_mut(chunk + at as usize * self.class.unit())
    }

    fn deallocate(&mut self, buffer: *mut u8, count: u32) {
        let address = buffer.expose_provenance();
        let (unit, len) = (self.class.unit(), self.class.chunk());
        let at = u32::try_from(address % len / unit).expect("a chunk has about a hundred units");
        if self
            .occupancy
            .deallocate(address & !(len - 1), at, count)
            .is_none()
        {
            // The buffer has its own mapping, or belongs to another thread, whose bitmap keeps it
            // marked as used. Unmap its pages to release the memory.
            return unmap(buffer, count as usize * unit);
        }
        self.unmap_free();
    }

    /// Returns free chunks to the system, except for the retained ones.
    fn unmap_free(&mut self) {
        let used = self.occupancy.chunks() - self.occupancy.free();
        while self.occupancy.free() > used.clamp(MIN_RETAINED, MAX_RETAINED) + self.prefaulted {
            let chunk = self.occupancy.remove_free().expect("a free buffer exists");
            unmap(ptr::with_exposed_provenance_mut(chunk), self.class.chunk());
        }
    }
}

/// A prefaulted chunk, backed by a huge page if possible, that can be written without page faults.
/// Dropping it returns it to the system.
#[derive(Debug)]
pub struct PrefaultedChunk(usize);

impl PrefaultedChunk {
    /// The chunk size in bytes.
    pub const LEN: usize = Class::Large.chunk();

    /// Maps a chunk and blocks until all its pages are faulted in. Returns `None` if the system is
    /// out of memory.
    #[must_use]
    pub fn new() -> Option<Self> {
        let chunk = map_chunk(Class::Large);
        if chunk.is_null() {
            return None;
        }
        for page in (0..Self::LEN).step_by(ALIGN) {
            // Touch each page separately: one call for the whole chunk would block other threads'
            // mappings while it runs.
            // SAFETY: the offset is within the mapping, which this function owns exclusively.
            unsafe { ptr::write_volatile(chunk.add(page), 0) };
        }
        Some(Self(chunk.expose_provenance()))
    }
}

impl Drop for PrefaultedChunk {
    fn drop(&mut self) {
        unmap(ptr::with_exposed_provenance_mut(self.0), Self::LEN);
    }
}

/// Adds prefaulted chunks to this thread's pool.
pub fn add_prefaulted(chunks: Vec<PrefaultedChunk>) {
    Class::Large.with(|pool| {
        for chunk in chunks {
            pool.occupancy.add(ManuallyDrop::new(chunk).0);
            pool.prefaulted += 1;
        }
    });
}

/// Stops retaining this thread's prefaulted chunks. Free chunks beyond the usual few are returned
/// to the system.
pub fn release_prefaulted() {
    Class::Large.with(|pool| {
        pool.prefaulted = 0;
        pool.unmap_free();
    });
}

/// Returns whether this thread will soon need new large chunks. Always `false` if the program uses
/// another allocator.
#[must_use]
pub fn needs_chunks() -> bool {
    Class::Large.with(|pool| pool.occupancy.chunks() > 0 && pool.occupancy.free() <= MIN_RETAINED)
}

/// Maps a zeroed, aligned chunk. Returns null if the system is out of memory.
fn map_chunk(class: Class) -> *mut u8 {
    let advice = match class {
        // Adjacent chunks merge into one mapping, which the kernel might otherwise back with huge
        // pages.
        Class::Small => libc::MADV_NOHUGEPAGE,
        Class::Large => libc::MADV_HUGEPAGE,
    };
    map(class.chunk(), advice)
}

/// Maps `len` zeroed bytes, aligned to at least `len`. Returns null if the system is out of memory.
fn map(len: usize, advice: libc::c_int) -> *mut u8 {
    let align = len.next_power_of_two();
    // SAFETY: this creates a new anonymous mapping at an address chosen by the kernel.
    let mapped = unsafe {
        libc::mmap(
            ptr::null_mut(),
            len + align,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
            -1,
            0,
        )
    };
    if mapped == libc::MAP_FAILED {
        return ptr::null_mut();
    }
    let mapped = mapped.cast::<u8>();
    let before = mapped.align_offset(align);
    let start = mapped.wrapping_add(before);
    unmap(mapped, before);
    unmap(start.wrapping_add(len), align - before);
    // SAFETY: this function owns the mapping. If the advice fails, only performance suffers.
    unsafe { libc::madvise(start.cast(), len, advice) };
    start
}

/// Returns unused pages to the system.
fn unmap(from: *mut u8, len: usize) {
    if len > 0 {
        // SAFETY: the caller owns the pages. On failure they stay mapped, which is harmless.
        unsafe { libc::munmap(from.cast(), len) };
    }
}

// SAFETY: `allocate` returns memory with at least the layout's size and alignment, which is exclusive
// until it is freed with the same layout. The layout selects the same allocator for both calls.
// Nothing here unwinds: the occupancy map allocates from `System`, because it never requests block
// alignment.
unsafe impl GlobalAlloc for DeviceMemory {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match units(layout) {
            Some((class, count)) => class.allocate(count),
            // SAFETY: the caller upholds the contract of `alloc`.
            None => unsafe { System.alloc(layout) },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, buffer: *mut u8, layout: Layout) {
        match units(layout) {
            Some((class, count)) => class.deallocate(buffer, count),
            // SAFETY: the caller upholds the contract of `dealloc`, and the buffer came from
            // `System`.
            None => unsafe { System.dealloc(buffer, layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if units(layout).is_none() {
            // SAFETY: the caller upholds the contract of `alloc_zeroed`.
            return unsafe { System.alloc_zeroed(layout) };
        }
        // SAFETY: the caller upholds the contract of `alloc_zeroed`.
        let buffer = unsafe { self.alloc(layout) };
        if !buffer.is_null() {
            // SAFETY: the buffer was just allocated with the layout's size.
            unsafe { ptr::write_bytes(buffer, 0, layout.size()) };
        }
        buffer
    }

    unsafe fn realloc(&self, buffer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that `new_size` forms a valid layout with this alignment.
        let new = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        if units(layout).is_none() && units(new).is_none() {
            // SAFETY: the caller upholds the contract of `realloc`, and the buffer came from
            // `System`.
            return unsafe { System.realloc(buffer, layout, new_size) };
        }
        // SAFETY: the caller guarantees that the new layout is valid.
        let moved = unsafe { self.alloc(new) };
        if !moved.is_null() {
            // SAFETY: both buffers are at least this long, and they cannot overlap because one is
            // new.
            unsafe { ptr::copy_nonoverlapping(buffer, moved, layout.size().min(new_size)) };
            // SAFETY: the caller guarantees that `buffer` was allocated here with `layout`.
            unsafe { self.dealloc(buffer, layout) };
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    fn layout(size: usize) -> Layout {
        Layout::from_size_align(size, ALIGN).unwrap()
    }

    const UNIT: usize = Class::Large.unit();
    const CHUNK: usize = Class::Large.chunk();

    fn chunk_counts(class: Class) -> (usize, usize) {
        class.with(|chunks| (chunks.occupancy.chunks(), chunks.occupancy.free()))
    }

    #[test]
    fn only_device_aligned_layouts_use_the_allocator() {
        assert_eq!(units(layout(ALIGN - 1)), None);
        assert_eq!(units(layout(ALIGN)), Some((Class::Small, 1)));
        assert_eq!(units(layout(MIN_LARGE_LEN - 1)), Some((Class::Small, 16)));
        assert_eq!(units(layout(MIN_LARGE_LEN)), Some((Class::Large, 4)));
        assert_eq!(units(layout(MIN_LARGE_LEN + 1)), Some((Class::Large, 5)));
        assert_eq!(units(layout(CHUNK)), Some((Class::Large, 128)));
        assert_eq!(units(layout(CHUNK + 1)), None);
        assert_eq!(units(Layout::from_size_align(CHUNK, 64).unwrap()), None);
    }

    #[test]
    fn buffers_do_not_overlap_and_free_chunks_are_released() {
        allocate(Class::Large, 60, MIN_LARGE_LEN..=CHUNK / 2);
        allocate(Class::Small, 900, ALIGN..=MIN_LARGE_LEN - 1);
    }

    fn allocate(class: Class, max: usize, sizes: std::ops::RangeInclusive<usize>) {
        std::thread::spawn(move || {
            let mut random = fastrand::Rng::with_seed(3);
            let mut live: Vec<(*mut u8, Layout, u8)> = Vec::new();
            for step in 0..max as u32 * 13 {
                if live.len() < max && random.u8(..3) > 0 {
                    let layout = layout(random.usize(sizes.clone()));
                    // SAFETY: the layout is not empty.
                    let buffer = unsafe { DeviceMemory.alloc(layout) };
                    assert!(buffer.is_aligned_to_block());
                    let mark = step as u8;
                    // SAFETY: the buffer has the layout's size.
                    unsafe { ptr::write_bytes(buffer, mark, layout.size()) };
                    live.push((buffer, layout, mark));
                } else if !live.is_empty() {
                    check_and_free(live.swap_remove(random.usize(..live.len())));
                }
            }
            live.into_iter().for_each(check_and_free);
            assert_eq!(chunk_counts(class), (MIN_RETAINED, MIN_RETAINED));
        })
        .join()
        .unwrap();
    }

    fn check_and_free((buffer, layout, mark): (*mut u8, Layout, u8)) {
        // SAFETY: the buffer was filled and is live.
        let bytes = unsafe { std::slice::from_raw_parts(buffer, layout.size()) };
        assert!(bytes.iter().all(|&byte| byte == mark));
        // SAFETY: the buffer was allocated by `DeviceMemory` with this layout.
        unsafe { DeviceMemory.dealloc(buffer, layout) };
    }

    trait Block {
        fn is_aligned_to_block(&self) -> bool;
    }

    impl Block for *mut u8 {
        fn is_aligned_to_block(&self) -> bool {
            self.addr().is_multiple_of(ALIGN)
        }
    }

    #[test]
    fn a_busy_thread_retains_more_free_chunks() {
        std::thread::spawn(|| {
            // SAFETY: the layout is not empty.
            let allocate = |_| unsafe { DeviceMemory.alloc(layout(CHUNK)) };
            let mut buffers: Vec<_> = (0..60).map(allocate).collect();
            for (used, free) in [(50, 10), (30, MAX_RETAINED), (7, 7), (0, MIN_RETAINED)] {
                for buffer in buffers.drain(used..) {
                    // SAFETY: the buffer was allocated by `DeviceMemory` with this layout.
                    unsafe { DeviceMemory.dealloc(buffer, layout(CHUNK)) };
                }
                assert_eq!(chunk_counts(Class::Large), (used + free, free));
            }
        })
        .join()
        .unwrap();
    }

    #[test]
    fn growth_keeps_the_bytes_and_foreign_memory_is_unmapped() {
        // SAFETY: the layouts are not empty, and each buffer is used with its own layout.
        unsafe {
            let small = DeviceMemory.alloc_zeroed(layout(ALIGN));
            *small = 7;
            let large = DeviceMemory.realloc(small, layout(ALIGN), 5 * UNIT);
            assert_eq!((*large, *large.add(1)), (7, 0));
            let large = large.expose_provenance();
            std::thread::spawn(move || {
                let large = ptr::with_exposed_provenance_mut(large);
                DeviceMemory.dealloc(large, layout(5 * UNIT));
                assert_eq!(chunk_counts(Class::Large), (0, 0));
            })
            .join()
            .unwrap();
        }
    }

    #[test]
    fn prefaulted_chunks_are_used_first_and_released() {
        std::thread::spawn(|| {
            assert!(!needs_chunks(), "no buffer has been requested yet");
            // SAFETY: the layout is not empty.
            let first = unsafe { DeviceMemory.alloc(layout(CHUNK)) };
            assert!(needs_chunks());
            let ready =
                std::thread::spawn(|| (0..10).map_while(|_| PrefaultedChunk::new()).collect());
            add_prefaulted(ready.join().unwrap());
            assert_eq!(chunk_counts(Class::Large), (11, 10));
            assert!(!needs_chunks());
            let buffers: Vec<_> = (0..8)
                // SAFETY: as above.
                .map(|_| unsafe { DeviceMemory.alloc(layout(CHUNK)) })
                .collect();
            assert_eq!(chunk_counts(Class::Large), (11, 2));
            for buffer in buffers {
                // SAFETY: the buffer was allocated by `DeviceMemory` with this layout.
                unsafe { DeviceMemory.dealloc(buffer, layout(CHUNK)) };
            }
            assert_eq!(
                chunk_counts(Class::Large),
                (7, 6),
                "two spare chunks remain"
            );
            release_prefaulted();
            assert_eq!(chunk_counts(Class::Large), (5, 4));
            // SAFETY: as above.
            unsafe { DeviceMemory.dealloc(first, layout(CHUNK)) };
            drop(PrefaultedChunk::new());
        })
        .join()
        .unwrap();
    }
}
