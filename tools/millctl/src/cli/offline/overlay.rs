//! A copy-on-write view of a stopped broker's files. Writes stay in memory and the disk is
//! unchanged, so a dry run can use the real repair code to report what would be lost.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use millrace_storage::disk::{BLOCK_LEN, DirEntry, Disk, DiskError, File, OpenMode};

use super::files::disk_error;

const BLOCK: u64 = BLOCK_LEN as u64;

/// A file system that reads from disk and keeps writes in memory. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct OverlayDisk {
    /// The opened files by path; `None` for removed files.
    files: Rc<RefCell<HashMap<PathBuf, Option<OverlayFile>>>>,
}

/// An open file. Clones share their content.
#[derive(Clone)]
pub(super) struct OverlayFile {
    content: Rc<RefCell<Content>>,
}

struct Content {
    /// The file on disk and the length of it that is still visible.
    stored: Option<(fs::File, u64)>,
    path: PathBuf,
    len: u64,
    /// The written blocks, by block number.
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl OverlayDisk {
    fn find(&self, path: &Path, operation: &'static str) -> Result<OverlayFile, DiskError> {
        let mut files = self.files.borrow_mut();
        if let Some(file) = files.get(path) {
            let missing = || disk_error(operation, path)(io::ErrorKind::NotFound.into());
            return file.clone().ok_or_else(missing);
        }
        let stored = fs::File::open(path).map_err(disk_error(operation, path))?;
        let len = stored
            .metadata()
            .map_err(disk_error(operation, path))?
            .len();
        let file = OverlayFile::new(path, Some((stored, len)), len);
        files.insert(path.to_owned(), Some(file.clone()));
        Ok(file)
    }
}

impl OverlayFile {
    fn new(path: &Path, stored: Option<(fs::File, u64)>, len: u64) -> Self {
        let content = Content {
            stored,
            path: path.to_owned(),
            len,
            blocks: BTreeMap::new(),
        };
        Self {
            content: Rc::new(RefCell::new(content)),
        }
    }
}

impl Disk for OverlayDisk {
    type File = OverlayFile;
    type Buf = Vec<u8>;
    type Page = Bytes;

    fn buffer(&self, len: usize) -> Vec<u8> {
        vec![0; len]
    }

    fn freeze(&self, mut buf: Vec<u8>, len: usize) -> Bytes {
        buf.truncate(len);
        Bytes::from(buf)
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> Result<OverlayFile, DiskError> {
        let found = self.find(path, "open");
        let OpenMode::CreateNew(_) = mode else {
            return found;
        };
        match found {
            Err(error) if error.is_not_found() => {
                let file = OverlayFile::new(path, None, 0);
                let mut files = self.files.borrow_mut();
                files.insert(path.to_owned(), Some(file.clone()));
                Ok(file)
            }
            Err(error) => Err(error),
            Ok(_) => Err(disk_error("create", path)(
                io::ErrorKind::AlreadyExists.into(),
            )),
        }
    }

    async fn create_dir_all(&self, _path: &Path) -> Result<(), DiskError> {
        Ok(())
    }

    async fn list(&self, path: &Path) -> Result<Vec<DirEntry>, DiskError> {
        let mut entries = BTreeMap::new();
        match fs::read_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            listed => {
                for entry in listed.map_err(disk_error("list", path))? {
                    let entry = entry.map_err(disk_error("list", path))?;
                    let is_dir = entry
                        .file_type()
                        .map_err(disk_error("list", path))?
                        .is_dir();
                    entries.insert(entry.file_name().to_string_lossy().into_owned(), is_dir);
                }
            }
        }
        for (file, content) in self.files.borrow().iter() {
            if file.parent() != Some(path) {
                continue;
            }
            let Some(name) = file.file_name().map(|name| name.to_string_lossy()) else {
                continue;
            };
            match content {
                Some(_) => entries.insert(name.into_owned(), false),
                None => entries.remove(&*name),
            };
        }
        let entry = |(name, is_dir)| DirEntry { name, is_dir };
        Ok(entries.into_iter().map(entry).collect())
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let file = self.find(from, "rename")?;
        let mut files = self.files.borrow_mut();
        files.insert(to.to_owned(), Some(file));
        files.insert(from.to_owned(), None);
        Ok(())
    }

    async fn remove_file(&self, path: &Path) -> Result<(), DiskError> {
        self.find(path, "remove")?;
        self.files.borrow_mut().insert(path.to_owned(), None);
        Ok(())
    }

