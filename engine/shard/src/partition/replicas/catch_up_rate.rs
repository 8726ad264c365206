//! Adapts the catch-up rate of lagging followers to the latency that producers can tolerate.
//!
//! An unthrottled follower that catches up uses all available device and CPU capacity, and
//! producers queue behind it. The spare capacity is not known in advance, so the rate is found as
//! in congestion control: it increases until the producers' tail latency is too high, and then
//! decreases. LEDBAT (RFC 6817) does the same with packet delay for background transfers. The
//! baseline latency depends on the producers, the machine and the time, so sending pauses briefly
//! at intervals to measure it.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use millrace_latency::{Counts, Stage};

use super::throttle::Permission;
use crate::metrics::{Counter, ShardMetrics};

/// Bytes sent without throttling, so that a briefly absent follower catches up before any
/// measurement.
const BURST_BYTES: u64 = 32 << 20;

/// Idle time after which all followers count as caught up and the state is reset.
const IDLE_RESET_TIME: Duration = Duration::from_secs(1);

/// Time allowed for a follower to finish writing the data that it has received.
const SETTLING_TIME: Duration = Duration::from_millis(50);

/// Length of the pause that measures the baseline. A busy broker receives a few hundred batches in
/// this time.
const BASELINE_TIME: Duration = Duration::from_millis(300);

/// Time between pauses, which therefore cost a few percent.
const SENDING_TIME: Duration = Duration::from_secs(10);

/// Interval between rate adjustments, long enough to include the effect of a flush on the
/// follower's device.
const ADJUSTMENT_INTERVAL: Duration = Duration::from_millis(250);

/// Initial rate in bytes per second if producers are active.
const INITIAL_RATE: u64 = 64 << 20;

/// Minimum rate in bytes per second, on top of twice the produce rate. A slower follower would
/// never catch up.
const MIN_RATE: u64 = 16 << 20;

/// Lower bound of the baseline latency, in nanoseconds. Shorter waits are not noticeable, and with
/// `write.caching` there are hardly any.
const MIN_BASELINE_NS: u64 = 100_000;

/// Timeout for collecting shard statistics, after which another task takes over.
const COLLECTION_TIMEOUT: Duration = Duration::from_millis(100);

/// Retry interval for tasks that must not send until the statistics have been collected.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// A rate in bytes per second that is effectively unlimited.
const UNLIMITED_RATE: u64 = 1 << 40;

/// Cumulative producer statistics at one point in time.
#[derive(Clone, Debug, Default)]
pub struct ProducerLoad {
    /// Histogram of the time that batches waited for the device.
    pub(super) latencies: Counts,
    /// Bytes produced.
    pub(super) bytes: u64,
}

impl ProducerLoad {
    /// Returns a shard's current statistics.
    pub fn of(metrics: &ShardMetrics) -> Self {
        Self {
            latencies: metrics.counts(Stage::Device),
            bytes: metrics.counter(Counter::BytesIn),
        }
    }

    /// Adds the statistics of another shard.
    pub fn add(&mut self, other: &Self) {
        self.latencies.merge(&other.latencies);
        self.bytes += other.bytes;
    }
}

#[derive(Debug)]
enum Phase {
    Burst,
    Settling {
        since: Instant,
    },
    Baseline {
        since: Instant,
        before: ProducerLoad,
    },
    Sending {
        until: Instant,
        adjusted_at: Instant,
        before: ProducerLoad,
    },
}

/// Controls the catch-up rate from the observed producer latency.
#[derive(Debug)]
pub(super) struct CatchUpRate {
    /// Tolerated producer latency as a multiple of the baseline.
    slowdown: NonZeroU32,
    phase: Phase,
    /// The baseline: the producers' p99 latency in nanoseconds while nothing is sent.
    baseline: Option<u64>,
    rate: u64,
    /// Bytes sent since the phase began or the rate changed.
    sent: u64,
    last_sent: Option<Instant>,
    /// Start time of the outstanding collection of shard statistics.
    collecting_since: Option<Instant>,
}

impl CatchUpRate {
    pub(super) fn new(slowdown: NonZeroU32) -> Self {
        Self {
            slowdown,
            phase: Phase::Burst,
            baseline: None,
            rate: UNLIMITED_RATE,
            sent: 0,
            last_sent: None,
            collecting_since: None,
        }
    }

    /// Records that `bytes` are sent now.
    pub(super) fn record_sent(&mut self, bytes: u64, now: Instant) {
        self.sent += bytes;
        self.last_sent = Some(now);
    }

    /// Returns the rate in bytes per second that applies while sending is allowed.
    pub(super) fn rate(&self) -> u64 {
        self.rate
    }

