//! The high watermarks of a directory's logs, stored outside the logs' folders.
//!
//! They reveal a log that has lost its end or its whole folder. An entry is a lower bound that
//! stays true, so a missing, damaged or older file only reveals less.
//!
//! They also let a restarted replica serve its committed records before other replicas return. An
//! entry has a leader epoch for that, because the log may not be the one that it was stored for.

use std::collections::BTreeMap;
use std::path::Path;

use millrace_model::{LeaderEpoch, LogId, Offset, PartitionId, ShardId, TopicId};

use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};
use crate::{Log, Storage};

/// The folder with one file for each shard.
const DIRECTORY: &str = "high-watermarks";

const MAGIC: [u8; 4] = *b"MRH1";
const ENTRY_LEN: usize = 28;

/// Starts the epochs, which follow the entries. Earlier releases ignore them.
const EPOCHS_MAGIC: [u8; 4] = *b"MRE1";
const NO_EPOCH: u32 = u32::MAX;

/// Room for two million logs.
const MAX_FILE_LEN: u64 = 64 << 20;

/// The stored high watermark of each log.
pub type HighWatermarks = BTreeMap<LogId, StoredHighWatermark>;

/// The end of a log's records that were committed and durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredHighWatermark {
    /// The offset after the last one.
    pub offset: Offset,
    /// The leader epoch of the last one, unless it was deleted or an earlier release wrote the entry.
    pub epoch: Option<LeaderEpoch>,
}

impl StoredHighWatermark {
    /// Returns the end of the records in `log` that this entry proves to be committed. Two logs that
    /// have the same epoch at an offset have the same records up to it.
    #[must_use]
    pub fn committed_end_of<D: Disk>(self, log: &Log<D>) -> Offset {
        let common = Self::at(log, self.offset);
        match self.epoch.is_some() && common.epoch == self.epoch {
            true => common.offset,
            false => Offset::ZERO,
        }
    }

    /// Returns the entry for `log`, whose replica knows `high_watermark`. That is lower than the stored
    /// one for a while after a restart.
    #[must_use]
    pub fn updated<D: Disk>(self, log: &Log<D>, high_watermark: Offset) -> Self {
        let current = Self::at(log, high_watermark.max(self.committed_end_of(log)));
        let offset = self.offset.min(log.durable_end());
        match self.epoch.is_none() && offset > current.offset {
            true => Self { offset, ..self },
            false => current,
        }
    }

    /// Describes the durable records of `log` below `offset`.
    fn at<D: Disk>(log: &Log<D>, offset: Offset) -> Self {
        let offset = offset.min(log.durable_end());
        let last = offset.0.checked_sub(1).map(Offset);
        let epoch = last.and_then(|it| log.epoch_at(it));
        Self { offset, epoch }
    }
}

impl<D: Disk> Storage<D> {
    /// Loads a shard's entries, and those in other files that it `owns` since the number of shards
    /// has changed.
    pub async fn load_high_watermarks(
        &self,
        shard: ShardId,
        owns: impl Fn(LogId) -> bool,
    ) -> HighWatermarks {
        let (dir, mut merged) = (self.shared.root.join(DIRECTORY), HighWatermarks::new());
        for entry in self.shared.disk.list(&dir).await.unwrap_or_default() {
            let Ok(writer) = entry.name.parse().map(ShardId) else {
                continue;
            };
            let path = dir.join(&entry.name);
            let Some(stored) = self.read_high_watermarks(&path).await else {
                tracing::warn!(path = %path.display(), "ignoring a damaged file of high watermarks");
                continue;
            };
            for (log, entry) in stored
                .into_iter()
                .filter(|(log, _)| writer == shard || owns(*log))
            {
                let current = merged.entry(log).or_default();
                *current = entry.max(*current);
            }
        }
        merged
    }

    /// Durably replaces a shard's entries. After a crash, the file has either the old or the new ones.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    pub async fn store_high_watermarks(
        &self,
        shard: ShardId,
        entries: &HighWatermarks,
    ) -> Result<(), DiskError> {
        let (disk, dir) = (&self.shared.disk, self.shared.root.join(DIRECTORY));
        let path = dir.join(shard.0.to_string());
        let new = path.with_extension("new");
        disk.create_dir_all(&dir).await?;
        // The file exists only after an interrupted call.
        let _ = disk.remove_file(&new).await;
        let file = disk
            .open(&new, OpenMode::CreateNew(Durability::OnSync))
            .await?;
        file.write_at(&self.shared.page_of(&encode(entries)), 0)
            .await?;
        file.sync().await?;
        disk.rename(&new, &path).await?;
        disk.sync_dir(&dir).await
    }

    async fn read_high_watermarks(&self, path: &Path) -> Option<HighWatermarks> {
        let file = self.shared.disk.open(path, OpenMode::Read).await.ok()?;
        let len = file.len().await.ok()?.min(MAX_FILE_LEN) as usize;
        decode(
            file.read_at(0, len.next_multiple_of(BLOCK_LEN))
                .await
                .ok()?
                .as_ref(),
        )
    }
}

