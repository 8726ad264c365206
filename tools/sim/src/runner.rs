//! Runs histories, singly or in parallel, and catches violations and panics.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::trace::{Trace, Violation};
use super::{compaction, history, prefix, short_incarnations};

/// The result of a completed history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// A hash of the trace, which is the same for every run of a seed.
    pub hash: u64,
    /// The trace: all lines if requested, otherwise the last ones.
    pub lines: Vec<String>,
}

/// A history that ended in a violation.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed that reproduces it.
    pub seed: u64,
    /// A description of the violation.
    pub violation: String,
    /// The trace lines that led to it.
    pub lines: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.lines {
            writeln!(f, "  {line}")?;
        }
        write!(f, "seed {}: {}", self.seed, self.violation)
    }
}

/// One in this many histories uses a compacted log.
const COMPACTED_ONE_IN: u64 = 4;

/// One in this many histories with journals has short incarnations.
const SHORT_INCARNATIONS_ONE_IN: u64 = 4;

/// Runs the history of `seed`. `keep_all` keeps its whole trace.
///
/// # Errors
/// [`Failure`] with the first violation, or with the message of a panic.
pub fn run_history(seed: u64, keep_all: bool) -> Result<Report, Box<Failure>> {
    match seed % COMPACTED_ONE_IN {
        0 => run_with_report(seed, keep_all, compaction::run),
        _ => run_with_report(seed, keep_all, history::run),
    }
}

/// Like [`run_history`], with logs that share a journal.
///
/// # Errors
/// Same as [`run_history`].
pub fn run_journaled_history(seed: u64, keep_all: bool) -> Result<Report, Box<Failure>> {
    match seed % SHORT_INCARNATIONS_ONE_IN {
        0 => run_with_report(seed, keep_all, short_incarnations::run),
        _ => run_with_report(seed, keep_all, history::run_journaled),
    }
}

/// Runs a workload without faults, then opens and checks the disk after each prefix of its writes.
/// Returns the number of prefixes.
///
/// # Errors
/// Same as [`run_history`].
pub fn run_every_prefix(seed: u64) -> Result<usize, Box<Failure>> {
    catch_failure(seed, &Rc::new(Trace::new(false)), prefix::run)
}

/// Like `run_every_prefix`, for a log that uses a journal.
///
/// # Errors
/// Same as [`run_history`].
pub fn run_every_journaled_prefix(seed: u64) -> Result<usize, Box<Failure>> {
    catch_failure(seed, &Rc::new(Trace::new(false)), prefix::run_journaled)
}

fn run_with_report(
    seed: u64,
    keep_all: bool,
    run: fn(u64, Rc<Trace>) -> Result<(), Violation>,
) -> Result<Report, Box<Failure>> {
    let trace = Rc::new(Trace::new(keep_all));
    catch_failure(seed, &trace, run)?;
    Ok(Report {
        hash: trace.hash(),
        lines: trace.lines(),
    })
}

/// Runs a history of any simulator, and turns a violation or a panic into a [`Failure`].
pub(super) fn catch_failure<T>(
    seed: u64,
    trace: &Rc<Trace>,
    run: impl FnOnce(u64, Rc<Trace>) -> Result<T, Violation>,
) -> Result<T, Box<Failure>> {
    let result = catch_unwind(AssertUnwindSafe(|| run(seed, Rc::clone(trace))));
    let violation = match result {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(violation)) => violation.0,
        Err(panic) => format!("panic: {}", message(panic.as_ref())),
    };
    Err(Box::new(Failure {
        seed,
        violation,
        lines: trace.lines(),
    }))
}

/// A function that runs one history.
pub type RunHistory = fn(u64, bool) -> Result<Report, Box<Failure>>;

/// Runs `histories` consecutive seeds from `first` on `jobs` threads, calling `done` after each.
/// Stops at the first failure.
///
/// # Errors
/// The failure with the lowest seed among those observed.
pub fn run_many(
    run: RunHistory,
    first: u64,
    histories: u64,
    jobs: usize,
    done: impl Fn() + Sync,
) -> Result<(), Box<Failure>> {
    for_each_seed(
        |seed| run(seed, false).map(drop),
        first,
        histories,
        jobs,
        done,
    )
}

/// Runs a range of seeds in parallel, for any simulator; see [`run_many`].
pub(super) fn for_each_seed(
    run: impl Fn(u64) -> Result<(), Box<Failure>> + Sync,
    first: u64,
    histories: u64,
    jobs: usize,
    done: impl Fn() + Sync,
) -> Result<(), Box<Failure>> {
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let failed: Mutex<Option<Box<Failure>>> = Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    if index >= histories {
                        return;
                    }
                    if let Err(failure) = run(first.wrapping_add(index)) {
                        stop.store(true, Ordering::Relaxed);
                        keep_lowest(&failed, failure);
                    }
                    done();
                }
            });
        }
    });
    let failed = failed
        .into_inner()
        .expect("no thread panics with the lock held");
    failed.map_or(Ok(()), Err)
}

fn keep_lowest(failed: &Mutex<Option<Box<Failure>>>, failure: Box<Failure>) {
    let mut failed = failed.lock().expect("no thread panics with the lock held");
    if failed
        .as_ref()
        .is_none_or(|other| failure.seed < other.seed)
    {
        *failed = Some(failure);
    }
}

fn message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}
