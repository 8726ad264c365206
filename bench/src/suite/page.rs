//! The reports of one or more suites, as a self-contained HTML page and as text.

use std::collections::BTreeSet;
use std::fmt::Write;

use millrace_latency::chart::{Axis, Chart, Line, Scale, Stroke};
use millrace_latency::display::{age, escape, grouped, micros, short, utc, visible};

use super::SuiteReport;
use super::loads::{Protocol, SuiteLoad, VALUE_BYTES, item};
use super::results::{Peak, Trial};
use crate::html::{self, LATENCY, Row, limit_figures};
use crate::limits::Probe;
use crate::sweep::SweepPoint;

const THROUGHPUT: Axis = Axis {
    title: "MB/s",
    scale: Scale::Linear,
    label: short,
};

/// The most warnings that are listed for a report.
const MAX_WARNINGS: usize = 3;

/// Renders the page. It carries the reports, so that `compare` can read them.
#[must_use]
pub fn page(reports: &[SuiteReport]) -> String {
    let labels: Vec<_> = reports.iter().map(|it| it.label.as_str()).collect();
    let embedded: String = reports.iter().map(SuiteReport::embedded).collect();
    let style = "<style>.words td { text-align: left; }</style>\n";
    let mut out = html::head(&labels.join(" against ")).replacen(
        "</head>",
        &format!("{style}{embedded}</head>"),
        1,
    );
    for report in reports {
        paragraph(
            &mut out,
            "soft",
            &format!("<code>{}</code>", escape(&report.command)),
        );
    }
    for warning in warnings(reports) {
        paragraph(&mut out, "bad", &escape(&warning));
    }
    if let [report] = reports {
        out.push_str(&html::tiles(&headlines(report)));
    }
    let section = |out: &mut String, heading: &str, text: &str, body: String| {
        if !body.is_empty() {
            let _ = writeln!(out, "<h2>{}</h2>", escape(heading));
            paragraph(out, "soft", &escape(text));
            out.push_str(&body);
        }
    };
    let table = |Table { headings, rows }| match rows.is_empty() {
        true => String::new(),
        false => html::table(
            &headings.iter().map(String::as_str).collect::<Vec<_>>(),
            &rows,
        ),
    };
    let words = |table: String| match table.is_empty() {
        true => table,
        false => format!("<div class=\"words\">{table}</div>"),
    };
    let text = "Each load runs as fast as it can, with values of 1 KiB and acks=all. The single load shows its median latency.";
    section(&mut out, "Peaks", text, table(peaks(reports)));
    for load in SuiteLoad::SUSTAINED {
        let latency = match load {
            SuiteLoad::Keyed => "to the consumer",
            _ => "to the acknowledgement",
        };
        let text = format!(
            "The load has {}. Latency is measured from the scheduled time {latency}.",
            load.description()
        );
        let heading = format!("Latency against throughput: {load}");
        section(&mut out, &heading, &text, curves(reports, load).render());
    }
    let text = "The load has its own CPUs while the shards need at most half of the machine. Beyond that, both share all CPUs.";
    let scaling = scaling_chart(reports).render() + &table(scaling(reports));
    section(&mut out, "Scaling with shards", text, scaling);
    let text = "Each setting alternates with the defaults under the keyed load at a fifth of its peak. Only changes beyond the 99 % confidence interval are listed.";
    section(&mut out, "Settings", text, words(table(settings(reports))));
    let text =
        "The disk, the loopback network and the CPU, each measured by itself and without a broker.";
    section(
        &mut out,
        "Limits of the machine",
        text,
        table(limits(reports)),
    );
    let text = "Add --broker or --kafka to repeat a load with millrace-bench.";
    section(&mut out, "Loads", text, words(table(commands(reports))));
    section(&mut out, "Machine and program", "", table(machine(reports)));
    out + "</body>\n</html>\n"
}

/// Renders the main tables for the terminal.
#[must_use]
pub fn text(reports: &[SuiteReport]) -> String {
    let mut out = String::new();
    for warning in warnings(reports) {
        let _ = writeln!(out, "{}", visible(&warning, 600));
    }
    for Table { headings, mut rows } in [peaks(reports), scaling(reports)] {
        if !rows.is_empty() {
            rows.insert(
                0,
                (
                    String::new(),
                    headings.iter().map(|it| visible(it, 60)).collect(),
                ),
            );
            let _ = writeln!(out, "{}", crate::compare::table(&rows));
        }
    }
    for report in reports {
        for trial in &report.trials {
            let line = format!(
                "{}{}: {}",
                prefix(reports, report),
                trial.setting,
                verdict(trial)
            );
            let _ = writeln!(out, "{}", visible(&line, 600));
        }
    }
    out
}

