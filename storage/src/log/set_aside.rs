//! Keeps a copy of the records that a follower is about to truncate.
//!
//! They are normally uncommitted. After an unclean election, or if the leader's disk has lost data,
//! they may be the last copy of acknowledged records. A file has the frames, followed by zeros, or is
//! a former segment. Only a user removes it.

use super::Log;
use super::removal::TEMPORARY_FILE;
use super::salvage::{READ_LEN, Salvage};
use crate::ReadError;
use crate::disk::{BLOCK_LEN, Disk, DiskError, File, OpenMode};
use crate::position::Position;
use millrace_macros::boxed;
use millrace_model::{Frame, LeaderEpoch, Offset};
use std::ops::Range;

/// The suffix of an empty file that makes the next truncation keep its segments.
const PENDING_SUFFIX: &str = ".pending";

/// A file with truncated records in a log's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TruncationBackup {
    /// The first offset.
    pub from: Offset,
    /// The offset after the last record.
    pub to: Offset,
    /// The leader epoch of the last record.
    pub epoch: LeaderEpoch,
    /// Whether there is evidence that records may have been committed.
    pub is_committed: bool,
}

impl TruncationBackup {
    /// Parses a file name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split(['-', '.']);
        let file = Self {
            from: parts.next()?.parse().ok()?,
            to: parts.next()?.parse().ok()?,
            epoch: LeaderEpoch(parts.next()?.parse().ok()?),
            is_committed: parts.next()? == "committed",
        };
        (file.name() == name && file.from < file.to).then_some(file)
    }

    /// Returns the file name.
    #[must_use]
    pub fn name(&self) -> String {
        let kind = if self.is_committed {
            "committed"
        } else {
            "truncated"
        };
        format!("{}-{}-{}.{kind}", self.from, self.to, self.epoch)
    }

    pub(super) fn parse_pending(name: &str) -> Option<Self> {
        Self::parse(name.strip_suffix(PENDING_SUFFIX)?)
    }

    pub(super) fn pending_name(&self) -> String {
        self.name() + PENDING_SUFFIX
    }

    /// Returns the backup that the segment from `base` to `end` becomes, if it has any of the records.
    pub(super) fn of_segment(self, base: Offset, end: Option<Offset>) -> Option<Self> {
        let (from, to) = (base, end.unwrap_or(self.to));
        (to > self.from.max(from)).then_some(Self { from, to, ..self })
    }
}

/// Copies the records that a truncation will remove.
pub(super) struct SetAside<'a, D: Disk> {
    log: &'a Log<D>,
    salvage: Salvage<'a, D>,
}

