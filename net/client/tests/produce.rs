//! Tests the producer against a broker that loses and rejects requests and forgets state.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "in tests a panic is the report"
)]

use crate::fake;

use std::time::Duration;

use fake::{FakeBroker, Fault, TOPIC};
use millrace_client::{
    Acks, ClientError, Compression, ErrorCode, Offset, PartitionId, ProducerOptions,
    ProducerRecord, Timestamp,
};
use millrace_model::Sequence;

fn values(count: usize) -> Vec<String> {
    (0..count).map(|index| format!("value {index}")).collect()
}

fn record(value: &str) -> ProducerRecord {
    ProducerRecord::new(value.to_owned()).to_partition(PartitionId(0))
}

/// Small batches, so that many are in flight.
fn options() -> ProducerOptions {
    ProducerOptions {
        batch_bytes: 200,
        ..ProducerOptions::new(TOPIC)
    }
}

/// Sends all records and returns their results.
async fn send_all(
    broker: &FakeBroker,
    options: ProducerOptions,
    values: &[String],
) -> Vec<Result<Option<Offset>, ClientError>> {
    let client = broker.client().await;
    let producer = client.producer(options).await.unwrap();
    let mut deliveries = Vec::new();
    for value in values {
        deliveries.push(producer.send(record(value)).await.unwrap());
    }
    producer.close().await;
    let mut results = Vec::new();
    for delivery in deliveries {
        results.push(delivery.await.map(|stored| stored.offset));
    }
    results
}

#[tokio::test]
pub(crate) async fn records_arrive_in_order_in_batches() {
    let broker = FakeBroker::start(1);
    let values = values(1000);
    let results = send_all(&broker, ProducerOptions::new(TOPIC), &values).await;
    assert_eq!(broker.values(0), values);
    for (index, result) in (0..).zip(results) {
        assert_eq!(result, Ok(Some(Offset(index))));
    }
    let batches = broker.state().stamps.len();
    assert!(
        batches < 1000,
        "the records were not batched: {batches} batches"
    );
}

#[tokio::test]
async fn every_compression_codec_is_delivered() {
    for compression in Compression::ALL {
        let broker = FakeBroker::start(1);
        let options = ProducerOptions {
            compression,
            ..options()
        };
        send_all(&broker, options, &values(50)).await;
        assert_eq!(broker.values(0), values(50), "{compression:?}");
    }
}

/// Acknowledgements and frames are repeatedly lost with the connection. Duplicates are detected,
/// lost frames are resent, and order is preserved.
#[tokio::test]
pub(crate) async fn lost_acks_and_frames_cause_no_loss_or_duplicates() {
    use Fault::{LoseAck, LoseFrame, None};
    let broker = FakeBroker::start(1);
    broker.state().faults.extend([
        None, LoseAck, LoseAck, None, LoseFrame, None, None, LoseAck, LoseFrame, LoseFrame, None,
    ]);
    let values = values(300);
    let results = send_all(&broker, options(), &values).await;
    assert_eq!(broker.values(0), values);
    assert!(results.iter().all(Result::is_ok));
    let stamps = broker.state().stamps.clone();
    let resent = stamps
        .iter()
        .enumerate()
        .any(|(at, stamp)| stamps[..at].contains(stamp));
    assert!(
        resent,
        "a batch whose acknowledgement was lost is resent unchanged"
    );
}

/// After a retriable error, later frames in flight also fail and are resent in order with the same
/// sequence numbers.
#[tokio::test]
pub(crate) async fn a_retriable_error_preserves_order_and_sequences() {
    let broker = FakeBroker::start(1);
    let rejection = Fault::Reject(ErrorCode::KafkaStorageError);
    broker.state().faults.extend([Fault::None, rejection]);
    let values = values(200);
    let results = send_all(&broker, options(), &values).await;
    assert_eq!(broker.values(0), values);
    assert!(results.iter().all(Result::is_ok));
    let producers: Vec<_> = broker
        .state()
        .stamps
        .iter()
        .map(|stamp| stamp.unwrap().id)
        .collect();
    assert!(
        producers.iter().all(|id| *id == producers[0]),
        "no new producer id is needed"
    );
}

