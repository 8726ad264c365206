//! The client, which is the entry point for all requests to a cluster.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use millrace_model::{
    BrokerId, ErrorCode, LeaderEpoch, LogId, Offset, ProducerEpoch, ProducerId, ShardId, Timestamp,
};
use millrace_wire::{
    Acks, ConsumeOpen, ConsumeOpened, LogRequest, LogResponse, Metadata, OffsetSpec,
    PartitionState, ProduceOpened, Request, Response, ScrubProgress, Topic,
};

use crate::bootstrap::Bootstrap;
use crate::directory::ShardAddress;
use crate::link::{Link, Shared};
use crate::links::Links;
use crate::producer::CustomPartitioner;
use crate::retry::RetryOn;
use crate::{
    AckReceiver, ClientError, ConnectOptions, Consumer, ConsumerOptions, FrameReceiver,
    FrameSender, IsolationLevel, Producer, ProducerOptions, control, streams,
};

/// The result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset.
    pub offset: Offset,
    /// The record's timestamp, or [`Timestamp::NONE`] unless the lookup was by timestamp.
    pub timestamp: Timestamp,
    /// The leader epoch of that offset.
    pub leader_epoch: LeaderEpoch,
}

/// A client for a cluster or a single broker.
///
/// Cloning is cheap. Clones share their connections, one for each broker shard in use. The
/// connections close when the last clone, producer and consumer is dropped.
///
/// The client discovers the cluster from one bootstrap broker. Partition requests go to the leader.
/// Requests that any broker can serve fail over to another broker if the first does not respond.
/// Calls wait for a new leader or coordinator; see [`Client::with_retry_timeout`].
#[derive(Clone, Debug)]
pub struct Client {
    links: Arc<Links>,
    isolation_level: IsolationLevel,
    retry_timeout: Duration,
    pub(crate) partitioner: Option<CustomPartitioner>,
}

/// Maximum time that [`Client::close`] waits for connections to close. The close frame is sent in
/// under a millisecond, and an exiting process does not need QUIC's draining period.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(10);

/// If a broker in a cluster is silent this long while a response is due, the client asks another
/// broker for the current leader. This is several times the latency of a durable write, and short
/// compared with a leader election.
pub(crate) const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(400);

/// Number of attempts when the broker does not know the topic. A new leader learns of the topic
/// within milliseconds, and a deleted topic should be reported promptly.
const TOPIC_ATTEMPTS: u32 = 3;

impl Client {
    /// Closes all connections and waits briefly for the close frames to be sent.
    ///
    /// Call this before the process exits; otherwise the broker keeps the connections until their
    /// idle timeout. This client's producers and consumers fail afterwards.
    ///
    /// Records queued in dropped producers, or in producers that request no acknowledgements, are
    /// sent first. This takes at most [`ConnectOptions::request_timeout`].
    pub async fn close(self) {
        let shared = self.shared();
        let timeout = shared.options.request_timeout;
        let delivered = shared.outstanding.wait_for_delivery();
        if shared.runtime.timeout(timeout, delivered).await.is_none() {
            tracing::warn!("the client was closed before all records were sent");
        }
        let links = self.links.all();
        links.iter().for_each(|link| link.close());
        let all_closed = async {
            for link in &links {
                link.closed().await;
            }
        };
        self.shared()
            .runtime
            .timeout(CLOSE_TIMEOUT, all_closed)
            .await;
    }

