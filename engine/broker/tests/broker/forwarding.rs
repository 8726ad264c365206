//! Tests that requests to a shard that does not own the partition are forwarded and counted.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_client::{Acks, ErrorCode, LogId, Offset, OffsetSpec};
use millrace_engine::config::ByteSize;
use millrace_model::Frame;
use millrace_wire::{ACK_LEN, Ack, ConsumeOpen, Request, Response};

use crate::raw::{Raw, Stream, frame};
use crate::rig::{Rig, log_of};

/// A connection to the shard that does not own `log`.
async fn connect_to_non_owner(rig: &Rig, log: LogId) -> Raw {
    let shards = rig.broker().shards();
    let other = (log.shard(shards).0 + 1) % shards.get();
    Raw::connect(rig.addr(), other, shards.get()).await
}

async fn rig_with_topic() -> (Rig, LogId) {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(1), &[]).await.unwrap();
    let log = log_of(&client, "t", 0).await;
    (rig, log)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_are_forwarded_to_the_owner_in_order() {
    let (rig, log) = rig_with_topic().await;
    let raw = connect_to_non_owner(&rig, log).await;
    let (mut produce, opened) = raw.produce(log, Acks::All).await;
    assert!(!opened.on_owning_shard);
    let from = OffsetSpec::Earliest;
    let (mut consume, opened) = raw.consume(ConsumeOpen { log, from }).await;
    assert!(!opened.on_owning_shard);
    for number in 0..500_u64 {
        let value = format!("{number} {}", "y".repeat(900));
        produce
            .send
            .write_all(&frame(log, &[&value], None))
            .await
            .unwrap();
    }
    for number in 0..500 {
        let ack = produce.ack().await.unwrap();
        assert_eq!(
            (ack.error(), ack.base_offset),
            (ErrorCode::None, Offset(number))
        );
    }
    let len = frame(log, &[&format!("0 {}", "y".repeat(900))], None).len();
    let mut bytes = vec![0; len];
    consume.read(&mut bytes).await.unwrap();
    let first = Frame::check_stored(&bytes, log.checksum_seed()).unwrap();
    assert_eq!(first.header().base_offset, Offset(0));
    let text = rig.client().await.metrics().await.unwrap();
    let is_counted = text
        .lines()
        .any(|line| line.starts_with("millrace_streams_foreign_total") && line.ends_with(" 2"));
    assert!(is_counted, "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_stream_delays_no_other_and_resumes_in_order() {
    let (rig, log) = rig_with_topic().await;
    let (raw, from) = (connect_to_non_owner(&rig, log).await, OffsetSpec::Earliest);
    let (unread, _) = raw.consume(ConsumeOpen { log, from }).await;
    let (read, _) = raw.consume(ConsumeOpen { log, from }).await;
    let (mut produce, _) = raw.produce(log, Acks::All).await;
    // The sizes are on both sides of the flow control thresholds.
    let frames =
        [10, 40 << 10, 100 << 10, 300 << 10].map(|len| frame(log, &[&"y".repeat(len)], None));
    let all_frames = || frames.iter().cycle().zip((0..48).map(Offset));
    for (frame, _) in all_frames() {
        produce.send.write_all(frame).await.unwrap();
    }
    for (_, offset) in all_frames() {
        assert_eq!(produce.ack().await.unwrap().base_offset, offset);
    }
    for mut stream in [read, unread] {
        for (frame, offset) in all_frames() {
            let mut bytes = vec![0; frame.len()];
            stream.read(&mut bytes).await.unwrap();
            let stored = Frame::check_stored(&bytes, log.checksum_seed()).unwrap();
            assert_eq!(stored.header().base_offset, offset);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_are_forwarded() {
    let (rig, log) = rig_with_topic().await;
    let raw = connect_to_non_owner(&rig, log).await;
    let (mut produce, _) = raw.produce(log, Acks::All).await;
    let mut broken = frame(log, &["broken"], None).to_vec();
    let last = broken.len() - 20;
    broken[last] ^= 1;
    produce.send.write_all(&broken).await.unwrap();
    produce
        .send
        .write_all(&frame(log, &["whole"], None))
        .await
        .unwrap();
    assert_eq!(
        produce.ack().await.unwrap().error(),
        ErrorCode::CorruptMessage
    );
    assert_eq!(produce.ack().await.unwrap().error(), ErrorCode::None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_handled_by_the_owner() {
    let (rig, log) = rig_with_topic().await;
    let raw = connect_to_non_owner(&rig, log).await;
    let Response::Partition(state) = raw.request(&Request::DescribePartition { log }).await else {
        panic!("no state")
    };
    assert_eq!(state.shard, log.shard(rig.broker().shards()));
    let at = OffsetSpec::Latest;
    let Response::Offset { offset, .. } = raw.request(&Request::ListOffset { log, at }).await
    else {
        panic!("no offset")
    };
    assert_eq!(offset, Offset(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_deletion_ends_forwarded_streams() {
    let (rig, log) = rig_with_topic().await;
    let raw = connect_to_non_owner(&rig, log).await;
    let (mut produce, _) = raw.produce(log, Acks::All).await;
    let from = OffsetSpec::Earliest;
    let (mut consume, _) = raw.consume(ConsumeOpen { log, from }).await;
    rig.client().await.delete_topic("t").await.unwrap();
    assert_eq!(consume.ack().await.unwrap_err(), ErrorCode::UnknownTopicId);
    assert_eq!(
        produce.ack().await.unwrap_err(),
        ErrorCode::UnknownTopicOrPartition
    );
}

/// Two shards that forward to each other each hold their received data until the other has stored
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutual_forwarding_does_not_deadlock_on_memory() {
    const FRAMES: u64 = 40;
    let rig = Rig::start_with(|config| config.shard_memory_bytes = ByteSize(400 << 10));
    let client = rig.client().await;
    client.create_topic("t", Some(8), &[]).await.unwrap();
    let shards = rig.broker().shards();
    let mut log_by_shard = BTreeMap::new();
    for partition in 0..8 {
        let log = log_of(&client, "t", partition).await;
        log_by_shard.entry(log.shard(shards)).or_insert(log);
    }
    assert_eq!(log_by_shard.len(), 2, "both shards own a partition");
    let mut tasks = Vec::new();
    for log in log_by_shard.into_values() {
        let raw = connect_to_non_owner(&rig, log).await;
        let (produce, _) = raw.produce(log, Acks::All).await;
        tasks.push(tokio::spawn(async move {
            let _connection = raw;
            let frame = frame(log, &["y".repeat(150 << 10).as_str()], None);
            let Stream { mut send, mut recv } = produce;
            let sending = async {
                for _ in 0..FRAMES {
                    send.write_all(&frame).await.unwrap();
                }
            };
            let read_acks = async {
                for _ in 0..FRAMES {
                    let mut ack = [0; ACK_LEN];
                    recv.read_exact(&mut ack).await.unwrap();
                    assert_eq!(Ack::from_bytes(&ack).error(), ErrorCode::None);
                }
            };
            tokio::join!(sending, read_acks);
        }));
    }
    for task in tasks {
        let ended = tokio::time::timeout(Duration::from_secs(30), task).await;
        ended.expect("no producer hangs").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_stream_releases_memory_under_pressure() {
    let rig = Rig::start_with(|config| {
        config.budgets.responses = Some(ByteSize(256 << 10));
        config.budgets.buffers = Some(ByteSize(4 << 20));
    });
    let client = rig.client().await;
    client.create_topic("t", Some(1), &[]).await.unwrap();
    let log = log_of(&client, "t", 0).await;
    let (raw, from) = (connect_to_non_owner(&rig, log).await, OffsetSpec::Earliest);
    let (mut unread, _) = raw.consume(ConsumeOpen { log, from }).await;
    let (mut read, _) = raw.consume(ConsumeOpen { log, from }).await;
    let (mut produce, _) = raw.produce(log, Acks::All).await;
    let frame = frame(log, &["y".repeat(200 << 10).as_str()], None);
    let mut bytes = vec![0; frame.len()];
    for offset in (0..40).map(Offset) {
        produce.send.write_all(&frame).await.unwrap();
        read.read(&mut bytes).await.unwrap();
        let stored = Frame::check_stored(&bytes, log.checksum_seed()).unwrap();
        assert_eq!(stored.header().base_offset, offset);
    }
    let result = unread.read(&mut vec![0; 40 * frame.len()]).await;
    assert_eq!(result, Err(ErrorCode::RequestTimedOut));
}
