//! Creates and deletes topics while clients write to them. Waiting clients must get a response, and
//! the topics' files must be removed.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_lite::future::zip;
use millrace_kafka::{
    ApiKey, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, DeleteTopicState,
    DeleteTopicsRequest, PartitionProduceData, ProduceRequest, Request, Response, TopicProduceData,
};
use millrace_model::{BatchBuilder, BatchSpec, ErrorCode, Header, Timestamp};
use millrace_runtime::{random, sleep, wall};
use millrace_wire::{AckReader, Acks, ProduceOpen, ProduceOpened, StreamKind};

use super::client::{Client, NoAnswer, pause, within};
use super::machine::Machine;
use super::native::{Leader, Opened, READ_LEN};
use super::setting::ClientContext;
use crate::trace::{Violation, ensure};

pub(super) const PRODUCE: i16 = 9;
const CREATE_TOPICS: i16 = 5;
const DELETE_TOPICS: i16 = 6;

/// The timeout for a cluster change.
const CHANGE: Duration = Duration::from_secs(5);

/// An upper bound on the response time on an intact connection.
pub(super) const UNANSWERED: Duration = Duration::from_secs(20);

/// The number of batches in flight to a topic that is about to be deleted.
const UNDER_WAY: usize = 4;

/// The client's name in violation messages.
const WRITER: &str = "a producer to a deleted topic";

/// Creates a topic unless it exists. Returns whether it exists now.
pub(super) async fn create(
    client: &Client,
    name: &str,
    partitions: i32,
    replicas: i16,
    settings: &[(&str, &str)],
) -> bool {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    };
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.to_owned(),
            num_partitions: partitions,
            replication_factor: replicas,
            configs: settings.iter().map(config).collect(),
            ..CreatableTopic::default()
        }],
        timeout_ms: 5_000,
        validate_only: false,
    };
    let Some(mut link) = client.any().await else {
        return false;
    };
    match link.call_within(CREATE_TOPICS, request, CHANGE).await {
        Some(Response::CreateTopics(response)) => response.topics.first().is_some_and(|topic| {
            let code = ErrorCode::from_i16(topic.error_code);
            matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists)
        }),
        _ => false,
    }
}

