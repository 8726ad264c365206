//! `millctl produce`: sends the lines of standard input as records.
//!
//! A reader thread ([`super::lines`]) supplies blocks of lines, which are passed to the producer in
//! order. Deliveries are also awaited in order, so the first rejected record is reported with its
//! line number.
//!
//! Unless `--binary` is given, lines are treated as text: the byte order mark and trailing carriage
//! returns are removed, and UTF-16 is converted.

use std::collections::VecDeque;
use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use millrace_client::{
    Acks, Client, Compression, Delivery, ErrorCode, PartitionId, Producer, ProducerOptions,
    ProducerRecord, RecordHeader, Troubles,
};
use millrace_model::delay_headers::{DELIVER_AFTER, DELIVER_AT};
use millrace_model::{Timestamp, spelling};
use serde::Serialize;

use super::connect::failure;
use super::encoding::{Encoding, TextReader};
use super::exit::{Exit, Failure};
use super::interrupt::Interrupt;
use super::lines::{self, Block, LineError};
use super::output::{Output, json, note};
use super::text::{LineFormat, TextLines, at_line};
use super::time::{parse_duration_ms, parse_milliseconds, parse_seconds, parse_timestamp};
use super::topic;

/// Maximum number of outstanding deliveries. The producer's buffer is limited in bytes; this limits
/// the per-record overhead of short lines.
const MAX_DELIVERIES: usize = 256 << 10;

/// Time that errors must persist before a warning is printed: several times a leader election.
const RETRY_WARNING_DELAY: Duration = Duration::from_secs(3);

/// An error after this long without errors starts a new burst.
const BURST_GAP: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct Produce {
    /// The topic.
    topic: String,
    /// Split each line into key and value at the first occurrence of this text.
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,
    /// Add this header to every record. Repeatable; the order is kept.
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// Send all records to this partition. By default, records are partitioned by key, or spread
    /// across partitions if they have none.
    #[arg(long)]
    partition: Option<u32>,
    /// Hide the records from consumers for this long, such as 90s or 2h. The topic must have been
    /// created with delivery.delay.max.ms.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
    deliver_after: Option<i64>,
    /// Hide the records until this time, such as 2030-01-31T08:00:00Z or Unix milliseconds.
    #[arg(long, value_name = "TIME", value_parser = parse_timestamp, conflicts_with = "deliver_after")]
    deliver_at: Option<Timestamp>,
    /// Compress batches: none, gzip, snappy, lz4 or zstd.
    #[arg(long, default_value_t = Compression::None)]
    compression: Compression,
    /// Acknowledgements to wait for: 0 for none, 1 for the leader, or all for all in-sync replicas.
    #[arg(long, default_value = "all", value_parser = parse_acks, allow_negative_numbers = true)]
    acks: Acks,
    /// Send a batch when it reaches this size, such as 65536 or 64KiB.
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    batch_bytes: Option<usize>,
    /// Wait this long for a batch to fill, in milliseconds or with a unit.
    #[arg(long, value_name = "MS", value_parser = parse_milliseconds)]
    linger: Option<Duration>,
    /// Fail a record that is not stored within this time, in seconds or with a unit.
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = parse_seconds)]
    delivery_timeout: Duration,
    /// The encoding of the input. Text is sent as UTF-8.
    #[arg(long, value_enum, default_value_t, help_heading = "Text")]
    encoding: Encoding,
    /// Keep the carriage return of Windows line endings.
    #[arg(long, help_heading = "Text")]
    keep_cr: bool,
    /// Send the bytes between newlines unchanged.
    #[arg(long, conflicts_with_all = ["encoding", "keep_cr"], help_heading = "Text")]
    binary: bool,
    /// Disable idempotence, so that retries may cause duplicates.
    #[arg(long)]
    no_idempotence: bool,
}

#[derive(Debug, Default, Serialize)]
struct Report {
    records: u64,
    bytes: u64,
    seconds: f64,
    mb_per_second: f64,
}

struct RecordSender<'a> {
    produce: &'a Produce,
    producer: Producer,
    text: TextLines,
    headers: Vec<RecordHeader>,
    deliveries: VecDeque<InFlightRecord>,
    /// Total bytes of the keys and values sent.
    bytes: u64,
    acknowledged: u64,
    acknowledged_bytes: u64,
    progress: ProgressBar,
}

/// A record in flight.
struct InFlightRecord {
    line: u64,
    bytes: u64,
    delivery: Delivery,
}

