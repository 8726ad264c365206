//! Reads everything and compares it with the ledger.

use std::time::{Duration, Instant};

use millrace_client::{Client, ClientError, Consumer, ConsumerOptions, OffsetSpec};
use millrace_model::Offset;

use super::checker::{ReadRecord, check};
use super::ledger::Ledger;
use super::writers::{SharedLedger, WrittenTopic};

/// Maximum number of violations reported. More would add no information.
const MAX_REPORTED_VIOLATIONS: usize = 10;

/// Timeout for opening a consumer, including retries.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause between attempts.
const OPEN_PAUSE: Duration = Duration::from_millis(10);

/// Reads every topic from its start to its current end, and checks it against the ledger from
/// before and after the read. Returns the number of records read.
///
/// # Errors
/// A description of the failure.
pub(super) async fn check_everything(
    client: Client,
    topics: Vec<WrittenTopic>,
    ledger: SharedLedger,
) -> Result<u64, String> {
    let mut records = 0;
    for topic in &topics {
        let before = ledger.snapshot();
        let read = read_topic(&client, topic)
            .await
            .map_err(|error| format!("topic {} cannot be read: {error}", topic.name))?;
        records += read
            .iter()
            .map(|partition| partition.len() as u64)
            .sum::<u64>();
        check_topic(topic, &before, &ledger.snapshot(), &read)?;
    }
    Ok(records)
}

/// Checks the records of each partition of a topic.
pub(super) fn check_topic(
    topic: &WrittenTopic,
    before: &Ledger,
    after: &Ledger,
    read: &[Vec<ReadRecord>],
) -> Result<(), String> {
    for (number, records) in read.iter().enumerate() {
        let partition = topic.first_partition + number;
        let violations = check(partition, before, after, Offset::ZERO, records);
        if violations.is_empty() {
            continue;
        }
        let messages: Vec<String> = violations
            .iter()
            .take(MAX_REPORTED_VIOLATIONS)
            .map(|v| format!("  {v}"))
            .collect();
        return Err(format!(
            "partition {number} of topic {} ({} records) has {} violations, starting with:\n{}",
            topic.name,
            records.len(),
            violations.len(),
            messages.join("\n")
        ));
    }
    Ok(())
}

/// Reads the records of each partition.
async fn read_topic(
    client: &Client,
    topic: &WrittenTopic,
) -> Result<Vec<Vec<ReadRecord>>, ClientError> {
    let mut consumer = open(client, topic).await?;
    let mut read = vec![Vec::new(); topic.partitions as usize];
    while let Some(record) = consumer.next_before_end().await? {
        let value = record.value.as_deref().unwrap_or_default();
        read[record.partition.0 as usize].push(ReadRecord::new(record.offset, value));
    }
    Ok(read)
}

/// Opens a consumer of the whole topic, retrying because a kill may interrupt the request. An open
/// consumer reconnects on its own.
pub(super) async fn open(client: &Client, topic: &WrittenTopic) -> Result<Consumer, ClientError> {
    let deadline = Instant::now() + OPEN_TIMEOUT;
    loop {
        let options = ConsumerOptions::new(&topic.name).from(OffsetSpec::Earliest);
        match client.consumer(options).await {
            Err(error) if error.is_retriable() && Instant::now() < deadline => {
                tokio::time::sleep(OPEN_PAUSE).await;
            }
            opened => return opened,
        }
    }
}
