//! A shard's latencies by stage: since startup, over recent windows, and for watched topics.
//!
//! Each stage has one histogram. [`StageRecorder::rotate_minute`] stores a snapshot of them every
//! minute while there is traffic, and a window is the difference from a snapshot. A snapshot
//! is packed, and takes a few hundred KiB at most.
//!
//! A topic is also recorded separately from the first query for it until [`WATCH_TIME`] after the
//! last. Topic histograms are coarser and limited in number.
//!
//! **Invariant:** recording reads no clock, and allocates only for the first sample of a Kafka API or
//! a class of I/O.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_latency::history::{HistoryDocument, STEP_MS};
use millrace_latency::{Breakdown, Counts, Latency, PackedLatency, Stage};
use millrace_model::TopicId;
use millrace_net::TimeSlice;

use super::series::Series;
use crate::notice::Notify;

/// Maximum number of watched topics. Each costs up to 535 KiB per shard and one comparison per
/// batch.
pub const MAX_WATCHED_TOPICS: usize = 8;

/// Time for which a topic stays watched after the last query.
pub const WATCH_TIME: Duration = Duration::from_secs(10 * 60);

/// Interval between snapshots.
pub const MINUTE: Duration = Duration::from_secs(60);

/// Number of snapshots retained: enough for the longest window, even if it starts just after a
/// snapshot.
const MAX_MINUTES: usize = 11;

