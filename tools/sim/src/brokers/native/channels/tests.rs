//! Tests that a refused, moved, deleted, slow or unauthorized partition fails or waits alone.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use millrace_model::{
    BatchBuilder, BatchSpec, BrokerId, ErrorCode, LogId, PartitionId, ProducerStamp, Sequence,
};
use millrace_runtime::simulated::ProcessId;
use millrace_runtime::sleep;
use millrace_wire::{
    AccessAsk, AccessRule, ChannelId, ChannelRecord, ClusterAsk, OffsetSpec, ProducerIdentity,
    Request, Response, TransactionRequest, TransactionResponse, WireError,
};

use super::script::{
    DISTURBED, MAX_BATCH_LEN, Script, consumer, expect_appended, on_each_shard, open_consume,
    producer, result_of,
};
use super::{Channel, ChannelStream, Closure, MAX_OVERDRAFT};
use crate::brokers::client::{CoordinatorType, pause, retry};
use crate::brokers::native::filler_frame;
use crate::brokers::requests;
use crate::brokers::scripted::TIMEOUT;
use crate::brokers::topics::try_delete;

/// A delay in which a healthy broker does all it can, and no timeout expires.
const SETTLE_TIME: Duration = Duration::from_millis(100);

const LONG_RECORD_LEN: usize = 50_000;

fn closed(code: ErrorCode, unanswered: usize) -> Option<Closure> {
    Some(Closure { code, unanswered })
}

#[test]
fn a_refused_channel_fails_alone() {
    on_each_shard(&[2], async |script| {
        let bystanders = script.bystanders().await;
        let missing = |partition| LogId {
            partition: PartitionId(partition),
            ..script.others[0]
        };
        for (log, code) in [
            (script.disturbed, ErrorCode::NotLeaderOrFollower),
            (missing(2), ErrorCode::UnknownTopicOrPartition),
            (missing(3), ErrorCode::UnknownTopicOrPartition),
        ] {
            assert_eq!(bystanders.refusals(log).await, [Some(code); 2], "{log}");
            bystanders.check().await;
        }
    });
}

#[test]
fn a_moved_partition_fails_alone() {
    on_each_shard(&[1], async |script| {
        let (bystanders, log) = (script.bystanders().await, script.disturbed);
        let [producer, consumer] = bystanders.open(log).await;
        let replicas = Some(vec![BrokerId(2)]);
        let request = Request::Cluster(ClusterAsk::Reassign { log, replicas });
        script.call(request).await;
        for channel in [producer, consumer] {
            let closure = channel.closure().await.expect("the stream lasts");
            assert!(closure.code.is_retriable(), "{closure:?}");
        }
        bystanders.check().await;
    });
}

#[test]
fn a_deleted_partition_fails_alone() {
    on_each_shard(&[1], async |script| {
        let bystanders = script.bystanders().await;
        let channels = bystanders.open(script.disturbed).await;
        retry(async || try_delete(&script.client, DISTURBED).await).await;
        for channel in channels {
            let code = channel.closure().await.expect("the stream lasts").code;
            let unknown = [
                ErrorCode::UnknownTopicId,
                ErrorCode::UnknownTopicOrPartition,
            ];
            assert!(unknown.contains(&code), "{code:?}");
        }
        bystanders.check().await;
    });
}

#[test]
fn an_unauthorized_partition_fails_alone() {
    const DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;
    on_each_shard(&[1], async |script| {
        let bystanders = script.bystanders().await;
        let channels = bystanders.open(script.disturbed).await;
        // Denies all operations on the topic with this literal name.
        let rule = AccessRule {
            resource: 2,
            name: DISTURBED.to_owned(),
            pattern: 3,
            principal: "User:*".to_owned(),
            host: "*".to_owned(),
            operation: 2,
            permission: 2,
        };
        let (remove, add) = (Vec::new(), vec![rule]);
        let request = AccessAsk::ExchangeRules { remove, add };
        script.call(Request::Access(Box::new(request))).await;
        for channel in channels {
            assert_eq!(channel.closure().await, closed(DENIED, 0));
        }
        let refusals = bystanders.refusals(script.disturbed).await;
        assert_eq!(refusals, [Some(DENIED); 2]);
        bystanders.check().await;
    });
}

/// Sends frames until the broker grants no more credit, and returns their number.
async fn exhaust_credit(producer: &Channel, mut frame: impl FnMut(u64) -> BytesMut) -> u64 {
    let (has_credit, mut sent) = (|| producer.state.value.borrow().credit > 0, 0);
    while has_credit() {
        producer.send_without_credit(&frame(sent));
        sent += 1;
        if !has_credit() {
            sleep(SETTLE_TIME).await;
        }
    }
    sent
}

