//! Latency, traffic and consumer lag over the last hour.
//!
//! Time is divided into *steps* that start at multiples of [`STEP_MS`] on the wall clock, so the
//! steps of different shards and brokers can be added. Steps without activity are not stored.

use std::collections::{BTreeMap, VecDeque};
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::scale::Scale;
use crate::{Coverage, Stage};

/// The length of a step.
pub const STEP_MS: u64 = 30_000;

/// The number of steps retained: one hour.
pub const STEPS: usize = 120;

/// Two buckets per doubling are enough for a heat map.
type Buckets = Scale<1>;

const _: () = assert!(STEPS * size_of::<(u64, Slot)>() <= 258 << 10);

/// Bytes and records that were produced and consumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names describe the fields")]
pub struct Traffic {
    pub in_bytes: u64,
    pub in_records: u64,
    pub out_bytes: u64,
    pub out_records: u64,
}

/// The history that a shard records into. It grows to at most 258 KiB.
#[derive(Debug, Default)]
pub struct HistoryRecorder {
    open: Slot,
    /// The completed steps with their start times, oldest first.
    closed: VecDeque<(u64, Box<Slot>)>,
}

#[derive(Debug, PartialEq, Eq)]
struct Slot {
    traffic: Traffic,
    counts: [[u32; Buckets::LEN]; Stage::COUNT],
}

/// The last hour of one stage. The JSON form has the same fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryDocument {
    /// The time of the report, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// [`STEP_MS`].
    pub step_ms: u64,
    /// The name of the stage.
    pub stage: String,
    /// Latency bucket `i` reaches from `bounds_ns[i]` to `bounds_ns[i + 1]`.
    pub bounds_ns: Vec<u64>,
    /// The steps with activity, by start time.
    pub steps: BTreeMap<u64, Step>,
    /// The brokers that the report covers.
    pub brokers: Coverage,
}

/// The activity in one step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The totals of the step.
    pub traffic: Traffic,
    /// The number of samples in each latency bucket.
    pub counts: Vec<u64>,
}

/// The lag of consumer groups, by group and by the time of the sample.
pub type LagSamples = BTreeMap<String, BTreeMap<u64, Lag>>;

/// A group's lag in the partitions for which it has committed an offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// The records between the committed offsets and the high watermarks.
    pub records: u64,
    /// Whether some partitions are not included, so that `records` is a lower bound.
    pub partial: bool,
}

impl AddAssign for Traffic {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        self.in_bytes = self.in_bytes.wrapping_add(other.in_bytes);
        self.in_records = self.in_records.wrapping_add(other.in_records);
        self.out_bytes = self.out_bytes.wrapping_add(other.out_bytes);
        self.out_records = self.out_records.wrapping_add(other.out_records);
    }
}

impl Default for Slot {
    fn default() -> Self {
        Self {
            traffic: Traffic::default(),
            counts: [[0; Buckets::LEN]; Stage::COUNT],
        }
    }
}

impl HistoryRecorder {
    /// Records a latency in the current step.
    #[inline]
    pub fn record(&mut self, stage: Stage, nanos: u64) {
        let count = &mut self.open.counts[stage as usize][Buckets::bucket(nanos)];
        *count = count.saturating_add(1);
    }

    /// Counts traffic in the current step.
    #[inline]
    pub fn count(&mut self, traffic: Traffic) {
        self.open.traffic += traffic;
    }

    /// Completes the current step, which started at `start_ms`.
    pub fn close(&mut self, start_ms: u64) {
        if self.open == Slot::default() {
            return;
        }
        if self.closed.len() == STEPS {
            self.closed.pop_front();
        }
        let slot = Box::new(std::mem::take(&mut self.open));
        self.closed.push_back((start_ms, slot));
    }

    /// Returns the hour before `now_ms`, including the current step, which started at `open_ms`.
    #[must_use]
    pub fn document(&self, stage: Stage, open_ms: u64, now_ms: u64) -> HistoryDocument {
        let mut document = HistoryDocument::new(stage, now_ms);
        let closed = self.closed.iter().map(|(start, slot)| (*start, &**slot));
        let open = (self.open != Slot::default()).then_some((open_ms, &self.open));
        for (start, slot) in closed.chain(open) {
            if document.spans(start) {
                let counts = slot.counts[stage as usize].map(u64::from);
                document.add(start, slot.traffic, &counts);
            }
        }
        document
    }
}

impl HistoryDocument {
    /// Creates an empty history.
    #[must_use]
    pub fn new(stage: Stage, now_ms: u64) -> Self {
        Self {
            now_ms,
            step_ms: STEP_MS,
            stage: stage.name().to_owned(),
            bounds_ns: (0..=Buckets::LEN).map(Buckets::start).collect(),
            ..Self::default()
        }
    }

    /// Adds the history of another shard or broker.
    pub fn merge(&mut self, other: &Self) {
        for (start, step) in &other.steps {
            self.add(*start, step.traffic, &step.counts);
        }
        self.brokers.merge(&other.brokers);
    }

    /// Returns whether a time is less than an hour before the report.
    const fn spans(&self, at_ms: u64) -> bool {
        self.now_ms.saturating_sub(at_ms) < STEPS as u64 * STEP_MS
    }

    fn add(&mut self, start_ms: u64, traffic: Traffic, counts: &[u64]) {
        let step = self.steps.entry(start_ms).or_default();
        step.traffic += traffic;
        step.counts.resize(Buckets::LEN, 0);
        for (sum, count) in step.counts.iter_mut().zip(counts) {
            *sum = sum.saturating_add(*count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_hour_is_retained() {
        let mut history = HistoryRecorder::default();
        for step in 0..500 {
            history.record(Stage::Device, 80_000);
            history.close(step * STEP_MS);
        }
        assert_eq!(history.closed.len(), STEPS);
        let at = |step| {
            history
                .document(Stage::Device, 0, step * STEP_MS)
                .steps
                .len()
        };
        assert_eq!([at(499), at(559), at(700)], [120, 60, 0]);
    }

    #[test]
    fn steps_with_the_same_start_are_added() {
        let mut history = HistoryRecorder::default();
        history.record(Stage::Device, 80_000);
        history.record(Stage::Ack, 80_000);
        history.close(0);
        history.close(STEP_MS);
        history.count(Traffic {
            out_records: 3,
            ..Traffic::default()
        });
        let mut merged = history.document(Stage::Device, 2 * STEP_MS, 2 * STEP_MS);
        let json = serde_json::to_string(&merged).expect("the keys are numbers");
        merged.merge(&serde_json::from_str(&json).expect("the data was just written"));
        assert_eq!(merged.steps.len(), 2, "the idle step is absent");
        let bucket = merged.bounds_ns.partition_point(|bound| *bound <= 80_000) - 1;
        assert_eq!(merged.steps[&0].counts[bucket], 2);
        assert_eq!(merged.steps[&(2 * STEP_MS)].traffic.out_records, 6);
    }
}
