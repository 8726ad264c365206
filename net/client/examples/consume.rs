//! Prints all records of a topic, then seeks back and prints the first record again.
//!
//! ```sh
//! cargo run -p millrace-client --example consume -- greetings
//! ```

#![allow(clippy::print_stdout, reason = "that is what it shows")]

use millrace_client::{
    Client, ClientError, ConnectOptions, ConsumerOptions, ConsumerRecord, OffsetSpec, Trust,
};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let topic = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "greetings".to_owned());
    let brokers = std::env::var("MILLRACE_BROKER").unwrap_or_else(|_| "localhost".to_owned());
    let options = ConnectOptions::trusting(Trust::FirstUse("known_brokers".into()));
    let client = Client::connect_to(&brokers, options).await?;

    let mut consumer = client.consumer(ConsumerOptions::new(&topic)).await?;
    let mut first = None;
    while let Some(record) = consumer.next_before_end().await? {
        print(&record);
        first.get_or_insert((record.partition, record.offset));
    }
    if let Some((partition, offset)) = first {
        consumer.seek(partition, OffsetSpec::At(offset)).await?;
        print(&consumer.next().await?);
    }
    client.close().await;
    Ok(())
}

fn print(record: &ConsumerRecord) {
    let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
    println!("{}/{} {value}", record.partition, record.offset);
}