/// A snapshot of a shard's cumulative latencies.
#[derive(Debug)]
pub struct LatencySnapshot {
    at: Instant,
    stages: [PackedLatency; Stage::COUNT],
    breakdown: Breakdown,
    requests: Vec<(&'static str, PackedLatency)>,
    io_waits: Vec<(&'static str, PackedLatency)>,
}

#[derive(Debug)]
struct WatchedTopic {
    topic: TopicId,
    since: Instant,
    until: Instant,
    series: Series,
}

/// The error for exceeding the maximum number of watched topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyWatched;

/// A shard's per-stage histograms, their snapshots and the watched topics.
#[derive(Debug)]
pub struct StageRecorder {
    all_topics: RefCell<Series>,
    watched: RefCell<Vec<WatchedTopic>>,
    /// The latencies of Kafka requests by API, in order of first occurrence.
    requests: RefCell<Vec<(&'static str, Latency)>>,
    /// The waits of background I/O by class, in the same order.
    io_waits: RefCell<Vec<(&'static str, Latency)>>,
    minutes: RefCell<VecDeque<Rc<LatencySnapshot>>>,
    /// Activity since the last snapshot.
    in_minute: Activity,
    /// Activity since the last history step.
    in_step: Activity,
    /// Activity since the last tick of the pause timer.
    in_tick: Activity,
    /// The start of the current history step, or `None` while the shard is idle.
    step_ms: Cell<Option<u64>>,
}

/// Whether something has been recorded. A periodic task waits for this before it sets its timer.
#[derive(Debug, Default)]
struct Activity {
    is_active: Cell<bool>,
    became_active: Notify,
}

impl Activity {
    #[inline]
    fn record(&self) {
        if !self.is_active.replace(true) {
            self.became_active.notify();
        }
    }

    async fn wait(&self) {
        loop {
            let became_active = self.became_active.notified();
            if self.is_active.get() {
                return;
            }
            became_active.await;
        }
    }
}

impl StageRecorder {
    pub(super) fn new() -> Self {
        Self {
            all_topics: RefCell::new(Series::new(Latency::fine)),
            watched: RefCell::default(),
            requests: RefCell::default(),
            io_waits: RefCell::default(),
            minutes: RefCell::default(),
            in_minute: Activity::default(),
            in_step: Activity::default(),
            in_tick: Activity::default(),
            step_ms: Cell::new(None),
        }
    }

    #[inline]
    pub(super) fn record(&self, stage: Stage, topic: TopicId, nanos: u64) {
        self.update(topic, |series| series.record(stage, nanos));
    }

    /// Applies `change` to the shard's series, and to the topic's if it is watched.
    #[inline]
    pub(super) fn update(&self, topic: TopicId, change: impl Fn(&mut Series)) {
        change(&mut self.all_topics.borrow_mut());
        self.in_minute.record();
        self.in_step.record();
        self.in_tick.record();
        for watched in self.watched.borrow_mut().iter_mut() {
            if watched.topic == topic {
                change(&mut watched.series);
            }
        }
    }

    pub(super) fn record_request(&self, api: &'static str, nanos: u64) {
        record_named(&mut self.requests.borrow_mut(), api, nanos);
        self.in_minute.record();
    }

    pub(super) fn record_io_wait(&self, class: &'static str, nanos: u64) {
        record_named(&mut self.io_waits.borrow_mut(), class, nanos);
        self.in_minute.record();
    }

    /// Returns the waits of background I/O since startup, by class.
    pub fn io_waits(&self) -> Vec<(&'static str, Latency)> {
        self.io_waits.borrow().clone()
    }

    pub(super) fn all(&self) -> [Latency; Stage::COUNT] {
        self.all_topics.borrow().stages.clone()
    }

    /// Returns the latencies of Kafka requests since startup, by API.
    pub fn requests(&self) -> Vec<(&'static str, Latency)> {
        self.requests.borrow().clone()
    }

    /// Returns the latencies of a stage, for the shard or for a watched topic.
    pub fn counts(&self, topic: Option<TopicId>, stage: Stage) -> Counts {
        self.read(topic, |series| Counts::from(&series.stages[stage as usize]))
    }

    /// Returns the breakdown of writes, for the shard or for a watched topic.
    pub fn breakdown(&self, topic: Option<TopicId>) -> Breakdown {
        self.read(topic, |series| Breakdown::from(&series.breakdown))
    }

    /// Returns the last hour of a stage, for the shard or for a watched topic.
    pub fn history(&self, topic: Option<TopicId>, stage: Stage, now_ms: u64) -> HistoryDocument {
        let open_ms = self.step_ms.get().unwrap_or(now_ms - now_ms % STEP_MS);
        self.read(topic, |series| {
            series.history.document(stage, open_ms, now_ms)
        })
    }

    /// Returns the snapshot at which a window starts and its age, or `None` if the window reaches
    /// back to startup.
    pub fn base(&self, window: Duration, now: Instant) -> Option<(Rc<LatencySnapshot>, Duration)> {
        let minutes = self.minutes.borrow();
        let age = |minute: &LatencySnapshot| now.saturating_duration_since(minute.at);
        let mut newest_first = minutes.iter().rev();
        let base = newest_first.find(|minute| age(minute) >= window)?;
        // No snapshots are taken while the shard is idle, and idle time does not count.
        let seconds = age(base).min(window + MINUTE);
        Some((Rc::clone(base), seconds))
    }

    /// Waits until there are new values to snapshot.
    pub(crate) async fn wait_for_new_values(&self) {
        self.in_minute.wait().await;
    }

    /// Waits until [`StageRecorder::take_traffic`] would return true.
    pub(crate) async fn wait_for_traffic(&self) {
        self.in_tick.wait().await;
    }

    /// Returns whether a batch was produced or consumed since the last call.
    pub(crate) fn take_traffic(&self) -> bool {
        self.in_tick.is_active.take()
    }

    /// Stores a snapshot, and drops expired topic watches. May yield after each histogram.
    pub(crate) async fn rotate_minute(&self, now: Instant) {
        self.in_minute.is_active.set(false);
        let mut time_slice = TimeSlice::default();
        let (mut requests, mut io_waits) = (Vec::new(), Vec::new());
        for (packed, rows) in [
            (&mut requests, self.requests()),
            (&mut io_waits, self.io_waits()),
        ] {
            for (name, latency) in rows {
                packed.push((name, PackedLatency::from(&latency)));
                time_slice.proceed().await;
            }
        }
        let mut stages: [PackedLatency; Stage::COUNT] = Default::default();
        for (at, copy) in stages.iter_mut().enumerate() {
            time_slice.proceed().await;
            *copy = self.packed(at);
        }
        let breakdown = self.breakdown(None);
        self.store_snapshot(LatencySnapshot {
            at: now,
            stages,
            breakdown,
            requests,
            io_waits,
        });
    }

    fn packed(&self, stage: usize) -> PackedLatency {
        PackedLatency::from(&self.all_topics.borrow().stages[stage])
    }

    fn store_snapshot(&self, minute: LatencySnapshot) {
        self.remove_expired_watches(minute.at);
        let mut minutes = self.minutes.borrow_mut();
        if minutes.len() == MAX_MINUTES {
            minutes.pop_front();
        }
        minutes.push_back(Rc::new(minute));
    }

    /// Waits for activity, and returns the end of the history step in which it occurred.
    pub(crate) async fn open_step(&self, clock_ms: impl Fn() -> u64) -> u64 {
        self.in_step.wait().await;
        let start_ms = clock_ms() / STEP_MS * STEP_MS;
        self.step_ms.set(Some(start_ms));
        start_ms + STEP_MS
    }

    /// Completes the current history step.
    pub(crate) fn close_step(&self) {
        let start_ms = self.step_ms.take().expect("the step was opened");
        self.in_step.is_active.set(false);
        self.all_topics.borrow_mut().history.close(start_ms);
        for watched in self.watched.borrow_mut().iter_mut() {
            watched.series.history.close(start_ms);
        }
    }

    /// Starts or extends the recording of a topic. Returns how long it has been recorded so far.
    pub fn watch(&self, topic: TopicId, now: Instant) -> Result<Duration, TooManyWatched> {
        self.remove_expired_watches(now);
        let mut watched = self.watched.borrow_mut();
        let until = now + WATCH_TIME;
        if let Some(entry) = watched.iter_mut().find(|entry| entry.topic == topic) {
            entry.until = until;
            return Ok(now.saturating_duration_since(entry.since));
        }
        if watched.len() == MAX_WATCHED_TOPICS {
            return Err(TooManyWatched);
        }
        watched.push(WatchedTopic {
            topic,
            since: now,
            until,
            series: Series::new(Latency::coarse),
        });
        Ok(Duration::ZERO)
    }

    /// Reads the shard's series or a topic's. The result is empty for a topic that is not watched.
    fn read<T: Default>(&self, topic: Option<TopicId>, read: impl FnOnce(&Series) -> T) -> T {
        let Some(topic) = topic else {
            return read(&self.all_topics.borrow());
        };
        let watched = self.watched.borrow();
        let entry = watched.iter().find(|entry| entry.topic == topic);
        entry.map_or_else(T::default, |entry| read(&entry.series))
    }

    fn remove_expired_watches(&self, now: Instant) {
        self.watched.borrow_mut().retain(|entry| entry.until > now);
    }
}

fn record_named(rows: &mut Vec<(&'static str, Latency)>, name: &'static str, nanos: u64) {
    let existing = rows.iter().position(|(existing, _)| *existing == name);
    let at = existing.unwrap_or_else(|| {
        rows.push((name, Latency::coarse()));
        rows.len() - 1
    });
    rows[at].1.record(nanos, 1);
}

impl LatencySnapshot {
    /// Returns the cumulative waits of a class of I/O at the time of the snapshot.
    pub fn io_wait(&self, class: &str) -> Counts {
        let entry = self.io_waits.iter().find(|(entry, _)| *entry == class);
        entry.map_or_else(Counts::default, |(_, packed)| packed.into())
    }

    /// Returns the cumulative breakdown of writes at the time of the snapshot.
    pub fn breakdown(&self) -> &Breakdown {
        &self.breakdown
    }

    /// Returns a Kafka API's cumulative latencies at the time of the snapshot.
    pub fn request(&self, api: &str) -> Counts {
        let entry = self.requests.iter().find(|(entry, _)| *entry == api);
        entry.map_or_else(Counts::default, |(_, packed)| packed.into())
    }

    /// Returns a stage's cumulative latencies at the time of the snapshot.
    pub fn stage(&self, stage: Stage) -> Counts {
        Counts::from(&self.stages[stage as usize])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};

    const TOPIC: TopicId = TopicId([7; 16]);

    fn snapshot(recorder: &StageRecorder, now: Instant) {
        recorder.in_minute.is_active.set(false);
        recorder.store_snapshot(LatencySnapshot {
            at: now,
            stages: std::array::from_fn(|at| recorder.packed(at)),
            breakdown: recorder.breakdown(None),
            requests: Vec::new(),
            io_waits: Vec::new(),
        });
    }

    #[test]
    fn a_history_step_opens_only_after_activity() {
        let recorder = StageRecorder::new();
        let open = || block_on(poll_once(recorder.open_step(|| STEP_MS + 7)));
        assert_eq!(open(), None);
        recorder.record(Stage::Ack, TOPIC, 1_000);
        assert_eq!(open(), Some(2 * STEP_MS));
        recorder.close_step();
        assert_eq!(open(), None);
        let steps = recorder.history(None, Stage::Ack, 9 * STEP_MS).steps;
        assert_eq!(Vec::from_iter(steps.into_keys()), [STEP_MS]);
    }

    #[test]
    fn a_window_contains_only_samples_after_its_start() {
        let recorder = StageRecorder::new();
        let start = Instant::now();
        for minute in 0..20 {
            recorder.record(Stage::Device, TOPIC, 1_000 << minute);
            snapshot(&recorder, start + minute * MINUTE);
        }
        let now = start + 19 * MINUTE + MINUTE / 2;
        let within = |window| {
            let (base, length) = recorder.base(window, now).expect("there are copies");
            let counts = recorder
                .counts(None, Stage::Device)
                .since(&base.stage(Stage::Device));
            (counts.count(), length)
        };
        assert_eq!(within(MINUTE), (1, MINUTE + MINUTE / 2));
        assert_eq!(within(5 * MINUTE), (5, 5 * MINUTE + MINUTE / 2));
        assert_eq!(within(10 * MINUTE), (10, 10 * MINUTE + MINUTE / 2));
        let later = now + 60 * MINUTE;
        let (base, length) = recorder
            .base(MINUTE, later)
            .expect("the last copy is retained");
        assert_eq!(length, 2 * MINUTE, "idle time is excluded");
        let counts = recorder.counts(None, Stage::Device);
        assert!(counts.since(&base.stage(Stage::Device)).is_empty());
    }

    #[test]
    fn a_snapshot_is_due_only_after_something_was_recorded() {
        let recorder = StageRecorder::new();
        assert!(block_on(poll_once(recorder.wait_for_new_values())).is_none());
        recorder.record(Stage::Ack, TOPIC, 1_000);
        assert!(block_on(poll_once(recorder.wait_for_new_values())).is_some());
        snapshot(&recorder, Instant::now());
        assert!(block_on(poll_once(recorder.wait_for_new_values())).is_none());
    }

    #[test]
    fn watched_topics_are_limited_and_expire() {
        let recorder = StageRecorder::new();
        let start = Instant::now();
        recorder.record(Stage::Ack, TOPIC, 5_000);
        assert_eq!(recorder.watch(TOPIC, start), Ok(Duration::ZERO));
        recorder.record(Stage::Ack, TOPIC, 5_000);
        recorder.record(Stage::Ack, TopicId([9; 16]), 5_000);
        assert_eq!(recorder.counts(Some(TOPIC), Stage::Ack).count(), 1);
        let fill = u8::try_from(MAX_WATCHED_TOPICS).expect("few");
        for other in 1..fill {
            assert!(recorder.watch(TopicId([100 + other; 16]), start).is_ok());
        }
        let one_more = TopicId([1; 16]);
        assert_eq!(recorder.watch(one_more, start), Err(TooManyWatched));
        let later = start + WATCH_TIME / 2;
        assert_eq!(recorder.watch(TOPIC, later), Ok(WATCH_TIME / 2));
        assert!(recorder.watch(one_more, start + WATCH_TIME).is_ok());
        assert_eq!(recorder.counts(Some(TOPIC), Stage::Ack).count(), 1);
        snapshot(&recorder, later + WATCH_TIME);
        assert!(recorder.counts(Some(TOPIC), Stage::Ack).is_empty());
    }
}
