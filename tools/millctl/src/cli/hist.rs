//! `millctl hist` and `millctl slow`: the latency of batches in the cluster, by stage.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use millrace_client::Client;
use millrace_latency::page::page;
use millrace_latency::{Comparison, Document, Recording, ShardTime, VERSION};
use millrace_model::Timestamp;
use millrace_model::text::to_utf8;

use super::exit::{Exit, Failure};
use super::output::{Output, note};
use super::scope::{EARLIER_RELEASE, Scope};
use super::time::{parse_duration_ms, parse_seconds, parse_timestamp};

/// The windows that brokers keep.
const WINDOWS: [&str; 4] = ["start", "1m", "5m", "10m"];

/// The longest time between two queries of a recording. They keep the recording of a topic alive.
const MAX_SLICE: Duration = Duration::from_secs(300);

/// Show latency histograms for each stage of a write and each Kafka API, over all brokers.
#[derive(Debug, Args)]
pub(super) struct Hist {
    /// Show only this stage: socket, receive, queue, append, device, replicate, ack, total, deliver or remote.
    #[arg(long)]
    stage: Option<String>,
    /// Show only this shard of each broker.
    #[arg(long)]
    shard: Option<u8>,
    /// Show only this topic. Recording starts with the first query for it and stops ten minutes
    /// after the last.
    #[arg(long, conflicts_with = "window")]
    topic: Option<String>,
    /// The time window: start (since the broker started), 1m, 5m or 10m. Any other duration is
    /// recorded, as with --record.
    #[arg(long)]
    window: Option<String>,
    /// Record from now for this long, such as 30s.
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds, conflicts_with = "window")]
    record: Option<Duration>,
    /// Also save the histograms to this file, for --compare.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Compare with saved histograms, or two files without a broker. If both were made with --record,
    /// the result says which differences are noise.
    #[arg(long, value_name = "FILE", num_args = 1..=2, action = clap::ArgAction::Set, conflicts_with_all = ["format", "per_shard"])]
    compare: Vec<PathBuf>,
    /// Also show each shard separately.
    #[arg(long)]
    per_shard: bool,
    /// The output format. `hgrm` covers a single stage.
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
    /// Write to this file.
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    scope: Scope,
}

/// Show the slowest batches of the last ten minutes, with the time in each stage.
#[derive(Debug, Args)]
pub(super) struct Slow {
    /// Show only batches from this shard's connections.
    #[arg(long)]
    shard: Option<u8>,
    /// Show only batches of this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Show only batches since this time, such as 30s, '2 minutes ago' or 2026-11-22T13:29:15Z.
    #[arg(long, visible_alias = "window", value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Show only batches up to this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
    /// Maximum number of batches to show.
    #[arg(long, default_value_t = 50)]
    limit: usize,
    #[command(flatten)]
    scope: Scope,
}

/// The output format for histograms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// A table.
    Text,
    /// The recorded values and their counts, as JSON.
    Json,
    /// The format of HdrHistogram's plotting tools.
    Hgrm,
    /// A page with charts.
    Html,
}

/// A builder for a path with a query string.
struct Path {
    text: String,
    is_first: bool,
}

impl Path {
    fn new(path: &str) -> Self {
        let (text, is_first) = (path.to_owned(), true);
        Self { text, is_first }
    }

    fn with(mut self, name: &str, value: Option<impl fmt::Display>) -> Self {
        if let Some(value) = value {
            let sign = if self.is_first { '?' } else { '&' };
            self.text += &format!("{sign}{name}={value}");
            self.is_first = false;
        }
        self
    }
}

impl Hist {
    fn path(&self, format: Format) -> String {
        let format = match format {
            Format::Text => "text",
            Format::Json => "json",
            Format::Hgrm => "hgrm",
            Format::Html => "html",
        };
        Path::new("/hist")
            .with("format", Some(format))
            .with("stage", self.stage.as_ref())
            .with("shard", self.shard)
            .with("topic", self.topic.as_ref())
            .with(
                "window",
                self.window.as_deref().filter(|it| WINDOWS.contains(it)),
            )
            .with("per", self.per_shard.then_some("shard"))
            .text
    }

    /// Returns whether the command compares two files.
    pub(super) fn is_offline(&self) -> bool {
        self.compare.len() == 2
    }

