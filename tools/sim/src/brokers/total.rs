//! Runs many histories and sums their results.

use std::fmt;
use std::sync::Mutex;

use super::history::{Load, Summary, run_history};
use crate::Failure;
use crate::runner::for_each_seed;

/// The combined results of many histories.
#[derive(Clone, Debug, Default)]
pub struct Total {
    /// The number of histories.
    pub histories: u64,
    /// The sum of their summaries.
    pub sum: Summary,
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary {
            time,
            acknowledged,
            read,
            commits,
            transactions,
            faults,
            ..
        } = &self.sum;
        write!(
            f,
            "{} histories, {:.1} simulated hours: {acknowledged} records acknowledged, {read} read, {commits} offsets and {transactions} transactions committed\nfaults: {faults}",
            self.histories,
            time.as_secs_f64() / 3600.0
        )
    }
}

impl Total {
    fn add(&mut self, other: &Summary) {
        self.histories += 1;
        self.sum.time += other.time;
        self.sum.acknowledged += other.acknowledged;
        self.sum.read += other.read;
        self.sum.commits += other.commits;
        self.sum.transactions += other.transactions;
        self.sum.faults.merge(&other.faults);
    }
}

/// Runs `histories` consecutive seeds from `first` on `jobs` threads, calling `done` after each.
/// Stops at the first failure.
///
/// # Errors
/// The failure with the lowest seed among those observed.
pub fn run_many(
    load: Load,
    first: u64,
    histories: u64,
    jobs: usize,
    done: impl Fn() + Sync,
) -> Result<Total, Box<Failure>> {
    const UNPOISONED: &str = "no thread panics with the lock held";
    let total = Mutex::new(Total::default());
    let run = |seed| {
        let summary = run_history(load, seed)?;
        total.lock().expect(UNPOISONED).add(&summary);
        Ok(())
    };
    for_each_seed(run, first, histories, jobs, done)?;
    Ok(total.into_inner().expect(UNPOISONED))
}
