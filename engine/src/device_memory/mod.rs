//! The allocator of the broker's binary: buffers for device I/O come from huge pages that are kept
//! and used again, everything else from the system's allocator.
//!
//! The system's allocator maps a large, page-aligned buffer anew and unmaps it when it is given
//! back. For the pages of a log that is a fault and a page of zeros for each 4 KiB that a device is
//! about to overwrite, and as many pages to pin for each transfer.
//!
//! A small one it takes from the end of a thread's heap, which grows by just that much, a system call and a fault
//! each time, as long as the pages of the tail are held.
//!
//! Here a thread holds *chunks*, and deals out runs of units of them, the lowest that fit: of huge pages for
//! large buffers, of smaller chunks for those of a few blocks, which single records are written from. A buffer is given back where it was taken: those of a shard never leave its
//! thread. When a chunk is free as a whole it goes back to the system, but for a few ([`Class::kept`]), so what a thread holds follows what it uses. What limits that are the budgets of
//! those who use it: the append buffers, the pages of the tail, the read cache.
//!
//! A new huge page is dear: the system fills it with zeros, and below a hypervisor the host may have to find it first, which
//! takes ten times as long: milliseconds in which the shard does nothing else. So small buffers, for which somebody waits who counts
//! microseconds, get their pages one by one as they are written to. A thread that is about to hold many more large ones can be given
//! chunks that another one has made ([`ReadyChunk`], [`stock`]).

mod occupancy;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::ptr;

use occupancy::{Occupancy, UNITS};

/// Buffers of device I/O are aligned to blocks of the device; hardly anything else is.
const ALIGN: usize = 4096;

/// From this length on a buffer is large: pinning its pages one by one for a transfer would cost more than the rest of its way.
const LARGE_FROM: usize = 64 << 10;

/// Buffers by their size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// Of a few blocks.
    Small,
    /// Of more.
    Large,
}

impl Class {
    /// Buffers are made of whole units.
    const fn unit(self) -> usize {
        match self {
            Self::Small => ALIGN,
            Self::Large => 16 << 10,
        }
    }

    /// A chunk's length. A large one is a huge page.
    const fn chunk(self) -> usize {
        self.unit() * UNITS
    }

    /// Free chunks that a thread keeps for the next buffers: large ones as many as one reader of large responses
    /// takes ahead, and gives back when it is done; of small ones as many bytes as of one large.
    const fn kept(self) -> usize {
        4
    }

    fn with<T>(self, of: impl FnOnce(&mut Chunks) -> T) -> T {
        let chunks = match self {
            Self::Small => &SMALL,
            Self::Large => &LARGE,
        };
        chunks.with(|chunks| of(&mut chunks.borrow_mut()))
    }
}

/// See the module's documentation.
#[derive(Clone, Copy, Debug)]
pub struct DeviceMemory;

/// The chunks of a thread.
struct Chunks {
    class: Class,
    occupancy: Occupancy,
    /// Free chunks that are kept besides the usual ones: what the thread was given and has not used yet.
    stocked: usize,
}

thread_local! {
    // Never dropped: buffers may be given back until the very end of the thread.
    static SMALL: ManuallyDrop<RefCell<Chunks>> = const { Chunks::none(Class::Small) };
    static LARGE: ManuallyDrop<RefCell<Chunks>> = const { Chunks::none(Class::Large) };
}

/// The class and the units of a buffer, if it is one for device I/O.
fn units(layout: Layout) -> Option<(Class, u32)> {
    let size = layout.size();
    let class = match size < LARGE_FROM {
        true => Class::Small,
        false => Class::Large,
    };
    let is_ours = layout.align() == ALIGN && (ALIGN..=Class::Large.chunk()).contains(&size);
    let units = || u32::try_from(size.div_ceil(class.unit()));
    is_ours.then(|| (class, units().expect("a chunk has a hundred units or so")))
}

impl Chunks {
    const fn none(class: Class) -> ManuallyDrop<RefCell<Self>> {
        ManuallyDrop::new(RefCell::new(Self {
            class,
            occupancy: Occupancy::new(),
            stocked: 0,
        }))
    }

    fn take(&mut self, count: u32) -> *mut u8 {
        let free = self.occupancy.free();
        let (chunk, at) = match self.occupancy.take(count) {
            Some(found) => found,
            None => {
                let chunk = map_chunk(self.class);
                if chunk.is_null() {
                    return chunk;
                }
                self.occupancy.add(chunk.expose_provenance());
                let taken = self.occupancy.take(count);
                taken.expect("no run is longer than a chunk")
            }
        };
        if self.occupancy.free() < free {
            self.stocked = self.stocked.saturating_sub(1);
        }
        ptr::with_exposed_provenance_mut(chunk + at as usize * self.class.unit())
    }

