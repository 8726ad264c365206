//! Produces a few records and prints their partitions and offsets.
//!
//! ```sh
//! millrace &                                          # a broker on this machine
//! cargo run -p millrace-client --example produce -- greetings hello world
//! ```

#![allow(clippy::print_stdout, reason = "that is what it shows")]

use millrace_client::{
    Client, ClientError, ConnectOptions, ErrorCode, ProducerOptions, ProducerRecord, Trust,
};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().unwrap_or_else(|| "greetings".to_owned());
    let brokers = std::env::var("MILLRACE_BROKER").unwrap_or_else(|_| "localhost".to_owned());
    let options = ConnectOptions::trusting(Trust::FirstUse("known_brokers".into()));
    let client = Client::connect_to(&brokers, options).await?;

    match client
        .create_topic(&topic, Some(4), &[("retention.ms", "3600000")])
        .await
    {
        Err(error) if error.code() != ErrorCode::TopicAlreadyExists => return Err(error),
        _ => {}
    }
    let producer = client.producer(ProducerOptions::new(&topic)).await?;
    let mut deliveries = Vec::new();
    for value in arguments {
        let key = value.len().to_string();
        let record = ProducerRecord::new(value)
            .with_key(key)
            .with_header("from", "an example");
        // `send` only queues the record, so many records can be in flight.
        deliveries.push(producer.send(record).await?);
    }
    for delivery in deliveries {
        let stored = delivery.await?;
        println!("partition {} offset {:?}", stored.partition, stored.offset);
    }
    producer.close().await;
    client.close().await;
    Ok(())
}
