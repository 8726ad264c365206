//! Decides how many bytes of background I/O may be in flight, from the time that producers wait
//! for the device. Performs no I/O.
//!
//! The *baseline* is the producers' mean wait while every class stays within its minimum rate.
//! It depends on the device and the load, so a *probe* closes the window at intervals to measure it.
//!
//! The first probe falls into the start of the work, which often disturbs it. The first baseline is
//! therefore at most the producers' wait before that start.
//!
//! A volume with a budget is fast until the budget is spent, and then stalls. Reacting to each
//! interval alone would return to that point again and again. The excess wait is therefore summed
//! as a *debt*, and the window grows only after good intervals have repaid it.

use std::ops::Range;
use std::time::{Duration, Instant};

/// The shortest time between two adjustments.
const INTERVAL: Duration = Duration::from_millis(50);

/// An interval is extended until it has this many waits, but not beyond [`MAX_INTERVAL`].
const MIN_WAITS: u64 = 16;
const MAX_INTERVAL: Duration = Duration::from_millis(500);

/// Fewer waits per second than this, such as a consumer's own commits, do not limit anything.
const MIN_WAITS_PER_SECOND: f64 = 10.0;

/// The time between two probes, which therefore cost a few percent.
const PROBE_PERIOD: Duration = Duration::from_secs(5);

/// Background I/O affects the producers for this long after it has ended, because a volume that it
/// has exhausted stalls until its budget is renewed.
const SETTLING_TIME: Duration = Duration::from_millis(100);

/// A probe also starts when the window has shrunk by this factor, because the baseline may have
/// risen.
const PROBE_SHRINKAGE: f64 = 4.0;

/// The first window holds one large read.
const INITIAL_BYTES: f64 = 512.0 * 1024.0;
const MIN_BYTES: f64 = 1024.0;
const MAX_BYTES: f64 = 64.0 * 1024.0 * 1024.0;

/// The part of the allowed slowdown that the window aims at. The rest is left for the errors of the
/// baseline and of the adjustments.
const AIM: f64 = 0.6;

/// The largest changes of one adjustment.
const GROWTH: f64 = 1.1;
const SHRINKAGE: f64 = 0.7;

/// The window grows this slowly within [`CAUTIOUS_RANGE`] of its size at the last stall, so that it
/// exceeds a budget only a little.
const CAUTIOUS_GROWTH: f64 = 1.01;
const CAUTIOUS_RANGE: Range<f64> = 0.4..1.2;

/// An interval with this multiple of the target counts as a stall.
const STALL: f64 = 4.0;

/// The bounds of the debt, in seconds multiplied by the slowdown beyond the target. A surplus
/// absorbs single slow writes, and an unrelated stall is forgiven within seconds.
const MAX_SURPLUS: f64 = 0.25;
const MAX_DEBT: f64 = 2.5;

/// A probe continues until the baseline is within this factor of the measured wait.
const MAX_ERROR: f64 = 1.25;

/// Shorter waits, in seconds, are not noticeable.
const MIN_BASELINE: f64 = 100e-6;

/// What all shards have reported so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteTotals {
    /// The number of times that a producer or an in-sync follower has waited for the device.
    pub(super) waits: u64,
    pub(super) wait_nanos: u64,
    /// The moving average of the latest waits, or zero before the first.
    pub(super) recent_wait_nanos: u64,
    /// The bytes that were added to logs, except by catch-up.
    pub(super) written_bytes: u64,
    /// The part of them that belongs to compacted topics.
    pub(super) compactable_bytes: u64,
}

impl WriteTotals {
    fn recent_wait(self) -> Option<f64> {
        let nanos = self.recent_wait_nanos;
        (nanos > 0).then(|| (nanos as f64 / 1e9).max(MIN_BASELINE))
    }
}

/// The bytes per second that were added to logs during an interval.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteRates {
    pub(super) all: f64,
    pub(super) compactable: f64,
}

/// How background I/O has used the window during an interval.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// Whether a class has had more than its minimum rate.
    pub(super) exceeds_minimum: bool,
    pub(super) has_waited: bool,
    pub(super) peak_bytes: u64,
    /// The lowest slowdown that any of its classes may cause.
    pub(super) max_slowdown: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    NoProducers,
    Probing,
    Limiting,
}

/// The limit on background I/O of one device.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) usage: Usage,
    phase: Phase,
    bytes: f64,
    /// In seconds.
    baseline: Option<f64>,
    /// The producers' wait just before background I/O began, in seconds.
    earlier_wait: Option<f64>,
    debt: f64,
    bytes_at_stall: f64,
    write_rates: WriteRates,
    /// The start of the interval, and the totals at that time.
    start: (Instant, WriteTotals),
    check_at: Instant,
    /// An interval that starts before this time cannot be a baseline.
    settled_at: Instant,
    /// The time of the last baseline, and the window at that time.
    last_probe: (Instant, f64),
}

impl Window {
    pub(super) fn new(now: Instant, totals: WriteTotals) -> Self {
        Self {
            usage: Usage::default(),
            phase: match totals.waits {
                0 => Phase::NoProducers,
                _ => Phase::Limiting,
            },
            bytes: INITIAL_BYTES,
            baseline: None,
            earlier_wait: totals.recent_wait(),
            debt: 0.0,
            bytes_at_stall: f64::INFINITY,
            write_rates: WriteRates::default(),
            start: (now, totals),
            check_at: now + INTERVAL,
            settled_at: now,
            last_probe: (now, INITIAL_BYTES),
        }
    }

