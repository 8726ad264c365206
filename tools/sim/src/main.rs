//! `millrace-sim`: simulates random crashes and faults of a log or of whole brokers, and reports
//! the failing seed.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use millrace_sim::brokers::{self, Load};
use millrace_sim::{Failure, run_history, run_journaled_history};

/// Simulate random crashes and faults and check Millrace's guarantees. Without a subcommand, the
/// simulation covers the log; with `cluster`, a whole cluster.
#[derive(Parser)]
#[command(name = "millrace-sim", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    what: Option<Simulation>,
    #[command(flatten)]
    log: Histories,
}

#[derive(Subcommand)]
enum Simulation {
    /// Simulate logs that share journals while the number of cores changes.
    Journal(Histories),
    /// Simulate a cluster whose replicas, leaders, voters and brokers are changed while clients of
    /// both protocols run.
    Cluster(Histories),
    /// Simulate three brokers with Kafka clients.
    Brokers(Histories),
    /// Simulate three brokers with transactional producers and read-committed consumers.
    Transactions(Histories),
    /// Simulate three brokers with one lasting fault and check how long producers wait.
    Stalls(Histories),
    /// Simulate a cluster with share groups, dead letters and delayed delivery.
    Queues(Histories),
    /// Simulate a cluster with tiered storage in a faulty bucket.
    Tiering(Histories),
    /// Simulate three brokers with changing core counts, one of whose disks loses or changes data.
    Damage(Histories),
}

#[derive(Args)]
struct Histories {
    /// Number of histories to run.
    #[arg(long, default_value_t = 10_000)]
    histories: u64,
    /// Seed of the first history. The others use consecutive seeds.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of threads. Defaults to the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Print every event. Use with `--histories 1`.
    #[arg(long)]
    trace: bool,
    /// Plant a fault by its name in a `planted.rs` file, and run on one thread. Available only in
    /// builds with debug assertions.
    #[cfg(debug_assertions)]
    #[arg(long, value_parser = millrace_sim::Planted::by_name)]
    plant: Option<millrace_sim::Planted>,
}

impl Histories {
    /// Plants the requested fault, if any, and returns whether the histories must run sequentially
    /// on this thread.
    fn plant_fault(&self) -> bool {
        #[cfg(debug_assertions)]
        if let Some(planted) = self.plant {
            planted.plant();
            return true;
        }
        self.trace
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (command, result) = match &arguments.what {
        None => ("", run_log(run_history, &arguments.log)),
        Some(Simulation::Journal(it)) => (" journal", run_log(run_journaled_history, it)),
        Some(Simulation::Cluster(it)) => (" cluster", run_brokers(Load::Cluster, it)),
        Some(Simulation::Brokers(it)) => (" brokers", run_brokers(Load::Records, it)),
        Some(Simulation::Queues(it)) => (" queues", run_brokers(Load::Queues, it)),
        Some(Simulation::Tiering(it)) => (" tiering", run_brokers(Load::Tiering, it)),
        Some(Simulation::Damage(it)) => (" damage", run_brokers(Load::Damage, it)),
        Some(Simulation::Stalls(it)) => (" stalls", run_brokers(Load::Stalls, it)),
        Some(Simulation::Transactions(it)) => {
            (" transactions", run_brokers(Load::Transactions, it))
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            eprintln!(
                "reproduce with: millrace-sim{command} --histories 1 --trace --seed {}",
                failure.seed
            );
            ExitCode::FAILURE
        }
    }
}

fn run_log(run: millrace_sim::RunHistory, histories: &Histories) -> Result<(), Box<Failure>> {
    if histories.plant_fault() {
        return traced(histories, |seed| run(seed, true));
    }
    with_bar(histories, |jobs, bar| {
        let (first, count) = (histories.seed, histories.histories);
        millrace_sim::run_many(run, first, count, jobs, || bar.inc(1))
    })?;
    eprintln!(
        "{} histories from seed {}: all passed",
        histories.histories, histories.seed
    );
    Ok(())
}

fn run_brokers(load: Load, histories: &Histories) -> Result<(), Box<Failure>> {
    if histories.plant_fault() {
        // Print the brokers' logs at the level set by `RUST_LOG`.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let log = tracing_subscriber::fmt().with_env_filter(filter);
        log.with_writer(std::io::stderr).without_time().init();
        for seed in histories.seed..histories.seed.saturating_add(histories.histories) {
            eprintln!("seed {seed}: {:?}", brokers::run_history(load, seed)?);
        }
        return Ok(());
    }
    let total = with_bar(histories, |jobs, bar| {
        brokers::run_many(load, histories.seed, histories.histories, jobs, || {
            bar.inc(1);
        })
    })?;
    eprintln!("from seed {}: all passed; {total}", histories.seed);
    Ok(())
}

/// Runs the histories sequentially and prints their traces.
fn traced(
    histories: &Histories,
    run: impl Fn(u64) -> Result<millrace_sim::Report, Box<Failure>>,
) -> Result<(), Box<Failure>> {
    for seed in histories.seed..histories.seed.saturating_add(histories.histories) {
        let report = run(seed)?;
        for line in &report.lines {
            eprintln!("  {line}");
        }
        eprintln!("seed {seed}: {:016x}", report.hash);
    }
    Ok(())
}

/// Runs the histories in parallel with a progress bar.
fn with_bar<T>(
    histories: &Histories,
    run: impl FnOnce(usize, &ProgressBar) -> Result<T, Box<Failure>>,
) -> Result<T, Box<Failure>> {
    let cores = || std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = histories.jobs.unwrap_or_else(cores);
    let bar = ProgressBar::new(histories.histories);
    let style = "{bar:40} {pos}/{len} histories, {per_sec}, {eta} left";
    bar.set_style(ProgressStyle::with_template(style).expect("the template is well formed"));
    bar.enable_steady_tick(Duration::from_millis(200));
    let result = run(jobs, &bar);
    bar.finish();
    result
}
