//! A minimal Kafka protocol client for the simulator.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures_lite::future::or;
use millrace_kafka::{
    ApiKey, Call, FindCoordinatorRequest, MetadataRequest, MetadataRequestTopic, MetadataResponse,
    Request, RequestHeader, Response, decode_response, encode_request_contiguous,
};
use millrace_model::BrokerId;
use millrace_runtime::simulated::network::{self, Incoming, Outgoing, Transport, connect};
use millrace_runtime::{random, sleep};

use super::machine::Machine;
use super::metadata_checker::MetadataChecker;

/// The timeout for connecting, and for a response in addition to the time that the request allows
/// the broker.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// An upper bound on the response time on an intact connection, under any fault.
pub(super) const MAX_RESPONSE_TIME: Duration = Duration::from_secs(20);

/// Bytes read at a time.
const READ_LEN: usize = 64 << 10;

/// The API versions that the simulated clients use.
pub(super) const METADATA: i16 = 12;
pub(super) const PRODUCE: i16 = 9;
const FIND_COORDINATOR: i16 = 2;

/// The group coordinators' topic.
pub(super) const OFFSETS: &str = "__consumer_offsets";

/// The reason why no response arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoResponse {
    /// The connection is lost.
    Lost,
    /// The connection is open, but the response timed out.
    TimedOut,
}

/// A connection to a broker.
pub(super) struct Link {
    send: Outgoing,
    recv: Incoming,
    received: BytesMut,
    next_correlation_id: i32,
    /// Whether a response timed out. The connection is then unusable, because that response could
    /// be mistaken for the next.
    has_timed_out: bool,
    name: String,
    to: SocketAddr,
}

impl Link {
    /// Connects, or returns `None` on failure or timeout.
    pub(super) async fn connect(to: SocketAddr, name: &str) -> Option<Self> {
        let connecting = async {
            let call = connect(network::Call {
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
                next_correlation_id: 0,
                has_timed_out: false,
                name: name.to_owned(),
                to,
            })
        };
        with_timeout(RESPONSE_TIMEOUT, connecting).await
    }

    /// Returns the broker's address.
    pub(super) fn address(&self) -> SocketAddr {
        self.to
    }

    /// Sends a request. Requests may be pipelined.
    pub(super) async fn send(&mut self, version: i16, request: &Request) -> Option<()> {
        if self.has_timed_out {
            return None;
        }
        let header = RequestHeader {
            api: request.api(),
            version,
            correlation_id: self.next_correlation_id,
            client_id: Some(self.name.clone()),
        };
        self.next_correlation_id += 1;
        let frame = encode_request_contiguous(&header, request)
            .expect("the request can be encoded in its version");
        with_timeout(RESPONSE_TIMEOUT, async {
            self.send.write(&frame).await.ok()
        })
        .await
    }

    /// Receives the next response, which belongs to a request of type `R`, within `time`.
    pub(super) async fn receive<R: Call>(
        &mut self,
        version: i16,
        time: Duration,
    ) -> Result<R::Response, NoResponse> {
        self.receive_any(R::API, version, time)
            .await
            .map(R::response)
    }

    async fn receive_any(
        &mut self,
        api: ApiKey,
        version: i16,
        time: Duration,
    ) -> Result<Response, NoResponse> {
        if self.has_timed_out {
            return Err(NoResponse::Lost);
        }
        let frame = async { Some(self.frame().await.ok_or(NoResponse::Lost)) };
        let frame = with_timeout(time, frame).await;
        self.has_timed_out = frame.is_none();
        let frame = frame.ok_or(NoResponse::TimedOut)??;
        let decoded = decode_response(api, version, frame);
        Ok(decoded.expect("the response can be decoded").1)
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
            let chunk = self.recv.read(READ_LEN).await.ok()??;
            self.received.extend_from_slice(&chunk);
        }
    }

    /// Sends a request and waits for the response.
    pub(super) async fn call<R: Call>(&mut self, version: i16, request: R) -> Option<R::Response> {
        self.call_within(version, request, Duration::ZERO).await
    }

    /// Like `call`, but allows the broker an additional `time`.
    pub(super) async fn call_within<R: Call>(
        &mut self,
        version: i16,
        request: R,
        time: Duration,
    ) -> Option<R::Response> {
        let (request, time) = (request.into(), time + RESPONSE_TIMEOUT);
        self.exchange(version, &request, time)
            .await
            .map(R::response)
    }

    /// Sends a request of any API and waits for the response for `time`.
    pub(super) async fn exchange(
        &mut self,
        version: i16,
        request: &Request,
        time: Duration,
    ) -> Option<Response> {
        self.send(version, request).await?;
        self.receive_any(request.api(), version, time).await.ok()
    }
}

