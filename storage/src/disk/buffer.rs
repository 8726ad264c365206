//! Block-aligned buffers for direct I/O.
//!
//! The memory comes from the global allocator. The broker binary installs an allocator that
//! recognizes these buffers by their alignment and serves them from huge pages.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::arch::asm;
use std::fmt;
use std::ptr::NonNull;
use std::rc::Rc;
use std::slice;

use crate::disk::BLOCK_LEN;

/// A writable, uniquely owned buffer.
pub struct Buffer {
    memory: NonNull<u8>,
    /// Bytes in use. This is the whole allocation until the buffer is frozen.
    len: usize,
    /// Bytes allocated.
    allocated: usize,
}

impl Buffer {
    /// Allocates `len` bytes with unspecified content.
    pub(super) fn new(len: usize) -> Self {
        assert!(
            len > 0 && len.is_multiple_of(BLOCK_LEN),
            "a buffer is made of whole blocks"
        );
        Self::allocate(len)
    }

    fn allocate(len: usize) -> Self {
        assert!(len > 0, "a buffer is not empty");
        let layout = layout(len);
        // SAFETY: the length is not zero.
        let memory = unsafe { alloc(layout) };
        let Some(memory) = NonNull::new(memory) else {
            handle_alloc_error(layout)
        };
        // The compiler must treat the memory as initialized, or reading it would be undefined
        // behaviour. Zeroing it would cost as much as the copy that follows.
        // SAFETY: the instruction is empty; the compiler only assumes that it may have written to
        // the memory, which this function owns.
        unsafe {
            asm!("/* {0} */", in(reg) memory.as_ptr(), options(nostack, preserves_flags));
        }
        Self {
            memory,
            len,
            allocated: len,
        }
    }

    /// Truncates the buffer to `len` bytes and makes it immutable and shareable.
    pub(super) fn freeze(mut self, len: usize) -> Page {
        assert!(len <= self.len, "a page must lie within its buffer");
        self.len = len;
        Page(Rc::new(self))
    }
}

/// Only whole blocks can be used for I/O, so other lengths need no more than a frame's alignment.
fn layout(len: usize) -> Layout {
    let align = match len.is_multiple_of(BLOCK_LEN) {
        true => BLOCK_LEN,
        false => millrace_model::FRAME_ALIGN,
    };
    Layout::from_size_align(len, align).expect("the buffer can be allocated")
}

impl Drop for Buffer {
    fn drop(&mut self) {
        // SAFETY: the memory was allocated with this layout and is owned exclusively.
        unsafe { dealloc(self.memory.as_ptr(), layout(self.allocated)) };
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the buffer owns `len` bytes, which count as initialized; see `allocate`.
        unsafe { slice::from_raw_parts(self.memory.as_ptr(), self.len) }
    }
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and `&mut self` guarantees exclusive access.
        unsafe { slice::from_raw_parts_mut(self.memory.as_ptr(), self.len) }
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buffer")
            .field("len", &self.len)
            .finish_non_exhaustive()
    }
}

/// An immutable buffer shared within a shard: either filled and frozen, or read from a file.
#[derive(Clone, Debug)]
pub struct Page(Rc<Buffer>);

impl Page {
    pub(super) fn copy_of(bytes: &[u8]) -> Self {
        let mut buffer = Buffer::allocate(bytes.len());
        buffer.as_mut().copy_from_slice(bytes);
        buffer.freeze(bytes.len())
    }

    /// Returns the allocated size of the underlying buffer.
    #[cfg(feature = "files")]
    pub(super) fn memory(&self) -> usize {
        self.0.allocated
    }
}

impl AsRef<[u8]> for Page {
    fn as_ref(&self) -> &[u8] {
        (*self.0).as_ref()
    }
}
