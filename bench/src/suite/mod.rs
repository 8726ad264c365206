//! `millrace-bench suite`: measures a machine, or any Kafka broker, with a fixed set of loads.
//!
//! The broker and each load are child processes, so that they have their own CPUs and CPU times.
//!
//! | file | purpose |
//! | --- | --- |
//! | `loads` | the loads, their limits, and the settings that are tried |
//! | `process` | the child processes and their CPUs |
//! | `results` | the report, and reading it back |
//! | `page` | the report as HTML and as text |

mod loads;
mod page;
mod process;
mod results;

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use indicatif::ProgressBar;
use millrace_latency::display::size;

pub use loads::load_arguments;
pub use page::{page, text};
pub use process::serve;
pub use results::{SuiteReport, read};

use self::loads::{CURVE, Protocol, SETTINGS, SuiteLoad};
use self::process::{Broker, Cpus, Placement};
use self::results::{Change, Curve, Peak, Trial};
use crate::application::STILL_WAITING;
use crate::compare::Comparison;
use crate::limits::{Limits, Probe};
use crate::options::{SuiteOptions, value_name};
use crate::report::Report;
use crate::usage::{Environment, file_system, is_in_memory};
use crate::{BenchError, interrupt, progress};

/// The free space that the probes and the shortest loads need, and that each shard adds.
const MIN_FREE_BYTES: u64 = 4 << 30;
const SHARD_BYTES: u64 = 128 << 20;

/// The most bytes that the `read` load writes first.
const MAX_FILL_BYTES: f64 = 4e9;

/// The shortest run.
const MIN_RUN: Duration = Duration::from_millis(200);

/// The runs of each setting, and the length of each relative to the other runs.
const TRIAL_ROUNDS: usize = 5;
const TRIAL_WEIGHT: f64 = 0.6;

/// The fraction of its peak at which the keyed load tries the settings.
const TRIAL_RATE: f64 = 0.2;

/// The time of all probes relative to one run.
const LIMITS_WEIGHT: f64 = 3.0;

/// Runs the suite. After a signal, the report has the finished parts.
///
/// # Errors
/// The directory is unusable or lacks space, the page cannot be written, or the broker does not start.
pub async fn run(options: &SuiteOptions, command: String) -> Result<SuiteReport, BenchError> {
    let cpus = Cpus::read()?;
    let free_bytes = check(options, &cpus)?;
    let parent = options.data_dir.clone().unwrap_or_else(std::env::temp_dir);
    let directory = tempfile::Builder::new()
        .prefix("millrace-suite.")
        .tempdir_in(&parent);
    let directory = directory.map_err(|error| invalid_directory(&parent, &error))?;
    let mut suite = Suite::new(options, command, directory.path(), cpus, free_bytes);
    interrupt::set_measuring(true);
    let result = suite.measure().await;
    interrupt::set_measuring(false);
    suite.bar.finish_and_clear();
    let mut report = suite.report;
    report.seconds = suite.started_at.elapsed().as_secs_f64();
    match result {
        Ok(()) => {}
        Err(error) if report.peaks.is_empty() => return Err(error),
        Err(error) => report
            .failures
            .push(format!("the suite ended early: {error}")),
    }
    Ok(report)
}

/// Checks what would otherwise fail after minutes. Returns the free space for the suite's own broker.
fn check(options: &SuiteOptions, cpus: &Cpus) -> Result<Option<u64>, BenchError> {
    let access = &options.access;
    if options.kafka.is_none()
        && (access.needs_kafka() || access.ca.is_some() || access.credentials.is_some())
    {
        return Err(BenchError::Options(
            "the security options require --kafka".to_owned(),
        ));
    }
    if options.duration > Duration::from_secs(24 * 3_600) {
        return Err(BenchError::Options(
            "--duration must be at most 24h".to_owned(),
        ));
    }
    let is_new = !options.html.exists();
    let opened = File::options()
        .append(true)
        .create(true)
        .open(&options.html);
    opened.map_err(|error| {
        BenchError::Options(format!("--html: {}: {error}", options.html.display()))
    })?;
    if is_new {
        std::fs::remove_file(&options.html)?;
    }
    let Some(directory) = &options.data_dir else {
        return Ok(None);
    };
    let space = millrace_engine::file_system::space(directory);
    let free = space
        .map_err(|error| invalid_directory(directory, &error))?
        .usable;
    let needed = MIN_FREE_BYTES + SHARD_BYTES * cpus.count() as u64;
    if free < needed {
        let (free, needed) = (size(free as f64), size(needed as f64));
        let reason = format!("{free} are free, and the suite needs {needed}");
        return Err(invalid_directory(directory, &reason));
    }
    Ok(Some(free))
}

