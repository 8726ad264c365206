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

/// Mount points of cgroup v2. The second is used when v1 is also mounted.
const V2_MOUNTS: [&str; 2] = ["sys/fs/cgroup", "sys/fs/cgroup/unified"];

/// Mount point of cgroup v1, with one subdirectory per controller.
const V1_MOUNT: &str = "sys/fs/cgroup";

/// The source of a memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitSource {
    /// The host's physical memory.
    Host,
    /// A control group, such as that of a container.
    Cgroup,
}

/// The memory available to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AvailableMemory {
    /// Bytes that are free or that the kernel can reclaim cheaply.
    pub free: u64,
    /// Total bytes.
    pub total: u64,
    /// The source of the limit.
    pub source: LimitSource,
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
        Self::new(&crate::host::kernel_root())
    }

    fn new(root: &Path) -> Self {
        let root = root.to_owned();
        Self { root }
    }

    /// Returns the tightest limits of the host and all cgroups, for a process with `cores` cores in
    /// its affinity mask.
    pub fn resources(&self, cores: usize) -> Resources {
        let v2 = self.v2_cgroups().filter_map(|it| v2_cpu_quota(&it));
        let v1 = self.v1_cgroups("cpu");
        let quotas = v2.chain(v1.filter_map(|it| v1_cpu_quota(&it)));
        let v2 = self.v2_cgroups().filter_map(|it| v2_memory_limit(&it));
        let v1 = self.v1_cgroups("memory");
        let cgroups = v2.chain(v1.filter_map(|it| v1_memory_limit(&it)));
        let host = self
            .host_memory()
            .map(|available| MemoryLimit::Host(available.total));
        let limits = cgroups.map(MemoryLimit::Cgroup).chain(host);
        Resources {
            cores,
            millicores: quotas.min(),
            memory: limits.min_by_key(|limit| limit.bytes()),
        }
    }

    /// Returns the lowest available memory among the host and the cgroups, or `None` if the host
    /// does not report its memory.
    pub fn available_memory(&self) -> Option<AvailableMemory> {
        let host = self.host_memory()?;
        let v2 = self
            .v2_cgroups()
            .filter_map(|cgroup| v2_available_memory(&cgroup));
        let v1 = self
            .v1_cgroups("memory")
            .filter_map(|cgroup| v1_available_memory(&cgroup));
        // A cgroup limit above the host's memory overstates the free memory and is ignored.
        let min = v2.chain(v1).min_by_key(|cgroup| cgroup.free);
        Some(match min {
            Some(cgroup) if cgroup.free < host.free => cgroup,
            _ => host,
        })
    }

    /// Returns the cumulative memory stall time of the host plus that of the process's cgroup. Zero
    /// if the kernel does not track it.
    pub fn memory_stall_time(&self) -> Duration {
        let cgroup = self.v2_cgroups().next();
        let cgroup = cgroup.map(|cgroup| cgroup.join("memory.pressure"));
        let files = [Some(self.root.join("proc/pressure/memory")), cgroup];
        let texts = files.into_iter().flatten().filter_map(|file| text(&file));
        texts.filter_map(|text| total_stall_time(&text)).sum()
    }

    /// Returns the cumulative time for which CPU quotas have throttled the process's cgroups, summed
    /// over the CPUs.
    pub fn throttled_time(&self) -> Duration {
        let cgroups = self.v2_cgroups().chain(self.v1_cgroups("cpu"));
        let time = |line: &str| match line.split_once(' ')? {
            ("throttled_usec", time) => time.parse().ok().map(Duration::from_micros),
            ("throttled_time", time) => time.parse().ok().map(Duration::from_nanos),
            _ => None,
        };
        cgroups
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
            source: LimitSource::Host,
        })
    }

    /// Returns the process's v2 cgroup and its ancestors.
    fn v2_cgroups(&self) -> impl Iterator<Item = PathBuf> {
        let path = self.own_cgroup(str::is_empty);
        let mounts = V2_MOUNTS.map(|mount| self.root.join(mount));
        let mount = mounts
            .into_iter()
            .find(|mount| mount.join("cgroup.controllers").exists());
        mount
            .into_iter()
            .flat_map(move |mount| with_ancestors(&mount, path.as_deref()))
    }

    fn v1_cgroups(&self, controller: &str) -> impl Iterator<Item = PathBuf> {
        let path = self.own_cgroup(|controllers| controllers.split(',').any(|it| it == controller));
        with_ancestors(&self.root.join(V1_MOUNT).join(controller), path.as_deref()).into_iter()
    }

    /// Returns the path of the process's cgroup in the hierarchy whose controllers match
    /// `matches`.
    fn own_cgroup(&self, matches: impl Fn(&str) -> bool) -> Option<String> {
        let cgroups = text(&self.root.join("proc/self/cgroup"))?;
        cgroups.lines().find_map(|line| {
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
        .take_while(|cgroup| cgroup.starts_with(mount));
    ancestors
        .filter(|cgroup| cgroup.is_dir())
        .map(Path::to_owned)
        .collect()
}

/// Returns the CPU quota of a v2 cgroup in millicores, if it has one.
fn v2_cpu_quota(cgroup: &Path) -> Option<u64> {
    let text = text(&cgroup.join("cpu.max"))?;
    let (quota, period) = text.trim().split_once(' ')?;
    millicores(quota.parse().ok()?, period.parse().ok()?)
}

/// Returns the CPU quota of a v1 cgroup in millicores. A quota of -1 means no limit.
fn v1_cpu_quota(cgroup: &Path) -> Option<u64> {
    let quota = number(&cgroup.join("cpu.cfs_quota_us"))?;
    millicores(quota, number(&cgroup.join("cpu.cfs_period_us"))?)
}

fn millicores(quota: u64, period: u64) -> Option<u64> {
    quota.saturating_mul(1000).checked_div(period)
}

/// Returns the memory limit of a v2 cgroup, if it has one.
fn v2_memory_limit(cgroup: &Path) -> Option<u64> {
    // Processes are throttled above `memory.high` and killed above `memory.max`.
    let limits = ["memory.high", "memory.max"].map(|name| number(&cgroup.join(name)));
    limits.into_iter().flatten().min()
}

/// Returns the memory limit of a v1 cgroup. A huge value means no limit.
fn v1_memory_limit(cgroup: &Path) -> Option<u64> {
    const UNLIMITED: u64 = 1 << 60;
    // The hierarchical limit includes ancestor cgroups, which a container cannot see.
    let own_limit = number(&cgroup.join("memory.limit_in_bytes"));
    let limits = [own_limit, statistic(cgroup, "hierarchical_memory_limit")];
    let lowest = limits.into_iter().flatten().min();
    lowest.filter(|limit| *limit < UNLIMITED)
}

/// Returns the available memory of a v2 cgroup, if it has a limit.
fn v2_available_memory(cgroup: &Path) -> Option<AvailableMemory> {
    let limit = v2_memory_limit(cgroup)?;
    let used = number(&cgroup.join("memory.current"))?;
    Some(available_under_limit(
        limit,
        used,
        inactive_cache(cgroup, "inactive_file"),
    ))
}

/// Returns the available memory of a v1 cgroup, if it has a limit.
fn v1_available_memory(cgroup: &Path) -> Option<AvailableMemory> {
    let limit = v1_memory_limit(cgroup)?;
    let used = number(&cgroup.join("memory.usage_in_bytes"))?;
    Some(available_under_limit(
        limit,
        used,
        inactive_cache(cgroup, "total_inactive_file"),
    ))
}

fn available_under_limit(limit: u64, used: u64, cached: u64) -> AvailableMemory {
    AvailableMemory {
        free: limit.saturating_sub(used.saturating_sub(cached)),
        total: limit,
        source: LimitSource::Cgroup,
    }
}

/// Returns a cgroup's inactive page cache, which the kernel reclaims first.
fn inactive_cache(cgroup: &Path, name: &str) -> u64 {
    statistic(cgroup, name).unwrap_or(0)
}

fn statistic(cgroup: &Path, name: &str) -> Option<u64> {
    text(&cgroup.join("memory.stat"))?.lines().find_map(|line| {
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
    fn fake_host(files: &[(&str, &str)]) -> (tempfile::TempDir, Kernel) {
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

    fn available(free: u64, total: u64, source: LimitSource) -> Option<AvailableMemory> {
        Some(AvailableMemory {
            free,
            total,
            source,
        })
    }

    #[test]
    fn host_limits_apply_without_cgroups() {
        let host_memory = available(6 * GIB, 8 * GIB, LimitSource::Host);
        let (_root, kernel) = fake_host(&[]);
        assert_eq!(
            (kernel.available_memory(), kernel.memory_stall_time()),
            (host_memory, Duration::ZERO)
        );
        let (_root, kernel) = fake_host(&[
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
        let (root, kernel) = fake_host(&files);
        assert_eq!(
            kernel.available_memory(),
            available(2 * GIB, 4 * GIB, LimitSource::Cgroup)
        );
        assert_eq!(kernel.memory_stall_time(), Duration::from_millis(2));
        // The limit is lowered at run time.
        let limit = root.path().join("sys/fs/cgroup/a/b/memory.max");
        fs::write(limit, "1073741824").unwrap();
        assert_eq!(
            kernel.available_memory(),
            available(GIB, GIB, LimitSource::Cgroup)
        );
    }

    #[test]
    fn cgroup_v1_limits_are_read_in_containers() {
        let (_root, kernel) = fake_host(&[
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
            available(GIB * 3 / 2, 2 * GIB, LimitSource::Cgroup)
        );
        let (_root, kernel) = fake_host(&[
            ("proc/self/cgroup", "4:memory:/\n"),
            (
                "sys/fs/cgroup/memory/memory.limit_in_bytes",
                "9223372036854771712\n",
            ),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "1073741824\n"),
        ]);
        assert_eq!(
            kernel.available_memory(),
            available(6 * GIB, 8 * GIB, LimitSource::Host)
        );
    }

    #[test]
    fn the_lowest_quota_and_limit_of_nested_cgroups_apply() {
        let limits = |files: &[(&str, &str)]| {
            let resources = fake_host(files).1.resources(8);
            (resources.millicores, resources.memory.unwrap())
        };
        assert_eq!(limits(&[]), (None, MemoryLimit::Host(8 * GIB)));
        let v2 = [
            ("proc/self/cgroup", "0::/a/b/c\n"),
            ("sys/fs/cgroup/cgroup.controllers", "cpu memory"),
            ("sys/fs/cgroup/a/cpu.max", "75000 50000\n"),
            ("sys/fs/cgroup/a/b/cpu.max", "400000 100000\n"),
            ("sys/fs/cgroup/a/b/c/cpu.max", "max 100000\n"),
            ("sys/fs/cgroup/a/memory.high", "1073741824\n"),
            ("sys/fs/cgroup/a/b/c/memory.max", "2147483648\n"),
        ];
        assert_eq!(limits(&v2), (Some(1500), MemoryLimit::Cgroup(GIB)));
        let v1 = [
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
        assert_eq!(limits(&v1), (Some(2000), MemoryLimit::Cgroup(GIB)));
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
