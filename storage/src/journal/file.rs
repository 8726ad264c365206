//! Creates, lists, opens and reads journal files.

use super::codec::{JournalRun, JournalWrite, LABEL_BLOCKS, Label, Shape};
use super::reader::{self, Blocks, RecoveredJournal};
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};
use crate::planted::{Planted, is_planted};
use crate::storage::Shared;
use crate::watch::try_join_all;
use millrace_model::{FrameHeader, LogId, Offset, Timestamp};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Directory of all journals, below the data directory.
const JOURNALS_DIR: &str = "journal";

/// The number of blocks per I/O when creating or reading a file.
const IO_BLOCKS: u32 = 256;

/// The parameters for creating a journal that does not exist yet.
#[derive(Clone, Copy, Debug)]
pub struct JournalPlan {
    /// The number of 4 KiB blocks in a chunk, which is the unit of reuse.
    pub chunk_blocks: u32,
    /// The minimum number of chunks in the file.
    pub chunks: u32,
    /// Allows more chunks on a fast device.
    pub growth: Option<JournalGrowth>,
    /// A random number that is unique to this journal file.
    pub id: u64,
    /// The start epoch, which increases with each broker start.
    pub epoch: u32,
}

/// The limits up to which chunks are added to a new journal. They are written one at a time, so
/// other writers wait for at most one.
#[derive(Clone, Copy, Debug)]
pub struct JournalGrowth {
    /// The maximum size of the file.
    pub max_bytes: u64,
    /// No chunk is started once this time has passed since `started_at`.
    pub max_time: Duration,
    /// The start of the file's creation.
    pub started_at: Instant,
    /// Reads the caller's monotonic clock.
    pub elapsed: fn(Instant) -> Duration,
}

impl JournalGrowth {
    fn next(self, shape: Shape) -> Option<Shape> {
        let has_time = (self.elapsed)(self.started_at) < self.max_time;
        Shape::new(shape.chunk_blocks, shape.chunks + 1)
            .filter(|it| it.bytes() <= self.max_bytes && has_time)
    }
}

/// Adapts a file for the journal reader.
struct FileBlocks<'a, F>(&'a F);

impl<F: File<Page: AsRef<[u8]>>> Blocks for FileBlocks<'_, F> {
    type Error = DiskError;

    async fn read(&self, blocks: Range<u32>) -> Result<Vec<u8>, DiskError> {
        let mut bytes = Vec::with_capacity(blocks.len() * BLOCK_LEN);
        for block in blocks.clone().step_by(IO_BLOCKS as usize) {
            let len = (blocks.end - block).min(IO_BLOCKS) as usize * BLOCK_LEN;
            let page = self.0.read_at(position(block), len).await?;
            bytes.extend_from_slice(page.as_ref());
        }
        Ok(bytes)
    }
}

/// An opened journal file and its recovered contents.
pub(super) struct OpenedJournal<D: Disk> {
    pub(super) file: D::File,
    pub(super) label: Label,
    pub(super) recovered: RecoveredJournal,
}

/// Returns the path of the journal `name`.
fn path<D: Disk>(storage: &Shared<D>, name: u32) -> PathBuf {
    storage.root.join(JOURNALS_DIR).join(name.to_string())
}

/// Opens and reads the journal `name`. Returns `None` if the file does not exist.
pub(super) async fn open<D: Disk>(
    storage: &Shared<D>,
    name: u32,
) -> Result<Option<OpenedJournal<D>>, DiskError> {
    let path = path(storage, name);
    let mode = OpenMode::Write(Durability::EachWrite);
    let file = match storage.disk.open(&path, mode).await {
        Err(error) if error.is_not_found() => return Ok(None),
        file => file?,
    };
    // A killed process may still have a write in flight. The data directory's lock does not cover
    // this, because it is on another file, which is closed earlier.
    file.lock().await?;
    file.lock_shared().await?;
    // Make the file's name, and any data that a killed process left in the device cache, durable
    // before relying on them.
    file.sync().await?;
    let dir = storage.root.join(JOURNALS_DIR);
    storage.disk.sync_dir(&dir).await?;
    read(file, path).await.map(Some)
}

