//! The client: what can be asked of a cluster.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use millrace_model::{
    BrokerId, ErrorCode, LeaderEpoch, LogId, Offset, ProducerEpoch, ProducerId, ShardId, Timestamp,
};
use millrace_wire::{
    Acks, ConsumeOpened, Metadata, OffsetSpec, PartitionState, ProduceOpened, Request, Response,
    Topic,
};

use crate::bootstrap::Bootstrap;
use crate::directory::Place;
use crate::link::{Link, Shared};
use crate::links::Links;
use crate::{
    AckReceiver, ClientError, ConnectOptions, Consumer, ConsumerOptions, FrameReceiver,
    FrameSender, IsolationLevel, Producer, ProducerOptions, control, streams,
};

/// An offset that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset.
    pub offset: Offset,
    /// The timestamp of its record, or [`Timestamp::NONE`] unless found by timestamp.
    pub timestamp: Timestamp,
    /// The leader epoch of that offset.
    pub leader_epoch: LeaderEpoch,
}

/// A client of a cluster, or of a broker alone. Cheap to clone; clones share their connections, of
/// which there is one for each shard of each broker that was needed. They close when the last clone,
/// producer and consumer is dropped.
///
/// It begins at one broker and learns of the others from it. What concerns a partition goes to its
/// leader; what any broker can answer goes to another when the first is silent.
#[derive(Clone, Debug)]
pub struct Client {
    links: Arc<Links>,
    isolation_level: IsolationLevel,
}

/// How long [`Client::close`] waits at most. The goodbye is on its way within a fraction of a
/// millisecond; waiting for stragglers after it, as QUIC's draining does, is for those who stay.
const FAREWELL: Duration = Duration::from_millis(10);

/// A broker of a cluster from which nothing was heard for so long, while something is due, may have
/// died: another one is asked who leads. Several times what a durable batch takes, and short
/// beside the time in which a cluster elects.
pub(crate) const SILENCE: Duration = Duration::from_millis(400);

/// How often a partition's leader is looked for, at [`LEADER_BACKOFF`]: longer than a cluster takes to
/// elect one.
const LEADER_ATTEMPTS: u32 = 20;

/// The same for a broker that does not know the topic: one that has just come to lead a partition of it learns of it
/// within milliseconds, and a topic that is gone is to be told of soon.
const TOPIC_ATTEMPTS: u32 = 3;

/// Kafka's `retry.backoff.ms`.
const LEADER_BACKOFF: Duration = Duration::from_millis(100);

impl Client {
    /// Closes all connections and gives the goodbye time to leave: for a process that is about
    /// to end. Without it the broker holds the connections until their idle timeout. Producers
    /// and consumers of this client fail from here on.
    ///
    /// What producers were given that are dropped by now, or that ask for no acknowledgements, is sent before. That
    /// takes [`ConnectOptions::request_timeout`] at most.
    pub async fn close(self) {
        let shared = self.shared();
        let bound = shared.options.request_timeout;
        let delivered = shared.outstanding.delivered();
        if shared.runtime.timeout(bound, delivered).await.is_none() {
            tracing::warn!("the client is closed before all records are sent");
        }
        let all = self.links.all();
        all.iter().for_each(|link| link.close());
        let gone = async {
            for link in &all {
                link.closed().await;
            }
        };
        self.shared().runtime.timeout(FAREWELL, gone).await;
    }

    /// A clone whose consumers, members of groups and raw consume streams read at this level.
    ///
    /// ```no_run
    /// # use millrace_client::{Client, ClientError, Consumer, ConsumerOptions, IsolationLevel};
    /// # async fn open(client: Client) -> Result<Consumer, ClientError> {
    /// let eager = client.with_isolation_level(IsolationLevel::ReadUncommitted);
    /// eager.consumer(ConsumerOptions::new("payments")).await
    /// # }
    /// ```
    #[must_use]
    pub fn with_isolation_level(&self, isolation_level: IsolationLevel) -> Self {
        Self {
            links: Arc::clone(&self.links),
            isolation_level,
        }
    }

    /// The level at which its consumers read.
    #[must_use]
    pub fn isolation_level(&self) -> IsolationLevel {
        self.isolation_level
    }

    /// Whether it says to brokers who its user is.
    #[must_use]
    pub fn is_logged_in(&self) -> bool {
        self.shared().options.credentials.is_some()
    }