fn encode(entries: &HighWatermarks) -> Vec<u8> {
    let count = u32::try_from(entries.len()).expect("the number of partitions is limited");
    let mut body = count.to_le_bytes().to_vec();
    let mut epochs = Vec::new();
    for (log, entry) in entries {
        body.extend(log.topic.0);
        body.extend(log.partition.0.to_le_bytes());
        body.extend(entry.offset.0.to_le_bytes());
        epochs.extend(entry.epoch.map_or(NO_EPOCH, |it| it.0).to_le_bytes());
    }
    let checksum = crc32c::crc32c(&body);
    let epochs_checksum = crc32c::crc32c_append(checksum, &epochs).to_le_bytes();
    let checksum = checksum.to_le_bytes();
    [
        &MAGIC[..],
        &checksum,
        &body,
        &EPOCHS_MAGIC,
        &epochs_checksum,
        &epochs,
    ]
    .concat()
}

fn decode(bytes: &[u8]) -> Option<HighWatermarks> {
    let (checksum, body) = bytes.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let count = u32::from_le_bytes(*body.first_chunk()?) as usize;
    let (body, rest) = body.split_at_checked(4 + count * ENTRY_LEN)?;
    let checksum = u32::from_le_bytes(*checksum);
    if crc32c::crc32c(body) != checksum {
        return None;
    }
    let mut epochs = checked_epochs(rest, count, checksum)
        .unwrap_or_default()
        .chunks(4);
    let entry = |bytes: &[u8]| {
        let (topic, rest) = bytes.split_first_chunk()?;
        let log = LogId {
            topic: TopicId(*topic),
            partition: PartitionId(u32::from_le_bytes(*rest.first_chunk()?)),
        };
        let epoch = epochs.next().and_then(<[u8]>::first_chunk);
        let epoch = epoch.map(|it| u32::from_le_bytes(*it));
        let entry = StoredHighWatermark {
            offset: Offset(u64::from_le_bytes(*rest.last_chunk()?)),
            epoch: epoch.filter(|it| *it != NO_EPOCH).map(LeaderEpoch),
        };
        Some((log, entry))
    };
    body[4..].chunks(ENTRY_LEN).map(entry).collect()
}

fn checked_epochs(bytes: &[u8], count: usize, seed: u32) -> Option<&[u8]> {
    let (checksum, rest) = bytes.strip_prefix(&EPOCHS_MAGIC)?.split_first_chunk()?;
    let epochs = rest.get(..4 * count)?;
    (crc32c::crc32c_append(seed, epochs) == u32::from_le_bytes(*checksum)).then_some(epochs)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length of a file with one entry, without the epochs.
    const ENTRIES_END: usize = 12 + ENTRY_LEN;

    fn entries(epoch: Option<LeaderEpoch>) -> HighWatermarks {
        let log = LogId {
            topic: TopicId([7; 16]),
            partition: PartitionId(3),
        };
        let offset = Offset(4711);
        HighWatermarks::from([(log, StoredHighWatermark { offset, epoch })])
    }

    #[test]
    fn a_file_without_epochs_is_read_and_is_a_prefix_of_the_current_one() {
        let stored = include_bytes!("../tests/stored/high-watermarks/0");
        assert_eq!(decode(stored), Some(entries(None)));
        let current = encode(&entries(Some(LeaderEpoch(5))));
        assert_eq!(current[..ENTRIES_END], stored[..ENTRIES_END]);
    }

    #[test]
    fn a_stored_file_is_read_as_far_as_it_is_intact() {
        let stored = include_bytes!("../tests/stored/high-watermarks/1");
        let expected = entries(Some(LeaderEpoch(5)));
        let encoded = encode(&expected);
        assert!(stored.starts_with(&encoded));
        assert_eq!(decode(stored), Some(expected));
        for bit in 0..8 * encoded.len() {
            let mut damaged = *stored;
            damaged[bit / 8] ^= 1 << (bit % 8);
            let intact = (bit / 8 >= ENTRIES_END).then(|| entries(None));
            assert_eq!(decode(&damaged), intact);
            assert_eq!(decode(&stored[..bit / 8]), intact);
        }
    }
}
