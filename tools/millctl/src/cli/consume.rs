//! `millctl consume`: writes a topic's records to standard output, standalone or as a
//! group member.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use clap::Args;
use millrace_client::{
    Client, ClientError, CommitMode, Consumer, ConsumerOptions, ConsumerRecord, GroupConsumer,
    GroupOptions, IsolationLevel, Offset, OffsetReset, OffsetSpec, PartitionId, RecordHeader,
    Topic,
};
use millrace_model::text::hex;
use serde::Serialize;

use super::connect::failure;
use super::decoder::{Decoder, RegistryOptions, Schemas};
use super::exit::Failure;
use super::interrupt::Interrupt;
use super::output::{Output, json, note};
use super::position::parse_from;
use super::template::{ESCAPES, Template};
use super::time::parse_milliseconds;
use super::topic;

/// Size of the output buffer. A pipe accepts 64 KiB at once, and a file more.
const WRITE_LEN: usize = 256 << 10;

/// The year 2000 in Unix milliseconds. A nonexistent offset this large is probably meant as a
/// timestamp.
const MIN_LIKELY_TIMESTAMP: Offset = Offset(946_684_800_000);

#[derive(Debug, Args)]
pub(super) struct Consume {
    /// The topic.
    topic: String,
    /// Where to start: earliest, latest, an offset, or a time such as '2 hours ago' or
    /// 2026-11-22T13:29:15Z.
    ///
    /// A time may be prefixed with @. A time in Unix milliseconds requires the prefix, as in
    /// @1795354155000.
    #[arg(long, value_name = "WHERE", default_value = "earliest", value_parser = parse_from)]
    from: OffsetSpec,
    /// Accepted for compatibility with Kafka's console consumer. This is the default.
    #[arg(long, hide = true, conflicts_with = "from")]
    from_beginning: bool,
    /// Stop after this many records.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Keep waiting for new records instead of stopping at the current end.
    #[arg(long, short)]
    follow: bool,
    /// Read only this partition. Records of different partitions are not ordered.
    #[arg(long)]
    partition: Option<u32>,
    /// Read from in-sync replicas in this rack instead of the leaders, where possible.
    #[arg(long, value_name = "RACK")]
    rack: Option<String>,
    /// read_committed, or read_uncommitted to include records of open and aborted transactions.
    #[arg(long, value_name = "LEVEL", default_value = "read_committed", value_parser = parse_isolation_level)]
    #[allow(clippy::doc_markdown, reason = "the comment is the help text")]
    isolation_level: IsolationLevel,
    /// Read as a member of this consumer group, sharing the partitions with other members.
    ///
    /// Reading starts at the group's committed offsets, or at --from (earliest or latest) if there
    /// are none. Printed records are committed periodically and on exit.
    #[arg(long, value_name = "GROUP", conflicts_with = "partition")]
    group: Option<String>,
    /// Join as a static member with this instance id, which keeps its partitions across a restart.
    #[arg(long, value_name = "ID", requires = "group")]
    instance: Option<String>,
    /// Interval between commits, in milliseconds or with a unit.
    #[arg(long, value_name = "MS", requires = "group", default_value = "5000")]
    #[arg(value_parser = parse_interval)]
    commit_interval: Duration,
    /// Print each record in exactly this format, for example '%o %k=%v\n'.
    #[arg(long, value_parser = Template::parse, conflicts_with = "json")]
    #[arg(long_help = format_help())]
    format: Option<Template>,
    #[command(flatten)]
    registry: RegistryOptions,
}

/// The output format of a record.
enum RecordFormat {
    Template(Template),
    Json,
}

/// The stop condition, apart from `--count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopCondition {
    /// Stop at the end offsets that the partitions had when reading began.
    End,
    /// Run until interrupted.
    Interrupted,
}

struct Printer<'a> {
    format: RecordFormat,
    decoder: Option<Decoder>,
    topic: &'a str,
    buffer: Vec<u8>,
    /// Standard output without the standard library's line buffering.
    stdout: File,
}

/// A record as one line of JSON. Bytes that are not UTF-8 are written as hexadecimal in a `_hex`
/// field.
#[derive(Serialize)]
pub(super) struct JsonRecord<'a> {
    topic: &'a str,
    partition: u32,
    offset: u64,
    timestamp: i64,
    #[serde(flatten)]
    key: JsonKey<'a>,
    #[serde(flatten)]
    value: JsonValue<'a>,
    headers: Vec<JsonHeader<'a>>,
    #[serde(flatten)]
    schemas: Schemas,
}

#[derive(Serialize)]
enum JsonKey<'a> {
    #[serde(rename = "key")]
    Text(Option<&'a str>),
    #[serde(rename = "key_hex")]
    Bytes(String),
}

#[derive(Serialize)]
enum JsonValue<'a> {
    #[serde(rename = "value")]
    Text(Option<&'a str>),
    #[serde(rename = "value_hex")]
    Bytes(String),
}

