//! When the records of an application producer are due. No I/O.

use std::time::Duration;

/// Absorbs rounding errors, so that a record that is due at a time is never counted before it.
const TOLERANCE: f64 = 1e-6;

/// The times of one producer's records, which are numbered from zero.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    /// The mean time between records, in nanoseconds.
    gap: f64,
    /// The mean number of records that are due together.
    burst: f64,
    phase: Phase,
}

/// The position of each burst within its share of the time.
#[derive(Clone, Copy, Debug)]
enum Phase {
    Fixed(f64),
    Random { seed: u64 },
}

impl Schedule {
    /// Spaces records evenly. The first is due after `phase` of a gap.
    pub(crate) fn even(rate: f64, phase: f64) -> Self {
        Self {
            gap: 1e9 / rate,
            burst: 1.0,
            phase: Phase::Fixed(phase),
        }
    }

    /// Spaces bursts irregularly, so that batches grow smoothly with the rate and the linger time.
    pub(crate) fn irregular(rate: f64, burst: f64, seed: u64) -> Self {
        Self {
            gap: 1e9 / rate,
            burst,
            phase: Phase::Random { seed },
        }
    }

    /// Returns when a record is due.
    pub(crate) fn due(&self, record: u64) -> Duration {
        self.burst_due((record as f64 / self.burst).floor())
    }

    /// Returns the number of records that are due before `time`.
    pub(crate) fn records_before(&self, time: Duration) -> u64 {
        let burst = (time.as_nanos() as f64 / self.gap / self.burst + TOLERANCE).floor();
        let bursts = burst + f64::from(self.burst_due(burst) < time);
        (bursts * self.burst).ceil() as u64
    }

    /// Returns the mean time in which this many records become due.
    pub(crate) fn time_of(&self, records: usize) -> Duration {
        Duration::from_nanos((records as f64 * self.gap) as u64)
    }

    fn burst_due(&self, burst: f64) -> Duration {
        let phase = match self.phase {
            Phase::Fixed(phase) => phase,
            Phase::Random { seed } => fastrand::Rng::with_seed((seed << 40) ^ burst as u64).f64(),
        };
        Duration::from_nanos(((burst + phase) * self.burst * self.gap).round() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_before_a_time_agrees_with_the_due_times() {
        for schedule in [
            Schedule::even(3_000.0 / 7.0, 0.0),
            Schedule::even(1_000.0, 0.5),
            Schedule::irregular(1_000.0, 1.0, 1),
            Schedule::irregular(1_000.0, 7.5, 2),
        ] {
            let times: Vec<_> = (0..5_000).map(|record| schedule.due(record)).collect();
            assert!(times.is_sorted());
            for time in (0..4_000).map(Duration::from_millis) {
                let before = times.partition_point(|due| *due < time) as u64;
                assert_eq!(schedule.records_before(time), before, "{schedule:?}");
            }
        }
    }
}
