//! The disk type of a broker's shard: real files or, in simulations, an in-memory disk with crashes
//! and latency.

#[cfg(feature = "simulated")]
pub use either::{DiskLatency, ShardDisk, ShardFile, WriteTotals};

/// The disk of a broker's shard.
#[cfg(not(feature = "simulated"))]
pub type ShardDisk = super::files::FileDisk;

#[cfg(feature = "simulated")]
mod either {
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::path::Path;
    use std::pin::pin;
    use std::rc::Rc;
    use std::time::{Duration, Instant};

    use millrace_runtime::simulated::counts::{Cost, count, count_many, uncounted};
    use millrace_runtime::{random, sleep};

    use crate::disk::files::{FileDisk, OpenFile};
    use crate::disk::memory::{MemoryDisk, MemoryFile};
    use crate::disk::{Buffer, DirEntry, Disk, DiskError, File, IoKind, IoQueue, OpenMode, Page};

    /// The maximum write latency of a healthy disk.
    const MAX_WRITE_LATENCY: Duration = Duration::from_millis(2);

    /// Controls simulated write latency. Clones control the same disk.
    #[derive(Clone, Debug, Default)]
    pub struct DiskLatency {
        extra_latency: Rc<Cell<Duration>>,
        is_hung: Rc<Cell<bool>>,
        delays_reads: Rc<Cell<bool>>,
        totals: Rc<Cell<WriteTotals>>,
        read_bytes: Rc<Cell<u64>>,
        /// Whether this clone belongs to an open journal file.
        is_journal: bool,
        /// The write rate in bytes per second, if it is limited.
        rate: Rc<Cell<Option<u32>>>,
        /// When the writes so far will have passed at that rate.
        idle_at: Rc<Cell<Option<Instant>>>,
        queue: Option<IoQueue>,
    }

    /// The writes that a simulated disk has received.
    #[derive(Clone, Copy, Debug, Default)]
    pub struct WriteTotals {
        /// Writes to all files.
        pub writes: u64,
        /// Their total length.
        pub bytes: u64,
        /// Writes to journals.
        pub journal_writes: u64,
        /// Their total length.
        pub journal_bytes: u64,
    }

    impl DiskLatency {
        /// Returns the writes since the last call.
        pub fn take_totals(&self) -> WriteTotals {
            self.totals.take()
        }

        /// Returns the bytes read since the last call.
        pub fn take_read_bytes(&self) -> u64 {
            self.read_bytes.take()
        }

        /// Increases the maximum write latency by `extra_latency`.
        pub fn slow_down(&self, extra_latency: Duration) {
            self.extra_latency.set(extra_latency);
        }

        /// Sets whether the disk hangs. Writes block while it does.
        pub fn hang(&self, is_hung: bool) {
            self.is_hung.set(is_hung);
        }

        /// Makes reads, listings and removals of directories take as long as writes, and hang with them.
        pub fn delay_reads(&self) {
            self.delays_reads.set(true);
        }

        /// Limits the write rate.
        pub fn limit_rate(&self, bytes_per_second: u32) {
            self.rate.set(Some(bytes_per_second));
        }

        fn count_write(&self, page: &Page) {
            let mut totals = self.totals.get();
            let len = page.as_ref().len() as u64;
            totals.writes += 1;
            totals.bytes += len;
            totals.journal_writes += u64::from(self.is_journal);
            totals.journal_bytes += len * u64::from(self.is_journal);
            self.totals.set(totals);
        }

        /// Waits as long as a write of `len` bytes takes.
        async fn simulate_transfer(&self, len: usize) -> Result<(), DiskError> {
            let delay = pin!(async {
                self.delay(len).await;
                Ok(())
            });
            let result = IoQueue::run(self.queue.as_ref(), IoKind::Transfer, delay).await;
            result.map_err(|source| DiskError {
                operation: "write",
                path: "a simulated disk".into(),
                source,
            })
        }

        async fn delay(&self, len: usize) {
            if let Some(rate) = self.rate.get() {
                let now = millrace_runtime::now();
                let start = self.idle_at.get().map_or(now, |at| at.max(now));
                let end = start + Duration::from_secs(len as u64) / rate;
                self.idle_at.set(Some(end));
                sleep(end - now).await;
            }
            let max_latency = MAX_WRITE_LATENCY + self.extra_latency.get();
            let part = f64::from(random() as u32) / f64::from(u32::MAX);
            sleep(max_latency.mul_f64(part)).await;
            while self.is_hung.get() {
                sleep(10 * MAX_WRITE_LATENCY).await;
            }
        }
    }

    /// The disk of a broker's shard.
    #[derive(Clone)]
    pub enum ShardDisk {
        /// Real files.
        Files(FileDisk),
        /// A simulated in-memory disk.
        Memory(MemoryDisk, DiskLatency),
    }

    impl ShardDisk {
        /// Passes the operations that can hang through `queue`.
        #[must_use]
        pub fn with_queue(self, queue: IoQueue) -> Self {
            match self {
                Self::Files(disk) => Self::Files(disk.with_queue(queue)),
                Self::Memory(disk, latency) => Self::Memory(
                    disk,
                    DiskLatency {
                        queue: Some(queue),
                        ..latency
                    },
                ),
            }
        }

        async fn delay_like_read(&self) -> Result<(), DiskError> {
            match self {
                Self::Memory(_, latency) if latency.delays_reads.get() => {
                    Box::pin(latency.simulate_transfer(0)).await
                }
                _ => Ok(()),
            }
        }
    }

