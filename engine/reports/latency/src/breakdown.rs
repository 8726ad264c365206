//! The time that writes spent in each stage, grouped by their total latency.
//!
//! The histograms of the stages cannot explain a percentile of the total, because the slowest
//! samples of each stage belong to different writes. Here, each bucket of the total latency holds
//! the sum of every stage over its writes. These sums can be added and subtracted like counts.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Stage;
use crate::scale::Scale;

/// Eight buckets per doubling take 14 KiB in total.
type Buckets = Scale<3>;

/// Nanoseconds for each stage of [`Stage::PRODUCE`].
pub type StageNanos = [u64; Stage::PRODUCE.len()];

/// The writes in one bucket of the total latency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "JsonSums", into = "JsonSums")]
struct Sums {
    count: u64,
    /// The sums wrap, so that their differences stay exact.
    stages_ns: StageNanos,
}

/// [`Sums`] in the layout that [`crate::stage_list`] describes.
#[derive(Serialize, Deserialize)]
struct JsonSums {
    count: u64,
    #[serde(default)]
    socket_ns: u64,
    stages_ns: [u64; 6],
}

impl From<Sums> for JsonSums {
    fn from(Sums { count, stages_ns }: Sums) -> Self {
        let [socket_ns, mut stages_ns @ ..] = stages_ns;
        stages_ns[0] = stages_ns[0].wrapping_add(socket_ns);
        Self {
            count,
            socket_ns,
            stages_ns,
        }
    }
}

impl From<JsonSums> for Sums {
    fn from(json: JsonSums) -> Self {
        let mut stages_ns = [json.socket_ns; Stage::PRODUCE.len()];
        stages_ns[1..].copy_from_slice(&json.stages_ns);
        stages_ns[1] = stages_ns[1].wrapping_sub(json.socket_ns);
        Self {
            count: json.count,
            stages_ns,
        }
    }
}

/// The fixed-size table that a shard records into.
#[derive(Debug)]
pub struct BreakdownRecorder(Box<[Sums; Buckets::LEN]>);

/// The buckets that occur, with their lower bounds in nanoseconds, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Breakdown(Vec<(u64, Sums)>);

/// The writes between two percentiles of the total latency.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Band {
    /// The name, for example `slowest 1 %`.
    pub name: String,
    /// The number of writes.
    pub count: u64,
    /// Their mean total latency, which is the sum of `stages_us`.
    pub total_us: f64,
    /// Their mean time in each stage of [`Stage::PRODUCE`].
    #[serde(flatten, with = "crate::stage_list")]
    pub stages_us: [f64; Stage::PRODUCE.len()],
}

impl Sums {
    #[inline]
    fn combine(&mut self, other: &Self, operation: impl Fn(u64, u64) -> u64) {
        self.count = operation(self.count, other.count);
        for (sum, nanos) in self.stages_ns.iter_mut().zip(other.stages_ns) {
            *sum = operation(*sum, nanos);
        }
    }
}

impl Default for BreakdownRecorder {
    fn default() -> Self {
        Self(Box::new([Sums::default(); Buckets::LEN]))
    }
}

impl BreakdownRecorder {
    /// Records a write whose stages add up to `total` nanoseconds.
    #[inline]
    pub fn record(&mut self, total: u64, stages_ns: StageNanos) {
        let write = Sums {
            count: 1,
            stages_ns,
        };
        self.0[Buckets::bucket(total)].combine(&write, u64::wrapping_add);
    }
}

impl From<&BreakdownRecorder> for Breakdown {
    fn from(recorder: &BreakdownRecorder) -> Self {
        let used = recorder
            .0
            .iter()
            .enumerate()
            .filter(|(_, sums)| sums.count > 0);
        Self(used.map(|(at, sums)| (Buckets::start(at), *sums)).collect())
    }
}

impl Breakdown {
    /// Adds the writes of another shard or broker.
    pub fn merge(&mut self, other: &Self) {
        for (start, sums) in &other.0 {
            match self.find(*start) {
                Ok(at) => self.0[at].1.combine(sums, u64::wrapping_add),
                Err(at) => self.0.insert(at, (*start, *sums)),
            }
        }
    }

    /// Returns the writes added since the earlier snapshot `before`.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let added = self.0.iter().filter_map(|&(start, mut sums)| {
            let earlier = before
                .find(start)
                .map_or_else(|_| Sums::default(), |at| before.0[at].1);
            (sums.count > earlier.count).then(|| {
                sums.combine(&earlier, u64::wrapping_sub);
                (start, sums)
            })
        });
        Self(added.collect())
    }

    /// Returns the writes from p45 to p55, or `None` if there are no writes.
    #[must_use]
    pub fn median(&self) -> Option<Band> {
        self.band("median", 450, 550)
    }

    /// Returns the slowest 1 % of the writes, or `None` if there are no writes.
    #[must_use]
    pub fn tail(&self) -> Option<Band> {
        self.band("slowest 1 %", 990, 1000)
    }

    /// Returns the writes in the buckets from `nanos` upwards, or `None` if there are none.
    #[must_use]
    pub fn slower_than(&self, nanos: u64) -> Option<Band> {
        let slow = self.0.iter().filter(|(start, _)| *start >= nanos);
        Self(slow.copied().collect()).band("slow", 0, 1000)
    }

    /// Returns the median, the slowest 1 % and the slowest 0.1 %.
    #[must_use]
    pub fn bands(&self) -> Vec<Band> {
        let bands = [
            self.median(),
            self.tail(),
            self.band("slowest 0.1 %", 999, 1000),
        ];
        bands.into_iter().flatten().collect()
    }

    /// Returns the writes between two ranks, given in thousandths. A bucket that is partly inside
    /// contributes in proportion.
    fn band(&self, name: &str, from: u64, to: u64) -> Option<Band> {
        let total_count: u64 = self.0.iter().map(|(_, sums)| sums.count).sum();
        let first = total_count.saturating_mul(from) / 1000;
        let end = total_count.saturating_mul(to).div_ceil(1000);
        let count = Some(end - first).filter(|count| *count > 0)?;
        let (mut cumulative, mut stages_us) = (0, [0.0; Stage::PRODUCE.len()]);
        for (_, sums) in &self.0 {
            let overlap = (cumulative + sums.count)
                .min(end)
                .saturating_sub(cumulative.max(first));
            cumulative += sums.count;
            let weight = overlap as f64 / sums.count.max(1) as f64 / count as f64;
            for (us, nanos) in stages_us.iter_mut().zip(sums.stages_ns) {
                *us += weight * nanos as f64 / 1e3;
            }
        }
        Some(Band {
            name: name.to_owned(),
            count,
            total_us: stages_us.iter().sum(),
            stages_us,
        })
    }

    fn find(&self, start: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&start, |(start, _)| *start)
    }
}