/// A permanent error fails only its own records. Later records are sent with a new producer id.
#[tokio::test]
pub(crate) async fn a_permanent_error_fails_only_its_batch() {
    let broker = FakeBroker::start(1);
    broker
        .state()
        .faults
        .extend([Fault::None, Fault::Reject(ErrorCode::InvalidRecord)]);
    let values = values(200);
    let results = send_all(&broker, options(), &values).await;
    let failed: Vec<_> = results.iter().filter(|result| result.is_err()).collect();
    let error = failed[0].as_ref().unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidRecord);
    let stored = broker.values(0);
    assert_eq!(stored.len() + failed.len(), values.len());
    let mut expected = values.clone();
    expected.retain(|value| stored.contains(value));
    assert_eq!(stored, expected, "the order is kept");
    let last = broker.state().stamps.last().unwrap().unwrap();
    assert_ne!(
        Some(last.id),
        broker.state().stamps[0].map(|stamp| stamp.id)
    );
}

#[tokio::test]
pub(crate) async fn a_reset_stream_is_reopened() {
    let broker = FakeBroker::start(1);
    broker
        .state()
        .faults
        .extend([Fault::None, Fault::Reset(ErrorCode::NotLeaderOrFollower)]);
    send_all(&broker, options(), &values(100)).await;
    assert_eq!(broker.values(0), values(100));
}

#[tokio::test]
async fn a_non_idempotent_batch_has_no_producer_id() {
    let broker = FakeBroker::start(1);
    let options = ProducerOptions {
        idempotent: false,
        ..options()
    };
    send_all(&broker, options, &values(20)).await;
    assert_eq!(broker.values(0), values(20));
    assert!(broker.state().stamps.iter().all(Option::is_none));
}

#[tokio::test]
async fn without_acknowledgements_the_offset_is_unknown() {
    let broker = FakeBroker::start(1);
    let options = ProducerOptions {
        acks: Acks::None,
        ..options()
    };
    let results = send_all(&broker, options, &values(20)).await;
    assert!(
        results.iter().all(|result| *result == Ok(None)),
        "{results:?}"
    );
}

/// Covers closing and dropping the producer and the client in either order.
#[tokio::test]
pub(crate) async fn acks_0_records_are_sent_before_close() {
    for end in [
        "close the producer",
        "drop the producer",
        "close the client",
        "flush",
    ] {
        let broker = FakeBroker::start(1);
        let client = broker.client().await;
        let options = ProducerOptions {
            acks: Acks::None,
            ..options()
        };
        let producer = client.producer(options).await.unwrap();
        let values = values(500);
        for value in &values {
            // The delivery is not awaited.
            drop(producer.send(record(value)).await.unwrap());
        }
        match end {
            "close the producer" => producer.close().await,
            "drop the producer" => {
                drop(producer);
                client.close().await;
            }
            "close the client" => {
                client.close().await;
                let late = producer.send(record("late")).await;
                assert_eq!(late.unwrap_err(), ClientError::Closed);
            }
            _ => {
                producer.flush().await;
                assert_eq!(broker.values(0), values);
                producer.send(record("more")).await.unwrap();
                producer.flush().await;
                assert_eq!(broker.values(0).len(), 501);
                continue;
            }
        }
        assert_eq!(broker.values(0), values, "{end}");
    }
}

