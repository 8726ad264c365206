//! Converts the Prometheus text output to OpenTelemetry metrics, so that each metric is defined in
//! only one place.

use std::collections::BTreeMap;

use millrace_latency::ClientEntry;
use serde_json::{Value, json};

use super::sender::attributes_of;

/// OTLP's cumulative aggregation temporality: sums count from broker startup.
const CUMULATIVE: u8 = 2;

/// OTLP's delta aggregation temporality: sums count from the previous report.
const DELTA: u8 = 1;

/// Converts a metrics page. `started` is the broker's start time.
pub(super) fn from_text(page: &str, started: &str, now: &str) -> Vec<Value> {
    let (mut metrics, mut family, mut help) = (Vec::new(), Family::default(), "");
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            // `# HELP` precedes `# TYPE`.
            help = rest.split_once(' ').map_or("", |(_, text)| text);
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap_or((rest, ""));
            let next = Family {
                name: name.to_owned(),
                kind: kind.to_owned(),
                help: help.to_owned(),
                ..Family::default()
            };
            metrics.extend(std::mem::replace(&mut family, next).into_json(started, now));
        } else if let Some(sample) = Sample::read(line) {
            family.add_sample(sample);
        }
    }
    metrics.extend(family.into_json(started, now));
    metrics
}

/// Converts the metrics that a client reported, without changing them.
pub(super) fn of_client(client: &ClientEntry, now: &str) -> Vec<Value> {
    let metrics = client.metrics.iter().map(|metric| {
        let attributes = attributes_of(metric.attributes.iter().cloned());
        let mut point =
            json!({ "timeUnixNano": now, "asDouble": metric.value, "attributes": attributes });
        let Some(sum) = metric.sum else {
            return json!({ "name": metric.name, "gauge": { "dataPoints": [point] } });
        };
        if sum.start_unix_ns > 0 {
            point["startTimeUnixNano"] = json!(sum.start_unix_ns.to_string());
        }
        // A report is exported until the next one arrives. Its own time shows that it is a repeat.
        if sum.time_unix_ns > 0 {
            point["timeUnixNano"] = json!(sum.time_unix_ns.to_string());
        }
        let temporality = if sum.is_delta { DELTA } else { CUMULATIVE };
        let sum = json!({ "dataPoints": [point], "aggregationTemporality": temporality, "isMonotonic": sum.is_monotonic });
        json!({ "name": metric.name, "sum": sum })
    });
    metrics.collect()
}

/// Returns the resource attributes that identify a client.
pub(super) fn resource_of(client: &ClientEntry) -> Vec<Value> {
    let or_empty = |name: &Option<String>| name.clone().unwrap_or_default();
    attributes_of([
        ("service.name", or_empty(&client.client_id)),
        ("service.instance.id", client.client_instance_id.clone()),
        ("client_id", or_empty(&client.client_id)),
        ("client_software_name", or_empty(&client.software)),
        (
            "client_software_version",
            or_empty(&client.software_version),
        ),
        ("client.address", client.peer.clone()),
    ])
}

/// One sample line.
struct Sample<'a> {
    name: &'a str,
    labels: Vec<(String, String)>,
    value: f64,
}

impl<'a> Sample<'a> {
    fn read(line: &'a str) -> Option<Self> {
        let end = line.find(['{', ' '])?;
        let (name, mut rest) = line.split_at(end);
        let mut labels = Vec::new();
        if let Some(label_text) = rest.strip_prefix('{') {
            rest = label_text;
            while !rest.starts_with('}') {
                let (label, quoted) = rest.split_once("=\"")?;
                let (value, after) = unquoted(quoted)?;
                labels.push((label.trim_start_matches(',').to_owned(), value));
                rest = after;
            }
            rest = &rest[1..];
        }
        let value = rest.split_whitespace().next()?.parse().ok()?;
        Some(Self {
            name,
            labels,
            value,
        })
    }
}

/// Returns the unescaped value up to the closing quote, and the text after it.
fn unquoted(text: &str) -> Option<(String, &str)> {
    let (mut value, mut is_escaped) = (String::new(), false);
    for (at, character) in text.char_indices() {
        match character {
            _ if is_escaped => {
                value.push(if character == 'n' { '\n' } else { character });
                is_escaped = false;
            }
            '\\' => is_escaped = true,
            '"' => return Some((value, &text[at + 1..])),
            other => value.push(other),
        }
    }
    None
}

/// A metric and all its samples.
#[derive(Default)]
struct Family {
    name: String,
    kind: String,
    help: String,
    samples: Vec<(Vec<(String, String)>, f64)>,
    histograms: BTreeMap<Vec<(String, String)>, Histogram>,
}

#[derive(Default)]
struct Histogram {
    /// Upper bounds and their cumulative counts.
    buckets: Vec<(f64, f64)>,
    sum: f64,
    count: f64,
}