fn invalid_directory(directory: &Path, reason: &dyn std::fmt::Display) -> BenchError {
    BenchError::Options(format!("--data-dir: {}: {reason}", directory.display()))
}

struct Suite<'a> {
    options: &'a SuiteOptions,
    directory: &'a Path,
    cpus: Cpus,
    free_bytes: Option<u64>,
    report: SuiteReport,
    bar: ProgressBar,
    started_at: Instant,
    /// The weights of all runs and of the finished ones, and the time that those were given.
    total_weight: f64,
    spent: (f64, Duration),
}

/// The brokers that a load runs on.
struct Target {
    /// `None` with `--kafka`.
    broker: Option<Broker>,
    placement: Placement,
}

impl<'a> Suite<'a> {
    fn new(
        options: &'a SuiteOptions,
        command: String,
        directory: &'a Path,
        cpus: Cpus,
        free_bytes: Option<u64>,
    ) -> Self {
        let place = Environment::current();
        let label = match &options.kafka {
            Some(brokers) => format!("Brokers at {brokers}"),
            None => format!("Millrace on {} x {}", place.cores, place.cpu),
        };
        let per_protocol = (SuiteLoad::ALL.len() + SuiteLoad::SUSTAINED.len() * CURVE.len()) as f64;
        let mut total_weight = per_protocol + LIMITS_WEIGHT * f64::from(options.data_dir.is_some());
        if options.kafka.is_none() {
            let scaling = (cpus.shard_counts().len() - 1) * SuiteLoad::SUSTAINED.len() * 2;
            let trials = (SETTINGS.len() + 1) * TRIAL_ROUNDS;
            total_weight += per_protocol + scaling as f64 + TRIAL_WEIGHT * trials as f64;
        }
        let bar = progress::bar(1_000, "{elapsed_precise} {bar:30} {percent:>3} %  {msg}");
        bar.enable_steady_tick(Duration::from_secs(1));
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        Self {
            report: SuiteReport {
                suite: results::VERSION,
                label: options.label.clone().unwrap_or(label),
                command,
                place,
                made_at: since_epoch.map_or(0, |time| time.as_secs()),
                seconds: 0.0,
                limits: None,
                peaks: Vec::new(),
                curves: Vec::new(),
                scaling: Vec::new(),
                trials: Vec::new(),
                warnings: Vec::new(),
                failures: Vec::new(),
            },
            options,
            directory,
            cpus,
            free_bytes,
            bar,
            started_at: Instant::now(),
            total_weight,
            spent: (0.0, Duration::ZERO),
        }
    }

    async fn measure(&mut self) -> Result<(), BenchError> {
        if let Some(directory) = &self.options.data_dir {
            self.measure_limits(directory).await?;
        }
        let placement = self.cpus.default_placement();
        let protocols = match self.options.kafka {
            Some(_) => &[Protocol::Kafka],
            None => &Protocol::ALL[..],
        };
        for &protocol in protocols {
            for load in SuiteLoad::ALL {
                // If an earlier load has raised the limits of a broker's caches, the next one pays
                // for the page faults of filling them.
                let target = self.start(placement.clone(), &[]).await?;
                let peak = self.peak(&target, load, protocol).await?;
                self.report.peaks.extend(peak);
                if SuiteLoad::SUSTAINED.contains(&load) {
                    self.curve(&target, load, protocol).await?;
                }
            }
        }
        if self.options.kafka.is_some() {
            return Ok(());
        }
        self.measure_scaling(placement.shards).await?;
        self.try_settings(&placement).await
    }

    /// The probes remove their own files, which an interrupted one may still be creating.
    async fn measure_limits(&mut self, directory: &Path) -> Result<(), BenchError> {
        let time = self.begin("the disk and the network", LIMITS_WEIGHT);
        let each = time / Probe::all().len() as u32;
        let limits = tokio::select! {
            limits = Limits::measure(directory, each) => limits?,
            () = interrupt::signalled() => return Err(BenchError::Interrupted),
        };
        self.report.limits = Some(limits);
        if file_system(directory).is_some_and(|name| is_in_memory(&name)) {
            let warning =
                "the data is in MEMORY and is not durable: set --data-dir to a directory on a disk";
            self.report.warnings.push(warning.to_owned());
        }
        Ok(())
    }

    async fn measure_scaling(&mut self, measured_shards: usize) -> Result<(), BenchError> {
        for shards in self.cpus.shard_counts() {
            if shards == measured_shards {
                let peaks = self.report.peaks.iter();
                let peaks = peaks.filter(|it| SuiteLoad::SUSTAINED.contains(&it.load));
                self.report.scaling.extend(peaks.cloned());
                continue;
            }
            let target = self.start(self.cpus.placement(shards), &[]).await?;
            for protocol in Protocol::ALL {
                for load in SuiteLoad::SUSTAINED {
                    let peak = self.peak(&target, load, protocol).await?;
                    self.report.scaling.extend(peak);
                }
            }
        }
        Ok(())
    }

