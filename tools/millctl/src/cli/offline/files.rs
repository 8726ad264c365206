//! Access to a stopped broker's files with ordinary I/O. It uses neither direct I/O nor io_uring,
//! so it works on a copy on any file system.
//!
//! Modifying operations fail unless the files were opened for repair.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use millrace_storage::disk::{BLOCK_LEN, DirEntry, Disk, DiskError, Durability, File, OpenMode};

/// The file system.
#[derive(Clone, Copy, Debug)]
pub(super) struct Files {
    is_writable: bool,
}

/// An open file.
#[derive(Debug)]
pub(super) struct PlainFile {
    file: fs::File,
    path: PathBuf,
    /// Whether each write is durable when it returns.
    syncs_each_write: bool,
}

impl Files {
    /// Returns a read-only file system.
    pub(super) const fn read_only() -> Self {
        Self { is_writable: false }
    }

    /// Returns a writable file system, for repairs.
    pub(super) const fn writable() -> Self {
        Self { is_writable: true }
    }

    fn check(self, operation: &'static str, path: &Path) -> Result<(), DiskError> {
        match self.is_writable {
            true => Ok(()),
            false => Err(disk_error(operation, path)(
                io::ErrorKind::ReadOnlyFilesystem.into(),
            )),
        }
    }
}

pub(super) fn disk_error(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> DiskError {
    move |source| DiskError {
        operation,
        path: path.to_owned(),
        source,
    }
}

impl Disk for Files {
    type File = PlainFile;
    type Buf = Vec<u8>;
    type Page = Bytes;

    fn buffer(&self, len: usize) -> Vec<u8> {
        vec![0; len]
    }

    fn freeze(&self, mut buf: Vec<u8>, len: usize) -> Bytes {
        buf.truncate(len);
        Bytes::from(buf)
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> Result<PlainFile, DiskError> {
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::Write(_) => {
                self.check("open for writing", path)?;
                options.write(true);
            }
            OpenMode::CreateNew(_) => {
                self.check("create", path)?;
                options.write(true).create_new(true);
            }
        }
        let file = options.open(path).map_err(disk_error("open", path))?;
        Ok(PlainFile {
            file,
            path: path.to_owned(),
            syncs_each_write: matches!(
                mode,
                OpenMode::Write(Durability::EachWrite) | OpenMode::CreateNew(Durability::EachWrite)
            ),
        })
    }

    async fn create_dir_all(&self, path: &Path) -> Result<(), DiskError> {
        self.check("create", path)?;
        fs::create_dir_all(path).map_err(disk_error("create", path))
    }

    async fn list(&self, path: &Path) -> Result<Vec<DirEntry>, DiskError> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path).map_err(disk_error("list", path))? {
            let entry = entry.map_err(disk_error("list", path))?;
            let is_dir = entry
                .file_type()
                .map_err(disk_error("list", path))?
                .is_dir();
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into(),
                is_dir,
            });
        }
        entries.sort_unstable();
        Ok(entries)
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        self.check("rename", from)?;
        fs::rename(from, to).map_err(disk_error("rename", from))
    }

    async fn remove_file(&self, path: &Path) -> Result<(), DiskError> {
        self.check("remove", path)?;
        fs::remove_file(path).map_err(disk_error("remove", path))
    }

    async fn remove_dir_all(&self, path: &Path) -> Result<(), DiskError> {
        // A repair never removes a log.
        Self::read_only().check("remove", path)
    }

    async fn sync_dir(&self, path: &Path) -> Result<(), DiskError> {
        self.check("sync", path)?;
        let dir = fs::File::open(path).map_err(disk_error("open", path))?;
        dir.sync_all().map_err(disk_error("sync", path))
    }
}

impl File for PlainFile {
    type Buf = Vec<u8>;
    type Page = Bytes;

    async fn read_at(&self, pos: u64, len: usize) -> Result<Bytes, DiskError> {
        assert!(len.is_multiple_of(BLOCK_LEN), "the log reads whole blocks");
        let mut page = vec![0; len];
        let mut filled = 0;
        while filled < len {
            match self.file.read_at(&mut page[filled..], pos + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(disk_error("read", &self.path)(error)),
            }
        }
        page.truncate(filled);
        Ok(Bytes::from(page))
    }

    // No check is needed below: a file opened read-only rejects writes.

    async fn write_at(&self, page: &Bytes, pos: u64) -> Result<(), DiskError> {
        let written = self.file.write_all_at(page, pos);
        let written = written.and_then(|()| match self.syncs_each_write {
            true => self.file.sync_data(),
            false => Ok(()),
        });
        written.map_err(disk_error("write", &self.path))
    }

    async fn sync(&self) -> Result<(), DiskError> {
        self.file.sync_all().map_err(disk_error("sync", &self.path))
    }

    async fn allocate(&self, _len: u64) -> Result<(), DiskError> {
        Ok(())
    }

    async fn truncate(&self, len: u64) -> Result<(), DiskError> {
        self.file
            .set_len(len)
            .map_err(disk_error("cut", &self.path))
    }

    async fn len(&self) -> Result<u64, DiskError> {
        let metadata = self.file.metadata();
        let metadata = metadata.map_err(disk_error("measure", &self.path))?;
        Ok(metadata.len())
    }
}
