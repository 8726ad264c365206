//! Checks whether a directory's file system supports direct I/O, before any other file is opened.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use millrace_runtime::blocking;

use super::Buffer;
use crate::disk::{BLOCK_LEN, DiskError};

/// Whether a file system can be used with [`super::FileDisk::direct`].
#[derive(Debug)]
pub enum DirectIo {
    /// Direct I/O works.
    Supported,
    /// Direct I/O failed with this error. Use [`super::FileDisk::buffered`] instead.
    Rejected(io::Error),
}

/// Probes the file system of `data_dir`, which must exist.
///
/// # Errors
/// If the directory cannot be written or read.
pub async fn probe(data_dir: &Path) -> Result<DirectIo, DiskError> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let path = data_dir.join(format!(".probe-{}-{number}", std::process::id()));
    let file = path.clone();
    let result = blocking(move || {
        let read_result = write_block(&file).map(|()| read_direct(&file));
        match (read_result, fs::remove_file(&file)) {
            (Ok(read_result), Ok(())) => Ok(read_result),
            (Err(source), _) | (_, Err(source)) => Err(source),
        }
    });
    match result.await {
        Ok(Ok(())) => Ok(DirectIo::Supported),
        Ok(Err(rejection)) => Ok(DirectIo::Rejected(rejection)),
        Err(source) => Err(DiskError {
            operation: "probe",
            path,
            source,
        }),
    }
}

/// Writes one durable block to `path`, replacing any file left by an earlier run.
fn write_block(path: &Path) -> io::Result<()> {
    let mut file = fs::File::create(path)?;
    file.write_all(&[0; BLOCK_LEN])?;
    file.sync_all()
}

/// Reads the block as the log would. This fails on a device whose minimum I/O size is larger than a
/// block.
fn read_direct(path: &Path) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    let file = options.read(true).custom_flags(libc::O_DIRECT).open(path)?;
    file.read_exact_at(Buffer::new(BLOCK_LEN).as_mut(), 0)
}
