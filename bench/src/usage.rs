//! Resource usage from `/proc`: CPU time of the broker, of this process and of everything else, the
//! broker's memory, and a description of the machine.

use std::fmt;
use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use millrace_engine::tune::Host;
use serde::{Deserialize, Serialize};

/// The unit of CPU time in `/proc`, on every Linux architecture that Rust's standard library
/// supports.
const TICK: Duration = Duration::from_millis(10);

/// The sampling interval. It is short so that little is lost if a process exits.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Initial interval of the usage series, used until the run needs more than [`MAX_INTERVALS`].
const INITIAL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of intervals in a series. A chart cannot show more.
const MAX_INTERVALS: usize = 600;

/// The processes whose CPU time and memory are attributed to the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrokerProcess {
    /// Other processes on this machine, the brokers of one cluster. Their usage is summed.
    Pids(Vec<u32>),
    /// This process. The broker is embedded, so its usage includes the load generator.
    This,
    /// A remote or unspecified process.
    Unknown,
}

/// CPU time and memory at one moment.
#[derive(Clone, Copy, Debug)]
struct Reading {
    at: Instant,
    broker: Option<Process>,
    own_process: Process,
    machine: Machine,
}

/// CPU time and memory over a measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// Wall time between the two readings, in seconds.
    pub seconds: f64,
    /// The CPUs of the machine, which the times of other processes and of the host refer to.
    #[serde(default)]
    pub cpus: usize,
    /// The broker's usage, if it runs on this machine. An embedded broker's includes the load
    /// generator.
    pub broker: Option<BrokerUsage>,
    /// CPU seconds of this process, including an embedded broker.
    pub load_cpu_seconds: f64,
    /// CPU seconds of all other processes and the kernel, which is interference.
    pub other_cpu_seconds: f64,
    /// CPU seconds that the host gave to other virtual machines (steal time).
    pub stolen_cpu_seconds: f64,
    /// The same values per second, for correlation with latency spikes.
    #[serde(default)]
    pub series: Vec<UsageInterval>,
}

/// CPU usage in one interval of a measurement, in CPU seconds as in [`Usage`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UsageInterval {
    /// The start, in seconds since the measurement began.
    pub at: f64,
    /// The length, in seconds.
    pub seconds: f64,
    /// CPU time of the broker, if it runs on this machine. An embedded broker's includes the load
    /// generator.
    pub broker_cpu_seconds: Option<f64>,
    /// CPU time of this process.
    pub load_cpu_seconds: f64,
    /// CPU time of everything else on this machine.
    pub other_cpu_seconds: f64,
    /// CPU time that the host gave to other virtual machines.
    pub stolen_cpu_seconds: f64,
}

/// The resource usage of the broker's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BrokerUsage {
    /// Whether the broker shares this process with the load generator.
    pub embedded: bool,
    /// User and system CPU seconds of all threads.
    pub cpu_seconds: f64,
    /// Resident bytes at the end.
    pub resident_bytes: u64,
    /// Peak resident bytes since the process started.
    pub peak_resident_bytes: u64,
}

/// Measures the usage of a broker's process over an interval.
#[derive(Clone, Debug)]
pub struct Meter {
    process: BrokerProcess,
}

impl Meter {
    /// Creates a meter for `process`.
    ///
    /// # Errors
    /// The process does not exist, or `/proc` cannot be read.
    pub fn new(process: BrokerProcess) -> io::Result<Self> {
        let meter = Self { process };
        meter.read().map(|_| meter)
    }

    /// Starts sampling in a background task at `from`.
    #[must_use]
    pub fn start(self, from: Instant) -> Metering {
        let (end, mut ended) = tokio::sync::oneshot::channel();
        let reading = tokio::spawn(async move {
            tokio::time::sleep_until(from.into()).await;
            let before = self.read()?;
            let (mut last, mut readings) = (before, IntervalReadings::new(before));
            loop {
                let has_ended = tokio::select! {
                    _ = &mut ended => true,
                    () = tokio::time::sleep(SAMPLE_INTERVAL) => false,
                };
                // If the broker has died, keep its last sample.
                match self.read() {
                    Ok(reading) => last = reading,
                    Err(_) => last = last.with_previous_broker_values()?,
                }
                if has_ended {
                    return Ok(Usage {
                        series: readings.intervals(last),
                        ..usage(&before, &last)
                    });
                }
                readings.record_reading(last);
            }
        });
        Metering { end, task: reading }
    }

