//! Schedules batches. In an open loop a dedicated thread keeps the schedule, so that neither a late
//! runtime timer nor a slow broker shifts it. A batch that is sent late is still measured from its
//! scheduled time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::options::Load;
use crate::shape::{Shapes, record_interval};
use crate::window::{Clock, Window};

/// Typical wake-up delay of a sleeping thread. The thread sleeps this much less and yields for the
/// remainder.
const WAKE_UP_SLACK: Duration = Duration::from_micros(80);

const NANOS: u128 = 1_000_000_000;

/// A scheduled batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduledBatch {
    /// The batch's zero-based number within its producer.
    pub number: u64,
    /// The scheduled time of its first record.
    pub due: Duration,
    /// The interval between its records, or zero if all are scheduled together.
    pub interval: Duration,
    /// The earliest time at which it can be sent.
    pub ready_at: Duration,
    /// Number of records.
    pub records: u32,
    /// Total value bytes.
    pub bytes: u64,
}

/// The source of one producer's batches: on schedule in an open loop, on demand in a closed loop.
#[derive(Clone, Debug)]
pub struct BatchSupply {
    window: Window,
    shapes: Arc<Shapes>,
    schedule: Option<Schedule>,
    /// Records still to be measured, or `None` if the run ends by time.
    remaining: Option<u64>,
    next_batch: u64,
    next_record: u64,
}

/// The schedule of one producer's records.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    /// The scheduled time of the first record.
    first: Duration,
    /// Records per second across all `producers`.
    rate: u32,
    producers: usize,
    /// How long a batch waits for more records, if records are scheduled individually.
    linger: Option<Duration>,
}

impl Schedule {
    /// Creates the schedule of producer `index`. Producers are staggered evenly over one batch
    /// interval, or over one record interval if records are scheduled individually.
    fn new(load: &Load, rate: u32, shapes: &Shapes, index: usize) -> Self {
        let at_once = match load.linger {
            Some(_) => 1,
            None => shapes.of(0).sizes.len() as u128,
        };
        let first = index as u128 * at_once * NANOS / u128::from(rate);
        Self {
            first: nanos(first),
            rate,
            producers: load.producers.get(),
            linger: load.linger,
        }
    }

    /// Returns the scheduled time of record `number`.
    fn due(&self, number: u64) -> Duration {
        let after = u128::from(number) * NANOS * self.producers as u128 / u128::from(self.rate);
        self.first + nanos(after)
    }
}

impl BatchSupply {
    /// Creates the supply for producer `index`.
    #[must_use]
    pub fn new(load: &Load, window: Window, shapes: Arc<Shapes>, index: usize) -> Self {
        let rate = load.rate().map(std::num::NonZeroU32::get);
        let producers = load.producers.get() as u64;
        let share = |count: u64| count / producers + u64::from((index as u64) < count % producers);
        Self {
            schedule: rate.map(|rate| Schedule::new(load, rate, &shapes, index)),
            window,
            shapes,
            remaining: load.count.map(|count| share(count.get())),
            next_batch: 0,
            next_record: 0,
        }
    }

    /// Returns whether batches follow a fixed schedule.
    #[must_use]
    pub fn is_open_loop(&self) -> bool {
        self.schedule.is_some()
    }

    /// Returns the next batch, or `None` after the last. In a closed loop, `now` is its scheduled
    /// time.
    pub fn next_at(&mut self, now: Duration) -> Option<ScheduledBatch> {
        let shape = self.shapes.of(self.next_batch);
        let records = u32::try_from(shape.sizes.len()).expect("the record limit is a u32");
        let at_once = |due| (due, Duration::ZERO, due);
        let (due, interval, ready) = match &self.schedule {
            None => at_once(now),
            Some(schedule) => {
                let due = schedule.due(self.next_record);
                match schedule.linger {
                    None => at_once(due),
                    Some(_) if shape.full => {
                        let last = self.next_record + u64::from(records) - 1;
                        (due, schedule.interval(), schedule.due(last))
                    }
                    Some(linger) => (due, schedule.interval(), due + linger),
                }
            }
        };
        if !self.window.is_before_end(due) || self.remaining == Some(0) {
            return None;
        }
        if let Some(remaining) = self.remaining.as_mut().filter(|_| self.window.from <= due) {
            *remaining = remaining.saturating_sub(u64::from(records));
        }
        let batch = ScheduledBatch {
            number: self.next_batch,
            due,
            interval,
            // The last batch must not linger beyond the window, which would lower the reported rate.
            ready_at: self.window.to.map_or(ready, |end| ready.min(end)),
            records,
            bytes: shape.bytes,
        };
        self.next_batch += 1;
        self.next_record += u64::from(records);
        Some(batch)
    }
}

/// Iterates over the batches of an open loop, regardless of the current time.
impl Iterator for BatchSupply {
    type Item = ScheduledBatch;

    fn next(&mut self) -> Option<ScheduledBatch> {
        debug_assert!(self.is_open_loop(), "a closed loop has no schedule");
        self.next_at(Duration::ZERO)
    }
}

impl Schedule {
    fn interval(&self) -> Duration {
        record_interval(self.rate, self.producers)
    }
}

