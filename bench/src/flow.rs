//! The producer's state machine: decides when each batch is sent and accounts for its
//! acknowledgement. It does no I/O and takes the time as an argument, so the same code runs against
//! a broker and, in tests, against a synthetic server in virtual time.
//!
//! Latency is measured from the scheduled time of the records, regardless of what delayed them: the
//! in-flight limit, the transport or the broker. An unacknowledged batch counts as lost. If the run
//! ends first, the time it has waited is also recorded as its latency.
//!
//! **Invariant:** every offered batch is acknowledged, lost or still pending.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use millrace_model::ErrorCode;

use crate::measure::ClientResults;
use crate::pace::ScheduledBatch;
use crate::window::Window;

/// The state of one producer, with one lane per partition. Batches are assigned to lanes
/// round-robin, and acknowledgements arrive in order within a lane.
#[derive(Debug)]
pub struct Flow {
    window: Window,
    /// Maximum number of batches in flight, across all lanes.
    limit: usize,
    backlog: VecDeque<ScheduledBatch>,
    lanes: Vec<VecDeque<ScheduledBatch>>,
    in_flight: usize,
    /// Number of batches offered, which is also the number of the next batch.
    offered: u64,
    results: ClientResults,
}

impl Flow {
    /// Creates a producer for `lanes` partitions.
    #[must_use]
    pub fn new(window: Window, limit: usize, lanes: usize) -> Self {
        Self {
            window,
            limit,
            backlog: VecDeque::new(),
            lanes: vec![VecDeque::new(); lanes],
            in_flight: 0,
            offered: 0,
            results: ClientResults::default(),
        }
    }

    /// Queues a batch to be sent once the in-flight limit allows it.
    pub fn offer(&mut self, batch: ScheduledBatch) {
        self.offered = batch.number + 1;
        self.backlog.push_back(batch);
    }

    /// Returns the number of the next batch to be offered.
    #[must_use]
    pub fn offered(&self) -> u64 {
        self.offered
    }

