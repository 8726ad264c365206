//! The file-backed disk, which uses direct I/O through the shard's runtime ([`millrace_runtime`]).
//!
//! Reads, writes, syncs, opens and space reservation are runtime operations. Operations that the
//! runtime lacks or that may be slow (list, remove, truncate) run on blocking threads.
//!
//! # Buffered mode
//! [`FileDisk::buffered`] is for development on file systems without O_DIRECT. It uses the page
//! cache and calls fdatasync after each durable write. It gives the same guarantees but is slower.
//!
//! This module does not retry. It reports a failed operation, and the log decides what to do.

mod backlog;
mod probe;
mod reclaim;
mod shared_sync;
mod shortage;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::rc::Rc;

use millrace_runtime::{Access, Handle, blocking};

use super::{
    BLOCK_LEN, Buffer, DirEntry, Disk, DiskError, Durability, File, IoKind, IoQueue, OpenMode, Page,
};

pub use self::probe::{DirectIo, probe};
use self::shared_sync::SharedSync;
pub use self::shortage::Shortages;

/// A shard's file-backed disk. Clones share state.
#[derive(Clone)]
pub struct FileDisk {
    caching: Caching,
    /// Directories that this disk has made durable, including all their ancestors.
    durable: Rc<RefCell<HashMap<PathBuf, Rc<SharedSync>>>>,
    queue: Option<IoQueue>,
}

/// Whether file content goes through the kernel's page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caching {
    Direct,
    Buffered,
}

impl FileDisk {
    /// Creates a disk that uses O_DIRECT. Use [`probe`] first to check that the file system
    /// supports it.
    #[must_use]
    pub fn direct() -> Self {
        Self::new(Caching::Direct)
    }

    /// Creates a disk that uses the page cache and fdatasync, for development on file systems
    /// without O_DIRECT.
    #[must_use]
    pub fn buffered() -> Self {
        Self::new(Caching::Buffered)
    }

    /// Passes all operations through `queue`.
    #[must_use]
    pub fn with_queue(mut self, queue: IoQueue) -> Self {
        self.queue = Some(queue);
        self
    }

    fn new(caching: Caching) -> Self {
        Self {
            caching,
            durable: Rc::default(),
            queue: None,
        }
    }

    fn access(&self, mode: OpenMode) -> Access {
        let is_direct = self.caching == Caching::Direct;
        let (write, create_new, durability) = match mode {
            OpenMode::Read => (false, false, Durability::OnSync),
            OpenMode::Write(durability) => (true, false, durability),
            OpenMode::CreateNew(durability) => (true, true, durability),
        };
        Access {
            write,
            create_new,
            direct: is_direct,
            // Buffered files use fdatasync instead, so that a write that the kernel splits is
            // synced only once.
            durable: is_direct && durability == Durability::EachWrite,
        }
    }

    fn syncs_each_write(&self, mode: OpenMode) -> bool {
        let durable = matches!(
            mode,
            OpenMode::Write(Durability::EachWrite) | OpenMode::CreateNew(Durability::EachWrite)
        );
        durable && self.caching == Caching::Buffered
    }
}

impl Disk for FileDisk {
    type File = OpenFile;
    type Buf = Buffer;
    type Page = Page;

    fn buffer(&self, len: usize) -> Buffer {
        Buffer::new(len)
    }

    fn copy(&self, bytes: &[u8]) -> Page {
        Page::copy_of(bytes)
    }

    fn freeze(&self, buf: Buffer, len: usize) -> Page {
        assert!(
            len.is_multiple_of(BLOCK_LEN),
            "a page is made of whole blocks"
        );
        buf.freeze(len)
    }

