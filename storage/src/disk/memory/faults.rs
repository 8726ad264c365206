//! Fault injection for the in-memory disk.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// A kind of operation that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Opening or creating a file.
    Open,
    /// Reading a file or querying its length.
    Read,
    /// Writing to a file.
    Write,
    /// Making a file durable.
    Sync,
    /// Reserving space.
    Allocate,
    /// Setting the length of a file.
    Truncate,
    /// Creating a directory.
    CreateDir,
    /// Listing a directory.
    List,
    /// Renaming a file.
    Rename,
    /// Removing a file or directory.
    Remove,
    /// Making a directory durable.
    SyncDir,
}

impl Operation {
    /// The verb in [`crate::disk::DiskError::operation`].
    pub(super) const fn verb(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
            Self::Allocate => "allocate",
            Self::Truncate => "truncate",
            Self::CreateDir => "create directory",
            Self::List => "list",
            Self::Rename => "rename",
            Self::Remove => "remove",
            Self::SyncDir => "sync directory",
        }
    }
}

/// The configured faults. All are initially off.
#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    /// For each operation: how many more calls succeed before one fails, and the path prefix that
    /// the fault applies to.
    failing: BTreeMap<Operation, (u64, String)>,
    /// The number of I/O points until the disk stops permanently.
    pub(super) crash_in: Option<u64>,
    /// The device capacity in bytes.
    pub(super) capacity: Option<u64>,
    /// Whether the device is nearly full, with a random amount of free space on each attempt.
    pub(super) is_nearly_full: bool,
    /// Whether writes are reported as durable when they are not.
    pub(super) fakes_durability: bool,
}

impl Faults {
    pub(super) fn fail(&mut self, path: &str, operation: Operation, after: u64) {
        self.failing.insert(operation, (after, path.to_owned()));
    }

    /// Returns the faults that survive a restart of the machine or process: the space limits.
    pub(super) fn persistent(&self) -> Self {
        Self {
            capacity: self.capacity,
            is_nearly_full: self.is_nearly_full,
            ..Self::default()
        }
    }

    /// Counts this operation and returns whether it must fail.
    pub(super) fn should_fail(&mut self, operation: Operation, path: &Path) -> bool {
        let failing = self.failing.get_mut(&operation);
        let failing = failing.filter(|(_, prefix)| path.to_string_lossy().starts_with(&**prefix));
        match failing.map(|(remaining, _)| remaining) {
            None => false,
            Some(0) => {
                self.failing.remove(&operation);
                true
            }
            Some(remaining) => {
                *remaining -= 1;
                false
            }
        }
    }
}

/// Returns Linux's EIO.
pub(super) fn io_error() -> io::Error {
    io::Error::from_raw_os_error(5)
}

/// Returns Linux's ENOSPC.
pub(super) fn no_space_error() -> io::Error {
    io::Error::from_raw_os_error(28)
}
