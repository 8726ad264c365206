//! Tests running native clients whose topic gains partitions, or is deleted and created again.

use std::time::Duration;

use millrace_client::{
    Acks, Client, ClientError, CommitMode, ConsumerOptions, ErrorCode, GroupOptions, OffsetReset,
    PartitionId, ProducerOptions, ProducerRecord, QueueOptions, TransactionError,
    TransactionalOptions,
};
use millrace_model::partition_of_key;

use crate::support::TestBroker;

const TIMEOUT: Duration = Duration::from_secs(60);

const TOPIC: &str = "orders";

/// Runs a test with the client under test and a separate one that changes the topic, which starts
/// with two partitions.
fn run(test: impl AsyncFnOnce(Client, Client)) {
    let broker = TestBroker::start_with(&["--group-consumer-heartbeat-interval-ms", "100"]);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        let admin = Client::connect(broker.options()).await.unwrap();
        admin.create_topic(TOPIC, Some(2), &[]).await.unwrap();
        let client = Client::connect(broker.options()).await.unwrap();
        let ended = tokio::time::timeout(TIMEOUT, test(client, admin)).await;
        ended.expect("the test ends");
    });
}

fn record(partition: u32, value: &'static str) -> ProducerRecord {
    ProducerRecord::new(value).to_partition(PartitionId(partition))
}