    fn give_back(&mut self, buffer: *mut u8, count: u32) {
        let address = buffer.expose_provenance();
        let (unit, len) = (self.class.unit(), self.class.chunk());
        let at = u32::try_from(address % len / unit).expect("a chunk has a hundred units or so");
        if self
            .occupancy
            .give_back(address & !(len - 1), at, count)
            .is_none()
        {
            // Of a thread that knows it as taken for ever. Its memory is free all the same.
            return unmap(buffer, count as usize * unit);
        }
        self.unmap_free();
    }

    /// Gives free chunks back to the system, but for those that are kept.
    fn unmap_free(&mut self) {
        while self.occupancy.free() > self.class.kept() + self.stocked {
            let chunk = self.occupancy.remove_free().expect("there are free ones");
            unmap(ptr::with_exposed_provenance_mut(chunk), self.class.chunk());
        }
    }
}

/// A chunk of huge pages, or of small ones where there are none, that the system has given already: whoever takes it writes to it
/// without a fault. Goes back to the system if nobody does.
#[derive(Debug)]
pub struct ReadyChunk(usize);

impl ReadyChunk {
    /// Its length in bytes.
    pub const LEN: usize = Class::Large.chunk();

    /// A new one. Takes the time of all its faults. `None`: the system has no memory.
    #[must_use]
    pub fn new() -> Option<Self> {
        let chunk = map_chunk(Class::Large);
        if chunk.is_null() {
            return None;
        }
        for page in (0..Self::LEN).step_by(ALIGN) {
            // A write each, not one request for all: that would keep other threads from mapping anything for its whole time.
            // SAFETY: the mapping has so many bytes, and nobody else has it.
            unsafe { ptr::write_volatile(chunk.add(page), 0) };
        }
        Some(Self(chunk.expose_provenance()))
    }
}

impl Drop for ReadyChunk {
    fn drop(&mut self) {
        unmap(ptr::with_exposed_provenance_mut(self.0), Self::LEN);
    }
}

/// Gives chunks to this thread, for buffers to come.
pub fn stock(chunks: Vec<ReadyChunk>) {
    Class::Large.with(|held| {
        for chunk in chunks {
            held.occupancy.add(ManuallyDrop::new(chunk).0);
            held.stocked += 1;
        }
    });
}

/// Forgets that this thread was given chunks: those that are free go back to the system, but for the usual few.
pub fn clear_stock() {
    Class::Large.with(|held| {
        held.stocked = 0;
        held.unmap_free();
    });
}

/// Whether large buffers of this thread will soon need new chunks. Never where the program has another allocator.
#[must_use]
pub fn lacks_chunks() -> bool {
    Class::Large
        .with(|held| held.occupancy.chunks() > 0 && held.occupancy.free() <= held.class.kept())
}

