//! `millrace-crash`: repeatedly kills a real broker and checks its guarantees. See
//! [`millrace_tools::crash`].

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use millctl::broker;
use millrace_tools::crash::churn::ChurnTest;
use millrace_tools::crash::{CrashTest, CycleFailure, Options, Totals};

/// Number of cycles between progress lines when standard error is not a terminal.
const CYCLES_PER_LINE: u64 = 50;

/// Kill a real broker at random moments and check that no acknowledged record is lost, duplicated
/// or reordered.
#[derive(Debug, Parser)]
#[command(name = "millrace-crash", version)]
struct Crash {
    /// Number of times to start, kill and check the broker.
    #[arg(long, default_value_t = 1_000)]
    cycles: u64,
    /// Seed of the kill schedule, to repeat an earlier run.
    #[arg(long)]
    seed: Option<u64>,
    /// Workload to run while the broker is killed.
    #[arg(long, value_enum, default_value_t = Workload::Produce)]
    during: Workload,
    /// Number of concurrent producers.
    #[arg(long, default_value_t = 3)]
    writers: usize,
    /// Number of partitions of an additional topic. If above 0, small batches go through the
    /// journals and the number of cores changes occasionally.
    #[arg(long, default_value_t = 0)]
    partitions: u32,
    /// Path of the broker binary. Defaults to the one next to this program.
    #[arg(long, env = broker::BIN_VARIABLE)]
    bin: Option<PathBuf>,
    /// Data directory on the file system to test. Defaults to a new temporary directory. It is
    /// removed after a successful run.
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Produce and consume.
    Produce,
    /// Create and delete topics.
    CreateDelete,
}

fn main() -> ExitCode {
    let crash = Crash::parse();
    match run(&crash) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the test and returns whether it passed.
fn run(crash: &Crash) -> io::Result<bool> {
    let seed = crash.seed.unwrap_or_else(|| fastrand::u64(..));
    let dir = match &crash.dir {
        Some(dir) => dir.clone(),
        None => std::env::temp_dir().join(format!("millrace-crash-{}", std::process::id())),
    };
    std::fs::create_dir_all(&dir)?;
    let bin = crash.bin.clone().map_or_else(broker::find_binary, Ok)?;
    eprintln!(
        "seed {seed}, {} cycles of {} in {}",
        crash.cycles,
        bin.display(),
        dir.display()
    );
    let options = Options {
        bin,
        dir: dir.clone(),
        cycles: crash.cycles,
        seed,
        writers: crash.writers,
        partitions: crash.partitions,
    };
    let started_at = Instant::now();
    let outcome = drive(crash.during, options)?;
    match outcome {
        Ok(totals) => {
            let per_minute = totals.cycles as f64 * 60.0 / started_at.elapsed().as_secs_f64();
            eprintln!("passed: {totals}; {per_minute:.0} cycles a minute");
            std::fs::remove_dir_all(&dir)?;
            Ok(true)
        }
        Err(failure) => {
            eprintln!("FAILED in {failure}");
            eprintln!(
                "the data and the broker's log are kept in {}",
                dir.display()
            );
            eprintln!("repeat the plan with --seed {seed}");
            Ok(false)
        }
    }
}

fn drive(workload: Workload, options: Options) -> io::Result<Result<Totals, CycleFailure>> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let bar = progress_bar(options.cycles);
    let progress = |totals: &Totals| {
        bar.set_position(totals.cycles);
        bar.set_message(format!(
            "{} kills, {} checked",
            totals.kills, totals.records_checked
        ));
        if bar.is_hidden() && totals.cycles.is_multiple_of(CYCLES_PER_LINE) {
            eprintln!("{totals}");
        }
    };
    let outcome = runtime.block_on(async {
        match workload {
            Workload::Produce => CrashTest::new(options).run(progress).await,
            Workload::CreateDelete => ChurnTest::new(options).run(progress).await,
        }
    });
    bar.finish_and_clear();
    runtime.shutdown_background();
    Ok(outcome)
}

fn progress_bar(cycles: u64) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} cycles, {per_sec}, {msg}");
    ProgressBar::new(cycles).with_style(style.expect("the template is a constant"))
}
