//! Seals a segment and starts the next. The crash-safety argument in `storage/FORMAT.md` depends on
//! the order of these steps.

use super::Log;
use super::state::Spare;
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};
use crate::files::AccessMode;
use crate::footer::{Footer, Trailer};
use crate::index::Index;
use crate::layout::segment_name;
use crate::position::Position;
use crate::segment::{Segment, SegmentEndState, Stage};
use crate::space::Space;
use millrace_model::{Offset, Timestamp};
use std::path::Path;

/// A segment's encoded footer and trailer, and their position.
pub(super) struct SegmentEnd {
    footer_at: Position,
    footer_len: u32,
    sealed_at: Timestamp,
    bytes: Vec<u8>,
}

impl SegmentEnd {
    pub(super) fn new(
        segment: &Segment,
        mut index: Index,
        end_state: &SegmentEndState,
        now: Timestamp,
        seed: u32,
    ) -> Self {
        index.transactions.close(end_state.open_from);
        let epochs = end_state.epochs.clone();
        let last_epoch = epochs.latest().unwrap_or_default();
        let producers = end_state.producers.clone();
        let (base, next) = (segment.base, segment.end);
        let footer = Footer {
            base,
            next,
            index,
            epochs,
            producers,
        };
        let mut bytes = footer.encode(seed);
        let footer_len = u32::try_from(bytes.len()).expect("a footer is far below 4 GiB");
        let footer_at = segment.data_end.block_ceil();
        let trailer = Trailer {
            base: segment.base,
            next: segment.end,
            data_end: segment.data_end,
            footer_at,
            footer_len,
            last_epoch,
            max_timestamp: segment.max_timestamp,
            sealed_at: now,
            compacted_to: segment.compacted_to,
            created: segment.created,
        };
        bytes.extend(trailer.encode(seed));
        Self {
            footer_at,
            footer_len,
            sealed_at: now,
            bytes,
        }
    }

    /// Writes footer and trailer, and gives the file its exact length, durably.
    pub(super) async fn write<D: Disk>(
        &self,
        storage: &crate::storage::Shared<D>,
        file: &D::File,
    ) -> Result<(), DiskError> {
        let page = storage.page_of(&self.bytes);
        file.write_at(&page, self.footer_at.0).await?;
        file.sync().await?;
        file.truncate(self.footer_at.plus(self.footer_len as usize + BLOCK_LEN).0)
            .await?;
        file.sync().await
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) const fn stage(&self) -> Stage {
        Stage::Sealed {
            footer_at: self.footer_at,
            footer_len: self.footer_len,
            sealed_at: self.sealed_at,
        }
    }
}

impl<D: Disk> Log<D> {
    /// Prepares for a write to the segment `base` by sealing all earlier segments and creating its
    /// file. The caller must hold the device gate.
    pub(super) async fn roll_to(&self, base: Offset) -> Result<(), DiskError> {
        while let Some(closed) = self.first_closed_before(base) {
            self.seal(closed).await?;
        }
        let has_file = self.state().segments.has_file(base);
        if !has_file {
            self.create_file(base).await?;
        }
        Ok(())
    }

    fn first_closed_before(&self, base: Offset) -> Option<Offset> {
        let state = self.state();
        let mut unsealed = state
            .segments
            .iter()
            .filter(|s| s.base < base && !s.is_sealed());
        unsealed.next().map(|segment| segment.base)
    }

    /// Seals a closed segment, all of whose frames are written.
    pub(super) async fn seal(&self, base: Offset) -> Result<(), DiskError> {
        self.set_aside_invalid_tail().await?;
        if self.state().has_unsynced_writes() {
            self.sync_written().await?;
        }
        let end = {
            let state = self.state();
            let segment = state
                .segments
                .at(base)
                .expect("an unsealed segment is never removed");
            let Stage::Closed(end_state) = &segment.stage else {
                panic!("a segment is closed before it is sealed");
            };
            assert!(
                segment.end <= state.appender.in_log(),
                "a footer follows frames that are durable in its file"
            );
            let index = segment.index.as_deref().cloned().unwrap_or_default();
            SegmentEnd::new(segment, index, end_state, state.clock, state.seed)
        };
        let _prealloc_guard = self.shared.prealloc_gate.enter().await;
        let file = self.file(base, AccessMode::WriteOnSync).await?;
        end.write(&self.shared.storage, &*file).await?;
        drop(file);
        self.shared.storage.files.close(self.key(base));
        let mut state = self.state_mut();
        let segment = state
            .segments
            .at_mut(base)
            .expect("an unsealed segment is never removed");
        segment.stage = end.stage();
        let next = segment.end;
        state.appender.mark_sealed_before(next);
        state.update_expiry();
        let exceeds_retention = state.expired().segments > 0;
        state.cleanup.set_exceeds_retention(exceeds_retention);
        Ok(())
    }

