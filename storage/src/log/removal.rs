//! The one place where recovery and truncations remove bytes from a log's folder.
//!
//! **Invariant:** bytes are erased only for one of the reasons in [`Proof`]. All others are durable
//! under another name first, and stay there until a user purges them.

use std::ops::Range;
use std::path::Path;

use super::salvage::READ_LEN;
use crate::disk::{Disk, DiskError, Durability, File, OpenMode};
use crate::kept_file::{KeptContent, KeptFile};
use crate::position::Position;
use crate::storage::Shared;

/// The name of an unfinished copy, which recovery removes.
pub(super) const TEMPORARY_FILE: &str = "set-aside.clean";

/// The part of a file to remove.
#[derive(Clone, Debug)]
pub(super) enum Extent {
    /// The whole file. Keeping it needs no free space.
    File,
    /// Everything from the start of this range on. Nothing after the range is worth keeping.
    Tail(Range<Position>),
}

/// What becomes of removed bytes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disposal<'a> {
    /// They are not needed.
    Erase(Proof),
    /// They are kept under this name.
    Keep(&'a str),
}

/// The reason why bytes are not the last copy of an acknowledged record.
#[derive(Clone, Copy, Debug)]
pub(super) enum Proof {
    /// They are temporary, or the log has recorded their deletion.
    Obsolete,
    /// An intact compacted segment has replaced them.
    Compacted,
    /// A durable truncation covers them, and its caller has set aside what it needs.
    Truncated,
    /// They are a write that never completed, and the disk has no room for a copy.
    Incomplete,
}

impl<D: Disk> Shared<D> {
    /// Removes a part of the file `name` in `dir`. The change is durable, except for an erased file.
    ///
    /// # Errors
    /// [`DiskError`]; the bytes are still in place unless their copy is complete.
    pub(super) async fn remove_bytes(
        &self,
        dir: &Path,
        name: &str,
        extent: Extent,
        disposal: Disposal<'_>,
    ) -> Result<(), DiskError> {
        let path = dir.join(name);
        if let Disposal::Erase(proof) = disposal {
            tracing::trace!(path = %path.display(), ?extent, ?proof, "erasing");
        }
        match (extent, disposal) {
            (Extent::File, Disposal::Erase(_)) => match self.disk.remove_file(&path).await {
                // A skip reuses and renames the temporary file of an interrupted one.
                Err(error) if error.is_not_found() => Ok(()),
                result => result,
            },
            (Extent::File, Disposal::Keep(kept)) => {
                self.disk.rename(&path, &dir.join(kept)).await?;
                self.disk.sync_dir(dir).await
            }
            (Extent::Tail(bytes), disposal) => {
                let mode = OpenMode::Write(Durability::OnSync);
                let file = self.disk.open(&path, mode).await?;
                if let Disposal::Keep(kept) = disposal {
                    self.copy_bytes(&file, bytes.clone(), dir, kept).await?;
                }
                let tail = self.read_tail_block(&file, bytes.start).await?;
                self.truncate_segment_file(&file, bytes.start, &tail).await
            }
        }
    }

    /// Durably copies `bytes` of a file to the file `name` in `dir`, which is complete if it exists.
    pub(super) async fn copy_bytes(
        &self,
        file: &D::File,
        bytes: Range<Position>,
        dir: &Path,
        name: &str,
    ) -> Result<(), DiskError> {
        let temp_path = dir.join(TEMPORARY_FILE);
        // The file exists only after an interrupted copy.
        let _ = self.disk.remove_file(&temp_path).await;
        let copying = async {
            let mode = OpenMode::CreateNew(Durability::OnSync);
            let copy = self.disk.open(&temp_path, mode).await?;
            let mut at = bytes.start;
            while at < bytes.end {
                let (from, len) = (at.block_floor(), bytes.end.since(at).min(READ_LEN));
                let page = file.read_at(from.0, at.plus(len).block_ceil().since(from));
                let page = page.await?;
                let part = page.as_ref().get(at.in_block()..).unwrap_or_default();
                if part.is_empty() {
                    break;
                }
                let page = self.page_of(&part[..len.min(part.len())]);
                copy.write_at(&page, at.since(bytes.start) as u64).await?;
                at = at.plus(len);
            }
            copy.sync().await?;
            self.disk.rename(&temp_path, &dir.join(name)).await
        };
        if let Err(error) = copying.await {
            // Recovery removes a file that remains.
            let _ = self.disk.remove_file(&temp_path).await;
            return Err(error);
        }
        self.disk.sync_dir(dir).await
    }

    /// Returns a file for `content` whose name is free in `dir`.
    pub(super) async fn unused_name(
        &self,
        dir: &Path,
        content: KeptContent,
    ) -> Result<KeptFile, DiskError> {
        let entries = self.disk.list(dir).await?;
        let kept = entries.iter().filter_map(|it| KeptFile::parse(&it.name));
        let last = kept
            .filter(|it| it.content == content)
            .map(|it| it.serial)
            .max();
        let serial = last.map_or(0, |it| it.wrapping_add(1));
        Ok(KeptFile { content, serial })
    }
}
