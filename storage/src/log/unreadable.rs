//! Reads around blocks that fail with an I/O error, so that they are repaired like corrupt ones.
//!
//! **Invariant:** an unreadable block is never skipped or taken for a torn write, because the error
//! may be temporary.

use super::removal::{Disposal, Extent};
use crate::disk::{BLOCK_LEN, Disk, DiskError, File};
use crate::kept_file::KeptContent;
use crate::layout::{START_FILE, log_dir};
use crate::storage::Shared;
use crate::{OpenError, Storage};
use millrace_model::LogId;

/// The result of a read, with zeros in place of unreadable blocks.
pub(crate) struct PartialRead<D: Disk> {
    pub(crate) page: D::Page,
    /// The error of the first such block.
    pub(crate) error: Option<DiskError>,
}

impl<D: Disk> Shared<D> {
    /// Like [`File::read_at`], but retries each block separately after a medium error.
    pub(crate) async fn read_partial(
        &self,
        file: &D::File,
        at: u64,
        len: usize,
    ) -> Result<PartialRead<D>, DiskError> {
        match file.read_at(at, len).await {
            Err(error) if error.is_medium_error() => {
                Box::pin(self.read_each_block(file, at, len)).await
            }
            page => Ok(PartialRead {
                page: page?,
                error: None,
            }),
        }
    }

    async fn read_each_block(
        &self,
        file: &D::File,
        at: u64,
        len: usize,
    ) -> Result<PartialRead<D>, DiskError> {
        let end = file.len().await?.min(at + len as u64);
        let (mut bytes, mut error) = (vec![0; end.saturating_sub(at) as usize], None);
        for (block, at) in bytes.chunks_mut(BLOCK_LEN).zip((at..).step_by(BLOCK_LEN)) {
            match file.read_at(at, BLOCK_LEN).await {
                Ok(page) => {
                    let len = block.len().min(page.as_ref().len());
                    block[..len].copy_from_slice(&page.as_ref()[..len]);
                }
                Err(block_error) if block_error.is_medium_error() => {
                    error = error.or(Some(block_error))
                }
                Err(block_error) => return Err(block_error),
            }
        }
        let page = match bytes.is_empty() {
            true => file.read_at(at, len).await?,
            false => self.disk.copy(&bytes),
        };
        Ok(PartialRead { page, error })
    }
}

impl OpenError {
    /// Returns whether an I/O error hides the last copy in the `log-start` file.
    #[must_use]
    pub fn is_unreadable_start(&self) -> bool {
        matches!(self, Self::Disk(it) if it.is_medium_error() && it.operation == "read" && it.path.ends_with(START_FILE))
    }
}

impl<D: Disk> Storage<D> {
    /// Durably renames a log's `log-start` file. The log then lacks it, so another replica must be
    /// intact.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    pub async fn set_aside_unreadable_start(&self, id: LogId) -> Result<(), DiskError> {
        let (shared, dir) = (&self.shared, log_dir(&self.shared.root, id));
        let kept = shared
            .unused_name(&dir, KeptContent::UnreadableStart)
            .await?;
        shared
            .remove_bytes(&dir, START_FILE, Extent::File, Disposal::Keep(&kept.name()))
            .await?;
        Ok(())
    }
}
