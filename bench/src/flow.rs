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

use crate::measure::Tally;
use crate::pace::Parcel;
use crate::window::Window;

/// The state of one producer, with one lane per partition. Batches are assigned to lanes
/// round-robin, and acknowledgements arrive in order within a lane.
#[derive(Debug)]
pub struct Flow {
    window: Window,
    /// Maximum number of batches in flight, across all lanes.
    limit: usize,
    backlog: VecDeque<Parcel>,
    lanes: Vec<VecDeque<Parcel>>,
    in_flight: usize,
    /// Number of batches offered, which is also the number of the next batch.
    offered: u64,
    tally: Tally,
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
            tally: Tally::default(),
        }
    }

    /// Queues a batch to be sent once the in-flight limit allows it.
    pub fn offer(&mut self, parcel: Parcel) {
        self.offered = parcel.number + 1;
        self.backlog.push_back(parcel);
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
    pub fn send_next(&mut self) -> Option<(usize, Parcel)> {
        if !self.has_room() {
            return None;
        }
        let parcel = self.backlog.pop_front()?;
        let lane = (parcel.number % self.lanes.len() as u64) as usize;
        self.lanes[lane].push_back(parcel);
        self.in_flight += 1;
        Some((lane, parcel))
    }

    /// Records how late a scheduled batch is sent, with as many samples as its latency will have.
    pub fn record_send_delay(&mut self, parcel: &Parcel, now: Duration) {
        let samples = due_together(parcel)
            .filter(|(due, ..)| self.window.counts(*due))
            .count();
        if samples > 0 {
            self.tally
                .send_delay
                .record_n(now.saturating_sub(parcel.ready), samples as u64);
        }
    }

    /// Handles the acknowledgement of the oldest batch in flight on a lane. Returns the number of
    /// its records in the measurement window, or `None` if no batch was in flight.
    pub fn answered(&mut self, lane: usize, now: Duration, code: ErrorCode) -> Option<u64> {
        let parcel = self.take(lane)?;
        if code != ErrorCode::None {
            self.tally.error(code);
            return Some(0);
        }
        Some(self.count(&parcel, now, |due| Some(now.saturating_sub(due))))
    }

    /// Completes the oldest batch in flight on a lane without an acknowledgement (`acks=0`).
    pub fn left(&mut self, lane: usize, now: Duration) -> Option<u64> {
        let parcel = self.take(lane)?;
        Some(self.count(&parcel, now, |_| None))
    }

    /// Handles a broken connection: all pending batches count as lost, with no latency recorded.
    pub fn broken(&mut self, now: Duration, reason: impl fmt::Display) {
        self.tally.error(reason);
        let at = now.as_secs_f64() - self.window.from.as_secs_f64();
        self.tally.lost.broken_at.get_or_insert(at);
        self.lose(|_, _| {});
    }

    /// Handles an interruption by the user: pending batches are discarded and do not count as lost.
    pub fn interrupted(&mut self) {
        self.lanes.iter_mut().for_each(VecDeque::clear);
        self.backlog.clear();
        self.in_flight = 0;
    }

    /// Stops waiting: all pending batches count as lost, and the time waited so far is recorded as
    /// their latency.
    pub fn give_up(&mut self, now: Duration) {
        let from = self.window.from;
        self.lose(|tally, due| {
            let waited = now.saturating_sub(due);
            tally.acked.overdue(due - from, waited, 1);
        });
    }

    /// Returns the producer's counters.
    #[must_use]
    pub fn into_tally(self) -> Tally {
        self.tally
    }

    fn take(&mut self, lane: usize) -> Option<Parcel> {
        let parcel = self.lanes.get_mut(lane)?.pop_front()?;
        self.in_flight -= 1;
        Some(parcel)
    }

    fn count(
        &mut self,
        parcel: &Parcel,
        now: Duration,
        latency: impl Fn(Duration) -> Option<Duration>,
    ) -> u64 {
        let (from, mut counted) = (self.window.from, 0);
        let track = &mut self.tally.acked;
        if self.window.counts(now) {
            track.arrived += u64::from(parcel.records);
        }
        for (due, records, bytes) in due_together(parcel) {
            if self.window.counts(due) {
                track.count(due - from, records, bytes, latency(due));
                track.until = track.until.max(now.saturating_sub(from));
                counted += records;
            }
        }
        counted
    }

    fn lose(&mut self, each: impl Fn(&mut Tally, Duration)) {
        let sent: Vec<Parcel> = self.lanes.iter_mut().flat_map(std::mem::take).collect();
        self.in_flight = 0;
        let waiting = std::mem::take(&mut self.backlog);
        let sent = sent.into_iter().map(|parcel| (true, parcel));
        let unsent = waiting.into_iter().map(|parcel| (false, parcel));
        for (sent, parcel) in sent.chain(unsent) {
            for (due, records, _) in due_together(&parcel) {
                if self.window.counts(due) {
                    each(&mut self.tally, due);
                    match sent {
                        true => self.tally.lost.unanswered += records,
                        false => self.tally.lost.unsent += records,
                    }
                }
            }
        }
    }
}