/// The coordinator type, with Kafka's key type numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CoordinatorType {
    Group = 0,
    Transactions = 1,
}

/// Runs `work` with a timeout.
pub(super) async fn with_timeout<T>(
    time: Duration,
    work: impl Future<Output = Option<T>>,
) -> Option<T> {
    let timeout = async {
        sleep(time).await;
        None
    };
    or(work, timeout).await
}

/// Sleeps for a short random backoff before a retry.
pub(super) async fn pause() {
    sleep(Duration::from_millis(20 + random() % 100)).await;
}

/// Repeats `attempt` until it succeeds.
pub(super) async fn retry<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    loop {
        match attempt().await {
            Some(result) => return result,
            None => pause().await,
        }
    }
}

/// A client's knowledge of the cluster.
#[derive(Clone)]
pub(super) struct Client {
    /// The bootstrap addresses, ordered by broker id from 1.
    pub(super) brokers: Vec<SocketAddr>,
    /// The number of those brokers that have ever run. Clients do not know about the others.
    pub(super) known_brokers: Rc<Cell<usize>>,
    pub(super) name: String,
    pub(super) metadata_checker: Rc<MetadataChecker>,
}

impl Client {
    /// Returns a client that knows the first `known_brokers` machines.
    pub(super) fn new(name: &str, machines: &[Rc<Machine>], known_brokers: usize) -> Self {
        Self {
            brokers: machines.iter().map(|it| it.kafka()).collect(),
            known_brokers: Rc::new(Cell::new(known_brokers)),
            name: name.to_owned(),
            metadata_checker: Rc::new(MetadataChecker::new(&Rc::default())),
        }
    }

    /// Returns a random known broker.
    pub(super) fn random_broker(&self) -> BrokerId {
        let count = self.known_brokers.get() as u64;
        BrokerId(u32::try_from(1 + random() % count).unwrap_or(1))
    }

    /// Connects to a random known broker.
    pub(super) async fn connect_to_any(&self) -> Option<Link> {
        let at = self.random_broker().0 as usize - 1;
        Link::connect(self.brokers[at], &self.name).await
    }

    /// Fetches a topic's metadata from a random broker.
    pub(super) async fn metadata(&self, topic: &str) -> Option<MetadataResponse> {
        let topic = MetadataRequestTopic {
            name: Some(topic.to_owned()),
            ..MetadataRequestTopic::default()
        };
        self.metadata_of(Some(vec![topic])).await
    }

    /// Fetches the metadata of these topics, or of all topics, from a random broker.
    pub(super) async fn metadata_of(
        &self,
        topics: Option<Vec<MetadataRequestTopic>>,
    ) -> Option<MetadataResponse> {
        let request = MetadataRequest {
            topics,
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let response = self.connect_to_any().await?.call(METADATA, request).await?;
        self.metadata_checker.check_metadata(&response);
        Some(response)
    }

    /// Connects to a partition's leader, according to a random broker's metadata, and returns the
    /// leader epoch too.
    pub(super) async fn leader(&self, topic: &str, partition: i32) -> Option<(Link, i32)> {
        let metadata = self.metadata(topic).await?;
        let partitions = &metadata.topics.first()?.partitions;
        tracing::trace!(?metadata, "received metadata");
        let partition = partitions
            .iter()
            .find(|entry| entry.partition_index == partition)?;
        let leader = metadata
            .brokers
            .iter()
            .find(|broker| broker.node_id == partition.leader_id)?;
        let link = self.connect_to(&leader.host, leader.port).await?;
        Some((link, partition.leader_epoch))
    }

    /// Connects to the coordinator of a group or transactional id, according to a random broker.
    pub(super) async fn coordinator(&self, kind: CoordinatorType, key: &str) -> Option<Link> {
        let request = FindCoordinatorRequest {
            key: key.to_owned(),
            key_type: kind as i8,
            ..FindCoordinatorRequest::default()
        };
        let mut link = self.connect_to_any().await?;
        let response = link.call(FIND_COORDINATOR, request).await?;
        if response.error_code != 0 {
            return None;
        }
        self.connect_to(&response.host, response.port).await
    }

    /// Connects to a group's coordinator and returns the leader epoch of the single offsets
    /// partition too.
    pub(super) async fn coordinator_of(&self, group: &str) -> Option<(Link, i32)> {
        let link = self.coordinator(CoordinatorType::Group, group).await?;
        let (leader, epoch) = self.leader(OFFSETS, 0).await?;
        (leader.address() == link.address()).then_some((link, epoch))
    }

    async fn connect_to(&self, host: &str, port: i32) -> Option<Link> {
        let address = host.parse().expect("advertised hosts are IP addresses");
        let port = u16::try_from(port).expect("a port");
        Link::connect(SocketAddr::new(address, port), &self.name).await
    }
}
