//! Damages the files of a simulated disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures_lite::future::block_on;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::{BLOCK_LEN, Disk, Durability, File, OpenMode};

/// The contents of a disk's files.
pub(super) type Snapshot = BTreeMap<PathBuf, Vec<u8>>;

/// The files to damage. Those of a log are damaged in each log of the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The segment with this number.
    Segment(usize),
    ActiveSegment,
    LogStart,
    Checkpoint,
    WholeLog,
    Journal,
    MetadataLog,
    MetadataSnapshot,
    AllMetadata,
    WholeDisk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// A bit of the frame at this percentage of the file's frames.
    Flipped(usize),
    Zeroed,
    Cut,
    Missing,
    Older,
}

pub(super) fn snapshot(disk: &MemoryDisk) -> Snapshot {
    let files = disk.files(Path::new("/data")).into_iter();
    files
        .map(|(path, _)| (path.clone(), disk.content(&path).unwrap()))
        .collect()
}

/// Damages the `target` files of the topic with this ID. Returns whether any has changed.
pub(super) fn apply(
    disk: &MemoryDisk,
    topic: &str,
    target: Target,
    damage: Damage,
    older: &Snapshot,
) -> bool {
    let current = snapshot(disk);
    let mut paths = select(&current, topic, target);
    if damage == Damage::Older && !matches!(target, Target::Segment(_) | Target::ActiveSegment) {
        paths.extend(
            select(older, topic, target)
                .into_iter()
                .filter(|it| !current.contains_key(it)),
        );
    }
    for path in paths {
        let mut bytes = current.get(&path).cloned().unwrap_or_default();
        let middle = inside_frame(&bytes, 50);
        match damage {
            Damage::Flipped(percent) => {
                drop(disk.flip(&path, inside_frame(&bytes, percent) as u64, 0))
            }
            Damage::Zeroed => {
                let block = bytes.chunks_mut(BLOCK_LEN).nth(middle / BLOCK_LEN);
                block.unwrap_or_default().fill(0);
                replace(disk, &path, Some(&bytes));
            }
            Damage::Cut => replace(disk, &path, bytes.get(..middle)),
            Damage::Missing => replace(disk, &path, None),
            Damage::Older => replace(disk, &path, older.get(&path).map(Vec::as_slice)),
        }
    }
    snapshot(disk) != current
}

fn select(files: &Snapshot, topic: &str, target: Target) -> Vec<PathBuf> {
    let is_segment = |path: &Path| path.extension().is_some_and(|it| it == "log");
    let is_selected = |path: &&PathBuf| {
        let is_in_topic = path.to_string_lossy().contains(topic);
        let is_metadata = path.starts_with("/data/metadata");
        let mut segments = files
            .keys()
            .filter(|it| it.parent() == path.parent() && is_segment(it));
        match target {
            Target::Segment(n) => is_in_topic && segments.nth(n) == Some(path),
            Target::ActiveSegment => is_in_topic && segments.next_back() == Some(path),
            Target::LogStart => is_in_topic && path.ends_with("log-start"),
            Target::Checkpoint => is_in_topic && path.ends_with("checkpoint.clean"),
            Target::WholeLog => is_in_topic,
            Target::Journal => path.starts_with("/data/journal"),
            Target::MetadataLog => is_metadata && is_segment(path),
            Target::MetadataSnapshot => path.parent() == Some(Path::new("/data/metadata/quorum")),
            Target::AllMetadata => is_metadata,
            Target::WholeDisk => true,
        }
    };
    files.keys().filter(is_selected).cloned().collect()
}

/// Returns a position inside a record batch, or near the start of a file without frames.
fn inside_frame(bytes: &[u8], percent: usize) -> usize {
    let starts = (0..bytes.len()).step_by(16);
    let frames: Vec<_> = starts
        .filter(|at| bytes[*at..].starts_with(b"MRF1"))
        .collect();
    frames
        .get(frames.len() * percent / 100)
        .map_or(20, |at| at + 100)
}

fn replace(disk: &MemoryDisk, path: &Path, content: Option<&[u8]>) {
    block_on(async {
        let dir = path.parent().unwrap();
        disk.create_dir_all(dir).await.unwrap();
        let _ = disk.remove_file(path).await;
        if let Some(bytes) = content {
            let file = disk
                .open(path, OpenMode::CreateNew(Durability::OnSync))
                .await
                .unwrap();
            let len = (bytes.len() + 1).next_multiple_of(BLOCK_LEN);
            let mut buffer = disk.buffer(len);
            buffer.as_mut()[..bytes.len()].copy_from_slice(bytes);
            file.write_at(&disk.freeze(buffer, len), 0).await.unwrap();
            file.truncate(bytes.len() as u64).await.unwrap();
            file.sync().await.unwrap();
        }
        disk.sync_dir(dir).await.unwrap();
    });
}
