//! Minimal clients for the native protocol. They use simulated streams with QUIC's guarantees: many
//! streams per connection, and an idle timeout.

mod carrier;
mod channels;
mod consumer;
mod producer;
mod rounds;

use std::net::SocketAddr;
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, LogId, PartitionId};
use millrace_runtime::simulated::network::{
    Call, Connection, Incoming, Outgoing, StreamReadError, Transport, address, connect,
};
use millrace_runtime::simulated::{ProcessId, ShardId};
use millrace_wire::{
    ChunkQueue, Message, MessageReader, Metadata, Request, Response, StreamKind, encode,
    reset_error,
};

pub(super) use carrier::Carriers;
pub(super) use consumer::NativeConsumer;
pub(super) use producer::NativeProducer;
pub use rounds::StreamPer;
pub(super) use rounds::{ShardedTopic, filler_frame};

use super::client::{Client, with_timeout};
use super::machine::QUIC_PORT;
use super::profile::MAX_LAG_MS;

/// The timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// An upper bound on the response time on an intact connection, under any fault. A stream has no
/// request timeout, so a stalled follower delays the response.
const MAX_ACK_TIME: Duration = Duration::from_millis(MAX_LAG_MS as u64 + 20_000);

/// The timeout for connecting. A stopped broker does not reply at all.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The idle timeout after which either end closes a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Bytes read at a time.
pub(super) const READ_LEN: usize = 64 << 10;

/// A connection to a broker.
#[derive(Clone)]
pub(super) struct NativeLink(Connection);

/// A stream that the broker has accepted.
pub(super) struct OpenStream<A> {
    pub(super) send: Outgoing,
    pub(super) recv: Incoming,
    /// The bytes received after the response.
    pub(super) rest: ChunkQueue,
    pub(super) response: A,
}

/// A connection to a partition's leader.
pub(super) struct Leader {
    broker: BrokerId,
    pub(super) link: NativeLink,
    pub(super) log: LogId,
    pub(super) epoch: u32,
}

impl NativeLink {
    /// Connects to any shard of a broker, or returns `None` on failure or timeout.
    pub(super) async fn connect(broker: BrokerId) -> Option<Self> {
        Self::connect_to_shard(broker, None).await
    }

    async fn connect_to_shard(broker: BrokerId, shard: Option<ShardId>) -> Option<Self> {
        let to = SocketAddr::new(address(ProcessId(broker.0)), QUIC_PORT);
        let call = Call {
            to,
            shard,
            transport: Transport::Quic,
            name: None,
            timeout: IDLE_TIMEOUT,
        };
        let connecting = async { connect(call).await.ok() };
        with_timeout(CONNECT_TIMEOUT, connecting).await.map(Self)
    }

    /// Sends a request and waits for the response. `None` means that there was none, and the
    /// outcome is unknown.
    pub(super) async fn call(&self, request: &Request) -> Option<Result<Response, ErrorCode>> {
        let pending = async {
            let (send, recv) = self.0.open().ok()?;
            let message = encode(StreamKind::Control, request);
            let message = message.expect("the request can be encoded");
            send.write(&message).await.ok()?;
            send.finish();
            let (response, _) = read_response::<Response>(&recv, StreamKind::Control).await?;
            Some(response.and_then(|response| match response {
                Response::Error(error) => {
                    tracing::debug!(?request, ?error, "a request was rejected");
                    Err(ErrorCode::from_i16(error.code))
                }
                response => Ok(response),
            }))
        };
        let timeout = match request {
            // A status waits for a source that does not respond.
            Request::Mirror(_) => 3 * RESPONSE_TIMEOUT,
            _ => RESPONSE_TIMEOUT,
        };
        with_timeout(timeout, pending).await
    }

    /// Opens a produce or consume stream.
    pub(super) async fn open<A: Message>(
        &self,
        kind: StreamKind,
        open: &impl Message,
    ) -> Option<Result<OpenStream<A>, ErrorCode>> {
        let opening = async {
            let (send, recv) = self.0.open().ok()?;
            let message = encode(kind, open).expect("the request can be encoded");
            send.write(&message).await.ok()?;
            let (response, rest) = read_response::<A>(&recv, kind).await?;
            Some(response.map(|response| OpenStream {
                send,
                recv,
                rest,
                response,
            }))
        };
        with_timeout(RESPONSE_TIMEOUT, opening).await
    }
}

/// Reads the broker's response or error from a stream.
async fn read_response<A: Message>(
    recv: &Incoming,
    kind: StreamKind,
) -> Option<(Result<A, ErrorCode>, ChunkQueue)> {
    const DECODABLE: &str = "the response can be decoded";
    let mut reader = MessageReader::default();
    loop {
        if let Some(preface) = reader.preface().expect(DECODABLE) {
            if kind != StreamKind::Control && preface.kind == StreamKind::Control {
                if let Some(rejected) = reader.message::<Response>().expect(DECODABLE) {
                    let Response::Error(error) = rejected else {
                        panic!("opening a {kind:?} stream returned {rejected:?}");
                    };
                    return Some((Err(ErrorCode::from_i16(error.code)), ChunkQueue::default()));
                }
            } else {
                assert_eq!(
                    preface.kind, kind,
                    "the response matches the kind of stream"
                );
                if let Some(response) = reader.message::<A>().expect(DECODABLE) {
                    return Some((Ok(response), reader.into_rest()));
                }
            }
        }
        match recv.read(READ_LEN).await {
            Ok(chunk) => reader.push(chunk?),
            Err(StreamReadError::Reset(code)) => {
                return Some((Err(reset_error(code)), ChunkQueue::default()));
            }
            Err(StreamReadError::Lost(_)) => return None,
        }
    }
}

impl Client {
    /// Opens a native connection to a random broker.
    pub(super) async fn any_native(&self) -> Option<NativeLink> {
        NativeLink::connect(self.random_broker()).await
    }

    /// Sends a request to a random broker. An error response is returned as `None`.
    pub(super) async fn call_native(&self, request: &Request) -> Option<Response> {
        self.any_native().await?.call(request).await?.ok()
    }

    /// Fetches the cluster's and a topic's metadata from a random broker.
    pub(super) async fn native_metadata(&self, topic: &str) -> Option<Metadata> {
        let topics = Some(vec![topic.to_owned()]);
        match self.call_native(&Request::Metadata { topics }).await? {
            Response::Metadata(metadata) => Some(metadata),
            other => panic!("expected a Metadata response, got {other:?}"),
        }
    }

    /// Opens a native connection to a partition's leader, according to a random broker's metadata.
    pub(super) async fn native_leader(&self, topic: &str, partition: i32) -> Option<Leader> {
        let metadata = self.native_metadata(topic).await?;
        let topic_metadata = metadata.topics.first()?;
        let at = usize::try_from(partition).expect("partitions are counted from 0");
        let leader = topic_metadata.leaders.get(at)?;
        let (broker, epoch) = (leader.broker?, leader.epoch.0);
        let number = |number: u32| i32::try_from(number).unwrap_or(i32::MAX);
        self.metadata_checker.check_leader(
            topic,
            topic_metadata.id,
            partition,
            number(epoch),
            number(broker.0),
        );
        let log = LogId {
            topic: topic_metadata.id,
            partition: PartitionId(u32::try_from(partition).unwrap_or(0)),
        };
        let link = NativeLink::connect(broker).await?;
        Some(Leader {
            broker,
            link,
            log,
            epoch,
        })
    }
}