async fn store(admin: &Client, partition: u32, values: &[&'static str]) {
    let producer = admin.producer(ProducerOptions::new(TOPIC)).await.unwrap();
    for value in values {
        producer.deliver(record(partition, value)).await.unwrap();
    }
}

async fn recreate(admin: &Client, partitions: u32) {
    admin.delete_topic(TOPIC).await.unwrap();
    let created = admin.create_topic(TOPIC, Some(partitions), &[]);
    created.await.unwrap();
}

/// Returns the committed values of the topic, sorted.
async fn values(admin: &Client) -> Vec<String> {
    let mut consumer = admin.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
    let mut values = Vec::new();
    while let Some(record) = consumer.next_before_end().await.unwrap() {
        values.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
    }
    values.sort_unstable();
    values
}

#[test]
fn an_open_transaction_writes_to_added_partitions() {
    run(async |client, admin| {
        let options = TransactionalOptions::new("billing");
        let mut producer = client.transactional_producer(options).await.unwrap();
        let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
        let mut transaction = producer.begin().await.unwrap();
        transaction.send(TOPIC, record(0, "a")).await.unwrap();
        admin.alter_topic(TOPIC, Some(16), &[]).await.unwrap();
        transaction.send(TOPIC, record(15, "b")).await.unwrap();
        let keyed = ProducerRecord::new("c").with_key("foobar");
        transaction.send(TOPIC, keyed).await.unwrap();
        transaction.commit().await.unwrap();
        let mut partitions = Vec::new();
        for _ in 0..3 {
            partitions.push(consumer.next().await.unwrap().partition.0);
        }
        partitions.sort_unstable();
        assert_eq!(partitions, [0, partition_of_key(b"foobar", 16), 15]);
    });
}

#[test]
fn a_producer_continues_in_a_recreated_topic() {
    for (acks, partitions) in [(Acks::All, 1), (Acks::All, 5), (Acks::None, 2)] {
        run(async |client, admin| {
            let options = ProducerOptions {
                acks,
                ..ProducerOptions::new(TOPIC)
            };
            let producer = client.producer(options).await.unwrap();
            producer.deliver(record(0, "old")).await.unwrap();
            producer.flush().await;
            admin.delete_topic(TOPIC).await.unwrap();
            let error = producer.deliver(record(0, "lost")).await.unwrap_err();
            assert_eq!(error.code(), ErrorCode::UnknownTopicId);

            let created = admin.create_topic(TOPIC, Some(partitions), &[]);
            created.await.unwrap();
            producer.deliver(record(0, "a")).await.unwrap();
            producer.deliver(record(partitions - 1, "b")).await.unwrap();
            let error = producer.send(record(partitions, "c")).await.unwrap_err();
            assert_eq!(error.code(), ErrorCode::UnknownTopicOrPartition);
            let keyed = ProducerRecord::new("d").with_key("foobar");
            let partition = producer.deliver(keyed).await.unwrap().partition;
            assert_eq!(partition.0, partition_of_key(b"foobar", partitions));
            producer.flush().await;
            assert_eq!(values(&admin).await, ["a", "b", "d"]);
        });
    }
}

#[test]
fn a_transaction_that_spans_a_recreation_is_aborted_and_the_next_commits() {
    run(async |client, admin| {
        let options = TransactionalOptions::new("billing");
        let mut producer = client.transactional_producer(options).await.unwrap();
        let mut transaction = producer.begin().await.unwrap();
        let delivery = transaction.send(TOPIC, record(0, "old")).await;
        delivery.unwrap().await.unwrap();
        recreate(&admin, 2).await;
        transaction.send(TOPIC, record(1, "aborted")).await.unwrap();
        let ended = transaction.commit().await;
        assert!(
            matches!(ended, Err(TransactionError::Aborted(_))),
            "{ended:?}"
        );

        let mut transaction = producer.begin().await.unwrap();
        transaction.send(TOPIC, record(1, "new")).await.unwrap();
        transaction.commit().await.unwrap();
        let mut consumer = admin.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
        assert_eq!(consumer.next().await.unwrap().value.unwrap(), "new");
    });
}

#[test]
fn a_consumer_reports_the_deletion_and_reads_nothing_of_the_new_topic() {
    run(async |client, admin| {
        let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
        recreate(&admin, 4).await;
        store(&admin, 3, &["new"]).await;
        client.topic(TOPIC).await.unwrap();
        for _ in 0..2 {
            let error = consumer.next().await.unwrap_err();
            assert_eq!(error.code(), ErrorCode::UnknownTopicId);
        }
        assert_eq!(consumer.next().await, Err(ClientError::Closed));
    });
}

#[test]
fn a_group_member_skips_no_record_of_an_added_partition_or_a_recreated_topic() {
    for reset in [OffsetReset::Earliest, OffsetReset::Latest] {
        run(async |client, admin| {
            let options = GroupOptions::new("billing")
                .topic(TOPIC)
                .offset_reset(reset)
                .commit(CommitMode::Every(TIMEOUT));
            let mut member = client.group_consumer(options).await.unwrap();
            assert_eq!(member.next_before_end().await, Ok(None));
            admin.alter_topic(TOPIC, Some(3), &[]).await.unwrap();
            // The member falls behind in this partition, so it does not see its stream end.
            store(&admin, 2, &["old"; 10]).await;
            for offset in 0..2 {
                assert_eq!(member.next().await.unwrap().record.offset.0, offset);
            }

            recreate(&admin, 3).await;
            store(&admin, 2, &["new"; 20]).await;
            let first_new = loop {
                let record = member.next().await.unwrap().record;
                if record.value.as_deref() == Some(b"new") {
                    break record;
                }
            };
            assert_eq!(first_new.offset.0, 0);
        });
    }
}

#[test]
fn a_queue_consumer_receives_from_added_partitions_and_a_recreated_topic() {
    run(async |client, admin| {
        let options = QueueOptions::new("workers").topic(TOPIC);
        let mut queue = client.queue_consumer(options).await.unwrap();
        let mut receive = async || {
            let job = queue.receive().await.unwrap();
            let value = job.record.value.clone().unwrap();
            job.accept().await.unwrap();
            value
        };
        admin.alter_topic(TOPIC, Some(3), &[]).await.unwrap();
        store(&admin, 2, &["added"]).await;
        assert_eq!(receive().await, "added");
        recreate(&admin, 1).await;
        store(&admin, 0, &["recreated"]).await;
        assert_eq!(receive().await, "recreated");
    });
}