    /// Runs the default and each setting in turn, so that drift of the machine affects all alike.
    async fn try_settings(&mut self, placement: &Placement) -> Result<(), BenchError> {
        let (load, protocol) = (SuiteLoad::Keyed, Protocol::Kafka);
        let Some(peak) = self.report.peak(load, protocol) else {
            return Ok(());
        };
        let rate = format!(
            "--rate {:.0}",
            (TRIAL_RATE * peak.records_per_second).max(1.0)
        );
        let mut runs = vec![Vec::new(); SETTINGS.len() + 1];
        let mut length = None;
        for round in 0..TRIAL_ROUNDS {
            for turn in 0..runs.len() {
                let variant = (turn + round) % runs.len();
                let setting = SETTINGS.get(variant).map(|(setting, _)| *setting);
                let name = format!("settings: {}", setting.unwrap_or("the defaults"));
                let time = *length.get_or_insert(self.begin(&name, TRIAL_WEIGHT));
                let target = self.start(placement.clone(), setting.as_slice()).await?;
                let arguments = format!("{} {rate} {}", load.arguments(protocol), times(time));
                runs[variant].extend(self.load(&target, protocol, &name, &arguments).await?);
            }
        }
        let defaults = runs.pop().unwrap_or_default();
        for ((setting, cost), runs) in SETTINGS.into_iter().zip(runs) {
            if runs.len().min(defaults.len()) < 2 {
                continue;
            }
            let changes = Comparison::changes(&defaults, &runs).into_iter();
            let change = |(figure, ratio, is_better)| Change {
                figure,
                ratio,
                is_better,
            };
            self.report.trials.push(Trial {
                setting: setting.to_owned(),
                cost: cost.to_owned(),
                arguments: format!("{} {rate}", load.arguments(protocol)),
                changes: changes.map(change).collect(),
            });
        }
        Ok(())
    }

    async fn start(&self, placement: Placement, settings: &[&str]) -> Result<Target, BenchError> {
        Ok(match self.options.kafka {
            Some(_) => Target {
                broker: None,
                placement: self.cpus.placement(self.cpus.count()),
            },
            None => Target {
                broker: Some(Broker::start(self.directory, &placement, settings).await?),
                placement,
            },
        })
    }

    /// Runs a load as fast as it goes.
    async fn peak(
        &mut self,
        target: &Target,
        load: SuiteLoad,
        protocol: Protocol,
    ) -> Result<Option<Peak>, BenchError> {
        let shards = target.broker.as_ref().map(|_| target.placement.shards);
        let suffix = shards.map_or_else(String::new, |shards| format!(", shards: {shards}"));
        let name = format!("{load} over {protocol}{suffix}");
        let time = self.begin(&name, 1.0);
        let length = match load {
            SuiteLoad::Read => {
                let written = self.report.peak(SuiteLoad::Bulk, protocol);
                let rate = written.map_or(0.0, |peak| peak.megabytes_per_second * 1e6);
                let bytes = (rate * time.as_secs_f64() / 2.0).clamp(8e6, MAX_FILL_BYTES);
                format!("--fill {:.0}MB", bytes / 1e6)
            }
            _ => times(time),
        };
        let arguments = format!("{} {length}", load.arguments(protocol));
        let Some(run) = self.load(target, protocol, &name, &arguments).await? else {
            return Ok(None);
        };
        let limits = self.report.limits.as_ref();
        Ok(Some(Peak {
            load,
            protocol,
            arguments,
            shards,
            shares_cpus: target.placement.is_shared,
            records_per_second: run.records_per_second,
            megabytes_per_second: run.megabytes_per_second,
            p50_us: run.latency().map(|latency| latency.p50_us),
            p99_us: run.latency().map(|latency| latency.p99_us),
            broker_cpu_seconds_per_gb: run.broker_cpu_seconds_per_gb,
            load_cpus: run.usage.load_cpu_seconds / run.usage.seconds.max(1e-3),
            limit: limits
                .and_then(|it| load.limit(protocol, shards.unwrap_or(self.cpus.count()), it)),
        }))
    }