    async fn remove_dir_all(&self, path: &Path) -> Result<(), DiskError> {
        Err(disk_error("remove", path)(
            io::ErrorKind::ReadOnlyFilesystem.into(),
        ))
    }

    async fn sync_dir(&self, _path: &Path) -> Result<(), DiskError> {
        Ok(())
    }
}

impl Content {
    /// Returns the block at `at`, zero-filled past the end of the file.
    fn block(&self, at: u64) -> Result<Vec<u8>, DiskError> {
        if let Some(block) = self.blocks.get(&(at / BLOCK)) {
            return Ok(block.clone());
        }
        let mut block = vec![0; BLOCK_LEN];
        let Some((file, visible_len)) = &self.stored else {
            return Ok(block);
        };
        let len = visible_len.saturating_sub(at).min(BLOCK) as usize;
        file.read_exact_at(&mut block[..len], at)
            .map_err(disk_error("read", &self.path))?;
        Ok(block)
    }
}

impl File for OverlayFile {
    type Buf = Vec<u8>;
    type Page = Bytes;

    async fn read_at(&self, pos: u64, len: usize) -> Result<Bytes, DiskError> {
        let content = self.content.borrow();
        let end = content.len.min(pos + len as u64);
        let mut page = Vec::with_capacity(end.saturating_sub(pos) as usize);
        let mut at = pos;
        while at < end {
            let block = content.block(at)?;
            page.extend_from_slice(&block[..(end - at).min(BLOCK) as usize]);
            at += BLOCK;
        }
        Ok(page.into())
    }

    async fn write_at(&self, page: &Bytes, pos: u64) -> Result<(), DiskError> {
        let mut content = self.content.borrow_mut();
        for (block, at) in page.chunks(BLOCK_LEN).zip((pos / BLOCK)..) {
            content.blocks.insert(at, block.to_vec());
        }
        content.len = content.len.max(pos + page.len() as u64);
        Ok(())
    }

    async fn sync(&self) -> Result<(), DiskError> {
        Ok(())
    }

    async fn allocate(&self, _len: u64) -> Result<(), DiskError> {
        Ok(())
    }

    async fn truncate(&self, len: u64) -> Result<(), DiskError> {
        let mut content = self.content.borrow_mut();
        let block_offset = (len % BLOCK) as usize;
        if block_offset > 0 && len < content.len {
            let mut last = content.block(len - len % BLOCK)?;
            last[block_offset..].fill(0);
            content.blocks.insert(len / BLOCK, last);
        }
        drop(content.blocks.split_off(&len.div_ceil(BLOCK)));
        if let Some((_, visible_len)) = &mut content.stored {
            *visible_len = len.min(*visible_len);
        }
        content.len = len;
        Ok(())
    }

    async fn len(&self) -> Result<u64, DiskError> {
        Ok(self.content.borrow().len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_storage::disk::Durability;

    #[tokio::test]
    async fn writes_are_read_back_and_the_disk_is_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, vec![1; 3 * BLOCK_LEN]).unwrap();
        let disk = OverlayDisk::default();
        let mode = OpenMode::Write(Durability::OnSync);
        let file = disk.open(&path, mode).await.unwrap();
        let page = Bytes::from(vec![2; BLOCK_LEN]);
        file.write_at(&page, BLOCK).await.unwrap();
        file.truncate(2 * BLOCK).await.unwrap();
        let read = disk.open(&path, OpenMode::Read).await.unwrap();
        let read = read.read_at(0, 4 * BLOCK_LEN).await.unwrap();
        assert_eq!(read[..BLOCK_LEN], vec![1; BLOCK_LEN]);
        assert_eq!(read[BLOCK_LEN..], vec![2; BLOCK_LEN]);
        let moved = dir.path().join("moved");
        disk.rename(&path, &moved).await.unwrap();
        let names = disk.list(dir.path()).await.unwrap();
        assert_eq!(names.len(), 1);
        assert_eq!(names[0].name, "moved");
        assert!(disk.open(&path, OpenMode::Read).await.is_err());
        disk.remove_file(&moved).await.unwrap();
        assert!(disk.list(dir.path()).await.unwrap().is_empty());
        assert_eq!(fs::read(&path).unwrap(), vec![1; 3 * BLOCK_LEN]);
    }
}
