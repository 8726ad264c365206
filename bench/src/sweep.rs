//! Runs a load at several rates, to show latency against throughput.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::options::{Kind, Load};
use crate::report::Report;
use crate::target::Target;
use crate::{BenchError, interrupt, ramp};

/// The result at one rate. Latencies are end to end if measured, otherwise to the acknowledgement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SweepPoint {
    /// The requested records per second.
    pub rate: u32,
    /// The achieved records per second.
    pub records_per_second: f64,
    /// The median latency.
    pub p50_us: Option<f64>,
    /// The 99th percentile.
    pub p99_us: Option<f64>,
    /// The 99.9th percentile.
    pub p99_9_us: Option<f64>,
    /// Whether the rate was reached without errors.
    pub sustained: bool,
}

/// Runs the rates in ascending order, until one has errors or loses records. Returns the report of
/// that rate, or else of the highest sustained one.
///
/// # Errors
/// The broker is unreachable or rejects the topic.
pub async fn run(kind: Kind, load: &Load) -> Result<Report, BenchError> {
    let mut rates = load.sweep.clone();
    rates.sort_by_key(|rate| rate.records(load.record_size));
    let (mut points, mut last_report) = (Vec::new(), None);
    let mut target = Target::open(load).await?;
    for rate in rates {
        let load = Load {
            rate: Some(rate),
            ..load.clone()
        };
        let report = Report::new(
            kind,
            &load,
            &ramp::run_step(&mut target, kind, &load).await?,
        );
        let point = SweepPoint {
            rate: report.target_rate.unwrap_or_default(),
            records_per_second: report.records_per_second,
            p50_us: report.latency().map(|latency| latency.p50_us),
            p99_us: report.latency().map(|latency| latency.p99_us),
            p99_9_us: report.latency().map(|latency| latency.p99_9_us),
            sustained: report.is_successful(),
        };
        eprintln!("{point}");
        let has_failed = !report.errors.is_empty() || report.lost.missing > 0;
        if point.sustained || has_failed || last_report.is_none() {
            last_report = Some(report);
        }
        points.push(point);
        if has_failed || interrupt::is_signalled() {
            break;
        }
    }
    let mut report =
        last_report.ok_or_else(|| BenchError::Options("--sweep has no rate".to_owned()))?;
    if let Err(error) = target.close().await {
        report.errors.insert(error.to_string(), 1);
    }
    report.sweep = points;
    Ok(report)
}

impl fmt::Display for SweepPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "  {:>9} records/s: {:.0} reached",
            self.rate, self.records_per_second
        )?;
        for (name, latency) in [
            ("p50", self.p50_us),
            ("p99", self.p99_us),
            ("p99.9", self.p99_9_us),
        ] {
            if let Some(latency) = latency {
                write!(f, ", {name} {latency:.0} us")?;
            }
        }
        f.write_str(if self.sustained {
            ""
        } else {
            ", NOT sustained"
        })
    }
}
