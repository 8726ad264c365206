//! The child processes of the suite, and the CPUs on which they run.
//!
//! **Invariant:** no child outlives the suite, and a broker's data does not outlive its process.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::num::NonZeroU8;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::loads::Protocol;
use crate::embedded::Embedded;
use crate::options::SuiteBrokerOptions;
use crate::report::Report;
use crate::{BenchError, interrupt};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The CPUs that this process may use, with the hardware threads of each core side by side.
pub(super) struct Cpus(Vec<usize>);

/// The CPUs of the broker and of the load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) shards: usize,
    pub(super) is_shared: bool,
    broker: Vec<usize>,
    load: Vec<usize>,
}

impl Cpus {
    pub(super) fn read() -> io::Result<Self> {
        // SAFETY: all zeros is an empty set, and the calls stay within the set's size.
        let mut cpus: Vec<usize> = unsafe {
            let mut set: libc::cpu_set_t = std::mem::zeroed();
            if libc::sched_getaffinity(0, size_of_val(&set), &raw mut set) != 0 {
                return Err(io::Error::last_os_error());
            }
            (0..libc::CPU_SETSIZE as usize)
                .filter(|cpu| libc::CPU_ISSET(*cpu, &set))
                .collect()
        };
        cpus.sort_by_cached_key(|cpu| {
            ["physical_package_id", "core_id"].map(|name| {
                let path = format!("/sys/devices/system/cpu/cpu{cpu}/topology/{name}");
                std::fs::read_to_string(path)
                    .ok()?
                    .trim()
                    .parse::<i64>()
                    .ok()
            })
        });
        // A CPU quota can allow fewer.
        cpus.truncate(std::thread::available_parallelism()?.get());
        Ok(Self(cpus))
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the placement with the most shards that leaves the load its own CPUs.
    pub(super) fn default_placement(&self) -> Placement {
        self.placement((self.count() / 2).max(1))
    }

    /// Gives the broker one half of the CPUs and the load the other, if the shards fit into a half.
    pub(super) fn placement(&self, shards: usize) -> Placement {
        let (first, second) = self.0.split_at(self.count() / 2);
        let is_shared = shards > first.len();
        let cpus = |half: &[usize]| {
            if is_shared {
                self.0.clone()
            } else {
                half.to_vec()
            }
        };
        Placement {
            shards: shards.min(u8::MAX.into()),
            is_shared,
            broker: cpus(first),
            load: cpus(second),
        }
    }

    /// Returns the powers of two, the half and all of the CPUs.
    pub(super) fn shard_counts(&self) -> Vec<usize> {
        let most = self.count().min(u8::MAX.into());
        let powers = (0..8)
            .map(|exponent| 1 << exponent)
            .filter(|count| *count < most);
        let mut counts: Vec<_> = powers
            .chain([self.default_placement().shards, most])
            .collect();
        counts.sort_unstable();
        counts.dedup();
        counts
    }
}

/// A child process of this program. Dropping it kills the process.
struct Process {
    child: Child,
    output: File,
    errors: File,
}

impl Process {
    fn start(mut command: Command, cpus: &[usize], directory: &Path) -> io::Result<Self> {
        let [output, errors] = [tempfile::tempfile()?, tempfile::tempfile()?];
        // SAFETY: all zeros is an empty set, and the CPUs came from a set of the same size.
        let set = unsafe {
            let mut set: libc::cpu_set_t = std::mem::zeroed();
            cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
            set
        };
        // In its own group, a child gets the terminal's signals only once, through the suite.
        command
            .process_group(0)
            .env("TMPDIR", directory)
            .stdin(Stdio::piped());
        command
            .stdout(output.try_clone()?)
            .stderr(errors.try_clone()?);
        // SAFETY: the closure only makes system calls, which read its own copy of the set.
        unsafe {
            command.pre_exec(move || {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM);
                match libc::sched_setaffinity(0, size_of_val(&set), &raw const set) {
                    0 => Ok(()),
                    _ => Err(io::Error::last_os_error()),
                }
            });
        }
        Ok(Self {
            child: command.spawn()?,
            output,
            errors,
        })
    }

