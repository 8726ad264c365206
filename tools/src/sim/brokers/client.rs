//! A client of Kafka's protocol, down to its bytes.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_lite::future::or;
use millrace_kafka::{
    ApiKey, FindCoordinatorRequest, MetadataRequest, MetadataRequestTopic, MetadataResponse,
    Request, RequestHeader, Response, decode_response, encode_request_contiguous,
};
use millrace_model::BrokerId;
use millrace_runtime::simulated::network::{Call, Incoming, Outgoing, Transport, connect};
use millrace_runtime::{random, sleep};

use super::told::Told;

/// How long a client waits for a connection, and for an answer beyond what it has allowed the broker.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);

/// Bytes read at a time.
const READ_LEN: usize = 64 << 10;

/// The versions that clients here speak.
pub(super) const METADATA: i16 = 12;
const FIND_COORDINATOR: i16 = 2;

/// The topic of the groups' coordinators.
pub(super) const OFFSETS: &str = "__consumer_offsets";

/// Why a client has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoAnswer {
    /// The connection is lost.
    Lost,
    /// It is whole, and nothing comes.
    Silence,
}

/// A connection to a broker.
pub(super) struct Link {
    send: Outgoing,
    recv: Incoming,
    received: BytesMut,
    next: i32,
    /// An answer did not come in time, and would be taken for the next one.
    is_given_up: bool,
    name: String,
    to: SocketAddr,
}

impl Link {
    /// Connects, unless that takes too long.
    pub(super) async fn connect(to: SocketAddr, name: &str) -> Option<Self> {
        let connecting = async {
            let call = connect(Call {
                to,
                shard: None,
                transport: Transport::Tcp,
                name: None,
                timeout: Duration::MAX,
            });
            let (send, recv) = call.await.ok()?.accept().await.ok()?;
            Some(Self {
                send,
                recv,
                received: BytesMut::new(),
                next: 0,
                is_given_up: false,
                name: name.to_owned(),
                to,
            })
        };
        within(PATIENCE, connecting).await
    }

    /// Whom it reaches.
    pub(super) fn to(&self) -> SocketAddr {
        self.to
    }

    /// Sends a request; several may be sent before the first is answered.
    pub(super) async fn send(&mut self, version: i16, request: &Request) -> Option<()> {
        if self.is_given_up {
            return None;
        }
        let header = RequestHeader {
            api: request.api(),
            version,
            correlation_id: self.next,
            client_id: Some(self.name.clone()),
        };
        self.next += 1;
        let frame = encode_request_contiguous(&header, request)
            .expect("a client says what its version can");
        within(PATIENCE, async { self.send.write(&frame).await.ok() }).await
    }

    /// The next answer, if it comes in time.
    pub(super) async fn receive(
        &mut self,
        api: ApiKey,
        version: i16,
        time: Duration,
    ) -> Result<Response, NoAnswer> {
        if self.is_given_up {
            return Err(NoAnswer::Lost);
        }
        let frame = async { Some(self.frame().await.ok_or(NoAnswer::Lost)) };
        let frame = within(time, frame).await;
        self.is_given_up = frame.is_none();
        let frame = frame.ok_or(NoAnswer::Silence)??;
        let decoded = decode_response(api, version, frame);
        Ok(decoded.expect("a broker says what can be understood").1)
    }

    async fn frame(&mut self) -> Option<Bytes> {
        loop {
            if let Some(len) = self.received.first_chunk() {
                let len = usize::try_from(i32::from_be_bytes(*len)).expect("a length is positive");
                if self.received.len() >= 4 + len {
                    self.received.advance(4);
                    return Some(self.received.split_to(len).freeze());
                }
            }
            let more = self.recv.read(READ_LEN).await.ok()??;
            self.received.extend_from_slice(&more);
        }
    }

    /// Asks and waits for the answer.
    pub(super) async fn ask(
        &mut self,
        version: i16,
        request: impl Into<Request>,
    ) -> Option<Response> {
        self.ask_for(version, request, Duration::ZERO).await
    }

    /// The same, where the broker may take so long.
    pub(super) async fn ask_for(
        &mut self,
        version: i16,
        request: impl Into<Request>,
        time: Duration,
    ) -> Option<Response> {
        let request = request.into();
        self.send(version, &request).await?;
        self.receive(request.api(), version, time + PATIENCE)
            .await
            .ok()
    }
}

