//! The search of a ramp, and its result. No I/O.
//!
//! The rate doubles while the bound is met. The search then bisects between the highest passing and
//! the lowest failing rate until they are close.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

/// The search stops when the failing rate is within this factor of the passing rate. Smaller
/// differences are run-to-run noise.
const CONVERGENCE_FACTOR: f64 = 1.05;

/// Attempts before a rate counts as too high, so that one hiccup of the machine does not decide.
const MAX_ATTEMPTS: u32 = 2;

/// Maximum number of steps, including failed attempts. Twenty doublings cover a factor of a
/// million.
const MAX_STEPS: usize = 48;

/// A search for the highest passing rate.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    rate: u32,
    lowest: u32,
    attempts: u32,
    steps: usize,
    highest_passed: Option<u32>,
    lowest_failed: Option<u32>,
}

impl Search {
    /// Creates a search that starts at `first`.
    #[must_use]
    pub fn new(first: NonZeroU32) -> Self {
        Self {
            rate: first.get(),
            lowest: 1,
            attempts: 0,
            steps: 0,
            highest_passed: None,
            lowest_failed: None,
        }
    }

    /// Makes the search give up below `lowest`.
    #[must_use]
    pub fn down_to(self, lowest: u32) -> Self {
        Self { lowest, ..self }
    }

    /// Returns the next rate to try, or `None` when the search is over.
    #[must_use]
    pub fn next(&self) -> Option<NonZeroU32> {
        let has_converged =
            self.highest_passed
                .zip(self.lowest_failed)
                .is_some_and(|(passed, failed)| {
                    f64::from(failed) <= f64::from(passed) * CONVERGENCE_FACTOR
                        || failed - passed <= 1
                });
        let is_done = has_converged || self.steps >= MAX_STEPS || self.rate < self.lowest;
        NonZeroU32::new(self.rate).filter(|_| !is_done)
    }

    /// Returns the highest rate that passed.
    #[must_use]
    pub fn highest(&self) -> Option<u32> {
        self.highest_passed
    }

    /// Records the outcome for the rate from [`Self::next`].
    pub fn record_outcome(&mut self, passed: bool) {
        self.steps += 1;
        self.attempts += 1;
        if !passed && self.attempts < MAX_ATTEMPTS {
            return;
        }
        self.attempts = 0;
        match passed {
            true => self.highest_passed = Some(self.rate),
            false => self.lowest_failed = Some(self.rate),
        }
        self.rate = match (self.highest_passed, self.lowest_failed) {
            (Some(passed), None) if passed == u32::MAX => 0,
            (Some(passed), None) => passed.saturating_mul(2),
            (None, Some(failed)) => failed / 2,
            (Some(passed), Some(failed)) => {
                let midpoint = (f64::from(passed) * f64::from(failed)).sqrt();
                // The two rates differ by more than one here.
                (midpoint.round() as u32).clamp(passed, failed)
            }
            (None, None) => self.rate,
        };
    }
}

/// One rate that was tried.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// Requested records per second.
    pub rate: u32,
    /// Achieved records per second.
    pub records_per_second: f64,
    /// The latency at the quantile of the bound, in microseconds.
    pub latency_us: f64,
    /// Whether the step met the bound and the rate without errors.
    pub kept: bool,
}

/// The result of a ramp.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ramp {
    /// The requested bound.
    pub bound: String,
    /// The steps, in the order in which they ran.
    pub steps: Vec<Step>,
    /// The highest rate that met the bound.
    pub highest: Option<u32>,
    /// In a replay, that rate divided by the captured rate.
    #[serde(default)]
    pub headroom: Option<f64>,
    /// What limited the rates above it, such as `the disk of broker 2`.
    #[serde(default)]
    pub limit: Option<String>,
    /// The result in one sentence.
    #[serde(default)]
    pub conclusion: Option<String>,
}

impl Step {
    /// Formats the step as one line. `quantile` labels its latency.
    #[must_use]
    pub fn line(&self, quantile: &str) -> String {
        let verdict = if self.kept { "kept" } else { "NOT kept" };
        format!(
            "  {:>9} records/s: {:.0} reached, {quantile} {:.0} us, {verdict}",
            self.rate, self.records_per_second, self.latency_us
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a search against `passes` and returns it with the rates that it tried.
    fn run_search(first: u32, passes: impl Fn(u32, usize) -> bool) -> (Search, Vec<u32>) {
        let mut search = Search::new(NonZeroU32::new(first).unwrap());
        let mut rates = Vec::new();
        while let Some(rate) = search.next() {
            search.record_outcome(passes(rate.get(), rates.len()));
            rates.push(rate.get());
        }
        (search, rates)
    }

    #[test]
    fn the_highest_rate_is_found_from_below_and_from_above() {
        for first in [1, 1_000, 90_000, 100_000, 5_000_000] {
            for max in [7, 1_234, 99_999, 3_000_000] {
                let (search, rates) = run_search(first, |rate, _| rate <= max);
                let highest = search.highest().expect("some rate passes");
                assert!(
                    highest <= max
                        && f64::from(highest) * CONVERGENCE_FACTOR + 1.0 >= f64::from(max)
                );
                assert!(rates.len() < MAX_STEPS, "{first} to {max}: {rates:?}");
            }
        }
    }

    #[test]
    fn a_single_outlier_does_not_change_the_result() {
        let (steady, _) = run_search(1_000, |rate, _| rate <= 50_000);
        let (hiccups, _) = run_search(1_000, |rate, step| rate <= 50_000 && step != 2);
        assert_eq!(steady.highest(), hiccups.highest());
    }

    #[test]
    fn the_search_terminates_if_all_rates_pass_or_fail() {
        let (all_failing, _) = run_search(1_000, |_, _| false);
        assert_eq!(all_failing.highest(), None);
        let (all_passing, _) = run_search(1_000, |_, _| true);
        assert_eq!(all_passing.highest(), Some(u32::MAX));
    }
}
