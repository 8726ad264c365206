//! An allocator that counts the allocations of each thread.
//!
//! The counters stay at zero unless the test binary installs [`CountingAllocator`] as its
//! `#[global_allocator]`.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static ALLOCATED_BYTES: Cell<usize> = const { Cell::new(0) };
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
    static LIVE_ALLOCATIONS: Cell<isize> = const { Cell::new(0) };
}

/// The system allocator, with counters.
pub struct CountingAllocator;

// SAFETY: every call is forwarded unchanged to the system allocator. The counters are thread-local
// cells, which do not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED_BYTES.set(ALLOCATED_BYTES.get() + layout.size());
        LIVE_BYTES.set(LIVE_BYTES.get() + layout.size().cast_signed());
        LIVE_ALLOCATIONS.set(LIVE_ALLOCATIONS.get() + 1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE_BYTES.set(LIVE_BYTES.get() - layout.size().cast_signed());
        LIVE_ALLOCATIONS.set(LIVE_ALLOCATIONS.get() - 1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Returns the total bytes that this thread has allocated.
pub fn allocated_bytes() -> usize {
    ALLOCATED_BYTES.get()
}

/// Returns the bytes that this thread has allocated, minus those that it has freed.
pub fn live_bytes() -> isize {
    LIVE_BYTES.get()
}

/// Returns the number of allocations by this thread, minus its deallocations.
pub fn live_allocations() -> isize {
    LIVE_ALLOCATIONS.get()
}
