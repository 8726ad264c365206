//! The measurements of a partition: its own totals, and its contribution to the shard's metrics.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_latency::attribution::DUPLICATES;
use millrace_model::{ErrorCode, Offset, TopicId};
use millrace_storage::Appended;

use super::nanos;
use crate::metrics::{Counter, Event, ShardMetrics, SourceRef, Stage, Traffic, attribution};
use crate::pages::{Run, records_in};
use crate::trace::Trace;

/// Records what happens to the batches of one partition.
pub(super) struct PartitionStats {
    topic: TopicId,
    metrics: ShardMetrics,
    produced: Cell<ProducedTotals>,
    consumed_bytes: Cell<u64>,
    /// The totals of the topic on this shard, from the partition's first traffic.
    topic_totals: OnceCell<Rc<Cell<Traffic>>>,
    /// The last observed readable end, and the time at which it was first seen.
    readable: Cell<(Offset, Instant)>,
}

/// The records and bytes produced to a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ProducedTotals {
    pub records: u64,
    pub bytes: u64,
}

impl PartitionStats {
    pub(super) fn new(topic: TopicId, metrics: ShardMetrics, readable_end: Offset) -> Self {
        Self {
            topic,
            metrics,
            produced: Cell::default(),
            consumed_bytes: Cell::default(),
            topic_totals: OnceCell::new(),
            readable: Cell::new((readable_end, millrace_runtime::now())),
        }
    }

    /// Records the time that a batch spent in a stage.
    pub(super) fn record_stage(&self, trace: &mut Trace, stage: Stage, time: Duration) {
        let nanos = nanos(time);
        trace.set(stage, nanos);
        self.metrics.record(stage, self.topic, nanos);
    }

    /// Counts an appended batch of `len` bytes.
    pub(super) fn count_appended(&self, appended: &Appended, len: u32) {
        let records = appended.next_offset.0 - appended.base_offset.0;
        if appended.duplicate {
            self.metrics.count(Counter::Duplicates);
            self.attribute_error(DUPLICATES);
        } else {
            self.metrics.count(Counter::BatchesIn);
            self.metrics.add(Counter::RecordsIn, records);
            self.metrics.add(Counter::BytesIn, u64::from(len));
            self.add_traffic(Traffic {
                in_bytes: u64::from(len),
                in_records: records,
                ..Traffic::default()
            });
            let before = self.produced.get();
            self.produced.set(ProducedTotals {
                records: before.records + records,
                bytes: before.bytes + u64::from(len),
            });
        }
    }

    /// Counts the data sent to a consumer.
    pub(super) fn count_consumed(&self, run: &Run, as_follower: bool) {
        let bytes = run.as_bytes();
        let (mut batches, mut records, mut len) = (0, 0, 0);
        for batch in run.batches() {
            batches += 1;
            len += batch.len() as u64;
            records += u64::from(records_in(&bytes[batch]));
        }
        self.metrics.add(Counter::BytesOut, len);
        self.consumed_bytes.set(self.consumed_bytes.get() + len);
        self.metrics.add(Counter::BatchesOut, batches);
        self.metrics.add(Counter::RecordsOut, records);
        if as_follower {
            self.metrics.add(Counter::FollowerRecordsOut, records);
        }
        self.add_traffic(Traffic {
            out_bytes: len,
            out_records: records,
            ..Traffic::default()
        });
    }

    #[inline]
    fn add_traffic(&self, traffic: Traffic) {
        let totals = self
            .topic_totals
            .get_or_init(|| self.metrics.topics().of(self.topic));
        let mut sum = totals.get();
        sum += traffic;
        totals.set(sum);
        self.metrics.record_traffic(self.topic, traffic);
    }

    /// Counts a rejected batch.
    pub(super) fn count_rejected(&self, code: ErrorCode) {
        self.metrics.count_rejected_append(code);
        self.attribute_error(&attribution::rejected_batches(code));
    }

    fn attribute_error(&self, reason: &str) {
        let source = SourceRef::topic(self.topic);
        self.metrics
            .attribute(Event::PartitionError, reason, source, 1);
    }

    pub(super) fn count(&self, counter: Counter) {
        self.metrics.count(counter);
    }

    /// Records `now` as the time of the change if the readable end has changed.
    pub(super) fn record_readable(&self, end: Offset, now: impl FnOnce() -> Instant) {
        if end != self.readable.get().0 {
            self.readable.set((end, now()));
        }
    }

    /// Returns the totals produced since the partition was opened.
    pub(super) fn produced(&self) -> ProducedTotals {
        self.produced.get()
    }

    pub(super) fn consumed_bytes(&self) -> u64 {
        self.consumed_bytes.get()
    }

    /// Returns the time at which the readable end last changed.
    pub(super) fn readable_since(&self) -> Instant {
        self.readable.get().1
    }
}
