//! Runs a test's client against one shard of the first broker, with a partition that the test
//! disturbs and others that must not notice.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, LogId, Offset, PartitionId};
use millrace_runtime::simulated::ShardId;
use millrace_runtime::sleep;
use millrace_wire::{ChannelRecord, ConsumeOpen, OffsetSpec, Request, Response};

use super::{Channel, ChannelStream};
use crate::brokers::client::{Client, retry};
use crate::brokers::native::{NativeLink, filler_frame};
use crate::brokers::requests;
use crate::brokers::scripted::{LITTLE_MEMORY, ScriptedCluster, TIMEOUT};
use crate::brokers::topics::ready_leader;

pub(super) const DISTURBED: &str = "disturbed";

/// The `max.message.bytes` of both topics.
pub(super) const MAX_BATCH_LEN: usize = 100_000;

/// Everything is allowed on a topic that has no ACL.
const SECURITY: &str = "security = \"optional\"\nallow.everyone.if.no.acl.found = true";

const CREATE_TOPICS: i16 = 5;
const SHARDS: u8 = 2;

type Action = Box<dyn FnOnce(&ScriptedCluster)>;

pub(super) struct Script {
    pub(super) client: Client,
    pub(super) link: NativeLink,
    /// It has one record at the start, like the others.
    pub(super) disturbed: LogId,
    /// A partition of each shard, with a single replica.
    pub(super) others: [LogId; 2],
    action: Rc<RefCell<Option<Action>>>,
}

/// A produce and a consume channel for each of the other partitions.
pub(super) struct Bystanders {
    pub(super) producing: Rc<ChannelStream>,
    pub(super) consuming: Rc<ChannelStream>,
    pub(super) channels: Vec<(LogId, Channel, Channel)>,
}

/// Runs `test` on the shard that owns the disturbed partition, and on the other one.
pub(super) fn on_each_shard(replicas: &'static [u32], test: impl AsyncFn(Script) + Copy + 'static) {
    for shard in (0..SHARDS.into()).map(ShardId) {
        let settings = format!("{LITTLE_MEMORY}\n{SECURITY}");
        let cluster = ScriptedCluster::start("channels", shard.0.into(), 3, SHARDS, &settings);
        let (client, action) = (cluster.client.clone(), Rc::<RefCell<_>>::default());
        let requested = Rc::clone(&action);
        let outcome = cluster.spawn(async move {
            let [disturbed, _] = create(&client, DISTURBED, replicas).await;
            let others = create(&client, "other", &[1]).await;
            let link = NativeLink::connect_to_shard(BrokerId(1), Some(shard)).await;
            let script = Script {
                client,
                link: link.expect("the broker runs"),
                disturbed,
                others,
                action,
            };
            test(script).await;
        });
        while !outcome.has_result() {
            let is_due = || outcome.has_result() || requested.borrow().is_some();
            assert!(cluster.world.run_until(TIMEOUT, is_due), "the test stalls");
            if let Some(action) = requested.take() {
                action(&cluster);
            }
        }
    }
}

async fn create(client: &Client, topic: &str, replicas: &[u32]) -> [LogId; 2] {
    let max_len = MAX_BATCH_LEN.to_string();
    let settings = [("max.message.bytes", max_len.as_str())];
    retry(async || {
        let request = requests::create_topic_on(topic, 2, replicas, &settings);
        let mut link = client.connect_to_any().await?;
        let response = link.call(CREATE_TOPICS, request).await?;
        (response.topics[0].error_code == 0).then_some(())
    })
    .await;
    for partition in 0..2 {
        ready_leader(client, topic, partition).await;
    }
    let log = retry(async || client.native_leader(topic, 0).await)
        .await
        .log;
    [0, 1]
        .map(PartitionId)
        .map(|partition| LogId { partition, ..log })
}

impl Script {
    /// Changes the cluster from outside the simulation.
    pub(super) async fn act(&self, action: impl FnOnce(&ScriptedCluster) + 'static) {
        self.action.replace(Some(Box::new(action)));
        sleep(Duration::from_micros(1)).await;
    }

