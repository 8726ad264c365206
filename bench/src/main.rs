//! The `millrace-bench` program: parses the command line, runs the selected mode and prints its
//! report.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::num::NonZeroUsize;
use std::path::Path;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use millrace_bench::bottleneck::PartialLimits;
use millrace_bench::compare::Experiment;
use millrace_bench::interrupt::{self, unless_interrupted};
use millrace_bench::limits::Limits;
use millrace_bench::options::{
    CaptureOptions, Compare, Kind, LimitsOptions, Load, Mode, Options, QueueLoad, RunOptions, Sink,
    SuiteOptions, TransactionsOptions, WorkerOptions,
};
use millrace_bench::report::Report;
use millrace_bench::sink::Delays;
use millrace_bench::suite::SuiteReport;
use millrace_bench::workers::Worker;
use millrace_bench::workload::Workload;
use millrace_bench::{
    BenchError, application, capture, command_line, consume, driver, e2e, hgrm, html, mixed,
    produce, queue, ramp, sink, suite, sweep, transactions,
};
use millrace_engine::device_memory::DeviceMemory;

/// The broker binary's allocator, for the embedded broker.
#[global_allocator]
static ALLOCATOR: DeviceMemory = DeviceMemory;

/// Exit code for conflicting options, the same as for options that fail to parse.
const USAGE_EXIT_CODE: u8 = 2;

