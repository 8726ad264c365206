//! `/hist`: latencies by stage, for all shards or one, for all topics or one, since startup or over
//! recent minutes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_latency::page::page;
use millrace_latency::{Document, ShardDocument, StageCounts, VERSION};
use millrace_model::TopicId;
use millrace_net::Stint;
use millrace_shard::metrics::{
    Counter, Gauge, MAX_WATCHED_TOPICS, Stage, TooManyWatched, WATCH_TIME,
};
use millrace_shard::shard::Shard;

use super::{Page, PageError, Query, html, json, shards, text};

pub(super) const KEYS: &[&str] = &["format", "window", "shard", "stage", "topic", "per"];

/// The output format.
#[derive(Clone, Copy)]
enum Format {
    /// A table.
    Text,
    /// [`Document`].
    Json,
    /// HdrHistogram's text format, for a single stage.
    Hgrm,
    /// A page with charts.
    Html,
}

/// A time window that ends now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Window {
    Start,
    Minutes(u32),
}

const WINDOWS: &[(&str, Window)] = &[
    ("start", Window::Start),
    ("1m", Window::Minutes(1)),
    ("5m", Window::Minutes(5)),
    ("10m", Window::Minutes(10)),
];

/// The query sent to each shard.
#[derive(Clone)]
struct HistogramQuery {
    windows: Vec<Window>,
    stages: Vec<Stage>,
    topic: Option<TopicId>,
}

/// One shard's result: its uptime, the latencies of each window, and its counters.
struct Part {
    uptime: Duration,
    windows: Vec<(Duration, Vec<StageCounts>)>,
    document: ShardDocument,
}

pub(super) async fn answer(shard: &Rc<Shard>, query: &Query<'_>) -> Result<Page, PageError> {
    let formats = [
        ("text", Format::Text),
        ("json", Format::Json),
        ("hgrm", Format::Hgrm),
        ("html", Format::Html),
    ];
    let format = query.one_of("format", &formats)?;
    let per_shard = query.one_of("per", &[("all", false), ("shard", true)])?;
    let asked = shards(shard, query)?;
    let wanted = HistogramQuery {
        windows: windows(query, format)?,
        stages: stages(query)?,
        topic: topic(shard, query)?,
    };
    let mut parts = Vec::new();
    for owner in asked {
        let wanted = wanted.clone();
        let part = shard
            .on(owner, move |owner| gather(owner, wanted))
            .await??;
        parts.push(part);
    }
    let topic = query.value("topic").map(str::to_owned);
    let documents = documents(&parts, &wanted, topic, per_shard);
    let first = documents.first().expect("there is at least one window");
    match format {
        Format::Json => Ok(json(first)),
        Format::Text => {
            let tables: Vec<String> = documents.iter().map(Document::to_string).collect();
            Ok(text(tables.join("\n")))
        }
        Format::Html => Ok(html(page(&documents))),
        Format::Hgrm => match wanted.stages.as_slice() {
            [stage] => Ok(text(
                first.stage(*stage).cloned().unwrap_or_default().hgrm(),
            )),
            _ => Err(PageError::Query(
                "hgrm requires a single stage; add stage=".to_owned(),
            )),
        },
    }
}

/// Returns the requested windows. Text and HTML output default to both the total and the last
/// minute.
fn windows(query: &Query<'_>, format: Format) -> Result<Vec<Window>, PageError> {
    let window = query.one_of("window", WINDOWS)?;
    if query.value("topic").is_some() && window != Window::Start {
        let message =
            "windows are not available for a topic, which is recorded from its first query";
        return Err(PageError::Query(message.to_owned()));
    }
    match (format, query.value("window"), query.value("topic")) {
        (Format::Text | Format::Html, None, None) => Ok(vec![Window::Start, Window::Minutes(1)]),
        _ => Ok(vec![window]),
    }
}

fn stages(query: &Query<'_>) -> Result<Vec<Stage>, PageError> {
    let Some(name) = query.value("stage") else {
        return Ok(Stage::ALL.to_vec());
    };
    let stage = Stage::named(name).ok_or_else(|| {
        let all: Vec<&str> = Stage::ALL.iter().map(|stage| stage.name()).collect();
        PageError::Query(format!(
            "stage must be one of {}, not `{name}`",
            all.join(", ")
        ))
    })?;
    Ok(vec![stage])
}

