//! `millctl transactions`: lists, describes and aborts transactions.

use std::time::Duration;

use clap::{Args, Subcommand};
use millrace_client::{Client, ClientError};
use millrace_latency::display::{age, utc, visible};
use millrace_latency::{HeldBackDocument, HeldBackEntry};
use millrace_model::ErrorCode;
use millrace_wire::{TopicPartitions, TransactionInfo};
use serde::Serialize;

use super::connect::{failure, listed_broker_failure, retry_while_unreachable, unknown_topic};
use super::exit::{Exit, Failure};
use super::output::{Output, table};
use super::partial;
use super::time::now_ms;

/// Maximum number of characters of a transactional id in a table.
const MAX_ID_CHARS: usize = 60;

/// Timeout for a broker's report on its blocked partitions.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Subcommand)]
pub(super) enum TransactionsCommand {
    /// List transactional ids with their producers and open transactions.
    List(List),
    /// Show the transaction of a transactional id.
    Describe {
        /// The transactional id.
        id: String,
    },
    /// Abort the open transaction of a transactional id. Its producer is fenced until it
    /// initializes again.
    Abort {
        /// The transactional id.
        id: String,
    },
    /// List partitions where an open transaction blocks consumers that read committed records.
    Hanging {
        /// Show only this topic's partitions.
        topic: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(super) struct List {
    /// Show only transactions in this state, such as Ongoing. Repeatable.
    #[arg(long = "state", value_name = "STATE")]
    states: Vec<String>,
}

/// The printed form of a transaction. Times are Unix milliseconds.
#[derive(Serialize)]
struct TransactionRow {
    transactional_id: String,
    state: String,
    producer_id: i64,
    producer_epoch: i16,
    timeout_ms: u32,
    /// `None` if no transaction is open.
    started_ms: Option<i64>,
    partitions: Vec<Partitions>,
}

#[derive(Serialize)]
struct Partitions {
    topic: String,
    partitions: Vec<u32>,
}

pub(super) async fn run(
    client: &Client,
    command: TransactionsCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        TransactionsCommand::List(list) => run_list(client, &list, output).await,
        TransactionsCommand::Describe { id } => run_describe(client, &id, output).await,
        TransactionsCommand::Abort { id } => run_abort(client, &id, output).await,
        TransactionsCommand::Hanging { topic } => run_hanging(client, topic, output).await,
    }
}

async fn run_list(client: &Client, list: &List, output: &Output) -> Result<(), Failure> {
    let matches_filter = |info: &TransactionInfo| {
        let mut states = list.states.iter();
        list.states.is_empty() || states.any(|state| state.eq_ignore_ascii_case(&info.state))
    };
    let listed = client.list_transactions().await;
    let listed = listed.map_err(|error| failure(&error))?.into_iter();
    let transactions: Vec<TransactionRow> = listed
        .filter(matches_filter)
        .map(TransactionRow::from_info)
        .collect();
    output.result(&transactions, |transactions| {
        let now = now_ms();
        let heading = ["ID", "STATE", "PRODUCER", "EPOCH", "OPEN FOR", "PARTITIONS"];
        let rows = transactions.iter().map(|it| {
            vec![
                visible(&it.transactional_id, MAX_ID_CHARS),
                it.state.clone(),
                it.producer_id.to_string(),
                it.producer_epoch.to_string(),
                it.started_ms
                    .map_or_else(|| "-".to_owned(), |since| format_age(now, since)),
                format_partitions(&it.partitions),
            ]
        });
        table_with_headings(&heading, rows)
    })?;
    partial::hint(client, transactions.is_empty() && list.states.is_empty()).await;
    Ok(())
}

async fn run_describe(client: &Client, id: &str, output: &Output) -> Result<(), Failure> {
    let row = TransactionRow::from_info(find(client, id).await?);
    output.result(&row, |it| {
        let opened = match it.started_ms {
            Some(since) => format!(
                "since {} UTC ({})",
                format_utc(since),
                format_age(now_ms(), since)
            ),
            None => "nothing".to_owned(),
        };
        let timeout = age(f64::from(it.timeout_ms) / 1000.0);
        format!(
            "id          {}\nstate       {}\nproducer    {}, epoch {}\nopen        {opened}\ntimeout     {timeout}\npartitions  {}\n",
            visible(&it.transactional_id, MAX_ID_CHARS),
            it.state,
            it.producer_id,
            it.producer_epoch,
            format_partitions(&it.partitions)
        )
    })
}

async fn run_abort(client: &Client, id: &str, output: &Output) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct AbortResult {
        transactional_id: String,
        /// Whether there was an open transaction.
        aborted: bool,
        partitions: Vec<Partitions>,
    }

