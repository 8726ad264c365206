//! CPU checks: quota, governor, clock source and interrupts.

use super::{BootSetting, Check, Host};

const CPUS: &str = "/sys/devices/system/cpu";
const CLOCKS: &str = "/sys/devices/system/clocksource/clocksource0";

/// Clock sources that a process can read without a system call.
const FAST_CLOCKS: [&str; 4] = [
    "tsc",
    "kvm-clock",
    "hyperv_clocksource_tsc_page",
    "arch_sys_counter",
];

/// With fewer device interrupts than this, their distribution does not matter.
const MIN_INTERRUPTS: u64 = 100_000;

/// The share of device interrupts on one core, in percent, above which they count as unbalanced.
const MAX_CORE_SHARE_PERCENT: u64 = 90;

pub(super) fn check(host: &Host, checks: &mut Vec<Check>) {
    checks.push(quota(host));
    checks.push(governor(host));
    checks.push(clock(host));
    checks.push(interrupts(host));
}

fn quota(host: &Host) -> Check {
    let (name, purpose) = (
        "cpu-quota",
        "a quota takes the cores away for milliseconds at a time, which shows in p99",
    );
    let Some(text) = host.text("/sys/fs/cgroup/cpu.max") else {
        return Check::unknown(name, "no cpu.max at the root of the cgroup", purpose);
    };
    let check = Check::passing(name, format!("cpu.max is {text}"), purpose);
    check.fail_unless(
        text.starts_with("max"),
        "echo max > /sys/fs/cgroup/cpu.max (docker: leave --cpus out, use --cpuset-cpus)",
    )
}

fn governor(host: &Host) -> Check {
    let (name, purpose) = (
        "governor",
        "a core that slows down when idle needs tens of microseconds to be fast again",
    );
    let cpus = host.names(CPUS).into_iter().filter(|name| {
        let number = name.strip_prefix("cpu");
        number.is_some_and(|number| number.parse::<u32>().is_ok())
    });
    let governors =
        cpus.filter_map(|cpu| host.text(&format!("{CPUS}/{cpu}/cpufreq/scaling_governor")));
    let mut governors: Vec<String> = governors.collect();
    governors.sort();
    governors.dedup();
    if governors.is_empty() {
        return Check::unknown(name, "no governor, as in most virtual machines", purpose);
    }
    let files = format!("{CPUS}/cpu*/cpufreq/scaling_governor");
    let check = Check::passing(name, governors.join(", "), purpose)
        .at_boot(BootSetting::sysfs(&files, "performance"));
    check.fail_unless(
        governors == ["performance"],
        "cpupower frequency-set -g performance",
    )
}

fn clock(host: &Host) -> Check {
    let (name, purpose) = (
        "clock-source",
        "each batch reads the clock some six times; a slow source makes each a system call",
    );
    let Some(source) = host.text(&format!("{CLOCKS}/current_clocksource")) else {
        return Check::unknown(name, "not reported by the kernel", purpose);
    };
    let is_fast = FAST_CLOCKS.contains(&source.as_str());
    let available = host.text(&format!("{CLOCKS}/available_clocksource"));
    let available = available.unwrap_or_default();
    let mut fast_source = available.split_whitespace();
    let fast_source = fast_source.find(|source| FAST_CLOCKS.contains(source));
    let fix = match fast_source {
        Some(fast_source) => format!("echo {fast_source} > {CLOCKS}/current_clocksource"),
        None => format!("none of `{available}` is fast; see dmesg for why the TSC was refused"),
    };
    let check = Check::passing(name, &source, purpose).fail_unless(is_fast, fix);
    match is_fast.then_some(source.as_str()).or(fast_source) {
        Some(fast) => check.at_boot(BootSetting::sysfs(
            &format!("{CLOCKS}/current_clocksource"),
            fast,
        )),
        None => check,
    }
}

/// Checks that device interrupts are spread over the cores. Disk requests complete on the core that
/// handles the disk's interrupts, which may matter on a multi-socket machine.
fn interrupts(host: &Host) -> Check {
    let (name, purpose) = (
        "interrupts",
        "interrupts of all queues on one core make that shard slower than the others",
    );
    let table = host.text("/proc/interrupts").unwrap_or_default();
    let mut lines = table.lines();
    let cores = lines
        .next()
        .map_or(0, |heading| heading.split_whitespace().count());
    let mut by_core = vec![0_u64; cores];
    let mut busiest: Option<(u64, &str)> = None;
    for line in lines {
        let Some((number, rest)) = line.split_once(':') else {
            continue;
        };
        // Numbered interrupts belong to devices, and the others to the CPU.
        if number.trim().parse::<u32>().is_err() {
            continue;
        }
        let counts = rest
            .split_whitespace()
            .map_while(|cell| cell.parse::<u64>().ok());
        let mut sum = 0;
        for (core, count) in by_core.iter_mut().zip(counts) {
            *core += count;
            sum += count;
        }
        if busiest.is_none_or(|(max, _)| sum > max) {
            busiest = Some((sum, number.trim()));
        }
    }
    let sum: u64 = by_core.iter().sum();
    let max = by_core.iter().copied().max().unwrap_or(0);
    let (true, Some((_, irq))) = (cores > 0, busiest) else {
        return Check::unknown(name, "not reported in /proc/interrupts", purpose);
    };
    let share = (max * 100).checked_div(sum).unwrap_or(0);
    let found = format!("{sum} device interrupts, {share} % of them on one of {cores} cores");
    let is_spread = cores == 1 || sum < MIN_INTERRUPTS || share <= MAX_CORE_SHARE_PERCENT;
    Check::passing(name, found, purpose).fail_unless(
        is_spread,
        format!("echo CORE > /proc/irq/{irq}/smp_affinity_list, another core for each queue; or start irqbalance"),
    )
}
