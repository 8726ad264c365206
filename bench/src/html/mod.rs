//! The HTML report for one run, or for several runs overlaid. It is a self-contained file with SVG
//! charts and needs no scripts or network access.

mod rows;
mod stages;

use std::fmt::Write;

use millrace_latency::chart::{Axis, Chart, Line, Scale, Stroke};
use millrace_latency::display::{escape, grouped, micros, percentile, short};
use millrace_latency::page::STYLE;

use crate::measure::Step;
use crate::options::Kind;
use crate::report::{Point, Report, Summary, byte_rate};
use crate::sweep::SweepPoint;
use crate::usage::UsageInterval;
pub(crate) use rows::{Row, figure_rows, limit_figures};
use rows::{environment_rows, limit_rows, load_rows, ramp_rows};

/// Renders the page for the reports, which are identified by their labels.
#[must_use]
pub fn page(reports: &[Report]) -> String {
    page_with(reports, "")
}

/// Renders the page with a preformatted text above the charts.
pub(crate) fn page_with(reports: &[Report], preface: &str) -> String {
    let mut out = String::new();
    let title = match reports {
        [report] => report.label.clone(),
        _ => "Runs side by side".to_owned(),
    };
    out.push_str(&head(&title));
    if !preface.is_empty() {
        let _ = writeln!(
            out,
            "<div class=\"table\"><pre>{}</pre></div>",
            escape(preface)
        );
    }
    for command in reports.iter().filter_map(|report| report.command.as_ref()) {
        let _ = writeln!(
            out,
            "<p class=\"soft\"><code>{}</code></p>",
            escape(command)
        );
    }
    if let [report] = reports {
        if let Some(conclusion) = report.ramp.as_ref().and_then(|it| it.conclusion.as_ref()) {
            let _ = writeln!(out, "<p><b>{}</b></p>", escape(conclusion));
        }
        for caveat in report.caveats() {
            let _ = writeln!(out, "<p class=\"bad\">{}</p>", escape(&caveat));
        }
        out.push_str(&figures(report));
    } else {
        for report in reports {
            for caveat in report.caveats() {
                let caveat = format!("{}: {caveat}", report.label);
                let _ = writeln!(out, "<p class=\"bad\">{}</p>", escape(&caveat));
            }
        }
    }
    for (heading, chart) in [
        ("Latency against throughput", sweeps(reports)),
        ("Latency by percentile", percentiles(reports)),
        ("Throughput over time", throughput(reports)),
        ("Latency over time", latency(reports)),
        ("Processors over time", cpu_usage(reports)),
        (
            "Stages of the broker by percentile",
            stages::percentiles(reports),
        ),
    ] {
        let chart = chart.render();
        if !chart.is_empty() {
            let _ = writeln!(out, "<h2>{heading}</h2>\n{chart}");
        }
    }
    out.push_str(&stages::means(reports));
    section(&mut out, "Figures", reports, &figure_rows(reports));
    let limits = limit_rows(reports);
    if !limits.is_empty() {
        section(&mut out, "Limits of the machine", reports, &limits);
    }
    let ramp = ramp_rows(reports);
    if !ramp.is_empty() {
        section(&mut out, "Ramp", reports, &ramp);
    }
    section(&mut out, "Load", reports, &load_rows(reports));
    section(
        &mut out,
        "Machine and program",
        reports,
        &environment_rows(reports),
    );
    out.push_str("</body>\n</html>\n");
    out
}

/// Renders the start of a page, up to its heading.
pub(crate) fn head(title: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title}</title>\n<style>\n{STYLE}code {{ overflow-wrap: anywhere; }}\n</style>\n\
         </head>\n<body>\n<h1>{title}</h1>\n",
        title = escape(title)
    )
}

fn section(out: &mut String, heading: &str, reports: &[Report], rows: &[Row]) {
    let labels: Vec<_> = reports.iter().map(|report| report.label.as_str()).collect();
    let _ = writeln!(out, "<h2>{heading}</h2>");
    out.push_str(&table(if labels.len() > 1 { &labels } else { &[] }, rows));
}

