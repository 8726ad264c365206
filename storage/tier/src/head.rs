//! The head: a partition's manifest, and its only object that changes.

use bytes::{BufMut, Bytes};
use millrace_model::{EpochStart, LeaderEpoch, LeaderEpochs, LogId, Offset, Timestamp};

use crate::codec::{FieldReader, ensure, put_list, seal};
use crate::{Entry, FormatError, ObjectId};

const MAGIC: [u8; 4] = *b"MRH1";

/// The cluster that may write to a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// The cluster's founding ID.
    pub founding_id: [u8; 16],
    /// Increases each time a cluster is restored from the prefix.
    pub generation: u64,
}

/// The state of a partition in the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The partition.
    pub log: LogId,
    /// The cluster that wrote this head.
    pub owner: Owner,
    /// Leaders of lower epochs cannot claim the head.
    pub leader_epoch: LeaderEpoch,
    /// Increases with each claim.
    pub term: u32,
    /// A random number that distinguishes competing claims for one term.
    pub nonce: u64,
    /// Increases with each write, so that no entity tag repeats.
    pub serial: u64,
    /// The writer's time when it created this head.
    pub committed_at: Timestamp,
    /// The time at which the head became a tombstone.
    pub deleted_at: Option<Timestamp>,
    /// Whether the deletion of a tombstone's objects has begun.
    pub is_purged: bool,
    /// The log start offset, which lies within the first entry.
    pub log_start: Offset,
    /// The end of the last entry, or the log start offset if there are no entries.
    pub tiered_end: Offset,
    /// Compaction may have removed records below this offset, so consumers must not read local copies.
    pub compacted_to: Offset,
    /// The offset at which the next compaction pass starts to collect keys.
    pub cleaned_to: Offset,
    /// The highest `tiered_end` at which the head was emptied. Replicas may have evicted up to there.
    pub cleared_end: Offset,
    /// The leader epochs of the offsets from `log_start` to `tiered_end`.
    pub epochs: LeaderEpochs,
    /// Data objects and pages in offset order, without gaps or overlaps.
    pub entries: Vec<Entry>,
    /// Objects that are kept only for readers of earlier heads.
    pub trash: Vec<Trash>,
}

/// An object that awaits deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trash {
    /// The object.
    pub id: ObjectId,
    /// Whether the objects below this page are deleted with it.
    pub with_children: bool,
    /// The time of the commit that removed the object. [`Timestamp::NONE`] until then.
    pub since: Timestamp,
}

