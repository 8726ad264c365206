//! Puts intact files of a simulated disk where they do not belong.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::files::{Snapshot, Target, is_segment};

/// An operator's mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misplacement {
    /// The file changes places with its counterpart in another log, or with the other journal.
    SwappedAcrossLogs,
    /// It changes places with a segment of the same log.
    SwappedWithinLog,
    /// A copy of it replaces its counterpart.
    Stray,
}

impl Misplacement {
    /// Returns the new content of each affected path, or `None` if it has no file afterwards.
    pub(super) fn changes(
        self,
        files: &Snapshot,
        target: Target,
        selected: &[PathBuf],
    ) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
        let mut changes = BTreeMap::new();
        for (from, to) in self.pairs(files, target, selected) {
            if changes.contains_key(&from) || changes.contains_key(&to) {
                continue;
            }
            let stays = files.get(if self == Self::Stray { &from } else { &to });
            changes.insert(to, files.get(&from).cloned());
            changes.insert(from, stays.cloned());
        }
        changes
    }

    fn pairs(
        self,
        files: &Snapshot,
        target: Target,
        selected: &[PathBuf],
    ) -> Vec<(PathBuf, PathBuf)> {
        let segments = || {
            files
                .keys()
                .filter(|it| it.starts_with(super::ALL_LOGS) && is_segment(it))
        };
        let folders = BTreeSet::from_iter(segments().filter_map(|it| it.parent()));
        // The first two folders are partners, then the next two, and so on.
        let partner = |path: &Path| {
            let index = folders.iter().position(|it| Some(*it) == path.parent())?;
            let other = folders.iter().nth(index ^ 1).or(folders.first())?;
            (Some(*other) != path.parent()).then_some(*other)
        };
        let counterpart = |path: &PathBuf| match (self, target) {
            (_, Target::MetadataSnapshot | Target::AllMetadata | Target::WholeDisk) => None,
            (Self::SwappedWithinLog, Target::WholeLog | Target::MetadataLog) => None,
            (Self::SwappedWithinLog, _) => segments()
                .find(|it| it.parent() == path.parent() && *it != path)
                .cloned(),
            (_, Target::Journal | Target::HighWatermarks) => {
                selected.iter().find(|it| *it != path).cloned()
            }
            (_, Target::MetadataLog) => segments().next().cloned(),
            (_, Target::WholeLog)
                if folders.len() % 2 == 1 && path.parent() == folders.last().copied() =>
            {
                None
            }
            (_, Target::Segment(_) | Target::ActiveSegment) => {
                let folder = partner(path)?;
                let same_kind = selected.iter().find(|it| it.parent() == Some(folder));
                let any = || segments().find(|it| it.parent() == Some(folder));
                same_kind.or_else(any).cloned()
            }
            (_, Target::LogStart | Target::Checkpoint | Target::WholeLog) => {
                Some(partner(path)?.join(path.file_name()?))
            }
        };
        let pair = |path: &PathBuf| Some((path.clone(), counterpart(path)?));
        selected.iter().filter_map(pair).collect()
    }
}