fn main() -> ExitCode {
    let matches = Options::command().get_matches();
    let options = Options::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let (_, matches) = matches.subcommand().expect("the mode was parsed");
    warn_about_units(matches);
    let result = match options.mode {
        Mode::Produce(load) => run(Kind::Produce, &load),
        Mode::Consume(load) => run(Kind::Consume, &load),
        Mode::E2e(load) => run(Kind::E2e, &load),
        Mode::Mixed(load) => run(Kind::Mixed, &load),
        Mode::Run(options) => run_file(&options, matches),
        Mode::Capture(options) => run_capture(&options),
        Mode::Suite(options) => run_suite(&options),
        Mode::SuiteBroker(options) => suite::serve(&options).map(|()| ExitCode::SUCCESS),
        Mode::Worker(options) => run_worker(&options),
        Mode::Transactions(options) => run_transactions(&options),
        Mode::Queue(options) => run_queue(&options),
        Mode::Limits(options) => limits(&options),
        Mode::Compare(options) => compare(&options),
        Mode::Sink(sink) => serve(sink),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("millrace-bench: {error}");
            match error {
                BenchError::Options(_) => ExitCode::from(USAGE_EXIT_CODE),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

/// Warns about a bare number for a time that Kafka's tools take in milliseconds.
fn warn_about_units(matches: &ArgMatches) {
    for option in [
        "linger",
        "commit_interval",
        "commit_every",
        "transaction",
        "delay",
        "work",
    ] {
        let value = matches
            .try_get_raw(option)
            .ok()
            .flatten()
            .and_then(|mut values| values.next()?.to_str());
        if let Some(value) =
            value.filter(|value| value.parse().is_ok_and(|number: f64| number > 0.0))
        {
            eprintln!(
                "millrace-bench: warning: --{} {value} means {value} seconds; write {value}ms or {value}s",
                option.replace('_', "-")
            );
        }
    }
}

/// Builds a runtime with `threads` workers, by default one per core.
fn runtime(threads: Option<NonZeroUsize>) -> std::io::Result<tokio::runtime::Runtime> {
    let threads = threads.map_or_else(std::thread::available_parallelism, Ok);
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads.map_or(1, usize::from))
        .enable_all()
        .build()
}

fn run(kind: Kind, load: &Load) -> Result<ExitCode, BenchError> {
    load.check(kind).map_err(BenchError::Options)?;
    repeat(kind, load, &[])
}

/// Runs the load `--repeat` times. The exit code is a failure if any run failed.
fn repeat(kind: Kind, load: &Load, notes: &[String]) -> Result<ExitCode, BenchError> {
    runtime(load.client_threads)?.block_on(unless_interrupted(async {
        let mut code = ExitCode::SUCCESS;
        for _ in 0..load.repeat.map_or(1, u32::from) {
            let report = Report {
                notes: notes.to_vec(),
                command: Some(own_command()),
                ..measure_with_limits(kind, load).await?
            };
            if output_report(load, &report)? != ExitCode::SUCCESS {
                code = ExitCode::FAILURE;
            }
            if interrupt::is_signalled() {
                break;
            }
        }
        Ok(code)
    }))
}

fn run_file(options: &RunOptions, matches: &ArgMatches) -> Result<ExitCode, BenchError> {
    let is_explicit = |option: &str| matches.value_source(option) == Some(ValueSource::CommandLine);
    let mut load = options.load.clone();
    let driver_note = match &options.driver {
        Some(path) => driver::apply(path, &mut load, &is_explicit).map_err(BenchError::Options)?,
        None => None,
    };
    let mut workload =
        Workload::read(&options.file, &load, &is_explicit).map_err(BenchError::Options)?;
    runtime(Some(NonZeroUsize::MIN))?.block_on(workload.prepare_replay(options.dry_run))?;
    let Workload {
        kind,
        load,
        mut notes,
    } = workload;
    notes.extend(driver_note);
    for note in &notes {
        eprintln!("millrace-bench: {note}");
    }
    if !options.dry_run {
        return repeat(kind, &load, &notes);
    }
    let (mut out, mut described) = (std::io::stdout().lock(), load.describe());
    described.insert("mode".to_owned(), kind.to_string());
    if load.json {
        writeln!(out, "{:#}", serde_json::json!(described))?;
    } else {
        for (name, value) in described {
            writeln!(out, "{name}: {value}")?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn own_command() -> String {
    let arguments = std::env::args_os().skip(1);
    command_line::format(arguments.map(|it| it.to_string_lossy().into_owned()))
}

fn run_capture(options: &CaptureOptions) -> Result<ExitCode, BenchError> {
    let running = unless_interrupted(capture::run(options));
    let captured = runtime(Some(NonZeroUsize::MIN))?.block_on(running)?;
    std::io::stdout().write_all(captured.to_string().as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn run_suite(options: &SuiteOptions) -> Result<ExitCode, BenchError> {
    if options.loads {
        writeln!(std::io::stdout(), "{:#}", suite::load_arguments())?;
        return Ok(ExitCode::SUCCESS);
    }
    let running = unless_interrupted(suite::run(options, own_command()));
    let report = runtime(None)?.block_on(running)?;
    let page = suite::page(std::slice::from_ref(&report));
    let written = write_file(&options.html, |file| file.write_all(page.as_bytes()));
    match options.json {
        true => writeln!(std::io::stdout(), "{:#}", serde_json::json!(report))?,
        false => write!(
            std::io::stdout(),
            "{}",
            suite::text(std::slice::from_ref(&report))
        )?,
    }
    if written {
        eprintln!("millrace-bench: wrote {}", options.html.display());
    }
    Ok(ExitCode::from(u8::from(
        !written || !report.failures.is_empty(),
    )))
}

fn compare_suites(options: &Compare, reports: &[SuiteReport]) -> Result<ExitCode, BenchError> {
    match options.json {
        true => writeln!(std::io::stdout(), "{:#}", serde_json::json!(reports))?,
        false => write!(std::io::stdout(), "{}", suite::text(reports))?,
    }
    let write = |path| write_file(path, |file| file.write_all(suite::page(reports).as_bytes()));
    Ok(ExitCode::from(u8::from(
        !options.html.as_deref().is_none_or(write),
    )))
}

fn run_worker(options: &WorkerOptions) -> Result<ExitCode, BenchError> {
    let worker = Worker::new(options)?;
    runtime(None)?.block_on(async {
        let listener = tokio::net::TcpListener::bind(options.listen).await?;
        writeln!(std::io::stdout(), "ready worker={}", listener.local_addr()?)?;
        worker.serve(listener).await?;
        Ok(ExitCode::SUCCESS)
    })
}

/// Runs the load and, with `--limits`, measures the machine's limits before and after it.
async fn measure_with_limits(kind: Kind, load: &Load) -> Result<Report, BenchError> {
    let limits = PartialLimits::begin(kind, load).await?;
    let mut report = measure(kind, load).await?;
    if let Some(limits) = limits {
        report.limits = limits.end(&report).await?;
    }
    Ok(report)
}

async fn measure(kind: Kind, load: &Load) -> Result<Report, BenchError> {
    if let Some(bound) = load.ramp {
        return ramp::run(kind, load, bound).await;
    }
    if !load.sweep.is_empty() {
        return sweep::run(kind, load).await;
    }
    let measured = match kind {
        _ if load.application.is_used() => application::run(kind, load).await,
        Kind::Produce => produce::run(load).await,
        Kind::Consume => consume::run(load).await,
        Kind::E2e => e2e::run(load).await,
        Kind::Mixed => mixed::run(load).await,
    };
    Ok(Report::new(kind, load, &measured?))
}

/// Prints the report, then writes the requested files, so that a write error cannot lose the
/// report. The exit code is a failure if the run had errors or missed its rate.
fn output_report(load: &Load, report: &Report) -> Result<ExitCode, BenchError> {
    let mut out = std::io::stdout().lock();
    if load.json {
        serde_json::to_writer_pretty(&mut out, report).map_err(std::io::Error::from)?;
        writeln!(out)?;
    } else {
        write!(out, "{report}")?;
    }
    out.flush()?;
    let mut written = true;
    if let (Some(path), Some(latency)) = (&load.hgrm, report.latency()) {
        written &= write_file(path, |file| hgrm::write(file, latency));
    }
    if let (Some(path), Some(intervals)) = (&load.hlog, &report.intervals) {
        written &= write_file(path, |file| intervals.write(file));
    }
    if let Some(path) = &load.html {
        let page = html::page(std::slice::from_ref(report));
        written &= write_file(path, |file| file.write_all(page.as_bytes()));
    }
    Ok(match written && report.is_successful() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

/// Writes a file and returns whether that succeeded. Prints the error otherwise.
fn write_file(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<File>) -> std::io::Result<()>,
) -> bool {
    let written = File::create(path).and_then(|file| {
        let mut file = BufWriter::new(file);
        write(&mut file)?;
        file.flush()
    });
    if let Err(error) = &written {
        eprintln!("millrace-bench: cannot write {}: {error}", path.display());
    }
    written.is_ok()
}

fn compare(options: &Compare) -> Result<ExitCode, BenchError> {
    if let Some(reports) = suite::read(options)? {
        return compare_suites(options, &reports);
    }
    let experiment = Experiment::new(options)?;
    let mut out = std::io::stdout().lock();
    match options.json {
        true => writeln!(out, "{:#}", serde_json::json!(experiment.comparisons))?,
        false => write!(out, "{}", experiment.text())?,
    }
    let written = options
        .html
        .as_ref()
        .is_none_or(|path| write_file(path, |file| file.write_all(experiment.page().as_bytes())));
    let has_passed = experiment
        .comparisons
        .iter()
        .all(|comparison| comparison.failures.is_empty());
    Ok(match written && has_passed {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn limits(options: &LimitsOptions) -> Result<ExitCode, BenchError> {
    let directory = options.dir.clone().unwrap_or_else(std::env::temp_dir);
    let measurement = Limits::measure(&directory, options.duration);
    let limits = runtime(None)?.block_on(unless_interrupted(measurement))?;
    let mut out = std::io::stdout().lock();
    if options.json {
        serde_json::to_writer_pretty(&mut out, &limits).map_err(std::io::Error::from)?;
        writeln!(out)?;
    } else {
        write!(out, "{limits}")?;
    }
    Ok(ExitCode::SUCCESS)
}

fn run_transactions(options: &TransactionsOptions) -> Result<ExitCode, BenchError> {
    options.check().map_err(BenchError::Options)?;
    let running = unless_interrupted(transactions::run(options));
    let report = runtime(options.load.client_threads)?.block_on(running)?;
    print(&report, &options.load)?;
    Ok(ExitCode::SUCCESS)
}

fn run_queue(options: &QueueLoad) -> Result<ExitCode, BenchError> {
    options.check().map_err(BenchError::Options)?;
    let running = unless_interrupted(queue::run(options));
    let report = runtime(options.load.client_threads)?.block_on(running)?;
    print(&report, &options.load)?;
    Ok(ExitCode::from(u8::from(report.duplicates > 0)))
}

fn print(report: &(impl serde::Serialize + std::fmt::Display), load: &Load) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    if load.json {
        serde_json::to_writer_pretty(&mut out, report)?;
        writeln!(out)
    } else {
        writeln!(out, "{report}  target: {}", load.target())
    }
}

fn serve(options: Sink) -> Result<ExitCode, BenchError> {
    runtime(None)?.block_on(async {
        let listener = tokio::net::TcpListener::bind(options.listen).await?;
        writeln!(std::io::stdout(), "ready kafka={}", listener.local_addr()?)?;
        let delays = Delays {
            per_batch: options.delay,
            stall: options.stall,
        };
        sink::serve(listener, delays).await?;
        Ok(ExitCode::SUCCESS)
    })
}