    /// Runs a load at fractions of its peak.
    async fn curve(
        &mut self,
        target: &Target,
        load: SuiteLoad,
        protocol: Protocol,
    ) -> Result<(), BenchError> {
        let name = format!("latency of {load} over {protocol}");
        let time = self.begin(&name, CURVE.len() as f64) / CURVE.len() as u32;
        let Some(peak) = self.report.peak(load, protocol) else {
            return Ok(());
        };
        let rates = CURVE.map(|it| format!("{:.0}", (it * peak.records_per_second).max(1.0)));
        let arguments = format!(
            "{} --sweep {} {}",
            load.arguments(protocol),
            rates.join(","),
            times(time)
        );
        if let Some(run) = self.load(target, protocol, &name, &arguments).await? {
            self.report.curves.push(Curve {
                load,
                protocol,
                arguments,
                points: run.sweep,
            });
        }
        Ok(())
    }

    /// Shows the next part, and returns its share of the remaining time.
    fn begin(&mut self, name: &str, weight: f64) -> Duration {
        let (elapsed, done) = (self.started_at.elapsed(), self.spent.0 / self.total_weight);
        self.bar.set_position((1e3 * done) as u64);
        self.bar.set_message(name.to_owned());
        if self.bar.is_hidden() {
            eprintln!("{:>3.0} %  {name}", 100.0 * done);
        }
        // Starting brokers and clients also takes time, in about the same proportion as so far.
        let measuring = (self.spent.1.as_secs_f64() + 0.8) / (elapsed.as_secs_f64() + 1.0);
        let remaining = self.options.duration.saturating_sub(elapsed).as_secs_f64();
        let mut seconds =
            remaining * measuring.clamp(0.3, 1.0) / (self.total_weight - self.spent.0).max(weight);
        let limits = self.report.limits.as_ref();
        let write_rate = limits.and_then(|it| loads::item(it, Probe::Write)?.megabytes_per_second);
        if let Some((free, rate)) = self.free_bytes.zip(write_rate) {
            // No run can fill more than half of the free space.
            seconds = seconds.min(free as f64 / 2.0 / (rate * 1e6));
        }
        let time = Duration::from_secs_f64(seconds)
            .max(MIN_RUN)
            .mul_f64(weight);
        self.spent = (self.spent.0 + weight, self.spent.1 + time);
        time
    }

    /// Runs a load in a child process. A failure is recorded, and ends the suite only if nothing has
    /// succeeded yet.
    async fn load(
        &mut self,
        target: &Target,
        protocol: Protocol,
        name: &str,
        arguments: &str,
    ) -> Result<Option<Report>, BenchError> {
        let mut arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        arguments.extend(self.target_arguments(target, protocol));
        let is_own_broker = target.broker.is_some();
        let run = process::run_load(&arguments, &target.placement, self.directory, is_own_broker);
        let run = match run.await {
            Err(BenchError::Run(reason)) if !self.report.peaks.is_empty() => {
                self.report.failures.push(format!("{name}: {reason}"));
                return Ok(None);
            }
            run => run?,
        };
        // The highest rates of a curve may overload the broker.
        let mut errors = run.errors.keys().filter(|it| *it != STILL_WAITING).cloned();
        let lost = (run.lost.missing > 0).then(|| "acknowledged records were lost".to_owned());
        if let Some(error) = lost.or(errors.next()) {
            self.report.failures.push(format!("{name}: {error}"));
        }
        let is_known = |warnings: &[String]| warnings.iter().any(|it| it.starts_with(name));
        if let Some(caveat) = run
            .busy_caveat()
            .filter(|_| !is_known(&self.report.warnings))
        {
            self.report.warnings.push(format!("{name}: {caveat}"));
        }
        Ok(Some(run).filter(|run| run.records_per_second > 0.0))
    }

    fn target_arguments(&self, target: &Target, protocol: Protocol) -> Vec<String> {
        if let Some(broker) = &target.broker {
            return broker.arguments(protocol);
        }
        let (options, access) = (self.options, &self.options.access);
        let path = |path: &Option<std::path::PathBuf>| Some(path.as_ref()?.display().to_string());
        let values = [
            ("kafka", options.kafka.clone()),
            ("replicas", options.replicas.map(|it| it.to_string())),
            ("ca", path(&access.ca)),
            ("credentials", path(&access.credentials)),
            ("client-cert", path(&access.client_cert)),
            (
                "sasl-mechanism",
                access.sasl_mechanism.as_ref().map(value_name),
            ),
        ];
        let values = values.into_iter();
        let values = values.filter_map(|(name, value)| Some(format!("--{name}={}", value?)));
        let pids = options
            .broker_pid
            .iter()
            .map(|pid| format!("--broker-pid={pid}"));
        values
            .chain(pids)
            .chain(access.tls.then(|| "--tls".to_owned()))
            .collect()
    }
}

/// Returns the options for a run of this length, of which a third is the warm-up.
fn times(length: Duration) -> String {
    let millis = length.as_millis();
    format!(
        "--warm-up {}ms --duration {}ms",
        millis / 3,
        millis - millis / 3
    )
}
