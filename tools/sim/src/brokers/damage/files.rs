//! Damages the files of a simulated disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures_lite::future::block_on;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::{BLOCK_LEN, Disk, Durability, File, OpenMode};

pub use super::misplacement::Misplacement;

/// The contents of a disk's files.
pub type Snapshot = BTreeMap<PathBuf, Vec<u8>>;

/// The files to damage. Those of a log are damaged in each log of the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The segment with this number.
    Segment(usize),
    /// The last segment.
    ActiveSegment,
    /// `log-start`.
    LogStart,
    /// `checkpoint.clean`.
    Checkpoint,
    /// All files of the log.
    WholeLog,
    /// The journals.
    Journal,
    /// The stored high watermarks.
    HighWatermarks,
    /// The segments of the metadata log.
    MetadataLog,
    /// The snapshot of the metadata.
    MetadataSnapshot,
    /// The folder `metadata`.
    AllMetadata,
    /// Every file.
    WholeDisk,
}

impl Target {
    /// One target of each kind.
    pub const ALL: [Self; 12] = [
        Self::Segment(0),
        Self::Segment(1),
        Self::ActiveSegment,
        Self::LogStart,
        Self::Checkpoint,
        Self::WholeLog,
        Self::Journal,
        Self::HighWatermarks,
        Self::MetadataLog,
        Self::MetadataSnapshot,
        Self::AllMetadata,
        Self::WholeDisk,
    ];

    /// Returns the files that the manual says to move away after this startup error in a cluster.
    #[must_use]
    pub fn files_to_move(error: &str) -> Option<Self> {
        let advice = [
            ("the journal may hold", Self::Journal),
            ("metadata", Self::AllMetadata),
        ];
        advice
            .into_iter()
            .find_map(|(text, target)| error.contains(text).then_some(target))
    }
}

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A bit of the frame at this percentage of the file's frames.
    Flipped(usize),
    /// The block in its middle has zeros.
    Zeroed,
    /// The block in its middle fails with an I/O error.
    Unreadable,
    /// It ends in its middle.
    Truncated,
    /// It is empty.
    Emptied,
    /// It is removed.
    Missing,
    /// It is as in an earlier snapshot.
    Older,
    /// It is intact, but in the wrong place.
    Misplaced(Misplacement),
}

impl Damage {
    /// One damage of each kind.
    pub const ALL: [Self; 10] = [
        Self::Flipped(50),
        Self::Zeroed,
        Self::Unreadable,
        Self::Truncated,
        Self::Emptied,
        Self::Missing,
        Self::Older,
        Self::Misplaced(Misplacement::SwappedAcrossLogs),
        Self::Misplaced(Misplacement::SwappedWithinLog),
        Self::Misplaced(Misplacement::Stray),
    ];
}

const HEALTHY: &str = "no operation of the disk is set to fail";

/// Copies all files.
#[must_use]
pub fn snapshot(disk: &MemoryDisk) -> Snapshot {
    let files = disk.files(Path::new("/data")).into_iter();
    files
        .map(|(path, _)| (path.clone(), disk.content(&path).expect(HEALTHY)))
        .collect()
}

/// Damages the `target` files of the logs whose path contains `topic`. Returns whether any has changed.
pub fn apply(
    disk: &MemoryDisk,
    topic: &str,
    target: Target,
    damage: Damage,
    older: &Snapshot,
) -> bool {
    let current = snapshot(disk);
    let mut paths = select(&current, topic, target);
    if let Damage::Misplaced(misplacement) = damage {
        let mut changes = misplacement.changes(&current, target, &paths);
        changes.retain(|path, content| content.as_ref() != current.get(path));
        for (path, content) in &changes {
            replace(disk, path, content.as_deref());
        }
        return !changes.is_empty();
    }
    if damage == Damage::Older && !matches!(target, Target::Segment(_) | Target::ActiveSegment) {
        paths.extend(
            select(older, topic, target)
                .into_iter()
                .filter(|it| !current.contains_key(it)),
        );
    }
    let mut has_changed = false;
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
            Damage::Unreadable => {
                has_changed |=
                    middle < bytes.len() && disk.set_unreadable(&path, Some(middle as u64)).is_ok()
            }
            Damage::Truncated => replace(disk, &path, bytes.get(..middle)),
            Damage::Emptied => replace(disk, &path, Some(&[])),
            Damage::Missing => replace(disk, &path, None),
            Damage::Older => replace(disk, &path, older.get(&path).map(Vec::as_slice)),
            Damage::Misplaced(_) => unreachable!("files are misplaced in pairs"),
        }
        has_changed |= disk.content(&path).ok().as_ref() != current.get(&path);
    }
    has_changed
}

pub(super) fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "log")
}

fn select(files: &Snapshot, topic: &str, target: Target) -> Vec<PathBuf> {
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
            Target::HighWatermarks => path.starts_with("/data/high-watermarks"),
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

/// Durably replaces or removes a file.
pub fn replace(disk: &MemoryDisk, path: &Path, content: Option<&[u8]>) {
    block_on(async {
        let dir = path.parent().expect(HEALTHY);
        disk.create_dir_all(dir).await.expect(HEALTHY);
        let _ = disk.remove_file(path).await;
        if let Some(bytes) = content {
            let file = disk
                .open(path, OpenMode::CreateNew(Durability::OnSync))
                .await
                .expect(HEALTHY);
            let len = (bytes.len() + 1).next_multiple_of(BLOCK_LEN);
            let mut buffer = disk.buffer(len);
            buffer.as_mut()[..bytes.len()].copy_from_slice(bytes);
            file.write_at(&disk.freeze(buffer, len), 0)
                .await
                .expect(HEALTHY);
            file.truncate(bytes.len() as u64).await.expect(HEALTHY);
            file.sync().await.expect(HEALTHY);
        }
        disk.sync_dir(dir).await.expect(HEALTHY);
    });
}