    /// Returns whether the in-flight limit allows another batch.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.in_flight < self.limit
    }

    /// Returns the number of unacknowledged batches on a lane.
    #[must_use]
    pub fn in_flight_on(&self, lane: usize) -> usize {
        self.lanes.get(lane).map_or(0, VecDeque::len)
    }

    /// Returns the scheduled time of the oldest batch in flight on a lane.
    pub(crate) fn oldest_due(&self, lane: usize) -> Option<Duration> {
        Some(self.lanes.get(lane)?.front()?.due)
    }

    /// Returns the next batch to send and its lane, if one may be sent now.
    pub fn send_next(&mut self) -> Option<(usize, ScheduledBatch)> {
        if !self.has_room() {
            return None;
        }
        let batch = self.backlog.pop_front()?;
        let lane = (batch.number % self.lanes.len() as u64) as usize;
        self.lanes[lane].push_back(batch);
        self.in_flight += 1;
        Some((lane, batch))
    }

    /// Records how late a scheduled batch is sent, with as many samples as its latency will have.
    pub fn record_send_delay(&mut self, batch: &ScheduledBatch, now: Duration) {
        let samples = group_by_schedule(batch)
            .filter(|(due, ..)| self.window.contains(*due))
            .count();
        if samples > 0 {
            self.results
                .send_delay
                .record_n(now.saturating_sub(batch.ready_at), samples as u64);
        }
    }

    /// Handles the acknowledgement of the oldest batch in flight on a lane. Returns the number of
    /// records that it adds to the throughput, or `None` if no batch was in flight.
    pub fn handle_response(&mut self, lane: usize, now: Duration, code: ErrorCode) -> Option<u64> {
        let batch = self.take(lane)?;
        if code != ErrorCode::None {
            self.results.error(code);
            return Some(0);
        }
        Some(self.count(&batch, now, |due| Some(now.saturating_sub(due))))
    }

    /// Completes the oldest batch in flight on a lane without an acknowledgement (`acks=0`).
    pub fn complete_without_ack(&mut self, lane: usize, now: Duration) -> Option<u64> {
        let batch = self.take(lane)?;
        Some(self.count(&batch, now, |_| None))
    }

    /// Handles a broken connection: all pending batches count as lost, with no latency recorded.
    pub fn handle_broken_connection(&mut self, now: Duration, reason: impl fmt::Display) {
        self.results.error(reason);
        let at = now.as_secs_f64() - self.window.from.as_secs_f64();
        self.results.lost.broken_at.get_or_insert(at);
        self.record_lost(|_, _| {});
    }

    /// Handles an interruption by the user: pending batches are discarded and do not count as lost.
    pub fn handle_interrupt(&mut self) {
        self.lanes.iter_mut().for_each(VecDeque::clear);
        self.backlog.clear();
        self.in_flight = 0;
    }

    /// Stops waiting: all pending batches count as lost, and the time waited so far is recorded as
    /// their latency.
    pub fn abandon(&mut self, now: Duration) {
        let from = self.window.from;
        self.record_lost(|results, due| {
            let waited = now.saturating_sub(due);
            results.acked.record_overdue(due - from, waited, 1);
        });
    }

    /// Returns the producer's counters.
    #[must_use]
    pub fn into_results(self) -> ClientResults {
        self.results
    }

    fn take(&mut self, lane: usize) -> Option<ScheduledBatch> {
        let batch = self.lanes.get_mut(lane)?.pop_front()?;
        self.in_flight -= 1;
        Some(batch)
    }

    fn count(
        &mut self,
        batch: &ScheduledBatch,
        now: Duration,
        latency: impl Fn(Duration) -> Option<Duration>,
    ) -> u64 {
        let from = self.window.from;
        let track = &mut self.results.acked;
        if self.window.contains(now) {
            track.arrived += u64::from(batch.records);
        }
        for (due, records, bytes) in group_by_schedule(batch) {
            if self.window.contains(due) {
                track.count(due - from, records, bytes, latency(due));
            }
        }
        let Some(time) = now.checked_sub(from) else {
            return 0;
        };
        track.complete(time, batch.records.into(), batch.bytes);
        batch.records.into()
    }

    fn record_lost(&mut self, record_loss: impl Fn(&mut ClientResults, Duration)) {
        let sent: Vec<ScheduledBatch> = self.lanes.iter_mut().flat_map(std::mem::take).collect();
        self.in_flight = 0;
        let waiting = std::mem::take(&mut self.backlog);
        let sent = sent.into_iter().map(|batch| (true, batch));
        let unsent = waiting.into_iter().map(|batch| (false, batch));
        for (sent, batch) in sent.chain(unsent) {
            for (due, records, _) in group_by_schedule(&batch) {
                if self.window.contains(due) {
                    record_loss(&mut self.results, due);
                    match sent {
                        true => self.results.lost.unanswered += records,
                        false => self.results.lost.unsent += records,
                    }
                }
            }
        }
    }
}

