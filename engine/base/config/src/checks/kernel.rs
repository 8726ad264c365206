//! Reads the process's resources from the kernel: the CPU quota, the total and free memory of the
//! host and of its control groups, and the time stalled on memory.
//!
//! Containers expose this in varying forms: a cgroup without its path, a limit of `max`, cgroup v1
//! names, or missing files. A missing value means no limit. Nothing is cached, because limits can
//! change at run time.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::config::{MemoryLimit, Resources};

/// For tests: the variable that names a directory with substitutes for `/proc` and `/sys`.
const ROOT_VARIABLE: &str = "MILLRACE_TEST_KERNEL";

/// Mount points of cgroup v2. The second is used when v1 is also mounted.
const UNIFIED: [&str; 2] = ["sys/fs/cgroup", "sys/fs/cgroup/unified"];

/// Mount point of cgroup v1, with one subdirectory per controller.
const LEGACY: &str = "sys/fs/cgroup";

/// The source of a memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limiter {
    /// The host's physical memory.
    Machine,
    /// A control group, such as that of a container.
    Group,
}

/// The memory available to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AvailableMemory {
    /// Bytes that are free or that the kernel can reclaim cheaply.
    pub free: u64,
    /// Total bytes.
    pub total: u64,
    /// The source of the limit.
    pub limiter: Limiter,
}

/// A reader of the kernel's resource files.
#[derive(Debug)]
pub struct Kernel {
    /// `/`, except in tests.
    root: PathBuf,
}

impl Kernel {
    /// Returns a reader for the running kernel.
    pub fn current() -> Self {
        let root = std::env::var_os(ROOT_VARIABLE);
        Self::new(root.as_deref().unwrap_or("/".as_ref()).as_ref())
    }

    fn new(root: &Path) -> Self {
        let root = root.to_owned();
        Self { root }
    }

    /// Returns the tightest limits of the host and all cgroups, for a process with `cores` cores in
    /// its affinity mask.
    pub fn resources(&self, cores: usize) -> Resources {
        let unified = self
            .unified_groups()
            .filter_map(|it| unified_cpu_quota(&it));
        let legacy = self.legacy_groups("cpu");
        let quotas = unified.chain(legacy.filter_map(|it| legacy_cpu_quota(&it)));
        let unified = self
            .unified_groups()
            .filter_map(|it| unified_memory_limit(&it));
        let legacy = self.legacy_groups("memory");
        let groups = unified.chain(legacy.filter_map(|it| legacy_memory_limit(&it)));
        let machine = self
            .host_memory()
            .map(|available| MemoryLimit::Machine(available.total));
        let limits = groups.map(MemoryLimit::Group).chain(machine);
        Resources {
            cores,
            millicores: quotas.min(),
            memory: limits.min_by_key(|limit| limit.bytes()),
        }
    }

    /// Returns the lowest available memory among the host and the cgroups, or `None` if the host
    /// does not report its memory.
    pub fn available_memory(&self) -> Option<AvailableMemory> {
        let machine = self.host_memory()?;
        let unified = self
            .unified_groups()
            .filter_map(|group| unified_available_memory(&group));
        let legacy = self
            .legacy_groups("memory")
            .filter_map(|group| legacy_available_memory(&group));
        // A cgroup limit above the host's memory overstates the free memory and is ignored.
        let min = unified.chain(legacy).min_by_key(|group| group.free);
        Some(match min {
            Some(group) if group.free < machine.free => group,
            _ => machine,
        })
    }

    /// Returns the cumulative memory stall time of the host plus that of the process's cgroup. Zero
    /// if the kernel does not track it.
    pub fn memory_stall_time(&self) -> Duration {
        let cgroup = self.unified_groups().next();
        let cgroup = cgroup.map(|group| group.join("memory.pressure"));
        let files = [Some(self.root.join("proc/pressure/memory")), cgroup];
        let texts = files.into_iter().flatten().filter_map(|file| text(&file));
        texts.filter_map(|text| total_stall_time(&text)).sum()
    }

    /// Returns the cumulative time for which CPU quotas have throttled the process's cgroups, summed
    /// over the CPUs.
    pub fn throttled_time(&self) -> Duration {
        let groups = self.unified_groups().chain(self.legacy_groups("cpu"));
        let time = |line: &str| match line.split_once(' ')? {
            ("throttled_usec", time) => time.parse().ok().map(Duration::from_micros),
            ("throttled_time", time) => time.parse().ok().map(Duration::from_nanos),
            _ => None,
        };
        groups
            .filter_map(|it| text(&it.join("cpu.stat"))?.lines().find_map(time))
            .sum()
    }

