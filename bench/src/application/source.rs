//! The records of one producer: their scheduled times, keys, partitions and values. No I/O.

use std::sync::Arc;
use std::time::Duration;

use millrace_model::partition_of_key;

use super::Plan;
use super::ledger::Ledger;
use crate::options::{Keys, STAMP_LEN};
use crate::replay::RecordMaker;
use crate::schedule::Schedule;
use crate::shape::BatchSize;
use crate::window::DRAIN_TIMEOUT;

/// The length of the scheduled time and the run's id at the start of a value.
pub(crate) const MARK_LEN: usize = STAMP_LEN + size_of::<u32>();

/// The largest value. A producer buffers at least two.
pub(crate) const MAX_VALUE_LEN: usize = 64 << 20;

/// The most Zipf keys, because their table takes eight bytes for each.
pub(crate) const MAX_ZIPF_KEYS: u64 = 10_000_000;

/// Warm-up records that are this late when the measurement starts are skipped. Otherwise a rate far
/// above the broker's capacity would leave nothing to measure.
const MAX_WARM_UP_DELAY: Duration = Duration::from_secs(1);

/// Unsent records are accounted in at most this many groups, because there can be billions.
const UNSENT_GROUPS: u64 = 1_000;

/// A record to send.
pub(super) struct Record<'a> {
    pub(super) due: Duration,
    /// How long after `due` the producer took it.
    pub(super) send_delay: Duration,
    pub(super) partition: usize,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: &'a [u8],
}

pub(super) struct Source {
    ledger: Arc<Ledger>,
    index: usize,
    partitions: u32,
    /// `None` in a closed loop.
    schedule: Option<Schedule>,
    /// The number of the next record.
    number: u64,
    /// Records still to be measured, or `None` if the run ends by time.
    remaining: Option<u64>,
    random: fastrand::Rng,
    /// The position in the round robin of keys, or of partitions without keys.
    round_robin_position: u64,
    /// The bytes that the current partition has received, without keys.
    sticky_bytes: BatchSize,
    pool_position: usize,
    key: [u8; 20],
    value: Vec<u8>,
    replayed: RecordMaker,
}

impl Source {
    pub(super) fn new(ledger: &Arc<Ledger>, index: usize) -> Self {
        let plan = &ledger.plan;
        let (rank, producers) = (index as u64, plan.producers.len() as u64);
        let mut random = fastrand::Rng::with_seed(rank);
        Self {
            ledger: Arc::clone(ledger),
            index,
            partitions: plan.topic(index).starts.len() as u32,
            schedule: plan.schedule(index),
            number: 0,
            remaining: plan
                .count
                .map(|count| count / producers + u64::from(rank < count % producers)),
            round_robin_position: random.u32(..).into(),
            sticky_bytes: BatchSize::EMPTY,
            pool_position: random.usize(..plan.pool.len() / plan.size.to) * plan.size.to,
            replayed: RecordMaker::new(random.u64(..)),
            random,
            key: [0; 20],
            value: Vec::new(),
        }
    }

    /// Returns the scheduled time of the next record, or `None` after the last.
    pub(super) fn due(&mut self, now: Duration) -> Option<Duration> {
        let (end, from) = (self.ledger.end(), self.ledger.plan.window.from);
        let due = match self.scheduled(self.number) {
            Some(due) if due < from && now >= from && due + MAX_WARM_UP_DELAY < now => {
                self.number += self.records_before(from);
                self.scheduled(self.number)?
            }
            Some(due) => due,
            None if self.ledger.pauses_producers() => now + Duration::from_millis(5),
            None => now,
        };
        (due < end && now < end + DRAIN_TIMEOUT && self.remaining != Some(0)).then_some(due)
    }

