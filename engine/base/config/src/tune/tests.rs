//! Tests tuning on synthetic hosts.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::Path;

use super::*;
use crate::config::Layers;

/// A correctly tuned host.
const TUNED_HOST: &[(&str, &str)] = &[
    ("proc/self/status", "Name:\tx\nCpus_allowed_list:\t0-3\n"),
    (
        "proc/self/limits",
        "Limit                     Soft Limit           Hard Limit           Units     \n\
         Max locked memory         unlimited            unlimited            bytes     \n\
         Max open files            1048576              1048576              files     \n",
    ),
    (
        "proc/self/mountinfo",
        "21 1 259:1 / / rw,relatime shared:1 - ext4 /dev/root rw\n\
         30 21 259:2 / /var/my\\040data rw,noatime - xfs /dev/nvme0n1p2 rw,attr2\n",
    ),
    (
        "proc/interrupts",
        "     CPU0  CPU1  CPU2  CPU3\n 24: 90000 80000 85000 99000 IR-PCI nvme0q1\nLOC: 1 2 3 4 timer\n",
    ),
    ("proc/swaps", "Filename Type Size Used Priority\n"),
    ("proc/sys/kernel/osrelease", "6.8.0-45-generic\n"),
    ("proc/sys/kernel/io_uring_disabled", "0\n"),
    ("proc/sys/vm/swappiness", "60\n"),
    ("proc/sys/vm/dirty_background_bytes", "67108864\n"),
    ("proc/sys/vm/dirty_background_ratio", "0\n"),
    ("proc/sys/net/core/rmem_max", "8388608\n"),
    ("proc/sys/net/core/wmem_max", "8388608\n"),
    ("proc/sys/net/core/netdev_max_backlog", "8192\n"),
    ("proc/sys/net/core/busy_poll", "50\n"),
    ("proc/sys/net/core/busy_read", "50\n"),
    ("sys/fs/cgroup/cpu.max", "max 100000\n"),
    ("sys/devices/system/cpu/isolated", "0-3\n"),
    ("sys/devices/system/cpu/cpu0/topology/core_cpus_list", "0\n"),
    ("sys/dev/block/msi_irqs/24", "msix\n"),
    ("proc/irq/24/effective_affinity_list", "0-3\n"),
    (
        "sys/devices/system/cpu/cpu0/cpufreq/scaling_governor",
        "performance\n",
    ),
    (
        "sys/devices/system/cpu/cpu1/cpufreq/scaling_governor",
        "performance\n",
    ),
    (
        "sys/devices/system/clocksource/clocksource0/current_clocksource",
        "tsc\n",
    ),
    (
        "sys/devices/system/clocksource/clocksource0/available_clocksource",
        "tsc hpet acpi_pm\n",
    ),
    (
        "sys/kernel/mm/transparent_hugepage/enabled",
        "always [madvise] never\n",
    ),
    ("sys/dev/block/259:2/partition", "2\n"),
    ("sys/dev/block/queue/logical_block_size", "512\n"),
    ("sys/dev/block/queue/scheduler", "[none] mq-deadline\n"),
    ("sys/dev/block/queue/rotational", "0\n"),
    ("sys/dev/block/queue/write_cache", "write through\n"),
    ("sys/dev/block/queue/fua", "1\n"),
];

struct FakeHost {
    directory: tempfile::TempDir,
}

impl FakeHost {
    /// Returns a tuned host with these files changed. `None` removes a file.
    fn with_files(changes: &[(&str, Option<&str>)]) -> Self {
        let host = Self {
            directory: tempfile::tempdir().unwrap(),
        };
        for (path, text) in TUNED_HOST {
            host.write(path, text);
        }
        for (path, text) in changes {
            match text {
                Some(text) => host.write(path, text),
                None => fs::remove_file(host.directory.path().join(path)).unwrap(),
            }
        }
        host
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.directory.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn findings(&self, data_dir: &str) -> Findings {
        let mut config = Layers::default().build().unwrap().config;
        config.data_dir = Path::new(data_dir).to_owned();
        Findings::for_host(&Host::at(self.directory.path()), &config)
    }
}

const DATA: &str = "/var/my data/broker";

fn find_check<'a>(findings: &'a Findings, name: &str) -> &'a Check {
    let mut checks = findings.checks.iter();
    checks.find(|check| check.name == name).unwrap()
}