fn has_acks(producer: &Channel) -> bool {
    !producer.state.value.borrow().acks.is_empty()
}

#[test]
fn a_partition_with_a_paused_follower_waits_alone() {
    on_each_shard(&[1, 2], async |script| {
        let bystanders = script.bystanders().await;
        let producer = producer(&bystanders.producing, script.disturbed).await;
        script.act(|it| it.world.pause(ProcessId(2))).await;
        let frame = filler_frame(script.disturbed, LONG_RECORD_LEN);
        producer.opened().await;
        // This is twice the shard's memory. The owner releases a frame once that is written, but
        // another shard holds it until the acknowledgement.
        let frames = (16 << 20) / frame.len() as u64;
        let sending = async {
            for _ in 0..frames {
                producer.send(&frame).await.expect("the channel is open");
            }
            producer.begin_close();
        };
        let checking = async {
            millrace_runtime::sleep(std::time::Duration::from_millis(300)).await;
            bystanders.check().await;
            assert!(!has_acks(&producer), "the others have waited for it");
            script.act(|it| it.world.resume(ProcessId(2))).await;
        };
        futures_lite::future::zip(sending, checking).await;
        expect_appended(&producer, frames).await;
        assert_eq!(producer.closure().await, closed(ErrorCode::None, 0));
    });
}

/// A transaction whose coordinator is not on the first broker.
struct Transaction {
    id: String,
    producer: ProducerIdentity,
    coordinator: ProcessId,
}

impl Transaction {
    async fn begin(script: &Script) -> Self {
        let client = &script.client;
        for id in (0..).map(|number| format!("writer-{number}")) {
            let kind = CoordinatorType::Transactions;
            let address = retry(async || client.coordinator(kind, &id).await).await;
            let mut brokers = (1..).zip(&client.brokers).skip(1);
            let Some((broker, _)) = brokers.find(|(_, it)| **it == address.address()) else {
                continue;
            };
            let request = Request::Transaction(Box::new(TransactionRequest::Begin {
                id: id.clone(),
                timeout_ms: 60_000,
                producer: None,
            }));
            if let Response::Transaction(response) = script.call(request).await
                && let TransactionResponse::Producer(producer) = *response
            {
                let coordinator = ProcessId(broker);
                return Self {
                    id,
                    producer,
                    coordinator,
                };
            }
        }
        unreachable!("there is always another id")
    }

    fn frame(&self, log: LogId, sequence: u64) -> BytesMut {
        let (mut builder, mut frame) = (BatchBuilder::new(), BytesMut::new());
        builder.set_in_transaction(true);
        let value = vec![b' '; LONG_RECORD_LEN];
        let added = builder.append(None, Some(&value), [], requests::timestamp());
        added.expect("one record fits in a batch");
        let spec = BatchSpec {
            producer: Some(ProducerStamp {
                id: self.producer.id,
                epoch: self.producer.epoch,
                base_sequence: Sequence(sequence as i32),
            }),
            ..BatchSpec::default()
        };
        let built = builder.build_frame(log, &spec, &mut frame);
        built.expect("the batch has a record");
        frame
    }
}

#[test]
fn a_partition_that_joins_a_transaction_waits_alone_for_its_coordinator() {
    on_each_shard(&[1], async |script| {
        let transaction = Transaction::begin(&script).await;
        let stream = ChannelStream::for_producers(&script.link, Some(transaction.id.clone()));
        let stream = stream.await.expect("the stream opens");
        let mut joined = Vec::new();
        for log in script.others {
            let channel = producer(&stream, log).await;
            let code = result_of(&channel, &transaction.frame(log, 0)).await;
            assert_eq!(code, ErrorCode::None);
            joined.push((log, channel));
        }
        let (log, coordinator) = (script.disturbed, transaction.coordinator);
        let joining = producer(&stream, log).await;
        script.act(move |it| it.world.pause(coordinator)).await;
        sleep(SETTLE_TIME).await;
        let sent = exhaust_credit(&joining, |it| transaction.frame(log, it)).await;
        assert!(sent > 1, "the channel has a backlog");
        for (log, channel) in &joined {
            let code = result_of(channel, &transaction.frame(*log, 1)).await;
            assert_eq!(code, ErrorCode::None);
        }
        assert!(!has_acks(&joining), "the others have waited for it");
        script.act(move |it| it.world.resume(coordinator)).await;
        let next = transaction.frame(log, sent);
        joining.send(&next).await.expect("the credit returns");
        joining.begin_close();
        expect_appended(&joining, sent + 1).await;
        assert_eq!(joining.closure().await, closed(ErrorCode::None, 0));
    });
}