    fn read(&self) -> io::Result<Reading> {
        let own_process = Process::read(std::process::id())?;
        let broker = match &self.process {
            BrokerProcess::Pids(pids) => {
                let processes = pids.iter().map(|pid| Process::read(*pid));
                Some(processes.sum::<io::Result<Process>>()?)
            }
            BrokerProcess::This => Some(own_process),
            BrokerProcess::Unknown => None,
        };
        Ok(Reading {
            at: Instant::now(),
            broker: broker.map(|process| Process {
                embedded: self.process == BrokerProcess::This,
                ..process
            }),
            own_process,
            machine: Machine::read()?,
        })
    }
}

impl Reading {
    /// Takes a new reading but keeps the previous values of the broker.
    fn with_previous_broker_values(&self) -> io::Result<Self> {
        Ok(Self {
            at: Instant::now(),
            broker: self.broker,
            own_process: Process::read(std::process::id())?,
            machine: Machine::read()?,
        })
    }
}

/// The readings at the interval boundaries of a series. For a long run the width doubles as needed
/// to stay within [`MAX_INTERVALS`].
#[derive(Debug)]
struct IntervalReadings {
    width: Duration,
    readings: Vec<Reading>,
}

impl IntervalReadings {
    fn new(first: Reading) -> Self {
        Self {
            width: INITIAL_INTERVAL,
            readings: vec![first],
        }
    }

    fn newest(&self) -> &Reading {
        self.readings.last().expect("there is an initial reading")
    }

    /// Keeps the reading if a full interval has passed since the last one kept.
    fn record_reading(&mut self, reading: Reading) {
        if reading.at - self.newest().at < self.width {
            return;
        }
        self.readings.push(reading);
        if self.readings.len() > MAX_INTERVALS {
            self.width *= 2;
            let mut number = 0..;
            self.readings
                .retain(|_| number.next().is_some_and(|number| number % 2 == 0));
        }
    }

    /// Returns the intervals up to `last`. A short final interval is merged into the previous one,
    /// because the kernel counts in coarse ticks.
    fn intervals(mut self, last: Reading) -> Vec<UsageInterval> {
        if self.readings.len() > 1 && last.at - self.newest().at < self.width / 2 {
            self.readings.pop();
        }
        self.readings.push(last);
        let start = self.readings[0].at;
        let pairs = self.readings.windows(2).map(|pair| {
            let usage = usage(&pair[0], &pair[1]);
            UsageInterval {
                at: (pair[0].at - start).as_secs_f64(),
                seconds: usage.seconds,
                broker_cpu_seconds: usage.broker.map(|broker| broker.cpu_seconds),
                load_cpu_seconds: usage.load_cpu_seconds,
                other_cpu_seconds: usage.other_cpu_seconds,
                stolen_cpu_seconds: usage.stolen_cpu_seconds,
            }
        });
        pairs.collect()
    }
}

/// A running measurement.
#[derive(Debug)]
pub struct Metering {
    end: tokio::sync::oneshot::Sender<()>,
    task: tokio::task::JoinHandle<io::Result<Usage>>,
}

impl Metering {
    /// Stops sampling and returns the usage since the start.
    ///
    /// # Errors
    /// The broker's process had exited before the start.
    pub async fn end(self) -> io::Result<Usage> {
        // If the task has already failed, awaiting it returns the error.
        let _ = self.end.send(());
        self.task.await.map_err(io::Error::other)?
    }
}

fn usage(before: &Reading, after: &Reading) -> Usage {
    let seconds = |before: Duration, after: Duration| after.saturating_sub(before).as_secs_f64();
    let load = seconds(before.own_process.cpu, after.own_process.cpu);
    let broker = before.broker.zip(after.broker);
    let broker = broker.map(|(before, after)| BrokerUsage {
        embedded: after.embedded,
        cpu_seconds: seconds(before.cpu, after.cpu),
        resident_bytes: after.resident_bytes,
        peak_resident_bytes: after.peak_resident_bytes,
    });
    let external_broker = broker.filter(|broker| !broker.embedded);
    let benchmark_cpu_seconds = load + external_broker.map_or(0.0, |broker| broker.cpu_seconds);
    let busy = seconds(before.machine.busy, after.machine.busy);
    Usage {
        seconds: (after.at - before.at).as_secs_f64(),
        cpus: after.machine.cpus,
        broker,
        load_cpu_seconds: load,
        other_cpu_seconds: (busy - benchmark_cpu_seconds).max(0.0),
        stolen_cpu_seconds: seconds(before.machine.stolen, after.machine.stolen),
        series: Vec::new(),
    }
}

/// A process's usage, from `/proc/PID`.
#[derive(Clone, Copy, Debug, Default)]
struct Process {
    embedded: bool,
    cpu: Duration,
    resident_bytes: u64,
    peak_resident_bytes: u64,
}