pub(super) async fn run(
    client: &Client,
    mut produce: Produce,
    output: &Output,
) -> Result<(), Failure> {
    let topic = topic::find(client, &produce.topic).await?;
    if let Some(partition) = produce.partition {
        topic::log_of(&topic, partition)?;
    }
    let after = produce.deliver_after.map(|ms| (DELIVER_AFTER, ms));
    if let Some((header, ms)) = after.or(produce.deliver_at.map(|at| (DELIVER_AT, at.0))) {
        let max_ms = client
            .max_delay_ms(&topic.name)
            .await
            .map_err(|error| failure(&error))?;
        if after.is_some() && ms.unsigned_abs() > max_ms {
            let message =
                format!("the delay exceeds the topic's delivery.delay.max.ms of {max_ms}");
            return Err(Failure::new(Exit::Rejected, message));
        }
        produce
            .headers
            .push((header.to_owned(), ms.max(0).to_string()));
    }
    let producer = client
        .producer(produce.options())
        .await
        .map_err(|error| failure(&error))?;
    let started_at = Instant::now();
    let mut sender = RecordSender::new(&produce, producer);
    let task = tokio::spawn(warn_about_retries(
        sender.producer.troubles(),
        sender.progress.clone(),
        produce.delivery_timeout,
    ));
    let outcome = sender.send_all(topic.max_message_bytes as usize).await;
    task.abort();
    sender.progress.finish_and_clear();
    if let Some(warning) = sender.text.blank_warning() {
        note(&format!("warning: {warning}"));
    }
    let report = sender.report(started_at.elapsed());
    if let Err(failure) = outcome {
        return Err(sender.with_count(topic::with_topic_name(&topic, failure), &report));
    }
    note(&report.text());
    if output.is_json() {
        output.bytes(format!("{}\n", json(&report)).as_bytes())
    } else {
        Ok(())
    }
}

impl Produce {
    fn options(&self) -> ProducerOptions {
        let mut options = ProducerOptions::new(&self.topic);
        options.compression = self.compression;
        options.acks = self.acks;
        options.idempotent = !self.no_idempotence && self.acks != Acks::None;
        options.delivery_timeout = self.delivery_timeout;
        if let Some(bytes) = self.batch_bytes {
            options.batch_bytes = bytes;
        }
        if let Some(linger) = self.linger {
            options.linger = linger;
        }
        options
    }
}

impl<'a> RecordSender<'a> {
    fn new(produce: &'a Produce, producer: Producer) -> Self {
        let header = |(key, value): &(String, String)| RecordHeader {
            key: Bytes::from(key.clone()),
            value: Some(Bytes::from(value.clone())),
        };
        Self {
            produce,
            producer,
            text: TextLines::new(LineFormat {
                separator: produce.key_separator.clone(),
                keeps_carriage_returns: produce.keep_cr,
                is_binary: produce.binary,
            }),
            headers: produce.headers.iter().map(header).collect(),
            deliveries: VecDeque::new(),
            bytes: 0,
            acknowledged: 0,
            acknowledged_bytes: 0,
            progress: progress(),
        }
    }

    /// Sends all lines and awaits all deliveries. After an error or Ctrl-C, it still awaits the
    /// lines already sent.
    async fn send_all(&mut self, max_line_len: usize) -> Result<(), Failure> {
        let sent = self.send_lines(max_line_len).await;
        self.producer.flush().await;
        let mut delivered = Ok(());
        while !self.deliveries.is_empty() {
            let next = next_outcome(&mut self.deliveries).await;
            delivered = delivered.and(self.record_delivery(next));
        }
        sent.and(delivered)
    }

    async fn send_lines(&mut self, max_line_len: usize) -> Result<(), Failure> {
        let interrupt = Interrupt::listen();
        let source: Box<dyn io::Read + Send> = match self.produce.binary {
            true => Box::new(io::stdin()),
            false => Box::new(TextReader::new(io::stdin(), self.produce.encoding)),
        };
        let mut blocks = lines::read_in_background(source, max_line_len)
            .map_err(|error| line_failure(&LineError::Read(error), max_line_len))?;
        loop {
            let block = tokio::select! {
                block = blocks.recv() => block,
                delivered = next_outcome(&mut self.deliveries) => {
                    self.record_delivery(delivered)?;
                    continue;
                }
                () = interrupt.wait() => return Err(Failure::interrupted()),
            };
            match block {
                Some(Ok(block)) => self.send_block(&block).await?,
                Some(Err(error)) => return Err(line_failure(&error, max_line_len)),
                None => return Ok(()),
            }
        }
    }