fn received_len(consumer: &Channel) -> usize {
    let state = consumer.state.value.borrow();
    state.frames.iter().map(|it| it.len()).sum()
}

/// Writes more to the disturbed partition than all read-ahead of a stream, and returns its length.
async fn write_backlog(script: &Script) -> usize {
    const FRAMES: usize = 100;
    let stream = ChannelStream::for_producers(&script.link, None).await;
    let producer = producer(&stream.expect("the stream opens"), script.disturbed).await;
    let frame = filler_frame(script.disturbed, LONG_RECORD_LEN);
    for _ in 0..FRAMES {
        producer.send(&frame).await.expect("the channel is open");
    }
    expect_appended(&producer, FRAMES as u64).await;
    FRAMES * frame.len()
}

async fn read(consumer: &Channel, mut len: usize) {
    while len > 0 {
        len -= consumer.frames().await.expect("the channel is open").len();
    }
}

#[test]
fn consume_channels_without_credit_wait_alone() {
    /// More than the turns of a stream.
    const CHANNELS: usize = 16;
    on_each_shard(&[1], async |script| {
        let bystanders = script.bystanders().await;
        let mut waiting = Vec::new();
        for _ in 0..CHANNELS {
            let stream = &bystanders.consuming;
            waiting.push(consumer(stream, script.disturbed, OffsetSpec::Latest).await);
        }
        let len = write_backlog(&script).await;
        bystanders.check().await;
        assert_eq!(waiting.iter().map(received_len).sum::<usize>(), 0);
        waiting.iter().for_each(|it| it.set_window(1));
        sleep(10 * SETTLE_TIME).await;
        bystanders.check().await;
        for channel in &waiting {
            assert!((1..=MAX_OVERDRAFT as usize).contains(&received_len(channel)));
        }
        read(&waiting[0], len).await;
        assert_eq!(waiting[1].close().await, closed(ErrorCode::None, 0));
    });
}

#[test]
fn a_consume_stream_without_credit_sends_no_frames() {
    on_each_shard(&[1], async |script| {
        let stream = ChannelStream::for_consumers(&script.link, 0).await;
        let stream = stream.expect("the stream opens");
        let waiting = consumer(&stream, script.disturbed, OffsetSpec::Latest).await;
        let closing = consumer(&stream, script.disturbed, OffsetSpec::Latest).await;
        waiting.set_window(u32::MAX);
        closing.set_window(u32::MAX);
        let len = write_backlog(&script).await;
        assert_eq!(received_len(&waiting) + received_len(&closing), 0);
        assert_eq!(closing.close().await, closed(ErrorCode::None, 0));
        let credit = ChannelRecord::Credit(1);
        stream.state.push(ChannelId::STREAM, &credit);
        read(&waiting, len).await;
    });
}

#[test]
fn a_too_large_or_corrupt_batch_is_rejected_alone() {
    on_each_shard(&[1], async |script| {
        let (bystanders, log) = (script.bystanders().await, script.disturbed);
        let producer = producer(&bystanders.producing, log).await;
        let mut corrupt = filler_frame(log, LONG_RECORD_LEN);
        corrupt[LONG_RECORD_LEN] ^= 1;
        let too_large = filler_frame(log, MAX_BATCH_LEN);
        // Rejected frames return their credit too.
        for _ in 0..20 {
            let code = result_of(&producer, &too_large).await;
            assert_eq!(code, ErrorCode::MessageTooLarge);
            assert_eq!(
                result_of(&producer, &corrupt).await,
                ErrorCode::CorruptMessage
            );
        }
        bystanders.check().await;
        producer.send(&filler_frame(log, 10)).await;
        expect_appended(&producer, 1).await;
    });
}