#[derive(Serialize)]
struct JsonHeader<'a> {
    key: String,
    #[serde(flatten)]
    value: JsonValue<'a>,
}

pub(super) async fn run(client: &Client, consume: Consume, output: &Output) -> Result<(), Failure> {
    if consume.count == Some(0) {
        return Ok(());
    }
    let topic = topic::find(client, &consume.topic).await?;
    let mut source = match &consume.group {
        Some(group) => Source::Member(Box::new(join(client, &consume, group).await?)),
        None => Source::Standalone(Box::new(open(client, &consume, &topic).await?)),
    };
    let format = match (output.is_json(), consume.format) {
        (true, _) => RecordFormat::Json,
        (false, template) => RecordFormat::Template(template.unwrap_or_else(Template::value_lines)),
    };
    let until = if consume.follow {
        StopCondition::Interrupted
    } else {
        StopCondition::End
    };
    let stdout = File::from(
        io::stdout()
            .as_fd()
            .try_clone_to_owned()
            .map_err(|error| Failure::from_stdout(&error))?,
    );
    let mut printer = Printer {
        format,
        decoder: Decoder::new(&consume.registry),
        topic: &consume.topic,
        buffer: Vec::new(),
        stdout,
    };
    let count = consume.count.unwrap_or(u64::MAX);
    let outcome = print_records(&mut source, &mut printer, until, count).await;
    let outcome = outcome.map_err(|failure| topic::with_topic_name(&topic, failure));
    // Print the buffered records before reporting an error.
    printer.write()?;
    let outcome = outcome.and(printer.decoder.map_or(Ok(()), Decoder::finish));
    if let Source::Member(member) = source {
        let closed = member.close().await;
        return outcome.and(closed.map_err(|error| failure(&error)));
    }
    outcome
}

fn parse_isolation_level(text: &str) -> Result<IsolationLevel, String> {
    match text.trim().to_lowercase().replace('-', "_").as_str() {
        "read_committed" => Ok(IsolationLevel::ReadCommitted),
        "read_uncommitted" => Ok(IsolationLevel::ReadUncommitted),
        _ => Err("expected read_committed or read_uncommitted".to_owned()),
    }
}

async fn open(client: &Client, consume: &Consume, topic: &Topic) -> Result<Consumer, Failure> {
    let mut options = ConsumerOptions::new(&consume.topic).from(consume.from);
    options.rack.clone_from(&consume.rack);
    if let Some(partition) = consume.partition {
        topic::log_of(topic, partition)?;
        options = options.partitions([PartitionId(partition)]);
    }
    let client = client.with_isolation_level(consume.isolation_level);
    let opened = client.consumer(options).await;
    opened.map_err(|error| match consume.from {
        OffsetSpec::At(offset) if offset >= MIN_LIKELY_TIMESTAMP => {
            let hint = format!("; for a timestamp in milliseconds, use @{offset}");
            let failure = failure(&error);
            Failure::new(failure.exit, failure.message + &hint)
        }
        _ => failure(&error),
    })
}

async fn join(client: &Client, consume: &Consume, group: &str) -> Result<GroupConsumer, Failure> {
    let offset_reset = match consume.from {
        OffsetSpec::Earliest => OffsetReset::Earliest,
        OffsetSpec::Latest => OffsetReset::Latest,
        OffsetSpec::At(_) | OffsetSpec::Timestamp(_) => {
            return Err(Failure::usage(
                "a group resumes from its committed offsets, or else starts at --from earliest \
                 or latest; use `millctl group reset-offsets` for other positions",
            ));
        }
    };
    let options = GroupOptions {
        instance: consume.instance.clone(),
        rack: consume.rack.clone(),
        client_id: "millctl".to_owned(),
        commit: CommitMode::Every(consume.commit_interval),
        offset_reset,
        ..GroupOptions::new(group).topic(&consume.topic)
    };
    let client = client.with_isolation_level(consume.isolation_level);
    let joined = client.group_consumer(options).await;
    joined.map_err(|error| failure(&error))
}

async fn print_records(
    source: &mut Source,
    printer: &mut Printer<'_>,
    until: StopCondition,
    count: u64,
) -> Result<(), Failure> {
    let interrupt = Interrupt::listen();
    let mut remaining = count;
    let mut records = Vec::new();
    while remaining > 0 && !interrupt.is_received() {
        let max = usize::try_from(remaining).unwrap_or(usize::MAX);
        if matches!(source, Source::Member(_)) {
            // Write first, because requesting more records marks these as processed.
            printer.write()?;
        }
        records.clear();
        let ready = poll_once(source.next(until, max, &mut records));
        let fetched = if let Some(ready) = ready {
            ready
        } else {
            // No more records are ready, so flush the output before waiting.
            printer.write()?;
            tokio::select! {
                fetched = source.next(until, max, &mut records) => fetched,
                () = interrupt.wait() => break,
            }
        };
        match fetched {
            Ok(()) => {}
            // Reading continues after the lost records.
            Err(error @ ClientError::Lost { .. }) => {
                printer.write()?;
                note(&format!("warning: {error}"));
                continue;
            }
            Err(error) => return Err(failure(&error)),
        }
        if records.is_empty() {
            return Ok(());
        }
        for record in &mut records {
            printer.print(record)?;
        }
        remaining -= records.len() as u64;
    }
    if remaining > 0 {
        Err(Failure::interrupted())
    } else {
        Ok(())
    }
}

