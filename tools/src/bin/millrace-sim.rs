//! `millrace-sim`: runs random histories of crashes and faults, of the log or of whole brokers, and says which seed
//! fails.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use millrace_tools::sim::brokers::{self, Load};
use millrace_tools::sim::{self, Failure};

/// Runs random histories of crashes and faults against the log, or with `cluster` against a whole cluster, and
/// checks that what was promised is kept.
#[derive(Parser)]
#[command(name = "millrace-sim", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    what: Option<What>,
    #[command(flatten)]
    log: Histories,
}

#[derive(Subcommand)]
enum What {
    /// Histories of logs that share journals, one a core, while the number of cores changes.
    Journal(Histories),
    /// Histories of a cluster that people change: replicas, leaders, voters and brokers, under clients of both protocols.
    Cluster(Histories),
    /// Histories of three brokers, with clients that speak Kafka's protocol.
    Brokers(Histories),
    /// The same, with producers in transactions and readers of what is committed.
    Transactions(Histories),
    /// Histories of three brokers with one lasting fault, which check how long producers wait.
    Stalls(Histories),
}

#[derive(Args)]
struct Histories {
    /// How many histories to run.
    #[arg(long, default_value_t = 10_000)]
    histories: u64,
    /// The seed of the first; the others follow.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Threads; as many as there are cores if not given.
    #[arg(long)]
    jobs: Option<usize>,
    /// Print all that happens. To be used with `--histories 1`.
    #[arg(long)]
    trace: bool,
    /// Break the product on purpose, by the name of a fault in one of its `planted.rs`, on one thread. Only in builds with debug assertions.
    #[cfg(debug_assertions)]
    #[arg(long, value_parser = sim::Planted::named)]
    plant: Option<sim::Planted>,
}

impl Histories {
    /// Whether they run one after the other on this thread, where something may be planted.
    fn are_alone(&self) -> bool {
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
        None => ("millrace-sim", run_log(sim::run_history, &arguments.log)),
        Some(What::Journal(histories)) => (
            "millrace-sim journal",
            run_log(sim::run_journaled_history, histories),
        ),
        Some(What::Cluster(histories)) => (
            "millrace-sim cluster",
            run_brokers(Load::Cluster, histories),
        ),
        Some(What::Brokers(histories)) => (
            "millrace-sim brokers",
            run_brokers(Load::Records, histories),
        ),
        Some(What::Stalls(histories)) => {
            ("millrace-sim stalls", run_brokers(Load::Stalls, histories))
        }
        Some(What::Transactions(histories)) => (
            "millrace-sim transactions",
            run_brokers(Load::Transactions, histories),
        ),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            eprintln!(
                "again: {command} --histories 1 --trace --seed {}",
                failure.seed
            );
            ExitCode::FAILURE
        }
    }
}

fn run_log(run: sim::RunHistory, histories: &Histories) -> Result<(), Box<Failure>> {
    if histories.are_alone() {
        return traced(histories, |seed| run(seed, true));
    }
    with_bar(histories, |jobs, bar| {
        let seeds = (histories.seed, histories.histories);
        sim::run_many_of(run, seeds, jobs, || bar.inc(1))
    })?;
    eprintln!(
        "{} histories from seed {}: all kept",
        histories.histories, histories.seed
    );
    Ok(())
}

fn run_brokers(load: Load, histories: &Histories) -> Result<(), Box<Failure>> {
    if histories.are_alone() {
        // What the brokers log, at the level that RUST_LOG asks for.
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
    eprintln!("from seed {}: all kept; {total}", histories.seed);
    Ok(())
}

/// Runs the histories one by one and prints each line.
fn traced(
    histories: &Histories,
    run: impl Fn(u64) -> Result<sim::Report, Box<Failure>>,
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

/// Runs the histories on all cores, with a bar.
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