impl Process {
    fn read(pid: u32) -> io::Result<Self> {
        let file = |name: &str| {
            let path = format!("/proc/{pid}/{name}");
            fs::read_to_string(&path)
                .map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))
        };
        let status = file("status")?;
        Ok(Self {
            embedded: false,
            cpu: process_cpu(pid).ok_or_else(process_exited)?,
            // A zombie process has no memory fields.
            resident_bytes: kilobytes(&status, "VmRSS:").ok_or_else(process_exited)?,
            peak_resident_bytes: kilobytes(&status, "VmHWM:").ok_or_else(process_exited)?,
        })
    }
}

impl std::iter::Sum for Process {
    fn sum<I: Iterator<Item = Self>>(processes: I) -> Self {
        processes.fold(Self::default(), |sum, process| Self {
            embedded: process.embedded,
            cpu: sum.cpu + process.cpu,
            resident_bytes: sum.resident_bytes + process.resident_bytes,
            peak_resident_bytes: sum.peak_resident_bytes + process.peak_resident_bytes,
        })
    }
}

/// CPU time of the whole machine since it booted.
#[derive(Clone, Copy, Debug)]
struct Machine {
    cpus: usize,
    busy: Duration,
    stolen: Duration,
}

impl Machine {
    fn read() -> io::Result<Self> {
        machine_cpu(&fs::read_to_string("/proc/stat")?).ok_or_else(|| unreadable("stat"))
    }
}

/// Reads a process's CPU clock. The ticks in `/proc` are too coarse to compare short or light runs.
fn process_cpu(pid: u32) -> Option<Duration> {
    let (mut clock, mut time) = (
        0,
        libc::timespec {
            tv_sec: 0,
            tv_nsec: 0,
        },
    );
    // SAFETY: each call writes only to the local variable that it receives.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    is_read.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

/// Parses the line for all CPUs: user, nice, system, idle, iowait, irq, softirq, steal.
fn machine_cpu(stat: &str) -> Option<Machine> {
    let line = stat.lines().next()?.strip_prefix("cpu ")?;
    let ticks: Vec<f64> = line
        .split_ascii_whitespace()
        .map_while(|field| field.parse().ok())
        .collect();
    let &[user, nice, system, _, _, irq, softirq, stolen, ..] = ticks.as_slice() else {
        return None;
    };
    Some(Machine {
        cpus: stat.lines().filter(|line| line.starts_with("cpu")).count() - 1,
        busy: TICK.mul_f64(user + nice + system + irq + softirq),
        stolen: TICK.mul_f64(stolen),
    })
}

fn kilobytes(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let number: u64 = line.split_ascii_whitespace().next()?.parse().ok()?;
    Some(number * 1024)
}

fn process_exited() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the process has ended")
}

fn unreadable(file: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{file} in /proc has an unexpected format"),
    )
}

/// The machine and the build of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Environment {
    /// CPUs that this process may use.
    pub cores: usize,
    /// The CPU's name.
    pub cpu: String,
    /// The kernel's release.
    pub kernel: String,
    /// This program's version.
    pub version: String,
    /// The commit of the build, if known, with `-dirty` if there were uncommitted changes.
    pub commit: Option<String>,
}

impl Environment {
    /// Describes this machine and build.
    #[must_use]
    pub fn current() -> Self {
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let name = cpuinfo.lines().find_map(|line| {
            let (field, value) = line.split_once(':')?;
            (field.trim() == "model name").then(|| value.trim().to_owned())
        });
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        Self {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            cpu: name.unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
            kernel: kernel.trim().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: millrace_macros::commit!().map(str::to_owned),
        }
    }
}

impl fmt::Display for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cores, cpu, kernel, ..
        } = self;
        let commit = self.commit.as_deref().unwrap_or("unknown");
        write!(
            f,
            "{cores} x {cpu}, Linux {kernel}; millrace-bench {}, commit {commit}",
            self.version
        )
    }
}

/// Returns the kernel's name for the file system of a directory.
#[must_use]
pub fn file_system(directory: &Path) -> Option<String> {
    Host::local().file_system(directory)
}