    /// Connects to the broker.
    ///
    /// # Errors
    /// [`ClientError::Connect`], [`ClientError::CertificateChanged`],
    /// [`ClientError::CertificateUntrusted`], [`ClientError::TrustFile`].
    pub async fn connect(options: ConnectOptions) -> Result<Self, ClientError> {
        Self::begin(options, Vec::new()).await
    }

    /// Connects to the first that answers of these brokers: `host:port` or `host`, with commas between, as in Kafka's
    /// `bootstrap.servers`. Without a port it is 9644. They take the place of [`ConnectOptions::broker`].
    ///
    /// Names are looked up again when no broker answers that is known, so a broker may move.
    ///
    /// ```no_run
    /// # use millrace_client::{Client, ClientError, ConnectOptions, Trust};
    /// # async fn connect() -> Result<Client, ClientError> {
    /// let options = ConnectOptions::trusting(Trust::File("ca.pem".into()));
    /// Client::connect_to("broker-1.example.com,broker-2.example.com", options).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`Client::connect`], [`ClientError::UnknownHost`], and [`ClientError::Options`] for what names no broker.
    pub async fn connect_to(brokers: &str, options: ConnectOptions) -> Result<Self, ClientError> {
        Self::begin(options, Bootstrap::list(brokers)?).await
    }

    async fn begin(options: ConnectOptions, named: Vec<Bootstrap>) -> Result<Self, ClientError> {
        let links = Links::connect(Arc::new(Shared::new(options, named))).await?;
        Ok(Self {
            links: Arc::new(links),
            isolation_level: IsolationLevel::default(),
        })
    }

    /// The topics of these names, or all. Unknown ones are missing.
    ///
    /// # Errors
    /// See [`ClientError`]; so for all that follow.
    pub async fn metadata(&self, topics: Option<&[&str]>) -> Result<Metadata, ClientError> {
        let topics: Option<Vec<String>> =
            topics.map(|names| names.iter().map(|&name| name.to_owned()).collect());
        let wants_all = topics.is_none();
        match self.ask_metadata(&Request::Metadata { topics }).await {
            Err(ClientError::Broker {
                code: ErrorCode::MessageTooLarge,
                ..
            }) if wants_all => self.metadata_in_pages().await,
            answer => answer,
        }
    }

    async fn metadata_in_pages(&self) -> Result<Metadata, ClientError> {
        let mut topics: Vec<millrace_wire::Topic> = Vec::new();
        loop {
            let after = topics.last().map(|last| last.name.clone());
            let after = after.unwrap_or_default();
            let page = self.ask_metadata(&Request::MetadataAfter { after }).await?;
            if page.topics.is_empty() {
                return Ok(Metadata { topics, ..page });
            }
            topics.extend(page.topics);
        }
    }

    async fn ask_metadata(&self, request: &Request) -> Result<Metadata, ClientError> {
        match self.request(request).await? {
            Response::Metadata(metadata) => {
                let reached = self.links.answered().addr();
                self.shared().directory().learn(&metadata, reached);
                Ok(metadata)
            }
            other => Err(control::unexpected(other)),
        }
    }

    /// Finds an offset. Nothing as late as a timestamp gives the end of the log.
    /// At either isolation level, that is before the first open transaction.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE`, `UNKNOWN_TOPIC_ID`.
    pub async fn list_offset(
        &self,
        log: LogId,
        at: OffsetSpec,
    ) -> Result<FoundOffset, ClientError> {
        match self
            .ask_leader(log, &Request::ListOffset { log, at })
            .await?
        {
            Response::Offset {
                offset,
                timestamp,
                leader_epoch,
            } => Ok(FoundOffset {
                offset,
                timestamp,
                leader_epoch,
            }),
            other => Err(control::unexpected(other)),
        }
    }