impl Family {
    fn add_sample(&mut self, sample: Sample<'_>) {
        let Sample {
            name,
            mut labels,
            value,
        } = sample;
        if self.kind != "histogram" {
            return self.samples.push((labels, value));
        }
        let bound = labels.iter().position(|(label, _)| label == "le");
        let bound = bound.map(|at| labels.remove(at).1);
        let histogram = self.histograms.entry(labels).or_default();
        match (bound, name.strip_prefix(&self.name)) {
            (Some(bound), _) => {
                let bound = bound.parse().unwrap_or(f64::INFINITY);
                histogram.buckets.push((bound, value));
            }
            (None, Some("_sum")) => histogram.sum = value,
            _ => histogram.count = value,
        }
    }

    fn into_json(self, started: &str, now: &str) -> Option<Value> {
        if self.samples.is_empty() && self.histograms.is_empty() {
            return None;
        }
        let mut metric = json!({ "name": self.name, "description": self.help });
        let point = |labels| json!({ "startTimeUnixNano": started, "timeUnixNano": now, "attributes": attributes_of(labels) });
        if self.kind == "histogram" {
            let points = self.histograms.into_iter().map(|(labels, histogram)| {
                let mut point = point(labels);
                point["count"] = count(histogram.count);
                point["sum"] = json!(histogram.sum);
                let finite = histogram
                    .buckets
                    .iter()
                    .filter(|(bound, _)| bound.is_finite());
                let finite: Vec<_> = finite.collect();
                let mut previous = 0.0;
                let mut counts = Vec::new();
                for (_, cumulative) in &finite {
                    counts.push(count(cumulative - previous));
                    previous = *cumulative;
                }
                counts.push(count(histogram.count - previous));
                point["explicitBounds"] = finite.iter().map(|(bound, _)| json!(bound)).collect();
                point["bucketCounts"] = Value::Array(counts);
                point
            });
            let points: Vec<Value> = points.collect();
            metric["histogram"] =
                json!({ "dataPoints": points, "aggregationTemporality": CUMULATIVE });
            return Some(metric);
        }
        let points = self.samples.into_iter().map(|(labels, value)| {
            let mut point = point(labels);
            point["asDouble"] = json!(value);
            point
        });
        let points: Vec<Value> = points.collect();
        match self.kind.as_str() {
            "counter" => {
                metric["sum"] = json!({ "dataPoints": points, "aggregationTemporality": CUMULATIVE, "isMonotonic": true });
            }
            _ => metric["gauge"] = json!({ "dataPoints": points }),
        }
        Some(metric)
    }
}

/// Formats an integer as a string, as OTLP JSON requires.
fn count(value: f64) -> Value {
    Value::String(format!("{:.0}", value.max(0.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"# HELP a_total All of it.
# TYPE a_total counter
a_total{shard="0",name="x\"y\\z,}"} 5
a_total{shard="1"} 7
# HELP b How much.
# TYPE b gauge
b 0.5
# HELP c_seconds How long.
# TYPE c_seconds histogram
c_seconds_bucket{stage="ack",le="0.001"} 2
c_seconds_bucket{stage="ack",le="0.01"} 5
c_seconds_bucket{stage="ack",le="+Inf"} 6
c_seconds_sum{stage="ack"} 0.25
c_seconds_count{stage="ack"} 6
"#;

    #[test]
    fn a_client_sum_is_exported_as_a_sum() {
        use millrace_latency::otlp::{ClientMetric, Sum};

        let sum = Sum {
            is_monotonic: true,
            is_delta: false,
            start_unix_ns: 3,
            time_unix_ns: 4,
        };
        let metric = |sum| ClientMetric {
            value: 7.0,
            sum,
            ..ClientMetric::default()
        };
        let client = ClientEntry {
            metrics: vec![metric(Some(sum)), metric(None)],
            ..ClientEntry::default()
        };
        let metrics = of_client(&client, "9");
        let point = json!({ "startTimeUnixNano": "3", "timeUnixNano": "4", "asDouble": 7.0, "attributes": [] });
        assert_eq!(
            metrics[0]["sum"],
            json!({ "dataPoints": [point], "aggregationTemporality": 2, "isMonotonic": true })
        );
        assert_eq!(metrics[1]["gauge"]["dataPoints"][0]["timeUnixNano"], "9");
    }

    #[test]
    fn each_metric_type_maps_to_its_otlp_type() {
        let metrics = from_text(PAGE, "1", "2");
        assert_eq!(metrics.len(), 3);
        let (sum, gauge, histogram) = (
            &metrics[0]["sum"],
            &metrics[1]["gauge"],
            &metrics[2]["histogram"],
        );
        assert_eq!(metrics[0]["description"], "All of it.");
        assert_eq!(sum["isMonotonic"], true);
        assert_eq!(sum["dataPoints"][0]["asDouble"], 5.0);
        assert_eq!(
            sum["dataPoints"][0]["attributes"][1]["value"]["stringValue"],
            "x\"y\\z,}"
        );
        assert_eq!(gauge["dataPoints"][0]["asDouble"], 0.5);
        let point = &histogram["dataPoints"][0];
        assert_eq!(point["bucketCounts"], json!(["2", "3", "1"]));
        assert_eq!(point["explicitBounds"], json!([0.001, 0.01]));
        assert_eq!(
            (&point["count"], &point["sum"]),
            (&json!("6"), &json!(0.25))
        );
        assert_eq!(point["attributes"].as_array().map(Vec::len), Some(1));
    }
}
