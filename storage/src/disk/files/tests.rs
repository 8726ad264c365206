//! Tests behaviour that the contract test cannot observe: flags, descriptors and system errors.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use millrace_runtime::{Class, Kind, spawn};

use super::*;

/// Runs a test on both runtimes.
fn run(body: impl AsyncFn(&Path)) {
    // The build directory is more likely to be on a real disk than the temporary directory.
    let path = std::env::current_exe().unwrap();
    for kind in [Kind::Uring, Kind::Portable] {
        let dir = tempfile::tempdir_in(path.parent().unwrap()).unwrap();
        millrace_runtime::run(kind, body(dir.path())).unwrap();
    }
}

async fn supported_disk(dir: &Path) -> FileDisk {
    match probe(dir).await.unwrap() {
        DirectIo::Supported => FileDisk::direct(),
        DirectIo::Rejected(_) => FileDisk::buffered(),
    }
}

fn page(disk: &FileDisk, blocks: usize) -> Page {
    let mut buf = disk.buffer(blocks * BLOCK_LEN);
    buf.as_mut().fill(1);
    disk.freeze(buf, blocks * BLOCK_LEN)
}

/// The files of `dir` that this process has open.
fn open_files(dir: &Path) -> BTreeSet<PathBuf> {
    let links = fs::read_dir("/proc/self/fd").unwrap();
    let targets = links.filter_map(|link| fs::read_link(link.unwrap().path()).ok());
    targets.filter(|target| target.starts_with(dir)).collect()
}

fn flags(file: &OpenFile) -> i32 {
    let fd = file.handle.as_raw_fd();
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{fd}")).unwrap();
    let flags = info
        .lines()
        .find_map(|line| line.strip_prefix("flags:"))
        .unwrap();
    i32::from_str_radix(flags.trim(), 8).unwrap()
}

#[test]
fn a_truncated_page_keeps_its_buffer() {
    run(async |_| {
        let disk = FileDisk::direct();
        let truncated = disk.freeze(disk.buffer(4 * BLOCK_LEN), BLOCK_LEN);
        assert_eq!(truncated.as_ref().len(), BLOCK_LEN);
        assert_eq!(disk.memory_of(&truncated), 4 * BLOCK_LEN);
        assert_eq!(disk.memory_of(&page(&disk, 2)), 2 * BLOCK_LEN);
    });
}

#[test]
fn durable_files_are_direct_and_synchronous() {
    run(async |dir| {
        let DirectIo::Supported = probe(dir).await.unwrap() else {
            // The contract test, which uses the same file system, records the skip.
            return;
        };
        let disk = FileDisk::direct();
        let path = dir.join("file");
        let file = disk
            .open(&path, OpenMode::CreateNew(Durability::EachWrite))
            .await
            .unwrap();
        assert_eq!(flags(&file) & libc::O_DSYNC, libc::O_DSYNC);
        assert_eq!(flags(&file) & libc::O_DIRECT, libc::O_DIRECT);
        let file = disk
            .open(&path, OpenMode::Write(Durability::OnSync))
            .await
            .unwrap();
        assert_eq!(flags(&file) & libc::O_DSYNC, 0);
        assert_eq!(flags(&file) & libc::O_DIRECT, libc::O_DIRECT);
    });
}

#[test]
fn a_probe_leaves_no_files_and_reports_errors() {
    run(async |dir| {
        probe(dir).await.unwrap();
        assert_eq!(fs::read_dir(dir).unwrap().count(), 0);
        let error = probe(&dir.join("missing")).await.unwrap_err();
        assert!(error.is_not_found());
        assert!(error.to_string().starts_with("probe "), "{error}");
    });
}

#[test]
fn dropped_files_are_closed() {
    run(async |dir| {
        let disk = supported_disk(dir).await;
        let mut files = Vec::new();
        for name in 0..64 {
            let path = dir.join(name.to_string());
            let mode = OpenMode::CreateNew(Durability::OnSync);
            files.push(disk.open(&path, mode).await.unwrap());
        }
        assert_eq!(open_files(dir).len(), 64);
        drop(files);
        while !open_files(dir).is_empty() {
            millrace_runtime::sleep(Duration::from_millis(1)).await;
        }
    });
}

#[test]
fn concurrent_creations_and_removals_of_one_path_are_consistent() {
    run(async |dir| {
        let disk = supported_disk(dir).await;
        let path = Rc::new(dir.join("contested"));
        let counts = Rc::new(RefCell::new((0, 0)));
        let tasks: Vec<_> = (0..200)
            .map(|turn| {
                let (disk, path, counts) = (disk.clone(), Rc::clone(&path), Rc::clone(&counts));
                spawn(Class::Foreground, async move {
                    if turn % 2 == 0 {
                        let mode = OpenMode::CreateNew(Durability::OnSync);
                        counts.borrow_mut().0 += i32::from(disk.open(&path, mode).await.is_ok());
                    } else {
                        counts.borrow_mut().1 += i32::from(disk.remove_file(&path).await.is_ok());
                    }
                })
            })
            .collect();
        for task in tasks {
            task.await;
        }
        let (created, removed) = *counts.borrow();
        assert!(created > 0 && created - removed == i32::from(path.exists()));
    });
}

#[test]
fn a_full_device_is_distinguished_from_other_errors() {
    run(async |dir| {
        let disk = FileDisk::buffered();
        let mode = OpenMode::Write(Durability::OnSync);
        let file = disk.open(Path::new("/dev/full"), mode).await.unwrap();
        let error = file.write_at(&page(&disk, 2), 0).await.unwrap_err();
        assert!(error.is_full(), "{error}");
        assert_eq!(error.source.raw_os_error(), Some(libc::ENOSPC));
        let error = disk.open(dir, mode).await.err().unwrap();
        assert!(!error.is_full() && !error.is_not_found(), "{error}");
    });
}

#[test]
fn many_pages_are_kept() {
    run(async |dir| {
        let disk = supported_disk(dir).await;
        let mode = OpenMode::CreateNew(Durability::OnSync);
        let file = disk.open(&dir.join("file"), mode).await.unwrap();
        file.write_at(&page(&disk, 256), 0).await.unwrap();
        let mut pages = Vec::new();
        for _ in 0..64 {
            pages.push(file.read_at(0, 256 * BLOCK_LEN).await.unwrap());
        }
        assert!(
            pages
                .iter()
                .all(|page| page.as_ref().iter().all(|byte| *byte == 1))
        );
    });
}

#[test]
fn a_lock_waits_until_the_file_is_closed_elsewhere() {
    run(async |dir| {
        let (disk, path) = (supported_disk(dir).await, dir.join("file"));
        let mode = OpenMode::CreateNew(Durability::OnSync);
        let first = disk.open(&path, mode).await.unwrap();
        first.lock().await.unwrap();
        // Hold the handle as a write in flight would.
        let duplicate_handle = first.handle.clone();
        drop(first);
        let second = disk.open(&path, OpenMode::Write(Durability::OnSync));
        let second = second.await.unwrap();
        let is_locked = Rc::new(std::cell::Cell::new(false));
        let done = Rc::clone(&is_locked);
        let locking = spawn(Class::Background, async move {
            second.lock().await.unwrap();
            done.set(true);
        });
        for _ in 0..20 {
            millrace_runtime::sleep(Duration::from_millis(1)).await;
            assert!(!is_locked.get(), "the file is open");
        }
        drop(duplicate_handle);
        locking.await;
        assert!(is_locked.get());
    });
}