    /// Returns the cumulative steal time of each CPU.
    pub fn steal_times(&self) -> Vec<Duration> {
        let stat = text(&self.root.join("proc/stat")).unwrap_or_default();
        let cpus = stat.lines().skip(1).take_while(|it| it.starts_with("cpu"));
        // The eighth value, in hundredths of a second: see proc_stat(5).
        let ticks = cpus.filter_map(|it| it.split_whitespace().nth(8)?.parse::<u64>().ok());
        ticks
            .map(|it| Duration::from_millis(it.saturating_mul(10)))
            .collect()
    }

    fn host_memory(&self) -> Option<AvailableMemory> {
        let info = text(&self.root.join("proc/meminfo"))?;
        let bytes = |name: &str| {
            let line = info.lines().find_map(|line| line.strip_prefix(name))?;
            let kib: u64 = line
                .strip_prefix(':')?
                .split_whitespace()
                .next()?
                .parse()
                .ok()?;
            kib.checked_mul(1024)
        };
        Some(AvailableMemory {
            // Some emulations of `/proc/meminfo` lack `MemAvailable`.
            free: bytes("MemAvailable").or_else(|| bytes("MemFree"))?,
            total: bytes("MemTotal")?,
            limiter: Limiter::Machine,
        })
    }

    /// Returns the process's v2 cgroup and its ancestors.
    fn unified_groups(&self) -> impl Iterator<Item = PathBuf> {
        let path = self.own_group(str::is_empty);
        let mounts = UNIFIED.map(|mount| self.root.join(mount));
        let mount = mounts
            .into_iter()
            .find(|mount| mount.join("cgroup.controllers").exists());
        mount
            .into_iter()
            .flat_map(move |mount| with_ancestors(&mount, path.as_deref()))
    }

    fn legacy_groups(&self, controller: &str) -> impl Iterator<Item = PathBuf> {
        let path = self.own_group(|controllers| controllers.split(',').any(|it| it == controller));
        with_ancestors(&self.root.join(LEGACY).join(controller), path.as_deref()).into_iter()
    }

    /// Returns the path of the process's cgroup in the hierarchy whose controllers match
    /// `matches`.
    fn own_group(&self, matches: impl Fn(&str) -> bool) -> Option<String> {
        let groups = text(&self.root.join("proc/self/cgroup"))?;
        groups.lines().find_map(|line| {
            let mut fields = line.splitn(3, ':').skip(1);
            let (controllers, path) = (fields.next()?, fields.next()?);
            matches(controllers).then(|| path.to_owned())
        })
    }
}

/// Returns a cgroup's directory and its ancestors up to the mount point. In a container, the mount
/// point may be the cgroup itself, and `path` may not exist under it.
fn with_ancestors(mount: &Path, path: Option<&str>) -> Vec<PathBuf> {
    let path = path.unwrap_or_default().trim_start_matches('/');
    let cgroup = match path.split('/').any(|part| part == "..") {
        true => mount.to_owned(),
        false => mount.join(path),
    };
    let ancestors = cgroup
        .ancestors()
        .take_while(|group| group.starts_with(mount));
    ancestors
        .filter(|group| group.is_dir())
        .map(Path::to_owned)
        .collect()
}

/// Returns the CPU quota of a v2 cgroup in millicores, if it has one.
fn unified_cpu_quota(group: &Path) -> Option<u64> {
    let text = text(&group.join("cpu.max"))?;
    let (quota, period) = text.trim().split_once(' ')?;
    millicores(quota.parse().ok()?, period.parse().ok()?)
}

/// Returns the CPU quota of a v1 cgroup in millicores. A quota of -1 means no limit.
fn legacy_cpu_quota(group: &Path) -> Option<u64> {
    let quota = number(&group.join("cpu.cfs_quota_us"))?;
    millicores(quota, number(&group.join("cpu.cfs_period_us"))?)
}

fn millicores(quota: u64, period: u64) -> Option<u64> {
    quota.saturating_mul(1000).checked_div(period)
}

