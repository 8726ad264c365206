//! The random choices of a simulation. Each concern has its own generator, so an extra draw for one
//! does not affect the others.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use fastrand::Rng;

/// Maximum calls of [`crate::is_over`] before it returns true.
const MAX_QUERIES: u32 = 150;

/// Minimum duration of a blocking job. The maximum is 2^[`DOUBLINGS`] times as long.
const MIN_JOB_DURATION: Duration = Duration::from_micros(10);
const DOUBLINGS: u32 = 11;

/// The random generators of a simulation, one per concern.
#[derive(Debug)]
pub(super) struct RandomStreams {
    order: RefCell<Rng>,
    clocks: RefCell<Rng>,
    jobs: RefCell<Rng>,
    values: RefCell<Rng>,
    queries: RefCell<Rng>,
    queries_left: Cell<u32>,
    network: RefCell<Rng>,
    delays: RefCell<Rng>,
}

impl RandomStreams {
    pub(super) fn new(seed: u64) -> Self {
        let mut seeds = Rng::with_seed(seed);
        let mut next = || RefCell::new(seeds.fork());
        Self {
            order: next(),
            clocks: next(),
            jobs: next(),
            values: next(),
            queries: next(),
            queries_left: Cell::new(0),
            network: next(),
            delays: next(),
        }
    }

    /// Returns the generator for the network.
    pub(super) fn for_network(&self) -> Rng {
        self.network.borrow_mut().fork()
    }

    /// Chooses the next of `count` ready tasks.
    pub(super) fn next_of(&self, count: usize) -> usize {
        self.order.borrow_mut().usize(..count)
    }

    pub(super) fn for_clock<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut self.clocks.borrow_mut())
    }

    /// Returns the duration of a blocking job, roughly log-uniformly distributed.
    pub(super) fn job_time(&self) -> Duration {
        let mut random = self.jobs.borrow_mut();
        let min_duration = MIN_JOB_DURATION * (1 << random.u32(..DOUBLINGS));
        min_duration.mul_f64(1.0 + random.f64())
    }

    /// Returns a random delay for a task, up to `max_delay`.
    pub(super) fn delay(&self, max_delay: Duration) -> Duration {
        max_delay.mul_f64(self.delays.borrow_mut().f64())
    }

    /// Returns a random number for the simulated program.
    pub(super) fn value(&self) -> u64 {
        self.values.borrow_mut().u64(..)
    }

    /// Returns whether the calling task should yield.
    pub(super) fn should_yield(&self) -> bool {
        if let Some(remaining) = self.queries_left.get().checked_sub(1) {
            self.queries_left.set(remaining);
            return false;
        }
        let remaining = self.queries.borrow_mut().u32(..MAX_QUERIES);
        self.queries_left.set(remaining);
        true
    }
}