    /// Returns the last line of standard error.
    fn failure(&mut self) -> String {
        let errors = contents(&mut self.errors).unwrap_or_default();
        let line = errors.lines().rfind(|line| !line.trim().is_empty());
        let line = line.unwrap_or("the process ended without a message");
        line.trim_start_matches("millrace-bench: ").to_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn contents(file: &mut File) -> io::Result<String> {
    let mut text = String::new();
    file.rewind()?;
    file.read_to_string(&mut text)?;
    Ok(text)
}

/// A broker with new data.
pub(super) struct Broker {
    process: Process,
    quic: String,
    kafka: String,
    /// It is removed after the process has ended.
    _directory: TempDir,
}

impl Broker {
    pub(super) async fn start(
        parent: &Path,
        placement: &Placement,
        settings: &[&str],
    ) -> Result<Self, BenchError> {
        let directory = tempfile::tempdir_in(parent)?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["suite-broker", "--"])
            .arg(directory.path())
            .args(settings);
        command
            .arg("kafka=127.0.0.1:0")
            .arg(format!("cores={}", placement.shards));
        command.arg(format!("shard.pinned={}", !placement.is_shared));
        let mut process = Process::start(command, &placement.broker, parent)?;
        // The file position is shared with the child, so it is read only once the line is there.
        while process.output.metadata()?.len() == 0 {
            if interrupt::is_signalled() {
                return Err(BenchError::Interrupted);
            }
            if process.child.try_wait()?.is_some() {
                return Err(BenchError::Run(process.failure()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let line = contents(&mut process.output)?;
        let (quic, kafka) = line.trim().split_once(' ').unwrap_or_default();
        Ok(Self {
            process,
            quic: quic.to_owned(),
            kafka: kafka.to_owned(),
            _directory: directory,
        })
    }

    /// Returns the options that direct a load at this broker.
    pub(super) fn arguments(&self, protocol: Protocol) -> Vec<String> {
        let mut arguments = vec![
            format!("--broker={}", self.quic),
            format!("--broker-pid={}", self.process.child.id()),
        ];
        arguments.extend((protocol == Protocol::Kafka).then(|| format!("--kafka={}", self.kafka)));
        arguments
    }
}

/// Runs a broker, prints its addresses, and stops it when standard input ends.
///
/// # Errors
/// The broker does not start or stop.
pub fn serve(options: &SuiteBrokerOptions) -> Result<(), BenchError> {
    millrace_engine::checks::raise_limits();
    let broker = Embedded::with_settings(NonZeroU8::MIN, &options.settings, &options.directory)?;
    let (quic, kafka) = broker.addresses();
    let kafka = kafka.map(|address| address.to_string()).unwrap_or_default();
    io::stdout().write_all(format!("{quic} {kafka}\n").as_bytes())?;
    io::copy(&mut io::stdin(), &mut io::sink())?;
    broker.stop()
}

/// Runs a load and returns its report. After a signal, the load first deletes its topics.
pub(super) async fn run_load(
    arguments: &[String],
    placement: &Placement,
    directory: &Path,
    is_own_broker: bool,
) -> Result<Report, BenchError> {
    if interrupt::is_signalled() {
        return Err(BenchError::Interrupted);
    }
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(arguments)
        .args(["--json", "--progress=0"])
        .env_remove("MILLRACE_BROKER");
    if is_own_broker {
        for name in ["MILLRACE_CREDENTIALS", "MILLRACE_USER", "MILLRACE_PASSWORD"] {
            command.env_remove(name);
        }
    }
    let mut process = Process::start(command, &placement.load, directory)?;
    let mut is_stopping = false;
    while process.child.try_wait()?.is_none() {
        if interrupt::is_signalled() && !std::mem::replace(&mut is_stopping, true) {
            // SAFETY: the call takes no pointer, and the ID is that of a child that was not reaped.
            unsafe { libc::kill(process.child.id().cast_signed(), libc::SIGTERM) };
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if is_stopping {
        return Err(BenchError::Interrupted);
    }
    let report = serde_json::from_str(&contents(&mut process.output)?);
    report.map_err(|_| BenchError::Run(process.failure()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_has_its_own_cpus_while_the_shards_fit_into_half() {
        let cpus = Cpus(vec![0, 6, 1, 7, 2, 8, 3, 9, 4, 10, 5, 11]);
        assert_eq!(cpus.shard_counts(), [1, 2, 4, 6, 8, 12]);
        let half = cpus.default_placement();
        assert_eq!(
            (half.broker, half.load),
            (vec![0, 6, 1, 7, 2, 8], vec![3, 9, 4, 10, 5, 11])
        );
        assert!(!half.is_shared && cpus.placement(8).is_shared);
        let single = Cpus(vec![3]);
        assert_eq!(
            (single.shard_counts(), single.default_placement().load),
            (vec![1], vec![3])
        );
    }
}