/// Returns whether the named file system keeps its data only in memory.
#[must_use]
pub fn is_in_memory(file_system: &str) -> bool {
    matches!(file_system, "tmpfs" | "ramfs")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_existing_process_has_cpu_time() {
        assert!(process_cpu(std::process::id()).is_some());
        assert_eq!(process_cpu(1 << 23), None);
    }

    #[test]
    fn idle_and_stolen_time_are_not_busy() {
        let stat = "cpu  100 1 99 5000 700 20 80 40 0 0\ncpu0 1 2 3";
        let machine = machine_cpu(stat).expect("the line is complete");
        assert_eq!(machine.busy, Duration::from_secs(3));
        assert_eq!(machine.stolen, Duration::from_millis(400));
        assert!(machine_cpu("cpu  1 2 3").is_none());
    }

    #[test]
    fn memory_is_in_bytes() {
        let status = "Name:\tx\nVmHWM:\t    200 kB\nVmRSS:\t     100 kB\n";
        assert_eq!(kilobytes(status, "VmRSS:"), Some(102_400));
        assert_eq!(kilobytes(status, "VmHWM:"), Some(204_800));
        assert_eq!(kilobytes(status, "VmSwap:"), None);
    }

    /// Builds a reading from the CPU seconds of the broker, this process and the whole machine.
    fn reading(at: Instant, broker: u64, this: u64, busy: u64) -> Reading {
        let process = |cpu| Process {
            embedded: false,
            cpu: Duration::from_secs(cpu),
            resident_bytes: 5,
            peak_resident_bytes: 9,
        };
        Reading {
            at,
            broker: Some(process(broker)),
            own_process: process(this),
            machine: Machine {
                cpus: 2,
                busy: Duration::from_secs(busy),
                stolen: Duration::ZERO,
            },
        }
    }

    #[test]
    fn usage_of_other_processes_is_the_remainder() {
        let start = Instant::now();
        let before = reading(start, 10, 20, 100);
        let after = reading(start + Duration::from_secs(4), 12, 23, 106);
        let usage = usage(&before, &after);
        assert_eq!(usage.seconds, 4.0);
        assert_eq!(usage.load_cpu_seconds, 3.0);
        assert_eq!(usage.other_cpu_seconds, 1.0);
        assert_eq!(usage.broker.map(|broker| broker.cpu_seconds), Some(2.0));
    }

    #[test]
    fn a_series_has_one_full_interval_per_second() {
        let start = Instant::now();
        let at = |millis: u64| start + Duration::from_millis(millis);
        let mut readings = IntervalReadings::new(reading(start, 0, 0, 0));
        for quarter in 1..=8 {
            let stolen = Duration::from_secs(u64::from(quarter > 4));
            let mut read = reading(at(quarter * 250), quarter, 0, quarter);
            read.machine.stolen = stolen;
            readings.record_reading(read);
        }
        let mut last = reading(at(2_300), 9, 0, 10);
        last.machine.stolen = Duration::from_secs(1);
        let series = readings.intervals(last);
        let figures = series.iter().map(|interval| {
            let broker = interval.broker_cpu_seconds.expect("the broker is local");
            let others = (interval.other_cpu_seconds, interval.stolen_cpu_seconds);
            (interval.at, interval.seconds, broker, others)
        });
        let expected = [(0.0, 1.0, 4.0, (0.0, 0.0)), (1.0, 1.3, 5.0, (1.0, 1.0))];
        assert_eq!(figures.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_long_series_has_longer_intervals() {
        let start = Instant::now();
        let mut readings = IntervalReadings::new(reading(start, 0, 0, 0));
        let read = |second| reading(start + Duration::from_secs(second), second, 0, second);
        (1..=3_000).for_each(|second| readings.record_reading(read(second)));
        let series = readings.intervals(read(3_001));
        assert!(series.len() <= MAX_INTERVALS, "{}", series.len());
        let (last, others) = series.split_last().expect("the series is not empty");
        assert!(others.iter().all(|interval| interval.seconds == 8.0));
        assert!(last.seconds >= 4.0, "{}", last.seconds);
        let total: f64 = series
            .iter()
            .filter_map(|interval| interval.broker_cpu_seconds)
            .sum();
        assert_eq!(total, 3_001.0);
    }

    #[test]
    fn this_process_can_be_read() {
        let meter = Meter::new(BrokerProcess::This).expect("/proc is readable");
        let reading = meter.read().expect("/proc is readable");
        assert!(reading.own_process.resident_bytes > 0);
        assert!(Meter::new(BrokerProcess::Pids(vec![u32::MAX])).is_err());
    }

    #[test]
    fn the_brokers_of_a_cluster_are_counted_together() {
        let this = std::process::id();
        let read = |pids| {
            let meter = Meter::new(BrokerProcess::Pids(pids)).expect("/proc is readable");
            let broker = meter.read().expect("/proc is readable").broker;
            broker.expect("the processes are known").peak_resident_bytes
        };
        // Concurrent tests raise the peak, so the smaller value is read first.
        let single = read(vec![this]);
        assert!(read(vec![this, this]) >= 2 * single - (1 << 20));
    }
}