    impl From<FileDisk> for ShardDisk {
        fn from(disk: FileDisk) -> Self {
            Self::Files(disk)
        }
    }

    /// An open file of a [`ShardDisk`].
    pub enum ShardFile {
        /// A real file.
        File(OpenFile),
        /// An in-memory file.
        Memory(MemoryFile, DiskLatency),
    }

    /// Dispatches an expression to either disk type.
    macro_rules! on {
        ($disk:expr, $with:ident => $work:expr) => {
            match $disk {
                ShardDisk::Files($with) => $work,
                ShardDisk::Memory($with, _) => $work,
            }
        };
    }

    impl Disk for ShardDisk {
        type File = ShardFile;
        type Buf = Buffer;
        type Page = Page;

        fn buffer(&self, len: usize) -> Buffer {
            on!(self, disk => disk.buffer(len))
        }

        fn copy(&self, bytes: &[u8]) -> Page {
            Page::copy_of(bytes)
        }

        fn freeze(&self, buffer: Buffer, len: usize) -> Page {
            on!(self, disk => disk.freeze(buffer, len))
        }

        fn memory_of(&self, page: &Page) -> usize {
            on!(self, disk => disk.memory_of(page))
        }

        async fn open(&self, path: &Path, mode: OpenMode) -> Result<ShardFile, DiskError> {
            match self {
                Self::Files(disk) => disk.open(path, mode).await.map(ShardFile::File),
                Self::Memory(disk, latency) => {
                    let file = disk.open(path, mode).await?;
                    let is_journal = path.parent().is_some_and(|it| it.ends_with("journal"));
                    Ok(ShardFile::Memory(
                        file,
                        DiskLatency {
                            is_journal,
                            ..latency.clone()
                        },
                    ))
                }
            }
        }

        async fn create_dir_all(&self, path: &Path) -> Result<(), DiskError> {
            on!(self, disk => disk.create_dir_all(path).await)
        }

        async fn list(&self, path: &Path) -> Result<Vec<DirEntry>, DiskError> {
            self.delay_like_read().await?;
            on!(self, disk => disk.list(path).await)
        }

        async fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
            on!(self, disk => disk.rename(from, to).await)
        }

        async fn remove_file(&self, path: &Path) -> Result<(), DiskError> {
            on!(self, disk => disk.remove_file(path).await)
        }

        async fn remove_dir_all(&self, path: &Path) -> Result<(), DiskError> {
            self.delay_like_read().await?;
            on!(self, disk => disk.remove_dir_all(path).await)
        }

        async fn sync_dir(&self, path: &Path) -> Result<(), DiskError> {
            count(Cost::DeviceSync);
            on!(self, disk => disk.sync_dir(path).await)
        }

        async fn run_blocking<T: Send + 'static>(
            &self,
            work: impl FnOnce() -> T + Send + 'static,
        ) -> T {
            millrace_runtime::blocking(work).await
        }
    }

    impl File for ShardFile {
        type Buf = Buffer;
        type Page = Page;

        async fn read_at(&self, pos: u64, len: usize) -> Result<Page, DiskError> {
            match self {
                Self::File(file) => file.read_at(pos, len).await,
                Self::Memory(file, latency) => {
                    latency.read_bytes.update(|it| it + len as u64);
                    count(Cost::DeviceRead);
                    count_many(Cost::ReadByte, len);
                    if latency.delays_reads.get() {
                        Box::pin(latency.simulate_transfer(0)).await?;
                    }
                    let mut reading = pin!(file.read_at(pos, len));
                    poll_fn(|cx| uncounted(|| reading.as_mut().poll(cx))).await
                }
            }
        }

        async fn write_at(&self, page: &Page, pos: u64) -> Result<(), DiskError> {
            match self {
                Self::File(file) => file.write_at(page, pos).await,
                Self::Memory(file, latency) => {
                    count(Cost::DeviceWrite);
                    count_many(Cost::WrittenByte, page.as_ref().len());
                    latency.count_write(page);
                    let mut writing = pin!(async {
                        latency.simulate_transfer(page.as_ref().len()).await?;
                        file.write_at(page, pos).await
                    });
                    poll_fn(|cx| uncounted(|| writing.as_mut().poll(cx))).await
                }
            }
        }

        async fn lock(&self) -> Result<(), DiskError> {
            match self {
                Self::File(file) => file.lock().await,
                Self::Memory(file, _) => file.lock().await,
            }
        }

        async fn lock_shared(&self) -> Result<(), DiskError> {
            match self {
                Self::File(file) => file.lock_shared().await,
                Self::Memory(file, _) => file.lock_shared().await,
            }
        }

        async fn sync(&self) -> Result<(), DiskError> {
            match self {
                Self::File(file) => file.sync().await,
                Self::Memory(file, latency) => {
                    count(Cost::DeviceSync);
                    latency.simulate_transfer(0).await?;
                    file.sync().await
                }
            }
        }

        async fn allocate(&self, len: u64) -> Result<(), DiskError> {
            match self {
                Self::File(file) => file.allocate(len).await,
                Self::Memory(file, _) => file.allocate(len).await,
            }
        }

        async fn truncate(&self, len: u64) -> Result<(), DiskError> {
            match self {
                Self::File(file) => file.truncate(len).await,
                Self::Memory(file, _) => file.truncate(len).await,
            }
        }

        async fn len(&self) -> Result<u64, DiskError> {
            match self {
                Self::File(file) => file.len().await,
                Self::Memory(file, _) => file.len().await,
            }
        }
    }
}