fn paragraph(out: &mut String, class: &str, html: &str) {
    let _ = writeln!(out, "<p class=\"{class}\">{html}</p>");
}

fn prefix(reports: &[SuiteReport], report: &SuiteReport) -> String {
    match reports.len() {
        1 => String::new(),
        _ => format!("{}: ", report.label),
    }
}

fn warnings(reports: &[SuiteReport]) -> Vec<String> {
    let mut lines = Vec::new();
    for report in reports {
        let prefix = prefix(reports, report);
        lines.extend(
            report
                .failures
                .iter()
                .map(|it| format!("{prefix}FAILED: {it}")),
        );
        let listed = report.warnings.iter().take(MAX_WARNINGS);
        lines.extend(listed.map(|it| format!("{prefix}{it}")));
        if let others @ 1.. = report.warnings.len().saturating_sub(MAX_WARNINGS) {
            lines.push(format!(
                "{prefix}the machine was also busy in {others} other parts"
            ));
        }
    }
    lines
}

fn headlines(report: &SuiteReport) -> Vec<(String, String)> {
    let best = SuiteLoad::ALL.into_iter().filter_map(|load| {
        let peaks = report.peaks.iter().filter(|it| it.load == load);
        let peak = peaks.max_by(|a, b| a.records_per_second.total_cmp(&b.records_per_second))?;
        let caption = match load {
            SuiteLoad::Keyed => "keyed records, written and read",
            SuiteLoad::Bulk => "large batches, written",
            SuiteLoad::Single => "one write, median",
            SuiteLoad::Read => "large batches, read",
        };
        Some((
            format_result(load, result(peak)),
            format!("{caption}, over {}", peak.protocol),
        ))
    });
    best.collect()
}

/// Returns the figure by which a load is judged.
fn result(peak: &Peak) -> f64 {
    match peak.load {
        SuiteLoad::Single => peak.p50_us.unwrap_or_default(),
        _ => peak.megabytes_per_second,
    }
}

fn format_result(load: SuiteLoad, value: f64) -> String {
    match (load, value) {
        (SuiteLoad::Single, _) => micros(value),
        (_, 100.0..) => format!("{} MB/s", grouped(value)),
        _ => format!("{} MB/s", short(value)),
    }
}

struct Table {
    headings: Vec<String>,
    rows: Vec<Row>,
}

impl Table {
    /// Creates a table with a column for each report, and without the rows that are empty.
    fn by_report<K>(
        reports: &[SuiteReport],
        keys: impl IntoIterator<Item = (String, K)>,
        cell: impl Fn(&SuiteReport, &K) -> Option<String>,
    ) -> Self {
        let row = |(name, key): (String, K)| {
            let cells = reports.iter().map(|it| cell(it, &key).unwrap_or_default());
            (name, cells.collect::<Vec<_>>())
        };
        let rows = keys.into_iter().map(row);
        let labels = reports
            .iter()
            .filter(|_| reports.len() > 1)
            .map(|it| it.label.clone());
        Self {
            headings: labels.collect(),
            rows: rows
                .filter(|(_, cells)| cells.iter().any(|it| !it.is_empty()))
                .collect(),
        }
    }
}

fn load_keys(loads: &[SuiteLoad]) -> impl Iterator<Item = (String, (SuiteLoad, Protocol))> {
    let of_load = |&load| Protocol::ALL.map(|it| (format!("{load} over {it}"), (load, it)));
    loads.iter().flat_map(of_load)
}

fn peaks(reports: &[SuiteReport]) -> Table {
    let [report] = reports else {
        return Table::by_report(
            reports,
            load_keys(&SuiteLoad::ALL),
            |report, &(load, protocol)| {
                let baseline = reports[0]
                    .peak(load, protocol)
                    .filter(|_| !std::ptr::eq(report, &reports[0]));
                Some(compared(report.peak(load, protocol)?, baseline))
            },
        );
    };
    let rows = load_keys(&SuiteLoad::ALL).filter_map(|(name, (load, protocol))| {
        let peak = report.peak(load, protocol)?;
        let limit = peak.limit.as_ref();
        let cells = [
            Some(format_result(load, result(peak))),
            limit.map(|it| format_result(load, it.value)),
            limit.map(|it| format!("{:.2}", result(peak) / it.value)),
            peak.broker_cpu_seconds_per_gb.map(short),
            Some(format!("{:.1}", peak.load_cpus)),
            limit.map(|it| it.name.clone()),
        ];
        Some((name, cells.map(Option::unwrap_or_default).into()))
    });
    let headings = [
        "result",
        "limit",
        "ratio",
        "broker CPU-s/GB",
        "CPUs of the load",
        "limit from",
    ];
    Table {
        headings: headings.map(str::to_owned).into(),
        rows: rows.collect(),
    }
}