/// Returns the memory limit of a v2 cgroup, if it has one.
fn unified_memory_limit(group: &Path) -> Option<u64> {
    // Processes are throttled above `memory.high` and killed above `memory.max`.
    let limits = ["memory.high", "memory.max"].map(|name| number(&group.join(name)));
    limits.into_iter().flatten().min()
}

/// Returns the memory limit of a v1 cgroup. A huge value means no limit.
fn legacy_memory_limit(group: &Path) -> Option<u64> {
    const UNLIMITED: u64 = 1 << 60;
    // The hierarchical limit includes ancestor cgroups, which a container cannot see.
    let own_limit = number(&group.join("memory.limit_in_bytes"));
    let limits = [own_limit, statistic(group, "hierarchical_memory_limit")];
    let lowest = limits.into_iter().flatten().min();
    lowest.filter(|limit| *limit < UNLIMITED)
}

/// Returns the available memory of a v2 cgroup, if it has a limit.
fn unified_available_memory(group: &Path) -> Option<AvailableMemory> {
    let limit = unified_memory_limit(group)?;
    let used = number(&group.join("memory.current"))?;
    Some(available_under_limit(
        limit,
        used,
        inactive_cache(group, "inactive_file"),
    ))
}

/// Returns the available memory of a v1 cgroup, if it has a limit.
fn legacy_available_memory(group: &Path) -> Option<AvailableMemory> {
    let limit = legacy_memory_limit(group)?;
    let used = number(&group.join("memory.usage_in_bytes"))?;
    Some(available_under_limit(
        limit,
        used,
        inactive_cache(group, "total_inactive_file"),
    ))
}

fn available_under_limit(limit: u64, used: u64, cached: u64) -> AvailableMemory {
    AvailableMemory {
        free: limit.saturating_sub(used.saturating_sub(cached)),
        total: limit,
        limiter: Limiter::Group,
    }
}

/// Returns a cgroup's inactive page cache, which the kernel reclaims first.
fn inactive_cache(group: &Path, name: &str) -> u64 {
    statistic(group, name).unwrap_or(0)
}

fn statistic(group: &Path, name: &str) -> Option<u64> {
    text(&group.join("memory.stat"))?.lines().find_map(|line| {
        let (key, bytes) = line.split_once(' ')?;
        (key == name).then(|| bytes.trim().parse().ok())?
    })
}

/// Parses the `total=` field of the `some` line.
fn total_stall_time(pressure: &str) -> Option<Duration> {
    let some_line = pressure.lines().find(|line| line.starts_with("some "))?;
    let total = some_line
        .split(' ')
        .find_map(|field| field.strip_prefix("total="))?;
    total.trim().parse().ok().map(Duration::from_micros)
}

fn number(file: &Path) -> Option<u64> {
    text(file)?.trim().parse().ok()
}

