//! A shard's bounded LRU cache of open files. A log holds a file only for the duration of one
//! operation.

use crate::disk::{Disk, DiskError, Durability, OpenMode};
use crate::lru::Lru;
use millrace_model::Offset;
use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::path::Path;
use std::rc::Rc;

/// How a log file is accessed. Each mode has its own handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AccessMode {
    Read,
    WriteEach,
    WriteOnSync,
}

impl AccessMode {
    const fn mode(self) -> OpenMode {
        match self {
            Self::Read => OpenMode::Read,
            Self::WriteEach => OpenMode::Write(Durability::EachWrite),
            Self::WriteOnSync => OpenMode::Write(Durability::OnSync),
        }
    }
}

/// A segment of a log that is open in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentKey {
    /// The instance number of the opened log, which is never reused.
    pub(crate) log: u64,
    pub(crate) base: Offset,
    /// The segment's version, which changes when its file is replaced.
    pub(crate) version: u32,
}

impl SegmentKey {
    /// Returns the range that covers all keys of a log.
    pub(crate) const fn all_of(log: u64) -> RangeInclusive<Self> {
        let min = Self {
            log,
            base: Offset(0),
            version: 0,
        };
        let max = Self {
            log,
            base: Offset(u64::MAX),
            version: u32::MAX,
        };
        RangeInclusive::new(min, max)
    }
}

type Handles<D> = Lru<(SegmentKey, AccessMode), Rc<<D as Disk>::File>>;

/// An LRU cache of open segment files.
pub(crate) struct Files<D: Disk> {
    open: RefCell<Handles<D>>,
}

impl<D: Disk> Files<D> {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            open: RefCell::new(Lru::new(limit as u64)),
        }
    }

    /// Whether more than half of the allowed number of files are open.
    pub(crate) fn is_over_half_full(&self) -> bool {
        let open = self.open.borrow();
        open.weight() > open.limit() / 2
    }

    /// The segment's file, if it is open.
    pub(crate) fn find(&self, key: SegmentKey, access: AccessMode) -> Option<Rc<D::File>> {
        self.open.borrow_mut().find(&(key, access))
    }

    /// Opens and caches a segment's file that [`Self::find`] has not found.
    pub(crate) async fn open(
        &self,
        disk: &D,
        key: SegmentKey,
        access: AccessMode,
        path: &Path,
    ) -> Result<Rc<D::File>, DiskError> {
        let file = Rc::new(disk.open(path, access.mode()).await?);
        self.open
            .borrow_mut()
            .insert((key, access), Rc::clone(&file), 1);
        Ok(file)
    }

    /// Drops the cached handles of a segment; each closes when its last user is done. Returns
    /// whether any is still in use.
    pub(crate) fn close(&self, key: SegmentKey) -> bool {
        let mut open = self.open.borrow_mut();
        [
            AccessMode::Read,
            AccessMode::WriteEach,
            AccessMode::WriteOnSync,
        ]
        .into_iter()
        .filter_map(|access| open.remove(&(key, access)))
        .any(|file| Rc::strong_count(&file) > 1)
    }

    /// Drops the segment's cached handle for one access mode.
    pub(crate) fn close_handle(&self, key: SegmentKey, access: AccessMode) {
        self.open.borrow_mut().remove(&(key, access));
    }

    /// Closes all files of a log.
    pub(crate) fn close_log(&self, log: u64) {
        let (first, last) = SegmentKey::all_of(log).into_inner();
        self.open
            .borrow_mut()
            .remove_range((first, AccessMode::Read)..=(last, AccessMode::WriteOnSync));
    }
}