    pub(super) async fn bystanders(&self) -> Bystanders {
        let producing = ChannelStream::for_producers(&self.link, None).await;
        let consuming = ChannelStream::for_consumers(&self.link, 64 << 10).await;
        let mut bystanders = Bystanders {
            producing: producing.expect("the stream opens"),
            consuming: consuming.expect("the stream opens"),
            channels: Vec::new(),
        };
        for log in self.others {
            let producer = producer(&bystanders.producing, log).await;
            let consumer = consumer(&bystanders.consuming, log, OffsetSpec::Latest).await;
            consumer.set_window(1);
            bystanders.channels.push((log, producer, consumer));
        }
        bystanders.check().await;
        bystanders
    }

    pub(super) async fn call(&self, request: Request) -> Response {
        retry(async || self.client.call_native(&request).await).await
    }

    /// Returns the end offset of a partition of the first broker.
    pub(super) async fn end_offset(&self, log: LogId) -> u64 {
        let at = OffsetSpec::Latest;
        match self.call(Request::ListOffset { log, at }).await {
            Response::Offset { offset, .. } => offset.0,
            other => panic!("expected an offset, got {other:?}"),
        }
    }
}

impl Bystanders {
    /// Checks that a record is written to and read from each of the other partitions.
    pub(super) async fn check(&self) {
        for (log, producer, consumer) in &self.channels {
            let frame = filler_frame(*log, 10);
            assert_eq!(result_of(producer, &frame).await, ErrorCode::None);
            assert_eq!(
                consumer.frames().await.map(|it| it.len()),
                Some(frame.len())
            );
        }
    }

    /// Opens a produce channel, and a consume channel at the end of the partition.
    pub(super) async fn open(&self, log: LogId) -> [Channel; 2] {
        let consumer = consumer(&self.consuming, log, OffsetSpec::Latest).await;
        consumer.set_window(1 << 20);
        [producer(&self.producing, log).await, consumer]
    }

    /// Returns why a produce and a consume channel are refused.
    pub(super) async fn refusals(&self, log: LogId) -> [Option<ErrorCode>; 2] {
        let producer = self.producing.channel(&ChannelRecord::OpenProduce(log));
        let consumer = self
            .consuming
            .channel(&open_consume(log, OffsetSpec::Earliest));
        [producer.opened().await, consumer.opened().await].map(|it| it?.err())
    }
}

pub(super) async fn producer(stream: &Rc<ChannelStream>, log: LogId) -> Channel {
    open(stream, &ChannelRecord::OpenProduce(log)).await
}

/// Opens a consume channel without credit.
pub(super) async fn consumer(stream: &Rc<ChannelStream>, log: LogId, from: OffsetSpec) -> Channel {
    open(stream, &open_consume(log, from)).await
}

pub(super) fn open_consume(log: LogId, from: OffsetSpec) -> ChannelRecord {
    ChannelRecord::OpenConsume {
        open: ConsumeOpen { log, from },
        from_replica: false,
    }
}

async fn open(stream: &Rc<ChannelStream>, record: &ChannelRecord) -> Channel {
    let channel = stream.channel(record);
    let opened = channel.opened().await.expect("the stream lasts");
    opened.expect("the channel opens");
    channel
}

/// Sends a frame and returns the code of its acknowledgement.
pub(super) async fn result_of(producer: &Channel, frame: &[u8]) -> ErrorCode {
    producer.send(frame).await.expect("the channel is open");
    producer.ack().await.expect("the frame is answered").error()
}

/// Checks that the next `count` frames were appended in order, after the partition's first record.
pub(super) async fn expect_appended(producer: &Channel, count: u64) {
    for offset in (1..=count).map(Offset) {
        let ack = producer.ack().await.expect("the frame is answered");
        assert_eq!((ack.error(), ack.base_offset), (ErrorCode::None, offset));
    }
}