    async fn send_block(&mut self, block: &Block) -> Result<(), Failure> {
        if let Some(warning) = self.text.check(block)? {
            self.progress
                .suspend(|| note(&format!("warning: {warning}")));
        }
        for (line, bytes) in block.lines() {
            let Some(record) = self.record(line, bytes)? else {
                continue;
            };
            let bytes = record.value.as_ref().map_or(0, Bytes::len) as u64
                + record.key.as_ref().map_or(0, Bytes::len) as u64;
            self.bytes += bytes;
            let sent = self.producer.send(record).await;
            let delivery = sent.map_err(|error| at_line(line, failure(&error)))?;
            self.deliveries.push_back(InFlightRecord {
                line,
                bytes,
                delivery,
            });
            if self.deliveries.len() >= MAX_DELIVERIES {
                let delivered = next_outcome(&mut self.deliveries).await;
                self.record_delivery(delivered)?;
            }
        }
        self.progress.set_position(self.bytes);
        Ok(())
    }

    /// Converts a line to a record, or returns `None` if the line is skipped.
    fn record(&mut self, line: u64, bytes: Bytes) -> Result<Option<ProducerRecord>, Failure> {
        let Some((key, value)) = self.text.read(line, bytes)? else {
            return Ok(None);
        };
        Ok(Some(ProducerRecord {
            partition: self.produce.partition.map(PartitionId),
            key,
            value: Some(value),
            headers: self.headers.clone(),
            timestamp: None,
        }))
    }

    fn record_delivery(&mut self, (line, outcome): DeliveryOutcome) -> Result<(), Failure> {
        self.acknowledged_bytes += outcome.map_err(|failure| at_line(line, failure))?;
        self.acknowledged += 1;
        Ok(())
    }

    /// Adds the number of delivered records to a failure, so that the user knows where to resume.
    fn with_count(&self, failure: Failure, report: &Report) -> Failure {
        if failure.message.is_empty() {
            note(&report.text());
            return failure;
        }
        let verb = match self.produce.acks {
            Acks::None => "sent",
            _ => "stored",
        };
        let count = match report.records {
            0 => format!("nothing was {verb}"),
            1 => format!("1 record was {verb}"),
            records => format!("{records} records were {verb}"),
        };
        Failure::new(failure.exit, format!("{}; {count}", failure.message))
    }

    fn report(&self, elapsed: Duration) -> Report {
        let seconds = elapsed.as_secs_f64();
        let mb_per_second = self.acknowledged_bytes as f64 / 1e6 / seconds.max(f64::MIN_POSITIVE);
        Report {
            records: self.acknowledged,
            bytes: self.acknowledged_bytes,
            seconds,
            mb_per_second,
        }
    }
}

impl Report {
    fn text(&self) -> String {
        let plural = if self.records == 1 { "" } else { "s" };
        let per_second = self.records as f64 / self.seconds.max(f64::MIN_POSITIVE);
        format!(
            "{} record{plural}, {} in {:.2} s: {per_second:.0} records/s, {}/s",
            self.records,
            size(self.bytes as f64),
            self.seconds,
            size(self.mb_per_second * 1e6)
        )
    }
}

/// Formats a byte count in the largest unit that fits.
fn size(bytes: f64) -> String {
    let units = [("GB", 1e9), ("MB", 1e6), ("KB", 1e3)];
    let unit = units.iter().find(|(_, unit)| bytes >= *unit);
    match unit {
        Some((name, unit)) => format!("{:.1} {name}", bytes / unit),
        None => format!("{bytes:.0} B"),
    }
}

/// A line number, with its record's size if it was stored.
type DeliveryOutcome = (u64, Result<u64, Failure>);

/// Awaits and removes the first delivery. Never resolves if the queue is empty.
async fn next_outcome(deliveries: &mut VecDeque<InFlightRecord>) -> DeliveryOutcome {
    let Some(sent) = deliveries.front_mut() else {
        return std::future::pending().await;
    };
    let (line, bytes) = (sent.line, sent.bytes);
    let outcome = (&mut sent.delivery).await;
    deliveries.pop_front();
    let outcome = outcome.map_err(|error| failure(&error));
    (line, outcome.map(|_| bytes))
}

/// Warns about errors that are being retried, because records fail only after the delivery timeout.
/// A storage error is reported immediately. Other errors are reported after a delay because most,
/// such as a leader change, resolve quickly.
async fn warn_about_retries(
    mut retried_errors: Troubles,
    progress: ProgressBar,
    timeout: Duration,
) {
    let mut burst = ErrorBurst::default();
    loop {
        let error = retried_errors.next().await;
        if !burst.should_report(error.code(), Instant::now()) {
            continue;
        }
        let line = format!("warning: {error}. Trying again for up to {timeout:?}");
        progress.suspend(|| note(&line));
    }
}