    /// Returns the next record if it is due.
    pub(super) fn take(&mut self, now: Duration) -> Option<Record<'_>> {
        let due = self.due(now).filter(|due| *due <= now)?;
        let key = self.next_key();
        let (plan, topic) = (&self.ledger.plan, self.ledger.plan.topic(self.index));
        self.number += 1;
        if let Some(remaining) = self.remaining.as_mut().filter(|_| due >= plan.window.from) {
            *remaining -= 1;
        }
        let mark = mark(due, plan.id);
        let mark = &mark[..if topic.readers > 0 { MARK_LEN } else { 0 }];
        if let Some(shape) = &topic.records {
            self.replayed.fill(shape, mark);
            return Some(Record {
                due,
                send_delay: now - due,
                partition: self.replayed.next_partition(shape, topic.starts.len()),
                key: (shape.key_size > 0).then_some(&self.replayed.key),
                value: &self.replayed.value,
            });
        }
        let size = self.random.usize(plan.size.from..=plan.size.to);
        if self.pool_position + size > plan.pool.len() {
            self.pool_position = 0;
        }
        let mut value = &plan.pool[self.pool_position..][..size];
        self.pool_position += size;
        if !mark.is_empty() {
            self.value.clear();
            self.value.extend_from_slice(mark);
            self.value.extend_from_slice(&value[MARK_LEN..]);
            value = &self.value;
        }
        let key = key.map(|key| decimal(key, &mut self.key));
        let partition = match key {
            Some(key) => partition_of_key(key, self.partitions) as usize,
            None => {
                // Each partition receives one batch's worth of bytes in turn (KIP-794).
                self.sticky_bytes = self.sticky_bytes.with(None, size);
                if self.sticky_bytes.exceeds(topic.producers.batch_limit()) {
                    (self.round_robin_position, self.sticky_bytes) = (
                        self.round_robin_position + 1,
                        BatchSize::EMPTY.with(None, size),
                    );
                }
                (self.round_robin_position % u64::from(self.partitions)) as usize
            }
        };
        Some(Record {
            due,
            send_delay: now - due,
            partition,
            key,
            value,
        })
    }

    /// Returns when the schedule ends, by time or by count. During the warm-up, an end by count is
    /// too early by the rest of the warm-up.
    pub(super) fn end(&self) -> Duration {
        let last = self.remaining.and_then(|remaining| {
            self.scheduled(self.number.saturating_add(remaining.saturating_sub(1)))
        });
        self.ledger.end().min(last.unwrap_or(Duration::MAX))
    }

    /// Accounts for the measured records that were due by `now` and never taken.
    pub(super) fn abandon(&self, now: Duration) {
        let first = self.records_before(self.ledger.plan.window.from);
        let last = self.records_before(self.ledger.end().min(now));
        let last = last.min(first.saturating_add(self.remaining.unwrap_or(u64::MAX)));
        let step = last.saturating_sub(first).div_ceil(UNSENT_GROUPS).max(1);
        for ahead in (first..last).step_by(step as usize) {
            let due = self.scheduled(self.number + ahead).unwrap_or(now);
            self.ledger
                .record_unsent(self.index, due, step.min(last - ahead), now);
        }
    }

    fn next_key(&mut self) -> Option<u64> {
        let count = self.ledger.plan.key_count;
        Some(match self.ledger.plan.keys? {
            Keys::RoundRobin => {
                self.round_robin_position += 1;
                self.round_robin_position % count
            }
            Keys::Uniform => self.random.u64(..count),
            Keys::Zipf(_) => {
                let weight = self.random.f64() * self.ledger.key_weights.last()?;
                self.ledger.key_weights.partition_point(|sum| *sum < weight) as u64
            }
        })
    }

    fn scheduled(&self, number: u64) -> Option<Duration> {
        Some(self.schedule?.due(number))
    }

    /// Returns how many of this producer's remaining records are scheduled before `time`.
    fn records_before(&self, time: Duration) -> u64 {
        let total = self.schedule.map_or(0, |it| it.records_before(time));
        total.saturating_sub(self.number)
    }
}

/// Returns the start of a value that consumers read.
pub(crate) fn mark(due: Duration, run: u32) -> [u8; MARK_LEN] {
    let mut mark = [0; MARK_LEN];
    mark[..STAMP_LEN].copy_from_slice(&(due.as_nanos() as u64).to_le_bytes());
    mark[STAMP_LEN..].copy_from_slice(&run.to_le_bytes());
    mark
}

/// Returns the cumulative weights of Zipf keys, or nothing for other distributions.
pub(super) fn key_weights(plan: &Plan) -> Vec<f64> {
    let Some(Keys::Zipf(exponent)) = plan.keys else {
        return Vec::new();
    };
    let sums = (1..=plan.key_count).scan(0.0, |sum, rank| {
        *sum += (rank as f64).powf(-exponent);
        Some(*sum)
    });
    sums.collect()
}

fn decimal(mut number: u64, buffer: &mut [u8; 20]) -> &[u8] {
    let mut start = buffer.len();
    loop {
        start -= 1;
        buffer[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return &buffer[start..];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn key_counts(keys: &str) -> [u32; 4] {
        let line = format!("--keys {keys} --key-count 4 --partitions 7 --count 10000");
        let mut source = Source::new(&Ledger::new(Plan::parse(&line).0), 0);
        let mut counts = [0; 4];
        while let Some(record) = source.take(SECOND) {
            let key = record.key.unwrap();
            assert_eq!(record.partition, partition_of_key(key, 7) as usize);
            counts[str::from_utf8(key).unwrap().parse::<usize>().unwrap()] += 1;
        }
        counts
    }

    #[test]
    fn keys_follow_their_distribution() {
        assert_eq!(key_counts("round-robin"), [2_500; 4]);
        for (keys, expected) in [
            ("uniform", [2_500; 4]),
            ("zipf", [4_800, 2_400, 1_600, 1_200]),
            ("zipf:2", [7_024, 1_756, 780, 439]),
        ] {
            let counts = key_counts(keys);
            assert!(
                counts
                    .iter()
                    .zip(expected)
                    .all(|(a, b)| a.abs_diff(b) < 150),
                "{keys}: {counts:?}"
            );
        }
    }

    #[test]
    fn the_schedule_ends_by_time_or_by_count() {
        for (length, end) in [("--duration 2s", 2 * SECOND), ("--count 31", 3 * SECOND)] {
            let ledger = Ledger::new(Plan::parse(&format!("--rate 10 --producers 2 {length}")).0);
            assert_eq!(Source::new(&ledger, 0).end(), end);
        }
    }

    #[test]
    fn late_records_keep_their_scheduled_time_and_unsent_ones_are_counted() {
        let ledger = Ledger::new(Plan::parse("--rate 10000 --producers 2 --duration 2s").0);
        let mut source = Source::new(&ledger, 1);
        assert!(source.take(Duration::ZERO).is_none());
        assert_eq!(source.take(SECOND).unwrap().due, Duration::from_micros(100));
        assert_eq!(source.take(SECOND).unwrap().due, Duration::from_micros(300));
        source.abandon(9 * SECOND);
        let results = ledger.outcome().tally;
        assert_eq!(
            (results.lost.unsent, results.acked.latencies.count()),
            (9_998, 9_998)
        );
        assert_eq!(
            results.acked.latencies.max(),
            9 * SECOND - Duration::from_micros(500)
        );
    }
}
