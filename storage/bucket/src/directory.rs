//! A store in a directory, which several processes may share.
//!
//! An object is the file `<root>/<key>`. It is written and synced in `.staging`, renamed under the
//! key's lock if its condition holds, and acknowledged when its directories are synced.
//! The root is never created: if it is missing, the store is unavailable rather than empty.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use millrace_tier::{BucketError, Condition, Listing, Object, Version};
use tokio::sync::Semaphore;

use crate::directory_lock::{self, Change};

pub(crate) const STAGING: &str = ".staging";

/// The maximum number of threads that a hung file system can block.
const THREADS: usize = 16;

/// The number of leading bytes in a version, for file systems with coarse timestamps.
const HASHED_LEN: u64 = 4096;

/// The age at which a staged file is assumed to be left from a crash.
pub(crate) const ABANDONED_AGE: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub(crate) struct Directory {
    root: Arc<Path>,
    threads: Arc<Semaphore>,
}

impl Directory {
    pub(crate) fn new(root: &Path) -> Self {
        Self {
            root: root.into(),
            threads: Arc::new(Semaphore::new(THREADS)),
        }
    }

    pub(crate) async fn put(
        &self,
        key: &str,
        parts: Vec<Bytes>,
        condition: Condition,
    ) -> Result<Version, BucketError> {
        let key = key.to_owned();
        let stored = self.run(move |root| {
            let change = Change::new(root, &key)?;
            let version = stage(&change.staged_path(), &parts)?;
            Ok(publish(root, change, &key, &condition)?.then_some(version))
        });
        stored.await?.ok_or(BucketError::ConditionFailed)
    }

    pub(crate) async fn get(
        &self,
        key: &str,
        range: Option<Range<u64>>,
    ) -> Result<Object, BucketError> {
        let key = key.to_owned();
        let found = self.run(move |root| {
            let Some(file) = existing(File::open(root.join(&key)))? else {
                return Ok(None);
            };
            if range.is_none() {
                // A head that was read allows eviction, but its writer may have died before its sync.
                sync_parents(root, &key)?;
            }
            let bytes = read(&file, range.unwrap_or(0..u64::MAX))?.into();
            Ok(Some(Object {
                bytes,
                version: version(&file)?,
            }))
        });
        found.await?.ok_or(BucketError::NotFound)
    }

    pub(crate) async fn list(&self, directory: &str) -> Result<Listing, BucketError> {
        let path = self.root.join(directory);
        self.run(move |_| list(&path, usize::MAX)).await
    }

    pub(crate) async fn delete(&self, keys: &[String]) -> Result<(), BucketError> {
        let keys = keys.to_vec();
        self.run(move |root| {
            for siblings in keys.chunk_by(|a, b| parents(a).next() == parents(b).next()) {
                for key in siblings {
                    directory_lock::remove(root, key)?;
                }
                for parent in parents(&siblings[0]) {
                    // This fails unless the directory is empty.
                    let _ = fs::remove_dir(root.join(parent));
                }
                sync_parents(root, &siblings[0])?;
            }
            Ok(())
        })
        .await
    }

