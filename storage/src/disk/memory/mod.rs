//! A deterministic in-memory disk that simulates crashes, torn writes, bit rot, false durability
//! reports and a full device.
//!
//! Each operation passes two *I/O points*, one at its start and one at its end. A crash can be
//! scheduled at any of them ([`MemoryDisk::crash_after`]). After that no operation completes, as in
//! a power failure, and [`MemoryDisk::crash`] returns the disk as the next boot finds it. The crash
//! model is described in `image.rs` for file contents and in `names.rs` for directory entries.
//!
//! Operations yield at random, so with [`executor::LocalTasks`] each seed gives one interleaving.
//!
//! Permissions, links, special files and the loss of a whole device are not modelled.

mod content;
pub mod executor;
mod faults;
mod file;
mod image;
mod names;
mod record;
#[cfg(test)]
mod tests;

use std::cell::{RefCell, RefMut};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use self::executor::yield_now;
use self::faults::{Faults, io_error};
use self::names::{NodeId, Tree};
use self::record::{Event, Record};
use super::{BLOCK_LEN, Buffer, DirEntry, Disk, DiskError, OpenMode, Page, SECTOR_LEN};

pub use self::faults::Operation;
pub use self::file::MemoryFile;

/// The fill byte for new buffers, which exposes code that expects zeros.
const GARBAGE: u8 = 0xdb;

/// The maximum free space on a nearly full device, in bytes.
const NEARLY_FULL_FREE_BYTES: u64 = 6 * BLOCK_LEN as u64;

/// The maximum number of times that an operation yields at each I/O point.
const MAX_YIELDS: u32 = 2;

/// An in-memory disk with fault injection. Clones share the same disk.
#[derive(Clone)]
pub struct MemoryDisk {
    state: Rc<RefCell<State>>,
}

struct State {
    tree: Tree,
    faults: Faults,
    rng: fastrand::Rng,
    record: Option<Record>,
    points: u64,
    crashed: bool,
}