/// Builds one record of `len` bytes that is never read.
fn record(len: usize) -> BatchBuilder {
    let mut builder = BatchBuilder::new();
    let none: [Header<'_>; 0] = [];
    let now = Timestamp(i64::try_from(wall().as_millis()).unwrap_or(0));
    let added = builder.append(None, Some(&vec![b' '; len]), none, now);
    added.expect("one record fits in a batch");
    builder
}

/// Builds a Produce request with one such record.
pub(super) fn batch(topic: &str, partition: i32, acks: i16, len: usize) -> Request {
    let records = record(len).build(&BatchSpec::default());
    let records = records.expect("the batch has a record");
    let request = ProduceRequest {
        acks,
        timeout_ms: 2_000,
        topic_data: vec![TopicProduceData {
            name: topic.to_owned(),
            partition_data: vec![PartitionProduceData {
                index: partition,
                records: Some(Bytes::from(records)),
            }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    };
    request.into()
}

/// Repeatedly creates a topic and deletes it while writing to it over either protocol, until the
/// quiet phase.
pub(super) async fn come_and_go(setting: ClientContext) {
    let client = &setting.client;
    for number in 0.. {
        let name = format!("passing-{number}");
        while !create(client, &name, 1, 3, &[("min.insync.replicas", "2")]).await {
            if setting.is_quiet.get() {
                return;
            }
            pause().await;
        }
        // Give the topic's leader time to start.
        pause().await;
        let writing = async {
            match random().is_multiple_of(2) {
                true => write(&setting, &name).await,
                false => write_natively(&setting, &name).await,
            }
        };
        let deleting = async {
            sleep(Duration::from_millis(random() % 40)).await;
            while !delete(client, &name).await {
                pause().await;
            }
        };
        zip(writing, deleting).await;
        if setting.is_quiet.get() {
            return;
        }
        sleep(Duration::from_millis(random() % 600)).await;
    }
}

/// Deletes a topic if it exists. Returns whether one broker reports it as gone.
pub(super) async fn delete(client: &Client, name: &str) -> bool {
    let request = DeleteTopicsRequest {
        topics: vec![DeleteTopicState {
            name: Some(name.to_owned()),
            ..DeleteTopicState::default()
        }],
        timeout_ms: 5_000,
        ..DeleteTopicsRequest::default()
    };
    let Some(mut link) = client.any().await else {
        return false;
    };
    match link.call_within(DELETE_TOPICS, request, CHANGE).await {
        Some(Response::DeleteTopics(response)) => response.responses.first().is_some_and(|topic| {
            let code = ErrorCode::from_i16(topic.error_code);
            matches!(code, ErrorCode::None | ErrorCode::UnknownTopicOrPartition)
        }),
        _ => false,
    }
}

/// The maximum number of batches per topic. The topic may survive, because a broker that did not
/// know it yet may have reported it as deleted.
const MOST_BATCHES: usize = 200;

/// Keeps several batches in flight until one is rejected.
async fn write(setting: &ClientContext, name: &str) -> Option<()> {
    let (mut link, _) = setting.client.leader(name, 0).await?;
    let request = batch(name, 0, -1, 1);
    for sent in 1..=MOST_BATCHES {
        link.send(PRODUCE, &request).await?;
        if sent < UNDER_WAY {
            continue;
        }
        let answer = link.receive(ApiKey::Produce, PRODUCE, UNANSWERED).await;
        match answer.map_err(|why| setting.unanswered(why, WRITER)).ok()? {
            Response::Produce(it) if it.responses[0].partition_responses[0].error_code == 0 => {}
            Response::Produce(_) => return None,
            other => panic!("expected a Produce response, got {other:?}"),
        }
    }
    Some(())
}

/// Like `write`, on a native stream, where no request timeout can mask a missing response.
async fn write_natively(setting: &ClientContext, name: &str) -> Option<()> {
    let Leader { link, log, .. } = setting.client.native_leader(name, 0).await?;
    let acks = Acks::All;
    let open = ProduceOpen { log, acks };
    let opened = link.open::<ProduceOpened>(StreamKind::Produce, &open);
    let Opened {
        send, recv, rest, ..
    } = opened.await?.ok()?;
    let mut frame = BytesMut::new();
    let built = record(1).build_frame(log, &BatchSpec::default(), &mut frame);
    built.expect("the batch has a record");
    let (mut acks, mut under_way, mut sent) = (AckReader::new(rest), 0, 0);
    loop {
        // A broker that stops reading must still respond to what it has read, or end the stream.
        while under_way < UNDER_WAY && sent < MOST_BATCHES && send.write(&frame).await.is_ok() {
            (under_way, sent) = (under_way + 1, sent + 1);
        }
        if under_way == 0 {
            return Some(());
        }
        let read = async { Some(recv.read(READ_LEN).await) };
        let Some(read) = within(UNANSWERED, read).await else {
            setting.unanswered(NoAnswer::Silence, WRITER);
            return None;
        };
        acks.push(read.ok()??);
        while let Some(ack) = acks.next_ack() {
            (ack.error() == ErrorCode::None).then_some(())?;
            under_way -= 1;
        }
    }
}

/// Checks that a machine has logs only for these topic ids.
pub(super) fn check_files(machine: &Machine, topics: &BTreeSet<String>) -> Result<(), Violation> {
    for (path, _) in machine.disk().files(Path::new("/data/logs")) {
        let log = path.parent().and_then(Path::file_name).unwrap_or_default();
        let log = log.to_string_lossy();
        ensure!(
            topics.iter().any(|topic| log.starts_with(topic)),
            "broker {} keeps {} of a deleted topic",
            machine.id,
            path.display()
        );
    }
    Ok(())
}