/// The runtime shuts down as at the end of `#[tokio::main]`, so no task can wait.
#[test]
fn records_dropped_at_program_exit_are_sent() {
    let other_runtime = tokio::runtime::Runtime::new().unwrap();
    let broker = other_runtime.block_on(async { FakeBroker::start(1) });
    let values = values(30);
    for acks in [Acks::None, Acks::All] {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let client = broker.client().await;
            let options = ProducerOptions { acks, ..options() };
            let producer = client.producer(options).await.unwrap();
            for value in &values {
                drop(producer.send(record(value)).await.unwrap());
            }
        });
        runtime.shutdown_background();
    }
    assert_eq!(broker.values(0), [&values[..], &values[..]].concat());
}

#[tokio::test]
async fn retriable_errors_are_reported_during_retries() {
    let broker = FakeBroker::start(1);
    let client = broker.client().await;
    let producer = client.producer(options()).await.unwrap();
    let mut retried_errors = producer.troubles();
    let full = Fault::Reject(ErrorCode::KafkaStorageError);
    broker.state().faults = [full, full].into();
    let delivery = producer.send(record("value")).await.unwrap();
    let error = retried_errors.next().await;
    assert_eq!(error.code(), ErrorCode::KafkaStorageError);
    let (name, path) = (
        format!("partition 0 of topic {TOPIC}"),
        format!("topic={TOPIC}&partition=0"),
    );
    let error = error.to_string();
    // This broker echoes the request.
    assert!(error.contains(&name) && error.contains(&path), "{error}");
    assert_eq!(delivery.await.unwrap().offset, Some(Offset(0)));
}

#[tokio::test]
async fn a_repeatedly_corrupted_batch_fails_with_the_cause() {
    let broker = FakeBroker::start(1);
    for fault in [Fault::Reject as fn(ErrorCode) -> Fault, Fault::Reset] {
        let client = broker.client().await;
        let producer = client.producer(options()).await.unwrap();
        broker.state().faults = [fault(ErrorCode::CorruptMessage); 4].into();
        let delivery = producer.send(record("repaired")).await.unwrap();
        delivery.await.unwrap();
        // One extra fault, because a stream that delivered an acknowledgement counts as healthy.
        broker.state().faults = [fault(ErrorCode::CorruptMessage); 6].into();
        let delivery = producer.send(record("never")).await.unwrap();
        let error = delivery.await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::CorruptMessage);
        assert!(error.to_string().contains("memory"), "{error}");
        producer.deliver(record("next")).await.unwrap();
    }
    let stored = ["repaired", "next", "repaired", "next"];
    assert_eq!(broker.values(0), stored);
}

#[tokio::test]
async fn a_record_is_built_and_delivered_in_one_line() {
    let broker = FakeBroker::start(1);
    let client = broker.client().await;
    let producer = client.producer(options()).await.unwrap();
    let record = record("value")
        .with_header("a", "1")
        .with_header("a", "2")
        .with_timestamp(Timestamp(5));
    assert_eq!(record.headers.len(), 2);
    let stored = producer.deliver(record).await.unwrap();
    assert_eq!(
        (stored.offset, stored.timestamp),
        (Some(Offset(0)), Timestamp(5))
    );
}

#[tokio::test]
pub(crate) async fn a_delivery_fails_after_its_timeout() {
    let broker = FakeBroker::start(1);
    broker.state().faults.push_back(Fault::Hang);
    let options = ProducerOptions {
        delivery_timeout: Duration::from_millis(200),
        ..ProducerOptions::new(TOPIC)
    };
    let results = send_all(&broker, options, &values(1)).await;
    assert_eq!(
        results[0].as_ref().unwrap_err().code(),
        ErrorCode::RequestTimedOut
    );
}

#[tokio::test]
async fn a_full_buffer_makes_send_wait() {
    let broker = FakeBroker::start(1);
    broker.state().faults.push_back(Fault::Hang);
    let client = broker.client().await;
    let options = ProducerOptions {
        buffer_bytes: 100,
        ..ProducerOptions::new(TOPIC)
    };
    let producer = client.producer(options).await.unwrap();
    let _first = producer
        .send(record("the first record of some size"))
        .await
        .unwrap();
    let second = producer.send(record("the second record of some size"));
    assert!(
        tokio::time::timeout(Duration::from_millis(100), second)
            .await
            .is_err()
    );
}

