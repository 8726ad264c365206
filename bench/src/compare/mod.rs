//! Compares runs: which figures differ, by how much, and whether that is more than noise.
//!
//! The unit of observation is a whole run. The latencies within a run are correlated, so they say
//! little about how the next run will differ.

mod alternate;
mod comparison;
mod differences;
mod ratio;
mod runs;
mod text;

pub use comparison::Comparison;
pub(crate) use runs::labelled_path;
pub(crate) use text::table;

use self::runs::Runs;
use crate::options::Compare;
use crate::report::Report;
use crate::{BenchError, html};

/// A baseline and its candidates.
pub struct Experiment {
    /// The comparison of each candidate with the baseline.
    pub comparisons: Vec<Comparison>,
    variants: Vec<Runs>,
}

impl Experiment {
    /// Reads the reports, or runs the load.
    ///
    /// # Errors
    /// A file is not a report, a run does not start, or a threshold lacks repetitions.
    pub fn new(options: &Compare) -> Result<Self, BenchError> {
        let variants = match options.load.is_empty() {
            true => runs::read(&options.reports)?,
            false => alternate::run(options)?,
        };
        if options.threshold.is_some()
            && (variants.len() < 2 || variants.iter().any(|runs| runs.reports.len() < 2))
        {
            let reason = "--threshold needs at least two files with two runs each: use --repeat";
            return Err(BenchError::Options(reason.to_owned()));
        }
        let comparisons = variants
            .iter()
            .skip(1)
            .map(|candidate| Comparison::new(&variants[0], candidate, options.threshold))
            .collect();
        Ok(Self {
            comparisons,
            variants,
        })
    }

    /// Returns the comparisons as text. Single runs are also listed side by side.
    #[must_use]
    pub fn text(&self) -> String {
        match self.comparisons.is_empty()
            || self.variants.iter().all(|runs| runs.reports.len() == 1)
        {
            true => format!(
                "{}\n{}",
                text::side_by_side(&self.median_runs()),
                self.summary()
            ),
            false => self.summary(),
        }
    }

    /// Returns a page with the comparisons, and charts of each variant's median run.
    #[must_use]
    pub fn page(&self) -> String {
        html::page_with(&self.median_runs(), &self.summary())
    }

    fn summary(&self) -> String {
        let texts: Vec<_> = self.comparisons.iter().map(ToString::to_string).collect();
        texts.join("\n")
    }

    fn median_runs(&self) -> Vec<Report> {
        self.variants.iter().map(Runs::median).collect()
    }
}