impl MemoryDisk {
    /// Creates an empty disk without faults. `seed` determines all random choices.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::with_tree(Tree::default(), seed)
    }

    fn with_tree(tree: Tree, seed: u64) -> Self {
        let state = State {
            tree,
            faults: Faults::default(),
            rng: fastrand::Rng::with_seed(seed),
            record: None,
            points: 0,
            crashed: false,
        };
        Self {
            state: Rc::new(RefCell::new(state)),
        }
    }

    /// Simulates a power failure: no further operation on this disk completes. Returns the disk as
    /// the next boot finds it, with the same capacity and no other faults.
    #[must_use]
    pub fn crash(&self, rng: &mut fastrand::Rng) -> Self {
        let mut state = self.state.borrow_mut();
        state.crashed = true;
        let after = Self::with_tree(state.tree.crash(rng), rng.u64(..));
        after.state.borrow_mut().faults = state.faults.persistent();
        after
    }

    /// Simulates a process kill: no further operation on this disk completes. Written data stays
    /// readable but does not become durable, and a write in flight may be partly applied. Returns
    /// the disk as the next process finds it.
    #[must_use]
    pub fn kill(&self, rng: &mut fastrand::Rng) -> Self {
        let mut state = self.state.borrow_mut();
        state.crashed = true;
        let after = Self::with_tree(state.tree.kill(rng), rng.u64(..));
        after.state.borrow_mut().faults = state.faults.persistent();
        after
    }

    /// Frees the contents of a disk that is no longer used, even if clones of it still exist.
    pub fn clear(&self) {
        let mut state = self.state.borrow_mut();
        state.crashed = true;
        state.tree = Tree::default();
    }

    /// Stops the disk permanently after `points` more I/O points.
    pub fn crash_after(&self, points: u64) {
        self.state.borrow_mut().faults.crash_in = Some(points);
    }

    /// Cancels [`MemoryDisk::crash_after`] if the crash has not happened yet.
    pub fn cancel_crash(&self) {
        self.state.borrow_mut().faults.crash_in = None;
    }

    /// Whether the disk has stopped.
    #[must_use]
    pub fn is_crashed(&self) -> bool {
        self.state.borrow().crashed
    }

    /// Returns the number of I/O points passed. It is deterministic for a given program and seed,
    /// so a test can crash at each point in turn.
    #[must_use]
    pub fn io_points(&self) -> u64 {
        self.state.borrow().points
    }

    /// Makes one operation of this kind fail with EIO after `after` more have succeeded. A failed
    /// write leaves any subset of its sectors.
    pub fn fail(&self, operation: Operation, after: u64) {
        self.fail_at("", operation, after);
    }

    /// Like `fail`, but only for paths that start with `path`.
    pub fn fail_at(&self, path: &str, operation: Operation, after: u64) {
        self.state.borrow_mut().faults.fail(path, operation, after);
    }

    /// Simulates other processes that constantly fill and free the device, so that each allocation
    /// finds at most a few free blocks.
    pub fn set_nearly_full(&self, is_nearly_full: bool) {
        self.state.borrow_mut().faults.is_nearly_full = is_nearly_full;
    }

    /// Sets the total capacity in bytes; `None` means unlimited. Existing data is kept.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.borrow_mut().faults.capacity = bytes;
    }

    /// Returns the total space used by files, including reservations.
    #[must_use]
    pub fn allocated(&self) -> u64 {
        self.state.borrow().tree.allocated()
    }

    /// Makes writes and syncs report durability without providing it, like a device with a broken
    /// write cache.
    pub fn fake_durability(&self, fakes_durability: bool) {
        self.state.borrow_mut().faults.fakes_durability = fakes_durability;
    }

    /// Flips one bit of a stored byte. A position beyond the end of the file is ignored.
    ///
    /// # Errors
    /// If the file does not exist.
    pub fn flip(&self, path: &Path, byte: u64, bit: u8) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        let id = state.tree.file(path)?;
        state.tree.image_mut(id).flip(byte as usize, bit);
        Ok(())
    }

    /// Makes reads of the block with this byte fail until it is overwritten, or ends that fault.
    ///
    /// # Errors
    /// If the file does not exist.
    pub fn set_unreadable(&self, path: &Path, byte: Option<u64>) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        let id = state.tree.file(path)?;
        state.tree.image_mut(id).unreadable = byte;
        Ok(())
    }

    /// Returns the files under `path` and their lengths, sorted by path.
    #[must_use]
    pub fn files(&self, path: &Path) -> Vec<(PathBuf, u64)> {
        let mut found = Vec::new();
        let state = self.state.borrow();
        let mut open = vec![path.to_owned()];
        while let Some(dir) = open.pop() {
            for entry in state.tree.list(&dir).unwrap_or_default() {
                let path = dir.join(&entry.name);
                if entry.is_dir {
                    open.push(path);
                } else {
                    let id = state.tree.file(&path).expect("the name was just listed");
                    let len = state.tree.image(id).readable().len() as u64;
                    found.push((path, len));
                }
            }
        }
        found.sort();
        found
    }

    /// Returns the contents of a file without passing an I/O point.
    ///
    /// # Errors
    /// If the file does not exist.
    pub fn content(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = self.state.borrow();
        let id = state.tree.file(path)?;
        Ok(state.tree.image(id).readable().to_vec())
    }

    /// Starts recording every change, for [`MemoryDisk::prefix`].
    pub fn record(&self) {
        let mut state = self.state.borrow_mut();
        state.record = Some(Record::new(state.tree.clone()));
    }

    /// Returns the number of recorded changes.
    #[must_use]
    pub fn recorded(&self) -> usize {
        self.state.borrow().record.as_ref().map_or(0, Record::len)
    }

    /// Returns a disk with exactly the first `changes` recorded changes applied and durable.
    ///
    /// # Panics
    /// If fewer changes were recorded.
    #[must_use]
    pub fn prefix(&self, changes: usize, seed: u64) -> Self {
        let state = self.state.borrow();
        let record = state.record.as_ref().expect("recording was started");
        Self::with_tree(record.replay(changes), seed)
    }

    /// Starts an operation. Never completes if the disk has stopped.
    async fn begin(&self, operation: Operation, path: &Path) -> Result<(), DiskError> {
        self.pass_io_point().await;
        if operation != Operation::Write
            && self.state.borrow_mut().faults.should_fail(operation, path)
        {
            return Err(error(operation, path, io_error()));
        }
        Ok(())
    }

    /// Passes an I/O point, where other tasks may run and the disk may stop.
    async fn pass_io_point(&self) {
        self.yield_randomly().await;
        let stopped = {
            let mut state = self.state.borrow_mut();
            state.points += 1;
            match &mut state.faults.crash_in {
                Some(0) => state.crashed = true,
                Some(remaining) => *remaining -= 1,
                None => {}
            }
            state.crashed
        };
        if stopped {
            std::future::pending::<()>().await;
        }
    }

    /// Yields a random number of times, so that completions can be reordered.
    async fn yield_randomly(&self) {
        let yields = self.state.borrow_mut().rng.u32(..=MAX_YIELDS);
        for _ in 0..yields {
            yield_now().await;
        }
        if self.is_crashed() {
            std::future::pending::<()>().await;
        }
    }

    /// Runs a directory operation, with one I/O point before the change and one after.
    async fn run_dir_operation<T>(
        &self,
        operation: Operation,
        path: &Path,
        change: impl FnOnce(&mut Tree) -> io::Result<T>,
        event: impl FnOnce() -> Event,
    ) -> Result<T, DiskError> {
        self.begin(operation, path).await?;
        let done = {
            let mut state = self.state.borrow_mut();
            let done = change(&mut state.tree).map_err(|source| error(operation, path, source))?;
            state.record_event(event);
            done
        };
        self.pass_io_point().await;
        Ok(done)
    }

    fn tree(&self) -> RefMut<'_, Tree> {
        RefMut::map(self.state.borrow_mut(), |state| &mut state.tree)
    }
}