#[test]
fn a_tuned_host_has_no_findings() {
    let findings = FakeHost::with_files(&[]).findings(DATA);
    let others: Vec<_> = findings
        .checks
        .iter()
        .filter(|check| check.state != State::Good)
        .collect();
    assert!(others.is_empty(), "{others:#?}");
    assert!(findings.fit);
    assert!(findings.text().ends_with("no problems found\n"));
    assert_eq!(
        find_check(&findings, "file-system").found,
        "xfs on /var/my data"
    );
}

#[test]
fn each_shortfall_is_reported_with_its_command() {
    let limits = "Max locked memory  65536  65536  bytes\nMax open files  256  256  files\n";
    let table: &[(&str, &str, &str, &str)] = &[
        (
            "locked-memory",
            "proc/self/limits",
            limits,
            "ulimit -l 8192",
        ),
        ("open-files", "proc/self/limits", limits, "ulimit -n "),
        (
            "cpu-quota",
            "sys/fs/cgroup/cpu.max",
            "50000 100000",
            "cpu.max",
        ),
        (
            "governor",
            "sys/devices/system/cpu/cpu1/cpufreq/scaling_governor",
            "powersave",
            "cpupower",
        ),
        (
            "clock-source",
            "sys/devices/system/clocksource/clocksource0/current_clocksource",
            "hpet",
            "echo tsc >",
        ),
        (
            "interrupts",
            "proc/interrupts",
            "  CPU0 CPU1\n 24: 990000 1 nvme\n 25: 100 100 eth0\n",
            "/proc/irq/24/smp_affinity_list",
        ),
        (
            "huge-pages",
            "sys/kernel/mm/transparent_hugepage/enabled",
            "[always] madvise never",
            "echo madvise",
        ),
        (
            "swap",
            "proc/swaps",
            "Filename\n/swapfile file 1 0 -2\n",
            "vm.swappiness=1",
        ),
        (
            "udp-receive-buffer",
            "proc/sys/net/core/rmem_max",
            "212992",
            "net.core.rmem_max=4194304",
        ),
        (
            "udp-send-buffer",
            "proc/sys/net/core/wmem_max",
            "212992",
            "net.core.wmem_max=4194304",
        ),
        (
            "udp-offload",
            "proc/sys/kernel/osrelease",
            "4.19.0",
            "Linux 5.0",
        ),
        (
            "file-system",
            "proc/self/mountinfo",
            "30 21 0:30 / /var rw,noatime - tmpfs tmpfs rw\n",
            "mkfs.xfs",
        ),
        (
            "mount-options",
            "proc/self/mountinfo",
            "30 21 259:2 / /var rw,noatime,sync - ext4 /dev/x rw,data=journal\n",
            "take sync and data=journal out",
        ),
        (
            "direct-alignment",
            "sys/dev/block/queue/logical_block_size",
            "16384",
            "nvme format",
        ),
        (
            "io-scheduler",
            "sys/dev/block/queue/scheduler",
            "none [bfq]",
            "echo none",
        ),
        (
            "io-uring",
            "proc/sys/kernel/io_uring_disabled",
            "2",
            "io_uring_disabled=0",
        ),
    ];
    for (name, path, text, fix) in table {
        let findings = FakeHost::with_files(&[(path, Some(text))]).findings(DATA);
        let check = find_check(&findings, name);
        assert_eq!(check.state, State::Lacks, "{check:?}");
        assert!(check.fix.as_ref().unwrap().contains(fix), "{check:?}");
        assert!(!findings.fit);
        let text = findings.text();
        assert!(
            text.contains(check.purpose) && text.contains("checks failed; nothing was changed"),
            "{text}"
        );
    }
}

#[test]
fn optional_tuning_does_not_fail() {
    for (name, path, text) in [
        ("isolated-cores", "sys/devices/system/cpu/isolated", ""),
        ("dirty-pages", "proc/sys/vm/dirty_background_bytes", "0"),
        ("busy-poll", "proc/sys/net/core/busy_poll", "0"),
        (
            "network-backlog",
            "proc/sys/net/core/netdev_max_backlog",
            "1000",
        ),
        (
            "write-cache",
            "sys/dev/block/queue/write_cache",
            "write back",
        ),
    ] {
        let mut changes = vec![(path, Some(text))];
        if name == "dirty-pages" {
            changes.push(("proc/sys/vm/dirty_background_ratio", Some("10")));
        }
        let findings = FakeHost::with_files(&changes).findings(DATA);
        assert_eq!(find_check(&findings, name).state, State::Consider, "{name}");
        assert!(findings.fit, "{name}");
    }
}

