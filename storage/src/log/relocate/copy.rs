//! Copies a log's files to another data directory while the log is in use.
//!
//! **Invariant:** only bytes that never change under a segment's key are copied before the log's
//! writes are paused. The copy of a segment whose key is no longer current is discarded.

use crate::IoClass;
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};
use crate::files::SegmentKey;
use crate::layout::{CLEAN_SUFFIX, moving_dir, segment_base, segment_name};
use crate::log::Log;
use crate::log::generation::INITIAL_GENERATION;
use crate::log::seal::SPARE_SUFFIX;
use crate::position::Position;
use crate::segment::{Segment, Stage};
use crate::start_file::StartFile;
use crate::storage::Shared;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::rc::Rc;

/// The size of one read and one write. A producer's write can wait for a whole one.
const CHUNK_LEN: u64 = 256 << 10;

/// The progress of a move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveProgress {
    /// Bytes in the target directory.
    pub copied_bytes: u64,
    /// Bytes that remain to be copied.
    pub remaining_bytes: u64,
    /// An estimate of the offsets in the remaining bytes.
    pub offset_lag: u64,
}

/// Whether a log is written while it is copied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    /// Its producers wait for the copy.
    Paused,
}

/// The incomplete copy of a log.
pub(super) struct LogCopy<D: Disk> {
    pub(super) log: Log<D>,
    pub(super) target: Rc<Shared<D>>,
    pub(super) dir: PathBuf,
    /// The length of each segment file in `dir`.
    copied: BTreeMap<SegmentKey, u64>,
    /// The generation that the copy has recorded, if it differs from the log's.
    pub(super) generation: Option<u32>,
}

impl<D: Disk> LogCopy<D> {
    pub(super) fn new(log: Log<D>, target: Rc<Shared<D>>) -> Self {
        Self {
            dir: moving_dir(&target.root, log.id()),
            log,
            target,
            copied: BTreeMap::new(),
            generation: None,
        }
    }

