//! Judges a candidate against the baseline. No I/O.

use millrace_latency::Stage;
use serde::Serialize;

use super::differences::{self, Difference};
use super::ratio::Estimate;
use super::runs::Runs;
use crate::options::Percent;
use crate::report::Report;

/// The least time of a stage, in microseconds, because a ratio needs positive values.
const MIN_STAGE_US: f64 = 0.1;

/// An interval whose bounds are further apart than this factor can hide a change of 20 %.
const WIDE_INTERVAL: f64 = 1.2 * 1.2;

type Reader = fn(&Report) -> Option<f64>;

/// The figures that decide the verdict.
const FIGURES: [(&str, Unit, Reader); 6] = [
    ("throughput", Unit::RecordsPerSecond, |run| {
        Some(run.records_per_second)
    }),
    ("ack p50", Unit::Microseconds, |run| {
        Some(run.ack_latency.as_ref()?.p50_us)
    }),
    ("ack p99", Unit::Microseconds, |run| {
        Some(run.ack_latency.as_ref()?.p99_us)
    }),
    ("end to end p50", Unit::Microseconds, |run| {
        Some(run.end_to_end_latency.as_ref()?.p50_us)
    }),
    ("end to end p99", Unit::Microseconds, |run| {
        Some(run.end_to_end_latency.as_ref()?.p99_us)
    }),
    ("CPU per record", Unit::Microseconds, |run| {
        Some(1e6 * run.usage.broker?.cpu_seconds / run.completed_records() as f64)
    }),
];

/// The comparison of one candidate with the baseline. The JSON form has the same fields.
#[derive(Debug, Serialize)]
pub struct Comparison {
    pub(super) baseline: Variant,
    pub(super) candidate: Variant,
    pub(super) figures: Vec<Figure>,
    /// The mean time of each stage. Stages explain a verdict and do not decide it.
    pub(super) stages: Vec<Figure>,
    /// If a figure differs, the stage with the largest significant change in time.
    pub(super) changed_stage: Option<String>,
    pub(super) differences: Vec<Difference>,
    pub(super) warnings: Vec<String>,
    /// The reasons why the candidate does not pass the threshold.
    pub failures: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Variant {
    pub(super) label: String,
    pub(super) runs: usize,
}

#[derive(Debug, Serialize)]
pub(super) struct Figure {
    pub(super) name: String,
    pub(super) unit: Unit,
    #[serde(flatten)]
    pub(super) estimate: Estimate,
    pub(super) verdict: Verdict,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Unit {
    RecordsPerSecond,
    Microseconds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Better,
    Worse,
    Noise,
    /// A variant has only one run.
    Unknown,
}

impl Comparison {
    pub(super) fn new(baseline: &Runs, candidate: &Runs, threshold: Option<Percent>) -> Self {
        let variants = [baseline, candidate];
        let figures: Vec<_> = FIGURES
            .into_iter()
            .filter_map(|(name, unit, read)| Figure::new(name, unit, variants, read))
            .collect();
        let stages: Vec<_> = Stage::ALL
            .iter()
            .filter_map(|stage| {
                let mean = |run: &Report| {
                    Some(
                        run.broker
                            .as_ref()?
                            .stage(stage.name())?
                            .mean_us
                            .max(MIN_STAGE_US),
                    )
                };
                Figure::new(stage.name(), Unit::Microseconds, variants, mean)
            })
            .collect();
        let differs = figures
            .iter()
            .any(|figure| figure.estimate.is_significant());
        let variant = |runs: &Runs| Variant {
            label: runs.label.clone(),
            runs: runs.reports.len(),
        };
        let mut comparison = Self {
            baseline: variant(baseline),
            candidate: variant(candidate),
            changed_stage: changed_stage(&stages).filter(|_| differs),
            figures,
            stages,
            differences: differences::between(baseline, candidate),
            warnings: Vec::new(),
            failures: Vec::new(),
        };
        for runs in variants {
            comparison.check_runs(runs, threshold);
        }
        match threshold {
            Some(threshold) => comparison.check_figures(threshold),
            None => comparison.check_precision(),
        }
        if baseline
            .reports
            .iter()
            .chain(&candidate.reports)
            .any(|run| run.broker_settings.is_none())
        {
            comparison
                .warnings
                .push("broker settings are not compared, because a report lacks them".to_owned());
        }
        comparison
    }

    /// Returns the figures that differ beyond noise between two sets of runs: their names, their
    /// ratios, and whether they are better.
    pub(crate) fn changes(baseline: &[Report], candidate: &[Report]) -> Vec<(String, f64, bool)> {
        let runs = |reports: &[Report]| Runs {
            label: String::new(),
            reports: reports.to_vec(),
        };
        let figures = Self::new(&runs(baseline), &runs(candidate), None).figures;
        let changed = figures
            .into_iter()
            .filter(|it| it.estimate.is_significant());
        changed
            .map(|it| (it.name, it.estimate.ratio, it.verdict == Verdict::Better))
            .collect()
    }

    fn check_runs(&mut self, runs: &Runs, threshold: Option<Percent>) {
        let count = |description: &str, applies: fn(&Report) -> bool| {
            let count = runs.reports.iter().filter(|run| applies(run)).count();
            (count > 0).then(|| {
                format!(
                    "{}: {count} of {} runs {description}",
                    runs.label,
                    runs.reports.len()
                )
            })
        };
        let failed = count("had errors or incomplete records", |run| {
            !run.errors.is_empty() || !run.lost.is_none() || run.records == 0
        });
        match threshold {
            Some(_) => self.failures.extend(failed),
            None => self.warnings.extend(failed),
        }
        self.warnings
            .extend(count("did not reach the rate", Report::missed_rate));
        self.warnings
            .extend(count("were delayed in the load generator", |run| {
                run.delay_caveat().is_some()
            }));
        self.warnings.extend(count("ran on a busy machine", |run| {
            run.busy_caveat().is_some()
        }));
    }

