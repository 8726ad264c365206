//! `millctl queue consume`: prints records, and acknowledges them once they are written.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use millrace_client::{Client, ErrorCode, QueueConsumer, QueueOptions, QueueRecord};
use serde::Serialize;

use crate::cli::connect::failure;
use crate::cli::consume::{JsonRecord, format_help};
use crate::cli::decoder::Schemas;
use crate::cli::exit::{Exit, Failure};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::{Output, json, note};
use crate::cli::template::Template;
use crate::cli::time::parse_seconds;
use crate::cli::topic;

/// Records per fetch; the default `max.poll.records` of Kafka's clients.
const MAX_RECORDS: u32 = 500;

#[derive(Debug, Args)]
pub(in crate::cli) struct Consume {
    /// The share group. A new group starts at its share.auto.offset.reset, by default the end.
    group: String,
    /// A topic to read. Repeatable.
    #[arg(long = "topic", value_name = "TOPIC", required = true)]
    topics: Vec<String>,
    /// How to acknowledge the printed records.
    #[arg(long, value_enum, default_value = "accept")]
    ack: AcknowledgeType,
    /// Stop after this many records.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Stop when no record arrives for this long, in seconds or with a unit.
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = parse_seconds)]
    idle: Duration,
    /// Keep waiting for records.
    #[arg(long, short, conflicts_with = "idle")]
    follow: bool,
    /// Print each record in exactly this format, for example '%o %k=%v\n'.
    #[arg(long, value_parser = Template::parse, conflicts_with = "json", long_help = format_help())]
    format: Option<Template>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum AcknowledgeType {
    Accept,
    Release,
    Reject,
}

#[derive(Serialize)]
struct JsonDelivery<'a> {
    #[serde(flatten)]
    record: JsonRecord<'a>,
    delivery_count: u16,
}

pub(super) async fn run(client: &Client, consume: Consume, output: &Output) -> Result<(), Failure> {
    let mut options = QueueOptions::new(&consume.group);
    for name in &consume.topics {
        options = options.topic(topic::find(client, name).await?.name);
    }
    let mut queue = client
        .queue_consumer(options)
        .await
        .map_err(|error| failure(&error))?;
    let outcome = print_records(&mut queue, consume, client.retry_timeout(), output).await;
    queue.close().await;
    outcome
}

async fn print_records(
    queue: &mut QueueConsumer,
    consume: Consume,
    timeout: Duration,
    output: &Output,
) -> Result<(), Failure> {
    let template = consume.format.unwrap_or_else(Template::value_lines);
    let acknowledge = match consume.ack {
        AcknowledgeType::Accept => QueueRecord::accept,
        AcknowledgeType::Release => QueueRecord::release,
        AcknowledgeType::Reject => QueueRecord::reject,
    };
    let (interrupt, mut remaining) = (Interrupt::listen(), consume.count.unwrap_or(u64::MAX));
    let mut unreachable_since = None;
    while remaining > 0 {
        // A record that is acquired but not printed would lose one of its deliveries.
        queue.set_max_records(
            u32::try_from(remaining)
                .unwrap_or(u32::MAX)
                .min(MAX_RECORDS),
        );
        let first = tokio::select! {
            biased;
            () = interrupt.wait() => return Err(Failure::interrupted()),
            first = queue.receive() => Some(first),
            () = tokio::time::sleep(consume.idle), if !consume.follow => None,
        };
        let Some(first) = first else {
            // A leader that has just been reached gets a whole idle period.
            match (queue.has_reached_all_leaders(), unreachable_since.take()) {
                (true, None) => break,
                (true, Some(_)) => {}
                (false, Some(since)) if Instant::now() - since >= timeout => {
                    let message = "a partition has no reachable leader, and may have more records";
                    return Err(Failure::new(Exit::Connection, message));
                }
                (false, since) => unreachable_since = since.or(Some(Instant::now())),
            }
            continue;
        };
        let deliveries =
            std::iter::once(first).chain(std::iter::from_fn(|| queue.try_receive().transpose()));
        let deliveries: Result<Vec<_>, _> = deliveries
            .take(usize::try_from(remaining).unwrap_or(usize::MAX))
            .collect();
        let (deliveries, mut text) = (deliveries.map_err(|error| failure(&error))?, Vec::new());
        for delivery in &deliveries {
            if output.is_json() {
                let record = JsonRecord::new(&delivery.topic, &delivery.record, Schemas::default());
                text.extend(
                    json(&JsonDelivery {
                        record,
                        delivery_count: delivery.delivery_count,
                    })
                    .bytes()
                    .chain([b'\n']),
                );
            } else {
                template.render(&delivery.topic, &delivery.record, &mut text);
            }
        }
        output.bytes(&text)?;
        remaining -= deliveries.len() as u64;
        let mut confirmed = Ok(());
        for acknowledgement in Vec::from_iter(deliveries.into_iter().map(acknowledge)) {
            confirmed = confirmed.and(acknowledgement.await);
        }
        match confirmed {
            Err(error) if error.is_retriable() || error.code() == ErrorCode::InvalidRecordState => {
                note(&format!(
                    "warning: printed records may be delivered again: {error}"
                ));
            }
            confirmed => confirmed.map_err(|error| failure(&error))?,
        }
    }
    Ok(())
}
