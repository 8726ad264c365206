//! Charts of the time spent inside the broker: the latency distribution of each stage, and each
//! stage's share of the client's mean.

use std::fmt::Write;

use millrace_latency::chart::{Axis, Chart, Line, Scale};
use millrace_latency::display::{escape, micros, percentile};
use millrace_latency::page::line_style;

use super::{LATENCY, percentile_points};
use crate::report::Report;

/// Chart width in SVG units; the page scales it.
const WIDTH: f64 = 900.0;
/// Height of a bar. `GAP` is the space above it.
const BAR: f64 = 26.0;
const GAP: f64 = 22.0;

/// Charts the distribution of each stage. The chart is empty for several runs, because their lines
/// would be indistinguishable.
pub(super) fn percentiles(reports: &[Report]) -> Chart {
    let broker = match reports {
        [report] => report.broker.as_ref(),
        _ => None,
    };
    let stages = broker.iter().flat_map(|broker| &broker.stages);
    let lines = stages.map(|stage| {
        let (colour, stroke) = line_style(&stage.stage);
        Line {
            name: stage.stage.clone(),
            colour,
            stroke,
            points: percentile_points(stage.latency.count, &stage.distribution),
        }
    });
    Chart {
        x: Axis {
            title: "percentile",
            scale: Scale::Log,
            label: percentile,
        },
        y: LATENCY,
        lines: lines.collect(),
    }
}

/// A segment of a bar.
struct Part {
    name: String,
    us: f64,
    class: String,
}

/// Renders one stacked bar per run: the means of the produce stages, then the remainder of the
/// client's mean. Returns an empty string if no run has both.
pub(super) fn means(reports: &[Report]) -> String {
    let bars: Vec<(&Report, Vec<Part>)> = reports
        .iter()
        .filter_map(|report| Some((report, parts(report)?)))
        .collect();
    let sum = |parts: &[Part]| parts.iter().map(|part| part.us).sum::<f64>();
    let longest = bars.iter().map(|(_, parts)| sum(parts)).fold(0.0, f64::max);
    if longest <= 0.0 {
        return String::new();
    }
    let height = bars.len() as f64 * (BAR + GAP);
    let mut out = String::from("<h2>Mean latency by stage</h2>\n<div class=\"chart\">");
    legend(&bars, &mut out);
    let _ = write!(
        out,
        "<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"mean latency by stage\">"
    );
    for (number, (report, parts)) in bars.iter().enumerate() {
        let top = number as f64 * (BAR + GAP) + GAP;
        let _ = write!(
            out,
            "<text x=\"0\" y=\"{:.1}\">{}: {}</text>",
            top - 6.0,
            escape(&report.label),
            escape(&micros(sum(parts)))
        );
        let mut left = 0.0;
        for part in parts {
            let width = part.us / longest * WIDTH;
            let _ = write!(
                out,
                "<rect class=\"{}\" x=\"{left:.1}\" y=\"{top}\" width=\"{width:.1}\" height=\"{BAR}\">\
                 <title>{}: {}</title></rect>",
                part.class,
                escape(&part.name),
                escape(&micros(part.us))
            );
            left += width;
        }
    }
    out.push_str("</svg></div>\n");
    out
}

fn legend(bars: &[(&Report, Vec<Part>)], out: &mut String) {
    out.push_str("<div class=\"legend\">");
    let mut seen: Vec<&str> = Vec::new();
    for part in bars.iter().flat_map(|(_, parts)| parts) {
        if seen.contains(&part.name.as_str()) {
            continue;
        }
        seen.push(&part.name);
        let _ = write!(
            out,
            "<span><svg viewBox=\"0 0 28 10\"><rect class=\"{}\" width=\"28\" height=\"10\"/></svg>{}</span>",
            part.class,
            escape(&part.name)
        );
    }
    out.push_str("</div>");
}

fn parts(report: &Report) -> Option<Vec<Part>> {
    let (broker, client) = (report.broker.as_ref()?, report.ack_latency.as_ref()?);
    let mut parts = Vec::new();
    for stage in millrace_latency::Stage::PRODUCE {
        let (colour, _) = line_style(stage.name());
        let mut stages = broker.stages.iter();
        if let Some(stages) = stages.find(|stages| stages.stage == stage.name()) {
            parts.push(Part {
                name: stages.stage.clone(),
                us: stages.latency.mean_us,
                class: format!("f{colour}"),
            });
        }
    }
    let broker_us = parts
        .iter()
        .map(|part| part.us)
        .reduce(|sum, us| sum + us)?;
    parts.push(Part {
        name: "in the network and the client".to_owned(),
        us: (client.mean_us - broker_us).max(0.0),
        class: "rest".to_owned(),
    });
    Some(parts)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use millrace_latency::Stage;

    use super::*;
    use crate::options::Kind;
    use crate::report::tests::{load, measured};

    #[test]
    fn each_stage_of_a_bar_has_its_own_colour_and_that_of_its_line() {
        let mut report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
        let rows = &mut report.broker.as_mut().unwrap().stages;
        *rows = vec![rows[0].clone(); Stage::PRODUCE.len()];
        for (row, stage) in rows.iter_mut().zip(Stage::PRODUCE) {
            stage.name().clone_into(&mut row.stage);
        }
        let parts = parts(&report).unwrap();
        let classes: BTreeSet<_> = parts.iter().map(|part| &part.class).collect();
        assert_eq!(classes.len(), Stage::PRODUCE.len() + 1);
        for (part, line) in parts.iter().zip(percentiles(&[report]).lines) {
            assert_eq!(part.class, format!("f{}", line.colour));
        }
    }
}
