//! Process metrics: resource usage and limits as reported by the operating system.
//!
//! The names are those of the standard Prometheus client libraries, so generic dashboards work.

use std::fs;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millrace_macros::boxed;
use millrace_net::TimeSlice;

use super::Unit;
use super::exposition::{Kind, Page};
use super::thread::{clock, process_time};

/// A snapshot of the process. Values that the system does not report are omitted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProcessReport {
    /// Total CPU time of all threads.
    pub cpu_time: Duration,
    /// Open files and sockets.
    pub open_files: Option<u64>,
    /// The limit on open files.
    pub open_files_limit: u64,
    /// Values from `/proc/self/stat`.
    pub usage: Option<Usage>,
}

/// The resource usage of a process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Usage {
    /// Resident memory, in bytes.
    pub resident: u64,
    /// Address space, in bytes.
    pub address_space: u64,
    /// Number of threads.
    pub threads: u64,
    /// Start time, in seconds since 1970.
    pub start_time: f64,
}

impl ProcessReport {
    /// Collects the report for this process. Yields periodically while counting open files.
    #[boxed]
    pub async fn gather() -> Self {
        Self {
            cpu_time: process_time(),
            open_files: open_files().await,
            open_files_limit: millrace_config::checks::open_files_limit(),
            usage: usage(),
        }
    }
}

/// Returns the number of open files. Since Linux 6.2 it is the size of the directory; older kernels
/// require counting the entries.
async fn open_files() -> Option<u64> {
    const FILES: &str = "/proc/self/fd";
    match fs::metadata(FILES).ok()?.len() {
        0 => {
            let (mut count, mut time_slice) = (0_u64, TimeSlice::default());
            for _ in fs::read_dir(FILES).ok()? {
                count += 1;
                time_slice.proceed().await;
            }
            // Exclude the descriptor of the directory itself.
            Some(count.saturating_sub(1))
        }
        count => Some(count),
    }
}

fn usage() -> Option<Usage> {
    let stat = Stat::parse(&fs::read_to_string("/proc/self/stat").ok()?)?;
    // SAFETY: `sysconf` only reads a system constant.
    let number = |name| u64::try_from(unsafe { libc::sysconf(name) }).ok();
    Some(Usage {
        resident: stat.resident_pages * number(libc::_SC_PAGESIZE)?,
        address_space: stat.address_space,
        threads: stat.threads,
        start_time: start_time(stat.started_ticks, number(libc::_SC_CLK_TCK)?)?,
    })
}

/// Returns the process start time. It is computed once so that it does not change when the clock is
/// set, because monitoring treats a change as a restart.
fn start_time(ticks: u64, ticks_per_second: u64) -> Option<f64> {
    static STARTED: OnceLock<Option<f64>> = OnceLock::new();
    *STARTED.get_or_init(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
        let after_boot = ticks as f64 / ticks_per_second as f64;
        let age = clock(libc::CLOCK_BOOTTIME).as_secs_f64() - after_boot;
        Some(((now.as_secs_f64() - age) * 100.0).round() / 100.0)
    })
}

/// The fields used from `/proc/self/stat` (proc_pid_stat(5)).
#[derive(Debug, PartialEq)]
struct Stat {
    threads: u64,
    started_ticks: u64,
    address_space: u64,
    resident_pages: u64,
}

impl Stat {
    /// Parses the fields after the last `)`, because the parenthesized program name may contain any
    /// character.
    fn parse(text: &str) -> Option<Self> {
        let (_, rest) = text.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        // `fields` starts at field 3 of the line.
        let field = |number: usize| fields.get(number - 3)?.parse().ok();
        Some(Self {
            threads: field(20)?,
            started_ticks: field(22)?,
            address_space: field(23)?,
            resident_pages: field(24)?,
        })
    }
}

/// Writes the report.
pub(super) fn render(page: &mut Page, report: &ProcessReport) {
    let help = "Total user and system CPU time spent in seconds.";
    page.standard_family("process_cpu", Kind::Counter, Unit::Seconds, help)
        .value(report.cpu_time.as_secs_f64());
    let mut gauge = |name, unit, value: u64, help| {
        page.standard_family(name, Kind::Gauge, unit, help)
            .value(value);
    };
    if let Some(open) = report.open_files {
        let help = "Number of open file descriptors.";
        gauge("process_open_fds", Unit::Count, open, help);
    }
    let (limit, help) = (
        report.open_files_limit,
        "Maximum number of open file descriptors.",
    );
    gauge("process_max_fds", Unit::Count, limit, help);
    let Some(usage) = report.usage else { return };
    let (resident, help) = (usage.resident, "Resident memory size in bytes.");
    gauge("process_resident_memory", Unit::Bytes, resident, help);
    let (address_space, help) = (usage.address_space, "Virtual memory size in bytes.");
    gauge("process_virtual_memory", Unit::Bytes, address_space, help);
    let (threads, help) = (usage.threads, "Number of OS threads in the process.");
    gauge("process_threads", Unit::Count, threads, help);
    let help = "Start time of the process since unix epoch in seconds.";
    page.standard_family("process_start_time", Kind::Gauge, Unit::Seconds, help)
        .value(usage.start_time);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn a_name_with_parentheses_and_spaces_moves_no_field() {
        let numbers: Vec<String> = (4..=52).map(|n: u32| n.to_string()).collect();
        let line = format!("17 (a) b (c) S {}\n", numbers.join(" "));
        let stat = Stat {
            threads: 20,
            started_ticks: 22,
            address_space: 23,
            resident_pages: 24,
        };
        assert_eq!(Stat::parse(&line), Some(stat));
        assert_eq!(Stat::parse("17 (a) S 1 2"), None);
        assert_eq!(Stat::parse(""), None);
    }

    #[test]
    fn process_start_time_and_memory_are_read() {
        let usage = usage().unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let age = now.as_secs_f64() - usage.start_time;
        assert!((-1.0..86_400.0).contains(&age), "{age}");
        assert!(usage.resident > 0 && usage.address_space > usage.resident);
        assert!(usage.threads >= 1);
    }
}
