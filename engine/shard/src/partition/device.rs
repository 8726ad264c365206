//! Decides how long a shard spins for a write that has a waiter.
//!
//! The estimate comes from the shard's writes to one directory, so the shard sleeps instead if the
//! device is slow or the writes are large.

use std::cell::Cell;
use std::time::{Duration, Instant};

use millrace_model::Offset;
use millrace_net::{Spinner, WaitEstimate};

/// Estimates write latency and keeps the shard awake for writes that should finish soon.
#[derive(Debug)]
pub struct DeviceWatch {
    spinner: Spinner,
    wait_estimate: WaitEstimate,
    totals: Cell<(u64, Duration)>,
}

/// Measures the consecutive writes of one log.
pub(super) struct Writes<'a> {
    device: &'a DeviceWatch,
    /// The last observed written offset, and the time at which it was first seen.
    written: Cell<(Offset, Instant)>,
}

impl DeviceWatch {
    pub fn new(spinner: Spinner) -> Self {
        let wait_estimate = WaitEstimate::new(spinner.spin());
        Self {
            spinner,
            wait_estimate,
            totals: Cell::default(),
        }
    }

    /// Returns the number of completed writes and their total duration.
    pub(crate) fn totals(&self) -> (u64, Duration) {
        self.totals.get()
    }

    /// Starts measuring a log that has written up to `end`.
    pub(super) fn begin(&self, end: Offset) -> Writes<'_> {
        Writes {
            device: self,
            written: Cell::new((end, millrace_runtime::now())),
        }
    }
}

impl Writes<'_> {
    /// Records that the log has written up to `end`. Returns the duration of the write, if the
    /// offset has changed.
    pub(super) fn record_written(&self, end: Offset) -> Option<Duration> {
        let (before, since) = self.written.get();
        (before != end).then(|| {
            let now = millrace_runtime::now();
            self.device.wait_estimate.record_wait(now - since);
            let (count, time) = self.device.totals.get();
            self.device.totals.set((count + 1, time + (now - since)));
            self.written.set((end, now));
            now - since
        })
    }

    /// Keeps the shard awake, if worthwhile, for an awaited write of `len` bytes.
    pub(super) fn spin_for_write(&self, len: usize) {
        if Spinner::is_small_transfer(len)
            && let Some(time) = self.device.wait_estimate.next()
        {
            self.device.spinner.expect_within(time);
        }
    }
}
