//! An open file on the in-memory disk.

use std::io;
use std::path::{Path, PathBuf};

use super::faults::{Operation, io_error, no_space_error};
use super::names::NodeId;
use super::record::Event;
use super::{MemoryDisk, State, error};
use crate::disk::{BLOCK_LEN, Buffer, DiskError, Durability, File, OpenMode, Page, SECTOR_LEN};

/// An open file of a [`MemoryDisk`].
pub struct MemoryFile {
    disk: MemoryDisk,
    id: NodeId,
    path: PathBuf,
    mode: OpenMode,
}

impl MemoryFile {
    pub(super) fn new(disk: MemoryDisk, id: NodeId, path: &Path, mode: OpenMode) -> Self {
        Self {
            disk,
            id,
            path: path.to_owned(),
            mode,
        }
    }

    fn durability(&self, operation: Operation) -> Result<Durability, DiskError> {
        match self.mode {
            OpenMode::Write(durability) | OpenMode::CreateNew(durability) => Ok(durability),
            OpenMode::Read => Err(self.error(operation, io::ErrorKind::PermissionDenied.into())),
        }
    }

    /// Waits for a write in flight to complete and returns its result.
    async fn wait_for_write(&self, len: u64) -> Result<(), io::Error> {
        self.disk.pass_io_point().await;
        let mut state = self.disk.state.borrow_mut();
        if state.faults.should_fail(Operation::Write, &self.path) {
            return Err(io_error());
        }
        if state.fits(self.id, len) {
            Ok(())
        } else {
            Err(no_space_error())
        }
    }

    fn error(&self, operation: Operation, source: io::Error) -> DiskError {
        error(operation, &self.path, source)
    }
}

impl File for MemoryFile {
    type Buf = Buffer;
    type Page = Page;

    async fn read_at(&self, pos: u64, len: usize) -> Result<Page, DiskError> {
        assert_aligned(pos, len);
        self.disk.begin(Operation::Read, &self.path).await?;
        let page = {
            let tree = self.disk.tree();
            if tree
                .image(self.id)
                .unreadable
                .is_some_and(|it| (pos..pos + len as u64).contains(&it))
            {
                return Err(self.error(Operation::Read, io_error()));
            }
            let mut buffer = Buffer::new(len.max(BLOCK_LEN));
            let content = tree.image(self.id).readable();
            let read = content.read(pos as usize, &mut buffer.as_mut()[..len]);
            buffer.freeze(read)
        };
        self.disk.pass_io_point().await;
        Ok(page)
    }

    /// # Panics
    /// If another write to the same bytes is in flight. The result would be undefined on a real
    /// disk.
    async fn write_at(&self, page: &Page, pos: u64) -> Result<(), DiskError> {
        assert_aligned(pos, page.as_ref().len());
        let durability = self.durability(Operation::Write)?;
        self.disk.begin(Operation::Write, &self.path).await?;
        let stamp = {
            let mut state = self.disk.state.borrow_mut();
            let State { tree, rng, .. } = &mut *state;
            let image = tree.image_mut(self.id);
            assert!(
                !image.overlaps_write_in_flight(pos as usize, page.as_ref().len()),
                "two overlapping writes are in flight"
            );
            image.begin_write(pos as usize, page, || rng.bool())
        };
        let result = self.wait_for_write(pos + page.as_ref().len() as u64).await;
        {
            let mut state = self.disk.state.borrow_mut();
            let State {
                tree, rng, faults, ..
            } = &mut *state;
            let image = tree.image_mut(self.id);
            match &result {
                Ok(()) => {
                    image
                        .unreadable
                        .take_if(|it| (pos..pos + page.as_ref().len() as u64).contains(it));
                    image.end_write(
                        stamp,
                        durability == Durability::EachWrite && !faults.fakes_durability,
                    );
                    state.record_event(|| Event::Write(self.id, pos, page.clone()));
                }
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    // Sectors that need no new space may have been written.
                    let old = image.readable().len().saturating_sub(pos as usize) / SECTOR_LEN;
                    image.fail_write(stamp, |index| index < old && rng.bool());
                }
                Err(_) => image.fail_write(stamp, |_| rng.bool()),
            }
        }
        self.disk.yield_randomly().await;
        result.map_err(|source| self.error(Operation::Write, source))
    }

    async fn sync(&self) -> Result<(), DiskError> {
        let point = self.disk.tree().image(self.id).sync_point();
        self.disk.begin(Operation::Sync, &self.path).await?;
        self.disk.pass_io_point().await;
        {
            let mut state = self.disk.state.borrow_mut();
            if !state.faults.fakes_durability {
                state.tree.image_mut(self.id).sync(point);
            }
        }
        self.disk.yield_randomly().await;
        Ok(())
    }

    async fn allocate(&self, len: u64) -> Result<(), DiskError> {
        self.durability(Operation::Allocate)?;
        self.disk.begin(Operation::Allocate, &self.path).await?;
        let reserved = {
            let mut state = self.disk.state.borrow_mut();
            let fits = state.fits(self.id, len);
            if fits {
                state.tree.image_mut(self.id).reserve(len);
            }
            fits.then_some(()).ok_or_else(no_space_error)
        };
        self.disk.pass_io_point().await;
        reserved.map_err(|source| self.error(Operation::Allocate, source))
    }

    /// # Panics
    /// If a write to the truncated range is in flight.
    async fn truncate(&self, len: u64) -> Result<(), DiskError> {
        self.durability(Operation::Truncate)?;
        self.disk.begin(Operation::Truncate, &self.path).await?;
        {
            let mut state = self.disk.state.borrow_mut();
            let image = state.tree.image_mut(self.id);
            assert!(
                !image.overlaps_write_in_flight(len as usize, usize::MAX),
                "the file was truncated during a write"
            );
            image.unreadable.take_if(|it| *it >= len);
            image.set_len(len as usize);
            state.record_event(|| Event::Length(self.id, len));
        }
        self.disk.pass_io_point().await;
        Ok(())
    }

    async fn len(&self) -> Result<u64, DiskError> {
        self.disk.begin(Operation::Read, &self.path).await?;
        let len = self.disk.tree().image(self.id).readable().len();
        self.disk.pass_io_point().await;
        Ok(len as u64)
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
