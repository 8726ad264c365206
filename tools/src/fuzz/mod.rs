//! Runs the crates' fuzz bodies with nearly valid inputs.
//!
//! A body is a function that must not panic on any input, and that asserts the properties of any
//! input it accepts. Runs are reproducible: the same target and seed produce the same inputs.
//! Coverage is not measured; `tools/guided-fuzz` runs some of the bodies with coverage guidance.

pub mod mutate;
mod targets;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use fastrand::Rng;

pub use targets::targets;

/// Number of runs between clock reads.
const RUNS_PER_CLOCK_READ: u64 = 256;

/// A fuzz body and inputs that it accepts.
#[derive(Clone, Debug)]
pub struct Target {
    /// `<crate>::<body>`, as on the command line.
    pub name: &'static str,
    /// The body.
    pub body: fn(&[u8]),
    /// Valid inputs to start from.
    pub corpus: Vec<Vec<u8>>,
}

/// The length of a fuzz run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Budget {
    /// A number of inputs.
    Runs(u64),
    /// A duration.
    Time(Duration),
}

/// An input that made a body panic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The target's name.
    pub target: &'static str,
    /// The input.
    pub input: Vec<u8>,
    /// The number of preceding runs.
    pub run: u64,
}

impl Target {
    /// Creates a target with these valid inputs.
    #[must_use]
    pub fn new(name: &'static str, body: fn(&[u8]), corpus: Vec<Vec<u8>>) -> Self {
        Self { name, body, corpus }
    }

    /// Runs the body until the budget is spent, and returns the number of runs.
    ///
    /// # Errors
    /// The first input that causes a panic.
    pub fn fuzz(&self, seed: u64, budget: Budget) -> Result<u64, Finding> {
        let mut rng = Rng::with_seed(seed);
        for (run, valid) in (0..).zip(&self.corpus) {
            self.run_one(valid, run)?;
        }
        let started_at = Instant::now();
        let mut run = 0;
        while !budget.is_spent(run, started_at) {
            self.run_one(&mutate::input(&mut rng, &self.corpus), run)?;
            run += 1;
        }
        Ok(run)
    }

    /// Runs the body with one input.
    ///
    /// # Errors
    /// The input, if it causes a panic.
    pub fn run_one(&self, input: &[u8], run: u64) -> Result<(), Finding> {
        catch_unwind(AssertUnwindSafe(|| (self.body)(input))).map_err(|_| Finding {
            target: self.name,
            input: input.to_vec(),
            run,
        })
    }
}

impl Budget {
    fn is_spent(self, runs: u64, started_at: Instant) -> bool {
        match self {
            Self::Runs(max) => runs >= max,
            Self::Time(limit) => {
                runs.is_multiple_of(RUNS_PER_CLOCK_READ) && started_at.elapsed() >= limit
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts inputs with the right four-byte magic, and panics on a length above 200.
    fn planted(input: &[u8]) {
        if let Some([b'M', b'R', b'Q', b'1', len, ..]) = input.get(..8) {
            assert!(*len <= 200, "a planted bug");
        }
    }

    #[test]
    fn a_planted_bug_behind_a_check_is_found_and_repeats() {
        let target = Target {
            name: "planted",
            body: planted,
            corpus: vec![b"MRQ1\x05\0\0\0hello".to_vec()],
        };
        let finding = target.fuzz(3, Budget::Runs(100_000)).unwrap_err();
        assert_eq!(target.fuzz(3, Budget::Runs(100_000)).unwrap_err(), finding);
        assert!(target.run_one(&finding.input, 0).is_err());
        assert!(finding.input[4] > 200);
    }

    #[test]
    fn every_target_survives_a_short_run() {
        for target in targets() {
            let runs = target.fuzz(1, Budget::Runs(2_000));
            assert_eq!(runs, Ok(2_000), "{}", target.name);
        }
    }
}
