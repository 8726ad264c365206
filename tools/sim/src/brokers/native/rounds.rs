//! A client for measurements, which writes and reads all partitions of a standalone broker on the
//! shards that own them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use bytes::BytesMut;
use millrace_model::{
    BatchBuilder, BatchSpec, BrokerId, ErrorCode, Frame, LogId, PartitionId, ShardCount,
};
use millrace_runtime::simulated::ShardId;
use millrace_runtime::{Class, spawn};
use millrace_wire::{ConsumeOpen, OffsetSpec};

use super::NativeLink;
use super::carrier::{Carrier, FrameSink, FrameSource};
use super::channels::ChannelStream;
use crate::brokers::client::{Client, retry};
use crate::brokers::requests;

/// The credit of a consume channel in bytes.
const CHANNEL_WINDOW: u32 = 1 << 20;

/// The credit of a stream of consume channels in bytes.
const STREAM_WINDOW: u32 = 8 << 20;

/// What a native client opens a stream for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamPer {
    /// A shard, whose partitions are channels.
    Shard,
    /// A partition.
    Partition,
}

/// The partitions of a topic, by their shard.
pub(in crate::brokers) struct ShardedTopic {
    shards: BTreeMap<ShardId, Vec<LogId>>,
    stream_per: StreamPer,
}

/// Open partitions, in the order of their numbers.
pub(in crate::brokers) struct Opened<T>(Vec<(LogId, T)>);

impl ShardedTopic {
    pub(in crate::brokers) async fn find(
        client: &Client,
        topic: &str,
        stream_per: StreamPer,
    ) -> Self {
        let metadata = retry(async || client.native_metadata(topic).await).await;
        let count = ShardCount::new(metadata.shards).expect("a broker has shards");
        let (topic, mut shards) = (&metadata.topics[0], BTreeMap::<_, Vec<_>>::new());
        for partition in (0..topic.leaders.len() as u32).map(PartitionId) {
            let topic = topic.id;
            let log = LogId { topic, partition };
            let shard = ShardId(log.shard(count).0.into());
            shards.entry(shard).or_default().push(log);
        }
        Self { shards, stream_per }
    }

    pub(in crate::brokers) async fn producer(&self) -> Opened<FrameSink> {
        let stream = async |link: &NativeLink| ChannelStream::for_producers(link, None).await;
        self.open(stream, async |carrier, log| carrier.produce(log).await)
            .await
    }

    pub(in crate::brokers) async fn consumer(&self, from: OffsetSpec) -> Opened<FrameSource> {
        let stream =
            async |link: &NativeLink| ChannelStream::for_consumers(link, STREAM_WINDOW).await;
        self.open(stream, async move |carrier, log| {
            let open = ConsumeOpen { log, from };
            carrier.consume(open, CHANNEL_WINDOW).await
        })
        .await
    }

    /// Opens all partitions concurrently.
    async fn open<T: 'static>(
        &self,
        open_stream: impl AsyncFn(&NativeLink) -> Option<Rc<ChannelStream>>,
        open: impl AsyncFn(Carrier, LogId) -> Option<Result<T, ErrorCode>> + Copy + 'static,
    ) -> Opened<T> {
        let mut opening = BTreeMap::new();
        for (shard, logs) in &self.shards {
            let link = NativeLink::connect_to_shard(BrokerId(1), Some(*shard)).await;
            let link = link.expect("the broker runs");
            let carrier = match self.stream_per {
                StreamPer::Partition => Carrier::Streams(link),
                StreamPer::Shard => {
                    Carrier::Channels(open_stream(&link).await.expect("the stream opens"))
                }
            };
            for &log in logs {
                let carrier = carrier.clone();
                let task = spawn(Class::Foreground, async move { open(carrier, log).await });
                opening.insert(log, task);
            }
        }
        let mut opened = Vec::new();
        for (log, task) in opening {
            let result = task.await.expect("the broker responds");
            opened.push((log, result.expect("the partition opens")));
        }
        Opened(opened)
    }
}

impl Opened<FrameSink> {
    /// Writes one record of `len` bytes to each of these partitions, and waits for the results.
    pub(in crate::brokers) async fn write_round(&mut self, partitions: Range<usize>, len: usize) {
        for (log, sink) in &self.0[partitions.clone()] {
            let sent = sink.send(&filler_frame(*log, len)).await;
            sent.expect("the broker reads");
        }
        for (_, sink) in &mut self.0[partitions] {
            assert_eq!(sink.ack().await.map(|it| it.error()), Some(ErrorCode::None));
        }
    }
}

impl Opened<FrameSource> {
    /// Reads the record at `offset` from each of these partitions.
    pub(in crate::brokers) async fn read_round(&mut self, partitions: Range<usize>, offset: u64) {
        for (log, source) in &mut self.0[partitions] {
            let frame = source.frame().await.expect("the partition stays open");
            let frame = Frame::check_stored(&frame, log.checksum_seed());
            assert_eq!(frame.map(|it| it.next_offset().0).ok(), Some(offset + 1));
        }
    }
}

/// Encodes a frame with one record of `len` spaces.
pub(in crate::brokers) fn filler_frame(log: LogId, len: usize) -> BytesMut {
    let (mut builder, mut frame) = (BatchBuilder::new(), BytesMut::new());
    let added = builder.append(None, Some(&vec![b' '; len]), [], requests::timestamp());
    added.expect("one record fits in a batch");
    let built = builder.build_frame(log, &BatchSpec::default(), &mut frame);
    built.expect("the batch has a record");
    frame
}
