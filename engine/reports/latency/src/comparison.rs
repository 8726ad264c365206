//! Two latency reports side by side, with a verdict on which differences are noise.

use std::fmt;

use serde::Serialize;

use crate::display::visible;
use crate::recording::{MIN_SLICES, Noise};
use crate::{Document, Recording, Summary};

/// Student's t for a two-sided 99 % interval, for 5 to 10 slices. At 95 %, a table of twenty
/// intervals would usually have a false verdict.
const T_99: [f64; 6] = [4.604, 4.032, 3.707, 3.499, 3.355, 3.250];

/// The smallest ratio that is not noise. Slices do not show the drift between two recordings.
const MIN_RATIO: f64 = 1.1;

/// From this difference in the shards' wait for a CPU, in percent of the time, the machine may
/// explain a change.
const CPU_WAIT_DIFFERENCE: f64 = 5.0;

/// The stages and Kafka APIs that have samples in either report. The JSON form has the same fields.
#[derive(Debug, Serialize)]
pub struct Comparison {
    before: String,
    after: String,
    rows: Vec<Row>,
    warning: Option<String>,
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    before: Option<Summary>,
    after: Option<Summary>,
    /// `None` unless both reports have an estimate of their noise.
    p50: Option<Change>,
    p99: Option<Change>,
}

/// The ratio of a percentile, with its interval.
#[derive(Clone, Copy, Debug, Serialize)]
struct Change {
    ratio: f64,
    low: f64,
    high: f64,
    /// `noise`, `higher` or `lower`.
    verdict: &'static str,
}

impl Change {
    /// `at` is the position of the percentile in [`Noise::log_errors`].
    fn new(ratio: f64, [before, after]: [&Noise; 2], at: usize) -> Option<Self> {
        let row = before.slices.min(after.slices).checked_sub(MIN_SLICES)?;
        // `hypot` would require glibc 2.35, which Red Hat 9 lacks.
        let error = (before.log_errors[at].powi(2) + after.log_errors[at].powi(2)).sqrt();
        let margin = (T_99[row.min(T_99.len() - 1)] * error).exp();
        let verdict = match margin.max(MIN_RATIO) {
            limit if ratio > limit => "higher",
            limit if ratio < 1.0 / limit => "lower",
            _ => "noise",
        };
        (ratio * margin).is_finite().then_some(Self {
            ratio,
            low: ratio / margin,
            high: ratio * margin,
            verdict,
        })
    }
}

impl Row {
    fn new(name: &str, recordings: [&Recording; 2]) -> Self {
        let [before, after] = recordings.map(|recording| {
            let row = recording.document.rows().find(|it| it.0 == name);
            row.map(|it| it.1.summary())
        });
        let [p50, p99] = [0, 1].map(|at| {
            let value = |it: Summary| [it.p50_us, it.p99_us][at];
            let [a, b] = recordings.map(|it| it.noise.get(name));
            Change::new(value(after?) / value(before?), [a?, b?], at)
        });
        Self {
            name: visible(name, 40),
            before,
            after,
            p50,
            p99,
        }
    }
}

impl Comparison {
    /// Compares two reports, which may come from different releases.
    #[must_use]
    pub fn new(before: &Recording, after: &Recording) -> Self {
        let mut merged = before.document.clone();
        merged.merge(&after.document);
        let scope = |document: &Document| {
            format!(
                "{}\n{}",
                visible(&document.heading(), 400),
                document.brokers
            )
        };
        let rows = merged.rows().map(|it| Row::new(it.0, [before, after]));
        let waits = before.cpu_wait_percent.zip(after.cpu_wait_percent);
        let waits = waits.filter(|(a, b)| (a - b).abs() >= CPU_WAIT_DIFFERENCE);
        Self {
            warning: waits.map(|(a, b)| {
                format!("A shard waited for a CPU {a:.0} % of the time in A and {b:.0} % in B, so other processes may explain a difference.")
            }),
            before: scope(&before.document),
            after: scope(&after.document),
            rows: rows.collect(),
        }
    }