/// What a coordinator coordinates, by Kafka's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coordinates {
    Group = 0,
    Transactions = 1,
}

/// Does something, unless it takes too long.
pub(super) async fn within<T>(time: Duration, work: impl Future<Output = Option<T>>) -> Option<T> {
    let over = async {
        sleep(time).await;
        None
    };
    or(work, over).await
}

/// Takes a little time before something is tried again.
pub(super) async fn pause() {
    sleep(Duration::from_millis(20 + random() % 100)).await;
}

/// What a client knows of the cluster.
#[derive(Clone)]
pub(super) struct Client {
    /// Where it asks first, by the numbers of brokers from 1 on.
    pub(super) brokers: Vec<SocketAddr>,
    /// How many of them have ever run: nobody has heard of the others.
    pub(super) known: Rc<Cell<usize>>,
    pub(super) name: String,
    pub(super) told: Rc<Told>,
}

impl Client {
    /// Any broker.
    pub(super) fn some_broker(&self) -> BrokerId {
        let count = self.known.get() as u64;
        BrokerId(u32::try_from(1 + random() % count).unwrap_or(1))
    }

    /// A connection to any broker.
    pub(super) async fn any(&self) -> Option<Link> {
        let at = self.some_broker().0 as usize - 1;
        Link::connect(self.brokers[at], &self.name).await
    }

    /// What any broker says of a topic.
    pub(super) async fn metadata(&self, topic: &str) -> Option<MetadataResponse> {
        let topic = MetadataRequestTopic {
            name: Some(topic.to_owned()),
            ..MetadataRequestTopic::default()
        };
        self.metadata_of(Some(vec![topic])).await
    }

    /// The same of these topics, or of all.
    pub(super) async fn metadata_of(
        &self,
        topics: Option<Vec<MetadataRequestTopic>>,
    ) -> Option<MetadataResponse> {
        let request = MetadataRequest {
            topics,
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        match self.any().await?.ask(METADATA, request).await? {
            Response::Metadata(response) => {
                self.told.metadata(&response);
                Some(response)
            }
            other => panic!("metadata was asked for, {other:?} came"),
        }
    }

    /// A connection to who leads a partition, as far as any broker knows, and in which epoch.
    pub(super) async fn leader(&self, topic: &str, partition: i32) -> Option<(Link, i32)> {
        let metadata = self.metadata(topic).await?;
        let partitions = &metadata.topics.first()?.partitions;
        tracing::trace!(?metadata, "the cluster, as one broker has it");
        let partition = partitions
            .iter()
            .find(|known| known.partition_index == partition)?;
        let leader = metadata
            .brokers
            .iter()
            .find(|broker| broker.node_id == partition.leader_id)?;
        let link = self.at(&leader.host, leader.port).await?;
        Some((link, partition.leader_epoch))
    }

    /// A connection to who coordinates a group or a transactional id, as far as any broker knows.
    pub(super) async fn coordinator(&self, what: Coordinates, key: &str) -> Option<Link> {
        let request = FindCoordinatorRequest {
            key: key.to_owned(),
            key_type: what as i8,
            ..FindCoordinatorRequest::default()
        };
        let mut link = self.any().await?;
        let Response::FindCoordinator(found) = link.ask(FIND_COORDINATOR, request).await? else {
            return None;
        };
        if found.error_code != 0 {
            return None;
        }
        self.at(&found.host, found.port).await
    }

    /// A connection to who coordinates a group, and the leader epoch of its log. There is one such log.
    pub(super) async fn coordinator_of(&self, group: &str) -> Option<(Link, i32)> {
        let link = self.coordinator(Coordinates::Group, group).await?;
        let (leader, epoch) = self.leader(OFFSETS, 0).await?;
        (leader.to() == link.to()).then_some((link, epoch))
    }

    async fn at(&self, host: &str, port: i32) -> Option<Link> {
        let address = host.parse().expect("brokers are known by their addresses");
        let port = u16::try_from(port).expect("a port");
        Link::connect(SocketAddr::new(address, port), &self.name).await
    }
}