/// Groups the records of a batch by scheduled time, as `(time, records, value bytes)`. There is
/// either one group or one per record.
fn group_by_schedule(batch: &ScheduledBatch) -> impl Iterator<Item = (Duration, u64, u64)> {
    let records = u64::from(batch.records);
    let groups = match batch.interval.is_zero() {
        true => 1,
        false => batch.records,
    };
    let (due, interval, bytes) = (batch.due, batch.interval, batch.bytes);
    let bytes_before = move |group: u32| u64::from(group) * bytes / u64::from(groups);
    (0..groups).map(move |group| {
        let bytes = bytes_before(group + 1) - bytes_before(group);
        (due + interval * group, records / u64::from(groups), bytes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn window() -> Window {
        Window {
            from: 100 * MILLI,
            to: Some(200 * MILLI),
        }
    }

    fn scheduled_batch(number: u64, due: u32) -> ScheduledBatch {
        ScheduledBatch {
            number,
            due: due * MILLI,
            interval: Duration::ZERO,
            ready_at: due * MILLI,
            records: 10,
            bytes: 1000,
        }
    }

    #[test]
    fn in_flight_batches_are_bounded_and_lanes_alternate() {
        let mut flow = Flow::new(window(), 2, 2);
        (0..3).for_each(|number| flow.offer(scheduled_batch(number, 150)));
        let lane =
            |next: Option<(usize, ScheduledBatch)>| next.map(|(lane, batch)| (lane, batch.number));
        assert_eq!(lane(flow.send_next()), Some((0, 0)));
        assert_eq!(lane(flow.send_next()), Some((1, 1)));
        assert_eq!(
            lane(flow.send_next()),
            None,
            "the in-flight limit is reached"
        );
        assert_eq!(
            flow.handle_response(1, 160 * MILLI, ErrorCode::None),
            Some(10)
        );
        assert_eq!(lane(flow.send_next()), Some((0, 2)));
        assert_eq!(flow.handle_response(1, 160 * MILLI, ErrorCode::None), None);
    }

    #[test]
    fn latency_is_measured_from_scheduled_times_within_the_window() {
        let mut flow = Flow::new(window(), 9, 1);
        for (number, due) in [(0, 99), (1, 100), (2, 199), (3, 200)] {
            flow.offer(scheduled_batch(number, due));
            flow.send_next().unwrap();
        }
        for _ in 0..4 {
            flow.handle_response(0, 300 * MILLI, ErrorCode::None)
                .unwrap();
        }
        let results = flow.into_results();
        assert_eq!((results.acked.records, results.acked.bytes), (20, 2000));
        assert_eq!(
            results.acked.latencies.count(),
            2,
            "one latency sample per batch"
        );
        assert_eq!(results.acked.latencies.max(), 200 * MILLI);
        assert_eq!(results.acked.until, 200 * MILLI);
    }

    #[test]
    fn individually_scheduled_records_are_measured_individually() {
        let mut flow = Flow::new(window(), 1, 1);
        let lingering = ScheduledBatch {
            interval: MILLI,
            ready_at: 204 * MILLI,
            ..scheduled_batch(0, 195)
        };
        flow.offer(lingering);
        flow.send_next().unwrap();
        assert_eq!(
            flow.handle_response(0, 210 * MILLI, ErrorCode::None),
            Some(10)
        );
        let acked = flow.into_results().acked;
        assert_eq!((acked.latencies.count(), acked.bytes), (5, 500));
        assert_eq!(acked.latencies.max(), 15 * MILLI);
    }

    #[test]
    fn records_sent_to_a_dead_broker_are_counted_without_latency() {
        let mut flow = Flow::new(window(), 2, 1);
        (0..3).for_each(|number| flow.offer(scheduled_batch(number, 150)));
        flow.send_next().unwrap();
        flow.send_next().unwrap();
        flow.handle_broken_connection(170 * MILLI, "gone");
        let results = flow.into_results();
        assert_eq!((results.lost.unanswered, results.lost.unsent), (20, 10));
        assert!((results.lost.broken_at.unwrap() - 0.07).abs() < 1e-9);
        assert_eq!(results.acked.latencies.count(), 0);
        assert_eq!(results.errors["gone"], 1);
    }

    #[test]
    fn abandoned_records_count_their_wait() {
        let mut flow = Flow::new(window(), 1, 1);
        (0..2).for_each(|number| flow.offer(scheduled_batch(number, 150)));
        flow.send_next().unwrap();
        flow.abandon(5000 * MILLI);
        let results = flow.into_results();
        assert_eq!((results.lost.unanswered, results.lost.unsent), (10, 10));
        assert_eq!(results.acked.records, 0);
        assert_eq!(results.acked.latencies.count(), 2);
        assert_eq!(results.acked.latencies.max(), 4850 * MILLI);
    }

    #[test]
    fn a_rejected_record_counts_as_an_error() {
        let mut flow = Flow::new(window(), 1, 1);
        flow.offer(scheduled_batch(0, 150));
        flow.send_next().unwrap();
        flow.handle_response(0, 151 * MILLI, ErrorCode::MessageTooLarge);
        let results = flow.into_results();
        assert_eq!(results.errors.values().sum::<u64>(), 1);
        assert_eq!(results.acked.records, 0);
    }

    #[test]
    fn send_delay_excludes_the_warm_up_and_the_linger_time() {
        let mut flow = Flow::new(window(), 1, 1);
        flow.record_send_delay(&scheduled_batch(0, 50), 160 * MILLI);
        let lingering = ScheduledBatch {
            ready_at: 155 * MILLI,
            ..scheduled_batch(1, 150)
        };
        flow.record_send_delay(&lingering, 162 * MILLI);
        let delay = flow.into_results().send_delay;
        assert_eq!((delay.count(), delay.max()), (1, 7 * MILLI));
    }
}
