//! Comparisons as text.

use std::fmt;

use millrace_latency::display::{grouped, micros};

use super::comparison::{Comparison, Figure, Unit, Verdict};
use super::ratio::Interval;
use crate::html::{Row, figure_rows};
use crate::report::Report;

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (baseline, candidate) = (&self.baseline, &self.candidate);
        let heading: [&str; 4] = [&baseline.label, &candidate.label, "ratio", "99 % interval"];
        let mut rows: Vec<Row> = vec![
            (String::new(), heading.map(str::to_owned).into()),
            (
                "runs".to_owned(),
                vec![baseline.runs.to_string(), candidate.runs.to_string()],
            ),
        ];
        for figure in &self.figures {
            let mut cells = cells(figure);
            cells.push(
                match figure.verdict {
                    Verdict::Better => "BETTER",
                    Verdict::Worse => "WORSE",
                    Verdict::Noise => "noise",
                    Verdict::Unknown => "",
                }
                .to_owned(),
            );
            rows.push((figure.name.clone(), cells));
        }
        rows.extend(
            self.stages
                .iter()
                .map(|stage| (format!("stage {}, mean", stage.name), cells(stage))),
        );
        writeln!(f, "{}", table(&rows))?;
        for difference in &self.differences {
            writeln!(
                f,
                "differs: {}: {} -> {}",
                difference.name,
                difference.baseline.join(" or "),
                difference.candidate.join(" or ")
            )?;
        }
        for warning in &self.warnings {
            writeln!(f, "warning: {warning}")?;
        }
        writeln!(f, "result: {}", self.result())?;
        self.failures
            .iter()
            .try_for_each(|failure| writeln!(f, "FAILED: {failure}"))
    }
}

impl Comparison {
    fn result(&self) -> String {
        if self.figures.is_empty() {
            return "the runs have no figure in common".to_owned();
        }
        if self.baseline.runs.min(self.candidate.runs) < 2 {
            return "a single run cannot separate a difference from noise: use --repeat".to_owned();
        }
        let mut parts = Vec::new();
        for (verdict, label) in [(Verdict::Worse, "worse"), (Verdict::Better, "better")] {
            let names: Vec<_> = self
                .figures
                .iter()
                .filter(|figure| figure.verdict == verdict)
                .map(|figure| figure.name.as_str())
                .collect();
            if !names.is_empty() {
                parts.push(format!("{label} {}", names.join(", ")));
            }
        }
        parts.extend(
            self.changed_stage
                .iter()
                .map(|stage| format!("stage {stage} changed most")),
        );
        match parts.is_empty() {
            true => "no difference beyond noise".to_owned(),
            false => parts.join("; "),
        }
    }
}

fn cells(Figure { unit, estimate, .. }: &Figure) -> Vec<String> {
    let value = |value| match unit {
        Unit::RecordsPerSecond => format!("{} records/s", grouped(value)),
        Unit::Microseconds => micros(value),
    };
    let interval = estimate.interval.map(|Interval { low, high }| match high {
        ..1e4 => format!("{low:.2} to {high:.2}"),
        _ => format!("{low:.2} to {high:.0e}"),
    });
    vec![
        value(estimate.baseline),
        value(estimate.candidate),
        format!("{:.2}", estimate.ratio),
        interval.unwrap_or_default(),
    ]
}

/// Returns a table of all figures, with one column for each report.
pub(super) fn side_by_side(reports: &[Report]) -> String {
    let mut rows: Vec<Row> = vec![(
        String::new(),
        reports.iter().map(|report| report.label.clone()).collect(),
    )];
    rows.extend(figure_rows(reports));
    table(&rows)
}

pub(crate) fn table(rows: &[Row]) -> String {
    let width = |text: &String| text.chars().count();
    let names = rows.iter().map(|(name, _)| width(name)).max().unwrap_or(0);
    let columns: Vec<usize> = (0..)
        .map_while(|column: usize| {
            rows.iter()
                .filter_map(|(_, cells)| cells.get(column).map(width))
                .max()
        })
        .collect();
    let mut out = String::new();
    for (name, cells) in rows {
        let mut line = format!("{name:<names$}");
        for (cell, column) in cells.iter().zip(&columns) {
            line.push_str(&format!("  {cell:>column$}"));
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}