    fn write_verdicts(&self, f: &mut fmt::Formatter<'_>, width: usize) -> fmt::Result {
        let changes = || self.rows.iter().flat_map(|it| [it.p50, it.p99]).flatten();
        if changes().next().is_none() {
            return writeln!(
                f,
                "These differences may be noise. For a verdict, make both reports with --record, under load."
            );
        }
        let mut line = |name: &str, cells: [[String; 3]; 2]| {
            let cells = cells.map(|[ratio, interval, verdict]| {
                format!(" {ratio:>9} {interval:>18}  {verdict:<7}")
            });
            writeln!(f, "{name:width$}{}", cells.concat().trim_end())
        };
        let heading = |ratio| [ratio, "99 % interval", "verdict"].map(str::to_owned);
        line("stage", ["p50 B/A", "p99 B/A"].map(heading))?;
        let cells = |change: Option<Change>| match change {
            Some(it) => [
                format!("{:.2}", it.ratio),
                format!("{:.2} to {:.2}", it.low, it.high),
                it.verdict.to_owned(),
            ],
            None => ["-", "too few samples", "-"].map(str::to_owned),
        };
        for row in &self.rows {
            line(&row.name, [row.p50, row.p99].map(cells))?;
        }
        match changes().all(|it| it.verdict == "noise") {
            true => writeln!(
                f,
                "No difference exceeds the noise. Longer recordings give narrower intervals."
            ),
            false => Ok(()),
        }
    }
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
        writeln!(f, "\n")?;
        self.write_verdicts(f, width)?;
        self.warning.iter().try_for_each(|it| writeln!(f, "{it}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Counts, Stage, StageCounts};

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
            let document = Document {
                stages,
                ..Document::default()
            };
            Recording::new(document, &[])
        };
        let after = report(&[Stage::Socket, Stage::Device], 3_000);
        let text = Comparison::new(&report(&[Stage::Device], 2_000), &after).to_string();
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            text.contains("socket 0 1 - 3.0 - - 3.0 - - 3.0 - device 1 1 2.0 3.0 1.50"),
            "{text}"
        );
        assert!(text.contains("may be noise"), "{text}");
    }

    /// Records ten slices of 1,000 writes. The first slice also has `stalled` writes of 50 ms.
    fn recording(typical_ns: u64, stalled: u64) -> Recording {
        let slice = |at: u64| {
            let mut counts = vec![(typical_ns + at * 1_000, 1_000)];
            counts.extend((at == 0 && stalled > 0).then_some((50_000_000, stalled)));
            let counts = Counts { sum_ns: 0, counts };
            Document {
                stages: vec![StageCounts::new(Stage::Total, counts)],
                ..Document::default()
            }
        };
        let (slices, mut whole) = (Vec::from_iter((0..10).map(slice)), Document::default());
        slices.iter().for_each(|it| whole.merge(it));
        let saved = serde_json::to_string(&Recording::new(whole, &slices)).unwrap();
        serde_json::from_str(&saved).unwrap()
    }

    #[test]
    fn a_change_in_the_wait_for_a_cpu_is_reported() {
        let waiting = |percent| Recording {
            cpu_wait_percent: Some(percent),
            ..Recording::default()
        };
        let text = |after| Comparison::new(&waiting(2.0), &waiting(after)).to_string();
        assert!(text(40.0).contains("2 % of the time in A and 40 % in B"));
        assert!(!text(3.0).contains("CPU"));
    }

    #[test]
    fn a_single_stall_is_noise_and_a_lasting_change_is_not() {
        let verdicts = |after| {
            let row = &Comparison::new(&recording(100_000, 0), &after).rows[0];
            [row.p50, row.p99].map(|it| it.unwrap().verdict)
        };
        assert_eq!(verdicts(recording(100_000, 500)), ["noise", "noise"]);
        assert_eq!(verdicts(recording(108_000, 0)), ["noise", "noise"]);
        assert_eq!(verdicts(recording(130_000, 0)), ["higher", "higher"]);
        assert_eq!(verdicts(recording(50_000, 500)), ["lower", "noise"]);
    }
}