fn topic(shard: &Shard, query: &Query<'_>) -> Result<Option<TopicId>, PageError> {
    let Some(name) = query.value("topic") else {
        return Ok(None);
    };
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic_named(name);
    let missing = || PageError::Missing(format!("topic `{name}` does not exist"));
    topic.map(|topic| Some(topic.id)).ok_or_else(missing)
}

/// Collects a shard's result on that shard. May yield after each histogram.
async fn gather(shard: Rc<Shard>, wanted: HistogramQuery) -> Result<Part, PageError> {
    let (metrics, now) = (shard.metrics(), millrace_runtime::now());
    let watched = match wanted.topic {
        Some(topic) => Some(metrics.watch_topic(topic, now).map_err(too_many)?),
        None => None,
    };
    let uptime = now.saturating_duration_since(shard.begun());
    let mut bases = Vec::new();
    for window in &wanted.windows {
        bases.push(match window {
            Window::Start => None,
            Window::Minutes(minutes) => {
                metrics.window_base(Duration::from_secs(60) * *minutes, now)
            }
        });
    }
    let lengths = bases.iter().map(|base| {
        let length = base.as_ref().map(|(_, length)| *length);
        length.or(watched).unwrap_or(uptime)
    });
    let mut windows: Vec<_> = lengths.map(|length| (length, Vec::new())).collect();
    let mut stint = Stint::default();
    for &stage in &wanted.stages {
        let all = match wanted.topic {
            Some(topic) => metrics.topic_counts(topic, stage),
            None => metrics.counts(stage),
        };
        for (base, (_, stages)) in bases.iter().zip(&mut windows) {
            let counts = match base {
                Some((minute, _)) => all.since(&minute.stage(stage)),
                None => all.clone(),
            };
            stages.push(StageCounts::new(stage, counts));
        }
        stint.go_on().await;
    }
    shard.gather().await;
    Ok(Part {
        uptime,
        windows,
        document: counted(&shard),
    })
}

fn too_many(_: TooManyWatched) -> PageError {
    PageError::Busy(format!(
        "{MAX_WATCHED_TOPICS} topics are already being recorded; recording stops {} minutes after a topic's last query",
        WATCH_TIME.as_secs() / 60
    ))
}

/// Returns the shard's counters and gauges, without latencies.
fn counted(shard: &Shard) -> ShardDocument {
    let metrics = shard.metrics();
    let counters = Counter::ALL.iter();
    let counters = counters.map(|counter| (counter.name().to_owned(), metrics.counter(*counter)));
    let gauges = Gauge::ALL.iter();
    let gauges = gauges.map(|gauge| (gauge.name().to_owned(), metrics.gauge(*gauge)));
    ShardDocument {
        shard: shard.id().0,
        stages: Vec::new(),
        counters: counters.collect::<BTreeMap<_, _>>(),
        gauges: gauges.collect::<BTreeMap<_, _>>(),
    }
}

/// Merges the shards' results into one document per window.
fn documents(
    parts: &[Part],
    wanted: &HistogramQuery,
    topic: Option<String>,
    per_shard: bool,
) -> Vec<Document> {
    let document = |(at, window): (usize, &Window)| {
        let mut stages: Vec<StageCounts> = wanted
            .stages
            .iter()
            .map(|stage| StageCounts::new(*stage, Default::default()))
            .collect();
        for part in parts {
            for (sum, one) in stages.iter_mut().zip(&part.windows[at].1) {
                sum.latency.merge(&one.latency);
            }
        }
        let shard = |part: &Part| ShardDocument {
            stages: part.windows[at].1.clone(),
            ..part.document.clone()
        };
        let names = WINDOWS.iter().filter(|(_, known)| known == window);
        let seconds = parts.iter().map(|part| part.windows[at].0.as_secs_f64());
        Document {
            version: VERSION,
            uptime_seconds: parts.first().map_or(0.0, |part| part.uptime.as_secs_f64()),
            window: names.map(|(name, _)| *name).collect(),
            seconds: seconds.fold(0.0, f64::max),
            topic: topic.clone(),
            stages,
            shards: match per_shard {
                true => parts.iter().map(shard).collect(),
                false => Vec::new(),
            },
        }
    };
    wanted.windows.iter().enumerate().map(document).collect()
}