    fn recording_time(&self) -> Result<Option<Duration>, Failure> {
        match self.window.as_deref().filter(|it| !WINDOWS.contains(it)) {
            None => Ok(self.record),
            Some(window) => parse_seconds(window).map(Some).map_err(|_| {
                Failure::usage(format!(
                    "window must be one of {}, or a duration to record, not `{window}`",
                    WINDOWS.join(", ")
                ))
            }),
        }
    }

    async fn read(&self, client: &Client) -> Result<Document, Failure> {
        let text = fetch(client, self.scope, &self.path(Format::Json)).await?;
        parse(&text)
            .map(|it| it.document)
            .ok_or_else(|| Failure::new(Exit::Other, "the broker has an incompatible version"))
    }

    async fn record(&self, client: &Client, time: Duration) -> Result<Recording, Failure> {
        let shards_before = self.read_shards(client).await;
        let first = self.read(client).await?;
        note(&format!("recording for {time:?}"));
        let start = tokio::time::Instant::now();
        let count = Recording::SLICES.max(time.div_duration_f64(MAX_SLICE).ceil() as u32);
        let (mut last, mut slices) = (first.clone(), Vec::new());
        for slice in 1..=count {
            tokio::time::sleep_until(start + time / count * slice).await;
            let next = self.read(client).await?;
            // A broker that misses one query is covered by the next slice.
            if next.continues(&last) {
                slices.push(next.since(&last));
                last = next;
            } else if slice == count {
                return Err(Failure::new(
                    Exit::Connection,
                    "a broker restarted or did not respond during the recording",
                ));
            }
        }
        let document = Document {
            window: "recording".to_owned(),
            ..last.since(&first)
        };
        let mut recording = Recording::new(document, &slices);
        let shards = shards_before.zip(self.read_shards(client).await);
        recording.cpu_wait_percent = shards.and_then(|(before, after)| {
            let interval = after.continues(&before).then(|| after.since(&before))?;
            let times = interval
                .shards
                .iter()
                .map(|it| ShardTime::new(it, interval.seconds));
            times.map(|it| it.wait).reduce(f64::max)
        });
        Ok(recording)
    }

    /// Reads the shards' counters, unless they do not fit into a response.
    async fn read_shards(&self, client: &Client) -> Option<Document> {
        let report = self
            .scope
            .fetch(client, "/hist?format=json&stage=ack&per=shard")
            .await;
        Some(parse(&report.ok()?.text)?.document)
    }

    fn show_comparison(
        &self,
        before: &Recording,
        after: &Recording,
        output: &Output,
    ) -> Result<(), Failure> {
        let comparison = Comparison::new(before, after);
        let text = if output.is_json() {
            json(&comparison)
        } else {
            comparison.to_string()
        };
        self.show(text, output)
    }

    fn show(&self, text: String, output: &Output) -> Result<(), Failure> {
        match &self.output {
            None => output.bytes(with_line_end(text).as_bytes()),
            Some(file) => write(file, &text),
        }
    }
}

impl Slow {
    fn check_range(&self) -> Result<(), Failure> {
        match (self.since, self.until) {
            (Some(since), Some(until)) if since.0 > until.0 => {
                Err(Failure::usage("--since must be earlier than --until"))
            }
            _ => Ok(()),
        }
    }
}

pub(super) async fn hist(client: &Client, hist: &Hist, output: &Output) -> Result<(), Failure> {
    let format = match output.is_json() {
        true => Format::Json,
        false => hist.format,
    };
    let time = hist.recording_time()?;
    let baseline = hist.compare.first().map(|it| load(it)).transpose()?;
    if time.is_none() && baseline.is_none() && hist.save.is_none() {
        return hist.show(fetch(client, hist.scope, &hist.path(format)).await?, output);
    }
    if format == Format::Hgrm && hist.stage.is_none() {
        return Err(Failure::usage("hgrm requires a single stage; add --stage"));
    }
    let recording = match time {
        Some(time) => hist.record(client, time).await?,
        None => Recording::new(hist.read(client).await?, &[]),
    };
    // A recording is shown even if it cannot be saved.
    let saved = hist
        .save
        .as_ref()
        .map_or(Ok(()), |file| write(file, &json(&recording)));
    let text = match (baseline, format) {
        (Some(baseline), _) => {
            return saved.and(hist.show_comparison(&baseline, &recording, output));
        }
        (None, Format::Text) => recording.document.to_string(),
        (None, Format::Json) => json(&recording),
        (None, Format::Hgrm) => recording
            .document
            .stages
            .iter()
            .map(|it| it.latency.hgrm())
            .collect(),
        (None, Format::Html) => page(&[recording.document]),
    };
    saved.and(hist.show(text, output))
}

