//! Table rows for the HTML page and the terminal.

use millrace_latency::Stage;
use millrace_latency::display::{grouped, mebibytes, micros, utc};

use crate::limits::{Item, Measure};
use crate::report::{Report, Summary, Throughput};
use crate::search::Ramp;

/// A table row: its name and one cell per report.
pub(crate) type Row = (String, Vec<String>);

/// Extracts one value from a distribution.
type Figure = fn(&Summary) -> f64;

/// Extracts one value from the summary of a broker stage.
type StageFigure = fn(&millrace_latency::Summary) -> f64;

/// Returns the rows with each report's results.
pub(crate) fn figure_rows(reports: &[Report]) -> Vec<Row> {
    let row = |name: &str, cell: &dyn Fn(&Report) -> Option<String>| {
        let values = reports
            .iter()
            .map(|report| cell(report).unwrap_or_default());
        (name.to_owned(), values.collect::<Vec<_>>())
    };
    let mut rows = vec![
        row("records/s", &|r| Some(grouped(r.records_per_second))),
        row("MB/s", &|r| Some(megabytes(r.megabytes_per_second))),
        row("records", &|r| Some(grouped(r.records as f64))),
        row("seconds", &|r| Some(format!("{:.2}", r.seconds))),
        row("produced MB/s", &|r| {
            produced_and_consumed(r).map(|(cell, _)| cell)
        }),
        row("consumed MB/s", &|r| {
            produced_and_consumed(r).map(|(_, cell)| cell)
        }),
        row("of the binding limit", &|r| {
            let limits = r.limits.as_ref()?;
            Some(format!("{:.2} ({})", limits.ratio, limits.binding))
        }),
        row("acknowledged records lost", &|r| {
            (r.lost.missing > 0).then(|| grouped(r.lost.missing as f64))
        }),
        row("failed workers", &|r| {
            let workers = r.application.as_ref()?.workers.iter();
            let failed = workers.filter(|worker| worker.failure.is_some()).count();
            (failed > 0).then(|| failed.to_string())
        }),
        row("records not completed", &|r| {
            let lost = r.lost.unanswered + r.lost.unsent + r.lost.undelivered;
            (!r.lost.is_none()).then(|| grouped(lost as f64))
        }),
        row("highest rate that keeps the bound", &|r| {
            let ramp = r.ramp.as_ref()?;
            let highest = ramp.highest.map(|rate| grouped(f64::from(rate)));
            let highest = highest.unwrap_or_else(|| "none".to_owned());
            Some(format!("{highest} records/s ({})", ramp.bound))
        }),
    ];
    for (label, summary) in [
        (
            "ack",
            (|r| r.ack_latency.as_ref()) as fn(&Report) -> Option<&Summary>,
        ),
        ("end to end", |r| r.end_to_end_latency.as_ref()),
        ("send delay", |r| r.send_delay.as_ref()),
    ] {
        let quantiles: [(&str, Figure); 7] = [
            ("min", |s| s.min_us),
            ("p50", |s| s.p50_us),
            ("p90", |s| s.p90_us),
            ("p99", |s| s.p99_us),
            ("p99.9", |s| s.p99_9_us),
            ("p99.99", |s| s.p99_99_us),
            ("max", |s| s.max_us),
        ];
        for (name, cell) in quantiles {
            rows.push(row(&format!("{label}, {name}"), &|r| {
                summary(r).map(|summary| micros(cell(summary)))
            }));
        }
    }
    for stage in Stage::ALL {
        let quantiles: [(&str, StageFigure); 2] = [("p50", |s| s.p50_us), ("p99", |s| s.p99_us)];
        for (name, cell) in quantiles {
            rows.push(row(
                &format!("in the broker, {}, {name}", stage.name()),
                &|r| {
                    let mut stages = r.broker.as_ref()?.stages.iter();
                    let stage = stages.find(|candidate| candidate.stage == stage.name())?;
                    Some(micros(cell(&stage.latency)))
                },
            ));
        }
    }
    rows.extend([
        row("longest pause of the generator", &|r| {
            r.generator_pause_us.map(micros)
        }),
        row("broker CPU-s per GB", &|r| {
            let suffix = load_suffix(r);
            r.broker_cpu_seconds_per_gb
                .map(|cell| format!("{cell:.2}{suffix}"))
        }),
        row("broker CPU-s", &|r| {
            let suffix = load_suffix(r);
            r.usage
                .broker
                .map(|cell| format!("{:.2}{suffix}", cell.cpu_seconds))
        }),
        row("broker resident MiB", &|r| {
            r.usage.broker.map(|cell| mebibytes(cell.resident_bytes))
        }),
        row("broker resident MiB, peak", &|r| {
            r.usage
                .broker
                .map(|cell| mebibytes(cell.peak_resident_bytes))
        }),
        row("load CPU-s", &|r| {
            let embedded = r.usage.broker.is_some_and(|cell| cell.embedded);
            (!embedded).then(|| format!("{:.2}", r.usage.load_cpu_seconds))
        }),
        row("all else CPU-s", &|r| {
            Some(format!("{:.2}", r.usage.other_cpu_seconds))
        }),
        row("stolen CPU-s", &|r| {
            Some(format!("{:.2}", r.usage.stolen_cpu_seconds))
        }),
        row("stages cover", &|r| Some(r.broker.as_ref()?.coverage())),
        row("errors", &|r| {
            let errors = r
                .errors
                .iter()
                .map(|(reason, count)| format!("{count} x {reason}"));
            Some(errors.collect::<Vec<_>>().join("; "))
        }),
    ]);
    rows.retain(|(_, values)| values.iter().any(|value| !value.is_empty()));
    rows
}

