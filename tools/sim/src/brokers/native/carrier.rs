//! Carries the frames of a partition, either on a stream of its own or on a channel.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use millrace_model::{BrokerId, ErrorCode, LogId, MAX_FRAME_LEN};
use millrace_runtime::random;
use millrace_runtime::simulated::network::{Incoming, Outgoing};
use millrace_wire::{
    Ack, AckReader, Acks, ChannelRecord, ChunkQueue, ConsumeOpen, ConsumeOpened, FrameReader,
    ProduceOpen, ProduceOpened, StreamKind,
};

use super::channels::{Channel, ChannelStream, Closure};
use super::{Leader, MAX_ACK_TIME, NativeLink, READ_LEN};
use crate::brokers::client::with_timeout;

/// The means by which partitions reach one shard of a broker.
#[derive(Clone)]
pub(in crate::brokers) enum Carrier {
    /// Each partition has a stream on this connection.
    Streams(NativeLink),
    /// Each partition has a channel on this stream.
    Channels(Rc<ChannelStream>),
}

/// Selects the carriers of the producers, or of the consumers, of one process.
#[derive(Clone)]
pub(in crate::brokers) enum Carriers {
    Streams,
    /// The stream to each broker, for as long as a partition uses it.
    Channels(Rc<RefCell<BTreeMap<BrokerId, Weak<ChannelStream>>>>),
}

/// An open partition to which frames are sent with `acks=all`.
pub(in crate::brokers) enum FrameSink {
    Stream(Outgoing, Incoming, AckReader),
    Channel(Channel),
}

/// An open partition whose committed frames are pushed.
pub(in crate::brokers) struct FrameSource {
    pub(super) opened: ConsumeOpened,
    reader: FrameReader,
    input: Input,
}

enum Input {
    Stream { recv: Incoming, _send: Outgoing },
    Channel(Channel),
}

impl Carriers {
    pub(in crate::brokers) fn channels() -> Self {
        Self::Channels(Rc::default())
    }

    pub(in crate::brokers) async fn for_producer(&self, leader: &Leader) -> Option<Carrier> {
        let open = ChannelStream::for_producers(&leader.link, None);
        self.select(leader, open).await
    }

    pub(super) async fn for_consumer(&self, leader: &Leader) -> Option<Carrier> {
        let open = ChannelStream::for_consumers(&leader.link, random_window());
        self.select(leader, open).await
    }

    async fn select(
        &self,
        leader: &Leader,
        open: impl Future<Output = Option<Rc<ChannelStream>>>,
    ) -> Option<Carrier> {
        let Self::Channels(streams) = self else {
            return Some(Carrier::Streams(leader.link.clone()));
        };
        let current = || {
            let stream = streams.borrow().get(&leader.broker)?.upgrade();
            stream.filter(|it| !it.has_ended())
        };
        let stream = match current() {
            Some(stream) => stream,
            // Another partition may open one in the meantime.
            None => open.await.map(|new| current().unwrap_or(new))?,
        };
        let shared = Rc::downgrade(&stream);
        streams.borrow_mut().insert(leader.broker, shared);
        Some(Carrier::Channels(stream))
    }
}

/// Returns a window in bytes. The smallest is used up by each read.
pub(super) fn random_window() -> u32 {
    [1, 1 << 10, 1 << 20][random() as usize % 3]
}

impl Carrier {
    /// Opens a partition for writing. Returns `None` if the broker does not respond.
    pub(in crate::brokers) async fn produce(
        &self,
        log: LogId,
    ) -> Option<Result<FrameSink, ErrorCode>> {
        match self {
            Self::Streams(link) => {
                let acks = Acks::All;
                let open = ProduceOpen { log, acks };
                let opened = link.open::<ProduceOpened>(StreamKind::Produce, &open);
                let opened = opened.await?;
                Some(opened.map(|it| FrameSink::Stream(it.send, it.recv, AckReader::new(it.rest))))
            }
            Self::Channels(stream) => {
                let channel = stream.channel(&ChannelRecord::OpenProduce(log));
                Some(channel.opened().await?.map(|_| FrameSink::Channel(channel)))
            }
        }
    }

    /// Opens a partition for reading. A channel gets `window` bytes of credit.
    pub(in crate::brokers) async fn consume(
        &self,
        open: ConsumeOpen,
        window: u32,
    ) -> Option<Result<FrameSource, ErrorCode>> {
        let source = |opened, rest, input| FrameSource {
            opened,
            reader: FrameReader::new(open.log.checksum_seed(), MAX_FRAME_LEN, rest),
            input,
        };
        match self {
            Self::Streams(link) => Some(link.open(StreamKind::Consume, &open).await?.map(|it| {
                let (recv, _send) = (it.recv, it.send);
                source(it.response, it.rest, Input::Stream { recv, _send })
            })),
            Self::Channels(stream) => {
                let from_replica = false;
                let channel = stream.channel(&ChannelRecord::OpenConsume { open, from_replica });
                channel.set_window(window);
                Some(channel.opened().await?.map(|record| {
                    let ChannelRecord::ConsumeOpened(opened) = record else {
                        panic!("a consume channel is opened with {record:?}");
                    };
                    source(opened, ChunkQueue::default(), Input::Channel(channel))
                }))
            }
        }
    }
}

impl FrameSink {
    /// Sends a frame. Returns `None` if the stream or channel has ended.
    pub(in crate::brokers) async fn send(&self, frame: &[u8]) -> Option<()> {
        match self {
            Self::Stream(send, ..) => send.write(frame).await.ok(),
            Self::Channel(channel) => channel.send(frame).await,
        }
    }

    /// Returns the next acknowledgement, or `None` if the stream or channel has ended.
    ///
    /// # Panics
    /// If neither happens on an intact connection.
    pub(in crate::brokers) async fn ack(&mut self) -> Option<Ack> {
        let (recv, acks) = match self {
            Self::Stream(_, recv, acks) => (recv, acks),
            Self::Channel(channel) => return channel.ack().await,
        };
        loop {
            if let Some(ack) = acks.next_ack() {
                return Some(ack);
            }
            let read = with_timeout(MAX_ACK_TIME, async { Some(recv.read(READ_LEN).await) }).await;
            let read = read.expect("a producer on an intact connection gets a response");
            acks.push(read.ok()??);
        }
    }

    /// Ends the stream or channel. Returns how a channel has ended, if the broker reports that.
    pub(super) async fn close(self) -> Option<Closure> {
        match self {
            Self::Stream(..) => None,
            Self::Channel(channel) => channel.close().await,
        }
    }
}

impl FrameSource {
    /// Returns the next frame, or `None` if the stream or channel has ended.
    pub(in crate::brokers) async fn frame(&mut self) -> Option<Vec<u8>> {
        loop {
            let header = self.reader.next_header();
            if header.expect("the broker sends valid frames").is_some()
                && let Some(frame) = self.reader.take_frame()
            {
                return Some(frame.concat());
            }
            let chunk = match &self.input {
                Input::Stream { recv, .. } => recv.read(READ_LEN).await.ok()?,
                Input::Channel(channel) => {
                    assert_eq!(self.reader.pending_bytes(), 0, "a record has whole frames");
                    channel.frames().await
                }
            };
            self.reader.push(chunk?);
        }
    }

    /// Like [`FrameSink::close`].
    pub(super) async fn close(self) -> Option<Closure> {
        match self.input {
            Input::Stream { .. } => None,
            Input::Channel(channel) => channel.close().await,
        }
    }
}
