//! The report of a suite, and how `compare` reads it back.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};

use super::loads::{Limit, Protocol, SuiteLoad};
use crate::BenchError;
use crate::compare::labelled_path;
use crate::limits::Limits;
use crate::options::Compare;
use crate::sweep::SweepPoint;
use crate::usage::Environment;

/// The version of the loads. Reports of different versions cannot be compared.
pub(super) const VERSION: u32 = 1;

/// What precedes each report's JSON, in Base64, in a page.
const MARKER: &str = "<meta name=\"millrace-suite\" content=\"";

/// The results of a suite. The JSON form has the same fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SuiteReport {
    pub(super) suite: u32,
    pub(super) label: String,
    pub(super) command: String,
    pub(super) place: Environment,
    pub(super) made_at: u64,
    pub(super) seconds: f64,
    pub(super) limits: Option<Limits>,
    pub(super) peaks: Vec<Peak>,
    pub(super) curves: Vec<Curve>,
    /// The peaks by the number of shards.
    pub(super) scaling: Vec<Peak>,
    pub(super) trials: Vec<Trial>,
    pub(super) warnings: Vec<String>,
    /// The runs that had errors, and why the suite ended early.
    pub failures: Vec<String>,
}

/// A load in a closed loop.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Peak {
    pub(super) load: SuiteLoad,
    pub(super) protocol: Protocol,
    pub(super) arguments: String,
    /// `None` with `--kafka`.
    pub(super) shards: Option<usize>,
    pub(super) shares_cpus: bool,
    pub(super) records_per_second: f64,
    pub(super) megabytes_per_second: f64,
    pub(super) p50_us: Option<f64>,
    pub(super) p99_us: Option<f64>,
    pub(super) broker_cpu_seconds_per_gb: Option<f64>,
    /// The CPUs that the load generator kept busy.
    pub(super) load_cpus: f64,
    pub(super) limit: Option<Limit>,
}

/// A load at several rates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Curve {
    pub(super) load: SuiteLoad,
    pub(super) protocol: Protocol,
    pub(super) arguments: String,
    pub(super) points: Vec<SweepPoint>,
}

/// A broker setting, compared with the defaults.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) setting: String,
    pub(super) cost: String,
    pub(super) arguments: String,
    /// The figures that differ by more than noise.
    pub(super) changes: Vec<Change>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) figure: String,
    pub(super) ratio: f64,
    pub(super) is_better: bool,
}

impl SuiteReport {
    pub(super) fn peak(&self, load: SuiteLoad, protocol: Protocol) -> Option<&Peak> {
        let mut peaks = self.peaks.iter();
        peaks.find(|it| (it.load, it.protocol) == (load, protocol))
    }

    /// Returns the HTML element that carries the report.
    pub(super) fn embedded(&self) -> String {
        let json = serde_json::json!(self).to_string();
        format!("{MARKER}{}\">\n", BASE64_STANDARD.encode(json))
    }

    /// Returns the reports of a page or of JSON, which are none for other files.
    pub(super) fn parse(text: &str) -> Result<Vec<Self>, String> {
        let json = serde_json::from_str::<serde_json::Value>(text).ok();
        let documents: Vec<Vec<u8>> = match json {
            Some(json) if json.get("suite").is_some() => vec![text.into()],
            _ => (text.split(MARKER).skip(1))
                .map(|rest| BASE64_STANDARD.decode(rest.split('"').next().unwrap_or_default()))
                .collect::<Result<_, _>>()
                .map_err(|error| format!("the page is damaged: {error}"))?,
        };
        let reports = documents
            .iter()
            .map(|json| match serde_json::from_slice::<Self>(json) {
                Ok(report) if report.suite == VERSION => Ok(report),
                Ok(_) => Err("another release of the suite made it, with other loads".to_owned()),
                Err(error) => Err(format!("not a report of suite: {error}")),
            });
        reports.collect()
    }
}

/// Reads the files of `compare` if they come from suites, and returns `None` if none does.
///
/// # Errors
/// Only some files come from suites, one is damaged, or `--threshold` is set.
pub fn read(options: &Compare) -> Result<Option<Vec<SuiteReport>>, BenchError> {
    let (mut reports, mut other) = (Vec::<(SuiteReport, &str)>::new(), None);
    for name in &options.reports {
        let (label, path) = labelled_path(name);
        let invalid = |reason| BenchError::Report {
            file: path.to_owned(),
            reason,
        };
        // A pipe can be read only once, which is left to the comparison of runs.
        let bytes = match std::path::Path::new(path).is_file() {
            true => std::fs::read(path).map_err(|error| invalid(error.to_string()))?,
            false => Vec::new(),
        };
        let bytes = millrace_model::text::to_utf8(bytes);
        let parsed = SuiteReport::parse(&String::from_utf8_lossy(&bytes)).map_err(invalid)?;
        if parsed.is_empty() {
            other = Some(invalid(
                "not a file that suite wrote, unlike the others".to_owned(),
            ));
        }
        for mut report in parsed {
            report.label = label.map_or(report.label, str::to_owned);
            reports.push((report, name));
        }
    }
    match (reports.is_empty(), other, options.threshold) {
        (true, ..) => return Ok(None),
        (_, Some(error), _) => return Err(error),
        (_, _, Some(_)) => {
            let reason = "--threshold needs repeated runs, and a suite runs each load once";
            return Err(BenchError::Options(reason.to_owned()));
        }
        _ => {}
    }
    let labels: Vec<_> = reports.iter().map(|(it, _)| it.label.clone()).collect();
    let distinct = reports.into_iter().map(|(mut report, name)| {
        if labels
            .iter()
            .filter(|label| **label == report.label)
            .count()
            > 1
        {
            name.clone_into(&mut report.label);
        }
        report
    });
    Ok(Some(distinct.collect()))
}