fn text(file: &Path) -> Option<String> {
    fs::read_to_string(file).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Creates a fake host with 8 GiB of memory, 6 GiB available, and these files.
    fn machine(files: &[(&str, &str)]) -> (tempfile::TempDir, Kernel) {
        let root = tempfile::tempdir().unwrap();
        let info = "MemTotal:        8388608 kB\nMemFree:         1048576 kB\nMemAvailable:    6291456 kB\n";
        for (name, text) in [("proc/meminfo", info)].iter().chain(files) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let kernel = Kernel::new(root.path());
        (root, kernel)
    }

    fn available(free: u64, total: u64, limiter: Limiter) -> Option<AvailableMemory> {
        Some(AvailableMemory {
            free,
            total,
            limiter,
        })
    }

    #[test]
    fn host_limits_apply_without_cgroups() {
        let host_memory = available(6 * GIB, 8 * GIB, Limiter::Machine);
        let (_root, kernel) = machine(&[]);
        assert_eq!(
            (kernel.available_memory(), kernel.memory_stall_time()),
            (host_memory, Duration::ZERO)
        );
        let (_root, kernel) = machine(&[
            ("proc/self/cgroup", "nonsense\n0::/a\n"),
            ("sys/fs/cgroup/cgroup.controllers", "memory"),
            ("sys/fs/cgroup/a/memory.max", "max\n"),
            ("sys/fs/cgroup/a/memory.current", "5\n"),
        ]);
        assert_eq!(kernel.available_memory(), host_memory);
    }

    #[test]
    fn the_tightest_cgroup_limit_applies_at_any_level() {
        let files = [
            ("proc/self/cgroup", "0::/a/b\n"),
            ("sys/fs/cgroup/cgroup.controllers", "memory"),
            ("sys/fs/cgroup/a/memory.max", "4294967296\n"),
            ("sys/fs/cgroup/a/memory.high", "max\n"),
            ("sys/fs/cgroup/a/memory.current", "3221225472\n"),
            (
                "sys/fs/cgroup/a/memory.stat",
                "anon 7\ninactive_file 1073741824\n",
            ),
            ("sys/fs/cgroup/a/b/memory.max", "3221225472\n"),
            ("sys/fs/cgroup/a/b/memory.current", "0\n"),
            (
                "sys/fs/cgroup/a/b/memory.pressure",
                "some avg10=0.00 avg60=0.00 avg300=0.00 total=1500\nfull total=7\n",
            ),
            ("proc/pressure/memory", "some avg10=0.00 total=500\n"),
        ];
        let (root, kernel) = machine(&files);
        assert_eq!(
            kernel.available_memory(),
            available(2 * GIB, 4 * GIB, Limiter::Group)
        );
        assert_eq!(kernel.memory_stall_time(), Duration::from_millis(2));
        // The limit is lowered at run time.
        let limit = root.path().join("sys/fs/cgroup/a/b/memory.max");
        fs::write(limit, "1073741824").unwrap();
        assert_eq!(
            kernel.available_memory(),
            available(GIB, GIB, Limiter::Group)
        );
    }

    #[test]
    fn cgroup_v1_limits_are_read_in_containers() {
        let (_root, kernel) = machine(&[
            (
                "proc/self/cgroup",
                "5:cpu:/docker/x\n4:memory,hugetlb:/docker/x\n0::/\n",
            ),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "2147483648\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "1073741824\n"),
            (
                "sys/fs/cgroup/memory/memory.stat",
                "inactive_file 1\ntotal_inactive_file 536870912\n",
            ),
        ]);
        assert_eq!(
            kernel.available_memory(),
            available(GIB * 3 / 2, 2 * GIB, Limiter::Group)
        );
        let (_root, kernel) = machine(&[
            ("proc/self/cgroup", "4:memory:/\n"),
            (
                "sys/fs/cgroup/memory/memory.limit_in_bytes",
                "9223372036854771712\n",
            ),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "1073741824\n"),
        ]);
        assert_eq!(
            kernel.available_memory(),
            available(6 * GIB, 8 * GIB, Limiter::Machine)
        );
    }

    #[test]
    fn the_lowest_quota_and_limit_of_nested_cgroups_apply() {
        let limits = |files: &[(&str, &str)]| {
            let resources = machine(files).1.resources(8);
            (resources.millicores, resources.memory.unwrap())
        };
        assert_eq!(limits(&[]), (None, MemoryLimit::Machine(8 * GIB)));
        let unified = [
            ("proc/self/cgroup", "0::/a/b/c\n"),
            ("sys/fs/cgroup/cgroup.controllers", "cpu memory"),
            ("sys/fs/cgroup/a/cpu.max", "75000 50000\n"),
            ("sys/fs/cgroup/a/b/cpu.max", "400000 100000\n"),
            ("sys/fs/cgroup/a/b/c/cpu.max", "max 100000\n"),
            ("sys/fs/cgroup/a/memory.high", "1073741824\n"),
            ("sys/fs/cgroup/a/b/c/memory.max", "2147483648\n"),
        ];
        assert_eq!(limits(&unified), (Some(1500), MemoryLimit::Group(GIB)));
        let legacy = [
            ("proc/self/cgroup", "5:cpu,cpuacct:/a\n4:memory:/docker/x\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "200000\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
            ("sys/fs/cgroup/cpu/a/cpu.cfs_quota_us", "-1\n"),
            ("sys/fs/cgroup/cpu/a/cpu.cfs_period_us", "100000\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "2147483648\n"),
            (
                "sys/fs/cgroup/memory/memory.stat",
                "hierarchical_memory_limit 1073741824\n",
            ),
        ];
        assert_eq!(limits(&legacy), (Some(2000), MemoryLimit::Group(GIB)));
    }

    #[test]
    fn available_memory_is_unknown_without_kernel_data() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(Kernel::new(root.path()).available_memory(), None);
        assert!(
            Kernel::new(Path::new("/"))
                .available_memory()
                .is_some_and(|memory| memory.free <= memory.total)
        );
    }
}