impl<'a, D: Disk> SetAside<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        let salvage = Salvage::new(log);
        Self { log, salvage }
    }

    #[boxed]
    pub(super) async fn set_aside(
        &self,
        from: Offset,
        is_committed: bool,
    ) -> Result<Option<TruncationBackup>, DiskError> {
        let Some(backup) = self.missing_backup(from, is_committed).await? else {
            return Ok(None);
        };
        let _guard = self.log.changes_gate().enter().await;
        let (disk, dir) = (&self.log.storage().disk, self.log.dir());
        let temp_path = dir.join(TEMPORARY_FILE);
        let file = self.log.storage().create_temporary(&temp_path).await?;
        if let Err(error) = self.write_backup(&file, backup).await {
            let _ = disk.remove_file(&temp_path).await;
            return Err(error);
        }
        disk.rename(&temp_path, &dir.join(backup.name())).await?;
        disk.sync_dir(dir).await?;
        self.log.state_mut().set_aside.add_backup(backup);
        Ok(Some(backup))
    }

    #[boxed]
    pub(super) async fn set_aside_segments(
        &self,
        from: Offset,
        is_committed: bool,
    ) -> Result<Option<TruncationBackup>, DiskError> {
        let Some(backup) = self.missing_backup(from, is_committed).await? else {
            return Ok(None);
        };
        if !self.log.is_partly_recovered() {
            let _guard = self.log.device_gate().enter().await;
            self.log.write_all().await?;
        } else if let Some((offsets, _)) = self.salvage.journal_runs().first() {
            self.set_aside(offsets.start.max(from), is_committed)
                .await?;
        }
        let dir = self.log.dir();
        self.log
            .storage()
            .create_temporary(&dir.join(backup.pending_name()))
            .await?;
        self.log.storage().disk.sync_dir(dir).await?;
        Ok(Some(backup))
    }

    /// Describes the local records from `from` on, unless there are none or they are set aside.
    async fn missing_backup(
        &self,
        from: Offset,
        is_committed: bool,
    ) -> Result<Option<TruncationBackup>, DiskError> {
        let last = self.log.last_record(Offset(u64::MAX)).await?;
        let backup = last.map(|(last, epoch)| TruncationBackup {
            from: from.max(self.log.local_start()),
            to: last.plus(1),
            epoch,
            is_committed,
        });
        Ok(backup.filter(|it| it.from < it.to && !self.log.backups().contains(it)))
    }

    #[boxed]
    pub(super) async fn backup_len(&self, from: Offset) -> Result<u64, DiskError> {
        if !self.log.is_partly_recovered() {
            return Ok(self.log.estimate_len(from..self.log.ack_end()));
        }
        let runs = self.salvage.journal_runs().into_iter();
        let runs = runs.filter(|(offsets, _)| offsets.end > from);
        let mut len = runs.map(|(_, len)| len as u64).sum();
        let disk = &self.log.storage().disk;
        for base in self.files_from(from).await? {
            len += disk
                .open(&self.log.path(base), OpenMode::Read)
                .await?
                .len()
                .await?;
        }
        Ok(len)
    }

    /// Lists the segment files that can have records from `from` on.
    async fn files_from(&self, from: Offset) -> Result<Vec<Offset>, DiskError> {
        let mut files = self.salvage.segment_files().await?;
        files.drain(..files.partition_point(|it| *it <= from).saturating_sub(1));
        Ok(files)
    }

    async fn write_backup(
        &self,
        file: &D::File,
        backup: TruncationBackup,
    ) -> Result<(), DiskError> {
        let (mut at, mut pending) = (Position::ZERO, Vec::new());
        let mut write = async |frames: &[u8]| {
            pending.extend_from_slice(frames);
            if pending.len() >= READ_LEN {
                let len = pending.len() - pending.len() % BLOCK_LEN;
                self.log
                    .storage()
                    .write_blocks(file, (at, pending.drain(..len).collect()))
                    .await?;
                at = at.plus(len);
            }
            Ok(())
        };
        match self.log.is_partly_recovered() {
            true => self.copy_from_files(backup.from, &mut write).await?,
            false => self.copy_readable(backup, &mut write).await?,
        }
        self.log.storage().write_blocks(file, (at, pending)).await?;
        file.sync().await
    }

    async fn copy_readable(
        &self,
        backup: TruncationBackup,
        write: &mut impl AsyncFnMut(&[u8]) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let mut next = backup.from;
        while next < backup.to {
            let runs = match self.log.read_for_replica(next, READ_LEN, backup.to).await {
                Err(ReadError::Disk(error)) if !error.is_not_found() => return Err(error),
                Err(ReadError::Damaged { .. }) => {
                    next = self.copy_beside_damage(next..backup.to, write).await?;
                    continue;
                }
                runs => runs.unwrap_or_default(),
            };
            let next_block = || self.log.offset_after(&self.log.block_range(next)?);
            let next_segment = || Some(self.log.state().segments.containing(next)?.end);
            let end = runs
                .last()
                .map(|run| run.next)
                .or_else(next_block)
                .or_else(next_segment);
            next = end.filter(|end| *end > next).unwrap_or(backup.to);
            for run in &runs {
                write(run.as_bytes()).await?;
            }
        }
        Ok(())
    }

    /// Copies the first frames of `offsets`, or passes the damage there. Returns where to continue.
    async fn copy_beside_damage(
        &self,
        offsets: Range<Offset>,
        write: &mut impl AsyncFnMut(&[u8]) -> Result<(), DiskError>,
    ) -> Result<Offset, DiskError> {
        let segment_end = self
            .log
            .state()
            .segments
            .containing(offsets.start)
            .map(|it| it.end);
        let end = segment_end
            .map_or(offsets.end, |it| it.min(offsets.end))
            .min(self.log.written_end());
        let next = match self.salvage.read_from_file(offsets.start..end).await? {
            Ok(frames) => {
                write(&frames).await?;
                let last = Frame::iter_stored(&frames, self.log.id().checksum_seed()).last();
                last.map_or(end, |it| it.next_offset())
            }
            Err(gap) => gap.end,
        };
        Ok(next.max(offsets.start.plus(1)))
    }

    async fn copy_from_files(
        &self,
        from: Offset,
        write: &mut impl AsyncFnMut(&[u8]) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let journaled = self
            .salvage
            .journaled_frames(from..Offset(u64::MAX), usize::MAX);
        let mut journaled = journaled.await?.intact;
        for base in self.files_from(from).await? {
            let mut frames = self.salvage.intact_frames(base).await?;
            while let Some(frame) = frames.next().await? {
                let end = frame.header().next_offset();
                // The journal fills the gaps of the files.
                while let Some((header, bytes)) =
                    journaled.pop_front_if(|(it, _)| it.next_offset() <= end)
                {
                    if header.next_offset() <= frame.header().base_offset {
                        write(&bytes).await?;
                    }
                }
                if end > from {
                    write(frame.bytes()).await?;
                }
            }
        }
        for (_, bytes) in journaled {
            write(&bytes).await?;
        }
        Ok(())
    }
}
