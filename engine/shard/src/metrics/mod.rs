//! Per-shard counters, gauges and latencies, and their export.
//!
//! A [`ShardMetrics`] belongs to one shard and uses plain cells instead of atomics, so counting
//! costs one addition. For export it is copied into a [`ShardSnapshot`], which can be sent to
//! another thread. Taking a snapshot only copies memory; the reader does the histogram traversal.
//!
//! A [`Report`] combines the snapshots of all shards, the groups, and a [`BrokerReport`] of the
//! process, disk and cluster, which is computed at scrape time. It is rendered in the format that
//! the scraper accepts ([`Exposition`]).
//!
//! Latencies are recorded in HdrHistograms, which support any quantile and can be merged across
//! shards and runs without loss. `stages` stores them, also by recent window and by topic, and
//! `slow` stores the slowest individual batches.

pub mod attribution;
mod broker;
mod exposition;
mod groups;
mod io;
mod process;
mod prometheus;
mod series;
mod slow;
mod stages;
mod storage;
mod table;
mod thread;
mod topics;
mod transactions;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_latency::Counts;
pub use millrace_latency::attribution::Event;
pub use millrace_latency::history::Traffic;
use millrace_model::{ErrorCode, ShardId, TopicId};
use millrace_net::pauses::PauseTotals;
use millrace_storage::IoClass;

use attribution::Attribution;
pub use attribution::SourceRef;
pub use broker::{
    BrokerReport, BrokersInState, CertificateValidity, ClusterReport, FileSystemReport, MemberLag,
    MetadataReport,
};
pub use exposition::Exposition;
pub use groups::{GroupProgress, GroupsInState, GroupsReport, ShareLag};
pub use millrace_latency::{Latency, Stage};
pub use process::{ProcessReport, Usage};
pub use prometheus::Report;
pub use slow::SlowBatch;
use slow::SlowBatches;
pub use stages::{
    LatencySnapshot, MAX_WATCHED_TOPICS, MINUTE, StageRecorder, TooManyWatched, WATCH_TIME,
};
pub use table::{Counter, Gauge, Unit};
pub use thread::{SchedulerStats, ThreadTimes, process_time, thread_time};
use topics::TopicTotals;
pub use transactions::{BlockedPartition, TransactionsReport};

use crate::trace::{Reception, Trace};

/// Rounds a histogram to a precision of 1 %.
const COARSE_BITS: u32 = 7;

/// Upper bound on the number of distinct error codes counted. It covers all codes, and a request
/// cannot introduce new ones.
const MAX_REJECTION_CODES: usize = 128;

/// The metrics of one shard. Clones share the counts.
#[derive(Clone, Debug)]
pub struct ShardMetrics {
    inner: Rc<Inner>,
}

