//! Memory checks: locked memory, huge pages, swap and dirty pages.

use super::{BootSetting, Check, Host};
use crate::config::{Config, DiskMode};

/// Upper bound, with headroom, on the locked memory of one shard's rings.
const LOCKED_PER_SHARD: u64 = 2 << 20;

/// `LimitMEMLOCK` of the packaged unit, which a drop-in must not lower.
const PACKAGED_LOCKED: u64 = 64 << 20;

/// The recommended `vm.dirty_background_bytes` and `vm.dirty_bytes`.
const DIRTY_BACKGROUND_BYTES: u64 = 64 << 20;
const DIRTY_BYTES: u64 = 256 << 20;

/// The highest acceptable `vm.dirty_background_ratio`, in percent.
const MAX_DIRTY_BACKGROUND_RATIO: u64 = 5;

pub(super) fn check(host: &Host, config: &Config, checks: &mut Vec<Check>) {
    checks.push(locked_memory(host, config));
    checks.push(huge_pages(host));
    checks.push(swap(host));
    checks.push(dirty_pages(host, config));
}

fn locked_memory(host: &Host, config: &Config) -> Check {
    let (name, purpose) = (
        "locked-memory",
        "rings and their buffers are pinned for the device",
    );
    let Some(limit) = host.limit("Max locked memory") else {
        return Check::unknown(name, "not reported in /proc/self/limits", purpose);
    };
    let cores = host.allowed_cpus().map_or(1, |cpus| cpus.as_slice().len());
    let desired = LOCKED_PER_SHARD * u64::from(config.cores.shards(cores).get());
    let found = match limit {
        u64::MAX => "unlimited".to_owned(),
        limit => format!("{} KiB", limit >> 10),
    };
    Check::passing(name, found, purpose)
        .at_boot(BootSetting::limit("MEMLOCK", desired.max(PACKAGED_LOCKED)))
        .fail_unless(
            limit >= desired,
            format!(
                "ulimit -l {} (in a systemd unit: LimitMEMLOCK={desired})",
                desired >> 10
            ),
        )
}

fn huge_pages(host: &Host) -> Check {
    let (name, purpose) = (
        "huge-pages",
        "disk buffers use huge pages, but with `always` any page fault can wait milliseconds for compaction",
    );
    let file = "/sys/kernel/mm/transparent_hugepage/enabled";
    match host.selected_option(file) {
        None => Check::unknown(name, "not supported by the kernel", purpose),
        Some(chosen) => {
            let check =
                Check::passing(name, &chosen, purpose).at_boot(BootSetting::sysfs(file, "madvise"));
            let fix = format!("echo madvise > {file}");
            match chosen.as_str() {
                "always" => check.fail_with(fix),
                "never" => check.needs_review(fix),
                _ => check,
            }
        }
    }
}

fn swap(host: &Host) -> Check {
    let (name, purpose) = (
        "swap",
        "a page of the broker that was swapped out costs a read from the disk",
    );
    let Some(table) = host.text("/proc/swaps") else {
        return Check::unknown(name, "/proc/swaps does not exist", purpose);
    };
    let swap_areas = table.lines().skip(1).count();
    let swappiness = host.number("/proc/sys/vm/swappiness");
    match (swap_areas, swappiness) {
        (0, _) => Check::passing(name, "none", purpose),
        (_, Some(swappiness @ 0..=1)) => Check::passing(
            name,
            format!("swap is enabled, with vm.swappiness {swappiness}"),
            purpose,
        )
        .at_boot(BootSetting::sysctl("vm.swappiness", swappiness)),
        (_, swappiness) => {
            let swappiness = swappiness.map_or("unknown".to_owned(), |number| number.to_string());
            let found = format!("swap is enabled, with vm.swappiness {swappiness}");
            Check::passing(name, found, purpose)
                .fail_with("sysctl -w vm.swappiness=1, or swapoff -a")
                .at_boot(BootSetting::sysctl("vm.swappiness", 1))
        }
    }
}

fn dirty_pages(host: &Host, config: &Config) -> Check {
    let (name, purpose) = (
        "dirty-pages",
        "other processes' dirty pages are written back in bursts, which delay log writes",
    );
    let bytes = host
        .number("/proc/sys/vm/dirty_background_bytes")
        .unwrap_or(0);
    let Some(ratio) = host.number("/proc/sys/vm/dirty_background_ratio") else {
        return Check::unknown(name, "not reported by the kernel", purpose);
    };
    if bytes > 0 {
        let check = Check::passing(
            name,
            format!("vm.dirty_background_bytes is {bytes}"),
            purpose,
        )
        .at_boot(BootSetting::sysctl("vm.dirty_background_bytes", bytes));
        return match host.number("/proc/sys/vm/dirty_bytes") {
            Some(limit @ 1..) => check.at_boot(BootSetting::sysctl("vm.dirty_bytes", limit)),
            _ => check,
        };
    }
    let check = Check::passing(
        name,
        format!("vm.dirty_background_ratio is {ratio} %"),
        purpose,
    );
    if ratio <= MAX_DIRTY_BACKGROUND_RATIO {
        return check;
    }
    let check = check
        .at_boot(BootSetting::sysctl(
            "vm.dirty_background_bytes",
            DIRTY_BACKGROUND_BYTES,
        ))
        .at_boot(BootSetting::sysctl("vm.dirty_bytes", DIRTY_BYTES));
    let fix = format!(
        "sysctl -w vm.dirty_background_bytes={DIRTY_BACKGROUND_BYTES} -w vm.dirty_bytes={DIRTY_BYTES}"
    );
    match config.disk_mode {
        DiskMode::Buffered => check.fail_with(fix),
        // The log itself bypasses the page cache.
        DiskMode::Direct => check.needs_review(fix),
    }
}