    /// Returns whether the caller may send now.
    pub(super) fn permission(&mut self, now: Instant) -> Permission {
        let elapsed = |since: Instant| now.saturating_duration_since(since);
        if self
            .last_sent
            .is_some_and(|last| elapsed(last) > IDLE_RESET_TIME)
        {
            *self = Self::new(self.slowdown);
        }
        let due = match &self.phase {
            Phase::Burst if self.sent < BURST_BYTES => return Permission::Now,
            Phase::Burst => return self.pause(now),
            Phase::Settling { since } => *since + SETTLING_TIME,
            Phase::Baseline { since, .. } => *since + BASELINE_TIME,
            Phase::Sending { adjusted_at, .. } => *adjusted_at + ADJUSTMENT_INTERVAL,
        };
        let remaining = due.saturating_duration_since(now);
        if remaining.is_zero()
            && self
                .collecting_since
                .is_none_or(|requested_at| elapsed(requested_at) >= COLLECTION_TIMEOUT)
        {
            self.collecting_since = Some(now);
            return Permission::CollectStatistics;
        }
        match self.phase {
            Phase::Sending { .. } => Permission::Now,
            _ => Permission::In(remaining.max(RETRY_INTERVAL)),
        }
    }

    /// Processes the statistics that a caller collected after `Permission::CollectStatistics`.
    pub(super) fn record_load(&mut self, now: Instant, load: ProducerLoad) {
        if self.collecting_since.take().is_none() {
            // Another task has already delivered them.
            return;
        }
        match &self.phase {
            Phase::Burst => {}
            Phase::Settling { .. } => {
                let before = load;
                self.phase = Phase::Baseline { since: now, before };
            }
            Phase::Baseline { before, .. } => {
                let latencies = load.latencies.since(&before.latencies);
                self.update_baseline(&latencies);
                self.send(now + SENDING_TIME, now, load);
            }
            Phase::Sending {
                until,
                adjusted_at,
                before,
            } => {
                let (until, elapsed) = (*until, now.saturating_duration_since(*adjusted_at));
                let latencies = load.latencies.since(&before.latencies);
                let added = load.bytes.saturating_sub(before.bytes);
                if !latencies.is_empty() && (self.baseline.is_none() || now >= until) {
                    self.pause(now);
                    return;
                }
                self.adapt(&latencies, per_second(added, elapsed), elapsed);
                self.send(until, now, load);
            }
        }
    }

    fn pause(&mut self, now: Instant) -> Permission {
        self.phase = Phase::Settling { since: now };
        Permission::In(SETTLING_TIME)
    }

    fn send(&mut self, until: Instant, adjusted_at: Instant, before: ProducerLoad) {
        self.sent = 0;
        self.phase = Phase::Sending {
            until,
            adjusted_at,
            before,
        };
    }

    /// Updates the baseline from the latencies measured during a pause.
    fn update_baseline(&mut self, latencies: &Counts) {
        let p99 = (!latencies.is_empty()).then(|| latencies.quantile(0.99));
        self.baseline = match (self.baseline, p99) {
            (Some(baseline), Some(p99)) => Some(baseline.midpoint(p99)),
            (None, Some(p99)) => {
                self.rate = INITIAL_RATE;
                Some(p99)
            }
            (_, None) => {
                self.rate = UNLIMITED_RATE;
                None
            }
        };
    }

    /// Adjusts the rate from the latencies measured while sending for `elapsed`. `produce_rate` is the
    /// produce rate in bytes per second.
    fn adapt(&mut self, latencies: &Counts, produce_rate: u64, elapsed: Duration) {
        let Some(baseline) = self.baseline else {
            return;
        };
        let times = u64::from(self.slowdown.get());
        let tolerated = baseline.max(MIN_BASELINE_NS).saturating_mul(times);
        let rate = match latencies.is_empty() {
            true => self.rate * 2,
            false if latencies.quantile(0.99) <= tolerated => self.rate / 10 * 11,
            // The achieved rate may have been below the limit.
            false => self.rate.min(per_second(self.sent, elapsed)) / 10 * 7,
        };
        self.rate = rate.max(MIN_RATE + 2 * produce_rate).min(UNLIMITED_RATE);
    }
}

