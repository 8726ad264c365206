//! Tests the Rust client against a broker, and that both protocols see the same offsets.

use std::time::Duration;

use millrace_client::{
    AsyncRebalanceListener, CallbackResult, Client, CommitMode, ErrorCode, GroupOptions, Offset,
    OffsetSpec, PartitionId, Producer, ProducerRecord, Revocation,
};

use crate::client::{Kafka, batch, from, records};
use crate::rig::{Rig, consume_all, produce, producer, texts};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_both_protocols_share_one_log() {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(2), &[]).await.unwrap();
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let native = producer(&client, "t").await;
    for partition in 0..2 {
        for round in 0..5 {
            let value = format!("kafka {round}");
            kafka.produce("t", partition, batch(&[&value]));
        }
    }
    produce(&native, (0..20).map(|n| format!("native {n}"))).await;
    let read = consume_all(&client, "t").await;
    assert_eq!(read.len(), 30);
    for partition in 0..2 {
        let data = kafka.fetch("t", i32::try_from(partition).unwrap(), 0);
        let by_kafka = records(&data);
        let partition_records = read.iter().filter(|record| record.partition.0 == partition);
        let partition_records: Vec<_> = partition_records.cloned().collect();
        let by_native = partition_records.iter().map(|record| record.offset.0);
        let by_native: Vec<_> = by_native.zip(texts(&partition_records)).collect();
        assert_eq!(by_kafka, by_native);
        let kafka_values: Vec<String> = (0..5).map(|round| format!("kafka {round}")).collect();
        let kafka_values: Vec<&str> = kafka_values.iter().map(String::as_str).collect();
        assert_eq!(by_kafka[..5], from(0, &kafka_values)[..]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_are_listed_and_records_deleted_by_topic_name() {
    let rig = Rig::start();
    let client = Client::connect(rig.options().client_id("cleaner"))
        .await
        .unwrap();
    client.create_topic("t", Some(1), &[]).await.unwrap();
    produce(&producer(&client, "t").await, (0..5).map(|n| n.to_string())).await;
    let (first, missing) = (PartitionId(0), PartitionId(1));
    let start = client.delete_records_by_name("t", first, Some(Offset(3)));
    assert_eq!(start.await, Ok(Offset(3)));
    let found = client.list_offset_by_name("t", first, OffsetSpec::Earliest);
    assert_eq!(found.await.unwrap().offset, Offset(3));
    for (topic, partition) in [("t", missing), ("u", first)] {
        let error = client.list_offset_by_name(topic, partition, OffsetSpec::Latest);
        assert_eq!(
            error.await.unwrap_err().code(),
            ErrorCode::UnknownTopicOrPartition
        );
    }
}

/// Writes the number of revoked partitions to a topic, and then commits them.
struct FlushFirst(Producer);

impl AsyncRebalanceListener for FlushFirst {
    async fn revoked(&mut self, revocation: &mut Revocation) -> CallbackResult {
        let count = revocation.partitions().len().to_string();
        let delivery = self.0.send(ProducerRecord::new(count)).await?;
        self.0.flush().await;
        delivery.await?;
        Ok(revocation.commit().await?)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_callback_flushes_and_commits_before_the_next_member_reads() {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("in", Some(2), &[]).await.unwrap();
    client.create_topic("out", Some(1), &[]).await.unwrap();
    let input = producer(&client, "in").await;
    let write = async |value: &'static str| {
        for partition in [0, 1].map(PartitionId) {
            let record = ProducerRecord::new(value).to_partition(partition);
            input.deliver(record).await.unwrap();
        }
    };
    let options = || {
        GroupOptions::new("g")
            .topic("in")
            .commit(CommitMode::Manual)
    };
    write("old").await;
    let mut first = client.group_consumer(options()).await.unwrap();
    let listener = FlushFirst(producer(&client, "out").await);
    first.set_listener(listener).unwrap();
    for _ in 0..2 {
        first.next().await.unwrap();
    }
    let mut second = client.group_consumer(options()).await.unwrap();
    while second.assignment().count() == 0 {
        for member in [&mut first, &mut second] {
            let next = tokio::time::timeout(Duration::from_millis(2), member.next()).await;
            assert!(next.is_err(), "{next:?}");
        }
    }
    assert_eq!(texts(&consume_all(&client, "out").await), ["1"]);
    write("new").await;
    assert_eq!(second.next().await.unwrap().record.offset, Offset(1));
    first.close().await.unwrap();
    assert_eq!(texts(&consume_all(&client, "out").await), ["1", "1"]);
}