/// Groups the records of a batch by scheduled time, as `(time, records, value bytes)`. There is
/// either one group or one per record.
fn due_together(parcel: &Parcel) -> impl Iterator<Item = (Duration, u64, u64)> {
    let records = u64::from(parcel.records);
    let groups = match parcel.apart.is_zero() {
        true => 1,
        false => parcel.records,
    };
    let (due, apart, bytes) = (parcel.due, parcel.apart, parcel.bytes);
    let upto = move |group: u32| u64::from(group) * bytes / u64::from(groups);
    (0..groups).map(move |group| {
        let bytes = upto(group + 1) - upto(group);
        (due + apart * group, records / u64::from(groups), bytes)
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

    fn parcel(number: u64, due: u32) -> Parcel {
        Parcel {
            number,
            due: due * MILLI,
            apart: Duration::ZERO,
            ready: due * MILLI,
            records: 10,
            bytes: 1000,
        }
    }

    #[test]
    fn in_flight_batches_are_bounded_and_lanes_alternate() {
        let mut flow = Flow::new(window(), 2, 2);
        (0..3).for_each(|number| flow.offer(parcel(number, 150)));
        let lane = |next: Option<(usize, Parcel)>| next.map(|(lane, of)| (lane, of.number));
        assert_eq!(lane(flow.send_next()), Some((0, 0)));
        assert_eq!(lane(flow.send_next()), Some((1, 1)));
        assert_eq!(lane(flow.send_next()), None, "there is no place");
        assert_eq!(flow.answered(1, 160 * MILLI, ErrorCode::None), Some(10));
        assert_eq!(lane(flow.send_next()), Some((0, 2)));
        assert_eq!(flow.answered(1, 160 * MILLI, ErrorCode::None), None);
    }

    #[test]
    fn latency_is_measured_from_scheduled_times_within_the_window() {
        let mut flow = Flow::new(window(), 9, 1);
        for (number, due) in [(0, 99), (1, 100), (2, 199), (3, 200)] {
            flow.offer(parcel(number, due));
            flow.send_next().unwrap();
        }
        for _ in 0..4 {
            flow.answered(0, 300 * MILLI, ErrorCode::None).unwrap();
        }
        let tally = flow.into_tally();
        assert_eq!((tally.acked.records, tally.acked.bytes), (20, 2000));
        assert_eq!(tally.acked.latencies.count(), 2, "once a batch");
        assert_eq!(tally.acked.latencies.max(), 200 * MILLI);
        assert_eq!(tally.acked.until, 200 * MILLI);
    }

    #[test]
    fn individually_scheduled_records_are_measured_individually() {
        let mut flow = Flow::new(window(), 1, 1);
        let lingering = Parcel {
            apart: MILLI,
            ready: 204 * MILLI,
            ..parcel(0, 195)
        };
        flow.offer(lingering);
        flow.send_next().unwrap();
        assert_eq!(flow.answered(0, 210 * MILLI, ErrorCode::None), Some(5));
        let acked = flow.into_tally().acked;
        assert_eq!((acked.latencies.count(), acked.bytes), (5, 500));
        assert_eq!(acked.latencies.max(), 15 * MILLI);
    }

    #[test]
    fn records_sent_to_a_dead_broker_are_counted_without_latency() {
        let mut flow = Flow::new(window(), 2, 1);
        (0..3).for_each(|number| flow.offer(parcel(number, 150)));
        flow.send_next().unwrap();
        flow.send_next().unwrap();
        flow.broken(170 * MILLI, "gone");
        let tally = flow.into_tally();
        assert_eq!((tally.lost.unanswered, tally.lost.unsent), (20, 10));
        assert!((tally.lost.broken_at.unwrap() - 0.07).abs() < 1e-9);
        assert_eq!(tally.acked.latencies.count(), 0);
        assert_eq!(tally.errors["gone"], 1);
    }

    #[test]
    fn abandoned_records_count_their_wait() {
        let mut flow = Flow::new(window(), 1, 1);
        (0..2).for_each(|number| flow.offer(parcel(number, 150)));
        flow.send_next().unwrap();
        flow.give_up(5000 * MILLI);
        let tally = flow.into_tally();
        assert_eq!((tally.lost.unanswered, tally.lost.unsent), (10, 10));
        assert_eq!(tally.acked.records, 0);
        assert_eq!(tally.acked.latencies.count(), 2);
        assert_eq!(tally.acked.latencies.max(), 4850 * MILLI);
    }

    #[test]
    fn a_rejected_record_counts_as_an_error() {
        let mut flow = Flow::new(window(), 1, 1);
        flow.offer(parcel(0, 150));
        flow.send_next().unwrap();
        flow.answered(0, 151 * MILLI, ErrorCode::MessageTooLarge);
        let tally = flow.into_tally();
        assert_eq!(tally.errors.values().sum::<u64>(), 1);
        assert_eq!(tally.acked.records, 0);
    }

    #[test]
    fn send_delay_excludes_the_warm_up_and_the_linger_time() {
        let mut flow = Flow::new(window(), 1, 1);
        flow.record_send_delay(&parcel(0, 50), 160 * MILLI);
        let lingering = Parcel {
            ready: 155 * MILLI,
            ..parcel(1, 150)
        };
        flow.record_send_delay(&lingering, 162 * MILLI);
        let delay = flow.into_tally().send_delay;
        assert_eq!((delay.count(), delay.max()), (1, 7 * MILLI));
    }
}