    /// Returns a clone whose consumers, group members and raw consume streams use this isolation
    /// level.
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
            isolation_level,
            ..self.clone()
        }
    }

    /// Returns a clone whose calls start new attempts for this long during a failover, and then
    /// return the last error. The default is [`ConnectOptions::request_timeout`].
    ///
    /// A change that is not idempotent, such as the creation of a topic, is not repeated once a
    /// broker may have applied it.
    #[must_use]
    pub fn with_retry_timeout(&self, retry_timeout: Duration) -> Self {
        Self {
            retry_timeout,
            ..self.clone()
        }
    }

    /// Returns the time of [`Self::with_retry_timeout`].
    #[must_use]
    pub fn retry_timeout(&self) -> Duration {
        self.retry_timeout
    }

    /// Returns the isolation level of this client's consumers.
    #[must_use]
    pub fn isolation_level(&self) -> IsolationLevel {
        self.isolation_level
    }

    /// Returns whether the client logs in to brokers with credentials.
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
        Self::connect_with(options, Vec::new()).await
    }

    /// Connects to the first of these brokers that responds.
    ///
    /// `brokers` is a comma-separated list of `host:port` or `host`, as in Kafka's
    /// `bootstrap.servers`, and replaces [`ConnectOptions::broker`]. The default port is 9644.
    ///
    /// Host names are resolved again when no known broker responds, so broker addresses may change.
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
    /// The errors of [`Client::connect`], [`ClientError::UnknownHost`], and
    /// [`ClientError::Options`] if the list is empty or malformed.
    pub async fn connect_to(brokers: &str, options: ConnectOptions) -> Result<Self, ClientError> {
        Self::connect_with(options, Bootstrap::parse_list(brokers)?).await
    }

    async fn connect_with(
        options: ConnectOptions,
        bootstrap: Vec<Bootstrap>,
    ) -> Result<Self, ClientError> {
        let links = Links::connect(Arc::new(Shared::new(options, bootstrap))).await?;
        Ok(Self {
            retry_timeout: links.shared().options.request_timeout,
            links: Arc::new(links),
            isolation_level: IsolationLevel::default(),
            partitioner: None,
        })
    }

    /// Returns metadata for the named topics, or for all topics. Unknown topics are omitted.
    ///
    /// # Errors
    /// See [`ClientError`]. These errors also apply to the methods below.
    pub async fn metadata(&self, topics: Option<&[&str]>) -> Result<Metadata, ClientError> {
        let topics: Option<Vec<String>> =
            topics.map(|names| names.iter().map(|&name| name.to_owned()).collect());
        let wants_all = topics.is_none();
        match self.request_metadata(&Request::Metadata { topics }).await {
            Err(ClientError::Broker {
                code: ErrorCode::MessageTooLarge,
                ..
            }) if wants_all => self.metadata_in_pages().await,
            response => response,
        }
    }

    async fn metadata_in_pages(&self) -> Result<Metadata, ClientError> {
        let mut topics: Vec<millrace_wire::Topic> = Vec::new();
        loop {
            let after = topics.last().map(|last| last.name.clone());
            let after = after.unwrap_or_default();
            let page = self
                .request_metadata(&Request::MetadataAfter { after })
                .await?;
            if page.topics.is_empty() {
                return Ok(Metadata { topics, ..page });
            }
            topics.extend(page.topics);
        }
    }

    async fn request_metadata(&self, request: &Request) -> Result<Metadata, ClientError> {
        match self.request(request).await? {
            Response::Metadata(metadata) => {
                let responder_addr = self.links.last_responder().addr();
                self.shared()
                    .merge_metadata(&metadata, responder_addr)
                    .await;
                let requested = match request {
                    Request::Metadata { topics } => topics.as_deref().unwrap_or_default(),
                    _ => &[],
                };
                let watches = &self.shared().topic_watches;
                watches.update(requested, &metadata.topics);
                Ok(metadata)
            }
            other => Err(control::unexpected(other)),
        }
    }

    /// Looks up an offset. If no record is at or after a given timestamp, returns the end of the
    /// log. At both isolation levels, that end is before the first open transaction.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE`, `UNKNOWN_TOPIC_ID`.
    pub async fn list_offset(
        &self,
        log: LogId,
        at: OffsetSpec,
    ) -> Result<FoundOffset, ClientError> {
        match self
            .call_leader(log, &Request::ListOffset { log, at })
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

    /// Returns the state of a partition's log.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_ID`, `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn describe_partition(&self, log: LogId) -> Result<PartitionState, ClientError> {
        let request = Request::DescribePartition { log };
        match self.call_leader(log, &request).await? {
            Response::Partition(state) => Ok(state),
            other => Err(control::unexpected(other)),
        }
    }

    /// Returns the broker's counters and histograms in Prometheus text format.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn metrics(&self) -> Result<String, ClientError> {
        match self.request(&Request::Metrics).await? {
            Response::Text(text) => Ok(text),
            other => Err(control::unexpected(other)),
        }
    }

    /// Returns a diagnostic report from the broker. `path` is the same as over HTTP: `/hist` or
    /// `/slow`, with an optional query.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an unknown path or query, `UNKNOWN_TOPIC_OR_PARTITION`,
    /// `THROTTLING_QUOTA_EXCEEDED` if too many topics are observed.
    pub async fn observe(&self, path: impl Into<String>) -> Result<String, ClientError> {
        let path = path.into();
        match self.request(&Request::Observe { path }).await? {
            Response::Text(text) => Ok(text),
            other => Err(control::unexpected(other)),
        }
    }

    /// Like [`Client::observe`], but queries the given broker.
    ///
    /// # Errors
    /// The errors of [`Client::observe`]; `BROKER_ID_NOT_REGISTERED` if the cached metadata does
    /// not list the broker as serving.
    pub async fn observe_at(
        &self,
        broker: BrokerId,
        path: impl Into<String>,
    ) -> Result<String, ClientError> {
        let request = Request::Observe { path: path.into() };
        match self.request_at(broker, &request).await? {
            Response::Text(text) => Ok(text),
            other => Err(control::unexpected(other)),
        }
    }

    /// Returns a broker's progress in validating its stored records. With `start`, it starts over.
    ///
    /// # Errors
    /// The errors of [`Client::observe_at`]. The request needs `Alter` on the cluster.
    pub async fn scrub_at(
        &self,
        broker: BrokerId,
        start: bool,
    ) -> Result<ScrubProgress, ClientError> {
        let request = Request::Logs(Box::new(LogRequest::Scrub { start }));
        let response = self.request_at(broker, &request).await?;
        if let Response::Logs(logs) = &response
            && let LogResponse::Scrub(progress) = **logs
        {
            return Ok(progress);
        }
        Err(control::unexpected(response))
    }

    pub(crate) async fn request_at(
        &self,
        broker: BrokerId,
        request: &Request,
    ) -> Result<Response, ClientError> {
        let serving = self.shared().metadata_cache().serving();
        let Some((_, addr)) = serving.into_iter().find(|(id, _)| *id == broker) else {
            let message = format!("broker {broker} is not available");
            return Err(ClientError::rejected(
                ErrorCode::BrokerIdNotRegistered,
                message,
            ));
        };
        let shard = ShardId(0);
        let link = self.links.at(ShardAddress {
            broker,
            addr,
            shard,
        });
        control::request(&link, request).await
    }

    /// Creates a producer for one topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`, [`ClientError::Options`].
    pub async fn producer(&self, options: ProducerOptions) -> Result<Producer, ClientError> {
        Producer::open(self.clone(), options).await
    }

    /// Creates a consumer for one topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`, [`ClientError::Options`], and any error from opening the
    /// streams.
    pub async fn consumer(&self, options: ConsumerOptions) -> Result<Consumer, ClientError> {
        Consumer::open(self.clone(), options).await
    }

    /// Opens a raw produce stream to one partition, for load generators. Frames are sent and
    /// acknowledged in order. Nothing is retried if the stream breaks.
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

    /// Opens a raw consume stream that yields a partition's frames as they become readable. The
    /// first frame may contain records before the requested offset.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_ID`, `UNKNOWN_TOPIC_OR_PARTITION`, `OFFSET_OUT_OF_RANGE`.
    pub async fn consume_stream(
        &self,
        log: LogId,
        from: OffsetSpec,
    ) -> Result<(FrameReceiver, ConsumeOpened), ClientError> {
        let level = self.isolation_level;
        let open = |link: Arc<Link>| async move {
            streams::open_consume(&link, ConsumeOpen { log, from }, false, level).await
        };
        self.at_leader(log, open).await
    }

    /// Allocates a producer id and epoch, for idempotent producers that build their own frames.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn init_producer_id(&self) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        match self.request(&Request::InitProducerId).await? {
            Response::ProducerId { id, epoch } => Ok((id, epoch)),
            other => Err(control::unexpected(other)),
        }
    }

    /// Sends any request and returns its response, which is never [`Response::Error`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn request(&self, request: &Request) -> Result<Response, ClientError> {
        if !control::is_idempotent(request) && self.has_other_brokers() {
            // There is only one attempt, so first select a broker that responds. The request reports any error.
            let probe = Request::Metadata {
                topics: Some(Vec::new()),
            };
            let _ = self.links.request(&probe).await;
        }
        self.retrying(RetryOn::for_request(request), || {
            self.links.request(request)
        })
        .await
    }

    /// Looks up a topic by name.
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

    pub(crate) async fn request_done(&self, request: &Request) -> Result<(), ClientError> {
        match self.request(request).await? {
            Response::Done => Ok(()),
            other => Err(control::unexpected(other)),
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        self.links.shared()
    }

    /// Replaces the topic id in an error message with the topic name, if the name is known.
    pub(crate) fn with_topic_name(&self, log: LogId, error: ClientError) -> ClientError {
        let ClientError::Broker { code, message } = error else {
            return error;
        };
        let cache = self.shared().metadata_cache();
        let message = match cache.name(log.topic) {
            Some(name) if code == ErrorCode::UnknownTopicId => {
                format!("topic {name} was deleted or recreated")
            }
            Some(name) => message.replace(&log.topic.to_string(), name),
            None => message,
        };
        ClientError::Broker { code, message }
    }

    /// Returns the link to the shard that serves this partition.
    pub(crate) fn link(&self, log: LogId) -> Arc<Link> {
        self.links.of(log)
    }

    /// Returns whether `link` leads to the shard that serves this partition.
    pub(crate) fn leads_to(&self, link: &Arc<Link>, log: LogId) -> bool {
        Arc::ptr_eq(&self.link(log), link)
    }

    pub(crate) fn all_links(&self) -> Vec<Arc<Link>> {
        self.links.all()
    }

    /// Returns the link to this broker's shard for a partition, even if the leader has changed.
    pub(crate) fn link_at(&self, broker: BrokerId, log: LogId) -> Arc<Link> {
        let address = self.shared().metadata_cache().address_at(broker, log);
        address.map_or_else(|| self.link(log), |address| self.links.at(address))
    }

    /// Returns the link to an in-sync replica in this rack, if there is one and the leader is in
    /// another rack.
    pub(crate) async fn replica_in(&self, log: LogId, rack: &str) -> Option<Arc<Link>> {
        let (rack_brokers, name) = {
            let cache = self.shared().metadata_cache();
            let name = cache.name(log.topic)?.to_owned();
            (cache.in_rack(rack), name)
        };
        if rack_brokers.is_empty() {
            return None;
        }
        let described = self.without_retries().describe_topic(&name).await.ok()?;
        let partition = usize::try_from(log.partition.0).ok()?;
        let partition_metadata = described.partitions.get(partition)?;
        if partition_metadata
            .leader
            .broker
            .is_some_and(|leader| rack_brokers.contains(&leader))
        {
            return None;
        }
        let replicas = partition_metadata.replicas.iter();
        let replicas = replicas
            .filter(|id| rack_brokers.contains(id) && partition_metadata.in_sync.contains(id));
        let replicas: Vec<_> = replicas.copied().collect();
        // Spread partitions across the candidate replicas.
        let chosen = partition.checked_rem(replicas.len())?;
        let address = self
            .shared()
            .metadata_cache()
            .address_at(replicas[chosen], log)?;
        Some(self.links.at(address))
    }

    /// Concatenates a listing of each serving broker, and starts over if one of them fails over.
    pub(crate) async fn list_on_all<T, F>(
        &self,
        list: impl Fn(Arc<Link>) -> F,
    ) -> Result<Vec<T>, ClientError>
    where
        F: Future<Output = Result<Vec<T>, ClientError>>,
    {
        let attempt = || async {
            self.without_retries().metadata(Some(&[])).await?;
            let mut results = Vec::new();
            for link in self.links.candidates() {
                results.extend(list(link).await?);
            }
            Ok(results)
        };
        self.retrying(RetryOn::Failover, attempt).await
    }

    /// Returns whether more than one serving broker is known.
    pub(crate) fn has_other_brokers(&self) -> bool {
        self.shared().metadata_cache().has_other_brokers()
    }

    /// Repeats `lookup`, and resolves when `link` no longer leads to the partition's leader. Never
    /// resolves for a single broker.
    pub(crate) async fn poll_leader<F: Future>(
        &self,
        log: LogId,
        link: &Arc<Link>,
        lookup: impl Fn() -> F,
    ) {
        if !self.has_other_brokers() {
            return std::future::pending().await;
        }
        loop {
            self.shared().runtime.sleep(LEADER_CHECK_INTERVAL).await;
            lookup().await;
            if !self.leads_to(link, log) {
                return;
            }
        }
    }

    /// Runs `work` against the partition's leader. If the cached leader is missing or stale,
    /// refreshes the metadata and retries.
    async fn at_leader<T, F>(
        &self,
        log: LogId,
        mut work: impl FnMut(Arc<Link>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let (retries, mut unknown) = (self.retries(RetryOn::Failover), 1);
        loop {
            match work(self.link(log)).await {
                Err(error)
                    if error.code() == ErrorCode::UnknownTopicId && unknown < TOPIC_ATTEMPTS =>
                {
                    unknown += 1
                }
                Err(error) if retries.should_retry(&error) => {}
                done => return done.map_err(|error| self.with_topic_name(log, error)),
            }
            if self.request_leader(log).await != Ok(true) {
                retries.pause().await;
            }
        }
    }

    pub(crate) async fn call_leader(
        &self,
        log: LogId,
        request: &Request,
    ) -> Result<Response, ClientError> {
        let send = |link: Arc<Link>| async move { control::request(&link, request).await };
        self.at_leader(log, send).await
    }

    /// Requests the metadata of a partition's topic. Returns whether the leader or
    /// its epoch changed.
    pub(crate) async fn request_leader(&self, log: LogId) -> Result<bool, ClientError> {
        let (cached, name) = {
            let cache = self.shared().metadata_cache();
            let name = cache.name(log.topic).map(str::to_owned);
            (cache.leader(log), name)
        };
        let client = self.without_retries();
        match &name {
            Some(name) => client.metadata(Some(&[name])).await?,
            None => client.metadata(None).await?,
        };
        Ok(self.shared().metadata_cache().leader(log) != cached)
    }
}
