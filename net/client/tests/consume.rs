//! Tests the consumer against a broker that interrupts its streams.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "in tests a panic is the report"
)]

use crate::fake;

use std::collections::HashMap;
use std::time::Duration;

use fake::{FakeBroker, TOPIC, log};
use millrace_client::{
    ClientError, Compression, ConsumerOptions, ErrorCode, Offset, OffsetReset, OffsetSpec,
    PartitionId, ProducerOptions, ProducerRecord,
};
use millrace_model::{EmptyFrame, Frame, FrameFilter, Timestamp};
use millrace_wire::StreamKind;

/// Stores `count` records in each partition, a few in a batch.
async fn fill(broker: &FakeBroker, partitions: u32, count: usize, compression: Compression) {
    let client = broker.client().await;
    let options = ProducerOptions {
        batch_bytes: 300,
        compression,
        ..ProducerOptions::new(TOPIC)
    };
    let producer = client.producer(options).await.unwrap();
    for index in 0..count {
        for partition in 0..partitions {
            let record = ProducerRecord::new(format!("{partition}:{index}"));
            producer
                .send(record.to_partition(PartitionId(partition)))
                .await
                .unwrap();
        }
    }
    producer.close().await;
}

#[tokio::test]
pub(crate) async fn all_partitions_are_read_in_order_up_to_their_ends() {
    let broker = FakeBroker::start(3);
    fill(&broker, 3, 200, Compression::Lz4).await;
    let client = broker.client().await;
    let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
    let mut next = HashMap::new();
    while let Some(record) = consumer.next_before_end().await.unwrap() {
        let next = next.entry(record.partition).or_insert(0_u64);
        assert_eq!(record.offset, Offset(*next));
        let expected = format!("{}:{next}", record.partition);
        assert_eq!(record.value.unwrap(), expected);
        *next += 1;
    }
    assert_eq!(next.len(), 3);
    assert!(next.values().all(|next| *next == 200), "{next:?}");
    assert!(consumer.positions().eq(consumer.end_offsets()));
}

/// A compacted log has batches with offset gaps and empty batches, including at its end.
#[tokio::test]
async fn compacted_offsets_are_skipped() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 200, Compression::Zstd).await;
    let seed = log(0).checksum_seed();
    let mut expected = Vec::new();
    {
        let mut state = broker.state();
        let frames = state.logs.get_mut(&0).unwrap();
        assert!(frames.len() > 6, "the log has frames of each kind");
        let last = frames.len() - 1;
        for (at, bytes) in frames.iter_mut().enumerate() {
            let frame = Frame::check_stored(bytes, seed).unwrap();
            let offsets = frame.header().base_offset.0..frame.next_offset().0;
            let is_retained = |offset: u64| at % 3 == 0 && at != last && offset.is_multiple_of(2);
            expected.extend(offsets.filter(|offset| is_retained(*offset)));
            let mut filter = FrameFilter::default();
            let filtered = filter.filter(&frame, |records, retained| {
                retained.extend(records.map(|record| is_retained(record.unwrap().offset.0)));
                Ok(())
            });
            let (filtered, mut left) = (filtered.unwrap(), Vec::new());
            match (filtered.kept, filtered.removed) {
                (0, _) => left.extend(EmptyFrame::of(&frame).encode(seed)),
                (_, 0) => left.extend(frame.bytes()),
                _ => filter.write(&frame, Timestamp(0), seed, &mut left).unwrap(),
            }
            *bytes = left;
        }
    }
    let client = broker.client().await;
    for from in [0, 1, 17, 199] {
        let options = ConsumerOptions::new(TOPIC).from(OffsetSpec::At(Offset(from)));
        let mut consumer = client.consumer(options).await.unwrap();
        let mut read = Vec::new();
        while let Some(record) = consumer.next_before_end().await.unwrap() {
            assert_eq!(record.value.unwrap(), format!("0:{}", record.offset));
            read.push(record.offset.0);
        }
        let expected_offsets = expected.iter().copied().filter(|offset| *offset >= from);
        assert_eq!(read, expected_offsets.collect::<Vec<_>>());
        assert_eq!(consumer.position(PartitionId(0)), Some(Offset(200)));
    }
}

#[tokio::test]
pub(crate) async fn an_interrupted_stream_resumes_at_its_position() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 300, Compression::None).await;
    broker.state().cut_consumers_after = Some(3);
    let client = broker.client().await;
    let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
    for index in 0..300 {
        assert_eq!(consumer.next().await.unwrap().offset, Offset(index));
    }
    assert_eq!(
        broker.state().cut_consumers_after,
        None,
        "the stream was cut"
    );
}