/// A series of errors in close succession. Failing attempts repeat at least once a second.
#[derive(Debug, Default)]
struct ErrorBurst {
    since: Option<Instant>,
    last: Option<Instant>,
    reported: Option<ErrorCode>,
}

impl ErrorBurst {
    fn should_report(&mut self, code: ErrorCode, now: Instant) -> bool {
        if self.last.is_none_or(|last| now - last > BURST_GAP) {
            *self = Self::default();
        }
        self.last = Some(now);
        let is_persistent = now - *self.since.get_or_insert(now) >= RETRY_WARNING_DELAY;
        let is_new = self.reported != Some(code);
        if is_new && (is_persistent || code == ErrorCode::KafkaStorageError) {
            self.reported = Some(code);
            return true;
        }
        false
    }
}

fn line_failure(error: &LineError, max_line_len: usize) -> Failure {
    match error {
        LineError::Encoding { line, error } => {
            Failure::new(Exit::Other, format!("line {line}: {error}"))
        }
        LineError::Read(error) => {
            Failure::new(Exit::Other, format!("cannot read standard input: {error}"))
        }
        LineError::TooLong { line } => Failure::new(
            Exit::Rejected,
            format!(
                "line {line} is longer than the topic's max.message.bytes, {max_line_len}; \
                 `millctl topic alter` can raise the limit"
            ),
        ),
    }
}

/// Creates a progress indicator if standard error is a terminal. It shows the total if the input is
/// a file.
fn progress() -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let total = std::fs::metadata("/dev/stdin")
        .ok()
        .filter(std::fs::Metadata::is_file);
    let (bar, template) = match total {
        Some(file) => (
            ProgressBar::new(file.len()),
            "{bar:30} {bytes}/{total_bytes} {binary_bytes_per_sec} {eta}",
        ),
        None => (
            ProgressBar::new_spinner(),
            "{spinner} {bytes} {binary_bytes_per_sec}",
        ),
    };
    let style = ProgressStyle::with_template(template);
    bar.with_style(style.expect("the template is valid"))
}

fn parse_header(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(key, _)| !key.is_empty());
    parts
        .map(|(key, value)| (key.into(), value.into()))
        .ok_or_else(|| "expected KEY=VALUE".into())
}

fn parse_bytes(text: &str) -> Result<usize, String> {
    let bytes = spelling::bytes(text).and_then(|bytes| usize::try_from(bytes).ok());
    bytes.ok_or_else(|| format!("'{text}' is not a size such as 65536 or 64KiB"))
}

fn parse_acks(text: &str) -> Result<Acks, String> {
    match text {
        "0" | "none" => Ok(Acks::None),
        "1" | "leader" => Ok(Acks::Leader),
        "all" | "-1" => Ok(Acks::All),
        _ => Err("expected 0, 1 or all".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_and_headers_are_written_as_kafka_tools_write_them() {
        assert_eq!(parse_acks("0"), Ok(Acks::None));
        assert_eq!(parse_acks("1"), Ok(Acks::Leader));
        assert_eq!(parse_acks("all"), Ok(Acks::All));
        assert_eq!(parse_acks("-1"), Ok(Acks::All));
        assert!(parse_acks("2").is_err());
        assert_eq!(parse_header("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert!(parse_header("=b").is_err());
    }

    #[test]
    fn a_report_covers_small_and_large_amounts() {
        let report = |records, bytes: u64, seconds| {
            let mb_per_second = bytes as f64 / 1e6 / seconds;
            let report = Report {
                records,
                bytes,
                seconds,
                mb_per_second,
            };
            report.text()
        };
        assert_eq!(
            report(1, 5, 0.01),
            "1 record, 5 B in 0.01 s: 100 records/s, 500 B/s"
        );
        let large_summary = "2000000 records, 2.0 GB in 4.00 s: 500000 records/s, 500.0 MB/s";
        assert_eq!(report(2_000_000, 2_000_000_000, 4.0), large_summary);
    }

    #[test]
    fn only_a_full_disk_and_persistent_errors_are_reported_once() {
        let start = Instant::now();
        let mut burst = ErrorBurst::default();
        let mut should_report =
            |code, seconds| burst.should_report(code, start + Duration::from_secs(seconds));
        let (unavailable, full) = (ErrorCode::UnknownServerError, ErrorCode::KafkaStorageError);
        assert!(
            !should_report(unavailable, 0)
                && !should_report(unavailable, 1)
                && should_report(unavailable, 3)
                && !should_report(unavailable, 4)
        );
        assert!(should_report(full, 5) && !should_report(full, 6));
        assert!(!should_report(unavailable, 20) && should_report(full, 20));
    }

    #[test]
    fn the_templates_of_the_progress_bars_are_valid() {
        let _ = progress();
    }
}
