//! `/hist`: latencies by stage, for all shards or one, for all topics or one, since startup or over
//! recent minutes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_latency::page::page;
use millrace_latency::{
    Counts, Coverage, CoveredBroker, Document, ShardDocument, ShardTime, StageCounts, VERSION,
};
use millrace_model::TopicId;
use millrace_net::TimeSlice;
use millrace_services::ShardServices;
use millrace_shard::join;
use millrace_shard::metrics::{
    Counter, Gauge, MAX_WATCHED_TOPICS, MINUTE, Stage, TooManyWatched, WATCH_TIME, process_time,
};
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;

use super::report::Report;
use super::{Page, PageError, Query, html, json, shards, text};

/// Shards that are read and merged together, which limits the memory of a query.
const MAX_CONCURRENT_SHARDS: usize = 8;

/// With the `brokers` parameter, the histograms of single shards are rounded to within 3 %, so that
/// those of a large broker fit into one message.
const SHARD_BITS: u32 = 4;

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

/// The query for the latencies of one window.
#[derive(Clone)]
pub(crate) struct HistReport {
    format: Format,
    window: Window,
    shard: Option<String>,
    stage: Option<Stage>,
    topic: Option<TopicId>,
    per_shard: bool,
    rounds_shards: bool,
}

impl Window {
    fn name(self) -> String {
        let names = WINDOWS.iter().filter(|(_, window)| *window == self);
        names.map(|(name, _)| *name).collect()
    }
}

impl Report for HistReport {
    type Document = Document;