    /// Durably copies what the segments contain now. `throttle` receives the length of each chunk
    /// and the progress before it.
    pub(super) async fn copy_segments(
        &mut self,
        phase: Phase,
        throttle: &mut impl AsyncFnMut(u64, MoveProgress) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, DiskError> {
        let (end, class): (fn(Position) -> Position, _) = match phase {
            Phase::Running => (Position::block_floor, IoClass::Move),
            Phase::Paused => (Position::block_ceil, IoClass::Urgent),
        };
        let target_lengths = self.lengths(end);
        let stale = self
            .copied
            .keys()
            .filter(|key| !target_lengths.contains_key(key));
        for key in stale.copied().collect::<Vec<_>>() {
            self.target.disk.remove_file(&self.path(key)).await?;
            self.copied.remove(&key);
        }
        for (key, len) in target_lengths {
            if self
                .copy_segment(key, len, class, throttle)
                .await?
                .is_break()
            {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Durably copies the files that are neither segments nor disposable.
    pub(super) async fn copy_other_files(&self) -> Result<(), DiskError> {
        let (disk, dir) = (&self.log.storage().disk, self.log.dir());
        for entry in disk.list(dir).await? {
            let name = entry.name;
            let is_disposable = name.ends_with(SPARE_SUFFIX) || name.ends_with(CLEAN_SUFFIX);
            if entry.is_dir || is_disposable || segment_base(&name).is_some() {
                continue;
            }
            let from = disk.open(&dir.join(&name), OpenMode::Read).await?;
            let mode = OpenMode::CreateNew(Durability::OnSync);
            let to = self.target.disk.open(&self.dir.join(&name), mode).await?;
            let len = from.len().await?;
            for at in (0..len).step_by(CHUNK_LEN as usize) {
                let page = from.read_at(at, CHUNK_LEN as usize).await?;
                to.write_at(&self.target.page_of(page.as_ref()), at).await?;
            }
            to.truncate(len).await?;
            to.sync().await?;
        }
        Ok(())
    }

    /// Records a generation in the copy if the target's journal may have the runs of an earlier log
    /// with this ID. The log's writes must be paused.
    pub(super) async fn separate_from_predecessor(&mut self) -> Result<(), DiskError> {
        let id = self.log.id();
        let generation = self.log.generation();
        let is_latest =
            generation > INITIAL_GENERATION && generation >= self.target.highest_generation(id);
        if is_latest || !self.target.may_have_runs(id) {
            return Ok(());
        }
        let file = StartFile {
            generation: *self.generation.insert(self.target.successor_generation(id)),
            ..self.log.state().start_file()
        };
        self.target
            .replace_start_file(&self.dir, id.checksum_seed(), &file)
            .await
    }

    pub(super) fn progress(&self) -> MoveProgress {
        let mut progress = MoveProgress::default();
        for segment in self.log.state().segments.iter() {
            let len = self.length(segment, Position::block_floor);
            let copied = self.copied.get(&self.log.key_of(segment));
            let copied = copied.map_or(0, |copied| len.min(*copied));
            let offsets = u128::from(segment.end.0 - segment.base.0);
            let lag = (offsets * u128::from(len - copied)).div_ceil(len.max(1).into());
            progress.copied_bytes += copied;
            progress.remaining_bytes += len - copied;
            progress.offset_lag += lag as u64;
        }
        progress
    }

    /// Returns the length of the last segment file.
    pub(super) fn last_len(&self) -> u64 {
        self.copied.last_key_value().map_or(0, |(_, len)| *len)
    }

    async fn copy_segment(
        &mut self,
        key: SegmentKey,
        len: u64,
        class: IoClass,
        throttle: &mut impl AsyncFnMut(u64, MoveProgress) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, DiskError> {
        let mode = match self.copied.get(&key) {
            Some(copied) if *copied >= len => return Ok(ControlFlow::Continue(())),
            Some(_) => OpenMode::Write(Durability::OnSync),
            None => OpenMode::CreateNew(Durability::OnSync),
        };
        let file = self.target.disk.open(&self.path(key), mode).await?;
        let mut at = *self.copied.entry(key).or_default();
        while at < len {
            let chunk = CHUNK_LEN.min(len - at);
            if throttle(chunk, self.progress()).await.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            let source = &self.log.storage().scheduler;
            let permit = source.admit(class, chunk as usize).await;
            let Some(page) = self.read(key, at, chunk as usize).await? else {
                break;
            };
            drop(permit);
            let _permit = self.target.scheduler.admit(class, chunk as usize).await;
            file.write_at(&self.target.page_of(page.as_ref()), at)
                .await?;
            at += chunk;
            self.copied.insert(key, at);
        }
        file.sync().await.map(ControlFlow::Continue)
    }

    /// Returns `None` if the segment was removed, or if a truncation is changing the files.
    async fn read(
        &self,
        key: SegmentKey,
        at: u64,
        len: usize,
    ) -> Result<Option<D::Page>, DiskError> {
        let read = match self.log.open_version(key).await {
            Ok(Some(file)) => file.read_at(at, len).await,
            Ok(None) => return Ok(None),
            Err(error) => Err(error),
        };
        if !self.log.is_current(key) || self.log.state().health.truncation().is_some() {
            return Ok(None);
        }
        match read? {
            page if page.as_ref().len() == len => Ok(Some(page)),
            _ => Err(DiskError {
                operation: "read",
                path: self.log.path(key.base),
                source: io::ErrorKind::UnexpectedEof.into(),
            }),
        }
    }

    fn lengths(&self, end: fn(Position) -> Position) -> BTreeMap<SegmentKey, u64> {
        let state = self.log.state();
        let files = state.segments.iter().filter(|segment| segment.has_file);
        files
            .map(|it| (self.log.key_of(it), self.length(it, end)))
            .collect()
    }

    /// Returns the written length of a segment's file, without preallocated space.
    fn length(&self, segment: &Segment, end: fn(Position) -> Position) -> u64 {
        let state = self.log.state();
        let written = state.appender.written();
        match segment.stage {
            Stage::Sealed {
                footer_at,
                footer_len,
                ..
            } => footer_at.plus(footer_len as usize + BLOCK_LEN).0,
            _ if segment.base < written.segment => end(segment.data_end).0,
            _ if segment.base == written.segment => match state.unsynced.deferred() {
                Some(_) => written.position.block_floor().0,
                None => end(written.position).0,
            },
            _ => 0,
        }
    }

    fn path(&self, key: SegmentKey) -> PathBuf {
        self.dir.join(segment_name(key.base))
    }
}