impl Band {
    /// Returns each stage with its mean time in microseconds.
    pub fn stages(&self) -> impl Iterator<Item = (Stage, f64)> {
        Stage::PRODUCE.iter().copied().zip(self.stages_us)
    }

    /// Returns the stage that took the most time, and its percentage of the total.
    #[must_use]
    pub fn largest(&self) -> (Stage, f64) {
        let largest = self.stages().max_by(|a, b| a.1.total_cmp(&b.1));
        let (stage, us) = largest.unwrap_or((Stage::Total, self.total_us));
        (stage, 100.0 * us / self.total_us.max(f64::MIN_POSITIVE))
    }
}

/// Formats the bands as a text table after an empty line, or as nothing if there are no writes.
impl fmt::Display for Breakdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        write!(f, "\n{:<13}{:>9}{:>11}", "mean of", "count", "total")?;
        for stage in Stage::PRODUCE {
            write!(f, "{:>11}", stage.name())?;
        }
        writeln!(f, "  largest")?;
        for band in self.bands() {
            write!(
                f,
                "{:<13} {:>8}{:>11.1}",
                band.name, band.count, band.total_us
            )?;
            for us in band.stages_us {
                write!(f, "{us:>11.1}")?;
            }
            let (stage, percent) = band.largest();
            writeln!(f, "  {} {percent:.0} %", stage.name())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TYPICAL: StageNanos = [400, 600, 1_000, 2_000, 90_000, 5_000, 1_000];
    const SLOW_FOLLOWER: StageNanos = [400, 600, 1_000, 2_000, 90_000, 9_905_000, 1_000];

    fn breakdown_of(writes: &[(usize, StageNanos)]) -> Breakdown {
        let mut recorder = BreakdownRecorder::default();
        for (times, stages) in writes {
            (0..*times).for_each(|_| recorder.record(stages.iter().sum(), *stages));
        }
        Breakdown::from(&recorder)
    }

    #[test]
    fn the_tail_can_have_another_cause_than_the_median() {
        let breakdown = breakdown_of(&[(995, TYPICAL), (5, SLOW_FOLLOWER)]);
        let bands = breakdown.bands().into_iter();
        let bands = bands.map(|it| (it.count, it.total_us.round(), it.largest().0));
        let expected = [
            (100, 100.0, Stage::Device),
            (10, 5_050.0, Stage::Replicate),
            (1, 10_000.0, Stage::Replicate),
        ];
        assert_eq!(bands.collect::<Vec<_>>(), expected);
        assert_eq!(breakdown_of(&[]).bands(), []);
        assert_eq!(breakdown_of(&[(1, TYPICAL)]).bands().len(), 3);
    }

    #[test]
    fn json_keeps_the_six_stages_of_earlier_releases() {
        let breakdown = breakdown_of(&[(1, [3_000, 1_000, 0, 0, 8_000, 0, 0])]);
        let json = serde_json::to_string(&(&breakdown, breakdown.bands())).unwrap();
        assert!(
            json.contains(r#""stages_ns":[4000,0,0,8000,0,0]"#),
            "{json}"
        );
        assert!(
            json.contains(r#""stages_us":[4.0,0.0,0.0,8.0,0.0,0.0]"#),
            "{json}"
        );
        let parse = |json: &str| serde_json::from_str::<(Breakdown, Vec<Band>)>(json).unwrap();
        assert_eq!(parse(&json), (breakdown.clone(), breakdown.bands()));
        let earlier = breakdown_of(&[(1, [0, 4_000, 0, 0, 8_000, 0, 0])]);
        assert_eq!(
            parse(&json.replace("socket", "unknown")),
            (earlier.clone(), earlier.bands())
        );
    }

    #[test]
    fn breakdowns_add_and_subtract_exactly() {
        let (first, other) = (
            breakdown_of(&[(3, SLOW_FOLLOWER)]),
            breakdown_of(&[(7, TYPICAL), (1, SLOW_FOLLOWER)]),
        );
        let mut merged = first.clone();
        merged.merge(&other);
        assert_eq!(merged, breakdown_of(&[(7, TYPICAL), (4, SLOW_FOLLOWER)]));
        assert_eq!(merged.since(&other), first);
        assert_eq!(first.since(&merged), breakdown_of(&[]));
    }
}
