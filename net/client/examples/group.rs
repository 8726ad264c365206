//! Reads a topic as a group member until no records arrive for a while. Start it twice to see the
//! members share the partitions.
//!
//! ```sh
//! cargo run -p millrace-client --example group -- greetings readers
//! ```

#![allow(clippy::print_stdout, reason = "that is what it shows")]

use std::time::Duration;

use futures_lite::StreamExt as _;
use millrace_client::{Client, ClientError, ConnectOptions, GroupOptions, OffsetReset, Trust};

/// The program exits after this long without a record.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().unwrap_or_else(|| "greetings".to_owned());
    let group = arguments.next().unwrap_or_else(|| "readers".to_owned());
    let brokers = std::env::var("MILLRACE_BROKER").unwrap_or_else(|_| "localhost".to_owned());
    let options = ConnectOptions::trusting(Trust::FirstUse("known_brokers".into()));
    let client = Client::connect_to(&brokers, options).await?;

    let options = GroupOptions::new(group)
        .topic(topic)
        .offset_reset(OffsetReset::Earliest);
    let mut member = client.group_consumer(options).await?;
    // A `futures` stream. Requesting the next record marks the earlier ones as processed.
    let mut records = member.stream();
    while let Ok(Some(next)) = tokio::time::timeout(IDLE_TIMEOUT, records.next()).await {
        let record = next?.record;
        let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
        println!("{}/{} {value}", record.partition, record.offset);
    }
    drop(records);
    // Commits and leaves the group, so the partitions are reassigned immediately.
    member.close().await?;
    client.close().await;
    Ok(())
}
