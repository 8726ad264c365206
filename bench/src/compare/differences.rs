//! Lists what differed between two variants, apart from their results.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::runs::Runs;
use crate::report::Report;

/// A condition that was not the same in all runs, with its distinct values in each variant.
#[derive(Debug, Serialize)]
pub(super) struct Difference {
    pub(super) name: String,
    pub(super) baseline: Vec<String>,
    pub(super) candidate: Vec<String>,
}

pub(super) fn between(baseline: &Runs, candidate: &Runs) -> Vec<Difference> {
    let reports = baseline.reports.iter().chain(&candidate.reports);
    let mut all_conditions: Vec<_> = reports.clone().map(conditions).collect();
    let settings: Option<Vec<_>> = reports
        .map(|report| report.broker_settings.as_ref())
        .collect();
    for (conditions, settings) in all_conditions.iter_mut().zip(settings.unwrap_or_default()) {
        for (name, values) in settings {
            conditions.insert(
                format!("broker setting {name}"),
                Vec::from_iter(values.clone()).join(", "),
            );
        }
    }
    let names: BTreeSet<_> = all_conditions.iter().flat_map(BTreeMap::keys).collect();
    let (before, after) = all_conditions.split_at(baseline.reports.len());
    names
        .into_iter()
        .filter_map(|name| {
            let [baseline, candidate] = [before, after].map(|runs| {
                let values: BTreeSet<_> = runs
                    .iter()
                    .map(|run| run.get(name).map_or("(not set)", String::as_str).to_owned())
                    .collect();
                Vec::from_iter(values)
            });
            (baseline != candidate || baseline.len() > 1).then(|| Difference {
                name: name.clone(),
                baseline,
                candidate,
            })
        })
        .collect()
}

fn conditions(report: &Report) -> BTreeMap<String, String> {
    let location = report.place.clone();
    let others = [
        ("mode", Some(report.mode.to_string())),
        ("CPU", Some(location.cpu)),
        ("cores", Some(location.cores.to_string())),
        ("kernel", Some(location.kernel)),
        ("millrace-bench", Some(location.version)),
        ("commit", location.commit),
        ("file system", report.file_system.clone()),
    ];
    let others = others
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    others.chain(report.load.clone()).collect()
}