async fn read<D: Disk>(file: D::File, path: PathBuf) -> Result<OpenedJournal<D>, DiskError> {
    let blocks = FileBlocks(&file);
    let label = Label::decode(&blocks.read(0..LABEL_BLOCKS).await?).map_err(|error| DiskError {
        operation: "read the label of the journal",
        path,
        source: io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
    })?;
    let recovered = reader::read(&blocks, label.shape, label.seed()).await?;
    Ok(OpenedJournal {
        file,
        label,
        recovered,
    })
}

/// What the journals of a directory have of one log.
#[derive(Clone, Copy, Debug, Default)]
pub struct JournaledLog {
    /// Whether a run begins at offset 0.
    pub has_first_batch: bool,
    /// The frame that was written last.
    pub last: Option<FrameHeader>,
}

/// Returns the logs that have runs of this broker in any journal.
pub(super) async fn logs<D: Disk>(
    storage: &Shared<D>,
) -> Result<BTreeMap<LogId, JournaledLog>, DiskError> {
    let mut logs = BTreeMap::<LogId, JournaledLog>::new();
    visit_runs(storage, |run, mut frames| {
        if run.broker == 0 || run.broker == storage.broker() {
            let log = logs.entry(run.log).or_default();
            log.has_first_batch |= run.base == Offset::ZERO;
            while let Ok(header) = FrameHeader::parse(frames, run.log.checksum_seed()) {
                log.last = Some(header);
                frames = frames.get(header.len()..).unwrap_or_default();
            }
        }
    })
    .await?;
    Ok(logs)
}

async fn open_read_only<D: Disk>(
    storage: &Shared<D>,
    name: u32,
) -> Result<OpenedJournal<D>, DiskError> {
    let path = path(storage, name);
    read(storage.disk.open(&path, OpenMode::Read).await?, path).await
}

/// Passes each run in all journals to `visit`, and changes nothing.
pub(crate) async fn visit_runs<D: Disk>(
    storage: &Shared<D>,
    mut visit: impl FnMut(JournalRun, &[u8]),
) -> Result<(), DiskError> {
    for name in list(storage).await? {
        let journal = open_read_only(storage, name).await?;
        for write in &journal.recovered.writes {
            let bytes = FileBlocks(&journal.file).read(write.blocks.clone()).await?;
            for located in &write.runs {
                let at = (located.frames.start - position(write.blocks.start)) as usize;
                let frames = bytes.get(at..at + located.len());
                visit(located.run, frames.unwrap_or_default());
            }
        }
    }
    Ok(())
}

/// Returns the log of some run in the journal `name`, without reading the whole file.
pub(super) async fn any_log<D: Disk>(storage: &Shared<D>, name: u32) -> Option<LogId> {
    let file = storage
        .disk
        .open(&path(storage, name), OpenMode::Read)
        .await
        .ok()?;
    let blocks = FileBlocks(&file);
    let shape = Label::decode(&blocks.read(0..LABEL_BLOCKS).await.ok()?)
        .ok()?
        .shape;
    for first in (0..shape.chunks).map(|it| shape.first_of(it)) {
        let block = blocks.read(first..first + 1).await.unwrap_or_default();
        if let Some(log) = JournalRun::first_log_in(&block) {
            return Some(log);
        }
    }
    None
}

/// Like [`open`], but creates the journal if necessary.
pub(super) async fn open_or_create<D: Disk>(
    storage: &Shared<D>,
    name: u32,
    plan: &JournalPlan,
) -> Result<OpenedJournal<D>, DiskError> {
    if let Some(opened) = open(storage, name).await? {
        return Ok(opened);
    }
    create(storage, name, plan).await?;
    let opened = open(storage, name).await?;
    // The disk may have been unmounted in the meantime.
    opened.ok_or_else(|| DiskError {
        operation: "open the journal",
        path: path(storage, name),
        source: io::ErrorKind::NotFound.into(),
    })
}

/// Opens a journal that another shard has read. Every handle holds the lock, because any of them
/// can have the last write of a killed process in flight.
pub(super) async fn reopen<D: Disk>(storage: &Shared<D>, name: u32) -> Result<D::File, DiskError> {
    let mode = OpenMode::Write(Durability::EachWrite);
    let file = storage.disk.open(&path(storage, name), mode).await?;
    file.lock_shared().await?;
    Ok(file)
}

