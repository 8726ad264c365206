//! The disk abstraction that the log uses: aligned whole-buffer writes, aligned reads and durable
//! directory operations. Two implementations share one contract (`tests/disk_contract.rs`):
//! [`mod@files`], which uses O_DIRECT, and [`memory`], which simulates crashes, torn writes, bit
//! rot and a full device.
//!
//! Everything is single-threaded, and no future is `Send`. If a future is dropped early, its
//! operation may or may not complete.
//!
//! # Durability
//! - `write_at` on a file opened with [`Durability::EachWrite`] returns after the bytes, and the
//!   metadata needed to read them back, are durable. With [`Durability::OnSync`] only
//!   [`File::sync`] makes earlier writes durable.
//! - A name created, changed or removed by `open`, `rename`, `remove_file` or `remove_dir_all` is
//!   durable after [`Disk::sync_dir`] on its directory.
//! - A crash may keep any subset of the 512-byte sectors of a write that was not durable. A sector
//!   itself is never torn.

mod buffer;
#[cfg(feature = "files")]
pub mod files;
pub mod memory;
#[cfg(feature = "files")]
mod queue;
#[cfg(feature = "files")]
mod shard;

use std::io;
use std::path::{Path, PathBuf};

pub use buffer::{Buffer, Page};
#[cfg(feature = "files")]
pub use queue::{IoDelay, IoKind, IoQueue};
#[cfg(feature = "files")]
pub use shard::*;

/// Positions, lengths and addresses of direct I/O are multiples of this many bytes. Device
/// sectors may be smaller; 4 KiB fits all.
pub const BLOCK_LEN: usize = 4096;

/// The unit that a device writes whole or not at all, as the crash model assumes.
pub const SECTOR_LEN: usize = 512;

/// When a write is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// At its completion (O_DSYNC).
    EachWrite,
    /// At the next [`File::sync`].
    OnSync,
}

/// How a file is opened. All modes allow reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file read-only.
    Read,
    /// Opens an existing file for writing.
    Write(Durability),
    /// Creates an empty file, which must not exist yet.
    CreateNew(Durability),
}

/// A failed disk operation, with its path and cause.
#[derive(Debug, thiserror::Error)]
#[error("{operation} {path}: {source}")]
pub struct DiskError {
    /// The operation, a verb: `write`, `open`, ...
    pub operation: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The underlying OS error.
    pub source: io::Error,
}

/// Linux error numbers for too many open files, per process and system-wide. The standard library
/// has no `ErrorKind` for them.
const EMFILE: i32 = 24;
const ENFILE: i32 = 23;

/// EIO, ENODATA, EBADMSG and EILSEQ, with which devices and file systems report a bad block.
const MEDIUM_ERRORS: [i32; 4] = [5, 61, 74, 84];

fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE))
}

impl DiskError {
    /// Whether the device is full, a quota is exceeded, or too many files are open. These
    /// conditions clear without a restart once resources are freed.
    #[must_use]
    pub fn is_full(&self) -> bool {
        is_out_of_space(&self.source) || is_out_of_descriptors(&self.source)
    }

    /// Whether the error may affect only some of the requested blocks.
    pub(crate) fn is_medium_error(&self) -> bool {
        self.source
            .raw_os_error()
            .is_some_and(|code| MEDIUM_ERRORS.contains(&code))
    }

    /// Whether the named file or directory does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }
}

/// A directory entry returned by [`Disk::list`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The last component of the path.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
}