    fn memory_of(&self, page: &Page) -> usize {
        page.memory()
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> Result<OpenFile, DiskError> {
        let mut may_repeat = matches!(mode, OpenMode::Read);
        loop {
            let open = pin!(millrace_runtime::open(path, self.access(mode)));
            let opened = transfer_in(self.queue.as_ref(), open).await;
            let handle = opened.map_err(|source| error("open", path, source))?;
            let file = OpenFile {
                handle,
                path: path.to_owned(),
                syncs_each_write: self.syncs_each_write(mode),
                queue: self.queue.clone(),
            };
            // If the file was removed while it was being opened, `reclaim` may truncate it.
            if !std::mem::take(&mut may_repeat) || file.stat().is_ok_and(|it| it.st_nlink > 0) {
                return Ok(file);
            }
        }
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        blocking(work).await
    }

    async fn create_dir_all(&self, path: &Path) -> Result<(), DiskError> {
        let owned = path.to_owned();
        let parent = path.parent().map(Path::to_owned).unwrap_or_default();
        let parent_syncs = self.durable.borrow().get(&parent).cloned();
        let queue = self.queue.as_ref();
        let failed = |source| error("create directory", path, source);
        if let Some(syncs) = parent_syncs {
            let is_new = blocking_in(queue, move || create_dir(&owned))
                .await
                .map_err(failed)?;
            let owned = path.to_owned();
            let sync = blocking_in(queue, move || sync_parent(&owned));
            return syncs
                .run(sync)
                .await
                .or_else(|source| allow_unreadable(source, is_new))
                .map_err(failed);
        }
        blocking_in(queue, move || create_durable_dirs(&owned))
            .await
            .map_err(failed)?;
        self.durable.borrow_mut().entry(parent).or_default();
        Ok(())
    }

    async fn list(&self, path: &Path) -> Result<Vec<DirEntry>, DiskError> {
        let owned = path.to_owned();
        let entries = blocking_in(self.queue.as_ref(), move || list_sorted(&owned)).await;
        entries.map_err(|source| error("list", path, source))
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        self.durable
            .borrow_mut()
            .retain(|dir, _| !dir.starts_with(from));
        let (old, new) = (from.to_owned(), to.to_owned());
        let renamed = blocking_in(self.queue.as_ref(), move || reclaim::rename(&old, &new)).await;
        renamed.map_err(|source| error("rename", from, source))
    }

    async fn remove_file(&self, path: &Path) -> Result<(), DiskError> {
        let owned = path.to_owned();
        let removed = blocking_in(self.queue.as_ref(), move || reclaim::remove_file(&owned)).await;
        removed.map_err(|source| error("remove", path, source))
    }

    async fn remove_dir_all(&self, path: &Path) -> Result<(), DiskError> {
        self.durable
            .borrow_mut()
            .retain(|dir, _| !dir.starts_with(path));
        let owned = path.to_owned();
        match blocking_in(self.queue.as_ref(), move || reclaim::remove_dir_all(&owned)).await {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(error("remove", path, source))
            }
            _ => Ok(()),
        }
    }

    async fn sync_dir(&self, path: &Path) -> Result<(), DiskError> {
        let sync = pin!(async {
            let directory = millrace_runtime::open_directory(path).await?;
            millrace_runtime::sync_all(&directory).await
        });
        transfer_in(self.queue.as_ref(), sync)
            .await
            .map_err(|source| error("sync directory", path, source))
    }
}

/// An open file of a [`FileDisk`].
pub struct OpenFile {
    handle: Handle,
    path: PathBuf,
    syncs_each_write: bool,
    queue: Option<IoQueue>,
}

impl OpenFile {
    async fn lock_with(&self, lock: fn(&fs::File) -> io::Result<()>) -> Result<(), DiskError> {
        // The lock belongs to the open file description, which both descriptors share.
        let locked = match self.handle.as_fd().try_clone_to_owned().map(fs::File::from) {
            Ok(file) => blocking_in(self.queue.as_ref(), move || lock(&file)).await,
            Err(source) => Err(source),
        };
        match locked {
            Err(source) if source.kind() == io::ErrorKind::Unsupported => Ok(()),
            locked => locked.map_err(|source| self.error("lock", source)),
        }
    }

