//! The high watermarks of a directory's logs, stored outside the logs' folders.
//!
//! They reveal a log that has lost its end or its whole folder. An entry is a lower bound that
//! stays true, so a missing, damaged or older file only reveals less.

use std::collections::BTreeMap;
use std::path::Path;

use millrace_model::{LogId, Offset, PartitionId, ShardId, TopicId};

use crate::Storage;
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};

/// The folder with one file for each shard.
const DIRECTORY: &str = "high-watermarks";

const MAGIC: [u8; 4] = *b"MRH1";
const ENTRY_LEN: usize = 28;

/// Room for two million logs.
const MAX_FILE_LEN: u64 = 64 << 20;

/// For each log, an offset below which its records were committed and durable.
pub type HighWatermarks = BTreeMap<LogId, Offset>;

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
            for (log, offset) in stored
                .into_iter()
                .filter(|(log, _)| writer == shard || owns(*log))
            {
                let current = merged.entry(log).or_default();
                *current = offset.max(*current);
            }
        }
        merged
    }

    /// Replaces a shard's entries. After a crash, the file has either the old or the new ones.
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
        disk.rename(&new, &path).await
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
    for (log, offset) in entries {
        body.extend(log.topic.0);
        body.extend(log.partition.0.to_le_bytes());
        body.extend(offset.0.to_le_bytes());
    }
    [&MAGIC[..], &crc32c::crc32c(&body).to_le_bytes(), &body].concat()
}

fn decode(bytes: &[u8]) -> Option<HighWatermarks> {
    let (checksum, body) = bytes.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let count = u32::from_le_bytes(*body.first_chunk()?) as usize;
    let body = body.get(..4 + count * ENTRY_LEN)?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let entry = |bytes: &[u8]| {
        let (topic, rest) = bytes.split_first_chunk()?;
        let log = LogId {
            topic: TopicId(*topic),
            partition: PartitionId(u32::from_le_bytes(*rest.first_chunk()?)),
        };
        Some((log, Offset(u64::from_le_bytes(*rest.last_chunk()?))))
    };
    body[4..].chunks(ENTRY_LEN).map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_file_is_read_unless_it_is_damaged() {
        let stored = include_bytes!("../tests/stored/high-watermarks/0");
        let log = LogId {
            topic: TopicId([7; 16]),
            partition: PartitionId(3),
        };
        let entries = HighWatermarks::from([(log, Offset(4711))]);
        let encoded = encode(&entries);
        assert!(stored.starts_with(&encoded));
        assert_eq!(decode(stored), Some(entries));
        for bit in 0..8 * encoded.len() {
            let mut damaged = *stored;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((decode(&damaged), decode(&stored[..bit / 8])), (None, None));
        }
    }
}