fn nanos(nanos: u128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Sends each scheduled batch to its producer's channel when it is ready, until all schedules end.
pub(crate) fn run(clock: Clock, mut schedules: Vec<(BatchSupply, flume::Sender<ScheduledBatch>)>) {
    let mut upcoming = BinaryHeap::with_capacity(schedules.len());
    let mut batches = Vec::with_capacity(schedules.len());
    for (producer, (supply, _)) in schedules.iter_mut().enumerate() {
        let batch = supply.next();
        upcoming.extend(batch.map(|batch| Reverse((batch.ready_at, producer))));
        batches.push(batch);
    }
    while let Some(Reverse((ready, producer))) = upcoming.pop() {
        sleep_until(clock, ready);
        let (supply, sender) = &mut schedules[producer];
        let is_closed = batches[producer]
            .take()
            .is_none_or(|batch| sender.send(batch).is_err());
        if is_closed {
            continue; // The producer has stopped.
        }
        batches[producer] = supply.next();
        let next = batches[producer].map(|batch| Reverse((batch.ready_at, producer)));
        upcoming.extend(next);
    }
}

fn sleep_until(clock: Clock, time: Duration) {
    let remaining = time.saturating_sub(clock.now());
    if remaining > WAKE_UP_SLACK {
        thread::sleep(remaining - WAKE_UP_SLACK);
    }
    while clock.now() < time {
        thread::yield_now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::load;

    const MILLI: Duration = Duration::from_millis(1);

    fn supply(line: &str, index: usize) -> BatchSupply {
        let load = load(&line.split_ascii_whitespace().collect::<Vec<_>>());
        let shapes = Arc::new(Shapes::new(&load, 1));
        BatchSupply::new(&load, Window::new(&load), shapes, index)
    }

    fn collect_batches(mut supply: BatchSupply) -> Vec<ScheduledBatch> {
        std::iter::from_fn(|| supply.next_at(Duration::ZERO)).collect()
    }

    #[test]
    fn producers_share_the_rate_and_are_spread() {
        let line = "produce --rate 1000 --batch 10 --producers 2 --duration 1s --warm-up 1s";
        let (first, second) = (
            collect_batches(supply(line, 0)),
            collect_batches(supply(line, 1)),
        );
        assert_eq!(first.len() + second.len(), 200, "2 s of 100 batches");
        assert_eq!(first[0].due, Duration::ZERO);
        assert_eq!(first[50].due, 1000 * MILLI);
        assert_eq!(second[0].due, 10 * MILLI);
        assert!(
            first
                .iter()
                .all(|batch| batch.interval.is_zero() && batch.ready_at == batch.due)
        );
    }

    #[test]
    fn a_rate_that_divides_badly_does_not_drift() {
        let line = "produce --rate 300007 --producers 3 --duration 100s --warm-up 0s --batch 1000";
        let batches = collect_batches(supply(line, 0));
        let last = batches.last().expect("batches were scheduled");
        let records = u128::from(last.number) * 1000;
        assert_eq!(last.due.as_nanos(), records * 3 * NANOS / 300_007);
    }

    #[test]
    fn lingering_records_are_scheduled_individually() {
        let line = "produce --rate 1000 --duration 100ms --warm-up 0s --linger 3ms --batch";
        let partial = collect_batches(supply(&format!("{line} 10"), 0));
        assert_eq!((partial[0].records, partial[0].ready_at), (4, 3 * MILLI));
        assert_eq!(
            (partial[1].due, partial[1].ready_at),
            (4 * MILLI, 7 * MILLI)
        );
        let full = collect_batches(supply(&format!("{line} 3"), 0));
        assert_eq!((full[0].records, full[0].ready_at), (3, 2 * MILLI));
        assert_eq!(full[1].interval, MILLI);
    }

    #[test]
    fn the_last_batch_is_sent_when_the_window_ends() {
        let line = "produce --rate 100 --duration 1s --warm-up 0s --linger 700ms --batch";
        for (batch, first) in [(1000, 700), (60, 590)] {
            let batches = collect_batches(supply(&format!("{line} {batch}"), 0));
            let ready: Vec<Duration> = batches.iter().map(|scheduled| scheduled.ready_at).collect();
            assert_eq!(ready, [first * MILLI, 1000 * MILLI]);
        }
    }

    #[test]
    fn a_count_is_shared_and_starts_after_the_warm_up() {
        let line = "produce --count 10 --producers 3 --warm-up 1s --batch 2";
        let count_records = |index| {
            let mut supply = supply(line, index);
            assert!(supply.next_at(Duration::ZERO).is_some(), "the warm-up");
            let after = std::iter::from_fn(|| supply.next_at(2000 * MILLI));
            after.map(|batch| batch.records).sum::<u32>()
        };
        assert_eq!(
            [count_records(0), count_records(1), count_records(2)],
            [4, 4, 4]
        );
    }

    #[test]
    fn the_schedule_does_not_wait_for_the_producer() {
        let (sender, receiver) = flume::unbounded();
        let line = "produce --rate 1000 --duration 20ms --warm-up 0s";
        run(Clock::start(), vec![(supply(line, 0), sender)]);
        let due: Vec<Duration> = receiver.drain().map(|batch| batch.due).collect();
        assert_eq!(due.len(), 20);
        assert_eq!(due[7], 7 * MILLI);
    }
}
