//! Finds the files that are in the wrong log's folder, or under the wrong name.
//!
//! **Invariant:** recovery changes nothing in a folder with a misplaced file.

use std::path::Path;

use millrace_model::{LogId, Offset};

use super::removal::{Disposal, Extent};
use super::seal::SPARE_SUFFIX;
use crate::Storage;
use crate::disk::{BLOCK_LEN, Disk, DiskError, File, OpenMode};
use crate::kept_file::{KeptContent, KeptFile};
use crate::layout::{
    CHECKPOINT_FILE, DAMAGED_SUFFIX, LOGS_DIR, LOST_FILE, START_FILE, log_dir, log_id, offset_in,
    segment_base, segment_name,
};
use crate::origin::{FileKind, MisplacedFile, Origin};
use crate::storage::Shared;

/// The files of each folder that a search reads. A later variant includes the earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SearchScope {
    /// The segment at offset 0, and the log-start file that precedes its deletion. The cost does not
    /// grow with the stored data, so this search can follow an ordinary crash.
    LogStart,
    AllFiles,
}

/// The file that a log may have recycled, so that it still starts with a deleted segment.
#[derive(Clone, Copy, Default)]
pub(super) struct Recycling {
    /// The base offset of the last segment.
    pub(super) last: Option<Offset>,
    /// The segments below this offset are deleted.
    pub(super) deleted_below: Offset,
}

impl Recycling {
    /// Returns whether a file of the log itself may have this content.
    fn allows(self, name: &str, kind: FileKind) -> bool {
        let is_deleted = matches!(kind, FileKind::Segment(it) if it < self.deleted_below);
        if let Some(base) = segment_base(name) {
            return kind == FileKind::Segment(base) || is_deleted && self.last == Some(base);
        }
        if let Some(base) = offset_in(name, SPARE_SUFFIX) {
            return kind == FileKind::Segment(base) || is_deleted;
        }
        match name {
            START_FILE => kind == FileKind::LogStart,
            LOST_FILE => kind == FileKind::LostRecords,
            CHECKPOINT_FILE => kind == FileKind::Checkpoint,
            _ => true,
        }
    }
}

impl<D: Disk> Shared<D> {
    /// Returns those of the files `names` in the folder `dir` of the log `id` that are misplaced.
    pub(super) async fn find_misplaced(
        &self,
        (id, dir): (LogId, &Path),
        names: &[String],
        recycling: Recycling,
    ) -> Result<Vec<MisplacedFile>, DiskError> {
        let (mut misplaced, mut logs) = (Vec::new(), None);
        for name in names {
            let Some(origin) = self.read_origin(&dir.join(name), id).await? else {
                continue;
            };
            let (owner, is_misplaced) = if origin.seed == id.checksum_seed() {
                (Some(id), !recycling.allows(name, origin.kind))
            } else {
                if logs.is_none() {
                    logs = Some(self.list_logs().await?);
                }
                let mut known = logs.iter().flatten().copied();
                let owner = known.find(|it| it.checksum_seed() == origin.seed);
                (owner, owner.is_some() || origin.is_confirmed)
            };
            misplaced.extend(is_misplaced.then(|| MisplacedFile {
                folder: id,
                name: name.clone(),
                kind: origin.kind,
                seed: origin.seed,
                owner,
            }));
        }
        Ok(misplaced)
    }

    /// Renames a misplaced file in `dir`, so that the log there can do without it.
    pub(super) async fn set_aside_misplaced(
        &self,
        dir: &Path,
        file: &MisplacedFile,
    ) -> Result<KeptFile, DiskError> {
        let (name, owner) = (file.name.clone(), file.owner);
        let content = KeptContent::Misplaced { name, owner };
        let kept = self.unused_name(dir, content).await?;
        self.remove_bytes(dir, &file.name, Extent::File, Disposal::Keep(&kept.name()))
            .await?;
        Ok(kept)
    }

