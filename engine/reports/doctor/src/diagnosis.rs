//! The result of a diagnosis. Its JSON form has the same fields.

use std::fmt;

use millrace_latency::display::{size, visible};
use serde::Serialize;

use crate::Cause;
use crate::interval::Interval;

/// Maximum characters of a line that contains text from a broker.
const MAX_LINE: usize = 1200;

/// What limited a cluster during an observation.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Diagnosis {
    /// The result in one sentence.
    pub summary: String,
    /// The length of the observation.
    pub seconds: f64,
    /// The brokers that were observed.
    pub brokers: Vec<u32>,
    /// The brokers that could not be observed.
    pub missing: Vec<MissingBroker>,
    /// The produce rate of the observed brokers.
    pub produced_bytes_per_second: f64,
    /// The consume rate of the observed brokers.
    pub consumed_bytes_per_second: f64,
    /// The bottlenecks, in the order of [`Cause`].
    pub findings: Vec<Finding>,
    /// The patterns that are no bottleneck at this load, but will be at a higher one.
    pub observations: Vec<Finding>,
}

/// A bottleneck on one or more brokers.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Finding {
    /// The kind of bottleneck.
    pub cause: Cause,
    /// [`Cause::title`].
    pub title: &'static str,
    /// One entry for each affected broker.
    pub evidence: Vec<Evidence>,
    /// What to try. Settings and commands are enclosed in backticks.
    pub advice: Vec<&'static str>,
}

/// The measurements that support a finding.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Evidence {
    /// The affected broker.
    pub broker: u32,
    /// The measurements, for people.
    pub text: String,
}

/// A broker that a diagnosis does not cover.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MissingBroker {
    /// The broker ID.
    pub broker: u32,
    /// The reason.
    pub why: String,
}

impl Diagnosis {
    pub(crate) fn new(
        cluster: &[Interval],
        findings: Vec<Finding>,
        observations: Vec<Finding>,
        missing: Vec<MissingBroker>,
    ) -> Self {
        let (mut produced, mut consumed) = (0.0, 0.0);
        for broker in cluster {
            produced += broker.rate(broker.total.bytes_in);
            consumed += broker.rate(broker.total.bytes_out);
        }
        let summary = match findings.len() {
            0 if cluster.is_empty() => "No broker could be observed.",
            0 if !missing.is_empty() => {
                "The result is incomplete: the brokers that answered show no bottleneck."
            }
            0 if produced + consumed == 0.0 => {
                "No records were produced or consumed, and the brokers show no bottleneck: repeat this under load."
            }
            0 => {
                "The brokers show no bottleneck at this load. If clients are slow, the cause was not found: check them and their network."
            }
            1 if findings[0].cause == Cause::UnexplainedLatency => {
                "Writes are slow, and no cause was found."
            }
            1 => "Found 1 bottleneck.",
            count => &format!("Found {count} bottlenecks; an earlier one may cause a later one."),
        };
        Self {
            summary: summary.to_owned(),
            seconds: cluster.iter().map(|it| it.seconds).fold(0.0, f64::max),
            brokers: cluster.iter().map(|it| it.broker).collect(),
            missing,
            produced_bytes_per_second: produced,
            consumed_bytes_per_second: consumed,
            findings,
            observations,
        }
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.summary)?;
        if !self.brokers.is_empty() {
            let ids: Vec<String> = self.brokers.iter().map(u32::to_string).collect();
            writeln!(
                f,
                "Observed broker{} {} for {:.0} s: {}/s produced, {}/s consumed.",
                if ids.len() == 1 { "" } else { "s" },
                ids.join(", "),
                self.seconds,
                size(self.produced_bytes_per_second),
                size(self.consumed_bytes_per_second),
            )?;
        }
        for MissingBroker {
            broker,
            why: reason,
        } in &self.missing
        {
            writeln!(
                f,
                "Broker {broker} is missing: {}",
                visible(reason, MAX_LINE)
            )?;
        }
        let findings = self.findings.iter().map(|it| (it, ""));
        let observations = self.observations.iter();
        let observations = observations.map(|it| (it, " (not a bottleneck at this load)"));
        for (finding, remark) in findings.chain(observations) {
            writeln!(f, "\n{}{remark}", finding.title)?;
            for Evidence { broker, text } in &finding.evidence {
                writeln!(f, "  Broker {broker}: {}.", visible(text, MAX_LINE))?;
            }
            for advice in &finding.advice {
                writeln!(f, "  - {advice}")?;
            }
        }
        Ok(())
    }
}