impl State {
    fn record_event(&mut self, event: impl FnOnce() -> Event) {
        if let Some(record) = &mut self.record {
            record.push(event());
        }
    }

    /// Whether there is space for the file `id` to grow to `len` bytes.
    fn fits(&mut self, id: NodeId, len: u64) -> bool {
        let growth = len.saturating_sub(self.tree.image(id).allocated());
        if growth == 0 {
            return true;
        }
        if self.faults.is_nearly_full && growth > self.rng.u64(..NEARLY_FULL_FREE_BYTES) {
            return false;
        }
        let fits = |capacity| self.tree.allocated().saturating_add(growth) <= capacity;
        self.faults.capacity.is_none_or(fits)
    }
}

impl Disk for MemoryDisk {
    type File = MemoryFile;
    type Buf = Buffer;
    type Page = Page;

    fn buffer(&self, len: usize) -> Buffer {
        assert!(
            len.is_multiple_of(BLOCK_LEN),
            "a buffer is made of whole blocks"
        );
        let mut buffer = Buffer::new(len);
        buffer.as_mut().fill(GARBAGE);
        buffer
    }

    fn copy(&self, bytes: &[u8]) -> Page {
        Page::copy_of(bytes)
    }

    fn freeze(&self, buffer: Buffer, len: usize) -> Page {
        assert!(
            len.is_multiple_of(BLOCK_LEN),
            "a page is made of whole blocks"
        );
        buffer.freeze(len)
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> Result<MemoryFile, DiskError> {
        self.begin(Operation::Open, path).await?;
        let id = {
            let mut state = self.state.borrow_mut();
            let id = match mode {
                OpenMode::CreateNew(_) => state.tree.create(path),
                OpenMode::Read | OpenMode::Write(_) => state.tree.file(path),
            };
            let id = id.map_err(|source| error(Operation::Open, path, source))?;
            if let OpenMode::CreateNew(_) = mode {
                state.record_event(|| Event::Create(path.to_owned()));
            }
            id
        };
        self.pass_io_point().await;
        Ok(MemoryFile::new(self.clone(), id, path, mode))
    }

    async fn create_dir_all(&self, path: &Path) -> Result<(), DiskError> {
        let mut ancestors: Vec<&Path> = path.ancestors().collect();
        ancestors.reverse();
        for dir in ancestors
            .into_iter()
            .filter(|dir| dir.file_name().is_some())
        {
            let create = |tree: &mut Tree| tree.create_dir(dir);
            self.run_dir_operation(Operation::CreateDir, dir, create, || {
                Event::CreateDir(dir.to_owned())
            })
            .await?;
            // Sync even if the directory existed, because its creator may have exited before
            // syncing.
            self.sync_dir(dir.parent().unwrap_or(Path::new(""))).await?;
        }
        Ok(())
    }

    async fn list(&self, path: &Path) -> Result<Vec<DirEntry>, DiskError> {
        self.begin(Operation::List, path).await?;
        let entries = self.tree().list(path);
        self.pass_io_point().await;
        entries.map_err(|source| error(Operation::List, path, source))
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let change = |tree: &mut Tree| tree.rename(from, to);
        let event = || Event::Rename(from.to_owned(), to.to_owned());
        self.run_dir_operation(Operation::Rename, from, change, event)
            .await
    }

    async fn remove_file(&self, path: &Path) -> Result<(), DiskError> {
        let change = |tree: &mut Tree| tree.remove_file(path);
        self.run_dir_operation(Operation::Remove, path, change, || {
            Event::RemoveFile(path.to_owned())
        })
        .await
    }

    async fn remove_dir_all(&self, path: &Path) -> Result<(), DiskError> {
        let entries = match self.list(path).await {
            Err(error) if error.is_not_found() => return Ok(()),
            result => result?,
        };
        for entry in entries {
            let child = path.join(&entry.name);
            if entry.is_dir {
                Box::pin(self.remove_dir_all(&child)).await?;
            } else {
                self.remove_file(&child).await?;
            }
        }
        let change = |tree: &mut Tree| tree.remove_dir(path);
        self.run_dir_operation(Operation::Remove, path, change, || {
            Event::RemoveDir(path.to_owned())
        })
        .await
    }

    async fn sync_dir(&self, path: &Path) -> Result<(), DiskError> {
        self.begin(Operation::SyncDir, path).await?;
        self.pass_io_point().await;
        let synced = self.tree().sync_dir(path);
        self.yield_randomly().await;
        synced.map_err(|source| error(Operation::SyncDir, path, source))
    }
}

fn error(operation: Operation, path: &Path, source: io::Error) -> DiskError {
    DiskError {
        operation: operation.verb(),
        path: path.to_owned(),
        source,
    }
}

const _: () = assert!(BLOCK_LEN.is_multiple_of(SECTOR_LEN));
