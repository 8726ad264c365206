//! Renders documents as a self-contained HTML page that needs no scripts or network access.

use std::fmt::Write;

use crate::chart::{Axis, COLOURS, Chart, Line, Scale, Stroke};
use crate::display::{escape, grouped, micros, percentile};
use crate::document::stage_rows;
use crate::{Band, Counts, Document, Stage, StageCounts, Summary};

/// The stylesheet of all pages. It follows the reader's light or dark preference.
pub const STYLE: &str = include_str!("style.css");

/// Line points per halving of the distance to 100 %.
const POINTS_PER_HALF: f64 = 8.0;

/// Renders a percentile chart and a table for each document. The documents are different windows of
/// the same brokers.
#[must_use]
pub fn page(documents: &[Document]) -> String {
    let topic = documents
        .first()
        .and_then(|document| document.topic.as_ref());
    let title = match topic {
        Some(topic) => format!("Stages of a batch, topic {topic}"),
        None => "Stages of a batch".to_owned(),
    };
    let mut out = String::new();
    let _ = write!(
        out,
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n<h1>{title}</h1>\n",
        title = escape(&title)
    );
    for document in documents {
        let _ = writeln!(out, "<h2>{}</h2>", escape(&document.describe_window()));
        for line in document.brokers.to_string().lines() {
            let _ = writeln!(out, "<p class=\"soft\">{}</p>", escape(line));
        }
        out.push_str(&chart(&document.stages).render());
        table(&mut out, "stage", &stage_rows(&document.stages));
        breakdown(&mut out, &document.breakdown.bands());
        table(&mut out, "Kafka API", &document.request_rows());
        table(&mut out, "I/O wait", &document.background_io_rows());
        for shard in &document.shards {
            let _ = writeln!(
                out,
                "<h2>Shard {} of broker {}</h2>",
                shard.shard, shard.broker
            );
            table(&mut out, "stage", &stage_rows(&shard.stages));
        }
    }
    out.push_str("</body>\n</html>\n");
    out
}

/// Charts the distribution of each stage, with 1 / (1 - quantile) as x.
#[must_use]
pub fn chart(stages: &[StageCounts]) -> Chart {
    let non_empty = stages.iter().filter(|stage| !stage.latency.is_empty());
    let lines = non_empty.map(|stage| {
        let (colour, stroke) = line_style(&stage.stage);
        Line {
            name: stage.stage.clone(),
            colour,
            stroke,
            points: percentile_points(&stage.latency),
        }
    });
    Chart {
        x: Axis {
            title: "percentile",
            scale: Scale::Log,
            label: percentile,
        },
        y: Axis {
            title: "latency (logarithmic)",
            scale: Scale::Log,
            label: micros,
        },
        lines: lines.collect(),
    }
}

/// Returns a stage's colour and stroke, which are the same in every chart.
#[must_use]
pub fn line_style(stage: &str) -> (usize, Stroke) {
    // `socket` is grey, as in the console.
    const GREY: usize = COLOURS - 1;
    let index = match Stage::from_name(stage) {
        Some(Stage::Socket) => return (GREY, Stroke::Solid),
        stage => stage.map_or(0, |stage| stage as usize - 1),
    };
    match index {
        ..GREY => (index, Stroke::Solid),
        _ => (index % GREY, Stroke::Dashed),
    }
}

/// Returns latencies in microseconds at steps that get finer towards 100 %. The maximum is placed
/// at x equal to the sample count.
fn percentile_points(counts: &Counts) -> Vec<(f64, f64)> {
    let max = (counts.count() as f64).max(2.0);
    let steps = (POINTS_PER_HALF * max.log2()).ceil() as u32;
    let odds = (0..steps).map(|step| (f64::from(step) / POINTS_PER_HALF).exp2().min(max));
    let us = |odds: f64| counts.quantile(1.0 - 1.0 / odds) as f64 / 1e3;
    let mut points: Vec<_> = odds.map(|odds| (odds, us(odds))).collect();
    points.push((max, counts.max_nanos() as f64 / 1e3));
    points
}

fn breakdown(out: &mut String, bands: &[Band]) {
    if bands.is_empty() {
        return;
    }
    out.push_str("<div class=\"table\"><table>\n<thead><tr><th>mean of</th><th>total</th>");
    for stage in Stage::PRODUCE {
        let _ = write!(out, "<th>{}</th>", stage.name());
    }
    out.push_str("</tr></thead>\n");
    for band in bands {
        let _ = write!(out, "<tr><td>{}</td>", escape(&band.name));
        for us in std::iter::once(band.total_us).chain(band.stages_us) {
            let _ = write!(out, "<td>{}</td>", micros(us));
        }
        out.push_str("</tr>\n");
    }
    out.push_str("</table></div>\n");
}

fn table(out: &mut String, title: &str, rows: &[(&str, &Counts)]) {
    if rows.is_empty() {
        return;
    }
    let _ = write!(
        out,
        "<div class=\"table\"><table>\n<thead><tr><th>{title}</th>"
    );
    for heading in [
        "count", "p50", "p90", "p99", "p99.9", "p99.99", "max", "mean",
    ] {
        let _ = write!(out, "<th>{heading}</th>");
    }
    out.push_str("</tr></thead>\n");
    for (name, counts) in rows {
        let Summary {
            count,
            mean_us,
            p50_us,
            p90_us,
            p99_us,
            p99_9_us,
            p99_99_us,
            max_us,
        } = counts.summary();
        let count = grouped(count as f64);
        let _ = write!(out, "<tr><td>{}</td><td>{count}</td>", escape(name));
        for us in [p50_us, p90_us, p99_us, p99_9_us, p99_99_us, max_us, mean_us] {
            let _ = write!(out, "<td>{}</td>", micros(us));
        }
        out.push_str("</tr>\n");
    }
    out.push_str("</table></div>\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Latency;

    #[test]
    fn the_page_is_self_contained_and_shows_recorded_stages() {
        let mut latency = Latency::fine();
        (1..1_000).for_each(|n| latency.record(n * 1_000, 1));
        let stages = vec![
            StageCounts::new(Stage::Device, Counts::from(&latency)),
            StageCounts::new(Stage::Replicate, Counts::default()),
        ];
        let document = Document {
            window: "start".to_owned(),
            topic: Some("a<b".to_owned()),
            stages,
            ..Document::default()
        };
        let page = page(&[document]);
        for pattern in ["http:", "https:", "//", "src=", "href=", "url(", "<script"] {
            assert!(!page.contains(pattern), "the page contains {pattern}");
        }
        assert!(page.contains("topic a&lt;b"), "{page}");
        assert!(page.contains("<td>device</td><td>999</td>"), "{page}");
        assert!(!page.contains("replicate") && !page.contains("NaN"));
        let lines = chart(&[StageCounts::new(Stage::Ack, Counts::from(&latency))]).lines;
        assert!(lines[0].points.is_sorted(), "{:?}", lines[0].points);
    }
}
