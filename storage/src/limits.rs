//! Limits on the memory and files used by the logs of one shard.

/// Resource limits shared by all logs of a shard.
#[derive(Clone, Copy, Debug)]
pub struct StorageLimits {
    /// Size of the cache for blocks read from files.
    pub read_cache_bytes: usize,
    /// Size of the cache for recently written pages, which serves readers at the log end.
    pub tail_bytes: usize,
    /// Maximum number of open segment files. The least recently used one is closed first.
    pub open_files: usize,
    /// Total size of deleted segment files that are kept for reuse.
    pub recycled_bytes: u64,
    /// The largest append buffer, except for a single frame that is longer. A multiple of
    /// 4 KiB.
    pub append_buffer_bytes: usize,
    /// Maximum bytes that one log may have accepted but not yet written.
    pub pending_bytes: usize,
    /// Memory for idempotent producer state. Beyond it, leaders reject new producers.
    pub producer_bytes: usize,
}

/// The memory available to a shard's readers. [`StorageLimits`] gives the initial values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderMemory {
    /// See [`StorageLimits::tail_bytes`]. Memory that the read cache holds above its initial limit
    /// is deducted from this.
    pub tail_bytes: usize,
    /// See [`StorageLimits::read_cache_bytes`].
    pub read_cache_bytes: usize,
}

impl Default for StorageLimits {
    /// Limits for a shard of a small server: a 64 MiB read cache and a 32 MiB tail cache.
    fn default() -> Self {
        Self {
            read_cache_bytes: 64 << 20,
            tail_bytes: 32 << 20,
            open_files: 256,
            recycled_bytes: 2 << 30,
            append_buffer_bytes: 2 << 20,
            pending_bytes: 64 << 20,
            producer_bytes: 64 << 20,
        }
    }
}