#[derive(Debug)]
struct Inner {
    shard: ShardId,
    counters: [Cell<u64>; Counter::COUNT],
    gauges: [Cell<u64>; Gauge::COUNT],
    rejections: RefCell<Vec<(ErrorCode, u64)>>,
    logins: RefCell<Vec<((&'static str, bool), u64)>>,
    denied_operations: RefCell<Vec<(&'static str, u64)>>,
    stages: StageRecorder,
    topics: TopicTotals,
    slow: SlowBatches,
    io_bytes: [Cell<u64>; IoClass::BACKGROUND.len()],
    attribution: Attribution,
}

impl ShardMetrics {
    /// Creates a shard's metrics with all values at zero.
    #[must_use]
    pub fn new(shard: ShardId) -> Self {
        let inner = Inner {
            shard,
            counters: std::array::from_fn(|_| Cell::new(0)),
            gauges: std::array::from_fn(|_| Cell::new(0)),
            rejections: RefCell::default(),
            logins: RefCell::default(),
            denied_operations: RefCell::default(),
            stages: StageRecorder::new(),
            topics: TopicTotals::default(),
            slow: SlowBatches::default(),
            io_bytes: Default::default(),
            attribution: Attribution::default(),
        };
        Self {
            inner: Rc::new(inner),
        }
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.inner.shard
    }

    /// Adds one to a counter.
    pub fn count(&self, counter: Counter) {
        self.add(counter, 1);
    }

    /// Adds to a counter.
    pub fn add(&self, counter: Counter, amount: u64) {
        let cell = &self.inner.counters[counter as usize];
        cell.set(cell.get().wrapping_add(amount));
    }

    /// Raises a counter to a total that is maintained elsewhere. The counter never decreases.
    pub fn raise_to(&self, counter: Counter, total: u64) {
        let cell = &self.inner.counters[counter as usize];
        cell.set(cell.get().max(total));
    }

    /// Records that a background operation of `len` bytes starts after it has waited for its turn.
    pub(crate) fn record_io(&self, class: IoClass, len: usize, wait: std::time::Duration) {
        self.inner.io_bytes[class as usize].update(|it| it + len as u64);
        let nanos = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX);
        self.inner.stages.record_io_wait(class.name(), nanos);
    }

    /// Sets a gauge.
    pub fn set(&self, gauge: Gauge, value: u64) {
        self.inner.gauges[gauge as usize].set(value);
    }

    /// Adds to a gauge.
    pub fn increase(&self, gauge: Gauge, amount: u64) {
        let cell = &self.inner.gauges[gauge as usize];
        cell.set(cell.get() + amount);
    }

    /// Subtracts from a gauge.
    ///
    /// # Panics
    /// If the gauge would become negative, which indicates an accounting bug.
    pub fn decrease(&self, gauge: Gauge, amount: u64) {
        let cell = &self.inner.gauges[gauge as usize];
        let remaining = cell.get().checked_sub(amount);
        cell.set(remaining.expect("a gauge is never decreased by more than it was increased"));
    }

    /// Counts a rejected append.
    pub fn count_rejected_append(&self, code: ErrorCode) {
        let mut rejections = self.inner.rejections.borrow_mut();
        match rejections.iter_mut().find(|(key, _)| *key == code) {
            Some((_, count)) => *count += 1,
            None => rejections.push((code, 1)),
        }
        debug_assert!(
            rejections.len() <= MAX_REJECTION_CODES,
            "a code is listed once"
        );
    }

    /// Records the source of `count` events.
    pub fn attribute(&self, event: Event, detail: &str, source: SourceRef<'_>, count: u64) {
        self.inner.attribution.add(event, detail, source, count);
    }

    /// Counts a Kafka connection that was refused.
    pub fn count_refused_connection(&self, address: IpAddr) {
        self.count(Counter::KafkaConnectionsRefused);
        let source = SourceRef::client(None, address);
        self.attribute(
            Event::Rejection,
            attribution::REFUSED_CONNECTIONS,
            source,
            1,
        );
    }

    /// Records the time from the first byte of a Kafka request until its response was queued.
    pub fn kafka_request(&self, api: &'static str, elapsed: Duration) {
        let nanos = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        self.inner.stages.record_request(api, nanos);
    }

    /// Counts a successful or failed login by mechanism.
    pub fn login(&self, mechanism: &'static str, is_success: bool) {
        increment(&self.inner.logins, (mechanism, is_success));
    }

    /// Counts a denied operation by resource type.
    pub fn denied_operation(&self, resource: &'static str) {
        increment(&self.inner.denied_operations, resource);
    }

    /// Records the time that a topic's batch spent in a stage, in nanoseconds.
    #[inline]
    pub fn record(&self, stage: Stage, topic: TopicId, nanos: u64) {
        self.inner.stages.record(stage, topic, nanos);
    }

    /// Records the stages of a batch up to its last byte.
    #[inline]
    pub fn record_reception(&self, topic: TopicId, reception: Reception) {
        self.inner.stages.update(topic, |series| {
            series.record(Stage::Socket, reception.socket_nanos);
            series.record(Stage::Receive, reception.receive_nanos);
        });
    }

    /// Records the `ack` stage of a batch and, if it was stored, the whole write.
    #[inline]
    pub fn record_ack(&self, topic: TopicId, trace: &Trace, ack_nanos: u64) {
        self.inner.stages.update(topic, |series| {
            series.record(Stage::Ack, ack_nanos);
            // A rejected batch has an empty trace.
            if trace.len > 0 {
                series.record_write(trace.with_ack(ack_nanos));
            }
        });
    }

    /// Adds a topic's traffic to the history.
    #[inline]
    pub(crate) fn record_traffic(&self, topic: TopicId, traffic: Traffic) {
        self.inner
            .stages
            .update(topic, |series| series.history.count(traffic));
    }

    /// Retains a batch that took `total` nanoseconds if it is among the slowest of the current
    /// minute.
    #[inline]
    pub fn offer_slow(&self, now: Instant, total: u64, batch: impl FnOnce() -> SlowBatch) {
        self.inner.slow.offer(now, total, batch);
    }

    /// Returns the latencies from first byte to acknowledgement since startup.
    pub fn ack_latencies(&self) -> Counts {
        self.counts(Stage::Total).rounded(COARSE_BITS)
    }

    /// Returns the slowest batches of the last minutes, slowest first.
    pub fn slow(&self, now: Instant) -> Vec<SlowBatch> {
        self.inner.slow.slowest(now)
    }

    /// Returns the latencies of a stage since startup.
    pub fn counts(&self, stage: Stage) -> Counts {
        self.inner.stages.counts(None, stage)
    }

    /// Returns the histograms, their snapshots and their history.
    pub fn latencies(&self) -> &StageRecorder {
        &self.inner.stages
    }

    /// Returns the number of rejected batches, logins, operations and connections, by reason.
    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        let connections = self.counter(Counter::ConnectionsRefused)
            + self.counter(Counter::KafkaConnectionsRefused);
        let mut errors =
            BTreeMap::from([(attribution::REFUSED_CONNECTIONS.to_owned(), connections)]);
        for (code, count) in self.inner.rejections.borrow().iter() {
            errors.insert(attribution::rejected_batches(*code), *count);
        }
        for ((mechanism, is_success), count) in self.inner.logins.borrow().iter() {
            if !is_success {
                errors.insert(attribution::failed_logins(mechanism), *count);
            }
        }
        for (resource, count) in self.inner.denied_operations.borrow().iter() {
            errors.insert(attribution::denied_operations(resource), *count);
        }
        errors
    }

    pub(crate) fn attribution(&self) -> &Attribution {
        &self.inner.attribution
    }

    pub(crate) fn topics(&self) -> &TopicTotals {
        &self.inner.topics
    }

    /// Returns the current value of a counter.
    #[must_use]
    pub fn counter(&self, counter: Counter) -> u64 {
        self.inner.counters[counter as usize].get()
    }

    /// Returns the current value of a gauge.
    #[must_use]
    pub fn gauge(&self, gauge: Gauge) -> u64 {
        self.inner.gauges[gauge as usize].get()
    }

    /// Returns a copy of all metrics that can be sent to another thread.
    #[must_use]
    pub fn snapshot(&self) -> ShardSnapshot {
        ShardSnapshot {
            shard: self.inner.shard,
            counters: std::array::from_fn(|at| self.inner.counters[at].get()),
            gauges: std::array::from_fn(|at| self.inner.gauges[at].get()),
            rejections: self.inner.rejections.borrow().clone(),
            kafka_requests: self.inner.stages.requests(),
            logins: self.inner.logins.borrow().clone(),
            denied_operations: self.inner.denied_operations.borrow().clone(),
            stages: self.inner.stages.all(),
            io_bytes: self.inner.io_bytes.each_ref().map(Cell::get),
            io_waits: self.inner.stages.io_waits(),
            topics: Vec::new(),
            pauses: PauseTotals::default(),
        }
    }
}

/// Increments the count for a key. The search is linear because there are few keys.
fn increment<T: PartialEq>(counts: &RefCell<Vec<(T, u64)>>, key: T) {
    let mut counts = counts.borrow_mut();
    match counts.iter_mut().find(|(existing, _)| *existing == key) {
        Some((_, count)) => *count += 1,
        None => counts.push((key, 1)),
    }
}

/// A snapshot of one shard's metrics.
#[derive(Clone, Debug)]
pub struct ShardSnapshot {
    shard: ShardId,
    counters: [u64; Counter::COUNT],
    gauges: [u64; Gauge::COUNT],
    rejections: Vec<(ErrorCode, u64)>,
    kafka_requests: Vec<(&'static str, Latency)>,
    logins: Vec<((&'static str, bool), u64)>,
    denied_operations: Vec<(&'static str, u64)>,
    stages: [Latency; Stage::COUNT],
    io_bytes: [u64; IoClass::BACKGROUND.len()],
    io_waits: Vec<(&'static str, Latency)>,
    /// The traffic by topic name. It is filled in by the shard, which knows the names.
    pub topics: Vec<(Arc<str>, Traffic)>,
    /// The pauses, which the shard also fills in.
    pub(crate) pauses: PauseTotals,
}

impl ShardSnapshot {
    /// Returns the shard's ID.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the value of a counter.
    #[must_use]
    pub fn counter(&self, counter: Counter) -> u64 {
        self.counters[counter as usize]
    }

    /// Returns the value of a gauge.
    #[must_use]
    pub fn gauge(&self, gauge: Gauge) -> u64 {
        self.gauges[gauge as usize]
    }

    /// Returns the rejected appends by error code, in order of first occurrence.
    #[must_use]
    pub fn rejections(&self) -> &[(ErrorCode, u64)] {
        &self.rejections
    }

    /// Returns the Kafka requests by API, in order of first occurrence.
    #[must_use]
    pub fn kafka_requests(&self) -> &[(&'static str, Latency)] {
        &self.kafka_requests
    }

    /// Returns the logins by mechanism and success.
    #[must_use]
    pub fn logins(&self) -> &[((&'static str, bool), u64)] {
        &self.logins
    }

    /// Returns the denied operations by resource type.
    #[must_use]
    pub fn denied_operations(&self) -> &[(&'static str, u64)] {
        &self.denied_operations
    }

    /// Returns the latencies of a stage.
    #[must_use]
    pub fn stage(&self, stage: Stage) -> &Latency {
        &self.stages[stage as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_send_and_contains_the_counts() {
        fn assert_send<T: Send>(value: T) -> T {
            value
        }
        let metrics = ShardMetrics::new(ShardId(3));
        metrics.count(Counter::BatchesIn);
        metrics.add(Counter::BytesIn, 100);
        metrics.increase(Gauge::Connections, 2);
        metrics.decrease(Gauge::Connections, 1);
        metrics.count_rejected_append(ErrorCode::CorruptMessage);
        metrics.count_rejected_append(ErrorCode::CorruptMessage);
        (0..4).for_each(|_| metrics.record(Stage::Device, TopicId([0; 16]), 83_000));
        let snapshot = assert_send(metrics.snapshot());
        metrics.count(Counter::BatchesIn);
        assert_eq!(snapshot.shard(), ShardId(3));
        assert_eq!(snapshot.counter(Counter::BatchesIn), 1);
        assert_eq!(snapshot.counter(Counter::BytesIn), 100);
        assert_eq!(snapshot.gauge(Gauge::Connections), 1);
        assert_eq!(snapshot.rejections(), &[(ErrorCode::CorruptMessage, 2)]);
        assert_eq!(snapshot.stage(Stage::Device).histogram.len(), 4);
        assert_eq!(snapshot.stage(Stage::Device).sum_nanos, 332_000);
    }

    #[test]
    #[should_panic(expected = "never decreased by more than it was increased")]
    fn a_negative_gauge_panics() {
        ShardMetrics::new(ShardId(0)).decrease(Gauge::Connections, 1);
    }
}
