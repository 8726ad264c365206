//! Tests producers and consumers whose partitions share a stream.

use std::collections::BTreeMap;

use millrace_client::{
    ClientError, ConsumerOptions, ErrorCode, PartitionId, ProducerOptions, ProducerRecord,
};

use crate::rig::{Rig, consume_all};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_of_a_shared_producer_fails_alone() {
    let rig = Rig::start();
    let client = rig.client().await;
    let compacted = [("cleanup.policy", "compact")];
    for (topic, settings) in [
        ("kept", &[][..]),
        ("deleted", &[]),
        ("compacted", &compacted),
    ] {
        client.create_topic(topic, Some(4), settings).await.unwrap();
    }
    let named = client.multi_topic_producer(ProducerOptions::new("kept"));
    assert!(matches!(
        named,
        Err(ClientError::Options { name: "topic", .. })
    ));
    let producer = client
        .multi_topic_producer(ProducerOptions::default())
        .unwrap();
    let record =
        |number: u32| ProducerRecord::new(number.to_string()).to_partition(PartitionId(number % 4));
    let missing = producer.send("missing", record(0)).await.unwrap_err();
    assert_eq!(missing.code(), ErrorCode::UnknownTopicOrPartition);
    for number in 0..4 {
        producer.deliver("deleted", record(number)).await.unwrap();
    }
    client.delete_topic("deleted").await.unwrap();

    let mut deliveries = Vec::new();
    for number in 0..200 {
        for (topic, expected) in [
            ("kept", None),
            ("deleted", Some(ErrorCode::UnknownTopicId)),
            ("compacted", Some(ErrorCode::InvalidRecord)),
        ] {
            deliveries.push((
                producer.send(topic, record(number)).await.unwrap(),
                expected,
            ));
        }
    }
    for (delivery, expected) in deliveries {
        assert_eq!(delivery.await.err().map(|error| error.code()), expected);
    }
    assert_eq!(producer.buffered_bytes(), 0);
    assert_eq!(consume_all(&client, "kept").await.len(), 200);
}

#[tokio::test]
async fn a_borrowed_record_is_stored_and_partitioned_like_an_owned_one() {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(8), &[]).await.unwrap();
    let by_length = client
        .with_partitioner(|_, record, _| Some(PartitionId(record.value.as_ref()?.len() as u32)));
    for client in [&client, &by_length] {
        let producer = client.producer(ProducerOptions::new("t")).await.unwrap();
        let owned = ProducerRecord::new("value")
            .with_key("key")
            .with_header("a", "b");
        let borrowed = millrace_client::BorrowedRecord {
            key: Some(b"key"),
            value: Some(b"value"),
            headers: &owned.headers,
            ..Default::default()
        };
        assert_eq!(ProducerRecord::from(borrowed), owned);
        let first = producer
            .send_borrowed(borrowed)
            .await
            .unwrap()
            .await
            .unwrap();
        let second = producer.deliver(owned).await.unwrap();
        assert_eq!(first.partition, second.partition);
    }
    let records = consume_all(&client, "t").await;
    assert_eq!(records.len(), 4);
    assert!(records.iter().any(|it| it.partition == PartitionId(5)));
    for record in records {
        assert_eq!(record.key.unwrap(), "key");
        assert_eq!(record.value.unwrap(), "value");
        assert_eq!(record.headers.len(), 1);
    }
}

/// Each partition has several times its credit, and the consumer's buffer is smaller than a batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credit_is_renewed_in_both_directions() {
    const RECORDS: u64 = 3 * 150;
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(3), &[]).await.unwrap();
    let producer = client.producer(ProducerOptions::new("t")).await.unwrap();
    for number in 0..RECORDS {
        let record = ProducerRecord::new(vec![(number / 3) as u8; 40_000]);
        producer
            .send(record.to_partition(PartitionId(number as u32 % 3)))
            .await
            .unwrap();
    }
    producer.close().await;
    let mut options = ConsumerOptions::new("t");
    options.buffer_bytes = 10_000;
    let (mut consumer, mut next) = (client.consumer(options).await.unwrap(), BTreeMap::new());
    while let Some(record) = consumer.next_before_end().await.unwrap() {
        let next = next.entry(record.partition).or_insert(0_u8);
        assert_eq!(
            (record.offset.0, record.value.unwrap()[0]),
            (u64::from(*next), *next)
        );
        *next += 1;
    }
    let statistics = client.statistics();
    let (produced, consumed) = (statistics.produced, statistics.consumed);
    assert_eq!((produced.records, produced.rejected_batches), (RECORDS, 0));
    assert_eq!(
        (consumed.records, consumed.bytes),
        (RECORDS, produced.bytes)
    );
    let sent: u64 = statistics.connections.iter().map(|it| it.sent_bytes).sum();
    assert!(sent > produced.bytes, "{statistics:?}");
}