#[test]
fn values_that_the_host_does_not_expose_are_unknown() {
    for (name, path) in [
        ("cores", "proc/self/status"),
        (
            "placement",
            "sys/devices/system/cpu/cpu0/topology/core_cpus_list",
        ),
        ("device-interrupts", "sys/dev/block/msi_irqs/24"),
        ("locked-memory", "proc/self/limits"),
        ("file-system", "proc/self/mountinfo"),
        ("interrupts", "proc/interrupts"),
        ("huge-pages", "sys/kernel/mm/transparent_hugepage/enabled"),
        ("io-scheduler", "sys/dev/block/queue/scheduler"),
        ("busy-poll", "proc/sys/net/core/busy_read"),
    ] {
        let findings = FakeHost::with_files(&[(path, None)]).findings(DATA);
        assert_eq!(find_check(&findings, name).state, State::Unknown, "{name}");
        assert!(findings.fit, "{name}");
    }
    let empty_host = FakeHost {
        directory: tempfile::tempdir().unwrap(),
    };
    assert!(empty_host.findings(DATA).fit);
}

#[test]
fn json_and_text_reports_match() {
    let findings =
        FakeHost::with_files(&[("proc/sys/net/core/rmem_max", Some("212992"))]).findings(DATA);
    let json: serde_json::Value = serde_json::from_str(&findings.json()).unwrap();
    assert_eq!(json["fit"], false);
    let checks = json["checks"].as_array().unwrap();
    let check = checks
        .iter()
        .find(|check| check["name"] == "udp-receive-buffer")
        .unwrap();
    assert_eq!(check["state"], "lacks");
    assert_eq!(check["fix"], "sysctl -w net.core.rmem_max=4194304");
    assert_eq!(checks.len(), findings.checks.len());
}

#[test]
fn the_local_host_can_be_inspected() {
    let config = Layers::default().build().unwrap().config;
    let findings = Findings::for_host(&Host::local(), &config);
    assert_ne!(find_check(&findings, "cores").state, State::Unknown);
}

#[test]
fn boot_files_fix_failed_checks_and_lower_nothing() {
    let findings = FakeHost::with_files(&[
        ("proc/sys/net/core/rmem_max", Some("212992")),
        ("proc/sys/net/core/netdev_max_backlog", Some("1000")),
        ("proc/sys/kernel/io_uring_disabled", Some("2")),
        ("sys/dev/block/queue/scheduler", Some("none [bfq]")),
        ("sys/dev/block/wwid", Some("eui.01")),
    ])
    .findings(DATA);
    let root = tempfile::tempdir().unwrap();
    let summary = findings.write_files(root.path()).unwrap();
    assert!(summary.contains("fix io-uring by hand"), "{summary}");
    let (etc, sysctl) = (root.path().join("etc"), "sysctl.d/90-millrace.conf");
    for (file, line) in [
        (sysctl, "\nnet.core.rmem_max = 4194304\n"),
        (sysctl, "\nnet.core.wmem_max = 8388608\n"),
        (sysctl, "\n# net.core.netdev_max_backlog = 4096\n"),
        (
            "tmpfiles.d/millrace-tune.conf",
            "/enabled - - - - madvise\n",
        ),
        (
            "udev/rules.d/90-millrace.rules",
            r#"ATTR{wwid}=="eui.01", ATTR{queue/scheduler}="none""#,
        ),
        (
            "systemd/system/millrace.service.d/10-tune.conf",
            "\nLimitMEMLOCK=67108864\n",
        ),
    ] {
        let text = fs::read_to_string(etc.join(file)).unwrap();
        assert!(text.contains(line), "{line} is missing from {text}");
    }
    assert_eq!(findings.write_files(root.path()).unwrap(), summary);
    fs::write(etc.join(sysctl), "custom").unwrap();
    assert!(findings.write_files(root.path()).is_err());
    assert_eq!(fs::read_to_string(etc.join(sysctl)).unwrap(), "custom");
}
