//! Tests producers and consumers whose topic gains partitions.
//!
//! Most tests request the metadata themselves, instead of waiting for the periodic refresh.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_client::{
    Client, ConnectOptions, Consumer, ConsumerOptions, ConsumerRecord, GroupOptions, Offset,
    OffsetReset, OffsetSpec, PartitionId, Producer, ProducerOptions, ProducerRecord,
};
use millrace_model::partition_of_key;

use crate::fake::{FakeBroker, TOPIC};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn grow(broker: &FakeBroker, client: &Client, partitions: u32) {
    broker.state().partitions = partitions;
    client.topic(TOPIC).await.unwrap();
}

async fn producer(client: &Client) -> Producer {
    client.producer(ProducerOptions::new(TOPIC)).await.unwrap()
}

/// Stores a record with another client, which leaves the tested client's metadata unchanged.
async fn store(broker: &FakeBroker, partition: u32, value: &'static str) {
    let producer = producer(&broker.client().await).await;
    let record = ProducerRecord::new(value).to_partition(PartitionId(partition));
    producer.deliver(record).await.unwrap();
}

async fn next(consumer: &mut Consumer) -> ConsumerRecord {
    let next = tokio::time::timeout(TIMEOUT, consumer.next()).await;
    next.expect("a record arrives").unwrap()
}

/// Checks the periodic refresh, on the runtime in `options`.
pub(crate) async fn check_idle_clients(broker: &FakeBroker, options: ConnectOptions) {
    let client = Client::connect(options.clone()).await.unwrap();
    let idle_producer = producer(&client).await;
    let from_end = ConsumerOptions::new(TOPIC).from(OffsetSpec::Latest);
    let mut consumer = client.consumer(from_end).await.unwrap();
    broker.state().partitions = 16;

    let record = || ProducerRecord::new("value").with_key("foobar");
    let new_producer = producer(&Client::connect(options).await.unwrap()).await;
    let partition = new_producer.deliver(record()).await.unwrap().partition;
    assert!(partition.0 >= 2, "the key belongs to an added partition");
    assert_eq!(consumer.next().await.unwrap().partition, partition);
    let stored = idle_producer.deliver(record()).await.unwrap();
    assert_eq!(stored.partition, partition);
}

#[tokio::test]
async fn idle_clients_notice_added_partitions() {
    let broker = FakeBroker::start(2);
    let check = check_idle_clients(&broker, broker.options());
    tokio::time::timeout(TIMEOUT, check).await.unwrap();
}

#[tokio::test]
async fn a_busy_producer_uses_each_new_count_and_stores_every_record_once() {
    for (is_keyed, idempotent) in [(true, true), (true, false), (false, true), (false, false)] {
        let broker = FakeBroker::start(1);
        let client = broker.client().await;
        let options = ProducerOptions {
            idempotent,
            batch_bytes: 100,
            ..ProducerOptions::new(TOPIC)
        };
        let producer = client.producer(options).await.unwrap();
        let mut deliveries = Vec::new();
        for count in [1, 2, 3, 9] {
            grow(&broker, &client, count).await;
            for _ in 0..100 {
                let value = deliveries.len().to_string();
                let mut record = ProducerRecord::new(value.clone());
                let expected = is_keyed.then(|| partition_of_key(value.as_bytes(), count));
                record.key = is_keyed.then(|| value.into());
                deliveries.push((producer.send(record).await.unwrap(), expected));
            }
        }
        for (delivery, expected) in deliveries {
            let partition = delivery.await.unwrap().partition.0;
            assert_eq!(partition, expected.unwrap_or(partition));
        }
        let mut all = Vec::new();
        for partition in 0..9 {
            let values = broker.values(partition);
            let values: Vec<u32> = values.iter().map(|it| it.parse().unwrap()).collect();
            assert!(!values.is_empty() && values.is_sorted(), "{values:?}");
            all.extend(values);
        }
        all.sort_unstable();
        assert!(all.into_iter().eq(0..400));
    }
}

