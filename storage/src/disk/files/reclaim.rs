//! Frees the blocks of deleted files gradually, so that a deletion does not stall other writers.
//!
//! A file system frees a file's blocks when its last name and descriptor are gone. With `discard`,
//! that can occupy the device for a second per gigabyte, and every flush waits for it. A large file
//! is therefore kept open while its name is removed. One thread for each file system then truncates
//! such files in short steps, and pauses after each step for as long as it took.
//!
//! **Invariant:** a file is truncated only if it has no name and no other descriptor.
//! **Invariant:** the space that waits to be freed is a small part of the free space, or the thread
//! does not pause. On a full disk, no file waits: its space is freed by the removal, or when its
//! last reader closes it.

use super::backlog::{Backlogs, Limits};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// The smallest step. A smaller file is freed at once.
const MIN_STEP: u64 = 1 << 20;
const MAX_STEP: u64 = 1 << 30;

/// The step size adapts so that a step takes about this long.
const STEP_TIME: Duration = Duration::from_millis(2);

/// Limits the pause after a step during which the disk hung.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Waiting files count as used space, so they may take only this fraction of the free space.
const FREE_SPACE_DIVISOR: u64 = 8;

/// How long a file that is open elsewhere is kept. After that, its last reader frees it.
const READER_WAIT: Duration = Duration::from_secs(10);
const READER_POLL: Duration = Duration::from_millis(10);

static BACKLOGS: LazyLock<Backlogs<DeletedFile>> = LazyLock::new(Backlogs::new);

struct DeletedFile {
    file: File,
    deleted_at: Instant,
}

/// Like [`fs::remove_file`].
pub(super) fn remove_file(path: &Path) -> io::Result<()> {
    unlink_with(path, || fs::remove_file(path))
}

/// Like [`fs::rename`], which deletes an existing target.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    unlink_with(to, || fs::rename(from, to))
}

/// Like [`fs::remove_dir_all`].
pub(super) fn remove_dir_all(path: &Path) -> io::Result<()> {
    // The last call reports any error that matters, and does not follow a symbolic link.
    if fs::symlink_metadata(path).is_ok_and(|it| it.is_dir()) {
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            let _ = match entry.file_type() {
                Ok(kind) if kind.is_dir() => remove_dir_all(&entry.path()),
                _ => remove_file(&entry.path()),
            };
        }
    }
    fs::remove_dir_all(path)
}

fn unlink_with(path: &Path, unlink: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let is_large = |it: fs::Metadata| it.is_file() && allocated_bytes(&it) > MIN_STEP;
    let open = || {
        let mut options = File::options();
        options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
        options.write(true).open(path).ok()
    };
    let file = fs::symlink_metadata(path).is_ok_and(is_large).then(open);
    unlink()?;
    if let Some(file) = file.flatten() {
        defer(file);
    }
    Ok(())
}

/// Queues an unlinked file, or closes it if space or descriptors are scarce.
fn defer(file: File) {
    let Some(metadata) = file.metadata().ok().filter(|it| it.nlink() == 0) else {
        return;
    };
    let (device, bytes) = (metadata.dev(), allocated_bytes(&metadata));
    let limits = Limits {
        bytes: backlog_limit(&file),
        descriptors: descriptor_limit(),
        // The kernel assigns the lowest free number.
        used_descriptors: file.as_raw_fd().unsigned_abs().into(),
    };
    let deleted_at = Instant::now();
    let deleted = DeletedFile { file, deleted_at };
    BACKLOGS.add(device, deleted, bytes, limits, || {
        let thread = std::thread::Builder::new().name("reclaim".into());
        thread.spawn(move || reclaim(device)).is_ok()
    });
}

/// Frees the files of a device until none is left.
fn reclaim(device: u64) {
    let mut step = MIN_STEP;
    BACKLOGS.drain(device, |deleted| {
        let is_urgent = || BACKLOGS.bytes(device) >= backlog_limit(&deleted.file);
        match is_open_elsewhere(&deleted.file) {
            Ok(false) => shrink(&deleted.file, &mut step, is_urgent),
            Ok(true) if deleted.deleted_at.elapsed() < READER_WAIT && !is_urgent() => {
                std::thread::sleep(READER_POLL);
                return Some(deleted);
            }
            Ok(true) | Err(_) => {}
        }
        None
    });
}

