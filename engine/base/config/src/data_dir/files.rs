//! Blocking file operations in a data directory.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use millrace_storage::disk::SECTOR_LEN;

use super::error::{DataDirError, io_error};

pub(super) const LOCK: &str = "lock";

pub(super) fn lock(directory: &Path) -> Result<File, DataDirError> {
    let path = directory.join(LOCK);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let mut file = options.open(&path).map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            // The process ID only improves the error message, so a failed read is ignored.
            let _ = (&file).take(32).read_to_string(&mut text);
            let pid = text.trim().parse().ok();
            return Err(DataDirError::InUse {
                path: directory.to_owned(),
                pid,
            });
        }
        Err(TryLockError::Error(error)) => return Err(io_error("lock", &path)(error)),
    }
    file.set_len(0).map_err(io_error("write", &path))?;
    match writeln!(file, "{}", std::process::id()) {
        Err(error) if !is_full(&error) => Err(io_error("write", &path)(error)),
        _ => Ok(file),
    }
}

pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Replaces a file atomically. On a full disk, a file of one sector is overwritten in place.
pub(super) fn replace_file(directory: &Path, name: &str, text: &str) -> Result<(), DataDirError> {
    let (new, path) = (directory.join(format!("{name}.new")), directory.join(name));
    let write = |mut file: File| {
        file.write_all(text.as_bytes())
            .and_then(|()| file.sync_all())
    };
    let error = match File::create(&new).and_then(write) {
        Ok(()) => return fs::rename(&new, &path).map_err(io_error("rename", &new)),
        Err(error) => error,
    };
    match fs::read(&path).ok().filter(|_| is_full(&error)) {
        Some(old) if old == text.as_bytes() => Ok(()),
        Some(old) if (old.len()..=SECTOR_LEN).contains(&text.len()) => {
            let file = OpenOptions::new().write(true).open(&path);
            file.and_then(write).map_err(io_error("write", &path))
        }
        _ => Err(io_error("write", &new)(error)),
    }
}

pub(super) fn sync_directory(path: &Path) -> Result<(), DataDirError> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(io_error("sync", path))
}

/// Removes journals whose creation was interrupted. They hold no records.
pub(super) fn remove_unfinished_journals(directory: &Path) {
    let entries = fs::read_dir(directory.join("journal"))
        .into_iter()
        .flatten();
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.extension().is_some_and(|it| it == "new")
            && let Err(error) = fs::remove_file(&path)
        {
            millrace_log::warn!(path = %path.display(), %error, "cannot remove an unfinished journal");
        }
    }
}