#[test]
fn an_invalid_frame_closes_only_its_channel() {
    on_each_shard(&[1], async |script| {
        let (bystanders, log) = (script.bystanders().await, script.disturbed);
        let valid = filler_frame(log, 1_000);
        for invalid in [
            &filler_frame(script.others[0], 1_000),
            &valid[..10],
            &valid[..500],
            &valid.repeat(2)[..],
        ] {
            let producer = producer(&bystanders.producing, log).await;
            producer.send_without_credit(invalid);
            producer.send_without_credit(&valid);
            assert_eq!(
                producer.closure().await,
                closed(ErrorCode::CorruptMessage, 2)
            );
            bystanders.check().await;
        }
        let unopened = bystanders
            .producing
            .channel(&ChannelRecord::OpenProduce(log));
        unopened.send_without_credit(&valid);
        assert_eq!(
            unopened.closure().await,
            closed(ErrorCode::InvalidRequest, 1)
        );
        bystanders.check().await;
        assert_eq!(script.end_offset(log).await, 1);
    });
}

async fn failure_of(stream: &ChannelStream) -> WireError {
    while !stream.has_ended() {
        pause().await;
    }
    let failure = stream.state.failure.take();
    failure.expect("the broker explains the end of the stream")
}

#[test]
fn a_malformed_record_is_answered_with_what_was_expected() {
    let header = |kind, len| {
        let mut bytes = BytesMut::new();
        [kind, 7, len]
            .into_iter()
            .for_each(|it| bytes.put_u32_le(it));
        bytes
    };
    let encoded = |id, record: ChannelRecord| {
        let mut bytes = BytesMut::new();
        record.put(ChannelId(id), &mut bytes);
        bytes
    };
    on_each_shard(&[1], async move |script| {
        let (log, bystanders) = (script.disturbed, script.bystanders().await);
        let produce = || ChannelRecord::OpenProduce(log);
        let consume = || open_consume(log, OffsetSpec::Latest);
        let for_producers = [
            (header(0, 0), "the record type is 0, expected 1 to 9"),
            (header(1, 19), "OpenProduce has 19 bytes, expected 20"),
            (
                header(5, u32::MAX),
                "Frames has 4294967295 bytes, expected 1 to",
            ),
            (
                encoded(0, produce()),
                "channel 0 is in use, expected a free",
            ),
            (
                encoded(7, consume()),
                "expected OpenProduce, Frames or Close",
            ),
        ];
        let for_consumers = [
            (header(4, 0), "Credit has 0 bytes, expected 4"),
            (encoded(u32::MAX, consume()), "expected a free number"),
            (
                encoded(7, produce()),
                "expected OpenConsume, Credit or Close",
            ),
        ];
        for (is_producer, cases) in [(true, &for_producers[..]), (false, &for_consumers)] {
            for (bytes, expected) in cases {
                let streams = script.bystanders().await;
                let stream = match is_producer {
                    true => &streams.producing,
                    false => &streams.consuming,
                };
                stream.state.unsent.update(|it| it.extend_from_slice(bytes));
                let failure = failure_of(stream).await;
                assert_eq!(failure.code, ErrorCode::InvalidRequest as i16);
                assert!(failure.message.contains(expected), "{failure:?}");
            }
        }
        for (log, producer, _) in &bystanders.channels {
            let code = result_of(producer, &filler_frame(*log, 10)).await;
            assert_eq!(code, ErrorCode::None, "the connection lasts");
        }
    });
}

#[test]
fn a_shutdown_closes_all_channels_and_appends_no_unanswered_frame() {
    on_each_shard(&[1], async |script| {
        let (bystanders, log) = (script.bystanders().await, script.disturbed);
        let producer = producer(&bystanders.producing, log).await;
        script
            .act(|it| it.machines[0].begin_shutdown(&it.world))
            .await;
        let frame = filler_frame(log, 10);
        while producer.send(&frame).await.is_some() {
            sleep(Duration::from_micros(50)).await;
        }
        let closure = producer.closure().await.expect("the channel is closed");
        assert!(
            closure.code.is_retriable() && closure.unanswered > 0,
            "{closure:?}"
        );
        for stream in [&bystanders.producing, &bystanders.consuming] {
            assert_eq!(
                failure_of(stream).await.message,
                "the broker is shutting down"
            );
        }
        let acks = producer.state.value.take().acks;
        let appended = acks
            .iter()
            .filter(|it| it.error() == ErrorCode::None)
            .count();
        let restart = script.act(|cluster| {
            let (world, machine) = (&cluster.world, &cluster.machines[0]);
            let (end, mut random) = (world.age() + TIMEOUT, fastrand::Rng::with_seed(1));
            while !machine.has_stopped(world, &mut random) {
                assert!(world.age() < end, "the broker stops");
                world.run_for(SETTLE_TIME);
            }
            machine.start(world);
        });
        restart.await;
        assert_eq!(script.end_offset(log).await, 1 + appended as u64);
    });
}
