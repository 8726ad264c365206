//! Storage checks: the data directory's file system, its block device, io_uring and open files.

use std::path::Path;

use super::{BootSetting, Check, Host};
use crate::config::Config;
use crate::file_system::Mount;

/// File systems on which direct I/O has been measured to perform as expected.
const GOOD_FILE_SYSTEMS: [&str; 2] = ["xfs", "ext4"];

/// Mount options that add extra writes to each write.
const SLOW_OPTIONS: [&str; 4] = ["sync", "dirsync", "data=journal", "journal_async_commit"];

/// `LimitNOFILE` of the packaged unit, which a drop-in must not lower.
const PACKAGED_OPEN_FILES: u64 = 65_536;

/// All writes are a multiple of this size.
const BLOCK: u64 = 4096;

pub(super) fn check(host: &Host, config: &Config, checks: &mut Vec<Check>) {
    let mount = host.mount(&config.data_dir);
    checks.push(file_system(mount.as_ref(), &config.data_dir));
    checks.push(options(mount.as_ref()));
    let queue = mount
        .as_ref()
        .and_then(|mount| queue_of(host, &mount.device));
    let queue = queue.as_deref();
    checks.push(alignment(host, queue));
    checks.push(scheduler(host, queue));
    checks.push(write_cache(host, queue));
    checks.push(io_uring(host));
    checks.push(open_files(host, config));
}

const NO_MOUNT: &str = "not reported in /proc/self/mountinfo";
const NO_DEVICE: &str = "the file system has no block device of its own here";

fn file_system(mount: Option<&Mount>, directory: &Path) -> Check {
    let (name, purpose) = (
        "file-system",
        "direct writes should overwrite blocks in place, which copy-on-write and network file systems do not",
    );
    let Some(mount) = mount else {
        return Check::unknown(name, NO_MOUNT, purpose);
    };
    let found = format!("{} on {}", mount.kind, mount.point.display());
    Check::passing(name, found, purpose).fail_unless(
        GOOD_FILE_SYSTEMS.contains(&mount.kind.as_str()),
        format!(
            "mkfs.xfs a device for {}, and mount it there",
            directory.display()
        ),
    )
}

fn options(mount: Option<&Mount>) -> Check {
    let (name, purpose) = (
        "mount-options",
        "reads should not update access times, and writes should not wait for unrelated data",
    );
    let Some(mount) = mount else {
        return Check::unknown(name, NO_MOUNT, purpose);
    };
    let point = mount.point.display();
    let slow: Vec<&str> = SLOW_OPTIONS
        .into_iter()
        .filter(|option| mount.has(option))
        .collect();
    let check = |found: &str| Check::passing(name, found, purpose);
    if !slow.is_empty() {
        let fix = format!(
            "take {0} out of /etc/fstab, then mount -o remount {point}",
            slow.join(" and ")
        );
        return check(&slow.join(", ")).fail_with(fix);
    }
    if mount.has("discard") {
        let fix = format!("mount -o remount,nodiscard {point}, and enable fstrim.timer");
        return check("discard: removing a segment waits for the device").needs_review(fix);
    }
    match ["noatime", "relatime", "lazytime"]
        .into_iter()
        .find(|option| mount.has(option))
    {
        Some(option) => check(option),
        None => check("strictatime").fail_with(format!("mount -o remount,noatime {point}")),
    }
}

/// Returns the sysfs queue directory of a device, or of its parent disk if it is a partition.
fn queue_of(host: &Host, device: &str) -> Option<String> {
    let device_queue = format!("/sys/dev/block/{device}/queue");
    let parent_queue = format!("/sys/dev/block/{device}/../queue");
    [device_queue, parent_queue]
        .into_iter()
        .find(|path| host.has(path))
}

fn alignment(host: &Host, queue: Option<&str>) -> Check {
    let (name, purpose) = (
        "direct-alignment",
        "writes are multiples of 4 KiB, which the device must accept unchanged",
    );
    let size = queue.and_then(|queue| host.number(&format!("{queue}/logical_block_size")));
    match size {
        None => Check::unknown(name, NO_DEVICE, purpose),
        Some(size) => Check::passing(name, format!("logical blocks of {size} bytes"), purpose)
            .fail_unless(
                size <= BLOCK,
                "format the device with blocks of 4096 bytes or less (nvme format)",
            ),
    }
}