    fn check_precision(&mut self) {
        let is_wide = |figure: &Figure| {
            figure
                .estimate
                .interval
                .is_some_and(|interval| interval.high / interval.low > WIDE_INTERVAL)
        };
        let names: Vec<&str> = self
            .figures
            .iter()
            .filter(|figure| figure.verdict == Verdict::Noise && is_wide(figure))
            .map(|figure| figure.name.as_str())
            .collect();
        if !names.is_empty() {
            self.warnings.push(format!(
                "noise could hide a change of 20 % in {}: use more or longer runs",
                names.join(", ")
            ));
        }
    }

    fn check_figures(&mut self, Percent(threshold): Percent) {
        for Figure {
            name,
            unit,
            estimate,
            verdict,
        } in &self.figures
        {
            let loss = unit.percent_worse(estimate.ratio);
            let worst = estimate.interval.map_or(loss, |interval| {
                unit.percent_worse(interval.low)
                    .max(unit.percent_worse(interval.high))
            });
            if *verdict == Verdict::Worse && loss > threshold {
                self.failures.push(format!(
                    "{name} is {loss:.1} % worse, and the threshold is {threshold} %"
                ));
            } else if worst > threshold {
                self.warnings.push(format!(
                    "{name} could be up to {worst:.0} % worse: use more or longer runs"
                ));
            }
        }
    }
}

impl Figure {
    /// Returns `None` unless every run has the figure.
    fn new(
        name: &str,
        unit: Unit,
        variants: [&Runs; 2],
        read: impl Fn(&Report) -> Option<f64>,
    ) -> Option<Self> {
        let [baseline, candidate] = variants.map(|runs| {
            runs.reports
                .iter()
                .map(|run| read(run).filter(|value| *value > 0.0 && value.is_finite()))
                .collect::<Option<Vec<_>>>()
        });
        let estimate = Estimate::new(&baseline?, &candidate?);
        let verdict = match estimate.interval {
            None => Verdict::Unknown,
            Some(_) if !estimate.is_significant() => Verdict::Noise,
            Some(_) if unit.percent_worse(estimate.ratio) > 0.0 => Verdict::Worse,
            Some(_) => Verdict::Better,
        };
        Some(Self {
            name: name.to_owned(),
            unit,
            estimate,
            verdict,
        })
    }
}

impl Unit {
    fn percent_worse(self, ratio: f64) -> f64 {
        match self {
            Self::RecordsPerSecond => 100.0 * (1.0 - ratio),
            Self::Microseconds => 100.0 * (ratio - 1.0),
        }
    }
}

fn changed_stage(stages: &[Figure]) -> Option<String> {
    let change = |stage: &Figure| (stage.estimate.candidate - stage.estimate.baseline).abs();
    let changed = stages
        .iter()
        .filter(|stage| stage.name != Stage::Total.name() && stage.estimate.is_significant());
    Some(
        changed
            .max_by(|a, b| change(a).total_cmp(&change(b)))?
            .name
            .clone(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Kind;
    use crate::report::tests::{load, measured};

    /// Returns runs whose median latency and device time are multiplied by `factor`, with noise.
    fn runs(factor: f64) -> Runs {
        let reports = [0.98, 1.0, 1.02, 0.99, 1.01].map(|noise| {
            let mut report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
            report.ack_latency.as_mut().unwrap().p50_us *= factor * noise;
            let mut stages = report.broker.as_mut().unwrap().stages.iter_mut();
            stages
                .find(|row| row.stage == "device")
                .unwrap()
                .latency
                .mean_us *= factor * noise;
            report
        });
        Runs {
            label: factor.to_string(),
            reports: reports.into(),
        }
    }

    fn compare(candidate: &Runs) -> Comparison {
        Comparison::new(&runs(1.0), candidate, Some(Percent(10.0)))
    }

    #[test]
    fn only_a_significant_loss_beyond_the_threshold_fails() {
        for (factor, verdict, failures) in [
            (1.025, Verdict::Noise, 0),
            (1.08, Verdict::Worse, 0),
            (1.2, Verdict::Worse, 1),
            (0.5, Verdict::Better, 0),
        ] {
            let comparison = compare(&runs(factor));
            assert_eq!(
                (comparison.figures[1].verdict, comparison.failures.len()),
                (verdict, failures),
                "{comparison}"
            );
            assert_eq!(
                comparison.changed_stage.as_deref(),
                (verdict != Verdict::Noise).then_some("device")
            );
        }
    }

    #[test]
    fn lower_throughput_and_failed_runs_fail() {
        let mut candidate = runs(1.0);
        candidate
            .reports
            .iter_mut()
            .for_each(|run| run.records_per_second *= 0.8);
        candidate.reports[2].lost.missing = 1;
        let failures = compare(&candidate).failures;
        assert!(
            failures[0].contains("1 of 5 runs") && failures[1].contains("throughput is 20.0 %"),
            "{failures:?}"
        );
    }

    #[test]
    fn a_wide_interval_has_a_warning() {
        let mut candidate = runs(1.0);
        candidate.reports[0].records_per_second *= 3.0;
        let warnings = Comparison::new(&runs(1.0), &candidate, None).warnings;
        assert!(warnings[0].contains("20 % in throughput:"), "{warnings:?}");
    }
}