fn compared(peak: &Peak, baseline: Option<&Peak>) -> String {
    let ratio = baseline.map(|it| format!(" (x {:.2})", result(peak) / result(it)));
    format_result(peak.load, result(peak)) + &ratio.unwrap_or_default()
}

fn scaling(reports: &[SuiteReport]) -> Table {
    let peaks = || reports.iter().flat_map(|it| &it.scaling);
    let counts: BTreeSet<usize> = peaks().filter_map(|it| it.shards).collect();
    let mut table = Table {
        headings: load_keys(&SuiteLoad::SUSTAINED)
            .map(|(name, _)| name)
            .collect(),
        rows: Vec::new(),
    };
    for (shards, report) in counts
        .iter()
        .flat_map(|shards| reports.iter().map(move |it| (shards, it)))
    {
        let at = |shards: usize| {
            report
                .scaling
                .iter()
                .filter(move |it| it.shards == Some(shards))
        };
        let Some(first) = at(*shards).next() else {
            continue;
        };
        let cells = load_keys(&SuiteLoad::SUSTAINED).map(|(_, key)| {
            let find = |shards| at(shards).find(|it| (it.load, it.protocol) == key);
            let single = find(1).filter(|_| *shards > 1);
            find(*shards)
                .map(|it| compared(it, single))
                .unwrap_or_default()
        });
        let noun = if *shards == 1 { "shard" } else { "shards" };
        let shared = if first.shares_cpus {
            ", sharing CPUs with the load"
        } else {
            ""
        };
        let name = format!("{}{shards} {noun}{shared}", prefix(reports, report));
        table.rows.push((name, cells.collect()));
    }
    table
}

fn verdict(trial: &Trial) -> String {
    let list = |word: &str, is_better: bool| {
        let changes = trial.changes.iter().filter(|it| it.is_better == is_better);
        let changes: Vec<_> = changes
            .map(|it| format!("{} x {:.2}", it.figure, it.ratio))
            .collect();
        (!changes.is_empty()).then(|| format!("{word} {}", changes.join(", ")))
    };
    let better = list("BETTER", true).map(|better| format!("{better}, but it {}", trial.cost));
    let parts: Vec<_> = better.into_iter().chain(list("worse", false)).collect();
    match parts.is_empty() {
        true => "no difference beyond noise".to_owned(),
        false => parts.join("; "),
    }
}

fn settings(reports: &[SuiteReport]) -> Table {
    let trials = reports.iter().flat_map(|it| &it.trials);
    let names: BTreeSet<&String> = trials.map(|it| &it.setting).collect();
    Table::by_report(
        reports,
        names.into_iter().map(|it| (it.clone(), it)),
        |report, name| {
            report
                .trials
                .iter()
                .find(|it| it.setting == **name)
                .map(verdict)
        },
    )
}

fn limits(reports: &[SuiteReport]) -> Table {
    let probes = Probe::all().into_iter().map(|it| (it.name(), it));
    Table::by_report(reports, probes, |report, probe| {
        item(report.limits.as_ref()?, *probe).map(limit_figures)
    })
}

fn commands(reports: &[SuiteReport]) -> Table {
    let keys = load_keys(&SuiteLoad::ALL).flat_map(|(name, key)| {
        [
            (name.clone(), (key, false)),
            (format!("{name}, curve"), (key, true)),
        ]
    });
    let mut table = Table::by_report(reports, keys, |report, &((load, protocol), is_curve)| {
        let mut curves = report.curves.iter();
        Some(match is_curve {
            true => curves
                .find(|it| (it.load, it.protocol) == (load, protocol))?
                .arguments
                .clone(),
            false => report.peak(load, protocol)?.arguments.clone(),
        })
    });
    let trials = Table::by_report(reports, [("settings".to_owned(), ())], |report, ()| {
        Some(report.trials.first()?.arguments.clone())
    });
    table.rows.extend(trials.rows);
    table
}

fn machine(reports: &[SuiteReport]) -> Table {
    type Cell = fn(&SuiteReport) -> Option<String>;
    let rows: [(&str, Cell); 8] = [
        ("CPU", |it| {
            Some(format!("{} x {}", it.place.cores, it.place.cpu))
        }),
        ("shards of the peaks and curves", |it| {
            Some(it.peaks.first()?.shards?.to_string())
        }),
        ("file system", |it| it.limits.as_ref()?.file_system.clone()),
        ("kernel", |it| Some(it.place.kernel.clone())),
        ("millrace-bench", |it| Some(it.place.version.clone())),
        ("commit", |it| it.place.commit.clone()),
        ("started at (UTC)", |it| Some(utc(it.made_at))),
        ("duration", |it| Some(age(it.seconds))),
    ];
    let keys = rows.map(|(name, cell)| (name.to_owned(), cell));
    Table::by_report(reports, keys, |report, cell| cell(report))
}