/// A file store. Clones are cheap and refer to the same store.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait Disk: Clone + 'static {
    /// An open file.
    type File: File<Buf = Self::Buf, Page = Self::Page>;
    /// A writable, uniquely owned buffer, aligned for direct I/O.
    type Buf: AsRef<[u8]> + AsMut<[u8]> + 'static;
    /// An immutable buffer, shared by reference within the shard. Clones are cheap.
    type Page: AsRef<[u8]> + Clone + 'static;

    /// Allocates a buffer with unspecified content. `len` must be a multiple of [`BLOCK_LEN`].
    fn buffer(&self, len: usize) -> Self::Buf;

    /// Truncates `buf` to `len` bytes (a multiple of [`BLOCK_LEN`], at most its length) and makes
    /// it immutable and shareable.
    fn freeze(&self, buf: Self::Buf, len: usize) -> Self::Page;

    /// Returns a page for readers that starts with `bytes`, which must not be empty. It need not
    /// consist of whole blocks, so it must not be written to a file.
    fn copy(&self, bytes: &[u8]) -> Self::Page {
        let len = bytes.len().next_multiple_of(BLOCK_LEN);
        let mut buffer = self.buffer(len);
        buffer.as_mut()[..bytes.len()].copy_from_slice(bytes);
        self.freeze(buffer, len)
    }

    /// Returns the memory that a page holds, which exceeds its length if it was truncated from a
    /// longer buffer.
    fn memory_of(&self, page: &Self::Page) -> usize {
        page.as_ref().len()
    }

    /// Opens a file.
    async fn open(&self, path: &Path, mode: OpenMode) -> Result<Self::File, DiskError>;

    /// Creates a directory and its missing parents, and makes their names durable.
    async fn create_dir_all(&self, path: &Path) -> Result<(), DiskError>;

    /// Lists a directory, sorted by name. A missing directory is an error.
    async fn list(&self, path: &Path) -> Result<Vec<DirEntry>, DiskError>;

    /// Renames a file within one file system, replacing the target. A directory can be renamed
    /// within its parent, to a name that does not exist.
    async fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError>;

    /// Removes a file.
    async fn remove_file(&self, path: &Path) -> Result<(), DiskError>;

    /// Removes a directory and its contents. Succeeds if the directory does not exist.
    async fn remove_dir_all(&self, path: &Path) -> Result<(), DiskError>;

    /// Makes the names in a directory durable.
    async fn sync_dir(&self, path: &Path) -> Result<(), DiskError>;

    /// Runs slow work off the shard's thread, if the implementation has a thread for it.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        work()
    }
}

/// An open file. Dropping it closes it in the background.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
#[allow(
    clippy::len_without_is_empty,
    reason = "the length requires a system call, and no caller tests for emptiness"
)]
pub trait File: 'static {
    /// See [`Disk::Buf`].
    type Buf;
    /// See [`Disk::Page`].
    type Page;

    /// Reads `len` bytes at `pos`; both must be multiples of [`BLOCK_LEN`]. Returns fewer bytes
    /// only at the end of the file, and none beyond it. `len` may be zero, as for an empty file.
    async fn read_at(&self, pos: u64, len: usize) -> Result<Self::Page, DiskError>;

    /// Writes the whole page at `pos`, a multiple of [`BLOCK_LEN`]. After an error, any part of it
    /// may have reached the device. A write must not run concurrently with another write or a
    /// truncation of the same bytes.
    async fn write_at(&self, page: &Self::Page, pos: u64) -> Result<(), DiskError>;

    /// Locks the file exclusively until this handle is closed. Waits for an earlier holder, such as
    /// a killed process whose in-flight write keeps the file open until it completes. Does nothing
    /// on a disk without locks.
    async fn lock(&self) -> Result<(), DiskError> {
        Ok(())
    }

    /// Like [`File::lock`], but other handles can hold the same lock. Replaces this handle's
    /// exclusive lock.
    async fn lock_shared(&self) -> Result<(), DiskError> {
        Ok(())
    }

    /// Makes all completed writes durable, with the file's length.
    async fn sync(&self) -> Result<(), DiskError>;

    /// Reserves space up to `len` bytes without changing the length of the file or its
    /// content. A disk that cannot reserve succeeds without effect.
    async fn allocate(&self, len: u64) -> Result<(), DiskError>;

    /// Sets the file length. An extension reads as zeros. The change is durable after
    /// [`File::sync`].
    async fn truncate(&self, len: u64) -> Result<(), DiskError>;

    /// The length of the file in bytes.
    async fn len(&self) -> Result<u64, DiskError>;
}
