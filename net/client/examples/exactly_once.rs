//! Reads a topic as a group member, writes each record in upper case to another topic, and commits
//! records and offsets in one transaction. Each input record yields exactly one output record, even
//! if the program is killed and restarted.
//!
//! ```sh
//! cargo run -p millrace-client --example exactly_once -- greetings shouts
//! ```

#![allow(clippy::print_stdout, reason = "that is what it shows")]

use std::time::Duration;

use millrace_client::{
    Client, ClientError, CommitMode, ConnectOptions, GroupOptions, ProducerRecord,
    TransactionError, TransactionalOptions, Trust,
};

/// The program exits after this long without a record.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of records in a transaction.
const MAX_RECORDS: usize = 1_000;

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let mut arguments = std::env::args().skip(1);
    let from = arguments.next().unwrap_or_else(|| "greetings".to_owned());
    let to = arguments.next().unwrap_or_else(|| "shouts".to_owned());
    let brokers = std::env::var("MILLRACE_BROKER").unwrap_or_else(|_| "localhost".to_owned());
    let options = ConnectOptions::trusting(Trust::FirstUse("known_brokers".into()));
    let client = Client::connect_to(&brokers, options).await?;

    // Only the transactions commit offsets.
    let member = GroupOptions::new("shouters")
        .topic(from)
        .commit(CommitMode::Manual);
    let mut member = client.group_consumer(member).await?;
    // Each instance of this program needs its own transactional id.
    let options = TransactionalOptions::new("shouter-1");
    let mut producer = client.transactional_producer(options).await?;

    while let Ok(records) = tokio::time::timeout(IDLE_TIMEOUT, member.next_batch(MAX_RECORDS)).await
    {
        let records = records?;
        let mut transaction = producer.begin().await?;
        for read in &records {
            let value = String::from_utf8_lossy(read.record.value.as_deref().unwrap_or_default());
            let uppercased = ProducerRecord::new(value.to_uppercase());
            transaction.send(&to, uppercased).await?;
        }
        let committed = match transaction.commit_offsets(&mut member).await {
            Ok(()) => transaction.commit().await,
            Err(error) => transaction
                .abort()
                .await
                .and(Err(TransactionError::Aborted(error))),
        };
        match committed {
            Ok(()) => println!("{} records", records.len()),
            // The transaction had no effect, so read the same records again.
            Err(TransactionError::Aborted(reason)) => {
                println!("once more: {reason}");
                member.rewind();
            }
            // The producer was fenced or the cluster was unreachable; a restart is required.
            Err(error) => return Err(error.into()),
        }
    }
    member.close().await?;
    client.close().await;
    Ok(())
}
