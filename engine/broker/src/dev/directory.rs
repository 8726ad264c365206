//! The temporary directory of `millrace dev`. It is removed on exit, or by the next `millrace dev`
//! after a crash.
//!
//! The directory is on an in-memory file system if one is available. Each process holds a lock on
//! its directory until it exits, so an unlocked directory is stale.
//!
//! **Invariant:** a directory is removed only if it has the `millrace dev` prefix, belongs to this
//! user, and its process has exited.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use millrace_config::file_system;

/// The prefix of the directory name.
const PREFIX: &str = "millrace-dev-";

/// The standard in-memory file system on Linux.
const IN_MEMORY: &str = "/dev/shm";

/// Minimum free space in `/dev/shm`; with less, the system's temporary directory is used.
/// Containers default to 64 MiB, which a test can easily fill.
const MIN_FREE_SPACE: u64 = 256 << 20;

/// Number of names to try. Another process may remove a new directory as stale before it is locked.
const ATTEMPTS: usize = 16;

/// Number of attempts to remove a directory that brokers are still writing to.
const REMOVE_ATTEMPTS: usize = 100;

/// A locked temporary directory that is removed on drop.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Removes stale directories and creates a new one.
    ///
    /// # Errors
    /// The directory cannot be created. The error includes the path.
    pub(super) fn create() -> io::Result<Self> {
        let paths = [PathBuf::from(IN_MEMORY), std::env::temp_dir()];
        paths.iter().for_each(|path| remove_stale(path));
        let has_room = |path: &Path| {
            file_system::space(path).is_ok_and(|space| space.usable >= MIN_FREE_SPACE)
        };
        let [in_memory, temporary] = paths;
        if has_room(&in_memory)
            && let Ok(created) = Self::create_in(&in_memory)
        {
            return Ok(created);
        }
        Self::create_in(&temporary).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", temporary.display()))
        })
    }

    fn create_in(location: &Path) -> io::Result<Self> {
        let mut outcome = Err(io::Error::other("all candidate names are in use"));
        for _ in 0..ATTEMPTS {
            let path = location.join(format!(
                "{PREFIX}{}-{:08x}",
                std::process::id(),
                fastrand::u32(..)
            ));
            outcome = DirBuilder::new().mode(0o700).create(&path);
            if let Err(error) = &outcome
                && error.kind() != io::ErrorKind::AlreadyExists
            {
                break;
            }
            if outcome.is_ok()
                && let Some(lock) = lock(&path)
            {
                return Ok(Self { path, _lock: lock });
            }
        }
        outcome.and_then(|()| Err(io::Error::other("another process keeps removing it")))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Brokers that are still running may create files during the removal.
        for _ in 0..REMOVE_ATTEMPTS {
            match fs::remove_dir_all(&self.path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {}
                _ => return,
            }
        }
    }
}

/// Locks a directory, unless it is already locked or has been removed.
fn lock(path: &Path) -> Option<File> {
    let directory = File::open(path).ok()?;
    match directory.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock | TryLockError::Error(_)) => return None,
    }
    let (locked, at_path) = (directory.metadata().ok()?, fs::symlink_metadata(path).ok()?);
    ((locked.dev(), locked.ino()) == (at_path.dev(), at_path.ino())).then_some(directory)
}

fn remove_stale(path: &Path) {
    let Ok(entries) = fs::read_dir(path) else {
        return;
    };
    // SAFETY: the call takes no arguments and cannot fail.
    let user = unsafe { libc::geteuid() };
    for entry in entries.flatten() {
        let is_dev_directory = entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry
                .metadata()
                .is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user);
        if is_dev_directory && let Some(_lock) = lock(&entry.path()) {
            // On failure, the next process tries again.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn only_directories_of_dead_processes_are_removed() {
        let location = tempfile::tempdir().unwrap();
        let alive = Directory::create_in(location.path()).unwrap();
        let name = |name: &str| location.path().join(name);
        for path in ["millrace-dev-1-0/1/logs", "millrace-data", "else"] {
            fs::create_dir_all(name(path)).unwrap();
        }
        fs::write(name("millrace-dev-file"), "").unwrap();
        std::os::unix::fs::symlink(name("else"), name("millrace-dev-link")).unwrap();
        remove_stale(location.path());
        assert!(!name("millrace-dev-1-0").exists());
        for path in [
            "millrace-data",
            "else",
            "millrace-dev-file",
            "millrace-dev-link",
        ] {
            assert!(name(path).exists(), "{path}");
        }
        let path = alive.path().to_owned();
        assert!(path.exists());
        fs::write(path.join("a"), "b").unwrap();
        drop(alive);
        assert!(!path.exists());
    }
}