    // Look the id up first, because aborting an unknown id would create it.
    let before = TransactionRow::from_info(find(client, id).await?);
    let is_open = before.started_ms.is_some();
    if is_open {
        let result = client.abort_transaction(id).await;
        result.map_err(|error| failure(&error))?;
    }
    let aborted = AbortResult {
        transactional_id: before.transactional_id,
        aborted: is_open,
        partitions: before.partitions,
    };
    output.result(&aborted, |it| {
        let id = visible(&it.transactional_id, MAX_ID_CHARS);
        match it.aborted {
            true => format!(
                "aborted the transaction of {id}, which was open in {}; its producer must be \
                 initialized again",
                format_partitions(&it.partitions)
            ),
            false => format!("{id} has no open transaction"),
        }
    })
}

/// Describes the transaction of an existing id.
async fn find(client: &Client, id: &str) -> Result<TransactionInfo, Failure> {
    let described = client.describe_transaction(id).await;
    described.map_err(|error| match error.code() {
        ErrorCode::TransactionalIdNotFound => Failure::not_found(format!(
            "there is no transactional id '{}'; `millctl transactions list` shows the existing ids",
            visible(id, MAX_ID_CHARS)
        )),
        _ => failure(&error),
    })
}

/// A blocked partition, with the id of the transaction that blocks it.
#[derive(Serialize)]
struct BlockedPartition {
    #[serde(flatten)]
    entry: HeldBackEntry,
    /// `None` if no coordinator knows the transaction, which then never ends by itself.
    transactional_id: Option<String>,
}

async fn run_hanging(
    client: &Client,
    topic: Option<String>,
    output: &Output,
) -> Result<(), Failure> {
    if let Some(topic) = &topic {
        let metadata = client.metadata(Some(&[topic])).await;
        let metadata = metadata.map_err(|error| failure(&error))?;
        if metadata.topics.is_empty() {
            return Err(unknown_topic(topic));
        }
    }
    let mut entries =
        retry_while_unreachable(client, async || blocked_partitions(client).await).await?;
    entries.retain(|entry| topic.as_ref().is_none_or(|topic| *topic == entry.topic));
    entries.sort_by_key(|entry| entry.since_ms);
    // List transactions second: any transaction found above was already known to its coordinator.
    let listed = match entries.is_empty() {
        true => Vec::new(),
        false => {
            let listed = client.list_transactions().await;
            listed.map_err(|error| failure(&error))?
        }
    };
    let blocked: Vec<BlockedPartition> = entries
        .into_iter()
        .map(|entry| BlockedPartition {
            transactional_id: blocking_transaction(&listed, &entry),
            entry,
        })
        .collect();
    output.result(&blocked, |blocked| {
        if blocked.is_empty() {
            return "no open transaction is blocking consumers".to_owned();
        }
        format_blocked(blocked, now_ms())
    })
}

/// Queries every broker, because each knows only the partitions that it leads.
async fn blocked_partitions(client: &Client) -> Result<Vec<HeldBackEntry>, Failure> {
    let metadata = client.metadata(Some(&[])).await;
    let metadata = metadata.map_err(|error| failure(&error))?;
    let mut entries = Vec::new();
    for broker in metadata.brokers.iter().filter(|broker| broker.serves) {
        let pending = client.observe_at(broker.id, "/held-back?format=json&limit=10000");
        let timed_out = |_| {
            Err(ClientError::TimedOut {
                what: "the request",
                after: RESPONSE_TIMEOUT,
            })
        };
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, pending).await;
        let response = response.unwrap_or_else(timed_out);
        let response = response.map_err(|error| listed_broker_failure(broker.id, &error))?;
        let document: HeldBackDocument = serde_json::from_str(&response).map_err(|error| {
            let message = format!("cannot parse the response of broker {}: {error}", broker.id);
            Failure::new(Exit::Other, message)
        })?;
        entries.extend(document.partitions);
    }
    Ok(entries)
}

/// Returns the transactional id of the transaction that blocks a partition, if a coordinator knows
/// it.
fn blocking_transaction(listed: &[TransactionInfo], entry: &HeldBackEntry) -> Option<String> {
    let has_partition = |topic: &TopicPartitions| {
        topic.topic == entry.topic && topic.partitions.contains(&entry.partition)
    };
    let mut of_producer = listed
        .iter()
        .filter(|info| info.producer.id.0 == entry.producer_id);
    let found = of_producer.find(|info| info.partitions.iter().any(has_partition))?;
    Some(found.id.clone())
}

