//! Time per stage inside the brokers during a run, computed as the difference between two readings
//! of each broker's histograms.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use millrace_client::Client;
use millrace_doctor::{Diagnosis, Samples, diagnose};
use millrace_latency::{Counts, Document, Stage, Summary, VERSION, sample};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, JoinSet};

use crate::measure::Step;

/// Growth factor of the odds, 1 / (1 - quantile), from one distribution step to the next.
const ODDS_GROWTH: f64 = 1.1;

/// Timeout for reading the histograms, in case the broker has died.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of the brokers at one time.
struct Readings {
    /// The histograms of each broker, or `None` for one that did not respond.
    histograms: BTreeMap<i64, Option<Document>>,
    samples: Samples,
}

/// The merged histograms of a measurement.
#[derive(Debug)]
pub struct ClusterStages {
    pub(crate) document: Document,
    pub(crate) covered: Vec<i64>,
    pub(crate) missing: Vec<i64>,
    /// The doctor's findings, in a ramp.
    pub(crate) diagnosis: Option<Diagnosis>,
}

/// Reads a cluster's histograms. Other brokers and older versions provide none.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    pub(crate) client: Option<Client>,
    /// Whether to read the doctor's samples too.
    pub(crate) diagnoses: bool,
}

impl Probe {
    /// Reads each broker separately, so that one that fails or restarts can be left out exactly.
    async fn read(&self) -> Option<Readings> {
        let client = self.client.as_ref()?;
        let metadata = tokio::time::timeout(RESPONSE_TIMEOUT, client.metadata(Some(&[]))).await;
        let mut tasks = JoinSet::new();
        for broker in metadata.ok()?.ok()?.brokers {
            let (client, diagnoses) = (client.clone(), self.diagnoses);
            tasks.spawn(async move {
                let page = async |path: &'static str| {
                    let json = client.observe_at(broker.id, path);
                    let json = tokio::time::timeout(RESPONSE_TIMEOUT, json).await;
                    json.ok().and_then(Result::ok).unwrap_or_default()
                };
                let document = serde_json::from_str::<Document>(&page("/hist?format=json").await);
                let sample = match diagnoses {
                    true => serde_json::from_str(&page(sample::PATH).await).ok(),
                    false => None,
                };
                (broker.id.0, document.ok(), sample)
            });
        }
        let (mut histograms, mut samples) = (BTreeMap::new(), Samples::new());
        for (broker, document, sample) in tasks.join_all().await {
            histograms.insert(broker.into(), document.filter(|it| it.version == VERSION));
            samples.insert(broker, sample.ok_or_else(String::new));
        }
        Some(Readings {
            histograms,
            samples,
        })
    }

    /// Takes a baseline reading at `from`. [`Observation::end`] returns the difference.
    pub(crate) fn start(self, from: Instant) -> Observation {
        let probe = self.clone();
        let before = tokio::spawn(async move {
            tokio::time::sleep_until(from.into()).await;
            Some((probe.read().await?, Instant::now()))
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
    before: JoinHandle<Option<(Readings, Instant)>>,
}

impl Observation {
    /// Returns the counts since the baseline, or `None` if no broker responds.
    pub(crate) async fn end(self) -> Option<ClusterStages> {
        let (before, read_at) = self.before.await.ok()??;
        let elapsed = read_at.elapsed().as_secs_f64();
        let now = self.probe.read().await?;
        let diagnosis = (self.probe.diagnoses).then(|| diagnose(&before.samples, &now.samples));
        let (before, mut now) = (before.histograms, now.histograms);
        for broker in before.keys() {
            now.entry(*broker).or_default();
        }
        let mut stages = ClusterStages {
            document: Document::default(),
            covered: Vec::new(),
            missing: Vec::new(),
            diagnosis,
        };
        for (broker, now) in now {
            match (now, before.get(&broker)) {
                // A broker that has restarted has run for less than the measurement.
                (Some(now), Some(Some(before))) if now.uptime_seconds >= elapsed => {
                    stages.document.merge(&now.since(before));
                    stages.covered.push(broker);
                }
                _ => stages.missing.push(broker),
            }
        }
        (!stages.covered.is_empty()).then_some(stages)
    }
}

/// The broker's share of a run's latency, by stage.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Breakdown {
    /// The stages that batches passed through, in order.
    pub stages: Vec<StageReport>,
    /// The sum of the medians of the stages that a producer waits for.
    pub produce_medians_us: Option<f64>,
    /// The ids of the brokers that the stages cover.
    #[serde(default)]
    pub brokers: Vec<i64>,
    /// The ids of the brokers that are left out, because they did not respond or restarted.
    #[serde(default)]
    pub missing_brokers: Vec<i64>,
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
            ..Self::default()
        }
    }
}