/// A chunk of zeros, or null if the system has no memory.
fn map_chunk(class: Class) -> *mut u8 {
    let len = class.chunk();
    // SAFETY: a new mapping, wherever the system puts it.
    let mapped = unsafe {
        libc::mmap(
            ptr::null_mut(),
            2 * len,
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
    let before = mapped.align_offset(len);
    let chunk = mapped.wrapping_add(before);
    unmap(mapped, before);
    unmap(chunk.wrapping_add(len), len - before);
    let advice = match class {
        // Neighbouring chunks would be taken for one long mapping, which a kernel may give huge pages unasked.
        Class::Small => libc::MADV_NOHUGEPAGE,
        Class::Large => libc::MADV_HUGEPAGE,
    };
    // SAFETY: the mapping is this function's. What the kernel does not do costs faults, or small pages.
    unsafe { libc::madvise(chunk.cast(), len, advice) };
    chunk
}

/// Gives pages that nobody uses back to the system.
fn unmap(from: *mut u8, len: usize) {
    if len > 0 {
        // SAFETY: the callers own the pages. What fails leaves them mapped, which harms nobody.
        unsafe { libc::munmap(from.cast(), len) };
    }
}

// SAFETY: `take` deals out memory of at least the layout's size and alignment that nobody else
// has until it is given back with the same layout, by which both sides tell whose it is. Nothing
// here unwinds: the map takes its own memory from `System`, for it asks for no such alignment.
unsafe impl GlobalAlloc for DeviceMemory {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match units(layout) {
            Some((class, count)) => class.with(|chunks| chunks.take(count)),
            // SAFETY: as the caller promises.
            None => unsafe { System.alloc(layout) },
        }
    }

    unsafe fn dealloc(&self, buffer: *mut u8, layout: Layout) {
        match units(layout) {
            Some((class, count)) => class.with(|chunks| chunks.give_back(buffer, count)),
            // SAFETY: as the caller promises, and it came from `System`.
            None => unsafe { System.dealloc(buffer, layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if units(layout).is_none() {
            // SAFETY: as the caller promises.
            return unsafe { System.alloc_zeroed(layout) };
        }
        // SAFETY: as the caller promises.
        let buffer = unsafe { self.alloc(layout) };
        if !buffer.is_null() {
            // SAFETY: the buffer has just been made, with the layout's size.
            unsafe { ptr::write_bytes(buffer, 0, layout.size()) };
        }
        buffer
    }

    unsafe fn realloc(&self, buffer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller promises that the new size is one of a layout.
        let new = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        if units(layout).is_none() && units(new).is_none() {
            // SAFETY: as the caller promises, and it came from `System`.
            return unsafe { System.realloc(buffer, layout, new_size) };
        }
        // SAFETY: the new layout is valid as the caller promises.
        let moved = unsafe { self.alloc(new) };
        if !moved.is_null() {
            // SAFETY: both buffers have so many bytes, and one of them is new.
            unsafe { ptr::copy_nonoverlapping(buffer, moved, layout.size().min(new_size)) };
            // SAFETY: as the caller promises.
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

    fn held(class: Class) -> (usize, usize) {
        class.with(|chunks| (chunks.occupancy.chunks(), chunks.occupancy.free()))
    }

    #[test]
    fn only_what_is_for_a_device_is_ours() {
        assert_eq!(units(layout(ALIGN - 1)), None);
        assert_eq!(units(layout(ALIGN)), Some((Class::Small, 1)));
        assert_eq!(units(layout(LARGE_FROM - 1)), Some((Class::Small, 16)));
        assert_eq!(units(layout(LARGE_FROM)), Some((Class::Large, 4)));
        assert_eq!(units(layout(LARGE_FROM + 1)), Some((Class::Large, 5)));
        assert_eq!(units(layout(CHUNK)), Some((Class::Large, 128)));
        assert_eq!(units(layout(CHUNK + 1)), None);
        assert_eq!(units(Layout::from_size_align(CHUNK, 64).unwrap()), None);
    }

    #[test]
    fn buffers_do_not_overlap_and_chunks_go_back_when_they_are_free() {
        deal_out(Class::Large, 60, LARGE_FROM..=CHUNK / 2);
        deal_out(Class::Small, 900, ALIGN..=LARGE_FROM - 1);
    }

    fn deal_out(class: Class, most: usize, sizes: std::ops::RangeInclusive<usize>) {
        std::thread::spawn(move || {
            let mut random = fastrand::Rng::with_seed(3);
            let mut live: Vec<(*mut u8, Layout, u8)> = Vec::new();
            for step in 0..most as u32 * 13 {
                if live.len() < most && random.u8(..3) > 0 {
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
            assert_eq!(held(class), (class.kept(), class.kept()));
        })
        .join()
        .unwrap();
    }

    fn check_and_free((buffer, layout, mark): (*mut u8, Layout, u8)) {
        // SAFETY: the buffer was filled and is live.
        let bytes = unsafe { std::slice::from_raw_parts(buffer, layout.size()) };
        assert!(bytes.iter().all(|&byte| byte == mark));
        // SAFETY: it came from there with this layout.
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
    fn what_grows_keeps_its_bytes_and_what_is_foreign_is_unmapped() {
        // SAFETY: layouts are not empty, and buffers are used as they were made.
        unsafe {
            let small = DeviceMemory.alloc_zeroed(layout(ALIGN));
            *small = 7;
            let large = DeviceMemory.realloc(small, layout(ALIGN), 5 * UNIT);
            assert_eq!((*large, *large.add(1)), (7, 0));
            let large = large.expose_provenance();
            std::thread::spawn(move || {
                let large = ptr::with_exposed_provenance_mut(large);
                DeviceMemory.dealloc(large, layout(5 * UNIT));
                assert_eq!(held(Class::Large), (0, 0));
            })
            .join()
            .unwrap();
        }
    }

    #[test]
    fn chunks_that_were_made_ready_are_used_first_and_go_back() {
        std::thread::spawn(|| {
            assert!(!lacks_chunks(), "nobody has asked for a buffer yet");
            // SAFETY: the layout is not empty.
            let first = unsafe { DeviceMemory.alloc(layout(CHUNK)) };
            assert!(lacks_chunks());
            let ready = std::thread::spawn(|| (0..10).map_while(|_| ReadyChunk::new()).collect());
            stock(ready.join().unwrap());
            assert_eq!(held(Class::Large), (11, 10));
            assert!(!lacks_chunks());
            let buffers: Vec<_> = (0..8)
                // SAFETY: as above.
                .map(|_| unsafe { DeviceMemory.alloc(layout(CHUNK)) })
                .collect();
            assert_eq!(held(Class::Large), (11, 2));
            for buffer in buffers {
                // SAFETY: it came from there with this layout.
                unsafe { DeviceMemory.dealloc(buffer, layout(CHUNK)) };
            }
            assert_eq!(held(Class::Large), (7, 6), "two are left of the stock");
            clear_stock();
            assert_eq!(held(Class::Large), (5, 4));
            // SAFETY: as above.
            unsafe { DeviceMemory.dealloc(first, layout(CHUNK)) };
            drop(ReadyChunk::new());
        })
        .join()
        .unwrap();
    }
}
