//! Reads host information from the kernel's `/proc` and `/sys` files.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cpu_list::CpuList;
use crate::file_system::{Mount, resolve};

/// For tests: the variable that names a directory with substitutes for `/proc` and `/sys`.
const ROOT_VARIABLE: &str = "MILLRACE_TEST_KERNEL";

/// Returns the directory that contains `/proc` and `/sys`.
pub(crate) fn kernel_root() -> PathBuf {
    std::env::var_os(ROOT_VARIABLE).map_or_else(|| "/".into(), PathBuf::from)
}

/// A host's kernel files, under a root directory.
#[derive(Clone, Debug)]
pub struct Host {
    root: PathBuf,
}

impl Host {
    /// Returns the local host.
    #[must_use]
    pub fn local() -> Self {
        Self::at(kernel_root())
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
    pub(crate) fn text(&self, path: &str) -> Option<String> {
        let text = fs::read_to_string(self.path(path)).ok()?;
        Some(text.trim().to_owned())
    }

    /// Returns the number in a file.
    pub(crate) fn number(&self, path: &str) -> Option<u64> {
        self.text(path)?.parse().ok()
    }

    /// Returns the list of CPUs in a file.
    pub(crate) fn cpu_list(&self, path: &str) -> Option<CpuList> {
        CpuList::parse(&self.text(path)?)
    }

    /// Returns an existing path with its symbolic links resolved.
    pub(crate) fn resolve(&self, path: &str) -> Option<String> {
        let resolved = self.path(path).canonicalize().ok()?;
        let relative = resolved.strip_prefix(self.root.canonicalize().ok()?).ok()?;
        Some(format!("/{}", relative.to_str()?))
    }

    /// Returns the word in brackets, as in `always [madvise] never`.
    pub(crate) fn selected_option(&self, path: &str) -> Option<String> {
        let text = self.text(path)?;
        let (_, rest) = text.split_once('[')?;
        let (chosen, _) = rest.split_once(']')?;
        Some(chosen.to_owned())
    }

    /// Returns the sorted names in a directory.
    pub(crate) fn names(&self, directory: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(directory)).into_iter().flatten();
        let names = entries.flatten().map(|entry| entry.file_name());
        let mut names: Vec<String> = names.filter_map(|name| name.into_string().ok()).collect();
        names.sort();
        names
    }

    /// Returns whether a path exists.
    pub(crate) fn has(&self, path: &str) -> bool {
        self.path(path).exists()
    }

    /// Returns a soft limit of this process by its name in `/proc/self/limits`, or `u64::MAX` if
    /// unlimited.
    pub(crate) fn limit(&self, name: &str) -> Option<u64> {
        let limits = self.text("/proc/self/limits")?;
        let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
        match line.split_whitespace().next()? {
            "unlimited" => Some(u64::MAX),
            number => number.parse().ok(),
        }
    }

    /// Returns the CPUs that this process may use.
    pub(crate) fn allowed_cpus(&self) -> Option<CpuList> {
        let status = self.text("/proc/self/status")?;
        let mut lines = status.lines();
        let mask = CpuList::parse(lines.find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?)?;
        // The mask may include CPUs that are offline.
        Some(match self.cpu_list("/sys/devices/system/cpu/online") {
            Some(online) => mask.iter().filter(|cpu| online.contains(*cpu)).collect(),
            None => mask,
        })
    }

    /// Returns the type of the file system that contains a directory, for example `xfs`.
    #[must_use]
    pub fn file_system(&self, directory: &Path) -> Option<String> {
        self.mount(directory).map(|mount| mount.kind)
    }

    /// Returns the mount that contains a directory. The directory does not have to exist.
    pub(crate) fn mount(&self, directory: &Path) -> Option<Mount> {
        let directory = resolve(&std::path::absolute(directory).ok()?);
        let info = self.text("/proc/self/mountinfo")?;
        let mounts = info.lines().filter_map(Mount::parse);
        mounts
            .filter(|mount| directory.starts_with(&mount.point))
            // Among equal mount points, the last mount hides the earlier ones.
            .max_by_key(|mount| mount.point.components().count())
    }
}
