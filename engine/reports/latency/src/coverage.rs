//! The brokers that a report covers, and those that are missing from it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::display::visible;

/// The most by which the readings of one report can be apart: the timeouts of a query to a peer.
const READING_SKEW_SECONDS: f64 = 6.0;

/// Maximum characters shown of the reason why a broker is missing.
const MAX_REASON_CHARS: usize = 300;

/// The brokers of a report. All lists are empty in the reports of earlier releases.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Coverage {
    /// The brokers whose figures are included.
    pub covered: Vec<CoveredBroker>,
    /// The requested brokers whose figures are absent.
    pub missing: Vec<MissingBroker>,
    /// The other brokers of the cluster, which were not requested.
    pub others: Vec<u32>,
}

/// A broker whose figures are included in a report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CoveredBroker {
    /// The broker's ID.
    pub broker: u32,
    /// Seconds since it started, or zero if unknown.
    pub uptime_seconds: f64,
    /// Whether it runs an earlier release, which records neither `total` nor Kafka requests.
    pub stages_only: bool,
}

/// A broker whose figures are absent from a report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingBroker {
    /// The broker's ID.
    pub broker: u32,
    /// The reason.
    pub why: String,
}

impl Coverage {
    /// Adds the brokers of another report.
    pub fn merge(&mut self, other: &Self) {
        self.covered.extend(&other.covered);
        self.covered.sort_by_key(|it| it.broker);
        self.missing.extend_from_slice(&other.missing);
        self.missing.sort_by_key(|it| it.broker);
        self.others.extend(&other.others);
        self.others.sort_unstable();
        self.others.dedup();
        self.others.retain(|id| {
            self.covered.iter().all(|it| it.broker != *id)
                && self.missing.iter().all(|it| it.broker != *id)
        });
    }

    /// Returns the brokers that restarted in the `seconds` since `before`, or that only one of the
    /// two reports covers.
    pub(crate) fn interrupted(&self, before: &Self, seconds: f64) -> Vec<u32> {
        let uptime = |coverage: &Self, broker| {
            let found = coverage.covered.iter().find(|it| it.broker == broker);
            found.map(|it| it.uptime_seconds)
        };
        let min = (seconds - READING_SKEW_SECONDS).max(0.0);
        let brokers = self.covered.iter().chain(&before.covered);
        let mut brokers: Vec<u32> = brokers.map(|it| it.broker).collect();
        brokers.sort_unstable();
        brokers.dedup();
        brokers.retain(|id| {
            let uptimes = uptime(self, *id).zip(uptime(before, *id));
            uptimes.is_none_or(|(now, previous)| now - previous < min)
        });
        brokers
    }

    /// Returns the coverage of the difference between two reports.
    pub(crate) fn since(&self, before: &Self, seconds: f64) -> Self {
        let mut coverage = self.clone();
        for broker in self.interrupted(before, seconds) {
            coverage.covered.retain(|it| it.broker != broker);
            coverage.missing.retain(|it| it.broker != broker);
            let reason =
                "it restarted or missed a reading, so the figures are unreliable".to_owned();
            coverage.missing.push(MissingBroker {
                broker,
                why: reason,
            });
        }
        coverage
    }
}

/// Formats a line for the covered brokers, and one for each gap. Each line ends with a newline.
impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids = self.covered.iter().map(|it| it.broker.to_string());
        let ids = ids.collect::<Vec<_>>().join(", ");
        let total = self.covered.len() + self.missing.len() + self.others.len();
        match self.covered.len() {
            0 => {}
            1 => writeln!(f, "Covers broker {ids} (1 of {total})")?,
            count => writeln!(f, "Covers brokers {ids} ({count} of {total})")?,
        }
        for MissingBroker {
            broker,
            why: reason,
        } in &self.missing
        {
            writeln!(
                f,
                "MISSING broker {broker}: {}",
                visible(reason, MAX_REASON_CHARS)
            )?;
        }
        for CoveredBroker { broker, .. } in self.covered.iter().filter(|it| it.stages_only) {
            writeln!(
                f,
                "Broker {broker} runs an earlier release: total, its breakdown and Kafka requests exclude it"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covering(brokers: &[(u32, f64)]) -> Coverage {
        let covered = brokers
            .iter()
            .map(|&(broker, uptime_seconds)| CoveredBroker {
                broker,
                uptime_seconds,
                stages_only: false,
            });
        Coverage {
            covered: covered.collect(),
            ..Coverage::default()
        }
    }

    #[test]
    fn a_difference_covers_only_brokers_that_ran_throughout() {
        let before = covering(&[(1, 10.0), (2, 10.0), (3, 10.0)]);
        let now = covering(&[(1, 70.0), (2, 30.0), (4, 500.0)]);
        assert_eq!(now.interrupted(&before, 60.0), [2, 3, 4]);
        let text = now.since(&before, 60.0).to_string();
        assert!(
            text.starts_with("Covers broker 1 (1 of 4)\nMISSING broker 2: "),
            "{text}"
        );
    }

    #[test]
    fn a_merged_broker_is_counted_once() {
        let mut merged = covering(&[(2, 1.0)]);
        merged.others = vec![1, 3];
        merged.merge(&covering(&[(1, 1.0)]));
        assert_eq!(merged.to_string(), "Covers brokers 1, 2 (2 of 3)\n");
    }
}
