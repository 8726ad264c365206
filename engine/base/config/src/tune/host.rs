//! Reads host information from the kernel's `/proc` and `/sys` files.

use std::fs;
use std::path::{Path, PathBuf};

use crate::file_system::Mount;

/// A host's kernel files, under a root directory.
#[derive(Clone, Debug)]
pub struct Host {
    root: PathBuf,
}

impl Host {
    /// Returns the local host.
    #[must_use]
    pub fn local() -> Self {
        Self::at("/")
    }

    /// Returns the host whose `/proc` and `/sys` are under `root`.
    #[must_use]
    pub fn at(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Returns the trimmed content of a file.
    pub(super) fn text(&self, path: &str) -> Option<String> {
        let text = fs::read_to_string(self.path(path)).ok()?;
        Some(text.trim().to_owned())
    }

    /// Returns the number in a file.
    pub(super) fn number(&self, path: &str) -> Option<u64> {
        self.text(path)?.parse().ok()
    }

    /// Returns the word in brackets, as in `always [madvise] never`.
    pub(super) fn selected_option(&self, path: &str) -> Option<String> {
        let text = self.text(path)?;
        let (_, rest) = text.split_once('[')?;
        let (chosen, _) = rest.split_once(']')?;
        Some(chosen.to_owned())
    }

    /// Returns the sorted names in a directory.
    pub(super) fn names(&self, directory: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(directory)).into_iter().flatten();
        let names = entries.flatten().map(|entry| entry.file_name());
        let mut names: Vec<String> = names.filter_map(|name| name.into_string().ok()).collect();
        names.sort();
        names
    }

    /// Returns whether a path exists.
    pub(super) fn has(&self, path: &str) -> bool {
        self.path(path).exists()
    }

    /// Returns a soft limit of this process by its name in `/proc/self/limits`, or `u64::MAX` if
    /// unlimited.
    pub(super) fn limit(&self, name: &str) -> Option<u64> {
        let limits = self.text("/proc/self/limits")?;
        let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
        match line.split_whitespace().next()? {
            "unlimited" => Some(u64::MAX),
            number => number.parse().ok(),
        }
    }

    /// Returns the cores that this process may use.
    pub(super) fn cores(&self) -> Option<Vec<usize>> {
        let status = self.text("/proc/self/status")?;
        let mut lines = status.lines();
        parse_list(lines.find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?)
    }

    /// Returns the type of the file system that contains a directory, for example `xfs`.
    #[must_use]
    pub fn file_system(&self, directory: &Path) -> Option<String> {
        self.mount(directory).map(|mount| mount.kind)
    }

    /// Returns the mount that contains a directory. The directory does not have to exist.
    pub(super) fn mount(&self, directory: &Path) -> Option<Mount> {
        let directory = std::path::absolute(directory).ok()?;
        let info = self.text("/proc/self/mountinfo")?;
        let mounts = info.lines().filter_map(Mount::parse);
        mounts
            .filter(|mount| directory.starts_with(&mount.point))
            // Among equal mount points, the last mount hides the earlier ones.
            .max_by_key(|mount| mount.point.components().count())
    }
}

/// Parses a list such as `0-3,8`.
fn parse_list(text: &str) -> Option<Vec<usize>> {
    let mut numbers = Vec::new();
    for part in text.trim().split(',').filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last): (usize, usize) = (first.parse().ok()?, last.parse().ok()?);
        numbers.extend(first..=last);
    }
    Some(numbers)
}