/// Renders a table, with headings above its values if there are any.
pub(crate) fn table(headings: &[&str], rows: &[Row]) -> String {
    let mut out = String::from("<div class=\"table\"><table>\n");
    if !headings.is_empty() {
        out.push_str("<thead><tr><th></th>");
        for heading in headings {
            let _ = write!(out, "<th>{}</th>", escape(heading));
        }
        out.push_str("</tr></thead>\n");
    }
    for (name, values) in rows {
        let _ = write!(out, "<tr><td>{}</td>", escape(name));
        for value in values {
            let _ = write!(out, "<td>{}</td>", escape(value));
        }
        out.push_str("</tr>\n");
    }
    out + "</table></div>\n"
}

/// Renders the headline figures.
fn figures(report: &Report) -> String {
    let mut figures = vec![
        (
            byte_rate(report.megabytes_per_second),
            "value bytes over wall time",
        ),
        (grouped(report.records_per_second), "records/s"),
    ];
    if let Some(latency) = report.latency() {
        let caption = match report.mode {
            Kind::E2e => ["end to end, median", "end to end, p99", "end to end, p99.9"],
            _ => [
                "acknowledged, median",
                "acknowledged, p99",
                "acknowledged, p99.9",
            ],
        };
        let values = [latency.p50_us, latency.p99_us, latency.p99_9_us];
        figures.extend(values.map(micros).into_iter().zip(caption));
    }
    if let Some(limits) = &report.limits {
        let caption = match limits.measure {
            crate::limits::Measure::Latency => "times the machine's minimum latency",
            crate::limits::Measure::Throughput => "of the machine's maximum throughput",
        };
        figures.push((format!("{:.2}", limits.ratio), caption));
    }
    if let (Some(cpu), Some(broker)) = (report.broker_cpu_seconds_per_gb, report.usage.broker) {
        let cpu_caption = match broker.embedded {
            true => "CPU-s per GB, broker and load",
            false => "broker CPU-s per GB",
        };
        figures.push((format!("{cpu:.2}"), cpu_caption));
    }
    tiles(&figures)
}

/// Renders values with their captions.
pub(crate) fn tiles(figures: &[(String, impl AsRef<str>)]) -> String {
    let mut out = String::from("<div class=\"figures\">");
    for (value, caption) in figures {
        let _ = write!(
            out,
            "<div class=\"figure\"><b>{}</b><span>{}</span></div>",
            escape(value),
            escape(caption.as_ref())
        );
    }
    out.push_str("</div>\n");
    out
}

pub(crate) const LATENCY: Axis = Axis {
    title: "latency (logarithmic)",
    scale: Scale::Log,
    label: micros,
};

const TIME: Axis = Axis {
    title: "seconds since the measurement began",
    scale: Scale::Linear,
    label: short,
};

fn sweeps(reports: &[Report]) -> Chart {
    type Latency = fn(&SweepPoint) -> Option<f64>;
    let kinds: [(&str, Stroke, Latency); 3] = [
        ("p50", Stroke::Dashed, |point| point.p50_us),
        ("p99", Stroke::Solid, |point| point.p99_us),
        ("p99.9", Stroke::Dotted, |point| point.p99_9_us),
    ];
    let mut lines = Vec::new();
    for (colour, report) in reports
        .iter()
        .enumerate()
        .filter(|(_, report)| !report.sweep.is_empty())
    {
        for (title, stroke, latency) in kinds {
            let points = report
                .sweep
                .iter()
                .filter_map(|point| Some((point.records_per_second, latency(point)?)));
            let name = match reports.len() {
                1 => title.to_owned(),
                _ => format!("{}: {title}", report.label),
            };
            lines.push(Line {
                name,
                colour,
                stroke,
                points: points.collect(),
            });
        }
    }
    Chart {
        x: Axis {
            title: "achieved records/s",
            scale: Scale::Linear,
            label: short,
        },
        y: LATENCY,
        lines,
    }
}

