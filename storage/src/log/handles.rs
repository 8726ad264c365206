//! Opens a log's segment files and computes their cache keys.

use super::Log;
use crate::disk::{Disk, DiskError};
use crate::files::{AccessMode, SegmentKey};
use crate::layout::segment_name;
use crate::segment::Segment;
use millrace_model::Offset;
use std::path::PathBuf;
use std::rc::Rc;

impl<D: Disk> Log<D> {
    pub(super) fn path(&self, base: Offset) -> PathBuf {
        self.shared.dir.join(segment_name(base))
    }

    pub(super) fn key_of(&self, segment: &Segment) -> SegmentKey {
        SegmentKey {
            log: self.shared.number.get(),
            base: segment.base,
            version: segment.version,
        }
    }

    /// Returns the key of the segment at `base`. A segment that was abandoned before it was written
    /// has version 0.
    pub(super) fn key(&self, base: Offset) -> SegmentKey {
        let state = self.state();
        SegmentKey {
            log: self.shared.number.get(),
            base,
            version: state.segments.at(base).map_or(0, |segment| segment.version),
        }
    }

    /// Opens a segment's file. The caller must hold the gate that prevents the segment from being
    /// replaced or removed.
    pub(super) async fn file(
        &self,
        base: Offset,
        access: AccessMode,
    ) -> Result<Rc<D::File>, DiskError> {
        let (storage, key) = (&self.shared.storage, self.key(base));
        // Formatting the path costs much more than the lookup.
        if let Some(file) = storage.files.find(key, access) {
            return Ok(file);
        }
        storage
            .files
            .open(&storage.disk, key, access, &self.path(base))
            .await
    }

    /// Opens the segment version identified by `key` for reading. Returns `None` if it has been
    /// removed or replaced, in which case the reader's metadata is stale. Readers that already have
    /// the file open can continue.
    pub(super) async fn open_version(
        &self,
        key: SegmentKey,
    ) -> Result<Option<Rc<D::File>>, DiskError> {
        let storage = &self.shared.storage;
        if let Some(file) = storage.files.find(key, AccessMode::Read) {
            return Ok(Some(file));
        }
        let opened = storage
            .files
            .open(&storage.disk, key, AccessMode::Read, &self.path(key.base))
            .await;
        // The file may be in the middle of being removed or replaced. Wait until the log start
        // offset or the segment list reflects the outcome.
        let is_missing = opened.as_ref().is_err_and(DiskError::is_not_found);
        while self
            .state()
            .segments
            .is_being_replaced(key.base, is_missing)
        {
            self.changed().await;
        }
        if self.is_current(key) {
            if is_missing {
                Box::pin(self.suspect_if_missing(key)).await;
            }
            return opened.map(Some);
        }
        storage.files.close_handle(key, AccessMode::Read);
        Ok(None)
    }

    /// Whether `key` identifies the current version of an existing segment.
    pub(super) fn is_current(&self, key: SegmentKey) -> bool {
        let state = self.state();
        let segment = state.segments.at(key.base);
        segment.is_some_and(|segment| self.key_of(segment) == key)
    }
}