#[tokio::test]
async fn consumption_starts_at_the_requested_offset_and_follows_the_log() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 50, Compression::Zstd).await;
    let client = broker.client().await;
    let options = ConsumerOptions::new(TOPIC).from(OffsetSpec::At(Offset(37)));
    let mut consumer = client.consumer(options).await.unwrap();
    for index in 37..50 {
        assert_eq!(consumer.next().await.unwrap().offset, Offset(index));
    }
    assert_eq!(consumer.next_before_end().await.unwrap(), None);
    fill(&broker, 1, 1, Compression::None).await;
    assert_eq!(consumer.next().await.unwrap().offset, Offset(50));
    assert_eq!(consumer.position(PartitionId(0)), Some(Offset(51)));
}

#[tokio::test]
pub(crate) async fn an_offset_out_of_range_is_an_error_or_a_reset() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 10, Compression::None).await;
    let client = broker.client().await;
    let options = ConsumerOptions::new(TOPIC).from(OffsetSpec::At(Offset(99)));
    let error = client.consumer(options.clone()).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::OffsetOutOfRange);
    let options = ConsumerOptions {
        offset_reset: OffsetReset::Earliest,
        ..options
    };
    let mut consumer = client.consumer(options).await.unwrap();
    assert_eq!(consumer.next().await.unwrap().offset, Offset(0));
}

#[tokio::test]
async fn a_corrupt_frame_error_has_its_position() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 100, Compression::None).await;
    broker.state().logs.get_mut(&0).unwrap()[1][100] ^= 1;
    let client = broker.client().await;
    let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
    let error = loop {
        match consumer.next().await {
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    assert!(
        matches!(error, ClientError::Damaged { log, .. } if log == fake::log(0)),
        "{error}"
    );
}

/// An idle consumer buffers up to its limit, and flow control then stops the broker until the
/// consumer polls again.
#[tokio::test]
pub(crate) async fn a_stalled_consumer_reads_nothing() {
    let broker = FakeBroker::start(1);
    let client = broker.client().await;
    let options = ProducerOptions {
        batch_bytes: 1 << 16,
        ..ProducerOptions::new(TOPIC)
    };
    let producer = client.producer(options).await.unwrap();
    for _ in 0..200 {
        let record = ProducerRecord::new(vec![7; 60_000]).to_partition(PartitionId(0));
        producer.send(record).await.unwrap();
    }
    producer.close().await;
    let options = millrace_client::ConnectOptions {
        stream_window_bytes: 1 << 17,
        ..broker.options()
    };
    let slow = millrace_client::Client::connect(options).await.unwrap();
    let options = ConsumerOptions {
        buffer_bytes: 1 << 17,
        ..ConsumerOptions::new(TOPIC)
    };
    let mut consumer = slow.consumer(options).await.unwrap();
    consumer.next().await.unwrap();
    tokio::time::sleep(Duration::from_millis(200)).await;
    let mut ready = 0;
    while consumer.try_next().unwrap().is_some() {
        ready += 1;
    }
    assert!(ready < 10, "{ready} records were read ahead");
    for _ in ready..199 {
        consumer.next().await.unwrap();
    }
}

#[tokio::test]
async fn raw_streams_carry_frames_as_they_are() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 5, Compression::None).await;
    let client = broker.client().await;
    let (mut frames, opened) = client
        .consume_stream(log(0), OffsetSpec::Earliest)
        .await
        .unwrap();
    assert_eq!(opened.high_watermark, Offset(5));
    let stored = broker.state().logs[&0][0].clone();
    let frame = frames.next().await.unwrap().unwrap();
    assert_eq!(frame.into_bytes(), stored);
}

#[tokio::test]
pub(crate) async fn seek_changes_the_position() {
    let broker = FakeBroker::start(2);
    fill(&broker, 2, 50, Compression::None).await;
    let client = broker.client().await;
    let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
    while consumer.next_before_end().await.unwrap().is_some() {}
    let (partition, to) = (PartitionId(1), OffsetSpec::At(Offset(40)));
    consumer.seek(partition, to).await.unwrap();
    for offset in 40..50 {
        let record = consumer.next_before_end().await.unwrap().unwrap();
        assert_eq!(
            (record.partition, record.offset),
            (partition, Offset(offset))
        );
    }
    assert_eq!(consumer.next_before_end().await.unwrap(), None);

    let out_of_range = consumer.seek(partition, OffsetSpec::At(Offset(99))).await;
    assert_eq!(
        out_of_range.unwrap_err().code(),
        ErrorCode::OffsetOutOfRange
    );
    consumer
        .seek(partition, OffsetSpec::At(Offset(49)))
        .await
        .unwrap();
    assert_eq!(consumer.next().await.unwrap().offset, Offset(49));
    let unknown = consumer.seek(PartitionId(2), to).await.unwrap_err();
    assert_eq!(unknown.code(), ErrorCode::UnknownTopicOrPartition);
}

