//! Asks the processor to load memory before it is used.
//!
//! With keyed records, consecutive batches belong to different partitions, whose state is rarely in
//! the cache. Misses that are requested together overlap, whereas those of ordinary code add up.

/// Starts loading all of `value`. Does nothing on processors other than x86-64.
#[inline]
pub fn prefetch<T>(value: &T) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};

        const CACHE_LINE: usize = 64;
        let start = std::ptr::from_ref(value).cast::<i8>();
        let last = size_of::<T>().saturating_sub(1);
        for offset in (0..last).step_by(CACHE_LINE).chain([last]) {
            // SAFETY: x86-64 always has SSE, and a prefetch neither faults nor changes anything.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(start.wrapping_add(offset)) };
        }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = value;
}