fn per_second(bytes: u64, time: Duration) -> u64 {
    let micros = time.as_micros().max(1);
    u64::try_from(u128::from(bytes) * 1_000_000 / micros).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A model broker whose device delivers `bandwidth` bytes per second. Producer latency starts at 1
    /// ms and grows with the load.
    struct Broker {
        bandwidth: f64,
        has_producers: bool,
        latencies: Vec<u64>,
        now: Instant,
        catch_up_rate: CatchUpRate,
    }

    const RUN: u64 = 256 << 10;

    impl Broker {
        fn new(bandwidth: f64, has_producers: bool) -> Self {
            Self {
                bandwidth,
                has_producers,
                latencies: Vec::new(),
                now: Instant::now(),
                catch_up_rate: CatchUpRate::new(NonZeroU32::new(2).expect("two is not zero")),
            }
        }

        fn producer_load(latencies: &[u64]) -> ProducerLoad {
            let mut sorted = latencies.to_vec();
            sorted.sort_unstable();
            let mut counts = Counts::default();
            for group in sorted.chunk_by(|a, b| a == b) {
                counts.counts.push((group[0], group.len() as u64));
            }
            ProducerLoad {
                latencies: counts,
                bytes: 0,
            }
        }

        /// Sends for `time`, and returns the bytes per second and the producers' p99 latency.
        fn send(&mut self, time: Duration) -> (f64, u64) {
            let (started_at, first, mut sent) = (self.now, self.latencies.len(), 0);
            while self.now - started_at < time {
                let (rate, duration) = match self.catch_up_rate.permission(self.now) {
                    Permission::Now => {
                        let rate = (self.catch_up_rate.rate() as f64).min(self.bandwidth);
                        self.catch_up_rate.record_sent(RUN, self.now);
                        sent += RUN;
                        (rate, Duration::from_secs_f64(RUN as f64 / rate))
                    }
                    Permission::In(wait) => (0.0, wait),
                    Permission::CollectStatistics => {
                        let load = Self::producer_load(&self.latencies);
                        self.catch_up_rate.record_load(self.now, load);
                        continue;
                    }
                };
                let mut until = Duration::ZERO;
                while self.has_producers && until < duration {
                    let busy = rate / self.bandwidth;
                    self.latencies
                        .push((1_000_000.0 * (1.0 + 4.0 * busy)) as u64);
                    until += Duration::from_millis(1);
                }
                self.now += duration;
            }
            let latencies = Self::producer_load(&self.latencies[first..]).latencies;
            (sent as f64 / time.as_secs_f64(), latencies.quantile(0.99))
        }
    }

    #[test]
    fn catch_up_is_unlimited_without_producers() {
        let mut broker = Broker::new(1e9, false);
        let (rate, _) = broker.send(Duration::from_secs(20));
        assert!(rate > 0.95e9, "{rate}");
    }

    #[test]
    fn catch_up_at_most_doubles_produce_latency() {
        let mut broker = Broker::new(1e9, true);
        broker.send(Duration::from_secs(10));
        let (rate, p99) = broker.send(Duration::from_secs(30));
        // Latency doubles at a quarter of the device's bandwidth.
        assert!((0.15e9..0.27e9).contains(&rate), "{rate}");
        assert!(p99 < 2_200_000, "{p99}");
    }

    #[test]
    fn producers_that_start_later_are_considered() {
        let mut broker = Broker::new(1e9, false);
        broker.send(Duration::from_secs(5));
        broker.has_producers = true;
        broker.send(Duration::from_secs(10));
        let (_, p99) = broker.send(Duration::from_secs(10));
        assert!(p99 < 2_200_000, "{p99}");
    }

    #[test]
    fn a_small_backlog_is_not_throttled() {
        let mut broker = Broker::new(1e9, true);
        for _ in 0..3 {
            for _ in 0..BURST_BYTES / RUN {
                let permission = broker.catch_up_rate.permission(broker.now);
                assert_eq!(
                    (permission, broker.catch_up_rate.rate()),
                    (Permission::Now, UNLIMITED_RATE)
                );
                broker.catch_up_rate.record_sent(RUN, broker.now);
            }
            broker.now += 2 * IDLE_RESET_TIME;
        }
    }

    #[test]
    fn one_task_collects_statistics_and_the_others_continue() {
        let mut catch_up_rate = CatchUpRate::new(NonZeroU32::MIN);
        let mut now = Instant::now();
        catch_up_rate.send(now + SENDING_TIME, now, ProducerLoad::default());
        now += ADJUSTMENT_INTERVAL;
        assert_eq!(catch_up_rate.permission(now), Permission::CollectStatistics);
        assert_eq!(catch_up_rate.permission(now), Permission::Now);
        now += COLLECTION_TIMEOUT;
        let message = "the task that was to collect may have ended";
        assert_eq!(
            catch_up_rate.permission(now),
            Permission::CollectStatistics,
            "{message}"
        );
        catch_up_rate.record_load(now, ProducerLoad::default());
        let rate = catch_up_rate.rate();
        catch_up_rate.record_load(now, ProducerLoad::default());
        assert_eq!(
            catch_up_rate.rate(),
            rate,
            "a repeated sample does not change the rate"
        );
        assert_eq!(catch_up_rate.permission(now), Permission::Now);
    }

    #[test]
    fn the_catch_up_rate_exceeds_the_produce_rate() {
        let mut catch_up_rate = CatchUpRate::new(NonZeroU32::MIN);
        catch_up_rate.baseline = Some(1_000);
        let latencies = Counts {
            sum_ns: 0,
            counts: vec![(1_000_000, 100)],
        };
        catch_up_rate.adapt(&latencies, 100 << 20, ADJUSTMENT_INTERVAL);
        assert_eq!(catch_up_rate.rate, MIN_RATE + (200 << 20));
        catch_up_rate.adapt(&latencies, 0, ADJUSTMENT_INTERVAL);
        assert_eq!(catch_up_rate.rate, MIN_RATE);
    }
}
