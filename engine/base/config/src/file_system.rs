//! The space and the mounts of the file systems that hold data directories.

mod mounts;

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

pub use mounts::MountTable;
pub(crate) use mounts::{Mount, resolve};

/// The space on a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The total size.
    pub total: u64,
    /// The space available to the broker.
    pub usable: u64,
    /// The space that files occupy. Reserved blocks are neither used nor usable.
    pub used: u64,
}

/// Returns the space on the file system that contains `path`.
///
/// # Errors
/// The path does not exist, or the file system does not support `statvfs`.
pub fn space(path: &Path) -> io::Result<Space> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: an all-zero statvfs is a valid value of that plain struct.
    let mut stats: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: the path is NUL-terminated, and the struct is initialized and writable.
    if unsafe { libc::statvfs(path.as_ptr(), &raw mut stats) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Space {
        total: stats.f_blocks.saturating_mul(stats.f_frsize),
        used: stats
            .f_blocks
            .saturating_sub(stats.f_bfree)
            .saturating_mul(stats.f_frsize),
        usable: stats.f_bavail.saturating_mul(stats.f_frsize),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn usable_space_is_within_the_total_and_a_missing_path_is_an_error() {
        let space = space(Path::new("/")).unwrap();
        assert!(space.usable <= space.total && space.total > 0);
        assert!(super::space(Path::new("/no/such/place")).is_err());
    }
}
