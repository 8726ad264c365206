//! The lock of a key in a directory store. It is revocable, so a frozen process blocks no other.
//!
//! A writer prepares the directory `.staging/<id>/<id>`, and locks a key by renaming the outer
//! directory to `.staging/<hash of the key>.lock`. That fails while another writer's directory is
//! in it. Removing the inner directory releases or revokes the lock.
//!
//! **Invariant:** the owner changes the key only by a rename from or to its inner directory, which
//! fails once the lock is revoked. Safety therefore does not depend on a timeout.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::directory::{STAGING, create_parents, existing, fnv};

/// Earlier releases lock one of these files exclusively instead, which a shared lock prevents.
const LEGACY_LOCKS: &str = ".locks";
const LEGACY_LOCK_FILES: u64 = 256;

/// A lock is held only for a comparison and a rename, unless its owner is frozen or has crashed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// One change of a key. Dropping it releases the lock and removes the staged file.
pub(crate) struct Change<'a> {
    root: &'a Path,
    key: &'a str,
    id: String,
    outer: PathBuf,
    legacy_lock: Option<File>,
}

impl<'a> Change<'a> {
    pub(crate) fn new(root: &'a Path, key: &'a str) -> io::Result<Self> {
        let id = format!("{:016x}", crate::random());
        let change = Self {
            root,
            key,
            outer: root.join(STAGING).join(&id),
            id,
            legacy_lock: None,
        };
        create_parents(root, &format!("{STAGING}/{0}/{0}/", change.id))?;
        Ok(change)
    }

    /// Returns the path for the new object.
    pub(crate) fn staged_path(&self) -> PathBuf {
        self.inner().join("object")
    }

    fn inner(&self) -> PathBuf {
        self.outer.join(&self.id)
    }

    /// Locks the key. An owner that keeps the lock for [`LOCK_TIMEOUT`] loses it.
    pub(crate) fn lock(&mut self) -> io::Result<()> {
        self.legacy_lock = Some(lock_legacy_file(
            self.root,
            self.key,
            File::try_lock_shared,
        )?);
        let lock = lock_path(self.root, self.key);
        let (mut owner, mut owned_since) = (None, Instant::now());
        while let Err(error) = fs::rename(&self.outer, &lock) {
            if !is_not_empty(&error) {
                return Err(error);
            }
            let entry = existing(fs::read_dir(&lock).and_then(|mut it| it.next().transpose()))?;
            let current = entry.flatten().map(|it| it.path());
            if current != owner {
                (owner, owned_since) = (current, Instant::now());
            } else if owned_since.elapsed() > LOCK_TIMEOUT {
                existing(fs::remove_dir_all(current.ok_or(error)?))?;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.outer = lock;
        Ok(())
    }

    /// Replaces the object with the staged file. Requires the lock.
    pub(crate) fn publish(&self) -> io::Result<()> {
        // A concurrent deletion may remove an empty parent, in which case the request is retried.
        let renamed = fs::rename(self.staged_path(), create_parents(self.root, self.key)?);
        renamed.map_err(|error| self.explain(error))
    }

    /// Removes the object if it exists. Requires the lock.
    fn remove(&self) -> io::Result<()> {
        let path = self.root.join(self.key);
        match existing(fs::symlink_metadata(&path))? {
            None => Ok(()),
            Some(it) if it.is_dir() => Err(ErrorKind::IsADirectory.into()),
            Some(_) => fs::rename(path, self.staged_path()).map_err(|error| self.explain(error)),
        }
    }

    fn explain(&self, error: io::Error) -> io::Error {
        if error.kind() != ErrorKind::NotFound || self.inner().exists() {
            return error;
        }
        io::Error::other(format!("another writer revoked the lock of {}", self.key))
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        // `remove_abandoned` removes what remains. The second call fails if the lock has a new owner.
        let _ = fs::remove_dir_all(self.inner());
        let _ = fs::remove_dir(&self.outer);
    }
}

/// Removes an object if it exists.
pub(crate) fn remove(root: &Path, key: &str) -> io::Result<()> {
    let removed = Change::new(root, key).and_then(|mut it| it.lock().and_then(|()| it.remove()));
    match removed.as_ref().map_err(io::Error::kind) {
        // A full disk has no space for a lock, but the legacy lock excludes all writers too. It
        // cannot be revoked, so a frozen writer then delays the removal.
        Err(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            let _lock = lock_legacy_file(root, key, File::try_lock)?;
            existing(fs::remove_file(root.join(key))).map(drop)
        }
        _ => removed,
    }
}

fn lock_path(root: &Path, key: &str) -> PathBuf {
    root.join(format!("{STAGING}/{:016x}.lock", fnv(key.as_bytes())))
}

fn is_not_empty(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists
    )
}

fn lock_legacy_file(
    root: &Path,
    key: &str,
    try_lock: fn(&File) -> Result<(), TryLockError>,
) -> io::Result<File> {
    let name = format!("{LEGACY_LOCKS}/{}", fnv(key.as_bytes()) % LEGACY_LOCK_FILES);
    let file = File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(create_parents(root, &name)?)?;
    let start = Instant::now();
    loop {
        match try_lock(&file) {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => return Err(error),
            Err(_) if start.elapsed() > LOCK_TIMEOUT => {
                return Err(io::Error::other(format!("another writer holds {name}")));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locked<'a>(root: &'a Path, text: &str) -> io::Result<Change<'a>> {
        let mut change = Change::new(root, "a/head")?;
        fs::write(change.staged_path(), text)?;
        change.lock().map(|()| change)
    }

    #[test]
    fn a_frozen_owner_loses_the_lock_and_changes_nothing_afterwards() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let content = || fs::read_to_string(root.join("a/head")).unwrap();
        locked(root, "first").unwrap().publish().unwrap();
        let frozen = locked(root, "frozen").unwrap();
        let next = locked(root, "next").unwrap();
        for result in [frozen.publish(), frozen.remove()] {
            assert!(result.unwrap_err().to_string().contains("revoked"));
        }
        drop(frozen);
        assert_eq!(content(), "first");
        next.publish().unwrap();
        assert_eq!(content(), "next");
        remove(root, "a/head").unwrap();
        assert!(!root.join("a/head").exists());
        assert_eq!(fs::read_dir(root.join(STAGING)).unwrap().count(), 0);
    }

    #[test]
    fn earlier_releases_and_this_one_exclude_each_other() {
        let root = tempfile::tempdir().unwrap();
        let legacy = || lock_legacy_file(root.path(), "a/head", File::try_lock);
        let change = locked(root.path(), "").unwrap();
        assert!(legacy().is_err());
        drop(change);
        let _legacy = legacy().unwrap();
        assert!(locked(root.path(), "").is_err());
    }

    #[test]
    fn a_directory_is_not_removed_as_an_object() {
        let root = tempfile::tempdir().unwrap();
        locked(root.path(), "").unwrap().publish().unwrap();
        remove(root.path(), "a").unwrap_err();
        assert!(root.path().join("a/head").exists());
    }
}