fn percentiles(reports: &[Report]) -> Chart {
    let mut lines = Vec::new();
    for (colour, report) in reports.iter().enumerate() {
        let latencies = [&report.end_to_end_latency, &report.ack_latency];
        let kinds = [("end to end", Stroke::Solid), ("ack", Stroke::Dashed)];
        for (latency, (title, stroke)) in latencies.into_iter().zip(kinds) {
            let Some(latency) = latency else { continue };
            let is_ack_only = report.end_to_end_latency.is_none();
            let name = match (reports.len(), is_ack_only) {
                (1, _) => title.to_owned(),
                (_, true) => report.label.clone(),
                (_, false) => format!("{}: {title}", report.label),
            };
            lines.push(Line {
                name,
                colour,
                stroke: if is_ack_only { Stroke::Solid } else { stroke },
                points: distribution(latency),
            });
        }
    }
    Chart {
        x: Axis {
            title: "percentile",
            scale: Scale::Log,
            label: percentile,
        },
        y: LATENCY,
        lines,
    }
}

/// Returns the distribution with 1 / (1 - quantile) as x. The maximum would be at infinity, so x is
/// capped at the sample count.
fn distribution(latency: &Summary) -> Vec<(f64, f64)> {
    percentile_points(latency.count, &latency.distribution)
}

fn percentile_points(count: u64, steps: &[Step]) -> Vec<(f64, f64)> {
    let max = (count as f64).max(2.0);
    let steps = steps.iter();
    let mut points: Vec<_> = steps
        .map(|step| ((1.0 / (1.0 - step.quantile)).min(max), step.us))
        .collect();
    points.dedup_by(|later, earlier| later.0 == earlier.0 && later.1 == earlier.1);
    points
}

fn throughput(reports: &[Report]) -> Chart {
    let rate =
        |point: &Point| (point.seconds > 0.0).then(|| point.bytes as f64 / 1e6 / point.seconds);
    let mut lines = Vec::new();
    for (number, report) in reports.iter().enumerate() {
        let kinds = [
            ("produced", &report.ack_series, Stroke::Solid),
            ("consumed", &report.delivered_series, Stroke::Dashed),
        ];
        for (kind, (title, series, stroke)) in kinds.into_iter().enumerate() {
            let (name, colour) = match reports.len() {
                1 => (title.to_owned(), kind),
                _ => (format!("{}: {title}", report.label), number),
            };
            if !series.is_empty() {
                lines.push(Line {
                    name,
                    colour,
                    stroke,
                    points: over_time(series, rate),
                });
            }
        }
    }
    Chart {
        x: TIME,
        y: Axis {
            title: "MB/s",
            scale: Scale::Linear,
            label: short,
        },
        lines,
    }
}

/// Extracts one value from a point of the time series.
type Figure = fn(&Point) -> Option<f64>;

fn latency(reports: &[Report]) -> Chart {
    let kinds: [(&str, Stroke, Figure); 3] = [
        ("p50", Stroke::Dashed, |point| point.p50_us),
        ("p99", Stroke::Solid, |point| point.p99_us),
        ("max", Stroke::Dotted, |point| point.max_us),
    ];
    let mut lines = Vec::new();
    for (number, report) in reports.iter().enumerate() {
        for (kind, (title, stroke, figure)) in kinds.into_iter().enumerate() {
            let (name, colour) = match reports.len() {
                1 => (title.to_owned(), kind),
                _ => (format!("{}: {title}", report.label), number),
            };
            let points = over_time(report.series(), figure);
            if !points.is_empty() {
                lines.push(Line {
                    name,
                    colour,
                    stroke: if reports.len() == 1 {
                        Stroke::Solid
                    } else {
                        stroke
                    },
                    points,
                });
            }
        }
    }
    Chart {
        x: Axis {
            title: "scheduled time, in seconds since the measurement began",
            ..TIME
        },
        y: LATENCY,
        lines,
    }
}