/// Returns the error for a journal that another shard did not finish opening.
pub(super) fn abandoned_error<D: Disk>(storage: &Shared<D>, name: u32) -> DiskError {
    DiskError {
        operation: "open the journal",
        path: path(storage, name),
        source: io::Error::other("the shard that was opening it has stopped"),
    }
}

/// Creates an empty journal. The file gets its final name only after it is fully durable.
async fn create<D: Disk>(
    storage: &Shared<D>,
    name: u32,
    plan: &JournalPlan,
) -> Result<(), DiskError> {
    let (disk, path) = (&storage.disk, path(storage, name));
    let mut shape = Shape::new(plan.chunk_blocks, plan.chunks).ok_or_else(|| DiskError {
        operation: "create the journal",
        path: path.clone(),
        source: io::Error::new(io::ErrorKind::InvalidInput, "invalid journal lengths"),
    })?;
    let dir = storage.root.join(JOURNALS_DIR);
    disk.create_dir_all(&dir).await?;
    let new = path.with_extension("new");
    remove(disk, &new).await?;
    let mode = OpenMode::CreateNew(Durability::OnSync);
    let file = disk.open(&new, mode).await?;
    write_zeros(storage, &file, LABEL_BLOCKS + 1..shape.blocks()).await?;
    while let Some(larger) = plan.growth.and_then(|it| it.next(shape)) {
        write_zeros(storage, &file, shape.blocks()..larger.blocks()).await?;
        // Otherwise, the time would be that of a cache.
        file.sync().await?;
        shape = larger;
    }
    let label = Label { shape, id: plan.id };
    let empty = JournalWrite {
        is_closing: true,
        ..JournalWrite::new(1, (1, LABEL_BLOCKS), plan.epoch, Timestamp(0))
    };
    let mut bytes = label.encode();
    bytes.extend(empty.encode_empty(label.seed()));
    let page = storage.page_of(&bytes);
    file.write_at(&page, 0).await?;
    file.sync().await?;
    disk.rename(&new, &path).await?;
    disk.sync_dir(&dir).await
}

/// Submits all writes together. The journal is created when the device is busy, so sequential
/// writes would each wait in its queue.
async fn write_zeros<D: Disk>(
    storage: &Shared<D>,
    file: &D::File,
    blocks: Range<u32>,
) -> Result<(), DiskError> {
    let zeros = storage.page_of(&vec![0; IO_BLOCKS as usize * BLOCK_LEN]);
    let remainder = (blocks.end - blocks.start) % IO_BLOCKS;
    let last = blocks.end - remainder;
    let pieces = (blocks.start..last).step_by(IO_BLOCKS as usize);
    try_join_all(pieces.map(|at| file.write_at(&zeros, position(at)))).await?;
    if remainder > 0 {
        let zeros = storage.page_of(&vec![0; remainder as usize * BLOCK_LEN]);
        file.write_at(&zeros, position(last)).await?;
    }
    Ok(())
}

/// Returns the names of the existing journals.
pub(super) async fn list<D: Disk>(storage: &Shared<D>) -> Result<Vec<u32>, DiskError> {
    let dir = storage.root.join(JOURNALS_DIR);
    let entries = match storage.disk.list(&dir).await {
        Err(error) if error.is_not_found() => Vec::new(),
        entries => entries?,
    };
    let mut names: Vec<u32> = entries
        .iter()
        .filter_map(|entry| {
            let name = entry.name.parse().ok()?;
            let is_canonical = u32::to_string(&name) == entry.name;
            is_canonical.then_some(name)
        })
        .collect();
    names.sort_unstable();
    if is_planted(Planted::JournalLeftOut) {
        names.pop();
    }
    Ok(names)
}

/// Removes the journal `name`. Succeeds if it does not exist.
pub(super) async fn delete<D: Disk>(storage: &Shared<D>, name: u32) -> Result<(), DiskError> {
    remove(&storage.disk, &path(storage, name)).await?;
    let dir = storage.root.join(JOURNALS_DIR);
    match storage.disk.sync_dir(&dir).await {
        Err(error) if error.is_not_found() => Ok(()),
        synced => synced,
    }
}

async fn remove<D: Disk>(disk: &D, path: &Path) -> Result<(), DiskError> {
    match disk.remove_file(path).await {
        Err(error) if error.is_not_found() => Ok(()),
        removed => removed,
    }
}

pub(super) const fn position(block: u32) -> u64 {
    block as u64 * BLOCK_LEN as u64
}