fn megabytes(value: f64) -> String {
    let digits = if value < 1.0 { 4 } else { 1 };
    format!("{value:.digits$}")
}

/// Returns the produce and consume throughput of a run that has both.
fn produced_and_consumed(report: &Report) -> Option<(String, String)> {
    let megabytes = |throughput: Throughput| megabytes(throughput.megabytes_per_second);
    let throughputs = report.produced.zip(report.consumed);
    throughputs.map(|(produced, consumed)| (megabytes(produced), megabytes(consumed)))
}

/// Returns one row per ramp step.
pub(super) fn ramp_rows(reports: &[Report]) -> Vec<Row> {
    let ramps: Vec<_> = reports.iter().map(|r| r.ramp.as_ref()).collect();
    let longest = ramps.iter().flatten().map(|ramp| ramp.steps.len()).max();
    let cell = |ramp: &Ramp, step: usize| {
        let step = ramp.steps.get(step)?;
        let verdict = if step.kept { "kept" } else { "not kept" };
        let (rate, latency) = (grouped(f64::from(step.rate)), micros(step.latency_us));
        Some(format!("{rate} records/s: {latency}, {verdict}"))
    };
    let row = |step: usize| {
        let cells = ramps.iter().map(|ramp| cell((*ramp)?, step));
        let cells = cells.map(Option::unwrap_or_default).collect();
        (format!("step {}", step + 1), cells)
    };
    (0..longest.unwrap_or(0)).map(row).collect()
}

/// Returns a suffix if the broker's figures include the load generator.
fn load_suffix(report: &Report) -> &'static str {
    let embedded = report.usage.broker.is_some_and(|broker| broker.embedded);
    if embedded { " (with load)" } else { "" }
}

/// Returns the machine limits of the reports that measured them.
pub(super) fn limit_rows(reports: &[Report]) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    let limits = reports.iter().filter_map(|report| report.limits.as_ref());
    let mut names: Vec<&str> = limits
        .flat_map(|limits| limits.items.iter().map(|item| item.name.as_str()))
        .collect();
    names.sort_unstable();
    names.dedup();
    let achieved = reports.iter().map(|report| {
        let limits = report.limits.as_ref();
        limits.map(|comparison| format_measure(comparison.measure, comparison.reached))
    });
    let bound = reports.iter().map(|report| {
        let limits = report.limits.as_ref()?;
        let limit = format_measure(limits.measure, limits.limit);
        Some(format!("{limit} ({})", limits.binding))
    });
    if names.is_empty() {
        return rows;
    }
    rows.push((
        "reached".to_owned(),
        achieved.map(Option::unwrap_or_default).collect(),
    ));
    rows.push((
        "binding limit".to_owned(),
        bound.map(Option::unwrap_or_default).collect(),
    ));
    for name in names {
        let cell = |report: &Report| {
            let mut items = report.limits.as_ref()?.items.iter();
            items.find(|item| item.name == name).map(limit_figures)
        };
        let cells = reports
            .iter()
            .map(|report| cell(report).unwrap_or_default());
        rows.push((name.to_owned(), cells.collect()));
    }
    rows
}

fn format_measure(measure: Measure, value: f64) -> String {
    match measure {
        Measure::Latency => micros(value),
        Measure::Throughput => format!("{value:.1} MB/s"),
    }
}

pub(crate) fn limit_figures(item: &Item) -> String {
    let rate = item.megabytes_per_second;
    let rate = rate.map(|rate| format_measure(Measure::Throughput, rate));
    let latency = item.latency.map(|summary| {
        let quantiles = [summary.p50_us, summary.p99_us, summary.p99_9_us].map(micros);
        format!(
            "p50 {}, p99 {}, p99.9 {}",
            quantiles[0], quantiles[1], quantiles[2]
        )
    });
    let figures: Vec<String> = rate.into_iter().chain(latency).collect();
    figures.join("; ")
}

/// Returns the rows with each report's load options.
pub(super) fn load_rows(reports: &[Report]) -> Vec<Row> {
    let names = reports.iter().flat_map(|report| report.load.keys());
    let mut names: Vec<&String> = names.collect();
    names.sort();
    names.dedup();
    let value = |name| {
        let values = reports.iter().map(|r| r.load.get(name).cloned());
        values.map(Option::unwrap_or_default).collect()
    };
    let mut rows = vec![(
        "mode".to_owned(),
        reports
            .iter()
            .map(|report| format!("{}, {} loop", report.mode, report.loop_kind))
            .collect(),
    )];
    rows.extend(names.into_iter().map(|name| (name.clone(), value(name))));
    rows
}

/// Returns the rows that describe each report's machine and build.
pub(super) fn environment_rows(reports: &[Report]) -> Vec<Row> {
    let row = |name: &str, cell: &dyn Fn(&Report) -> String| {
        (
            name.to_owned(),
            reports.iter().map(cell).collect::<Vec<_>>(),
        )
    };
    vec![
        row("CPU", &|r| r.place.cpu.clone()),
        row("cores", &|r| r.place.cores.to_string()),
        row("kernel", &|r| r.place.kernel.clone()),
        row("millrace-bench", &|r| r.place.version.clone()),
        row("commit", &|r| {
            let unknown = || "unknown".to_owned();
            r.place.commit.clone().unwrap_or_else(unknown)
        }),
        row("made at (UTC)", &|r| utc(r.made_at)),
    ]
}
