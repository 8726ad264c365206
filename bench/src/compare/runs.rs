//! The repeated runs of one variant, and the files that hold them.

use crate::BenchError;
use crate::report::Report;

pub(super) struct Runs {
    pub(super) label: String,
    /// At least one.
    pub(super) reports: Vec<Report>,
}

impl Runs {
    /// Parses one or more concatenated reports.
    pub(super) fn parse(json: &[u8]) -> Result<Self, String> {
        let reports: Result<Vec<Report>, _> = serde_json::Deserializer::from_slice(json)
            .into_iter()
            .collect();
        let reports = reports.map_err(|error| format!("not a report of --json: {error}"))?;
        Ok(Self {
            label: reports.first().ok_or("the file is empty")?.label.clone(),
            reports,
        })
    }

    /// Returns the run with the median latency, or else throughput, under the variant's label.
    pub(super) fn median(&self) -> Report {
        let key = |report: &Report| {
            report
                .latency()
                .map_or(report.records_per_second, |latency| latency.p50_us)
        };
        let mut sorted: Vec<_> = self.reports.iter().collect();
        sorted.sort_by(|a, b| key(a).total_cmp(&key(b)));
        let label = match sorted.len() {
            1 => self.label.clone(),
            _ => format!("{} (median run)", self.label),
        };
        Report {
            label,
            ..sorted[sorted.len() / 2].clone()
        }
    }
}

/// Reads `FILE` or `LABEL=FILE` arguments. Duplicate labels are replaced with the arguments.
pub(super) fn read(names: &[String]) -> Result<Vec<Runs>, BenchError> {
    let mut variants: Vec<Runs> = names
        .iter()
        .map(|name| read_one(name))
        .collect::<Result<_, _>>()?;
    let labels: Vec<_> = variants.iter().map(|runs| runs.label.clone()).collect();
    for (runs, name) in variants.iter_mut().zip(names) {
        if labels.iter().filter(|label| **label == runs.label).count() > 1 {
            runs.label.clone_from(name);
        }
    }
    Ok(variants)
}

/// Splits a `FILE` or `LABEL=FILE` argument.
pub(crate) fn labelled_path(name: &str) -> (Option<&str>, &str) {
    match name.split_once('=') {
        Some((label, path)) if !std::path::Path::new(name).exists() => (Some(label), path),
        _ => (None, name),
    }
}

fn read_one(name: &str) -> Result<Runs, BenchError> {
    let (label, path) = labelled_path(name);
    let invalid = |reason| BenchError::Report {
        file: path.to_owned(),
        reason,
    };
    let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let mut runs = Runs::parse(&millrace_model::text::to_utf8(bytes)).map_err(invalid)?;
    if let Some(label) = label {
        label.clone_into(&mut runs.label);
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Kind;
    use crate::report::tests::{load, measured};

    #[test]
    fn files_hold_several_runs_of_any_release_and_get_distinct_labels() {
        let mut report =
            serde_json::json!(Report::new(Kind::Produce, &load(&["produce"]), &measured()));
        for newer in [
            "send_delay",
            "generator_pause_us",
            "broker_settings",
            "sweep",
            "application",
            "notes",
        ] {
            report.as_object_mut().unwrap().remove(newer).unwrap();
        }
        let directory = tempfile::tempdir().unwrap();
        let [a, b] =
            ["a.json", "acks=1.json"].map(|name| directory.path().join(name).display().to_string());
        std::fs::write(&a, format!("{report}")).unwrap();
        std::fs::write(&b, format!("\u{feff}{report:#}\r\n{report}")).unwrap();
        let variants = read(&[a.clone(), b.clone(), format!("other={a}")]).unwrap();
        let actual: Vec<_> = variants
            .iter()
            .map(|runs| (&*runs.label, runs.reports.len()))
            .collect();
        assert_eq!(actual, [(&*a, 1), (&*b, 2), ("other", 1)]);
    }

    #[test]
    fn a_missing_or_empty_file_is_reported() {
        for name in ["/nowhere.json", "/dev/null"] {
            assert!(read_one(name).is_err_and(|error| error.to_string().starts_with(name)));
        }
    }
}