#[tokio::test]
async fn an_invalid_record_is_rejected_immediately() {
    let broker = FakeBroker::start(1);
    let client = broker.client().await;
    let producer = client.producer(ProducerOptions::new(TOPIC)).await.unwrap();
    let large = "x".repeat(fake::MAX_MESSAGE_BYTES as usize);
    let error = producer.send(record(&large)).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::MessageTooLarge);
    let other_partition = record("x").to_partition(PartitionId(1));
    let error = producer.send(other_partition).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::UnknownTopicOrPartition);
    producer.send(record("small")).await.unwrap().await.unwrap();
    assert_eq!(broker.values(0), ["small"]);
}

#[tokio::test]
async fn an_unknown_topic_has_the_kafka_error_name() {
    let broker = FakeBroker::start(1);
    let client = broker.client().await;
    let error = client
        .producer(ProducerOptions::new("nowhere"))
        .await
        .unwrap_err();
    assert_eq!(error.code(), ErrorCode::UnknownTopicOrPartition);
}

#[tokio::test]
async fn key_partitioning_matches_kafka_and_sequences_count_records() {
    let broker = FakeBroker::start(16);
    let client = broker.client().await;
    let producer = client.producer(ProducerOptions::new(TOPIC)).await.unwrap();
    let send = |value| producer.send(ProducerRecord::new(value).with_key("foobar"));
    let first = send("a").await.unwrap().await.unwrap();
    let second = send("b").await.unwrap().await.unwrap();
    let hash = (-790_332_482_i32).cast_unsigned() & 0x7fff_ffff;
    assert_eq!(first.partition, PartitionId(hash % 16));
    assert_eq!(second.offset, Some(Offset(1)));
    assert_eq!(broker.state().stamps[1].unwrap().base_sequence, Sequence(1));
}

/// The hung partition has used up its credit, and has more records waiting.
#[tokio::test]
pub(crate) async fn a_hung_partition_delays_no_other() {
    for acks in [Acks::All, Acks::None] {
        let broker = FakeBroker::start(2);
        broker.state().faults.push_back(Fault::Hang);
        let client = broker.client().await;
        let options = ProducerOptions::new(TOPIC)
            .acks(acks)
            .linger(Duration::from_secs(3_600));
        let producer = client.producer(options).await.unwrap();
        for _ in 0..20 {
            producer.send(record(&"x".repeat(500_000))).await.unwrap();
        }
        while broker.state().stamps.is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        for value in values(20) {
            let other = record(&value).to_partition(PartitionId(1));
            producer.deliver(other).await.unwrap();
        }
        while broker.values(1) != values(20) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(producer.buffered_bytes() > 10 * 500_000, "{acks:?}");
    }
}

#[tokio::test]
async fn a_custom_partitioner_chooses_or_declines() {
    let broker = FakeBroker::start(16);
    let client = broker
        .client()
        .await
        .with_partitioner(|topic, record, partitions| {
            assert_eq!((topic, partitions), (TOPIC, 16));
            let value = str::from_utf8(record.value.as_ref()?).ok()?;
            value.parse().ok().map(PartitionId)
        });
    let producer = client.producer(options()).await.unwrap();
    let hashed = millrace_model::partition_of_key(b"key", 16);
    let keyed = |value| ProducerRecord::new(value).with_key("key");
    let explicit = keyed("3").to_partition(PartitionId(5));
    for (record, partition) in [(keyed("3"), 3), (keyed("any"), hashed), (explicit, 5)] {
        assert_eq!(
            producer.deliver(record).await.unwrap().partition.0,
            partition
        );
    }
    let error = producer.send(keyed("16")).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::UnknownTopicOrPartition);
}
