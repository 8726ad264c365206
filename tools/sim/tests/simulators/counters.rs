//! Reports this program's allocations and large copies to the simulated runtime.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ffi::c_void;

use millrace_runtime::simulated::counts::{Cost, count, count_many};

/// Shorter copies are mostly moves of values, which an optimized build does not make.
const MIN_COPY_LEN: usize = 2048;

unsafe extern "C" {
    fn memmove(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void;
}

/// Replaces the C library's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, len: usize) -> *mut c_void {
    if len >= MIN_COPY_LEN {
        count_many(Cost::CopiedByte, len);
    }
    // SAFETY: the caller upholds the contract of `memcpy`, which includes that of `memmove`.
    unsafe { memmove(to, from, len) }
}

struct ReportingAllocator;

#[global_allocator]
static ALLOCATOR: ReportingAllocator = ReportingAllocator;

// SAFETY: every call is forwarded unchanged to the system allocator, and counting does not allocate.
unsafe impl GlobalAlloc for ReportingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(Cost::Allocation);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(Cost::Allocation);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(Cost::Allocation);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`.
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}