impl Head {
    /// Parses a head.
    ///
    /// # Errors
    /// [`FormatError`] if the bytes are not a valid head of this log.
    pub fn decode(bytes: &[u8], log: LogId) -> Result<Self, FormatError> {
        let mut fields = FieldReader::open(bytes, MAGIC, log)?;
        let head = Self {
            log,
            owner: Owner {
                founding_id: fields.array()?,
                generation: fields.u64()?,
            },
            leader_epoch: LeaderEpoch(fields.u32()?),
            term: fields.u32()?,
            nonce: fields.u64()?,
            serial: fields.u64()?,
            committed_at: fields.time()?,
            deleted_at: Some(fields.time()?).filter(|time| *time != Timestamp::NONE),
            is_purged: fields.flag()?,
            log_start: fields.offset()?,
            tiered_end: fields.offset()?,
            compacted_to: fields.offset()?,
            cleaned_to: fields.offset()?,
            cleared_end: fields.offset()?,
            epochs: read_epochs(&mut fields)?,
            entries: Entry::read_list(&mut fields)?,
            trash: fields.list(|fields| {
                Ok(Trash {
                    id: ObjectId::read(fields)?,
                    with_children: fields.flag()?,
                    since: fields.time()?,
                })
            })?,
        };
        fields.finish()?;
        head.check()?;
        Ok(head)
    }

    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        seal(MAGIC, self.log, |out| {
            out.put_slice(&self.owner.founding_id);
            out.put_u64_le(self.owner.generation);
            out.put_u32_le(self.leader_epoch.0);
            out.put_u32_le(self.term);
            out.put_u64_le(self.nonce);
            out.put_u64_le(self.serial);
            out.put_i64_le(self.committed_at.0);
            out.put_i64_le(self.deleted_at.unwrap_or(Timestamp::NONE).0);
            out.put_u32_le(self.is_purged.into());
            for offset in [
                self.log_start,
                self.tiered_end,
                self.compacted_to,
                self.cleaned_to,
                self.cleared_end,
            ] {
                out.put_u64_le(offset.0);
            }
            put_list(out, self.epochs.starts(), |epoch, out| {
                out.put_u32_le(epoch.epoch.0);
                out.put_u64_le(epoch.start.0);
            });
            put_list(out, &self.entries, Entry::put);
            put_list(out, &self.trash, |trash, out| {
                trash.id.put(out);
                out.put_u32_le(trash.with_children.into());
                out.put_i64_le(trash.since.0);
            });
        })
    }

    /// The total size of the data objects, without the trash.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.bytes).sum()
    }

    /// The time from which the retention of the first object counts.
    #[must_use]
    pub fn oldest_time(&self) -> Option<Timestamp> {
        self.entries.first().map(|entry| entry.newest_timestamp)
    }

    /// The largest record timestamp, or [`Timestamp::NONE`].
    #[must_use]
    pub fn max_timestamp(&self) -> Timestamp {
        let times = self.entries.iter().map(|entry| entry.max_timestamp);
        times.max().unwrap_or(Timestamp::NONE)
    }

    /// The leader epoch of an offset in the bucket.
    #[must_use]
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let found = self
            .epochs
            .starts()
            .iter()
            .rfind(|epoch| epoch.start <= offset)?;
        (offset < self.tiered_end).then_some(found.epoch)
    }

    /// The leader epoch of the last offset in the bucket.
    #[must_use]
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.latest()
    }

    /// Whether a log reaches `tiered_end` and has the bucket's last offset in the same epoch. A log
    /// whose epochs start after that offset cannot conflict with the bucket.
    #[must_use]
    pub fn is_prefix_of(&self, epochs: &LeaderEpochs, log_end: Offset) -> bool {
        let local = epochs
            .starts()
            .iter()
            .rfind(|epoch| epoch.start < self.tiered_end);
        let epoch_pair = local.zip(self.last_epoch());
        log_end >= self.tiered_end && epoch_pair.is_none_or(|(local, last)| local.epoch == last)
    }

    /// Whether a leader has claimed the head after a deletion that covered the epochs up to `epoch`.
    #[must_use]
    pub fn is_live_after(&self, epoch: LeaderEpoch) -> bool {
        self.deleted_at.is_none() && self.leader_epoch > epoch
    }

    /// The time of the oldest object in the trash.
    #[must_use]
    pub fn trash_since(&self) -> Option<Timestamp> {
        self.trash.iter().map(|trash| trash.since).min()
    }

    pub(crate) fn check(&self) -> Result<(), FormatError> {
        let is_covered = match self.entries.first().zip(self.entries.last()) {
            Some((first, last)) => {
                (first.base()..first.end).contains(&self.log_start) && last.end == self.tiered_end
            }
            None => self.log_start == self.tiered_end,
        };
        ensure(is_covered, "its entries do not match its offsets")?;
        let is_ordered =
            self.cleaned_to <= self.compacted_to && self.compacted_to <= self.tiered_end;
        ensure(is_ordered, "it is compacted beyond its end")?;
        ensure(
            self.term < u32::MAX && self.serial < u64::MAX,
            "a counter is exhausted",
        )
    }
}

impl Trash {
    /// An object with everything below it.
    pub(crate) const fn tree(id: ObjectId) -> Self {
        Self {
            id,
            with_children: id.level > 0,
            since: Timestamp::NONE,
        }
    }

    /// An object whose children, if any, remain in use.
    pub(crate) const fn single(id: ObjectId) -> Self {
        Self {
            id,
            with_children: false,
            since: Timestamp::NONE,
        }
    }
}

fn read_epochs(fields: &mut FieldReader<'_>) -> Result<LeaderEpochs, FormatError> {
    let starts = fields.list(|fields| {
        Ok(EpochStart {
            epoch: LeaderEpoch(fields.u32()?),
            start: fields.offset()?,
        })
    })?;
    LeaderEpochs::from_starts(starts).ok_or(FormatError::Content("its epochs are out of order"))
}
