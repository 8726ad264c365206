//! Two latency reports side by side.

use std::fmt;

use serde::Serialize;

use crate::display::visible;
use crate::document::stage_rows;
use crate::{Counts, Document, Summary};

/// The stages and Kafka APIs that have samples in either report. The JSON form has the same fields.
#[derive(Debug, Serialize)]
pub struct Comparison {
    before: String,
    after: String,
    rows: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    before: Option<Summary>,
    after: Option<Summary>,
}

impl Comparison {
    /// Compares two reports, which may come from different releases.
    #[must_use]
    pub fn new(before: &Document, after: &Document) -> Self {
        let mut merged = before.clone();
        merged.merge(after);
        let row = |(name, _): (&str, _)| {
            let summary = |document| {
                rows(document)
                    .find(|it| it.0 == name)
                    .map(|it| it.1.summary())
            };
            Row {
                name: visible(name, 40),
                before: summary(before),
                after: summary(after),
            }
        };
        let scope = |document: &Document| {
            format!(
                "{}\n{}",
                visible(&document.heading(), 400),
                document.brokers
            )
        };
        Self {
            before: scope(before),
            after: scope(after),
            rows: rows(&merged).map(row).collect(),
        }
    }
}

fn rows(document: &Document) -> impl Iterator<Item = (&str, &Counts)> {
    stage_rows(&document.stages)
        .into_iter()
        .chain(document.request_rows())
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self
            .rows
            .iter()
            .map(|it| it.name.len())
            .fold(10, usize::max);
        write!(
            f,
            "A: {}B: {}\n{:width$}{:>10}{:>10}",
            self.before, self.after, "stage", "count A", "count B"
        )?;
        for name in ["p50", "p99", "max"] {
            write!(f, "{name:>9} A{name:>9} B{:>9}", "B/A")?;
        }
        for row in &self.rows {
            let sides = [row.before.as_ref(), row.after.as_ref()];
            let [before, after] = sides.map(|it| it.map_or(0, |it| it.count));
            write!(f, "\n{:width$} {before:>9} {after:>9}", row.name)?;
            for at in 0..3 {
                let [a, b] = sides.map(|it| it.map(|it| [it.p50_us, it.p99_us, it.max_us][at]));
                let ratio = a.zip(b).map(|(a, b)| b / a).filter(|it| it.is_finite());
                let cell = |value: Option<f64>, digits: usize| {
                    value.map_or("-".to_owned(), |it| format!("{it:.digits$}"))
                };
                write!(
                    f,
                    " {:>10} {:>10} {:>8}",
                    cell(a, 1),
                    cell(b, 1),
                    cell(ratio, 2)
                )?;
            }
        }
        writeln!(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Stage, StageCounts};

    #[test]
    fn a_stage_that_one_report_lacks_has_no_ratio() {
        let report = |stages: &[Stage], sum_ns| {
            let counts = Counts {
                sum_ns,
                counts: vec![(sum_ns, 1)],
            };
            let stages = stages
                .iter()
                .map(|it| StageCounts::new(*it, counts.clone()))
                .collect();
            Document {
                stages,
                ..Document::default()
            }
        };
        let after = report(&[Stage::Socket, Stage::Device], 3_000);
        let text = Comparison::new(&report(&[Stage::Device], 2_000), &after).to_string();
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            text.contains("socket 0 1 - 3.0 - - 3.0 - - 3.0 - device 1 1 2.0 3.0 1.50"),
            "{text}"
        );
    }
}
