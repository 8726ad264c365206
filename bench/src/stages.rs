//! Time per stage inside the broker during a run, computed as the difference between two readings
//! of its histograms.

use std::fmt;
use std::time::{Duration, Instant};

use millrace_client::Client;
use millrace_latency::{Counts, Document, Stage, Summary, VERSION};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use crate::measure::Step;

/// Growth factor of the odds, 1 / (1 - quantile), from one distribution step to the next.
const ODDS: f64 = 1.1;

/// Timeout for reading the histograms, in case the broker has died.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads a broker's histograms. Other brokers and older versions provide none.
#[derive(Clone, Debug)]
pub(crate) struct Probe(Option<Client>);

impl Probe {
    /// Creates a probe that uses `client`, if there is one.
    pub(crate) fn new(client: Option<Client>) -> Self {
        Self(client)
    }

    /// Reads the histograms of all shards since the broker started.
    pub(crate) async fn read(&self) -> Option<Document> {
        let client = self.0.as_ref()?;
        let json = client.observe("/hist?format=json").await.ok()?;
        let document: Document = serde_json::from_str(&json).ok()?;
        (document.version == VERSION).then_some(document)
    }

    /// Takes a baseline reading at `from`. [`Observation::end`] returns the difference.
    pub(crate) fn start(self, from: Instant) -> Observation {
        let probe = self.clone();
        let before = tokio::spawn(async move {
            tokio::time::sleep_until(from.into()).await;
            let read = tokio::time::timeout(ANSWER_TIMEOUT, probe.read()).await;
            read.ok().flatten()
        });
        Observation {
            probe: self,
            before,
        }
    }
}

/// An observation of the broker's histograms during a run.
pub(crate) struct Observation {
    probe: Probe,
    before: JoinHandle<Option<Document>>,
}

impl Observation {
    /// Returns the counts since the baseline, or `None` if the broker does not respond.
    pub(crate) async fn end(self) -> Option<Document> {
        let before = self.before.await.ok()??;
        let now = tokio::time::timeout(ANSWER_TIMEOUT, self.probe.read());
        Some(now.await.ok()??.since(&before))
    }
}

/// The broker's share of a run's latency, by stage.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Breakdown {
    /// The stages that batches passed through, in order.
    pub stages: Vec<StageReport>,
    /// The sum of the medians of the stages that a producer waits for.
    pub produce_medians_us: Option<f64>,
}

/// The latency of one stage.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StageReport {
    /// The stage's name.
    pub stage: String,
    /// The summary statistics.
    #[serde(flatten)]
    pub latency: Summary,
    /// The distribution, in steps that get finer towards 100 %.
    pub distribution: Vec<Step>,
}

impl From<&Document> for Breakdown {
    fn from(document: &Document) -> Self {
        let stages = Stage::ALL.iter().filter_map(|stage| {
            let counts = document.stage(*stage).filter(|counts| !counts.is_empty())?;
            Some(StageReport {
                stage: stage.name().to_owned(),
                latency: counts.summary(),
                distribution: distribution(counts),
            })
        });
        Self {
            stages: stages.collect(),
            produce_medians_us: document.sum_of_produce_medians_us(),
        }
    }
}

impl Breakdown {
    /// Returns the part of the client's median that is spent outside the broker: in the network and
    /// the client.
    #[must_use]
    pub fn outside_us(&self, client_median_us: f64) -> Option<f64> {
        self.produce_medians_us
            .map(|broker| client_median_us - broker)
    }

    /// Writes the stage table of the text report. `client_median_us` is the median acknowledgement
    /// latency.
    pub(crate) fn write(
        &self,
        f: &mut fmt::Formatter<'_>,
        client_median_us: Option<f64>,
    ) -> fmt::Result {
        for StageReport { stage, latency, .. } in &self.stages {
            writeln!(
                f,
                "  in the broker, {stage:<10}us: p50 {:.1}  p99 {:.1}  p99.9 {:.1}  max {:.1}  mean {:.1}  ({} batches)",
                latency.p50_us,
                latency.p99_us,
                latency.p99_9_us,
                latency.max_us,
                latency.mean_us,
                latency.count
            )?;
        }
        let (Some(sum), Some(client)) = (self.produce_medians_us, client_median_us) else {
            return Ok(());
        };
        writeln!(
            f,
            "  sum of the broker's medians {sum:.1} us, the client's median {client:.1} us: {:.1} us in the network and the client",
            client - sum
        )
    }
}

fn distribution(counts: &Counts) -> Vec<Step> {
    let count = counts.count();
    let mut steps = Vec::new();
    let mut odds = 1.0;
    while odds < count as f64 {
        let quantile = 1.0 - 1.0 / odds;
        steps.push(step(counts, quantile, count));
        odds *= ODDS;
    }
    steps.push(step(counts, 1.0, count));
    steps
}

fn step(counts: &Counts, quantile: f64, count: u64) -> Step {
    Step {
        quantile,
        us: counts.quantile(quantile) as f64 / 1e3,
        count: (quantile * count as f64).round() as u64,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use millrace_latency::{Latency, StageCounts};

    /// A thousand batches: 2 us to append, 70 to 80 us on the device, 5 us for the acknowledgement.
    pub(crate) fn document() -> Document {
        let of = |nanos: &dyn Fn(u64) -> u64| {
            let mut latency = Latency::fine();
            (0..1_000).for_each(|n| latency.record(nanos(n), 1));
            Counts::from(&latency)
        };
        let stages = [
            StageCounts::new(Stage::Append, of(&|_| 2_000)),
            StageCounts::new(Stage::Device, of(&|n| 70_000 + n * 10)),
            StageCounts::new(Stage::Ack, of(&|_| 5_000)),
            StageCounts::new(Stage::Deliver, Counts::default()),
        ];
        Document {
            version: VERSION,
            stages: stages.into(),
            ..Document::default()
        }
    }

    #[test]
    fn the_breakdown_has_what_batches_went_through() {
        let breakdown = Breakdown::from(&document());
        let names: Vec<&str> = breakdown.stages.iter().map(|s| s.stage.as_str()).collect();
        assert_eq!(names, ["append", "device", "ack"]);
        let outside = breakdown.outside_us(100.0).expect("there were batches");
        assert!((outside - 18.0).abs() < 0.2, "{outside}");
        let device = &breakdown.stages[1];
        assert!(
            device
                .distribution
                .is_sorted_by(|a, b| a.us <= b.us && a.quantile < b.quantile)
        );
        let last = device
            .distribution
            .last()
            .map(|step| (step.quantile, step.count));
        assert_eq!(last, Some((1.0, 1_000)));
    }
}