#[tokio::test]
async fn an_explicit_partition_is_usable_at_once_even_if_its_leader_lags() {
    let broker = FakeBroker::start(1);
    let producer = producer(&broker.client().await).await;
    broker.state().partitions = 2;
    broker.state().unknown_partition_errors = 5;
    let record = ProducerRecord::new("new").to_partition(PartitionId(1));
    producer.deliver(record).await.unwrap();
    assert_eq!(broker.values(1), ["new"]);
}

#[tokio::test]
async fn an_added_partition_is_read_from_its_start() {
    let starts = [OffsetSpec::Latest, OffsetSpec::At(Offset(1))];
    for (from, leader_errors) in starts.into_iter().zip([0, 5]) {
        let broker = FakeBroker::start(1);
        store(&broker, 0, "old").await;
        let client = broker.client().await;
        let options = ConsumerOptions::new(TOPIC).from(from);
        let mut consumer = client.consumer(options).await.unwrap();
        for partition in 1..4 {
            broker.state().partitions = partition + 1;
            store(&broker, partition, "new").await;
            broker.state().unknown_partition_errors = leader_errors;
            client.topic(TOPIC).await.unwrap();
            let record = next(&mut consumer).await;
            assert_eq!((record.partition.0, record.offset.0), (partition, 0));
        }
    }
}

#[tokio::test]
async fn added_partitions_do_not_disturb_seeks_or_the_initial_end() {
    let broker = FakeBroker::start(2);
    store(&broker, 1, "old").await;
    let client = broker.client().await;
    let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
    let (old, added) = (PartitionId(1), PartitionId(2));
    consumer.seek(old, OffsetSpec::Latest).await.unwrap();
    grow(&broker, &client, 3).await;
    store(&broker, 2, "first").await;
    store(&broker, 2, "second").await;
    assert_eq!(next(&mut consumer).await.partition, added);
    assert_eq!(consumer.next_before_end().await, Ok(None));

    let mut read = BTreeSet::new();
    for partition in [old, added] {
        let seek = consumer.seek(partition, OffsetSpec::Earliest);
        seek.await.unwrap();
    }
    while let Some(record) = consumer.next_before_end().await.unwrap() {
        assert!(read.insert((record.partition.0, record.offset.0)));
    }
    assert_eq!(read, [(1, 0), (2, 0), (2, 1)].into());
}

#[tokio::test]
async fn a_consumer_of_chosen_partitions_reads_no_others() {
    let broker = FakeBroker::start(1);
    let client = broker.client().await;
    let _producer = producer(&client).await;
    let options = ConsumerOptions::new(TOPIC).partitions([PartitionId(0)]);
    let mut consumer = client.consumer(options).await.unwrap();
    grow(&broker, &client, 2).await;
    store(&broker, 1, "other").await;
    store(&broker, 0, "chosen").await;
    assert_eq!(next(&mut consumer).await.partition, PartitionId(0));
    assert_eq!(consumer.positions().count(), 1);
}

#[tokio::test]
async fn a_member_that_starts_at_the_end_reads_an_added_partition_from_its_start() {
    for options in [
        GroupOptions::new("billing").topic(TOPIC),
        GroupOptions::new("billing").pattern(".*"),
    ] {
        let broker = FakeBroker::start(1);
        store(&broker, 0, "old").await;
        let options = options.offset_reset(OffsetReset::Latest);
        let client = broker.client().await;
        let joined = tokio::spawn(async move { client.group_consumer(options).await });
        let mut member = joined.await.unwrap().unwrap();
        assert_eq!(member.next_before_end().await, Ok(None));
        broker.state().partitions = 2;
        store(&broker, 1, "new").await;
        let next = tokio::time::timeout(TIMEOUT, member.next()).await;
        let record = next.expect("a record arrives").unwrap().record;
        assert_eq!((record.partition.0, record.offset.0), (1, 0));
    }
}