#[tokio::test]
pub(crate) async fn a_paused_partition_resumes_without_loss() {
    let broker = FakeBroker::start(2);
    fill(&broker, 2, 100, Compression::None).await;
    let client = broker.client().await;
    let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
    let first = consumer.next().await.unwrap();
    consumer.pause(&[first.partition]).unwrap();
    assert!(consumer.paused().eq([first.partition]));
    let mut others = 0;
    while let Some(record) = consumer.next_before_end().await.unwrap() {
        assert_ne!(record.partition, first.partition);
        others += 1;
    }
    assert_eq!(others, 100);
    consumer.resume(&[first.partition]).await.unwrap();
    for offset in 1..100 {
        let record = consumer.next_before_end().await.unwrap().unwrap();
        assert_eq!(
            (record.partition, record.offset),
            (first.partition, Offset(offset))
        );
    }
    assert_eq!(consumer.next_before_end().await.unwrap(), None);
}

#[tokio::test]
async fn records_can_be_read_as_a_stream() {
    use futures_lite::StreamExt as _;
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 30, Compression::None).await;
    let client = broker.client().await;
    let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
    let records: Vec<_> = consumer.stream().take(10).collect().await;
    assert!(records.iter().all(Result::is_ok));
    let next = consumer.into_stream().next().await.unwrap().unwrap();
    assert_eq!(next.offset, Offset(10));
}

#[tokio::test]
async fn a_log_id_is_found_by_topic_name() {
    let broker = FakeBroker::start(2);
    let client = broker.client().await;
    assert_eq!(client.log_id(TOPIC, PartitionId(1)).await, Ok(log(1)));
    for (topic, partition) in [(TOPIC, 2), ("nowhere", 0)] {
        let found = client.log_id(topic, PartitionId(partition)).await;
        assert_eq!(
            found.unwrap_err().code(),
            ErrorCode::UnknownTopicOrPartition
        );
    }
}

/// Partition 0 has far more records beyond its end offset than the buffer holds.
#[tokio::test]
pub(crate) async fn a_full_buffer_blocks_neither_seeks_nor_other_partitions() {
    let broker = FakeBroker::start(2);
    fill(&broker, 2, 50, Compression::None).await;
    let client = broker.client().await;
    let mut options = ConsumerOptions::new(TOPIC);
    options.buffer_bytes = 1_000;
    options.from_by_partition = vec![(PartitionId(0), OffsetSpec::Latest)];
    let mut consumer = client.consumer(options).await.unwrap();
    fill(&broker, 1, 2_000, Compression::None).await;
    for _ in 0..2 {
        consumer
            .seek(PartitionId(1), OffsetSpec::Earliest)
            .await
            .unwrap();
        for offset in 0..50 {
            let record = consumer.next_before_end().await.unwrap().unwrap();
            assert_eq!((record.partition.0, record.offset.0), (1, offset));
        }
        assert_eq!(consumer.next_before_end().await.unwrap(), None);
    }
    for offset in 50..2_050 {
        let record = consumer.next().await.unwrap();
        assert_eq!((record.partition.0, record.offset.0), (0, offset));
    }
}

#[tokio::test]
async fn reconnections_add_nothing_to_a_full_buffer() {
    const BUFFER_BYTES: usize = 2_000;
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 2_000, Compression::None).await;
    let client = broker.client().await;
    let mut options = ConsumerOptions::new(TOPIC);
    options.buffer_bytes = BUFFER_BYTES;
    let mut consumer = client.consumer(options).await.unwrap();
    let streams = || {
        broker
            .state()
            .streams
            .iter()
            .filter(|it| **it != StreamKind::Control)
            .count()
    };
    for _ in 0..6 {
        let before = streams();
        broker.disconnect();
        while streams() == before {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let received = client.statistics().consumed.bytes as usize;
    assert!(received < 3 * BUFFER_BYTES, "{received} bytes");
    for offset in 0..2_000 {
        assert_eq!(consumer.next().await.unwrap().offset, Offset(offset));
    }
}
