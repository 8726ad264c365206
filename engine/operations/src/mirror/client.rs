//! Requests to a source's cluster, on connections that are opened as needed.
//!
//! **Invariant:** every connection has proved the cluster ID with which the mirror was created.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_config::config::ClientSettings;
use millrace_kafka::{
    Call, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
    MetadataRequest, MetadataRequestTopic, MetadataResponseTopic,
};
use millrace_latency::display::visible;
use millrace_mirror::SourcePartition;
use millrace_model::{ErrorCode, Offset, TopicId, sort};
use millrace_replication::Rejection;
use millrace_runtime::blocking;
use millrace_shard::shard::Shard;

use super::connection::{Address, Connection, check};
use super::definition::Definition;
use super::failure;

/// The timestamps with which ListOffsets returns the log start offset and the high watermark.
pub(super) const EARLIEST: i64 = -2;
pub(super) const LATEST: i64 = -1;

/// An offset for each partition for which the source reported one.
pub(super) type Offsets = BTreeMap<SourcePartition, Offset>;

/// A client of one source.
pub(super) struct SourceClient {
    pub(super) name: String,
    /// The brokers of the last metadata, which outlive the bootstrap servers.
    known_brokers: Vec<Address>,
    connections: BTreeMap<Address, Connection>,
}

/// The source's brokers and some of its topics.
#[derive(Default)]
pub(super) struct SourceMetadata {
    pub(super) cluster_id: String,
    pub(super) brokers: BTreeMap<i32, Address>,
    /// The partitions of each are sorted.
    pub(super) topics: BTreeMap<String, MetadataResponseTopic>,
}