impl From<&ClusterStages> for Breakdown {
    fn from(stages: &ClusterStages) -> Self {
        Self {
            brokers: stages.covered.clone(),
            missing_brokers: stages.missing.clone(),
            ..Self::from(&stages.document)
        }
    }
}

impl Breakdown {
    /// Names the brokers that the stages cover.
    pub(crate) fn coverage(&self) -> String {
        let list = |ids: &[i64]| {
            ids.iter()
                .map(i64::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        };
        let covered = match self.brokers.len() {
            0 => "one broker".to_owned(),
            1 => format!("broker {}", list(&self.brokers)),
            _ => format!("brokers {}", list(&self.brokers)),
        };
        match self.missing_brokers.is_empty() {
            true => covered,
            false => format!("{covered} (MISSING: {})", list(&self.missing_brokers)),
        }
    }

    /// Returns the latency of a stage that batches passed through.
    pub(crate) fn stage(&self, name: &str) -> Option<&Summary> {
        Some(&self.stages.iter().find(|row| row.stage == name)?.latency)
    }

    /// Returns the mean time of a write in the broker. Unlike medians, means can be added.
    pub(crate) fn write_mean_us(&self) -> Option<f64> {
        let mean = |stage: &Stage| Some(self.stage(stage.name())?.mean_us);
        // Earlier releases of the broker have no total.
        mean(&Stage::Total).or_else(|| {
            Stage::PRODUCE
                .iter()
                .filter_map(mean)
                .reduce(|sum, mean| sum + mean)
        })
    }

    /// Writes the stage table of the text report. `client_mean_us` is the mean acknowledgement
    /// latency.
    pub(crate) fn write(
        &self,
        f: &mut fmt::Formatter<'_>,
        client_mean_us: Option<f64>,
    ) -> fmt::Result {
        writeln!(f, "  inside {}:", self.coverage())?;
        for StageReport { stage, latency, .. } in &self.stages {
            writeln!(
                f,
                "    stage {stage:<10}us: p50 {:.1}  p99 {:.1}  p99.9 {:.1}  max {:.1}  mean {:.1}  ({} batches)",
                latency.p50_us,
                latency.p99_us,
                latency.p99_9_us,
                latency.max_us,
                latency.mean_us,
                latency.count
            )?;
        }
        match self.write_mean_us().zip(client_mean_us) {
            // Other clients' slower writes can raise the broker's mean above the client's.
            Some((broker, client)) if broker <= client => writeln!(
                f,
                "  mean ack: {broker:.0} us in the broker, {:.0} us in the network and the client",
                client - broker
            ),
            _ => Ok(()),
        }
    }
}

fn distribution(counts: &Counts) -> Vec<Step> {
    let count = counts.count();
    let mut steps = Vec::new();
    let mut odds = 1.0;
    while odds < count as f64 {
        let quantile = 1.0 - 1.0 / odds;
        steps.push(step(counts, quantile, count));
        odds *= ODDS_GROWTH;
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
        let histogram = |nanos: &dyn Fn(u64) -> u64| {
            let mut latency = Latency::fine();
            (0..1_000).for_each(|n| latency.record(nanos(n), 1));
            Counts::from(&latency)
        };
        let stages = [
            StageCounts::new(Stage::Append, histogram(&|_| 2_000)),
            StageCounts::new(Stage::Device, histogram(&|n| 70_000 + n * 10)),
            StageCounts::new(Stage::Ack, histogram(&|_| 5_000)),
            StageCounts::new(Stage::Deliver, Counts::default()),
        ];
        Document {
            version: VERSION,
            stages: stages.into(),
            ..Document::default()
        }
    }

    #[test]
    fn the_breakdown_lists_the_recorded_stages() {
        let breakdown = Breakdown::from(&document());
        let names: Vec<&str> = breakdown.stages.iter().map(|s| s.stage.as_str()).collect();
        assert_eq!(names, ["append", "device", "ack"]);
        let mean = breakdown.write_mean_us().expect("there were batches");
        assert!((mean - 82.0).abs() < 0.2, "{mean}");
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