/// Charts CPU usage over time, for comparison with latency: latency spikes are often caused by the
/// host.
fn cpu_usage(reports: &[Report]) -> Chart {
    type Share = fn(&UsageInterval) -> Option<f64>;
    let broker: (&str, Stroke, Share) = ("broker", Stroke::Solid, |interval| {
        interval.broker_cpu_seconds
    });
    let load: (&str, Stroke, Share) = ("load", Stroke::Dashed, |interval| {
        Some(interval.load_cpu_seconds)
    });
    let others: [(&str, Stroke, Share); 2] = [
        ("all else", Stroke::Dashed, |interval| {
            Some(interval.other_cpu_seconds)
        }),
        ("stolen by the host", Stroke::Dotted, |interval| {
            Some(interval.stolen_cpu_seconds)
        }),
    ];
    let mut lines = Vec::new();
    for (number, report) in reports.iter().enumerate() {
        let benchmark_series = match report.usage.broker {
            Some(interval) if interval.embedded => vec![("broker and load", broker.1, broker.2)],
            Some(_) => vec![broker, load],
            None => vec![load],
        };
        for (kind, (title, stroke, cpu_seconds)) in
            benchmark_series.into_iter().chain(others).enumerate()
        {
            let (name, colour, stroke) = match reports.len() {
                1 => (title.to_owned(), kind, Stroke::Solid),
                _ => (format!("{}: {title}", report.label), number, stroke),
            };
            let series = report.usage.series.iter();
            let points = series.filter_map(|sample| {
                let middle = sample.at + sample.seconds / 2.0;
                Some((middle, cpu_seconds(sample)? / sample.seconds))
            });
            let points: Vec<_> = points.collect();
            if points.iter().any(|&(_, cores)| cores > 0.0) {
                lines.push(Line {
                    name,
                    colour,
                    stroke,
                    points,
                });
            }
        }
    }
    Chart {
        x: TIME,
        y: Axis {
            title: "cores",
            scale: Scale::Linear,
            label: short,
        },
        lines,
    }
}

/// Returns one value per interval, placed at the interval's midpoint.
fn over_time(series: &[Point], figure: impl Fn(&Point) -> Option<f64>) -> Vec<(f64, f64)> {
    let points = series.iter();
    points
        .filter_map(|point| Some((point.at + point.seconds / 2.0, figure(point)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::{load, measured};

    fn report(label: &str) -> Report {
        let load = load(&["produce", "--label", label]);
        Report::new(Kind::Produce, &load, &measured())
    }

    /// Asserts that the page has no URL, file reference or script.
    fn assert_self_contained(page: &str) {
        for sign in [
            "http:", "https:", "//", "src=", "href=", "url(", "@import", "<script",
        ] {
            assert!(!page.contains(sign), "the page contains {sign}");
        }
    }

    #[test]
    fn the_page_of_a_run_has_its_charts_and_figures() {
        let page = page(&[report("a <run>")]);
        assert_self_contained(&page);
        assert!(page.contains("<title>a &lt;run&gt;</title>"));
        assert_eq!(page.matches("<div class=\"chart\">").count(), 6);
        for part in [
            "mean latency by stage",
            "in the network and the client",
            "device: 75",
            "p99.99",
            "3.47 ms",
            "1.0 MB/s",
            "200.00",
            "20.0",
            "99.9%",
            "kernel",
        ] {
            assert!(page.contains(part), "{part} is missing");
        }
        assert!(page.contains("prefers-color-scheme: dark"));
        assert!(!page.contains("NaN"));
    }

    #[test]
    fn limits_are_shown_beside_the_results() {
        let mut with_limits = report("held against limits");
        with_limits.limits = Some(crate::limits::tests::quarter_of_limit());
        let page = page(&[with_limits, report("not")]);
        assert_self_contained(&page);
        for part in [
            "Limits of the machine",
            "0.25 (disk.append.256KiB)",
            "4.0 MB/s (disk.append.256KiB)",
            "4.0 MB/s; p50 80 \u{b5}s",
        ] {
            assert!(page.contains(part), "{part} is missing");
        }
    }

    #[test]
    fn several_runs_share_the_charts() {
        let page = page(&[report("first"), report("second")]);
        assert_self_contained(&page);
        assert_eq!(page.matches("<div class=\"chart\">").count(), 5);
        assert!(page.contains("class=\"mark s1\""));
        assert!(page.contains("<th>second</th>"));
    }

    #[test]
    fn a_run_without_latencies_has_no_chart_of_them() {
        let mut measured = measured();
        measured.results = crate::measure::ClientResults::default();
        let report = Report::new(Kind::Consume, &load(&["consume"]), &measured);
        let page = page(&[report]);
        assert!(!page.contains("Latency by percentile"));
        assert!(!page.contains("NaN"));
    }
}