impl SourceClient {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            known_brokers: Vec::new(),
            connections: BTreeMap::new(),
        }
    }

    /// Sends a request to one broker.
    pub(super) async fn call<R: Call>(
        &mut self,
        shard: &Shard,
        address: &Address,
        request: R,
    ) -> Result<R::Response, Rejection> {
        self.call_up_to(shard, address, i16::MAX, request).await
    }

    /// Like [`Self::call`], with at most the version `highest`.
    pub(super) async fn call_up_to<R: Call>(
        &mut self,
        shard: &Shard,
        address: &Address,
        highest: i16,
        request: R,
    ) -> Result<R::Response, Rejection> {
        let mut connection = self.take_connection(shard, address).await?;
        let response = connection.call_up_to(highest, request).await?;
        self.connections.insert(address.clone(), connection);
        Ok(response)
    }

    /// Sends many requests to one broker, and returns the responses in order.
    pub(super) async fn call_all<R: Call>(
        &mut self,
        shard: &Shard,
        address: &Address,
        requests: Vec<R>,
    ) -> Result<Vec<R::Response>, Rejection> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        let mut connection = self.take_connection(shard, address).await?;
        let requests = requests.into_iter().map(Into::into).collect();
        let responses = connection.call_all(requests).await?;
        self.connections.insert(address.clone(), connection);
        Ok(responses.into_iter().map(R::response).collect())
    }

    /// Returns the version of an API that is used with a broker.
    pub(super) async fn version<R: Call>(
        &mut self,
        shard: &Shard,
        address: &Address,
    ) -> Result<Option<i16>, Rejection> {
        let connection = self.take_connection(shard, address).await?;
        let version = connection.version(R::API);
        self.connections.insert(address.clone(), connection);
        Ok(version)
    }

    /// Returns whether no connected broker lacks this version of an API.
    pub(super) fn supports<R: Call>(&self, version: i16) -> bool {
        let mut connections = self.connections.values();
        connections.all(|it| it.version(R::API) >= Some(version))
    }

    /// Returns the metadata of these topics, or of all.
    pub(super) async fn metadata(
        &mut self,
        shard: &Shard,
        topics: Option<Vec<String>>,
    ) -> Result<SourceMetadata, Rejection> {
        let topic = |name| MetadataRequestTopic {
            name: Some(name),
            ..MetadataRequestTopic::default()
        };
        let request = MetadataRequest {
            topics: topics.map(|names| names.into_iter().map(topic).collect()),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let response = self.call_any(shard, request).await?;
        check(response.error_code, "Metadata", None)?;
        let brokers = response.brokers.into_iter();
        let brokers =
            brokers.filter_map(|it| Some((it.node_id, (it.host, it.port.try_into().ok()?))));
        let topics = response.topics.into_iter().filter_map(|mut topic| {
            sort::by_key(&mut topic.partitions, |it| it.partition_index);
            Some((topic.name.take()?, topic))
        });
        let metadata = SourceMetadata {
            cluster_id: response.cluster_id.unwrap_or_default(),
            brokers: brokers.collect(),
            topics: topics.collect(),
        };
        self.known_brokers = metadata.brokers.values().cloned().collect();
        Ok(metadata)
    }

    /// Sends a request to the first broker that responds.
    pub(super) async fn call_any<R: Call + Clone>(
        &mut self,
        shard: &Shard,
        request: R,
    ) -> Result<R::Response, Rejection> {
        for address in Vec::from_iter(self.connections.keys().cloned()) {
            if let Ok(response) = self.call(shard, &address, request.clone()).await {
                return Ok(response);
            }
        }
        let mut addresses = settings(shard, &self.name).await?.bootstrap;
        self.known_brokers.retain(|it| !addresses.contains(it));
        addresses.extend(self.known_brokers.iter().cloned());
        let mut first_error = None;
        for address in &addresses {
            match self.call(shard, address, request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.expect("there is a bootstrap server"))
    }

    /// Looks up [`EARLIEST`] or [`LATEST`] in all partitions of `metadata`.
    pub(super) async fn offsets(
        &mut self,
        shard: &Shard,
        metadata: &SourceMetadata,
        timestamp: i64,
    ) -> Offsets {
        let partitions = metadata.topics.iter().flat_map(|(name, topic)| {
            let name = Arc::<str>::from(name.as_str());
            let partitions = topic.partitions.iter();
            partitions.map(move |it| (name.clone(), it.partition_index))
        });
        self.offsets_in(shard, metadata, partitions.collect(), timestamp)
            .await
    }

    /// Looks up a timestamp in some partitions of `metadata`.
    pub(super) async fn offsets_in(
        &mut self,
        shard: &Shard,
        metadata: &SourceMetadata,
        partitions: BTreeSet<SourcePartition>,
        timestamp: i64,
    ) -> Offsets {
        let mut by_leader = BTreeMap::<&Address, Vec<SourcePartition>>::new();
        for partition in partitions {
            if let Some(topic) = metadata.topics.get(&*partition.0)
                && let Ok((address, _)) = metadata.leader(topic, partition.1)
            {
                by_leader.entry(address).or_default().push(partition);
            }
        }
        let mut offsets = Offsets::new();
        for (address, partitions) in by_leader {
            let request = offsets_request(&partitions, timestamp);
            if let Ok(response) = self.call(shard, address, request).await {
                offsets.extend(offsets_of(response));
            }
        }
        offsets
    }

    /// Takes the connection to a broker, which is returned only after a successful call.
    async fn take_connection(
        &mut self,
        shard: &Shard,
        address: &Address,
    ) -> Result<Connection, Rejection> {
        match self.connections.remove(address) {
            Some(connection) => Ok(connection),
            None => Box::pin(connect(shard, &self.name, address)).await,
        }
    }
}

impl SourceMetadata {
    /// Returns a topic if it still has the ID `expected`, which is zero if it had none.
    pub(super) fn topic(
        &self,
        name: &str,
        expected: TopicId,
    ) -> Result<&MetadataResponseTopic, Rejection> {
        let exists = |it: &&MetadataResponseTopic| {
            ErrorCode::from_i16(it.error_code) != ErrorCode::UnknownTopicOrPartition
        };
        let topic = self.topics.get(name).filter(exists);
        let topic = topic.ok_or_else(|| {
            failure("the source no longer has the topic; `millctl mirror failover` with --topics keeps this copy, and `millctl topic delete` discards it")
        })?;
        check(topic.error_code, "Metadata", None)?;
        if expected != TopicId::default() && topic.topic_id != expected {
            return Err(failure(
                "the source has recreated the topic; `millctl mirror resync` replaces this copy, and `failover` keeps it",
            ));
        }
        Ok(topic)
    }

    /// Returns the address and the epoch of a partition's leader.
    pub(super) fn leader(
        &self,
        topic: &MetadataResponseTopic,
        index: i32,
    ) -> Result<(&Address, i32), Rejection> {
        let partitions = &topic.partitions;
        let at = partitions.binary_search_by_key(&index, |it| it.partition_index);
        let partition = &partitions[at.map_err(|_| failure("the source lacks the partition"))?];
        let address = self.brokers.get(&partition.leader_id);
        let address = address.ok_or_else(|| failure("the source's partition has no leader"))?;
        Ok((address, partition.leader_epoch))
    }
}

/// Reads the client file of a source.
pub(super) async fn settings(shard: &Shard, name: &str) -> Result<ClientSettings, Rejection> {
    let config = shard.config();
    let Some(path) = config.mirror_sources.file(name).map(ToOwned::to_owned) else {
        let (broker, name) = (shard.broker(), visible(name, 100));
        return Err(failure(format!(
            "broker {broker} has no source `{name}`; set mirror.sources = \"{name}=FILE\" on every broker, where FILE has the settings of a Kafka client"
        )));
    };
    blocking(move || ClientSettings::load(&path))
        .await
        .map_err(failure)
}

/// Connects to a broker of a source.
pub(super) async fn connect(
    shard: &Shard,
    name: &str,
    address: &Address,
) -> Result<Connection, Rejection> {
    let connection = Connection::open(&settings(shard, name).await?, address).await?;
    match Definition::load(shard, name).map(|it| it.cluster_id) {
        Ok(expected) if expected != connection.cluster_id => Err(failure(format!(
            "{}:{} belongs to cluster {}, but the source of the mirror is cluster {}",
            visible(&address.0, 300),
            address.1,
            visible(&connection.cluster_id, 100),
            visible(&expected, 100),
        ))),
        _ => Ok(connection),
    }
}

/// Builds a ListOffsets request for partitions that are grouped by topic.
pub(super) fn offsets_request(
    partitions: &[SourcePartition],
    timestamp: i64,
) -> ListOffsetsRequest {
    let partition = |(_, index): &SourcePartition| ListOffsetsPartition {
        partition_index: *index,
        timestamp,
        ..ListOffsetsPartition::default()
    };
    let topics = partitions.chunk_by(|a, b| a.0 == b.0);
    let topics = topics.map(|topic_partitions| ListOffsetsTopic {
        name: topic_partitions[0].0.to_string(),
        partitions: topic_partitions.iter().map(partition).collect(),
    });
    ListOffsetsRequest {
        replica_id: -1,
        topics: topics.collect(),
        timeout_ms: 10_000,
        ..ListOffsetsRequest::default()
    }
}

pub(super) fn offsets_of(response: ListOffsetsResponse) -> Offsets {
    let mut offsets = Offsets::new();
    for topic in response.topics {
        let name = Arc::<str>::from(topic.name);
        for it in topic.partitions.iter().filter(|it| it.error_code == 0) {
            let offset = u64::try_from(it.offset).ok().map(Offset);
            offsets.extend(offset.map(|offset| ((name.clone(), it.partition_index), offset)));
        }
    }
    offsets
}