pub(super) fn compare_files(hist: &Hist, output: &Output) -> Result<(), Failure> {
    let has_filter = [&hist.stage, &hist.topic, &hist.window]
        .into_iter()
        .any(Option::is_some);
    if has_filter
        || hist.shard.is_some()
        || hist.record.is_some()
        || hist.save.is_some()
        || !hist.scope.is_cluster()
    {
        return Err(Failure::usage(
            "a comparison of two files accepts only --output and --json",
        ));
    }
    hist.show_comparison(&load(&hist.compare[0])?, &load(&hist.compare[1])?, output)
}

fn parse(text: &str) -> Option<Recording> {
    let recording: Recording = serde_json::from_str(text).ok()?;
    (recording.document.version == VERSION).then_some(recording)
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("all map keys are strings")
}

fn load(file: &std::path::Path) -> Result<Recording, Failure> {
    let name = file.display();
    let bytes = std::fs::read(file)
        .map_err(|error| Failure::usage(format!("cannot read {name}: {error}")))?;
    parse(&String::from_utf8_lossy(&to_utf8(bytes))).ok_or_else(|| {
        Failure::usage(format!(
            "{name} was not written by `millctl hist --save` or `--json`"
        ))
    })
}

fn write(file: &std::path::Path, text: &str) -> Result<(), Failure> {
    std::fs::write(file, text).map_err(|error| {
        Failure::new(
            Exit::Other,
            format!("cannot write {}: {error}", file.display()),
        )
    })
}

/// Parses a time, or a duration before now.
fn parse_time(text: &str) -> Result<Timestamp, String> {
    match parse_seconds(text) {
        Ok(age) => Ok(Timestamp(super::time::now_ms() - age.as_millis() as i64)),
        Err(_) => parse_timestamp(text).or_else(|error| {
            let age = parse_duration_ms(text).map_err(|_| error)?;
            Ok(Timestamp(super::time::now_ms().saturating_sub(age).max(0)))
        }),
    }
}

pub(super) async fn slow(client: &Client, slow: &Slow, output: &Output) -> Result<(), Failure> {
    slow.check_range()?;
    let path = Path::new("/slow")
        .with(
            "format",
            Some(if output.is_json() { "json" } else { "text" }),
        )
        .with("shard", slow.shard)
        .with("topic", slow.topic.as_ref())
        .with("since_ms", slow.since.map(|it| it.0))
        .with("until_ms", slow.until.map(|it| it.0))
        .with("limit", Some(slow.limit))
        .text;
    let text = fetch(client, slow.scope, &path).await?;
    output.bytes(with_line_end(text).as_bytes())
}

async fn fetch(client: &Client, scope: Scope, path: &str) -> Result<String, Failure> {
    let report = scope.fetch(client, path).await?;
    if report.is_earlier_release {
        note(EARLIER_RELEASE);
    }
    Ok(report.text)
}

fn with_line_end(mut text: String) -> String {
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_has_the_requested_parameters() {
        let hist = Hist {
            stage: Some("device".to_owned()),
            shard: Some(1),
            topic: None,
            window: Some("5m".to_owned()),
            record: None,
            save: None,
            compare: Vec::new(),
            per_shard: true,
            format: Format::Hgrm,
            output: None,
            scope: Scope::default(),
        };
        let path = "/hist?format=hgrm&stage=device&shard=1&window=5m&per=shard";
        assert_eq!(hist.path(hist.format), path);
    }

    #[test]
    fn saved_histograms_may_have_a_byte_order_mark_or_be_utf_16() {
        let document = Document {
            version: VERSION,
            ..Document::default()
        };
        let text = format!("\u{feff}{}\r\n", json(&document));
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [wide, text.into_bytes()] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(load(file.path()).unwrap().document.version, VERSION);
        }
    }

    #[test]
    fn a_reversed_time_range_is_rejected() {
        let slow = |since: &str, until: &str| Slow {
            shard: None,
            topic: None,
            since: Some(parse_time(since).unwrap()),
            until: Some(parse_time(until).unwrap()),
            limit: 1,
            scope: Scope::default(),
        };
        assert!(slow("2d", "30s").check_range().is_ok());
        assert!(slow("30s", "2d").check_range().is_err());
    }
}