    /// Writes all of `page`, continuing after a short write. The kernel reports a device that fills
    /// up mid-write as a short write; the next attempt returns the error.
    async fn write_all(&self, page: &Page, pos: u64) -> io::Result<()> {
        let len = page.as_ref().len();
        let mut done = millrace_runtime::write(&self.handle, page.clone(), pos).await?;
        while done < len {
            // Direct I/O must resume at a block boundary. Any rewritten bytes are identical.
            done -= done % BLOCK_LEN;
            let rest = Page::copy_of(&page.as_ref()[done..]);
            match millrace_runtime::write(&self.handle, rest, pos + done as u64).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => done += written,
            }
        }
        Ok(())
    }

    async fn read(&self, pos: u64, len: usize) -> io::Result<Page> {
        let buffer = Buffer::new(len);
        let (read, buffer) = millrace_runtime::read(&self.handle, buffer, pos).await;
        let read_len = read?;
        if read_len < len && pos + (read_len as u64) < self.stat_len()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(buffer.freeze(read_len))
    }

    fn stat(&self) -> io::Result<libc::stat> {
        let mut stat = std::mem::MaybeUninit::<libc::stat>::uninit();
        // SAFETY: the descriptor is open as long as `self`, and `stat` is valid for one write.
        if unsafe { libc::fstat(self.handle.as_raw_fd(), stat.as_mut_ptr()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: fstat succeeded, so it filled `stat` in.
        Ok(unsafe { stat.assume_init() })
    }

    fn stat_len(&self) -> io::Result<u64> {
        u64::try_from(self.stat()?.st_size).map_err(|_| io::ErrorKind::InvalidData.into())
    }

    fn error(&self, operation: &'static str, source: io::Error) -> DiskError {
        error(operation, &self.path, source)
    }
}

impl File for OpenFile {
    type Buf = Buffer;
    type Page = Page;

    async fn read_at(&self, pos: u64, len: usize) -> Result<Page, DiskError> {
        if len == 0 {
            return Ok(Buffer::new(BLOCK_LEN).freeze(0));
        }
        assert_aligned(pos, len);
        transfer_in(self.queue.as_ref(), pin!(self.read(pos, len)))
            .await
            .map_err(|source| self.error("read", source))
    }

    async fn write_at(&self, page: &Page, pos: u64) -> Result<(), DiskError> {
        assert_aligned(pos, page.as_ref().len());
        let write = pin!(async {
            self.write_all(page, pos).await?;
            match self.syncs_each_write {
                true => millrace_runtime::sync(&self.handle).await,
                false => Ok(()),
            }
        });
        let written = transfer_in(self.queue.as_ref(), write).await;
        written.map_err(|source| self.error("write", source))
    }

    async fn lock(&self) -> Result<(), DiskError> {
        self.lock_with(fs::File::lock).await
    }

    async fn lock_shared(&self) -> Result<(), DiskError> {
        self.lock_with(fs::File::lock_shared).await
    }

    async fn sync(&self) -> Result<(), DiskError> {
        let sync = pin!(async { millrace_runtime::sync(&self.handle).await });
        let synced = transfer_in(self.queue.as_ref(), sync).await;
        synced.map_err(|source| self.error("sync", source))
    }

    async fn allocate(&self, len: u64) -> Result<(), DiskError> {
        let allocate = pin!(async { millrace_runtime::allocate(&self.handle, len).await });
        match transfer_in(self.queue.as_ref(), allocate).await {
            Err(source) if source.kind() == io::ErrorKind::Unsupported => Ok(()),
            done => done.map_err(|source| self.error("allocate", source)),
        }
    }

    async fn truncate(&self, len: u64) -> Result<(), DiskError> {
        // The blocking thread needs its own descriptor.
        let truncated = match self.handle.as_fd().try_clone_to_owned().map(fs::File::from) {
            Ok(file) => blocking_in(self.queue.as_ref(), move || file.set_len(len)).await,
            Err(source) => Err(source),
        };
        truncated.map_err(|source| self.error("truncate", source))
    }

    async fn len(&self) -> Result<u64, DiskError> {
        self.stat_len().map_err(|source| self.error("stat", source))
    }
}

fn transfer_in<'a, T>(
    queue: Option<&'a IoQueue>,
    operation: Pin<&'a mut impl Future<Output = io::Result<T>>>,
) -> impl Future<Output = io::Result<T>> {
    IoQueue::run(queue, IoKind::Transfer, operation)
}

async fn blocking_in<T: Send + 'static>(
    queue: Option<&IoQueue>,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    IoQueue::run(queue, IoKind::Blocking, pin!(blocking(work))).await
}

/// Creates missing directories from the top down and makes every entry on the path durable. This
/// includes existing entries, because the process that created them may have exited before syncing.
fn create_durable_dirs(path: &Path) -> io::Result<()> {
    let dirs: Vec<&Path> = path
        .ancestors()
        .filter(|dir| dir.file_name().is_some())
        .collect();
    for dir in dirs.into_iter().rev() {
        let is_new = create_dir(dir)?;
        sync_parent(dir).or_else(|source| allow_unreadable(source, is_new))?;
    }
    Ok(())
}

/// Creates a directory unless it exists. Returns whether it is new.
fn create_dir(dir: &Path) -> io::Result<bool> {
    match fs::create_dir(dir) {
        Err(_) if dir.is_dir() => Ok(false),
        created => created.map(|()| true),
    }
}

fn sync_parent(dir: &Path) -> io::Result<()> {
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Ignores the failed sync of an existing entry in a directory that this process may not read.
fn allow_unreadable(source: io::Error, is_new: bool) -> io::Result<()> {
    match !is_new && source.kind() == io::ErrorKind::PermissionDenied {
        true => Ok(()),
        false => Err(source),
    }
}

/// Lists a directory, sorted by name. Millrace creates only UTF-8 names; invalid bytes in other
/// names become replacement characters.
fn list_sorted(path: &Path) -> io::Result<Vec<DirEntry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        entries.push(DirEntry {
            name: entry.file_name().to_string_lossy().into_owned(),
            is_dir: entry.file_type()?.is_dir(),
        });
    }
    entries.sort();
    Ok(entries)
}

fn error(operation: &'static str, path: &Path, source: io::Error) -> DiskError {
    Shortages::record(&source);
    DiskError {
        operation,
        path: path.to_owned(),
        source,
    }
}

fn assert_aligned(pos: u64, len: usize) {
    assert!(
        pos.is_multiple_of(BLOCK_LEN as u64),
        "direct I/O must start at a block boundary"
    );
    assert!(
        len.is_multiple_of(BLOCK_LEN),
        "direct I/O must transfer whole blocks"
    );
}