    /// Removes the files and locks that crashed writers have left in `.staging`.
    pub(crate) async fn remove_abandoned(&self) -> Result<(), BucketError> {
        self.run(|root| {
            for entry in fs::read_dir(root.join(STAGING))?.flatten() {
                let modified = existing(entry.metadata().and_then(|it| it.modified()))?;
                if modified.and_then(|it| it.elapsed().ok()) > Some(ABANDONED_AGE) {
                    existing(match entry.file_type()?.is_dir() {
                        true => fs::remove_dir_all(entry.path()),
                        false => fs::remove_file(entry.path()),
                    })?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Runs blocking work. Its result counts only if the root exists before and after it.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BucketError> {
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        let root = Arc::clone(&self.root);
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            fs::metadata(&root)?;
            let result = work(&root)?;
            fs::metadata(&root).map(|_| result)
        });
        task.await
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| {
                let message = format!("{}: {error}", self.root.display());
                match error.kind() {
                    ErrorKind::PermissionDenied => BucketError::Denied(message),
                    _ => BucketError::Unavailable(message),
                }
            })
    }
}

fn stage(path: &Path, parts: &[Bytes]) -> io::Result<Version> {
    let file = File::create_new(path)?;
    let mut writer = io::BufWriter::with_capacity(64 << 10, &file);
    parts.iter().try_for_each(|part| writer.write_all(part))?;
    writer.flush()?;
    // The kernel's own timestamps advance only once per tick.
    file.set_modified(SystemTime::now())?;
    file.sync_all()?;
    version(&file)
}

/// Renames a staged file to its key. Returns false if the condition does not hold.
fn publish(
    root: &Path,
    mut change: Change<'_>,
    key: &str,
    condition: &Condition,
) -> io::Result<bool> {
    change.lock()?;
    let is_satisfied = match (condition, existing(File::open(root.join(key)))?) {
        (Condition::None, _) | (Condition::Absent, None) => true,
        (Condition::Matches(expected), Some(file)) => version(&file)? == *expected,
        _ => false,
    };
    if is_satisfied {
        change.publish()?;
    }
    drop(change);
    // After a failed condition, the caller may rely on an earlier attempt of the same write.
    sync_parents(root, key)?;
    Ok(is_satisfied)
}

/// Lists up to `limit` entries. As in a bucket, a directory exists only if it has an object.
fn list(path: &Path, limit: usize) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in existing(fs::read_dir(path))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "lost+found" {
            continue;
        }
        if !entry.file_type()?.is_dir() {
            listing.objects.push(name);
        } else if list(&entry.path(), 1)? != Listing::default() {
            listing.directories.push(name);
        }
        if listing.objects.len() + listing.directories.len() == limit {
            break;
        }
    }
    Ok(listing)
}

fn read(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let len = range
        .end
        .min(file.metadata()?.len())
        .saturating_sub(range.start);
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

fn version(file: &File) -> io::Result<Version> {
    let (metadata, hash) = (file.metadata()?, fnv(&read(file, 0..HASHED_LEN)?));
    let e_tag = format!(
        "{}-{}.{}-{hash:x}",
        metadata.len(),
        metadata.mtime(),
        metadata.mtime_nsec()
    );
    Ok(Version {
        e_tag: Some(e_tag),
        generation: None,
    })
}

/// Returns the directories of a key, innermost first.
fn parents(key: &str) -> impl DoubleEndedIterator<Item = &str> {
    key.rmatch_indices('/').map(|(at, _)| &key[..at])
}

/// Creates the directories of a key below the root, and returns the key's path.
pub(crate) fn create_parents(root: &Path, key: &str) -> io::Result<PathBuf> {
    for parent in parents(key).rev() {
        match fs::create_dir(root.join(parent)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(root.join(key))
}

fn sync_parents(root: &Path, key: &str) -> io::Result<()> {
    for parent in parents(key).chain([""]) {
        match File::open(root.join(parent)).and_then(|it| it.sync_all()) {
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {}
            synced => existing(synced)?.unwrap_or_default(),
        }
    }
    Ok(())
}

pub(crate) fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Computes FNV-1a, which is the same in every release.
pub(crate) fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn the_cleanup_removes_only_old_staged_entries() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let kept = ["a/object", ".staging/new", ".staging/new.lock/1/object"];
        for name in [&kept[..], &[".staging/old", ".staging/old.lock/1/object"]].concat() {
            fs::write(create_parents(root, name).unwrap(), "").unwrap();
        }
        let old = SystemTime::now() - 2 * ABANDONED_AGE;
        for name in ["a", "a/object", ".staging/old", ".staging/old.lock"] {
            let entry = fs::File::open(root.join(name)).unwrap();
            entry.set_modified(old).unwrap();
        }
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let directory = Directory::new(root);
        runtime.block_on(directory.remove_abandoned()).unwrap();
        assert!(kept.iter().all(|name| root.join(name).exists()));
        assert_eq!(fs::read_dir(root.join(STAGING)).unwrap().count(), 2);
    }
}
