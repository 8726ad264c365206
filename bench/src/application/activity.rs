//! The part of a report that only application clients have.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What the application clients did apart from sending and receiving records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Activity {
    /// The length of the measured schedule.
    pub window_seconds: f64,
    /// The counted events.
    pub events: Events,
    /// The backlog, if it was built up.
    pub backlog: Option<Backlog>,
    /// The workers. Empty if the clients ran in this process.
    pub workers: Vec<WorkerReport>,
}

/// Event counts, without the warm-up.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Events {
    /// Produce requests, over the Kafka protocol.
    pub requests: u64,
    /// Batches in those requests.
    pub batches: u64,
    /// Batches that were queued again, over the Kafka protocol.
    pub retries: u64,
    /// Committed transactions.
    pub transactions: u64,
    /// Offset commits, over the Kafka protocol.
    pub commits: u64,
    /// Assignments that members received in rebalances.
    pub assignments: u64,
    /// Records that a group received again.
    pub redelivered: u64,
}

impl Events {
    pub(super) fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.batches += other.batches;
        self.retries += other.retries;
        self.transactions += other.transactions;
        self.commits += other.commits;
        self.assignments += other.assignments;
        self.redelivered += other.redelivered;
    }
}

/// A backlog that consumers drained while the producers continued.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Backlog {
    /// The lag of all groups when the consumers resumed.
    pub records: u64,
    /// The value bytes of those records.
    pub bytes: u64,
    /// How long the consumers were paused.
    pub build_seconds: f64,
    /// How long they took to catch up, if they did.
    pub drain_seconds: Option<f64>,
}

/// One worker's share of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WorkerReport {
    /// The worker's address.
    pub address: String,
    /// Records acknowledged to its producers.
    pub produced: u64,
    /// Records that its consumers received.
    pub consumed: u64,
    /// The CPU time of its process during the measurement.
    pub cpu_seconds: Option<f64>,
    /// How far its wall clock was ahead at the start. Latencies do not depend on this offset.
    pub clock_offset_us: f64,
    /// The uncertainty of the clock synchronization: half of the shortest round trip.
    pub clock_error_us: f64,
    /// How much its monotonic clock gained during the run.
    pub clock_drift_us: f64,
    /// The reason why its figures are missing from the report.
    pub failure: Option<String>,
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let events = [
            (self.events.requests, "produce requests"),
            (self.events.batches, "batches"),
            (self.events.retries, "retries"),
            (self.events.transactions, "transactions"),
            (self.events.commits, "offset commits"),
            (self.events.assignments, "new assignments"),
            (self.events.redelivered, "redelivered records"),
        ];
        let events = events.iter().filter(|(count, _)| *count > 0);
        let events: Vec<_> = events
            .map(|(count, name)| format!("{count} {name}"))
            .collect();
        if !events.is_empty() {
            writeln!(f, "  {}", events.join(", "))?;
        }
        if let Some(backlog) = &self.backlog {
            write!(
                f,
                "  backlog: {:.1} MB built up in {:.1} s, ",
                backlog.bytes as f64 / 1e6,
                backlog.build_seconds
            )?;
            match backlog.drain_seconds {
                Some(seconds) => writeln!(f, "drained in {seconds:.1} s")?,
                None => writeln!(f, "NOT drained")?,
            }
        }
        for worker in self
            .workers
            .iter()
            .filter(|worker| worker.failure.is_none())
        {
            write!(
                f,
                "  worker {}: {} produced, {} consumed",
                worker.address, worker.produced, worker.consumed
            )?;
            if let Some(seconds) = worker.cpu_seconds {
                write!(f, ", {seconds:.2} CPU-s")?;
            }
            writeln!(
                f,
                "; clock offset {:+.0} us (± {:.0} us), drift {:+.0} us",
                worker.clock_offset_us, worker.clock_error_us, worker.clock_drift_us
            )?;
        }
        Ok(())
    }
}