/// The source of records.
enum Source {
    Standalone(Box<Consumer>),
    Member(Box<GroupConsumer>),
}

impl Source {
    /// Appends at most `max` records, or none at the end.
    async fn next(
        &mut self,
        until: StopCondition,
        max: usize,
        records: &mut Vec<ConsumerRecord>,
    ) -> Result<(), ClientError> {
        match (self, until) {
            (Self::Standalone(consumer), StopCondition::End) => {
                records.extend(consumer.next_before_end().await?);
            }
            (Self::Standalone(consumer), StopCondition::Interrupted) => {
                records.push(consumer.next().await?)
            }
            (Self::Member(member), until) => {
                let batch = match until {
                    StopCondition::End => member.next_batch_before_end(max).await?,
                    StopCondition::Interrupted => member.next_batch(max).await?,
                };
                records.extend(batch.into_iter().map(|record| record.record));
            }
        }
        Ok(())
    }
}

/// Polls a future once and returns its output if it is ready.
fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    // Bypass tokio's cooperative budget, which can make a ready future return `Pending`.
    let future = pin!(tokio::task::unconstrained(future));
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(ready) => Some(ready),
        Poll::Pending => None,
    }
}

impl Printer<'_> {
    fn print(&mut self, record: &mut ConsumerRecord) -> Result<(), Failure> {
        let schemas = self.decoder.as_mut().map(|it| it.apply(self.topic, record));
        match &self.format {
            RecordFormat::Template(template) => {
                template.render(self.topic, record, &mut self.buffer)
            }
            RecordFormat::Json => {
                let record = JsonRecord::new(self.topic, record, schemas.unwrap_or_default());
                self.buffer.extend_from_slice(json(&record).as_bytes());
                self.buffer.push(b'\n');
            }
        }
        if self.buffer.len() >= WRITE_LEN {
            self.write()
        } else {
            Ok(())
        }
    }

    fn write(&mut self) -> Result<(), Failure> {
        let written = self.stdout.write_all(&self.buffer);
        self.buffer.clear();
        written.map_err(|error| Failure::from_stdout(&error))
    }
}

impl<'a> JsonRecord<'a> {
    pub(super) fn new(topic: &'a str, record: &'a ConsumerRecord, schemas: Schemas) -> Self {
        let header = |header: &'a RecordHeader| JsonHeader {
            key: String::from_utf8_lossy(&header.key).into_owned(),
            value: JsonValue::of(header.value.as_deref()),
        };
        let key = match record.key.as_deref().map(str::from_utf8) {
            None => JsonKey::Text(None),
            Some(Ok(text)) => JsonKey::Text(Some(text)),
            Some(Err(_)) => JsonKey::Bytes(hex(record.key.as_deref().unwrap_or_default())),
        };
        Self {
            topic,
            partition: record.partition.0,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            key,
            value: JsonValue::of(record.value.as_deref()),
            headers: record.headers.iter().map(header).collect(),
            schemas,
        }
    }
}

impl<'a> JsonValue<'a> {
    fn of(bytes: Option<&'a [u8]>) -> Self {
        let Some(bytes) = bytes else {
            return Self::Text(None);
        };
        str::from_utf8(bytes).map_or_else(|_| Self::Bytes(hex(bytes)), |t| Self::Text(Some(t)))
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    match parse_milliseconds(text)? {
        Duration::ZERO => Err("expected at least 1 ms".to_owned()),
        interval => Ok(interval),
    }
}

pub(super) fn format_help() -> String {
    format!(
        "Print each record in this format, for example '%o %k=%v\\n'.\n\n{ESCAPES}.\n\nThe default is \
         the value and a newline."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_distinguishes_null_from_empty_and_keeps_every_byte() {
        let text = |value| json(&JsonValue::of(value));
        assert_eq!(text(None), r#"{"value":null}"#);
        assert_eq!(text(Some(b"")), r#"{"value":""}"#);
        assert_eq!(text(Some(b"a\"b")), r#"{"value":"a\"b"}"#);
        assert_eq!(text(Some(b"\xff\x00")), r#"{"value_hex":"ff00"}"#);
    }

    #[test]
    fn unready_items_are_not_awaited() {
        assert_eq!(poll_once(async { 1 }), Some(1));
        assert_eq!(poll_once(std::future::pending::<u8>()), None);
    }
}
