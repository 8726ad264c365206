//! The histograms and the history of either all topics of a shard or one watched topic.

use millrace_latency::history::HistoryRecorder;
use millrace_latency::{BreakdownRecorder, Latency, Stage, StageNanos};

/// Everything that is recorded about a set of batches.
#[derive(Debug)]
pub(super) struct Series {
    pub(super) stages: [Latency; Stage::COUNT],
    pub(super) breakdown: BreakdownRecorder,
    pub(super) history: HistoryRecorder,
}

impl Series {
    pub(super) fn new(histogram: fn() -> Latency) -> Self {
        Self {
            stages: std::array::from_fn(|_| histogram()),
            breakdown: BreakdownRecorder::default(),
            history: HistoryRecorder::default(),
        }
    }

    #[inline]
    pub(super) fn record(&mut self, stage: Stage, nanos: u64) {
        self.stages[stage as usize].record(nanos, 1);
        self.history.record(stage, nanos);
    }

    /// Records the total of an acknowledged write, and its breakdown.
    #[inline]
    pub(super) fn record_write(&mut self, stages: StageNanos) {
        let total = stages.into_iter().fold(0, u64::saturating_add);
        self.record(Stage::Total, total);
        self.breakdown.record(total, stages);
    }
}
