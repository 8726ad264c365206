//! `millctl hist` and `millctl slow`: the latency of batches in the cluster, by stage.

use std::fmt;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use millrace_client::Client;

use super::exit::{Exit, Failure};
use super::output::{Output, note};
use super::scope::{EARLIER_RELEASE, Scope};

/// Show latency histograms for each stage of a write and each Kafka API, over all brokers.
#[derive(Debug, Args)]
pub(super) struct Hist {
    /// Show only this stage: receive, queue, append, device, replicate, ack, total or deliver.
    #[arg(long)]
    stage: Option<String>,
    /// Show only this shard of each broker.
    #[arg(long)]
    shard: Option<u8>,
    /// Show only this topic. Recording starts with the first query for it and stops ten minutes
    /// after the last.
    #[arg(long, conflicts_with = "window")]
    topic: Option<String>,
    /// The time window: start (since the broker started), 1m, 5m or 10m.
    #[arg(long)]
    window: Option<String>,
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
            .with("window", self.window.as_ref())
            .with("per", self.per_shard.then_some("shard"))
            .text
    }
}

pub(super) async fn hist(client: &Client, hist: &Hist, output: &Output) -> Result<(), Failure> {
    let format = match output.is_json() {
        true => Format::Json,
        false => hist.format,
    };
    let path = hist.path(format);
    let text = fetch(client, hist.scope, &path).await?;
    match &hist.output {
        None => output.bytes(with_line_end(text).as_bytes()),
        Some(file) => std::fs::write(file, text).map_err(|error| {
            Failure::new(
                Exit::Other,
                format!("cannot write {}: {error}", file.display()),
            )
        }),
    }
}

pub(super) async fn slow(client: &Client, slow: &Slow, output: &Output) -> Result<(), Failure> {
    let path = Path::new("/slow")
        .with(
            "format",
            Some(if output.is_json() { "json" } else { "text" }),
        )
        .with("shard", slow.shard)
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
    fn a_path_has_what_was_asked_for() {
        let hist = Hist {
            stage: Some("device".to_owned()),
            shard: Some(1),
            topic: None,
            window: Some("5m".to_owned()),
            per_shard: true,
            format: Format::Hgrm,
            output: None,
            scope: Scope::default(),
        };
        let path = "/hist?format=hgrm&stage=device&shard=1&window=5m&per=shard";
        assert_eq!(hist.path(hist.format), path);
    }
}