    /// The state of one partition's log.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_ID`, `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn describe_partition(&self, log: LogId) -> Result<PartitionState, ClientError> {
        let request = Request::DescribePartition { log };
        match self.ask_leader(log, &request).await? {
            Response::Partition(state) => Ok(state),
            other => Err(control::unexpected(other)),
        }
    }

    /// The broker's counters and histograms as Prometheus text.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn metrics(&self) -> Result<String, ClientError> {
        match self.request(&Request::Metrics).await? {
            Response::Text(text) => Ok(text),
            other => Err(control::unexpected(other)),
        }
    }

    /// What the broker tells of its own work, by a path that it serves over HTTP too: `/hist` and `/slow`, with
    /// their queries.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for a path or a query that it does not know, `UNKNOWN_TOPIC_OR_PARTITION`,
    /// `THROTTLING_QUOTA_EXCEEDED` when too many topics are observed.
    pub async fn observe(&self, path: impl Into<String>) -> Result<String, ClientError> {
        let path = path.into();
        match self.request(&Request::Observe { path }).await? {
            Response::Text(text) => Ok(text),
            other => Err(control::unexpected(other)),
        }
    }

    /// As [`Client::observe`], but of this broker and no other.
    ///
    /// # Errors
    /// As [`Client::observe`]; `BROKER_ID_NOT_REGISTERED` for one that does not serve, as far as is known.
    pub async fn observe_at(
        &self,
        broker: BrokerId,
        path: impl Into<String>,
    ) -> Result<String, ClientError> {
        let serving = self.shared().directory().serving();
        let Some((_, addr)) = serving.into_iter().find(|(id, _)| *id == broker) else {
            let message = format!("broker {broker} does not serve");
            return Err(ClientError::refused(
                ErrorCode::BrokerIdNotRegistered,
                message,
            ));
        };
        let shard = ShardId(0);
        let link = self.links.at(Place {
            broker,
            addr,
            shard,
        });
        let request = Request::Observe { path: path.into() };
        match control::request(&link, &request).await? {
            Response::Text(text) => Ok(text),
            other => Err(control::unexpected(other)),
        }
    }

    /// A producer to one topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`, [`ClientError::Options`].
    pub async fn producer(&self, options: ProducerOptions) -> Result<Producer, ClientError> {
        Producer::open(self.clone(), options).await
    }

    /// A consumer of one topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`, [`ClientError::Options`], and what opening the streams
    /// gives.
    pub async fn consumer(&self, options: ConsumerOptions) -> Result<Consumer, ClientError> {
        Consumer::open(self.clone(), options).await
    }

    /// A raw produce stream, for load generators: whole frames to one partition, in order,
    /// acknowledgements back in order. Nothing is repeated when it breaks.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_ID`, `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn produce_stream(
        &self,
        log: LogId,
        acks: Acks,
    ) -> Result<(FrameSender, AckReceiver, ProduceOpened), ClientError> {
        let open =
            |link: Arc<Link>| async move { streams::open_produce(&link, log, acks, None).await };
        self.at_leader(log, open).await
    }

    /// A raw consume stream: the frames of one partition as they become readable. The first
    /// one may hold records before the wanted offset.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_ID`, `UNKNOWN_TOPIC_OR_PARTITION`, `OFFSET_OUT_OF_RANGE`.
    pub async fn consume_stream(
        &self,
        log: LogId,
        from: OffsetSpec,
    ) -> Result<(FrameReceiver, ConsumeOpened), ClientError> {
        let level = self.isolation_level;
        let open =
            |link: Arc<Link>| async move { streams::open_consume(&link, log, from, level).await };
        self.at_leader(log, open).await
    }

    /// A new identity for an idempotent producer, for those who build their own frames.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn init_producer_id(&self) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        match self.request(&Request::InitProducerId).await? {
            Response::ProducerId { id, epoch } => Ok((id, epoch)),
            other => Err(control::unexpected(other)),
        }
    }

    /// Sends any request and gives its answer, which is never [`Response::Error`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn request(&self, request: &Request) -> Result<Response, ClientError> {
        self.links.request(request).await
    }

    /// The topic of this name.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn topic(&self, name: &str) -> Result<Topic, ClientError> {
        let topics = self.metadata(Some(&[name])).await?.topics;
        topics
            .into_iter()
            .find(|topic| topic.name == name)
            .ok_or_else(|| ClientError::Broker {
                code: millrace_model::ErrorCode::UnknownTopicOrPartition,
                message: format!("there is no topic {name}"),
            })
    }

    pub(crate) async fn done(&self, request: &Request) -> Result<(), ClientError> {
        match self.request(request).await? {
            Response::Done => Ok(()),
            other => Err(control::unexpected(other)),
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        self.links.shared()
    }

    /// The error with the name of the partition's topic in the place of its id, where the name is known.
    pub(crate) fn named(&self, log: LogId, error: ClientError) -> ClientError {
        let ClientError::Broker { code, message } = error else {
            return error;
        };
        let directory = self.shared().directory();
        let message = match directory.name(log.topic) {
            Some(name) if code == ErrorCode::UnknownTopicId => {
                format!("topic {name} is not there any more, or was made anew")
            }
            Some(name) => message.replace(&log.topic.to_string(), name),
            None => message,
        };
        ClientError::Broker { code, message }
    }

    /// The connection to the shard that serves this partition.
    pub(crate) fn link(&self, log: LogId) -> Arc<Link> {
        self.links.of(log)
    }

    /// The link to a replica of the partition that is in this rack and in sync, if there is one and the
    /// leader is elsewhere.
    pub(crate) async fn replica_in(&self, log: LogId, rack: &str) -> Option<Arc<Link>> {
        let (near, name) = {
            let directory = self.shared().directory();
            let name = directory.name(log.topic)?.to_owned();
            (directory.in_rack(rack), name)
        };
        if near.is_empty() {
            return None;
        }
        let described = self.describe_topic(&name).await.ok()?;
        let partition = usize::try_from(log.partition.0).ok()?;
        let held = described.partitions.get(partition)?;
        if held
            .leader
            .broker
            .is_some_and(|leader| near.contains(&leader))
        {
            return None;
        }
        let replicas = held.replicas.iter();
        let replicas = replicas.filter(|id| near.contains(id) && held.in_sync.contains(id));
        let replicas: Vec<_> = replicas.copied().collect();
        // Partitions are spread over those that could serve them.
        let chosen = partition.checked_rem(replicas.len())?;
        let place = self.shared().directory().place_at(replicas[chosen], log)?;
        Some(self.links.at(place))
    }

    /// A link to each broker that serves.
    pub(crate) fn all_brokers(&self) -> Vec<Arc<Link>> {
        self.links.candidates()
    }

    /// Whether there are brokers besides the one that the client began with.
    pub(crate) fn has_others(&self) -> bool {
        self.shared().directory().has_others()
    }

    /// Resolves when this is no longer the link to whom a partition's requests go: while it is
    /// silent, who leads is asked again and again. Never, for a broker alone.
    pub(crate) async fn led_elsewhere(&self, log: LogId, link: &Arc<Link>) {
        if !self.has_others() {
            return std::future::pending().await;
        }
        loop {
            self.shared().runtime.sleep(SILENCE).await;
            // Nobody who knows is as good as no news.
            let _ = self.find_leader(log).await;
            if !Arc::ptr_eq(&self.link(log), link) {
                return;
            }
        }
    }

    /// Does something at the partition's leader. A client that has not asked for the topic does not know
    /// who that is, and one that has may find that another took over: then it asks, and tries again.
    async fn at_leader<T, F>(
        &self,
        log: LogId,
        mut work: impl FnMut(Arc<Link>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut attempt = 1;
        loop {
            let done = work(self.link(log)).await;
            let attempts = match &done {
                Err(error) => attempts_after(error.code()),
                Ok(_) => 1,
            };
            if attempt >= attempts {
                return done.map_err(|error| self.named(log, error));
            }
            attempt += 1;
            if self.find_leader(log).await != Ok(true) {
                self.shared().runtime.sleep(LEADER_BACKOFF).await;
            }
        }
    }

    pub(crate) async fn ask_leader(
        &self,
        log: LogId,
        request: &Request,
    ) -> Result<Response, ClientError> {
        let ask = |link: Arc<Link>| async move { control::request(&link, request).await };
        self.at_leader(log, ask).await
    }

    /// Asks who leads a partition, after somebody has refused it or was silent. Whether that is
    /// another broker, or in another epoch, than was known.
    pub(crate) async fn find_leader(&self, log: LogId) -> Result<bool, ClientError> {
        let (known, name) = {
            let directory = self.shared().directory();
            let name = directory.name(log.topic).map(str::to_owned);
            (directory.leader(log), name)
        };
        match &name {
            Some(name) => self.metadata(Some(&[name])).await?,
            None => self.metadata(None).await?,
        };
        Ok(self.shared().directory().leader(log) != known)
    }
}

/// How often what a leader is asked for is tried in all, when it fails so.
fn attempts_after(code: ErrorCode) -> u32 {
    match code {
        ErrorCode::NotLeaderOrFollower => LEADER_ATTEMPTS,
        ErrorCode::UnknownTopicId => TOPIC_ATTEMPTS,
        _ => 1,
    }
}
