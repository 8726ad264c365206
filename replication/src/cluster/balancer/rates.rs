//! Moving averages of the traffic of each partition, from the counters of consecutive reports.

use std::collections::BTreeMap;

use millrace_model::LogId;

use super::gauges::Metric;
use super::{LoadResponse, Sample};

/// Bytes per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rate {
    produced: f64,
    consumed: f64,
}

/// The rates of the partitions that have traffic.
#[derive(Clone, Debug, Default)]
pub(super) struct Rates(BTreeMap<LogId, Rate>);

impl Rate {
    pub(super) fn for_metric(self, metric: Metric) -> f64 {
        match metric {
            Metric::Writes => self.produced,
            Metric::Clients | Metric::Shard => self.produced + self.consumed,
        }
    }
}

impl Rates {
    /// Returns the rates between two samples. A counter that was reset contributes nothing.
    pub(super) fn between(earlier: &Sample, newer: &Sample) -> Self {
        let seconds = (newer.at.0 - earlier.at.0).max(1) as f64 / 1000.0;
        let mut rates = Self::default();
        for (broker, response) in &newer.responses {
            let previous = earlier.responses.get(broker).and_then(LoadResponse::report);
            let (Some(previous), Some(report)) = (previous, response.report()) else {
                continue;
            };
            for replica in report
                .replicas
                .iter()
                .filter(|it| it.produced > 0 || it.consumed > 0)
            {
                let Some(before) = previous.replica(replica.log) else {
                    continue;
                };
                let rate = rates.0.entry(replica.log).or_default();
                rate.produced += replica.produced.saturating_sub(before.produced) as f64 / seconds;
                // Reads from a follower do not move with the leadership.
                let is_leader = |it: &Sample| {
                    it.cluster
                        .partition(replica.log)
                        .is_some_and(|it| it.leader == Some(*broker))
                };
                if is_leader(newer) || is_leader(earlier) {
                    rate.consumed +=
                        replica.consumed.saturating_sub(before.consumed) as f64 / seconds;
                }
            }
        }
        rates
    }

    /// Moves the averages towards `latest` by the fraction `weight`.
    pub(super) fn blend(&mut self, latest: &Self, weight: f64) {
        self.0.retain(|log, rate| {
            rate.produced *= 1.0 - weight;
            rate.consumed *= 1.0 - weight;
            rate.for_metric(Metric::Clients) >= 1.0 || latest.0.contains_key(log)
        });
        for (log, latest) in &latest.0 {
            let rate = self.0.entry(*log).or_default();
            rate.produced += latest.produced * weight;
            rate.consumed += latest.consumed * weight;
        }
    }

    pub(super) fn for_log(&self, log: LogId) -> Rate {
        self.0.get(&log).copied().unwrap_or_default()
    }
}
