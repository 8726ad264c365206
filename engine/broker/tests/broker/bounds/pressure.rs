//! A shard that is short of memory neither starves consumers nor stores records twice.

use std::time::Duration;

use millrace_client::{Client, ConsumerOptions, OffsetSpec, ProducerOptions};
use millrace_engine::config::{ByteSize, Cores};
use millrace_kafka::FetchRequest;
use millrace_testkit::client::{FETCH, Kafka, batch, fetch_request, records};
use millrace_testkit::poll::eventually_within;

use crate::rig::{Rig, consume_all, drain, produce, texts};

#[test]
fn fetches_that_wait_for_min_bytes_make_room_for_other_consumers() {
    let rig = Rig::start_with(|config| {
        config.cores = Cores::Count(1.try_into().unwrap());
        config.budgets.responses = Some(ByteSize(4 << 20));
    });
    let connect = || Kafka::connect(rig.broker().kafka().unwrap());
    let mut kafka = connect();
    kafka.topic("t");
    kafka.produce("t", 0, batch(&[&"x".repeat(400_000)]));
    let waiting = FetchRequest {
        max_wait_ms: 60_000,
        min_bytes: 1 << 20,
        ..fetch_request("t", [(0, 0)])
    };
    let mut waiting_clients: Vec<_> = (0..20).map(|_| connect()).collect();
    for kafka in &mut waiting_clients {
        kafka.send(FETCH, waiting.clone());
    }
    // A response proves that they hold the whole budget, and comes long before `max_wait_ms`.
    // The last requests to get memory keep waiting, and the broker may read them in any order.
    let first = eventually_within(Duration::from_secs(30), "a waiting Fetch completes", || {
        waiting_clients.iter().position(Kafka::has_response)
    });
    let response = waiting_clients[first].receive_frame().unwrap();
    assert!(response.len() > 400_000, "it had no memory to release");
    assert!(!kafka.fetch("t", 0, 0).records.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_native_producer_without_idempotence_stores_each_record_once() {
    const RECORDS: usize = 4_000;
    let rig = Rig::start_with(|config| {
        config.shard_memory_bytes = ByteSize(2 << 20);
        // One stream can wait.
        config.budgets.buffers = Some(ByteSize(64 << 10));
    });
    let client = rig.client().await;
    client.create_topic("t", Some(16), &[]).await.unwrap();
    let mut options = ProducerOptions::new("t");
    options.idempotent = false;
    let producer = client.producer(options).await.unwrap();
    produce(&producer, (0..RECORDS).map(|at| format!("{at:05000}"))).await;
    assert_eq!(consume_all(&client, "t").await.len(), RECORDS);
}

#[test]
fn a_response_takes_a_quarter_of_the_free_budget() {
    let rig = Rig::start_with(|config| config.budgets.responses = Some(ByteSize(4 << 20)));
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    for _ in 0..12 {
        kafka.produce("t", 0, batch(&[&"x".repeat(100_000)]));
    }
    // The Fetch has reserved 1 MiB, and a quarter of the other 3 MiB holds seven batches.
    assert_eq!(records(&kafka.fetch("t", 0, 0)).len(), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_native_consumer_releases_its_memory_and_resumes_within_a_frame() {
    let rig = Rig::start_with(|config| {
        // One stream can hold frames.
        config.budgets.responses = Some(ByteSize(256 << 10));
        config.budgets.buffers = Some(ByteSize(4 << 20));
    });
    let mut options = rig.options();
    options.stream_window_bytes = 50_001;
    let client = Client::connect(options).await.unwrap();
    client.create_topic("t", Some(1), &[]).await.unwrap();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let values: Vec<_> = (0..30)
        .map(|at| format!("{at:07}").repeat(1 + at * at * 60))
        .collect();
    for value in &values {
        kafka.produce("t", 0, batch(&[value]));
    }
    let mut options = ConsumerOptions::new("t").from(OffsetSpec::Earliest);
    options.buffer_bytes = 1;
    let mut paused = client.consumer(options).await.unwrap();
    let mut read = Vec::new();
    for _ in 0..4 {
        for _ in 0..6 {
            read.extend(paused.next_before_end().await.unwrap());
        }
        assert!(texts(&consume_all(&client, "t").await) == values);
    }
    read.extend(drain(&mut paused).await);
    assert!(texts(&read) == values);
}