    const KEYS: &'static [&'static str] = &[
        "format", "window", "shard", "stage", "topic", "per", "brokers",
    ];

    fn parse(shard: &Shard, query: &Query<'_>) -> Result<Vec<Self>, PageError> {
        let formats = [
            ("text", Format::Text),
            ("json", Format::Json),
            ("hgrm", Format::Hgrm),
            ("html", Format::Html),
        ];
        let format = query.one_of("format", &formats)?;
        let per_shard = query.one_of("per", &[("all", false), ("shard", true)])?;
        let windows = windows(query, format)?;
        let (stage, topic) = (stage(query)?, topic(shard, query)?);
        if let (Format::Hgrm, None) = (format, stage) {
            let message = "hgrm requires a single stage; add stage=";
            return Err(PageError::Query(message.to_owned()));
        }
        let section = |window| Self {
            format,
            window,
            shard: query.value("shard").map(str::to_owned),
            stage,
            topic,
            per_shard,
            rounds_shards: query.value("brokers").is_some(),
        };
        Ok(windows.into_iter().map(section).collect())
    }

    async fn collect(&self, shard: &Rc<Shard>) -> Result<Document, PageError> {
        let mut merged = Document {
            version: VERSION,
            window: self.window.name(),
            topic: self.topic.map(|id| shard.metadata().name(id).to_string()),
            ..Document::default()
        };
        let mut uptime = None;
        for owners in shards(shard, self.shard.as_deref())?.chunks(MAX_CONCURRENT_SHARDS) {
            let calls = owners.iter().map(|owner| {
                let report = self.clone();
                shard.on(*owner, move |owner| gather(owner, report))
            });
            let parts = join::all(calls, MAX_CONCURRENT_SHARDS).await.into_iter();
            let parts = parts
                .map(|part| part?)
                .collect::<Result<Vec<_>, PageError>>()?;
            merged.uptime_seconds = *uptime.get_or_insert(parts[0].uptime_seconds);
            let items = parts.iter().chain([&merged]).map(Document::buckets).sum();
            let merge = move || {
                parts.iter().for_each(|part| merged.merge(part));
                merged
            };
            merged = offload(items, merge).await;
        }
        Ok(merged)
    }

    fn path(&self, query: &Query<'_>) -> String {
        let rest = query.format_subset(&["shard", "stage", "topic", "per"]);
        format!("/hist?format=json&window={}{rest}", self.window.name())
    }

    fn label(&self, document: &mut Document, broker: u32) {
        let covered = vec![CoveredBroker {
            broker,
            uptime_seconds: document.uptime_seconds,
            stages_only: self.stage.is_none() && document.stage(Stage::Total).is_none(),
        }];
        document.brokers = Coverage {
            covered,
            ..Coverage::default()
        };
        document.shards.iter_mut().for_each(|it| it.broker = broker);
    }

    fn merge(&self, merged: &mut Document, other: Document) {
        merged.merge(&other);
    }

    fn coverage(document: &mut Document) -> &mut Coverage {
        &mut document.brokers
    }

    fn items(document: &Document) -> usize {
        document.buckets() + document.shards.len() * (Counter::COUNT + Gauge::COUNT)
    }

    fn render(&self, documents: &[Document]) -> Page {
        let first = &documents[0];
        match self.format {
            Format::Json => json(first),
            Format::Text => {
                let tables: Vec<String> = documents.iter().map(Document::to_string).collect();
                text(tables.join("\n"))
            }
            Format::Html => html(page(documents)),
            Format::Hgrm => {
                let counts = self.stage.and_then(|stage| first.stage(stage));
                let mut hgrm = counts.cloned().unwrap_or_default().hgrm();
                if first.brokers.covered.len() + first.brokers.missing.len() > 1 {
                    let coverage = first.brokers.to_string();
                    hgrm.extend(coverage.lines().flat_map(|line| ["#[", line, "]\n"]));
                }
                text(hgrm)
            }
        }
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

pub(super) fn stage(query: &Query<'_>) -> Result<Option<Stage>, PageError> {
    let Some(name) = query.value("stage") else {
        return Ok(None);
    };
    let stage = Stage::from_name(name).ok_or_else(|| {
        let names: Vec<&str> = Stage::ALL.iter().map(|stage| stage.name()).collect();
        PageError::Query(format!(
            "stage must be one of {}, not `{name}`",
            names.join(", ")
        ))
    })?;
    Ok(Some(stage))
}

pub(super) fn topic(shard: &Shard, query: &Query<'_>) -> Result<Option<TopicId>, PageError> {
    let Some(name) = query.value("topic") else {
        return Ok(None);
    };
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic_by_name(name);
    let missing = || PageError::Missing(format!("topic `{name}` does not exist"));
    topic.map(|topic| Some(topic.id)).ok_or_else(missing)
}

/// Collects a shard's result on that shard. May yield after each histogram.
async fn gather(shard: Rc<Shard>, report: HistReport) -> Result<Document, PageError> {
    let (latencies, now) = (shard.metrics().latencies(), millrace_runtime::now());
    let watched = watch(&shard, report.topic)?;
    let uptime = now.saturating_duration_since(shard.started_at());
    let (base, length) = match report.window {
        Window::Start => (None, watched),
        Window::Minutes(minutes) => latencies.base(MINUTE * minutes, now).unzip(),
    };
    let mut document = Document {
        uptime_seconds: uptime.as_secs_f64(),
        seconds: length.unwrap_or(uptime).as_secs_f64(),
        ..Document::default()
    };
    let mut time_slice = TimeSlice::default();
    for &stage in report
        .stage
        .as_ref()
        .map_or(Stage::ALL, std::slice::from_ref)
    {
        time_slice.proceed().await;
        if stage == Stage::Remote && report.stage.is_none() && !shard.tiering().has_stores() {
            continue;
        }
        let before = base.as_ref().map(|it| it.stage(stage)).unwrap_or_default();
        let counts = latencies.counts(report.topic, stage).since(&before);
        document.stages.push(StageCounts::new(stage, counts));
    }
    if report.stage.is_none() {
        let breakdown = latencies.breakdown(report.topic);
        document.breakdown = base
            .as_ref()
            .map(|it| breakdown.since(it.breakdown()))
            .unwrap_or(breakdown);
    }
    if report.stage.is_none() && report.topic.is_none() {
        for (api, latency) in latencies.requests() {
            time_slice.proceed().await;
            let before = base.as_ref().map(|it| it.request(api)).unwrap_or_default();
            let counts = Counts::from(&latency).since(&before);
            document.requests.insert(api.to_owned(), counts);
        }
        for (class, waits) in latencies.io_waits() {
            time_slice.proceed().await;
            let before = base
                .as_ref()
                .map(|it| it.io_wait(class))
                .unwrap_or_default();
            let counts = Counts::from(&waits).since(&before);
            document.background_io.insert(class.to_owned(), counts);
        }
    }
    if report.per_shard {
        shard.statistics().gather().await;
        let mut stages = document.stages.clone();
        if report.rounds_shards {
            stages
                .iter_mut()
                .for_each(|it| it.latency = it.latency.rounded(SHARD_BITS));
        }
        document.shards.push(with_counters(&shard, stages));
    }
    Ok(document)
}

/// Starts or extends the recording of a topic. Returns how long it has been recorded so far.
pub(super) fn watch(shard: &Shard, topic: Option<TopicId>) -> Result<Option<Duration>, PageError> {
    let latencies = shard.metrics().latencies();
    let watched = topic.map(|topic| latencies.watch(topic, millrace_runtime::now()));
    watched.transpose().map_err(watch_limit_error)
}

fn watch_limit_error(_: TooManyWatched) -> PageError {
    PageError::Busy(format!(
        "{MAX_WATCHED_TOPICS} topics are already being recorded; recording stops {} minutes after a topic's last query",
        WATCH_TIME.as_secs() / 60
    ))
}

/// Returns the shard's counters and gauges, with the given latencies.
fn with_counters(shard: &Shard, stages: Vec<StageCounts>) -> ShardDocument {
    let metrics = shard.metrics();
    let counters = Counter::ALL.iter();
    let counters = counters.map(|counter| (counter.name().to_owned(), metrics.counter(*counter)));
    let pauses: u64 = shard.pauses().iter().map(|it| it.count).sum();
    let process = (shard.id().0 == 0).then(|| process_time().as_micros() as u64);
    let counters = counters
        .chain([("pauses".to_owned(), pauses)])
        .chain(process.map(|it| (ShardTime::PROCESS_CPU.to_owned(), it)));
    let gauges = Gauge::ALL.iter();
    let gauges = gauges.map(|gauge| (gauge.name().to_owned(), metrics.gauge(*gauge)));
    ShardDocument {
        broker: shard.broker().0,
        shard: shard.id().0,
        stages,
        counters: counters.collect::<BTreeMap<_, _>>(),
        gauges: gauges.collect::<BTreeMap<_, _>>(),
    }
}