    /// Creates the file for the segment `base`, reusing a spare file if there is one.
    async fn create_file(&self, base: Offset) -> Result<(), DiskError> {
        let storage = &self.shared.storage;
        let path = self.path(base);
        let _prealloc_guard = self.shared.prealloc_gate.enter().await;
        // A write that failed on a full disk may have left a file of this name open. Data written
        // to that handle would be lost when the file is replaced.
        storage.files.close(self.key(base));
        storage.require_folder(&self.shared.dir).await?;
        let spare = self.state_mut().spares.pop();
        let len = match spare {
            Some(spare) => self.use_spare(spare, &path).await?,
            None => create_empty(&storage.disk, &path).await?,
        };
        storage.disk.sync_dir(&self.shared.dir).await?;
        let mut state = self.state_mut();
        state.space = Space::of_file(len);
        if let Some(segment) = state.segments.at_mut(base) {
            segment.has_file = true;
        }
        Ok(())
    }

    async fn use_spare(&self, spare: Spare, path: &Path) -> Result<u64, DiskError> {
        let recycled = &self.shared.storage.recycled_bytes;
        recycled.set(recycled.get().saturating_sub(spare.len));
        let from = self.shared.dir.join(&spare.name);
        self.shared.storage.disk.rename(&from, path).await?;
        Ok(spare.len)
    }

    /// Removes the files that are kept for reuse, so that other logs can use their space.
    pub async fn release_spares(&self) {
        let (storage, dir) = (&self.shared.storage, &self.shared.dir);
        let spares = std::mem::take(&mut self.state_mut().spares);
        for Spare { name, len } in spares {
            storage.recycled_bytes.update(|it| it.saturating_sub(len));
            // The next recovery removes a file that remains.
            if storage.disk.remove_file(&dir.join(name)).await.is_ok() {
                let _ = storage.disk.sync_dir(dir).await;
            }
        }
    }

    /// Keeps a deleted segment's file for reuse, or removes it.
    pub(super) async fn recycle(&self, segment: &Segment) -> Result<(), DiskError> {
        let storage = &self.shared.storage;
        let in_use = storage.files.close(self.key_of(segment));
        storage.cache.evict_segment(self.key_of(segment));
        let (path, len) = (self.path(segment.base), segment.bytes());
        let fits_budget = storage.recycled_bytes.get() + len <= storage.limits.recycled_bytes;
        let needs_spare = self.state().spares.is_empty();
        if in_use || !fits_budget || !needs_spare {
            return storage.disk.remove_file(&path).await;
        }
        let name = spare_name(segment.base);
        storage
            .disk
            .rename(&path, &self.shared.dir.join(&name))
            .await?;
        storage.disk.sync_dir(&self.shared.dir).await?;
        storage
            .recycled_bytes
            .set(storage.recycled_bytes.get() + len);
        self.state_mut().spares.push(Spare { name, len });
        Ok(())
    }

    /// Removes the files of merged segments, after making the compacted segments' names durable.
    /// The caller must hold `changes_gate`.
    pub(super) async fn remove_merged(&self) -> Result<(), DiskError> {
        let (storage, dir) = (&self.shared.storage, &self.shared.dir);
        if self.last_merged().is_none() {
            return Ok(());
        }
        storage.disk.sync_dir(dir).await?;
        while let Some(base) = self.last_merged() {
            match storage.disk.remove_file(&self.path(base)).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
            self.state_mut().segments.on_merged_removed();
        }
        storage.disk.sync_dir(dir).await
    }

    fn last_merged(&self) -> Option<Offset> {
        self.state().segments.last_merged()
    }
}

/// Returns the spare file name for the former segment `base`.
fn spare_name(base: Offset) -> String {
    segment_name(base).replace(".log", SPARE_SUFFIX)
}

/// The suffix of spare files.
pub(super) const SPARE_SUFFIX: &str = ".free";

/// Creates an empty file, truncating any file left by a failed attempt.
async fn create_empty<D: Disk>(disk: &D, path: &Path) -> Result<u64, DiskError> {
    match disk
        .open(path, OpenMode::CreateNew(Durability::OnSync))
        .await
    {
        Ok(_) => Ok(0),
        Err(error) if error.source.kind() == std::io::ErrorKind::AlreadyExists => {
            let file = disk.open(path, OpenMode::Write(Durability::OnSync)).await?;
            file.truncate(0).await?;
            file.sync().await?;
            Ok(0)
        }
        Err(error) => Err(error),
    }
}