    /// Returns the mean number of bytes that may be in flight. It is zero during a probe.
    pub(super) fn bytes(&self) -> f64 {
        match self.phase {
            Phase::NoProducers => f64::INFINITY,
            Phase::Probing => 0.0,
            Phase::Limiting => self.bytes,
        }
    }

    /// Returns the rates of the last interval.
    pub(super) fn write_rates(&self) -> WriteRates {
        self.write_rates
    }

    /// Returns the time before which [`Window::update`] does nothing.
    pub(super) fn check_at(&self) -> Instant {
        self.check_at
    }

    /// Ends the interval if it is complete.
    pub(super) fn update(&mut self, now: Instant, totals: impl FnOnce() -> WriteTotals) {
        if now < self.check_at {
            return;
        }
        self.check_at = now + INTERVAL;
        let (totals, (since, before)) = (totals(), self.start);
        let (waits, elapsed) = (totals.waits - before.waits, now - since);
        let is_settling = self.phase == Phase::Probing && since < self.settled_at;
        if waits < MIN_WAITS && elapsed < MAX_INTERVAL && !is_settling {
            return;
        }
        self.start = (now, totals);
        let (usage, seconds) = (std::mem::take(&mut self.usage), elapsed.as_secs_f64());
        self.write_rates = WriteRates {
            all: (totals.written_bytes - before.written_bytes) as f64 / seconds,
            compactable: (totals.compactable_bytes - before.compactable_bytes) as f64 / seconds,
        };
        if usage.exceeds_minimum {
            self.settled_at = now + SETTLING_TIME;
        }
        if is_settling && elapsed < MAX_INTERVAL {
            // The probe has not begun to measure.
        } else if (waits as f64) < MIN_WAITS_PER_SECOND * seconds {
            (self.phase, self.baseline) = (Phase::NoProducers, None);
            self.earlier_wait = totals.recent_wait().filter(|_| elapsed > PROBE_PERIOD);
        } else if elapsed > PROBE_PERIOD {
            // Without background I/O, nothing was observed, and the load may be another one now.
            *self = Self::new(now, totals);
        } else {
            let nanos = totals.wait_nanos.wrapping_sub(before.wait_nanos);
            let mean = (nanos as f64 / 1e9 / waits as f64).max(MIN_BASELINE);
            let allowed = f64::from(usage.max_slowdown.unwrap_or(u32::MAX)) - 1.0;
            let target = 1.0 + AIM * allowed;
            tracing::trace!(phase = ?self.phase, bytes = self.bytes, mean, baseline = self.baseline, "an interval of background I/O has ended");
            match since >= self.settled_at {
                true => self.update_baseline(now, mean, target, usage),
                false => self.limit(now, mean, target, seconds, usage),
            }
        }
    }

    fn update_baseline(&mut self, now: Instant, mean: f64, target: f64, usage: Usage) {
        if self.baseline.is_some_and(|it| mean > target * it) {
            // Background I/O was not the cause.
            (self.bytes, self.debt) = (self.bytes.max(self.last_probe.1), 0.0);
        } else if self.phase == Phase::Limiting && usage.has_waited {
            self.grow(GROWTH);
        }
        // One stall must not raise the baseline far, and a lower one applies at once.
        let blend = |old: f64| old.midpoint(mean).min(1.5 * old).min(MAX_ERROR * mean);
        let first = self.earlier_wait.map_or(mean, |it| it.min(mean));
        let baseline = self.baseline.map_or(first, blend);
        let is_first = self.baseline.replace(baseline).is_none();
        self.last_probe = (now, self.bytes);
        if is_first || self.phase != Phase::Probing || mean <= MAX_ERROR * baseline {
            self.phase = Phase::Limiting;
        }
    }

    fn limit(&mut self, now: Instant, mean: f64, target: f64, seconds: f64, usage: Usage) {
        if let Some(baseline) = self.baseline.filter(|_| self.phase == Phase::Limiting) {
            self.adjust(mean / baseline, target, seconds, usage);
        }
        let (probed_at, probed_bytes) = self.last_probe;
        if self.baseline.is_none()
            || now >= probed_at + PROBE_PERIOD
            || self.bytes * PROBE_SHRINKAGE < probed_bytes
        {
            self.phase = Phase::Probing;
        }
    }

    fn adjust(&mut self, slowdown: f64, target: f64, seconds: f64, usage: Usage) {
        self.debt = (self.debt + (slowdown - target) * seconds).clamp(-MAX_SURPLUS, MAX_DEBT);
        if slowdown > target && self.debt > 0.0 {
            let used = self
                .bytes
                .min(usage.peak_bytes.max(INITIAL_BYTES as u64) as f64);
            if slowdown > STALL * target {
                self.bytes_at_stall = used;
            }
            self.bytes = (used * (target / slowdown).max(SHRINKAGE)).max(MIN_BYTES);
        } else if slowdown < target && self.debt <= 0.0 && usage.has_waited {
            self.grow((target / slowdown).min(GROWTH));
        }
    }

    fn grow(&mut self, factor: f64) {
        let factor = match CAUTIOUS_RANGE.contains(&(self.bytes / self.bytes_at_stall)) {
            true => factor.min(CAUTIOUS_GROWTH),
            false => factor,
        };
        self.bytes = (self.bytes * factor).min(MAX_BYTES);
    }
}
