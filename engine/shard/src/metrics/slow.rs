//! The slowest batches of the last minutes, with their per-stage latencies.
//!
//! The slowest [`MAX_PER_MINUTE`] batches of each minute are retained for [`RETAINED_MINUTES`] minutes.
//! A faster batch costs one comparison. The caller supplies the time, so an idle shard needs no
//! timer and retains its entries.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use millrace_latency::Stage;
use millrace_model::{LogId, Timestamp, sort};

use crate::trace::Trace;

/// Number of batches retained per minute.
pub(crate) const MAX_PER_MINUTE: usize = 32;

/// Number of minutes retained, in addition to the current one.
pub(crate) const RETAINED_MINUTES: usize = 10;

const MINUTE: Duration = Duration::from_secs(60);

/// A slow batch.
#[derive(Clone, Copy, Debug)]
pub struct SlowBatch {
    /// The time its acknowledgement was sent.
    pub at: Timestamp,
    /// The log it was appended to.
    pub log: LogId,
    /// The producer's address.
    pub peer: IpAddr,
    /// `native` or `kafka`.
    pub protocol: &'static str,
    /// The stages before the acknowledgement.
    pub trace: Trace,
    /// The duration of the acknowledgement stage.
    pub ack_nanos: u64,
}

impl SlowBatch {
    /// Returns the time spent in a stage.
    pub fn nanos(&self, stage: Stage) -> u64 {
        match stage {
            Stage::Ack => self.ack_nanos,
            other => self.trace.nanos(other),
        }
    }

    /// Returns the time from the first byte to the acknowledgement.
    pub fn total(&self) -> u64 {
        self.trace.total().saturating_add(self.ack_nanos)
    }
}

/// A shard's slowest batches, by minute.
#[derive(Debug, Default)]
pub(super) struct SlowBatches {
    /// The start time and batches (slowest first) of each minute, oldest minute first.
    minutes: RefCell<VecDeque<(Instant, Vec<SlowBatch>)>>,
    /// The latency that a batch must exceed to be retained.
    threshold: Cell<u64>,
}

impl SlowBatches {
    /// Retains a batch that took `total` nanoseconds if it is among the slowest of the current
    /// minute.
    #[inline]
    pub(super) fn offer(&self, now: Instant, total: u64, batch: impl FnOnce() -> SlowBatch) {
        let mut minutes = self.minutes.borrow_mut();
        let is_over = |started_at: &Instant| now.saturating_duration_since(*started_at) >= MINUTE;
        if minutes
            .back()
            .is_none_or(|(started_at, _)| is_over(started_at))
        {
            minutes.push_back((now, Vec::with_capacity(MAX_PER_MINUTE)));
            if minutes.len() > RETAINED_MINUTES + 1 {
                minutes.pop_front();
            }
            self.threshold.set(0);
        }
        if total <= self.threshold.get() {
            return;
        }
        let (_, retained) = minutes.back_mut().expect("an entry was just created");
        let index = retained.partition_point(|other| other.total() >= total);
        retained.truncate(MAX_PER_MINUTE - 1);
        retained.insert(index, batch());
        if retained.len() == MAX_PER_MINUTE {
            self.threshold.set(retained[MAX_PER_MINUTE - 1].total());
        }
    }

    /// Returns the retained batches of the last minutes, slowest first.
    pub(super) fn slowest(&self, now: Instant) -> Vec<SlowBatch> {
        let minutes = self.minutes.borrow();
        let oldest = MINUTE * u32::try_from(RETAINED_MINUTES + 1).expect("few");
        let recent = minutes
            .iter()
            .filter(|(started_at, _)| now.saturating_duration_since(*started_at) < oldest);
        let mut slowest: Vec<SlowBatch> =
            recent.flat_map(|(_, batches)| batches).copied().collect();
        sort::by_key(&mut slowest, |batch| std::cmp::Reverse(batch.total()));
        slowest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{PartitionId, TopicId};

    fn batch(nanos: u64) -> SlowBatch {
        SlowBatch {
            at: Timestamp(0),
            log: LogId {
                topic: TopicId([1; 16]),
                partition: PartitionId(0),
            },
            peer: IpAddr::from([127, 0, 0, 1]),
            protocol: "native",
            trace: Trace::default(),
            ack_nanos: nanos,
        }
    }

    fn totals(slow: &SlowBatches, now: Instant) -> Vec<u64> {
        slow.slowest(now).iter().map(SlowBatch::total).collect()
    }

    #[test]
    fn the_slowest_of_a_minute_are_kept_in_any_arrival_order() {
        let (slow, start) = (SlowBatches::default(), Instant::now());
        let mut latencies: Vec<u64> = (1..=1_000).collect();
        fastrand::Rng::with_seed(3).shuffle(&mut latencies);
        for nanos in latencies {
            slow.offer(start, nanos, || batch(nanos));
        }
        let slowest: Vec<u64> = (969..=1_000).rev().collect();
        assert_eq!(totals(&slow, start), slowest);
        let mut created = false;
        slow.offer(start, 969, || {
            created = true;
            batch(969)
        });
        assert!(
            !created,
            "no entry is created for a batch that is not slower"
        );
    }

    #[test]
    fn slow_batches_are_kept_per_minute_and_expire() {
        let (slow, start) = (SlowBatches::default(), Instant::now());
        for minute in 0..20 {
            let now = start + MINUTE * minute;
            let nanos = u64::from(100 - minute);
            slow.offer(now, nanos, || batch(nanos));
        }
        let now = start + MINUTE * 19;
        assert_eq!(totals(&slow, now), (81..=91).rev().collect::<Vec<_>>());
        assert!(
            totals(&slow, now + MINUTE * 11).is_empty(),
            "all batches have expired"
        );
    }
}
