//! A latency report with an estimate of its noise, from consecutive slices of the recorded time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Counts, Document};

/// The quantiles whose noise is estimated: p50 and p99.
const QUANTILES: [f64; 2] = [0.5, 0.99];

/// A row needs samples in this many slices for an estimate.
pub(crate) const MIN_SLICES: usize = 5;

/// The document that `millctl hist` saves. Its JSON form is a [`Document`] with more fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Recording {
    /// The latencies of the whole time.
    #[serde(flatten)]
    pub document: Document,
    /// By stage or Kafka API. Empty if the document was not recorded in slices.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) noise: BTreeMap<String, Noise>,
    /// The percentage of the time for which the most affected shard waited for a CPU, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_wait_percent: Option<f64>,
}

/// The uncertainty of one row.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Noise {
    /// The slices that have samples.
    pub(crate) slices: usize,
    /// The standard errors of the logarithms of the [`QUANTILES`].
    pub(crate) log_errors: [f64; 2],
}

impl Recording {
    /// The number of slices into which a recording should be divided.
    pub const SLICES: u32 = 10;

    /// Combines a document with the slices that add up to it, if there are any.
    #[must_use]
    pub fn new(document: Document, slices: &[Document]) -> Self {
        let noise = document.rows().filter_map(|(name, whole)| {
            let parts = slices.iter().flat_map(Document::rows);
            let parts: Vec<_> = parts.filter(|it| it.0 == name).map(|it| it.1).collect();
            (parts.len() >= MIN_SLICES).then(|| {
                let noise = Noise {
                    slices: parts.len(),
                    log_errors: QUANTILES.map(|it| log_error(whole, &parts, it)),
                };
                (name.to_owned(), noise)
            })
        });
        let noise = noise.collect();
        Self {
            document,
            noise,
            cpu_wait_percent: None,
        }
    }
}

/// Returns the larger of two estimates. The spread of the slices shows drift, and the jackknife
/// shows a quantile that depends on a single stall.
fn log_error(whole: &Counts, slices: &[&Counts], quantile: f64) -> f64 {
    let count = slices.len() as f64;
    let log = |counts: &Counts| (counts.quantile(quantile).max(1) as f64).ln();
    let squares = |values: Vec<f64>| {
        let mean = values.iter().sum::<f64>() / count;
        values.iter().map(|it| (it - mean).powi(2)).sum::<f64>()
    };
    let spread = squares(slices.iter().map(|it| log(it)).collect()) / (count - 1.0) / count;
    let without_each = slices.iter().map(|it| log(&whole.since(it)));
    let jackknife = squares(without_each.collect()) * (count - 1.0) / count;
    spread.max(jackknife).sqrt()
}