fn curves(reports: &[SuiteReport], load: SuiteLoad) -> Chart {
    type Latency = fn(&SweepPoint) -> Option<f64>;
    let kinds: [(&str, Stroke, Latency); 2] = [
        ("p99", Stroke::Solid, |point| point.p99_us),
        ("p50", Stroke::Dashed, |point| point.p50_us),
    ];
    let curves = reports
        .iter()
        .flat_map(|report| report.curves.iter().map(move |it| (report, it)));
    let mut lines = Vec::new();
    for (colour, (report, curve)) in curves.filter(|(_, it)| it.load == load).enumerate() {
        for (name, stroke, latency) in kinds {
            let point =
                |it: &SweepPoint| Some((it.records_per_second * VALUE_BYTES / 1e6, latency(it)?));
            lines.push(Line {
                name: format!("{}{}, {name}", prefix(reports, report), curve.protocol),
                colour,
                stroke,
                points: curve.points.iter().filter_map(point).collect(),
            });
        }
    }
    Chart {
        x: Axis {
            title: "achieved MB/s",
            ..THROUGHPUT
        },
        y: LATENCY,
        lines,
    }
}

fn scaling_chart(reports: &[SuiteReport]) -> Chart {
    let mut lines = Vec::new();
    for (number, report) in reports.iter().enumerate() {
        let line = |name: &str, colour: usize, stroke, point: &dyn Fn(&Peak) -> Option<f64>| {
            let points = report.scaling.iter();
            let mut points: Vec<_> = points
                .filter_map(|it| Some((it.shards? as f64, point(it)?)))
                .collect();
            points.dedup();
            Line {
                name: format!("{}{name}", prefix(reports, report)),
                colour: 3 * number + colour,
                stroke,
                points,
            }
        };
        for (name, key @ (load, protocol)) in load_keys(&SuiteLoad::SUSTAINED) {
            let stroke = if load == SuiteLoad::Keyed {
                Stroke::Solid
            } else {
                Stroke::Dashed
            };
            let rate =
                |it: &Peak| ((it.load, it.protocol) == key).then_some(it.megabytes_per_second);
            lines.push(line(&name, protocol as usize, stroke, &rate));
        }
        let disk = report
            .limits
            .as_ref()
            .and_then(|it| item(it, Probe::Write)?.megabytes_per_second);
        // A distant limit would flatten the other lines.
        let is_near = |disk: &f64| {
            let mut peaks = report.scaling.iter();
            peaks.any(|it| 2.0 * it.megabytes_per_second >= *disk)
        };
        let disk = disk.filter(is_near);
        lines.push(line("limit of the disk", 2, Stroke::Dotted, &|_| disk));
    }
    lines.retain(|line| !line.points.is_empty());
    Chart {
        x: Axis {
            title: "shards",
            label: |shards| match shards.fract() == 0.0 {
                true => grouped(shards),
                false => String::new(),
            },
            ..THROUGHPUT
        },
        y: THROUGHPUT,
        lines,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::Environment;

    fn report(label: &str, megabytes_per_second: f64) -> SuiteReport {
        let peak = serde_json::json!({
            "load": "bulk", "protocol": "quic", "arguments": label, "shards": 1, "shares_cpus": false,
            "records_per_second": 1.0, "megabytes_per_second": megabytes_per_second, "load_cpus": 0.5,
            "limit": {"name": label, "value": 800.0},
        });
        let json = serde_json::json!({
            "suite": 1, "label": label, "command": label, "place": Environment::current(), "made_at": 0,
            "seconds": 1.0, "peaks": [peak], "scaling": [peak], "curves": [], "warnings": [label],
            "trials": [{"setting": label, "cost": label, "arguments": label, "changes": []}], "failures": [],
        });
        SuiteReport::parse(&json.to_string()).unwrap().remove(0)
    }

    #[test]
    fn a_page_keeps_names_as_text_and_can_be_compared() {
        let name = "</head><script>alert(1)</script>";
        let single = page(&[report(name, 200.0)]);
        assert!(single.contains("<td>0.25</td>"), "the ratio to the limit");
        let mut reports = SuiteReport::parse(&single).unwrap();
        assert_eq!(reports[0].label, name);
        reports.push(report("other", 300.0));
        let both = page(&reports);
        assert!(both.contains("300 MB/s (x 1.50)") && text(&reports).contains("300 MB/s (x 1.50)"));
        for sign in ["<script", "http:", "src=", "href=", "NaN"] {
            assert!(!single.contains(sign) && !both.contains(sign), "{sign}");
        }
    }
}