    /// Returns the files of the log `id` in the folders of other logs. The first call reads the start
    /// of every file in `scope`, and later ones only the files that were misplaced then.
    pub(crate) async fn find_elsewhere(
        &self,
        id: LogId,
        scope: SearchScope,
    ) -> Result<Vec<MisplacedFile>, DiskError> {
        let _guard = self.search_gate.enter().await;
        if self.searched.get() < Some(scope) {
            let found = self.search_all_folders(scope).await?;
            self.foreign_files.replace(found);
            self.searched.set(Some(scope));
        }
        let candidates = self.foreign_files.borrow().clone().into_iter();
        let mut found = Vec::new();
        for file in candidates.filter(|it| it.seed == id.checksum_seed()) {
            let path = log_dir(&self.root, file.folder).join(&file.name);
            let origin = self.read_origin(&path, id).await?;
            let owner = Some(id);
            found.extend(
                origin
                    .filter(|it| it.seed == file.seed)
                    .map(|_| MisplacedFile { owner, ..file }),
            );
        }
        Ok(found)
    }

    async fn search_all_folders(
        &self,
        scope: SearchScope,
    ) -> Result<Vec<MisplacedFile>, DiskError> {
        let mut found = Vec::new();
        for folder in self.list_logs().await? {
            let dir = log_dir(&self.root, folder);
            let names = match scope {
                SearchScope::LogStart => vec![segment_name(Offset::ZERO), START_FILE.to_owned()],
                // Another log that is being removed or cannot be read must not keep this one closed.
                SearchScope::AllFiles => self.list_attributable(&dir).await.unwrap_or_default(),
            };
            for name in names {
                if let Ok(Some(origin)) = self.read_origin(&dir.join(&name), folder).await
                    && origin.seed != folder.checksum_seed()
                {
                    found.push(MisplacedFile {
                        folder,
                        name,
                        kind: origin.kind,
                        seed: origin.seed,
                        owner: None,
                    });
                }
            }
        }
        Ok(found)
    }

    /// Lists the files of a log's folder, except for copies of arbitrary bytes.
    async fn list_attributable(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        let entries = self.disk.list(dir).await?.into_iter();
        let names = entries.filter(|it| !it.is_dir).map(|it| it.name);
        let is_copy = |it: &str| it.ends_with(DAMAGED_SUFFIX) || KeptFile::parse(it).is_some();
        Ok(names.filter(|it| !is_copy(it)).collect())
    }

    /// Lists the logs that have a folder. A missing directory is treated as empty.
    pub(crate) async fn list_logs(&self) -> Result<Vec<LogId>, DiskError> {
        let entries = match self.disk.list(&self.root.join(LOGS_DIR)).await {
            Err(error) if error.is_not_found() => Vec::new(),
            entries => entries?,
        };
        let folders = entries.iter().filter(|it| it.is_dir);
        Ok(folders.filter_map(|it| log_id(&it.name)).collect())
    }

    /// Returns `None` if the file is missing, or does not start with a known structure.
    async fn read_origin(&self, path: &Path, likely: LogId) -> Result<Option<Origin>, DiskError> {
        let file = match self.disk.open(path, OpenMode::Read).await {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?,
        };
        let mut page = self.read_partial(&file, 0, BLOCK_LEN).await?.page;
        if let Some(len) = Origin::needed_len(page.as_ref()).filter(|it| *it > BLOCK_LEN)
            && len as u64 <= file.len().await?
        {
            let len = len.next_multiple_of(BLOCK_LEN);
            page = self.read_partial(&file, 0, len).await?.page;
        }
        Ok(Origin::of(page.as_ref(), likely.checksum_seed()))
    }
}

impl<D: Disk> Storage<D> {
    /// Durably renames the files that keep a log from being opened. The log then lacks whatever had
    /// those names, so another replica must be able to supply it.
    ///
    /// # Errors
    /// [`DiskError`]; the next opening reports the remaining files.
    pub async fn set_aside_misplaced(&self, files: &[MisplacedFile]) -> Result<(), DiskError> {
        for file in files {
            let dir = log_dir(&self.shared.root, file.folder);
            self.shared.set_aside_misplaced(&dir, file).await?;
        }
        Ok(())
    }

    /// Returns the files of a log that are in the folders of other logs. The first call reads a block
    /// of every file, so it is meant for a log that is about to give up records.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    pub async fn find_elsewhere(&self, id: LogId) -> Result<Vec<MisplacedFile>, DiskError> {
        self.shared.find_elsewhere(id, SearchScope::AllFiles).await
    }
}
