//! Creates a topic, produces a record, and reads it in a consumer group.

#![allow(clippy::print_stdout, reason = "that is what it shows")]

use millrace_client::{
    Client, ClientError, ConnectOptions, ErrorCode, GroupOptions, ProducerOptions, ProducerRecord,
    Trust,
};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let brokers = std::env::var("MILLRACE_BROKER").unwrap_or_else(|_| "localhost".to_owned());
    let options = ConnectOptions::trusting(Trust::FirstUse("known_brokers".into()));
    let client = Client::connect_to(&brokers, options).await?;
    match client.create_topic("greetings", Some(4), &[]).await {
        Err(error) if error.code() != ErrorCode::TopicAlreadyExists => return Err(error),
        _ => {}
    }

    let producer = client.producer(ProducerOptions::new("greetings")).await?;
    let record = ProducerRecord::new("hello").with_key("world");
    let stored = producer.deliver(record).await?;
    println!("stored in partition {}", stored.partition);
    producer.close().await;

    let options = GroupOptions::new("readers").topic("greetings");
    let mut member = client.group_consumer(options).await?;
    let record = member.next().await?.record;
    println!("offset {}: {:?}", record.offset, record.value);
    member.close().await?;
    client.close().await;
    Ok(())
}