fn shrink(file: &File, step: &mut u64, is_urgent: impl Fn() -> bool) {
    let Ok(metadata) = file.metadata() else {
        return;
    };
    let mut len = metadata.len();
    // Steps over holes and unwritten ends are fast, so the step grows only between files.
    let mut slowest = Duration::ZERO;
    while len > 0 && !is_urgent() {
        // Within a block, the file system would zero data in place, before the removal is durable.
        len = (len - 1) / *step * *step;
        let started_at = Instant::now();
        if file.set_len(len).is_err() {
            return;
        }
        let elapsed = started_at.elapsed();
        slowest = slowest.max(elapsed);
        if elapsed > STEP_TIME {
            *step = (*step / 2).max(MIN_STEP);
        }
        std::thread::sleep(elapsed.min(MAX_PAUSE));
    }
    if slowest < STEP_TIME / 2 && *step < metadata.len() {
        *step = (*step * 2).min(MAX_STEP);
    }
}

/// Returns whether any process has another descriptor or a mapping of the file. The kernel grants
/// a write lease only if none has.
fn is_open_elsewhere(file: &File) -> io::Result<bool> {
    const F_SETSIG: libc::c_int = 10;
    // SAFETY: these commands take a number, and the descriptor is open as long as `file`.
    let control = |command, value: libc::c_int| match unsafe {
        libc::fcntl(file.as_raw_fd(), command, value)
    } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    };
    // Opening the file through /proc breaks the lease, and the default signal would end the process.
    control(F_SETSIG, libc::SIGURG)?;
    match control(libc::F_SETLEASE, libc::F_WRLCK) {
        Ok(()) => control(libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

fn allocated_bytes(metadata: &fs::Metadata) -> u64 {
    metadata.blocks() * 512
}

/// Returns how many bytes may wait on the file's file system, or 0 if its free space is unknown.
fn backlog_limit(file: &File) -> u64 {
    // SAFETY: an all-zero statvfs is a valid value of that plain struct.
    let mut space: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is open as long as `file`, and `space` is valid for one write.
    match unsafe { libc::fstatvfs(file.as_raw_fd(), &raw mut space) } {
        0 => space.f_bavail.saturating_mul(space.f_frsize) / FREE_SPACE_DIVISOR,
        _ => 0,
    }
}

fn descriptor_limit() -> u64 {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: `limit` is valid for one write. After a failure it remains 0.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    limit.rlim_cur
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read as _;

    const LEN: usize = 3 << 20;

    fn large_file(path: &Path) {
        fs::write(path, vec![7; LEN]).unwrap();
        File::open(path).unwrap().sync_all().unwrap();
    }

    /// Returns how many descriptors of this process refer to files below `dir`.
    fn descriptors_in(dir: &Path) -> usize {
        let entries = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let targets = entries.filter_map(|entry| fs::read_link(entry.path()).ok());
        targets.filter(|target| target.starts_with(dir)).count()
    }

    fn wait_for_descriptors(dir: &Path, count: usize) {
        let started_at = Instant::now();
        while descriptors_in(dir) > count {
            assert!(started_at.elapsed().as_secs() < 120, "a file stays open");
            std::thread::sleep(READER_POLL);
        }
    }

    #[test]
    fn only_a_file_without_names_and_readers_is_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let (log, backup) = (dir.path().join("log"), dir.path().join("backup"));
        fs::create_dir_all(log.join("nested")).unwrap();
        for name in ["read", "linked", "nested/unused"] {
            large_file(&log.join(name));
        }
        let mut reader = File::open(log.join("read")).unwrap();
        fs::hard_link(log.join("linked"), &backup).unwrap();
        std::os::unix::fs::symlink(&backup, log.join("symbolic")).unwrap();
        // Such a descriptor cannot read, so it does not count as a reader.
        let mut options = File::options();
        let unused = options.read(true).custom_flags(libc::O_PATH);
        let unused = unused.open(log.join("nested/unused")).unwrap();

        remove_dir_all(&log).unwrap();

        assert!(!log.exists());
        wait_for_descriptors(&log.join("nested"), 1);
        assert_eq!(unused.metadata().unwrap().len(), 0);
        assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), LEN);
        assert_eq!(fs::read(&backup).unwrap().len(), LEN);
        drop((reader, unused));
        wait_for_descriptors(dir.path(), 0);
    }

    #[test]
    fn a_file_that_keeps_its_name_is_not_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        large_file(&path);
        assert!(rename(&dir.path().join("missing"), &path).is_err());
        rename(&path, &path).unwrap();
        assert_eq!(descriptors_in(dir.path()), 0);
        assert_eq!(fs::read(&path).unwrap().len(), LEN);
    }
}