fn format_blocked(blocked: &[BlockedPartition], now: i64) -> String {
    let heading = [
        "TOPIC",
        "PARTITION",
        "WAITING",
        "OPEN FOR",
        "PRODUCER",
        "ID",
    ];
    let rows = blocked.iter().map(|it| {
        let id = it.transactional_id.as_ref();
        vec![
            it.entry.topic.clone(),
            it.entry.partition.to_string(),
            it.entry.lag().to_string(),
            format_age(now, it.entry.since_ms),
            it.entry.producer_id.to_string(),
            id.map_or_else(|| "unknown".to_owned(), |id| visible(id, MAX_ID_CHARS)),
        ]
    });
    let mut text = table_with_headings(&heading, rows);
    let orphaned = blocked.iter().filter(|it| it.transactional_id.is_none());
    for BlockedPartition { entry, .. } in orphaned {
        text += &format!(
            "\nno coordinator knows the transaction in {}-{}. If this persists, abort it \
             with:\nkafka-transactions.sh --bootstrap-server HOST:9092 abort --topic {} \
             --partition {} --start-offset {}\n",
            entry.topic, entry.partition, entry.topic, entry.partition, entry.start_offset
        );
    }
    text
}

impl TransactionRow {
    fn from_info(info: TransactionInfo) -> Self {
        let partitions = info.partitions.into_iter().map(|topic| Partitions {
            topic: topic.topic,
            partitions: topic.partitions,
        });
        // A completed transaction still reports its start time.
        let is_open = matches!(
            info.state.as_str(),
            "Ongoing" | "PrepareCommit" | "PrepareAbort"
        );
        Self {
            transactional_id: info.id,
            state: info.state,
            producer_id: info.producer.id.0,
            producer_epoch: info.producer.epoch.0,
            timeout_ms: info.timeout_ms,
            started_ms: Some(info.started.0).filter(|started| is_open && *started >= 0),
            partitions: partitions.collect(),
        }
    }
}

fn format_utc(ms: i64) -> String {
    utc(u64::try_from(ms / 1000).unwrap_or(0))
}

fn format_age(now: i64, since: i64) -> String {
    age(now.saturating_sub(since) as f64 / 1000.0)
}

/// Formats partitions as `orders:0,3 events:1`.
fn format_partitions(partitions: &[Partitions]) -> String {
    let of_topic = |topic: &Partitions| {
        let numbers: Vec<_> = topic.partitions.iter().map(ToString::to_string).collect();
        format!("{}:{}", topic.topic, numbers.join(","))
    };
    match partitions {
        [] => "-".to_owned(),
        topics => topics.iter().map(of_topic).collect::<Vec<_>>().join(" "),
    }
}

/// Formats a table with these headings.
fn table_with_headings(heading: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let heading = heading.iter().map(ToString::to_string).collect();
    table(&std::iter::once(heading).chain(rows).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{ProducerEpoch, ProducerId, Timestamp};
    use millrace_wire::ProducerIdentity;

    fn info(id: &str, producer: i64, partition: u32) -> TransactionInfo {
        TransactionInfo {
            id: id.into(),
            state: "Ongoing".into(),
            producer: ProducerIdentity {
                id: ProducerId(producer),
                epoch: ProducerEpoch(0),
            },
            timeout_ms: 60_000,
            started: Timestamp(1_000),
            partitions: vec![TopicPartitions {
                topic: "t".into(),
                partitions: vec![partition],
            }],
        }
    }

    #[test]
    fn a_transaction_unknown_to_coordinators_is_reported_with_a_fix() {
        let entry = |partition| HeldBackEntry {
            topic: "t".into(),
            partition,
            producer_id: 7,
            start_offset: 5,
            last_stable_offset: 5,
            high_watermark: 9,
            ..HeldBackEntry::default()
        };
        let listed = [info("other", 8, 1), info("id", 7, 0)];
        let blocked = [0, 1].map(|partition| BlockedPartition {
            transactional_id: blocking_transaction(&listed, &entry(partition)),
            entry: entry(partition),
        });
        assert_eq!(blocked[0].transactional_id.as_deref(), Some("id"));
        assert_eq!(blocked[1].transactional_id, None);
        let message = format_blocked(&blocked, 65_000);
        assert!(message.contains("1m05s"), "{message}");
        assert_eq!(message.matches("--start-offset 5").count(), 1, "{message}");
    }

    #[test]
    fn an_ended_transaction_is_not_open() {
        let mut info = info("id", 7, 0);
        assert_eq!(
            TransactionRow::from_info(info.clone()).started_ms,
            Some(1_000)
        );
        info.state = "CompleteCommit".into();
        assert_eq!(TransactionRow::from_info(info).started_ms, None);
    }
}
