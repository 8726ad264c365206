//! Tests the native client's transactions and how the admin APIs report them.

use std::time::Duration;

use millrace_client::{
    Client, CommitMode, ConsumerOptions, ErrorCode, GroupConsumer, GroupOptions, IsolationLevel,
    Offset, OffsetSpec, PartitionId, ProducerRecord, TransactionError, TransactionalOptions,
    TransactionalProducer,
};

use crate::rig::{Rig, consume_all, texts};

async fn start(topics: &[(&str, u32)]) -> (Rig, Client) {
    let rig = Rig::start();
    let client = rig.client().await;
    for (name, partitions) in topics {
        let created = client.create_topic(name, Some(*partitions), &[]).await;
        created.unwrap();
    }
    (rig, client)
}

async fn producer(client: &Client, id: &str) -> TransactionalProducer {
    let options = TransactionalOptions::new(id);
    client.transactional_producer(options).await.unwrap()
}

/// Waits for `count` committed values, because a consumer may see a commit later than its producer.
async fn committed(client: &Client, topic: &str, count: usize) -> Vec<String> {
    loop {
        let mut values = texts(&consume_all(client, topic).await);
        if values.len() >= count {
            values.sort();
            return values;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_is_visible_atomically() {
    let (_rig, client) = start(&[("one", 3), ("two", 1)]).await;
    let mut producer = producer(&client, "id").await;
    for (round, commits) in [true, false, true, true, false, true]
        .into_iter()
        .enumerate()
    {
        let mut transaction = producer.begin().await.unwrap();
        for partition in 0..3 {
            let record = ProducerRecord::new(format!("{round}-{partition}"));
            let record = record.to_partition(PartitionId(partition));
            let delivery = transaction.send("one", record).await.unwrap();
            assert!(commits || delivery.await.is_ok());
        }
        let record = ProducerRecord::new(format!("{round}"));
        transaction.send("two", record).await.unwrap();
        match commits {
            true => transaction.commit().await.unwrap(),
            false => transaction.abort().await.unwrap(),
        }
    }
    assert_eq!(committed(&client, "two", 4).await, ["0", "2", "3", "5"]);
    let expected = [0, 2, 3, 5].into_iter();
    let expected = expected.flat_map(|round| (0..3).map(move |at| format!("{round}-{at}")));
    assert_eq!(
        committed(&client, "one", 12).await,
        expected.collect::<Vec<_>>()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_is_dropped_is_aborted() {
    let (_rig, client) = start(&[("t", 1)]).await;
    let mut producer = producer(&client, "id").await;
    let mut transaction = producer.begin().await.unwrap();
    let lost = transaction.send("t", ProducerRecord::new("lost")).await;
    lost.unwrap().await.unwrap();
    // Reading to the end does not wait for the open transaction.
    let reading = tokio::time::timeout(Duration::from_secs(30), consume_all(&client, "t"));
    assert!(reading.await.unwrap().is_empty());
    drop(transaction);
    // An empty transaction writes nothing, whether it commits or aborts.
    producer.begin().await.unwrap().commit().await.unwrap();
    producer.begin().await.unwrap().abort().await.unwrap();
    let mut transaction = producer.begin().await.unwrap();
    let committed_send = transaction.send("t", ProducerRecord::new("kept")).await;
    committed_send.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(committed(&client, "t", 1).await, ["kept"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_uncommitted_sees_open_and_aborted_transactions() {
    let (_rig, client) = start(&[("t", 1)]).await;
    let read_uncommitted = client.with_isolation_level(IsolationLevel::ReadUncommitted);
    let mut producer = producer(&client, "id").await;
    let mut transaction = producer.begin().await.unwrap();
    let sent = transaction.send("t", ProducerRecord::new("aborted")).await;
    sent.unwrap().await.unwrap();
    transaction.abort().await.unwrap();
    let mut transaction = producer.begin().await.unwrap();
    let sent = transaction.send("t", ProducerRecord::new("open")).await;
    sent.unwrap().await.unwrap();
    assert_eq!(
        texts(&consume_all(&read_uncommitted, "t").await),
        ["aborted", "open"]
    );
    assert!(consume_all(&client, "t").await.is_empty());

    let options = GroupOptions::new("g").topic("t");
    let mut member = read_uncommitted.group_consumer(options).await.unwrap();
    let first = member.next().await.unwrap();
    assert_eq!(first.record.value.unwrap(), "aborted");

    // The end offset is after the open transaction at one isolation level, and before it at the
    // other.
    let from_now = ConsumerOptions::new("t").from(OffsetSpec::Latest);
    let mut consumer = read_uncommitted.consumer(from_now.clone()).await.unwrap();
    let mut read_committed = client.consumer(from_now).await.unwrap();
    let sent = transaction.send("t", ProducerRecord::new("more")).await;
    sent.unwrap().await.unwrap();
    assert_eq!(consumer.next().await.unwrap().value.unwrap(), "more");
    let earlier_offset = OffsetSpec::At(Offset(2));
    consumer.seek(PartitionId(0), earlier_offset).await.unwrap();
    assert_eq!(consumer.next().await.unwrap().value.unwrap(), "open");
    transaction.commit().await.unwrap();
    assert_eq!(read_committed.next().await.unwrap().value.unwrap(), "open");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_producer_must_reinitialize() {
    let (_rig, client) = start(&[("t", 1)]).await;
    let mut first = producer(&client, "id").await;
    let mut transaction = first.begin().await.unwrap();
    let sent = transaction.send("t", ProducerRecord::new("first")).await;
    sent.unwrap().await.unwrap();
    let mut second = producer(&client, "id").await;
    let late = transaction.send("t", ProducerRecord::new("late")).await;
    assert!(late.unwrap().await.is_err());
    let fenced = transaction.commit().await.unwrap_err();
    assert!(matches!(fenced, TransactionError::BeginAnew(_)), "{fenced}");
    assert!(first.begin().await.is_err());
    let mut transaction = second.begin().await.unwrap();
    let sent = transaction.send("t", ProducerRecord::new("second")).await;
    sent.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(committed(&client, "t", 1).await, ["second"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administrators_find_and_end_transactions_that_block_readers() {
    let (_rig, client) = start(&[("t", 2)]).await;
    let unknown = client.describe_transaction("id").await.unwrap_err();
    assert_eq!(unknown.code(), ErrorCode::TransactionalIdNotFound);
    assert!(client.list_transactions().await.unwrap().is_empty());
    let mut producer = producer(&client, "id").await;
    let mut transaction = producer.begin().await.unwrap();
    let record = ProducerRecord::new("a").to_partition(PartitionId(1));
    let sent = transaction.send("t", record).await.unwrap();
    sent.await.unwrap();
    let listed = client.list_transactions().await.unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].partitions[0].partitions, [1]);
    assert_eq!(listed[0], client.describe_transaction("id").await.unwrap());
    let body = client.observe("/held-back").await.unwrap();
    let expected_message = format!(
        "t-1: 1 offsets wait for a transaction of producer {}",
        listed[0].producer.id.0
    );
    assert!(body.starts_with(&expected_message), "{body}");
    let lag = "millrace_last_stable_offset_lag{topic=\"t\",partition=\"1\"} 1\n";
    let metrics = client.metrics().await.unwrap();
    assert!(metrics.contains(lag), "{metrics}");
    assert!(metrics.contains("millrace_late_transaction_partitions 0\n"));

    client.abort_transaction("id").await.unwrap();
    let body = client.observe("/held-back").await.unwrap();
    assert!(body.starts_with("no consumer is blocked"), "{body}");
    assert!(transaction.commit().await.is_err());
}

async fn member(client: &Client, commit: CommitMode) -> GroupConsumer {
    let options = GroupOptions::new("g").topic("from").commit(commit);
    client.group_consumer(options).await.unwrap()
}

/// Consumes, produces and commits, aborting every third transaction. The member and the producer
/// are repeatedly replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consume_transform_produce_is_exactly_once() {
    let (_rig, client) = start(&[("from", 2), ("to", 2)]).await;
    let records = client.producer(millrace_client::ProducerOptions::new("from"));
    let records = records.await.unwrap();
    crate::rig::produce(&records, (0..300).map(|at| format!("{at:03}"))).await;
    let mut remaining = 3;
    while remaining > 0 {
        remaining -= 1;
        let mut member = member(&client, CommitMode::Manual).await;
        let mut producer = producer(&client, "id").await;
        let mut rounds = 0;
        loop {
            let batch = member.next_batch_before_end(30).await.unwrap();
            if batch.is_empty() || rounds == 5 && remaining > 0 {
                break;
            }
            rounds += 1;
            let mut transaction = producer.begin().await.unwrap();
            for read in &batch {
                let output = ProducerRecord::new(read.record.value.clone().unwrap());
                transaction.send("to", output).await.unwrap();
            }
            transaction.commit_offsets(&mut member).await.unwrap();
            match rounds % 3 {
                0 => {
                    transaction.abort().await.unwrap();
                    member.rewind();
                }
                _ => transaction.commit().await.unwrap(),
            }
        }
        member.close().await.unwrap();
    }
    let values: Vec<String> = (0..300).map(|at| format!("{at:03}")).collect();
    assert_eq!(committed(&client, "to", 300).await, values);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_auto_commit_member_cannot_join_a_transaction() {
    let (_rig, client) = start(&[("from", 1)]).await;
    let mut member = member(&client, CommitMode::Every(Duration::from_secs(5))).await;
    let mut producer = producer(&client, "id").await;
    let mut transaction = producer.begin().await.unwrap();
    let rejected = transaction.commit_offsets(&mut member).await.unwrap_err();
    assert!(
        rejected.to_string().contains("CommitMode::Manual"),
        "{rejected}"
    );
    transaction.commit().await.unwrap();
}