fn scheduler(host: &Host, queue: Option<&str>) -> Check {
    let (name, purpose) = (
        "io-scheduler",
        "each log has one write in flight, which a scheduler can only delay",
    );
    let Some(queue) = queue else {
        return Check::unknown(name, NO_DEVICE, purpose);
    };
    let file = format!("{queue}/scheduler");
    let Some(chosen) = host.selected_option(&file).or_else(|| host.text(&file)) else {
        return Check::unknown(name, "not reported by the device", purpose);
    };
    let is_rotational = host.number(&format!("{queue}/rotational")) == Some(1);
    let desired = if is_rotational && chosen != "none" {
        "mq-deadline"
    } else {
        "none"
    };
    let found = match is_rotational {
        true => format!("{chosen}, on a device that reports as rotational"),
        false => chosen.clone(),
    };
    let check = Check::passing(name, found, purpose)
        .fail_unless(chosen == desired, format!("echo {desired} > {file}"));
    match udev_match(host, queue) {
        Some(disk) => check.at_boot(BootSetting::scheduler(&disk, desired)),
        None => check,
    }
}

/// Returns the udev condition for a disk. Its name is the last resort, because a reboot can change it.
fn udev_match(host: &Host, queue: &str) -> Option<String> {
    let attribute = |name: &str| host.text(&format!("{queue}/../{name}"));
    let is_literal =
        |id: &String| !id.is_empty() && !id.contains(['"', '\\', '*', '?', '[', '|', '\n']);
    for name in ["wwid", "device/wwid", "serial"] {
        if let Some(id) = attribute(name).filter(is_literal) {
            return Some(format!("ATTR{{{name}}}==\"{id}\""));
        }
    }
    let event = attribute("uevent")?;
    let name = event
        .lines()
        .find_map(|line| line.strip_prefix("DEVNAME="))?;
    Some(format!("KERNEL==\"{name}\""))
}

fn write_cache(host: &Host, queue: Option<&str>) -> Check {
    let (name, purpose) = (
        "write-cache",
        "every durable write waits until a volatile cache is flushed; devices with power-loss protection have none",
    );
    let Some(queue) = queue else {
        return Check::unknown(name, NO_DEVICE, purpose);
    };
    let Some(kind) = host.text(&format!("{queue}/write_cache")) else {
        return Check::unknown(name, "not reported by the device", purpose);
    };
    let fua = host.number(&format!("{queue}/fua")) == Some(1);
    let found = match fua {
        true => format!("{kind}, with forced unit access"),
        false => kind.clone(),
    };
    let check = Check::passing(name, found, purpose);
    match kind.as_str() {
        "write through" => check,
        _ => check.needs_review(
            "use a device with power-loss protection; never set `write through` on one without",
        ),
    }
}

fn io_uring(host: &Host) -> Check {
    let (name, purpose) = (
        "io-uring",
        "file I/O and wake-ups use each shard's io_uring",
    );
    let file = "/proc/sys/kernel/io_uring_disabled";
    match host.number(file) {
        None => Check::passing(
            name,
            "no sysctl disables it; `millrace check` tries it",
            purpose,
        ),
        Some(level) => Check::passing(
            name,
            format!("kernel.io_uring_disabled is {level}"),
            purpose,
        )
        .fail_unless(level == 0, "sysctl -w kernel.io_uring_disabled=0"),
    }
}

fn open_files(host: &Host, config: &Config) -> Check {
    let (name, purpose) = (
        "open-files",
        "segments that are read stay open; with fewer descriptors they are opened again and again",
    );
    let Some(limit) = host.limit("Max open files") else {
        return Check::unknown(name, "not reported in /proc/self/limits", purpose);
    };
    let cores = host.allowed_cpus().map_or(1, |cpus| cpus.as_slice().len());
    let desired =
        crate::checks::required_open_files(config, config.cores.shards(cores).get().into());
    Check::passing(name, limit.to_string(), purpose)
        .at_boot(BootSetting::limit(
            "NOFILE",
            desired.max(PACKAGED_OPEN_FILES),
        ))
        .fail_unless(
            limit >= desired,
            format!("ulimit -n {desired} (in a systemd unit: LimitNOFILE={desired})"),
        )
}
